//! Plans the faults of a run before it starts, for simulations and real processes alike.
//!
//! A seed fixes the plan. Random faults come in *streams*, such as the crashes and partitions of one Region. Each
//! stream has its own random number generator, so that omitting one fault changes no other. The simulator relies on
//! this when it shrinks a failing run.

mod mixed;

use std::time::Duration;

use keyrum_types::NodeId;

use super::{DrawnFault, Event, ExecutionMode, FaultKind, FaultPlan, NodeChoice, Scenario};
use crate::formatting::millis;
use crate::seeded_rng::SeededRng;

pub use mixed::MixedRun;

/// The earliest start of a random fault, so that clients first use a healthy cluster.
pub const RANDOM_FROM_MS: u64 = 3_000;

/// With a script, each Region's first random fault starts within this time, because many scripts take less than a
/// second.
const SCRIPT_FIRST_FAULT_MS: u64 = 250;

/// The longest random fault. The streams keep their rates, so longer faults would pile up until no Region has a quorum.
const DURATION_MS_MAX: u64 = 7_000;

/// How often a fault that waits for an event hits the event's node, whichever node it has drawn.
const EVENT_NODE_PERCENT: u64 = 70;

/// The duration argument for a kind of fault that is instantaneous.
const NO_DURATION: u64 = 0;

/// The events of a stream whose faults start at fixed times.
const NO_EVENTS: &[Event] = &[];

impl Scenario {
    /// Returns the scenario's `[[fault]]` tables, and the random faults that end within `duration`, ordered by time.
    pub fn plan(&self, seed: u64, execution_mode: ExecutionMode, duration: Duration) -> Vec<FaultPlan> {
        let first_region = &self.topology.regions()[0];
        let mut plan = Vec::from_iter(self.faults().cloned());
        for drawn in self.random_faults(seed, execution_mode, duration) {
            plan.push(drawn.to_table().to_plan().expect("the generator writes valid words"));
        }

        for fault in &mut plan {
            fault.default_to_region(first_region);
        }
        plan.sort_by_key(|fault| fault.at);
        plan
    }

    /// Draws the faults of the `[random]` table that end within `duration`.
    fn random_faults(&self, seed: u64, execution_mode: ExecutionMode, duration: Duration) -> Vec<DrawnFault> {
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

/// Draws the random faults of one run.
struct Planner {
    seed: u64,
    execution_mode: ExecutionMode,
    regions: Vec<String>,
    nodes: NodeId,
    /// Random faults end before this time.
    until_ms: u64,
    election_ms: u64,
    is_scripted: bool,
    faults: Vec<DrawnFault>,
}

impl Planner {
    fn new(seed: u64, execution_mode: ExecutionMode, regions: Vec<String>, nodes: NodeId, until_ms: u64) -> Self {
        Self { seed, execution_mode, regions, nodes, until_ms, election_ms: 0, is_scripted: false, faults: Vec::new() }
    }

    /// Returns a fault on a Region or its leader, of a kind that needs no magnitude.
    fn default_fault(&self, kind: FaultKind, region: usize, duration_ms: u64) -> DrawnFault {
        DrawnFault::new(kind, &self.regions[region]).lasting(duration_ms)
    }

    /// Adds a fault that starts at `at_ms`, unless it would not end before `until_ms`.
    fn add(&mut self, at_ms: u64, mut fault: DrawnFault) {
        fault.at_ms = at_ms;
        if fault.end_ms() < self.until_ms {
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
                fault = fault.when(event);
                if !event.is_raft() {
                    fault = fault.in_region_of_event();
                }
                if rng.percent(EVENT_NODE_PERCENT) {
                    fault = fault.on_default_node();
                }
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
        const ABSENT_FOLLOWER_PERCENT: u64 = 50;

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
            Event::SnapshotInstall if rng.percent(ABSENT_FOLLOWER_PERCENT) => {
                let down_ms = 4_000;
                self.add(at_ms, self.default_fault(FaultKind::Crash, region, down_ms).on(NodeChoice::FOLLOWER));
                // The leader writes a snapshot shortly before the follower returns.
                self.add(at_ms + 3_500, self.default_fault(FaultKind::SnapshotNow, region, NO_DURATION));
            }
            Event::SnapshotInstall => {
                self.add(at_ms, self.default_fault(FaultKind::PurgeNow, region, NO_DURATION));
                self.replace_member(rng, region, at_ms + 300);
            }
            Event::WorkDue => self.add(at_ms + 100, self.random_fault(rng, FaultKind::TimePasses, region)),
            _ => {}
        }
    }

    /// Draws a fault of this kind that the execution mode supports.
    fn random_fault(&self, rng: &mut SeededRng, kind: FaultKind, region: usize) -> DrawnFault {
        let regions = Vec::from_iter(self.regions.iter().map(String::as_str));
        let mut fault = DrawnFault::draw(rng, kind, &regions, self.nodes, regions[region]);
        fault.for_ms = fault.for_ms.min(DURATION_MS_MAX);
        match self.execution_mode.power_loss_unsupported_reason() {
            Some(_) => fault.without("--unsynced"),
            None => fault,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a random fault that a scenario file could not list, because its settings are wrong or its execution mode
    /// does not support it.
    #[test]
    fn every_random_fault_is_valid_in_its_execution_mode() {
        let text = "title = 't'\n[topology]\nnodes = 5\n[random]\nkinds = 'all'\nper_minute = 600\nevents = 'all'";
        for execution_mode in [ExecutionMode::Simulation, ExecutionMode::Processes { power_loss: false }] {
            let scenario = Scenario::parse("t".as_ref(), text, execution_mode).unwrap();
            let faults = scenario.random_faults(1, execution_mode, Duration::from_secs(60));
            assert!(faults.len() > 1_000);
            for drawn in faults {
                let fault = drawn.to_table().to_plan().unwrap();
                assert_eq!(fault.kind, drawn.kind, "{fault}");
                assert_eq!(scenario.check_fault(&fault, execution_mode), Ok(()), "{fault}");
            }
        }
    }
}
