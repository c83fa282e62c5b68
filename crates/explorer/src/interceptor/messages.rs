//! Reads the facts that the explorer needs from HTTP requests and responses, whichever protocol they use.

use keyrum_server::http::{Breakage, IncomingRequest, REQUEST_ID, RequestUid, json_body_of};
use keyrum_server::metrics::error_of;
use keyrum_server::{ApiAction, ApiRequest, sts};
use serde_json::{Value, json};

use super::HttpResponse;
use crate::observations::RequestError;
use crate::properties::{Work, properties};

/// Returns a request's parameters. Of an STS request that assumes a role, only the role's name counts.
pub(super) fn parameters_of(operation: ApiAction, request: &ApiRequest<'_>) -> Value {
    match sts::parameter(&request.http.parts, &request.http.body, "RoleArn") {
        Some(arn) if properties(operation).work == Work::AssumesRole => json!({ "RoleName": arn.rsplit('/').next() }),
        _ => serde_json::from_slice(&request.json_body()).unwrap_or_default(),
    }
}

/// Returns the error of a response, or `None` for a success. The server adds its own `id` to a response without one.
pub(super) fn request_error(response: &HttpResponse, id: RequestUid) -> Option<RequestError> {
    let status = response.status();
    if status.is_success() {
        return None;
    }

    let body = json_body(response);
    let sts_error = error_of(response);
    let name = body["__type"].as_str().or(sts_error.as_deref()).unwrap_or(status.as_str());
    if response.extensions().get::<Breakage>().is_some() {
        return Some(RequestError::unanswered(name));
    }

    let message = body["message"].as_str().or(body["Message"].as_str()).unwrap_or_default();
    let request_id = Some(request_id_of(response, id));
    Some(RequestError { name: name.to_owned(), message: message.to_owned(), request_id })
}

/// Returns the request ID in a response, or else the endpoint's own `id`.
pub(super) fn request_id_of(response: &HttpResponse, id: RequestUid) -> String {
    let header = response.headers().get(REQUEST_ID).and_then(|value| value.to_str().ok());
    header.map_or_else(|| id.to_string(), str::to_owned)
}

/// Returns a response's body, or null if it is neither JSON nor CBOR.
pub(super) fn json_body(response: &HttpResponse) -> Value {
    serde_json::from_slice(&json_body_of(response)).unwrap_or_default()
}

/// Returns a request's user agent. It omits the `m/` part, in which SDKs list the features that one request uses.
pub(super) fn user_agent(request: &IncomingRequest) -> String {
    let headers = ["user-agent", "x-amz-user-agent"].map(|name| request.parts.headers.get(name));
    let texts: Vec<_> = headers.into_iter().flatten().map(|text| String::from_utf8_lossy(text.as_bytes())).collect();
    let words: Vec<&str> =
        texts.iter().flat_map(|text| text.split(' ')).filter(|word| !word.starts_with("m/")).collect();
    words.join(" ")
}
