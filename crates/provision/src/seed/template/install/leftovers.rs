//! Reports and removes the *leftovers*: the resources that a template once created, and that none has any more.
//!
//! CloudFormation schedules the deletion of a removed key. Keyrum only disables it, so that an edit can never
//! make a ciphertext unreadable.

use keyrum_state::{Identity, StackResource, Stacks, command};
use keyrum_types::{KeyState, key_arn};

use super::difference::{Differences, Notice, label};
use super::regions::{Existing, Regions};
use crate::seed::template::catalog::Catalog;

/// Adds each leftover to the notice. With `update`, also removes it from the cluster and from `stacks`.
pub(super) async fn handle(
    regions: &Regions<'_>,
    catalog: &Catalog,
    stacks: &mut Stacks,
    notice: &mut Notice,
    update: bool,
) {
    let recorded = stacks.clone();
    let leftovers = recorded.iter().filter(|resource| resource.is_leftover);
    let mut leftovers = Vec::from_iter(leftovers.filter_map(|resource| Some((resource, regions.find(&resource.arn)?))));
    // A managed policy can be deleted only after its roles and users.
    leftovers.sort_by_key(|(_, existing)| matches!(existing, Existing::Identity(Identity::Policy(_))));
    for (resource, existing) in leftovers {
        let mut found = Differences::default();
        if let Some(reason) = foreign_reason(catalog, resource) {
            found.remarks.push(reason);
        } else {
            let kept = reason_to_keep(&recorded, resource, &existing);
            let action = if matches!(existing, Existing::Key(..)) {
                "an update disables it, and keeps its material"
            } else {
                "an update deletes it"
            };
            let removed = if update && kept.is_none() { remove(regions, existing).await } else { Ok(()) };
            match &removed {
                Ok(()) => found.changes.push(format!("it is no longer in the template; {}", kept.unwrap_or(action))),
                Err(cause) => {
                    found.remarks.push(format!("it is no longer in the template, but cannot be removed: {cause}"))
                }
            }
            if update && removed.is_ok() {
                stacks.remove(&resource.arn);
            }
        }
        notice.add(&label(resource), found);
    }
}

/// Returns why a leftover is not part of this update, if its stack was not loaded.
fn foreign_reason(catalog: &Catalog, resource: &StackResource) -> Option<String> {
    let Some(root @ (name, region, _)) = &resource.root else {
        return Some("it is no longer in a loaded template, and version 1.4 did not record its stack; if it is obsolete, delete it through the API".to_owned());
    };
    catalog.stacks.iter().all(|stack| stack.root != *root).then(|| {
        format!("its stack is no longer loaded; to remove it, update with --seed-file {name}@{region}=FILE and a FILE with `Resources: {{}}`")
    })
}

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
        Existing::Alias(region, _, target) if stacks.get(&key_arn(region, target.account, target.id)).is_none() => {
            Some("an update keeps it outside the stack, because it points to a key that no template created")
        }
        _ => None,
    }
}

async fn remove(regions: &Regions<'_>, existing: Existing<'_>) -> Result<(), String> {
    let (region, account, command) = match existing {
        Existing::Key(region, key) => (region, key.account, command::DisableKey { key: key.reference() }.into()),
        Existing::Alias(region, alias, target) => (region, target.account, command::DeleteAlias { alias }.into()),
        Existing::Identity(identity) => {
            return regions.transact(identity, |transaction| transaction.delete = Some(identity.name())).await;
        }
    };
    regions.nodes[region].execute_for_seed(account, command).await.map_err(|error| error.to_string())
}
