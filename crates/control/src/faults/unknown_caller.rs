//! Checks the caller to which an API fault is limited.
//!
//! A fault for an unknown caller is still injected: a test may create the role afterwards, and a test cluster accepts
//! undeclared roles and any text as an access key ID.

use keyrum_types::PrincipalError;

use super::request::FaultSpec;
use crate::ControlError;
use crate::discovery::RunningCluster;

/// Checks the fault's caller, if it has one.
pub(super) async fn warning(cluster: &RunningCluster, spec: &FaultSpec) -> Result<Option<String>, ControlError> {
    let FaultSpec::Answer { caller: Some(caller), .. } = spec else {
        return Ok(None);
    };
    check_caller(cluster, caller).await
}

/// Returns a warning if a caller is not known to exist. Fails if its name is ambiguous.
pub async fn check_caller(cluster: &RunningCluster, caller: &str) -> Result<Option<String>, ControlError> {
    let Some(identities) = cluster.identities().await else {
        return Ok(Some(format!("the caller {caller} was not checked, because no Region has a quorum")));
    };
    // No list has the access keys of sessions, or the one that `keyrum env` sets.
    let is_access_key = caller == "test" || caller.starts_with("ASIA") || identities.has_access_key(caller);
    match caller.parse().and_then(|name| identities.resolve_caller(&name)) {
        Ok(_) => Ok(None),
        Err(_) if is_access_key => Ok(None),
        Err(error @ PrincipalError::Ambiguous(..)) => Err(ControlError::Invalid(error.to_string())),
        Err(error @ (PrincipalError::Unknown(..) | PrincipalError::Invalid(_))) => Ok(Some(format!(
            "the fault has no effect yet, unless its caller is an undeclared role or access key: {error}"
        ))),
    }
}
