//! Schedules the start and end of each planned fault in a run on real processes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyrum_lab::scenario::{FaultPlan, Origin};

/// The start or end of a fault, identified by its index in the plan. At equal times, an end sorts before a start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FaultTransition {
    End(usize),
    Begin(usize),
}

/// The planned faults of a run, and the queue of their pending starts and ends. Times are those of the
/// [`ScenarioClock`](keyrum_lab::script::ScenarioClock).
pub(crate) struct FaultSchedule {
    pub(crate) plan: Vec<FaultPlan>,
    pub(crate) pending: BTreeSet<(Duration, FaultTransition)>,
    /// The time of the first attempt to inject each fault. A fault that cannot be injected is retried for a limited
    /// time.
    pub(crate) first_attempts: BTreeMap<usize, Duration>,
}

impl FaultSchedule {
    pub(crate) fn new(plan: Vec<FaultPlan>) -> Self {
        let begin = |(plan_index, fault): (usize, &FaultPlan)| (fault.at, FaultTransition::Begin(plan_index));
        let pending = plan.iter().enumerate().map(begin).collect();
        Self { plan, pending, first_attempts: BTreeMap::new() }
    }

    /// Returns the time of the next pending start or end.
    pub(crate) fn next_at(&self) -> Option<Duration> {
        self.pending.first().map(|(at, _)| *at)
    }

    /// Returns whether a fault that the scenario lists in a `[[fault]]` table has yet to start or end.
    pub(crate) fn has_pending_listed_fault(&self) -> bool {
        self.pending.iter().any(|(_, FaultTransition::Begin(plan_index) | FaultTransition::End(plan_index))| {
            self.plan[*plan_index].origin == Origin::Listed
        })
    }

    /// Returns whether a due fault must wait for an earlier fault to start or end. `active` holds the plan indexes of
    /// the active faults. Waiting preserves the planned order on a slow machine. A fault whose injection failed and is
    /// being retried delays no other fault.
    pub(crate) fn must_wait(&self, plan_index: usize, active: impl Iterator<Item = usize>) -> bool {
        let at = self.plan[plan_index].at;
        let mut active = active.map(|other| &self.plan[other]).filter(|other| other.origin != Origin::Script);
        let is_earlier_end_pending = active.any(|other| other.lasts.is_some_and(|lasts| other.at + lasts <= at));
        let is_earlier_start_pending = self.pending.iter().any(|(_, transition)| match transition {
            FaultTransition::Begin(other) => self.plan[*other].at < at && !self.first_attempts.contains_key(other),
            FaultTransition::End(_) => false,
        });
        is_earlier_end_pending || is_earlier_start_pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyrum_lab::scenario::Origin;

    /// Catches an overdue fault that overtakes an earlier fault, because the earlier one was postponed.
    #[test]
    fn overdue_faults_begin_in_the_planned_order() {
        let seconds = Duration::from_secs;
        let fault = |at| {
            let mut fault = FaultPlan::parse(&["pause", "us-east-1/1"].map(str::to_owned), Origin::Listed).unwrap();
            fault.at = seconds(at);
            fault.lasts = Some(seconds(1));
            fault
        };
        let mut schedule = FaultSchedule {
            plan: vec![fault(0), fault(2), fault(4)],

            pending: [(seconds(9), FaultTransition::Begin(1))].into(),
            first_attempts: BTreeMap::new(),
        };
        // Fault 1 waits only while fault 0, which should have ended before it, is still active.
        assert!(schedule.must_wait(1, [0].into_iter()));
        assert!(!schedule.must_wait(1, [].into_iter()));
        // Fault 2 waits until the postponed fault 1 has had its first attempt.
        assert!(schedule.must_wait(2, [].into_iter()));
        schedule.first_attempts.insert(1, seconds(8));
        assert!(!schedule.must_wait(2, [].into_iter()));
    }
}
