//! Issues sessions for *undeclared* roles, which no operator has created, on an endpoint that accepts any credentials.
//!
//! On such an endpoint, every caller can already act as any account's root user, so these sessions need no protection
//! (see SECURITY.md). The token holds no secret and is not encrypted, and signatures are not verified. The sessions
//! therefore work in a cluster that has no identities, and so no key for session tokens.
//!
//! A session gives access only while its role's name falls back to the root user, which `fallback` checks per request.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_crypto::hash_parts;
use keyrum_state::{Caller, Feature};
use keyrum_types::{UnixMillis, partition_of};
use zeroize::Zeroizing;

use super::credentials::{CredentialError, caller_of_role, with_session};
use super::ids::base32_chars;
use super::reads::IdentityReads;
use super::session::{Session, SessionPrincipal};

/// The prefix of every undeclared role's token. A declared identity's token instead starts with `AQ`, its format byte
/// in base64.
const PREFIX: &str = "Undeclared";

/// Returns whether a session token belongs to a session of an undeclared role.
pub(crate) fn is_undeclared_token(token: &str) -> bool {
    token.starts_with(PREFIX)
}

/// Returns the role's ARN if a session token belongs to a session of an undeclared role.
pub fn undeclared_role_of(token: &str) -> Option<String> {
    match decode(token)?.principal {
        SessionPrincipal::Role { name, .. } => Some(name),
        SessionPrincipal::Root | SessionPrincipal::User { .. } => None,
    }
}

fn decode(token: &str) -> Option<Session> {
    Session::from_bytes(&STANDARD.decode(token.strip_prefix(PREFIX)?).ok()?)
}

/// Returns the principal of a new session. Nothing else records the role, so its name is its whole ARN, and its unique
/// ID (`AROA` and 17 characters) is derived from that ARN.
pub(crate) fn session_principal(role_arn: &str, session: &str) -> SessionPrincipal {
    let hash = hash_parts("undeclared role", [role_arn.as_bytes()].into_iter());
    SessionPrincipal::Role {
        name: role_arn.to_owned(),
        id: "AROA".chars().chain(base32_chars(&hash[..17])).collect(),
        session: session.to_owned(),
    }
}

/// Returns a session's token.
pub(crate) fn token(session: &Session) -> String {
    let without_secret = Session {
        access_key: session.access_key.clone(),
        secret: Zeroizing::default(),
        principal: session.principal.clone(),
        options: session.options.clone(),
        ..*session
    };
    format!("{PREFIX}{}", STANDARD.encode(without_secret.to_bytes()))
}

/// Returns the caller of a session, or `None` if the session does not belong to a role.
pub(crate) fn caller(reads: &mut IdentityReads<'_>, session: &Session) -> Option<Caller> {
    let SessionPrincipal::Role { name: role_arn, id, session: session_name } = &session.principal else {
        return None;
    };
    // Anyone can write such a token, so it must not claim the unique ID to which a declared role's access is bound.
    if session.principal != session_principal(role_arn, session_name) {
        return None;
    }
    // The ARN has the form `arn:PARTITION:iam::ACCOUNT:role/PATH/NAME`.
    let partition = partition_of(role_arn)?;
    let (account, name) = (session.account, role_arn.rsplit('/').next()?);
    let arn = format!("arn:{partition}:sts::{account}:assumed-role/{name}/{session_name}");
    let mut caller = caller_of_role(session, arn, role_arn.clone(), format!("{id}:{session_name}"));
    caller.set_undeclared_role(role_arn.clone());
    Some(with_session(reads, caller, session))
}

/// Returns the caller behind the token of an undeclared role's session.
pub(crate) fn caller_of_token(
    reads: &mut IdentityReads<'_>,
    access_key: &str,
    token: &str,
    now: UnixMillis,
) -> Result<Caller, CredentialError> {
    // Below this feature level, some nodes may run an older binary, which would evaluate such a caller's commands
    // differently.
    let level = reads.feature_level();
    if !Feature::UndeclaredRoles.applies_at(level) {
        return Err(CredentialError::Unknown);
    }

    let session =
        decode(token).filter(|session| session.access_key == access_key && session.options.is_supported_at(level));
    let session = session.ok_or(CredentialError::Unknown)?;
    if now >= session.expires {
        return Err(CredentialError::Expired);
    }
    caller(reads, &session).ok_or(CredentialError::Unknown)
}
