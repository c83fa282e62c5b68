//! Checks every node after each step of a simulation, and traces its leader and its progress.
//!
//! These invariants must hold throughout a run:
//!
//! - A node's vote never goes back.
//! - All nodes of a Region have the same *digest*, the hash of their state, at the same log index.
//! - A node exits only because of a disk fault.
//!
//! A machine's process gets a handle, `running`, once the node has started, and an `exit` if the node fails to start or
//! stops itself. A node that stops itself keeps its handle, so both can be set.
//!
//! The checks also update the monitors and the trace, so none is skipped after a failure. They are therefore joined
//! with `Result::and`, which evaluates its argument, and not with `?`.

use std::collections::BTreeMap;
use std::rc::Rc;

use keyrum_lab::state_checks::{Finding, no_self_stop};
use keyrum_types::NodeId;

use super::disk_damage::DiskDamage;
use super::{RUN, Run};
use crate::cluster::NodeLocation;
use crate::node::{ExitReason, Machine, NodeHandle};

/// What has changed on any node during one step.
#[derive(Default)]
struct StepChanges {
    /// Whether a node follows another leader than before.
    has_new_leader: bool,
    /// Whether a Region's latest state includes a new log entry.
    has_new_state: bool,
}

impl Run {
    /// Checks each node, and then the Regions against each other. Returns the first finding, but runs every check.
    pub(super) fn check_nodes(&mut self) -> Result<(), Finding> {
        let mut changes = StepChanges::default();
        let mut result = Ok(());
        for index in 0..self.machines.len() {
            let machine = Rc::clone(&self.machines[index]);
            let checked = self.check_node(&machine, &mut changes);
            result = result.and(checked.map_err(|finding| finding.in_region(machine.location.region_name)));
        }

        if changes.has_new_leader {
            (0..self.monitors.len()).for_each(|region| self.track_leader(region));
        }
        if changes.has_new_state && self.has_families() {
            result = result.and(self.check_families()).and(self.check_identity_order());
        }

        self.crash_exited_machines();
        result
    }

    fn check_node(&mut self, machine: &Machine, changes: &mut StepChanges) -> Result<(), Finding> {
        let location = machine.location;
        let mut process = machine.process.borrow_mut();
        self.network.message_recorder.record_node(self.time.ms(), location, &process);

        let has_exited = process.exit.is_some();
        let mut result = Ok(());
        // A node cannot have changed unless one of its tasks ran in this step.
        if machine.has_run.get()
            && let Some(node) = &mut process.running
        {
            self.trace_followed_leader(location, node, changes);
            // The last vote of a node that has exited may not have been persisted, but then it was never sent.
            if !has_exited {
                result = self.check_vote(location, node);
            }
            result = result.and(self.check_digest(location, node, changes));

            // A node that exited may have applied an entry without updating `applied`, if the disk failed while it
            // stored the entry's events. The entry is committed, and its messages may have reached other Regions, so
            // the Region's latest state must include it. `digest_index` is that state's log index.
            if has_exited {
                let index = node.group.status().digest_index;
                changes.has_new_state |= self.monitors[location.region].advance(index, node.group.state());
            }
        }
        result.and(self.check_exit(location, process.exit.as_ref()))
    }

    /// Traces and records the leader that a node follows, if it has changed.
    fn trace_followed_leader(&mut self, location: NodeLocation, node: &mut NodeHandle, changes: &mut StepChanges) {
        // An error means that the node has stopped, which `check_exit` covers.
        if !node.leader.has_changed().unwrap_or(false) {
            return;
        }

        let leader = *node.leader.borrow_and_update();
        self.trace.line(&location.host(), format_args!("follows {leader:?}"));
        self.recording.record_leader(location, node.group.status().term, leader);
        changes.has_new_leader = true;
    }

    /// Checks that a node's vote has not gone back.
    fn check_vote(&mut self, location: NodeLocation, node: &NodeHandle) -> Result<(), Finding> {
        // A failing disk may lose a vote that was never sent. A node whose disk a fault has swapped for another shows
        // that disk's vote until it detects the loss.
        let has_swapped_disk = self.damaged_disks.get(&location).is_some_and(DiskDamage::is_disk_swapped);
        if has_swapped_disk || self.failing_disks.contains_key(&location) {
            return Ok(());
        }
        self.monitors[location.region].ballots.observe(location.node, node.group.ballot())
    }

    /// If a node has applied new entries, checks its digest against those of the other nodes at the same log index.
    /// Also offers its state to the Region's monitor, which keeps the latest one.
    fn check_digest(
        &mut self,
        location: NodeLocation,
        node: &mut NodeHandle,
        changes: &mut StepChanges,
    ) -> Result<(), Finding> {
        // An error means that the node has stopped, in which case `check_node` reads its last state.
        if !node.applied.has_changed().unwrap_or(false) {
            return Ok(());
        }

        let index = *node.applied.borrow_and_update();
        let state = node.group.state();
        let digest = state.digest();
        self.trace.line(&location.host(), format_args!("applied {index}, digest {digest}"));
        self.metrics.last_index = self.metrics.last_index.max(index);

        let monitor = &mut self.monitors[location.region];
        let checked = monitor.digests.observe(location.node, index, &state).and(monitor.integrity.observe(
            location.node,
            index,
            &state,
        ));
        changes.has_new_state |= monitor.advance(index, state);
        checked
    }

    /// Checks why a node has exited, if it has. Only a disk fault excuses a node that fails to start or stops itself.
    fn check_exit(&self, location: NodeLocation, exit: Option<&ExitReason>) -> Result<(), Finding> {
        let has_disk_fault = self.damaged_disks.contains_key(&location) || self.failing_disks.contains_key(&location);
        match exit {
            Some(ExitReason::Refused(reason)) if !has_disk_fault => {
                let message = format!("node {location} failed to start: {reason}");
                Err(Finding::new(RUN, message))
            }
            Some(ExitReason::Stopped(reason)) => no_self_stop::check(location, reason, has_disk_fault),
            Some(ExitReason::Refused(_)) | None => Ok(()),
        }
    }

    /// Crashes the machines whose node has exited because of a failing disk. A node whose disk is merely full is left
    /// up, because a real one keeps its connections while it waits for space.
    fn crash_exited_machines(&mut self) {
        let exited: Vec<_> = self
            .failing_disks
            .iter()
            .filter(|(node, _)| {
                let machine = self.machine(**node);
                machine.process.borrow().exit.is_some() && !machine.awaits_disk_space()
            })
            .map(|(node, fault)| (*node, *fault))
            .collect();

        for (node, fault) in exited {
            let exit = self.machine(node).process.borrow().exit.clone();
            self.trace.line("fault", format_args!("#{fault} brought node {node} down: {exit:?}"));
            self.crash(node, fault);
        }
    }

    /// Traces and counts a leader change once a majority of a Region's nodes follows a new leader.
    fn track_leader(&mut self, region: usize) {
        let mut follower_counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        for machine in self.machines.iter().filter(|machine| machine.location.region == region) {
            let process = machine.process.borrow();
            if let Some(leader) = process.running.as_ref().and_then(|running| *running.leader.borrow()) {
                *follower_counts.entry(leader).or_default() += 1;
            }
        }

        let majority = self.inventory.nodes_in(region).len() / 2 + 1;
        let elected = follower_counts.into_iter().find(|(_, followers)| *followers >= majority);
        let last_leader = &mut self.monitors[region].leader;
        if let Some((node, _)) = elected
            && *last_leader != Some(node)
        {
            // A Region's first leader is not a change.
            self.metrics.leader_changes += u64::from(last_leader.is_some());
            *last_leader = Some(node);
            let leader = self.inventory.location(region, node);
            self.trace.line("run", format_args!("node {leader} leads"));
        }
    }
}
