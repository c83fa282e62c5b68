//! Implements `settle`, which waits until all messages between Regions are delivered, and `step`, which delivers one
//! message that a `hold` fault is holding back.
//!
//! Regions replicate changes by sending each other numbered messages, over one *channel* for each sender and receiver.
//! Both operations read each Region's message counters with a linearizable read on every node, which also makes each
//! node catch up. The Regions cannot be read at one instant, but their counters only grow. Two equal rounds of readings
//! therefore prove that no message was sent or delivered in between.
//!
//! `settle` fails at once if a fault prevents propagation, and otherwise after 30 seconds without progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_consensus::Voters;
use keyrum_peers::NodeName;
use keyrum_peers::faults::{Fault, FaultScope};
use keyrum_service::{NextMessage, Propagation, PropagationQuery};
use keyrum_types::Region;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::ControlError;
use crate::admin_client::{AdminClient, AdminError};
use crate::faults::FaultInjector;

/// How long to wait without any progress before failing.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The initial delay between two rounds of readings. It doubles while nothing changes.
const BACKOFF_MIN: Duration = Duration::from_millis(1);
/// The maximum delay between two rounds of readings.
const BACKOFF_MAX: Duration = Duration::from_millis(25);

/// An active fault: the node that holds it, its number, and the fault itself.
type NodeFault = (NodeName, u64, Fault);

/// What a wait covers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WaitFor {
    /// The delivery of every message that is not held.
    Deliveries,
    /// The deliveries, and the custom key stores that are changing their state. Each node also commits its
    /// pending work, and ends its *propagation delay*, which hides new writes to emulate eventual consistency.
    Everything,
}

/// The response to `POST /_keyrum/step`.
#[derive(Debug, Serialize, Deserialize)]
pub struct StepResponse {
    /// The delivered message, or `None` if no message was held.
    pub delivered: Option<DeliveredMessage>,
    /// How many messages are still waiting.
    pub waiting: usize,
}

/// A message that a step has delivered.
#[derive(Debug, Serialize, Deserialize)]
pub struct DeliveredMessage {
    /// The sending Region.
    pub from: Region,
    /// The receiving Region.
    pub to: Region,
    /// The kind of message, such as `confirmation`.
    pub message: String,
    /// The ID of the key that the message is about.
    pub key: Option<String>,
}

#[derive(Debug, thiserror::Error)]
enum PropagationError {
    #[error("the cluster cannot settle while fault {number} ({what}) is active; clear that fault first")]
    Faulted { number: u64, what: String },
    #[error("nothing was delivered: no hold is active, so messages do not wait for a step; inject `hold` first")]
    NoHold,
    #[error("{region} has no quorum ({cause}); restart its nodes or clear its faults with `keyrum fault heal`")]
    NoQuorum { region: Region, cause: String },
    #[error("messages from {from} to {to} cannot be delivered while fault {number} is active; clear that fault first")]
    Partitioned { from: Region, to: Region, number: u64 },
    #[error("nothing has propagated for {} s: {what}; check the Regions with `keyrum cluster status`", STALL_TIMEOUT.as_secs())]
    Stalled { what: String },
}

impl From<PropagationError> for ControlError {
    fn from(error: PropagationError) -> Self {
        Self::conflict(error)
    }
}

/// Waits until every message has been delivered, and every write is applied and visible on every node. A hold of
/// one key keeps that key's messages back, and lets everything else settle.
pub async fn settle(injector: &FaultInjector) -> Result<(), ControlError> {
    let mut watcher = PropagationWatcher::new(injector).await?;
    check_can_settle(&watcher.faults)?;
    watcher.wait_until_quiet(WaitFor::Everything).await
}

/// Fails if one of these faults keeps writes from becoming visible.
fn check_can_settle(faults: &[NodeFault]) -> Result<(), ControlError> {
    let blocks =
        |(_, _, fault): &&NodeFault| matches!(fault, Fault::Hold { key: None, .. } | Fault::Lag | Fault::Outage { .. });
    if let Some((node, number, fault)) = faults.iter().find(blocks) {
        let description = match fault {
            Fault::Hold { .. } => "hold".to_owned(),
            Fault::Lag => format!("lag in {}", node.region),
            _ => format!("outage of {}", node.region),
        };
        return Err(PropagationError::Faulted { number: *number, what: description }.into());
    }
    Ok(())
}

/// Works like [`settle`], for a caller that already knows the running nodes and their faults. Returns the nodes that
/// have caught up.
pub async fn settle_nodes(
    admins: &BTreeMap<NodeName, AdminClient>,
    running: Vec<NodeName>,
    faults: Vec<(NodeName, u64, Fault)>,
) -> Result<Vec<NodeName>, ControlError> {
    check_can_settle(&faults)?;
    let regions = BTreeSet::from_iter(admins.keys().map(|node| node.region.clone()));
    let mut watcher = PropagationWatcher::from_nodes(admins, Vec::from_iter(regions), running, faults)?;
    watcher.wait_until_quiet(WaitFor::Everything).await?;
    Ok(watcher.nodes)
}

/// Waits until every message that is not held has been delivered. Unlike [`settle`], it does not fail merely because a
/// `hold`, `lag` or `outage` fault is active.
pub(crate) async fn deliver_all(injector: &FaultInjector) -> Result<(), ControlError> {
    PropagationWatcher::new(injector).await?.wait_until_quiet(WaitFor::Deliveries).await
}

/// Delivers the first held message, in the order of the Regions, and waits until its effects have been applied.
pub async fn step(injector: &FaultInjector) -> Result<StepResponse, ControlError> {
    let mut watcher = PropagationWatcher::new(injector).await?;
    if !watcher.faults.iter().any(|(_, _, fault)| matches!(fault, Fault::Hold { .. })) {
        return Err(PropagationError::NoHold.into());
    }
    watcher.wait_until_quiet(WaitFor::Deliveries).await?;

    // Prefer a channel that is not partitioned. If all are, the first one causes the error below.
    let pending: Vec<_> = watcher.pending().collect();
    let reachable = pending.iter().find(|(from, to, _)| watcher.check_not_partitioned(from, to).is_ok());
    let Some(&(from, to, next)) = reachable.or(pending.first()) else {
        return Ok(StepResponse { delivered: None, waiting: 0 });
    };
    watcher.check_not_partitioned(from, to)?;

    let delivered =
        DeliveredMessage { from: from.clone(), to: to.clone(), message: next.kind.clone(), key: next.key.clone() };
    let mut number = Some(next.number);
    while let Some(released) = number {
        watcher.release = Some((delivered.from.clone(), delivered.to.clone(), released));
        watcher.wait_until_quiet(WaitFor::Deliveries).await?;
        // A concurrent request may have given the message a new number before it was released.
        number = watcher.number_of(&delivered).filter(|number| *number > released);
    }

    let channels = watcher.readings.values().flat_map(|region| region.channels.values());
    Ok(StepResponse { delivered: Some(delivered), waiting: channels.map(|channel| channel.waiting).sum() })
}

/// Polls the message counters of all Regions until they stop changing.
struct PropagationWatcher<'i> {
    admins: &'i BTreeMap<NodeName, AdminClient>,
    /// The Regions, in the order in which their messages are released.
    order: Vec<Region>,
    faults: Vec<NodeFault>,
    /// The nodes that respond.
    nodes: Vec<NodeName>,
    /// The sender, receiver and number of a message that the next round releases.
    release: Option<(Region, Region, u64)>,
    /// The last round of readings.
    readings: BTreeMap<Region, Propagation>,
}

impl<'i> PropagationWatcher<'i> {
    async fn new(injector: &'i FaultInjector) -> Result<Self, ControlError> {
        let running = injector.cluster.running_nodes().await?;
        let listed = join_all(running.iter().map(|node| injector.nodes[node].faults())).await;
        let (mut nodes, mut faults) = (Vec::new(), Vec::new());
        for (node, listed) in running.into_iter().zip(listed) {
            match listed {
                Ok(active) => {
                    faults.extend(active.into_iter().map(|active| (node.clone(), active.number, active.fault)));
                    nodes.push(node);
                }
                Err(error @ AdminError::Rejected { .. }) => {
                    return Err(ControlError::conflict(error));
                }
                Err(_) => {}
            }
        }
        let order = injector.cluster.order.clone();
        Ok(Self::from_nodes(&injector.nodes, order, nodes, faults)?)
    }

    /// Creates a watcher for the running `nodes`. Fails unless every Region has a quorum of nodes that are not
    /// isolated.
    fn from_nodes(
        admins: &'i BTreeMap<NodeName, AdminClient>,
        order: Vec<Region>,
        mut nodes: Vec<NodeName>,
        faults: Vec<NodeFault>,
    ) -> Result<Self, PropagationError> {
        // An isolated node cannot catch up, and would delay every round.
        let is_isolation = |fault: &Fault| matches!(fault, Fault::Cut { with: FaultScope::Nodes, .. });
        nodes.retain(|node| !faults.iter().any(|(other, _, fault)| other == node && is_isolation(fault)));
        for region in BTreeSet::from_iter(admins.keys().map(|node| &node.region)) {
            let id_in_region = |node: &NodeName| (node.region == *region).then_some(node.id);
            let up: Vec<_> = nodes.iter().filter_map(id_in_region).collect();
            let voters: Voters = admins.keys().filter_map(id_in_region).collect();
            if !voters.is_quorum(|id| up.contains(&id)) {
                let (up, all) = (up.len(), voters.all().len());
                let cause = format!("{up} of its {all} nodes are running and connected");
                return Err(PropagationError::NoQuorum { region: region.clone(), cause });
            }
        }
        Ok(Self { admins, order, faults, nodes, release: None, readings: BTreeMap::new() })
    }

    /// Polls until two rounds of readings are equal, and nothing that `scope` covers is outstanding.
    async fn wait_until_quiet(&mut self, scope: WaitFor) -> Result<(), ControlError> {
        let is_settling = scope == WaitFor::Everything;
        let mut backoff = BACKOFF_MIN;
        let mut last_progress = Instant::now();
        loop {
            let readings = self.read_counters(is_settling).await?;
            if readings != self.readings {
                self.readings = readings;
                backoff = BACKOFF_MIN;
                last_progress = Instant::now();
                continue;
            }

            let mut in_flight = None;
            for (from, to, _) in self.pending().filter(|(_, _, next)| !next.is_held) {
                self.check_not_partitioned(from, to)?;
                in_flight = Some(format!("messages from {from} to {to} are waiting"));
            }
            let store_in_transition = self
                .readings
                .iter()
                .find(|(_, region)| is_settling && region.stores_in_transition + region.hsm_keys_to_destroy > 0)
                .map(|(region, _)| format!("a custom key store in {region} is changing its state or deleting keys"));
            let rotating = self
                .readings
                .iter()
                .find(|(_, region)| region.rotations_released > 0)
                .map(|(region, _)| format!("a key rotation in {region} is pending"));
            let Some(description) = in_flight.or(store_in_transition).or(rotating) else {
                return Ok(());
            };

            if last_progress.elapsed() > STALL_TIMEOUT {
                return Err(PropagationError::Stalled { what: description }.into());
            }
            sleep(backoff).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
    }

    /// Reads every Region's counters through all of its nodes, so that each node catches up. Nodes that fail are
    /// excluded from later rounds. With `end_delays`, the nodes also end their propagation delays.
    async fn read_counters(&mut self, end_delays: bool) -> Result<BTreeMap<Region, Propagation>, PropagationError> {
        let release = self.release.take();
        let reads = self.nodes.iter().map(|node| {
            // Tell each node how many of its Region's messages the other Regions had received in the previous round.
            let received = |(other, progress): (&Region, &Propagation)| {
                Some((other.clone(), progress.channels.get(&node.region)?.received))
            };
            let release = release.clone().filter(|(from, ..)| *from == node.region);
            let query = PropagationQuery {
                committed: self.readings.iter().filter_map(received).collect(),
                release: release.map(|(_, to, number)| (to, number)),
                reveal: end_delays,
                ends_waits: true,
            };
            let admin = &self.admins[node];
            async move { admin.propagation(&query).await }
        });
        let responses = join_all(reads.collect::<Vec<_>>()).await;

        // Keep each Region's first successful reading. Fail only for a Region that has none.
        let mut regions = BTreeMap::new();
        let mut errors = BTreeMap::new();
        let mut failed_nodes = Vec::new();
        for (node, response) in self.nodes.iter().zip(responses) {
            match response {
                Ok(progress) => drop(regions.entry(node.region.clone()).or_insert(progress)),
                Err(error) => {
                    errors.insert(node.region.clone(), error.to_string());
                    failed_nodes.push(node.clone());
                }
            }
        }

        self.nodes.retain(|node| !failed_nodes.contains(node));
        match errors.into_iter().find(|(region, _)| !regions.contains_key(region)) {
            Some((region, cause)) => Err(PropagationError::NoQuorum { region, cause }),
            None => Ok(regions),
        }
    }

    /// Returns the sender, the receiver and the first message of each channel on which messages wait.
    fn pending(&self) -> impl Iterator<Item = (&Region, &Region, &NextMessage)> {
        let order = self.order.iter();
        let senders = order.filter_map(|from| Some((from, self.readings.get(from)?)));
        senders.flat_map(|(from, progress)| {
            let channels = progress.channels.iter();
            channels.filter_map(move |(to, channel)| Some((from, to, channel.next.as_ref()?)))
        })
    }

    /// Returns the number of a message, if it is the first one that waits in its channel.
    fn number_of(&self, message: &DeliveredMessage) -> Option<u64> {
        let channel = self.readings.get(&message.from)?.channels.get(&message.to)?;
        let next = channel.next.as_ref()?;
        (next.kind == message.message && next.key == message.key).then_some(next.number)
    }

    /// Fails if a fault on all nodes of either Region blocks the messages between the two Regions.
    fn check_not_partitioned(&self, from: &Region, to: &Region) -> Result<(), PropagationError> {
        let separates = |(node, _, fault): &&NodeFault| {
            let other = match &node.region {
                region if region == from => to,
                region if region == to => from,
                _ => return false,
            };
            let blocks_other_region = match fault {
                Fault::Outage { .. } | Fault::Cut { with: FaultScope::OtherRegions, .. } => true,
                Fault::Cut { with: FaultScope::These(other_ends), .. } => {
                    other_ends.iter().any(|end| end.region == *other && end.node.is_none())
                }
                _ => false,
            };
            let has_fault = |peer: &NodeName| {
                self.faults.iter().any(|(faulty_node, _, active)| faulty_node == peer && active == fault)
            };
            let mut region_nodes = self.nodes.iter().filter(|peer| peer.region == node.region);
            blocks_other_region && region_nodes.all(has_fault)
        };

        match self.faults.iter().find(separates) {
            Some((_, number, _)) => {
                Err(PropagationError::Partitioned { from: from.clone(), to: to.clone(), number: *number })
            }
            None => Ok(()),
        }
    }
}
