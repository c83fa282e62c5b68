//! The entry points of a simulation, which turn its options into a verdict.
//!
//! [`run`] and [`record`] take these steps:
//!
//! 1. Complete the options from their scenario.
//! 2. Create a `Run`, and take it through its phases. This produces an `Experiment`, which has all requests and
//!    faults, which the HTML report shows.
//! 3. Run the *checkers*, which look for inconsistent responses in the experiment.
//! 4. Collect the findings in the `Verdict`.

use std::any::Any;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use keyrum_lab::experiment::{CheckResult, CheckVerdict, Experiment, Status};
use keyrum_lab::formatting::list;
use keyrum_lab::history_checks;
use keyrum_lab::measure::{Measurements, impacts};
use keyrum_lab::outputs::describe_expectations;
use keyrum_lab::scenario::{ExecutionMode, Scenario};
use keyrum_lab::script::timeline::timeline;
use keyrum_lab::state_checks::Finding;
use keyrum_lab::state_checks::exercised::RunMetrics;
use keyrum_lab::summary::Summary;
use keyrum_types::{CodeProbe, planted};

use super::setup::RunSetup;
use super::{RUN, Run, describe, panic_message};
use crate::clock_and_entropy::SimTime;
use crate::plant::PlantedBug;
use crate::trace::{Trace, TraceSubscriber};
use crate::{CAN_RUN, ScenarioSource, SimOptions, Verdict, models};

/// The name under which a report shows the checks on the nodes' internal state.
const INVARIANTS: &str = "invariants";

/// Runs a simulation. A panic in the code under test becomes a finding.
///
/// Only the first run of a process is deterministic. Panics unless this build [can run simulations](crate::CAN_RUN).
pub fn run(options: SimOptions) -> Verdict {
    let records_messages = false;
    let (verdict, _) = run_and_check(options, records_messages);
    verdict
}

/// Like [`run`], and also returns the experiment, with the messages in flight for the report's replay.
pub fn record(options: SimOptions) -> (Verdict, Experiment) {
    let records_messages = true;
    run_and_check(options, records_messages)
}

/// Runs a simulation and its checkers.
fn run_and_check(mut options: SimOptions, records_messages: bool) -> (Verdict, Experiment) {
    if !CAN_RUN {
        panic!("the simulation is deterministic only when built with `--cfg tokio_unstable`");
    }

    resolve_options(&mut options);
    let seed = options.seed;
    let scenario = &options.scenario;
    let time = SimTime::default();
    let trace = Trace::new(time.clone(), options.trace.take());
    let mut verdict = initial_verdict(&options);

    // The planted bug's code is on for as long as the guard lives.
    let switches = options.planted_bug.map_or_default(PlantedBug::switches);
    let planted_bug_guard = planted::plant(&switches);
    if planted_bug_guard.is_none() && !switches.is_empty() {
        let message = "planted bugs are available only in debug builds; build without --release";
        verdict.findings.push(Finding::new(RUN, message));
        return (verdict, Experiment::default());
    }

    let deployment = scenario.topology.deployment();
    let setup = RunSetup {
        deployment: &deployment,
        provision: options.provision.as_ref(),
        seed: options.seed,
        scenario,
        minutes: options.minutes,
        time: &time,
        trace: &trace,
        without: &options.without,
        space_time: options.space_time.as_deref(),
        planted_bug: options.planted_bug,
        faults: options.faults.as_ref(),
        workloads: &options.workloads,
        records_messages,
        measures: options.measure,
        inspections: &options.inspections,
    };

    // Simulate, check the recorded history, and complete the verdict. The simulation's findings move to the experiment,
    // where they join those of the checkers. `conclude` then puts those that decide the result back in the verdict.
    let (mut experiment, hits) = CodeProbe::count_during(|| simulate_catching_panics(&mut verdict, &setup));
    verdict.figures.probes = hits.into_iter().map(|(probe, count)| (probe.name().into(), count)).collect();
    // These run outside the count, because they say nothing about what the cluster has reached.
    if verdict.findings.is_empty() && scenario.has_conformance() {
        let compared = catch_unwind(|| models::compare_components(seed));
        verdict.findings.extend(compared.unwrap_or_else(|panic| Err(panic_finding(panic))).err());
    }
    check_history(&mut experiment, std::mem::take(&mut verdict.findings), scenario);
    verdict.simulated_ms = time.ms();
    verdict.unchecked.clone_from(&experiment.unchecked);
    conclude(&mut verdict, &mut experiment, &trace);
    if options.measure {
        verdict.measurements = Some(Measurements::of(&experiment));
        verdict.impacts = impacts(&experiment);
    }

    // A scenario with neither a question nor a script has only the default metrics to show.
    let asks_nothing = verdict.scenario.is_some() && scenario.question.is_none() && experiment.script.is_empty();
    verdict.summary = Summary::of(&experiment, seed, Some(scenario), &options.metrics, options.measure || asks_nothing);
    verdict.answers = verdict.summary.answers();

    let without =
        if options.without.is_empty() { String::new() } else { format!(" without {}", list(&options.without)) };
    experiment.title = format!("{} (seed {seed}{without})", scenario.title);
    experiment.about.clone_from(&scenario.about);
    experiment.replay = verdict.replay_command();
    experiment.source = Some(scenario.source(seed));
    (verdict, experiment)
}

/// Adds the scenario's mechanisms, disaster and workloads to the options.
fn resolve_options(options: &mut SimOptions) {
    options.disaster = options.disaster.or(options.scenario.disaster());

    // In a search without a mechanism, the reference models would take most of their seeds' time, and meet too few
    // faults to need it. A disaster needs every mechanism. Unlike a file, a swarm seed cannot be asked to omit them.
    if let ScenarioSource::Swarm(choices) = &mut options.source
        && !options.without.is_empty()
    {
        options.scenario.skip_conformance();
        options.disaster = None;
        choices.remove("disaster");
    }

    options.without.extend(options.scenario.without());
    options.workloads.extend(options.scenario.built_in_workloads(ExecutionMode::Simulation));
}

/// Returns the verdict of a run that has not started. It counts as failed until the checks have reached a conclusion.
fn initial_verdict(options: &SimOptions) -> Verdict {
    let mut verdict = Verdict {
        seed: options.seed,
        minutes: options.minutes,
        regions: options.scenario.topology.regions().len(),
        nodes: options.scenario.topology.nodes(),
        scenario: None,
        scripted: options.scenario.script().is_some(),
        swarm: false,
        randomized: BTreeMap::new(),
        settings: options.scenario.overrides.iter().map(ToString::to_string).collect(),
        deployment: Vec::new(),
        disaster: options.disaster,
        // Each count is how often the mechanism would have acted.
        without: options.without.iter().map(|mechanism| (*mechanism, 0)).collect(),
        status: Status::Failed,
        measurements: None,
        impacts: Vec::new(),
        timeline: Vec::new(),
        answers: Vec::new(),
        summary: Summary::default(),
        expectations: Vec::new(),
        plan: Vec::new(),
        faults: options.faults.clone(),
        findings: Vec::new(),
        unchecked: BTreeMap::new(),
        figures: RunMetrics::default(),
        // The number of lines, and their checksum.
        trace: (0, 0),
        healed_after_ms: None,
        simulated_ms: 0,
    };

    match &options.source {
        ScenarioSource::File(name) => verdict.scenario = Some(name.clone()),
        ScenarioSource::Swarm(choices) => {
            verdict.swarm = true;
            verdict.randomized.clone_from(choices);
        }
        ScenarioSource::Mixed(mixed) => {
            verdict.minutes = mixed.minutes;
            verdict.deployment.extend(mixed.deployment.flags().iter().map(|flag| flag.to_string_lossy().into_owned()));
        }
    }
    verdict
}

/// Simulates, with the nodes' log output going to the trace. A panic becomes a finding of the verdict.
fn simulate_catching_panics(verdict: &mut Verdict, setup: &RunSetup<'_>) -> Experiment {
    let subscriber = TraceSubscriber(setup.trace.log_buffer());
    let simulate_or_unwind = || catch_unwind(AssertUnwindSafe(|| simulate(verdict, setup)));
    tracing::subscriber::with_default(subscriber, simulate_or_unwind).unwrap_or_else(|panic| {
        verdict.findings.push(panic_finding(panic));
        Experiment::default()
    })
}

fn panic_finding(panic: Box<dyn Any + Send>) -> Finding {
    Finding::new(RUN, format_args!("the code panicked: {}", panic_message(panic)))
}

/// Runs all phases of a simulation and its optional disaster, and fills in the verdict's findings and metrics.
fn simulate(verdict: &mut Verdict, setup: &RunSetup<'_>) -> Experiment {
    let mut run = Run::new(setup);
    verdict.plan = run.plan.iter().map(describe).collect();
    // Report the node settings that the seed chose. They belong to the cluster, so any machine has them.
    verdict.randomized.extend(run.machines[0].cluster.tuning.randomized.clone());

    let result = run.install_deployment(setup.provision).and_then(|()| run.run_phases());
    if let Err(finding) = result {
        run.add_violation(finding);
    }
    let mut experiment = run.take_experiment();

    // A disaster loses acknowledged writes, which the checkers would reject, so it comes after the experiment has been
    // taken.
    if let Some(disaster) = verdict.disaster
        && run.findings.is_empty()
    {
        // `None` marks the disaster, and turns off the checks of `health.rs`.
        run.health = None;
        let recovered = run.run_disaster(disaster, setup.seed);
        run.findings.extend(recovered.err());
    }

    run.complete_verdict(verdict, &mut experiment);
    experiment
}

/// Adds the findings of the simulation to the experiment, and runs the checkers on its history. Here, unlike in the
/// glossary, that is the list of the clients' requests.
fn check_history(experiment: &mut Experiment, findings: Vec<Finding>, scenario: &Scenario) {
    experiment.check_results.push(CheckResult::from_findings(INVARIANTS, findings));

    // A scenario can state the outcome that it expects of each check, where `True` means passed. `LIVE_CHECKS` need a
    // running cluster, so the history cannot show that they passed. Drop that expectation: the `INVARIANTS` result
    // already covers the checks made during the simulation.
    let mut expected = scenario.expected();
    expected.retain(|name, outcome| {
        let is_covered = *outcome == CheckVerdict::True && history_checks::LIVE_CHECKS.contains(&name.as_str());
        !is_covered
    });
    experiment.observed = scenario.observed();
    history_checks::run_checkers(experiment, expected);
}

/// Finishes the trace, and stores the run's conclusion in the verdict and the experiment.
fn conclude(verdict: &mut Verdict, experiment: &mut Experiment, trace: &Trace) {
    for finding in experiment.conclusion().reasons {
        trace.line("verdict", finding);
    }
    match trace.finish() {
        Ok(lines_and_checksum) => verdict.trace = lines_and_checksum,
        Err(error) => {
            let finding = Finding::new(RUN, format_args!("cannot write the trace: {error}"));
            experiment.check_results.push(CheckResult::from_findings("trace", vec![finding]));
        }
    }

    // An error in writing the trace is one more finding, so compute the conclusion again.
    let conclusion = experiment.conclusion();
    experiment.status = Some(conclusion.status);
    verdict.status = conclusion.status;
    verdict.findings = conclusion.reasons;
    verdict.timeline = timeline(experiment).iter().map(ToString::to_string).collect();
    // Only a scenario file has words that the user wrote.
    if verdict.scenario.is_some() {
        verdict.figures.count_fault_names(&experiment.faults);
    }
    verdict.expectations = describe_expectations(experiment);
}
