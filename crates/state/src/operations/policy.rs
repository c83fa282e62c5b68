//! Implements PutKeyPolicy, and the validation of key policies that CreateKey and ReplicateKey share with it.
//!
//! The state stores a policy as text. `keyrum-authz` parses and evaluates it. The checks depend on the Region's
//! *feature level*, the version of the state machine's rules, because old logs must replay with their original results.

use keyrum_authz::{
    MalformedPolicy, NamedPrincipal, Policy, PolicyKind, has_incomplete_principal, key_policy_size, normalize_policy,
};

use crate::authorization::access::{Call, KeyInRegion};
use crate::{Enforcement, Event, Feature, KeyRef, Outcome, Refusal, State, StoredPolicy};

/// The maximum size of a key policy, as [`key_policy_size`] counts it. The API's parameter validation allows 131,072
/// characters.
/// Source: AWS KMS Developer Guide, "Resource quotas".
const POLICY_SIZE_MAX: u32 = 32_768;

/// Checks that `text` is a valid policy for `target`, and returns the text to store. Unless
/// `bypass_lockout_check` is set, this includes the lockout safety check.
pub(crate) fn accept(
    call: &Call<'_>,
    target: KeyInRegion<'_>,
    text: &str,
    bypass_lockout_check: bool,
) -> Result<String, Refusal> {
    let (state, caller) = (call.state, call.caller);
    if !state.has(Feature::Authorization) {
        check_legacy(state, &caller.arn, target.key, text, bypass_lockout_check)?;
        return Ok(text.to_owned());
    }
    let enforcement = state.enforcement_for(caller);
    let policy = parse(state, text, |principal| state.principal_exists(principal, enforcement))?;
    for principal in policy.named_principals() {
        if let NamedPrincipal::Arn(arn) = principal
            && let Some(role) = state.misspelled_principal(caller, target.key, arn)
        {
            return Err(Refusal::MisspelledPolicyPrincipal { arn: arn.clone(), role: role.name.clone() });
        }
    }
    if state.has(Feature::StrictKeyPolicies) && !caller.acts_for_seed_file() {
        policy.check_strictly().map_err(Refusal::MalformedPolicy)?;
        if state.has(Feature::ExactPolicySpelling) {
            policy.check_operator_case().map_err(Refusal::MalformedPolicy)?;
        }
    }
    if !bypass_lockout_check && !call.may_put_policy(target, &policy) {
        return Err(Refusal::MalformedPolicy(MalformedPolicy::LocksCallerOut));
    }
    Ok(stored_text(state, text))
}

/// Does the same as [`accept`] for a key of a seed file, without the lockout safety check and the strict checks. A file
/// that an earlier version accepted must still start a cluster.
pub(crate) fn accept_seeded(state: &State, key: KeyRef, text: &str) -> Result<String, Refusal> {
    // Only the lockout safety check needs a caller.
    let (no_caller, bypass_lockout_check) = ("", true);
    if state.has(Feature::Authorization) {
        // If only one of two deleted principals returns, the policy that is bound to it still names the other.
        let is_kept = |principal: &str| state.has(Feature::KeptPrincipals) && state.key_policy_names(key, principal);
        drop(parse(state, text, |principal| {
            state.principal_exists(principal, Enforcement::SeedFile) || is_kept(principal)
        })?)
    } else {
        check_legacy(state, no_caller, key, text, bypass_lockout_check)?
    }
    Ok(stored_text(state, text))
}

/// Does the same as [`accept`] for a policy that exists in AWS, and that therefore only has to be readable.
pub(crate) fn accept_deployed(state: &State, text: &str) -> Result<String, Refusal> {
    let stored = stored_text(state, text);
    Policy::parse_stored(&stored).map_err(Refusal::MalformedPolicy)?;
    Ok(stored)
}

/// Returns a valid key policy as the state stores it: from [`Feature::BoundPrincipals`] on, normalized and bound to
/// unique IDs.
fn stored_text(state: &State, text: &str) -> String {
    if state.has(Feature::BoundPrincipals) {
        normalize_policy(&state.bind_policy(text), state.partition())
    } else {
        text.to_owned()
    }
}

/// Parses a key policy, and checks its principals.
fn parse(state: &State, text: &str, may_name: impl Fn(&str) -> bool) -> Result<Policy, Refusal> {
    check_size(state, text)?;
    let parsed = if state.has(Feature::EmptyPrincipalLists) {
        Policy::parse(text, PolicyKind::Key)
    } else {
        Policy::parse_with_legacy_errors(text)
    };
    let policy = parsed.map_err(|malformed| {
        Refusal::MalformedPolicy(match malformed {
            MalformedPolicy::InvalidPrincipals
                if state.has(Feature::ExactPolicySpelling) && has_incomplete_principal(text) =>
            {
                MalformedPolicy::InvalidArn
            }
            malformed if state.has(Feature::ParseErrorCauses) => malformed,
            malformed => malformed.without_cause(),
        })
    })?;
    if state.has(Feature::KeyPolicyConditionCheck) && policy.has_identity_only_condition() {
        return Err(Refusal::MalformedPolicy(MalformedPolicy::IdentityOnlyCondition));
    }
    check_principals(state, &policy, may_name).map_err(Refusal::MalformedPolicy)?;
    Ok(policy)
}

/// Checks a policy's principals. `may_name` decides about each ARN or unique ID of a user, role or session.
pub(crate) fn check_principals(
    state: &State,
    policy: &Policy,
    may_name: impl Fn(&str) -> bool,
) -> Result<(), MalformedPolicy> {
    let exists = |principal: &NamedPrincipal| match principal {
        NamedPrincipal::Arn(name) | NamedPrincipal::UniqueId(name) => may_name(name),
        NamedPrincipal::Root { partition, .. } => state.allows_partition(partition),
        NamedPrincipal::Anyone
        | NamedPrincipal::Account(_)
        | NamedPrincipal::Service(_)
        | NamedPrincipal::Federated(_) => true,
    };
    let all_exist = policy.named_principals().all(exists);
    if all_exist { Ok(()) } else { Err(MalformedPolicy::InvalidPrincipals) }
}

/// Checks a key policy's size.
///
/// Deviation: it is not known how AWS counts a user or a role. One that exists counts as its unique ID, because
/// GetKeyPolicy shows its ARN even if the request had that ID.
fn check_size(state: &State, text: &str) -> Result<(), Refusal> {
    let limit = POLICY_SIZE_MAX;
    if !state.has(Feature::CountedPolicySize) {
        return if text.len() > limit as usize { Err(Refusal::PolicyTooLong { limit }) } else { Ok(()) };
    }

    let size = u32::try_from(key_policy_size(&state.bind_policy(text))).unwrap_or(u32::MAX);
    if size > limit { Err(Refusal::PolicyTooLarge { limit, size }) } else { Ok(()) }
}

/// Checks a key policy by the rules below [`Feature::Authorization`].
fn check_legacy(
    state: &State,
    caller: &str,
    key: KeyRef,
    text: &str,
    bypass_lockout_check: bool,
) -> Result<(), Refusal> {
    check_size(state, text)?;
    let arn = state.key_arn(key);
    keyrum_authz::check_policy(text, caller, key.account, &arn, bypass_lockout_check).map_err(Refusal::MalformedPolicy)
}

/// Decides PutKeyPolicy, which is allowed in every key state, including PendingDeletion.
pub(crate) fn put(call: Call<'_>, key: KeyRef, policy: &str, bypass_lockout_check: bool) -> Outcome {
    let target = call.permit_key(key)?;
    let subject =
        KeyInRegion { key, region: call.state.region(), conditions: call.command, stored: Some(target.key()) };
    let policy = accept(&call, subject, policy, bypass_lockout_check)?;
    let existing = target.key().policy.as_ref();
    if existing.is_some_and(|existing| existing.text() == policy) {
        return Ok(vec![]);
    }
    Ok(vec![Event::KeyPolicyPut { key, policy }])
}

/// Applies [`Event::KeyPolicyPut`].
pub(crate) fn set_policy(state: &mut State, key: KeyRef, policy: &str) {
    state.edit_key(key, |key| key.policy = Some(StoredPolicy::from(policy)));
}
