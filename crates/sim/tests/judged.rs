//! The checkers on a whole run of all workloads, under faults. One test: only the first run of a
//! process is fixed by its seed.

#[path = "planted/opinion.rs"]
mod opinion;

use keyrum_consensus::ReadMode;
use keyrum_lab::experiment::Holds;
use keyrum_lab::judge::{self, CHECKERS, export};
use keyrum_lab::scenario::NodeChoice;
use keyrum_lab::workload::{Kind, OPERATIONS, Readers, Route, Workload};
use keyrum_sim::{SimOptions, record};

/// Catches a model that takes for wrong what the product does, a checker that has nothing to judge in a
/// run of all workloads, or that gives up on it, and a history that cannot be exported.
#[test]
fn a_run_of_all_workloads_is_judged() {
    let mut options = SimOptions::new(3);
    options.minutes = 0.5;
    options.workloads = Kind::ALL.map(Workload::new).to_vec();
    options
        .workloads
        .retain(|workload| !matches!(workload.kind, Kind::Sessions | Kind::Families));
    for workload in &mut options.workloads {
        workload.readers = Some(Readers {
            clients: 1,
            reads: ReadMode::Local,
            route: Route::Node(NodeChoice::FOLLOWER),
        });
    }
    let (verdict, experiment) = record(options);
    assert!(verdict.passed(), "{verdict}");
    // These two are not about the clients' calls.
    let promised = CHECKERS
        .iter()
        .filter(|checker| checker.promised && !["exercised", "channels"].contains(&checker.name));
    for checker in promised {
        let judgement = checker.judge(&experiment);
        assert_eq!(judgement.holds, Holds::True, "{judgement:#?}");
    }
    assert!(judge::all(&experiment).len() >= 8);
    for call in &experiment.calls {
        assert!(OPERATIONS.contains(&call.operation.as_str()), "{call:?}");
    }
    // Replicas arrive, primaries move and key stores disconnect in this run, all without a call.
    opinion::agrees("all workloads", &experiment, true);
    let mut history = Vec::new();
    export::knossos(&experiment, true, &mut history).unwrap();
    export::elle(&experiment, true, &mut history).unwrap();
    let lines = history.split(|byte| *byte == b'\n').count();
    assert!(lines > experiment.calls.len(), "{lines}");
}
