//! The `exercised` checker: a run whose faults never took effect proves nothing, so its result is inconclusive.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_checkers::{Checker, History, ResultBuilder};

use crate::experiment::{Call, EXERCISED, Experiment, FaultWindow};
use crate::formatting::count;
use crate::scenario::{Component, FaultKind, RecordedFault, Scenario};

pub(super) const CHECKER: Checker = Checker {
    name: EXERCISED,
    description: "every fault that the scenario lists took effect, where its effects can be measured",
    is_guaranteed: true,
    counts_objects: false,
    check_fn: check,
};

/// Checks `exercised`: reports each fault that had no effect, and each of the experiment's `gaps`, which describe other
/// things that the run was meant to exercise but did not.
fn check(experiment: &History<'_>) -> ResultBuilder {
    let mut builder = ResultBuilder::new(EXERCISED);
    let mut effects_by_name: BTreeMap<&str, Option<u64>> = BTreeMap::new();
    for fault in &experiment.faults {
        let total = effects_by_name.entry(fault.name()).or_default();
        if let Some(effects) = fault.effects {
            *total = Some(total.unwrap_or_default() + effects);
        }
        if fault.effects == Some(0) {
            let seconds = fault.from_us as f64 / 1e6;
            let reason = why_no_effect(fault);
            let message =
                format_args!("this fault never took effect: {}, at {seconds:.1} s: {reason}", fault.description);
            builder.report_violation(message, Vec::new());
        }
    }
    for gap in &experiment.gaps {
        builder.report_violation(gap, Vec::new());
    }

    let mut counts = Vec::new();
    let mut uncounted = Vec::new();
    for (name, effects) in effects_by_name {
        match effects {
            Some(effects) => counts.push(format!("{name} {effects}")),
            None => uncounted.push(name),
        }
    }
    builder.checked(counts.len());
    if !counts.is_empty() {
        builder.add_remark(format!("effects: {}", counts.join(", ")));
    }
    if !uncounted.is_empty() {
        builder.add_remark(format!(
            "faults whose effects are not measurable, or that were injected at random with \
             nothing to affect: {}",
            uncounted.join(", ")
        ));
    }
    builder
}

fn why_no_effect(fault: &FaultWindow) -> String {
    match (&fault.skipped, &fault.region) {
        (Some(reason), _) => reason.clone(),
        _ if fault.drew_none() => {
            let calls = count(fault.drawn_from.unwrap_or(0) as usize, "matching call", "matching calls");
            format!("its --share drew none of {calls}, which is a valid sample")
        }
        (None, Some(region)) if is_between_regions(fault) && !fault.is_on_client_links => format!(
            "it affects only links between Regions, and no message used them meanwhile; for the links inside {region}, \
             name a node, such as {region}/leader"
        ),
        _ => fault.known_kind().map_or("it affected no request", FaultKind::why_no_effect).to_owned(),
    }
}

fn is_between_regions(fault: &FaultWindow) -> bool {
    use FaultKind::{Bandwidth, Distant, Lose};
    fault.nodes.is_empty() && fault.is_any_of(&[Lose, Bandwidth, Distant])
}

/// Returns whether a fault can have affected a call. A fault without a duration can affect all later calls.
pub fn may_affect_call(call: &Call, fault: &FaultWindow) -> bool {
    let kind = fault.known_kind();
    let until_us = if kind.is_none_or(FaultKind::has_duration) { fault.until_us } else { None };
    // A fault is local if it affects only calls to its own Region. Faults of the courier, which delivers messages
    // between Regions, and of key stores are not local.
    let is_local = kind.is_some_and(|kind| !matches!(kind.component(), Component::Courier | Component::KeyStores))
        && !is_between_regions(fault);
    let reaches_region = !is_local || fault.region.as_ref().is_none_or(|region| *region == call.region);
    let overlaps_in_time = call.end_us.is_none_or(|end_us| end_us >= fault.from_us)
        && until_us.is_none_or(|until_us| call.start_us <= until_us);
    fault.effects != Some(0) && reaches_region && overlaps_in_time
}

/// Returns a description of each part of a scenario that its clients did not test: a fault in a Region that no client
/// used, or a group of clients that never received a response.
pub fn untested_settings(scenario: &Scenario, experiment: &Experiment) -> Vec<String> {
    let mut gaps = Vec::new();
    // The calls of the workload, without the final reads.
    let load_calls = || experiment.calls.iter().filter(|call| call.start_us <= experiment.load_until_us);

    // A fault is also tested if its Region only holds a multi-Region key that clients use in another Region.
    let is_involved = |region: &str, fault: &FaultWindow| {
        scenario.script().is_some_and(|script| script.observes(region))
            || load_calls().any(|call| {
                let creates_multi_region_key =
                    call.input["ReplicaRegion"] == region || call.region == region && call.input["MultiRegion"] == true;
                creates_multi_region_key
                    || call.region == region && call.end_us.is_none_or(|end_us| end_us >= fault.from_us)
            })
    };
    // A fault is untested if the run does not involve its Region. Faults of couriers, key stores and clocks are exempt.
    let is_untested = |fault: &FaultWindow| {
        let is_shared = fault.affects(&[Component::Courier, Component::KeyStores, Component::Clock]);
        !is_shared && fault.region.as_deref().is_some_and(|region| !is_involved(region, fault))
    };

    let effective_faults = || experiment.faults.iter().filter(|fault| fault.effects > Some(0));
    // Report every untested fault that the scenario lists. Report a random fault only if no fault at all was tested,
    // and then only the first.
    let none_is_tested = effective_faults().all(is_untested);
    for (nth, fault) in effective_faults().enumerate().filter(|(_, fault)| is_untested(fault)) {
        if fault.scheduled || none_is_tested && nth == 0 {
            gaps.push(format!(
                "no client called {} during or after this fault: {}; send requests to that Region, or move the fault",
                fault.region.as_deref().unwrap_or_default(),
                fault.description
            ));
        }
    }

    let served: BTreeSet<usize> =
        load_calls().filter(|call| call.outcome.is_definite()).map(|call| call.client).collect();
    // Determine whether each group received a response. A client's name has the form `WORKLOAD/ROLE`.
    let mut groups: BTreeMap<String, bool> = BTreeMap::new();
    for (client, name) in experiment.clients.iter().enumerate() {
        if let Some((workload, role)) =
            name.split_once('/').filter(|(workload, role)| *workload != "script" && !role.starts_with("setup"))
        {
            let group = format!(
                "{} of the workload {workload}",
                if role.starts_with("reader") { "readers" } else { "clients" }
            );
            *groups.entry(group).or_default() |= served.contains(&client);
        }
    }

    let idle = groups.into_iter().filter(|(_, is_served)| !is_served && scenario.workload_tables().next().is_some());
    gaps.extend(idle.map(|(group, _)| {
        format!(
            "the {group} never received a response; check their `node`, or make the run longer, \
                 because they wait for the workload's keys and any `hold_transient`"
        )
    }));
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiment::CheckVerdict;

    /// Catches a run that passes although a fault never took effect.
    #[test]
    fn faults_must_take_effect() {
        // Each element is how often one fault took effect, or `None` if that cannot be counted.
        let check = |effects_per_fault: &[Option<u64>]| {
            let mut experiment = Experiment::default();
            for effects in effects_per_fault {
                experiment.faults.push(FaultWindow {
                    kind: "isolate".into(),
                    description: String::new(),
                    region: None,
                    nodes: Vec::new(),
                    from_us: 1,
                    until_us: None,
                    effects: *effects,
                    ..FaultWindow::default()
                });
            }
            CHECKER.check(&experiment)
        };
        assert_eq!(check(&[Some(1), Some(3)]).verdict, CheckVerdict::True);
        let idle = check(&[Some(0), Some(3)]);
        assert_eq!(idle.verdict, CheckVerdict::False);
        assert!(idle.findings[0].finding.message.starts_with("this fault never took effect"));
        assert_eq!(
            check(&[None]).verdict,
            CheckVerdict::Unknown,
            "a fault whose effects cannot be counted must have an unknown verdict"
        );
    }
}
