//! Divides an organization into properties that can be edited one by one.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_state::{ControlPolicy, Organization};

use super::edits::merge;
use super::is_same_policy;
use crate::baseline::{Definition, Edits};

/// The ID and the root. If they change, the organization is another one, and nothing of the old one stays.
const ID: &str = "ID";
const MANAGEMENT_ACCOUNT: &str = "management account";

/// The properties of an organization that it can have many of, each by its name.
struct Properties<'o> {
    members: BTreeMap<String, keyrum_types::AccountId>,
    units: BTreeMap<String, &'o Vec<String>>,
    policies: BTreeMap<String, &'o ControlPolicy>,
    /// The name of each attachment's policy, and its target.
    attachments: BTreeMap<String, (String, &'o str)>,
    restricted_targets: BTreeMap<String, &'o String>,
}

fn policy_property(policy: &ControlPolicy) -> String {
    format!("policy {} ({})", policy.name, policy.arn)
}

impl<'o> Properties<'o> {
    fn of(organization: &'o Organization) -> Self {
        let members = organization.members.iter();
        let units = members.clone().filter_map(|(id, units)| Some((format!("unit of {id}"), units.as_ref()?)));
        let mut attachments = BTreeMap::new();
        for (number, policy) in organization.policies.iter().enumerate() {
            let name = policy_property(policy);
            for target in organization.targets_of(number) {
                attachments.insert(format!("attachment of {name} to {target}"), (name.clone(), target));
            }
        }

        let restricted = organization.restricted_targets.iter();
        Self {
            members: members.map(|(id, _)| (format!("member {id}"), *id)).collect(),
            units: units.collect(),
            policies: organization.policies.iter().map(|policy| (policy_property(policy), policy)).collect(),
            attachments,
            restricted_targets: restricted.map(|target| (format!("allow-list at {target}"), target)).collect(),
        }
    }
}

/// Adds an organization's properties to a definition.
pub(super) fn define(organization: &Organization, definition: &mut Definition) {
    definition.set(ID, format!("{}/{}", organization.id, organization.root));
    definition.set(MANAGEMENT_ACCOUNT, organization.management_account.to_string());

    let Properties { members, units, policies, attachments, restricted_targets } = Properties::of(organization);
    for name in members.keys().chain(attachments.keys()).chain(restricted_targets.keys()) {
        definition.set(name, "");
    }
    for (name, units) in units {
        definition.set(name, units.join("/"));
    }
    for (name, policy) in policies {
        definition.set_policy(name, policy.document.text());
    }
}

/// Returns an `existing` organization with the edited properties of the `wanted` one.
pub(super) fn edited(existing: &Organization, wanted: &Organization, edits: &Edits) -> Organization {
    if edits.applies(ID) {
        return wanted.clone();
    }
    let (mut merged, new) = (Properties::of(existing), Properties::of(wanted));
    merge(&mut merged.members, &new.members, "", edits);
    merge(&mut merged.units, &new.units, "", edits);
    merge(&mut merged.policies, &new.policies, "", edits);
    merge(&mut merged.attachments, &new.attachments, "", edits);
    merge(&mut merged.restricted_targets, &new.restricted_targets, "", edits);

    let units_of = |id| merged.units.get(&format!("unit of {id}")).copied().cloned();
    let mut organization = Organization {
        id: existing.id.clone(),
        root: existing.root.clone(),
        management_account: if edits.applies(MANAGEMENT_ACCOUNT) { wanted } else { existing }.management_account,
        members: merged.members.into_values().map(|id| (id, units_of(id))).collect(),
        policies: Vec::new(),
        attachments: BTreeMap::new(),
        restricted_targets: merged.restricted_targets.into_values().cloned().collect(),
    };

    let mut targets = BTreeMap::<_, BTreeSet<_>>::new();
    for (policy, target) in merged.attachments.into_values() {
        targets.entry(policy).or_default().insert(target.to_owned());
    }
    // The first Deny is the one that a denial names, so keep the file's order.
    for name in wanted.policies.iter().chain(&existing.policies).map(policy_property) {
        if let Some(policy) = merged.policies.remove(&name) {
            organization.add_policy(policy.clone(), targets.remove(&name).unwrap_or_default());
        }
    }
    organization
}

/// Returns the names of the fields in which two organizations differ, apart from the order and formatting of policies.
pub(super) fn differences(wanted: &Organization, actual: &Organization) -> impl Iterator<Item = &'static str> {
    let (new, old) = (Properties::of(wanted), Properties::of(actual));
    let mut pairs = new.policies.values().zip(old.policies.values());
    let has_same_policies = new.policies.keys().eq(old.policies.keys())
        && pairs.all(|(new, old)| is_same_policy(new.document.text(), &old.document));

    let fields = [
        ("id", wanted.id == actual.id),
        ("root", wanted.root == actual.root),
        ("management_account", wanted.management_account == actual.management_account),
        ("members", wanted.members == actual.members),
        ("policies", has_same_policies),
        ("targets", new.attachments == old.attachments),
        ("allow-lists", wanted.restricted_targets == actual.restricted_targets),
    ];
    fields.into_iter().filter(|(_, is_same)| !is_same).map(|(field, _)| field)
}
