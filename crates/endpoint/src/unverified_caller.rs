//! Determines the caller of a request whose signature is not verified.
//!
//! An access key id of 12 digits selects that account, and any other id selects the default account. The caller is the
//! account's root user. `keyrum_server::sigv4` identifies the callers whose signatures are verified.

use keyrum_server::ApiError;
use keyrum_server::sigv4::{SignatureClaim, invalid_signature};
use keyrum_state::Caller;
use keyrum_types::{AccountId, Region};

/// Returns the error for a Region that the cluster does not have.
pub(crate) fn unknown_region() -> ApiError {
    invalid_signature("Credential should be scoped to a valid region. ")
}

/// Returns the root user of the account that an unverified signature selects.
pub(crate) fn root(claim: Option<&SignatureClaim<'_>>, default: AccountId, region: &Region) -> Caller {
    let selected = claim.and_then(|claim| claim.access_key().parse().ok());
    Caller::root(region, selected.unwrap_or(default))
}
