//! `keyrum cluster`: dispatches the subcommands, and implements those that only pass their arguments to the supervisor,
//! to `keyrum-control` or to `keyrum-operator`.
//!
//! The *supervisor* is the process that runs all nodes of a single-host cluster (`keyrum cluster up` or `keyrum dev`).
//! A multi-host cluster has none, so the command changes its membership directly.

mod bundle;
mod live_status;
mod problems;
pub(super) mod readiness;
mod status;

use std::process::ExitCode;
use std::time::Duration;

use keyrum_control::controller::{NodeAction, NodeRequest};
use keyrum_control::discovery::RunningCluster;
use keyrum_control::discovery::run_file::RunFile;
use keyrum_control::membership::{multi_host, multi_host_regions};
use keyrum_control::supervisor::protocol::Request;
use keyrum_node::data::NodePlacement;
use keyrum_node::topology::Topology;
use keyrum_operator::backup::{self, BackupFormat, RestoreAction};
use keyrum_operator::recovery::{divergence_marker, force_quorum, reconcile};
use keyrum_operator::region_removal::{self, Removal};
use keyrum_terminal::output;
use serde_json::json;
use tokio::time::Instant;

use crate::cli::{self, Cluster, RemoveNode};
use crate::commands::maintenance;
use crate::serve::cluster_up;
use crate::{Failure, selection};

/// How long `stop` waits for the cluster to exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a `keyrum cluster` subcommand failed.
#[derive(Debug, thiserror::Error)]
enum ClusterError {
    #[error(
        "nothing was changed: {flag} is only for clusters on several machines, and this cluster runs all of its \
         nodes on this machine; omit {flag}"
    )]
    MultiHostOnly { flag: &'static str },
    #[error("the cluster is still running {} s after the stop request; \
             check its output for the cause", STOP_TIMEOUT.as_secs())]
    StillRunning,
}

/// Runs a `keyrum cluster` subcommand.
pub(crate) async fn run(command: Cluster) -> Result<ExitCode, Failure> {
    match command {
        Cluster::Up(args) => return cluster_up::run(*args).await,
        Cluster::Status(args) => status::run(&args.status, args.check).await?,
        Cluster::Stop(selector) => stop(&selector).await?,
        Cluster::Restart(args) => control_node(args, NodeAction::Restart).await?,
        Cluster::Resume(args) => control_node(args, NodeAction::Resume).await?,
        Cluster::Add(args) => {
            add_node(&args).await?;
            output::report_messages(json!({ "node": args.node.to_string() }))?;
        }
        Cluster::Remove(args) => remove_node(&args).await?,
        Cluster::UnmarkDiverged(selector) => divergence_marker::run(&selection::data_dir(&selector).await?)?,
        Cluster::ForceQuorum(args) => {
            force_quorum::run(selection::refreshed_data_dir(&args.cluster).await?, &args.node, &args.lost).await?
        }
        Cluster::Reconcile(args) => {
            reconcile::run(selection::running_data_dir(&args.cluster).await?, &args.region).await?
        }
        Cluster::AddRegion(args) => {
            add_region(&args).await?;
            output::report_messages(json!({ "region": args.name }))?;
        }
        Cluster::RemoveRegion(args) => remove_region(args).await?,
        Cluster::Backup(args) => back_up(args).await?,
        Cluster::Restore(args) => restore(args).await?,
        Cluster::Certs(command) => return maintenance::certs(command).await,
        Cluster::Bundle(args) => bundle::create(&args).await?,
        Cluster::Unpack(args) => bundle::unpack(&args).await?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Restarts or resumes a node.
async fn control_node(args: cli::NodeTarget, action: NodeAction) -> Result<(), Failure> {
    let (controller, node) = (selection::controller(&args.cluster).await?, args.node);
    let response = controller.control_node(NodeRequest { action, node }).await?;
    Ok(output::report(&format!("{}\n", response.message), &json!(response))?)
}

async fn add_node(args: &cli::AddNode) -> Result<(), Failure> {
    let cluster = selection::running_cluster(&args.cluster).await?;
    if cluster.is_multi_host() {
        let placement =
            args.address.clone().map(|address| NodePlacement { address, bind: args.bind, ports: args.ports });
        return print_line(&multi_host::add(cluster.directory(), &args.node, placement).await?);
    }
    if args.address.is_some() {
        return Err(ClusterError::MultiHostOnly { flag: "--address" }.into());
    }
    let node = args.node.clone();
    print_line(&cluster.execute(Request::Add { node }).await?)
}

async fn remove_node(args: &RemoveNode) -> Result<(), Failure> {
    let cluster = selection::running_cluster(&args.cluster).await?;
    let node = args.node.resolve(&cluster).await?;
    if cluster.is_multi_host() {
        return print_line(&multi_host::remove(cluster.directory(), &node).await?);
    }
    print_line(&cluster.execute(Request::Remove { node }).await?)
}

async fn add_region(args: &cli::AddRegion) -> Result<(), Failure> {
    let cluster = selection::running_cluster(&args.cluster).await?;
    if cluster.is_multi_host() {
        let placement = |address| NodePlacement { address, bind: None, ports: args.ports };
        let placements: Vec<_> = args.addresses.iter().cloned().map(placement).collect();
        return print_line(&multi_host_regions::add_region(cluster.directory(), &args.name, &placements).await?);
    }
    if !args.addresses.is_empty() {
        return Err(ClusterError::MultiHostOnly { flag: "--addresses" }.into());
    }
    let (region, nodes) = (args.name.to_string(), args.nodes);
    print_line(&cluster.execute(Request::AddRegion { region, nodes }).await?)
}

async fn remove_region(args: cli::RemoveRegion) -> Result<(), Failure> {
    if output::is_json() && !args.yes {
        return Err("nothing was changed: --json cannot show what will be lost before it asks for confirmation; add \
                    --yes"
            .into());
    }
    let removal = Removal {
        directory: selection::running_data_dir(&args.cluster).await?,
        regions: args.regions.into_iter().collect(),
        is_lost: args.lost,
        promote: args.promote,
        is_confirmed: args.yes,
    };
    region_removal::run(&removal).await
}

async fn back_up(args: cli::BackUpCluster) -> Result<(), Failure> {
    let format = match args.passphrase_file {
        None if !args.encrypt && args.archive => BackupFormat::File,
        None if !args.encrypt => BackupFormat::Directory,
        file => BackupFormat::Encrypted(file),
    };
    backup::copy(&selection::refreshed_data_dir(&args.cluster).await?, &args.output, format, args.partial).await?;
    let path = std::path::absolute(args.output)?;
    Ok(output::report_messages(json!({ "output": path.to_string_lossy() }))?)
}

async fn restore(args: cli::RestoreCluster) -> Result<(), Failure> {
    let topology = args.config.as_deref().map(Topology::load_with_text).transpose()?;
    let selector = cli::ClusterSelector { config: args.config, data: args.data, endpoint: None };
    let action = match (args.check, args.authority_only) {
        (true, _) => RestoreAction::Check,
        (_, true) => RestoreAction::Authority(selection::data_dir(&selector).await?),
        _ => RestoreAction::Cluster(selection::data_dir_to_create(&selector)?, topology.map(Box::new)),
    };
    let data = match &action {
        RestoreAction::Check => None,
        RestoreAction::Authority(data) | RestoreAction::Cluster(data, _) => Some(std::path::absolute(data)?),
    };
    backup::restore(&args.backup, args.passphrase_file.as_deref(), action, args.partial).await?;
    let data = data.as_ref().map(|data| data.to_string_lossy());
    Ok(output::report_messages(json!({ "data": data }))?)
}

fn print_line(message: &str) -> Result<(), Failure> {
    Ok(output::print(&format!("{message}\n"))?)
}

/// Requests a graceful shutdown, and waits until the cluster's run file (`run.json`) no longer shows the supervisor's
/// process as running.
async fn stop(selector: &cli::ClusterSelector) -> Result<(), Failure> {
    let data_dir = &selection::running_data_dir(selector).await?;
    RunningCluster::find(data_dir).await?.execute(Request::Stop).await?;
    let Ok(running) = RunFile::find(data_dir) else {
        return print_line("stopped");
    };
    let deadline = Instant::now() + STOP_TIMEOUT;
    while matches!(RunFile::find(data_dir), Ok(run) if run.pid == running.pid) {
        if Instant::now() > deadline {
            return Err(ClusterError::StillRunning.into());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    print_line("stopped")
}
