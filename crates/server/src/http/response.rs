//! Builds responses with the headers that every response has.

use futures_util::FutureExt as _;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Bytes;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Response, StatusCode};
use zeroize::Zeroizing;

use crate::protocol::cbor;
use crate::protocol::error::ApiError;
use crate::protocol::model::ShapeId;
use crate::protocol::rpc::{PROTOCOL_HEADER, Protocol, RPC_V2_CBOR, RpcService};

const AMZ_JSON: HeaderValue = HeaderValue::from_static("application/x-amz-json-1.1");
const CBOR: HeaderValue = HeaderValue::from_static("application/cbor");
const CACHE: HeaderValue = HeaderValue::from_static("no-cache, no-store, must-revalidate, private");
const EXPIRES: HeaderValue = HeaderValue::from_static("0");
const PRAGMA: HeaderValue = HeaderValue::from_static("no-cache");

/// The header that marks a failed request which may still have taken effect.
pub const OUTCOME_HEADER: HeaderName = HeaderName::from_static("x-keyrum-outcome");

/// Returns a successful response in the JSON protocol.
pub fn json_response(body: Vec<u8>) -> Response<Full<Bytes>> {
    build_response(200, AMZ_JSON, body)
}

/// Returns an error response in the JSON protocol.
pub fn error_response(error: &ApiError) -> Response<Full<Bytes>> {
    let mut response = build_response(error.status, AMZ_JSON, error.body());
    mark_outcome(&mut response, error);
    response
}

/// Returns a successful response in CBOR. `json` is its body in the JSON protocol, and `shape` the operation's output.
pub(crate) fn cbor_response(json: Vec<u8>, shape: Option<ShapeId>) -> Response<Full<Bytes>> {
    // It may hold a plaintext.
    let json = Zeroizing::new(json);
    build_cbor_response(200, if json.is_empty() { Vec::new() } else { cbor::from_json(&json, shape) })
}

/// Returns an error response in CBOR, to a request for any service.
pub(crate) fn cbor_error_response(request: &Parts, error: &ApiError) -> Response<Full<Bytes>> {
    let service = Protocol::Cbor.target(request).map(|(service, _)| service);
    let mut response = build_cbor_response(error.status, error.cbor_body(service.map(RpcService::namespace)));
    mark_outcome(&mut response, error);
    response
}

fn build_cbor_response(status: u16, body: Vec<u8>) -> Response<Full<Bytes>> {
    let has_body = !body.is_empty();
    let mut response = build_response(status, CBOR, body);
    let headers = response.headers_mut();
    headers.insert(&PROTOCOL_HEADER, HeaderValue::from_static(RPC_V2_CBOR));
    if !has_body {
        headers.remove(header::CONTENT_TYPE);
    }
    response
}

/// Returns an error response to a request that has not been classified: in CBOR if it is, and otherwise in JSON.
pub fn error_response_to(request: &Parts, error: &ApiError) -> Response<Full<Bytes>> {
    match Protocol::of(&request.headers) {
        Protocol::Json => error_response(error),
        Protocol::Cbor => cbor_error_response(request, error),
    }
}

/// Returns the body of a response that is in memory, converted to JSON if it is CBOR.
pub fn json_body_of(response: &Response<Full<Bytes>>) -> Bytes {
    Protocol::of(response.headers()).to_json(&body_of(response))
}

/// Returns the body of a response that is in memory.
pub fn body_of(response: &Response<Full<Bytes>>) -> Bytes {
    let collected = response.body().clone().collect().now_or_never();
    collected.map_or_else(Bytes::new, |Ok(body)| body.to_bytes())
}

/// Adds the outcome header to an error's response if the request may have taken effect.
pub(crate) fn mark_outcome(response: &mut Response<Full<Bytes>>, error: &ApiError) {
    if error.outcome_unknown {
        response.headers_mut().insert(OUTCOME_HEADER, HeaderValue::from_static("unknown"));
    }
}

/// Returns a response with any status and content type. A status outside 100 to 999 becomes 500.
pub fn build_response(status: u16, content_type: HeaderValue, body: Vec<u8>) -> Response<Full<Bytes>> {
    let mut headers = HeaderMap::with_capacity(8);
    headers.insert(header::CONTENT_TYPE, content_type);
    headers.insert(header::CACHE_CONTROL, CACHE);
    headers.insert(header::EXPIRES, EXPIRES);
    headers.insert(header::PRAGMA, PRAGMA);
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    *response.headers_mut() = headers;
    response
}
