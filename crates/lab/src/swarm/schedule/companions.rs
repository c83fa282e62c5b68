//! Adds the faults that belong to other ingredients of a seed, and would rarely meet them by chance.
//!
//! For example, imported material expires only if time passes, and a retired version of the domain key can be destroyed
//! only a day after its rotation.

use super::{FROM_MS, Schedule};
use crate::scenario::FaultKind::*;
use crate::scenario::{Event, NodeChoice, StoreFault};
use crate::workload::WorkloadKind;

/// Returns the percentage of a workload's seeds in which time passes. It is high if the clients set deadlines often.
fn time_passes_percent(kind: WorkloadKind) -> u64 {
    match kind {
        WorkloadKind::Imports | WorkloadKind::KeyRaces => 60,
        WorkloadKind::Families => 40,
        WorkloadKind::Sessions | WorkloadKind::KeyLifecycle => 15,
        _ => 0,
    }
}

impl Schedule {
    pub(super) fn add_companions(&mut self, workloads: &[WorkloadKind]) {
        const TIME_PASSES_WITH_DOMAIN_KEY_PERCENT: u64 = 70;

        if workloads.contains(&WorkloadKind::KeyStores) {
            for _ in 0..2 {
                let kind = Store(self.rng.pick(&StoreFault::ALL));
                self.add_stream(kind, 6_000);
            }
        }

        match self.rng.below(100) {
            0..18 => self.add_stream(DomainKeyTurns, 2_000),
            18..30 if self.cluster.nodes >= 3 => {
                let at_ms = self.rng.between(FROM_MS, self.end_ms.saturating_sub(2_000).max(FROM_MS));
                self.add_absence(at_ms, 2_000);
            }
            30..55 => self.add_restart_with_wrong_clock(),
            _ => {}
        }

        let percent = workloads.iter().copied().map(time_passes_percent).max().unwrap_or(0);
        if self.rng.percent(if self.has(DomainKeyTurns) { TIME_PASSES_WITH_DOMAIN_KEY_PERCENT } else { percent }) {
            // Each advance makes the clients of `imports` fetch a new RSA key pair.
            let gap_ms = if workloads.contains(&WorkloadKind::Imports) { 6_000 } else { 2_500 };
            self.add_stream(TimePasses, gap_ms);
            if percent > 0 {
                self.add_faults_at_due_work();
            }
        }
    }

    /// Makes a leader fail before it has done the work that is due, so that its successor inherits the work.
    fn add_faults_at_due_work(&mut self) {
        for at_ms in self.episodes(4_000) {
            let kind = if self.cluster.nodes < 3 { Crash } else { self.rng.pick(&[Crash, Crash, Isolate, Blackout]) };
            let fault = self.fault(kind, self.cluster.regions[0]).on_default_node().in_region_of_event();
            let for_ms = fault.for_ms.min(1_500);
            self.add(at_ms, fault.when(Event::WorkDue).lasting(for_ms));
        }
    }

    /// Restarts a node while its clock is wrong, and again once it is right. One of these starts seems to precede the
    /// one before it.
    fn add_restart_with_wrong_clock(&mut self) {
        let region = self.rng.pick(self.cluster.regions);
        let node = NodeChoice::Number(self.rng.between(1, self.cluster.nodes));
        let at_ms = self.rng.between(FROM_MS, self.end_ms - 1_500);
        let wrong_clock = self.fault(ClockOff, region).on(node).with("--by", self.rng.pick(&["-1h", "-1m", "1m"]));
        self.add(at_ms, wrong_clock.lasting(1_000));
        for after_ms in [100, 1_100] {
            let restart = self.fault(Crash, region).on(node);
            self.add(at_ms + after_ms, restart.lasting(20));
        }
    }

    /// Keeps a follower away, until the leader has purged the entries that it lacks. `purge-now` would refuse to do so.
    pub(super) fn add_absence(&mut self, at_ms: u64, for_ms: u64) {
        let region = self.rng.pick(self.cluster.regions);
        let kind = self.rng.pick(&[Crash, Crash, Isolate]);
        let absence = self.fault(kind, region).on(NodeChoice::FOLLOWER);
        self.add(at_ms, absence.lasting(for_ms));
        self.needs_short_log = true;
    }
}
