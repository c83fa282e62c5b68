//! Sends faults to the components that store and apply them (the nodes, the endpoint and the mock key stores), and
//! allocates fault numbers.
//!
//! A fault on several nodes has one *part* for each node, and all parts share the fault's number. The endpoint's faults
//! are reached through the supervisor, the process that runs the nodes.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use keyrum_endpoint::api_faults::ActiveApiFault;
use keyrum_node::fault_rules::{FaultRule, FaultRules};
use keyrum_peers::NodeName;
use keyrum_peers::faults::{ActiveNodeFault, Fault, NodeFaultRequest};
use keyrum_runtime::World;
use keyrum_types::Region;

use super::error::FaultError;
use super::key_stores::MockStores;
use crate::ControlError;
use crate::admin_client::{AdminClient, AdminError};
use crate::discovery::RunningCluster;
use crate::supervisor::protocol::{ApiFaultRequest, Reply, Request};

/// The faults that each node reported, or the error of the request to that node.
pub type FaultsByNode = BTreeMap<NodeName, Result<Vec<ActiveNodeFault>, AdminError>>;

/// Clients for all components that hold a running cluster's faults.
pub struct FaultInjector {
    /// The cluster that these clients connect to.
    pub cluster: RunningCluster,
    /// The cluster's nodes, which hold network and disk faults.
    pub nodes: BTreeMap<NodeName, AdminClient>,
    /// The cluster's mock key stores.
    pub stores: MockStores,
    /// The faults that nodes inject when they start.
    pub rules: FaultRules,
}

impl FaultInjector {
    /// Creates the clients for a cluster's nodes, and finds its mock key stores.
    pub fn new(cluster: RunningCluster) -> Result<Self, FaultError> {
        let world = World::real();
        Ok(Self {
            nodes: cluster.admins(&world),
            stores: MockStores::find(&world, &cluster)?,
            rules: FaultRules::of(cluster.directory()),
            cluster,
        })
    }

    /// Returns the cluster's Regions.
    pub fn regions(&self) -> BTreeSet<&Region> {
        self.nodes.keys().map(|node| &node.region).collect()
    }

    /// Returns a Region's nodes, ordered by id.
    pub fn nodes_of(&self, region: &Region) -> Vec<NodeName> {
        let in_region = self.nodes.keys().filter(|node| node.region == *region);
        in_region.cloned().collect()
    }

    /// Returns every node's active faults.
    pub async fn list(&self) -> FaultsByNode {
        let listed = join_all(self.nodes.values().map(AdminClient::faults)).await;
        self.nodes.keys().cloned().zip(listed).collect()
    }

    /// Clears one fault, or all faults for `None`, on every node. Returns the faults that each node cleared.
    pub async fn clear(&self, number: Option<u64>) -> FaultsByNode {
        let clears = self.nodes.values().map(|admin| admin.clear_faults(number));
        let cleared = join_all(clears).await;
        self.nodes.keys().cloned().zip(cleared).collect()
    }

    /// Returns an unused number for a fault with these parts.
    ///
    /// Fails unless all target nodes respond, because a paused node would apply the fault unexpectedly when it resumes.
    pub async fn allocate_number(&self, parts: &[(NodeName, Fault)]) -> Result<u64, FaultError> {
        let listed = self.list().await;
        let failure = |(node, _): &(NodeName, Fault)| {
            let error = listed.get(node)?.as_ref().err()?;
            Some(format!("{node}: {error}"))
        };
        let failures: Vec<_> = parts.iter().filter_map(failure).collect();
        if !failures.is_empty() {
            let failures = failures.join("; ");
            return Err(FaultError::NotInjected { failures });
        }

        // Only the nodes of test clusters accept faults.
        if let Some(error) = listed.values().find_map(rejection) {
            return Err(FaultError::Invalid(error.to_string()));
        }

        // Find the greatest number in use, ignoring an endpoint or node whose faults could not be listed.
        let api_faults = self.api_faults(ApiFaultRequest::List).await;
        let api_numbers = api_faults.iter().flatten().map(|fault| fault.number);
        let node_numbers = listed.values().flatten().flatten().map(|fault| fault.number);
        let store_numbers = self.stores.active()?.into_iter().map(|fault| fault.number());
        let rules = self.rules.active(World::real().clock.now());
        let greatest_active = api_numbers
            .chain(rules.iter().map(|rule| rule.number))
            .chain(node_numbers)
            .chain(store_numbers)
            .max()
            .unwrap_or(0);

        // Reserving 0 reads the greatest reserved number. It also announces the fault to the supervisor.
        let greatest_reserved = self.reserve(0).await?;
        Ok(greatest_active.max(greatest_reserved) + 1)
    }

    /// Reserves all fault numbers up to and including `number`, and returns the greatest reserved number.
    ///
    /// Reserved numbers are never reused, even after a reset, so a test that clears its fault by number cannot clear a
    /// later, unrelated fault. Without a supervisor nothing is reserved, and the result is 0.
    pub(super) async fn reserve(&self, number: u64) -> Result<u64, FaultError> {
        if !self.cluster.has_reachable_supervisor() {
            return Ok(0);
        }
        let reply = self.cluster.request(Request::ApiFaults { request: ApiFaultRequest::Reserve(number) }).await;
        match reply.map_err(|error| FaultError::Invalid(error.to_string()))? {
            Reply::Reserved(greatest) => Ok(greatest),
            other => other.into_message().map(|_| 0).map_err(FaultError::Invalid),
        }
    }

    /// Injects all parts of a fault under one number. If any node fails, clears the parts that were injected.
    pub async fn inject_parts(
        &self,
        number: u64,
        parts: &[(NodeName, Fault)],
        for_ms: Option<u64>,
    ) -> Result<(), FaultError> {
        let injections = parts.iter().map(|(node, fault)| async move {
            let request = NodeFaultRequest { number: Some(number), fault: fault.clone(), for_ms };
            let result = self.nodes[node].inject_fault(&request).await;
            result.map(|()| node).map_err(|error| format!("{node}: {error}"))
        });
        let results = join_all(injections).await;
        let failures: Vec<_> = results.iter().filter_map(|result| result.clone().err()).collect();
        if failures.is_empty() {
            return Ok(());
        }
        // Roll back only where the injection succeeded. On the other nodes, the number may belong to another fault.
        let injected = results.iter().flatten().map(|node| &self.nodes[*node]);
        let rollbacks: Vec<_> = injected.map(|admin| admin.clear_faults(Some(number))).collect();
        join_all(rollbacks).await;
        let failures = failures.join("; ");
        Err(FaultError::NotInjected { failures })
    }

    /// Injects the `parts` of a fault into the running nodes, and stores its `rule` for the nodes that start later.
    pub async fn inject_rule(&self, rule: &FaultRule, parts: &[(NodeName, Fault)]) -> Result<(), FaultError> {
        let admins = || parts.iter().map(|(node, _)| &self.nodes[node]);

        self.inject_parts(rule.number, parts, rule.for_ms).await?;

        // Store no rule that might never be cleared: hosts do not share a data directory.
        if self.cluster.is_multi_host() {
            return Ok(());
        }
        if let Err(error) = self.rules.add(rule) {
            join_all(admins().map(|admin| admin.clear_faults(Some(rule.number)))).await;
            return Err(FaultError::Rules(error));
        }

        // Let the nodes save the captured state beside the rule.
        if parts.iter().any(|(_, fault)| fault.captures_state()) {
            join_all(admins().map(AdminClient::apply_fault_rules)).await;
        }
        Ok(())
    }

    /// Sends a request about the endpoint's API faults, and returns the faults in the reply. A cluster without a
    /// supervisor has no API faults, so there only an injection fails.
    pub(super) async fn api_faults(&self, request: ApiFaultRequest) -> Result<Vec<ActiveApiFault>, ControlError> {
        if !self.cluster.has_reachable_supervisor() && !matches!(request, ApiFaultRequest::Inject(_)) {
            return Ok(Vec::new());
        }
        match self.cluster.request(Request::ApiFaults { request }).await? {
            Reply::ApiFaults(faults) => Ok(faults),
            other => other.into_message().map(|_| Vec::new()).map_err(ControlError::Conflict),
        }
    }
}

/// Returns the error of a node that responded, but rejected the request.
pub(super) fn rejection<T>(response: &Result<T, AdminError>) -> Option<&AdminError> {
    let error = response.as_ref().err();
    error.filter(|error| matches!(error, AdminError::Rejected { .. }))
}
