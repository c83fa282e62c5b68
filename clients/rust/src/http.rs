//! Sends control API requests over a plain socket, to avoid a dependency on an HTTP client.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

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
    /// The header lines besides `Host` and `Content-Length`.
    headers: String,
    body: String,
    timeout: Option<Duration>,
}

impl<'a> Request<'a> {
    pub(crate) fn new(method: &'static str, path: &'a str) -> Self {
        Self {
            method,
            root: "/_keyrum/",
            path,
            headers: "Content-Type: application/json\r\n".to_owned(),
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
            headers: format!(
                "Authorization: AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders=host, Signature={signature}\r\n\
                 Content-Type: application/x-www-form-urlencoded\r\nX-Amz-Date: 20260101T000000Z\r\n"
            ),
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
        let failed = |cause: &str| {
            let Self { method, root, path, .. } = self;
            Error(format!("{method} {endpoint}{root}{path} failed: {cause}"))
        };
        let address = endpoint
            .strip_prefix("http://")
            .ok_or_else(|| failed("this crate does not support HTTPS: start the cluster without --tls-cert"))?;
        let text = self.exchange(address).map_err(|error| failed(&error.to_string()))?;
        Response::parse(&text).ok_or_else(|| failed("the response is not valid HTTP"))
    }

    fn exchange(&self, address: &str) -> io::Result<String> {
        let Self { method, root, path, headers, body, timeout } = self;
        let length = body.len();
        // An HTTP/1.0 response is never chunked, and ends when the connection closes.
        let request = format!(
            "{method} {root}{path} HTTP/1.0\r\nHost: {address}\r\n\
             {headers}Content-Length: {length}\r\n\r\n{body}"
        );
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(*timeout)?;
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }
}

/// A response of the control API.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    body: String,
}

impl Response {
    fn parse(text: &str) -> Option<Self> {
        let (head, body) = text.split_once("\r\n\r\n")?;
        let status = head.split(' ').nth(1)?.parse().ok()?;
        Some(Self { status, body: body.to_owned() })
    }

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
    let encode_byte = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(encode_byte).collect()
}
