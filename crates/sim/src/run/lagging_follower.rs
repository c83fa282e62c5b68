//! Holds back what the reference model asks for: the traffic of a follower or between Regions, or the Regions' messages.

use keyrum_lab::reference_model::LagRequest;
use keyrum_lab::scenario::Direction;
use keyrum_lab::state_checks::Finding;
use keyrum_peers::faults::Fault;
use keyrum_state::{Command, command};
use keyrum_types::LogIndex;

use super::{RUN, Run};
use crate::STEP_MS;
use crate::cluster::{NodeLocation, node_name};
use crate::network::link_faults::{FaultedLink, LinkFault};
use crate::network::tcp::LATENCY_MS_MAX;
use crate::node::AdminAction;

/// The fault number of the hold. No other fault has this number.
const LAG_FAULT: usize = usize::MAX - 1;

/// How long a client takes at most to connect to a node and deliver a request.
const ARRIVAL_MS_MAX: u64 = 2 * LATENCY_MS_MAX + 3 * STEP_MS;

/// The most entries that are committed only to push a follower's next entry out of the leader's log.
const FILLER_ENTRIES_MAX: u64 = 100;

fn link(near: NodeLocation, far: NodeLocation, fault: LinkFault) -> FaultedLink {
    FaultedLink { near: near.host(), far: far.host(), direction: Direction::Both, fault }
}

impl Run {
    pub(super) fn serve_lag_request(&mut self, request: LagRequest) -> Result<(), Finding> {
        match request {
            LagRequest::Hold(region, reply) => {
                if let Some(follower) = self.draw_spare_follower(region) {
                    self.wait_until_applied(region)?;
                    self.block_peers_of(follower, LinkFault::Hold)?;
                    let _ = reply.send(follower);
                }
                Ok(())
            }
            LagRequest::HoldAtProposal(region, reply, held_until_in_effect) => {
                let Some(follower) = self.draw_spare_follower(region) else { return Ok(()) };
                self.wait_until_applied(region)?;
                let _ = reply.send(follower);

                // The hold catches the proposal in flight, because nothing arrives in the step in which it is sent.
                self.step_until("a follower has proposed nothing", |run| {
                    held_until_in_effect.is_closed() || run.is_proposing(follower)
                })?;
                self.block_peers_of(follower, LinkFault::Hold)
            }
            LagRequest::HoldRemoteTraffic(nodes, _held_until_in_effect) => {
                self.wait_until_idle()?;
                self.hold_remote_traffic(&nodes);
                Ok(())
            }
            LagRequest::HoldMessages(_held_until_in_effect) => {
                self.wait_until_idle()?;
                let nodes = Vec::from_iter(self.inventory.all().into_iter().map(node_name));
                self.inject_into_service(LAG_FAULT, &nodes, &Fault::Hold { key: None, pending_rotations: false })
                    .map_err(|cause| Finding::new(RUN, format_args!("cannot hold the Regions' messages: {cause}")))
            }
            LagRequest::ReleaseAndDeliver(_held_until_delivered) => {
                self.clear_in_service(LAG_FAULT);
                self.release_follower()?;
                self.wait_until_idle()
            }
            LagRequest::Release => self.release_follower(),
            LagRequest::ReleaseAfterRequest => {
                (0..ARRIVAL_MS_MAX / STEP_MS).try_for_each(|_| self.step())?;
                self.release_follower()
            }
            LagRequest::ReleaseAfterPurge(follower, _held_until_caught_up) => {
                self.purge_entries_of(follower)?;
                self.release_follower()?;
                self.wait_until_healed()
            }
        }
    }

    /// Returns whether any traffic or message is held at the model's request.
    pub(super) fn is_holding_for_model(&self) -> bool {
        self.link_faults.is_active(LAG_FAULT) || self.service_faults().iter().any(|faults| !faults.active().is_empty())
    }

    /// Returns a follower without which its Region has a quorum.
    fn draw_spare_follower(&mut self, region: usize) -> Option<NodeLocation> {
        let followers = Vec::from_iter(self.inventory.peers_of(self.leader_of(region)?));
        (followers.len() >= 2).then(|| self.rng.pick(&followers))
    }

    fn applied_index(&self, node: NodeLocation) -> LogIndex {
        self.machine(node).process.borrow().running.as_ref().map_or(0, |running| *running.applied.borrow())
    }

    fn is_proposing(&self, node: NodeLocation) -> bool {
        let process = self.machine(node).process.borrow();
        process.running.as_ref().is_some_and(|running| running.group.status().proposing > 0)
    }

    /// Waits until each node of a Region has applied what any of them has applied now.
    fn wait_until_applied(&mut self, region: usize) -> Result<(), Finding> {
        let nodes = self.inventory.nodes_in(region);
        let newest = nodes.iter().map(|node| self.applied_index(*node)).max().unwrap_or(0);
        self.step_until("a follower has not caught up", |run| {
            nodes.iter().all(|node| run.applied_index(*node) >= newest)
        })
    }

    fn block_peers_of(&mut self, follower: NodeLocation, fault: LinkFault) -> Result<(), Finding> {
        self.trace.line(&follower.host(), format_args!("falls behind: {fault:?}"));
        let links = self.inventory.peers_of(follower).map(|peer| link(follower, peer, fault));
        self.link_faults.inject(LAG_FAULT, links.collect(), &self.network);

        // The liveness checks must see each change, although the next may come before their interval has passed.
        self.check_liveness()
    }

    fn hold_remote_traffic(&mut self, nodes: &[NodeLocation]) {
        let mut links = Vec::new();
        for near in nodes {
            self.trace.line(&near.host(), "is silent to the other Regions");
            let remote = self.inventory.all().into_iter().filter(|far| far.region != near.region);
            links.extend(remote.map(|far| link(*near, far, LinkFault::Hold)));
        }
        self.link_faults.inject(LAG_FAULT, links, &self.network);
    }

    fn release_follower(&mut self) -> Result<(), Finding> {
        self.link_faults.clear(LAG_FAULT, &self.network);
        self.check_liveness()
    }

    /// Makes the leader purge the entries that a follower lacks, unless it keeps too many behind each snapshot.
    fn purge_entries_of(&mut self, follower: NodeLocation) -> Result<(), Finding> {
        let region = follower.region;
        let kept_entries = self.monitors[region].log_size.kept_entries();
        let Some(leader) = self.leader_of(region) else { return Ok(()) };
        if kept_entries > FILLER_ENTRIES_MAX {
            return Ok(());
        }

        // The held traffic has those entries too.
        self.block_peers_of(follower, LinkFault::Drop)?;
        let last_missed = self.applied_index(leader);
        for _ in 0..kept_entries {
            self.send_to_node(leader, None, AdminAction::Propose(Box::new(Command::Tick(command::Tick))));
        }
        self.send_to_node(leader, None, AdminAction::Snapshot);

        self.step_until("a leader has not purged its log", |run| {
            let process = run.machine(leader).process.borrow();
            process.running.as_ref().is_some_and(|running| running.group.status().purged >= Some(last_missed))
        })
    }
}
