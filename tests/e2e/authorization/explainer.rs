//! Checks that the console's authorization explainer predicts the actual result of a request.

use keyrum_tests::http::RawRequest;
use serde_json::{Value, json};

use crate::authorization::callers::{Caller, RegionClient};
use crate::authorization::requests::PreparedRequest;

/// A client for the console's `explain` route.
pub(crate) struct Explainer {
    url: String,
    token: String,
}

impl Explainer {
    /// Fetches the console's page to obtain the token that its routes require.
    pub(crate) async fn new(url: &str) -> Self {
        let page = RawRequest::keyrum_route("GET", "console/").send(url).await;
        let page = page.expect("the console responds").text();
        let (_, rest) = page.split_once("name=\"keyrum-token\" content=\"").expect("the page has a token");
        let (token, _) = rest.split_once('"').expect("the token has a closing quote");
        Self { url: url.to_owned(), token: token.to_owned() }
    }

    async fn explain(&self, region: &str, query: Value) -> Value {
        let body = json!({ "region": region, "question": query });
        let mut request = RawRequest::keyrum_route("POST", "console/explain");
        request.body = body.to_string().into_bytes();
        let request = request.header("x-keyrum-console", &self.token);
        request.send(&self.url).await.expect("the console responds").json()
    }

    /// Checks the explainer's decision and message for a request, and returns a description of any mismatch. `expected`
    /// is the error that the real request returns, if any.
    ///
    /// With `also_short_form`, also checks the decision for a query that names only the principal, the operation and
    /// the key.
    pub(crate) async fn check_prediction(
        &self,
        client: &RegionClient,
        caller: &Caller,
        request: &PreparedRequest,
        expected: Option<&(String, String)>,
        also_short_form: bool,
    ) -> Result<(), String> {
        let full_query = json!({
            "principal": caller.arn,
            "operation": request.operation,
            "request": request.body,
            "conditions": { "aws:UserAgent": client.user_agent, "aws:SourceIp": "127.0.0.1" },
        });
        let explanation = self.explain(client.region, full_query).await;
        let message = expected.map(|(_, message)| message.as_str());
        if explanation["allowed"] != expected.is_none() || explanation["message"].as_str() != message {
            return Err(format!("the explainer predicted {explanation:#}, but the expected error is {expected:?}"));
        }
        if also_short_form {
            let short_query = json!({
                "principal": caller.arn,
                "operation": request.operation,
                "key": request.resources.get("key"),
            });
            let explanation = self.explain(client.region, short_query).await;
            if explanation["allowed"] != expected.is_none() {
                return Err(format!(
                    "the short query predicted {explanation:#}, but the expected error is {expected:?}"
                ));
            }
        }
        Ok(())
    }
}
