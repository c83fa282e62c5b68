//! Adds and removes nodes with the procedures of `keyrum cluster add` and `remove`. Each Region has one change in
//! progress at a time, which is retried until it succeeds.
//!
//! For example, adding a node to a Region with the nodes 1 to 3 takes these steps:
//!
//! 1. The machine of node 4 is created, and the change waits until the node runs.
//! 2. An *attempt* runs the procedure on the operator's machine. If it fails, another one starts 500 ms later.
//! 3. Once an attempt has succeeded, the clients learn the new node's address.
//!
//! A new node is in the inventory from step 1, before it has joined its Raft group.
//!
//! An attempt begins with the *guard*, `GroupStatus::with_quorum`. It allows the change only if the Region's leader
//! reaches a quorum, and would still do so without the node that is leaving.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use keyrum_control::membership::GroupStatus;
use keyrum_lab::state_checks::Finding;
use keyrum_types::NodeId;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::timeout;

use super::Run;
use super::disk_damage::DiskDamage;
use crate::cluster;
use crate::cluster::NodeLocation;
use crate::hosts::Hosts;
use crate::node::Machine;
use crate::operator::admin;

/// How often the run polls the progress of a change.
const POLL_EVERY_MS: u64 = 20;

/// The time limit of one attempt at a change, after its guard has allowed it.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(10);

/// The delay before a failed attempt is retried.
const RETRY_AFTER_MS: u64 = 500;

/// A membership change to make. The `Debug` output is part of the trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    /// Add a new node.
    Added,
    /// Remove this node.
    Removed(NodeLocation),
}

/// A requested membership change and its progress.
pub(crate) struct PendingChange {
    /// The index in the run's plan of the fault that requested the change, or `None` if it replaces a damaged node.
    fault: Option<usize>,
    kind: ChangeKind,
    /// The node that an `Added` change has created, which all its attempts reuse. Always `None` for a removal.
    new_node: Option<NodeLocation>,
    /// The channel for the result of the attempt that is in progress, if there is one.
    attempt: Option<oneshot::Receiver<Result<(), String>>>,
    /// The earliest time for the next attempt.
    retry_at_ms: u64,
}

/// The queue of one Region's membership changes.
#[derive(Default)]
pub(crate) struct ChangeQueue {
    pending: VecDeque<PendingChange>,
    /// The highest node ID that has been used. IDs are never reused.
    highest_node_id: NodeId,
}

impl Run {
    /// Queues a membership change.
    pub(crate) fn request_membership_change(&mut self, region: usize, fault: Option<usize>, kind: ChangeKind) {
        let change = PendingChange { fault, kind, new_node: None, attempt: None, retry_at_ms: 0 };
        self.membership_changes[region].pending.push_back(change);
    }

    /// Keeps a later node from getting the ID of one that is destroyed without a membership change.
    pub(crate) fn reserve_node_id(&mut self, location: NodeLocation) {
        let queue = &mut self.membership_changes[location.region];
        queue.highest_node_id = queue.highest_node_id.max(location.node);
    }

    /// Checks that no membership change is pending. This is part of the check `healed`: that the cluster has recovered.
    pub(crate) fn check_membership_settled(&self) -> Result<(), Finding> {
        if self.membership_changes.iter().all(|queue| queue.pending.is_empty()) {
            Ok(())
        } else {
            Err(Finding::new("healed", "a membership change has not finished"))
        }
    }

    /// Returns whether a Region has a pending membership change.
    pub(crate) fn is_changing_membership(&self, region: usize) -> bool {
        !self.membership_changes[region].pending.is_empty()
    }

    /// Advances the first pending change of each Region.
    pub(crate) fn poll_membership_changes(&mut self) {
        if !self.time.ms().is_multiple_of(POLL_EVERY_MS) {
            return;
        }

        for region in 0..self.membership_changes.len() {
            self.restore_lost_domain_keys(region);

            // Take the change out of its queue, so that `poll_change` can borrow the whole run.
            let Some(mut change) = self.membership_changes[region].pending.pop_front() else {
                continue;
            };
            let is_finished = self.poll_change(region, &mut change);
            if !is_finished {
                self.membership_changes[region].pending.push_front(change);
            }
        }
    }

    /// Handles the result of the current attempt at a change, or starts the next attempt. Returns whether the change is
    /// finished, because it has either succeeded or been dropped.
    fn poll_change(&mut self, region: usize, change: &mut PendingChange) -> bool {
        let now_ms = self.time.ms();
        // Collect the result of the attempt in progress. After a failure, wait before the next one.
        if let Some(attempt) = &mut change.attempt {
            let result = match attempt.try_recv() {
                Ok(result) => result,
                Err(TryRecvError::Empty) => return false,
                Err(TryRecvError::Closed) => Err("no response".to_owned()),
            };
            change.attempt = None;
            self.trace.line("operator", format_args!("{:?} {:?}: {result:?}", change.kind, change.new_node));
            if result.is_ok() {
                self.complete_change(change);
                return true;
            }
            change.retry_at_ms = now_ms + RETRY_AFTER_MS;
        }
        if now_ms < change.retry_at_ms {
            return false;
        }

        // Find the node that the next attempt adds or removes.
        let node = match change.kind {
            ChangeKind::Added => {
                let new = *change.new_node.get_or_insert_with(|| self.create_node(region));
                if self.damaged_disks.get(&new).is_some_and(DiskDamage::is_being_replaced) {
                    // A fault has damaged the new node. Drop this change, because the replacement that is queued behind
                    // it adds another node, and removes this one.
                    return true;
                }
                // An operator would wait for the node to run before adding it.
                if !self.machine(new).is_running() {
                    return false;
                }
                new
            }
            ChangeKind::Removed(location) => {
                let members = self.inventory.nodes_in(region);
                // Drop the change if the node is already gone, or is the Region's last member.
                if !members.contains(&location) || members.len() == 1 {
                    return true;
                }
                location
            }
        };

        change.attempt = Some(self.start_attempt(node, change.kind));
        false
    }

    /// Updates the run after the Raft group has accepted a change.
    fn complete_change(&mut self, change: &PendingChange) {
        if let Some(fault) = change.fault {
            // Count one effect, so that the report does not list the fault as ineffective.
            self.effect_counts.add(fault, 1);
        }
        match change.kind {
            ChangeKind::Added => self.update_client_addresses(),
            ChangeKind::Removed(location) => self.retire(location),
        }
    }

    /// Starts one attempt at a change on the operator's machine.
    fn start_attempt(&mut self, node: NodeLocation, kind: ChangeKind) -> oneshot::Receiver<Result<(), String>> {
        let world = self.operator.world.clone();
        let members = self.inventory.nodes_in(node.region);
        let attempt = async move {
            let name = cluster::node_name(node);
            let admins = || members.iter().map(|member| admin(&world, *member)).collect();

            // The guard limits its own waits, so it runs outside `ATTEMPT_LIMIT`.
            let leaving = (kind != ChangeKind::Added).then_some(&name);
            let group = GroupStatus::with_quorum(&name.region, admins, leaving).await;
            let group = group.map_err(|error| error.to_string())?;

            let change = async {
                match kind {
                    // The last argument could abort the new node's catch-up. Here, only `ATTEMPT_LIMIT` does.
                    ChangeKind::Added => group.join(&name, cluster::peer_addr(node), std::future::pending()).await,
                    ChangeKind::Removed(_) => group.remove(&name).await,
                }
            };
            let result = timeout(ATTEMPT_LIMIT, change).await.map_err(|_| "no response")?;
            result.map_err(|error| error.to_string())
        };
        self.operator.start(&mut self.hosts, attempt)
    }

    /// Creates and starts a machine for a new node, which is not yet a member of the Raft group.
    fn create_node(&mut self, region: usize) -> NodeLocation {
        let members = self.inventory.nodes_in(region);
        let highest_member = members.last().map_or(0, |location| location.node);
        // The queue knows the IDs of added nodes that are gone again, and the inventory has the initial nodes.
        let queue = &mut self.membership_changes[region];
        queue.highest_node_id = queue.highest_node_id.max(highest_member) + 1;
        let location = self.inventory.location(region, queue.highest_node_id);

        // The new machine copies its configuration and its domain key file from an existing one.
        let machine = self.machine(members[0]).new_peer(location);
        self.trace.line(&location.host(), "is set up");
        self.inventory.add(location);
        self.machines.push(machine.clone());
        // The clients find the leader through this copy of `machines`.
        self.shared_machines.borrow_mut().push(machine.clone());
        start_machine(&mut self.hosts, &machine);
        self.extend_link_faults();
        location
    }

    /// Permanently shuts down a node that has been removed from its Raft group.
    fn retire(&mut self, location: NodeLocation) {
        self.trace.line(&location.host(), "is switched off for good");

        // Save what would be lost with the node. Its event history can be read only while it still runs.
        let key_file = self.machine(location).domain_keys.clone();
        self.removed_key_files[location.region].push(key_file);
        self.archive_history(location);

        // Stop the node. Forget the faults that damaged it or took it down, so that none of them restarts it.
        self.reset_process(location);
        self.damaged_disks.remove(&location);
        self.down.remove(&location);
        self.hosts.kill(&location.host());

        // Record it as down now, because no later step looks at it.
        self.recording.record_node_down(location);
        self.network.message_recorder.record_node(self.time.ms(), location, &self.machine(location).process.borrow());
        self.observe_nodes();

        // Remove it from the lists of the run and of the clients.
        self.inventory.remove(location);
        self.machines.retain(|machine| machine.location != location);
        *self.shared_machines.borrow_mut() = self.machines.clone();
        self.update_client_addresses();
    }

    /// Makes the clients call the nodes that are now in the inventory.
    fn update_client_addresses(&self) {
        self.cluster_map.set(cluster::api_addresses(self.inventory.all()));
    }

    /// Discards a node's process state and its pending disk fault, so that the fault does not restart it.
    fn reset_process(&mut self, location: NodeLocation) {
        self.failing_disks.remove(&location);
        let machine = self.machine(location);
        let mut process = machine.process.borrow_mut();
        process.running = None;
        process.exit = None;
    }
}

/// Registers a machine with the simulation, and starts it.
pub(crate) fn start_machine(hosts: &mut Hosts, machine: &Rc<Machine>) {
    let machine = machine.clone();
    // `hosts` calls the closure again at each restart.
    hosts.add(&machine.location.host(), machine.tasks.clone(), move || {
        let machine = machine.clone();
        Some(Box::pin(async move {
            // After a crash of only the node's process, the machine stays on without a node, and refuses connections.
            if !machine.is_killed.get() {
                machine.run_node().await;
            }
        }))
    });
}
