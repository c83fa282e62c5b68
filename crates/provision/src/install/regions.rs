//! Reads and changes the running Regions while seed files are installed.
//!
//! [`Regions`] finds a resource by its ARN in the states that it last read. Keys and aliases belong to one Region. An
//! identity is always changed in the home Region.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyrum_service::Service;
use keyrum_state::{FEATURE_LEVEL_SUPPORTED, Identity, Key, KeyRef, StackResource, Stacks, State};
use keyrum_types::{AliasName, Arn, Region, Resource, partition_of};
use tokio::time::{Instant, sleep};

use super::canonical_name::{CanonicalName, arn_of, has_generated_id, id_of};
use super::provenance::Provenance;

/// How long to wait for a new cluster to reach its feature level.
const FEATURE_LEVEL_WAIT: Duration = Duration::from_secs(10);

/// The service of one node in each Region.
pub(crate) type RegionServices<'s> = BTreeMap<Region, &'s Service>;

/// The state of each Region.
pub(super) type States = BTreeMap<Region, Arc<State>>;

/// Returns the latest state of each Region.
pub(super) async fn latest_states(nodes: &RegionServices<'_>) -> Result<States, String> {
    let mut states = States::new();
    for (region, node) in nodes {
        states.insert(region.clone(), node.state_to_seed().await.map_err(|error| error.to_string())?);
    }
    Ok(states)
}

/// One node of each Region, with its state at the last [`refresh`](Self::refresh).
pub(super) struct Regions<'a> {
    pub(super) nodes: &'a RegionServices<'a>,
    pub(super) states: States,
    /// The node of the Region that manages the identities.
    pub(super) home: &'a Service,
    /// The identities that stacks have created.
    identities: BTreeMap<CanonicalName, Identity>,
}

/// A resource that exists.
pub(super) enum Existing<'a> {
    /// A key or replica key.
    Key(&'a Region, &'a Key),
    /// An alias, with the key that it points to.
    Alias(&'a Region, AliasName, KeyRef),
    /// A role, user or managed policy that a stack has created.
    Identity(&'a Identity),
}

impl<'a> Regions<'a> {
    /// Reads the state of each Region, once all have the latest feature level. After [`FEATURE_LEVEL_WAIT`], it proceeds
    /// with the levels that they have, which suffice if nothing must be changed.
    pub(super) async fn read(nodes: &'a RegionServices<'a>) -> Result<Self, String> {
        let deadline = Instant::now() + FEATURE_LEVEL_WAIT;
        let is_behind = |node: &&Service| node.group().state().feature_level() < FEATURE_LEVEL_SUPPORTED;
        while nodes.values().any(is_behind) && Instant::now() < deadline {
            sleep(Duration::from_millis(10)).await;
        }

        // Any node can name the home Region.
        let home = nodes
            .values()
            .next()
            .and_then(|node| nodes.get(&node.identities().identity_home()))
            .ok_or("the Region that manages identities is not running")?;

        let mut regions = Self { nodes, states: BTreeMap::new(), home, identities: BTreeMap::new() };
        regions.refresh().await?;
        Ok(regions)
    }

    /// Reads the states again, so that they include the changes since the last read.
    pub(super) async fn refresh(&mut self) -> Result<(), String> {
        self.states = latest_states(self.nodes).await?;

        // An identity belongs to a stack if its unique ID was generated for one, or is recorded as that in AWS.
        let home = self.home_state();
        let recorded_ids = BTreeSet::from_iter(home.stacks().iter().flat_map(|entry| Provenance::of(entry).unique_ids));
        let identities = home.identities().filter_map(|stored| {
            let identity = &stored.identity;
            let is_of_stack = has_generated_id(identity) || recorded_ids.contains(id_of(identity)?);
            is_of_stack.then(|| (CanonicalName::of_identity(identity), identity.clone()))
        });
        self.identities = identities.collect();
        Ok(())
    }

    /// Returns whether a stack has created an identity.
    pub(super) fn is_of_stack(&self, identity: &Identity) -> bool {
        self.identities.contains_key(&CanonicalName::of_identity(identity))
    }

    pub(super) fn home_state(&self) -> &State {
        &self.states[self.home.region()]
    }

    /// Returns the resource with an ARN, if it exists. An identity counts only if a stack has created it, and
    /// matches whatever the ARN's partition, path and case, which a [`CanonicalName`] omits.
    pub(super) fn find(&self, arn: &str) -> Option<Existing<'_>> {
        // `Arn` parses only the ARNs of keys and aliases.
        let Some(kms_arn) = Arn::parse(arn) else {
            return self.identities.get(&CanonicalName::of_arn(arn)).map(Existing::Identity);
        };

        let (region, state) = self.states.get_key_value(&kms_arn.region.parse::<Region>().ok()?)?;
        let account = kms_arn.account.parse().ok()?;
        Some(match kms_arn.resource {
            Resource::Key(id) => Existing::Key(region, state.key(KeyRef { account, id: id.parse().ok()? })?),
            Resource::Alias(name) => {
                let name = AliasName::new(name).ok()?;
                let target = state.alias(account, &name)?.target;
                Existing::Alias(region, name, target)
            }
        })
    }

    /// Returns the ARN that a resource has now. An identity's differs from the template's until a new path is applied.
    pub(super) fn actual_arn(&self, arn: &str) -> String {
        if let Some(identity) = self.identities.get(&CanonicalName::of_arn(arn))
            && let Some(partition) = partition_of(arn)
            && let Some(actual) = arn_of(identity, partition)
        {
            return actual;
        }
        arn.to_owned()
    }

    /// Returns the same resources, each under its [`actual_arn`](Self::actual_arn).
    pub(super) fn with_actual_arns(&self, stacks: &Stacks) -> Stacks {
        let actual =
            |resource: &StackResource| StackResource { arn: self.actual_arn(&resource.arn), ..resource.clone() };
        Vec::from_iter(stacks.iter().map(actual)).into()
    }

    /// Returns the resources in any Region's inventory. The inventories differ only if a Region is new or a start was
    /// interrupted.
    pub(super) fn inventory(&self) -> Stacks {
        // The home Region comes last, so that its entry for an ARN replaces the others.
        let states = self.states.values().map(Arc::as_ref).chain([self.home_state()]);
        let entries = states.flat_map(|state| state.stacks().iter());
        let resources = Vec::from_iter(entries.filter(|entry| !entry.kind().is_in_baseline()).cloned());
        self.with_actual_arns(&resources.into())
    }

    /// Makes `stacks` the inventory of every Region.
    pub(super) async fn store_inventory(&self, stacks: &Stacks) -> Result<(), String> {
        for node in self.nodes.values() {
            node.record_stacks(stacks).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}
