//! `keyrum dev`: every Region and node in one process, and one endpoint for all of them.
//!
//! Each node has its own store and listeners and uses mutual TLS over loopback, as under `cluster up`. The *supervisor*
//! starts and stops the nodes, and executes the requests that other `keyrum` commands send to its control socket. A
//! Region that is not running yet can start on *first use*: a gate in front of the endpoint holds each request until
//! its Region runs. The *local-kms port* imitates the emulator of that name.

mod first_use;
pub(super) mod hooks;
mod init_scripts;
pub(super) mod local_kms_env;
mod localstack;
mod program;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use keyrum_console::Access;
use keyrum_control::api::ControlServer;
use keyrum_control::controller::{Controller, LocalCluster};
use keyrum_control::discovery::client_environment::ClientEnvironment;
use keyrum_control::discovery::ephemeral;
use keyrum_control::discovery::own_identity::OwnIdentity;
use keyrum_control::discovery::run_file::ClusterAddresses;
use keyrum_control::host::NodeHost as _;
use keyrum_control::host::in_process::InProcessHost;
use keyrum_control::provision::wait_for_deliveries;
use keyrum_control::signals::{INTERRUPTED, Signals};
use keyrum_control::supervisor::protocol::ControlSocket;
use keyrum_control::supervisor::{Listeners, Supervisor, SupervisorSettings};
use keyrum_control::test_protocol::{Outcome, is_strict_by_default};
use keyrum_crypto::Unlock;
use keyrum_endpoint::api_faults::ApiFaults;
use keyrum_endpoint::forward::Upstream;
use keyrum_endpoint::{Endpoint, LocalKmsPort, RequestScope};
use keyrum_node::assembly::{NodeError, api_options, api_tls, attestation_roots, check_data, endpoint_settings};
use keyrum_node::data::{DataDir, UnlistedRegions};
use keyrum_node::deployment::Deployment;
use keyrum_node::key_stores::MockKeyStores;
use keyrum_node::topology::{AuditPlan, Topology};
use keyrum_operator::exposure::network::Exposure;
use keyrum_operator::unlock;
use keyrum_provision::contents::{InitialContents, SeedOptions, SummaryOutput};
use keyrum_provision::first_use::FirstUsePolicy;
use keyrum_runtime::{Tasks, World};
use keyrum_server::http::Tls;
use keyrum_terminal::output;
use tempfile::TempDir;
use tokio::time::Instant;

use self::first_use::FirstUseGate;
use self::hooks::{DevHooks, READY};
use self::init_scripts::InitScripts;
use crate::commands::xks::mock_key_stores_error;
use crate::serve::data_dir::{claim_data_dir, require_stored_protections};
use crate::serve::layout::Layout;
use crate::serve::listen::EndpointListeners;
use crate::serve::node::wait_for_stdin_close;
use crate::serve::{banner, console, listen};
use crate::{Failure, cli, comparison};

/// Runs the cluster until it receives a signal or a stop request, or until its program exits.
pub(crate) async fn run(args: cli::Dev, tasks: Tasks) -> Result<ExitCode, Failure> {
    let mut signals = Signals::catch()?;
    let mut world = World::real();
    world.tasks = tasks;
    check_stdin_flags(&args)?;
    is_strict_by_default()?;
    let Some((layout, args)) = signals.unless_interrupted(move || (Layout::for_dev(&args), args)).await else {
        return Ok(ExitCode::from(INTERRUPTED));
    };
    let mut layout = layout?;
    let scripts = InitScripts::find(&args.init)?;
    if let Some(url) = &args.forward {
        listen::check_upstream(url, &args.ports())?;
    }
    let (mut topology, tls) = build_topology(&args, &layout)?;
    layout.contents.waits_for_replicas = !topology.holds_seeded_replicas();
    if !args.program.is_empty() {
        layout.contents.summary = SummaryOutput::Stderr;
    }
    let temp_dir = create_temp_dir(&args)?;
    let data = temp_dir.as_ref().map_or(args.data(), |dir| dir.path().to_owned());
    require_stored_protections(&data, &topology)?;
    keyrum_operator::ownership::warn_about_takeover(&data);
    let (dir, unlock) = prepare_data_dir(&args, &world, &data, &mut topology, &mut signals).await?;
    let (root, cluster_id) = (dir.root().to_owned(), dir.manifest().cluster_id.clone());

    // Assemble the supervisor and the endpoint. No node starts until `Session::run`.
    let assembly = Assembly::new(&args, &world, &topology, unlock);
    let supervisor = assembly.supervisor(dir, Arc::new(layout.contents), layout.inputs, &layout.policy);
    let hooks = assembly.hooks(&supervisor, scripts, layout.has_data);
    let first_use = FirstUseGate::new(supervisor.clone(), &assembly.host, layout.policy);
    let cluster = LocalCluster { directory: root.clone(), supervisor: Some(supervisor.clone()) };
    let control = ControlServer::open(cluster.clone());
    let endpoint = assembly.endpoint(&cluster, &control, &hooks, &first_use);
    let opened = assembly.open_ports(&hooks, &endpoint, &first_use, tls, layout.local_kms);
    let (api_listeners, local_kms_addr) = opened.await?;
    let socket = bind_control_socket(&root, &cluster_id);

    // Run the cluster until it is time to shut down.
    let session = Session {
        args: &args,
        supervisor: &supervisor,
        addrs: api_listeners.addrs(),
        control,
        hooks,
        first_use,
        local_kms_addr,
    };
    let listeners = Listeners {
        endpoint: format!("{}://{}", topology.scheme(), api_listeners.main_addr()),
        scheme: topology.scheme(),
        socket: socket.as_ref().map(|socket| socket.path().to_owned()),
    };
    let outcome = tokio::select! {
        outcome = session.run(listeners, &mut signals) => outcome,
        served = supervisor.serve(socket.as_ref()) => served.map(|()| ExitCode::SUCCESS).map_err(Failure::from),
    };
    drop(socket);
    supervisor.begin_shutdown();
    // Shut down gracefully, unless a second signal arrives.
    tokio::select! {
        () = async { api_listeners.stop().await; supervisor.stop().await } => {}
        () = signals.next() => return Ok(ExitCode::from(INTERRUPTED)),
    }
    let code = outcome?;
    finish_with_data(&args, temp_dir, &data)?;
    Ok(code)
}

/// Runs `work` on a temporary cluster that has a deployment's contents, one node in each Region and no endpoint.
/// Its RSA keys have no usable material.
pub(crate) async fn with_private_cluster<T>(
    deployment: Deployment,
    seed_options: SeedOptions,
    tasks: Tasks,
    work: impl AsyncFnOnce(LocalCluster, &InitialContents) -> T,
) -> Result<T, Failure> {
    // `--until-stdin-closes` hides the cluster from other commands.
    let line = "keyrum dev --ephemeral --until-stdin-closes --nodes=1 --port=0";
    let cli::CliCommand::Dev(mut args) = cli::parser::parse(line.split(' '))?.command else {
        unreachable!("the parsed command line is `keyrum dev`")
    };
    args.deployment = deployment;
    args.seed_options = seed_options;

    let mut signals = Signals::catch()?;
    let mut world = World::real();
    world.tasks = tasks;
    let (layout, args) =
        signals.unless_interrupted(move || (Layout::for_dev(&args), args)).await.ok_or("interrupted")?;
    let mut layout = layout?;
    layout.contents.summary = SummaryOutput::Discard;
    layout.contents.skip_rsa_generation();
    let (mut topology, _) = build_topology(&args, &layout)?;
    // `work` examines the result of the deployment, not its progress.
    topology.emulation.hold_transient = None;
    topology.required_waits = None;

    let temp_dir = create_temp_dir(&args)?.expect("the cluster is ephemeral");
    let (dir, unlock) = prepare_data_dir(&args, &world, temp_dir.path(), &mut topology, &mut signals).await?;
    let directory = dir.root().to_owned();
    let contents = Arc::new(layout.contents);
    let assembly = Assembly::new(&args, &world, &topology, unlock);
    let supervisor = assembly.supervisor(dir, contents.clone(), layout.inputs, &layout.policy);

    let session = async {
        let listeners =
            Listeners { endpoint: "http://127.0.0.1:0".to_owned(), scheme: topology.scheme(), socket: None };
        supervisor.start(listeners).await?;
        wait_for_deliveries(&assembly.host.local_services()).await;
        let supervisor = Some(supervisor.clone() as _);
        Ok(work(LocalCluster { directory, supervisor }, &contents).await)
    };
    let outcome = tokio::select! {
        outcome = session => outcome,
        () = signals.next() => Err("interrupted".into()),
    };

    supervisor.begin_shutdown();
    supervisor.stop().await;
    outcome
}

fn check_stdin_flags(args: &cli::Dev) -> Result<(), Failure> {
    if args.until_stdin_closes && args.unlock_args.reads_standard_input() {
        return Err(
            "`--until-stdin-closes` and `--unlock -` both need standard input; pass a file to --unlock instead".into(),
        );
    }
    Ok(())
}

/// Builds the topology from the flags, because `keyrum dev` has no topology file. Also loads the certificate of
/// `--tls-cert`.
fn build_topology(args: &cli::Dev, layout: &Layout) -> Result<(Topology, Option<Tls>), Failure> {
    let port = args.ports()[0];
    let mut topology = Topology::for_dev(&layout.regions, port, args.bind, layout.account)?;
    topology.emulation = args.deployment.emulation.clone();
    topology.set_required_waits(args.require_waits);
    topology.set_timing(keyrum_consensus::Timing::new(args.heartbeat, args.election_timeout)?);
    topology.allow_origins = args.allow_origin.clone();
    topology.set_weakest_reads(args.weakest_reads)?;
    topology.key_stores = args.key_stores.to_settings();
    // Validate the attestation roots once here. Otherwise every node would read the file and fail separately.
    let _ = attestation_roots(topology.emulation.attestation_root.as_deref())?;
    // Let the tags of a CreateKey request choose the key's ID and material, as in LocalStack.
    topology.custom_tags = true;

    topology.tls_cert = args.tls_cert.clone();
    topology.tls_key = args.tls_key.clone();
    let tls = api_tls(&topology).map_err(NodeError::from)?;
    topology.audit = args.audit.clone().map(|dir| AuditPlan {
        folder: dir,
        required: args.audit_required,
        sync: false,
        file_mib: None,
        files: None,
    });
    Ok((topology, tls))
}

/// Creates the temporary directory of an ephemeral cluster, whose writes need not be synced to disk.
fn create_temp_dir(args: &cli::Dev) -> Result<Option<TempDir>, Failure> {
    if !args.is_ephemeral() {
        return Ok(None);
    }
    keyrum_types::durability::declare_disposable();
    // Other `keyrum` commands must not discover the private cluster of `keyrum dev -- COMMAND` or of a test fixture.
    let discoverable = args.program.is_empty() && !args.until_stdin_closes;
    let dir = ephemeral::create(discoverable).map_err(|error| {
        format!(
            "cannot create a temporary directory for --ephemeral ({error}); set the environment variable TMPDIR \
             to a writable directory, or use --data"
        )
    })?;
    Ok(Some(dir))
}

/// Claims the data directory, unlocks its keys, and starts the mock key stores, which it adds to `topology`.
async fn prepare_data_dir(
    args: &cli::Dev,
    world: &World,
    data: &Path,
    topology: &mut Topology,
    signals: &mut Signals,
) -> Result<(DataDir, Unlock), Failure> {
    let ready_file = args.ready_file.as_deref();
    let dir = claim_data_dir(world, data, topology, UnlistedRegions::Reject, ready_file)?;
    let unlock_file = args.unlock_args.unlock.as_deref();
    let unlock = unlock::obtain_keys(world, &dir, unlock_file, signals).await?;
    let root = dir.root();
    MockKeyStores::prepare_files(world, root).map_err(|error| mock_key_stores_error(root, &error))?;
    let started = MockKeyStores::start(world, root).await;
    topology.key_stores.mocks = started.map_err(|error| mock_key_stores_error(root, &error))?;
    let require_all_nodes = true;
    check_data(&dir, require_all_nodes)?;
    Ok((dir, unlock))
}

/// Binds the control socket, or prints a warning. Some file systems do not support Unix sockets, and the cluster is
/// still useful without the control socket.
fn bind_control_socket(root: &Path, cluster_id: &str) -> Option<ControlSocket> {
    let socket = ControlSocket::bind(root, cluster_id).inspect_err(|error| {
        output::print_stderr(&format!(
            "keyrum: {error}. Without this control socket, commands that kill or pause nodes require --endpoint"
        ));
    });
    socket.ok()
}

/// Removes the temporary directory of a stopped cluster, if it has one, and reports what happened to the data.
fn finish_with_data(args: &cli::Dev, temp_dir: Option<TempDir>, data: &Path) -> Result<(), Failure> {
    let data_note = match temp_dir {
        None => format!("the data is in {}", std::path::absolute(data)?.display()),
        Some(dir) => {
            let path = dir.path().to_owned();
            dir.close()?;
            format!("removed the temporary data in {}", path.display())
        }
    };
    let runs_program = !args.program.is_empty();
    // After a program, print this message only if data remains on disk.
    if !runs_program || !args.is_ephemeral() {
        print_status(runs_program, &format!("keyrum: stopped; {data_note}\n"));
    }
    Ok(())
}

/// Prints to standard output, or to standard error if the user's program owns standard output.
fn print_status(runs_program: bool, text: &str) {
    if runs_program { output::print_stderr(text.trim_end()) } else { output::print_best_effort(text) }
}

/// The settings and parts from which both the supervisor and the endpoint are built.
struct Assembly<'a> {
    args: &'a cli::Dev,
    world: &'a World,
    topology: &'a Topology,
    host: Arc<InProcessHost>,
    api_faults: Arc<ApiFaults>,
}

impl<'a> Assembly<'a> {
    fn new(args: &'a cli::Dev, world: &'a World, topology: &'a Topology, unlock: Unlock) -> Self {
        Self {
            args,
            world,
            topology,
            host: InProcessHost::new(world, topology.clone(), unlock),
            api_faults: Arc::default(),
        }
    }

    /// Creates the supervisor, which provisions `contents` once the nodes run.
    fn supervisor(
        &self,
        dir: DataDir,
        contents: Arc<InitialContents>,
        inputs: Vec<PathBuf>,
        policy: &FirstUsePolicy,
    ) -> Arc<Supervisor> {
        let runs_program = !self.args.program.is_empty();
        let settings = SupervisorSettings {
            ready_file: self.args.ready_file.clone(),
            project: self.args.choice.project.clone(),
            inputs,
            operator: None,
            api_faults: Some(self.api_faults.clone()),
            runs_program,
            first_use: policy.is_enabled,
            is_disposable: self.args.is_disposable(),
            client_context: self.topology.emulation.client_context.clone(),
            provision: contents,
        };
        Supervisor::new(self.world, dir, self.host.clone(), settings)
    }

    /// Creates the hooks through which the endpoint runs init scripts, resets the cluster and forwards requests.
    fn hooks(&self, supervisor: &Arc<Supervisor>, scripts: InitScripts, has_data: bool) -> Arc<DevHooks> {
        let (args, world, topology) = (self.args, self.world, self.topology);
        Arc::new(DevHooks {
            supervisor: supervisor.clone(),
            host: self.host.clone(),
            scripts,
            scripts_target: OnceLock::new(),
            upstream: args.forward.clone().map(|url| {
                let upstream = Upstream::new(url, world.network.clone(), supervisor.data_dir().root());
                let upstream = upstream.enforcing_iam(topology.enforces_iam()).serving_tagging(args.serve_tagging);
                let upstream = upstream.with_service_calls(args.service_calls.into());
                Arc::new(upstream.with_api_faults(self.api_faults.clone()))
            }),
            required_waits: topology.required_waits.clone(),
            is_disposable: args.is_disposable(),
            had_data: has_data.into(),
            runs_program: !args.program.is_empty(),
            started: Instant::now(),
        })
    }

    /// Creates the endpoint, with the control API and the console.
    fn endpoint(
        &self,
        cluster: &LocalCluster,
        control: &Arc<ControlServer>,
        hooks: &Arc<DevHooks>,
        first_use: &Arc<FirstUseGate>,
    ) -> Arc<Endpoint> {
        let args = self.args;
        let world = self.world;
        let topology = self.topology;

        let console = (!args.console.no_console).then(|| {
            let policy = first_use.policy().clone();
            let access = Access {
                startable_regions: Some(Box::new(move || policy.admitted())),
                shared: args.console.share_console,
                control_api: true,
                ..Access::default()
            };
            console::create(world, topology, cluster, access)
        });

        let settings = endpoint_settings(topology, topology.reads());
        let endpoint = Endpoint::new(self.host.routes(), settings, Some(hooks.clone()))
            .with_gate(first_use.clone())
            .with_upstream(hooks.upstream.clone())
            .with_node_metrics(self.host.clone())
            .with_api_faults(self.api_faults.clone())
            .with_control(control.clone())
            .with_console(console);
        // Each node enforces request quotas separately, so send all of a Region's requests to its leader.
        Arc::new(if topology.emulation.quota_factor().is_some() {
            endpoint.with_leader_only_routing()
        } else {
            endpoint
        })
    }

    /// Opens the endpoint's ports, and warns if they expose the cluster. Also returns the address of the local-kms
    /// port, if there is one.
    async fn open_ports(
        &self,
        hooks: &DevHooks,
        endpoint: &Arc<Endpoint>,
        first_use: &Arc<FirstUseGate>,
        tls: Option<Tls>,
        local_kms: Option<(u16, RequestScope)>,
    ) -> Result<(EndpointListeners, Option<SocketAddr>), Failure> {
        let (args, world, topology) = (self.args, self.world, self.topology);
        // Without --tls-cert, each port serves both HTTP and HTTPS, with a self-signed certificate.
        let certs = hooks.supervisor.data_dir().certs();
        let tls = tls.or_else(|| listen::optional_tls(world, &certs));
        let mut options = api_options(topology, tls);
        options.forwarder = hooks.upstream.clone().map(|upstream| upstream as _);
        let ports = args.ports();
        let addrs = ports.iter().map(|&port| SocketAddr::new(args.bind, port));
        let mut api_listeners = match EndpointListeners::open(world, addrs, endpoint, &options).await {
            Ok(api_listeners) => api_listeners,
            Err(error) => {
                hooks.supervisor.data_dir().discard();
                return Err(error.into());
            }
        };
        let mut local_kms_addr = None;
        if let Some((port, scope)) = local_kms {
            let handler = LocalKmsPort { endpoint: endpoint.clone(), gate: first_use.clone(), scope };
            let addr = SocketAddr::new(args.bind, port);
            local_kms_addr = api_listeners.add_local_kms(world, addr, handler, options).await;
        }

        let exposure = Exposure {
            credentials: topology.credentials,
            control: true,
            console: args.console.share_console && !args.console.no_console,
        };
        exposure.warn(&api_listeners.addrs());
        Ok((api_listeners, local_kms_addr))
    }
}

/// One run of the cluster, from the start of its nodes until it is time to shut down.
struct Session<'s> {
    /// The flags. The user's program, if there is one, runs alongside the cluster and owns standard output.
    args: &'s cli::Dev,
    supervisor: &'s Arc<Supervisor>,
    addrs: Vec<SocketAddr>,
    /// The hooks hold the init scripts, which run once the cluster is up and before it is announced as ready.
    hooks: Arc<DevHooks>,
    first_use: Arc<FirstUseGate>,
    control: Arc<ControlServer>,
    local_kms_addr: Option<SocketAddr>,
}

impl Session<'_> {
    /// Starts the cluster, and waits for an interrupt or for the program to exit.
    async fn run(&self, listeners: Listeners, signals: &mut Signals) -> Result<ExitCode, Failure> {
        let mut stdin_closed = pin!(async {
            if self.args.until_stdin_closes { wait_for_stdin_close().await } else { std::future::pending().await }
        });
        // If the program never runs, do not report success.
        let interrupted =
            Ok(if self.args.program.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(INTERRUPTED) });

        let addresses = {
            let has_signal = AtomicBool::new(false);
            let mut interrupt = pin!(self.supervisor.wait_for_interrupt(async || {
                signals.next().await;
                has_signal.store(true, Ordering::Relaxed);
            }));
            let addresses = tokio::select! {
                started = self.start(listeners) => started?,
                () = &mut interrupt => return interrupted,
                () = &mut stdin_closed => return Ok(ExitCode::SUCCESS),
            };
            // The start may finish while the key files are checked after a signal, which must not be lost.
            if has_signal.load(Ordering::Relaxed) {
                interrupt.await;
                return interrupted;
            }
            addresses
        };

        let session = match self.args.role.request() {
            Some(request) => Some(request.send(&addresses.endpoint).await?),
            None => None,
        };
        let data = self.supervisor.data_dir().root().to_owned();
        let identity = match self.args.program[..] {
            [] => OwnIdentity::default(),
            _ => OwnIdentity::inspect(&Controller::Local(LocalCluster::at(data.clone()))).await?,
        };
        let client_env = ClientEnvironment {
            identity,
            session,
            endpoint: addresses.endpoint,
            regions: addresses.regions.into_iter().map(|(name, _)| name).collect(),
            data: Some(data),
        }
        .with_first_use(|name| self.first_use.policy().admit(name).ok());
        client_env.check_identity()?;

        let program = async {
            match &self.args.program[..] {
                [] => {
                    self.supervisor.wait_for_interrupt(async || signals.next().await).await;
                    Ok(ExitCode::SUCCESS)
                }
                program => self.run_as_test(program::run(program, &client_env, signals)).await,
            }
        };
        tokio::select! {
            code = program => code,
            () = &mut stdin_closed => Ok(ExitCode::SUCCESS),
        }
    }

    /// Runs the program as one test, and prints its report. A failed program keeps its exit code.
    async fn run_as_test(&self, program: impl Future<Output = std::io::Result<ExitCode>>) -> Result<ExitCode, Failure> {
        let tests = self.control.tests();
        tests.begin_program().await;
        let code = program.await?;

        let outcome = if code == ExitCode::SUCCESS { Outcome::Passed } else { Outcome::Failed };
        let (passed, report) = match tests.end_program(outcome).await {
            Ok(Some(end)) => (end.passed, end.report),
            Ok(None) => return Ok(code),
            Err(cause) => (false, format!("keyrum: cannot review the command's faults: {cause}")),
        };
        report.lines().for_each(output::print_stderr);
        Ok(if outcome == Outcome::Passed && !passed { ExitCode::FAILURE } else { code })
    }

    /// Starts the nodes, runs the init scripts, writes the ready file, and prints the banner if a person may read it.
    async fn start(&self, listeners: Listeners) -> Result<ClusterAddresses, Failure> {
        let addresses = self.supervisor.start(listeners).await?;
        let region = addresses.first_region();
        self.first_use.open();
        self.hooks.run_scripts(&addresses.endpoint, region).await;
        if self.hooks.had_data.load(Ordering::SeqCst) {
            let directory = self.supervisor.data_dir().root().to_owned();
            comparison::warn_at_start(LocalCluster { directory, supervisor: Some(self.supervisor.clone()) }).await;
        }
        // A program that sees the ready file may expect the warnings of the start in the output.
        keyrum_runtime::stdio::flush();
        let addresses = self.supervisor.publish_ready_file()?;
        // A fixture reads the addresses from the ready file, and shows this output after each failed test.
        let is_fixture = self.args.until_stdin_closes && self.args.ready_file.is_some();
        if self.args.program.is_empty() && !is_fixture {
            let data_dir = self.supervisor.data_dir();
            banner::print(&addresses, &data_dir, &self.addrs, self.args.is_ephemeral(), !self.args.console.no_console);
            if let Some(addr) = self.local_kms_addr {
                // Applications that start local-kms wait for this line.
                output::print_best_effort(&format!("Local KMS started on {addr}\n"));
            }
            output::print_best_effort(READY);
        }
        Ok(addresses)
    }
}
