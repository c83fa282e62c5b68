//! Issues *lasting* sessions, which a reset or a restore of a test cluster does not end.
//!
//! A reset replaces the session key and the roles' unique IDs, so a lasting token depends on neither. It holds only the
//! parameters of `KeyrumCreateSession`, and each request finds the role by its ARN and evaluates the trust policy
//! again. The token needs no protection: only an endpoint that lets anyone call that action accepts it. Without the
//! role, a request is rejected, and never falls back to the root user.
//!
//! A [`SelectedRole`] is such a session without a token: each request names the role in its URL.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_state::{Caller, State};
use keyrum_types::{AccountId, Region, UnixMillis, record};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{Applicant, AssumeRoleInput, RoleRequest, trust};
use crate::Service;
use crate::identities::{CredentialError, Session, SessionOptions, caller_of_session, undeclared};

const PREFIX: &str = "Lasting";

/// The role that an endpoint URL selects, with the parameters of `KeyrumCreateSession`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SelectedRole {
    /// The role's account.
    pub account: AccountId,
    /// The role's name, without its path.
    pub name: String,
    /// The session's name.
    pub session_name: String,
    /// The resource that runs as the role, for a trust policy that tests `aws:SourceArn`.
    pub source_arn: Option<String>,
}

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
        self.lasting_session(client, &token).await
    }

    /// Returns the session of a selected role that takes the place of `client` for one request.
    pub async fn selected_session(&self, client: &Caller, role: &SelectedRole) -> Result<Caller, CredentialError> {
        // Only the role itself has its path. It may have just been created.
        let arn_in = |state: &State| Some(state.role(role.account, &role.name)?.arn(self.region().partition()));
        let known = arn_in(&self.inner.group.state());
        let role_arn = match known {
            Some(arn) => arn,
            None => {
                let latest = self.log().read_latest().await?;
                arn_in(&latest).ok_or(CredentialError::Unknown)?
            }
        };

        let now = self.inner.world.clock.now();
        let token = Token {
            access_key: client.details.access_key.clone(),
            role_arn,
            source_arn: role.source_arn.clone(),
            session_name: Some(role.session_name.clone()),
            issued: now,
            expires: now,
            // The test packages request their sessions there, so the trust policy gives the same result for both.
            region: self.identities().identity_home(),
        };
        self.lasting_session(client, &token).await
    }

    async fn lasting_session(&self, client: &Caller, token: &Token) -> Result<Caller, CredentialError> {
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
        let latest = self.log().read_latest().await?;
        token.caller(&request, &latest, client).ok_or(CredentialError::Unknown)
    }
}
