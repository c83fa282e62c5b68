//! Classifies a request once: its service, its action and its signature. Routing, injected faults, retries and the
//! explorer all match on the result, so the compiler finds each of them when an action is added.

use std::cmp::Ordering;
use std::fmt;

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use hyper::http::request::Parts;
use keyrum_types::{Operation, TaggingOperation};

use crate::http::{IncomingRequest, cbor_error_response, cbor_response, error_response, json_response};
use crate::protocol::json::Members;
use crate::protocol::model::OperationModel;
use crate::protocol::query::{self, Format};
use crate::protocol::rpc::Protocol;
use crate::sigv4::SignatureClaim;
use crate::sts::{self, StsAction};
use crate::{ApiError, iam, tagging};

/// An AWS service that Keyrum provides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are the services' names")]
pub enum ApiService {
    Kms,
    Sts,
    Iam,
    Tagging,
}

impl ApiService {
    /// All services.
    pub const ALL: [Self; 4] = [Self::Iam, Self::Kms, Self::Sts, Self::Tagging];

    /// Returns the environment variable from which the service's clients read their endpoint.
    pub fn endpoint_variable(self) -> &'static str {
        match self {
            Self::Kms => "AWS_ENDPOINT_URL_KMS",
            Self::Sts => "AWS_ENDPOINT_URL_STS",
            Self::Iam => "AWS_ENDPOINT_URL_IAM",
            Self::Tagging => "AWS_ENDPOINT_URL_RESOURCE_GROUPS_TAGGING_API",
        }
    }

    /// Returns whether the service's clients keep the endpoint of another emulator, whose own services need it too.
    pub fn yields_to_other_emulator(self) -> bool {
        matches!(self, Self::Iam | Self::Tagging)
    }

    /// Returns the name that signatures use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kms => "kms",
            Self::Sts => "sts",
            Self::Iam => "iam",
            Self::Tagging => "tagging",
        }
    }

    /// Returns the service of a request in the Query protocol, and its action if Keyrum implements it. STS also gets
    /// the requests for services that Keyrum does not provide, and rejects them.
    pub fn of_query(parts: &Parts, body: &[u8], claim: Option<&SignatureClaim<'_>>) -> (Self, Option<ApiAction>) {
        let form = query::form(parts, body);
        let is_iam = match claim {
            Some(claim) => claim.service() == Self::Iam.name(),
            None => form.get("Version").is_some_and(|version| version == iam::API_VERSION),
        };
        if is_iam {
            (Self::Iam, iam::Operation::of_form(&form).map(ApiAction::Iam))
        } else {
            (Self::Sts, StsAction::of_form(&form).map(ApiAction::Sts))
        }
    }
}

/// An operation of any [`ApiService`]. No two have the same name, and they are ordered by it.
///
/// This is not an authorization action: ReEncrypt, for example, is authorized as `ReEncryptFrom` and `ReEncryptTo`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are the services' names")]
pub enum ApiAction {
    Kms(Operation),
    Sts(StsAction),
    Iam(&'static iam::Operation),
    Tagging(TaggingOperation),
}

impl ApiAction {
    /// Returns all actions, those of KMS first.
    pub fn all() -> impl Iterator<Item = Self> {
        let kms = Operation::ALL.iter().copied().map(Self::Kms);
        let sts = StsAction::ALL.iter().copied().map(Self::Sts);
        let tagging = TaggingOperation::ALL.iter().copied().map(Self::Tagging);
        kms.chain(sts).chain(iam::Operation::ALL.iter().map(Self::Iam)).chain(tagging)
    }

    /// Returns the action's name in its API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kms(operation) => operation.name(),
            Self::Sts(action) => action.name(),
            Self::Iam(operation) => operation.name,
            Self::Tagging(operation) => operation.name(),
        }
    }

    /// Returns the service that has the action.
    pub fn service(self) -> ApiService {
        match self {
            Self::Kms(_) => ApiService::Kms,
            Self::Sts(_) => ApiService::Sts,
            Self::Iam(_) => ApiService::Iam,
            Self::Tagging(_) => ApiService::Tagging,
        }
    }

    /// Returns whether the action can change the state, so that it must not be sent twice.
    pub fn is_write(self) -> bool {
        match self {
            Self::Kms(operation) => !operation.is_read_only(),
            Self::Sts(action) => action.is_write(),
            Self::Iam(operation) => operation.is_write(),
            Self::Tagging(operation) => operation.is_write(),
        }
    }
}

impl PartialEq<Operation> for ApiAction {
    fn eq(&self, operation: &Operation) -> bool {
        *self == Self::Kms(*operation)
    }
}

impl Ord for ApiAction {
    fn cmp(&self, other: &Self) -> Ordering {
        self.name().cmp(other.name())
    }
}

impl PartialOrd for ApiAction {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for ApiAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// A request for an [`ApiService`]. Neither its signature nor its parameters have been checked.
pub struct ApiRequest<'r> {
    /// The request as it arrived.
    pub http: &'r IncomingRequest,
    /// The service that responds, which also determines the format of an error.
    pub service: ApiService,
    /// `None` for an action of STS or IAM that Keyrum does not implement. Another emulator may serve it.
    pub action: Option<ApiAction>,
    /// The protocol of the body and the response. STS and IAM have their own, and ignore this one.
    pub protocol: Protocol,
    /// For the KMS request that writes one key of TagResources or UntagResources, that request.
    pub origin: Option<&'r ApiRequest<'r>>,
    claim: Result<Option<SignatureClaim<'r>>, ApiError>,
}

impl<'r> ApiRequest<'r> {
    /// Classifies a request whose target header or path names its action.
    pub fn rpc(http: &'r IncomingRequest, action: ApiAction, protocol: Protocol) -> Self {
        Self {
            http,
            service: action.service(),
            action: Some(action),
            protocol,
            origin: None,
            claim: SignatureClaim::parse(&http.parts),
        }
    }

    /// Classifies a request in the Query protocol, which STS and IAM share.
    pub fn query(http: &'r IncomingRequest) -> Self {
        let claim = SignatureClaim::parse(&http.parts);
        let parsed = claim.as_ref().ok().and_then(Option::as_ref);
        let (service, action) = ApiService::of_query(&http.parts, &http.body, parsed);
        Self { http, service, action, protocol: Protocol::Json, origin: None, claim }
    }

    /// Parses the body. Fails unless it is a JSON object, or a CBOR map.
    pub fn members(&self) -> Result<Members<'r>, ApiError> {
        self.protocol.parse_object(&self.http.body)
    }

    /// Returns the body as the JSON protocol spells it.
    pub fn json_body(&self) -> Bytes {
        self.protocol.to_json(&self.http.body)
    }

    /// Returns the operation, if the request is for KMS.
    pub fn kms_operation(&self) -> Option<&'static OperationModel> {
        match self.action? {
            ApiAction::Kms(operation) => Some(OperationModel::of(operation)),
            ApiAction::Sts(_) | ApiAction::Iam(_) | ApiAction::Tagging(_) => None,
        }
    }

    /// Returns whether the request can change the state.
    pub fn is_write(&self) -> bool {
        self.action.is_some_and(ApiAction::is_write)
    }

    /// Returns the request that the client has signed, which is this one unless it has an origin.
    pub fn signed(&self) -> &Self {
        self.origin.unwrap_or(self)
    }

    /// Returns the signature, or `None` if the request is unsigned. Fails if the signature is malformed.
    pub fn checked_claim(&self) -> Result<Option<&SignatureClaim<'r>>, ApiError> {
        self.claim.as_ref().map(Option::as_ref).map_err(Clone::clone)
    }

    /// Returns the signature, unless it is absent or malformed.
    pub fn claim(&self) -> Option<&SignatureClaim<'r>> {
        self.claim.as_ref().ok()?.as_ref()
    }

    /// Returns a successful response in the request's protocol. `json` is its body in the JSON protocol.
    pub fn response(&self, json: Vec<u8>) -> Response<Full<Bytes>> {
        match self.protocol {
            Protocol::Json => json_response(json),
            Protocol::Cbor => cbor_response(json, self.kms_operation().and_then(|operation| operation.output)),
        }
    }

    /// Returns an error response in the format of the request's service and protocol.
    pub fn error_response(&self, error: &ApiError) -> Response<Full<Bytes>> {
        let IncomingRequest { parts, id, .. } = self.http;
        let rpc_error = |error: &ApiError| match self.protocol {
            Protocol::Json => error_response(error),
            Protocol::Cbor => cbor_error_response(parts, error),
        };
        match self.service {
            ApiService::Kms => rpc_error(error),
            ApiService::Tagging => rpc_error(&tagging::own_error(error.clone())),
            ApiService::Sts => sts::error_response(error, *id, Format::from_accept_header(&parts.headers)),
            ApiService::Iam => iam::error_response(error, *id),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Catches two actions with one name, which a fault could not tell apart.
    #[test]
    fn names_are_unique() {
        let names: BTreeSet<_> = ApiAction::all().map(ApiAction::name).collect();
        assert_eq!(names.len(), ApiAction::all().count());
    }

    /// Catches a request that goes to the wrong service, and an IAM write that the proxy would resend.
    #[test]
    fn query_requests_are_classified() {
        use ApiService::{Iam, Sts};
        let signed = "X-Amz-Credential=a%2F20270101%2Fus-east-1%2Fiam%2Faws4_request";
        for (query, service, is_write) in [
            ("Action=AssumeRole", Sts, Some(false)),
            ("Action=AssumeRole&Version=2010-05-08", Iam, None),
            ("Action=CreateUser", Sts, None),
            ("Action=CreateUser&Version=2010-05-08", Iam, Some(true)),
            (&format!("Action=GetUser&{signed}"), Iam, Some(false)),
            (&format!("Action=GetUser&Version=1&{signed}"), Iam, None),
        ] {
            let request = hyper::Request::get(format!("/?{query}")).body(());
            let (parts, ()) = request.unwrap().into_parts();
            let claim = SignatureClaim::parse(&parts).unwrap();
            let (found, action) = ApiService::of_query(&parts, b"", claim.as_ref());
            assert_eq!((found, action.map(ApiAction::is_write)), (service, is_write), "{query}");
        }
    }
}
