//! `keyrum cluster status|stop|kill|restart|pause|resume|add|remove|add-region|copy`: what speaks to a
//! running cluster from another terminal. `keyrum cluster certs` is in [`certs`].

pub(crate) mod console;
mod glance;
mod readiness;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::try_join_all;
use keyrum_consensus::readiness::CLOCK_SKEW_MAX_MS;
use keyrum_consensus::{ChannelStatus, NodeStatus};
use keyrum_node::data::{DataFolder, Stop};
use keyrum_node::output;
use keyrum_peers::NodeName;
use keyrum_runtime::World;
use keyrum_types::{Region, UnixMillis};
use serde::Serialize;
use tokio::time::Instant;

use crate::admin::Admin;
use crate::cli::{self, Cluster, OneNode};
use crate::control::{self, Process, Reply, Request};
use crate::reach::{self, Reached};
use crate::run::{Node, NotRunning, RunFile};
use crate::signals::Signals;
use crate::{Failure, bundle, certs, joining, members, recover, rescue, reunion, supervisor};

pub(crate) use crate::reach::{ask, folder, told};

/// How long `stop` waits for the cluster to be gone.
const STOP_LIMIT: Duration = Duration::from_secs(10);

/// How far the clocks of two machines may be apart unmentioned.
const CLOCKS_APART_MAX: Duration = Duration::from_millis(CLOCK_SKEW_MAX_MS);

/// Why a command cannot be carried out.
#[derive(Debug, thiserror::Error)]
enum Trouble {
    #[error(
        "this cluster runs in one process (`keyrum dev`): stop it, and start it again with {region} among its --regions"
    )]
    StartAgain { region: Region },
    #[error(
        "nothing was changed: this cluster has all of its nodes on this machine, where `cluster up` runs the new one, too; leave {flag} out"
    )]
    OneMachine { flag: &'static str },
    #[error(
        "this cluster runs in one process (`keyrum dev`): Ctrl-C there stops it, and so does `kill {pid}`"
    )]
    StopThere { pid: u32 },
    #[error(
        "nothing was copied: this cluster runs in one process (`keyrum dev`); stop it (Ctrl-C there, or `kill {pid}`), and the same command copies it"
    )]
    CopyLater { pid: u32 },
    #[error(
        "not waited for what came of it: see whether the folder is there before you give the command again"
    )]
    NotWaited,
    #[error("the cluster was told to stop but still runs after {} s", STOP_LIMIT.as_secs())]
    StillThere,
}

/// Carries one out.
pub(crate) async fn run(verb: Cluster) -> Result<ExitCode, Failure> {
    match verb {
        Cluster::Up(args) => return supervisor::up(args).await,
        Cluster::Status(args) => status(&args.show, args.check).await?,
        Cluster::Stop(place) => stop(&folder(&place)?).await?,
        Cluster::Kill(args) => tell(&args, |node| Request::Kill { node, for_ms: None }).await?,
        Cluster::Restart(args) => tell(&args, |node| Request::Restart { node }).await?,
        Cluster::Pause(args) => tell(&args, |node| Request::Pause { node, for_ms: None }).await?,
        Cluster::Resume(args) => tell(&args, |node| Request::Resume { node }).await?,
        Cluster::Add(args) => add(&args).await?,
        Cluster::Remove(args) => remove(&args).await?,
        Cluster::Recover(place) => recover::run(&place)?,
        Cluster::Rescue(args) => rescue::run(&args).await?,
        Cluster::Reunite(args) => reunion::run(&args).await?,
        Cluster::AddRegion(args) => add_region(args).await?,
        Cluster::Copy(args) => copy(&args).await?,
        Cluster::Certs(verb) => return certs::run(verb).await,
        Cluster::Bundle(args) => bundle::make(&args)?,
        Cluster::Unpack(args) => bundle::unpack(&args).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn tell(args: &OneNode, request: impl Fn(String) -> Request) -> Result<(), Failure> {
    let folder = folder(&args.place)?;
    let node = args.node.clone().now(&folder).await?;
    say(ask(&folder, &request(node.to_string())).await?)
}

async fn add(args: &cli::NewNode) -> Result<(), Failure> {
    let folder = folder(&args.place)?;
    let cluster = Reached::find(&folder).await?;
    if cluster.is_spread() {
        let what = members::add(&folder, args).await?;
        return Ok(output::print(&format!("{what}\n"))?);
    }
    if args.address.is_some() {
        return Err(Trouble::OneMachine { flag: "--address" }.into());
    }
    let node = args.node.to_string();
    say(cluster.ask(&folder, &Request::Add { node }).await?)
}

async fn remove(args: &OneNode) -> Result<(), Failure> {
    let folder = folder(&args.place)?;
    let cluster = Reached::find(&folder).await?;
    let node = args.node.clone().now(&folder).await?;
    if cluster.is_spread() {
        let what = members::remove(&folder, &node).await?;
        return Ok(output::print(&format!("{what}\n"))?);
    }
    let node = node.to_string();
    say(cluster.ask(&folder, &Request::Remove { node }).await?)
}

async fn add_region(args: cli::AddRegion) -> Result<(), Failure> {
    let folder = folder(&args.place)?;
    let cluster = Reached::find(&folder).await?;
    if cluster.is_one_process() {
        return Err(Trouble::StartAgain { region: args.name }.into());
    }
    if cluster.is_spread() {
        let what = joining::add_region(&folder, &args).await?;
        return Ok(output::print(&format!("{what}\n"))?);
    }
    if !args.at.is_empty() {
        return Err(Trouble::OneMachine { flag: "--at" }.into());
    }
    let (region, nodes) = (args.name.to_string(), args.nodes);
    let request = Request::AddRegion { region, nodes };
    say(cluster.ask(&folder, &request).await?)
}

async fn copy(args: &cli::CopyCluster) -> Result<(), Failure> {
    let folder = folder(&args.place)?;
    let to = std::path::absolute(&args.to)?;
    // A copy that is not wanted any more leaves nothing behind.
    let mut signals = Signals::catch()?;
    match RunFile::find(&folder) {
        Ok(running) => {
            let (pid, one_process) = (running.pid, running.is_one_process());
            let socket = running.control.filter(|_| !one_process);
            let socket = socket.ok_or(Trouble::CopyLater { pid })?;
            let reply = control::ask_until(&socket, &Request::Copy { to }, &mut signals).await;
            return say(reply.map_err(|cause| match cause.kind() {
                ErrorKind::Interrupted => Trouble::NotWaited.into(),
                _ => reach::gone(&folder, cause),
            })?);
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
    output::print(&format!(
        "{}\n",
        supervisor::made(&copying, Duration::ZERO, &warnings)
    ))?;
    Ok(())
}

fn say(reply: Reply) -> Result<(), Failure> {
    let what = told(reply)?;
    Ok(output::print(&format!("{what}\n"))?)
}

async fn stop(folder: &Path) -> Result<(), Failure> {
    let running = RunFile::find(folder)?;
    if running.is_one_process() {
        return Err(Trouble::StopThere { pid: running.pid }.into());
    }
    told(ask(folder, &Request::Stop).await?)?;
    let deadline = Instant::now() + STOP_LIMIT;
    while matches!(RunFile::find(folder), Ok(run) if run.pid == running.pid) {
        if Instant::now() > deadline {
            return Err(Trouble::StillThere.into());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    output::print("stopped\n")?;
    Ok(())
}

/// One node, as its process and itself tell.
#[derive(Debug, Serialize)]
struct Line {
    node: String,
    process: String,
    /// What its process said before it ended by itself.
    said: Option<String>,
    pid: Option<u32>,
    api: String,
    peer: String,
    admin: String,
    data: PathBuf,
    /// `None` when it does not answer.
    status: Option<NodeStatus>,
}

/// Asks each node of a cluster how it is.
async fn look(folder: &Path) -> Result<(Reached, Vec<Line>), Failure> {
    let running = Reached::find(folder).await?;
    let processes = match running.has_control() {
        true => match running.ask(folder, &Request::Processes).await? {
            Reply::Processes(processes) => processes,
            Reply::Done(_)
            | Reply::Failed(_)
            | Reply::Healed { .. }
            | Reply::Dark { .. }
            | Reply::Answers(_) => Vec::new(),
        },
        false => Vec::new(),
    };
    let processes: BTreeMap<_, _> = processes.into_iter().map(|p| (p.node.clone(), p)).collect();
    let world = World::real();
    let nodes = running.regions.iter().flat_map(|(region, nodes)| {
        let name = |node: &Node| NodeName {
            region: region.clone(),
            id: node.id,
        };
        nodes.nodes.iter().map(move |node| (name(node), node))
    });
    // All at once: machines that are gone are not waited for one after the other.
    let lines = nodes.map(|(name, node)| {
        let process = processes.get(&name.to_string());
        line(&world, &running, name, node, process)
    });
    let lines = try_join_all(lines).await?;
    Ok((running, lines))
}

async fn status(args: &cli::Status, check: bool) -> Result<(), Failure> {
    let folder = folder(&args.place)?;
    if args.watch {
        return glance::watch(&folder).await;
    }
    let (running, lines) = look(&folder).await?;
    if args.json {
        output::print(&format!("{}\n", serde_json::to_string_pretty(&lines)?))?;
    } else {
        let mut verdicts = verdicts(&lines, running.regions.keys(), World::real().clock.now());
        if !folder.join("cluster.json").exists() {
            verdicts.push_str(
                "cluster.json is gone: the cluster writes it again within a second, or its output says why it \
                 cannot, and it does not stop before\n",
            );
        }
        output::print(&format!("{}{verdicts}", table(&lines)))?;
    }
    if check {
        readiness::check(&lines)?;
    }
    Ok(())
}

/// Asks a node how it is; `process` is what whoever runs it says.
async fn line(
    world: &World,
    running: &Reached,
    name: NodeName,
    node: &Node,
    process: Option<&Process>,
) -> Result<Line, Failure> {
    let is_running = process.is_none_or(|p| p.condition == "running");
    let condition = process.filter(|_| !is_running).map(|p| &*p.condition);
    let mut condition = condition.unwrap_or(running.running());
    let mut pid = process.map_or(Some(node.pid), |p| p.pid);
    let mut said = process.and_then(|process| process.said.clone());
    let mut status = None;
    if is_running {
        match Admin::of(world, node)?.status().await {
            Ok(told) => status = Some(told),
            Err(error) if running.is_apart() => {
                condition = "silent";
                said = Some(error.to_string());
            }
            Err(_) => {}
        }
    }
    if running.is_apart() {
        pid = status.as_ref().and_then(|status| status.process);
    }
    // Such as a node of a copy that was started by itself.
    let other = status.as_ref().and_then(|status| status.process);
    if let Some(other) = other.filter(|other| pid.is_some_and(|own| own != *other)) {
        status = None;
        said = Some(format!(
            "process {other} answers on its ports, and is not its own"
        ));
    }
    if is_running && status.is_none() && !running.is_spread() && !node.data.is_dir() {
        said = Some(format!(
            "its folder {} is gone: `keyrum cluster remove {name}`, then add a node with another id",
            node.data.display()
        ));
    }
    let clock = status.as_ref().and_then(|status| status.machine_clock);
    if let Some(apart) = clock.and_then(|theirs| clocks_apart(theirs, world.clock.now())) {
        said = Some(apart);
    }
    Ok(Line {
        node: name.to_string(),
        process: condition.to_owned(),
        said,
        pid,
        api: node.api.clone(),
        peer: node.peer.clone(),
        admin: node.admin.clone(),
        data: node.data.clone(),
        status,
    })
}

/// What to say of a machine's clock that differs from this one's by more than a minute.
fn clocks_apart(theirs: UnixMillis, ours: UnixMillis) -> Option<String> {
    let by = Duration::from_secs(theirs.0.abs_diff(ours.0) / 1000);
    let side = if theirs.0 > ours.0 {
        "ahead of"
    } else {
        "behind"
    };
    (by > CLOCKS_APART_MAX).then(|| {
        format!(
            "its machine's clock is {} {side} this one's; set the wrong one, best by NTP: nodes refuse callers whose \
             signatures are five minutes off",
            humantime::format_duration(by)
        )
    })
}

const HEADINGS: [&str; 12] = [
    "NODE",
    "PROCESS",
    "ROLE",
    "TERM",
    "LEADER",
    "LOG",
    "COMMITTED",
    "APPLIED",
    "SNAPSHOT",
    "KEYS",
    "DIGEST",
    "READY",
];

fn table(lines: &[Line]) -> String {
    let number = |value: Option<u64>| value.map_or_else(|| "-".to_owned(), |n| n.to_string());
    let mut rows = vec![HEADINGS.map(str::to_owned)];
    for line in lines {
        let of = |get: &dyn Fn(&NodeStatus) -> String| {
            line.status.as_ref().map_or_else(|| "-".to_owned(), get)
        };
        rows.push([
            line.node.clone(),
            line.process.clone(),
            of(&|s| format!("{:?}", s.role).to_lowercase()),
            of(&|s| s.term.to_string()),
            of(&|s| number(s.leader)),
            of(&|s| number(s.last_log)),
            of(&|s| number(s.committed)),
            of(&|s| number(s.applied)),
            of(&|s| number(s.snapshot)),
            of(&|s| s.keys.to_string()),
            of(&|s| {
                format!(
                    "{}@{}",
                    s.digest.get(..12).unwrap_or(&s.digest),
                    s.digest_index
                )
            }),
            readiness::cell(line),
        ]);
    }
    output::columns(&rows)
}

/// What waits for another Region, in words.
fn waiting(region: &Region, channel: &ChannelStatus) -> String {
    let (to, waiting) = (&channel.to, channel.waiting);
    let mut text = format!("{region} -> {to}: {waiting} waiting");
    if let Some(ms) = channel.oldest_ms {
        let age = humantime::format_duration(Duration::from_secs(ms / 1000));
        text.push_str(&format!(", the oldest for {age}"));
    }
    if let Some(error) = &channel.last_error {
        text.push_str(&format!(": {error}"));
    }
    text + "\n"
}

/// What the table does not show: why a node stopped or ended, what is wrong with its certificate, members
/// that are no voters, and messages for other Regions that wait.
fn verdicts<'a>(
    lines: &[Line],
    regions: impl Iterator<Item = &'a Region>,
    now: UnixMillis,
) -> String {
    let (mut text, mut keys, mut broken) = (String::new(), BTreeSet::new(), BTreeSet::new());
    for line in lines {
        if let Some(said) = &line.said {
            text.push_str(&format!("{}: {said}\n", line.node));
        }
        let Some(status) = &line.status else { continue };
        for reason in readiness::reasons(status) {
            text.push_str(&format!("{}: {reason}\n", line.node));
        }
        // Nodes that share a file say the same of it.
        if let Some(trouble) = &status.keys_trouble
            && keys.insert((&status.region, &trouble.reason))
        {
            text.push_str(&match trouble.in_memory_only {
                true => supervisor::in_memory_only(&status.region, &trouble.reason),
                false => format!("{}: {}", status.region, trouble.reason),
            });
            text.push('\n');
        }
        for warning in status.tls.iter().flat_map(|p| certs::warnings(p, now)) {
            text.push_str(&format!("{}: {warning}\n", line.node));
        }
    }
    for region in regions {
        let in_region = |s: &&NodeStatus| s.region == region.as_str();
        let leader = lines
            .iter()
            .filter_map(|line| line.status.as_ref())
            .filter(in_region)
            .max_by_key(|status| (status.term, status.leader == Some(status.node), status.node));
        let channels = leader.map_or(&[][..], |status| &status.channels);
        for channel in channels {
            if channel.waiting > 0 {
                text.push_str(&waiting(region, channel));
            }
            // Both say the same of it.
            if let Some(reason) = channel.broken.as_ref().filter(|why| broken.insert(*why)) {
                text.push_str(&format!("{region} and {}: {reason}\n", channel.to));
            }
        }
        let Some(leader) = leader else {
            text.push_str(&format!("{region}: no node answers\n"));
            continue;
        };
        // Nobody knows who votes before there is a leader.
        let nodes = lines.iter().filter_map(|line| line.node.parse().ok());
        for node in nodes.filter(|node: &NodeName| node.region == *region) {
            if leader.leader.is_none() || leader.voters.contains(&node.id) {
                continue;
            }
            let mut own = lines.iter().filter(|line| line.node == node.to_string());
            let has_left = own.any(|line| {
                let status = line.status.as_ref();
                status.is_some_and(|status| supervisor::has_left(status, leader))
            });
            text.push_str(&match has_left {
                true => format!(
                    "{node}: has left its Region's group; `keyrum cluster remove {node}` takes it out of the \
                     cluster\n"
                ),
                false => format!(
                    "{node}: has no vote in its Region's group; `keyrum cluster add {node}` finishes its \
                     addition, `keyrum cluster remove {node}` takes it out\n"
                ),
            });
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a clock that refuses callers and is not told of, and a difference that a slow answer makes.
    #[test]
    fn clocks_far_apart_are_told_of() {
        let now = UnixMillis(1_700_000_000_000);
        let apart = |by_s: i64| {
            let theirs = now.0.checked_add_signed(by_s * 1000).unwrap();
            clocks_apart(UnixMillis(theirs), now)
        };
        assert_eq!([apart(0), apart(60), apart(-60)], [None, None, None]);
        assert!(apart(600).unwrap().contains("10m ahead of this one's"));
        assert!(apart(-600).unwrap().contains("10m behind this one's"));
    }
}
