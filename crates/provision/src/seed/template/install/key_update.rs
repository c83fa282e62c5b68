//! Compares keys and aliases with their templates, and returns the commands that make them match. No command here
//! deletes a key or its material.

use std::collections::BTreeSet;

use keyrum_authz::normalize_policy;
use keyrum_service::KeySeed;
use keyrum_state::{Command, Key, KeyRef, State, command};
use keyrum_types::{AliasName, KeyState, MultiRegionRole};

use super::difference::Differences;

/// The kind of part that a tag is.
pub(super) const TAG: &str = "tag";

/// What a template says about a key or replica key.
pub(super) struct WantedKey<'a> {
    pub(super) seed: &'a KeySeed,
    pub(super) policy: String,
    pub(super) is_enabled: bool,
    pub(super) parts: &'a BTreeSet<String>,
}

/// The differences of a key or alias, and the commands that resolve them, in order.
#[derive(Default)]
pub(super) struct KeyUpdate {
    pub(super) differences: Differences,
    pub(super) commands: Vec<Command>,
}

impl KeyUpdate {
    pub(super) fn of_key(state: &State, existing: &Key, wanted: WantedKey<'_>) -> Self {
        let (mut update, key) = (Self::default(), existing.reference());
        update.compare_state(state, existing, &wanted);
        let settings = wanted.seed.settings_in(state.region());
        if *existing.description != *settings.description {
            let description = settings.description.clone();
            update.differences.differs("description");
            update.push(command::UpdateKeyDescription { key, description });
        }
        let current = &existing.tags;
        let tags = settings.tags.iter().cloned().collect();
        let merged = update.differences.merge(TAG, current, &tags, wanted.parts);
        let tag_keys = Vec::from_iter(current.keys().filter(|name| !merged.contains_key(*name)).cloned());
        if !tag_keys.is_empty() {
            update.push(command::UntagResource { key, tag_keys });
        }
        let tags = Vec::from_iter(merged.into_iter().filter(|(name, value)| current.get(name) != Some(value)));
        if !tags.is_empty() {
            update.push(command::TagResource { key, tags });
        }
        // The policy comes last, because it marks a new key as finished.
        let normalize = |text| normalize_policy(&state.bind_policy(text), state.region().partition());
        if existing.policy.as_ref().is_none_or(|stored| normalize(stored.text()) != normalize(&wanted.policy)) {
            update.differences.differs("key policy");
            // The lockout safety check concerns the principal that deploys the stack, which is unknown.
            update.push(command::PutKeyPolicy { key, policy: wanted.policy, bypass_lockout_check: true });
        }
        update
    }

    /// Compares the key state and the rotation, which can be changed only while the key is enabled.
    fn compare_state(&mut self, state: &State, existing: &Key, wanted: &WantedKey<'_>) {
        let key = existing.reference();
        let is_doomed = matches!(existing.state, KeyState::PendingDeletion | KeyState::PendingReplicaDeletion);
        if is_doomed {
            self.differences.changes.push("the key is pending deletion, although the template has it".to_owned());
            self.push(command::CancelKeyDeletion { key });
        }
        if existing.state == KeyState::PendingImport || existing.current_material().is_none() {
            return;
        }
        let mut is_enabled = !is_doomed && existing.state != KeyState::Disabled;
        if is_enabled != wanted.is_enabled && !is_doomed {
            self.differences.differs(&format!("key state ({})", existing.state));
        }
        let current = state.rotation(key).and_then(|rotation| rotation.automatic);
        let period = wanted.seed.rotation.map(|rotation| rotation.period);
        let sets_rotation = existing.multi_region != Some(MultiRegionRole::Replica) && !wanted.seed.is_assumed;
        let rotation_differs = sets_rotation && current.map(|rotation| rotation.period) != period;
        if !is_enabled && (wanted.is_enabled || rotation_differs) {
            self.push(command::EnableKey { key });
            is_enabled = true;
        }
        if rotation_differs {
            self.differences.differs("automatic rotation");
            match period {
                Some(_) => self.push(command::EnableKeyRotation { key, period }),
                None => self.push(command::DisableKeyRotation { key }),
            }
        }
        if is_enabled && !wanted.is_enabled {
            self.push(command::DisableKey { key });
        }
    }

    pub(super) fn of_alias(state: &State, alias: &AliasName, target: KeyRef) -> Self {
        let (mut update, alias) = (Self::default(), alias.clone());
        match state.alias(target.account, &alias) {
            Some(existing) if existing.target == target => {}
            Some(existing) => {
                let change = format!("the alias points to key {} instead of {}", existing.target.id, target.id);
                update.differences.changes.push(change);
                update.push(command::UpdateAlias { alias, target });
            }
            None => {
                update.differences.changes.push("the alias is only in the template".to_owned());
                update.push(command::CreateAlias { alias, target });
            }
        }
        update
    }

    fn push(&mut self, command: impl Into<Command>) {
        self.commands.push(command.into());
    }
}
