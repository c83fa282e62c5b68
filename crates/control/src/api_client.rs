//! The client of an endpoint's control API.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::{Method, Request, Response, Uri, header};
use keyrum_runtime::World;
use keyrum_server::http::client;
use keyrum_server::role_url::route_path;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;

use crate::ControlError;

/// The timeout for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for an operation. It exceeds all of the server's own timeouts.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(180);

/// The timeout for a query. It exceeds the time for which the cluster waits for its nodes.
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns the error of a query that has timed out.
pub(crate) fn no_response_error(cluster: &dyn fmt::Display) -> ControlError {
    ControlError::Unavailable(format!(
        "{cluster} does not respond within {} s; if its process or container is suspended, continue it",
        QUERY_TIMEOUT.as_secs()
    ))
}

/// The maximum size of a response, in bytes.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The URL of an endpoint: `http://HOST:PORT`. The scheme may be omitted if the port is given.
///
/// A [role URL](keyrum_server::role_url) names the same endpoint. Its role applies only to AWS clients, and is dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointUrl {
    /// `HOST:PORT`.
    address: String,
}

impl FromStr for EndpointUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let url = if text.contains(':') && !text.contains("://") { format!("http://{text}") } else { text.to_owned() };
        let uri: Uri = url.parse().unwrap_or_default();
        let is_plain = matches!(route_path(&uri), "" | "/") && !text.contains(['@', '?', '#']);
        let address = uri.authority().and_then(|authority| match authority.port() {
            Some(_) => Some(authority.to_string()),
            // Default to port 80 only if the port is absent, not if it is invalid.
            None => (authority.as_str() == authority.host()).then(|| format!("{authority}:80")),
        });
        match (uri.scheme_str(), address) {
            (Some("http"), Some(address)) if is_plain && !address.starts_with(':') => Ok(Self { address }),
            (Some("https"), _) => {
                Err("this command cannot connect over HTTPS; use http://HOST:PORT, or select the cluster's data \
                     directory with --data"
                    .to_owned())
            }
            _ => Err("expected HOST:PORT or http://HOST:PORT, such as 127.0.0.1:4599".to_owned()),
        }
    }
}

impl fmt::Display for EndpointUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "http://{}", self.address)
    }
}

impl EndpointUrl {
    /// Returns `HOST:PORT`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Sends a request for a path and returns the response, whatever its status. `limit` bounds the wait for the
    /// response.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<Response<Bytes>, ControlError> {
        let network = World::real().network;
        network.prepare_to_connect(&self.address).await;
        let stream = timeout(CONNECT_TIMEOUT.min(limit), network.connect(&self.address)).await;
        let stream = stream.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let stream = stream.map_err(|error| {
            ControlError::Unavailable(format!(
                "{self} does not respond: {error}; check the URL, and that Keyrum is running"
            ))
        })?;

        let outcome_note = match method {
            Method::GET => "",
            _ => "; the outcome is unknown",
        };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, &self.address)
            .header(header::ACCEPT, "application/json")
            .body(body)
            .map_err(|error| ControlError::Invalid(error.to_string()))?;

        let message = match timeout(limit, client::exchange(stream, request, RESPONSE_BYTES_MAX)).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => format!("{self} does not respond: {error}{outcome_note}"),
            Err(_) => format!("{self} did not respond within {} s{outcome_note}", limit.as_secs()),
        };
        Err(ControlError::Unavailable(message))
    }

    /// Gets a report below `/_keyrum/` that needs no long work.
    pub(crate) async fn query<T: DeserializeOwned>(&self, report: &str) -> Result<T, ControlError> {
        timeout(QUERY_TIMEOUT, self.call(Method::GET, report, None)).await.map_err(|_| no_response_error(self))?
    }

    /// Calls an operation below `/_keyrum/`, and parses the report in its response. If the operation failed only in
    /// part, the report lists the failures in its `failed` field and is returned as `Ok`.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        operation: &str,
        body: Option<Value>,
    ) -> Result<T, ControlError> {
        let body = body.map_or_else(Bytes::new, |body| body.to_string().into());
        let path = format!("/_keyrum/{operation}");
        let response = self.send(method, &path, body, RESPONSE_TIMEOUT).await?;

        let status = response.status();
        if status.is_success()
            && let Ok(report) = serde_json::from_slice(response.body())
        {
            return Ok(report);
        }

        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        if body.get("failed").is_some()
            && let Ok(report) = T::deserialize(&body)
        {
            return Ok(report);
        }

        // A request that the endpoint rejects before it reaches the control API gets a KMS error, whose text is in
        // `Message`.
        let message = body["error"].as_str().or(body["Message"].as_str());
        Err(match message {
            Some(message) if !status.is_success() => ControlError::from_status(status.as_u16(), message.to_owned()),
            _ => ControlError::Unavailable(format!(
                "{self} is not a Keyrum endpoint: {path} returned {status} with an unexpected body"
            )),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a mistyped URL that would reach another port, and an ordinary URL that is rejected.
    #[test]
    fn urls_are_plain_http() {
        for (text, address) in [
            ("http://127.0.0.1:4599/", "127.0.0.1:4599"),
            ("localhost:4599", "localhost:4599"),
            ("http://keyrum", "keyrum:80"),
            ("http://[::1]:1", "[::1]:1"),
            ("http://a:1/_keyrum/role/000000000000.app.keyrum", "a:1"),
            ("http://a:1/_keyrum/role/_3000000000000.app.keyrum/", "a:1"),
        ] {
            assert_eq!(text.parse::<EndpointUrl>().unwrap().address, address);
        }
        for text in "a 4599 a:b https://a:1 http://a:99999 http://a:1/b http://u@a:1 http://:1 http://".split(' ') {
            assert!(text.parse::<EndpointUrl>().is_err(), "{text}");
        }
    }
}
