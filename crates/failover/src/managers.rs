//! Recognizes the statements about managing keys, which a fix for a key's user must not affect.

use std::collections::BTreeSet;

use keyrum_authz::{RawPolicy, Statement};
use keyrum_state::{Group, Identity, Role, State, StoredPolicy, User};

/// Lowercase actions that show that a statement is about managing a key, and not only about using it.
const MANAGING_ACTIONS: [&str; 7] = [
    "kms:putkeypolicy",
    "kms:disablekey",
    "kms:schedulekeydeletion",
    "kms:replicatekey",
    "kms:tagresource",
    "kms:createalias",
    "kms:updatealias",
];

pub(crate) fn manages(statement: &Statement) -> bool {
    MANAGING_ACTIONS.iter().any(|action| statement.covers_action(action))
}

/// Returns the lowercase condition keys on which a policy makes the managing of keys depend.
pub(crate) fn conditions_of(policy: &StoredPolicy) -> BTreeSet<String> {
    let document = RawPolicy::parse(policy.text()).unwrap_or_default();
    let managing = document.statements().filter(|it| MANAGING_ACTIONS.iter().any(|action| it.covers_action(action)));
    managing.flat_map(|statement| statement.conditions()).map(|(_, key, _)| key.to_ascii_lowercase()).collect()
}

/// Returns [`conditions_of`] all identity policies.
pub(crate) fn conditions_of_identities(state: &State) -> BTreeSet<String> {
    let policies = state.identities().flat_map(|stored| match &stored.identity {
        Identity::Role(Role { policies, .. })
        | Identity::User(User { policies, .. })
        | Identity::Group(Group { policies, .. }) => Vec::from_iter(policies.values()),
        Identity::Policy(policy) => policy.versions.values().map(|version| &version.document).collect(),
        _ => Vec::new(),
    });
    policies.flat_map(conditions_of).collect()
}
