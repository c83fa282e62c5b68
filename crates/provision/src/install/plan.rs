//! Compares a cluster with its seed files, and decides what a start changes. It makes no change itself.
//!
//! The identities come first. Each change to one is tried on a copy of the home Region's state, so that an error names
//! its resource before anything is written, and so that the keys are compared with the identities that they will meet.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_state::command::{IdentityChange, SeedIdentities, SeedKeySettings};
use keyrum_state::{Identity, Stacks, State, apply_command};
use keyrum_types::{KeyState, MultiRegionRole, Origin, Region, UnixMillis, alias_arn, key_arn};

use super::difference::{Differences, Notice, label};
use super::identity_update::{self, ChangedIds};
use super::key_update::{Comparison, KeyUpdate};
use super::leftovers::{self, Removals};
use super::ownership::IdentityEntries;
use super::provenance::{PartKind, Provenance};
use super::regions::Regions;
use super::suspension::Suspension;
use crate::description::{Description, KeySource, WantedKey};
use crate::error::SeedFileError;

/// The size from which a log entry takes no further identities.
const IDENTITIES_BYTES: usize = 256 << 10;

/// The changes of one pass of an installation.
pub(super) struct Plan<'d> {
    /// The changes to identities, by log entry, including the deletion of leftovers.
    pub(super) identity_entries: Vec<Vec<IdentityChange>>,
    pub(super) identities_created: usize,
    pub(super) keys: Vec<KeyStep<'d>>,
    pub(super) suspension: Suspension<'d>,
    pub(super) removals: Removals,
    pub(super) is_update: bool,
    /// Whether the start leaves differences that an update would resolve.
    pub(super) leaves_differences: bool,
}

/// The changes to a key in one Region.
pub(super) struct KeyStep<'d> {
    pub(super) wanted_key: &'d WantedKey,
    pub(super) is_unfinished: bool,
    /// Whether the key is enabled now, and an update may change it.
    pub(super) can_be_suspended: bool,
    /// Whether the key gives up an alias.
    pub(super) loses_alias: bool,
    /// The Region from which a new replica of an imported key gets its material.
    pub(super) imports_from: Option<&'d Region>,
    pub(super) cancels_deletion: bool,
    pub(super) settings: SeedKeySettings,
}

/// The inputs of a plan.
struct Planner<'d, 'a> {
    description: &'d Description,
    regions: &'a Regions<'a>,
    update: bool,
    notice: &'a mut Notice,
    /// The home Region's state after the changes so far.
    identities: State,
    now: UnixMillis,
}

impl<'d> Plan<'d> {
    /// Adds the differences to `notice`, and returns the changes. An `update` takes the leftovers that it removes out of
    /// `record`.
    pub(super) fn new(
        description: &'d Description,
        regions: &Regions<'_>,
        record: &mut Stacks,
        update: bool,
        notice: &mut Notice,
    ) -> Result<Self, SeedFileError> {
        let identities = regions.home_state().clone();
        let now = identities.region_time(regions.home.system_time());
        let mut planner = Planner { description, regions, update, notice, identities, now };

        let (mut identities, identities_created) = planner.plan_identities(record)?;
        let mut removals = leftovers::plan(
            regions,
            &description.catalog,
            record,
            planner.notice,
            update.then_some(&mut planner.identities),
        );
        identities.append(&mut removals.identities);
        let identity_entries = into_entries(identities);

        let mut keys = planner.plan_keys(record, &removals)?;
        let suspension =
            if update { Suspension::take_from(&mut keys, identity_entries.len()) } else { Suspension::default() };
        keys.retain(KeyStep::has_changes);

        let leaves_differences = !update && !planner.notice.changes.is_empty();
        Ok(Self {
            identity_entries,
            identities_created,
            keys,
            suspension,
            removals,
            is_update: update,
            leaves_differences,
        })
    }
}

impl<'d> Planner<'d, '_> {
    /// Returns the changes to the files' identities, and how many of them are creations.
    fn plan_identities(&mut self, record: &Stacks) -> Result<(Vec<IdentityChange>, usize), SeedFileError> {
        let description = self.description;
        let ids = ChangedIds::find(&self.identities, &description.identities);
        let entries = IdentityEntries::of(record);
        let mut changes = Vec::new();
        let mut created = 0;

        for (at, identity) in &description.identities {
            let entry = entries.get(identity);
            let wanted = identity_update::prepare(&self.identities, identity, &ids, self.now);
            let existing = self.identities.identity(&identity.name()).cloned();
            let (change, differences) = match &existing {
                None => self.create_identity(wanted),
                Some(_) if entry.is_some_and(|entry| description.catalog.undetermined.contains(&entry.arn)) => continue,
                Some(existing) => {
                    let stack_parts = entry.map_or_default(Provenance::of).parts;
                    self.update_identity(&existing.identity, wanted, &stack_parts)
                }
            };
            // The notice names an identity by its entry in the record, if it has one.
            self.notice.add(&entry.map_or_else(|| identity.name().to_string(), label), differences);

            if let Some(change) = change {
                let command = SeedIdentities { changes: vec![change.clone()] }.into();
                apply_command(&mut self.identities, None, self.now, &command)
                    .map_err(|refusal| SeedFileError::failed(at, refusal))?;
                created += usize::from(existing.is_none());
                changes.push(change);
            }
        }
        Ok((changes, created))
    }

    /// Plans a missing identity. Only an update creates one that was deleted, or whose managed policy is missing. By
    /// then, the update has planned the files' managed policies, which come first.
    fn create_identity(&self, wanted: Identity) -> (Option<IdentityChange>, Differences) {
        let noun = self.description.catalog.noun();
        let mut differences = Differences::new(noun);
        if self.identities.deletion_revision(&wanted.name()).is_some() {
            differences.changes.push(format!("it was deleted earlier, although the {noun} has it"));
        }
        for arn in wanted.iam_settings().into_iter().flat_map(|iam| iam.policy_arns()) {
            if self.identities.managed_policy_document(arn).is_none() {
                differences.changes.push(format!("it cannot be created before {arn}"));
            }
        }

        // Each change noted above is an obstacle that only an update may pass.
        let is_created = self.update || differences.changes.is_empty();
        (is_created.then_some(IdentityChange { delete: None, put: Some(wanted) }), differences)
    }

    /// Compares an identity with its file. An update also changes it, if a stack has created it. `stack_parts` names the
    /// tags and policies that stacks have set. An update removes no others.
    fn update_identity(
        &self,
        existing: &Identity,
        wanted: Identity,
        stack_parts: &BTreeSet<String>,
    ) -> (Option<IdentityChange>, Differences) {
        let noun = self.description.catalog.noun();
        let (mut updated, mut differences) =
            identity_update::update(&self.identities, existing, &wanted, stack_parts, noun);
        let is_of_stack = self.regions.is_of_stack(existing);
        let is_replaced = is_of_stack && identity_update::is_replaced(existing, &wanted);
        if is_replaced {
            differences.differs("unique ID");
            updated = wanted;
        }

        let differs = !differences.changes.is_empty();
        if differs && !is_of_stack {
            // Leave this identity alone: turn its `changes`, which an update applies, into `remarks`, which are only
            // printed.
            differences.remarks.append(&mut differences.changes);
            differences
                .remarks
                .push(format!("no {noun} created it; delete it, so that an update can create the {noun}'s"));
        }
        if !(differs && is_of_stack && self.update) {
            return (None, differences);
        }

        // If the name now differs in upper and lower case, delete the identity under its old name.
        let delete = Some(existing.name()).filter(|name| is_replaced || *name != updated.name());
        (Some(IdentityChange { delete, put: Some(updated) }), differences)
    }

    /// Returns the changes to the files' keys and aliases. `creation` has created the keys, unless that was impossible.
    fn plan_keys(&mut self, record: &Stacks, removals: &Removals) -> Result<Vec<KeyStep<'d>>, SeedFileError> {
        let description = self.description;
        let regions = self.regions;
        let ids = ChangedIds::find(&self.identities, &description.identities);
        let seen_from = |region| (region, self.identities.seen_from(Region::clone(region)));
        let identities = BTreeMap::from_iter(regions.states.keys().map(seen_from));
        let seeds = BTreeMap::from_iter(
            description.keys.iter().flat_map(|key| key.seed.regions().map(move |it| ((it, key.seed.key), &key.seed))),
        );

        // A second pass finds the same differences again.
        self.notice.of_key_lists.clear();
        let mut steps = Vec::new();
        for wanted_key in &description.wanted_keys {
            let WantedKey { region, key, .. } = wanted_key;
            let state = &regions.states[region];
            let Some(existing) = state.key(*key) else {
                self.note_missing_key(wanted_key)?;
                continue;
            };
            let seed = seeds[&(region, *key)];
            let comparison =
                Comparison { existing, wanted_key, seed, state, identities: &identities[region], ids: &ids };

            let is_unfinished = comparison.is_unfinished();
            let may_change = self.update && matches!(wanted_key.source, KeySource::Template | KeySource::Deployed);
            let KeyUpdate { cancels_deletion, mut settings, .. } = self.compare_key(&comparison, record, may_change);
            self.compare_aliases(&comparison, record, may_change, &mut settings);

            let loses_alias = comparison.other_aliases().any(|alias| {
                let arn = alias_arn(region, key.account, alias);
                record.get(&arn).is_some() || removals.aliases.contains_key(&arn)
            });
            let is_imported_replica = wanted_key.source == KeySource::Deployed
                && existing.origin == Origin::External
                && existing.multi_region == Some(MultiRegionRole::Replica);
            // No later update would enable a key that the files describe only in part.
            let is_undetermined = || description.catalog.undetermined.contains(&key_arn(region, key.account, key.id));
            let step = KeyStep {
                wanted_key,
                is_unfinished,
                can_be_suspended: may_change
                    && !is_unfinished
                    && existing.state == KeyState::Enabled
                    && !is_undetermined(),
                loses_alias,
                imports_from: (is_unfinished && is_imported_replica).then_some(&seed.region),
                cancels_deletion,
                settings,
            };
            // Even an unchanged key may have to be suspended.
            if may_change || step.has_changes() {
                steps.push(step);
            }
        }
        Ok(steps)
    }

    /// Handles a key that is not in its Region. `record` reports one that a stack could not create.
    fn note_missing_key(&mut self, wanted_key: &WantedKey) -> Result<(), SeedFileError> {
        let WantedKey { at, region, key, .. } = wanted_key;
        // If a multi-Region key's `roster`, its list of Regions, includes this one, the replica is still on its way.
        let mut families = self.regions.states.values().filter_map(|state| state.family(*key));
        let is_on_its_way = families.any(|family| family.roster.contains_key(region));

        match wanted_key.source {
            KeySource::Template | KeySource::Deployed if is_on_its_way => {
                return Err(SeedFileError::failed(
                    at,
                    format!("the replica {} has not arrived in {region} yet", key.id),
                ));
            }
            KeySource::KeyList if !is_on_its_way => self.notice.of_key_lists.push(format!(
                "{at}: key {} was not created in {region}, because only an enabled primary key with material can be \
                 replicated",
                key.id
            )),
            _ => {}
        }
        Ok(())
    }

    /// Reports the differences of a key, and returns the changes that this start makes to it.
    fn compare_key(&mut self, comparison: &Comparison<'_>, record: &Stacks, may_change: bool) -> KeyUpdate {
        let WantedKey { at, region, key, source, .. } = comparison.wanted_key;
        let catalog = &self.description.catalog;
        let arn = key_arn(region, key.account, key.id);
        let entry = record.get(&arn);
        let stack_parts = entry.map_or_default(Provenance::of).parts;

        match source {
            // An unfinished key gets its settings even without an update, and they do not count as differences.
            _ if comparison.is_unfinished() => return comparison.update(&stack_parts, catalog.noun()),
            KeySource::KeyList => {
                // Nothing records which tags an earlier version of the file had, so all count as its own.
                let tags = comparison.existing.tags.keys().map(|name| PartKind::Tag.part(name)).collect();
                let differences = comparison.update(&tags, "file").differences.changes.into_iter();
                let aliases = comparison.other_aliases().map(|alias| format!("{alias} is not in the file"));
                let lines = comparison.material_remark().into_iter().chain(differences).chain(aliases);
                self.notice.of_key_lists.extend(lines.map(|line| format!("{at}: key {} in {region}: {line}", key.id)));
            }
            KeySource::Template | KeySource::Deployed if !catalog.undetermined.contains(&arn) => {
                let mut update = comparison.update(&stack_parts, catalog.noun());
                let differences = std::mem::replace(&mut update.differences, Differences::new(catalog.noun()));
                self.notice.add(&entry.map_or(arn, label), differences);
                if may_change {
                    return update;
                }
            }
            _ => {}
        }
        comparison.unchanged(catalog.noun())
    }

    /// Reports the differences of a key's aliases, and adds those that this start creates or moves to `settings`.
    fn compare_aliases(
        &mut self,
        comparison: &Comparison<'_>,
        record: &Stacks,
        may_change: bool,
        settings: &mut SeedKeySettings,
    ) {
        let WantedKey { at, region, key, source, .. } = comparison.wanted_key;
        let noun = self.description.catalog.noun();
        for (alias, target) in comparison.differing_aliases() {
            // Every start creates a missing alias.
            if target.is_none() && (comparison.is_unfinished() || !comparison.is_out_of_use()) {
                settings.aliases.push(alias.clone());
                continue;
            }

            let instead = target.map(|target| format!("points to key {} instead of {}", target.id, key.id));
            let text = instead.unwrap_or_else(|| "is missing, because its key is not enabled".to_owned());
            if matches!(source, KeySource::KeyList | KeySource::Assumed) {
                self.notice.of_key_lists.push(format!("{at}: {alias} in {region} {text}, and was left unchanged"));
                continue;
            }

            // The alias of an AWS managed key never moves.
            let mut differences = Differences::new(noun);
            if alias.is_aws_reserved() {
                differences.remarks.push(format!("the alias {text}"));
            } else {
                differences.changes.push(format!("the alias {text}"));
                settings.aliases.extend(may_change.then(|| alias.clone()));
            }
            let arn = alias_arn(region, key.account, alias);
            self.notice.add(&record.get(&arn).map_or(arn, label), differences);
        }
    }
}

/// Divides the changes to identities among log entries.
fn into_entries(changes: Vec<IdentityChange>) -> Vec<Vec<IdentityChange>> {
    let mut entries: Vec<Vec<IdentityChange>> = Vec::new();
    let mut bytes = IDENTITIES_BYTES;
    for change in changes {
        if bytes >= IDENTITIES_BYTES {
            entries.push(Vec::new());
            bytes = 0;
        }
        bytes += change.put.as_ref().map_or(0, policy_bytes) + size_of::<IdentityChange>();
        entries.last_mut().expect("an entry was added above").push(change);
    }
    entries
}

/// Returns the size of an identity's policies, which are most of its size.
fn policy_bytes(identity: &Identity) -> usize {
    match identity {
        Identity::Role(role) => role.policies.values().chain([&role.trust]).map(|policy| policy.text().len()).sum(),
        Identity::User(user) => user.policies.values().map(|policy| policy.text().len()).sum(),
        Identity::Policy(policy) => policy.versions.values().map(|version| version.document.text().len()).sum(),
        _ => 0,
    }
}

impl KeyStep<'_> {
    fn has_changes(&self) -> bool {
        self.cancels_deletion
            || self.settings != SeedKeySettings::unchanged(self.settings.key, self.settings.is_deployed)
    }

    /// Returns whether the step changes something that a policy can test, or that grants access.
    pub(super) fn changes_access(&self) -> bool {
        let SeedKeySettings { policy, tags, is_enabled, aliases, revoked_grants, grants, .. } = &self.settings;
        self.loses_alias
            || policy.is_some()
            || tags.is_some()
            || is_enabled.is_some()
            || !aliases.is_empty()
            || !revoked_grants.is_empty()
            || !grants.is_empty()
    }
}
