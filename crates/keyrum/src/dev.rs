//! `keyrum dev`: every Region and node in one process, and one endpoint for all of them.
//!
//! Each node has its own store and listeners and uses mutual TLS over loopback, as under `cluster up`.

mod command;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;

use keyrum_console::Access;
use keyrum_control::api::ControlServer;
use keyrum_control::client_environment::ClientEnvironment;
use keyrum_control::controller::LocalCluster;
use keyrum_control::ephemeral;
use keyrum_control::host::in_process::InProcessHost;
use keyrum_control::protocol::Socket;
use keyrum_control::run_file::{Addresses, remove_ready_file};
use keyrum_control::signals::{INTERRUPTED, Signals};
use keyrum_control::supervisor::{Listeners, Provision, Settings, Supervisor};
use keyrum_emulator::hooks::DevHooks;
use keyrum_emulator::init_scripts::InitScripts;
use keyrum_emulator::seed::{Place, Seeds};
use keyrum_node::assembly::{
    NodeError, api_options, api_tls, attestation_roots, check_data, endpoint_settings,
};
use keyrum_node::data::{DataError, DataFolder, Unnamed};
use keyrum_node::key_stores::StandIns;
use keyrum_node::output;
use keyrum_node::topology::{AuditPlan, Topology};
use keyrum_operator::exposed;
use keyrum_operator::exposed::network::Exposure;
use keyrum_operator::identities::IdentitiesFile;
use keyrum_operator::key_files;
use keyrum_operator::unlock;
use keyrum_runtime::{Tasks, World};
use keyrum_server::Endpoint;
use keyrum_server::answers::Answers;
use keyrum_types::{NodeId, Region};
use tokio::time::Instant;

use crate::listen::EndpointListeners;
use crate::node::orphaned;
use crate::xks::no_stand_ins;
use crate::{Failure, banner, cli, console};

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
        return Err(
            "`--until-stdin-closes` and `--unlock -` both need standard input; pass a file to --unlock instead"
                .into(),
        );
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
        // Commands must not find the private cluster of a command or a test fixture.
        let discoverable = args.command.is_empty() && !args.until_stdin_closes;
        Some(ephemeral::create(discoverable).map_err(|error| {
            format!(
                "cannot create a temporary directory for --ephemeral ({error}); set the environment variable TMPDIR \
                 to a writable directory, or use --data"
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
        remove_ready_file(args.ready_file.as_deref())?;
    }
    let folder = folder?;
    exposed::name_all(&folder, &topology);
    key_files::name_missing(&folder);
    let unlock =
        unlock::obtain(&world, &folder, args.opener.unlock.as_deref(), &mut signals).await?;
    let (root, cluster_id) = (folder.root().to_owned(), folder.record().cluster_id.clone());
    StandIns::furnish(&world, &root).map_err(|error| no_stand_ins(&root, &error))?;
    let started = StandIns::start(&world, &root).await;
    topology.key_stores.stand_ins = started.map_err(|error| no_stand_ins(&root, &error))?;
    check_data(&folder, true)?;

    let runs_command = !args.command.is_empty();
    let host = InProcessHost::new(&world, topology.clone(), unlock);
    let api_faults = Arc::<Answers>::default();
    let contents = Contents {
        host: host.clone(),
        identities,
        seeds,
        // A user who holds replicas in the state Creating wants to see it.
        waits_for_replicas: topology.hold_transient.is_zero(),
        runs_command,
    };
    let settings = Settings {
        ready_file: args.ready_file,
        operator: None,
        api_faults: Some(api_faults.clone()),
        runs_command,
        provision: contents.into_provision(),
    };
    let supervisor = Supervisor::new(&world, folder, host.clone(), settings);
    let cluster = LocalCluster {
        directory: root.clone(),
        supervisor: Some(supervisor.clone()),
    };
    let hooks = Arc::new(DevHooks {
        supervisor: supervisor.clone(),
        host: host.clone(),
        scripts: scripts.clone(),
        started: Instant::now(),
    });
    let console = (!args.console.no_console).then(|| {
        let access = Access {
            shared: args.console.share_console,
            ..Access::default()
        };
        console::create(&world, &topology, &cluster, access)
    });
    let settings = endpoint_settings(&topology, topology.reads());
    let endpoint = Endpoint::new(host.routes(), settings, Some(hooks))
        .measuring(host)
        .with_answers(api_faults)
        .with_control(ControlServer::open(cluster))
        .with_console(console);
    let endpoint = match topology.request_quotas {
        true => endpoint.counting(),
        false => endpoint,
    };
    let options = api_options(&topology, tls);
    let addrs = ports.iter().map(|&port| SocketAddr::new(args.bind, port));
    let front = match EndpointListeners::open(&world, addrs, endpoint, &options).await {
        Ok(front) => front,
        Err(error) => {
            supervisor.folder().discard();
            return Err(error.into());
        }
    };

    let exposure = Exposure {
        credentials: topology.credentials,
        control: true,
        console: args.console.share_console && !args.console.no_console,
    };
    exposure.warn(&front.addrs());
    // Not every file system has sockets, and the cluster is useful without one.
    let socket = Socket::bind(&root, &cluster_id).inspect_err(|error| {
        output::remark(&format!(
            "keyrum: {error}. Without this control socket, commands that kill or pause nodes require --endpoint"
        ));
    });
    let socket = socket.ok();
    let session = Session {
        supervisor: &supervisor,
        addrs: front.addrs(),
        ephemeral,
        has_console: !args.console.no_console,
        scripts,
        command: args.command,
        until_stdin_closes: args.until_stdin_closes,
    };
    let listeners = Listeners {
        endpoint: format!("{}://{}", topology.scheme(), front.main_addr()),
        scheme: topology.scheme(),
        socket: socket.as_ref().map(|socket| socket.path().to_owned()),
    };
    let outcome = tokio::select! {
        outcome = session.run(listeners, &mut signals) => outcome,
        served = supervisor.serve(socket.as_ref()) => served.map(|()| ExitCode::SUCCESS).map_err(Failure::from),
    };
    drop(socket);
    supervisor.withdraw();
    tokio::select! {
        () = async { front.stop().await; supervisor.stop().await } => {}
        () = signals.next() => return Ok(ExitCode::from(INTERRUPTED)),
    }
    let code = outcome?;
    let farewell = match temporary {
        None => format!("the data is in {}", std::path::absolute(data)?.display()),
        Some(folder) => {
            let path = folder.path().to_owned();
            folder.close()?;
            format!("removed the temporary data in {}", path.display())
        }
    };
    // Whoever runs a command is told of what is left.
    if !runs_command || !ephemeral {
        say(runs_command, &format!("keyrum: stopped; {farewell}\n"));
    }
    Ok(code)
}

/// Prints to standard output, unless that belongs to a command.
fn say(runs_command: bool, text: &str) {
    match runs_command {
        true => output::remark(text.trim_end()),
        false => output::say(text),
    }
}

/// The identities and keys that exist from the start, and again after each reset.
struct Contents {
    host: Arc<InProcessHost>,
    identities: Option<IdentitiesFile>,
    seeds: Option<Seeds>,
    waits_for_replicas: bool,
    runs_command: bool,
}

impl Contents {
    fn into_provision(self) -> Provision {
        let contents = Arc::new(self);
        Box::new(move |home| {
            let contents = contents.clone();
            Box::pin(async move {
                if let Some(identities) = &contents.identities {
                    say(contents.runs_command, &identities.declare(&home).await?);
                }
                if let Some(seeds) = &contents.seeds {
                    let services = contents.host.services();
                    let nodes = services.iter().map(|(region, node)| (region.clone(), node));
                    let nodes = nodes.collect();
                    let planted = seeds.plant(&nodes, contents.waits_for_replicas).await?;
                    say(contents.runs_command, &planted);
                }
                Ok(())
            })
        })
    }
}

/// The line that whoever starts LocalStack waits for.
const READY: &str = "Ready.\n";

/// What happens between the start of the nodes and their stop.
struct Session<'s> {
    supervisor: &'s Arc<Supervisor>,
    addrs: Vec<SocketAddr>,
    ephemeral: bool,
    has_console: bool,
    /// Run once the cluster is up, before it is announced.
    scripts: Arc<InitScripts>,
    /// Runs beside the cluster, and owns standard output.
    command: Vec<OsString>,
    until_stdin_closes: bool,
}

impl Session<'_> {
    /// Starts the cluster, and waits for an interrupt or for the command to exit.
    async fn run(&self, listeners: Listeners, signals: &mut Signals) -> Result<ExitCode, Failure> {
        let mut closed = pin!(async {
            match self.until_stdin_closes {
                true => orphaned().await,
                false => std::future::pending().await,
            }
        });
        let addresses = tokio::select! {
            started = self.start(listeners) => started?,
            () = self.interrupted(signals) => return Ok(match self.command.is_empty() {
                true => ExitCode::SUCCESS,
                // It was never run.
                false => ExitCode::from(INTERRUPTED),
            }),
            () = &mut closed => return Ok(ExitCode::SUCCESS),
        };
        let surroundings = ClientEnvironment {
            endpoint: addresses.endpoint,
            regions: addresses
                .regions
                .into_iter()
                .map(|(name, _)| name)
                .collect(),
            data: std::path::absolute(self.supervisor.folder().root())?,
        };
        let command = async {
            match &self.command[..] {
                [] => {
                    self.interrupted(signals).await;
                    Ok(ExitCode::SUCCESS)
                }
                command => command::run(command, &surroundings, signals).await,
            }
        };
        tokio::select! {
            code = command => Ok(code?),
            () = &mut closed => Ok(ExitCode::SUCCESS),
        }
    }

    async fn interrupted(&self, signals: &mut Signals) {
        let interrupted = async || signals.next().await;
        self.supervisor.wait_for_interrupt(interrupted).await;
    }

    async fn start(&self, listeners: Listeners) -> Result<Addresses, Failure> {
        let addresses = self.supervisor.start(listeners).await?;
        let region = addresses.first_region();
        self.scripts.run(&addresses.endpoint, region).await;
        let addresses = self.supervisor.announce()?;
        if self.command.is_empty() {
            let folder = self.supervisor.folder();
            banner::print(
                &addresses,
                &folder,
                &self.addrs,
                self.ephemeral,
                self.has_console,
            );
            output::say(READY);
        }
        Ok(addresses)
    }
}
