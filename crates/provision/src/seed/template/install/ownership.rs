//! Works out which resources belong to which stack, from the templates and from the record of earlier starts.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_service::KeySeed;
use keyrum_state::{Identity, StackResource, Stacks};
use keyrum_types::key_arn;

use super::absent_stacks::companions;
use super::difference::part;
use super::identity_update::{arn_if_from_template, parts_of};
use super::key_update::TAG;
use super::regions::{Existing, Regions, resource_name};
use crate::seed::template::catalog::Catalog;

/// Returns the resources that the templates define.
pub(super) fn of_templates(catalog: &Catalog, seeds: &[&KeySeed], identities: &[&Identity]) -> Stacks {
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

/// Returns the record of one of the templates' identities. A managed policy from `--seed-parameter` has none.
pub(super) fn of_identity<'s>(stacks: &'s Stacks, identity: &Identity) -> Option<&'s StackResource> {
    let arn = arn_if_from_template(identity, "")?;
    let (name, last) = (resource_name(&arn), arn.rsplit('/').next()?);
    stacks.iter().find(|resource| {
        // The first test needs no allocation.
        let end = resource.arn.get(resource.arn.len().saturating_sub(last.len())..);
        end.is_some_and(|end| end.eq_ignore_ascii_case(last)) && resource_name(&resource.arn) == name
    })
}

/// Returns the `wanted` resources with the parts that `earlier` templates gave them, and the leftovers that still exist.
pub(super) fn combine(
    regions: &Regions<'_>,
    wanted: &Stacks,
    earlier: &Stacks,
    seeds: &[&KeySeed],
    identities: &[&Identity],
) -> Stacks {
    let mut combined = wanted.clone();
    let by_name = BTreeMap::from_iter(identities.iter().map(|identity| (identity.name().lowercased(), *identity)));
    // A resource that returns to a stack has no record of its parts, so all of them count as a template's.
    for new in wanted.iter().filter(|new| earlier.get(&new.arn).is_none()) {
        let parts = match regions.find(&new.arn) {
            Some(Existing::Key(_, key)) => key.tags.keys().map(|name| part(TAG, name)).collect(),
            Some(Existing::Identity(identity)) => parts_of(identity),
            Some(Existing::Alias(..)) | None => continue,
        };
        combined.insert(StackResource { parts: &new.parts | &parts, ..new.clone() });
    }
    for old in earlier.iter() {
        let (successor, is_defined) = match (wanted.get(&old.arn), regions.find(&old.arn)) {
            (Some(same), _) => (Some(same), true),
            (None, None) => continue,
            // `--seed-parameter` or a stack of another partition may define the identity now.
            (None, Some(Existing::Identity(identity))) => {
                let new = by_name.get(&identity.name().lowercased());
                (new.and_then(|new| of_identity(wanted, new)), new.is_some())
            }
            // A plain seed file may define the key or alias now. A replica's assumed primary is no definition.
            (None, Some(Existing::Key(region, key))) => {
                let defines = |seed: &&KeySeed| {
                    seed.key == key.reference() && !seed.is_assumed && seed.regions().any(|own| own == region)
                };
                (None, seeds.iter().any(defines))
            }
            (None, Some(Existing::Alias(region, name, target))) => (
                None,
                seeds.iter().any(|seed| seed.key.account == target.account && seed.aliases_in(region).contains(&name)),
            ),
        };
        if let Some(successor) = successor {
            combined.insert(StackResource { parts: &successor.parts | &old.parts, ..successor.clone() });
        } else if !is_defined {
            combined.insert(StackResource { is_leftover: true, ..old.clone() });
        }
    }
    combined
}
