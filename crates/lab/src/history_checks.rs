//! The checkers that the lab runs on a client history: those of [`keyrum_checkers`], and `exercised`, which needs to know
//! the scenario and the kinds of faults.

mod before_restore;
mod exercised;

use std::collections::BTreeMap;

pub use exercised::{may_affect_call, untested_settings};
pub use keyrum_checkers::find_orphans;
use keyrum_checkers::{CHECKERS, Checker};

use crate::experiment::{CheckVerdict, Experiment};
use crate::scenario::{FaultKind, RecordedFault};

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
    // The checkers do not know the kinds of faults. Looking the kind up here also covers the faults that an application
    // injected, and the histories of earlier versions.
    for fault in &mut experiment.faults {
        fault.ends_sessions = fault.known_kind().map(FaultKind::ends_sessions);
    }

    match experiment.restored_at_us {
        Some(restored_at_us) => before_restore::run_checkers(experiment, restored_at_us, expected),
        None => keyrum_checkers::run_checkers(&checkers(), experiment, expected),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::experiment::{Call, FaultWindow, Outcome, RegionMembers};

    const REGION: &str = "us-east-1";

    /// Returns a successful call that node 1 serves at this time.
    fn call(start_us: u64, operation: &str, input: Value, response: Value) -> Call {
        Call {
            client: 0,
            start_us,
            end_us: Some(start_us + 1),
            region: REGION.to_owned(),
            node: Some(1),
            operation: operation.to_owned(),
            caller: None,
            reads: Some("eventual".into()),
            input,
            outcome: Outcome::Done(response),
            role: None,
            is_retry: false,
            invocation: None,
            decision: None,
        }
    }

    /// Returns the verdict of `monotonic-reads` on a read that goes back in time across a fault of this kind.
    fn verdict_across(kind: &'static str) -> CheckVerdict {
        let arn = format!("arn:aws:kms:{REGION}:000000000000:key/k");
        let key = |state| json!({ "KeyMetadata": { "KeyId": "k", "Arn": arn, "KeyState": state, "Description": "" } });
        let key_id = json!({ "KeyId": "k" });
        let mut experiment = Experiment {
            regions: vec![RegionMembers { name: REGION.to_owned(), nodes: vec![1] }],
            clients: vec!["a".to_owned()],
            calls: vec![
                call(10, "CreateKey", json!({}), key("Enabled")),
                call(20, "DisableKey", key_id.clone(), Value::Null),
                call(30, "DescribeKey", key_id.clone(), key("Disabled")),
                call(50, "DescribeKey", key_id, key("Enabled")),
            ],
            faults: vec![FaultWindow { kind: kind.into(), from_us: 40, until_us: Some(41), ..FaultWindow::default() }],
            ended_us: 60,
            ..Experiment::default()
        };

        run_checkers(&mut experiment, BTreeMap::new());
        experiment.check_results.iter().find(|result| result.checker == "monotonic-reads").unwrap().verdict
    }

    /// Catches a fault that excuses a read that goes back in time, although it leaves the node's state alone.
    #[test]
    fn only_a_restart_or_a_lag_excuses_a_read_that_goes_back() {
        for kind in ["answer", "hold", "outage", "store-dies", "clock-rate", "pause", "isolate"] {
            assert_eq!(verdict_across(kind), CheckVerdict::False, "{kind}");
        }
        for kind in ["crash", "disk-full", "lag", "a kind of a later version"] {
            assert_eq!(verdict_across(kind), CheckVerdict::True, "{kind}");
        }
    }
}
