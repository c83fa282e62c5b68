//! Recovers a Region whose *founder*, the node that bootstraps it, exits on damaged files during the first start.
//!
//! Until the founder has replicated the first log entry, no other node knows the Region's members. The others can then
//! neither elect a leader nor replace the founder. They have not committed anything either, so the operator discards
//! their data and repeats the first start.

use keyrum_lab::state_checks::ballots::BallotCheck;
use keyrum_store::{CrashMode, SimDisk};
use keyrum_types::NodeId;

use super::Run;
use crate::cluster::NodeLocation;

/// The lowest ID among a Region's initial members.
const FOUNDER: NodeId = 1;

impl Run {
    /// Returns whether a node is the founder of a Region that has committed nothing, and whose members no other
    /// running node knows.
    pub(super) fn is_lone_founder(&self, location: NodeLocation) -> bool {
        let knows_members = |peer: NodeLocation| {
            let process = self.machine(peer).process.borrow();
            process.running.as_ref().is_some_and(|node| !node.group.status().voters.is_empty())
        };
        location.node == FOUNDER
            && !self.monitors[location.region].has_committed()
            && !self.inventory.peers_of(location).any(knows_members)
    }

    /// Restarts all nodes of a lone founder's Region on empty disks. Does nothing while a peer is down or its disk is
    /// failing, because that peer may yet turn out to know the members.
    pub(super) fn try_repeat_first_start(&mut self, founder: NodeLocation) {
        let is_healthy = |peer: NodeLocation| self.machine(peer).is_running() && self.has_working_disk(peer);
        if !self.inventory.peers_of(founder).all(is_healthy) {
            return;
        }

        self.trace.line("operator", format_args!("repeats the first start, because only {founder} knew the members"));
        self.damaged_disks.remove(&founder);
        self.machine(founder).may_bootstrap.set(true);

        // The nodes form a new Raft group. Its votes start over, and no earlier copy of a disk belongs to it.
        self.monitors[founder.region].ballots = BallotCheck::default();
        for fault in self.injected.values_mut().filter(|fault| fault.region == founder.region) {
            fault.disk_copy = None;
        }

        for node in self.inventory.nodes_in(founder.region) {
            self.crash_disk_and_process(node, CrashMode::KeepAll);
            self.machine(node).replace_disk(SimDisk::new());
            self.hosts.restart(&node.host());
        }
    }
}
