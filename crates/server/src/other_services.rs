//! Calls of services that Keyrum does not have, as come from programs that send all services to one endpoint: told
//! so, in the form in which that service's clients read errors.

use std::borrow::Cow;

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use hyper::header::HeaderValue;
use hyper::http::request::Parts;

use crate::error::ApiError;
use crate::http::{Incoming, RequestUid, error_answer, plain_answer};
use crate::route::{TARGET, is_form};
use crate::sigv4::Claim;
use crate::sts;

/// What the endpoint has, as signatures call it.
pub const SERVICES: [&str; 2] = ["kms", "sts"];

/// Longest name that is repeated to whoever sent it.
const NAME_MAX: usize = 64;

/// The service that a request is for, if it is none of [`SERVICES`].
pub(crate) fn named(parts: &Parts) -> Option<String> {
    let claim = Claim::of(parts).ok().flatten();
    let name = match &claim {
        Some(claim) => Cow::Borrowed(claim.service()),
        // Before the operation there is the name of the API, such as `DynamoDB_20120810`.
        None => {
            let target = parts.headers.get(TARGET)?.to_str().ok()?;
            let (api, _) = target.split_once('.')?;
            match api {
                "TrentService" => return None,
                api => Cow::Borrowed(api),
            }
        }
    };
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let fits = (1..=NAME_MAX).contains(&name.len()) && name.bytes().all(plain);
    (fits && !SERVICES.contains(&&*name)).then(|| name.into_owned())
}

fn told(name: &str) -> String {
    let own = SERVICES.join(" and ");
    format!(
        "This endpoint is Keyrum, which provides {own} but not {name}. Configure a different endpoint for {name} \
         clients, or pass their requests to another emulator with `keyrum dev --forward URL` (KEYRUM_FORWARD)."
    )
}

/// What an unknown action of a form is told: STS shares its protocol with others.
pub(crate) fn explain(parts: &Parts, error: ApiError) -> ApiError {
    match named(parts) {
        Some(name) if error.code == sts::INVALID_ACTION => ApiError {
            message: told(&name).into(),
            ..error
        },
        _ => error,
    }
}

/// Answers a request that leads nowhere.
pub(crate) fn answer(request: &Incoming, error: &ApiError) -> Response<Full<Bytes>> {
    let Some(name) = named(&request.parts) else {
        return error_answer(error);
    };
    let code = match &*name {
        "s3" => "NotImplemented",
        "route53" | "cloudfront" => sts::INVALID_ACTION,
        _ => "UnknownOperationException",
    };
    let error = ApiError::client(code, told(&name));
    error_for(Some(&name), &request.parts, request.id, &error)
}

/// Returns an error in the format that a service's clients parse. Most requests that name no service are for S3.
pub(crate) fn error_for(
    service: Option<&str>,
    parts: &Parts,
    id: RequestUid,
    error: &ApiError,
) -> Response<Full<Bytes>> {
    match service {
        Some("route53" | "cloudfront") => sts::error(error, id, sts::Format::Xml),
        _ if service != Some("s3") && is_form(&parts.headers) => {
            sts::error(error, id, sts::Format::Xml)
        }
        Some("s3") | None => {
            let (code, message) = (error.code, sts::escape(&error.message));
            let body = format!(
                "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>{code}</Code>\
                 <Message>{message}</Message><RequestId>{id}</RequestId></Error>"
            );
            let kind = HeaderValue::from_static("application/xml");
            plain_answer(error.status, kind, body.into_bytes())
        }
        Some(_) => error_answer(error),
    }
}
