//! Arranges the faults of a swarm seed in time.
//!
//! A seed whose focus is faults follows one of three patterns. The submodule `focused` has those of the other seeds.
//!
//! - *Steady*: faults of up to four kinds start at random times.
//! - *Failovers*: the leader fails again and again, and each time its followers have a fault at about the same moment.
//! - *Triggered*: faults wait for one kind of event, which other faults or the clients cause.
//!
//! Two kinds have their turn in each such seed. They are part of a steady pattern, and follow the other two, whose timing
//! they would disturb.
//!
//! Short faults hide a Region that is stuck, because the next fault or the healing frees it. Many steady seeds
//! therefore end with a *liveness phase*, as in TigerBeetle's simulator. It leaves a quorum healthy, and keeps faults in
//! place around it for longer than the checks `served`, `ready` and `delivery` wait for progress. The seeds of the
//! submodule `slow` consist of such a phase, with slow faults.

mod companions;
mod focused;
mod interruptions;
mod slow;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::cluster::Cluster;
use super::focus::Focus;
use super::kinds::{BETWEEN_REGIONS, WITHIN_REGION};
use crate::formatting::list;
use crate::scenario::FaultKind::{self, *};
use crate::scenario::{DrawnFault, Event, LivenessPhase, NodeChoice, long_tail};
use crate::seeded_rng::SeededRng;
use crate::state_checks::{delivery, readiness};
use crate::workload::WorkloadKind;

/// When the first fault can start. By then, each Region has a stable leader and the clients have their keys.
const FROM_MS: u64 = 3_000;

/// The time in which a Region usually replaces its leader and reconnects.
const FAILOVER_MS: u64 = 2_500;

/// How long the kinds that have their turn last, if they follow a pattern.
const TURN_MS: u64 = 3_000;

/// How often a steady pattern has a fourth kind.
const FOURTH_KIND_PERCENT: u64 = 35;

/// The faults of one seed.
pub(super) struct Schedule {
    pub(super) faults: Vec<DrawnFault>,
    /// When the last fault ends at the latest.
    pub(super) end_ms: u64,
    /// Whether a node is to fall so far behind that it needs a snapshot.
    pub(super) needs_short_log: bool,
    /// Whether the log is to exceed its limit in bytes, while a quorum is fast enough to stay within it.
    pub(super) needs_small_log_limit: bool,
    pub(super) liveness_phase: Option<LivenessPhase>,
    pattern: String,
    cluster: Cluster,
    rng: SeededRng,
}

#[derive(Clone, Copy)]
enum Pattern {
    FailoversOrTriggered,
    Failovers,
    Triggered,
    SteadyThenLiveness,
    Steady,
}

const PATTERN_WEIGHTS: &[(Pattern, u64)] = &[
    (Pattern::FailoversOrTriggered, 15),
    (Pattern::Failovers, 23),
    (Pattern::Triggered, 20),
    (Pattern::SteadyThenLiveness, 18),
    (Pattern::Steady, 24),
];

impl Schedule {
    pub(super) fn draw(seed: u64, focus: Focus, cluster: Cluster, workloads: &[WorkloadKind]) -> Self {
        let mut schedule = Self {
            faults: Vec::new(),
            end_ms: FROM_MS + 12_000,
            needs_short_log: false,
            needs_small_log_limit: false,
            liveness_phase: None,
            pattern: "steady".to_owned(),
            cluster,
            rng: SeededRng::new(seed, "swarm faults"),
        };

        let mut has_liveness_phase = false;
        match focus {
            Focus::Faults(in_turn) => has_liveness_phase = schedule.add_pattern(in_turn),
            Focus::Contention => schedule.add_lagging_nodes(),
            Focus::GivingWay(stage) => schedule.add_loss_while_giving_way(stage),
            Focus::Procedure(_) | Focus::Conformance(_) => schedule.add_prelude(),
            Focus::Outages => schedule.add_outages(),
            Focus::Upgrade { restarts_before, has_straggler: true } => {
                schedule.add_upgrade_with_straggler(restarts_before + 1)
            }
            Focus::Upgrade { restarts_before, .. } => schedule.add_rolling_upgrade(restarts_before + 1),
            Focus::ForgetfulDisk => schedule.add_forgetful_disk(),
            Focus::Certificates => schedule.add_expiry(),
            Focus::Situation(situation) => schedule.add_situation(situation),
            Focus::Slowness(slowness) => schedule.add_slowness(slowness),
        }
        if !matches!(focus, Focus::ForgetfulDisk | Focus::Slowness(_)) && !focus.is_conformance() {
            schedule.add_companions(workloads);
        }
        if has_liveness_phase {
            schedule.add_liveness_phase();
        }
        schedule.add_interruptions(seed, focus);

        schedule.faults.sort_by_key(|fault| fault.at_ms);
        schedule
    }

    /// Adds the faults of one pattern, and returns whether a liveness phase is to follow them.
    fn add_pattern(&mut self, in_turn: [FaultKind; 2]) -> bool {
        const LONG_RUN_PERCENT: u64 = 8;

        let cluster = self.cluster;
        let has_spare_nodes = cluster.nodes >= 3;
        match self.rng.weighted(PATTERN_WEIGHTS) {
            Pattern::FailoversOrTriggered | Pattern::Failovers if has_spare_nodes => self.add_failovers(),
            Pattern::FailoversOrTriggered | Pattern::Triggered if cluster.nodes > 1 || cluster.is_multi_region() => {
                self.add_triggered()
            }
            Pattern::SteadyThenLiveness if has_spare_nodes || cluster.is_multi_region() => {
                self.begin("steady", 3_000);
                self.add_steady(in_turn);
                return true;
            }
            _ => {
                if self.rng.percent(LONG_RUN_PERCENT) {
                    self.end_ms = long_tail(&mut self.rng, 20_000).min(120_000);
                }
                self.add_steady(in_turn);
                return false;
            }
        }

        let from_ms = self.end_ms;
        self.end_ms += TURN_MS;
        for kind in in_turn {
            self.add_stream_from(from_ms, kind, TURN_MS);
        }
        false
    }

    /// Names the pattern, and sets how long its faults last.
    fn begin(&mut self, pattern: &str, length_ms: u64) {
        pattern.clone_into(&mut self.pattern);
        self.end_ms = FROM_MS + length_ms;
    }

    pub(super) fn has(&self, kind: FaultKind) -> bool {
        self.faults.iter().any(|fault| fault.kind == kind)
    }

    /// Returns the pattern and the kinds of faults, by name.
    pub(super) fn choices(&self) -> BTreeMap<String, String> {
        let kinds = BTreeSet::from_iter(self.faults.iter().map(|fault| fault.kind));
        [("pattern".to_owned(), self.pattern.clone()), ("faults".to_owned(), list(kinds))].into()
    }

    fn fault(&mut self, kind: FaultKind, region: &str) -> DrawnFault {
        DrawnFault::draw(&mut self.rng, kind, self.cluster.regions, self.cluster.nodes, region)
    }

    /// Adds the part of a fault that lies before the end.
    fn add(&mut self, at_ms: u64, mut fault: DrawnFault) {
        if at_ms < self.end_ms {
            (fault.at_ms, fault.for_ms) = (at_ms, fault.for_ms.min(self.end_ms - at_ms));
            self.faults.push(fault);
        }
    }

    /// Draws a kind that the cluster supports.
    fn kind(&mut self, rows: &[&[FaultKind]]) -> FaultKind {
        loop {
            let row = self.rng.pick(rows);
            let kind = self.rng.pick(row);
            if self.cluster.supports(kind) {
                return kind;
            }
        }
    }

    /// Returns the starts of episodes that take about `length_ms` each.
    fn episodes(&mut self, length_ms: u64) -> Vec<u64> {
        let starts = (0..(self.end_ms - FROM_MS) / length_ms).map(|nth| FROM_MS + nth * length_ms);
        starts.map(|at_ms| at_ms + self.rng.below(200)).collect()
    }

    fn add_steady(&mut self, in_turn: [FaultKind; 2]) {
        // The first kind is certain to take effect.
        let mut kinds = vec![if self.cluster.is_multi_region() {
            self.rng.pick(&BETWEEN_REGIONS)
        } else {
            self.kind(&WITHIN_REGION[..2])
        }];
        kinds.extend(in_turn);
        if self.rng.percent(FOURTH_KIND_PERCENT) {
            kinds.push(self.kind(&WITHIN_REGION));
        }

        for kind in kinds {
            let gap_ms = if kind == MemberAdded { 6_000 } else { self.rng.pick(&[1_500, 3_000]) };
            self.add_stream(kind, gap_ms);
        }
    }

    /// Adds faults of one kind, about `gap_ms` apart.
    fn add_stream(&mut self, kind: FaultKind, gap_ms: u64) {
        self.add_stream_from(FROM_MS, kind, gap_ms);
    }

    fn add_stream_from(&mut self, from_ms: u64, kind: FaultKind, gap_ms: u64) {
        // A long run has longer faults, not more of them.
        let stretch = (self.end_ms / 15_000).max(1);
        let gap_ms = stretch * gap_ms;

        let mut at_ms = from_ms + self.rng.below(1_000);
        while at_ms < self.end_ms {
            let region = self.rng.pick(self.cluster.regions);
            let mut fault = self.fault(kind, region);
            fault.for_ms *= stretch;
            match kind {
                MemberAdded => self.replace_member(at_ms, region),
                _ => self.add(at_ms, fault),
            }
            at_ms += self.rng.between(gap_ms / 10, 2 * gap_ms);
        }
    }

    fn replace_member(&mut self, at_ms: u64, region: &str) {
        const END_WITH_ADDITION_PERCENT: u64 = 70;

        // A later change can repair what an earlier one left behind, so either kind must sometimes be the last.
        let is_last = at_ms + 2 * FAILOVER_MS > self.end_ms;
        let count = if is_last && self.rng.percent(END_WITH_ADDITION_PERCENT) { 1 } else { 2 };
        for &(kind, after_ms) in &[(MemberAdded, 0), (MemberRemoved, FAILOVER_MS)][..count] {
            let fault = self.fault(kind, region);
            self.add(at_ms + after_ms, fault);
        }
    }

    fn add_failovers(&mut self) {
        self.begin("failovers", 6 * FAILOVER_MS);
        let region = self.rng.pick(self.cluster.regions);
        let on_leader = self.rng.pick(&[Isolate, Isolate, Stall, OneWay, Crash]);
        let on_followers = self.rng.pick(&[Crash, Crash, Crash, Crash, Crash, CutPair, SlowDisk, Slow]);
        let on_followers = self.fault(on_followers, region);
        let has_slow_clock = self.rng.percent(80);
        let leader_kinds = if has_slow_clock { vec![ClockRate, on_leader] } else { vec![on_leader] };
        for at_ms in self.episodes(FAILOVER_MS) {
            let for_ms = self.rng.between(1_000, 1_800);
            for &kind in &leader_kinds {
                let fault = self.fault(kind, region).on(NodeChoice::Leader);
                self.add(at_ms, fault.lasting(for_ms));
            }
            for follower in self.cluster.roles().split_off(1) {
                let mut fault = on_followers.clone().on(follower);
                fault.for_ms = fault.for_ms.min(for_ms);
                let start_ms = self.rng.between(at_ms - 150, at_ms + 10);
                self.add(start_ms, fault);
            }
        }
    }

    fn add_triggered(&mut self) {
        let is_raft = !self.cluster.is_multi_region();
        // A fault waits for due work only as a companion of the workloads that schedule some, and a leader gives way
        // only under slow faults.
        let is_common = |event: &Event| !matches!(event, Event::WorkDue | Event::LeaderGivesWay);
        let mut events = Vec::from_iter(Event::all().filter(|event| event.is_raft() == is_raft && is_common(event)));
        // Other patterns hit elections and restarts too, but rarely a change of voters.
        if is_raft {
            events.extend([Event::MembershipChange; 2]);
        }
        let event = self.rng.pick(&events);
        self.pattern = format!("triggered by {event}");
        let kind = if is_raft {
            self.rng.pick(&[Crash, Crash, Blackout, Isolate, SlowDisk])
        } else {
            self.rng.pick(&[Sever, Sever, Distant, Crash])
        };
        let changes_members = matches!(event, Event::LearnerAdded | Event::MembershipChange | Event::SnapshotInstall);
        for at_ms in self.episodes(if changes_members { 4_000 } else { 2_000 }) {
            let region = self.rng.pick(self.cluster.regions);
            // Without a target, the fault hits the Region and the node of its event.
            let fault = self.fault(kind, region).on_default_node().in_region_of_event();
            self.add(at_ms, fault.when(event));
            let cause = match event {
                // A node that joins after a purge needs a snapshot.
                _ if changes_members => PurgeNow,
                _ if is_raft => Crash,
                // Clients cause the other events, whose steps overlap more on slow links.
                _ => Distant,
            };
            let cause = self.fault(cause, region).on_default_node();
            self.add(at_ms, cause);
            if changes_members {
                self.replace_member(at_ms + 200, region);
            }
        }
    }

    fn add_liveness_phase(&mut self) {
        const SLOW_LINK_PERCENT: u64 = 50;

        let at_ms = self.end_ms + FAILOVER_MS;
        self.pattern += &format!(", with a liveness phase from {at_ms} ms");
        let region = self.rng.pick(self.cluster.regions);
        let has_slow_link =
            self.cluster.nodes < 3 || self.cluster.is_multi_region() && self.rng.percent(SLOW_LINK_PERCENT);
        let (for_ms, faults) = if has_slow_link {
            let latency_ms = long_tail(&mut self.rng, 500).min(4_000);
            let fault = self.fault(Distant, region).latency(latency_ms);
            (delivery::limit_ms(latency_ms) + 8_000, vec![fault])
        } else {
            let for_ms = readiness::LIMIT_MS + long_tail(&mut self.rng, 1_500).min(20_000);
            (for_ms, self.faults_around_quorum(region))
        };
        self.hold_in_place(faults, at_ms, for_ms, 0);
    }

    /// Ends the schedule with a liveness phase, during all of which these faults last.
    fn hold_in_place(&mut self, faults: Vec<DrawnFault>, at_ms: u64, for_ms: u64, write_bytes: usize) {
        self.liveness_phase = Some(LivenessPhase { at: Duration::from_millis(at_ms), write_bytes });
        self.end_ms = at_ms + for_ms;
        for fault in faults {
            self.add(at_ms, fault.lasting(for_ms));
        }
    }

    /// Chooses a quorum, which usually lacks the leader, and returns faults for all other nodes.
    fn faults_around_quorum(&mut self, region: &str) -> Vec<DrawnFault> {
        const LEADER_IN_QUORUM_PERCENT: u64 = 25;

        let mut roles = self.cluster.roles();
        roles.rotate_left(usize::from(self.rng.percent(LEADER_IN_QUORUM_PERCENT)));
        let (outsiders, quorum) = roles.split_at((roles.len() - 1) / 2);
        let mut faults = Vec::new();
        // The leader comes last, because its crash changes the meaning of the other roles.
        for node in outsiders.iter().rev() {
            let kind = self.rng.pick(&[CutPair, CutPair, CutPair, CutPair, HungDisk, HungDisk, Crash, Isolate, OneWay]);
            let fault = self.fault(kind, region).on(*node);
            match kind {
                // The node keeps one link, through which it can disturb the quorum.
                CutPair => {
                    let kept = self.rng.pick(quorum);
                    let lost = roles.iter().filter(|peer| ![kept, *node].contains(peer));
                    faults.extend(lost.map(|peer| fault.clone().towards(format!("{region}/{peer}"))));
                }
                _ => faults.push(fault),
            }
        }
        faults
    }
}
