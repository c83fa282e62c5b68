//! An HTTP client that can send requests and inspect responses that an SDK cannot. It records which parts of
//! the service model each response covers.

use std::sync::{Arc, Mutex};

use keyrum_tests::http::RawRequest;
use keyrum_tests::wait;
use serde_json::Value;

use crate::conformance::coverage::Coverage;

/// The protocol of a client's requests. Its callers use the values of JSON in both.
#[derive(Clone, Copy)]
pub(crate) enum Protocol {
    Json,
    Cbor,
}

/// A client for one account in one Region.
#[derive(Clone)]
pub(crate) struct KmsClient {
    pub(crate) endpoint: String,
    pub(crate) protocol: Protocol,
    pub(crate) account: String,
    pub(crate) region: &'static str,
    /// The read mode to request, or `None` for the cluster's default.
    pub(crate) read_mode: Option<&'static str>,
    /// The AWS service through which requests claim to come, if any.
    pub(crate) via_service: Option<&'static str>,
    /// The model coverage, which is shared with all clients derived from this one.
    pub(crate) coverage: Arc<Mutex<Coverage>>,
}

/// An error response. The message is empty if the response had none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ApiError {
    pub(crate) code: String,
    pub(crate) message: String,
}

impl ApiError {
    pub(crate) fn new(code: &str, message: impl Into<String>) -> Self {
        let (code, message) = (code.to_owned(), message.into());
        Self { code, message }
    }
}

/// The body of a successful response (null if it is empty), or an error.
pub(crate) type ApiResult = Result<Value, ApiError>;

impl KmsClient {
    pub(crate) fn new(endpoint: &str, account: &str, region: &'static str, protocol: Protocol) -> Self {
        Self {
            endpoint: endpoint.to_owned(),
            protocol,
            account: account.to_owned(),
            region,
            read_mode: None,
            via_service: None,
            coverage: Arc::default(),
        }
    }

    /// Returns a client for the same account in another Region.
    pub(crate) fn in_region(&self, region: &'static str) -> Self {
        Self { region, ..self.clone() }
    }

    /// Returns a client for another account in the same Region.
    pub(crate) fn for_account(&self, account: &str) -> Self {
        Self { account: account.to_owned(), ..self.clone() }
    }

    /// Returns the ARN of a KMS resource in this account and Region.
    pub(crate) fn arn(&self, resource: &str) -> String {
        let partition = if self.region.starts_with("cn-") { "aws-cn" } else { "aws" };
        format!("arn:{partition}:kms:{}:{}:{resource}", self.region, self.account)
    }

    /// Sends a request once and records the response in the coverage.
    pub(crate) async fn call_once(&self, operation: &str, body: &Value) -> ApiResult {
        let request = match self.protocol {
            Protocol::Json => RawRequest::kms(operation, body.to_string()),
            Protocol::Cbor => RawRequest::kms_cbor(operation, body),
        };
        let mut request = request.with_dummy_signature(&self.account, self.region);
        if let Some(read_mode) = self.read_mode {
            request = request.header("x-keyrum-consistency", read_mode);
        }
        if let Some(service) = self.via_service {
            request = request.header("x-keyrum-via-service", service);
        }
        let response = request.send(&self.endpoint).await.expect("the endpoint responds");
        let response_body = match self.protocol {
            Protocol::Json if response.body.is_empty() => Value::Null,
            Protocol::Json => response.json(),
            Protocol::Cbor => response.kms_cbor(operation),
        };
        let response = if response.status.is_success() {
            Ok(response_body)
        } else {
            let text = |name: &str| response_body[name].as_str().unwrap_or_default();
            // An error has its message in one of these two members.
            let message = [text("message"), text("Message")].concat();
            Err(ApiError::new(text("__type"), &message))
        };
        let mut coverage = self.coverage.lock().expect("no test panics while it holds the lock");
        coverage.record_response(operation, &response);
        drop(coverage);
        response
    }

    /// Sends a request, and retries while RSA key generation times out.
    pub(crate) async fn call(&self, operation: &str, body: &Value) -> ApiResult {
        wait::until(operation, wait::LONG, async || match self.call_once(operation, body).await {
            Err(error) if error.message.starts_with("Key pair generation did not finish") => None,
            response => Some(response),
        })
        .await
    }

    /// Sends a request that must succeed, and returns the response body.
    #[track_caller]
    pub(crate) fn ok<'a>(&'a self, operation: &'a str, body: Value) -> impl Future<Output = Value> + 'a {
        let caller = std::panic::Location::caller();
        async move {
            let response = self.call(operation, &body).await;
            response.unwrap_or_else(|error| panic!("{caller}: {operation} {body}: {error:?}"))
        }
    }

    /// Sends a request that must fail with this error code.
    #[track_caller]
    pub(crate) fn assert_error<'a>(
        &'a self,
        operation: &'a str,
        body: Value,
        code: &'a str,
    ) -> impl Future<Output = ()> + 'a {
        let caller = std::panic::Location::caller();
        async move {
            match self.call(operation, &body).await {
                Err(error) if error.code == code => {}
                other => panic!("{caller}: {operation} {body}: {other:?}, not {code}"),
            }
        }
    }
}
