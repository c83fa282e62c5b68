//! `keyrum dev`: every Region and node in one process, and one endpoint for all of them.
//!
//! Each node is what it is under `cluster up` too: its own store, its own listeners, mutual TLS
//! to its peers over loopback. Only the processes are missing, and [`by_hand`] does what is done to those.

mod asked;
mod by_hand;
mod command;
pub(crate) mod console;
mod freezer;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use keyrum_crypto::Unlock;
use keyrum_node::assembly::{
    NodeError, Quiet, Running, Storage, api_options, api_tls, attestation_roots, check_data,
    endpoint_settings,
};
use keyrum_node::data::{DataError, DataFolder, NodeRecord, Unnamed};
use keyrum_node::key_stores::StandIns;
use keyrum_node::output;
use keyrum_node::topology::{AuditPlan, Topology};
use keyrum_peers::NodeName;
use keyrum_runtime::{Tasks, World};
use keyrum_server::answers::Answers;
use keyrum_server::console::{Access, Console};
use keyrum_server::{Audited, Endpoint, Regions};
use keyrum_types::{NodeId, Region};
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::time::Instant;

use crate::admin::Admin;
use crate::exposed::network::Exposure;
use crate::identities::IdentitiesFile;
use crate::init_scripts::InitScripts;
use crate::listen::Doors;
use crate::node::orphaned;
use crate::run::{self, Whereabouts};
use crate::seed::{Place, Seeds};
use crate::signals::{INTERRUPTED, Signals};
use crate::supervisor::{FileKeeper, KEYS_LIMIT, RUN_FILE_IS_BACK, in_memory_only};
use crate::xks::no_stand_ins;
use crate::{Failure, cli, control, exposed, key_files, unlock};

use asked::Asked;
use by_hand::ByHand;
pub(crate) use command::Surroundings;

/// Without a word about it: what there is, or these in an empty folder.
const DEFAULT_REGIONS: [&str; 2] = ["us-east-1", "eu-west-1"];

const DEFAULT_NODES: u64 = 3;

/// The Regions and their nodes: what is asked for, and for the rest what the data folder holds.
fn regions(args: &cli::Dev) -> Result<Vec<(Region, Vec<NodeId>)>, Failure> {
    let folder = match args.is_ephemeral() {
        true => None,
        false => DataFolder::look(&args.data()).ok(),
    };
    let held = folder.iter().flat_map(|folder| &folder.record().regions);
    let held: Vec<_> = held
        .map(|region| (region.name.clone(), region.founders.clone()))
        .collect();
    let names = match &args.regions[..] {
        [] if held.is_empty() => {
            let names = DEFAULT_REGIONS.map(|name| name.parse());
            names.into_iter().collect::<Result<_, _>>()?
        }
        [] => held.iter().map(|(name, _)| name.clone()).collect(),
        named => named.to_vec(),
    };
    let nodes = |name: Region| {
        let own = held.iter().find(|(held, _)| *held == name);
        // One that joins has as many as the first.
        let like = held.first().map(|(_, nodes)| nodes.len() as u64);
        let nodes = match (args.nodes, own) {
            (None, Some((_, nodes))) => nodes.clone(),
            (asked, _) => (1..=asked.or(like).unwrap_or(DEFAULT_NODES)).collect(),
        };
        (name, nodes)
    };
    Ok(names.into_iter().map(nodes).collect())
}

/// Runs the cluster until it is told to stop.
pub(crate) async fn run(args: cli::Dev, tasks: Tasks) -> Result<ExitCode, Failure> {
    let mut signals = Signals::catch()?;
    let world = World {
        tasks,
        ..World::real()
    };
    if args.until_stdin_closes && args.opener.is_standard_input() {
        return Err("--until-stdin-closes and --unlock - both need standard input: name a file with --unlock".into());
    }
    let regions = regions(&args)?;
    let scripts = Arc::new(InitScripts::find(args.init.as_deref())?);
    let (ports, data, ephemeral) = (args.ports(), args.data(), args.is_ephemeral());
    let mut topology = Topology::plain(&regions, ports[0], args.bind, args.account)?;
    let regions: Vec<_> = regions.into_iter().map(|(name, _)| name).collect();
    topology.propagation_delay = args.propagation_delay;
    topology.hold_transient = args.hold_transient;
    topology.set_timing(keyrum_consensus::Timing::new(
        args.heartbeat,
        args.election_timeout,
    )?);
    topology.allow_origins = args.allow_origin;
    topology.allow_reads(args.weakest_reads)?;
    topology.attestation_root = args.attestation_root;
    topology.key_stores = args.key_stores.plan();
    // Each node reads it, and would fail by itself.
    let _ = attestation_roots(&topology)?;
    topology.custom_tags = true;
    (topology.tls_cert, topology.tls_key) = (args.tls_cert, args.tls_key);
    let tls = api_tls(&topology).map_err(NodeError::from)?;
    if let Some(factor) = args.request_quotas {
        topology.request_quotas = true;
        topology.request_quota_factor = factor;
    }
    topology.audit = args.audit.map(|folder| AuditPlan {
        folder,
        required: args.audit_required,
        sync: false,
        file_mib: None,
        files: None,
    });
    let place = Place {
        regions: &regions,
        account: args.account,
    };
    let seeds = args
        .seed
        .map(|file| Seeds::read(&file, &place))
        .transpose()?;
    let identities = args.identities.as_deref().map(IdentitiesFile::read);
    let identities = identities.transpose()?;
    let temporary = if ephemeral {
        Some(tempfile::tempdir().map_err(|error| {
            format!(
                "--ephemeral finds no room ({error}): name a folder that can be written in the environment variable TMPDIR, or use --data"
            )
        })?)
    } else {
        None
    };
    let data: PathBuf = temporary
        .as_ref()
        .map_or(data, |folder| folder.path().to_owned());
    let folder = DataFolder::claim(&data, &topology, Unnamed::Refuse, &*world.entropy);
    if !matches!(folder, Err(DataError::InUse { .. })) {
        run::remove_ready_file(args.ready_file.as_deref())?;
    }
    let folder = folder?;
    exposed::name_all(&folder, &topology);
    key_files::name_missing(&folder);
    let unlock = unlock::obtain(&world, &folder, &args.opener, &mut signals).await?;
    let root = folder.root();
    StandIns::furnish(&world, root).map_err(|error| no_stand_ins(root, &error))?;
    let started = StandIns::start(&world, root).await;
    topology.key_stores.stand_ins = started.map_err(|error| no_stand_ins(root, &error))?;

    let cluster = Cluster::new(
        world.clone(),
        topology.clone(),
        folder,
        unlock,
        seeds,
        identities,
        !args.command.is_empty(),
    );
    let settings = endpoint_settings(&topology, topology.reads());
    let hooks = Arc::new(Asked {
        cluster: cluster.clone(),
        scripts: scripts.clone(),
        started: Instant::now(),
    });
    let console = (!args.console.no_console).then(|| {
        let shown = Arc::new(console::Console(cluster.clone()));
        let shared = args.console.share_console;
        let access = Access {
            shared,
            ..Access::default()
        };
        Arc::new(Console::new(&world, shown, access))
    });
    let endpoint = Endpoint::new(cluster.regions.clone(), settings, Some(hooks))
        .measuring(cluster.clone())
        .with_answers(cluster.answers.clone())
        .with_console(console);
    let endpoint = match topology.request_quotas {
        true => endpoint.counting(),
        false => endpoint,
    };
    let options = api_options(&topology, tls);
    let addrs = ports.iter().map(|&port| SocketAddr::new(args.bind, port));
    let front = match Doors::open(&world, addrs, endpoint, &options).await {
        Ok(front) => front,
        Err(error) => {
            cluster.state.lock().await.folder.discard();
            return Err(error.into());
        }
    };

    let exposure = Exposure {
        credentials: topology.credentials,
        reset: true,
        console: args.console.share_console && !args.console.no_console,
    };
    exposure.warn(&front.addrs());
    let signs = Signs {
        listeners: front.addrs(),
        url: format!("{}://{}", topology.scheme(), front.main_addr()),
        control: cluster.take_commands().await,
        ready_file: args.ready_file,
        ephemeral,
        console: !args.console.no_console,
        scripts,
        command: args.command,
    };
    let outcome = cluster
        .work(&signs, &mut signals, args.until_stdin_closes)
        .await;
    if let Some(control) = &signs.control {
        let _ = std::fs::remove_file(control);
    }
    tokio::select! {
        () = async {
            cluster.closing.send_replace(true);
            // As long as it is there, somebody may rely on it.
            let _ = run::remove_ready_file(signs.ready_file.as_deref());
            front.stop().await;
            cluster.stop().await;
        } => {}
        () = signals.next() => return Ok(ExitCode::from(INTERRUPTED)),
    }
    let code = outcome?;
    let farewell = match temporary {
        None => format!("the data is in {}", std::path::absolute(data)?.display()),
        Some(folder) => {
            let path = folder.path().to_owned();
            folder.close()?;
            format!("the data in {} is removed", path.display())
        }
    };
    // Whoever runs a command is told of what is left.
    if signs.command.is_empty() || !ephemeral {
        cluster.say(&format!("keyrum: stopped; {farewell}\n"));
    }
    Ok(code)
}

/// By what a cluster that runs is found.
struct Signs {
    listeners: Vec<SocketAddr>,
    url: String,
    /// Where other commands reach the nodes.
    control: Option<PathBuf>,
    ready_file: Option<PathBuf>,
    ephemeral: bool,
    /// Whether the endpoint has one.
    console: bool,
    /// What is run once it is up, before anybody is told.
    scripts: Arc<InitScripts>,
    /// What is run beside it; its output is its own.
    command: Vec<OsString>,
}

/// The line that whoever starts LocalStack waits for.
const READY: &str = "Ready.\n";

/// How long somebody may take who only has a look at the cluster.
const LOOK_LIMIT: Duration = Duration::from_millis(100);

struct Cluster {
    world: World,
    topology: Topology,
    /// Opens domain keys that are locked.
    unlock: Unlock,
    /// What is there from the start, also after a reset.
    seeds: Option<Seeds>,
    /// Who is declared from the start, also after a reset.
    identities: Option<IdentitiesFile>,
    /// Whether standard output is a command's.
    runs_command: bool,
    /// What the endpoint serves; empty Regions while nodes start or stop.
    regions: Regions,
    /// Faults of what the endpoint answers.
    answers: Arc<Answers>,
    state: Mutex<State>,
    /// Whether the cluster is being stopped.
    closing: watch::Sender<bool>,
}

struct State {
    folder: DataFolder,
    nodes: Vec<Running>,
    /// Nodes that were to start again, and could not, with the reason.
    absent: BTreeMap<NodeName, String>,
    by_hand: BTreeMap<NodeName, ByHand>,
}

impl Cluster {
    fn new(
        world: World,
        topology: Topology,
        folder: DataFolder,
        unlock: Unlock,
        seeds: Option<Seeds>,
        identities: Option<IdentitiesFile>,
        runs_command: bool,
    ) -> Arc<Self> {
        let state = Mutex::new(State {
            folder,
            nodes: Vec::new(),
            absent: BTreeMap::new(),
            by_hand: BTreeMap::new(),
        });
        let cluster = Arc::new(Self {
            world,
            topology,
            unlock,
            seeds,
            identities,
            runs_command,
            regions: Regions::default(),
            answers: Arc::default(),
            state,
            closing: watch::Sender::new(false),
        });
        cluster.serve(&[]);
        cluster
    }

    /// Takes commands about the nodes from now on, and gives the socket's path. Not every file system has
    /// sockets, and a cluster is worth something without.
    async fn take_commands(self: &Arc<Self>) -> Option<PathBuf> {
        let path = {
            let state = self.state.lock().await;
            control::socket_path(state.folder.root(), &state.folder.record().cluster_id)
        };
        match control::listen(&path) {
            Ok(listener) => {
                let cluster = self.clone();
                keyrum_runtime::spawn(async move {
                    if let Err(error) = control::serve(listener, cluster).await {
                        output::remark(&format!("keyrum: no command can kill nodes now: {error}"));
                    }
                });
                Some(path)
            }
            Err(error) => {
                let at = path.display();
                output::remark(&format!(
                    "keyrum: cannot listen on {at} ({error}): no command can kill or pause nodes"
                ));
                None
            }
        }
    }

    /// Comes up and stays until told to stop, or until a command has ended.
    async fn work(
        self: &Arc<Self>,
        signs: &Signs,
        signals: &mut Signals,
        until_stdin_closes: bool,
    ) -> Result<ExitCode, Failure> {
        let mut closed = pin!(async {
            match until_stdin_closes {
                true => orphaned().await,
                false => std::future::pending().await,
            }
        });
        tokio::select! {
            came_up = self.come_up(signs) => came_up?,
            () = self.told_to_stop(signals) => return Ok(match signs.command.is_empty() {
                true => ExitCode::SUCCESS,
                // It was never run.
                false => ExitCode::from(INTERRUPTED),
            }),
            () = &mut closed => return Ok(ExitCode::SUCCESS),
        }
        let surroundings = Surroundings {
            endpoint: signs.url.clone(),
            regions: self.regions(),
            data: std::path::absolute(self.state.lock().await.folder.root())?,
        };
        let command = async {
            match &signs.command[..] {
                [] => {
                    self.told_to_stop(signals).await;
                    Ok(ExitCode::SUCCESS)
                }
                command => command::run(command, &surroundings, signals).await,
            }
        };
        tokio::select! {
            code = command => Ok(code?),
            () = &mut closed => Ok(ExitCode::SUCCESS),
            () = self.keep_files(signs) => Ok(ExitCode::SUCCESS),
        }
    }

    /// Says something where the output is not a command's.
    fn say(&self, text: &str) {
        match self.runs_command {
            true => output::remark(text.trim_end()),
            false => output::say(text),
        }
    }

    fn regions(&self) -> Vec<Region> {
        let plans = self.topology.regions.iter();
        plans.map(|plan| plan.name.get_ref().clone()).collect()
    }

    fn whereabouts(&self, folder: &DataFolder, signs: &Signs) -> Whereabouts {
        let process = std::process::id();
        let scheme = self.topology.scheme();
        Whereabouts::of(folder, signs.url.clone(), scheme, |_| Some(process))
    }

    /// Starts the nodes, waits for leaders and says so.
    async fn come_up(self: &Arc<Self>, signs: &Signs) -> Result<(), Failure> {
        let mut state = self.state.lock().await;
        self.start(&mut state).await?;
        let whereabouts = self.whereabouts(&state.folder, signs);
        whereabouts.write_run_file(&state.folder.run_file(), signs.control.as_deref())?;
        // They may ask how the cluster is.
        drop(state);
        let region = whereabouts.first_region();
        signs.scripts.run(&signs.url, region).await;
        let state = self.state.lock().await;
        if let Some(file) = &signs.ready_file {
            whereabouts.write_ready_file(file)?;
        }
        if signs.command.is_empty() {
            whereabouts.greet(
                &state.folder,
                &signs.listeners,
                signs.ephemeral,
                signs.console,
            );
            output::say(READY);
        }
        Ok(())
    }

    /// Writes files again by which the cluster is found.
    async fn keep_files(&self, signs: &Signs) {
        let mut keeper = FileKeeper::default();
        loop {
            keeper.pause().await;
            // Not while the cluster is reset.
            let Ok(state) = self.state.try_lock() else {
                continue;
            };
            let folder = &state.folder;
            let write = || {
                let whereabouts = self.whereabouts(folder, signs);
                whereabouts.write_run_file(&folder.run_file(), signs.control.as_deref())
            };
            if keeper.look(folder) && write().is_ok() {
                output::remark(RUN_FILE_IS_BACK);
            }
        }
    }

    /// Starts every node and waits until each can answer, or the cluster is being stopped.
    async fn start(self: &Arc<Self>, state: &mut State) -> Result<(), Failure> {
        check_data(&state.folder, true)?;
        let names = state.folder.nodes().into_iter();
        let nodes: Vec<_> = names
            .map(|name| (state.world_of(&name, &self.world), name))
            .collect();
        let starts = nodes.iter().map(|(world, name)| {
            Running::start(world, &state.folder, &self.topology, name, &self.unlock)
        });
        let mut failed = None;
        for started in join_all(starts).await {
            match started {
                Ok(node) => state.nodes.push(node),
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        if let Some(error) = failed {
            // What runs on would be in the way of the next start.
            stop_nodes(state).await;
            return Err(error.into());
        }
        let nodes = state.nodes.iter_mut();
        nodes.for_each(|node| self.look_after(node));
        let ready = state.nodes.iter().map(|node| async move {
            let group = node.service.group();
            group.wait_for_quorum_contact().await;
            group.ready().await
        });
        let mut closing = self.closing.subscribe();
        tokio::select! {
            ready = try_join_all(ready) => drop(ready?),
            _ = closing.wait_for(|closing| *closing) => {
                return Err("the cluster is being stopped".into());
            }
        }
        let rules = state.nodes.iter().map(|node| node.service.rules_are_new());
        join_all(rules).await;
        self.level_newcomers(state).await?;
        state.folder.note_founded()?;
        // Now the others may know those that joined.
        join_all(
            state
                .nodes
                .iter()
                .map(|node| node.service.look_up_neighbours()),
        )
        .await;
        if let Some(identities) = &self.identities {
            self.say(&identities.declare(&self.home(&state.folder)).await?);
        }
        if let Some(seeds) = &self.seeds {
            let nodes = state.nodes.iter();
            let nodes = nodes.map(|node| (node.name.region.clone(), &node.service));
            // Who holds replicas in their Creating wants to see it.
            let wait = self.topology.hold_transient.is_zero();
            self.say(&seeds.plant(&nodes.collect(), wait).await?);
        }
        self.serve(&state.within_reach());
        Ok(())
    }

    /// Says if a node stops by itself. One whose disk is full goes on when there is room.
    fn look_after(self: &Arc<Self>, node: &mut Running) {
        let (name, storage) = (node.name.clone(), node.storage.clone());
        let (group, cluster) = (node.service.group().clone(), Arc::downgrade(self));
        node.end_with_it(keyrum_runtime::spawn(async move {
            let reason = group.stopped().await;
            let Some(once) = group.goes_on_once() else {
                output::remark(&format!("keyrum: node {name} stopped: {reason}"));
                return;
            };
            output::remark(&format!(
                "keyrum: node {name} stopped: {reason}; it goes on by itself once {once}"
            ));
            // Not ended with the node, since it ends that.
            keyrum_runtime::spawn(async move {
                loop {
                    storage.room().await;
                    let Some(cluster) = cluster.upgrade() else {
                        return;
                    };
                    if cluster.start_again(&name, &storage).await {
                        return;
                    }
                }
            });
        }));
    }

    /// Starts a node again whose disk was full; false if it is so again.
    async fn start_again(self: &Arc<Self>, name: &NodeName, storage: &Arc<Storage>) -> bool {
        let mut state = self.state.lock().await;
        let state = &mut *state;
        let ours = |node: &Running| Arc::ptr_eq(&node.storage, storage);
        if let Some(at) = state.nodes.iter().position(ours) {
            let node = state.nodes.remove(at);
            self.serve(&state.within_reach());
            node.stop().await;
        } else if state.absent.remove(name).is_none() {
            // The cluster was stopped or reset meanwhile.
            return true;
        }
        let world = state.world_of(name, &self.world);
        let (folder, topology) = (&state.folder, &self.topology);
        let started =
            Running::start_again(storage, &world, folder, topology, name, &self.unlock).await;
        match started {
            Ok(mut node) => {
                output::remark(&format!("keyrum: node {name} goes on"));
                self.look_after(&mut node);
                state.nodes.push(node);
                self.serve(&state.within_reach());
                true
            }
            Err(error) => {
                output::remark(&format!("keyrum: node {name} cannot go on: {error}"));
                state.absent.insert(name.clone(), error.to_string());
                !storage.is_full_again(&error).await
            }
        }
    }

    /// Where identities are changed.
    fn home(&self, folder: &DataFolder) -> Vec<Admin> {
        let home = folder.record().regions.first();
        let nodes = home.into_iter().flat_map(|home| {
            let nodes = home.nodes.iter();
            nodes.map(|node| (node, home.name.clone()))
        });
        let admin = |(node, region): (&NodeRecord, Region)| {
            let name = NodeName {
                region,
                id: node.id,
            };
            Admin::new(&self.world, node.admin_at(), folder.admin_token(&name))
        };
        nodes.map(admin).collect()
    }

    /// Moves the clocks of Regions that join to where the others' were moved by hand.
    async fn level_newcomers(&self, state: &State) -> Result<(), Failure> {
        let offset = |node: &Running| node.service.status().clock_offset_ms;
        let furthest = state.nodes.iter().map(offset).max().unwrap_or(0);
        for region in &state.folder.record().regions {
            let node = state
                .nodes
                .iter()
                .find(|node| node.name.region == region.name);
            if let Some(node) = node.filter(|_| state.folder.is_joining(&region.name)) {
                let behind = furthest.saturating_sub(offset(node));
                if behind > 0 {
                    node.service.advance_clock(behind).await?;
                }
            }
        }
        Ok(())
    }

    /// Lets the endpoint serve these nodes and no others.
    fn serve(&self, nodes: &[&Running]) {
        let of = |region: &Region| -> Vec<Audited> {
            let ours = nodes.iter().filter(|node| node.name.region == *region);
            ours.map(|node| node.to_serve()).collect()
        };
        let names = self.topology.regions.iter().map(|plan| plan.name.get_ref());
        self.regions
            .set_audited(names.map(|name| (name.clone(), of(name))).collect());
    }

    /// Waits for a request to stop. One that would lose keys has to be made twice.
    async fn told_to_stop(&self, signals: &mut Signals) {
        signals.next().await;
        let at_risk = tokio::time::timeout(KEYS_LIMIT, self.keys_at_risk()).await;
        if let Ok(Some(words)) = at_risk {
            output::remark(&format!(
                "keyrum: nothing was stopped: {words}. Asked again, it stops all the same"
            ));
            signals.next().await;
            // What was in the way may just have been moved away.
            let _ = tokio::time::timeout(KEYS_LIMIT, self.keys_at_risk()).await;
        }
    }

    /// The cluster, unless it starts or is being reset.
    async fn at_rest(&self) -> Option<MutexGuard<'_, State>> {
        let state = tokio::time::timeout(LOOK_LIMIT, self.state.lock());
        state.await.ok()
    }

    /// What would be lost if the nodes ended now.
    async fn keys_at_risk(&self) -> Option<String> {
        // Nothing, while they still start or are being reset.
        let state = self.at_rest().await?;
        if let Some(words) = state.folder.record_at_risk() {
            return Some(words);
        }
        for node in &state.nodes {
            if let Some(trouble) = node.service.look_at_key_files().await {
                let region = node.name.region.as_str();
                return Some(in_memory_only(region, &trouble.reason));
            }
        }
        None
    }

    async fn stop(&self) {
        let mut state = self.state.lock().await;
        let _ = std::fs::remove_file(state.folder.run_file());
        stop_nodes(&mut state).await;
    }
}

async fn stop_nodes(state: &mut State) {
    state.absent.clear();
    state.by_hand.values_mut().for_each(ByHand::let_go);
    // None goes before all have answered: a call may need the others.
    let quiet = join_all(state.nodes.drain(..).map(Running::finish_calls)).await;
    join_all(quiet.into_iter().map(Quiet::stop_with_all)).await;
}
