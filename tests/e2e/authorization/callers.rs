//! Builds the identity file of a test cluster, and sends requests that are signed as its users and role sessions.

use std::fmt::Write as _;

use aws_sdk_kms::config::Credentials;
use keyrum_tests::http::{RawRequest, RawResponse};
use keyrum_tests::wait;
use serde_json::{Value, json};

/// The account that owns the keys.
pub(crate) const OWNER_ACCOUNT: &str = "111122223333";

/// A second account, for cross-account requests.
pub(crate) const OTHER_ACCOUNT: &str = "444455556666";

/// A user or role session, with its credentials.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) arn: String,
    access_key: String,
    secret: String,
    token: Option<String>,
}

impl Caller {
    /// Creates a caller from the temporary credentials of a role session.
    pub(crate) fn from_session(arn: &str, access_key: &str, secret: &str, token: &str) -> Self {
        Self {
            arn: arn.to_owned(),
            access_key: access_key.to_owned(),
            secret: secret.to_owned(),
            token: Some(token.to_owned()),
        }
    }

    pub(crate) fn account(&self) -> &str {
        self.arn.split(':').nth(4).expect("an ARN has an account")
    }
}

/// A builder for the TOML file that declares the users and roles of the two accounts.
#[derive(Debug, Default)]
pub(crate) struct IdentityFile {
    owner_account_toml: String,
    other_account_toml: String,
    user_count: u32,
}

impl IdentityFile {
    /// Declares a user with additional TOML settings. `statements` form the user's IAM policy; if there are none, the
    /// user has no policy.
    pub(crate) fn add_user_with(
        &mut self,
        account: &str,
        name: &str,
        extra_toml: &str,
        statements: &[Value],
    ) -> Caller {
        self.user_count += 1;
        let access_key = format!("AKIAUSER{:012}", self.user_count);
        let secret = format!("a/secret+that=nobody.guesses/{:04}", self.user_count);
        let toml = match account {
            OWNER_ACCOUNT => &mut self.owner_account_toml,
            _ => &mut self.other_account_toml,
        };
        writeln!(
            toml,
            "[[account.user]]\nname = \"{name}\"\naccess_keys = [{{ id = \"{access_key}\", secret = \"{secret}\" }}]\n{extra_toml}"
        )
        .expect("writing to a String cannot fail");
        if !statements.is_empty() {
            writeln!(toml, "policies.own = '{}'", policy(statements)).expect("writing to a String cannot fail");
        }
        Caller { arn: format!("arn:aws:iam::{account}:user/{name}"), access_key, secret, token: None }
    }

    pub(crate) fn add_user(&mut self, account: &str, name: &str, statements: &[Value]) -> Caller {
        self.add_user_with(account, name, "", statements)
    }

    /// Declares a role that principals of both accounts may assume, and returns its ARN.
    pub(crate) fn add_role(&mut self, account: &str, name: &str, extra_toml: &str, statements: &[Value]) -> String {
        let toml = match account {
            OWNER_ACCOUNT => &mut self.owner_account_toml,
            _ => &mut self.other_account_toml,
        };
        let trust = policy(&[json!({
            "Effect": "Allow",
            "Principal": {"AWS": [OWNER_ACCOUNT, OTHER_ACCOUNT]},
            "Action": ["sts:AssumeRole", "sts:TagSession"],
        })]);
        writeln!(toml, "[[account.role]]\nname = \"{name}\"\ntrust = '{trust}'\n{extra_toml}")
            .expect("writing to a String cannot fail");
        if !statements.is_empty() {
            writeln!(toml, "policies.own = '{}'", policy(statements)).expect("writing to a String cannot fail");
        }
        format!("arn:aws:iam::{account}:role/{name}")
    }

    /// Returns the contents of the file.
    pub(crate) fn to_toml(&self) -> String {
        let (owner, other) = (&self.owner_account_toml, &self.other_account_toml);
        format!("[[account]]\nid = \"{OWNER_ACCOUNT}\"\n{owner}\n[[account]]\nid = \"{OTHER_ACCOUNT}\"\n{other}")
    }
}

/// Returns a policy document with these statements.
pub(crate) fn policy(statements: &[Value]) -> String {
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

/// Returns an IAM policy statement for all resources. `action_field` is `Action` or `NotAction`.
pub(crate) fn identity_statement(effect: &str, action_field: &str, actions: &[String]) -> Value {
    json!({"Effect": effect, action_field: actions, "Resource": "*"})
}

/// Returns a key policy statement for one principal.
pub(crate) fn key_statement(effect: &str, principal: &str, actions: &[String]) -> Value {
    json!({"Effect": effect, "Principal": {"AWS": principal}, "Action": actions, "Resource": "*"})
}

/// The body of a successful response, or an error's code and message.
pub(crate) type ApiResult = Result<Value, (String, String)>;

/// Sends signed requests to one Region of a cluster.
#[derive(Debug, Clone)]
pub(crate) struct RegionClient {
    pub(crate) url: String,
    pub(crate) region: &'static str,
    /// The read mode to request, or `None` for the cluster's default.
    pub(crate) read_mode: Option<&'static str>,
    /// The value of the `User-Agent` header.
    pub(crate) user_agent: &'static str,
}

impl RegionClient {
    pub(crate) fn new(url: &str, region: &'static str) -> Self {
        Self { url: url.to_owned(), region, read_mode: None, user_agent: "tester/1.0" }
    }

    /// Signs a request with the caller's credentials.
    pub(crate) fn sign(&self, caller: &Caller, request: RawRequest, service: &str) -> RawRequest {
        let token = caller.token.clone();
        let credentials = Credentials::new(&caller.access_key, &caller.secret, token, None, "tests");
        request.signed_with(&credentials, (&self.url, self.region, service))
    }

    /// Sends a request once and returns the unparsed HTTP response.
    pub(crate) async fn call_raw(&self, caller: &Caller, operation: &str, body: &Value) -> Result<RawResponse, String> {
        let request = RawRequest::kms(operation, body.to_string());
        let mut request = request.header("user-agent", self.user_agent);
        if let Some(read_mode) = self.read_mode {
            request = request.header("x-keyrum-consistency", read_mode);
        }
        self.sign(caller, request, "kms").send(&self.url).await
    }

    /// Sends a request once.
    pub(crate) async fn call_once(&self, caller: &Caller, operation: &str, body: &Value) -> ApiResult {
        let response = self.call_raw(caller, operation, body).await.expect("the server responds");
        parse_response(&response)
    }

    /// Sends a request, and retries while it times out, as RSA key generation can on a busy machine.
    pub(crate) async fn call(&self, caller: &Caller, operation: &str, body: &Value) -> ApiResult {
        wait::until(operation, wait::LONG, async || match self.call_once(caller, operation, body).await {
            Err((code, _)) if code == "500 DependencyTimeoutException" => None,
            response => Some(response),
        })
        .await
    }

    /// Sends a request that must succeed, and returns the response body.
    pub(crate) async fn ok(&self, caller: &Caller, operation: &str, body: Value) -> Value {
        let response = self.call(caller, operation, &body).await;
        response.unwrap_or_else(|error| panic!("{}: {operation} {body}: {error:?}", caller.arn))
    }
}

/// Parses an HTTP response. If the status is neither 200 nor 400, the error code is prefixed with the status.
pub(crate) fn parse_response(response: &RawResponse) -> ApiResult {
    let body = if response.body.is_empty() { Value::Null } else { response.json() };
    let text = |name: &str| body[name].as_str().unwrap_or_default().to_owned();
    let message = text("message") + &text("Message");
    match response.status.as_u16() {
        200 => Ok(body),
        400 => Err((text("__type"), message)),
        status => Err((format!("{status} {}", text("__type")), message)),
    }
}

/// Waits until the Region recognizes the caller's access key.
pub(crate) async fn wait_until_recognized(client: &RegionClient, caller: &Caller) {
    wait::until_true("recognized access key", wait::LONG, async || {
        let response = client.call_once(caller, "ListKeys", &json!({})).await;
        !matches!(response, Err((code, _)) if code == "UnrecognizedClientException")
    })
    .await;
}
