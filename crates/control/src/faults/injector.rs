//! Reaches the places that hold faults, and keeps their numbers unique.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use keyrum_peers::NodeName;
use keyrum_peers::faults::{Fault, InForce, Order};
use keyrum_runtime::World;
use keyrum_server::answers::AnswerInForce;
use keyrum_types::Region;

use super::error::FaultError;
use super::stores::MockStores;
use crate::Failure;
use crate::admin::{Admin, AdminError};
use crate::protocol::{ApiFaultRequest, Reply, Request};
use crate::running::RunningCluster;

/// The faults that each node reported, or why it did not.
pub type FaultsByNode = BTreeMap<NodeName, Result<Vec<InForce>, AdminError>>;

/// The holders of a running cluster's faults.
pub struct FaultInjector {
    /// The cluster.
    pub cluster: RunningCluster,
    /// Its nodes, which hold network and disk faults.
    pub nodes: BTreeMap<NodeName, Admin>,
    /// Its mock key stores.
    pub stores: MockStores,
}

impl FaultInjector {
    /// Prepares to handle a cluster's faults.
    pub fn new(cluster: RunningCluster) -> Result<Self, FaultError> {
        let world = World::real();
        Ok(Self {
            nodes: cluster.admins(&world),
            stores: MockStores::find(&world, &cluster)?,
            cluster,
        })
    }

    /// Returns the cluster's Regions.
    pub fn regions(&self) -> BTreeSet<&Region> {
        self.nodes.keys().map(|node| &node.region).collect()
    }

    /// Returns a Region's nodes, ordered by id.
    pub fn of(&self, region: &Region) -> Vec<NodeName> {
        let ours = self.nodes.keys().filter(|node| node.region == *region);
        ours.cloned().collect()
    }

    /// Returns every node's active faults.
    pub async fn list(&self) -> FaultsByNode {
        let listed = join_all(self.nodes.values().map(Admin::faults)).await;
        self.nodes.keys().cloned().zip(listed).collect()
    }

    /// Clears one fault, or all, on every node, and returns what each had.
    pub async fn clear(&self, number: Option<u64>) -> FaultsByNode {
        let clears = self.nodes.values().map(|admin| admin.lift_faults(number));
        let cleared = join_all(clears).await;
        self.nodes.keys().cloned().zip(cleared).collect()
    }

    /// Returns an unused number for a fault with these parts. Fails unless all their nodes respond, because a paused
    /// node would apply the fault later, when nobody expects it.
    pub async fn number_for(&self, parts: &[(NodeName, Fault)]) -> Result<u64, FaultError> {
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
        let of_api = self.api_faults(ApiFaultRequest::List).await;
        let of_api = of_api.iter().flatten().map(|fault| fault.number);
        let of_nodes = listed
            .values()
            .flatten()
            .flatten()
            .map(|fault| fault.number);
        let of_stores = self
            .stores
            .active()?
            .into_iter()
            .map(|fault| fault.number());
        let active = of_api.chain(of_nodes).chain(of_stores).max().unwrap_or(0);
        Ok(active.max(self.reserve(0).await) + 1)
    }

    /// Keeps the numbers through this one from being used again, and returns the greatest such number. A test that clears
    /// its fault at the end of a block then cannot hit a later fault. Without a supervisor, numbers are reused.
    pub(super) async fn reserve(&self, number: u64) -> u64 {
        let asked = ApiFaultRequest::Reserve(number);
        match self.cluster.request(Request::Answers { asked }).await {
            Ok(Reply::Reserved(greatest)) => greatest,
            _ => 0,
        }
    }

    /// Injects all parts of a fault under one number, or none.
    pub async fn put(
        &self,
        number: u64,
        parts: &[(NodeName, Fault)],
        for_ms: Option<u64>,
    ) -> Result<(), FaultError> {
        let puts = parts.iter().map(|(node, fault)| async move {
            let order = Order {
                number: Some(number),
                fault: fault.clone(),
                for_ms,
            };
            let put = self.nodes[node].put_fault(&order).await;
            put.map(|()| node)
                .map_err(|error| format!("{node}: {error}"))
        });
        let puts = join_all(puts).await;
        let failures: Vec<_> = puts.iter().filter_map(|put| put.clone().err()).collect();
        if failures.is_empty() {
            return Ok(());
        }
        // On the other nodes the number may belong to another fault.
        let injected = puts.iter().flatten().map(|node| &self.nodes[*node]);
        let rollbacks: Vec<_> = injected
            .map(|admin| admin.lift_faults(Some(number)))
            .collect();
        join_all(rollbacks).await;
        let failures = failures.join("; ");
        Err(FaultError::NotInjected { failures })
    }

    /// Sends a request about the endpoint's API faults. Without a supervisor there are none.
    pub(super) async fn api_faults(
        &self,
        asked: ApiFaultRequest,
    ) -> Result<Vec<AnswerInForce>, Failure> {
        if !self.cluster.has_control() && !matches!(asked, ApiFaultRequest::Put(_)) {
            return Ok(Vec::new());
        }
        match self.cluster.request(Request::Answers { asked }).await? {
            Reply::Answers(faults) => Ok(faults),
            other => Ok(other.into_message().map(|_| Vec::new())?),
        }
    }
}

/// Returns the error of a node that responded, but rejected the request.
pub(super) fn rejection(response: &Result<Vec<InForce>, AdminError>) -> Option<&AdminError> {
    let error = response.as_ref().err();
    error.filter(|error| matches!(error, AdminError::Refused { .. }))
}
