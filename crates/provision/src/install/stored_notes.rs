//! Decides which of the loaders' *notes* for the failover check the inventory holds.
//!
//! The check examines the cluster, but the notes come from the files. Whenever the two can differ, a *gap* keeps the check
//! from passing what it has not seen:
//!
//! - While a start is under way, new keys are locked, and changing ones may be disabled. They would count as not in use.
//!   The gap [`UNFINISHED`] is therefore stored first, and stays if the start is interrupted.
//! - A start can leave differences. A key whose policy an earlier file lacked then keeps its
//!   substitute, even if today's file has the policy. The earlier gaps stay for as long as any difference does.
//!   Those of an organization stay until the cluster has the organization of today's files.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_control::failover::{Gap, GapKind, Note};
use keyrum_state::{EntryKind, StackResource, Stacks};
use keyrum_types::{AccountId, Arn};

use crate::catalog::{Catalog, RootStack, StackFormat};

/// The name of the gap of a start that has not finished.
const UNFINISHED: &str = "unfinished-load";

/// That gap's reason. Version 1.10.0 gave another, because only `--update-stacks` finishes what it has started.
const UNFINISHED_REASON: &str =
    "The seed files are only partly loaded. If their loading was interrupted, start again with them";

/// The notes during one installation, apart from those of today's files.
#[derive(Default)]
pub(super) struct StoredNotes {
    /// The entries of the stacks that are not loaded this time.
    of_other_stacks: Vec<StackResource>,
    /// The gaps that earlier starts have stored for today's stacks.
    earlier_gaps: Vec<(RootStack, Gap)>,
    /// Whether the cluster's organization is not that of today's files.
    pub(super) has_earlier_organization: bool,
    /// The gaps of what the organization has kept from earlier files.
    pub(super) of_organization: Vec<Gap>,
}

impl StoredNotes {
    /// Sorts the entries of the old inventory that hold notes.
    pub(super) fn new(entries: Vec<StackResource>, catalog: &Catalog) -> Self {
        let mut notes = Self::default();
        let (earlier, today) = (Stacks::from(entries), Stacks::from(catalog.role_entries.clone()));
        for entry in earlier.iter().cloned() {
            // The roles of an account stay as earlier files described them, until other files define any there, or
            // replace mere mentions with their own.
            if let EntryKind::Roles(account) = entry.kind() {
                let is_described = catalog.role_entries.iter().any(|new| new.kind() == EntryKind::Roles(account));
                if !today.defines_roles_in(account) && (earlier.defines_roles_in(account) || !is_described) {
                    notes.of_other_stacks.push(entry);
                }
                continue;
            }
            let (Some(root), Some(note)) = (entry.root.clone(), Note::of_entry(&entry)) else {
                continue;
            };
            match note {
                // It describes nothing that the cluster has, so only today's files can renew it.
                Note::EmptyFile(_) => {}
                _ if !catalog.has_root_stack(&root) => notes.of_other_stacks.push(entry),
                Note::Gap(gap) => notes.earlier_gaps.push((root, gap)),
                _ => {}
            }
        }
        notes
    }

    /// Returns whether an earlier start with one of today's stacks did not finish.
    pub(super) fn was_interrupted(&self) -> bool {
        self.earlier_gaps.iter().any(|(_, gap)| gap.name == UNFINISHED)
    }

    /// Returns the entries to store before the first change. `may_change` is false if the start will change nothing.
    pub(super) fn at_begin(&self, catalog: &Catalog, may_change: bool) -> Vec<StackResource> {
        let mut gaps = self.earlier_gaps.clone();
        if may_change {
            let gap = Gap::new(UNFINISHED, GapKind::KeySettings, UNFINISHED_REASON);
            gaps.extend(catalog.stacks.iter().map(|stack| (stack.root_stack.clone(), gap.clone())));
        }
        self.entries(catalog, gaps)
    }

    /// Returns the entries to store after the last change. `missing_replicas` could not be created.
    pub(super) fn at_finish(
        &self,
        catalog: &Catalog,
        leaves_differences: bool,
        has_finished_edits: bool,
        missing_replicas: &[&StackResource],
    ) -> Vec<StackResource> {
        let is_of_organization =
            |gap: &Gap| gap.name.contains("aws_organizations_") || gap.name.parse::<AccountId>().is_ok();
        let mut gaps = self.earlier_gaps.clone();
        gaps.retain(|(_, gap)| leaves_differences || (self.has_earlier_organization && is_of_organization(gap)));
        gaps.retain(|(_, gap)| !(has_finished_edits && gap.reason == UNFINISHED_REASON));
        if let Some(stack) = catalog.stacks.iter().find(|stack| stack.format == StackFormat::Terraform) {
            gaps.extend(self.of_organization.iter().map(|gap| (stack.root_stack.clone(), gap.clone())));
        }
        for replica in missing_replicas {
            gaps.extend(replica.root.clone().map(|root| (root, missing_replica_gap(replica))));
        }
        self.entries(catalog, gaps)
    }

    /// Returns the entries of the catalog's notes, of those `gaps` that it lacks, and of the other stacks.
    fn entries(&self, catalog: &Catalog, gaps: Vec<(RootStack, Gap)>) -> Vec<StackResource> {
        let text = |gap: &Gap| format!("{} {:?} {}", gap.name, gap.kind, gap.reason);
        let mut known = BTreeSet::new();
        for (root, notes) in &catalog.notes {
            for note in notes {
                if let Note::Gap(gap) = note {
                    known.insert((root.clone(), text(gap)));
                }
            }
        }

        let mut notes: BTreeMap<RootStack, Vec<Note>> = catalog.notes.clone();
        for (root, gap) in gaps {
            if known.insert((root.clone(), text(&gap))) {
                notes.entry(root).or_default().push(Note::Gap(gap));
            }
        }

        let own = notes.iter().flat_map(|(root, notes)| Note::entries(root, notes));
        own.chain(catalog.role_entries.iter().chain(&self.of_other_stacks).cloned()).collect()
    }
}

/// Returns the gap of a replica that a file defines, but that could not be created.
fn missing_replica_gap(replica: &StackResource) -> Gap {
    let name = if replica.logical_id.is_empty() { &replica.arn } else { &replica.logical_id };
    let reason = format!("The replica {name} is not loaded, because its primary key is disabled or has no material");
    Gap {
        keys: replica.key_id().iter().map(ToString::to_string).collect(),
        region: Arn::parse(&replica.arn).and_then(|arn| arn.region.parse().ok()),
        ..Gap::new(name, GapKind::Key, reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::LoadedStack;

    /// Catches an interrupted start that leaves no gap, so that its locked keys pass as not in use, and a gap that outlasts
    /// the start which completes it.
    #[test]
    fn an_interrupted_start_is_a_gap_until_one_finishes() {
        let root: RootStack = ("app".to_owned(), "us-east-1".parse().unwrap(), "111122223333".parse().unwrap());
        let stack = LoadedStack {
            name: root.0.clone(),
            region: root.1.clone(),
            account: root.2,
            root_stack: root,
            file: "app.tfstate".into(),
            format: StackFormat::Terraform,
            resources: BTreeMap::new(),
            outputs: BTreeMap::new(),
        };
        let catalog = Catalog { stacks: vec![stack], ..Catalog::default() };
        assert!(StoredNotes::default().at_begin(&catalog, false).is_empty());

        let interrupted = StoredNotes::default().at_begin(&catalog, true);
        let next = StoredNotes::new(interrupted.clone(), &catalog);
        assert!(next.was_interrupted());
        assert_eq!(next.at_begin(&catalog, true), interrupted);
        assert_eq!(next.at_finish(&catalog, true, false, &[]), interrupted);
        assert!(next.at_finish(&catalog, true, true, &[]).is_empty());
        assert!(next.at_finish(&catalog, false, false, &[]).is_empty());

        let of_other_files = Catalog::default();
        let unrelated = StoredNotes::new(interrupted.clone(), &of_other_files);
        assert_eq!(unrelated.at_finish(&of_other_files, false, true, &[]), interrupted);
    }
}
