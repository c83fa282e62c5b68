//! Checks the stack names that were guessed against the resources that exist.
//!
//! A wrong guess either gives a template another service's keys, or replaces its own with new ones. A start fails if the
//! resources suggest either. Otherwise it warns, because an upgrade or a moved checkout must start. No update follows a guess.

use std::collections::BTreeMap;

use keyrum_state::{StackResource, Stacks};
use keyrum_types::{KeyId, key_arn};

use super::regions::{Regions, resource_name};
use crate::seed::template::catalog::{Catalog, LoadedStack};
use crate::seed::template::stack_names::Guess;
use crate::seed::template::stacks::{KEY, REPLICA_KEY};

/// Returns whether a key exists that the stacks would define if their top-level stack had the name `root`.
fn has_keys_as(root: &str, stacks: &[&LoadedStack], regions: &Regions<'_>) -> bool {
    stacks.iter().any(|stack| {
        let mut target = stack.target();
        target.name = stack.name.replacen(&stack.root.0, root, 1);
        let hashes = stack.resources.keys().map(|id| target.hash(id).to_be_bytes());
        hashes
            .flat_map(|bytes| [KeyId::single_region(bytes), KeyId::multi_region(bytes)])
            .any(|id| regions.find(&key_arn(&stack.region, stack.account, id)).is_some())
    })
}

/// Returns the ARNs of an alias or identity that only `earlier` has, and of one that only `stacks` have, unless they also
/// share a name. A generated name does not count as shared, because two services may use one logical ID.
fn contrast<'a>(earlier: &[&'a StackResource], stacks: &[&'a LoadedStack]) -> Option<(&'a str, &'a str)> {
    let mut defined = BTreeMap::new();
    for stack in stacks {
        let target = stack.target();
        for (id, resource) in &stack.resources {
            if ![KEY, REPLICA_KEY].contains(&resource.kind.as_str()) {
                let is_generated = resource.arn.ends_with(&target.generated_name(id));
                defined.insert(resource_name(&resource.arn), (resource, is_generated));
            }
        }
    }
    let mut only_earlier = None;
    for resource in earlier.iter().filter(|resource| resource.key_id().is_none()) {
        match defined.remove(&resource_name(&resource.arn)) {
            Some((_, false)) => return None,
            Some((_, true)) => {}
            None => only_earlier = only_earlier.or(Some(resource.arn.as_str())),
        }
    }
    let (only_new, _) = defined.into_values().find(|(resource, _)| !resource.is_state_machine_role)?;
    Some((only_earlier?, &only_new.arn))
}

/// Returns a warning if the guess takes over an existing stack. `earlier` has the resources of earlier starts.
pub(super) fn check(
    guess: &Guess,
    regions: &Regions<'_>,
    catalog: &Catalog,
    earlier: &Stacks,
    update: bool,
) -> Result<Option<String>, String> {
    let (name, path) = (&guess.target.name, guess.file.display());
    let (account, region) = guess.target.place();
    let flag = |name: &str| format!("--seed-file {name}@{region}={path}");
    let root = (name.clone(), region.clone(), account);
    let stacks = Vec::from_iter(catalog.stacks.iter().filter(|stack| stack.root == root));
    let earlier = Vec::from_iter(earlier.iter().filter(|resource| resource.root.as_ref() == Some(&root)));
    let has_keys = has_keys_as(name, &stacks, regions);
    if !has_keys && let Some(other) = guess.other_names.iter().find(|other| has_keys_as(other, &stacks, regions)) {
        return Err(format!(
            "the data directory has the stack {other}, which may come from {path} or another file of that name; load the \
             file that owns its keys with --seed-file {other}@{region}=FILE, or for new keys, use {}",
            flag(name)
        ));
    }
    if !has_keys && earlier.is_empty() {
        return Ok(None);
    }
    let source =
        guess.earlier_file.as_ref().map_or("a file that was not recorded".into(), |file| file.to_string_lossy());
    let fact = format!("the data directory has the stack {name} from {source}");
    let separate = format!("if it belongs to another service, use {}", flag("OTHER-NAME"));
    if has_keys
        && !guess.is_in_place
        && let Some((old, new)) = contrast(&earlier, &stacks)
    {
        return Err(format!(
            "{fact}, whose keys {path} would share, although it has {new} instead of {old}; {separate}, or for the same \
             stack, {}",
            flag(name)
        ));
    }
    if update {
        return Err(format!("{fact}; to update that stack from {path}, use {}, or {separate}", flag(name)));
    }
    Ok(Some(format!("keyrum: warning: {fact}, and {path} now takes over its keys; {separate}\n")))
}
