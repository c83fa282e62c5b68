//! Determines a request's route from its method, path and headers, without reading the body.
//!
//! A KMS request in JSON may have any path, which matters only for its signature, and one in CBOR any prefix. Below a
//! [role URL](keyrum_server::role_url), the rest of the path determines the route.

use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, header};
use keyrum_server::http::IncomingRequest;
use keyrum_server::paths::{LIVENESS_PATH, LOCALSTACK_HEALTH, LOCALSTACK_RESET, METRICS_PATH, READINESS_PATH};
pub(crate) use keyrum_server::protocol::rpc::TARGET_HEADER;
use keyrum_server::protocol::rpc::{Protocol, RpcService};
use keyrum_server::role_url::route_path;
use keyrum_server::sigv4::SignatureClaim;
use keyrum_server::{ApiAction, ApiError, ApiRequest, iam};
use keyrum_types::{Operation, TaggingOperation};

/// The part of the endpoint that handles a request.
pub(crate) enum Route {
    /// An operation that the target header or the path names.
    Rpc(ApiAction, Protocol),
    /// A request in the Query protocol. [`ApiRequest::query`] determines its service, for which it may need the body.
    Query,
    /// The readiness check, which reports whether requests can be served.
    Health,
    /// The liveness check, which succeeds whenever the process responds.
    Liveness,
    /// The metrics for Prometheus.
    Metrics,
    /// The control API, with the path below `/_keyrum/`.
    Control(String),
    /// A route for applications that expect LocalStack.
    LocalStack(LocalStackRoute),
}

/// The LocalStack-compatible routes, most of which are under `/_localstack/`. Source: LocalStack's
/// `services/internal.py`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalStackRoute {
    /// `health`: the available services.
    Health,
    /// `info`: the emulator's name and version.
    Info,
    /// `init`: the status of the init scripts.
    Init,
    /// `init/ready`: the status of the init scripts that run once the emulator is ready.
    InitReady,
    /// `GET /`, which applications poll until the emulator is up.
    Root,
    /// A POST to `health`, whose body names an action such as `restart`.
    Action,
}

impl LocalStackRoute {
    fn from_request(method: &Method, path: &str) -> Option<Self> {
        match (method, path) {
            (&Method::POST, LOCALSTACK_HEALTH) => Some(Self::Action),
            (&Method::GET | &Method::HEAD, _) => match path {
                // LocalStack versions before 1.3 have only the short path.
                LOCALSTACK_HEALTH | "/health" => Some(Self::Health),
                "/_localstack/info" => Some(Self::Info),
                "/_localstack/init" => Some(Self::Init),
                "/_localstack/init/ready" => Some(Self::InitReady),
                _ => None,
            },
            _ => None,
        }
    }
}

impl Route {
    /// Returns a request's route, or the error for a request that matches none.
    pub(crate) fn from_request(parts: &Parts) -> Result<Self, ApiError> {
        match (route_path(&parts.uri), &parts.method) {
            (READINESS_PATH, &Method::GET) => return Ok(Self::Health),
            (LIVENESS_PATH, &Method::GET) => return Ok(Self::Liveness),
            (METRICS_PATH, &Method::GET | &Method::HEAD) => return Ok(Self::Metrics),
            (LOCALSTACK_RESET, &Method::POST) => return Ok(Self::Control("reset".to_owned())),
            (path, _) if let Some(below) = path.strip_prefix("/_keyrum/") => {
                return Ok(Self::Control(below.to_owned()));
            }
            (path, method) if let Some(route) = LocalStackRoute::from_request(method, path) => {
                return Ok(Self::LocalStack(route));
            }
            // A presigned URL for GetCallerIdentity, which some applications use to log in. SDKs sign it for POST by
            // default.
            ("/", &Method::GET | &Method::POST) if has_action_in_query(parts) => {
                return Ok(Self::Query);
            }
            // The usual API request. This arm and the other empty one continue to `from_api_request` below.
            ("/", &Method::POST) => {}
            ("/", &Method::GET | &Method::HEAD) if is_bare(parts) => {
                return Ok(Self::LocalStack(LocalStackRoute::Root));
            }
            ("/", _) => return Err(post_only()),
            // Some clients' endpoint URLs have a path.
            (_, &Method::POST) if own_target(parts).is_some() || may_be_for_sts(parts) => {}
            _ => {
                return Err(route_error(404, "This path does not exist. Send operations with POST /."));
            }
        }

        Self::from_api_request(parts)
    }

    /// Returns the API route of a request, regardless of its path.
    pub(crate) fn from_api_request(parts: &Parts) -> Result<Self, ApiError> {
        let has_target = || parts.headers.contains_key(TARGET_HEADER);
        let protocol = Protocol::of(&parts.headers);
        if protocol == Protocol::Cbor && (has_target() || parts.headers.contains_key("x-amzn-target")) {
            // Keyrum's own message.
            let message = "A request in CBOR names its operation in the path. Remove its X-Amz-Target header.";
            return Err(ApiError::client("MalformedHttpRequestException", message));
        }

        let action = match protocol.target(parts) {
            Some((RpcService::Kms, name)) => {
                ApiAction::Kms(Operation::from_name(name).ok_or_else(ApiError::unknown_operation)?)
            }
            Some((RpcService::Tagging, name)) => {
                ApiAction::Tagging(TaggingOperation::from_name(name).ok_or_else(unknown_tagging_operation)?)
            }
            None if !has_target() && is_form(&parts.headers) => return Ok(Self::Query),
            None => return Err(ApiError::unknown_operation()),
        };
        Ok(Self::Rpc(action, protocol))
    }
}

/// Classifies a request as an endpoint would, for a handler in front of one. Returns `None` for any other route.
pub fn classify(request: &IncomingRequest) -> Option<ApiRequest<'_>> {
    match Route::from_request(&request.parts).ok()? {
        Route::Rpc(action, protocol) => Some(ApiRequest::rpc(request, action, protocol)),
        Route::Query => Some(ApiRequest::query(request)),
        Route::Health | Route::Liveness | Route::Metrics | Route::Control(_) | Route::LocalStack(_) => None,
    }
}

/// Returns Keyrum's service and the operation that a request names in either protocol, even if there is no such
/// operation.
fn own_target(parts: &Parts) -> Option<(RpcService, &str)> {
    Protocol::Json.target(parts).or_else(|| Protocol::of(&parts.headers).target(parts))
}

/// Returns the name of the KMS operation that a request addresses, even if KMS has no such operation.
pub fn kms_target(parts: &Parts) -> Option<&str> {
    match own_target(parts)? {
        (RpcService::Kms, operation) => Some(operation),
        (RpcService::Tagging, _) => None,
    }
}

/// Returns whether a request has no target header, signature or query. S3's ListBuckets is also a `GET /`, but is
/// signed.
fn is_bare(parts: &Parts) -> bool {
    let has = |name| parts.headers.contains_key(name);
    !has(TARGET_HEADER) && !has(header::AUTHORIZATION) && parts.uri.query().is_none()
}

/// Returns whether a request is signed for STS or IAM, or is an unsigned form as AssumeRoleWithWebIdentity is.
fn may_be_for_sts(parts: &Parts) -> bool {
    match SignatureClaim::parse(parts) {
        Ok(Some(claim)) => matches!(claim.service(), "sts" | "iam"),
        Ok(None) => is_form(&parts.headers),
        Err(_) => false,
    }
}

/// Returns the error for a request to `/` whose method is not POST.
pub(crate) fn post_only() -> ApiError {
    route_error(405, "Operations must be sent with POST.")
}

fn unknown_tagging_operation() -> ApiError {
    route_error(
        400,
        "Keyrum has no tag policies. Of the tagging API, use GetResources, GetTagKeys, GetTagValues, \
         ListRequiredTags, TagResources or UntagResources.",
    )
}

/// Returns whether the query string has an STS `Action`, and the request has no target header.
fn has_action_in_query(parts: &Parts) -> bool {
    let query = parts.uri.query().unwrap_or_default();
    query.split('&').any(|pair| pair.starts_with("Action=")) && !parts.headers.contains_key(TARGET_HEADER)
}

/// Returns whether the body is a URL-encoded form, as in the AWS Query protocol.
pub(crate) fn is_form(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|content_type| content_type.to_str().ok());
    content_type.is_some_and(|content_type| {
        let content_type = content_type.split(';').next().unwrap_or_default().trim();
        content_type.eq_ignore_ascii_case("application/x-www-form-urlencoded")
    })
}

fn route_error(status: u16, message: &'static str) -> ApiError {
    ApiError { status, ..ApiError::client("UnknownOperationException", message) }
}

/// Returns whether a request is for an operation that can write.
pub fn is_write(parts: &Parts, body: &[u8]) -> bool {
    match Route::from_api_request(parts) {
        Ok(Route::Rpc(action, _)) => action.is_write(),
        // The signature is ignored, because the proxy drops a presigned one from a request of the console.
        _ => iam::Request::parse(parts, body).is_ok_and(|request| request.is_write()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(method: &str, uri: &str, headers: &[(&str, &str)]) -> Result<&'static str, (u16, &'static str)> {
        let mut request = hyper::Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, value.as_bytes());
        }
        match Route::from_request(&request.body(()).unwrap().into_parts().0) {
            Ok(Route::Rpc(action, _)) => Ok(action.name()),
            Ok(Route::Query) => Ok("sts"),
            Ok(Route::Health) => Ok("health"),
            Ok(Route::Liveness) => Ok("live"),
            Ok(Route::Metrics) => Ok("metrics"),
            Ok(Route::Control(path)) => Ok(if path == "reset" { "reset" } else { "control" }),
            Ok(Route::LocalStack(_)) => Ok("localstack"),
            Err(error) => Err((error.status, error.code)),
        }
    }

    /// Catches a request that gets the wrong route.
    #[test]
    fn requests_are_routed() {
        let form = ("content-type", "application/x-www-form-urlencoded; charset=utf-8");
        let encrypt = ("x-amz-target", "TrentService.Encrypt");
        let unknown = |status| Err((status, "UnknownOperationException"));
        assert_eq!(route("POST", "/", &[encrypt]), Ok("Encrypt"));
        assert_eq!(route("POST", "/", &[encrypt, form]), Ok("Encrypt"));
        assert_eq!(route("POST", "/?x=y", &[encrypt]), Ok("Encrypt"));
        assert_eq!(route("POST", "/", &[form]), Ok("sts"));
        for method in ["GET", "POST"] {
            let uri = "/?X-Amz-Expires=60&Action=GetCallerIdentity";
            assert_eq!(route(method, uri, &[]), Ok("sts"));
        }
        assert_eq!(route("POST", "/?Action=x", &[encrypt]), Ok("Encrypt"));
        assert_eq!(route("GET", "/_keyrum/health", &[]), Ok("health"));
        assert_eq!(route("GET", "/_keyrum/live", &[]), Ok("live"));
        assert_eq!(route("GET", "/metrics", &[]), Ok("metrics"));
        assert_eq!(route("POST", "/metrics", &[]), unknown(404));
        assert_eq!(route("POST", "/_keyrum/reset", &[]), Ok("reset"));
        assert_eq!(route("GET", "/_keyrum/faults", &[]), Ok("control"));
        assert_eq!(route("POST", LOCALSTACK_RESET, &[]), Ok("reset"));
        for path in ["health", "info", "init", "init/ready"] {
            let path = format!("/_localstack/{path}");
            assert_eq!(route("GET", &path, &[]), Ok("localstack"), "{path}");
            assert_eq!(route("HEAD", &path, &[]), Ok("localstack"), "{path}");
            assert_eq!(route("PUT", &path, &[]), unknown(404), "{path}");
        }
        for (method, path) in [("POST", LOCALSTACK_HEALTH), ("GET", "/health"), ("GET", "/")] {
            assert_eq!(route(method, path, &[]), Ok("localstack"), "{path}");
        }
        assert_eq!(route("GET", "/_localstack/plugins", &[]), unknown(404));
        assert_eq!(route("POST", "/", &[]), unknown(400));
        for target in ["TrentService.encrypt", "Encrypt", "TrentService.", "é", "Other.Encrypt"] {
            assert_eq!(route("POST", "/", &[("x-amz-target", target)]), unknown(400), "{target}");
        }
        assert_eq!(route("GET", "/", &[encrypt]), unknown(405));
        assert_eq!(route("POST", "/x", &[encrypt]), Ok("Encrypt"));
        assert_eq!(route("POST", "/x", &[form]), Ok("sts"));
        for (operation, expected) in [("TagResources", Ok("TagResources")), ("TagResource", unknown(400))] {
            let target = format!("ResourceGroupsTaggingAPI_20170126.{operation}");
            assert_eq!(route("POST", "/x", &[("x-amz-target", &target)]), expected);
        }
    }

    /// Catches a CBOR request that gets the wrong route, and one whose header and path may name different operations.
    #[test]
    fn cbor_requests_are_routed_by_their_path() {
        let (cbor, path) = (("smithy-protocol", "rpc-v2-cbor"), "/service/TrentService/operation/Encrypt");
        let unknown = |status| Err((status, "UnknownOperationException"));
        for prefix in ["", "/kms/v1", "/_keyrum/role/app"] {
            assert_eq!(route("POST", &format!("{prefix}{path}"), &[cbor]), Ok("Encrypt"), "{prefix}");
        }
        assert_eq!(route("POST", "/service/com.amazonaws.kms.TrentService/operation/Sign", &[cbor]), Ok("Sign"));

        assert_eq!(route("POST", "/service/TrentService/operation/encrypt", &[cbor]), unknown(400));
        assert_eq!(route("POST", "/", &[cbor]), unknown(400));
        assert_eq!(route("POST", "/service/Other/operation/Encrypt", &[cbor]), unknown(404));
        assert_eq!(route("POST", "/myservice/TrentService/operation/Encrypt", &[cbor]), unknown(404));
        assert_eq!(route("GET", path, &[cbor]), unknown(404));
        assert_eq!(route("POST", path, &[]), unknown(404));
        for name in ["x-amz-target", "x-amzn-target"] {
            let both = [cbor, (name, "TrentService.Decrypt")];
            assert_eq!(route("POST", path, &both), Err((400, "MalformedHttpRequestException")), "{name}");
        }
    }
}
