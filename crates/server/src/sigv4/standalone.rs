//! Verifies signatures against one access key, without a node. This exposes the verifier to fuzz targets
//! outside this crate.

use std::sync::Arc;

use hyper::Request;
use hyper::body::Bytes;
use keyrum_state::Caller;
use keyrum_types::UnixMillis;

use super::{AcceptedCredentials, CredentialError, CredentialSource, ResolvedAccessKey, SignatureClaim, Verifier};
use crate::http::{ClientInfo, IncomingRequest, RequestUid};

/// A received request that can be verified.
pub struct ReceivedRequest(IncomingRequest);

impl ReceivedRequest {
    /// Wraps a complete request that arrived at the time `at`.
    pub fn new(request: Request<Bytes>, at: UnixMillis) -> Self {
        let (parts, body) = request.into_parts();
        Self(IncomingRequest {
            parts,
            body,
            id: RequestUid::from_bytes([0; 16]),
            received_at: at,
            client: ClientInfo::default(),
            has_hung_up: Arc::default(),
        })
    }
}

/// Verifies requests like an endpoint that accepts exactly one access key.
pub struct StandaloneVerifier {
    verifier: Verifier,
    key: OneKey,
}

struct OneKey {
    access_key: String,
    secret: String,
}

impl StandaloneVerifier {
    /// Creates a verifier that accepts only this access key.
    pub fn new(access_key: &str, secret: &str) -> Self {
        Self {
            verifier: Verifier::default(),
            key: OneKey { access_key: access_key.to_owned(), secret: secret.to_owned() },
        }
    }

    /// Verifies a request. The error is the name of the API error.
    pub fn check(&self, request: &ReceivedRequest) -> Result<(), &'static str> {
        let request = &request.0;
        let claim = SignatureClaim::parse(&request.parts).map_err(|error| error.code)?;
        let accepted = AcceptedCredentials::Declared;
        let identified = self.verifier.identify(request, claim.as_ref(), accepted, &self.key);
        identified.map(drop).map_err(|error| error.code)
    }
}

impl CredentialSource for OneKey {
    fn find(&self, access_key: &str, session_token: Option<&str>) -> Result<ResolvedAccessKey, CredentialError> {
        let known = access_key == self.access_key && session_token.is_none();
        if !known {
            return Err(CredentialError::Unknown);
        }
        Ok(ResolvedAccessKey {
            secret: Arc::new(self.secret.as_bytes().to_vec().into()),
            caller: Caller {
                account: "000000000000".parse().expect("twelve digits are a valid account ID"),
                arn: String::new(),
                conditions: Default::default(),
                grant_tokens: Vec::new(),
                details: Default::default(),
            },
        })
    }
}
