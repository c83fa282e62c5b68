//! The error type of all APIs, and its body.

use std::borrow::Cow;

use crate::protocol::cbor;
use crate::protocol::json::ObjectWriter;
use crate::protocol::model::Model;

/// The errors that a KMS call can receive although the service model lists them for no operation.
const ERRORS_OUTSIDE_MODEL: [&str; 16] = [
    "AccessDeniedException",
    "ExpiredTokenException",
    "IncompleteSignatureException",
    "InternalFailure",
    "InvalidSignatureException",
    "MalformedHttpRequestException",
    "MissingAuthenticationTokenException",
    "NotAuthorizedException",
    "RequestEntityTooLargeException",
    "RequestTimeoutException",
    "SerializationException",
    "ServiceUnavailable",
    "ThrottlingException",
    "UnknownOperationException",
    "UnrecognizedClientException",
    "ValidationException",
];

/// The errors in the service model of the tagging API, whose message is in the member `Message`.
const TAGGING_ERRORS: [&str; 4] =
    ["InternalServiceException", "InvalidParameterException", "PaginationTokenExpiredException", "ThrottledException"];

/// Returns the names of all errors that a KMS call can receive. A name may occur more than once.
pub fn kms_error_names() -> impl Iterator<Item = &'static str> {
    let operations = Model::get().operations().iter();
    operations.flat_map(|operation| operation.error_names()).chain(ERRORS_OUTSIDE_MODEL)
}

/// An error response of the API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiError {
    /// The HTTP status: 4xx if the client can correct the error, otherwise 5xx.
    pub status: u16,
    /// The error's name, such as `NotFoundException`.
    pub code: &'static str,
    /// The message for users. If it is empty, the response has no `message` member.
    pub message: Cow<'static, str>,
    /// Whether the request may have taken effect despite the error. If so, the response has the header
    /// `x-keyrum-outcome: unknown`.
    pub outcome_unknown: bool,
    /// Whether the cause may be that the request was authenticated on a stale state. The endpoint then authenticates it
    /// again on the latest state.
    pub may_be_stale: bool,
    /// Whether the request named an alias that does not exist. The audit record of such a request has no parameters.
    pub is_alias_not_found: bool,
}

impl ApiError {
    /// Returns a client error, with status 400.
    pub fn client(code: &'static str, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            status: 400,
            code,
            message: message.into(),
            outcome_unknown: false,
            may_be_stale: false,
            is_alias_not_found: false,
        }
    }

    /// Returns a server error, with status 500.
    pub fn server(code: &'static str, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            status: 500,
            code,
            message: message.into(),
            outcome_unknown: false,
            may_be_stale: false,
            is_alias_not_found: false,
        }
    }

    /// Returns the error for a value that violates a constraint of its member or operation.
    pub fn validation(message: impl Into<Cow<'static, str>>) -> Self {
        Self::client("ValidationException", message)
    }

    /// Returns the error for a body that is not valid JSON or CBOR, or that has a value of the wrong type.
    pub fn serialization(message: impl Into<Cow<'static, str>>) -> Self {
        Self::client("SerializationException", message)
    }

    /// Returns the error for a request that an outage or a loss keeps from being served.
    pub fn unavailable(why: &str) -> Self {
        let message = format!("The service is unavailable: {why}. Nothing was changed.");
        Self { status: 503, ..Self::server("ServiceUnavailable", message) }
    }

    /// Returns the error for a request that exceeds a rate quota.
    pub fn throttled() -> Self {
        Self::client(
            "ThrottlingException",
            "You have exceeded the rate at which you may call KMS. Reduce the frequency of your calls.",
        )
    }

    /// Returns the error for a request that names no operation, or an unknown one.
    pub fn unknown_operation() -> Self {
        Self::client("UnknownOperationException", "")
    }

    /// Returns the error for an API operation that Keyrum does not implement.
    ///
    /// Deviation: AWS KMS implements all of them.
    pub fn unimplemented_operation(operation: &str) -> Self {
        Self::client("UnsupportedOperationException", format!("Keyrum does not support the operation {operation} yet."))
    }

    /// Returns the error for a request that timed out waiting for a node or a Region, and that changed nothing.
    pub fn dependency_timeout(message: impl Into<Cow<'static, str>>) -> Self {
        Self::server("DependencyTimeoutException", message)
    }

    /// Returns the error for a request that was forwarded but got no response, and that may still take effect.
    pub fn outcome_unknown(message: impl Into<Cow<'static, str>>) -> Self {
        Self { outcome_unknown: true, ..Self::server("KMSInternalException", message) }
    }

    /// Returns the JSON body of the error response.
    pub fn body(&self) -> Vec<u8> {
        // AWS KMS capitalizes the member for these errors. In JSON, SDKs accept both spellings.
        let is_denial = matches!(self.code, "AccessDeniedException" | "NotAuthorizedException");
        self.to_json(self.code, if is_denial { "Message" } else { self.message_member() })
    }

    /// Returns the CBOR body of the error response. `namespace` qualifies the error's name.
    pub fn cbor_body(&self, namespace: Option<&str>) -> Vec<u8> {
        let name = namespace.map_or_else(|| self.code.to_owned(), |namespace| format!("{namespace}#{}", self.code));
        let shape = None;
        cbor::from_json(&self.to_json(&name, self.message_member()), shape)
    }

    fn message_member(&self) -> &'static str {
        if TAGGING_ERRORS.contains(&self.code) { "Message" } else { "message" }
    }

    fn to_json(&self, name: &str, message_member: &'static str) -> Vec<u8> {
        let mut body = ObjectWriter::with_capacity(64 + self.message.len());
        body.text("__type", name);
        if !self.message.is_empty() {
            body.text(message_member, &self.message);
        }
        body.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an error that the server returns but [`kms_error_names`] lacks, so that a script cannot expect it.
    #[test]
    fn every_error_in_the_source_is_listed() {
        let mut paths = vec![std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src")];
        let mut found = std::collections::BTreeSet::new();
        while let Some(path) = paths.pop() {
            if let Ok(entries) = path.read_dir() {
                paths.extend(entries.map(|entry| entry.unwrap().path()));
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let source = std::fs::read_to_string(path).unwrap();
                let names = source.split('"').filter(|text| {
                    let stem = text.strip_suffix("Exception").unwrap_or_default();
                    !stem.is_empty() && stem.chars().all(char::is_alphanumeric)
                });
                found.extend(names.map(str::to_owned));
            }
        }
        assert!(found.contains("NotAuthorizedException"));
        // Only STS has this error.
        found.remove("RegionDisabledException");
        found.retain(|name| !kms_error_names().chain(TAGGING_ERRORS).any(|known| known == name));
        assert!(found.is_empty(), "add {found:?} to ERRORS_OUTSIDE_MODEL");
    }

    /// Catches an error body that differs from that of AWS KMS.
    #[test]
    fn error_bodies_match_aws() {
        let body = |error: ApiError| String::from_utf8(error.body()).unwrap();
        assert_eq!(
            body(ApiError::client("NotFoundException", "Invalid keyId 'x'")),
            r#"{"__type":"NotFoundException","message":"Invalid keyId 'x'"}"#
        );
        assert_eq!(
            body(ApiError::client("AccessDeniedException", "no")),
            r#"{"__type":"AccessDeniedException","Message":"no"}"#
        );
        assert_eq!(
            body(ApiError::client("NotAuthorizedException", "no")),
            r#"{"__type":"NotAuthorizedException","Message":"no"}"#
        );
        assert_eq!(
            body(ApiError::client("InvalidCiphertextException", "")),
            r#"{"__type":"InvalidCiphertextException"}"#
        );
    }
}
