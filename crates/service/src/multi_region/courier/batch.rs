//! Limits the size of one delivery, a batch of numbered messages for another Region, in messages and in bytes.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyrum_state::{FamilyDefinition, Identity, Message, SharedImports, StoredPolicy};

/// The maximum number of messages in one delivery, which becomes one command in the other Region's log.
pub(super) const MESSAGES_MAX: usize = 256;

/// The approximate maximum size of one delivery. A message that is larger than this is sent alone.
pub(super) const BYTES_MAX: usize = 512 << 10;

/// The size that is assumed for each small part of a message, such as its fixed fields or one sealed secret.
pub(super) const SMALL_VALUE_BYTES: usize = 128;

const MATERIAL_ID_BYTES: usize = 32;

/// Returns as many of the first waiting messages as fit in one delivery.
pub(super) fn first_batch<'m>(waiting: impl Iterator<Item = (u64, &'m Arc<Message>)>) -> Vec<(u64, Arc<Message>)> {
    let mut bytes = 0;
    let mut batch = Vec::new();
    for (number, message) in waiting.take(MESSAGES_MAX) {
        bytes += bytes_of(message);
        if bytes > BYTES_MAX && !batch.is_empty() {
            break;
        }
        batch.push((number, message.clone()));
    }
    batch
}

/// Estimates the encoded size of a message. Only the parts that can be large are measured.
pub(super) fn bytes_of(message: &Message) -> usize {
    match message {
        Message::Definition { definition, materials }
        | Message::Contribution { definition, materials }
        | Message::MoveRequest { definition, materials, .. } => {
            bytes_of_definition(definition) + SMALL_VALUE_BYTES * materials.len()
        }
        Message::ImportedDefinition { definition, imports, .. } => {
            bytes_of_definition(definition) + bytes_of_imports(imports)
        }
        Message::FirstDefinition { definition, materials, imports, .. } => {
            bytes_of_definition(definition) + SMALL_VALUE_BYTES * materials.len() + bytes_of_imports(imports)
        }
        Message::Confirmation { materials, .. } => SMALL_VALUE_BYTES + MATERIAL_ID_BYTES * materials.len(),
        Message::Identity(update) => update.identity.as_ref().map_or(SMALL_VALUE_BYTES, bytes_of_identity),
        Message::Tombstone { .. }
        | Message::Ended { .. }
        | Message::MoveResponse { .. }
        | Message::ImportReport { .. } => SMALL_VALUE_BYTES,
    }
}

pub(super) fn bytes_of_imports(imports: &SharedImports) -> usize {
    imports.descriptions.values().map(|text| SMALL_VALUE_BYTES + text.len()).sum()
}

pub(super) fn bytes_of_identity(identity: &Identity) -> usize {
    let policy_bytes = |stored: &StoredPolicy| stored.text().len();
    let policies_bytes = |policies: &BTreeMap<String, StoredPolicy>| -> usize {
        policies.values().map(|each| SMALL_VALUE_BYTES + policy_bytes(each)).sum()
    };
    let tags_bytes =
        |tags: &BTreeMap<String, String>| -> usize { tags.iter().map(|(name, value)| name.len() + value.len()).sum() };

    let policies_and_tags = match identity {
        Identity::Account(_) | Identity::SessionKey(_) => 0,
        Identity::Organization(organization) => organization.size_bytes(),
        Identity::Group(group) => policies_bytes(&group.policies),
        Identity::InstanceProfile(profile) => tags_bytes(&profile.tags),
        Identity::Policy(policy) => {
            let versions = policy.versions.values().map(|version| policy_bytes(&version.document));
            versions.sum::<usize>() + tags_bytes(&policy.tags)
        }
        Identity::User(user) => {
            let boundary = user.boundary.as_ref().map_or(0, policy_bytes);
            policies_bytes(&user.policies) + boundary + tags_bytes(&user.tags)
        }
        Identity::Role(role) => {
            let boundary = role.boundary.as_ref().map_or(0, policy_bytes);
            policies_bytes(&role.policies) + boundary + policy_bytes(&role.trust) + tags_bytes(&role.tags)
        }
    };

    SMALL_VALUE_BYTES + SMALL_VALUE_BYTES * identity.access_keys().len() + policies_and_tags
}

/// Estimates the size of a multi-Region key's shared definition, including its roster (the list of member keys) and the
/// initial settings of new replicas.
pub(super) fn bytes_of_definition(definition: &FamilyDefinition) -> usize {
    let entry_bytes = |entry: &keyrum_state::RosterEntry| {
        let initial = entry.initial_settings.as_deref().map_or(0, |initial| {
            let tags: usize = initial.tags.iter().map(|(name, value)| name.len() + value.len()).sum();
            let policy = initial.policy.as_deref().map_or(0, str::len);
            initial.description.len() + policy + tags
        });
        SMALL_VALUE_BYTES + MATERIAL_ID_BYTES * entry.confirmed.len() + initial
    };

    let roster: usize = definition.roster.values().map(entry_bytes).sum();
    SMALL_VALUE_BYTES + roster + MATERIAL_ID_BYTES * definition.materials.len()
}
