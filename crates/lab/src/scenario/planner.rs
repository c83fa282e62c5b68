//! Plans the faults of a run before it starts, for simulations and real processes alike.
//!
//! A seed fixes the plan. Random faults come in *streams*, such as the crashes and partitions of one Region. Each
//! stream has its own random number generator, so that omitting one fault changes no other. The simulator relies on
//! this when it shrinks a failing run.

mod mixed;

use std::time::Duration;

use keyrum_peers::faults::{Direction, Rate};
use keyrum_types::NodeId;

use super::fault_table::{FaultTable, Offset, Unsynced};
use super::{Event, ExecutionMode, FaultKind, FaultPlan, NodeChoice, Origin, Scenario, Setting};
use crate::formatting::millis;
use crate::seeded_rng::SeededRng;

pub use mixed::MixedRun;

/// The earliest start of a random fault, so that clients first use a healthy cluster.
pub const RANDOM_FROM_MS: u64 = 3_000;

/// With a script, each Region's first random fault starts within this time, because many scripts take less than a
/// second.
const SCRIPT_FIRST_FAULT_MS: u64 = 250;

/// The duration argument for a kind of fault that is instantaneous.
const NO_DURATION: u64 = 0;

/// The events of a stream whose faults start at fixed times.
const NO_EVENTS: &[Event] = &[];

impl Scenario {
    /// Returns the scenario's `[[fault]]` tables, and the random faults that end within `duration`, ordered by time.
    pub fn plan(&self, seed: u64, execution_mode: ExecutionMode, duration: Duration) -> Vec<FaultPlan> {
        let first_region = &self.topology.regions()[0];
        let mut plan = Vec::from_iter(self.faults().cloned());
        for fault in &mut plan {
            fault.default_to_region(first_region);
        }

        plan.extend(self.random_faults(seed, execution_mode, duration).iter().map(FaultTable::to_plan));
        plan.sort_by_key(|fault| fault.at);
        plan
    }

    /// Draws the faults of the `[random]` table that end within `duration`.
    fn random_faults(&self, seed: u64, execution_mode: ExecutionMode, duration: Duration) -> Vec<FaultTable> {
        let regions = self.topology.regions();
        let mut planner = Planner::new(seed, execution_mode, regions.clone(), self.topology.nodes(), millis(duration));
        planner.election_ms = millis(self.topology.timing().election_timeout());
        planner.is_scripted = self.script().is_some();

        if let Some(random) = &self.random {
            let kinds = random.kinds(execution_mode, &self.topology);
            let kinds_with_duration: Vec<FaultKind> =
                kinds.iter().copied().filter(|kind| kind.has_duration()).collect();
            let events = random.events(&self.topology);
            for region in 0..regions.len() {
                planner.add_stream("random", region, &kinds, random.per_minute(), NO_EVENTS);
                if execution_mode == ExecutionMode::Simulation && !events.is_empty() {
                    planner.add_stream("triggered", region, &kinds_with_duration, random.events_per_minute(), &events);
                }
            }
        }
        planner.faults
    }
}

/// Draws the random faults of one run, each as the table that a scenario file could list.
struct Planner {
    seed: u64,
    execution_mode: ExecutionMode,
    regions: Vec<String>,
    nodes: NodeId,
    /// Random faults end before this time.
    until_ms: u64,
    election_ms: u64,
    is_scripted: bool,
    faults: Vec<FaultTable>,
}

impl Planner {
    fn new(seed: u64, execution_mode: ExecutionMode, regions: Vec<String>, nodes: NodeId, until_ms: u64) -> Self {
        Self { seed, execution_mode, regions, nodes, until_ms, election_ms: 0, is_scripted: false, faults: Vec::new() }
    }

    /// Returns a fault of random origin with default settings, so that its target is the leader.
    fn default_fault(&self, kind: FaultKind, region: usize, duration_ms: u64) -> FaultTable {
        FaultTable {
            origin: Origin::Random,
            region: Some(self.regions[region].clone()),
            lasts: kind.has_duration().then(|| Duration::from_millis(duration_ms)),
            ..FaultTable::of_kind(kind)
        }
    }

    /// Adds a fault that starts at `at_ms`, unless it would not end before `until_ms`.
    fn add(&mut self, at_ms: u64, mut fault: FaultTable) {
        fault.at = Duration::from_millis(at_ms);
        if millis(fault.at + fault.lasts.unwrap_or_default()) < self.until_ms {
            self.faults.push(fault);
        }
    }

    /// Adds a stream of faults of these kinds at random times. `name` selects the stream's random numbers. If `events`
    /// is not empty, each fault waits for one of the events.
    fn add_stream(&mut self, name: &str, region: usize, kinds: &[FaultKind], per_minute: f64, events: &[Event]) {
        let rng = &mut SeededRng::new(self.seed, &format!("{name} faults of {}", self.regions[region]));
        let mean_ms = (60_000.0 / per_minute) as u64;
        // The gap between two faults is uniform from 10% to 190% of the mean.
        let gap_ms = |rng: &mut SeededRng| (mean_ms.saturating_mul(rng.between(10, 190)) / 100).max(1);

        let mut at_ms = if self.is_scripted {
            rng.below(mean_ms.clamp(1, SCRIPT_FIRST_FAULT_MS))
        } else {
            RANDOM_FROM_MS + gap_ms(rng)
        };
        while at_ms < self.until_ms {
            let kind = rng.pick(kinds);
            let mut fault = self.random_fault(rng, kind, region);
            if !events.is_empty() {
                let event = rng.pick(events);
                self.provoke_event(rng, event, region, at_ms);
                // Without these settings, the fault targets the Region and the node of its event.
                fault.region.take_if(|_| !event.is_raft());
                fault.node.take_if(|_| rng.percent(70));
                fault.when = Some(event);
            }

            match kind {
                FaultKind::MemberAdded | FaultKind::MemberRemoved => self.replace_member(rng, region, at_ms),
                _ => self.add(at_ms, fault),
            }
            at_ms = at_ms.saturating_add(gap_ms(rng));
        }
    }

    /// Adds a node and removes one later, so that the Region keeps its size.
    fn replace_member(&mut self, rng: &mut SeededRng, region: usize, at_ms: u64) {
        self.add(at_ms, self.default_fault(FaultKind::MemberAdded, region, NO_DURATION));
        let removal = self.random_fault(rng, FaultKind::MemberRemoved, region);
        self.add(at_ms + rng.between(2_000, 6_000), removal);
    }

    /// Adds the faults that cause a Raft event. Clients cause the other events.
    fn provoke_event(&mut self, rng: &mut SeededRng, event: Event, region: usize, at_ms: u64) {
        let election_ms = self.election_ms;
        match event {
            // The old leader misses the election and returns as a candidate, so it can compete for the winner's term.
            Event::VoteWon | Event::VoteCast | Event::NodeRestarted => {
                self.add(
                    at_ms,
                    self.default_fault(FaultKind::Isolate, region, rng.between(2 * election_ms, 4 * election_ms)),
                );
                let down_ms = 10;
                self.add(at_ms + election_ms, self.default_fault(FaultKind::Crash, region, down_ms));
            }
            Event::LearnerAdded | Event::MembershipChange => self.replace_member(rng, region, at_ms),
            // A follower needs a snapshot only if it misses enough entries; a node that joins after a purge always
            // does.
            Event::SnapshotInstall if rng.percent(50) => {
                let node = Some(NodeChoice::FOLLOWER);
                let down_ms = 4_000;
                self.add(at_ms, FaultTable { node, ..self.default_fault(FaultKind::Crash, region, down_ms) });
                // The leader writes a snapshot shortly before the follower returns.
                self.add(at_ms + 3_500, self.default_fault(FaultKind::SnapshotNow, region, NO_DURATION));
            }
            Event::SnapshotInstall => {
                self.add(at_ms, self.default_fault(FaultKind::PurgeNow, region, NO_DURATION));
                self.replace_member(rng, region, at_ms + 300);
            }
            Event::WorkDue => self.add(at_ms + 100, self.default_fault(FaultKind::TimePasses, region, NO_DURATION)),
            _ => {}
        }
    }

    /// Returns a fault of this kind with random settings. A value that is listed twice is twice as likely.
    fn random_fault(&self, rng: &mut SeededRng, kind: FaultKind, region: usize) -> FaultTable {
        let duration_ms = random_duration_ms(rng, kind);
        let mut fault = self.default_fault(kind, region, duration_ms);
        let region_count = self.regions.len();
        let has_setting = |setting| kind.settings().contains(&setting);

        // Choose the target: the links between Regions, or a node.
        if has_setting(Setting::BetweenRegions) && (self.nodes == 1 || (region_count > 1 && rng.percent(50))) {
            fault.between_regions = Some(true);
        } else if has_setting(Setting::Node) {
            let any_node = NodeChoice::Number(rng.between(1, self.nodes));
            fault.node = Some(rng.pick(&[NodeChoice::Leader, NodeChoice::Leader, NodeChoice::FOLLOWER, any_node]));
        }

        // Choose any Region other than the fault's own.
        if kind == FaultKind::CutCourier || (kind == FaultKind::Sever && rng.percent(50)) {
            fault.to = Some(self.regions[(region + 1 + rng.index(region_count - 1)) % region_count].clone());
        }

        if has_setting(Setting::Direction) && (kind == FaultKind::OneWay || rng.percent(50)) {
            fault.direction = Some(rng.pick(&[Direction::In, Direction::Out]));
        }
        if has_setting(Setting::Unsynced) && self.execution_mode.power_loss_unsupported_reason().is_none() {
            fault.unsynced =
                Some(rng.pick(&[Unsynced::Kept, Unsynced::Kept, Unsynced::Lost, Unsynced::Torn, Unsynced::Torn]));
        }
        self.choose_parameters(rng, &mut fault);
        fault
    }

    /// Chooses the affected clients and the strength of a random fault, such as its latency or its rate.
    fn choose_parameters(&self, rng: &mut SeededRng, fault: &mut FaultTable) {
        let kind = fault.kind;
        let has_setting = |setting| kind.settings().contains(&setting);
        let latencies_ms: &[u64] = match kind {
            FaultKind::SlowDisk => &[5, 20, 100, 400],
            FaultKind::Distant => &[50, 150, 300],
            // A node waits 250 ms for a proxy, and 2 s for an HSM.
            FaultKind::Store(_) => &[100, 300, 2_500],
            _ => &[30, 80, 200, 500],
        };
        let percentages = if kind == FaultKind::Lose { [2, 10, 30] } else { [10, 30, 60] };

        fault.clients = (has_setting(Setting::Clients) && rng.percent(50)).then_some(true);
        fault.client = (has_setting(Setting::Client) && self.execution_mode == ExecutionMode::Simulation)
            .then(|| 1 + rng.index(3));
        fault.after_syncs = has_setting(Setting::AfterSyncs).then(|| rng.below(12));
        fault.latency = has_setting(Setting::Latency).then(|| Duration::from_millis(rng.pick(latencies_ms)));
        fault.percent = has_setting(Setting::Percent).then(|| rng.pick(&percentages));
        fault.rate = has_setting(Setting::Rate).then(|| rng.pick(&Rate::TYPICAL));
        fault.days = has_setting(Setting::Days).then(|| rng.pick(&[1, 8, 8, 31, 91, 91, 200]));
        fault.by = match kind {
            FaultKind::ClockOff => Some(rng.pick(&[-3_600_000, -5_000, 500, 20_000, 90_000, 86_400_000])),
            FaultKind::ClockJump => Some(rng.pick(&[300, 5_000, 60_000, 3_600_000])),
            _ => None,
        }
        .map(Offset);
    }
}

/// Returns a random duration that suits a fault of this kind.
fn random_duration_ms(rng: &mut SeededRng, kind: FaultKind) -> u64 {
    match kind {
        FaultKind::Crash => rng.pick(&[10, 10, 50, 300, 1_000, 3_000, 6_000]),
        FaultKind::Blackout | FaultKind::BitFlip | FaultKind::LostDisk | FaultKind::Tear => rng.between(50, 2_000),
        FaultKind::LostWrites | FaultKind::TornWrites | FaultKind::SyncFails | FaultKind::DiskFull => {
            rng.between(500, 4_000)
        }
        FaultKind::Pause | FaultKind::Stall | FaultKind::Delay | FaultKind::OldDisk | FaultKind::Store(_) => {
            rng.between(200, 5_000)
        }
        _ => rng.between(500, 7_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::ParsedFault;

    /// Catches a random fault that a scenario file could not list, because its settings are wrong or its execution mode
    /// does not support it.
    #[test]
    fn every_random_fault_is_valid_in_its_execution_mode() {
        let text = "title = 't'\n[topology]\nnodes = 5\n[random]\nkinds = 'all'\nper_minute = 600\nevents = 'all'";
        for execution_mode in [ExecutionMode::Simulation, ExecutionMode::Processes { power_loss: false }] {
            let scenario = Scenario::parse("t".as_ref(), text, execution_mode).unwrap();
            let tables = scenario.random_faults(1, execution_mode, Duration::from_secs(60));
            assert!(tables.len() > 1_000);
            for table in tables {
                let fault = ParsedFault { plan: table.to_plan(), table };
                assert_eq!(scenario.check_fault(&fault, execution_mode), Ok(()), "{}", fault.plan);
            }
        }
    }
}
