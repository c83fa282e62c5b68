//! Tests of the scenarios that seeds draw.

use std::collections::BTreeSet;
use std::time::Duration;

use super::*;
use crate::scenario::effect::{DiskChange, LinkChange};
use crate::scenario::{Action, Event, ExecutionMode, FaultKind, Scenario};

/// Catches an invalid scenario, a workload or event that no seed draws, and magnitudes that stay below the timeouts.
#[test]
fn seeds_draw_valid_and_varied_scenarios() {
    let (mut workloads, mut faults) = (BTreeSet::new(), Vec::new());
    for seed in 0..1_000 {
        let text = Swarm::draw(seed).text;
        let scenario = Scenario::parse("swarm".as_ref(), &text, ExecutionMode::Simulation);
        let scenario = scenario.unwrap_or_else(|error| panic!("{error}\n{text}"));
        workloads.extend(scenario.workload_tables().map(|table| table.kind.clone()));
        faults.extend(scenario.faults().cloned());
    }
    assert_eq!(workloads.len(), WorkloadKind::ALL.len());
    assert!(Event::all().all(|event| faults.iter().any(|fault| fault.when == Some(event))));
    let seconds = |count| Some(Duration::from_secs(count));
    let of_kind = |kind| faults.iter().filter(move |fault| fault.kind == kind);
    assert!(faults.iter().any(|fault| fault.lasts > seconds(60)));
    assert!(of_kind(FaultKind::Isolate).any(|fault| fault.lasts > seconds(20)));
    assert!(faults.iter().any(|fault| matches!(fault.action, Action::Disk(DiskChange::Slow(15_001..)))));
    assert!(of_kind(FaultKind::Distant).any(|fault| {
        matches!(fault.action, Action::Links { change: LinkChange::Delay { by_ms: 10_001.., .. }, .. })
    }));
    assert!(of_kind(FaultKind::ClockRate).all(|fault| fault.clock_rate() > Some(6.0 / 7.0)));
}
