//! Keeps a CloudFormation template from silently getting the wrong keys when Keyrum has to guess the name of its stack.
//!
//! A key's ID is a hash of its stack's name and its logical ID, so the name decides which keys a template gets. If
//! neither the user nor the data directory names a file's stack, `stack_names` *guesses* a name from the file's path.
//! If that stack exists, the file *takes it over*.
//!
//! The rule: a takeover causes a warning. It is rejected if the stack is recorded with a file at another path, and the
//! contents show that the new file belongs to another service, which would then share a key.
//!
//! Suppose that `builds/41/template.yaml` created the stack `template`, with the resource `Key` and `alias/orders`. A
//! `builds/42/template.yaml` with the same alias takes over the key. A `billing/template.yaml` that has `Key` with
//! `alias/billing` instead is rejected.
//!
//! A warning suffices only while a takeover changes nothing that exists. It is therefore also rejected if it would apply
//! an edit or, with `--update-stacks`, remove a resource. The user must name the stack to allow that.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_service::baseline::{Baseline, UpdateScope};
use keyrum_state::{StackResource, Stacks};
use keyrum_types::{KeyId, key_arn};

use super::canonical_name::CanonicalName;
use super::regions::Regions;
use crate::catalog::{Catalog, KEY, LoadedResource, LoadedStack, REPLICA_KEY};
use crate::stack_names::{EarlierFile, Guess, is_recordable};

/// Returns whether a key exists that `stacks` would define if their top-level stack had the name `root_name`.
fn has_keys_as(root_name: &str, stacks: &[&LoadedStack], regions: &Regions<'_>) -> bool {
    stacks.iter().any(|stack| {
        // The name of a nested stack starts with that of its top-level stack.
        let (current_root_name, ..) = &stack.root_stack;
        let mut target = stack.target();
        target.name = stack.name.replacen(current_root_name, root_name, 1);

        // Try every logical ID as both kinds of key. The hash of a resource that is not a key matches nothing.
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

/// Returns the resources of `stacks` other than keys.
fn named_resources<'a>(stacks: &[&'a LoadedStack]) -> BTreeMap<CanonicalName, NamedResource<'a>> {
    let mut named = BTreeMap::new();
    for stack in stacks {
        let target = stack.target();
        for (logical_id, resource) in &stack.resources {
            if ![KEY, REPLICA_KEY].contains(&resource.kind.as_str()) {
                let has_generated_name = resource.arn.ends_with(&target.generated_name(logical_id));
                named.insert(CanonicalName::of_arn(&resource.arn), NamedResource { resource, has_generated_name });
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
    let mut only_in_template = named_resources(stacks);
    let mut only_earlier = None;
    for resource in earlier.iter().filter(|resource| resource.key_id().is_none()) {
        match only_in_template.remove(&CanonicalName::of_arn(&resource.arn)) {
            Some(shared) if shared.has_generated_name => {}
            // A name that both chose shows that they are the same service.
            Some(_) => return None,
            // A leftover is no evidence, because the earlier file lacked it too.
            None if resource.is_leftover => {}
            None => only_earlier = only_earlier.or(Some(resource.arn.as_str())),
        }
    }

    // A stack that a version before 3.0 created may lack the role of a state machine, although its file has one.
    let only_new = only_in_template.into_values().find(|named| !named.resource.is_state_machine_role)?;
    Some(Mismatch { old: only_earlier?, new: &only_new.resource.arn })
}

/// Returns a resource that the earlier file had, and that an update from `stacks` would delete or disable. A leftover
/// does not count, because an update from the earlier file would remove it too.
fn find_removed<'a>(earlier: &[&'a StackResource], stacks: &[&LoadedStack]) -> Option<&'a StackResource> {
    let resources = stacks.iter().flat_map(|stack| stack.resources.values());
    let kept = BTreeSet::from_iter(resources.map(|resource| CanonicalName::of_arn(&resource.arn)));
    earlier.iter().copied().find(|resource| {
        !resource.is_leftover && !resource.is_retained && !kept.contains(&CanonicalName::of_arn(&resource.arn))
    })
}

/// Returns the flag that loads the guess's file as the stack `name`.
fn flag(guess: &Guess, name: &str) -> String {
    format!("--seed-file {name}@{}={}", guess.target.region, guess.file.display())
}

/// Returns a warning if a file gets new keys, although they exist under a stack name that it may have had before.
fn warn_of_new_keys(guess: &Guess, stacks: &[&LoadedStack], regions: &Regions<'_>) -> Option<String> {
    let EarlierFile::Unrecorded { former_names } = &guess.earlier_file else {
        return None;
    };
    let former = former_names.iter().find(|name| has_keys_as(name, stacks, regions))?;
    Some(format!(
        "keyrum: warning: {} gets new keys as the stack {}, although the data directory's stack {former} may come from \
         it; to keep that stack's keys, use {}\n",
        guess.file.display(),
        guess.target.name,
        flag(guess, former)
    ))
}

/// Returns the warning about a guess, if it needs one, or fails if the guess seems wrong.
///
/// `regions` has the cluster's state, `catalog` the stacks that are being loaded, and `earlier` the resources that
/// stacks had when Keyrum last ran.
pub(super) fn check(
    guess: &Guess,
    regions: &Regions<'_>,
    catalog: &Catalog,
    earlier: &Stacks,
    baseline: &Baseline,
) -> Result<Option<String>, String> {
    let name = &guess.target.name;
    let (account, region) = guess.target.place();
    let path = guess.file.display();

    // Consider only the guessed stack and its nested stacks, which share its root stack.
    let root = (name.clone(), region.clone(), account);
    let stacks = Vec::from_iter(catalog.stacks.iter().filter(|stack| stack.root_stack == root));
    let earlier = Vec::from_iter(earlier.iter().filter(|resource| resource.root.as_ref() == Some(&root)));
    let shares_keys = has_keys_as(name, &stacks, regions);

    let new_keys_warning = if shares_keys { None } else { warn_of_new_keys(guess, &stacks, regions) };
    let is_new_stack = !shares_keys && earlier.is_empty();
    if is_new_stack {
        return Ok(new_keys_warning);
    }

    // The file would take over an existing stack.
    let source = match &guess.earlier_file {
        EarlierFile::Unrecorded { .. } => "a file that was not recorded".into(),
        EarlierFile::Same(file) | EarlierFile::Other(file) => file.to_string_lossy(),
    };
    let situation = format!("the data directory has the stack {name} from {source}");
    let advice = format!("if it belongs to another service, use {}", flag(guess, "OTHER-NAME"));
    let same_stack = flag(guess, name);

    // Only a file at another path is compared. `Same` means that the paths do not tell the two files apart.
    if matches!(guess.earlier_file, EarlierFile::Other(_))
        && shares_keys
        && let Some(Mismatch { old, new }) = find_mismatch(&earlier, &stacks)
    {
        return Err(format!(
            "{situation}, whose keys {path} would share, although it has {new} instead of {old}; {advice}, or for the \
             same stack, {same_stack}"
        ));
    }
    if baseline.scope() == UpdateScope::Everything
        && let Some(removed) = find_removed(&earlier, &stacks)
    {
        return Err(format!(
            "{situation}, and an update from {path} would remove {}; to update that stack, use {same_stack}, or {advice}",
            removed.arn
        ));
    }

    // A file that has moved together with the data directory is certain enough.
    let is_same_file = matches!(guess.earlier_file, EarlierFile::Same(_)) && is_recordable(&guess.file);
    let is_edited =
        |resource: &&&StackResource| baseline.edits(CanonicalName::of_arn(&resource.arn).as_str()).has_any();
    if baseline.scope() == UpdateScope::Edits
        && !is_same_file
        && let Some(edited) = earlier.iter().find(is_edited)
    {
        return Err(format!(
            "{situation}, and {path} would change {}; to update that stack, use {same_stack}, or {advice}",
            edited.arn
        ));
    }

    // A stack can have `earlier` resources and yet get new keys: in data of Keyrum 1.4, a file's aliases count as its
    // stack's even if its keys are another stack's. The warning about the new keys is then the one that applies.
    let takeover_warning = format!("keyrum: warning: {situation}, and {path} now takes over its keys; {advice}\n");
    Ok(Some(new_keys_warning.unwrap_or(takeover_warning)))
}
