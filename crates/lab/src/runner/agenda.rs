//! Which faults of an experiment come when: those that the scenario names, and those that come by chance.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyrum_peers::faults::{Direction, Rate};

use crate::dice::Dice;
use crate::scenario::{FaultKind, FaultPlan, NodeChoice, Scenario, Setting, Stage, Unsynced};

/// Shortest and longest of the faults that come by chance.
const LASTS: (u64, u64) = (1_000, 6_000);

/// When faults by chance may begin first, and how long before the end they end: clients see the
/// cluster without any first.
const CALM: Duration = Duration::from_secs(2);

/// What becomes of a fault at its time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Turn {
    End(usize),
    Begin(usize),
}

/// All faults of an experiment with their times.
pub(super) struct Agenda {
    pub(super) plan: Vec<FaultPlan>,
    /// How many of them the scenario names; the others come by chance.
    pub(super) listed: usize,
    pub(super) turns: BTreeSet<(Duration, Turn)>,
    /// When faults were first to begin that could not.
    pub(super) tried: BTreeMap<usize, Duration>,
}

impl Agenda {
    /// Those that a scenario names and, fixed by the seed, those that come by chance.
    pub(super) fn of(scenario: &Scenario, stage: Stage, seed: u64, lasts: Duration) -> Self {
        let mut plan: Vec<_> = scenario.faults().cloned().collect();
        let listed = plan.len();
        if let Some(random) = &scenario.random {
            let kinds = random.kinds(stage, &scenario.topology);
            for region in scenario.topology.regions() {
                let mut dice = Dice::new(seed, &format!("faults of {region}"));
                let mut at = CALM;
                let mean_ms = 60_000.0 / random.per_minute();
                loop {
                    // From half of the mean to half more.
                    let gap_ms = mean_ms * (50 + dice.below(101)) as f64 / 100.0;
                    at += Duration::from_secs_f64(gap_ms / 1_000.0);
                    let kind = dice.pick(&kinds);
                    let fault = by_chance(kind, stage, at, &region, &mut dice);
                    if at + fault.lasts.unwrap_or_default() + CALM > lasts {
                        break;
                    }
                    plan.push(fault);
                }
            }
        }
        let begin = |(number, fault): (usize, &FaultPlan)| (fault.at, Turn::Begin(number));
        let turns = plan.iter().enumerate().map(begin).collect();
        Self {
            plan,
            listed,
            turns,
            tried: BTreeMap::new(),
        }
    }

    /// When the next thing happens, since the clients began.
    pub(super) fn next_at(&self) -> Option<Duration> {
        self.turns.first().map(|(at, _)| *at)
    }

    /// Returns whether a fault that is due must wait for one that the plan puts before it, which keeps the plan's
    /// order on a slow machine. A fault that failed to begin and is being retried delays no other.
    pub(super) fn must_wait(&self, number: usize, active: impl Iterator<Item = usize>) -> bool {
        let at = self.plan[number].at;
        let mut active = active.map(|other| &self.plan[other]);
        let is_overrun =
            active.any(|other| other.lasts.is_some_and(|lasts| other.at + lasts <= at));
        let is_overtaking = self.turns.iter().any(|(_, turn)| match turn {
            Turn::Begin(other) => self.plan[*other].at < at && !self.tried.contains_key(other),
            Turn::End(_) => false,
        });
        is_overrun || is_overtaking
    }
}

fn by_chance(
    kind: FaultKind,
    stage: Stage,
    at: Duration,
    region: &str,
    dice: &mut Dice,
) -> FaultPlan {
    let mut fault = FaultPlan::new(kind, at);
    fault.region = Some(region.to_owned());
    if kind.lasts() {
        fault.lasts = Some(Duration::from_millis(dice.between(LASTS.0, LASTS.1)));
    }
    let takes = |setting| kind.settings().contains(&setting);
    if takes(Setting::Node) {
        fault.node = Some(match dice.percent(60) {
            true => NodeChoice::Leader,
            false => NodeChoice::Follower,
        });
    }
    // Only then, so that a seed's plan without a power loss stays what it was.
    if stage == (Stage::Processes { power_loss: true }) {
        if takes(Setting::Unsynced) {
            fault.unsynced = Some(dice.pick(&[Unsynced::Kept, Unsynced::Lost, Unsynced::Torn]));
        }
        if matches!(kind, FaultKind::LostWrites | FaultKind::TornWrites) {
            fault.after_syncs = Some(dice.below(12));
        }
    }
    if takes(Setting::Latency) {
        let late = match kind {
            // A node waits 250 ms for a proxy, and 2 s for an HSM.
            FaultKind::Store(_) => [100, 300, 2_500],
            _ => [20, 60, 200],
        };
        fault.latency = Some(Duration::from_millis(dice.pick(&late)));
    }
    if takes(Setting::Percent) {
        fault.percent = Some(dice.pick(&[1, 5, 20]));
    }
    if takes(Setting::Rate) {
        fault.rate = Some(dice.pick(&Rate::TYPICAL));
    }
    if takes(Setting::Days) {
        fault.days = Some(dice.pick(&[1, 8, 31, 91]));
    }
    if takes(Setting::Direction) && kind == FaultKind::OneWay {
        fault.direction = Some(match dice.percent(50) {
            true => Direction::In,
            false => Direction::Out,
        });
    }
    fault
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an overdue fault that overtakes an earlier one, which was postponed behind it.
    #[test]
    fn overdue_faults_begin_in_the_planned_order() {
        let seconds = Duration::from_secs;
        let fault = |at| {
            let mut fault = FaultPlan::new(FaultKind::Pause, seconds(at));
            fault.lasts = Some(seconds(1));
            fault
        };
        let mut agenda = Agenda {
            plan: vec![fault(0), fault(2), fault(4)],
            listed: 3,
            turns: [(seconds(9), Turn::Begin(1))].into(),
            tried: BTreeMap::new(),
        };
        assert!(agenda.must_wait(1, [0].into_iter()));
        assert!(!agenda.must_wait(1, [].into_iter()));
        assert!(agenda.must_wait(2, [].into_iter()));
        agenda.tried.insert(1, seconds(8));
        assert!(!agenda.must_wait(2, [].into_iter()));
    }
}
