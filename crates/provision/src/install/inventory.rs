//! Keeps the *inventory*: the list in every Region with one *entry* for each resource that belongs to a stack.
//!
//! [`Inventory::begin`] stores it before the first change, so that a later start knows everything that an interrupted
//! one may have created. [`Inventory::finish`] stores it again without what an update has removed.
//! [`Inventory::withdraw`] puts the old one back if the files are rejected before any change. The inventory also holds
//! the loaders' *notes* for the failover check.

use std::collections::BTreeSet;

use keyrum_service::baseline::{Baseline, UpdateScope};
use keyrum_state::{StackResource, Stacks};

use super::canonical_name::CanonicalName;
use super::difference::{Notice, label};
use super::provenance::{Provenance, is_unread};
use super::regions::Regions;
use super::stored_notes::StoredNotes;
use super::unknown_settings::UnknownSettings;
use super::{absent_stacks, guessed_names, ownership, policy_arns, unrecorded};
use crate::catalog::Catalog;
use crate::description::Description;
use crate::stack_names::StackFiles;

/// The inventory during one installation.
#[derive(Default)]
pub(super) struct Inventory {
    /// The entries of `wanted`, plus the leftovers, tags and policies that remain from the old inventory.
    pub(super) entries: Stacks,
    /// The resources of today's files.
    wanted: Stacks,
    pub(super) notes: StoredNotes,
    /// The inventory as `begin` found it, or `None` if nothing has replaced it.
    replaced: Option<Stacks>,
    /// Whether a key or replica of `wanted` did not exist at `begin`.
    pub(super) adds_keys: bool,
    /// The ARNs in `wanted` that did not exist at `begin`. Empty if the cluster had no stacks, or if this start
    /// completes an interrupted one, because they need not be reported then.
    absent_at_begin: BTreeSet<String>,
    /// The warnings about guessed stack names, such as that a file gets the existing stack of another file.
    name_warnings: Vec<String>,
}

impl Inventory {
    /// Checks the files against the stacks of earlier starts, and stores the inventory.
    pub(super) async fn begin(
        description: &Description,
        files: &StackFiles,
        regions: &Regions<'_>,
        baseline: &Baseline,
        notice: &mut Notice,
    ) -> Result<Self, String> {
        // Find the resources that the files want, and the old inventory (`earlier`).
        let catalog = &description.catalog;
        let updates_all = baseline.scope() == UpdateScope::Everything;
        let wanted = regions.with_actual_arns(&ownership::wanted_entries(description));
        let recorded = regions.inventory();
        let (notes, resources): (Vec<_>, Vec<_>) = recorded.iter().cloned().partition(|entry| entry.kind().is_note());
        let notes = StoredNotes::new(notes, catalog);
        let earlier = complete(resources.into(), regions, catalog, &wanted, notice).await;

        // The three checks below precede the first change, so that a start which they reject changes nothing.
        //
        // First, a stack name that was guessed from a file's path must not give that file the wrong keys.
        let mut name_warnings = Vec::new();
        for guess in files.guesses() {
            name_warnings.extend(guessed_names::check(guess, regions, catalog, &earlier, baseline)?);
        }

        // Second, the new inventory must not let an update remove what belongs to a stack that is not loaded this time.
        // The baseline counts no such removal as an edit.
        let mut entries = ownership::new_inventory(regions, &wanted, &earlier, description);
        let unknown = UnknownSettings::of(catalog);
        for redefinition in absent_stacks::redefinitions(regions, &earlier, &wanted) {
            if updates_all {
                redefinition.check_update(catalog, &unknown).map_err(|error| error.to_string())?;
            } else if let Some(entry) = redefinition.entry_of_absent_owner(catalog) {
                entries.insert(entry);
            }
        }

        // Third, an update must not change a managed policy's ARN while a role or user still needs the old one.
        policy_arns::check(regions, &description.identities, &entries, baseline)?;

        // Store which file each stack came from now, so that a new stack keeps its file even if this start fails. A
        // stored guess is never checked again, so after a warning leave this to `finish`, which returns the warning.
        // Otherwise, a start that fails in between would lose the warning for good.
        if name_warnings.is_empty() {
            files.write()?;
        }

        let absent = Vec::from_iter(wanted.iter().filter(|resource| regions.find(&resource.arn).is_none()));
        let adds_keys = absent.iter().any(|resource| resource.key_id().is_some());
        let mut absent_at_begin = BTreeSet::from_iter(absent.into_iter().map(|resource| resource.arn.clone()));
        let note_entries = notes.at_begin(catalog, updates_all || baseline.has_edits() || !absent_at_begin.is_empty());
        if earlier.is_empty() || notes.was_interrupted() {
            absent_at_begin.clear();
        }

        let inventory =
            Self { entries, wanted, notes, replaced: Some(recorded), adds_keys, absent_at_begin, name_warnings };
        inventory.store(regions, note_entries).await?;
        Ok(inventory)
    }

    /// Replaces the notes about empty files and mentioned roles, in a start that loads no stack.
    pub(super) async fn renew_notes(catalog: &Catalog, regions: &Regions<'_>) -> Result<(), String> {
        let (old, resources): (Vec<_>, Vec<_>) =
            regions.inventory().iter().cloned().partition(|entry| entry.kind().is_note());
        let may_change = false;
        let new = StoredNotes::new(old.clone(), catalog).at_begin(catalog, may_change);
        if Stacks::from(new.clone()).iter().eq(&old) {
            return Ok(());
        }
        regions.store_inventory(&[resources, new].concat().into()).await
    }

    /// Stores the old inventory again, with its notes, because the files were rejected and nothing else has changed.
    pub(super) async fn withdraw(&self, regions: &Regions<'_>) {
        if let Some(replaced) = &self.replaced {
            // If this fails, the start counts as interrupted, which only makes the failover check more cautious.
            let _ = regions.store_inventory(replaced).await;
        }
    }

    /// Moves the entry of each identity whose path, and so whose ARN, an update has changed.
    pub(super) fn follow_new_arns(&mut self, regions: &Regions<'_>) {
        for stacks in [&mut self.wanted, &mut self.entries] {
            *stacks = regions.with_actual_arns(stacks);
        }
    }

    /// Adds to the notice what this start has created, stores the final inventory, and returns the warnings about
    /// names.
    pub(super) async fn finish(
        mut self,
        description: &Description,
        files: &StackFiles,
        regions: &Regions<'_>,
        baseline: &Baseline,
        notice: &mut Notice,
    ) -> Result<String, String> {
        let catalog = &description.catalog;
        let mut missing_replicas = Vec::new();
        for resource in self.wanted.iter() {
            let exists = regions.find(&resource.arn).is_some();
            let label = label(resource);
            // An identity that an update has created again is already listed, with its deletion as a change.
            if exists && self.absent_at_begin.contains(&resource.arn) && !notice.resolved.contains_key(&label) {
                notice.created.push(label);
            } else if !exists && resource.key_id().is_some() {
                let remark = "it was not created, because only an enabled primary key with material can be replicated; \
                              start again once the primary key is enabled";
                notice.remarks.insert(label, [remark.to_owned()].into());
                missing_replicas.push(resource);
            }
        }

        // The entries from `begin` also list the tags and policies of earlier files. An update has removed those,
        // unless they are unknown now.
        let unknown = UnknownSettings::of(catalog);
        for resource in self.wanted.iter() {
            let Some(mut entry) = self.entries.get(&resource.arn).cloned() else {
                continue;
            };
            if baseline.scope() == UpdateScope::Everything {
                let mut kept = Provenance::of(&entry);
                kept.settings.retain(|setting| unknown.of_arn(&resource.arn).covers(setting));
                kept.companions.retain(|companion| is_unread(companion, catalog));
                entry = kept.added_to(resource.clone());
            } else {
                let edits = baseline.edits(CanonicalName::of_arn(&resource.arn).as_str());
                entry.details.retain(|setting| resource.details.contains(setting) || !edits.has(setting));
            }
            self.entries.insert(entry);
        }

        let has_finished_edits = baseline.scope() != UpdateScope::Nothing;
        let notes = self.notes.at_finish(catalog, !notice.left.is_empty(), has_finished_edits, &missing_replicas);
        self.store(regions, notes).await?;
        files.write()?;
        Ok(self.name_warnings.concat())
    }

    /// Stores the entries, and those of the notes, in every Region.
    async fn store(&self, regions: &Regions<'_>, note_entries: Vec<StackResource>) -> Result<(), String> {
        let mut stacks = self.entries.clone();
        for entry in note_entries {
            stacks.insert(entry);
        }
        regions.store_inventory(&stacks).await
    }
}

/// Returns the old inventory, completed with the resources that Keyrum 1.4 created, which stored no inventory.
async fn complete(
    mut earlier: Stacks,
    regions: &Regions<'_>,
    catalog: &Catalog,
    wanted: &Stacks,
    notice: &mut Notice,
) -> Stacks {
    // The old inventory suffices if it exists and each entry has a `root`, which names the resource's top-level stack.
    let has_no_inventory = earlier.is_empty();
    if !has_no_inventory && earlier.iter().all(|resource| resource.root.is_some()) {
        return earlier;
    }

    // Search the cluster for the templates' resources. Use them in place of a missing inventory, or of an entry without
    // a `root`.
    let (in_cluster, incomplete_regions) = unrecorded::find(regions, catalog, wanted).await;
    for resource in in_cluster.iter() {
        let is_needed = match earlier.get(&resource.arn) {
            // Today's templates may reveal a stack that an earlier start could not determine.
            Some(entry) => entry.root.is_none(),
            None => has_no_inventory,
        };
        if is_needed {
            earlier.insert(resource.clone());
        }
    }

    for region in incomplete_regions {
        let remark = "its history is incomplete, so keys and aliases that were removed from a template before version 1.5 cannot be found";
        notice.remarks.insert(region.to_string(), [remark.to_owned()].into());
    }
    earlier
}
