//! Runs the `[liveness]` phase of a scenario: it sends the probes, and derives from a [`Situation`] which nodes can talk.
//!
//! The rules are in `keyrum_lab::state_checks`, in `progress` and `log_bytes`. Unlike those of `liveness.rs`, they read
//! responses and sizes instead of Raft's state, and a fault on one node never excuses the others.

use std::collections::BTreeMap;
use std::rc::Rc;

use keyrum_consensus::{Ballot, Role};
use keyrum_lab::formatting::millis;
use keyrum_lab::scenario::effect::Effect;
use keyrum_lab::state_checks::Finding;
use keyrum_lab::state_checks::log_bytes::{LogBytesCheck, LogFiles};
use keyrum_lab::state_checks::progress::{Delays, ProbeResult, ProgressCheck};
use keyrum_store::StoreConfig;
use keyrum_types::NodeId;
use tokio::sync::mpsc;

use super::situation::{NodeFacts, Situation};
use super::{CHECK_EVERY_MS, Run};
use crate::network::tcp::LATENCY_MS_MAX;
use crate::node::{AdminAction, Machine, Probe};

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
        let phase = self.scenario.liveness_phase();
        let Some(phase) = phase.filter(|phase| millis(phase.at) <= self.time.ms() && self.is_liveness_check_due())
        else {
            return Ok(());
        };

        let situations = Vec::from_iter((0..self.monitors.len()).map(|region| self.situation(region)));
        let store = self.machines[0].cluster.tuning.store_config();
        let checks = self.liveness_phase.get_or_insert_with(|| LivenessChecks::new(&situations, &store));
        checks.send_probes(&self.machines, self.time.ms(), phase.write_bytes);
        checks.observe(&situations).map_err(|(region, finding)| finding.in_region(self.inventory.region(region)))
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
        if self.active_effects().any(holds_messages) {
            return None;
        }

        let mut latency_ms = 0;
        for near in self.inventory.nodes_in(from) {
            for far in self.inventory.nodes_in(to) {
                latency_ms = latency_ms.max(self.link_facts(near, far).pure_delay_ms?);
            }
        }
        Some(window_ms + Delays { round_trip_ms: 2 * latency_ms, sync_ms: 0 }.settling_ms())
    }
}

impl LivenessChecks {
    fn new(regions: &[Situation], store: &StoreConfig) -> Self {
        let (report, results) = mpsc::unbounded_channel();
        Self {
            progress: regions.iter().map(|region| ProgressCheck::new(region.timing, region.allowance_ms)).collect(),
            logs: regions.iter().map(|_| LogBytesCheck::new(store.log_bytes_max, store.file_bytes_max)).collect(),
            report,
            results,
        }
    }

    fn send_probes(&self, machines: &[Rc<Machine>], sent_ms: u64, write_bytes: usize) {
        for machine in machines {
            let node = machine.location;
            if (sent_ms + node.node * PROBE_SPACING_MS).is_multiple_of(PROBE_EVERY_MS)
                && let Some(running) = &machine.process.borrow().running
            {
                let probe = Probe { node, sent_ms, write_bytes, report: self.report.clone() };
                // The send fails if the node is about to stop, which is harmless.
                drop(running.actions.send((None, AdminAction::Probe(probe))));
            }
        }
    }

    /// Checks all Regions, and the probes that have ended. Returns a finding with the index of its Region.
    fn observe(&mut self, situations: &[Situation]) -> Result<(), (usize, Finding)> {
        for situation in situations {
            let Situation { now_ms, region, ref members, ref nodes, .. } = *situation;
            let leaders = nodes.values().map(|node| &node.status).filter(|status| status.role == Role::Leader);
            let leader = leaders.map(|status| Ballot { term: status.term, candidate: status.node }).max();

            self.progress[region]
                .observe(now_ms, members, leader, |one, other| delays_between(situation, one, other))
                .and_then(|()| self.logs[region].observe(now_ms, &log_files(situation)))
                .map_err(|finding| (region, finding))?;
        }

        // The cores are up to date now, so a probe that a new fault has failed is excused.
        while let Ok((region, result)) = self.results.try_recv() {
            self.progress[region].record(situations[region].now_ms, &result).map_err(|finding| (region, finding))?;
        }
        Ok(())
    }
}

/// Returns the delays between two members, if both run with a working disk and a correct clock, and their link has no
/// other fault. No node is that sound while the Region's quorums change, or its nodes cannot open connections.
fn delays_between(situation: &Situation, one: NodeId, other: NodeId) -> Option<Delays> {
    let near = situation.nodes.get(&one)?;
    let far = situation.nodes.get(&other)?;
    let is_sound = |node: &NodeFacts| node.has_responsive_disk && !node.has_clock_fault && !node.is_half_open;
    let link = situation.link(one, other);
    if situation.is_quorum_uncertain() || !is_sound(near) || !is_sound(far) || link.has_just_lost_data {
        return None;
    }

    let round_trip_ms = 2 * (link.pure_delay_ms? + LATENCY_MS_MAX) + situation.usual_round_trip_ms;
    Some(Delays {
        round_trip_ms: if one == other { 0 } else { round_trip_ms },
        sync_ms: situation.usual_sync_ms + near.disk_ms.max(far.disk_ms),
    })
}

fn log_files(situation: &Situation) -> BTreeMap<NodeId, LogFiles> {
    let files_of = |node: &NodeFacts| {
        let needs_snapshot = |follower: &NodeFacts| follower.status.last_log < node.status.purged;
        LogFiles {
            log_bytes: node.log_bytes,
            snapshot_bytes: node.snapshot_bytes,
            disk_ms: node.disk_ms,
            must_send_snapshot: node.status.role == Role::Leader && situation.nodes.values().any(needs_snapshot),
        }
    };
    let checked = situation.nodes.iter().filter(|(_, node)| node.has_responsive_disk && !node.has_clock_rate_fault);
    checked.map(|(id, node)| (*id, files_of(node))).collect()
}
