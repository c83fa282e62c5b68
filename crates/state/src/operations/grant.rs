//! Implements CreateGrant, RetireGrant and RevokeGrant.
//!
//! A grant belongs to one key in one Region, and is not replicated to other Regions. A single `KeyDeleted` event
//! removes all of a key's grants, of which there can be up to 50,000. `grant_matching` finds the grants that allow a
//! request, and `keyrum-authz` combines them with the policies.
//!
//! A CreateGrant that matches an existing grant changes nothing, and the `service` crate then looks up that grant's ID
//! for the response. The ID of a named grant is a hash of its key, issuing account, name, principals, operations and
//! constraints. Recreating a revoked grant with the same values therefore gives the same ID.

use std::sync::Arc;

use keyrum_authz::{PrincipalMatch, ResourceSide, allows_child_grant, match_grant_principal};
use keyrum_types::{GrantId, GrantOperation, KeySpec, KeyState, KeyUsage};

use crate::authorization::access::{AccessCheck, Call, CallerIdentity, Permitted, cross_account_denial};
use crate::authorization::condition_keys::{NoConditions, RetireGrantConditions};
use crate::authorization::grant_lookup::matching_grants;
use crate::data::grant::{Grant, GrantPrincipal, GrantTerms};
use crate::data::row::{Row, RowName};
use crate::{Event, Feature, Key, KeyRef, Outcome, Refusal, State, legacy};

/// The maximum number of grants on a key. Source: AWS KMS Developer Guide, "Resource quotas".
pub const GRANTS_PER_KEY_MAX: u32 = 50_000;

/// Returns the grant operations that are specific to a key spec and usage.
fn cryptographic_operations(spec: KeySpec, usage: KeyUsage) -> &'static [GrantOperation] {
    use GrantOperation::*;
    match usage {
        KeyUsage::EncryptDecrypt if spec == KeySpec::SymmetricDefault => &[
            Decrypt,
            Encrypt,
            ReEncryptFrom,
            ReEncryptTo,
            GenerateDataKey,
            GenerateDataKeyWithoutPlaintext,
            GenerateDataKeyPair,
            GenerateDataKeyPairWithoutPlaintext,
        ],
        KeyUsage::EncryptDecrypt => &[GetPublicKey, Decrypt, Encrypt, ReEncryptFrom, ReEncryptTo],
        KeyUsage::SignVerify => &[GetPublicKey, Sign, Verify],
        KeyUsage::GenerateVerifyMac => &[GenerateMac, VerifyMac],
        KeyUsage::KeyAgreement => &[GetPublicKey, DeriveSharedSecret],
        KeyUsage::EncapsulateDecapsulate => &[GetPublicKey, Encapsulate, Decapsulate],
    }
}

/// Returns all operations that a grant on a key of this spec and usage can allow, in the order of the API's error
/// message.
pub fn grant_operations_for(spec: KeySpec, usage: KeyUsage) -> Vec<GrantOperation> {
    use GrantOperation::*;
    let mut all = vec![CreateGrant, RetireGrant, DescribeKey];
    all.extend(cryptographic_operations(spec, usage));
    all
}

/// Checks that a grant's operations and constraints are valid for the key.
fn check_terms(key: &Key, terms: &GrantTerms) -> Result<(), Refusal> {
    let key_ref = key.reference();
    let valid = grant_operations_for(key.spec, key.usage);
    let invalid: Vec<_> = terms.operations.iter().copied().filter(|operation| !valid.contains(operation)).collect();
    if !invalid.is_empty() {
        return Err(Refusal::OperationsNotForKey {
            key: key_ref,
            operations: invalid,
            spec: key.spec,
            usage: key.usage,
        });
    }
    if terms.operations == [GrantOperation::CreateGrant] {
        return Err(Refusal::OnlyCreateGrant);
    }
    let constraints = &terms.constraints;
    let has_context_constraint = constraints.context_equals.is_some() || constraints.context_subset.is_some();
    if has_context_constraint && key.spec != KeySpec::SymmetricDefault {
        return Err(Refusal::ContextConstraintNotForKey { key: key_ref });
    }
    Ok(())
}

/// Checks that the grantee and the retiring principal exist. Below the feature level [`Feature::Authorization`],
/// nothing is checked.
fn check_principals(call: &Call<'_>, key: KeyRef, terms: &GrantTerms) -> Result<(), Refusal> {
    let state = call.state;
    if !state.has(Feature::Authorization) {
        return Ok(());
    }
    for principal in [Some(&terms.grantee), terms.retiring.as_ref()].into_iter().flatten() {
        let GrantPrincipal::Aws(arn) = principal else { continue };
        if !state.principal_exists(arn, state.enforcement_for(call.caller)) {
            return Err(Refusal::NoSuchPrincipal { arn: arn.clone() });
        }
        if let Some(role) = state.misspelled_principal(call.caller, key, arn) {
            return Err(Refusal::MisspelledGrantPrincipal { arn: arn.clone(), role: role.name.clone() });
        }
    }
    Ok(())
}

/// Authorizes CreateGrant. A caller who is authorized only by another grant cannot create a grant that allows more than
/// that parent grant.
fn permit_create<'s>(call: &Call<'s>, key: KeyRef, terms: &GrantTerms) -> Result<Permitted<'s>, Refusal> {
    if !call.state.has(Feature::Authorization) {
        return call.permit_key(key);
    }
    // If the policies allow the call, there is no restriction. Otherwise a grant must allow it and cover the new one.
    let refusal = match call.permit_key_without_grants(key) {
        Ok(target) => return Ok(target),
        Err(refusal) => refusal,
    };
    let target = call.permit_key(key)?;
    let identity = CallerIdentity::resolve(call.state, call.caller);
    let (requester, caller, action) = (identity.requester(), call.caller, call.action());
    let mut parents = matching_grants(call.state, key, &requester, action, &NoConditions, caller);
    let child = (&terms.operations[..], &terms.constraints.view());
    let covers = parents.any(|(parent, _)| {
        let parent = &parent.terms;
        allows_child_grant((&parent.operations, &parent.constraints.view()), child)
    });
    if covers { Ok(target) } else { Err(refusal) }
}

/// Decides CreateGrant.
pub(crate) fn create(call: &Call<'_>, key: KeyRef, id: GrantId, terms: &GrantTerms) -> Outcome {
    let target = permit_create(call, key, terms)?;
    check_terms(target.key(), terms)?;
    check_principals(call, key, terms)?;
    match call.state.effective_state(target.key()) {
        KeyState::Enabled | KeyState::Unavailable | KeyState::Updating => {}
        state @ (KeyState::Disabled
        | KeyState::PendingDeletion
        | KeyState::PendingReplicaDeletion
        | KeyState::PendingImport
        | KeyState::Creating) => return Err(Refusal::WrongState { key, state }),
    }

    let state = call.state;
    let issuer = call.caller.account;
    // Two levels store the regional name of a service, except for the grants of a seed file.
    let needs_region = state.has(Feature::RequestedServiceNames)
        && !state.has(Feature::StoredServiceNames)
        && !call.caller.acts_for_seed_file();
    let terms = if needs_region { &terms.in_region(state.region()) } else { terms };
    if state.identical_grant(key, issuer, terms).is_some() {
        return Ok(vec![]);
    }
    if state.grant_count(key) >= GRANTS_PER_KEY_MAX {
        return Err(Refusal::TooManyGrants { key, limit: GRANTS_PER_KEY_MAX });
    }
    if state.grant(key, id).is_some() {
        return Err(Refusal::GrantExists { key, grant: id });
    }

    Ok(vec![Event::GrantCreated { grant: Grant { key, id, issuer, created: call.at, terms: state.bind_grant(terms) } }])
}

/// Decides RevokeGrant, which is allowed in every key state.
pub(crate) fn revoke(state: &State, target: &Permitted<'_>, id: GrantId) -> Outcome {
    let key = target.reference();
    match state.grant(key, id) {
        None => Err(Refusal::NoSuchGrant { key, grant: id }),
        Some(_) => Ok(vec![Event::GrantRevoked { key, grant: id }]),
    }
}

/// Decides RetireGrant, which is allowed in every key state.
///
/// The grant determines who may retire it, and the key policy does not apply. A caller from another account who may not
/// retire the grant cannot learn whether the key and the grant exist.
pub(crate) fn retire(call: &Call<'_>, key: KeyRef, id: GrantId) -> Outcome {
    let (state, caller) = (call.state, call.caller);
    let is_own_account = key.account == caller.account;
    match state.grant(key, id) {
        Some(grant) => {
            let allowed = if state.has(Feature::Authorization) {
                permit_retire(call, grant)
            } else {
                legacy::authorization::permit_retire(state, caller, grant)
            };
            allowed.map(|()| vec![Event::GrantRetired { key, grant: id }])
        }
        None if is_own_account && state.key(key).is_none() => Err(Refusal::NoSuchKey { key }),
        None if is_own_account => Err(Refusal::NoSuchGrant { key, grant: id }),
        None => {
            let (owner, action) = (key.account, call.action());
            Err(cross_account_denial(state, caller, owner, action, call.command))
        }
    }
}

/// Authorizes RetireGrant. It is allowed for the retiring principal, for the grantee if the grant includes the
/// RetireGrant operation, and for the principals to which the issuing account delegates it. Source: AWS KMS API
/// Reference, RetireGrant.
fn permit_retire(call: &Call<'_>, grant: &Grant) -> Result<(), Refusal> {
    let identity = CallerIdentity::resolve(call.state, call.caller);
    let requester = identity.requester();
    let match_caller = |principal: &GrantPrincipal| match principal {
        GrantPrincipal::Aws(arn) => {
            match_grant_principal(arn, &requester, call.state.has(Feature::CorrectedEvaluation))
        }
        GrantPrincipal::Service(name) => {
            if call.state.names_service(name, requester.arn) {
                PrincipalMatch::Direct
            } else {
                PrincipalMatch::NoMatch
            }
        }
    };

    let terms = &grant.terms;
    let grantee_may_retire = terms.operations.contains(&GrantOperation::RetireGrant);
    let grantee = grantee_may_retire.then_some(&terms.grantee);
    let best_match = terms.retiring.iter().chain(grantee).map(match_caller).max();

    let resource_side = ResourceSide::Retirement {
        owner: grant.key.account,
        issuer: grant.issuer,
        principal_match: best_match.unwrap_or(PrincipalMatch::NoMatch),
    };
    let conditions = RetireGrantConditions(grant);
    let check = AccessCheck::new(call.state, identity, call.action(), &conditions);
    check.authorize_key_against(grant.key, &resource_side).map(drop)
}

/// Removes all grants of a deleted key.
pub(crate) fn remove_all(state: &mut State, key: KeyRef) {
    let ids: Vec<GrantId> = state.grants_on(key, None).map(|grant| grant.id).collect();
    for id in ids {
        state.remove(RowName::Grant(key, id));
    }
}

/// Applies a grant event to the state.
pub(crate) fn evolve(state: &mut State, event: &Event) {
    match event {
        Event::GrantCreated { grant } => state.put(Row::Grant(Arc::new(grant.clone()))),
        Event::GrantRetired { key, grant } | Event::GrantRevoked { key, grant } => {
            state.remove(RowName::Grant(*key, *grant));
        }
        other => unreachable!("not a grant event: {other:?}"),
    }
}
