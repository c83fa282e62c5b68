//! Runs the `[liveness]` phase of a scenario: it sends the probes, and derives from the active faults which nodes can talk.
//!
//! The rules are in `keyrum_lab::state_checks`, in `progress` and `log_bytes`. Unlike those of `liveness.rs`, they read
//! responses and sizes instead of Raft's state, and a fault on one node never excuses the others.

use std::collections::BTreeMap;

use keyrum_consensus::{Ballot, NodeStatus, Role};
use keyrum_lab::formatting::millis;
use keyrum_lab::scenario::effect::{Effect, NodeChange};
use keyrum_lab::state_checks::Finding;
use keyrum_lab::state_checks::log_bytes::{LogBytesCheck, LogFiles};
use keyrum_lab::state_checks::progress::{Delays, ProbeResult, ProgressCheck};
use keyrum_types::NodeId;
use tokio::sync::mpsc;

use super::health::Statuses;
use super::{CHECK_EVERY_MS, Run};
use crate::cluster::NodeLocation;
use crate::network::link_faults::LinkFault;
use crate::network::tcp::LATENCY_MS_MAX;
use crate::node::{AdminAction, Probe};

/// How often each node gets a probe.
const PROBE_EVERY_MS: u64 = 1_000;

/// The time between the probes of two nodes with consecutive IDs.
const PROBE_SPACING_MS: u64 = 4 * CHECK_EVERY_MS;

/// The state of the phase's checks, each by the index of its Region.
pub(super) struct LivenessChecks {
    progress: Vec<ProgressCheck>,
    logs: Vec<LogBytesCheck>,
    report: mpsc::UnboundedSender<(usize, ProbeResult)>,
    results: mpsc::UnboundedReceiver<(usize, ProbeResult)>,
}

impl Run {
    /// After a step of the fault phase, checks the probes that have ended, and sends those that are due.
    pub(super) fn run_liveness_phase(&mut self) -> Result<(), Finding> {
        let phase = self.scenario.as_ref().and_then(|scenario| scenario.liveness_phase());
        let Some(phase) = phase.filter(|phase| millis(phase.at) <= self.time.ms() && self.is_liveness_check_due())
        else {
            return Ok(());
        };

        // Take the checks out until the end, so that the methods below can borrow all of `self`.
        let mut checks = self.liveness_phase.take().unwrap_or_else(|| self.new_liveness_checks());
        let checked = self.check_progress(&mut checks);
        self.send_probes(&checks, phase.write_bytes);
        self.liveness_phase = Some(checks);
        checked
    }

    /// Ends the phase, if the run has one, and traces how much it has demanded.
    pub(super) fn end_liveness_phase(&mut self) {
        if let Some(checks) = self.liveness_phase.take() {
            let count: u64 = checks.progress.iter().map(|check| check.required_successes).sum();
            self.trace.line("run", format_args!("the liveness phase ends: {count} probes had to succeed"));
        }
    }

    /// In a liveness phase, returns how long the faults within two Regions may delay a message between them. That is
    /// `None` if one has no core, or if a fault affects their links or their messages.
    pub(super) fn delivery_window_ms(&self, from: usize, to: usize) -> Option<u64> {
        let progress = &self.liveness_phase.as_ref()?.progress;
        let window_ms = progress.get(from)?.window_ms()?.max(progress.get(to)?.window_ms()?);

        let holds_messages = |effect: &Effect| matches!(effect, Effect::Service(..));
        if self.active_faults().flat_map(|(_, injected)| &injected.effects).any(holds_messages) {
            return None;
        }

        let mut latency_ms = 0;
        for near in self.inventory.nodes_in(from) {
            for far in self.inventory.nodes_in(to) {
                latency_ms = latency_ms.max(self.pure_delay_ms(near, far)?);
            }
        }
        Some(window_ms + Delays { round_trip_ms: 2 * latency_ms, sync_ms: 0 }.settling_ms())
    }

    fn new_liveness_checks(&self) -> LivenessChecks {
        let cluster = &self.machines[0].cluster;
        let store = cluster.tuning.store_config();
        let allowance_ms = self.scenario.as_ref().map_or(0, |scenario| millis(scenario.topology.election_allowance()));

        let regions = || 0..self.monitors.len();
        let (report, results) = mpsc::unbounded_channel();
        LivenessChecks {
            progress: regions().map(|_| ProgressCheck::new(cluster.timing, allowance_ms)).collect(),
            logs: regions().map(|_| LogBytesCheck::new(store.log_bytes_max, store.file_bytes_max)).collect(),
            report,
            results,
        }
    }

    fn send_probes(&self, checks: &LivenessChecks, write_bytes: usize) {
        let sent_ms = self.time.ms();
        for machine in &self.machines {
            let node = machine.location;
            if (sent_ms + node.node * PROBE_SPACING_MS).is_multiple_of(PROBE_EVERY_MS)
                && let Some(running) = &machine.process.borrow().running
            {
                let probe = Probe { node, sent_ms, write_bytes, report: checks.report.clone() };
                // The send fails if the node is about to stop, which is harmless.
                drop(running.actions.send((None, AdminAction::Probe(probe))));
            }
        }
    }

    fn check_progress(&self, checks: &mut LivenessChecks) -> Result<(), Finding> {
        let now_ms = self.time.ms();
        for (region, (progress, logs)) in checks.progress.iter_mut().zip(&mut checks.logs).enumerate() {
            let statuses = self.statuses(region);
            let voters = Vec::from_iter(self.inventory.nodes_in(region).iter().map(|location| location.node));
            let leaders = statuses.values().filter(|status| status.role == Role::Leader);
            let leader = leaders.map(|status| Ballot { term: status.term, candidate: status.node }).max();

            let sound = self.sound_nodes(region, &statuses);
            let delays_between = |one, other| self.delays_between(*sound.get(&one)?, *sound.get(&other)?);
            progress
                .observe(now_ms, &voters, leader, delays_between)
                .and_then(|()| logs.observe(now_ms, &self.log_files(&statuses)))
                .map_err(|finding| finding.in_region(self.inventory.region(region)))?;
        }

        // The cores are up to date now, so a probe that a new fault has failed is excused.
        while let Ok((region, result)) = checks.results.try_recv() {
            checks.progress[region]
                .record(now_ms, &result)
                .map_err(|finding| finding.in_region(self.inventory.region(region)))?;
        }
        Ok(())
    }

    /// Returns the running nodes that have a working disk and a correct clock. There are none while the Region's
    /// quorums change, or its nodes cannot open connections.
    fn sound_nodes(&self, region: usize, statuses: &Statuses) -> BTreeMap<NodeId, NodeLocation> {
        if self.is_changing_membership(region) || self.has_expired_certificates(region) {
            return BTreeMap::new();
        }

        let is_sound = |node: &&NodeLocation| {
            let affects_node = |effect: &Effect| match effect {
                Effect::Node(name, NodeChange::Clock(_)) | Effect::Node(name, NodeChange::HalfOpen) => {
                    self.inventory.location_of(name) == **node
                }
                _ => false,
            };
            let mut effects = self.active_faults().flat_map(|(_, injected)| &injected.effects);
            self.has_responsive_disk(**node) && !effects.any(affects_node)
        };
        statuses.keys().filter(is_sound).map(|node| (node.node, *node)).collect()
    }

    /// Returns the delays between two nodes of a Region, or `None` if their link has another fault.
    fn delays_between(&self, one: NodeLocation, other: NodeLocation) -> Option<Delays> {
        let usual_sync_ms = self.machine(one).cluster.tuning.limits.sync_ms;
        let sync_ms = usual_sync_ms + self.disk_latency_ms(one).max(self.disk_latency_ms(other));
        if one == other {
            return Some(Delays { round_trip_ms: 0, sync_ms });
        }
        if self.has_just_lost_data(one, other) {
            return None;
        }

        let usual_round_trip_ms = self.scenario.as_ref().map_or(0, |scenario| scenario.topology.node_round_trip_ms);
        let latency_ms = self.pure_delay_ms(one, other)? + LATENCY_MS_MAX;
        Some(Delays { round_trip_ms: 2 * latency_ms + u64::from(usual_round_trip_ms), sync_ms })
    }

    /// Returns the one-way delay that faults add to a link, or `None` if it has any other fault.
    pub(super) fn pure_delay_ms(&self, one: NodeLocation, other: NodeLocation) -> Option<u64> {
        self.link_faults.between(&one.host(), &other.host()).try_fold(0, |longest_ms: u64, fault| match fault {
            LinkFault::Slow { by_ms, jitter_ms } => Some(longest_ms.max(by_ms + jitter_ms)),
            _ => None,
        })
    }

    fn log_files(&self, statuses: &Statuses) -> BTreeMap<NodeId, LogFiles> {
        let files_of = |node: NodeLocation, status: &NodeStatus| {
            let process = self.machine(node).process.borrow();
            let group = &process.running.as_ref()?.group;
            let needs_snapshot = |follower: &NodeStatus| follower.last_log < status.purged;
            Some(LogFiles {
                log_bytes: group.log_bytes(),
                snapshot_bytes: group.snapshot_bytes(),
                disk_ms: self.disk_latency_ms(node),
                must_send_snapshot: status.role == Role::Leader && statuses.values().any(needs_snapshot),
            })
        };
        statuses
            .iter()
            .filter(|(node, _)| self.has_responsive_disk(**node) && !self.has_clock_rate_fault(**node))
            .filter_map(|(node, status)| Some((node.node, files_of(*node, status)?)))
            .collect()
    }
}
