//! Finds the resources that templates created under version 1.4, which recorded no stacks.
//!
//! Such an identity has no creation date. Keys and aliases are found in the event history: only a template sets a key
//! policy without an API request ID. One start loaded one template, so a resource that was created in the same start as a
//! resource of a known stack belongs to that stack. Any other gets no stack, and is therefore never removed.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_consensus::HistoryEntry;
use keyrum_service::Service;
use keyrum_state::{Event, Feature, Identity, KeyRef, ManagedPolicy, Role, StackResource, Stacks, User};
use keyrum_types::{NodeId, Region, UnixMillis, alias_arn, key_arn};

use super::difference::part;
use super::identity_update::{arn_if_from_template, parts_of};
use super::key_update::TAG;
use super::regions::Regions;
use crate::seed::template::catalog::Catalog;

/// One Region's keys, aliases and identities that no API request created.
#[derive(Default)]
struct Seeded {
    creations: BTreeMap<String, Creation>,
    template_keys: BTreeSet<KeyRef>,
}

struct Creation {
    /// The key, or an alias's target.
    key: Option<KeyRef>,
    /// The node that loaded the template, and its start number.
    start: Option<(NodeId, u64)>,
    parts: BTreeSet<String>,
}

/// Returns the unique ID of an identity that has no creation date.
fn undated_id(identity: &Identity) -> Option<&str> {
    match identity {
        Identity::Role(Role { id, created, .. })
        | Identity::User(User { id, created, .. })
        | Identity::Policy(ManagedPolicy { id, created, .. }) => (*created == UnixMillis(0)).then_some(id),
        _ => None,
    }
}

impl Seeded {
    /// Reads the history up to the level that records stacks. Returns whether none of it was missing.
    async fn read(&mut self, node: &Service) -> Result<bool, String> {
        let (mut from, mut is_complete) = (1, true);
        loop {
            let part = node.group().history_part(from).await.map_err(|error| error.to_string())?;
            if part.through < from {
                return Ok(is_complete);
            }
            is_complete &= part.begins <= from;
            from = part.through + 1;
            for row in part.rows {
                let entry = HistoryEntry::from_row(&row.into()).map_err(|error| error.to_string())?;
                for event in &entry.events {
                    if matches!(event, Event::FeatureLevelRaised { level } if Feature::Stacks.applies_at(*level)) {
                        return Ok(is_complete);
                    }
                    self.add(node.region(), &entry, event);
                }
            }
        }
    }

    fn add(&mut self, region: &Region, entry: &HistoryEntry, event: &Event) {
        // The first keys may be created before the Region has reached the level that stores origins.
        let origin = entry.origin.as_ref();
        if origin.is_some_and(|origin| origin.details.request != [0; 16]) {
            return;
        }
        let start = origin.map(|origin| (origin.request.node, origin.request.boot));
        let (arn, key, parts) = match event {
            Event::KeyCreated { key } | Event::KeyReplicated { key, .. } => {
                let parts = key.tags.keys().map(|name| part(TAG, name)).collect();
                (key_arn(region, key.account, key.id), Some(key.reference()), parts)
            }
            Event::KeyPolicyPut { key, .. } if start.is_some() => {
                self.template_keys.insert(*key);
                let creation = self.creations.entry(key_arn(region, key.account, key.id));
                creation.and_modify(|creation| creation.start = start);
                return;
            }
            Event::AliasCreated { alias, target, .. } => {
                (alias_arn(region, target.account, alias), Some(*target), [].into())
            }
            Event::IdentityPut { record } if undated_id(&record.identity).is_some() => {
                let arn = arn_if_from_template(&record.identity, region.partition());
                (arn.unwrap_or_default(), None, parts_of(&record.identity))
            }
            _ => return,
        };
        self.creations.entry(arn).or_insert(Creation { key, start, parts });
    }

    /// Adds the templates' resources to `found`, each with the stack of another one that has the same key or start.
    fn assign(mut self, wanted: &Stacks, found: &mut Stacks) {
        self.creations.retain(|_, creation| creation.key.is_none_or(|key| self.template_keys.contains(&key)));
        let known = self
            .creations
            .iter()
            .filter_map(|(arn, creation)| Some((arn, creation, wanted.get(arn).or(found.get(arn))?.root.clone()?)));
        let known = Vec::from_iter(known);
        for (arn, creation) in &self.creations {
            let related = known.iter().filter(|(_, other, _)| {
                (other.key.is_some() && other.key == creation.key)
                    || (other.start.is_some() && other.start == creation.start)
            });
            let root = related.min_by_key(|(other, ..)| *other != arn).map(|(.., root)| root.clone());
            found.insert(StackResource {
                arn: arn.clone(),
                root,
                parts: creation.parts.clone(),
                ..StackResource::default()
            });
        }
    }
}

/// Returns the resources, and the Regions in which some may have been missed because the history is incomplete.
pub(super) async fn find(regions: &Regions<'_>, catalog: &Catalog, wanted: &Stacks) -> (Stacks, Vec<Region>) {
    let (mut found, mut unchecked, home) = (Stacks::default(), Vec::new(), regions.home_state());
    for record in home.identities() {
        let identity = &record.identity;
        if let Some((id, arn)) = undated_id(identity).zip(arn_if_from_template(identity, home.region().partition())) {
            let stack = catalog.stacks.iter().find(|stack| stack.target().unique_id(&id[..4], &arn) == id);
            let root = stack.map(|stack| stack.root.clone());
            found.insert(StackResource { arn, root, parts: parts_of(identity), ..StackResource::default() });
        }
    }
    for (region, state) in &regions.states {
        if state.total_keys() > 0 || !found.is_empty() {
            let mut seeded = Seeded::default();
            if seeded.read(regions.nodes[region]).await != Ok(true) && state.total_keys() > 0 {
                unchecked.push(region.clone());
            }
            seeded.assign(wanted, &mut found);
        }
    }
    (found, unchecked)
}

#[cfg(test)]
mod tests {
    use keyrum_types::KeyId;

    use super::*;

    /// Catches an update of old data that would remove the key of a plain seed file or of another template.
    #[test]
    fn only_keys_of_the_same_start_join_a_stack() {
        let (account, mut seeded) = ("111122223333".parse().unwrap(), Seeded::default());
        for (number, arn, start) in [(1, "current", 1), (2, "removed", 1), (3, "other", 2), (4, "plain", 3)] {
            let key = KeyRef { account, id: KeyId::single_region([number; 16]) };
            seeded.template_keys.extend((arn != "plain").then_some(key));
            seeded
                .creations
                .insert(arn.to_owned(), Creation { key: Some(key), start: Some((1, start)), parts: [].into() });
        }
        let root = Some(("app".to_owned(), "us-east-1".parse().unwrap(), account));
        let current = StackResource { arn: "current".to_owned(), root, ..StackResource::default() };
        let mut found = Stacks::default();
        seeded.assign(&vec![current].into(), &mut found);
        let found = Vec::from_iter(found.iter().map(|resource| (&*resource.arn, resource.root.is_some())));
        assert_eq!(found, [("current", true), ("other", false), ("removed", true)]);
    }
}
