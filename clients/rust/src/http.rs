//! Sends requests to a cluster's control API.

use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::Error;

/// A request to the control API.
#[derive(Debug)]
pub(crate) struct Request<'a> {
    method: &'static str,
    /// `/_keyrum/`, or `/` for an AWS API.
    root: &'static str,
    /// The path below `root`.
    path: &'a str,
    headers: Vec<(&'static str, String)>,
    body: String,
    timeout: Option<Duration>,
}

impl<'a> Request<'a> {
    pub(crate) fn new(method: &'static str, path: &'a str) -> Self {
        Self {
            method,
            root: "/_keyrum/",
            path,
            headers: vec![("Content-Type", "application/json".to_owned())],
            body: String::new(),
            timeout: None,
        }
    }

    /// Creates a GetCallerIdentity request from this access key, with a made-up date and signature.
    pub(crate) fn get_caller_identity(access_key: &str) -> Self {
        let credential = format!("{access_key}/20260101/us-east-1/sts/aws4_request");
        let signature = "0".repeat(64);
        Self {
            root: "/",
            headers: vec![
                (
                    "Authorization",
                    format!("AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders=host, Signature={signature}"),
                ),
                ("Content-Type", "application/x-www-form-urlencoded".to_owned()),
                ("X-Amz-Date", "20260101T000000Z".to_owned()),
            ],
            body: "Action=GetCallerIdentity&Version=2011-06-15".to_owned(),
            ..Self::new("POST", "")
        }
    }

    pub(crate) fn json(mut self, body: &Value) -> Self {
        self.body = body.to_string();
        self
    }

    /// Limits the wait for the response. By default, there is no limit.
    pub(crate) fn timeout(mut self, limit: Duration) -> Self {
        self.timeout = Some(limit);
        self
    }

    /// Sends the request, and returns the response regardless of its status.
    pub(crate) fn send(&self, endpoint: &str) -> Result<Response, Error> {
        let url = format!("{endpoint}{}{}", self.root, self.path);
        let failed = |cause: &str| Error(format!("{} {url} failed: {cause}", self.method));
        if !url.starts_with("http://") {
            return Err(failed("this crate does not support HTTPS: start the cluster without --tls-cert"));
        }
        self.exchange(&url).map_err(|error| failed(&error.to_string()))
    }

    fn exchange(&self, url: &str) -> Result<Response, ureq::Error> {
        let mut request = ureq::http::Request::builder().method(self.method).uri(url);
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }

        // A proxy from the environment cannot reach a cluster on this machine.
        let config = ureq::Agent::config_builder().proxy(None).http_status_as_error(false).timeout_global(self.timeout);
        let mut response = config.build().new_agent().run(request.body(self.body.as_str())?)?;
        let body = response.body_mut().with_config().read_to_string()?;
        Ok(Response { status: response.status().as_u16(), body })
    }
}

/// A response of the control API.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    body: String,
}

impl Response {
    /// Returns the parsed body of a successful response, or the error in any other response.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        self.check()?;
        serde_json::from_str(&self.body)
            .map_err(|error| Error(format!("unexpected response from the control API: {error}")))
    }

    /// Returns the error in an unsuccessful response.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.status == 200 {
            return Ok(());
        }
        let body: Value = serde_json::from_str(&self.body).unwrap_or_default();
        Err(Error(match body["error"].as_str().or(body["Message"].as_str()) {
            Some(message) => message.to_owned(),
            None => format!("the control API returned {}: {}", self.status, self.body.trim()),
        }))
    }
}

/// Returns `text` percent-encoded for use in a path or a query.
pub(crate) fn encode(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    utf8_percent_encode(text, RESERVED).collect()
}
