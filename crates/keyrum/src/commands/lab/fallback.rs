//! Chooses the run for `keyrum lab sim --seed N --without MECHANISM`.
//!
//! The scenario that one seed draws is short, and may give the mechanism no occasion to act. Such a run says nothing
//! about the mechanism, so the seed's mixed run takes its place. A series keeps its drawn scenarios, because other
//! seeds exercise what one misses.
//!
//! Only a simulation can show whether a mechanism acts. That trial runs in a child process, because a process is
//! deterministic only in its first simulation, and because it must leave no trace or report.

use std::process::{Command, Stdio};

use keyrum_lab::formatting::list;
use keyrum_sim::{DEFAULT_NODES, Verdict};
use keyrum_terminal::output;

use super::batch::sim_flags;
use super::sim::is_trace_on_stdout;
use crate::Failure;
use crate::cli::LabSim;

/// Returns the arguments of the run to simulate for one seed: `args`, or those of the seed's mixed run.
pub(super) fn choose_run(args: &LabSim) -> Result<LabSim, Failure> {
    // The numbers in `--faults` refer to the plan of the drawn scenario.
    if args.without.is_empty() || !args.is_swarm() || args.swarm || args.faults.is_some() {
        return Ok(args.clone());
    }

    // If the trial ends without a verdict, the real run shows why.
    let unexercised = run_trial(args)?.map_or_default(|verdict| verdict.unexercised_mechanisms());
    if unexercised.is_empty() {
        return Ok(args.clone());
    }

    let is_json_on_stderr = output::is_json() && is_trace_on_stdout(args);
    if !is_json_on_stderr {
        output::print_stderr(&format!(
            "keyrum: the scenario that this seed draws never exercises {}, so its mixed run is simulated instead; \
             add --swarm to keep the drawn scenario",
            list(&unexercised)
        ));
    }
    // Any flag that describes the run selects the mixed run.
    Ok(LabSim { nodes: Some(DEFAULT_NODES), ..args.clone() })
}

/// Simulates the drawn scenario in a child process, and returns its verdict if it reaches one.
fn run_trial(args: &LabSim) -> Result<Option<Verdict>, Failure> {
    let trial = LabSim { seed: args.seed, without: args.without.clone(), swarm: true, ..LabSim::default() };
    let output = Command::new(std::env::current_exe()?)
        .args(["lab", "sim", "--json"])
        .args(sim_flags(&trial))
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("cannot start a trial of the drawn scenario ({error}); skip it with --swarm"))?;
    Ok(serde_json::from_slice(&output.stdout).ok())
}
