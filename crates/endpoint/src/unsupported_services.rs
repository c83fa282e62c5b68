//! Rejects requests for AWS services that Keyrum does not provide.
//!
//! Such requests come from applications that send all services to one endpoint. The error explains this, in the format
//! that the service's own clients parse.

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use keyrum_server::http::{IncomingRequest, RequestUid, build_response, error_response, error_response_to};
use keyrum_server::protocol::rpc::{Protocol, RpcService};
use keyrum_server::sigv4::SignatureClaim;
use keyrum_server::{ApiError, ApiService, sts};

use crate::route::is_form;

/// The maximum length of a service name that is echoed in an error message.
const SERVICE_NAME_BYTES_MAX: usize = 64;

/// The content type of the older CBOR protocol, which the Java SDK uses for Kinesis.
const AMZ_CBOR: &str = "application/x-amz-cbor-1.1";

/// Returns the service that a request is for, unless it is an [`ApiService`] or cannot be determined.
pub(crate) fn unsupported_service(parts: &Parts) -> Option<String> {
    signed_service(parts).filter(|name| !ApiService::ALL.map(ApiService::name).contains(&name.as_str()))
}

/// Returns the service that a request's signature names, or else the API in its target unless that is KMS.
pub(crate) fn signed_service(parts: &Parts) -> Option<String> {
    let claim = SignatureClaim::parse(parts).ok().flatten();
    let name = match &claim {
        Some(claim) => claim.service(),
        // The target starts with the name of the API, such as `DynamoDB_20120810`.
        None => {
            let (api, _) = Protocol::of(&parts.headers).names(parts)?;
            match RpcService::named(api) {
                Some(RpcService::Kms) => return None,
                Some(RpcService::Tagging) => ApiService::Tagging.name(),
                None => api,
            }
        }
    };
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let is_valid = (1..=SERVICE_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed);
    is_valid.then(|| name.to_owned())
}

fn unsupported_message(name: &str) -> String {
    let own = ApiService::ALL.map(ApiService::name).join(", ");
    format!(
        "This endpoint is Keyrum, which provides {own}, but not {name}. Configure a different endpoint for {name} \
         clients, or pass their requests to another emulator with `keyrum dev --forward URL` (KEYRUM_FORWARD)."
    )
}

/// Replaces the message of an `InvalidAction` error if the request was for another service. Other services use the same
/// Query protocol as STS.
pub(crate) fn clarify_invalid_action(parts: &Parts, error: ApiError) -> ApiError {
    match unsupported_service(parts) {
        Some(name) if error.code == sts::INVALID_ACTION => {
            ApiError { message: unsupported_message(&name).into(), ..error }
        }
        _ => error,
    }
}

/// Returns the response to a request that matches no route. That is `error`, unless the request was for another
/// service.
pub(crate) fn unrouted_response(request: &IncomingRequest, error: &ApiError) -> Response<Full<Bytes>> {
    let Some(name) = unsupported_service(&request.parts) else {
        return error_response_to(&request.parts, error);
    };
    let code = match &*name {
        "s3" => "NotImplemented",
        "route53" | "cloudfront" => sts::INVALID_ACTION,
        _ => "UnknownOperationException",
    };
    let error = ApiError::client(code, unsupported_message(&name));
    error_for(Some(&name), &request.parts, request.id, &error)
}

/// Returns an error in the format that a service's clients parse. Most requests that name no service are for S3.
pub(crate) fn error_for(
    service: Option<&str>,
    parts: &Parts,
    id: RequestUid,
    error: &ApiError,
) -> Response<Full<Bytes>> {
    let has_action = parts.uri.query().is_some_and(|query| query.split('&').any(|pair| pair.starts_with("Action=")));
    let fields = format!("<Code>{}</Code><Message>{}</Message>", error.code, sts::escape(&error.message));
    let xml = |root: String| {
        let body = format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n{root}");
        build_response(error.status, HeaderValue::from_static("application/xml"), body.into_bytes())
    };
    let s3_error = || xml(format!("<Error>{fields}<RequestId>{id}</RequestId></Error>"));

    match service {
        // An object's content type says nothing about the protocol.
        Some("s3" | "s3express" | "s3-object-lambda" | "s3-outposts") => s3_error(),
        Some("route53" | "cloudfront") => sts::error_response(error, id, sts::Format::Xml),
        Some("ec2") => {
            xml(format!("<Response><Errors><Error>{fields}</Error></Errors><RequestID>{id}</RequestID></Response>"))
        }
        _ if Protocol::of(&parts.headers) == Protocol::Cbor => error_response_to(parts, error),
        _ if parts.headers.get("content-type").is_some_and(|content_type| content_type == AMZ_CBOR) => {
            let namespace = None;
            build_response(error.status, HeaderValue::from_static(AMZ_CBOR), error.cbor_body(namespace))
        }
        _ if is_form(&parts.headers) || has_action => sts::error_response(error, id, sts::Format::Xml),
        None => s3_error(),
        Some(_) => error_response(error),
    }
}
