//! Compares a cluster with its seed files, and decides what a start changes. It makes no change itself.
//!
//! The identities come first. Each change to one is tried on a copy of the home Region's state, so that an error names
//! its resource before anything is written, and so that the keys are compared with the identities that they will meet.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_service::baseline::{Baseline, DEFINITION, UpdateScope};
use keyrum_service::declared_resource;
use keyrum_state::command::{IdentityChange, SeedIdentities, SeedKeySettings};
use keyrum_state::{Identity, Stacks, State, apply_command};
use keyrum_types::{AliasName, KeyState, MultiRegionRole, Origin, Region, UnixMillis, alias_arn, key_arn};

use super::canonical_name::CanonicalName;
use super::difference::{Differences, Notice, label};
use super::edits::{SUSPENSION, TARGET, UNIQUE_ID};
use super::identity_update::{self, ChangedIds};
use super::key_update::{Comparison, KeyUpdate};
use super::leftovers::{self, Removals};
use super::ownership::IdentityEntries;
use super::provenance::Provenance;
use super::rebinding::{Rebinding, Replacements};
use super::regions::Regions;
use super::suspension::Suspension;
use super::unknown_settings::UnknownSettings;
use crate::description::{Description, KeySource, WantedKey};
use crate::error::SeedFileError;
use crate::skip::Setting;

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
    /// The properties that the plan changes, each after its resource in the baseline.
    pub(super) changed: Vec<(String, String)>,
    /// Whether the start changes anything that exists.
    pub(super) is_update: bool,
    /// Whether the start leaves differences that `--update-stacks` would resolve.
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
    baseline: &'a mut Baseline,
    replacements: &'a mut Replacements,
    notice: &'a mut Notice,
    changed: Vec<(String, String)>,
    /// The home Region's state after the changes so far.
    identities: State,
    now: UnixMillis,
}

impl<'d> Plan<'d> {
    /// Adds the differences to `notice`, and returns the changes. Takes the leftovers that it removes out of
    /// `inventory`.
    pub(super) fn new(
        description: &'d Description,
        regions: &Regions<'_>,
        inventory: &mut Stacks,
        baseline: &mut Baseline,
        replacements: &mut Replacements,
        notice: &mut Notice,
    ) -> Result<Self, SeedFileError> {
        // A second pass finds again what is still left.
        notice.left.clear();
        baseline.reconsider_doubts();
        let identities = regions.home_state().clone();
        let now = identities.region_time(regions.home.system_time());
        let mut planner =
            Planner { description, regions, baseline, replacements, notice, changed: Vec::new(), identities, now };

        let (mut identities, identities_created) = planner.plan_identities(inventory)?;
        let catalog = &description.catalog;
        let mut removals =
            leftovers::plan(regions, catalog, inventory, planner.baseline, planner.notice, &mut planner.identities);
        identities.append(&mut removals.identities);
        let identity_entries = into_entries(identities);

        let mut keys = planner.plan_keys(inventory, &removals)?;
        let is_update = !planner.notice.resolved.is_empty();
        let suspension = Suspension::take_from(&mut keys, identity_entries.len());
        keys.retain(KeyStep::has_changes);

        let mut changed = planner.changed;
        let arn_of = |wanted: &&WantedKey| key_arn(&wanted.region, wanted.key.account, wanted.key.id);
        let suspended = BTreeSet::from_iter(suspension.suspended.iter().map(arn_of));
        let resumed = suspension.resumed.iter().map(arn_of).filter(|arn| suspended.contains(arn));
        changed.extend(resumed.map(|arn| (arn, SUSPENSION.to_owned())));

        let leaves_differences = !planner.notice.left.is_empty();
        Ok(Self {
            identity_entries,
            identities_created,
            keys,
            suspension,
            removals,
            changed,
            is_update,
            leaves_differences,
        })
    }
}

impl<'d> Planner<'d, '_> {
    /// Starts the differences of a resource.
    fn differences_of(&self, resource: &str) -> Differences {
        Differences::new(self.description.catalog.noun(), self.baseline.edits(resource))
    }

    /// Adds the differences of a resource to the notice, and remembers the properties that this start changes.
    fn report(&mut self, resource: &str, label: &str, differences: Differences) {
        let properties = differences.resolved.iter().map(|(property, _)| property.clone());
        self.changed.extend(properties.map(|property| (resource.to_owned(), property)));
        if !differences.left.is_empty() && !self.baseline.explains_differences(resource) {
            self.baseline.doubt(resource);
        }
        self.notice.add(label, differences);
    }

    /// Returns the changes to the files' identities, and how many of them are creations.
    fn plan_identities(&mut self, inventory: &Stacks) -> Result<(Vec<IdentityChange>, usize), SeedFileError> {
        let description = self.description;
        let ids = ChangedIds::find(&self.identities, &description.identities);
        let entries = IdentityEntries::of(inventory);
        let unknown = UnknownSettings::of(&description.catalog);
        let mut changes = Vec::new();
        let mut created = 0;

        for (at, identity) in &description.identities {
            let entry = entries.get(identity);
            let mut wanted = identity_update::prepare(&self.identities, identity, &ids, self.now);
            let existing = self.identities.identity(&identity.name()).cloned();
            let resource = CanonicalName::of_identity(identity);
            let mut differences = self.differences_of(resource.as_str());
            let change = match &existing {
                None => self.create_identity(wanted, &mut differences),
                Some(existing) => {
                    unknown.fill_in(&mut wanted, &existing.identity);
                    let stack_settings = entry.map_or_default(Provenance::of).settings;
                    self.update_identity(&existing.identity, wanted, &stack_settings, &mut differences)
                }
            };
            // The notice names an identity by its entry in the inventory, if it has one.
            self.report(resource.as_str(), &entry.map_or_else(|| identity.name().to_string(), label), differences);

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

    /// Plans a missing identity. One that was deleted is created again only if its definition is applied. The files'
    /// managed policies come first, so they have been planned by now.
    fn create_identity(&self, wanted: Identity, differences: &mut Differences) -> Option<IdentityChange> {
        let noun = differences.noun;
        let name = wanted.name();
        let is_from_identity_file =
            !differences.edits.are_known() && self.baseline.was_removed(&declared_resource(&name));
        if is_from_identity_file || differences.edits.has(UNIQUE_ID) {
            differences.edits.add(DEFINITION);
        }

        let mut is_created = true;
        let policy_arns = wanted.iam_settings().into_iter().flat_map(|iam| iam.policy_arns());
        for arn in policy_arns.filter(|arn| self.identities.managed_policy_document(arn).is_none()) {
            differences.left.push(format!("it cannot be created before {arn}"));
            is_created = self.baseline.scope() == UpdateScope::Everything;
        }
        if is_created && self.identities.deletion_revision(&name).is_some() {
            is_created = differences.note(DEFINITION, format!("it was deleted earlier, although the {noun} has it"));
        }
        is_created.then_some(IdentityChange { delete: None, put: Some(wanted) })
    }

    /// Compares an identity with its file, and plans its update if a stack has created it. `stack_settings` names the
    /// tags and policies that stacks have set. An update removes no others.
    fn update_identity(
        &mut self,
        existing: &Identity,
        wanted: Identity,
        stack_settings: &BTreeSet<String>,
        differences: &mut Differences,
    ) -> Option<IdentityChange> {
        let noun = differences.noun;
        let rebinding = Rebinding { identities: &self.identities, replacements: self.replacements };
        let mut updated = identity_update::update(rebinding, existing, &wanted, stack_settings, differences);
        if !self.regions.is_of_stack(existing) {
            if !differences.resolved.is_empty() || !differences.left.is_empty() {
                let resource = CanonicalName::of_identity(existing);
                if !differences.resolved.is_empty() || !self.baseline.explains_differences(resource.as_str()) {
                    self.baseline.doubt(resource.as_str());
                }
                differences.leave_all();
                let remark = format!("no {noun} created it; delete it, so that an update can create the {noun}'s");
                differences.remarks.push(remark);
            }
            return None;
        }

        let is_replaced = identity_update::is_replaced(existing, &wanted) && differences.differs(UNIQUE_ID);
        if is_replaced {
            self.replacements.extend(wanted.unique_id().map(str::to_owned));
            updated = wanted;
        }
        if differences.resolved.is_empty() {
            return None;
        }

        // If the name now differs in upper and lower case, delete the identity under its old name.
        let delete = Some(existing.name()).filter(|name| is_replaced || *name != updated.name());
        Some(IdentityChange { delete, put: Some(updated) })
    }

    /// Returns the changes to the files' keys and aliases. `creation` has created the keys, unless that was impossible.
    fn plan_keys(&mut self, inventory: &Stacks, removals: &Removals) -> Result<Vec<KeyStep<'d>>, SeedFileError> {
        let description = self.description;
        let regions = self.regions;
        let ids = ChangedIds::find(&self.identities, &description.identities);
        let seen_from = |region| (region, self.identities.seen_from(Region::clone(region)));
        let identities = BTreeMap::from_iter(regions.states.keys().map(seen_from));
        let seeds = description.seeds_by_place();
        let replacements = self.replacements.clone();

        let unknown_settings = UnknownSettings::of(&description.catalog);

        let mut steps = Vec::new();
        for wanted_key in &description.wanted_keys {
            let WantedKey { region, key, .. } = wanted_key;
            let state = &regions.states[region];
            let Some(existing) = state.key(*key) else {
                self.note_missing_key(wanted_key)?;
                continue;
            };
            let seed = seeds[&(region, *key)];
            let arn = key_arn(region, key.account, key.id);
            let comparison = Comparison {
                existing,
                wanted_key,
                seed,
                state,
                identities: &identities[region],
                ids: &ids,
                rebinding: Rebinding { identities: &identities[region], replacements: &replacements },
                unknown: unknown_settings.of_arn(&arn),
                edits: self.baseline.edits(&arn),
            };

            let is_unfinished = comparison.is_unfinished();
            let may_change = self.baseline.scope() != UpdateScope::Nothing && wanted_key.source != KeySource::Assumed;
            let KeyUpdate { cancels_deletion, mut settings, .. } = self.compare_key(&comparison, inventory, removals);
            self.compare_aliases(&comparison, inventory, &mut settings);

            let loses_alias = comparison.other_aliases().any(|alias| {
                let arn = alias_arn(region, key.account, alias);
                let is_moved = self.baseline.defines(&arn) && self.baseline.edits(&arn).applies(TARGET);
                is_moved || removals.aliases.contains_key(&arn)
            });
            let is_imported_replica = wanted_key.source == KeySource::Deployed
                && existing.origin == Origin::External
                && existing.multi_region == Some(MultiRegionRole::Replica);
            // No later update would enable a key whose state is unknown.
            let step = KeyStep {
                wanted_key,
                is_unfinished,
                can_be_suspended: may_change
                    && !is_unfinished
                    && existing.state == KeyState::Enabled
                    && !comparison.unknown.has(&Setting::KeyState),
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

        // A start that only creates resources mixes no versions of the files.
        if self.notice.resolved.is_empty() {
            steps.iter_mut().for_each(|step| step.can_be_suspended = false);
        }
        Ok(steps)
    }

    /// Handles a key that is not in its Region. The inventory reports one that a stack could not create.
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
            KeySource::KeyList if !is_on_its_way => self.notice.add_remark(
                &place_label(wanted_key),
                "it was not created, because only an enabled primary key with material can be replicated".to_owned(),
            ),
            _ => {}
        }
        Ok(())
    }

    /// Reports the differences of a key, and returns the changes that this start makes to it.
    fn compare_key(&mut self, comparison: &Comparison<'_>, inventory: &Stacks, removals: &Removals) -> KeyUpdate {
        let WantedKey { region, key, source, .. } = comparison.wanted_key;
        let catalog = &self.description.catalog;
        let arn = key_arn(region, key.account, key.id);
        let entry = inventory.get(&arn);
        let stack_settings = entry.map_or_default(Provenance::of).settings;

        // The settings of an unfinished key do not count as differences.
        if comparison.is_unfinished() {
            return comparison.update(&stack_settings, catalog.noun());
        }
        if *source == KeySource::Assumed {
            return comparison.unchanged(catalog.noun());
        }

        let mut update = comparison.update(&stack_settings, catalog.noun());
        let mut differences = std::mem::replace(&mut update.differences, self.differences_of(&arn));
        let mut label = entry.map_or_else(|| arn.clone(), label);
        if *source == KeySource::KeyList {
            let is_foreign = |alias: &&AliasName| {
                let arn = alias_arn(region, key.account, alias);
                !self.baseline.defines(&arn) && !removals.aliases.contains_key(&arn)
            };
            let aliases = comparison.other_aliases().filter(is_foreign);
            differences.remarks.extend(aliases.map(|alias| format!("{alias} is not in the file")));

            // No inventory shows what a list had before its baseline, so anything further may have been removed from
            // it.
            if !self.baseline.explains_differences(&arn) {
                for region in self.further_replicas(comparison) {
                    differences.remarks.push(format!("its replica in {region} is not in the file"));
                }
                if !differences.remarks.is_empty() {
                    self.baseline.doubt(&arn);
                }
            }
            differences.remarks.extend(comparison.material_remark());
            label = place_label(comparison.wanted_key);
        }
        self.report(&arn, &label, differences);
        update
    }

    /// Returns the Regions that have an enabled replica of a key, although its file gives them none.
    fn further_replicas(&self, comparison: &Comparison<'_>) -> Vec<&Region> {
        let seed = comparison.seed;
        // Only the comparison in the seed's own Region reports them.
        if comparison.wanted_key.region != seed.region {
            return Vec::new();
        }
        let Some(family) = comparison.state.family(seed.key) else {
            return Vec::new();
        };

        let mut further = Vec::new();
        for (region, state) in &self.regions.states {
            let is_unlisted = family.roster.contains_key(region) && seed.regions().all(|listed| listed != region);
            if is_unlisted && state.key(seed.key).is_some_and(|key| key.state == KeyState::Enabled) {
                further.push(region);
            }
        }
        further
    }

    /// Reports the differences of a key's aliases, and adds those that this start creates or moves to `settings`.
    fn compare_aliases(&mut self, comparison: &Comparison<'_>, inventory: &Stacks, settings: &mut SeedKeySettings) {
        let WantedKey { at, region, key, .. } = comparison.wanted_key;
        for (alias, target) in comparison.differing_aliases() {
            // Every start creates a missing alias.
            if target.is_none() && (comparison.is_unfinished() || !comparison.is_out_of_use()) {
                settings.aliases.push(alias.clone());
                continue;
            }

            let arn = alias_arn(region, key.account, alias);
            let mut differences = self.differences_of(&arn);
            let is_new = !differences.edits.are_known() && comparison.edits.are_known();
            if target.is_none() && (is_new || differences.edits.has(DEFINITION)) {
                differences.edits.add(TARGET);
            }

            let text = match target {
                Some(target) => format!("the alias points to key {} instead of {}", target.id, key.id),
                None => "the alias is missing, because its key is not enabled".to_owned(),
            };
            // The alias of an AWS managed key never moves.
            if alias.is_aws_reserved() {
                differences.remarks.push(text);
            } else if differences.note(TARGET, text) {
                settings.aliases.push(alias.clone());
            }
            self.report(
                &arn,
                &inventory.get(&arn).map_or_else(|| format!("{at}: {alias} in {region}"), label),
                differences,
            );
        }
    }
}

/// Returns the name in a notice of a key that belongs to no stack.
fn place_label(WantedKey { at, region, key, .. }: &WantedKey) -> String {
    format!("{at}: key {} in {region}", key.id)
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
