//! Determines the caller of a request whose signature is not verified.
//!
//! An access key id of 12 digits selects that account, and any other id selects the default account. The caller is the
//! account's root user. `keyrum_server::sigv4` identifies the callers whose signatures are verified.

use keyrum_server::ApiError;
use keyrum_server::sigv4::{CredentialSource, SignatureClaim, invalid_signature};
use keyrum_state::Caller;
use keyrum_types::{AccountId, Region};

/// Returns the error for a Region that the cluster does not have.
pub(crate) fn unknown_region() -> ApiError {
    invalid_signature("Credential should be scoped to a valid region. ")
}

/// Returns the caller for an unverified signature. If the request has a session token for an undeclared role (a role
/// that was assumed without being defined in Keyrum), the caller is that session. Otherwise it is the root user of the
/// selected account.
pub(crate) fn caller(
    claim: Option<&SignatureClaim<'_>>,
    default: AccountId,
    region: &Region,
    credentials: &dyn CredentialSource,
) -> Result<Caller, ApiError> {
    if let Some(claim) = claim
        && let Some(token) = claim.undeclared_token()
    {
        return Ok(credentials.undeclared_session(claim.access_key(), token)?);
    }
    let selected = claim.and_then(|claim| claim.access_key().parse().ok());
    Ok(Caller::root(region, selected.unwrap_or(default)))
}
