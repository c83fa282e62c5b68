//! `keyrum lab sim` for a single seed, and the argument handling that all simulation commands share.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::process::ExitCode;

use keyrum_lab::mechanisms::profile;
use keyrum_lab::names::default_regions;
use keyrum_lab::outputs::{self, Outputs};
use keyrum_lab::report;
use keyrum_lab::scenario::{ExecutionMode, MixedRun, Override, Scenario};
use keyrum_lab::swarm::Swarm;
use keyrum_sim::{ChildResult, DEFAULT_NODES, ScenarioSource, SimOptions, Verdict};
use keyrum_terminal::output::{self, IgnoreBrokenPipe};
use keyrum_types::RpcTopic;

use super::deployment;
use crate::Failure;
use crate::cli::LabSim;
use crate::exit_status::DistinctFailure;

/// Validates the arguments and the scenario, and returns the options of the first seed's simulation.
pub(super) fn prepare(args: &LabSim) -> Result<SimOptions, Failure> {
    check_simulator_available()?;
    let seed = first_seed(args);
    if args.swarm && !args.is_swarm() {
        return Err("a seed draws a scenario only if no flag describes the run; remove --swarm or that flag".into());
    }

    let mut options = match &args.scenario {
        Some(file) => {
            let scenario = load_scenario(args, file)?;
            let provision = deployment::installer(&scenario.topology.deployment())?;
            let options = SimOptions::new(seed, scenario, ScenarioSource::File(file.display().to_string()));
            SimOptions { provision, minutes: args.minutes.unwrap_or(options.minutes), ..options }
        }
        None if args.is_swarm() => SimOptions::swarm(seed),
        None => {
            let mixed = mixed_run(args)?;
            let provision = deployment::installer(&mixed.deployment)?;
            SimOptions { provision, ..SimOptions::mixed(seed, mixed)? }
        }
    };

    options.faults = args.faults.clone();
    options.without = args.without.iter().copied().collect();
    options.space_time = diagram_topics(args, &options);
    options.measure = args.outputs.measure;
    options.metrics.clone_from(&args.outputs.view.metrics);
    Ok(options)
}

/// Reads a scenario file with the settings of the command line, and checks that this command can simulate it.
fn load_scenario(args: &LabSim, file: &Path) -> Result<Scenario, Failure> {
    let overrides = Override::with_deployment(&args.deployment, &args.overrides);
    let scenario = Scenario::load_with(file, ExecutionMode::Simulation, &overrides)?;
    if let Some(name) = scenario.script().and_then(|script| script.inspections().first()) {
        return Err(format!("{}: only a Rust test can run the line `inspect {name}`; remove it", file.display()).into());
    }
    if scenario.disaster().is_some() && !args.without.is_empty() {
        let problem = "a disaster needs every safety mechanism; remove it, or --without";
        return Err(format!("{}: {problem}", file.display()).into());
    }
    check_minutes(args, &scenario)?;
    Ok(scenario)
}

/// Returns the mixed run that the flags describe.
fn mixed_run(args: &LabSim) -> Result<MixedRun, Failure> {
    let (regions, deployment) = deployment::of_mixed_run(args)?;
    if let Some(disaster) = args.disaster {
        let first_region = deployment.regions.first().cloned().unwrap_or_else(|| default_regions().remove(0));
        disaster.check(regions, &first_region).map_err(|problem| format!("--disaster {problem}"))?;
    }

    let nodes = args.nodes.unwrap_or(DEFAULT_NODES);
    Ok(MixedRun { regions, nodes, minutes: args.minutes.unwrap_or(1.0), deployment, disaster: args.disaster })
}

/// Fails if the arguments give minutes to a run that lasts as long as its script. The setting limits random faults.
fn check_minutes(args: &LabSim, scenario: &Scenario) -> Result<(), DistinctFailure> {
    let sets_minutes = args.overrides.iter().any(|setting| setting.name == "minutes");
    if scenario.script().is_some() && (args.minutes.is_some() || sets_minutes && scenario.random.is_none()) {
        let problem = "this run lasts as long as its script, so omit the minutes; to change its length, edit the script \
                       that --print-scenario prints";
        return Err(DistinctFailure::Usage(problem.to_owned()));
    }
    Ok(())
}

/// Prints a script's warnings.
pub(super) fn warn_about_script(options: &SimOptions) {
    if options.scenario.script().is_some() {
        outputs::print_warnings(&options.scenario);
    }
}

/// Returns the kinds of message to record for a space-time diagram, or `None` if no output has one.
fn diagram_topics(args: &LabSim, options: &SimOptions) -> Option<Vec<RpcTopic>> {
    if let Some(mechanism) = args.space_time {
        return Some(profile(mechanism).topics.to_vec());
    }

    args.outputs.report.is_some().then(|| report::diagram_topics(&options.scenario, &options.without))
}

/// Runs one simulation in this process, prints its verdict, and returns the verdict's exit code.
pub(crate) fn run_simulation(args: &LabSim) -> Result<ExitCode, Failure> {
    if args.print_scenario {
        return print_scenario(args);
    }

    Outputs::from(&args.outputs).check()?;
    let args = &super::fallback::choose_run(args)?;
    let mut options = prepare(args)?;
    warn_about_script(&options);
    options.trace = match args.trace.as_deref() {
        None => None,
        Some(file) => Some(open_trace(file)?),
    };

    let verdict = if args.outputs.writes_files() {
        let (verdict, mut experiment) = keyrum_sim::record(options);
        print_verdict(args, &verdict)?;
        let files = Outputs::from(&args.outputs);

        // The diagram's messages would multiply the size of a history, and only `keyrum lab compare` reads them there.
        let diagram = if args.space_time.is_none() { experiment.space_time.take() } else { None };
        outputs::write_files(&experiment, &verdict.summary, &Outputs { report: None, ..files.clone() })?;
        experiment.space_time = experiment.space_time.take().or(diagram);
        outputs::write_files(&experiment, &verdict.summary, &Outputs { history: None, ..files })?;
        verdict
    } else {
        let verdict = keyrum_sim::run(options);
        print_verdict(args, &verdict)?;
        verdict
    };

    if args.for_parent {
        output::report_line("", &serde_json::to_string(&ChildResult::of(&verdict))?)?;
    }
    Ok(ExitCode::from(verdict.exit_code()))
}

/// Prints the verdict for the user. A parent process gets it only once the files are written.
fn print_verdict(args: &LabSim, verdict: &Verdict) -> Result<(), Failure> {
    if args.for_parent {
        return Ok(());
    }

    if !is_trace_on_stdout(args) {
        output::report_line(&verdict.report(args.detail()), &to_json(verdict))?;
    } else if output::is_json() {
        output::print_stderr(&to_json(verdict));
    } else {
        output::print_stderr(verdict.report(args.detail()).trim_end());
    }
    Ok(())
}

/// Returns whether standard output carries the trace, so that the verdict goes to standard error.
pub(super) fn is_trace_on_stdout(args: &LabSim) -> bool {
    args.trace.as_deref() == Some(Path::new("-"))
}

/// Prints the named scenario, or else the one that the seed draws.
fn print_scenario(args: &LabSim) -> Result<ExitCode, Failure> {
    let describes_run = !(LabSim { scenario: None, ..args.clone() }).is_swarm();
    let text = match &args.scenario {
        Some(_) if describes_run => {
            return Err("--print-scenario cannot show the flags that change a scenario; omit them".into());
        }
        Some(file) => Scenario::read_text(file)?,
        None if describes_run => mixed_run(args)?.draw(first_seed(args)),
        None => Swarm::draw(first_seed(args)).text,
    };
    output::report_line(&text, &serde_json::json!({ "scenario": text }).to_string())?;
    Ok(ExitCode::SUCCESS)
}

/// Fails if this build cannot simulate. The simulator needs `--cfg tokio_unstable`, which this workspace sets but
/// `cargo install` and builds from other workspaces do not.
fn check_simulator_available() -> Result<(), Failure> {
    if keyrum_sim::CAN_RUN {
        Ok(())
    } else {
        Err("this build does not support simulation, although all other commands work. Install a \
             prebuilt package, or rerun `cargo install --force` with RUSTFLAGS='--cfg \
             tokio_unstable' set"
            .into())
    }
}

/// Opens the destination of `--trace`, which is a file or `-` for standard output.
fn open_trace(file: &Path) -> io::Result<Box<dyn Write>> {
    if file == Path::new("-") {
        // The run continues to its verdict even if the reader closes the pipe.
        let out = IgnoreBrokenPipe::new(io::stdout().lock());
        return Ok(Box::new(BufWriter::new(out)));
    }
    let opened = File::create(file)
        .map_err(|error| io::Error::new(error.kind(), format!("--trace {}: {error}", file.display())))?;
    Ok(Box::new(BufWriter::new(opened)))
}

/// Formats a verdict as one line of JSON.
pub(super) fn to_json(verdict: &Verdict) -> String {
    serde_json::to_string(verdict).expect("a verdict always serializes to JSON")
}

pub(super) fn first_seed(args: &LabSim) -> u64 {
    args.seed.unwrap_or(1)
}
