//! Tests of the scenarios that seeds draw.

use std::collections::BTreeSet;
use std::time::Duration;

use keyrum_peers::NodeName;

use super::*;
use crate::experiment::FaultWindow;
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

/// Returns everything about a scenario's faults that a simulation uses, except their descriptions.
fn behavior_of_faults(text: &str) -> Vec<String> {
    let scenario = Scenario::parse("swarm".as_ref(), text, ExecutionMode::Simulation);
    let scenario = scenario.unwrap_or_else(|error| panic!("{error}\n{text}"));
    let mut nodes = Vec::new();
    for region in scenario.topology.deployment().regions {
        nodes.extend((1..=scenario.topology.nodes()).map(|id| NodeName { region: region.clone(), id }));
    }

    let mut behaviors = Vec::new();
    for mut fault in scenario.plan(1, ExecutionMode::Simulation, Duration::ZERO) {
        let regions = (fault.targets.region.clone(), fault.targets.other_region().map(str::to_owned));
        if fault.when.is_some() {
            fault.targets.follow_event(&nodes[0].region, Some(1));
        }
        let leader = scenario.topology.nodes().min(2);
        let fault = fault.resolve_nodes(&nodes, |_| Some(leader)).unwrap();
        let window = FaultWindow { description: String::new(), ..fault.window(0) };
        let timing = (fault.at, fault.lasts, fault.when);
        behaviors.push(format!("{timing:?} {:?} {regions:?} {window:?} {:?}", fault.origin, fault.effects(&nodes, 1)));
    }
    behaviors
}

/// Catches a printed fault that is invalid or differs from the drawn one, and a needless use of the older form.
#[test]
fn a_printed_scenario_has_the_faults_of_its_seed() {
    let mut older_kinds = BTreeSet::new();
    for seed in 0..500 {
        let printed = Swarm::print(seed);
        assert_eq!(behavior_of_faults(&printed), behavior_of_faults(&Swarm::draw(seed).text), "{printed}");

        let older_tables = printed.split("[[fault]]\nkind = \"").skip(1);
        older_kinds.extend(older_tables.filter_map(|table| FaultKind::from_name(table.split('"').next()?)));
    }
    older_kinds.retain(|kind| !matches!(kind, FaultKind::Store(_)));
    assert_eq!(list(older_kinds), "slow-disk, sever, delay, distant");
}
