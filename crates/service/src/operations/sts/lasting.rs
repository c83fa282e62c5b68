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
use keyrum_state::Caller;
use keyrum_types::{AccountId, Region, UnixMillis, binary};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{Applicant, AssumeRoleInput, RoleRequest, trust};
use crate::identities::{CredentialError, IdentityReads, Session, SessionOptions, caller_of_session, undeclared};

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
    binary::append(&mut bytes, &token);
    format!("{PREFIX}{}", STANDARD.encode(bytes))
}

impl Token {
    fn decode(text: &str) -> Option<Self> {
        let bytes = STANDARD.decode(text.strip_prefix(PREFIX)?).ok()?;
        let (token, rest) = binary::decode_prefix(&bytes).ok()?;
        rest.is_empty().then_some(token)
    }

    /// Returns the session's caller, if the role exists and would grant the session now.
    fn caller(&self, reads: &mut IdentityReads<'_>, client: &Caller) -> Option<Caller> {
        // Like any other session, this one is valid in all Regions of the cluster, whatever their partition.
        let (from, to) = (self.region.partition(), reads.region().partition());
        let input = AssumeRoleInput {
            role_arn: Some(self.role_arn.replacen(&format!("arn:{from}:"), &format!("arn:{to}:"), 1)),
            issued_in: Some(self.region.clone()),
            session_name: self.session_name.clone(),
            applicant: Applicant::TrustedService(self.source_arn.clone()),
            ..AssumeRoleInput::default()
        };
        let request = RoleRequest::validate(&input, to).ok()?;

        let role = reads.role(request.account, request.name).filter(|role| role.arn(to) == request.role_arn)?;
        let accounts = [role.account, trust::source_account(role, self.source_arn.as_deref())];
        if !reads.evaluate(&accounts, |state| trust::authorize(&request, state, client, role, self.issued).is_ok()) {
            return None;
        }

        let session = Session {
            access_key: self.access_key.clone(),
            secret: Zeroizing::default(),
            account: request.account,
            principal: request.principal(role),
            issued: self.issued,
            expires: self.expires,
            options: SessionOptions::default(),
        };
        caller_of_session(reads, &session)
    }
}

/// Returns the caller behind a lasting token. `client` has the access key and the connection of the request.
pub(crate) fn caller_of_token(
    reads: &mut IdentityReads<'_>,
    client: &Caller,
    token: &str,
    now: UnixMillis,
) -> Result<Caller, CredentialError> {
    let token = Token::decode(token).filter(|token| token.access_key == client.details.access_key);
    let token = token.ok_or(CredentialError::Unknown)?;
    if now >= token.expires {
        return Err(CredentialError::Expired);
    }
    token.caller(reads, client).ok_or(CredentialError::Unknown)
}

impl SelectedRole {
    /// Returns the session that takes the place of `client` for one request, if the role exists and would grant it.
    pub(crate) fn caller(
        &self,
        reads: &mut IdentityReads<'_>,
        client: &Caller,
        issued_in: Region,
        now: UnixMillis,
    ) -> Option<Caller> {
        let token = Token {
            access_key: client.details.access_key.clone(),
            // Only the role itself has its path.
            role_arn: reads.role(self.account, &self.name)?.arn(reads.region().partition()),
            source_arn: self.source_arn.clone(),
            session_name: Some(self.session_name.clone()),
            issued: now,
            expires: now,
            region: issued_in,
        };
        token.caller(reads, client)
    }
}
