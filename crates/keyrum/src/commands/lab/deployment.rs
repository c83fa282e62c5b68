//! Reads the deployment of an experiment, and chooses the Regions that its flags leave open.

use std::path::Path;
use std::sync::Arc;

use keyrum_control::provision::Provision;
use keyrum_lab::names::{REGIONS, default_regions, require_one_partition};
use keyrum_lab::scenario::{ExecutionMode, Scenario};
use keyrum_node::assembly::attestation_roots;
use keyrum_node::deployment::Deployment;
use keyrum_provision::contents::{InitialContents, SeedOptions, SummaryOutput};
use keyrum_sim::REGIONS_MAX;

use crate::Failure;
use crate::cli::LabSim;
use crate::serve::layout::add_missing;

const REMEDY: &str = "list up to three Regions in --regions, or in the scenario's `regions`";

/// The comment with which a built-in script marks where held key states must have ended.
const HOLD_MARK: &str = " # and for any hold_transient";

/// Checks the deployment of `keyrum lab run`, and prints its warnings.
pub(crate) fn check(deployment: &Deployment) -> Result<(), Failure> {
    read(deployment)?.require_regions(&deployment.regions, REMEDY)
}

/// Returns the number of Regions and the deployment that the flags give a mixed run.
pub(super) fn of_mixed_run(args: &LabSim) -> Result<(usize, Deployment), Failure> {
    let named = Some(args.deployment.regions.len()).filter(|count| *count > 0);
    if named.zip(args.region_count).is_some_and(|(named, count)| named != count) {
        return Err("--region-count contradicts --regions; omit one of them".into());
    }
    let count = named.or(args.region_count).unwrap_or(REGIONS_MAX);
    if args.deployment == Deployment::default() {
        return Ok((count, Deployment::default()));
    }

    let mut deployment = with_regions(&args.deployment, count)?;
    deployment.regions.truncate(count);
    require_one_partition(&deployment.regions)?;
    Ok((count, deployment))
}

/// Checks a simulation's deployment, and returns the installer of its keys and identities, unless it is the default.
pub(super) fn installer(deployment: &Deployment) -> Result<Option<Arc<dyn Provision>>, Failure> {
    if *deployment == Deployment::default() {
        return Ok(None);
    }

    let mut contents = read(deployment)?;
    contents.require_regions(&deployment.regions, REMEDY)?;
    contents.summary = SummaryOutput::Stderr;
    Ok(Some(Arc::new(contents)))
}

/// Adapts a mechanism's built-in scenario to a deployment's Regions and hold. Returns its text, and the deployment with
/// all Regions that either of them needs.
pub(super) fn adapt_built_in(text: &str, deployment: &Deployment) -> Result<(String, Deployment), Failure> {
    let text = &match deployment.hold_allowance().as_millis() {
        0 => text.to_owned(),
        ms => text.replace(HOLD_MARK, &format!("\nwait {ms}ms")),
    };
    if deployment.regions.is_empty() && deployment.seed_files.is_empty() {
        return Ok((text.to_owned(), deployment.clone()));
    }

    let scenario = Scenario::parse(Path::new("the built-in scenario"), text, ExecutionMode::Simulation)?;
    let count = scenario.topology.regions().len();
    if (1..count).contains(&deployment.regions.len()) {
        return Err(format!("the built-in scenario needs {count} Regions; list that many in --regions").into());
    }
    let deployment = with_regions(deployment, count)?;

    // Rename in two passes, because the new names may be the old ones in another order.
    let mut text = text.to_owned();
    let placeholder = |index| format!("\0{index}");
    for (index, name) in REGIONS.iter().enumerate().take(count) {
        text = text.replace(name, &placeholder(index));
    }
    for (index, region) in deployment.regions.iter().enumerate() {
        text = text.replace(&placeholder(index), region.as_str());
    }
    Ok((text, deployment))
}

/// Returns the deployment with its Regions. Unless it names them, they are the first default Region, those of the seeds,
/// and further default Regions up to `count_min`.
fn with_regions(deployment: &Deployment, count_min: usize) -> Result<Deployment, Failure> {
    let mut complete = Deployment { regions: Vec::new(), ..deployment.clone() };
    add_missing(&mut complete.regions, deployment.regions.iter().cloned());
    if complete.regions != deployment.regions || complete.regions.len() > REGIONS_MAX {
        return Err(format!("--regions must name 1 to {REGIONS_MAX} different Regions in a simulation").into());
    }
    if complete.regions.is_empty() {
        complete.regions = default_regions()[..1].to_vec();
        let contents = read(&complete)?;
        add_missing(&mut complete.regions, contents.regions().cloned());
        let count = complete.regions.len().clamp(count_min, REGIONS_MAX);
        add_missing(&mut complete.regions, default_regions().into_iter());
        complete.regions.truncate(count);
    }
    Ok(complete)
}

fn read(deployment: &Deployment) -> Result<InitialContents, Failure> {
    let is_stream = |file: &&Path| file.exists() && !file.is_file() && !file.is_dir();
    if let Some(file) = deployment.input_files().find(is_stream) {
        let file = file.display();
        return Err(format!("{file} is not a regular file, and each run must read it; save it to a file").into());
    }
    if deployment.emulation.check_delay().is_err() {
        return Err(
            "--propagation-affects-writes has no effect without a propagation delay; add --propagation-delay".into()
        );
    }
    let _ = attestation_roots(deployment.emulation.attestation_root.as_deref())?;
    InitialContents::read_for_any_region(deployment, None, SeedOptions::default())
}
