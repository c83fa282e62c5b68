//! Protects the stacks that an earlier start loaded, but this one does not.
//!
//! Any stack can give a policy to another stack's role or user. An identity's record therefore lists, among its parts,
//! the stacks that were loaded with it. An update removes none of its policies while one of those is absent.

use std::collections::BTreeSet;

use keyrum_state::{StackResource, Stacks};
use keyrum_types::{AccountId, Region};

use super::difference::{label, part};
use super::key_update::TAG;
use super::regions::Regions;
use crate::seed::template::catalog::Catalog;

const COMPANION: &str = "stack";

fn companion((name, region, _): &(String, Region, AccountId)) -> String {
    part(COMPANION, &format!("{name}@{region}"))
}

/// Returns the parts that name the loaded stacks of an account.
pub(super) fn companions(catalog: &Catalog, account: AccountId) -> BTreeSet<String> {
    let stacks = catalog.stacks.iter().filter(|stack| stack.account == account);
    stacks.map(|stack| companion(&stack.root)).collect()
}

/// Leaves each existing resource of an absent stack with that stack. Fails if an `update` would change such a resource,
/// or remove a policy that such a stack may have given.
pub(super) fn protect(
    regions: &Regions<'_>,
    catalog: &Catalog,
    [earlier, wanted]: [&Stacks; 2],
    recorded: &mut Stacks,
    update: bool,
) -> Result<(), String> {
    for new in wanted.iter().filter(|new| regions.find(&new.arn).is_some()) {
        let Some(old) = earlier.get(&new.arn) else {
            continue;
        };
        let refuse = |relation: &str, stack: &str| {
            Err(format!(
                "{} {relation} the {stack}, which is not loaded, so nothing was updated; load that stack too, with \
                 `Resources: {{}}` if it is obsolete",
                label(new)
            ))
        };
        let is_absent = |root: &&_| catalog.stacks.iter().all(|stack| stack.root != **root);
        if let Some(root) = old.root.as_ref().filter(is_absent) {
            if update {
                return refuse("belongs to", &companion(root));
            }
            recorded.insert(StackResource { root: old.root.clone(), parts: old.parts.clone(), ..new.clone() });
        }
        let lost = old.parts.difference(&new.parts).filter(|name| !name.starts_with(TAG));
        let (stacks, policies): (Vec<_>, Vec<_>) = lost.partition(|name| name.starts_with(COMPANION));
        if update && let Some((stack, policy)) = stacks.first().zip(policies.first()) {
            return refuse(&format!("may have its {policy} from"), stack);
        }
    }
    Ok(())
}
