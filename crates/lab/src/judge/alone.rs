//! A violation's calls, judged as if there were no others: only what is a violation by itself may be shown as
//! one.

use std::collections::{BTreeMap, BTreeSet};

use super::model::names::key_of;
use super::{Checker, by_name};
use crate::experiment::{Experiment, Holds, Judgement, Outcome, Violation};

/// The experiment with no other calls than these.
fn only(experiment: &Experiment, calls: &[usize]) -> Experiment {
    let calls = calls.iter().filter_map(|call| experiment.calls.get(*call));
    Experiment {
        simulated: experiment.simulated,
        regions: experiment.regions.clone(),
        clients: experiment.clients.clone(),
        calls: calls.cloned().collect(),
        // Sessions end with them.
        faults: experiment.faults.clone(),
        seeded_keys: experiment.seeded_keys.clone(),
        ..Experiment::default()
    }
}

impl Checker {
    /// Judges an experiment.
    pub fn judge(&self, experiment: &Experiment) -> Judgement {
        let mut judgement = (self.judge)(experiment);
        let with_calls = |violation: &&mut Violation| !violation.calls.is_empty();
        let mut makers = None;
        for violation in judgement.findings.iter_mut().filter(with_calls) {
            if self.finds_fault_with(experiment, &violation.calls) {
                continue;
            }
            // What a key began with says what it cannot have been.
            let makers = makers.get_or_insert_with(|| makers_of_keys(experiment));
            let mut calls: BTreeSet<usize> = violation.calls.iter().copied().collect();
            let keys = violation.calls.iter().filter_map(|number| {
                let call = &experiment.calls[*number];
                makers.get(&(call.region.as_str(), key_of(call)?)).copied()
            });
            calls.extend(keys);
            let calls: Vec<usize> = calls.into_iter().collect();
            if self.finds_fault_with(experiment, &calls) {
                violation.calls = calls;
            }
        }
        judgement
    }

    /// Whether calls show a violation without any others.
    fn finds_fault_with(&self, experiment: &Experiment, calls: &[usize]) -> bool {
        (self.judge)(&only(experiment, calls)).holds == Holds::False
    }
}

/// Whether a violation's calls show it by themselves. What no checker of calls has found is taken as it is.
pub(crate) fn shows(experiment: &Experiment, violation: &Violation) -> bool {
    let checker = by_name(&violation.finding.check);
    checker.is_none_or(|checker| checker.finds_fault_with(experiment, &violation.calls))
}

/// The calls that made keys, by Region and id.
fn makers_of_keys(experiment: &Experiment) -> BTreeMap<(&str, String), usize> {
    let calls = experiment.calls.iter().enumerate();
    let made = calls.filter(|(_, call)| {
        call.operation == "CreateKey" && matches!(call.outcome, Outcome::Done(_))
    });
    made.filter_map(|(number, call)| Some(((call.region.as_str(), key_of(call)?), number)))
        .collect()
}
