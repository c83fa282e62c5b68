//! The messages of injected errors. They match AWS's messages, because applications match and log them. Only the
//! `x-keyrum-fault` header distinguishes an injected error from a real one.

use keyrum_runtime::World;
use keyrum_server::ApiError;
use keyrum_server::sigv4::signature_expired;

use super::{ApiOperation, KeyAndCallerNames};

/// How long AWS accepts a signature.
const SIGNATURE_SECONDS: u64 = 300;

/// The errors whose message names the request's key or caller.
const ERRORS_WITH_NAMES: [&str; 5] =
    ["AccessDenied", "AccessDeniedException", "DisabledException", "KMSInvalidStateException", "NotFoundException"];

/// Returns whether the message of this error needs the names of the request's key or caller.
pub(super) fn needs_names(code: &str) -> bool {
    ERRORS_WITH_NAMES.contains(&code)
}

/// Returns the message of an error. It is empty where AWS sends none, or where its text is not known.
///
/// Sources: recorded responses of AWS KMS, and for the server errors their descriptions in the AWS KMS API Reference.
pub(super) fn message(code: &str, operation: &str, names: &KeyAndCallerNames) -> String {
    let arn = |kind: &str| names.keys.iter().find(|name| name.starts_with("arn:") && name.contains(kind));
    match (code, arn(":key/"), names.callers.first()) {
        ("AccessDeniedException", key, Some(caller)) => {
            // Without a key, AWS blames the caller's identity-based policy instead of a resource-based one.
            let (resource, policy) = key.map_or(("*", "identity"), |key| (key, "resource"));
            let action = format!("{}:{operation}", keyrum_authz::service_of(operation));
            format!(
                "User: {caller} is not authorized to perform: {action} on resource: {resource} because no \
                 {policy}-based policy allows the {action} action"
            )
        }
        ("AccessDenied", _, Some(caller)) => {
            let service = ApiOperation::named(operation).map_or("", |operation| operation.service);
            format!("User: {caller} is not authorized to perform: {service}:{operation}")
        }
        ("InvalidSignatureException" | "SignatureDoesNotMatch", ..) => {
            let now = World::real().clock.now().0 / 1000;
            signature_expired(now - 2 * SIGNATURE_SECONDS, SIGNATURE_SECONDS, now).message.into_owned()
        }
        ("DisabledException", Some(key), _) => format!("{key} is disabled."),
        ("KMSInvalidStateException", Some(key), _) => format!("{key} is pending deletion."),
        ("NotFoundException", Some(key), _) => format!("Key '{key}' does not exist"),
        ("ThrottlingException", ..) => ApiError::throttled().message.into_owned(),
        _ => match code {
            "Throttling" | "ThrottledException" => "Rate exceeded",
            "IDPCommunicationError" => "The identity provider could not be reached.",
            "UnrecognizedClientException" | "InvalidClientTokenId" => {
                "The security token included in the request is invalid."
            }
            "ExpiredTokenException" | "ExpiredToken" => "The security token included in the request is expired",
            "KMSInternalException" => {
                "The request was rejected because an internal exception occurred. The request can be retried."
            }
            "DependencyTimeoutException" => {
                "The system timed out while trying to fulfill the request. You can retry the request."
            }
            "KeyUnavailableException" => {
                "The request was rejected because the specified KMS key was not available. You can retry the request."
            }
            "InternalFailure" | "ServiceFailure" => {
                "The request processing has failed because of an unknown error, exception or failure."
            }
            "ServiceUnavailable" => "The request has failed due to a temporary failure of the server.",
            _ => "",
        }
        .to_owned(),
    }
}
