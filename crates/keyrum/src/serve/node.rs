//! `keyrum node`: runs one node in its own process.
//!
//! A *supervised* node (`--supervised`) is a child of `keyrum cluster up`, its supervisor. A *standalone* node has no
//! supervisor, so it does the supervisor's share of the work itself: it unlocks the domain key, serves the console and
//! declares the initial identities.
//!
//! A node that has stopped because its disk is full restarts automatically once there is free space.

use std::net::IpAddr;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;

use keyrum_consensus::StopReason;
use keyrum_console::Access;
use keyrum_control::controller::LocalCluster;
use keyrum_control::discovery::RunningCluster;
use keyrum_control::membership::gossip::{self, watch_manifest};
use keyrum_control::signals::{INTERRUPTED, Signals};
use keyrum_crypto::Unlock;
use keyrum_endpoint::console::ConsoleHandler;
use keyrum_node::assembly::{NodeError, RunningNode, Storage};
use keyrum_node::data::{DataDir, ManifestNode};
use keyrum_node::key_stores::MockKeyStores;
use keyrum_node::topology::{Address, Topology};
use keyrum_operator::identities;
use keyrum_operator::{exposure, unlock};
use keyrum_peers::NodeName;
use keyrum_runtime::{Tasks, World};
use keyrum_server::paths::CONSOLE_PATH;
use keyrum_terminal::output;
use keyrum_types::Region;
use tokio::io::AsyncReadExt;

use crate::commands::xks::mock_key_stores_error;
use crate::serve::console;
use crate::serve::listen::connectable_addr;
use crate::{Failure, cli, selection};

/// Runs the node until shutdown is requested, or until the node stops with a permanent error.
pub(crate) async fn run(args: cli::Node, tasks: Tasks) -> Result<ExitCode, Failure> {
    let mut signals = Signals::catch()?;
    let setup = NodeSetup::prepare(&args, tasks, &mut signals).await?;
    let (world, data_dir, name) = (&setup.world, &setup.data_dir, &setup.name);
    let (topology, unlock) = (&setup.topology, &setup.unlock);
    let node = RunningNode::start(world, data_dir, topology, name, unlock).await?;
    let is_multi_host = data_dir.manifest().is_multi_host();
    // Exchange the list of nodes with the other hosts in the background.
    if is_multi_host {
        keyrum_runtime::spawn(gossip::run_periodically(world.clone(), data_dir.root().to_owned()));
    }
    let declare_identities = setup.declare_identities(args.supervised);
    if !args.supervised {
        setup.print_addresses(args.console.share_console);
    }

    // Shut down when the node is removed from the cluster, on a signal, or when the supervisor closes standard input.
    // `declare_identities` never completes, and is here only to be polled.
    let shutdown = async {
        tokio::select! {
            () = watch_manifest(world, data_dir.root(), name), if is_multi_host || !args.supervised => {}
            () = signals.next() => {}
            () = declare_identities => {}
            () = wait_for_stdin_close(), if args.supervised => {}
        }
    };
    let (node, stop_reason) = match run_until_shutdown(shutdown, node, world, data_dir, topology, unlock).await? {
        Some(ended) => ended,
        None => return Ok(ExitCode::SUCCESS),
    };
    tokio::select! {
        () = node.stop() => {}
        // A second signal exits immediately, except under a supervisor. The supervisor both closes standard input and
        // sends a signal, so its one request arrives twice. It kills a node that takes too long to stop.
        () = signals.next(), if !args.supervised => return Ok(ExitCode::from(INTERRUPTED)),
    }
    match stop_reason {
        Some(reason) => Err(format!("node {name} stopped: {reason}").into()),
        None => Ok(ExitCode::SUCCESS),
    }
}

/// Everything that the node needs to start, and to restart.
struct NodeSetup {
    entry: ManifestNode,
    unlock: Unlock,
    data_dir: DataDir,
    name: NodeName,
    topology: Topology,
    world: World,
}

impl NodeSetup {
    /// Reads the topology and the data directory, and obtains the keys that unlock the domain key.
    async fn prepare(args: &cli::Node, tasks: Tasks, signals: &mut Signals) -> Result<Self, Failure> {
        if args.supervised {
            resume_on_parent_death();
        }
        let mut world = World::real();
        world.tasks = tasks;
        let supervisor_keys = if args.supervised { Some(unlock::read_supervisor_keys()?) } else { None };

        let (mut topology, topology_text) = Topology::load_with_text(&args.config)?;
        topology.is_supervised = args.supervised;
        if !args.supervised && !topology.seed_files.is_empty() {
            return Err(format!(
                "`keyrum node` cannot load the `seed_files` of {}, because that needs every Region; load them once with \
                 `keyrum cluster up`, and remove the setting. For several hosts, move the result there with `keyrum \
                 cluster backup` and `keyrum cluster restore --config`",
                args.config.display()
            )
            .into());
        }
        let (data_dir, name) = find_node(args, &topology)?;
        // Only the first Region, the home Region, accepts changes to identities.
        let is_in_home = data_dir.manifest().regions.first().is_some_and(|home| home.name == name.region);
        let has_file = topology.identities.as_ref().is_some_and(|file| file.exists());
        topology.awaits_identity_file.send_replace(!args.supervised && is_in_home && has_file);
        let own_address = data_dir.node(&name).map(|entry| entry.address);
        if let (true, Some(Address::Ip(IpAddr::V4(own_ip)))) = (args.supervised, own_address)
            && !own_ip.is_loopback()
        {
            // A simulated host of the lab runs one node of each Region. Each node connects from its own address, so
            // that packet filters can tell the nodes apart.
            world.network = keyrum_runtime::network_with_source_addr(own_ip);
        }

        if let Some(warning) = topology.warning() {
            output::print_stderr(&format!("keyrum: {warning}"));
        }
        if !args.supervised {
            keyrum_node::data::store_changed_protections(data_dir.root(), &topology, &topology_text)?;
            keyrum_node::data::hide_from_git(data_dir.root());
            exposure::warn_about_exposed_files(&data_dir, &topology);
        }

        let unlock_file = args.unlock_args.unlock.as_deref();
        let unlock = match supervisor_keys {
            Some(unlock) => unlock,
            None => unlock::obtain_keys(&world, &data_dir, unlock_file, signals).await?,
        };

        if args.supervised && topology.test_clock {
            topology.key_stores.mocks = MockKeyStores::start(&world, data_dir.root())
                .await
                .map_err(|error| mock_key_stores_error(data_dir.root(), &error))?;
        }
        let entry =
            data_dir.node(&name).ok_or("this node was removed from the cluster; add a node with a new ID instead")?;
        // Under a supervisor, the endpoint in front of the nodes serves the console.
        if !args.supervised {
            topology.console = create_console(args, &world, &topology, &data_dir, &name, &entry)?;
        }
        Ok(Self { entry, unlock, data_dir, name, topology, world })
    }

    /// Returns a future that declares the topology's identities if this node is responsible for them, and that never
    /// completes.
    fn declare_identities(&self, is_supervised: bool) -> impl Future<Output = ()> {
        // Only the first Region, the home Region, accepts changes to identities. A standalone node of that Region
        // declares the topology's identities through its own admin API.
        let home = self.data_dir.manifest().regions.first();
        let declares_identities = !is_supervised && home.is_some_and(|home| home.name == self.name.region);
        let standalone = RunningCluster::standalone(&self.data_dir).ok();
        let admin_client = standalone.and_then(|standalone| standalone.admin(&self.world, &self.name));
        async move {
            let end_attempt = || _ = self.topology.awaits_identity_file.send_replace(false);
            if declares_identities
                && let Some(admin_client) = admin_client
                && let Some(file) = self.topology.identities.clone()
            {
                identities::declare_identities(self.name.clone(), admin_client, file, end_attempt).await;
            }
            end_attempt();
            std::future::pending().await
        }
    }

    /// Prints the URLs of a standalone node's API and console.
    fn print_addresses(&self, is_console_shared: bool) {
        let (name, entry, topology) = (&self.name, &self.entry, &self.topology);
        let listen_addr = entry.listen_address(entry.api);
        // Clients cannot connect to a wildcard listen address, so print the loopback address instead.
        let (scheme, local) = (topology.scheme(), connectable_addr(listen_addr));
        let api = format!("{scheme}://{}", entry.api_address());
        // The URL uses the IP address, because the console rejects most host names.
        let console = match (&topology.console, is_console_shared) {
            (None, _) => String::new(),
            (Some(_), false) => {
                format!("; its console is {scheme}://{local}{CONSOLE_PATH} (this machine only)")
            }
            (Some(_), true) => format!("; its console is {scheme}://{local}{CONSOLE_PATH} (open to other machines)"),
        };
        output::print_best_effort(&format!(
            "keyrum: node {name} accepts requests at {api}{console}; Ctrl-C stops it\n"
        ));
    }
}

/// Finds the node in its data directory.
fn find_node(args: &cli::Node, topology: &Topology) -> Result<(DataDir, NodeName), Failure> {
    let data = selection::data_dir_to_start(args.data.as_deref(), topology);
    keyrum_operator::ownership::warn_about_takeover(&data);
    let name = match args.node {
        Some(id) => NodeName { region: args.region.clone(), id },
        None => only_node(&DataDir::read(&data)?, &args.region)?,
    };
    let data_dir = DataDir::read_for_node(&data, &name)?;
    let data_dir = if args.supervised {
        // The supervisor has already applied the topology to the data directory, and holds the directory's lock.
        data_dir
    } else {
        data_dir.update_addresses(topology)?
    };
    Ok((data_dir, name))
}

/// Creates the console of a standalone node, unless the flags disable it.
fn create_console(
    args: &cli::Node,
    world: &World,
    topology: &Topology,
    data_dir: &DataDir,
    name: &NodeName,
    entry: &ManifestNode,
) -> Result<Option<Arc<dyn ConsoleHandler>>, Failure> {
    let Some(access) = console::access(&args.console, topology, data_dir, name)? else {
        return Ok(None);
    };
    let cluster = LocalCluster::at(data_dir.root().to_owned());
    let access =
        Access { read_only: !args.console_acts, own_address: Some(entry.listen_address(entry.api).ip()), ..access };
    Ok(Some(console::create(world, topology, &cluster, access)))
}

/// Returns the only node of a Region that this host runs.
fn only_node(data_dir: &DataDir, region: &Region) -> Result<NodeName, Failure> {
    data_dir.check_certificates()?;
    let (mut nodes, root) = (data_dir.own_nodes(), data_dir.root().display());
    nodes.retain(|node| node.region == *region);
    match &nodes[..] {
        [node] => Ok(node.clone()),
        [] => Err(format!(
            "the data directory {root} has no current node of {region}; to replace a removed node, run `keyrum cluster \
             add` and `keyrum cluster bundle` on the first host, and `keyrum cluster unpack` here"
        )
        .into()),
        _ => Err(format!("the data directory {root} has several nodes of {region}; choose one with --node").into()),
    }
}

/// Waits until `shutdown` completes or the node stops permanently. A node whose disk was full is restarted once there
/// is free space.
///
/// Returns the node, which the caller must stop, and the reason if it stopped with an error. Returns `None` if shutdown
/// was requested during a restart, when there is no node to stop.
async fn run_until_shutdown(
    shutdown: impl Future<Output = ()>,
    mut node: RunningNode,
    world: &World,
    data_dir: &DataDir,
    topology: &Topology,
    unlock: &Unlock,
) -> Result<Option<(RunningNode, Option<StopReason>)>, NodeError> {
    let mut shutdown = pin!(shutdown);
    let name = node.name.clone();
    loop {
        let reason = tokio::select! {
            () = &mut shutdown => return Ok(Some((node, None))),
            reason = node.stopped() => reason,
        };
        let Some(condition) = node.restart_condition() else {
            return Ok(Some((node, Some(reason))));
        };

        output::print_stderr(&format!(
            "keyrum: node {name} stopped: {reason}; it restarts automatically once {condition}"
        ));
        let storage = node.storage.clone();
        tokio::select! {
            () = &mut shutdown => return Ok(Some((node, None))),
            () = storage.wait_for_free_space() => {}
        }

        node.stop().await;
        node = tokio::select! {
            () = &mut shutdown => return Ok(None),
            started = restart_after_disk_full(&storage, world, data_dir, topology, &name, unlock) => started?,
        };
        output::print_stderr(&format!("keyrum: node {name} has restarted"));
    }
}

/// Restarts a node whose disk was full, and retries for as long as the disk fills up again.
async fn restart_after_disk_full(
    storage: &Arc<Storage>,
    world: &World,
    data_dir: &DataDir,
    topology: &Topology,
    name: &NodeName,
    unlock: &Unlock,
) -> Result<RunningNode, NodeError> {
    loop {
        match RunningNode::restart(storage, world, data_dir, topology, name, unlock).await {
            Err(error) if storage.is_full_again(&error).await => {
                output::print_stderr(&format!("keyrum: node {name} cannot restart yet: {error}"));
                storage.wait_for_free_space().await;
            }
            started => return started,
        }
    }
}

/// Waits until standard input closes. The parent process holds the other end, so this also detects that the parent has
/// exited.
pub(crate) async fn wait_for_stdin_close() {
    let mut input = tokio::io::stdin();
    let mut byte = [0];
    // The parent sends no more data. Both end of file and an error mean that the parent has exited.
    while matches!(input.read(&mut byte).await, Ok(1)) {}
}

/// Requests SIGCONT when the supervisor dies, so that a paused node resumes, sees that standard input has closed, and
/// exits. Does nothing outside Linux.
fn resume_on_parent_death() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::CONT)) {
        tracing::warn!(%error, "cannot set the parent-death signal; if `keyrum cluster up` dies while this node is \
             paused, the node will not exit");
    }
}
