//! Reads and changes the running Regions on behalf of the stacks.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use keyrum_service::{IamTransaction, Service};
use keyrum_state::{Identity, Key, KeyRef, StackResource, Stacks, State};
use keyrum_types::{AccountId, AliasName, Arn, Region, Resource};

use super::identity_update::arn_if_from_template;

/// The number of resources that are changed concurrently.
pub(super) const BATCH_SIZE: usize = 64;

/// One node of each Region, with its state at the last [`refresh`](Self::refresh).
pub(super) struct Regions<'a> {
    pub(super) nodes: &'a BTreeMap<Region, &'a Service>,
    pub(super) states: BTreeMap<Region, Arc<State>>,
    /// The node of the Region that manages the identities.
    home: &'a Service,
    /// The identities that templates have created, by [`resource_name`].
    identities: BTreeMap<String, Identity>,
}

/// A resource that exists.
pub(super) enum Existing<'a> {
    Key(&'a Region, &'a Key),
    Alias(&'a Region, AliasName, KeyRef),
    Identity(&'a Identity),
}

/// Returns what identifies the resource with an ARN. An identity is the same in every partition, and stays the same if its
/// path or the case of its name changes.
pub(super) fn resource_name(arn: &str) -> String {
    let Some((kind, rest)) = arn.split_once(":iam::").and_then(|(_, rest)| rest.split_once('/')) else {
        return arn.to_owned();
    };
    format!("{kind}/{}", rest.rsplit('/').next().unwrap_or(rest)).to_ascii_lowercase()
}

impl<'a> Regions<'a> {
    pub(super) async fn read(nodes: &'a BTreeMap<Region, &'a Service>) -> Result<Self, String> {
        let home = nodes.values().next().and_then(|node| nodes.get(&node.identities().identity_home()));
        let home = home.ok_or("the Region that manages identities is not running")?;
        let mut regions = Self { nodes, states: BTreeMap::new(), home, identities: BTreeMap::new() };
        regions.refresh().await?;
        Ok(regions)
    }

    pub(super) async fn refresh(&mut self) -> Result<(), String> {
        for (region, node) in self.nodes {
            let state = node.state_to_seed().await.map_err(|error| error.to_string())?;
            self.states.insert(region.clone(), state);
        }
        let identities = self.home_state().identities().filter_map(|record| {
            let arn = arn_if_from_template(&record.identity, "")?;
            Some((resource_name(&arn), record.identity.clone()))
        });
        self.identities = identities.collect();
        Ok(())
    }

    pub(super) fn home_state(&self) -> &State {
        &self.states[self.home.region()]
    }

    pub(super) fn find(&self, arn: &str) -> Option<Existing<'_>> {
        let Some(parts) = Arn::parse(arn) else {
            return self.identities.get(&resource_name(arn)).map(Existing::Identity);
        };
        let (region, state) = self.states.get_key_value(&parts.region.parse::<Region>().ok()?)?;
        let account = parts.account.parse().ok()?;
        Some(match parts.resource {
            Resource::Key(id) => Existing::Key(region, state.key(KeyRef { account, id: id.parse().ok()? })?),
            Resource::Alias(name) => {
                let name = AliasName::new(name).ok()?;
                let target = state.alias(account, &name)?.target;
                Existing::Alias(region, name, target)
            }
        })
    }

    /// Returns the ARN that a resource has now. That of an identity differs from the template's until a new path is applied.
    pub(super) fn actual_arn(&self, arn: &str) -> String {
        let identity = self.identities.get(&resource_name(arn));
        identity
            .and_then(|identity| arn_if_from_template(identity, arn.split(':').nth(1)?))
            .unwrap_or_else(|| arn.to_owned())
    }

    pub(super) fn with_actual_arns(&self, stacks: &Stacks) -> Stacks {
        let actual =
            |resource: &StackResource| StackResource { arn: self.actual_arn(&resource.arn), ..resource.clone() };
        Vec::from_iter(stacks.iter().map(actual)).into()
    }

    /// Returns the recorded resources. The Regions differ only if one is new or a start was interrupted.
    pub(super) fn recorded(&self) -> Stacks {
        let states = self.states.values().map(Arc::as_ref).chain([self.home_state()]);
        self.with_actual_arns(&Vec::from_iter(states.flat_map(|state| state.stacks().iter().cloned())).into())
    }

    /// Makes `stacks` the record of every Region.
    pub(super) async fn record(&self, stacks: &Stacks) -> Result<(), String> {
        for node in self.nodes.values() {
            node.record_stacks(stacks).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Changes an identity as the IAM API does.
    pub(super) async fn transact<T>(
        &self,
        identity: &Identity,
        run: impl Fn(&mut IamTransaction<'_>) -> T,
    ) -> Result<T, String> {
        let account: AccountId = identity.name().account().expect("a template has no session keys");
        let context = self.home.seed_context(account);
        let run = move |transaction: &mut IamTransaction<'_>| Ok::<_, Infallible>(run(transaction));
        let result = self.home.identities().run_iam_request(&context, None, run).await;
        let Ok(result) = result.map_err(|error| error.to_string())?;
        Ok(result)
    }
}
