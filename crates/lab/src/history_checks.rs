//! The checkers that the lab runs on a client history: those of [`keyrum_checkers`], and `exercised`, which needs to know
//! the scenario and the kinds of faults.

mod exercised;

use std::collections::BTreeMap;

pub use exercised::{may_affect_call, untested_settings};
pub use keyrum_checkers::left_behind;
use keyrum_checkers::{CHECKERS, Checker};

use crate::experiment::{CheckVerdict, Experiment};

/// The checks that `keyrum lab run` makes on a live cluster. A scenario can expect their verdicts too.
pub const LIVE_CHECKS: [&str; 5] = ["healed", "digests", "program", "key-stores", "script"];

/// Returns all checkers, in the order in which their results are reported.
pub fn checkers() -> Vec<Checker> {
    let mut all = CHECKERS.to_vec();
    all.push(exercised::CHECKER);
    all.sort_by_key(|checker| !checker.is_guaranteed);
    all
}

/// Runs the checkers of all guaranteed properties and those named in `expected`, and adds their results to the
/// experiment.
pub fn run_checkers(experiment: &mut Experiment, expected: BTreeMap<String, CheckVerdict>) {
    keyrum_checkers::run_checkers(&checkers(), experiment, expected);
}
