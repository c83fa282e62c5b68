//! `keyrum cluster up`: one process per node, and the endpoint in front of them.
//!
//! The supervisor starts nodes and never restarts one by itself: whoever studies faults wants to
//! see them. It takes requests from other `keyrum cluster` commands over its control socket, and
//! no node outlives it: each watches a pipe that closes with this process.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_consensus::readiness::Cause;
use keyrum_crypto::Unlock;
use keyrum_node::assembly::{attestation_roots, check_data};
use keyrum_node::data::{DataError, DataFolder, Stop, Unnamed, io_at};
use keyrum_node::key_stores::StandIns;
use keyrum_node::topology::Topology;
use keyrum_node::{files, output};
use keyrum_peers::{NodeName, Operator};
use keyrum_runtime::World;
use keyrum_server::Protected;
use keyrum_types::Region;
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::admin::Admin;
use crate::cluster::console;
use crate::control::{self, Process, Reply, Request, Steered};
use crate::exposed::network::Exposure;
use crate::fault::answer;
use crate::front::Front;
use crate::identities::IdentitiesFile;
use crate::power::Power;
use crate::process::{Condition, Launch, NodeProcess};
use crate::run::{self, Whereabouts};
use crate::signals::{INTERRUPTED, Signals};
use crate::xks::no_stand_ins;
use crate::{Failure, cli, exposed, key_files, reach, unlock};

mod copies;
mod faults;
mod joining;
mod keys;
mod members;
mod trouble;

pub(crate) use copies::made;
pub(crate) use keys::{FileKeeper, KEYS_LIMIT, RUN_FILE_IS_BACK, in_memory_only};
pub(crate) use members::{check_majority, has_left};

use trouble::Trouble;

/// How long a node may take from its start to its first answer.
const START_LIMIT: Duration = Duration::from_secs(20);

/// How long a Region may take to get a leader that a majority follows before a change of its nodes
/// is refused.
const QUORUM_LIMIT: Duration = Duration::from_secs(5);

/// How long the nodes may take to record the last uses of keys before all of them stop.
const USES_LIMIT: Duration = Duration::from_millis(250);

/// How long a Region may have no leader before that is said.
const LEADER_WAIT: Duration = Duration::from_secs(10);

/// How often something that has no notification is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(25);

/// Runs the cluster until it is told to stop.
pub(crate) async fn up(args: cli::Up) -> Result<ExitCode, Failure> {
    let mut signals = Signals::catch()?;
    let world = World::real();
    let (mut topology, text) = Topology::load_with_text(&args.config)?;
    topology.bind = args.bind.unwrap_or(topology.bind);
    if args.power_loss.is_some() && !topology.test_clock {
        return Err("--power-loss is for experiments: only test clusters (test_clock = true) lose writes on purpose".into());
    }
    // The lab's hosts share a data folder.
    if topology.is_spread() && args.host.is_empty() {
        return Err(Trouble::SeveralMachines.into());
    }
    let identities = topology.identities.as_deref().map(IdentitiesFile::read);
    let identities = identities.transpose()?;
    // The nodes read it themselves, and would each fail.
    let _ = attestation_roots(&topology)?;
    let _ = topology.key_stores.places()?;
    let data = data_folder(args.data.as_deref(), &topology);
    let folder = DataFolder::claim(&data, &topology, Unnamed::Run, &*world.entropy);
    if !matches!(folder, Err(DataError::InUse { .. })) {
        run::remove_ready_file(args.ready_file.as_deref())?;
    }
    let folder = folder?;
    exposed::name_all(&folder, &topology);
    key_files::name_missing(&folder);
    // A minority may be gone: it is replaced while the cluster runs.
    check_data(&folder, false)?;
    if topology.test_clock {
        let furnished = StandIns::furnish(&world, folder.root());
        furnished.map_err(|error| no_stand_ins(folder.root(), &error))?;
    }
    let unlock = unlock::obtain(&world, &folder, &args.opener, &mut signals).await?;
    let operator = reach::operator(&folder)?;
    // All nodes run by what was read here, also those that are restarted after the file changed.
    let config = folder.root().join("topology.toml");
    files::replace(&config, text.as_bytes()).map_err(io_at(&config))?;
    let console = match folder.nodes().first() {
        Some(node) => console::of(&args.console, false, &world, &topology, &folder, node)?,
        None => None,
    };
    let has_console = console.is_some();
    let front = Front::start(&world, &topology, &folder, &args.config, console).await;
    let (front, server) = front.inspect_err(|_| folder.discard())?;
    let exposure = Exposure {
        credentials: topology.credentials,
        reset: false,
        console: has_console && args.console.share_console,
    };
    exposure.warn(&[front.addr]);

    let supervisor = Arc::new(Supervisor {
        program: std::env::current_exe()?,
        config,
        control: control::socket_path(folder.root(), &folder.record().cluster_id),
        ready_file: args.ready_file.clone(),
        has_console,
        identities,
        unlock: Arc::new(unlock),
        world,
        front,
        folder: Mutex::new(folder),
        nodes: Mutex::new(BTreeMap::new()),
        ready: AtomicBool::new(false),
        joining: tokio::sync::Mutex::new(()),
        stop: Notify::new(),
        power_loss: args.power_loss.clone(),
        hosts: args.host.clone(),
        operator,
    });
    let listener = control::listen(&supervisor.control).map_err(|error| {
        supervisor.folder().discard();
        let at = supervisor.control.display();
        format!("cannot listen on {at} ({error}): name another data folder with --data")
    })?;
    let outcome = tokio::select! {
        outcome = supervisor.run(listener) => outcome,
        () = supervisor.told_to_stop(&mut signals) => Ok(()),
    };
    // As long as it is there, somebody may rely on it.
    let _ = run::remove_ready_file(supervisor.ready_file.as_deref());
    let stopped = tokio::select! {
        () = async { server.stop().await; supervisor.stop_all().await } => true,
        // Dropping the processes' handles ends them.
        () = signals.next() => false,
    };
    let _ = std::fs::remove_file(&supervisor.control);
    let root = supervisor.folder().root().to_owned();
    let _ = std::fs::remove_file(supervisor.folder().run_file());
    outcome?;
    if !stopped {
        return Ok(ExitCode::from(INTERRUPTED));
    }
    output::say(&format!(
        "keyrum: stopped; the data is in {}\n",
        root.display()
    ));
    Ok(ExitCode::SUCCESS)
}

/// The data folder to use: the flag's, else the file's, else the default.
pub(crate) fn data_folder(flag: Option<&Path>, topology: &Topology) -> PathBuf {
    let named = flag.or(topology.data.as_deref());
    named.map_or_else(|| PathBuf::from(cli::DEFAULT_DATA), Path::to_owned)
}

type Shared = Arc<tokio::sync::Mutex<NodeProcess>>;

impl Steered for Supervisor {
    async fn steer(self: &Arc<Self>, request: Request, unwanted: &Stop) -> Reply {
        let done = self.carry_out(request, unwanted).await;
        done.unwrap_or_else(|trouble| Reply::Failed(trouble.to_string()))
    }
}

struct Supervisor {
    program: PathBuf,
    config: PathBuf,
    control: PathBuf,
    ready_file: Option<PathBuf>,
    has_console: bool,
    /// Who is declared from the start.
    identities: Option<IdentitiesFile>,
    /// The keys of domain keys that are locked, for every node that is started.
    unlock: Arc<Unlock>,
    world: World,
    front: Front,
    folder: Mutex<DataFolder>,
    nodes: Mutex<BTreeMap<NodeName, Shared>>,
    /// Whether every Region had a leader since the start.
    ready: AtomicBool,
    /// Regions join one after the other.
    joining: tokio::sync::Mutex<()>,
    stop: Notify,
    /// The library that takes the power of nodes away, in experiments that do.
    power_loss: Option<PathBuf>,
    /// The networks of the hosts that nodes run on, in experiments that have some.
    hosts: Vec<PathBuf>,
    /// What nodes on hosts want to see.
    operator: Option<Arc<Operator>>,
}

impl Supervisor {
    async fn run(self: &Arc<Self>, listener: UnixListener) -> Result<(), Failure> {
        let nodes = self.folder().nodes();
        for node in &nodes {
            self.start_node(node)?;
        }
        self.note_processes()?;
        tokio::select! {
            result = self.watch_processes() => result.map_err(Failure::from),
            result = control::serve(listener, self.clone()) => result.map_err(Failure::from),
            result = self.announce() => result,
            () = self.keep_files() => Ok(()),
            () = self.stop.notified() => Ok(()),
        }
    }

    /// Waits for leaders and says so; then only an error ends it.
    async fn announce(self: &Arc<Self>) -> Result<(), Failure> {
        self.wait_for_leaders().await?;
        self.finish_joining().await?;
        if let Some(identities) = &self.identities {
            let home = self
                .folder()
                .record()
                .regions
                .first()
                .map(|home| home.name.clone());
            let home = home.expect("a cluster has a Region");
            let nodes: Vec<_> = self
                .nodes_of(&home)
                .iter()
                .map(|node| self.admin(node))
                .collect();
            output::say(&identities.declare(&nodes).await?);
        }
        self.wait_for_nodes().await;
        let nodes = self.folder().nodes();
        self.wait_for_readiness(nodes).await;
        let whereabouts = self.note_ready()?;
        self.ready.store(true, Ordering::SeqCst);
        whereabouts.greet(&self.folder(), &[self.front.addr], false, self.has_console);
        std::future::pending().await
    }

    async fn wait_for_leaders(&self) -> Result<(), Trouble> {
        let regions: Vec<Region> = self
            .folder()
            .record()
            .regions
            .iter()
            .map(|region| region.name.clone())
            .collect();
        let mut silent_until = Some(Instant::now() + LEADER_WAIT);
        for region in regions {
            while !self.has_leader(&region).await {
                self.check_quorum(&region).await?;
                if silent_until
                    .take_if(|until| Instant::now() > *until)
                    .is_some()
                {
                    output::remark(&format!(
                        "keyrum: {region} has no leader yet, for want of a majority of its voters; `keyrum \
                         cluster status` shows its nodes"
                    ));
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
        Ok(())
    }

    /// Whether a node's own process answers, and not another one on its ports.
    async fn answers(&self, node: &NodeName) -> bool {
        let Ok(status) = self.admin(node).status().await else {
            return false;
        };
        let Ok(process) = self.process(node) else {
            return false;
        };
        let own = process.lock().await.pid();
        own.is_some() && own == status.process
    }

    /// Waits until every node answers, since whoever is told of it may ask it at once. One that does not is no
    /// reason to keep the others' callers waiting for long: their Regions have leaders.
    async fn wait_for_nodes(&self) {
        let deadline = Instant::now() + START_LIMIT;
        let nodes = self.folder().nodes();
        for node in nodes {
            while self.may_answer(&node).await && self.admin(&node).status().await.is_err() {
                if Instant::now() > deadline {
                    let output = self.output(&node);
                    let silent = Trouble::Silent { node, output };
                    output::remark(&format!("keyrum: {silent}; others of its Region answer"));
                    break;
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
    }

    /// Waits until the running nodes are ready and the endpoint knows it. A node that stays unready is reported, and
    /// delays the start only briefly.
    async fn wait_for_readiness(&self, nodes: Vec<NodeName>) {
        let deadline = Instant::now() + QUORUM_LIMIT;
        let wait = |node: NodeName| async move {
            while self.may_answer(&node).await
                && let Ok(status) = self.admin(&node).status().await
                && let Some(why) = status.not_ready
            {
                if Instant::now() > deadline || !matches!(why.cause, Cause::Quorum | Cause::Lag) {
                    output::remark(&format!("keyrum: node {node} is not ready: {}", why.reason));
                    break;
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        };
        join_all(nodes.into_iter().map(wait)).await;
        self.front.refresh().await;
    }

    /// Whether a node has a process, as far as is known: whoever watches them says when one ends.
    async fn may_answer(&self, node: &NodeName) -> bool {
        let Ok(process) = self.process(node) else {
            return false;
        };
        let process = process.lock().await;
        matches!(process.condition(), Condition::Running)
    }

    async fn has_leader(&self, region: &Region) -> bool {
        for node in self.nodes_of(region) {
            if self
                .admin(&node)
                .status()
                .await
                .is_ok_and(|status| status.leads_quorum())
            {
                return true;
            }
        }
        false
    }

    /// Whether enough of a Region's processes are left for it to ever have a leader.
    async fn check_quorum(&self, region: &Region) -> Result<(), Trouble> {
        let nodes = self.nodes_of(region);
        let mut ended = 0;
        for node in &nodes {
            let process = self.process(node)?;
            let process = process.lock().await;
            ended += usize::from(matches!(process.condition(), Condition::Ended(_)));
        }
        if ended * 2 >= nodes.len() {
            let (region, nodes) = (region.clone(), nodes.len());
            let folder = self.folder().root().join(region.as_str());
            return Err(Trouble::NoQuorum {
                region,
                ended,
                nodes,
                folder,
            });
        }
        Ok(())
    }

    /// Says when a node's process ends by itself.
    async fn watch_processes(&self) -> std::io::Result<()> {
        let mut ended = signal(SignalKind::child())?;
        loop {
            let all: Vec<_> = self
                .nodes()
                .iter()
                .map(|(n, process)| (n.clone(), process.clone()))
                .collect();
            for (node, process) in all {
                let mut process = process.lock().await;
                if let Some(status) = process.check() {
                    let words = process.last_words();
                    output::remark(&format!(
                        "keyrum: node {node} ended by itself ({status}){words}"
                    ));
                }
            }
            ended.recv().await;
        }
    }

    /// Carries a request out; `unwanted` is set once nobody waits for it any more.
    async fn carry_out(
        self: &Arc<Self>,
        request: Request,
        unwanted: &Stop,
    ) -> Result<Reply, Trouble> {
        let done = |text: String| Ok(Reply::Done(text));
        match request {
            Request::Add { .. } | Request::Remove { .. } | Request::AddRegion { .. }
                if !self.hosts.is_empty() =>
            {
                Err(Trouble::HostsStay)
            }
            Request::Processes => Ok(Reply::Processes(self.processes().await)),
            Request::Stop => {
                let anyway = "Ctrl-C twice where the cluster runs stops it";
                self.check_keys(None, anyway).await?;
                self.stop.notify_one();
                done("stopping".to_owned())
            }
            Request::Kill { node, for_ms } => {
                let (name, process) = self.named(&node)?;
                let mut locked = process.lock().await;
                locked.kill().await?;
                let turn = locked.turn();
                drop(locked);
                self.note_processes()?;
                self.undo_later(name.clone(), process, turn, for_ms);
                done(format!("{name} is killed"))
            }
            Request::CutPower { nodes, loss } => self.cut_power(&nodes, loss).await,
            Request::Restart { node } => {
                let (name, process) = self.named(&node)?;
                // One that has no process has nothing in memory.
                if self.check_process(&name).await.is_ok() {
                    let anyway = "`keyrum cluster kill` ends a node";
                    self.check_keys(Some(&name.region), anyway).await?;
                    self.check_start(&name).await?;
                }
                process.lock().await.restart().await?;
                self.note_processes()?;
                self.wait_until_up(&name).await?;
                done(format!("{name} runs again"))
            }
            Request::Pause { node, for_ms } => {
                let (name, shared) = self.named(&node)?;
                let mut process = shared.lock().await;
                match process.condition() {
                    Condition::Running => {
                        process.pause().await?;
                        let turn = process.turn();
                        self.undo_later(name.clone(), shared.clone(), turn, for_ms);
                    }
                    Condition::Paused => {}
                    other => {
                        let condition = other.clone();
                        return Err(Trouble::NoProcess {
                            node: name,
                            condition,
                        });
                    }
                }
                done(format!("{name} is paused"))
            }
            Request::Resume { node } => {
                let (name, process) = self.named(&node)?;
                let mut process = process.lock().await;
                match process.condition() {
                    Condition::Running | Condition::Paused => process.resume()?,
                    other => {
                        let condition = other.clone();
                        return Err(Trouble::NoProcess {
                            node: name,
                            condition,
                        });
                    }
                }
                done(format!("{name} goes on"))
            }
            Request::Add { node } => {
                let name = self.parse(&node)?;
                self.add(&name).await?;
                done(format!("{name} is a voter of its Region's group"))
            }
            Request::Copy { to } => done(self.copy(&to, unwanted).await?),
            Request::Heal => Ok(self.heal().await),
            Request::Answers { asked } => Ok(answer(self.front.answers.as_ref(), asked)),
            Request::Damage { node, harm, file } => {
                let (name, process) = self.named(&node)?;
                done(self.damage(&name, &process, harm, &file).await?)
            }
            Request::AddRegion { region, nodes } => {
                let added = self.add_region(&region, nodes).await?;
                let mut joined = self.folder().nodes();
                joined.retain(|node| node.region.as_str() == region);
                self.wait_for_readiness(joined).await;
                done(added)
            }
            Request::Remove { node } => {
                let (name, process) = self.named(&node)?;
                self.remove(&name, &process).await?;
                let folder = self.folder().node_folder(&name);
                done(format!(
                    "{name} is removed; its data is left in {}",
                    folder.display()
                ))
            }
        }
    }

    async fn wait_until_up(&self, node: &NodeName) -> Result<(), Trouble> {
        let deadline = Instant::now() + START_LIMIT;
        while !self.answers(node).await {
            self.check_process(node).await?;
            if Instant::now() > deadline {
                let output = self.output(node);
                return Err(Trouble::Silent {
                    node: node.clone(),
                    output,
                });
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Waits until a node has no process any more, and says why.
    async fn gone(&self, node: &NodeName) -> Trouble {
        loop {
            if let Err(trouble) = self.check_process(node).await {
                return trouble;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Whether a node has a process, be it frozen.
    async fn check_process(&self, node: &NodeName) -> Result<(), Trouble> {
        let process = self.process(node)?;
        let mut process = process.lock().await;
        process.check();
        match process.condition().clone() {
            Condition::Running | Condition::Paused => Ok(()),
            Condition::Ended(status) => {
                let words = process.last_words();
                Err(Trouble::Ended {
                    node: node.clone(),
                    status,
                    words,
                })
            }
            condition => Err(Trouble::WrongCondition {
                node: node.clone(),
                condition,
            }),
        }
    }

    async fn stop_all(&self) {
        self.record_uses().await;
        let all: Vec<Shared> = self.nodes().values().cloned().collect();
        let stops = all
            .into_iter()
            .map(|process| keyrum_runtime::spawn(async move { process.lock().await.stop().await }));
        for stop in stops.collect::<Vec<_>>() {
            if let Ok(Err(error)) = stop.await {
                output::remark(&format!(
                    "keyrum: a node's process could not be stopped: {error}"
                ));
            }
        }
    }

    /// Has every node record what it noted of keys' uses while all are there: one that stops alone does it
    /// by itself, but here its group might be gone before.
    async fn record_uses(&self) {
        let record = |node: NodeName| async move {
            if self.may_answer(&node).await {
                // It says so itself, when it tries again.
                let _ = self.admin(&node).record_uses().await;
            }
        };
        let nodes = self.folder().nodes().into_iter();
        let _ = timeout(USES_LIMIT, join_all(nodes.map(record))).await;
    }

    fn start_node(&self, node: &NodeName) -> std::io::Result<()> {
        let data = self.folder().root().to_owned();
        let output = self.output(node);
        let power = self.power_loss.as_deref();
        let power = power.map(|library| {
            let folder = self.folder().node_folder(node);
            Power::new(library, &data, &folder, node)
        });
        let (program, config, node) = (self.program.clone(), self.config.clone(), node.clone());
        let launch = Launch {
            program,
            config,
            data,
            host: self.host_of(&node),
            node: node.clone(),
            output,
            unlock: self.unlock.clone(),
            power,
        };
        let process = Arc::new(tokio::sync::Mutex::new(NodeProcess::start(launch)?));
        self.nodes().insert(node, process);
        Ok(())
    }

    /// Brings `run.json` and the ready file up to date.
    fn note_ready(&self) -> std::io::Result<Whereabouts> {
        let whereabouts = self.note_processes()?;
        if let Some(file) = &self.ready_file {
            whereabouts.write_ready_file(file)?;
        }
        Ok(whereabouts)
    }

    /// Brings `run.json` up to date.
    fn note_processes(&self) -> std::io::Result<Whereabouts> {
        let nodes = self.nodes();
        // A process that is being handled just now is noted when that is done.
        let pid = |name: &NodeName| nodes.get(name)?.try_lock().ok()?.pid();
        let folder = self.folder();
        let (url, scheme) = (self.front.url().to_owned(), self.front.scheme());
        let whereabouts = Whereabouts::of(&folder, url, scheme, pid);
        whereabouts.write_run_file(&folder.run_file(), Some(&self.control))?;
        Ok(whereabouts)
    }

    async fn processes(&self) -> Vec<Process> {
        let all: Vec<_> = self
            .nodes()
            .iter()
            .map(|(n, p)| (n.clone(), p.clone()))
            .collect();
        let mut processes = Vec::new();
        for (node, process) in all {
            let mut process = process.lock().await;
            process.check();
            let (kills, pauses) = process.faults();
            processes.push(Process {
                kills,
                pauses,
                node: node.to_string(),
                pid: process.pid(),
                condition: process.condition().to_string(),
                said: process.said(),
            });
        }
        processes
    }

    fn output(&self, node: &NodeName) -> PathBuf {
        self.folder().node_folder(node).join("output")
    }

    fn admin(&self, node: &NodeName) -> Admin {
        let folder = self.folder();
        let at = folder.admin_at(node);
        match self.operator.clone() {
            None => Admin::new(&self.world, at, folder.admin_token(node)),
            Some(by) => {
                let node = node.clone();
                Admin::protected(&self.world, at, Protected { by, node })
            }
        }
    }

    fn host_of(&self, node: &NodeName) -> Option<PathBuf> {
        let place = usize::try_from(node.id).ok()?.checked_sub(1)?;
        self.hosts.get(place).cloned()
    }

    fn nodes_of(&self, region: &Region) -> Vec<NodeName> {
        self.nodes()
            .keys()
            .filter(|node| node.region == *region)
            .cloned()
            .collect()
    }

    fn parse(&self, text: &str) -> Result<NodeName, Trouble> {
        let no_such = || Trouble::NoSuchNode {
            node: text.to_owned(),
            have: self
                .nodes()
                .keys()
                .map(NodeName::to_string)
                .collect::<Vec<_>>()
                .join(", "),
        };
        text.parse().map_err(|_| no_such())
    }

    fn named(&self, text: &str) -> Result<(NodeName, Shared), Trouble> {
        let node = self.parse(text)?;
        let process = self.process(&node)?;
        Ok((node, process))
    }

    fn process(&self, node: &NodeName) -> Result<Shared, Trouble> {
        let nodes = self.nodes();
        let have = || {
            nodes
                .keys()
                .map(NodeName::to_string)
                .collect::<Vec<_>>()
                .join(", ")
        };
        nodes.get(node).cloned().ok_or_else(|| Trouble::NoSuchNode {
            node: node.to_string(),
            have: have(),
        })
    }

    fn folder(&self) -> MutexGuard<'_, DataFolder> {
        self.folder
            .lock()
            .expect("nothing panics while it holds the data folder")
    }

    fn nodes(&self) -> MutexGuard<'_, BTreeMap<NodeName, Shared>> {
        self.nodes
            .lock()
            .expect("nothing panics while it holds the processes")
    }
}
