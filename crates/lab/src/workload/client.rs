//! The client of a workload, which chooses the Region and node of each request.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use keyrum_consensus::ReadMode;
use keyrum_types::{NodeId, Operation};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::api::{RecordingClient, Request, SDK_ATTEMPTS};
use super::{Phase, WorkloadContext};
use crate::experiment::Outcome;
use crate::node_choice::{NodeChoice, next_node};
use crate::seeded_rng::SeededRng;

/// The maximum number of times that `call_until_definite` makes a call.
const TRIES_MAX: u32 = 200;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Where a client sends its requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Route {
    /// To the cluster's endpoint, as an application does.
    #[default]
    Endpoint,
    /// To any node, even an unhealthy one, and without retries. Such a client finds bugs that routing would hide.
    Random,
    /// Always to one node, which is chosen by its number or role when the client starts.
    Node(NodeChoice),
}

/// A function that returns the leader of the Region with the given index, if there is one.
pub type LeaderOf = Rc<dyn Fn(usize) -> Option<NodeId>>;

/// A KMS client together with its routing, read mode and random number generator.
pub(crate) struct WorkloadClient {
    pub(crate) rng: SeededRng,
    pub(crate) api: RecordingClient,
    pub(crate) reads: ReadMode,
    /// The index of the Region that the client calls, unless a workload names another.
    pub(crate) home: usize,
    /// Whether the client calls only its home Region.
    pub(crate) stays_home: bool,
    pub(crate) route: Route,
    /// The node that the client calls in each Region, or `None` for the endpoint.
    pub(crate) nodes: Vec<Option<NodeId>>,
    /// The end of the most recent call in which an attempt had an unknown outcome.
    pub(crate) last_unknown_at: Option<Instant>,
    /// The operation and error of each rejected call since this list was last cleared.
    pub(crate) rejections: Vec<(Operation, Outcome)>,
    pub(crate) phase: Rc<Cell<Phase>>,
    /// Whether one of the client's final reads got no definite response.
    pub(crate) has_given_up: bool,
}

impl WorkloadClient {
    /// Chooses the node to call in each Region. If the route names a role, waits until a node has that role.
    pub(crate) async fn choose_nodes(&mut self, context: &WorkloadContext) {
        for region in 0..self.region_count() {
            if self.stays_home && region != self.home {
                continue;
            }
            self.nodes[region] = loop {
                let members = self.api.cluster().nodes_of(region);
                match self.route {
                    Route::Endpoint => break None,
                    Route::Random => break Some(self.rng.pick(&members)),
                    Route::Node(NodeChoice::Number(node)) => break Some(node),
                    Route::Node(role) => match role.select_from(&members, (context.leader_of)(region)) {
                        Ok(node) => break Some(node),
                        Err(_) => sleep(RETRY_INTERVAL).await,
                    },
                }
            };
        }
    }

    /// Returns whether the client should make further calls: the load phase continues, and a node that the client is
    /// pinned to is still in the cluster.
    pub(crate) fn is_working(&self) -> bool {
        let is_member = |node| self.api.cluster().nodes_of(self.home).contains(&node);
        self.phase.get() == Phase::Load && (self.route == Route::Random || self.nodes[self.home].is_none_or(is_member))
    }

    /// Returns whether the client's reads must reflect all acknowledged writes.
    pub(crate) fn has_strong_reads(&self) -> bool {
        matches!(self.reads, ReadMode::Linearizable | ReadMode::Lease)
    }

    pub(crate) fn region_count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns a random Region among those that the client may call.
    pub(crate) fn random_region(&mut self) -> usize {
        if self.stays_home { self.home } else { self.rng.index(self.nodes.len()) }
    }

    pub(crate) fn region_name(&self, region: usize) -> String {
        self.api.cluster().regions[region].clone()
    }

    /// Chooses new random nodes if the client's route is `Random`, and otherwise does nothing.
    pub(crate) fn switch_nodes(&mut self) {
        if self.route != Route::Random {
            return;
        }
        for region in 0..self.region_count() {
            self.nodes[region] = Some(self.rng.pick(&self.api.cluster().nodes_of(region)));
        }
    }

    /// Makes a call in the client's home Region.
    pub(crate) async fn call(&mut self, operation: Operation, input: Value) -> Outcome {
        self.call_in(self.home, operation, input).await
    }

    /// Makes a call in the given Region. A client with the route `Random` does not retry, and switches to the next node
    /// if it gets no definite response, that is, neither a success nor a rejection.
    pub(crate) async fn call_in(&mut self, region: usize, operation: Operation, input: Value) -> Outcome {
        let request =
            Request { region, node: self.nodes[region], operation: operation.name(), input: &input, reads: self.reads };
        let attempts = if self.route == Route::Random { 1 } else { SDK_ATTEMPTS };
        let outcome = self.api.call(request, attempts, &mut self.rng).await;
        if self.api.had_unknown_attempt {
            self.last_unknown_at = Some(Instant::now());
        }
        if matches!(outcome, Outcome::Refused { .. }) {
            self.rejections.push((operation, outcome.clone()));
        }
        if self.route == Route::Random
            && !outcome.is_definite()
            && let Some(node) = self.nodes[region]
        {
            self.nodes[region] = Some(next_node(&self.api.cluster().nodes_of(region), node));
        }
        outcome
    }

    /// Repeats a call until KMS executes or rejects it. Returns `None` if the call is rejected, or if all tries fail.
    ///
    /// The checker `durable` reports a final read that was given up. The run has then failed, so the client's later
    /// final reads get one try each.
    pub(crate) async fn call_until_definite(
        &mut self,
        region: usize,
        operation: Operation,
        input: Value,
    ) -> Option<Value> {
        for _ in 0..if self.has_given_up { 1 } else { TRIES_MAX } {
            match self.call_in(region, operation, input.clone()).await {
                Outcome::Done(response) => return Some(response),
                Outcome::Refused { .. } => return None,
                Outcome::NotDone(_) | Outcome::Unknown(_) => sleep(RETRY_INTERVAL).await,
            }
        }
        self.has_given_up = self.phase.get() == Phase::FinalReads;
        None
    }
}
