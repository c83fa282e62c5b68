//! Keeps a CloudFormation template from getting the wrong keys when Keyrum has to guess the name of its stack.
//!
//! A key's ID is a hash of its stack's name and its logical ID, so the name decides which keys a template gets. If
//! neither the user nor the data directory names a file's stack, `stack_names` *guesses* a name from the file's path.
//!
//! Suppose that `orders/template.yaml` created the stack `template`, with the resource `Key` and `alias/orders`. That
//! file is now gone, and `other/orders/template.yaml` is loaded. It gets the same stack name, so its `Key` would be the
//! existing key. If the new file also has `alias/orders`, it *takes over* the stack, with a warning. If it has
//! `alias/billing` instead, it seems to belong to another service, and Keyrum refuses to start.
//!
//! A wrong guess either gives a template another service's keys, or replaces its own with new ones. `install` calls
//! [`check`] for each guess before it changes anything, and Keyrum refuses to start if the existing resources suggest
//! either. Any other takeover only causes a warning, because Keyrum must start after an upgrade or in a moved checkout.
//! With `--update-stacks`, which changes existing resources, every takeover fails.

use std::collections::BTreeMap;

use keyrum_state::{StackResource, Stacks};
use keyrum_types::{KeyId, key_arn};

use super::regions::{Regions, resource_name};
use crate::seed::template::catalog::{Catalog, LoadedResource, LoadedStack};
use crate::seed::template::stack_names::Guess;
use crate::seed::template::stacks::{KEY, REPLICA_KEY};

/// Returns whether a key exists that `stacks` would define if their top-level stack had the name `root_name`.
fn has_keys_as(root_name: &str, stacks: &[&LoadedStack], regions: &Regions<'_>) -> bool {
    stacks.iter().any(|stack| {
        // The name of a nested stack starts with that of its top-level stack.
        let (current_root_name, ..) = &stack.root;
        let mut target = stack.target();
        target.name = stack.name.replacen(current_root_name, root_name, 1);

        stack
            .resources
            .keys()
            .map(|logical_id| target.hash(logical_id).to_be_bytes())
            .flat_map(|bytes| [KeyId::single_region(bytes), KeyId::multi_region(bytes)])
            .any(|id| regions.find(&key_arn(&stack.region, stack.account, id)).is_some())
    })
}

/// An alias, role, user or managed policy of a template.
struct NamedResource<'a> {
    resource: &'a LoadedResource,
    /// Whether the template leaves the name to be generated from the logical ID.
    has_generated_name: bool,
}

/// Returns the resources of `stacks` other than keys, by [`resource_name`].
fn named_resources<'a>(stacks: &[&'a LoadedStack]) -> BTreeMap<String, NamedResource<'a>> {
    let mut named = BTreeMap::new();
    for stack in stacks {
        let target = stack.target();
        for (logical_id, resource) in &stack.resources {
            if ![KEY, REPLICA_KEY].contains(&resource.kind.as_str()) {
                let has_generated_name = resource.arn.ends_with(&target.generated_name(logical_id));
                named.insert(resource_name(&resource.arn), NamedResource { resource, has_generated_name });
            }
        }
    }
    named
}

/// The evidence that a template belongs to another service than the existing stack.
struct Mismatch<'a> {
    /// The ARN of an alias or identity that only the existing stack has.
    old: &'a str,
    /// The ARN of one that only the template has.
    new: &'a str,
}

/// Returns a mismatch if `earlier` and `stacks` each have an alias or identity that the other lacks, and share no name.
/// A generated name does not count as shared, because two services may use one logical ID.
fn find_mismatch<'a>(earlier: &[&'a StackResource], stacks: &[&'a LoadedStack]) -> Option<Mismatch<'a>> {
    let mut unmatched = named_resources(stacks);
    let mut only_earlier = None;
    for resource in earlier.iter().filter(|resource| resource.key_id().is_none()) {
        match unmatched.remove(&resource_name(&resource.arn)) {
            Some(shared) if shared.has_generated_name => {}
            Some(_) => return None,
            None => only_earlier = only_earlier.or(Some(resource.arn.as_str())),
        }
    }

    // Version 1.4 generated no roles for state machines, so a new one is no evidence.
    let only_new = unmatched.into_values().find(|named| !named.resource.is_state_machine_role)?;
    Some(Mismatch { old: only_earlier?, new: &only_new.resource.arn })
}

/// Fails if the guess seems wrong, or returns a warning if it takes over an existing stack.
///
/// `regions` has the cluster's state, `catalog` the stacks that are being loaded, and `earlier` the resources that
/// stacks had when Keyrum last ran. `update` is whether `--update-stacks` is set.
pub(super) fn check(
    guess: &Guess,
    regions: &Regions<'_>,
    catalog: &Catalog,
    earlier: &Stacks,
    update: bool,
) -> Result<Option<String>, String> {
    let name = &guess.target.name;
    let (account, region) = guess.target.place();
    let path = guess.file.display();
    let flag = |name: &str| format!("--seed-file {name}@{region}={path}");

    // Consider only the guessed stack and its nested stacks, whose `root` identifies the top-level stack.
    let root = (name.clone(), region.clone(), account);
    let stacks = Vec::from_iter(catalog.stacks.iter().filter(|stack| stack.root == root));
    let earlier = Vec::from_iter(earlier.iter().filter(|resource| resource.root.as_ref() == Some(&root)));
    let has_keys = has_keys_as(name, &stacks, regions);

    // Fail if the file would get new keys, although they exist under a name that it may have had before.
    if !has_keys && let Some(other) = guess.other_names.iter().find(|other| has_keys_as(other, &stacks, regions)) {
        return Err(format!(
            "the data directory has the stack {other}, which may come from {path} or another file of that name; load the \
             file that owns its keys with --seed-file {other}@{region}=FILE, or for new keys, use {}",
            flag(name)
        ));
    }

    let is_new_stack = !has_keys && earlier.is_empty();
    if is_new_stack {
        return Ok(None);
    }

    // The file would take over an existing stack.
    let source =
        guess.earlier_file.as_ref().map_or("a file that was not recorded".into(), |file| file.to_string_lossy());
    let situation = format!("the data directory has the stack {name} from {source}");
    let advice = format!("if it belongs to another service, use {}", flag("OTHER-NAME"));

    // `is_in_place` means that the file has moved with the data directory or is a pipe, so a mismatch is only an edit.
    if has_keys
        && !guess.is_in_place
        && let Some(Mismatch { old, new }) = find_mismatch(&earlier, &stacks)
    {
        return Err(format!(
            "{situation}, whose keys {path} would share, although it has {new} instead of {old}; {advice}, or for the \
             same stack, {}",
            flag(name)
        ));
    }
    if update {
        return Err(format!("{situation}; to update that stack from {path}, use {}, or {advice}", flag(name)));
    }
    Ok(Some(format!("keyrum: warning: {situation}, and {path} now takes over its keys; {advice}\n")))
}
