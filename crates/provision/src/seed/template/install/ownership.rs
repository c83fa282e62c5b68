//! Works out which resources belong to which *stack*, that is, to which loaded CloudFormation template.
//!
//! The inputs are today's templates and the *record* that an earlier launch stored in every Region. The result is the
//! new record, with a [`StackResource`] for each key, alias, role, user and managed policy. A resource's *parts* name
//! the tags and policies that a template has set, such as `tag team`. An *update* (`--update-stacks`) can remove only
//! these, so tags and policies that were added through the API stay.
//!
//! Suppose that an edit removes a key's tag `team`, and a role. [`of_templates`] then returns neither. [`combine`] adds
//! both from the earlier record: the tag as a part of the key, and the role as a *leftover*, which an update deletes.
//!
//! Here, an *identity* is only a role, user or managed policy. A *seed* describes a key to create, with its aliases and
//! replicas. The *catalog* lists the loaded stacks and their resources.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_service::KeySeed;
use keyrum_state::{Identity, IdentityName, StackResource, Stacks};
use keyrum_types::key_arn;

use super::absent_stacks::companions;
use super::difference::part;
use super::identity_update::{arn_if_from_template, parts_of};
use super::key_update::TAG;
use super::regions::{Existing, Regions, resource_name};
use crate::seed::template::catalog::Catalog;

/// Returns the resources that the templates define.
pub(super) fn of_templates(catalog: &Catalog, seeds: &[&KeySeed], identities: &[&Identity]) -> Stacks {
    // The parts of each key and identity, by `resource_name`.
    let mut parts: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for seed in seeds {
        for region in seed.regions() {
            let tags = seed.settings_in(region).tags.iter().map(|(name, _)| part(TAG, name));
            parts.insert(key_arn(region, seed.key.account, seed.key.id), tags.collect());
        }
    }
    for identity in identities {
        let arn = arn_if_from_template(identity, "").unwrap_or_default();
        parts.insert(resource_name(&arn), parts_of(identity));
    }

    let mut stacks = Stacks::default();
    for stack in &catalog.stacks {
        for (logical_id, resource) in &stack.resources {
            let mut parts = parts.remove(&resource_name(&resource.arn)).unwrap_or_default();
            // An identity's parts also name its *companions*, the loaded stacks of its account. If a later launch omits
            // one, `absent_stacks` keeps the policies that it may have attached.
            if resource.arn.contains(":iam:") {
                parts.extend(companions(catalog, stack.account));
            }
            stacks.insert(StackResource {
                arn: resource.arn.clone(),
                stack: stack.name.clone(),
                logical_id: logical_id.clone(),
                root: Some(stack.root.clone()),
                is_retained: resource.is_retained,
                is_leftover: false,
                parts,
            });
        }
    }
    stacks
}

/// Returns the entry in `stacks` for one of the templates' identities. A managed policy from `--seed-parameter` has
/// none.
pub(super) fn of_identity<'s>(stacks: &'s Stacks, identity: &Identity) -> Option<&'s StackResource> {
    let arn = arn_if_from_template(identity, "")?;
    let name = resource_name(&arn);
    let suffix = arn.rsplit('/').next()?;

    stacks.iter().find(|resource| {
        // Comparing the ends first avoids the allocation of `resource_name` for most resources.
        let end = resource.arn.get(resource.arn.len().saturating_sub(suffix.len())..);
        end.is_some_and(|end| end.eq_ignore_ascii_case(suffix)) && resource_name(&resource.arn) == name
    })
}

/// Returns the new record: the `wanted` resources with the parts that `earlier` templates gave them, and the leftovers
/// that still exist. `seeds` are the keys of all seed files, and `identities` are those of the templates.
pub(super) fn combine(
    regions: &Regions<'_>,
    wanted: &Stacks,
    earlier: &Stacks,
    seeds: &[&KeySeed],
    identities: &[&Identity],
) -> Stacks {
    let mut combined = wanted.clone();

    // For a resource that exists but is not in the earlier record, the origin of its tags and policies is unknown.
    // Count all of them as a template's.
    for new in wanted.iter().filter(|new| earlier.get(&new.arn).is_none()) {
        let parts = match regions.find(&new.arn) {
            Some(Existing::Key(_, key)) => key.tags.keys().map(|name| part(TAG, name)).collect(),
            Some(Existing::Identity(identity)) => parts_of(identity),
            Some(Existing::Alias(..)) | None => continue,
        };
        combined.insert(StackResource { parts: &new.parts | &parts, ..new.clone() });
    }

    // Carry over what still matters from the earlier record.
    let by_name = BTreeMap::from_iter(identities.iter().map(|identity| (identity.name().lowercased(), *identity)));
    for old in earlier.iter() {
        match fate_of(old, regions, wanted, seeds, &by_name) {
            Fate::Continues(new) => {
                combined.insert(StackResource { parts: &new.parts | &old.parts, ..new.clone() });
            }
            Fate::Leftover => {
                combined.insert(StackResource { is_leftover: true, ..old.clone() });
            }
            Fate::Forgotten => {}
        }
    }
    combined
}

/// What becomes of a resource of the earlier record.
enum Fate<'s> {
    /// A template still defines it, as this resource.
    Continues(&'s StackResource),
    /// It exists, but nothing defines it.
    Leftover,
    /// It leaves the record, because it no longer exists, or because something other than a template defines it now.
    Forgotten,
}

/// Decides the fate of the resource `old`. `identities` are those of the templates, by their lowercase names.
fn fate_of<'s>(
    old: &StackResource,
    regions: &Regions<'_>,
    wanted: &'s Stacks,
    seeds: &[&KeySeed],
    identities: &BTreeMap<IdentityName, &Identity>,
) -> Fate<'s> {
    if let Some(same) = wanted.get(&old.arn) {
        return Fate::Continues(same);
    }

    match regions.find(&old.arn) {
        None => Fate::Forgotten,
        // `--seed-parameter` or a stack of another partition may define the identity now.
        Some(Existing::Identity(identity)) => match identities.get(&identity.name().lowercased()) {
            Some(new) => of_identity(wanted, new).map_or(Fate::Forgotten, Fate::Continues),
            None => Fate::Leftover,
        },
        // A seed file that is not a template may define the key or alias now. A seed that `is_assumed` does not count:
        // it only stands in for the primary key of a replica.
        Some(Existing::Key(region, key)) => {
            let is_defined = seeds
                .iter()
                .any(|seed| seed.key == key.reference() && !seed.is_assumed && seed.regions().any(|own| own == region));
            if is_defined { Fate::Forgotten } else { Fate::Leftover }
        }
        Some(Existing::Alias(region, name, target)) => {
            let is_defined =
                seeds.iter().any(|seed| seed.key.account == target.account && seed.aliases_in(region).contains(&name));
            if is_defined { Fate::Forgotten } else { Fate::Leftover }
        }
    }
}
