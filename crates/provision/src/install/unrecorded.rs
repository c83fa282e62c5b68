//! Works out which CloudFormation stack each resource belongs to, for data that Keyrum 1.4 wrote. Later versions store
//! that in the *inventory*, which `--update-stacks` needs to find what a template no longer defines.
//!
//! Suppose that version 1.4 loaded a template with the keys `A` and `B`, and that today's template has only `A`. The
//! event history shows that one *start*, a launch of a node, created both. Each start loaded one template, so `B`
//! belongs to the same stack as `A`, and `--update-stacks` may disable it. A resource without such a link gets no
//! stack, and is therefore never removed. `install` calls [`find`] if the inventory is missing, or a resource in it has
//! no stack.
//!
//! Templates are one format of *seed file*, a file of resources to create at a start. Two marks show that a template
//! created a resource under version 1.4: an identity has no creation date, and a key's policy was set without an API
//! request ID. A resource's *root* is the name, Region and account of its top-level stack.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_consensus::HistoryEntry;
use keyrum_service::Service;
use keyrum_state::{Event, Feature, Identity, KeyRef, ManagedPolicy, Role, StackResource, Stacks, User};
use keyrum_types::{NodeId, Region, UnixMillis, alias_arn, key_arn};

use super::canonical_name::{arn_of, has_generated_id};
use super::provenance::{SettingKind, settings_of};
use super::regions::Regions;
use crate::catalog::{Catalog, RootStack};

/// The request ID in the history of a command that no API request caused.
const NO_REQUEST_ID: [u8; 16] = [0; 16];

/// One Region's keys, aliases and identities that no API request created.
#[derive(Default)]
struct Seeded {
    /// The creation of each resource, by its ARN.
    creations: BTreeMap<String, Creation>,
    /// The keys that came from a template, and not from a seed file in another format.
    template_keys: BTreeSet<KeyRef>,
}

/// What the history shows about the creation of a resource.
struct Creation {
    /// The key, or an alias's target. An identity has none.
    key: Option<KeyRef>,
    /// The node that loaded the template, and its start number, if the history has them.
    start: Option<(NodeId, u64)>,
    /// The names of the tags and policies with which the resource was created.
    settings: BTreeSet<String>,
}

impl Creation {
    /// Returns whether two resources must be of one stack, because they share a key or a start.
    fn is_related_to(&self, other: &Self) -> bool {
        let has_same_key = self.key.is_some() && self.key == other.key;
        let has_same_start = self.start.is_some() && self.start == other.start;
        has_same_key || has_same_start
    }
}

/// A resource whose stack is known.
struct WithRoot<'a> {
    arn: &'a String,
    creation: &'a Creation,
    root: RootStack,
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

/// Returns an identity's ARN in a partition, or `None` unless a template has created the identity.
fn arn_if_from_template(identity: &Identity, partition: &str) -> Option<String> {
    if has_generated_id(identity) { arn_of(identity, partition) } else { None }
}

impl Seeded {
    /// Reads the history until the Region's *feature level*, the version of its rules, begins to record stacks. Returns
    /// whether none of that history was missing.
    async fn read_history(&mut self, node: &Service) -> Result<bool, String> {
        let mut from = 1;
        let mut is_complete = true;
        loop {
            // A page covers the log indexes up to `through`. The node has no history before `begins`.
            let page = node.group().history_chunk(from).await.map_err(|error| error.to_string())?;
            if page.through < from {
                return Ok(is_complete);
            }
            is_complete &= page.begins <= from;
            from = page.through + 1;

            for row in page.rows {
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

    /// Notes the resource that an event creates, unless an API request caused the event.
    fn add(&mut self, region: &Region, entry: &HistoryEntry, event: &Event) {
        // An entry's *origin* names the node and the request that caused it. The first keys may have none, because a
        // new Region stores origins only from a later feature level.
        let origin = entry.origin.as_ref();
        let has_request_id = origin.is_some_and(|origin| origin.details.request != NO_REQUEST_ID);
        if has_request_id {
            return;
        }
        let start = origin.map(|origin| (origin.request.node, origin.request.boot));

        let (arn, creation) = match event {
            Event::KeyCreated { key } | Event::KeyReplicated { key, .. } => {
                let settings = key.tags.keys().map(|name| SettingKind::Tag.named(name)).collect();
                (key_arn(region, key.account, key.id), Creation { key: Some(key.reference()), start, settings })
            }
            // Only a template sets a key policy without an API request. Without an origin, and so without a `start`, a
            // request cannot be ruled out. The start that set the policy replaces the one that created the key.
            Event::KeyPolicyPut { key, .. } if start.is_some() => {
                self.template_keys.insert(*key);
                if let Some(creation) = self.creations.get_mut(&key_arn(region, key.account, key.id)) {
                    creation.start = start;
                }
                return;
            }
            Event::AliasCreated { alias, target, .. } => {
                (alias_arn(region, target.account, alias), Creation { key: Some(*target), start, settings: [].into() })
            }
            Event::IdentityPut { row } if undated_id(&row.identity).is_some() => {
                // An undated identity that no template created gets an empty ARN, which names no resource.
                let arn = arn_if_from_template(&row.identity, region.partition()).unwrap_or_default();
                (arn, Creation { key: None, start, settings: settings_of(&row.identity) })
            }
            _ => return,
        };
        self.creations.entry(arn).or_insert(creation);
    }

    /// Adds the templates' resources to `found`, each with the root of a related resource, if one has a root. It
    /// replaces their earlier entries.
    ///
    /// A root is known from `wanted`, the resources of today's templates, or from what `found` already holds: the
    /// identities, and the resources of the Regions before this one.
    fn add_with_roots(mut self, wanted: &Stacks, found: &mut Stacks) {
        // Forget the keys of other seed files, and their aliases.
        self.creations.retain(|_, creation| creation.key.is_none_or(|key| self.template_keys.contains(&key)));

        let with_roots = Vec::from_iter(self.creations.iter().filter_map(|(arn, creation)| {
            let root = wanted.get(arn).or(found.get(arn))?.root.clone()?;
            Some(WithRoot { arn, creation, root })
        }));

        for (arn, creation) in &self.creations {
            // A resource with a key or a start is related to itself. Prefer that match, so that it keeps its own root.
            let related = || with_roots.iter().filter(|other| other.creation.is_related_to(creation));
            let source = related().find(|other| other.arn == arn).or_else(|| related().next());
            found.insert(StackResource {
                arn: arn.clone(),
                root: source.map(|other| other.root.clone()),
                details: creation.settings.clone(),
                ..StackResource::default()
            });
        }
    }
}

/// Returns the resources that version 1.4 created from templates, each with its root if that can be found. Also returns
/// the Regions in which some may have been missed because the history is incomplete. `catalog` has the stacks of
/// today's templates, and `wanted` their resources.
pub(super) async fn find(regions: &Regions<'_>, catalog: &Catalog, wanted: &Stacks) -> (Stacks, Vec<Region>) {
    let mut found = Stacks::default();

    // An identity's unique ID is a hash of its stack and its ARN, so it shows which loaded stack created the identity.
    let home = regions.home_state();
    for stored in home.identities() {
        let identity = &stored.identity;
        if let Some(id) = undated_id(identity)
            && let Some(arn) = arn_if_from_template(identity, home.region().partition())
        {
            // Every ID starts with four letters for its kind, such as `AROA` for a role.
            let kind_prefix = &id[.."AROA".len()];
            let stack = catalog.stacks.iter().find(|stack| stack.target().unique_id(kind_prefix, &arn) == id);
            let root = stack.map(|stack| stack.root_stack.clone());
            found.insert(StackResource { arn, root, details: settings_of(identity), ..StackResource::default() });
        }
    }

    // The history adds the keys and aliases, and links resources to each other.
    let mut incomplete_regions = Vec::new();
    for (region, state) in &regions.states {
        let has_keys = state.total_keys() > 0;
        // Even a Region without keys is read once anything is found, because its history may link the identities.
        if has_keys || !found.is_empty() {
            let mut seeded = Seeded::default();
            // A history that cannot be read counts as incomplete, and the part that was read is still used.
            let is_complete = seeded.read_history(regions.nodes[region]).await.unwrap_or(false);
            if has_keys && !is_complete {
                incomplete_regions.push(region.clone());
            }
            seeded.add_with_roots(wanted, &mut found);
        }
    }
    (found, incomplete_regions)
}

#[cfg(test)]
mod tests {
    use keyrum_types::KeyId;

    use super::*;

    /// Catches an update of old data that would remove the key of a plain seed file or of another template.
    #[test]
    fn only_keys_of_the_same_start_join_a_stack() {
        let account = "111122223333".parse().unwrap();
        let mut seeded = Seeded::default();
        for (number, arn, start) in [(1, "current", 1), (2, "removed", 1), (3, "other", 2), (4, "plain", 3)] {
            let key = KeyRef { account, id: KeyId::single_region([number; 16]) };
            if arn != "plain" {
                seeded.template_keys.insert(key);
            }
            seeded
                .creations
                .insert(arn.to_owned(), Creation { key: Some(key), start: Some((1, start)), settings: [].into() });
        }

        let root = Some(("app".to_owned(), "us-east-1".parse().unwrap(), account));
        let current = StackResource { arn: "current".to_owned(), root, ..StackResource::default() };
        let mut found = Stacks::default();
        seeded.add_with_roots(&vec![current].into(), &mut found);

        let found = Vec::from_iter(found.iter().map(|resource| (&*resource.arn, resource.root.is_some())));
        assert_eq!(found, [("current", true), ("other", false), ("removed", true)]);
    }
}
