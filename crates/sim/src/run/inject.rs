//! Injects and clears the faults of the plan and of the script.
//!
//! - A scheduled two-way partition holds traffic, like one between real processes. A random or one-way partition drops
//!   it.
//! - When a node's process is killed, its machine stays on and refuses connections.
//! - For lost and torn writes, power fails during a sync. At any other time there would be nothing to lose, because
//!   writes are synced within one time step.
//! - On a slow disk, appended log entries are readable immediately, but openraft is notified of their completion late.
//!   Other disk operations wait before they start.
//!
//! The simulator does not support these faults:
//!
//! - Pausing a node's process, because its timers would continue to run. The closest fault is `stall`, which holds a
//!   node's traffic while its timers keep running.
//! - Applying an active network fault to a node that joins the cluster after the fault began.
//! - Adding a Region during a run.

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyrum_consensus::Role;
use keyrum_lab::experiment::FaultWindow;
use keyrum_lab::formatting::millis;
use keyrum_lab::scenario::{Direction, FaultKind, FaultPlan, Origin, Unsynced, cut_links};
use keyrum_lab::state_checks::Finding;
use keyrum_peers::NodeName;
use keyrum_peers::faults::{Fault, FaultScope};
use keyrum_store::{CrashMode, SimDisk, Store, StoreConfig, StoreError};

use super::membership::ChangeKind;
use super::{FaultAction, RUN, Run};
use crate::cluster::NodeLocation;
use crate::network::link_faults::LinkFault;
use crate::node::{AdminAction, Machine};
use crate::plant::PlantedBug;
use crate::{CLIENT_HOSTS, client_host, cluster};

/// A fault that has been injected, with its target nodes resolved.
pub(crate) struct InjectedFault {
    pub(crate) fault: FaultPlan,
    /// The target node, or any node of the fault's Region if the fault has no target.
    pub(crate) node: NodeLocation,
    pub(crate) since_ms: u64,
    pub(crate) is_active: bool,
    /// The fault split into one *part* for each affected node, in the form in which a real node would store it.
    pub(crate) parts: Vec<(NodeName, Fault)>,
    /// The ID of the corresponding API fault, if this fault injects API errors.
    api_fault_id: Option<u64>,
    /// The copy that an `old-disk` fault restores.
    disk_copy: Option<SimDisk>,
}

/// Returns a Region's leader. If two nodes claim to lead, the one with the greater (term, node ID) wins.
pub(crate) fn find_leader(machines: &[Rc<Machine>], region: usize) -> Option<NodeLocation> {
    let is_leader = |machine: &&Rc<Machine>| {
        let process = machine.process.borrow();
        process
            .running
            .as_ref()
            .is_some_and(|running| running.group.status().role == Role::Leader)
    };
    let ballot = |machine: &&Rc<Machine>| {
        let process = machine.process.borrow();
        process
            .running
            .as_ref()
            .map(|running| running.group.ballot())
    };
    machines
        .iter()
        .filter(|machine| machine.location.region == region)
        .filter(is_leader)
        .max_by_key(ballot)
        .map(|machine| machine.location)
}

impl Run {
    pub(crate) fn machine(&self, location: NodeLocation) -> &Rc<Machine> {
        self.machines
            .iter()
            .find(|machine| machine.location == location)
            .expect("every node location has a machine")
    }

    /// Returns a Region's leader.
    pub(crate) fn leader_of(&self, region: usize) -> Option<NodeLocation> {
        find_leader(&self.machines, region)
    }

    /// Returns the faults that are active, with their numbers.
    pub(crate) fn active_faults(&self) -> impl Iterator<Item = (usize, &InjectedFault)> {
        self.injected
            .iter()
            .filter(|(_, injected)| injected.is_active)
            .map(|(fault_number, injected)| (*fault_number, injected))
    }

    /// Sends an action to a Region's leader, if it has one.
    pub(crate) fn send_to_leader(&self, region: usize, fault: Option<usize>, action: AdminAction) {
        if let Some(leader) = self.leader_of(region) {
            self.send_to_node(leader, fault, action);
        }
    }

    /// Sends an action to a node, if it is running.
    fn send_to_node(&self, location: NodeLocation, fault: Option<usize>, action: AdminAction) {
        self.trace
            .line(&location.host(), format_args!("is to carry out {action:?}"));
        if let Some(running) = &self.machine(location).process.borrow().running {
            // The send fails if the node is about to stop, which is harmless.
            drop(running.actions.send((fault, action)));
        }
    }

    /// Injects a fault of the plan, and schedules its end. Returns the reason as an error if the fault cannot be
    /// injected.
    pub(crate) fn inject_fault(
        &mut self,
        fault_number: usize,
        fault: &FaultPlan,
    ) -> Result<(), String> {
        let from_us = self.recording.recorder.now_us();
        let mut injected = self.resolve_fault(fault).inspect_err(|reason| {
            self.trace.line(
                "fault",
                format_args!("#{fault_number} is skipped: {reason}"),
            );
            self.recording
                .record_skipped_fault(fault_number, fault.window(from_us), reason);
        })?;
        let (fault, node) = (injected.fault.clone(), injected.node);
        self.trace
            .line("fault", format_args!("#{fault_number} {fault}"));
        let nodes: Vec<_> = self
            .roster
            .all()
            .into_iter()
            .map(cluster::node_name)
            .collect();
        let window = FaultWindow {
            cut_links: cut_links(&injected.parts, &nodes),
            ..fault.window(from_us)
        };
        self.recording.record_fault_start(fault_number, window);
        *self
            .metrics
            .faults
            .entry(fault.kind.name().into())
            .or_default() += 1;
        // A fault of an instantaneous kind is cleared after 1 ms. Any other fault without a duration lasts until the
        // script heals it.
        let lasts_ms = fault
            .lasts
            .map(millis)
            .or((!fault.kind.has_duration()).then_some(1));
        if let Some(lasts_ms) = lasts_ms {
            let until_ms = injected.since_ms + lasts_ms.max(1);
            self.schedule
                .insert((until_ms, fault_number, FaultAction::Clear));
        }

        self.inject_link_faults(fault_number, &injected);
        injected.api_fault_id = self.inject_api_fault(&fault)?;
        injected.disk_copy =
            (fault.kind == FaultKind::OldDisk).then(|| self.machine(node).disk.borrow().copy());
        self.injected.insert(fault_number, injected);
        self.inject_machine_fault(fault_number, &fault, node);
        Ok(())
    }

    /// Resolves targets such as "leader" to nodes, and splits the fault into its parts. The fault has no effect yet.
    fn resolve_fault(&self, fault: &FaultPlan) -> Result<InjectedFault, String> {
        let region = cluster::region_index(fault.region().as_str()).unwrap_or_default();
        let members: Vec<_> = self
            .roster
            .nodes_in(region)
            .iter()
            .map(|location| location.node)
            .collect();
        let leader = self
            .leader_of(region)
            .map_or(members[0], |leader| leader.node);
        let nodes: Vec<NodeName> = self
            .roster
            .all()
            .into_iter()
            .map(cluster::node_name)
            .collect();
        let fault = fault.resolve_nodes(&members, Some(leader))?;
        Ok(InjectedFault {
            parts: fault.node_faults(&nodes)?,
            node: NodeLocation {
                region,
                node: fault.node_id().unwrap_or(leader),
            },
            fault,
            since_ms: self.time.ms(),
            is_active: true,
            api_fault_id: None,
            disk_copy: None,
        })
    }

    /// Injects a fault's effects on network links.
    fn inject_link_faults(&mut self, fault_number: usize, injected: &InjectedFault) {
        let links: Vec<_> = injected
            .parts
            .iter()
            .flat_map(|(node, part)| self.link_faults_for(&injected.fault, node, part))
            .collect();
        if !links.is_empty() {
            // A hold also catches the segments that are already in flight, which count as its effects.
            let held = links.iter().filter(|(.., fault)| *fault == LinkFault::Hold);
            self.effects.add(
                fault_number,
                held.map(|(a, b, _)| self.network.tcp.in_flight(a, b)).sum(),
            );
            self.link_faults.inject(fault_number, links, &self.network);
        }
    }

    /// Injects a fault's effects on API responses, if it has any, and returns the ID of the API fault.
    fn inject_api_fault(&self, fault: &FaultPlan) -> Result<Option<u64>, String> {
        // The endpoint assigns a higher ID if this one is in use.
        let lowest_id = 1;
        let api_fault_id = fault
            .api_fault(lowest_id, self.seed)?
            .map(|api_fault| self.cluster_map.api_faults.inject(api_fault));
        api_fault_id.transpose().map_err(|error| error.to_string())
    }

    /// Injects a fault's effects on nodes, disks and key stores.
    fn inject_machine_fault(&mut self, fault_number: usize, fault: &FaultPlan, node: NodeLocation) {
        let (region, cause, now_ms) = (node.region, Some(fault_number), self.time.ms());
        match fault.kind {
            FaultKind::Crash => self.crash(node, fault_number),
            FaultKind::Blackout => {
                for node in self.roster.nodes_in(region) {
                    self.crash(node, fault_number);
                }
            }
            FaultKind::SyncFails
            | FaultKind::LostWrites
            | FaultKind::TornWrites
            | FaultKind::DiskFull => self.fail_disk(node, fault_number, fault),
            FaultKind::BitFlip => {
                self.crash(node, fault_number);
                self.flip_bit(node, fault_number);
            }
            FaultKind::LostDisk => {
                let expected_error = "no data";
                self.swap_disk(node, fault_number, SimDisk::new(), expected_error);
            }
            FaultKind::SlowDisk => self
                .machine(node)
                .disk_latency
                .ms
                .store(fault.latency_ms(), Ordering::Relaxed),
            FaultKind::SecondStart => self.start_second_process(node, fault_number),
            FaultKind::HalfOpen => {
                for other in self.roster.peers_of(node) {
                    self.network
                        .make_half_open(fault_number, &node.host(), &other.host(), now_ms);
                }
            }
            // A partition between Regions.
            FaultKind::Sever => self.record_interrupted_operations(
                fault_number,
                region,
                fault.to.as_deref().and_then(cluster::region_index),
            ),
            FaultKind::MemberAdded => {
                self.request_membership_change(region, cause, ChangeKind::Added)
            }
            FaultKind::MemberRemoved => {
                self.request_membership_change(region, cause, ChangeKind::Removed(node))
            }
            FaultKind::SnapshotNow => self.send_to_node(node, cause, AdminAction::Snapshot),
            FaultKind::PurgeNow => self.send_to_node(node, cause, AdminAction::ForgetPast),
            FaultKind::TimePasses if fault.is_record_only => self.effects.add(fault_number, 1),
            FaultKind::TimePasses => {
                let by_ms = fault.advance_ms();
                self.send_to_leader(region, cause, AdminAction::AdvanceClock { by_ms });
            }
            FaultKind::DomainKeyTurns => {
                self.send_to_leader(region, cause, AdminAction::TurnDomainKey)
            }
            FaultKind::Store(kind) => {
                if let Some(key_stores) = &self.key_stores {
                    let latency = Duration::from_millis(fault.latency_ms());
                    key_stores.inject(fault_number, &kind.to_key_store_fault(latency));
                }
            }
            // The other kinds consist only of link faults, API faults, or the clock changes that `skew_clocks` applies
            // at each step.
            _ => {}
        }
    }

    /// Returns the link faults that implement `part`, the share of a network fault that applies to `node`. Each item is
    /// that node's host, another host, and the fault between them.
    fn link_faults_for(
        &self,
        fault: &FaultPlan,
        node: &NodeName,
        part: &Fault,
    ) -> Vec<(String, String, LinkFault)> {
        let percent = fault.percent.unwrap_or(100);
        let (scope, link_faults) = match part {
            Fault::Cut {
                with: scope,
                direction,
            } => {
                let link_faults = match direction {
                    _ if matches!(fault.kind, FaultKind::Stall | FaultKind::Delay) => {
                        vec![LinkFault::Hold]
                    }
                    // As on real nodes, TCP delivers the traffic once the partition ends. Random partitions and one-way
                    // ones lose it, so that connections must time out.
                    Direction::Both if fault.origin != Origin::Random => vec![LinkFault::Hold],
                    Direction::Both => vec![LinkFault::DropForward, LinkFault::DropBackward],
                    Direction::Out => vec![LinkFault::DropForward],
                    Direction::In => vec![LinkFault::DropBackward],
                };
                (scope, link_faults)
            }
            Fault::Delay {
                with: scope, by_ms, ..
            } => (scope, vec![LinkFault::Slow(*by_ms)]),
            Fault::Lose { with: scope, .. } => match fault.kind {
                FaultKind::Repeat => (scope, vec![LinkFault::Duplicate(percent)]),
                FaultKind::Reorder => (scope, vec![LinkFault::Reorder(percent)]),
                _ => (scope, vec![LinkFault::Lose(percent)]),
            },
            Fault::Bandwidth {
                with: scope,
                bits_per_second,
                ..
            } => (scope, vec![LinkFault::Limit(*bits_per_second)]),
            _ => return Vec::new(),
        };
        let host = NodeLocation {
            region: cluster::region_index(node.region.as_str()).unwrap_or_default(),
            node: node.id,
        }
        .host();
        let others = self.hosts_in_scope(fault, node, scope).into_iter();
        others
            .flat_map(|other| {
                link_faults
                    .iter()
                    .map(|effect| (host.clone(), other.clone(), *effect))
                    .collect::<Vec<_>>()
            })
            .collect()
    }

    /// Returns the hosts at the other end of the links of `node` that `scope` selects: other nodes, or clients.
    fn hosts_in_scope(
        &self,
        fault: &FaultPlan,
        node: &NodeName,
        scope: &FaultScope,
    ) -> Vec<String> {
        let is_affected = |other: NodeName| match scope {
            FaultScope::Nodes => other != *node,
            FaultScope::OtherRegions => other.region != node.region,
            FaultScope::These(parties) => parties.iter().any(|party| {
                party.region == other.region && party.node.is_none_or(|id| id == other.id)
            }),
            FaultScope::Clients => false,
        };
        let nodes = self
            .roster
            .all()
            .into_iter()
            .filter(|other| is_affected(cluster::node_name(*other)))
            .map(NodeLocation::host);
        let clients = (0..CLIENT_HOSTS).filter(|host| {
            *scope == FaultScope::Clients && fault.client.is_none_or(|only| only == host + 1)
        });
        nodes.chain(clients.map(client_host)).collect()
    }

    /// Fills a node's disk, or makes it fail after some syncs.
    fn fail_disk(&mut self, node: NodeLocation, fault_number: usize, fault: &FaultPlan) {
        if !self.machine(node).is_running() {
            return;
        }
        self.failing_disks.insert(node, fault_number);
        let disk = self.machine(node).disk.borrow();
        // Reset the count of failed operations, so that it covers only this fault.
        disk.take_failures();
        match fault.kind {
            FaultKind::DiskFull => disk.set_full(true),
            _ => disk.fail_sync_after(fault.after_syncs.unwrap_or(0)),
        }
    }

    /// Opens the store of a running node, as a second process on its data directory would.
    fn start_second_process(&mut self, node: NodeLocation, fault_number: usize) {
        let machine = self.machine(node);
        if !machine.is_running() {
            return;
        }
        let opened = Store::open(
            machine.disk.borrow().shared(),
            Path::new(&node.host()),
            StoreConfig::default(),
        );
        self.effects.add(fault_number, 1);
        if !matches!(opened, Err(StoreError::Locked { .. })) {
            let message =
                format!("a second process was able to start on the data directory of node {node}");
            self.findings.push(Finding::new(RUN, message));
        }
    }

    /// Clears a fault if it is active, counts its effects, and restarts the nodes that it brought down.
    pub(crate) fn clear_fault(&mut self, fault_number: usize) {
        let Some(injected) = self
            .injected
            .get_mut(&fault_number)
            .filter(|injected| injected.is_active)
        else {
            return;
        };
        injected.is_active = false;
        let (kind, node) = (injected.fault.kind, injected.node);
        let api_fault_id = injected.api_fault_id;
        let disk_copy = injected.disk_copy.take();
        self.trace
            .line("fault", format_args!("#{fault_number} is over"));
        self.recovery
            .clear_fault(self.time.ms() * 1_000, &self.members_by_region());
        self.count_delayed_operations(fault_number);
        self.recording.record_fault_end(fault_number);
        // Undo the fault, and count the effects that become known only now.
        self.link_faults.clear(fault_number, &self.network);
        let cleared = api_fault_id
            .into_iter()
            .flat_map(|api_fault_id| self.cluster_map.api_faults.clear(Some(api_fault_id)));
        let mut effects: u64 = cleared.map(|fault| fault.answered).sum();
        let is_member = self.roster.nodes_in(node.region).contains(&node);
        match (kind, &self.key_stores, &self.certificates, disk_copy) {
            (FaultKind::Store(_), Some(key_stores), ..) => {
                effects += key_stores.clear(fault_number)
            }
            (FaultKind::CertificatesEnd, _, Some(certificates), _) => {
                effects += certificates.renew(&self.roster.nodes_in(node.region))
            }
            (FaultKind::OldDisk, .., Some(disk_copy)) if is_member => {
                let expected_error = "is older than the node";
                self.swap_disk(node, fault_number, disk_copy, expected_error);
            }
            (FaultKind::SlowDisk, ..) if is_member => {
                let slowness = self.machine(node).disk_latency;
                slowness.ms.store(0, Ordering::Relaxed);
                effects += slowness.waits.swap(0, Ordering::Relaxed);
            }
            (FaultKind::ClockOff | FaultKind::ClockJump | FaultKind::ClockDrift, ..) => {
                // The next step restores the offsets of other faults.
                let peer = (kind == FaultKind::ClockDrift).then(|| self.roster.next_after(node));
                let is_affected =
                    |location: NodeLocation| location == node || Some(location) == peer;
                for machine in self
                    .machines
                    .iter()
                    .filter(|machine| is_affected(machine.location))
                {
                    machine.clock.set_offset_ms(0);
                    effects += machine.clock.take_skewed_reads();
                }
            }
            _ => {}
        }
        self.effects.add(fault_number, effects);
        self.restart_nodes_of_fault(fault_number);
    }

    /// Restarts the nodes that a fault brought down, or whose disk it made fail.
    fn restart_nodes_of_fault(&mut self, fault_number: usize) {
        let nodes_of_fault = |nodes: &BTreeMap<NodeLocation, usize>| -> Vec<NodeLocation> {
            nodes
                .iter()
                .filter(|(_, fault)| **fault == fault_number)
                .map(|(node, _)| *node)
                .collect()
        };
        // Clearing a disk fault always crashes the node, even if it has not noticed the failure.
        nodes_of_fault(&self.failing_disks)
            .into_iter()
            .for_each(|node| self.crash(node, fault_number));
        for node in nodes_of_fault(&self.down) {
            self.down.remove(&node);
            self.trace.line(&node.host(), "starts again");
            self.metrics.restarts += 1;
            self.record_undetectable_loss(node);
            self.machine(node).is_killed.set(false);
            self.hosts.restart(&node.host());
        }
    }

    /// Stops a node without warning until its fault ends. A node that is already down stays down for the earlier fault.
    pub(crate) fn crash(&mut self, node: NodeLocation, fault_number: usize) {
        if self.down.contains_key(&node) {
            return;
        }
        let disk_fault = self.failing_disks.remove(&node);
        let host = node.host();
        let fault = &self.injected[&fault_number].fault;
        // Decide what happens to the writes that have not been synced.
        let crash_mode = match (fault.kind, fault.unsynced) {
            (FaultKind::LostWrites, _) | (_, Some(Unsynced::Lost)) => CrashMode::DropUnsynced,
            (FaultKind::TornWrites, _) => CrashMode::Torn(self.rng.number()),
            (FaultKind::SyncFails | FaultKind::DiskFull, _) | (_, Some(Unsynced::Torn)) => {
                CrashMode::Seeded(self.rng.number())
            }
            _ => CrashMode::KeepAll,
        };
        // Only the process ends, unless the fault is about losing power.
        let loses_power = matches!(fault.kind, FaultKind::LostWrites | FaultKind::TornWrites)
            || matches!(fault.unsynced, Some(Unsynced::Lost | Unsynced::Torn));
        self.effects.add(
            fault_number,
            u64::from(matches!(fault.kind, FaultKind::Crash | FaultKind::Blackout)),
        );
        self.down.insert(node, fault_number);
        self.metrics.crashes += 1;
        self.trace.line(
            &host,
            format_args!("crashes, unsynced writes: {crash_mode:?}"),
        );
        let machine = self.machine(node).clone();
        {
            let mut process = machine.process.borrow_mut();
            (process.running, process.exit) = (None, None);
        }
        self.recording.record_node_down(node);

        // The disk crashes first, so that the dying node cannot write to it.
        let failures = machine.disk.borrow().take_failures();
        let damage = machine.disk.borrow().crash(crash_mode);
        self.metrics.writes_lost += damage.lost;
        self.metrics.writes_torn += damage.torn;
        // If the disk was failing, count the effects of that disk fault.
        if let Some(disk_fault) = disk_fault.filter(|_| failures > 0) {
            let effects = match self.injected[&disk_fault].fault.kind {
                FaultKind::LostWrites | FaultKind::TornWrites if disk_fault != fault_number => 0,
                FaultKind::LostWrites => damage.lost,
                FaultKind::TornWrites => damage.torn,
                _ => failures,
            };
            self.effects.add(disk_fault, effects);
        }
        // This planted bug wipes the disk of node 1 of the first Region.
        if self.planted_bug == Some(PlantedBug::ForgetfulNode) && (node.region, node.node) == (0, 1)
        {
            machine.replace_disk(SimDisk::new());
        }
        if !loses_power {
            // The machine stays on, so it closes the node's connections and refuses new ones.
            machine.is_killed.set(true);
            return self.hosts.restart(&host);
        }
        self.cut_power(&host);
    }

    /// Stops a machine without closing its connections.
    fn cut_power(&mut self, host: &str) {
        // A machine without power sends nothing when its sockets are dropped. A temporary fault, with a number that no
        // real fault has, drops the segments that would close its connections.
        let hosts = self
            .roster
            .all()
            .into_iter()
            .map(NodeLocation::host)
            .chain((0..CLIENT_HOSTS).map(client_host));
        let silence = hosts
            .filter(|other| other != host)
            .map(|other| (host.to_owned(), other, LinkFault::DropForward));
        self.link_faults
            .inject(usize::MAX, silence.collect(), &self.network);
        self.hosts.kill(host);
        self.link_faults.clear(usize::MAX, &self.network);
    }
}
