//! `keyrum failover check`: shows what breaks if a Region is lost.
//!
//! Templates are loaded into a private cluster, so they are checked exactly as `keyrum dev` would serve them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use futures_util::FutureExt as _;
use keyrum_control::controller::Controller;
use keyrum_control::failover::{Place, Report, Request, Source, Status, check_with_project};
use keyrum_control::signals::Signals;
use keyrum_lab::outputs::ReportFiles;
use keyrum_lab::report::failover::{html, junit};
use keyrum_node::deployment::{Deployment, SeedSource};
use keyrum_node::digests::Digests;
use keyrum_provision::contents::SeedOptions;
use keyrum_provision::{Position, SeedFile};
use keyrum_runtime::Tasks;
use keyrum_terminal::output;
use keyrum_terminal::output::color::Tone;
use serde_json::json;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::cli::FailoverCheck;
use crate::exit_status::DistinctFailure;
use crate::project::{self, Project};
use crate::serve::dev::with_private_cluster;
use crate::{Failure, selection};

/// Prints and writes the report. An error has its own exit status, so that a script cannot mistake it for a finding.
pub(crate) async fn run(args: FailoverCheck, tasks: Tasks) -> Result<ExitCode, Failure> {
    let result = match check_and_report(args, tasks).await {
        Ok(result) => result,
        Err(failure) => {
            output::report("", &json!({ "error": failure.to_string() }))?;
            if failure.is::<DistinctFailure>() {
                return Err(failure);
            }
            return Err(DistinctFailure::Usage(failure.to_string()).into());
        }
    };
    Ok(ExitCode::from(match result {
        Status::Ok | Status::Deferred | Status::Accepted | Status::Unused => 0,
        Status::Broken => 1,
        Status::Unchecked => 3,
    }))
}

async fn check_and_report(mut args: FailoverCheck, tasks: Tasks) -> Result<Status, Failure> {
    let files = ReportFiles::from(args.reports.clone());
    files.check()?;
    let project = apply_project(&mut args).await?;
    let mut report = check(args, &project, tasks).await?;
    shorten_paths(&mut report);

    // The JSON of a large deployment takes longer to build than its text.
    let json = std::cell::LazyCell::new(|| format!("{:#}\n", project.add_path_to(json!(report))));
    files.write(|| html(&report), || junit(&report), || json.to_string())?;
    // The text starts with the worst outage.
    let tone = match report.result {
        Status::Ok | Status::Deferred | Status::Accepted | Status::Unused => Tone::Good,
        Status::Unchecked => Tone::Warning,
        Status::Broken => Tone::Bad,
    };
    output::report_line(&tone.paint_first_line(&report.text), if output::is_json() { &json } else { "" })?;
    Ok(report.result)
}

/// Completes the deployment from the FILE arguments and the project. For a running cluster, only `[failover]` applies.
async fn apply_project(args: &mut FailoverCheck) -> Result<Project, Failure> {
    args.deployment.seed_files.append(&mut args.files);
    resolve_standard_input(&mut args.deployment.seed_files)?;

    // A running cluster can be checked with another client context than its own.
    let describes_deployment = args.deployment.settings().iter().any(|(key, _)| key != "client_context");
    let flags = args.deployment.clone().into();
    let Some(project) = project::to_examine(&args.choice, flags, describes_deployment, &args.cluster).await? else {
        args.choice = project::effective_choice(args.choice.clone())?;
        return Project::read_failover(args.choice.clone());
    };
    args.deployment.clone_from(&project.settings.deployment);
    Ok(project)
}

async fn check(mut args: FailoverCheck, project: &Project, tasks: Tasks) -> Result<Report, Failure> {
    let request = Request {
        lose: args.lose,
        to: args.to.clone(),
        keys: args.key,
        principals: args.principal,
        operations: args.operation,
        accept_keys: args.accept_key,
        accept_aliases: args.accept_alias,
        accept_principals: args.accept_principal,
        accept_gaps: args.accept_gap,
        defer_unknown: args.defer_unknown,
        standby: args.standby.iter().cloned().collect(),
        client_context: std::mem::take(&mut args.deployment.emulation.client_context),
        reasons: BTreeMap::new(),
        no_project: args.choice.no_project,
    };
    if request.standby.len() < args.standby.len() {
        return Err("--standby names a role twice; check one standby at a time, with --to".into());
    }

    let check_on = async |controller: Controller| {
        check_with_project(request, project.contents.as_ref(), |request| controller.check_failover(request)).await
    };
    if args.deployment == Deployment::default() {
        return Ok(check_on(selection::controller(&args.cluster).await?).await?);
    }

    if args.deployment.seed_files.is_empty() {
        return Err(
            "the flags of a deployment need --seed-file, a FILE or `seed_files`; omit them to check a running cluster"
                .into(),
        );
    }

    let mut signals = Signals::catch()?;
    tokio::select! {
        () = wait_for_standard_input(&args.deployment.seed_files) => {}
        () = signals.next() => return Err(DistinctFailure::Interrupted.into()),
    }

    let seed_options = SeedOptions { is_for_failover_check: true, ..SeedOptions::default() };
    let outcome = with_private_cluster(args.deployment.clone(), seed_options, tasks, async |cluster, contents| {
        let mut report = check_on(Controller::Local(cluster)).await?;
        let flagged = args.deployment.regions.iter().chain(&args.to);
        report.omit_unnamed_regions(&BTreeSet::from_iter(flagged.chain(contents.regions())));
        add_provenance(&mut report, &args.deployment, contents.digests());
        if let Some(seeds) = contents.seeds() {
            add_templates(&mut report, seeds);
        }
        Ok(report)
    })
    .await;
    // A signal can also arrive while the templates are read or checked, which is not interruptible.
    if signals.next().now_or_never().is_some() {
        return Err(DistinctFailure::Interrupted.into());
    }
    outcome?
}

/// Waits until standard input has data or ends, if it is a source. A regular file cannot be polled, and needs no wait.
#[expect(deprecated, reason = "`with_interest` is sound for standard input, which is never closed or replaced")]
async fn wait_for_standard_input(sources: &[SeedSource]) {
    if sources.iter().any(|source| source.path.as_os_str() == "/dev/stdin")
        && let Ok(input) = AsyncFd::with_interest(std::io::stdin(), Interest::READABLE)
    {
        // The read that follows reports any error.
        let _ = input.readable().await;
    }
}

/// Replaces the file name `-` with that of standard input.
fn resolve_standard_input(sources: &mut [SeedSource]) -> Result<(), Failure> {
    for (index, source) in sources.iter_mut().filter(|source| source.path.as_os_str() == "-").enumerate() {
        if index > 0 {
            return Err("standard input can be read only once; save the other input to a file".into());
        }
        if std::io::stdin().is_terminal() {
            return Err("- needs a pipe, as in `terraform show -json plan | keyrum failover check -`".into());
        }
        source.path = "/dev/stdin".into();
    }
    Ok(())
}

/// Describes the files of a private cluster in place of its logs, which nobody else can read.
fn add_provenance(report: &mut Report, deployment: &Deployment, digests: Digests) {
    let Some(provenance) = &mut report.provenance else {
        return;
    };
    provenance.log_positions.clear();
    provenance.inputs.extend(digests);

    let mut deployment = deployment.clone();
    let seed_files = deployment.seed_files.iter_mut().map(|source| &mut source.path);
    for file in seed_files.chain(&mut deployment.identities) {
        *file = relative(file);
    }
    provenance.settings.extend(deployment.settings());

    // A parameter's value may be a secret.
    if let Some(parameters) = provenance.settings.get_mut("seed_parameters") {
        *parameters = deployment.seed_parameters.iter().map(|(name, _)| name.as_str()).collect();
    }
}

/// Shortens the paths of the inputs, so that another checkout can verify them.
fn shorten_paths(report: &mut Report) {
    if let Some(provenance) = &mut report.provenance {
        let inputs = std::mem::take(&mut provenance.inputs).into_iter();
        provenance.inputs =
            inputs.map(|(file, digest)| (relative(file.as_ref()).display().to_string(), digest)).collect();
    }
}

/// Returns a path relative to the working directory, if it is below it.
fn relative(file: &Path) -> PathBuf {
    let below = std::env::current_dir().ok().and_then(|directory| file.strip_prefix(directory).ok());
    below.filter(|path| !path.is_empty()).unwrap_or(file).to_owned()
}

/// Adds each finding's template line, and the resources that Keyrum could not load.
fn add_templates(report: &mut Report, seeds: &SeedFile) {
    let Some(catalog) = seeds.catalog() else {
        return;
    };

    let source = |at: &Position| Source { file: at.file.display().to_string(), line: at.line };
    let resources = catalog.stacks.iter().flat_map(|stack| stack.resources.values());
    let mut resources = BTreeMap::from_iter(resources.map(|resource| (&resource.arn, &resource.at)));
    resources.extend(&catalog.unknown_principals);
    let policies =
        BTreeMap::from_iter(catalog.policies.iter().map(|policy| ((&policy.owner, &policy.name), &policy.statements)));
    let locate = |place: &Place| {
        let statement = || policies.get(&(&place.arn, &place.policy))?.get(place.statement? - 1);
        statement().or_else(|| resources.get(&place.arn).copied()).map(source)
    };

    for finding in report.findings_mut() {
        finding.source = finding.place.as_ref().and_then(locate).or(finding.source.take());
    }
    report.conclude();
}
