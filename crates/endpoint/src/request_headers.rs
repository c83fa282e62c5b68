//! The request headers that both endpoints interpret: the read mode, the sender's deadline and the trace context.
//! Also the hop-by-hop headers, which the proxy and the forwarder remove.

use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::{self, HeaderName, HeaderValue};
use keyrum_consensus::ReadMode;
use keyrum_runtime::Span;
use keyrum_server::ApiError;
use keyrum_server::http::IncomingRequest;
use keyrum_server::protocol::model::OperationModel;

/// The request header that selects the read mode.
pub(crate) const CONSISTENCY_HEADER: HeaderName = HeaderName::from_static("x-keyrum-consistency");

/// Marks an `x-keyrum-consistency` header as the default of a proxy or a script, which the client did not choose.
pub const CONSISTENCY_IS_DEFAULT_HEADER: HeaderName = HeaderName::from_static("x-keyrum-consistency-is-default");

/// The request header that gives the time for which the sender still waits for a response, in milliseconds.
pub(crate) const TIME_LEFT_HEADER: HeaderName = HeaderName::from_static("x-keyrum-time-left-ms");

/// In a write, allows a follower that is behind to decline it. In the response, reports that it has, and changed nothing.
pub(crate) const DECLINE_HEADER: HeaderName = HeaderName::from_static("x-keyrum-decline");

/// The request header with a call's number in the proxy's call log, which the node's feed shows.
pub(crate) const CALL_NUMBER_HEADER: HeaderName = HeaderName::from_static("x-keyrum-call");

/// The W3C Trace Context header, which names the caller's parent span.
pub(crate) const TRACEPARENT: &str = "traceparent";

/// Returns whether a header describes one connection and not the message. Source: RFC 9110, sections 7.6.1 and 11.7.
fn is_hop_by_hop(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection"
            | "keep-alive"
            | "proxy-authenticate"
            | "proxy-authorization"
            | "proxy-connection"
            | "te"
            | "trailer"
            | "transfer-encoding"
            | "upgrade"
    )
}

/// Removes the standard hop-by-hop headers and those that `Connection` lists, except for those that `keep` selects.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap, keep: impl Fn(&HeaderName) -> bool) {
    // Most messages have none, and one pass over their few names costs less than hashing each of these.
    if !headers.keys().any(is_hop_by_hop) {
        return;
    }
    let lists = headers.get_all(header::CONNECTION).iter();
    let listed = lists.flat_map(|list| list.to_str().unwrap_or_default().split(','));
    let mut names: Vec<HeaderName> = listed.filter_map(|name| name.trim().parse().ok()).collect();
    names.extend(headers.keys().filter(|name| is_hop_by_hop(name)).cloned());
    for name in names {
        if headers.contains_key(&name) && !keep(&name) {
            headers.remove(name);
        }
    }
}

/// Starts the trace span of a KMS request.
///
/// Source: the attributes follow OpenTelemetry's semantic conventions for RPC and for the AWS SDK.
pub(crate) fn request_span(name: &'static str, operation: &OperationModel, request: &IncomingRequest) -> Span {
    let caller = || {
        let header = request.parts.headers.get(TRACEPARENT)?;
        header.to_str().ok().map(str::to_owned)
    };
    let span = Span::for_request(name, caller);
    span.set_attribute("rpc.system", "aws-api");
    span.set_attribute("rpc.service", "KMS");
    span.set_attribute("rpc.method", operation.name);
    span
}

/// Parses the [`TIME_LEFT_HEADER`], if the request has one.
pub(crate) fn time_left(headers: &HeaderMap) -> Result<Option<Duration>, ApiError> {
    let Some(header) = headers.get(TIME_LEFT_HEADER) else {
        return Ok(None);
    };
    let ms = header.to_str().ok().and_then(|text| text.parse().ok());
    let message = "The header x-keyrum-time-left-ms must be a number of milliseconds.";
    let ms: u32 = ms.ok_or_else(|| ApiError::validation(message))?;
    Ok(Some(Duration::from_millis(ms.into())))
}

/// Returns the number that a test cluster's proxy has given a call.
pub(crate) fn call_number(request: &IncomingRequest) -> Option<u64> {
    if !request.client.is_logged_by_proxy {
        return None;
    }
    request.parts.headers.get(CALL_NUMBER_HEADER)?.to_str().ok()?.parse().ok()
}

/// Returns the read mode that a value of the [`CONSISTENCY_HEADER`] selects, or `None` if it is invalid.
pub(crate) fn parse_read_mode(value: &HeaderValue) -> Option<ReadMode> {
    ReadMode::ALL.into_iter().find(|mode| mode.name().as_bytes() == value.as_bytes())
}

/// Returns the value of the [`CONSISTENCY_HEADER`] that selects this read mode.
pub(crate) fn read_mode_header_value(mode: ReadMode) -> HeaderValue {
    HeaderValue::from_static(mode.name())
}
