//! Checks a history in which a script has restored a backup.
//!
//! A restore undoes acknowledged writes, and no call shows which of them a reconciliation brings back. The checkers
//! therefore judge the run as if it had ended at the first restore, and the later responses are listed as unchecked.

use std::collections::BTreeMap;

use super::checkers;
use crate::experiment::{Cause, CheckVerdict, Experiment, Outcome};

pub(super) fn run_checkers(experiment: &mut Experiment, restored_at_us: u64, expected: BTreeMap<String, CheckVerdict>) {
    let mut before = Experiment { final_reads_from_us: None, healed_at_us: None, ..experiment.clone() };
    before.members.retain(|observation| observation.at_us < restored_at_us);
    before.calls.retain(|call| call.start_us < restored_at_us);
    for call in before.calls.iter_mut().filter(|call| call.end_us.is_some_and(|end_us| end_us > restored_at_us)) {
        call.end_us = None;
        call.outcome = Outcome::Unknown(Cause::other("a backup was restored before the call completed"));
    }
    keyrum_checkers::run_checkers(&checkers(), &mut before, expected);

    // The lab's own probes are of no interest.
    let later = experiment.calls.iter().filter(|call| call.end_us.is_some_and(|end_us| end_us > restored_at_us));
    for call in later.filter(|call| call.outcome.is_definite() && !experiment.unmeasured.contains(&call.client)) {
        let unchecked = before.unchecked.entry(call.operation.clone()).or_default();
        unchecked.responses += 1;
        unchecked.aspects.insert("after a restore".to_owned());
    }
    experiment.unchecked = before.unchecked;
    experiment.check_results = before.check_results;
    experiment.expected = before.expected;
    experiment.status = before.status;
}
