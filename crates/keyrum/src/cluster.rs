//! `keyrum cluster status|stop|kill|restart|pause|resume|add|remove|add-region|copy`: what speaks to a
//! running cluster from another terminal.

mod findings;
mod live_status;
mod readiness;
mod status;

use std::io::ErrorKind;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyrum_control::controller::{NodeAction, NodeRequest};
use keyrum_control::membership::{multi_host, multi_host_regions};
use keyrum_control::protocol::{self, Request};
use keyrum_control::run_file::{NotRunning, RunFile};
use keyrum_control::running::{RunningCluster, supervisor_gone};
use keyrum_control::signals::Signals;
use keyrum_control::supervisor;
use keyrum_node::data::{DataFolder, NodePlace, Stop};
use keyrum_node::output;
use keyrum_operator::recover;
use keyrum_operator::rescue;
use keyrum_operator::reunion;
use keyrum_runtime::World;
use tokio::time::Instant;

use crate::cli::{self, Cluster, OneNode};
use crate::{Failure, bundle, maintenance, place, up};

/// How long `stop` waits for the cluster to be gone.
const STOP_LIMIT: Duration = Duration::from_secs(10);

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
enum ClusterError {
    #[error(
        "nothing was changed: {flag} is only for clusters on several machines, and this cluster runs all of its \
         nodes on this machine; omit {flag}"
    )]
    OneMachine { flag: &'static str },
    #[error(
        "nothing was copied: the running `keyrum dev` has no control socket; stop it with `kill {pid}`, then run \
         this command again"
    )]
    CopyLater { pid: u32 },
    #[error(
        "interrupted before the outcome of the copy was known; check whether the target directory exists before you \
         run the command again"
    )]
    NotWaited,
    #[error("the cluster is still running {} s after the stop request; \
             check its output for the cause", STOP_LIMIT.as_secs())]
    StillThere,
}

/// Carries one out.
pub(crate) async fn run(verb: Cluster) -> Result<ExitCode, Failure> {
    match verb {
        Cluster::Up(args) => return up::run(args).await,
        Cluster::Status(args) => status::run(&args.status, args.check).await?,
        Cluster::Stop(place) => stop(&place).await?,
        Cluster::Kill(args) => act(args, NodeAction::Kill).await?,
        Cluster::Restart(args) => act(args, NodeAction::Restart).await?,
        Cluster::Pause(args) => act(args, NodeAction::Pause).await?,
        Cluster::Resume(args) => act(args, NodeAction::Resume).await?,
        Cluster::Add(args) => add(&args).await?,
        Cluster::Remove(args) => remove(&args).await?,
        Cluster::Recover(place) => recover::run(&place::directory(&place)?)?,
        Cluster::Rescue(args) => {
            rescue::run(place::directory(&args.place)?, &args.node, &args.lost).await?
        }
        Cluster::Reunite(args) => {
            reunion::run(place::running(&args.place).await?, &args.region).await?
        }
        Cluster::AddRegion(args) => add_region(args).await?,
        Cluster::Copy(args) => copy(&args).await?,
        Cluster::Certs(verb) => return maintenance::certs(verb).await,
        Cluster::Bundle(args) => bundle::make(&args)?,
        Cluster::Unpack(args) => bundle::unpack(&args).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn act(args: cli::NodeTarget, action: NodeAction) -> Result<(), Failure> {
    let (controller, node) = (place::controller(&args.target).await?, args.node);
    say(&controller.act(NodeRequest { action, node }).await?.message)
}

async fn add(args: &cli::NewNode) -> Result<(), Failure> {
    let cluster = place::running(&args.place).await?;
    if cluster.is_spread() {
        let place = args.address.clone().map(|address| NodePlace {
            address,
            bind: args.bind,
            ports: args.ports,
        });
        return say(&multi_host::add(cluster.directory(), &args.node, place).await?);
    }
    if args.address.is_some() {
        return Err(ClusterError::OneMachine { flag: "--address" }.into());
    }
    let node = args.node.to_string();
    say(&cluster.execute(Request::Add { node }).await?)
}

async fn remove(args: &OneNode) -> Result<(), Failure> {
    let cluster = place::running(&args.place).await?;
    let node = args.node.resolve(&cluster).await?;
    if cluster.is_spread() {
        return say(&multi_host::remove(cluster.directory(), &node).await?);
    }
    let node = node.to_string();
    say(&cluster.execute(Request::Remove { node }).await?)
}

async fn add_region(args: cli::AddRegion) -> Result<(), Failure> {
    let cluster = place::running(&args.place).await?;
    if cluster.is_spread() {
        let place = |address| NodePlace {
            address,
            bind: None,
            ports: args.ports,
        };
        let places: Vec<_> = args.at.iter().cloned().map(place).collect();
        return say(
            &multi_host_regions::add_region(cluster.directory(), &args.name, &places).await?,
        );
    }
    if !args.at.is_empty() {
        return Err(ClusterError::OneMachine { flag: "--at" }.into());
    }
    let (region, nodes) = (args.name.to_string(), args.nodes);
    say(&cluster
        .execute(Request::AddRegion { region, nodes })
        .await?)
}

async fn copy(args: &cli::CopyCluster) -> Result<(), Failure> {
    let folder = place::directory(&args.place)?;
    let to = std::path::absolute(&args.to)?;
    // A copy that is not wanted any more leaves nothing behind.
    let mut signals = Signals::catch()?;
    match RunFile::find(&folder) {
        Ok(running) => {
            let pid = running.pid;
            let socket = running.control.ok_or(ClusterError::CopyLater { pid })?;
            let (request, interrupted) = (Request::Copy { to }, async || signals.next().await);
            let reply = protocol::send_interruptibly(&socket, &request, interrupted).await;
            let reply = reply.map_err(|cause| match cause.kind() {
                ErrorKind::Interrupted => ClusterError::NotWaited.into(),
                _ => supervisor_gone(&folder, cause),
            })?;
            return say(&reply.into_message()?);
        }
        Err(NotRunning::Unreadable { file, cause }) => {
            return Err(NotRunning::Unreadable { file, cause }.into());
        }
        // Nobody writes to it.
        Err(_) => {}
    }
    let world = World::real();
    let (held, _nodes) = DataFolder::hold(&folder)?;
    let unwanted = Stop::default();
    let copying = Arc::new(held.begin_copy(&to, &*world.entropy, unwanted.clone())?);
    let making = copying.clone();
    let make = move || making.take().and_then(|()| making.finish());
    let mut making = pin!(world.blocking.run(make));
    let made = tokio::select! {
        made = &mut making => made,
        () = signals.next() => {
            unwanted.store(true, Ordering::Relaxed);
            making.await
        }
    };
    let warnings = made.inspect_err(|_| copying.give_up())?;
    say(&supervisor::describe_copy(
        &copying,
        Duration::ZERO,
        &warnings,
    ))
}

fn say(message: &str) -> Result<(), Failure> {
    Ok(output::print(&format!("{message}\n"))?)
}

async fn stop(place: &cli::Place) -> Result<(), Failure> {
    let folder = &place::running_directory(place).await?;
    RunningCluster::find(folder)
        .await?
        .execute(Request::Stop)
        .await?;
    let Ok(running) = RunFile::find(folder) else {
        return say("stopped");
    };
    let deadline = Instant::now() + STOP_LIMIT;
    while matches!(RunFile::find(folder), Ok(run) if run.pid == running.pid) {
        if Instant::now() > deadline {
            return Err(ClusterError::StillThere.into());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    say("stopped")
}
