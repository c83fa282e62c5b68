//! Draws the scenario of a *mixed run*, in which nodes and links fail at random under the standard workloads.
//!
//! Like a [swarm seed](crate::swarm), the result is the text of an ordinary scenario file.
//!
//! Some faults are guaranteed for every seed, so that no run passes for lack of faults. Each Region's leader crashes,
//! the first Region's leader is isolated, and a domain key is rotated. The Regions are also partitioned during a
//! primary Region change and during the rotation of a multi-Region key.

use std::time::Duration;

use keyrum_node::deployment::Deployment;
use keyrum_types::NodeId;

use super::{NO_DURATION, NO_EVENTS, Planner, RANDOM_FROM_MS};
use crate::formatting::millis;
use crate::scenario::{
    Disaster, DrawnFault, Event, ExecutionMode, FaultKind, MINUTES_MAX, NodeChoice, REGIONS, StoreFault,
};
use crate::seeded_rng::SeededRng;
use crate::state_checks::served;

/// The shortest time with random faults. It leaves room for the guaranteed crash and isolation.
const MINUTES_MIN: f64 = 0.25;

/// The index of the first Region.
const FIRST_REGION: usize = 0;

/// What a guaranteed crash does to the unsynced writes.
const UNSYNCED: [&str; 2] = ["kept", "torn"];

/// The kinds of a mixed run's faults within a Region, with their weights.
const WITHIN_REGION_KINDS: [(FaultKind, usize); 11] = [
    (FaultKind::Crash, 11),
    (FaultKind::Blackout, 3),
    (FaultKind::SyncFails, 4),
    (FaultKind::DiskFull, 2),
    (FaultKind::Isolate, 5),
    (FaultKind::OneWay, 4),
    (FaultKind::CutPair, 5),
    (FaultKind::Stall, 4),
    (FaultKind::Slow, 4),
    (FaultKind::CutClient, 4),
    (FaultKind::ClockOff, 4),
];

/// The kinds of a mixed run's faults between Regions, with their weights.
const BETWEEN_REGIONS_KINDS: [(FaultKind, usize); 4] =
    [(FaultKind::Sever, 8), (FaultKind::CutCourier, 5), (FaultKind::Delay, 3), (FaultKind::Distant, 4)];

/// The settings of a mixed run, which its seed completes to a scenario.
#[derive(Debug, Clone)]
pub struct MixedRun {
    /// How long random faults are injected. They begin at [`RANDOM_FROM_MS`].
    pub minutes: f64,
    /// The number of Regions, unless the deployment names them.
    pub regions: usize,
    /// The number of initial nodes in each Region.
    pub nodes: NodeId,
    /// The cluster's keys, identities and settings.
    pub deployment: Deployment,
    /// The disaster that ends the run.
    pub disaster: Option<Disaster>,
}

impl MixedRun {
    /// Returns the settings for the default deployment, without a disaster.
    pub fn new(regions: usize, nodes: NodeId, minutes: f64) -> Self {
        Self { minutes, regions, nodes, deployment: Deployment::default(), disaster: None }
    }

    /// Returns the scenario file of a seed.
    pub fn draw(&self, seed: u64) -> String {
        let mut regions = Vec::from_iter(self.deployment.regions.iter().map(ToString::to_string));
        if regions.is_empty() {
            regions.extend(REGIONS.iter().take(self.regions).map(|name| (*name).to_owned()));
        }

        // The last minute is left for the start and the slow failover.
        let duration = Duration::from_secs_f64(self.minutes.clamp(MINUTES_MIN, MINUTES_MAX - 1.0) * 60.0);
        let until_ms = RANDOM_FROM_MS + millis(duration);
        let faults = draw_faults(Planner::new(seed, ExecutionMode::Simulation, regions.clone(), self.nodes, until_ms));

        // Every fault must end before the scenario does, which is at a hundredth of a minute.
        let ends_ms = faults.iter().map(|fault| fault.end_ms() + 1);
        let minutes = ends_ms.fold(until_ms, u64::max).div_ceil(600) as f64 / 100.0;

        let mut text = format!("title = \"Mixed run\"\nminutes = {minutes:?}\n");
        text.extend(self.disaster.map(|disaster| format!("disaster = \"{disaster}\"\n")));
        text += &format!("\n[topology]\nregions = {regions:?}\nnodes = {}\n{}", self.nodes, self.deployment.to_toml());
        text.extend(faults.iter().map(DrawnFault::to_toml));
        text
    }
}

/// Returns the faults of a mixed run, ordered by time.
fn draw_faults(mut planner: Planner) -> Vec<DrawnFault> {
    let region_count = planner.regions.len();
    let rng = &mut SeededRng::new(planner.seed, "certain faults");
    for region in 0..region_count {
        planner.add_mixed_streams(region);
        planner.add_guaranteed_faults(rng, region);
    }

    // The guaranteed partitions between Regions. Each waits for its event, and then targets the event's Region.
    if region_count > 1 {
        for event in [Event::PrimaryMoves, Event::FamilyRotates] {
            let fault = planner.default_fault(FaultKind::Sever, FIRST_REGION, rng.between(2_500, 4_000));
            planner.add(RANDOM_FROM_MS + rng.below(3_000), fault.in_region_of_event().when(event));
        }
    }

    // Every fourth seed has custom key stores, whose faults give the scenario a client for them.
    if planner.seed % 4 == 2 {
        let kinds = StoreFault::ALL.map(FaultKind::Store);
        let per_minute = 10.0;
        planner.add_stream("key store", FIRST_REGION, &kinds, per_minute, NO_EVENTS);
    }

    // Every fourth seed ends with a slow failover, and so simulates 13 to 20 seconds more.
    if planner.seed % 4 == 3 && planner.nodes >= 3 {
        planner.add_slow_failover(rng);
    }

    planner.faults.sort_by_key(|fault| fault.at_ms);
    planner.faults
}

impl Planner {
    fn add_mixed_streams(&mut self, region: usize) {
        let region_count = self.regions.len();
        let nodes = self.nodes;
        // Repeats each supported kind by its weight, so that a uniform pick from the result is weighted.
        let weighted = |kinds: &[(FaultKind, usize)]| -> Vec<FaultKind> {
            let is_supported = |(kind, _): &&(FaultKind, usize)| kind.nodes_required() <= nodes;
            kinds.iter().filter(is_supported).flat_map(|(kind, weight)| [*kind].repeat(*weight)).collect()
        };

        // Use a lower rate with several Regions. If all of them always had faults, they would never exchange messages.
        let within_region_per_minute = if region_count == 1 { 13.0 } else { 7.0 };
        // Each stream is a name, the kinds to draw from, and the mean number of faults per minute.
        let mut streams = vec![
            ("random", weighted(&WITHIN_REGION_KINDS), within_region_per_minute),
            ("domain key", vec![FaultKind::DomainKeyTurns], 6.0),
        ];
        if region_count > 1 {
            streams.extend([
                ("cross-Region", weighted(&BETWEEN_REGIONS_KINDS), 5.0),
                ("clock", vec![FaultKind::TimePasses], 6.0),
            ]);
        }
        for (name, kinds, per_minute) in streams {
            self.add_stream(name, region, &kinds, per_minute, NO_EVENTS);
        }
    }

    /// Rotates a Region's domain key and crashes its leader. The first Region's leader is also isolated.
    fn add_guaranteed_faults(&mut self, rng: &mut SeededRng, region: usize) {
        self.add(RANDOM_FROM_MS, self.default_fault(FaultKind::DomainKeyTurns, region, NO_DURATION));

        let mut kinds = vec![FaultKind::Crash];
        if region == FIRST_REGION && self.nodes > 1 {
            kinds.push(FaultKind::Isolate);
        }
        for kind in kinds {
            let mut fault = self.default_fault(kind, region, rng.between(3_000, 5_000));
            if kind == FaultKind::Crash {
                fault = fault.with("--unsynced", rng.pick(&UNSYNCED));
            }
            // The fault lasts up to 5 s, and must end before `until_ms`.
            let latest_start_ms = self.until_ms - 5_001;
            self.add(rng.between(RANDOM_FROM_MS + 500, latest_start_ms), fault);
        }
    }

    /// Crashes the first Region's leader after all other faults, while a follower is slow. The leader stays down for
    /// longer than the `served` check allows a connected quorum to go without serving requests. Random faults are too
    /// short and too frequent to leave one quorum connected for that long.
    fn add_slow_failover(&mut self, rng: &mut SeededRng) {
        const SLOW_DISK_PERCENT: u64 = 70;

        let delay_ms = rng.pick(&[200, 400, 600]);
        let (kind, latency_ms) = if rng.percent(SLOW_DISK_PERCENT) {
            (FaultKind::SlowDisk, delay_ms)
        } else {
            (FaultKind::Slow, delay_ms / 2)
        };

        let slow_at_ms = self.until_ms + 2_000;
        let crash_after_ms = rng.between(500, 1_500);
        let down_ms = served::limit_ms(delay_ms) + 500;
        let slow = self.default_fault(kind, FIRST_REGION, crash_after_ms + down_ms);
        let crash = self.default_fault(FaultKind::Crash, FIRST_REGION, down_ms).with("--unsynced", rng.pick(&UNSYNCED));

        // These two faults start after the usual end, so remove the limit that `add` enforces.
        self.until_ms = u64::MAX;
        self.add(slow_at_ms, slow.on(NodeChoice::FOLLOWER).latency(latency_ms));
        self.add(slow_at_ms + crash_after_ms, crash);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::scenario::{FaultPlan, NODES_MAX, REGIONS_MAX, Scenario};

    /// Returns the faults of half a minute. Panics if the scenario is invalid.
    fn plan(seed: u64, regions: usize, nodes: NodeId) -> Vec<FaultPlan> {
        let text = MixedRun::new(regions, nodes, 0.5).draw(seed);
        let scenario = Scenario::parse("mixed".as_ref(), &text, ExecutionMode::Simulation);
        scenario.unwrap_or_else(|error| panic!("{error}\n{text}")).faults().cloned().collect()
    }

    /// Catches a plan that its seed does not determine, that lacks a guaranteed fault or a kind, or whose faults end
    /// too late.
    #[test]
    fn a_mixed_run_has_its_guaranteed_faults() {
        for (regions, kind_count) in [(1, 12), (3, 17)] {
            let mut seen = BTreeSet::new();
            // The other seeds may add faults of key stores, or a slow failover after the end.
            for seed in (0..400).step_by(4) {
                let plan = plan(seed, regions, 3);
                assert_eq!(plan, self::plan(seed, regions, 3));
                let hits_leader = |kind, region: &str| {
                    let on_leader = format!(" {region}/leader");
                    let mut faults = plan.iter().filter(|fault| fault.lasts >= Some(Duration::from_secs(3)));
                    faults.any(|fault| fault.kind == kind && fault.to_string().contains(&on_leader))
                };
                assert!(REGIONS[..regions].iter().all(|region| hits_leader(FaultKind::Crash, region)), "{seed}");
                assert!(hits_leader(FaultKind::Isolate, REGIONS[0]), "{seed}");
                assert_eq!(plan.iter().filter(|fault| fault.when.is_some()).count(), regions - 1);
                assert!(plan.iter().all(|fault| millis(fault.at + fault.lasts.unwrap_or_default()) < 33_000));
                seen.extend(plan.iter().map(|fault| fault.kind));
            }
            assert_eq!(seen.len(), kind_count, "{seen:?}");
        }
    }

    /// Catches a fault that a small cluster cannot have, and a table that loses a setting on its way through the text.
    #[test]
    fn every_cluster_gets_a_scenario_with_the_drawn_faults() {
        for regions in 1..=REGIONS_MAX {
            for nodes in 1..=NODES_MAX {
                for seed in 0..40 {
                    let names = REGIONS[..regions].iter().map(|name| (*name).to_owned()).collect();
                    let drawn = draw_faults(Planner::new(seed, ExecutionMode::Simulation, names, nodes, 33_000));
                    let drawn = Vec::from_iter(drawn.iter().map(|fault| fault.to_table().to_plan().unwrap()));
                    assert_eq!(plan(seed, regions, nodes), drawn);
                }
            }
        }
    }
}
