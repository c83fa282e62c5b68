//! Turns a *change* of the tagging API, TagResources or UntagResources, into one KMS request for each of its keys.
//!
//! These requests run concurrently, and are executed like a client's. Each key is thus authorized by the log, counted
//! against KMS's quota and recorded. A client error fails only its key. A server error fails the change, because a client
//! retries a request but not a failed key.
//!
//! A node writes the keys itself. A test cluster's endpoint must log each write and apply its API faults, so it has the
//! change executed in [`Step`]s instead. Every step is the client's own request with one more header, because a node
//! verifies the client's signature.
//!
//! Trade-off: the first step writes the change's audit record, which therefore lacks a later server error of a key.

use hyper::header::{HeaderName, HeaderValue};
use keyrum_server::http::{Breakage, IncomingRequest, OUTCOME_HEADER, RequestUid, json_body_of};
use keyrum_server::metrics::error_of;
use keyrum_server::protocol::rpc::Protocol;
use keyrum_server::tagging::{Change, Request};
use keyrum_server::{ApiAction, ApiError, ApiRequest, kms_error_names};
use keyrum_types::Operation;
use serde_json::Value;

use crate::executor::HttpResponse;

/// Names a [`Step`] in a request, as `REQUEST-ID` or `REQUEST-ID KEY`. In a response, it confirms the first step.
const STEP_HEADER: HeaderName = HeaderName::from_static("x-keyrum-tagging-step");

/// Returns the change that a request asks for, if it is a valid one.
pub(crate) fn change_of(request: &ApiRequest<'_>) -> Option<Change> {
    let Some(ApiAction::Tagging(operation)) = request.action else {
        return None;
    };
    match Request::parse(operation, request).ok()? {
        Request::Change(change) => Some(change),
        Request::Search(_) => None,
    }
}

/// One step of a change.
#[derive(Clone, Copy)]
pub(crate) struct Step {
    /// The ID of the client's request, which the audit records of all steps share.
    id: RequestUid,
    /// The index of the key to write. The first step has none: it authenticates, checks and records the change.
    pub(crate) key: Option<usize>,
}

impl Step {
    /// Returns the request for a step of the change in `http`.
    pub(crate) fn request(http: &IncomingRequest, key: Option<usize>) -> IncomingRequest {
        let id = u128::from_be_bytes(http.id.bytes());
        let text = key.map_or_else(|| id.to_string(), |index| format!("{id} {index}"));

        let mut step = http.clone();
        step.parts.headers.insert(STEP_HEADER, text.parse().expect("digits and a space are a valid header"));
        step.client.is_logged_by_proxy = true;
        step
    }

    /// Returns the step that a request stands for. Only a test cluster's endpoint can ask for one.
    pub(crate) fn of(request: &ApiRequest<'_>) -> Option<Self> {
        let is_change = matches!(request.action, Some(ApiAction::Tagging(operation)) if operation.is_write());
        if !is_change || !request.http.client.is_logged_by_proxy {
            return None;
        }
        let mut words = request.http.parts.headers.get(STEP_HEADER)?.to_str().ok()?.split(' ');
        let id = RequestUid::from_bytes(words.next()?.parse::<u128>().ok()?.to_be_bytes());
        Some(Self { id, key: words.next().map(str::parse).transpose().ok()? })
    }

    /// Returns the step's request under the ID of the client's request.
    pub(crate) fn with_request_id(self, http: &IncomingRequest) -> IncomingRequest {
        let mut http = http.clone();
        http.id = self.id;
        http
    }

    /// Marks the response to the first step.
    pub(crate) fn confirm(mut response: HttpResponse) -> HttpResponse {
        if response.status().is_success() {
            response.headers_mut().insert(STEP_HEADER, HeaderValue::from_static("checked"));
        }
        response
    }

    /// Returns whether the response to the first step leaves the keys to be written. Otherwise it is the change's own
    /// response, which is an error.
    pub(crate) fn is_confirmed(response: &HttpResponse) -> bool {
        response.headers().contains_key(STEP_HEADER)
    }
}

/// The KMS request for one key of a change.
pub(crate) struct KeyWrite {
    pub(crate) operation: Operation,
    http: IncomingRequest,
}

impl KeyWrite {
    /// Returns the write of the resource with this index, for the change in `http`. Fails unless that is a key.
    pub(crate) fn new(change: &Change, index: usize, http: &IncomingRequest) -> Result<Self, ApiError> {
        let (operation, body) = change.kms_request(change.arns().get(index).map_or("", String::as_str))?;
        let mut http = http.clone();
        http.body = body.into();
        Ok(Self { operation, http })
    }

    /// Returns the write as a request that is authenticated by the signature of `origin`.
    pub(crate) fn request<'r>(&'r self, origin: &'r ApiRequest<'r>) -> ApiRequest<'r> {
        let mut request = ApiRequest::rpc(&self.http, ApiAction::Kms(self.operation), Protocol::Json);
        request.origin = Some(origin);
        request
    }
}

/// The responses of KMS to a change's writes, in the order of its keys. A test cluster's endpoint attaches them to the
/// change's response, for a handler that records KMS calls.
#[derive(Clone)]
pub struct KeyResponses(pub Vec<HttpResponse>);

/// Returns the error in the response to a key's write, if it has one.
pub(crate) fn result_of(response: &HttpResponse) -> Result<(), ApiError> {
    if response.extensions().get::<Breakage>().is_some() {
        return Err(ApiError::outcome_unknown("The connection to KMS broke. Send the request again."));
    }
    let Some(name) = error_of(response) else {
        return Ok(());
    };

    let code = kms_error_names().find(|known| *known == name).unwrap_or("InternalFailure");
    let body: Value = serde_json::from_slice(&json_body_of(response)).unwrap_or_default();
    let message = body["message"].as_str().or(body["Message"].as_str()).unwrap_or_default();
    Err(ApiError {
        status: response.status().as_u16(),
        outcome_unknown: response.headers().contains_key(OUTCOME_HEADER),
        ..ApiError::client(code, message.to_owned())
    })
}

/// The result of a change whose writes have ended.
pub(crate) struct Outcome {
    /// The response's body, or the server error of a write.
    pub(crate) body: Result<Vec<u8>, ApiError>,
    pub(crate) keys_written: usize,
}

impl Outcome {
    /// Combines the results of the writes, which are in the order of the change's resources.
    pub(crate) fn of(change: &Change, results: Vec<Result<(), ApiError>>) -> Self {
        let results = change.arns().iter().zip(results);
        let failures = Vec::from_iter(results.filter_map(|(arn, result)| Some((arn.as_str(), result.err()?))));

        // An unknown outcome takes precedence, because another server error may say that nothing was changed.
        let server_errors = failures.iter().map(|(_, error)| error).filter(|error| error.status >= 500);
        let body = match server_errors.max_by_key(|error| error.outcome_unknown) {
            Some(error) => Err(error.clone()),
            None => Ok(Change::response(&failures)),
        };
        Self { body, keys_written: change.arns().len() - failures.len() }
    }
}
