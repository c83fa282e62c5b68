//! Keeps one follower behind, and sends it a request whose result it would get wrong from its own state.
//!
//! For example, a step removes a user's tag:
//!
//! 1. Before the write, the simulator holds the traffic between one follower and its peers. The model copies its objects.
//! 2. The write, and the reads that check it, go to the other nodes.
//! 3. `probes` compares the copy with the new objects, and finds that the user may no longer call Encrypt.
//! 4. That call is the first request that the follower gets. Its traffic resumes only once the call has arrived.
//!
//! Any earlier read would make the follower catch up, and hide the use of its own state.

use std::collections::BTreeMap;
use std::mem::swap;

use keyrum_consensus::ReadMode;
use tokio::sync::{mpsc, oneshot};

use super::aliases::Alias;
use super::entity::Entity;
use super::grants::Grant;
use super::indexes::RegionIndex;
use super::key::Key;
use super::{Model, Step};
use crate::workload::cluster_map::NodeLocation;

/// How often the follower gets a read of a changed object, although the result of some probe has changed too.
const READ_BACK_PERCENT: u64 = 20;

/// How often a kind of change takes its turn at a snapshot although no cache can hold the old result. A later change of
/// that kind may be a better test.
const UNCACHED_SNAPSHOT_PERCENT: u64 = 20;

/// What the model asks the simulator to hold back. The simulator serves these requests in order.
pub enum LagRequest {
    /// Waits until all nodes of the Region with this index have caught up, holds the traffic between one follower and its
    /// peers, and returns that follower. Drops the sender if the Region cannot do without one.
    Hold(usize, oneshot::Sender<NodeLocation>),
    /// Like `Hold`, but returns the follower at once, and holds its traffic only from the moment at which it forwards a
    /// proposal. Drops the second sender then.
    HoldAtProposal(usize, oneshot::Sender<NodeLocation>, oneshot::Sender<()>),
    /// Once all messages are delivered, holds the traffic between these nodes and the other Regions, and drops the sender.
    HoldRemoteTraffic(Vec<NodeLocation>, oneshot::Sender<()>),
    /// Once all messages are delivered, injects the `hold` fault into all Regions, and drops the sender.
    HoldMessages(oneshot::Sender<()>),
    /// Ends every kind of hold, and drops the sender once all messages are delivered.
    ReleaseAndDeliver(oneshot::Sender<()>),
    /// Ends the hold of a follower.
    Release,
    /// Ends the hold once a request that is sent now has reached the follower.
    ReleaseAfterRequest,
    /// Makes the leader purge the entries that the follower lacks, if its log is short enough, and ends the hold. Drops the
    /// sender once the follower has caught up.
    ReleaseAfterPurge(NodeLocation, oneshot::Sender<()>),
}

/// The model's way to the simulator.
pub(super) struct LagControl(pub(super) mpsc::UnboundedSender<LagRequest>);

impl LagControl {
    pub(super) fn send(&self, request: LagRequest) {
        // The send fails only if the run has ended.
        drop(self.0.send(request));
    }

    /// Returns the follower that is behind from now on, if the Region can do without one.
    pub(super) async fn hold(&self, region: RegionIndex) -> Option<NodeLocation> {
        let (reply, follower) = oneshot::channel();
        self.send(LagRequest::Hold(region.0, reply));
        follower.await.ok()
    }

    /// Sends a request, and waits until the simulator has carried it out.
    pub(super) async fn complete(&self, request: impl FnOnce(oneshot::Sender<()>) -> LagRequest) {
        let (reply, done) = oneshot::channel();
        self.send(request(reply));
        let _ = done.await;
    }
}

/// A follower that is behind, and the objects as it knows them.
pub(super) struct Lag {
    pub(super) follower: NodeLocation,
    pub(super) keys: Vec<Key>,
    pub(super) aliases: BTreeMap<(RegionIndex, String), Alias>,
    pub(super) grants: Vec<Grant>,
    pub(super) entities: Vec<Entity>,
}

impl Lag {
    pub(super) fn region(&self) -> RegionIndex {
        RegionIndex(self.follower.region)
    }
}

impl Model {
    /// Keeps a follower behind until the end of the step, unless one already is.
    pub(super) async fn hold_follower(&mut self, region: RegionIndex) {
        if self.lag.is_none()
            && let Some(follower) = self.lag_control.hold(region).await
        {
            self.lag = Some(Lag {
                follower,
                keys: self.keys.clone(),
                aliases: self.aliases.clone(),
                grants: self.grants.clone(),
                entities: self.entities.clone(),
            });
        }
    }

    /// Lets the follower catch up without a request.
    pub(super) fn release_follower(&mut self) {
        if self.lag.take().is_some() {
            self.lag_control.send(LagRequest::Release);
        }
    }

    /// Returns a random node of a Region, other than the `avoided` one.
    pub(super) fn draw_node(&mut self, region: RegionIndex, avoided: Option<NodeLocation>) -> NodeLocation {
        let nodes = self.nodes_of(region).into_iter();
        self.rng.pick(&Vec::from_iter(nodes.filter(|node| Some(*node) != avoided)))
    }

    pub(super) fn nodes_of(&self, region: RegionIndex) -> Vec<NodeLocation> {
        let cluster = &self.host.cluster;
        cluster.nodes_of(region.0).into_iter().map(|node| cluster.location(region.0, node)).collect()
    }

    /// Returns a read mode that promises current data.
    pub(super) fn draw_read_mode(&mut self) -> ReadMode {
        self.rng.pick(&[ReadMode::Linearizable, ReadMode::Lease])
    }

    /// Returns each read mode in turn, for a call that must be current in all of them.
    pub(super) fn next_read_mode(&mut self) -> ReadMode {
        const MODES: [ReadMode; 4] = [ReadMode::Local, ReadMode::Linearizable, ReadMode::Eventual, ReadMode::Lease];
        self.mode_turns += 1;
        MODES[self.mode_turns % MODES.len()]
    }

    /// Evaluates something on the objects as the follower knows them.
    pub(super) fn as_known_to<T>(&mut self, lag: &mut Lag, evaluate: impl FnOnce(&Self) -> T) -> T {
        self.swap_objects(lag);
        let result = evaluate(self);
        self.swap_objects(lag);
        result
    }

    fn swap_objects(&mut self, lag: &mut Lag) {
        swap(&mut self.keys, &mut lag.keys);
        swap(&mut self.aliases, &mut lag.aliases);
        swap(&mut self.grants, &mut lag.grants);
        swap(&mut self.entities, &mut lag.entities);
    }

    /// Sends the follower a request whose result the step has changed, and lets it catch up.
    pub(super) async fn check_follower(&mut self) -> Step {
        let Some(mut lag) = self.lag.take() else { return Ok(()) };

        // To the follower, a new object is like a deleted one.
        let new_keys = self.keys[lag.keys.len()..].iter().map(|key| Key { state: None, ..key.clone() });
        lag.keys.extend(new_keys);
        let new_entities = self.entities[lag.entities.len()..].iter();
        lag.entities.extend(new_entities.map(|entity| Entity { is_deleted: true, ..entity.clone() }));

        let read_backs = self.changed_read_backs(&lag);
        if read_backs.is_empty() {
            self.lag_control.send(LagRequest::Release);
            return Ok(());
        }

        // The wait for a snapshot also waits for all messages, so none may be held.
        let in_turn = if self.held_key.is_some() {
            None
        } else {
            read_backs.iter().copied().find(|read_back| self.snapshot_kinds.contains(&read_back.kind()))
        };
        let wants_probe = in_turn.is_some() || !self.rng.percent(READ_BACK_PERCENT);
        let changed = if wants_probe { self.draw_changed_probe(&mut lag) } else { None };
        let is_cacheable = changed.as_ref().is_some_and(|(probe, old)| probe.is_served_locally(old));
        let restored = match in_turn {
            Some(read_back) if is_cacheable || self.rng.percent(UNCACHED_SNAPSHOT_PERCENT) => Some(read_back),
            _ => None,
        };

        let (probe, old) = changed.unzip();
        if let Some(read_back) = restored {
            // The follower first serves the old result, so that its caches hold what the snapshot must replace.
            if is_cacheable && let Some((probe, old)) = probe.as_ref().zip(old) {
                self.next_target = Some((lag.follower, ReadMode::Local));
                self.send_probe(probe, old).await?;
            }
            self.snapshot_kinds.remove(&read_back.kind());
            self.lag_control.complete(|reply| LagRequest::ReleaseAfterPurge(lag.follower, reply)).await;
        } else {
            self.lag_control.send(LagRequest::ReleaseAfterRequest);
        }

        // The probe comes first, because a read could refresh a stale cache.
        if let Some(probe) = &probe {
            self.next_target = Some((lag.follower, self.draw_read_mode()));
            self.send_probe(probe, self.predict(probe)).await?;
        }
        if probe.is_none() || restored.is_some() {
            let read_back = restored.unwrap_or_else(|| self.rng.pick(&read_backs));
            self.next_target = Some((lag.follower, self.draw_read_mode()));
            self.read_back(lag.region(), read_back).await?;
        }
        Ok(())
    }
}
