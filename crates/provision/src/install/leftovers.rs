//! Finds the *leftovers*: the resources that a stack once created, and that none has any more.
//!
//! Every start lists the leftovers, and an *update* (`--update-stacks`) removes them.
//! It deletes a leftover alias, role, user or managed policy. CloudFormation would also schedule the deletion of a
//! removed key. Keyrum only disables it, so that an edit can never make a ciphertext unreadable.

use std::collections::BTreeMap;

use keyrum_state::command::{IdentityChange, SeedIdentities};
use keyrum_state::{Identity, KeyRef, StackResource, Stacks, State, apply_command};
use keyrum_types::{AccountId, AliasName, KeyState, Region, UnixMillis, key_arn};

use super::difference::{Differences, Notice, label};
use super::regions::{Existing, Regions};
use crate::catalog::Catalog;

/// The leftovers that an update removes.
#[derive(Default)]
pub(super) struct Removals {
    /// The keys to disable.
    pub(super) keys: Vec<(Region, KeyRef)>,
    /// The aliases to delete, by ARN.
    pub(super) aliases: BTreeMap<String, (Region, AccountId, AliasName)>,
    pub(super) identities: Vec<IdentityChange>,
}

/// Adds each leftover in `stacks` to the notice. An update also removes it from `stacks`, and returns it unless there is
/// a [`reason_to_keep`] it. A leftover stays in `stacks` if its stack is not loaded, or if it cannot be removed, so that
/// a later update can try again.
///
/// `updated` is set in an update. It has the identities after the changes so far, and loses those that are deleted.
pub(super) fn plan(
    regions: &Regions<'_>,
    catalog: &Catalog,
    stacks: &mut Stacks,
    notice: &mut Notice,
    mut updated: Option<&mut State>,
) -> Removals {
    let noun = catalog.noun();
    let mut removals = Removals::default();

    // Decide from a copy of the record, so that an alias still finds its key after the key's entry is removed.
    let recorded = stacks.clone();
    let mut leftovers: Vec<_> = recorded
        .iter()
        .filter(|resource| resource.is_leftover && !catalog.may_have(&resource.arn))
        .filter_map(|resource| Some((resource, regions.find(&resource.arn)?)))
        .collect();
    // Managed policies come last, because one can be deleted only after its roles and users.
    leftovers.sort_by_key(|(_, existing)| matches!(existing, Existing::Identity(Identity::Policy(_))));

    for (resource, existing) in leftovers {
        let mut differences = Differences::new(noun);
        if let Some(remark) = remark_if_stack_not_loaded(catalog, resource) {
            differences.remarks.push(remark);
            notice.add(&label(resource), differences);
            continue;
        }

        let keep_reason = reason_to_keep(&recorded, resource, &existing);
        let effect = match (keep_reason, &existing) {
            (Some(reason), _) => reason,
            (None, Existing::Key(..)) => "an update disables it, and keeps its material",
            (None, _) => "an update deletes it",
        };

        // Without an update, or for a leftover that is kept, the cluster stays as it is and nothing can fail.
        let removal = match &mut updated {
            Some(identities) if keep_reason.is_none() => removals.add(&resource.arn, existing, identities),
            _ => Ok(()),
        };
        match removal {
            // A kept leftover is a change too, because an update takes it out of the record.
            Ok(()) => {
                differences.changes.push(format!("it is no longer in the {noun}; {effect}"));
                if updated.is_some() {
                    stacks.remove(&resource.arn);
                }
            }
            Err(cause) => {
                differences.remarks.push(format!("it is no longer in the {noun}, but cannot be removed: {cause}"));
            }
        }
        notice.add(&label(resource), differences);
    }
    removals
}

/// Returns why no update touches a leftover, if its stack is unknown or is not loaded.
fn remark_if_stack_not_loaded(catalog: &Catalog, resource: &StackResource) -> Option<String> {
    let Some(root @ (name, region, _)) = &resource.root else {
        return Some("it is no longer in a loaded template, and version 1.4 did not record its stack; if it is obsolete, delete it through the API".to_owned());
    };
    (!catalog.has_root_stack(root)).then(|| {
        format!("its stack is no longer loaded; to remove it, update with --seed-file {name}@{region}=FILE and a FILE with `Resources: {{}}`")
    })
}

/// Returns why an update only takes a leftover out of its stack, and leaves it in the cluster as it is.
fn reason_to_keep(stacks: &Stacks, resource: &StackResource, existing: &Existing<'_>) -> Option<&'static str> {
    match existing {
        _ if resource.is_retained => Some("an update keeps it outside the stack, because its DeletionPolicy is Retain"),
        Existing::Key(_, key)
            if matches!(
                key.state,
                KeyState::PendingImport | KeyState::PendingDeletion | KeyState::PendingReplicaDeletion
            ) =>
        {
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
