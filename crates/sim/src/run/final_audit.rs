//! Runs the *final audit*, which ends every swarm seed and any scenario with `audit = true`.
//!
//! This module does what no client can: it rotates the domain keys, cuts the power of all nodes, compares their
//! memberships and identities, and advances the clocks. `keyrum_lab::workload::audit` asks the questions, from the
//! operator's machine. The invariants are checked after every step, as in the rest of the run.
//!
//! The audit is no part of the experiment's faults, elections, metrics or measurements.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_consensus::NodeStatus;
use keyrum_lab::formatting::list;
use keyrum_lab::state_checks::{Finding, deletion_waits, due_work};
use keyrum_lab::workload::audit::{Auditor, CHECK, Deadlines};
use keyrum_state::{IdentityName, State};
use keyrum_store::CrashMode;

use super::Run;
use super::recording::AuditStart;
use crate::cluster::NodeLocation;
use crate::node::AdminAction;
use crate::operator;

/// How long a node may take for a snapshot, and a Region for the work that its clock has made due.
const WORK_MS_MAX: u64 = 30_000;

impl Run {
    /// Runs the audit, if the scenario has one and the run has found nothing so far.
    pub(super) fn run_final_audit(&mut self) -> Result<(), Finding> {
        if !self.scenario.has_audit() || !self.findings.is_empty() {
            return Ok(());
        }
        self.trace.line("run", "the final audit begins");
        let recorder = &self.recording.recorder;
        self.recording.audit = Some(AuditStart {
            from_us: recorder.now_us(),
            earlier_calls: recorder.call_count(),
            skips: self.switched_off.skip_counts(),
            clock_reached_ms: None,
        });

        let metrics = self.metrics.clone();
        let result = self.audit();
        self.metrics = metrics;
        result
    }

    fn audit(&mut self) -> Result<(), Finding> {
        // This precedes the restart, which would clear whatever a failed rotation has left in a node's memory.
        self.rotate_domain_keys()?;
        self.restart_all_nodes()?;
        self.wait_until_idle()?;
        for region in 0..self.monitors.len() {
            self.check_membership(region)
                .and(self.check_identities(region))
                .map_err(|finding| finding.in_region(self.inventory.region(region)))?;
        }

        self.replace_leaders()?;

        // A history that has reached its size limit makes the run inconclusive.
        let Some(mut auditor) = self.auditor() else {
            return Ok(());
        };
        let auditor = self.complete(async move { auditor.read_back().await.map(|()| auditor) })?;

        // No later call is recorded, so the checkers need not allow for the time that passes from here on.
        let clock_reached_ms = self.clock_reached_ms();
        self.recording.audit.as_mut().expect("the audit has begun").clock_reached_ms = clock_reached_ms;
        self.pass_deadlines(auditor)?;
        if self.scenario.has_conformance() {
            self.compare_api_with_model()?;
        }

        // The restarted nodes have rebuilt their indexes, and parts of their event histories and audit records.
        let histories = Vec::from_iter((0..self.monitors.len()).map(|region| self.merged_history(region)));
        self.check_audit_trails();

        // Most keys of a run are deleted only in the audit.
        if histories.iter().all(|(_, is_complete)| *is_complete) {
            let by_region =
                (0..).zip(&histories).map(|(region, (merged, _))| (self.inventory.region(region), merged.values()));
            self.findings.extend(deletion_waits::check(by_region.collect()));
        }
        Ok(())
    }

    /// Cuts the power of every node at the same moment, and starts them again. Most nodes take a snapshot first, so
    /// that a short run also recovers from one, and shows what a node has got wrong in it.
    pub(super) fn restart_all_nodes(&mut self) -> Result<(), Finding> {
        const SNAPSHOT_PERCENT: u64 = 65;
        const DROP_UNSYNCED_PERCENT: u64 = 50;

        for node in self.inventory.all() {
            if self.has_working_disk(node) && self.rng.percent(SNAPSHOT_PERCENT) {
                self.take_snapshot(node)?;
            }
        }

        // A damaged disk may keep its node from starting, which a Region of fewer than three nodes need not survive.
        let may_restart =
            |node: &NodeLocation| self.has_working_disk(*node) || self.inventory.peers_of(*node).count() >= 2;
        let nodes = Vec::from_iter(self.inventory.all().into_iter().filter(may_restart));
        for &node in &nodes {
            let crash_mode = if self.rng.percent(DROP_UNSYNCED_PERCENT) {
                CrashMode::DropUnsynced
            } else {
                CrashMode::Seeded(self.rng.number())
            };
            self.crash_disk_and_process(node, crash_mode);
            self.cut_power(&node.host());
        }

        // The liveness checks must see that the nodes were down.
        self.check_liveness()?;
        for node in nodes {
            self.hosts.restart(&node.host());
        }
        Ok(())
    }

    /// Cuts the power of each leader that its Region can do without, until it has a successor. The followers must notice
    /// the silence on their own, although they have restarted.
    fn replace_leaders(&mut self) -> Result<(), Finding> {
        let can_spare = |leader: &NodeLocation| {
            self.inventory.peers_of(*leader).count() >= 2
                && self.inventory.nodes_in(leader.region).into_iter().all(|node| self.has_working_disk(node))
        };
        let leaders =
            Vec::from_iter((0..self.monitors.len()).filter_map(|region| self.leader_of(region)).filter(can_spare));
        for &leader in &leaders {
            self.crash_disk_and_process(leader, CrashMode::DropUnsynced);
            self.cut_power(&leader.host());
        }
        self.check_liveness()?;

        self.step_until("a Region has not replaced a leader that lost power", |run| {
            leaders.iter().all(|leader| run.leader_of(leader.region).is_some())
        })?;
        for leader in leaders {
            self.hosts.restart(&leader.host());
        }
        self.wait_until_idle()
    }

    fn take_snapshot(&mut self, node: NodeLocation) -> Result<(), Finding> {
        let applied = self.statuses(node.region).get(&node).and_then(|status| status.applied);
        self.send_to_node(node, None, AdminAction::Snapshot);
        self.step_until(&format!("node {node} has not taken a snapshot"), |run| {
            run.statuses(node.region).get(&node).is_some_and(|status| status.snapshot >= applied)
        })
    }

    /// Checks that every node of a Region has all of them as its voters, and no learner.
    fn check_membership(&self, region: usize) -> Result<(), Finding> {
        let expected = BTreeSet::from_iter(self.inventory.nodes_in(region).iter().map(|location| location.node));
        for NodeStatus { node, voters, learners, .. } in self.statuses(region).into_values() {
            if BTreeSet::from_iter(voters.iter().copied()) != expected || !learners.is_empty() {
                let voters = list(voters);
                let learners = list(learners);
                let expected = list(&expected);
                let message = format!(
                    "node {node} has the voters {voters} and the learners {learners}, but the members are {expected}"
                );
                return Err(Finding::new(CHECK, message));
            }
        }
        Ok(())
    }

    /// Checks that a Region has the same revision of each identity as the first Region. This covers the identities that
    /// no client has called as.
    fn check_identities(&self, region: usize) -> Result<(), Finding> {
        let revisions = |region: usize| -> BTreeMap<IdentityName, u64> {
            let rows = self.monitors[region].state().into_iter().flat_map(State::identities);
            rows.map(|row| (row.identity.name(), row.revision)).collect()
        };
        let home = revisions(0);
        let own = revisions(region);

        let Some(name) = home.keys().chain(own.keys()).find(|name| home.get(*name) != own.get(*name)) else {
            return Ok(());
        };
        let [home, own] = [&home, &own]
            .map(|all| all.get(name).map_or("absent".to_owned(), |revision| format!("at revision {revision}")));
        Err(Finding::new(CHECK, format_args!("{name} is {own} here, but {home} in the first Region")))
    }

    fn auditor(&self) -> Option<Auditor> {
        // The audit sends the clients' signatures and ciphertexts again, whose bytes the seed may not control.
        let mut unseeded_hosts = keyrum_runtime::lock(&self.network.unseeded_hosts);
        if !unseeded_hosts.is_empty() {
            unseeded_hosts.push(operator::HOST.to_owned());
        }

        let world = self.operator.world.clone();
        let recording = &self.recording;
        Auditor::new(self.seed, world, self.cluster_map.clone(), &recording.recorder, recording.final_reads_from_us?)
    }

    /// Advances all clocks in the steps that the audit's clients ask for, and lets them check each.
    fn pass_deadlines(&mut self, auditor: Auditor) -> Result<(), Finding> {
        let mut deadlines = self.complete(Deadlines::prepare(auditor))?;
        loop {
            self.wait_until_idle()?;
            let advance_ms;
            (deadlines, advance_ms) =
                self.complete(async move { deadlines.run_round().await.map(|ms| (deadlines, ms)) })?;
            let Some(by_ms) = advance_ms else {
                return Ok(());
            };
            self.advance_region_clocks(|offset_ms| offset_ms + by_ms)?;
        }
    }

    /// Gives each Region's clock a larger offset, which `target` computes from the current one.
    pub(super) fn advance_region_clocks(&mut self, target: impl Fn(u64) -> u64) -> Result<(), Finding> {
        let offsets = |run: &Self| Vec::from_iter(run.latest_states().map(State::clock_offset_ms));
        let targets = Vec::from_iter(offsets(self).into_iter().map(target));
        for (region, offset_ms) in offsets(self).into_iter().enumerate() {
            if targets[region] > offset_ms {
                self.send_to_leader(region, None, AdminAction::AdvanceClock { by_ms: targets[region] - offset_ms });
            }
        }
        self.step_until("a Region has not advanced its clock", |run| offsets(run) == targets)
    }

    /// Waits until the cluster has healed. Work that stays due fails the audit, even if the scenario's timing excuses
    /// the `healed` check.
    pub(super) fn wait_until_idle(&mut self) -> Result<(), Finding> {
        self.step_until("a Region has not done the work that is due", |run| {
            !run.latest_states().any(due_work::is_due)
        })?;
        self.wait_until_healed()
    }

    /// Advances time until a condition holds. Fails with the message `otherwise` if that takes too long.
    pub(super) fn step_until(&mut self, otherwise: &str, condition: impl Fn(&Self) -> bool) -> Result<(), Finding> {
        let limit_ms = WORK_MS_MAX + self.settling_allowance_ms;
        let deadline = self.time.ms() + limit_ms;
        while !condition(self) {
            if self.time.ms() >= deadline {
                return Err(Finding::new(CHECK, format_args!("{otherwise} after {limit_ms} ms")));
            }
            self.step()?;
        }
        Ok(())
    }

    /// Runs a phase of the audit on the operator's machine. Each of its requests has a time limit.
    pub(super) fn complete<T: 'static>(
        &mut self,
        phase: impl Future<Output = Result<T, Finding>> + 'static,
    ) -> Result<T, Finding> {
        let mut result = self.operator.start(&mut self.hosts, phase);
        loop {
            self.step()?;
            if let Ok(result) = result.try_recv() {
                return result;
            }
        }
    }
}
