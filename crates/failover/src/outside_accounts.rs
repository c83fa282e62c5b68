//! Finds the accounts that have keys or identities, but that the organization lacks.
//!
//! A state lists only the accounts that existed at its last refresh, and an ID in an identity file can be wrong. None of
//! the control policies is then applied to such an account, although any of them may apply in AWS. An account that only
//! a key policy or grant names is taken for a third party.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::ControlKind;
use keyrum_state::State;
use keyrum_types::AccountId;

use crate::control_policies::restricts_examined_operations;
use crate::notes::{Gap, GapKind};

/// Returns a gap for each such account, if a control policy could stop one of its requests.
pub(crate) fn gaps(states: &[State]) -> Vec<Gap> {
    let Some(organization) = states.iter().find_map(State::organization) else {
        return Vec::new();
    };
    let attached = organization.attachments.values().flatten().filter_map(|number| organization.policies.get(*number));
    let restricting = attached.filter(|policy| policy.parsed().is_some_and(restricts_examined_operations));
    let kinds = Vec::from_iter(restricting.map(|policy| policy.kind));
    if kinds.is_empty() {
        return Vec::new();
    }

    // The IDs of the keys that each account's policies can affect. Empty stands for any key.
    let mut affected = BTreeMap::<AccountId, BTreeSet<String>>::new();
    for key in states.iter().flat_map(State::all_keys) {
        affected.entry(key.account).or_default().insert(key.id.to_string());
    }
    if kinds.contains(&ControlKind::Service) {
        let principals = states.iter().flat_map(State::identities).filter(|it| it.identity.unique_id().is_some());
        affected.extend(principals.filter_map(|it| Some((it.identity.name().account()?, BTreeSet::new()))));
    }

    // `control_policies` reports the placeholder account.
    affected.retain(|account, _| !organization.members.contains_key(account) && account.to_string() != "000000000000");
    Vec::from_iter(affected.into_iter().map(|(account, keys)| {
        let reason = format!(
            "The organization {} lacks the account {account}, so none of its control policies was applied there",
            organization.id
        );
        Gap { keys: keys.into_iter().collect(), ..Gap::new(account.to_string(), GapKind::Permissions, reason) }
    }))
}
