//! Protects the resources of *absent* stacks: those that an earlier launch of Keyrum loaded, but this one does not.
//!
//! Suppose that the stack `app` defines a role, and the stack `extras` gives it a policy. If only `app` is loaded, the
//! policy seems to have been removed, and `--update-stacks` would delete it. `install` calls [`protect`], which rejects
//! that update.
//!
//! The *record* lists the resources that templates have created, each with its top-level stack, its `root`. It shows
//! this case through a role's `Provenance`: its *parts*, such as `inline policy audit`, and its *companions*, the
//! stacks that were loaded with it. An update removes none of its policies while a companion is absent.

use keyrum_state::{StackResource, Stacks};

use super::difference::label;
use super::provenance::{PartKind, Provenance, companion};
use super::regions::Regions;
use crate::catalog::Catalog;

/// Keeps an absent stack as the recorded owner of its existing resources, even if a loaded stack defines them too. With
/// `update` (`--update-stacks`), fails instead on such a resource, and on the removal of a policy that an absent stack
/// may have given.
///
/// `regions` shows what exists in the cluster. `earlier` is the record of earlier launches, `wanted` has the resources
/// of the loaded templates, and `recorded` is the new record, which this function corrects.
pub(super) fn protect(
    regions: &Regions<'_>,
    catalog: &Catalog,
    earlier: &Stacks,
    wanted: &Stacks,
    recorded: &mut Stacks,
    update: bool,
) -> Result<(), String> {
    for new in wanted.iter().filter(|new| regions.find(&new.arn).is_some()) {
        let Some(old) = earlier.get(&new.arn) else {
            continue;
        };
        let reject = |relation: &str, stack: &str| {
            Err(format!(
                "{} {relation} the {stack}, which is not loaded, so nothing was updated; load that stack too, with \
                 `Resources: {{}}` if it is obsolete, or give its name to the file that replaces it with --seed-file STACK=FILE",
                label(new)
            ))
        };

        // A loaded stack defines a resource that belongs to an absent one.
        if let Some(root) = &old.root
            && !catalog.has_root_stack(root)
        {
            if update {
                return reject("belongs to", &companion(root));
            }
            // The absent stack stays the owner, so the entry keeps that stack's provenance too.
            recorded.insert(StackResource { root: old.root.clone(), parts: old.parts.clone(), ..new.clone() });
        }

        // A role or user has lost both a companion and a policy, which may therefore have come from that companion.
        // Tags do not count, because only the identity's own definition sets them.
        let before = Provenance::of(old);
        let now = Provenance::of(new);
        if update
            && !catalog.undetermined.contains(&new.arn)
            && let Some(stack) = before.companions.difference(&now.companions).next()
            && let Some(policy) = before.parts.difference(&now.parts).find(|part| !PartKind::Tag.is_kind_of(part))
        {
            return reject(&format!("may have its {policy} from"), stack);
        }
    }
    Ok(())
}
