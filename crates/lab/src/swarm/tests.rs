//! Tests of the scenarios that seeds draw.

use std::collections::BTreeSet;
use std::time::Duration;

use super::*;
use crate::scenario::effect::{DiskChange, LinkChange, NodeChange};
use crate::scenario::{Action, Disaster, Event, ExecutionMode, FaultKind, Scenario};

/// Returns the scenarios of the first seeds. Panics if one is invalid.
fn scenarios() -> Vec<Scenario> {
    let parse = |seed| {
        let text = Swarm::draw(seed).text;
        Scenario::parse("swarm".as_ref(), &text, ExecutionMode::Simulation)
            .unwrap_or_else(|error| panic!("{error}\n{text}"))
    };
    (0..1_000).map(parse).collect()
}

fn has_fault(scenario: &Scenario, kind: FaultKind) -> bool {
    scenario.faults().any(|fault| fault.kind == kind)
}

/// Catches an invalid scenario, an ingredient that no seed draws, and magnitudes that stay below the timeouts.
#[test]
fn seeds_draw_valid_and_varied_scenarios() {
    let scenarios = scenarios();
    let workloads = BTreeSet::from_iter(scenarios.iter().flat_map(Scenario::workload_tables).map(|table| &table.kind));
    assert_eq!(workloads.len(), WorkloadKind::ALL.len());
    for disaster in Disaster::ALL {
        assert!(scenarios.iter().any(|scenario| scenario.disaster() == Some(disaster)), "{disaster}");
    }
    let upgrades = scenarios.iter().map(Scenario::limits).filter(|limits| limits.feature_level.is_some());
    assert_eq!(BTreeSet::from_iter(upgrades.map(|limits| limits.restarts_before_upgrade)), [0, 1].into());
    let levels = BTreeSet::from_iter(scenarios.iter().filter_map(|scenario| scenario.limits().feature_level));
    assert_eq!(levels, BTreeSet::from_iter(Feature::Enforcement.level()..FEATURE_LEVEL_SUPPORTED));

    let largest = Scenario::parse("largest".as_ref(), "title = 't'\ntopology.nodes = 5", ExecutionMode::Simulation);
    let largest = largest.unwrap().topology;
    for kind in FaultKind::ALL.into_iter().filter(|kind| kind.check(ExecutionMode::Simulation, &largest).is_ok()) {
        assert!(scenarios.iter().any(|scenario| has_fault(scenario, kind)), "{kind}");
    }

    let faults = Vec::from_iter(scenarios.iter().flat_map(Scenario::faults));
    assert!(Event::all().all(|event| faults.iter().any(|fault| fault.when == Some(event))));
    let seconds = |count| Some(Duration::from_secs(count));
    let of_kind = |kind| faults.iter().filter(move |fault| fault.kind == kind);
    assert!(faults.iter().any(|fault| fault.lasts > seconds(60)));
    assert!(of_kind(FaultKind::Isolate).any(|fault| fault.lasts > seconds(20)));
    assert!(of_kind(FaultKind::HungDisk).any(|fault| fault.lasts > seconds(15)));
    assert!(
        faults.iter().any(|fault| matches!(fault.action, Action::Node(NodeChange::Disk(DiskChange::Slow(1_000..)))))
    );
    assert!(of_kind(FaultKind::Distant).any(|fault| {
        matches!(fault.action, Action::Links { change: LinkChange::Delay { by_ms: 10_001.., .. }, .. })
    }));
}

/// Catches a kind of fault that is left to chance, and so is missing from some searches.
#[test]
fn kinds_of_faults_take_turns() {
    for search in scenarios().chunks(200) {
        for kind in kinds::WITHIN_REGION.concat().into_iter().chain(kinds::BETWEEN_REGIONS) {
            assert!(search.iter().any(|scenario| has_fault(scenario, kind)), "{kind}");
        }
    }
}

/// Catches a seed that Raft does not tolerate, or whose run depends on the lengths of TLS's signatures.
#[test]
fn seeds_stay_within_the_fault_model() {
    use FaultKind::*;
    for scenario in scenarios() {
        let kinds = Vec::from_iter(scenario.faults().map(|fault| fault.kind));
        if kinds.contains(&OldDisk) || kinds.contains(&LostDisk) {
            assert_eq!((kinds.len(), scenario.disaster()), (1, None), "{kinds:?}");
        }
        if kinds.contains(&CertificatesEnd) {
            assert!(!kinds.contains(&Bandwidth) && !kinds.contains(&Lose), "{kinds:?}");
        }
        assert!(scenario.faults().filter_map(|fault| fault.clock_rate()).all(|rate| rate > 6.0 / 7.0));
    }
}

/// Catches deadlines that are set but never reached.
#[test]
fn time_passes_where_something_waits_for_it() {
    let scenarios = scenarios();
    let imports = |scenario: &Scenario| scenario.workload_tables().any(|table| table.kind == "imports");
    let turns = |scenario: &Scenario| has_fault(scenario, FaultKind::DomainKeyTurns);
    for waits in [imports, turns] {
        let waiting = Vec::from_iter(scenarios.iter().filter(|scenario| waits(scenario)));
        let passing = waiting.iter().filter(|scenario| has_fault(scenario, FaultKind::TimePasses)).count();
        assert!(passing * 3 > waiting.len(), "{passing} of {}", waiting.len());
    }
}
