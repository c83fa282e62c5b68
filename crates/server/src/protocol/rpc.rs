//! The two protocols of KMS and the tagging API, which differ in how a request names its operation and spells its body.
//!
//! | Protocol | Operation | Body |
//! |---|---|---|
//! | AWS JSON 1.1 | The header `X-Amz-Target: TrentService.Encrypt` | [`json`] |
//! | Smithy RPC v2 CBOR | The path `/service/TrentService/operation/Encrypt` | [`cbor`] |
//!
//! Deviation: AWS KMS serves only JSON so far. AWS's SDKs switch to CBOR as soon as a service's model lists it.

use hyper::HeaderMap;
use hyper::body::Bytes;
use hyper::header::{HeaderName, HeaderValue};
use hyper::http::request::Parts;
use zeroize::Zeroizing;

use crate::protocol::cbor;
use crate::protocol::error::ApiError;
use crate::protocol::json::{self, Members, Value};

/// The header that names the operation in the JSON protocol.
pub const TARGET_HEADER: HeaderName = HeaderName::from_static("x-amz-target");

/// The header with which requests and responses name one of Smithy's protocols.
pub static PROTOCOL_HEADER: HeaderName = HeaderName::from_static("smithy-protocol");

/// The value of [`PROTOCOL_HEADER`] for CBOR.
pub(crate) const RPC_V2_CBOR: &str = "rpc-v2-cbor";

/// A service that Keyrum provides in both protocols.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RpcService {
    /// AWS KMS.
    Kms,
    /// The Resource Groups Tagging API.
    Tagging,
}

impl RpcService {
    const ALL: [Self; 2] = [Self::Kms, Self::Tagging];

    /// Returns the name by which requests address the service. Source: the service model, `targetPrefix`.
    const fn shape_name(self) -> &'static str {
        match self {
            Self::Kms => "TrentService",
            Self::Tagging => "ResourceGroupsTaggingAPI_20170126",
        }
    }

    /// Returns the namespace of the service's shapes, with which CBOR qualifies the name of an error.
    pub(crate) fn namespace(self) -> &'static str {
        match self {
            Self::Kms => "com.amazonaws.kms",
            Self::Tagging => "com.amazonaws.resourcegroupstaggingapi",
        }
    }

    /// Returns the service that a request names, with or without its namespace.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|service| {
            let unqualified = name.strip_prefix(service.namespace()).and_then(|rest| rest.strip_prefix('.'));
            unqualified.unwrap_or(name) == service.shape_name()
        })
    }
}

/// The protocol of a request or a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// AWS JSON 1.1.
    Json,
    /// Smithy RPC v2 CBOR.
    Cbor,
}

impl Protocol {
    /// Returns the protocol that a message's headers name. Every message that is not CBOR counts as JSON.
    pub fn of(headers: &HeaderMap) -> Self {
        let is_cbor = |value: &HeaderValue| value == RPC_V2_CBOR;
        if headers.get(&PROTOCOL_HEADER).is_some_and(is_cbor) { Self::Cbor } else { Self::Json }
    }

    /// Returns the names of the service, which may be any, and the operation that a request has in this protocol.
    pub fn names(self, request: &Parts) -> Option<(&str, &str)> {
        match self {
            Self::Json => request.headers.get(TARGET_HEADER)?.to_str().ok()?.split_once('.'),
            // Any prefix may precede the last four segments.
            Self::Cbor => {
                let (rest, operation) = request.uri.path().rsplit_once('/')?;
                let (prefix, service) = rest.strip_suffix("/operation")?.rsplit_once('/')?;
                prefix.strip_suffix("/service").and(Some((service, operation)))
            }
        }
    }

    /// Returns Keyrum's service that a request addresses in this protocol, and the name of the operation, even if the
    /// service has no such operation.
    pub fn target(self, request: &Parts) -> Option<(RpcService, &str)> {
        match self {
            // Every request takes this path, so it compares prefixes instead of searching for the dot.
            Self::Json => {
                let target = request.headers.get(TARGET_HEADER)?.to_str().ok()?;
                let operation = |service: RpcService| target.strip_prefix(service.shape_name())?.strip_prefix('.');
                RpcService::ALL.into_iter().find_map(|service| Some((service, operation(service)?)))
            }
            Self::Cbor => {
                let (service, operation) = self.names(request)?;
                Some((RpcService::named(service)?, operation))
            }
        }
    }

    /// Parses a request's body, and returns its members.
    pub fn parse_object(self, body: &[u8]) -> Result<Members<'_>, ApiError> {
        match self {
            Self::Json => json::parse_object(body).ok_or_else(|| ApiError::serialization("")),
            // Keyrum's own message.
            Self::Cbor => cbor::parse_object(body).map_err(|cause| {
                ApiError::serialization(format!("Send the parameters as one CBOR map. The body is invalid: {cause}."))
            }),
        }
    }

    /// Returns the body of a request or a response as the JSON protocol spells it, for code that only observes calls.
    /// A malformed CBOR body becomes empty. The conversion may hold a plaintext, so it is zeroed on drop.
    pub fn to_json(self, body: &Bytes) -> Bytes {
        if self == Self::Json || body.is_empty() {
            return body.clone();
        }
        let Ok(mut members) = cbor::parse_object(body) else {
            return Bytes::new();
        };

        for (name, value) in &mut members {
            if let ("__type", Value::Text(error)) = (&**name, value)
                && let Some(end) = error.find('#')
            {
                error.to_mut().replace_range(..=end, "");
            }
        }

        let mut json = Zeroizing::new(Vec::with_capacity(2 * body.len()));
        serde_json::to_writer(&mut *json, &Value::Object(members)).expect("a tree always serializes to JSON");
        Bytes::from_owner(json)
    }
}
