//! Authorization before `Feature::Authorization`: every caller in the account that owns a key is allowed everything,
//! and all other callers are denied.

use std::sync::Arc;

use keyrum_authz::{
    Denied, DeniedReason, DeniedResource, Permit, Principal, VIA_SERVICE, authorize, managed_key_allows,
};
use keyrum_types::{AccountId, GrantOperation};

use crate::{Caller, Grant, GrantPrincipal, Key, KeyRef, Refusal, State};

/// Authorizes an action on a key, and returns the key. Only an AWS managed key has a policy, which is fixed.
pub(crate) fn permit_key<'s>(
    state: &'s State,
    caller: &Caller,
    key_ref: KeyRef,
    action: &'static str,
) -> Result<(&'s Arc<Key>, Permit), Refusal> {
    let permit = permit_account(caller, action, key_ref.account)?;
    let key = state.key(key_ref).ok_or(Refusal::NoSuchKey { key: key_ref })?;
    if let Some(alias) = state.managed_alias(key_ref) {
        let via = caller.conditions.get(VIA_SERVICE);
        let via = via.map_or(&[][..], Vec::as_slice);
        if !managed_key_allows(state.region(), alias, action, via) {
            return Err(denial(caller, action, DeniedResource::Arn(state.key_arn(key_ref))));
        }
    }
    Ok((key, permit))
}

/// Allows the action if the caller belongs to the account `owner`.
pub(crate) fn permit_account(caller: &Caller, action: &'static str, owner: AccountId) -> Result<Permit, Refusal> {
    let principal = Principal { account: caller.account, arn: &caller.arn };
    authorize(principal, action, owner).map_err(Refusal::NotAuthorized)
}

/// Authorizes RetireGrant.
pub(crate) fn permit_retire(state: &State, caller: &Caller, grant: &Grant) -> Result<(), Refusal> {
    let is_caller = |principal: &GrantPrincipal| matches!(principal, GrantPrincipal::Aws(arn) if *arn == caller.arn);
    let terms = &grant.terms;
    if caller.account == grant.issuer
        || terms.retiring.as_ref().is_some_and(is_caller)
        || (is_caller(&terms.grantee) && terms.operations.contains(&GrantOperation::RetireGrant))
    {
        return Ok(());
    }
    let resource = if grant.key.account == caller.account {
        DeniedResource::Arn(state.key_arn(grant.key))
    } else {
        DeniedResource::OtherAccount
    };
    Err(denial(caller, "RetireGrant", resource))
}

fn denial(caller: &Caller, action: &str, resource: DeniedResource) -> Refusal {
    Refusal::NotAuthorized(Denied {
        principal: caller.arn.clone(),
        action: action.to_owned(),
        resource,
        reason: DeniedReason::NoResourceBasedPolicy,
    })
}
