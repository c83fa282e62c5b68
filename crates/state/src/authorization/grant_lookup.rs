//! Finds the grants on a key that allow a caller to perform an operation.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use keyrum_authz::{
    GrantMatch, PrincipalKind, PrincipalMatch, Requester, checks_encryption_context, constraints_met,
    match_grant_principal,
};
use keyrum_types::{AccountId, GrantOperation, partition_of};

use crate::Feature;
use crate::authorization::condition_keys::RequestConditions;
use crate::data::caller::Caller;
use crate::data::grant::Grant;
use crate::data::key::KeyRef;
use crate::state::State;

/// Returns the strongest of the key's grants that allow the caller to perform `action`. A grant is stronger if it names
/// the caller itself instead of its role, and if the caller's own account issued it.
pub(crate) fn strongest_grant(
    state: &State,
    key: KeyRef,
    requester: &Requester<'_>,
    action: &str,
    conditions: &dyn RequestConditions,
    caller: &Caller,
) -> Option<GrantMatch> {
    let matches = matching_grants(state, key, requester, action, conditions, caller);
    let matches =
        matches.map(|(grant, principal_match)| GrantMatch { id: grant.id, issuer: grant.issuer, principal_match });
    GrantMatch::strongest(matches, requester, key.account)
}

/// Returns the key's grants that allow the caller to perform `action`, each with the way in which it names the caller.
pub fn matching_grants<'s>(
    state: &'s State,
    key: KeyRef,
    requester: &Requester<'_>,
    action: &str,
    conditions: &dyn RequestConditions,
    caller: &Caller,
) -> impl Iterator<Item = (&'s Arc<Grant>, PrincipalMatch)> {
    static EMPTY_CONTEXT: BTreeMap<String, String> = BTreeMap::new();

    let is_service = requester.kind == PrincipalKind::Service;
    let by_grantee = state.grant_table().by_grantee.for_key(key, is_service);
    // This is `None` if the key has no grants for this type of principal, or if no grant can allow the action. In that
    // case there are no grantees to look up, and the result is empty.
    let index_and_operation = by_grantee.zip(GrantOperation::from_name(action));
    let grantees = index_and_operation.map(|_| grantee_names(state, requester)).into_iter().flatten();

    let context = conditions.encryption_context().unwrap_or(&EMPTY_CONTEXT);
    let source_arn = caller.conditions.get("aws:sourcearn").and_then(|values| values.first()).map(String::as_str);

    // Look up the grants under each of the caller's names, and keep those whose operations and constraints fit.
    grantees.flatten().flat_map(move |name| {
        let (by_grantee, operation) =
            index_and_operation.expect("there are grantees only if the index and the operation exist");
        let principal_match = if is_service {
            PrincipalMatch::Direct
        } else {
            match_grant_principal(&name, requester, state.has(Feature::CorrectedEvaluation))
        };
        let grantee_grants = if principal_match == PrincipalMatch::NoMatch { None } else { by_grantee.get(&*name) };

        // The index narrows the grants down by encryption context, if the operation has one.
        let relevant_context = checks_encryption_context(operation).then_some(context);
        let candidates =
            grantee_grants.map(|grantee_grants| grantee_grants.candidates(relevant_context)).into_iter().flatten();
        candidates.filter_map(move |grant| {
            let terms = &grant.terms;
            let allows = terms.operations.contains(&operation)
                && constraints_met(&terms.constraints.view(), operation, context, source_arn);
            allows.then_some((grant, principal_match))
        })
    })
}

/// Returns every name by which a grant can refer to the caller.
pub fn grantee_names<'a>(state: &State, requester: &Requester<'a>) -> [Option<Cow<'a, str>>; 5] {
    // The unique ID of a role session has the form `ROLE_ID:SESSION_NAME`.
    let role_id = requester.unique_id.split_once(':').map(|(role, _)| role);
    let account_root_arn = match requester.kind {
        PrincipalKind::Service => {
            let (regional, global) = state.service_spellings(requester.arn);
            return [Some(regional.into()), global.map(Cow::Owned), None, None, None];
        }
        PrincipalKind::Root => None,
        // A grant to an account's root user applies to the whole account.
        _ => root_arn(requester.arn, requester.account),
    };
    let name = |name: &'a str| (!name.is_empty()).then_some(Cow::Borrowed(name));
    [
        name(requester.arn),
        requester.role_arn.and_then(name),
        name(requester.unique_id),
        role_id.and_then(name),
        account_root_arn.map(Cow::Owned),
    ]
}

/// Returns the ARN of the account's root user, in the partition of `arn`.
pub(super) fn root_arn(arn: &str, account: AccountId) -> Option<String> {
    Some(keyrum_types::root_arn(partition_of(arn)?, account))
}
