//! `keyrum lab compare`: simulates a scenario with and without a safety mechanism.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::path::Path;
use std::process::ExitCode;

use keyrum_control::signals::INTERRUPTED;
use keyrum_lab::comparison::{Comparison, ComparisonOutcome};
use keyrum_lab::experiment::Experiment;
use keyrum_lab::formatting::shell_quote;
use keyrum_lab::mechanisms::profile;
use keyrum_lab::outputs::{check_writable, fold, print_warnings, write_output};
use keyrum_lab::report;
use keyrum_lab::scenario::{Override, Scenario};
use keyrum_node::deployment::Deployment;
use keyrum_terminal::output;
use keyrum_types::Mechanism;
use serde_json::{Value, json};

use super::{batch, sim};
use crate::Failure;
use crate::cli::{LabCompare, LabSim};

/// Runs the comparison, or lists the mechanisms if none is named.
pub(crate) async fn run(args: &LabCompare) -> Result<ExitCode, Failure> {
    let Some(mechanism) = args.without else {
        return list_mechanisms();
    };
    let built_in = profile(mechanism).scenario;
    if args.print_scenario {
        output::report(built_in, &json!({ "scenario": built_in }))?;
        return Ok(ExitCode::SUCCESS);
    }

    check_writable(&[("--output", &args.report)])?;
    let directory = tempfile::tempdir()?;
    let built_in_file = directory.path().join(format!("{mechanism}.toml"));
    let (built_in, deployment) = match args.scenario {
        Some(_) => (String::new(), args.deployment.clone()),
        None => super::deployment::adapt_built_in(built_in, &args.deployment)?,
    };
    std::fs::write(&built_in_file, built_in)?;
    let (runs, scenario) = Runs::new(args, deployment, mechanism, args.scenario.as_deref().unwrap_or(&built_in_file))?;

    let seeds = match args.seeds {
        None => Some(Vec::new()),
        Some(count) => runs.judge_seeds(args.seed, count).await?,
    };
    let Some(seeds) = seeds else {
        return Ok(ExitCode::from(INTERRUPTED));
    };

    let shown = seeds.iter().min_by_key(|(_, outcome)| *outcome);
    let seed = shown.map_or(args.seed, |(seed, _)| *seed);
    let Some([with, without]) = runs.record(seed, directory.path()).await? else {
        return Ok(ExitCode::from(INTERRUPTED));
    };
    let comparison = Comparison {
        mechanism,
        title: scenario.title,
        is_built_in: args.scenario.is_none() && args.overrides.is_empty() && args.deployment == Deployment::default(),
        seed,
        replay: replay_command(args, mechanism, seed),
        with,
        without,
        seeds,
    };

    let mut text = fold(&comparison.to_string());
    if args.report.is_none() {
        text += "Add --output FILE.html to see both runs side by side.\n";
    }
    output::report_line(&text, &comparison.json().to_string())?;
    if let Some(file) = &args.report {
        write_output("--output", file, report::comparison::html(&comparison).as_bytes())?;
    }
    Ok(ExitCode::from(comparison.outcome().status().exit_code()))
}

fn list_mechanisms() -> Result<ExitCode, Failure> {
    let mut text = format!("{:20}WITHOUT IT\n", "MECHANISM");
    for mechanism in Mechanism::ALL {
        text += &format!("{mechanism:20}{}\n", profile(mechanism).failure);
    }
    text += "\nTry one with `keyrum lab compare --without MECHANISM`.\n";
    let describe = |mechanism| {
        let profile = profile(mechanism);
        json!({ "name": mechanism, "rule": profile.rule, "failure": profile.failure, "cost": profile.cost })
    };
    output::report(&text, &json!({ "mechanisms": Value::from_iter(Mechanism::ALL.map(describe)) }))?;
    Ok(ExitCode::SUCCESS)
}

/// The `keyrum lab sim` arguments of the runs with and without a mechanism, apart from the seed.
struct Runs {
    mechanism: Mechanism,
    sides: [LabSim; 2],
}

impl Runs {
    /// Validates the scenario. Any other mechanisms that it switches off stay off in both runs.
    fn new(
        args: &LabCompare,
        deployment: Deployment,
        mechanism: Mechanism,
        file: &Path,
    ) -> Result<(Self, Scenario), Failure> {
        let mut with = LabSim {
            scenario: Some(file.to_owned()),
            overrides: args.overrides.clone(),
            deployment,
            ..LabSim::default()
        };
        // The costs are measured, so both runs need the settings of real nodes.
        with.outputs.measure = true;

        let prepared = sim::prepare(&with).map_err(|error| match args.scenario {
            Some(_) => error,
            // The file is temporary.
            None => error.to_string().replace(&file.display().to_string(), "the built-in scenario").into(),
        });
        let scenario = prepared?.scenario;
        print_warnings(&scenario);

        let mut others = scenario.without();
        if others.remove(&mechanism) {
            with.overrides.push(Override { name: "without".to_owned(), value: json!(others).to_string() });
        }
        let without = LabSim { without: vec![mechanism], ..with.clone() };
        Ok((Self { mechanism, sides: [with, without] }, scenario))
    }

    /// Returns the outcome of each seed, or `None` if a signal interrupted the runs.
    async fn judge_seeds(
        &self,
        first: u64,
        count: NonZeroU32,
    ) -> Result<Option<Vec<(u64, ComparisonOutcome)>>, Failure> {
        let seeds = (0..count.get()).map(|nth| first.wrapping_add(nth.into()));
        let jobs = seeds.clone().flat_map(|seed| {
            [0, 1].map(|side| ((seed, side), LabSim { seed: Some(seed), ..self.sides[side].clone() }))
        });
        let mut results = BTreeMap::new();
        let scenario = self.sides[0].scenario.as_deref();
        let interrupted = batch::run_all(scenario, jobs, 2 * count.get() as usize, |(seed, side), result| {
            let verdict = result.map_err(|cause| self.crash_error(side, &cause))?;
            let skips = verdict.without.get(&self.mechanism).copied().unwrap_or(0);
            results.insert((seed, side), (verdict.status, skips));
            Ok(())
        })
        .await?;
        let judge = |seed| {
            let ((with, _), (without, skips)) = (results[&(seed, 0)], results[&(seed, 1)]);
            (seed, ComparisonOutcome::of(with, without, skips))
        };
        Ok((!interrupted).then(|| seeds.map(judge).collect()))
    }

    /// Returns both runs of a seed with the details for their diagrams, or `None` if a signal interrupted them.
    async fn record(&self, seed: u64, directory: &Path) -> Result<Option<[Experiment; 2]>, Failure> {
        let history = |side| directory.join(format!("history-{side}.json"));
        let jobs = [0, 1].map(|side| {
            let mut args = self.sides[side].clone();
            (args.seed, args.space_time, args.outputs.history) =
                (Some(seed), Some(self.mechanism), Some(history(side)));
            (side, args)
        });
        let on_finished =
            |side, result: Result<_, String>| result.map(drop).map_err(|cause| self.crash_error(side, &cause));
        if batch::run_all(self.sides[0].scenario.as_deref(), jobs.into_iter(), 2, on_finished).await? {
            return Ok(None);
        }
        let read = |side| Ok::<_, Failure>(serde_json::from_slice(&std::fs::read(history(side))?)?);
        Ok(Some([read(0)?, read(1)?]))
    }

    fn crash_error(&self, side: usize, cause: &str) -> Failure {
        format!("the run {} {} crashed: {cause}", ["with", "without"][side], self.mechanism).into()
    }
}

/// Returns the shell command that repeats the comparison of one seed.
fn replay_command(args: &LabCompare, mechanism: Mechanism, seed: u64) -> String {
    let mut command = format!("keyrum lab compare --without {mechanism} --seed {seed}");
    if let Some(file) = &args.scenario {
        command += &format!(" {}", shell_quote(&file.to_string_lossy()));
    }
    for flag in args.deployment.flags() {
        command += &format!(" {}", shell_quote(&flag.to_string_lossy()));
    }
    for setting in &args.overrides {
        command += &format!(" --set {}", shell_quote(&setting.to_string()));
    }
    command
}
