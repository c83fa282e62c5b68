//! Issues *lasting* sessions, which a reset or a restore of a test cluster does not end.
//!
//! A reset replaces the session key and the roles' unique IDs, so a lasting token depends on neither. It holds only the
//! parameters of `KeyrumCreateSession`, and each request finds the role by its ARN and evaluates the trust policy
//! again. The token needs no protection: only an endpoint that lets anyone call that action accepts it. Without the
//! role, a request is rejected, and never falls back to the root user.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_consensus::ReadMode;
use keyrum_state::{Caller, State};
use keyrum_types::{Region, UnixMillis, record};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{Applicant, AssumeRoleInput, RoleRequest, trust};
use crate::identities::{CredentialError, Session, SessionOptions, caller_of_session, undeclared};
use crate::{Service, ServiceError};

const PREFIX: &str = "Lasting";

#[derive(Serialize, Deserialize)]
struct Token {
    access_key: String,
    role_arn: String,
    source_arn: Option<String>,
    session_name: Option<String>,
    issued: UnixMillis,
    expires: UnixMillis,
    region: Region,
}

/// Returns whether a session token has no secret, so that only an endpoint that accepts any credentials may honor it.
pub fn is_unverified_token(token: &str) -> bool {
    token.starts_with(PREFIX) || undeclared::is_undeclared_token(token)
}

/// Returns the token of a lasting session.
pub(super) fn token(input: &AssumeRoleInput, session: &Session, region: &Region) -> String {
    let token = Token {
        access_key: session.access_key.clone(),
        role_arn: input.role_arn.clone().unwrap_or_default(),
        source_arn: match &input.applicant {
            Applicant::TrustedService(source_arn) => source_arn.clone(),
            Applicant::Caller | Applicant::WebIdentity(_) => None,
        },
        session_name: input.session_name.clone(),
        issued: session.issued,
        expires: session.expires,
        region: region.clone(),
    };
    let mut bytes = Vec::new();
    record::append(&mut bytes, &token);
    format!("{PREFIX}{}", STANDARD.encode(bytes))
}

impl Token {
    fn decode(text: &str) -> Option<Self> {
        let bytes = STANDARD.decode(text).ok()?;
        let (token, rest) = record::decode_prefix(&bytes).ok()?;
        rest.is_empty().then_some(token)
    }

    /// Returns the session's caller, if the role exists in `state` and would grant the session now.
    fn caller(&self, request: &RoleRequest<'_>, state: &State, client: &Caller) -> Option<Caller> {
        let role = request.find_role(state, client, Ok(())).ok()?;
        trust::authorize(request, state, client, role, self.issued).ok()?;
        let session = Session {
            access_key: self.access_key.clone(),
            secret: Zeroizing::default(),
            account: request.account,
            principal: request.principal(role),
            issued: self.issued,
            expires: self.expires,
            options: SessionOptions::default(),
        };
        caller_of_session(state, &session)
    }
}

impl Service {
    /// Returns the caller behind a token for which [`is_unverified_token`] holds. `client` has the access key and the
    /// connection of the request.
    pub async fn unverified_session(&self, client: &Caller, token: &str) -> Result<Caller, CredentialError> {
        let access_key = &client.details.access_key;
        let Some(encoded) = token.strip_prefix(PREFIX) else {
            return self.identities().undeclared_session(access_key, token);
        };

        let token =
            Token::decode(encoded).filter(|token| token.access_key == *access_key).ok_or(CredentialError::Unknown)?;
        if self.inner.world.clock.now() >= token.expires {
            return Err(CredentialError::Expired);
        }

        // Like any other session, this one is valid in all Regions of the cluster, whatever their partition.
        let (from, to) = (token.region.partition(), self.region().partition());
        let input = AssumeRoleInput {
            role_arn: Some(token.role_arn.replacen(&format!("arn:{from}:"), &format!("arn:{to}:"), 1)),
            issued_in: Some(token.region.clone()),
            session_name: token.session_name.clone(),
            applicant: Applicant::TrustedService(token.source_arn.clone()),
            ..AssumeRoleInput::default()
        };
        let request = self.validate_assume_role(&input).await.map_err(|_| CredentialError::Unknown)?;
        if let Some(caller) = token.caller(&request, &self.inner.group.state(), client) {
            return Ok(caller);
        }

        // The test may have just created the role again.
        let latest = self.inner.group.read(ReadMode::Linearizable).await.map_err(ServiceError::from)?;
        token.caller(&request, &latest, client).ok_or(CredentialError::Unknown)
    }
}
