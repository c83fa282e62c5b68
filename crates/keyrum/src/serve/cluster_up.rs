//! `keyrum cluster up`: one process per node, and the endpoint in front of them.
//!
//! This process runs the *supervisor*, which starts and stops the nodes as child processes, and executes the requests
//! that other `keyrum` commands send to its control socket. The endpoint proxies API requests to the nodes.

mod plan;
mod topology_copy;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use keyrum_console::Access;
use keyrum_control::api::ControlServer;
use keyrum_control::controller::LocalCluster;
use keyrum_control::discovery;
use keyrum_control::host::child::ChildHost;
use keyrum_control::host::proxy::{ProxyEndpoint, ProxyEndpointError};
use keyrum_control::signals::{INTERRUPTED, Signals};
use keyrum_control::supervisor::protocol::ControlSocket;
use keyrum_control::supervisor::{Listeners, Supervisor, SupervisorSettings};
use keyrum_node::assembly::{attestation_roots, check_data};
use keyrum_node::data::{DataDir, UnlistedRegions};
use keyrum_node::key_stores::MockKeyStores;
use keyrum_node::topology::Topology;
use keyrum_operator::exposure::network::Exposure;
use keyrum_operator::unlock;
use keyrum_runtime::World;
use keyrum_server::http::Server;
use keyrum_terminal::output;

use self::plan::Plan;
use super::dev::hooks::READY;
use crate::commands::xks::mock_key_stores_error;
use crate::serve::data_dir::claim_data_dir;
use crate::serve::layout::input_files;
use crate::serve::{banner, console};
use crate::{Failure, cli, comparison, notices, selection};

const MULTI_HOST_ERROR: &str = "nothing was started: the topology file places nodes on several machines, and \
     `keyrum cluster up` runs nodes only on this one. Prepare each machine with `keyrum cluster bundle`, and start \
     its nodes with `keyrum node` (see `keyrum cluster bundle --help`)";

/// Runs the cluster until it receives a signal or a stop request.
pub(crate) async fn run(args: cli::Up) -> Result<ExitCode, Failure> {
    let mut signals = Signals::catch()?;
    let world = World::real();
    let Some((plan, args)) = signals.unless_interrupted(move || (load_plan(&args), args)).await else {
        return Ok(ExitCode::from(INTERRUPTED));
    };
    let Plan { topology, text, contents } = plan?;
    // Validate these settings once here. Otherwise every node would read their files and fail separately.
    let _ = attestation_roots(topology.emulation.attestation_root.as_deref())?;
    let _ = topology.key_stores.load_backends()?;

    let data_dir = prepare_data_dir(&args, &world, &topology, &text)?;
    let root = data_dir.root().to_owned();
    let unlock_file = args.unlock_args.unlock.as_deref();
    let unlock = unlock::obtain_keys(&world, &data_dir, unlock_file, &mut signals).await?;
    let config = topology_copy::write(&root, args.config.as_deref(), &topology, &text)?;
    let console_access = match data_dir.nodes().first() {
        Some(node) => console::access(&args.console, &topology, &data_dir, node)?,
        None => None,
    };

    // Create the supervisor, and open the endpoint and the control socket.
    let host = Arc::new(ChildHost {
        program: std::env::current_exe()?,
        config,
        unlock: Arc::new(unlock),
        proxy: ProxyEndpoint::new(&world, &topology, &data_dir).preferring_leaders(&topology),
        power_loss: args.power_loss.clone(),
        networks: args.host.clone(),
    });
    let settings = SupervisorSettings {
        project: args.project.project.as_deref().map(std::path::absolute).transpose()?,
        inputs: input_files(&topology.deployment()),
        ready_file: args.ready_file.clone(),
        operator: discovery::load_operator(&data_dir)?,
        api_faults: host.proxy.api_faults.clone(),
        runs_program: false,
        first_use: false,
        is_disposable: false,
        client_context: topology.emulation.client_context.clone(),
        provision: Arc::new(contents),
    };
    let cluster_id = data_dir.manifest().cluster_id.clone();
    let supervisor = Supervisor::new(&world, data_dir, host.clone(), settings);

    let has_console = console_access.is_some();
    let server = open_endpoint(&args, &world, &topology, &host, &supervisor, console_access).await?;
    let exposure = Exposure {
        credentials: topology.credentials,
        control: false,
        console: has_console && args.console.share_console,
    };
    exposure.warn(&[server.local_addr()]);

    let socket = ControlSocket::bind(&root, &cluster_id).map_err(|error| {
        supervisor.data_dir().discard();
        format!("{error}; choose another data directory with --data")
    })?;
    run_until_stopped(&supervisor, server, &socket, &topology, has_console, &mut signals).await
}

/// Loads the topology and the deployment, and checks that this command can run them.
fn load_plan(args: &cli::Up) -> Result<Plan, Failure> {
    let mut plan = Plan::read(args)?;
    let topology = &mut plan.topology;
    notices::warn_about_unknown(topology.regions.iter().map(|region| region.name.get_ref()));
    topology.bind = args.bind.unwrap_or(topology.bind);
    if args.power_loss.is_some() && !topology.test_clock {
        return Err("--power-loss discards writes, so it requires a test cluster (`test_clock = true` in the \
                    topology file)"
            .into());
    }
    // The simulated hosts of the lab (--host) are an exception: they share one machine and one data directory.
    if topology.is_multi_host() && args.host.is_empty() {
        return Err(MULTI_HOST_ERROR.into());
    }
    Ok(plan)
}

/// Claims the data directory, and prepares it for the nodes.
fn prepare_data_dir(args: &cli::Up, world: &World, topology: &Topology, text: &str) -> Result<DataDir, Failure> {
    let data = selection::data_dir_to_start(args.data.as_deref(), topology);
    keyrum_operator::ownership::warn_about_takeover(&data);
    topology_copy::check(&data, args, topology, text)?;
    let ready_file = args.ready_file.as_deref();
    let data_dir = claim_data_dir(world, &data, topology, UnlistedRegions::Run, ready_file)?;
    // Only a majority of each Region's nodes must still have their data. The others can be replaced while the cluster
    // runs.
    let require_all_nodes = false;
    check_data(&data_dir, require_all_nodes)?;
    if topology.test_clock {
        let root = data_dir.root();
        MockKeyStores::prepare_files(world, root).map_err(|error| mock_key_stores_error(root, &error))?;
    }
    Ok(data_dir)
}

fn local_cluster(supervisor: &Arc<Supervisor>) -> LocalCluster {
    LocalCluster { directory: supervisor.data_dir().root().to_owned(), supervisor: Some(supervisor.clone()) }
}

/// Opens the endpoint, with the control API and the console.
async fn open_endpoint(
    args: &cli::Up,
    world: &World,
    topology: &Topology,
    host: &ChildHost,
    supervisor: &Arc<Supervisor>,
    console_access: Option<Access>,
) -> Result<Server, Failure> {
    let cluster = local_cluster(supervisor);
    let control = ControlServer::for_topology(cluster.clone(), topology);
    let console = console_access.map(|mut console_access| {
        console_access.control_api = control.is_enabled();
        console::create(world, topology, &cluster, console_access)
    });

    let config = args.config.as_deref().unwrap_or(Path::new(""));
    let server = host.proxy.listen(world, topology, config, console, control);
    // If the start fails before any node has run, `discard` removes the files of a newly created data directory.
    let server = server.await.inspect_err(|_| supervisor.data_dir().discard());
    server.map_err(|error| match error {
        ProxyEndpointError::CannotListen { addr, cause, .. } if args.config.is_none() || args.port.is_some() => {
            format!("cannot listen on {addr} ({cause}); choose another --port (0 picks a free port) or --bind address")
                .into()
        }
        other => other.into(),
    })
}

/// Starts the nodes, serves the control socket until a stop request or a signal arrives, and shuts the cluster down.
async fn run_until_stopped(
    supervisor: &Arc<Supervisor>,
    server: Server,
    socket: &ControlSocket,
    topology: &Topology,
    has_console: bool,
    signals: &mut Signals,
) -> Result<ExitCode, Failure> {
    let addr = server.local_addr();
    let listeners = Listeners {
        endpoint: format!("{}://{addr}", topology.scheme()),
        scheme: topology.scheme(),
        socket: Some(socket.path().to_owned()),
    };

    // This future completes only if the start fails. After a successful start, the cluster runs until a stop request or
    // a signal.
    let start_and_announce = async {
        supervisor.start(listeners).await?;
        comparison::warn_at_start(local_cluster(supervisor)).await;
        let addresses = supervisor.publish_ready_file()?;
        let is_ephemeral = false;
        banner::print(&addresses, &supervisor.data_dir(), &[addr], is_ephemeral, has_console);
        output::print_best_effort(READY);
        match supervisor.report_leadership().await {}
    };
    let outcome: Result<(), Failure> = tokio::select! {
        failed = start_and_announce => failed,
        served = supervisor.serve(Some(socket)) => served.map_err(Failure::from),
        () = supervisor.wait_for_interrupt(async || signals.next().await) => Ok(()),
    };

    supervisor.begin_shutdown();
    let stopped_gracefully = tokio::select! {
        () = async { server.stop().await; supervisor.stop().await } => true,
        // A second signal skips the wait. The nodes stop when this process exits.
        () = signals.next() => false,
    };
    supervisor.release_directory();

    outcome?;
    if !stopped_gracefully {
        return Ok(ExitCode::from(INTERRUPTED));
    }
    output::print_best_effort(&format!("keyrum: stopped; the data is in {}\n", supervisor.data_dir().root().display()));
    Ok(ExitCode::SUCCESS)
}
