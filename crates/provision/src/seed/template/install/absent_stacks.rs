//! Protects the resources of *absent* stacks: CloudFormation stacks that an earlier launch of Keyrum loaded, but this
//! one does not.
//!
//! Suppose that the stack `app` defines a role, and the stack `extras` gives it a policy. If only `app` is loaded, the
//! policy seems to have been removed, and `--update-stacks` would delete it. `install` calls [`protect`], which rejects
//! that update.
//!
//! The cluster's record of a resource has *parts*, which name the tags and policies that templates have set, such as
//! `inline policy audit`. An identity's parts also name its *companions*, the stacks that were loaded with it, such as
//! `stack extras@us-east-1`. An update removes none of its policies while a companion is absent.
//!
//! An *identity* is a role, user or managed policy. A resource's `root` is the name, Region and account of its
//! top-level stack.

use std::collections::BTreeSet;

use keyrum_state::{StackResource, Stacks};
use keyrum_types::{AccountId, Region};

use super::difference::{label, part};
use super::key_update::TAG;
use super::regions::Regions;
use crate::seed::template::catalog::Catalog;

/// The kind of part that names a companion.
const COMPANION: &str = "stack";

/// Returns the part that names a top-level stack.
fn companion((name, region, _): &(String, Region, AccountId)) -> String {
    part(COMPANION, &format!("{name}@{region}"))
}

/// Returns the parts that name the loaded stacks of an account.
pub(super) fn companions(catalog: &Catalog, account: AccountId) -> BTreeSet<String> {
    let stacks = catalog.stacks.iter().filter(|stack| stack.account == account);
    stacks.map(|stack| companion(&stack.root)).collect()
}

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
                 `Resources: {{}}` if it is obsolete",
                label(new)
            ))
        };

        // A loaded stack defines a resource that belongs to an absent one.
        if let Some(root) = &old.root
            && catalog.stacks.iter().all(|stack| stack.root != *root)
        {
            if update {
                return reject("belongs to", &companion(root));
            }
            recorded.insert(StackResource { root: old.root.clone(), parts: old.parts.clone(), ..new.clone() });
        }

        // An identity has lost both a companion and a policy, which may therefore have come from that companion.
        let lost_parts = || old.parts.difference(&new.parts);
        if update
            && let Some(stack) = lost_parts().find(|name| name.starts_with(COMPANION))
            && let Some(policy) = lost_parts().find(|name| !name.starts_with(COMPANION) && !name.starts_with(TAG))
        {
            return reject(&format!("may have its {policy} from"), stack);
        }
    }
    Ok(())
}
