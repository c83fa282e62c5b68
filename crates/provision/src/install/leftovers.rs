//! Finds the *leftovers*: the resources that a stack or a list of keys once created, and that no file has any more.
//!
//! The start after that edit removes them, and so does `--update-stacks`. Any other start lists them.
//! An update deletes a leftover alias, role, user or managed policy. CloudFormation would also schedule the deletion of a
//! removed key. Keyrum only disables it, so that an edit can never make a ciphertext unreadable.

use std::collections::BTreeMap;

use keyrum_service::baseline::{Baseline, DEFINITION};
use keyrum_service::declared_resource;
use keyrum_state::command::{IdentityChange, SeedIdentities};
use keyrum_state::{Identity, Key, KeyRef, StackResource, Stacks, State, apply_command};
use keyrum_types::{AccountId, AliasName, KeyState, Region, UnixMillis, key_arn};

use super::canonical_name::CanonicalName;
use super::difference::{Differences, Notice, label};
use super::edits::{REMOVAL, SUSPENSION, TARGET};
use super::regions::{Existing, Regions};
use crate::catalog::Catalog;
use crate::description::KeyList;

/// The leftovers that an update removes.
#[derive(Default)]
pub(super) struct Removals {
    /// The keys to disable.
    pub(super) keys: Vec<(Region, KeyRef)>,
    /// The aliases to delete, by ARN.
    pub(super) aliases: BTreeMap<String, (Region, AccountId, AliasName)>,
    pub(super) identities: Vec<IdentityChange>,
}

/// Adds each leftover to the notice. If this start applies its removal, also takes it out of `stacks`, and returns it
/// unless there is a [`reason_to_keep`] it. A leftover stays in `stacks` and in the baseline if its stack is not loaded,
/// or if it cannot be removed, so that a later start can try again.
///
/// `identities` has the identities after the changes so far, and loses those that are deleted.
pub(super) fn plan(
    regions: &Regions<'_>,
    catalog: &Catalog,
    stacks: &mut Stacks,
    baseline: &mut Baseline,
    notice: &mut Notice,
    identities: &mut State,
) -> Removals {
    let noun = catalog.noun();
    let mut removals = Removals::default();

    // Decide from a copy of the inventory, so that an alias still finds its key after the key's entry is removed.
    let recorded = stacks.clone();
    let mut leftovers: Vec<_> = recorded
        .iter()
        .filter(|resource| resource.is_leftover && !catalog.may_have(resource))
        .filter_map(|resource| Some((resource, regions.find(&resource.arn)?)))
        .collect();
    // Managed policies come last, because one can be deleted only after its roles and users.
    leftovers.sort_by_key(|(_, existing)| matches!(existing, Existing::Identity(Identity::Policy(_))));

    let mut all = Vec::new();
    for (resource, existing) in leftovers {
        match remark_if_stack_not_loaded(catalog, resource) {
            Some(remark) => notice.add_remark(&label(resource), remark),
            None => {
                let keep_reason = reason_to_keep(&recorded, baseline, resource, &existing);
                all.push(Leftover { arn: resource.arn.clone(), label: label(resource), existing, keep_reason });
            }
        }
    }
    all.extend(of_key_lists(regions, baseline, notice));

    for Leftover { arn, label, existing, keep_reason } in all {
        let resource = CanonicalName::of_arn(&arn);
        let mut differences = Differences::new(noun, baseline.edits(resource.as_str()));
        let effect = match (keep_reason, &existing) {
            (Some(reason), _) => reason,
            (None, Existing::Key(..)) => "an update disables it, and keeps its material",
            (None, _) => "an update deletes it",
        };

        // For a leftover that is left or kept, the cluster stays as it is and nothing can fail.
        let is_removed = keep_reason.is_none() && differences.edits.applies(DEFINITION);
        let is_interrupted = differences.edits.contains(SUSPENSION) || differences.edits.contains(REMOVAL);
        if is_removed && matches!(existing, Existing::Key(_, key) if key.state == KeyState::Enabled || is_interrupted) {
            baseline.mark(resource.as_str(), REMOVAL);
        }
        if is_removed && let Err(cause) = removals.add(&arn, existing, identities) {
            differences.remarks.push(format!("it is no longer in the {noun}, but cannot be removed: {cause}"));
            baseline.postpone(resource.as_str());
            baseline.doubt(resource.as_str());
        } else if differences.note(DEFINITION, format!("it is no longer in the {noun}; {effect}")) {
            stacks.remove(&arn);
        } else if keep_reason.is_none() && !baseline.explains_differences(resource.as_str()) {
            baseline.doubt(resource.as_str());
        }
        notice.add(&label, differences);
    }

    for resource in stacks.iter().filter(|resource| resource.is_leftover) {
        baseline.postpone(CanonicalName::of_arn(&resource.arn).as_str());
    }
    removals
}

/// A resource that was removed from a file which this start has.
struct Leftover<'r> {
    arn: String,
    label: String,
    existing: Existing<'r>,
    keep_reason: Option<&'static str>,
}

/// Returns the keys and aliases that were removed from a list of keys, and remarks on the lists that are not given.
fn of_key_lists<'r>(regions: &'r Regions<'_>, baseline: &Baseline, notice: &mut Notice) -> Vec<Leftover<'r>> {
    let mut leftovers = Vec::new();
    for (arn, list) in baseline.undefined().filter(|(_, source)| source.starts_with(KeyList::PREFIX)) {
        let existing = match regions.find(arn) {
            Some(Existing::Key(_, key)) if key.state == KeyState::Disabled || is_unusable(key) => continue,
            // The API has given the alias another use.
            Some(Existing::Alias(_, _, target)) if !baseline.had(arn, TARGET, &target.id.to_string()) => continue,
            Some(existing) => existing,
            None => continue,
        };
        if baseline.edits(arn).contains(DEFINITION) {
            leftovers.push(Leftover { arn: arn.to_owned(), label: arn.to_owned(), existing, keep_reason: None });
        } else {
            let remark = "it is no longer loaded, or is empty, but its keys and aliases stay; to remove them, load it with `keys: []`";
            notice.add_remark(list, remark.to_owned());
        }
    }
    leftovers
}

fn is_unusable(key: &Key) -> bool {
    matches!(key.state, KeyState::PendingImport | KeyState::PendingDeletion | KeyState::PendingReplicaDeletion)
}

/// Returns why no update touches a leftover, if its stack is unknown or is not loaded.
fn remark_if_stack_not_loaded(catalog: &Catalog, resource: &StackResource) -> Option<String> {
    let Some(root @ (name, region, _)) = &resource.root else {
        return Some("it is no longer in a loaded template, and version 1.4 did not record its stack; if it is obsolete, delete it through the API".to_owned());
    };
    (!catalog.has_root_stack(root)).then(|| {
        format!("its stack is no longer loaded; to remove it, start with --seed-file {name}@{region}=FILE and a FILE with `Resources: {{}}`")
    })
}

/// Returns why an update only takes a leftover out of its stack, and leaves it in the cluster as it is.
fn reason_to_keep(
    stacks: &Stacks,
    baseline: &Baseline,
    resource: &StackResource,
    existing: &Existing<'_>,
) -> Option<&'static str> {
    match existing {
        _ if resource.is_retained => Some("an update keeps it outside the stack, because its DeletionPolicy is Retain"),
        Existing::Identity(identity) if baseline.earlier_sources(&declared_resource(&identity.name())).is_some() => {
            Some("an update keeps it outside the stack, because the identities file has it")
        }
        Existing::Key(_, key) if is_unusable(key) => {
            Some("an update keeps it outside the stack, because it is unusable already")
        }
        Existing::Alias(_, alias, _) if alias.is_aws_reserved() => {
            Some("an update keeps it outside the stack, because it belongs to an AWS managed key")
        }
        Existing::Alias(region, _, target) if stacks.get(&key_arn(region, target.account, target.id)).is_none() => {
            Some("an update keeps it outside the stack, because it points to a key that no stack created")
        }
        _ => None,
    }
}

impl Removals {
    /// Adds the resource with an ARN, or returns why it cannot be removed now.
    fn add(&mut self, arn: &str, existing: Existing<'_>, identities: &mut State) -> Result<(), String> {
        match existing {
            Existing::Key(_, key) if matches!(key.state, KeyState::Creating | KeyState::Updating) => {
                return Err(format!("its state is {}", key.state));
            }
            Existing::Key(region, key) => self.keys.push((region.clone(), key.reference())),
            Existing::Alias(region, alias, target) => {
                self.aliases.insert(arn.to_owned(), (region.clone(), target.account, alias));
            }
            Existing::Identity(identity) => {
                let change = IdentityChange { delete: Some(identity.name()), put: None };
                // A deletion does not depend on the time.
                let command = SeedIdentities { changes: vec![change.clone()] }.into();
                apply_command(identities, None, UnixMillis(0), &command).map_err(|refusal| refusal.to_string())?;
                self.identities.push(change);
            }
        }
        Ok(())
    }
}
