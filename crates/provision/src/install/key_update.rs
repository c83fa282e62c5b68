//! Compares a stored key and its aliases with their description, and returns the settings that make them match.
//!
//! For example, if a template adds the tag `team` to a key, the [`KeyUpdate`] has the difference "the tag team is only
//! in the template", and settings with that tag. `plan` reports the differences, and applies the settings.
//! They take effect in one log entry, and never delete a key or its material.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::{default_policy, normalize_policy};
use keyrum_service::baseline::{Edits, UpdateScope};
use keyrum_service::{CUSTOM_MATERIAL_TAG, KeySeed};
use keyrum_state::command::{SeedKeySettings, SeededGrant};
use keyrum_state::{Key, KeyRef, State};
use keyrum_types::{AliasName, KeyState, MultiRegionRole, Origin, hex};

use super::difference::Differences;
use super::edits::{DELETION, DESCRIPTION, KEY_POLICY, KEY_STATE, REMOVAL, ROTATION, SUSPENSION};
use super::identity_update::ChangedIds;
use super::provenance::SettingKind;
use super::rebinding::Rebinding;
use super::unknown_settings::SettingsOfResource;
use crate::description::{KeySource, LOCKED_POLICY_ID, WantedKey, WantedState};
use crate::skip::Setting;

/// A key or replica key, with what its file says about it.
pub(super) struct Comparison<'a> {
    pub(super) existing: &'a Key,
    pub(super) wanted_key: &'a WantedKey,
    pub(super) seed: &'a KeySeed,
    /// The state of the key's Region.
    pub(super) state: &'a State,
    /// The identities as they will be when the settings are applied, seen from the key's Region.
    pub(super) identities: &'a State,
    pub(super) ids: &'a ChangedIds,
    pub(super) rebinding: Rebinding<'a>,
    pub(super) edits: Edits,
    /// The settings that the file does not show. They stay as they are, except that a new key gets placeholders.
    pub(super) unknown: SettingsOfResource<'a>,
}

/// The differences of a key, and the changes that resolve them.
pub(super) struct KeyUpdate {
    pub(super) differences: Differences,
    /// Whether CancelKeyDeletion must precede the settings.
    pub(super) cancels_deletion: bool,
    /// The settings that this start changes, without the aliases.
    pub(super) settings: SeedKeySettings,
}

impl Comparison<'_> {
    /// Returns whether the key has been created, but has not received its settings yet. Version 1.5 left such a key of
    /// a template without a policy.
    pub(super) fn is_unfinished(&self) -> bool {
        match (self.wanted_key.source, &self.existing.policy) {
            (KeySource::KeyList | KeySource::Assumed, _) => false,
            (source, None) => source == KeySource::Template,
            (_, Some(policy)) => policy.text().contains(LOCKED_POLICY_ID),
        }
    }

    /// Returns an update that changes nothing.
    pub(super) fn unchanged(&self, noun: &'static str) -> KeyUpdate {
        let settings = SeedKeySettings::unchanged(self.wanted_key.key, self.wanted_key.source == KeySource::Deployed);
        // An unfinished key gets all of its settings at any start.
        let edits = if self.is_unfinished() { Edits::unknown(UpdateScope::Everything) } else { self.edits.clone() };
        KeyUpdate { differences: Differences::new(noun, edits), cancels_deletion: false, settings }
    }

    /// Compares everything but the aliases. `stack_settings` names the tags and grants that a stack has set, now or
    /// earlier, as in `tag team`. An update removes no others.
    pub(super) fn update(&self, stack_settings: &BTreeSet<String>, noun: &'static str) -> KeyUpdate {
        let mut update = self.unchanged(noun);
        let wanted = self.seed.settings_in(&self.wanted_key.region);

        if *self.existing.description != *wanted.description && update.differences.differs(DESCRIPTION) {
            update.settings.description = Some(wanted.description.clone());
        }

        let current = &self.existing.tags;
        let mut tags = wanted.tags.iter().cloned().collect();
        self.unknown.fill_in(SettingKind::Tag, &mut tags, current);
        let tags = update.differences.merge(SettingKind::Tag, current, &tags, stack_settings);
        update.settings.tags = Some(tags).filter(|tags| tags != current);

        self.compare_policy(&mut update);
        self.compare_rotation(&mut update);
        self.compare_state(&mut update);
        self.compare_grants(&mut update, stack_settings);
        update
    }

    fn compare_policy(&self, update: &mut KeyUpdate) {
        let WantedKey { region, key, policy, .. } = self.wanted_key;
        let stored = self.existing.policy.as_ref().map(|stored| stored.text());
        if !self.is_unfinished() && (stored == policy.as_deref() || self.unknown.has(&Setting::KeyPolicy)) {
            return;
        }

        // Compare both policies as PutKeyPolicy would store them: normalized, and with unique IDs in place of the ARNs
        // of users and roles.
        let default = default_policy(region, key.account);
        let wanted = self.ids.apply(policy.as_deref().unwrap_or(&default));
        let normalize = |text: &str| normalize_policy(&self.identities.bind_policy(text), region.partition());
        let (stored, normalized) = (stored.unwrap_or(&default), normalize(&wanted));
        if !self.is_unfinished() && normalize(stored) == normalized {
            return;
        }

        update.settings.policy =
            self.rebinding.follow(KEY_POLICY, &normalize(stored), &normalized, &mut update.differences);
        if update.differences.differs(KEY_POLICY) {
            update.settings.policy = Some(wanted);
        }
    }

    /// Compares the rotation period, except on a replica, which follows its primary key.
    fn compare_rotation(&self, update: &mut KeyUpdate) {
        let current = self.state.rotation(self.wanted_key.key).and_then(|rotation| rotation.automatic);
        let period = self.seed.rotation.map(|rotation| rotation.period);
        let is_replica = self.existing.multi_region == Some(MultiRegionRole::Replica);
        let differs = !is_replica && !self.seed.is_assumed && current.map(|rotation| rotation.period) != period;
        if differs && update.differences.differs(ROTATION) {
            update.settings.rotation = Some(period);
        }
    }

    fn compare_state(&self, update: &mut KeyUpdate) {
        if self.unknown.has(&Setting::KeyState) && !self.is_unfinished() {
            return;
        }

        let noun = update.differences.noun;
        let wanted = self.wanted_key.state;
        // An update deletes nothing, so it only disables a key that AWS is about to delete, or that has lost its material.
        let should_be_enabled = wanted == WantedState::Enabled;

        // Putting a key back undoes only what its removal has done.
        let is_put_back = self.edits.has(REMOVAL) && self.existing.state == KeyState::Disabled;
        if is_put_back {
            update.differences.edits.add(KEY_STATE);
        }
        let stays_disabled = !should_be_enabled && update.differences.edits.applies(KEY_STATE);
        if self.existing.state == KeyState::Disabled && self.edits.has(SUSPENSION) && !stays_disabled {
            update.differences.note(SUSPENSION, "an interrupted update has disabled the key".to_owned());
            update.settings.is_enabled = Some(true);
            return;
        }
        // A list of keys cannot express a state.
        if self.wanted_key.source == KeySource::KeyList && !is_put_back {
            return;
        }

        match self.existing.state {
            KeyState::PendingDeletion | KeyState::PendingReplicaDeletion if wanted == WantedState::PendingDeletion => {}
            KeyState::PendingDeletion | KeyState::PendingReplicaDeletion => {
                // Enabling or disabling a key in its file cancels no deletion that the API has scheduled.
                let text = format!("the key is pending deletion, although the {noun} has it");
                if update.differences.note(DELETION, text.clone()) {
                    // The key state is a second step, which the next start must finish if this one is interrupted.
                    update.differences.resolved.push((KEY_STATE.to_owned(), text));
                    update.cancels_deletion = true;
                    update.settings.is_enabled = Some(should_be_enabled);
                }
            }
            // An unfinished replica is about to get its material.
            KeyState::PendingImport if self.is_unfinished() => update.settings.is_enabled = Some(should_be_enabled),
            KeyState::PendingImport if self.wanted_key.source == KeySource::Deployed && should_be_enabled => {
                update
                    .differences
                    .remarks
                    .push("the key lacks the material that it has in AWS; import some".to_owned());
            }
            KeyState::PendingImport => {}
            state if (state != KeyState::Disabled) != should_be_enabled => {
                let text = format!("the key state ({state}) differs from the {noun}");
                update.settings.is_enabled = update.differences.note(KEY_STATE, text).then_some(should_be_enabled);
            }
            _ => {}
        }
    }

    /// Compares the grants that a stack has set. Applications create others all the time, so those are no difference.
    fn compare_grants(&self, update: &mut KeyUpdate, stack_settings: &BTreeSet<String>) {
        if self.wanted_key.source != KeySource::Deployed {
            return;
        }

        let bound = |grant: &SeededGrant| {
            (hex(&grant.id.0), SeededGrant { terms: self.identities.bind_grant(&grant.terms), ..grant.clone() })
        };
        let mut wanted = BTreeMap::from_iter(self.wanted_key.grants.iter().map(bound));
        let stored = self.state.grants_on(self.wanted_key.key, None);
        let current = BTreeMap::from_iter(
            stored
                .map(|grant| bound(&SeededGrant { id: grant.id, issuer: grant.issuer, terms: grant.terms.clone() }))
                .filter(|(id, _)| {
                    wanted.contains_key(id)
                        || update.differences.is_from_file(&SettingKind::Grant.named(id), stack_settings)
                }),
        );
        for (id, grant) in &wanted {
            if current.contains_key(id) && self.rebinding.is_for_successor(&grant.terms) {
                update.differences.edits.add(&SettingKind::Grant.named(id));
            }
        }

        self.unknown.fill_in(SettingKind::Grant, &mut wanted, &current);
        let merged = update.differences.merge(SettingKind::Grant, &current, &wanted, stack_settings);
        let revoked = current.iter().filter(|(id, grant)| merged.get(*id) != Some(*grant));
        update.settings.revoked_grants = revoked.map(|(_, grant)| grant.id).collect();
        let created = merged.iter().filter(|(id, grant)| current.get(*id) != Some(*grant));
        update.settings.grants = created.map(|(_, grant)| grant.clone()).collect();
    }

    /// Returns each of the file's aliases that does not point to the key, with the key that it points to instead.
    pub(super) fn differing_aliases(&self) -> impl Iterator<Item = (&AliasName, Option<KeyRef>)> {
        let key = self.wanted_key.key;
        let aliases = self.seed.aliases_in(&self.wanted_key.region).iter();
        aliases
            .map(move |alias| (alias, self.state.alias(key.account, alias).map(|existing| existing.target)))
            .filter(move |(_, target)| *target != Some(key))
    }

    /// Returns the aliases that point to the key, although its file does not have them.
    pub(super) fn other_aliases(&self) -> impl Iterator<Item = &AliasName> {
        let wanted = self.seed.aliases_in(&self.wanted_key.region);
        let existing = self.state.aliases_of(self.wanted_key.key, None).map(|(alias, _)| alias);
        existing.filter(move |alias| !wanted.contains(alias))
    }

    /// Returns whether callers have disabled the key or scheduled its deletion. A start adds nothing to such a key.
    pub(super) fn is_out_of_use(&self) -> bool {
        matches!(self.existing.state, KeyState::Disabled | KeyState::PendingDeletion | KeyState::PendingReplicaDeletion)
    }

    /// Returns why the key lacks the material that its file gives it, if it does.
    pub(super) fn material_remark(&self) -> Option<String> {
        if self.wanted_key.region != self.seed.region || self.seed.materials.is_empty() {
            return None;
        }
        if self.existing.tags.contains_key(CUSTOM_MATERIAL_TAG) {
            return Some(format!(
                "it keeps its own material, because an earlier version stored {CUSTOM_MATERIAL_TAG} as a readable tag"
            ));
        }
        let is_deleted = self.existing.origin == Origin::External && self.existing.state == KeyState::PendingImport;
        is_deleted
            .then(|| "its imported material was deleted or has expired; import it again to use the key".to_owned())
    }
}
