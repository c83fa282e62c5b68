//! A raw HTTP client, for requests that no SDK would send.

use std::time::{Duration, UNIX_EPOCH};

use aws_sdk_kms::config::Credentials;
use aws_sigv4::http_request::{SignableBody, SignableRequest, SigningSettings};
use aws_sigv4::sign::v4;
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::header::HeaderMap;
use hyper::{Request, StatusCode, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use keyrum_http_fixtures::{cbor, samples};
use keyrum_runtime::World;
use serde_json::Value;

/// An HTTP request that is sent exactly as given. Only the `host` header is added.
#[derive(Debug, Clone)]
pub struct RawRequest {
    /// The method, such as `POST`.
    pub method: &'static str,
    /// The path and query.
    pub path: String,
    /// The headers, in the order in which they are sent.
    pub headers: Vec<(&'static str, String)>,
    /// The whole body.
    pub body: Vec<u8>,
    /// Whether to use HTTP/2 with prior knowledge instead of HTTP/1.1.
    pub http2: bool,
}

/// The response to a [`RawRequest`].
#[derive(Debug, Clone)]
pub struct RawResponse {
    /// The HTTP status, which may be an error.
    pub status: StatusCode,
    /// The HTTP version of the response.
    pub version: Version,
    /// All headers.
    pub headers: HeaderMap,
    /// The whole body.
    pub body: Vec<u8>,
}

impl RawRequest {
    /// Creates an unsigned STS request with a form-encoded body.
    pub fn sts(form: impl Into<Vec<u8>>) -> Self {
        let content_type = "application/x-www-form-urlencoded".to_owned();
        Self {
            method: "POST",
            path: "/".to_owned(),
            headers: vec![("content-type", content_type)],
            body: form.into(),
            http2: false,
        }
    }

    /// Creates an unsigned KMS request, which the endpoint routes to the first Region.
    pub fn kms(operation: &str, body: impl Into<Vec<u8>>) -> Self {
        Self {
            method: "POST",
            path: "/".to_owned(),
            headers: vec![
                ("content-type", "application/x-amz-json-1.1".to_owned()),
                ("x-amz-target", format!("TrentService.{operation}")),
            ],
            body: body.into(),
            http2: false,
        }
    }

    /// Creates an unsigned KMS request in Smithy RPC v2 CBOR. `input` is its body in the JSON protocol.
    pub fn kms_cbor(operation: &str, input: &Value) -> Self {
        Self {
            method: "POST",
            path: format!("/service/TrentService/operation/{operation}"),
            headers: vec![
                ("content-type", "application/cbor".to_owned()),
                ("smithy-protocol", "rpc-v2-cbor".to_owned()),
            ],
            body: cbor::encode(input, samples::input(operation)),
            http2: false,
        }
    }

    /// Creates a request for `/_keyrum/<name>`, one of Keyrum's own routes such as `reset`.
    pub fn keyrum_route(method: &'static str, name: &str) -> Self {
        Self { method, path: format!("/_keyrum/{name}"), headers: Vec::new(), body: Vec::new(), http2: false }
    }

    /// Adds a dummy signature that selects this account and Region. A cluster with `credentials = "any"` accepts it.
    pub fn with_dummy_signature(mut self, account: &str, region: &str) -> Self {
        let scope = format!("{account}/20260101/{region}/kms/aws4_request");
        let value =
            format!("AWS4-HMAC-SHA256 Credential={scope}, SignedHeaders=host;x-amz-date, Signature={}", "0".repeat(64));
        self.headers.push(("authorization", value));
        self.headers.push(("x-amz-date", "20260101T000000Z".to_owned()));
        self
    }

    /// Adds a valid SigV4 signature for the current time, and the session token if the credentials have one.
    pub fn signed_with(mut self, credentials: &Credentials, (url, region, service): (&str, &str, &str)) -> Self {
        let now = World::real().clock.now();
        let identity = credentials.clone().into();
        let params = v4::SigningParams::builder()
            .identity(&identity)
            .region(region)
            .name(service)
            .time(UNIX_EPOCH + Duration::from_millis(now.0))
            .settings(SigningSettings::default())
            .build()
            .expect("all required parameters are set")
            .into();
        let headers = self.headers.iter().map(|(name, value)| (*name, &**value));
        let signable =
            SignableRequest::new(self.method, format!("{url}{}", self.path), headers, SignableBody::Bytes(&self.body));
        let signable = signable.expect("the URL and the headers are valid");
        let signed = aws_sigv4::http_request::sign(signable, &params);
        let (instructions, _) = signed.expect("the request can be signed").into_parts();
        let (headers, _) = instructions.into_parts();
        for header in headers {
            self.headers.push((header.name(), header.value().to_owned()));
        }
        self
    }

    /// Adds a header.
    pub fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    /// Sends the request over a new connection, with a timeout that outlasts RSA key generation on a busy machine.
    pub async fn send(&self, url: &str) -> Result<RawResponse, String> {
        let timeout = crate::wait::LONG;
        tokio::time::timeout(timeout, self.exchange(url))
            .await
            .map_err(|_| format!("no response within {timeout:?}"))?
            .map_err(|error| error.to_string())
    }

    /// Sends the request `count` times over one HTTP/1.1 connection, and panics unless it always succeeds.
    pub async fn repeat(&self, url: &str, count: usize) {
        let host = url.strip_prefix("http://").expect("an http URL");
        let request = self.build(host).unwrap();
        let stream = TokioIo::new(World::real().network.connect(host).await.unwrap());
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
        let responses = async {
            for _ in 0..count {
                sender.ready().await?;
                let response = collect(sender.send_request(request.clone()).await?).await?;
                assert!(response.status.is_success(), "{}", response.text());
            }
            Ok(())
        };
        drive_connection(connection, responses).await.unwrap();
    }

    fn build(&self, host: &str) -> hyper::http::Result<Request<Full<Bytes>>> {
        let uri = if self.http2 { format!("http://{host}{}", self.path) } else { self.path.clone() };
        let mut request = Request::builder().method(self.method).uri(uri);
        if !self.http2 {
            request = request.header("host", host);
        }
        for (name, value) in &self.headers {
            request = request.header(*name, value.as_bytes());
        }
        request.body(Full::new(Bytes::from(self.body.clone())))
    }

    async fn exchange(&self, url: &str) -> Result<RawResponse, Box<dyn std::error::Error>> {
        let host = url.strip_prefix("http://").ok_or("not an http URL")?;
        let stream = TokioIo::new(World::real().network.connect(host).await?);
        let request = self.build(host)?;
        // The connection's future must be polled together with the request's, and is dropped with it.
        let response = if self.http2 {
            let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await?;
            let response = async { collect(sender.send_request(request).await?).await };
            drive_connection(connection, response).await?
        } else {
            let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
            let response = async { collect(sender.send_request(request).await?).await };
            drive_connection(connection, response).await?
        };
        Ok(response)
    }
}

/// Polls `connection` until `response` completes.
async fn drive_connection<T>(
    connection: impl Future<Output = hyper::Result<()>>,
    response: impl Future<Output = hyper::Result<T>>,
) -> hyper::Result<T> {
    let drive = async {
        // A connection error also fails the response.
        let _ = connection.await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        response = response => response,
        () = drive => unreachable!("`drive` never completes"),
    }
}

async fn collect(response: hyper::Response<hyper::body::Incoming>) -> hyper::Result<RawResponse> {
    let (parts, body) = response.into_parts();
    let body = body.collect().await?.to_bytes().to_vec();
    let (status, version, headers) = (parts.status, parts.version, parts.headers);
    Ok(RawResponse { status, version, headers, body })
}

impl RawResponse {
    /// Parses the body as JSON, and panics if it is invalid.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Decodes the CBOR response of a KMS operation into the JSON protocol's values, or null if it has no body. Panics
    /// if a header or a type is wrong, or if an error's name lacks its namespace.
    #[track_caller]
    pub fn kms_cbor(&self, operation: &str) -> Value {
        assert_eq!(self.header("smithy-protocol"), Some("rpc-v2-cbor"), "{self:?}");
        if self.body.is_empty() {
            assert_eq!(self.header("content-type"), None);
            return Value::Null;
        }

        assert_eq!(self.header("content-type"), Some("application/cbor"));
        if self.status.is_success() {
            return cbor::decode(&self.body, samples::output(operation));
        }
        let mut error = cbor::decode(&self.body, None);
        let name = error["__type"].as_str().and_then(|name| name.strip_prefix("com.amazonaws.kms#"));
        let name = name.expect("an error has its full shape ID").to_owned();
        error["__type"] = name.into();
        error
    }

    /// Returns the body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns a header's value.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Asserts that this is an API error with this status, code and message, and that it has a request ID. If `message`
    /// is empty, the error must have no message.
    #[track_caller]
    pub fn assert_api_error(&self, status: u16, code: &str, message: &str) {
        let mut expected = serde_json::json!({ "__type": code });
        if !message.is_empty() {
            let name = match code {
                "AccessDeniedException" => "Message",
                _ => "message",
            };
            expected[name] = message.into();
        }
        assert_eq!((self.status.as_u16(), self.json()), (status, expected));
        assert!(self.header("x-amzn-requestid").is_some(), "{self:?}");
    }
}
