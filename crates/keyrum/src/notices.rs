//! Prints notices before a command runs: the cluster that a destructive command applies to, and Region names that
//! are probably mistyped.
//!
//! The notices go to standard error, because scripts capture standard output.

use std::path::Path;

use keyrum_control::controller::Controller;
use keyrum_control::discovery::run_file::RunFile;
use keyrum_node::deployment::ClientCondition;
use keyrum_terminal::output;
use keyrum_types::{Region, similar_names};

use crate::cli::{CliCommand, Clock, Cluster, ClusterSelector, DomainKey, Fault, Identity, KeyVersions, Lab, Test};
use crate::{Failure, selection};

/// Warns about mistyped Regions in the arguments of a command that creates them.
pub(crate) fn warn_about_regions(command: &CliCommand) {
    let (deployment, default_region) = match command {
        CliCommand::Dev(args) => (&args.deployment, args.default_region.as_ref()),
        CliCommand::Lab(Lab::Explore(args)) => (&args.settings.deployment, None),
        CliCommand::Lab(Lab::Sim(args)) => (&args.deployment, None),
        CliCommand::Lab(Lab::Run(args)) => (&args.deployment, None),
        CliCommand::Lab(Lab::Sweep(args)) => (&args.deployment, None),
        CliCommand::Lab(Lab::Compare(args)) => (&args.deployment, None),
        CliCommand::Cluster(Cluster::AddRegion(args)) => return warn_about_unknown([&args.name]),
        _ => return,
    };

    let client_regions = deployment.emulation.client_context.iter().filter_map(ClientCondition::region);
    warn_about_unknown(deployment.regions.iter().chain(default_region).chain(client_regions));
}

/// Warns about each Region that AWS does not have. Such a name is allowed.
pub(crate) fn warn_about_unknown<'a>(regions: impl IntoIterator<Item = &'a Region>) {
    for name in regions.into_iter().map(Region::as_str) {
        if Region::from_aws_name(name).is_none() {
            let known = Vec::from_iter(Region::all_of_aws());
            let similar = similar_names(name, known.iter().map(Region::as_str)).join(" or ");
            let hint = (!similar.is_empty()).then(|| format!("; did you mean {similar}?"));
            let hint = hint.unwrap_or_default();
            output::print_stderr(&format!("keyrum: warning: {name} is not an AWS Region{hint}"));
        }
    }
}

/// Prints the cluster that a command acts on, if the command can destroy data or stop nodes.
pub(crate) async fn print_target(command: &CliCommand) {
    let target = match command {
        CliCommand::Test(Test::Reset(args)) => describe_control_target(&args.cluster).await,
        CliCommand::Clock(Clock::Level(target)) => describe_control_target(target).await,
        CliCommand::Test(Test::Restore(args)) => describe_control_target(&args.cluster).await,
        CliCommand::Clock(Clock::Advance(args)) => describe_control_target(&args.cluster).await,
        CliCommand::Clock(Clock::Accept(args)) => describe_running_cluster(&args.cluster).await,
        CliCommand::Cluster(Cluster::Stop(selector)) => describe_running_cluster(selector).await,
        CliCommand::Cluster(Cluster::Remove(args)) => describe_running_cluster(&args.cluster).await,
        CliCommand::Cluster(Cluster::RemoveRegion(args)) => describe_running_cluster(&args.cluster).await,
        CliCommand::Cluster(Cluster::ForceQuorum(args)) => {
            selection::data_dir(&args.cluster).await.map(|data| describe_data_dir(&data))
        }
        CliCommand::Fault(Fault::Inject(args)) if args.fault.is_destructive() => {
            describe_control_target(&args.cluster).await
        }
        CliCommand::Identity(
            Identity::Delete { cluster, .. }
            | Identity::DeleteAccessKey { cluster, .. }
            | Identity::RotateSessionKey(cluster),
        ) => describe_running_cluster(cluster).await,
        CliCommand::DomainKey(DomainKey::Versions(KeyVersions::Destroy { selector, .. })) => {
            describe_running_cluster(&selector.cluster).await
        }
        _ => return,
    };

    // If no cluster can be selected, the command itself reports the error.
    if let Ok(target) = target {
        output::print_stderr(&format!("keyrum: target: {target}"));
    }
}

/// Describes the cluster of a command that can use the control API.
async fn describe_control_target(target: &ClusterSelector) -> Result<String, Failure> {
    Ok(match selection::controller(target).await? {
        Controller::Local(cluster) => describe_data_dir(&cluster.directory),
        Controller::Remote(url) => format!("the cluster at {url}"),
    })
}

/// Describes the cluster of a command that needs the data directory of a running cluster.
async fn describe_running_cluster(selector: &ClusterSelector) -> Result<String, Failure> {
    Ok(describe_data_dir(&selection::running_data_dir(selector).await?))
}

fn describe_data_dir(directory: &Path) -> String {
    let endpoint = RunFile::find(directory).map(|run| format!(" at {}", run.endpoint));
    let directory = std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
    format!("the cluster{} with the data directory {}", endpoint.unwrap_or_default(), directory.display())
}
