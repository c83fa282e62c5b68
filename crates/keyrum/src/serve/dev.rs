//! `keyrum dev`: every Region and node in one process, and one endpoint for all of them.
//!
//! Each node has its own store and listeners and uses mutual TLS over loopback, as under `cluster up`. The *supervisor*
//! starts and stops the nodes, and executes the requests that other `keyrum` commands send to its control socket. A
//! Region that is not running yet can start on *first use*: a gate in front of the endpoint holds each request until
//! its Region runs. The *local-kms port* imitates the emulator of that name.

mod command;
mod layout;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use keyrum_console::Access;
use keyrum_control::api::ControlServer;
use keyrum_control::controller::LocalCluster;
use keyrum_control::discovery::client_environment::ClientEnvironment;
use keyrum_control::discovery::ephemeral;
use keyrum_control::discovery::run_file::{ClusterAddresses, remove_ready_file};
use keyrum_control::host::in_process::InProcessHost;
use keyrum_control::signals::{INTERRUPTED, Signals};
use keyrum_control::supervisor::protocol::ControlSocket;
use keyrum_control::supervisor::{Listeners, Provision, Supervisor, SupervisorSettings};
use keyrum_emulator::first_use::FirstUseGate;
use keyrum_emulator::hooks::{DevHooks, READY};
use keyrum_emulator::init_scripts::InitScripts;
use keyrum_emulator::seed::SeedFile;
use keyrum_endpoint::api_faults::ApiFaults;
use keyrum_endpoint::forward::{Upstream, localstack_enforces_iam};
use keyrum_endpoint::{Endpoint, LocalKmsPort};
use keyrum_node::assembly::{
    NodeError, api_options, api_tls, attestation_roots, check_data, endpoint_settings,
};
use keyrum_node::data::{DataDir, DataError, UnlistedRegions};
use keyrum_node::key_stores::MockKeyStores;
use keyrum_node::output;
use keyrum_node::topology::{AuditPlan, Topology};
use keyrum_operator::exposure::network::Exposure;
use keyrum_operator::identities::IdentitiesFile;
use keyrum_operator::{exposure, key_files, unlock};
use keyrum_runtime::{Tasks, World};
use tokio::time::Instant;

use self::layout::{Layout, ignore_seed_error};
use crate::commands::xks::mock_key_stores_error;
use crate::serve::listen::EndpointListeners;
use crate::serve::node::wait_for_stdin_close;
use crate::serve::{banner, console, listen};
use crate::{Failure, cli};

/// Runs the cluster until it receives a signal or a stop request, or until its command exits.
pub(crate) async fn run(args: cli::Dev, tasks: Tasks) -> Result<ExitCode, Failure> {
    let mut signals = Signals::catch()?;
    let world = World {
        tasks,
        ..World::real()
    };
    if args.until_stdin_closes && args.unlock_args.reads_standard_input() {
        return Err(
            "`--until-stdin-closes` and `--unlock -` both need standard input; pass a file to --unlock instead"
                .into(),
        );
    }
    let layout = Layout::resolve(&args)?;
    let scripts = InitScripts::find(&args.init)?;
    let (ports, data, ephemeral) = (args.ports(), args.data(), args.is_ephemeral());
    if let Some(url) = &args.forward {
        listen::check_upstream(url, &ports)?;
    }
    // Build the topology from the flags, because `keyrum dev` has no topology file.
    let mut topology = Topology::for_dev(&layout.regions, ports[0], args.bind, layout.account)?;
    topology.propagation_delay = args.propagation_delay;
    topology.hold_transient = args.hold_transient;
    topology.enforce_iam = args.enforce_iam || localstack_enforces_iam();
    topology.set_timing(keyrum_consensus::Timing::new(
        args.heartbeat,
        args.election_timeout,
    )?);
    topology.allow_origins = args.allow_origin;
    topology.set_weakest_reads(args.weakest_reads)?;
    topology.attestation_root = args.attestation_root;
    topology.key_stores = args.key_stores.into_settings();
    // Validate the attestation roots once here. Otherwise every node would read the file and fail separately.
    let _ = attestation_roots(&topology)?;
    // Let the tags of a CreateKey request choose the key's ID and material, as in LocalStack.
    topology.custom_tags = true;
    (topology.tls_cert, topology.tls_key) = (args.tls_cert, args.tls_key);
    let tls = api_tls(&topology).map_err(NodeError::from)?;
    if let Some(factor) = args.request_quotas {
        topology.request_quotas = true;
        topology.request_quota_factor = factor;
    }
    topology.audit = args.audit.map(|dir| AuditPlan {
        folder: dir,
        required: args.audit_required,
        sync: false,
        file_mib: None,
        files: None,
    });
    let identities = args.identities.as_deref().map(IdentitiesFile::read);
    let identities = identities.transpose()?;
    // Create the temporary directory of an ephemeral cluster, whose writes need not be synced to disk.
    let temp_dir = if ephemeral {
        keyrum_types::durability::declare_disposable();
        // Other `keyrum` commands must not discover the private cluster of `keyrum dev -- COMMAND` or of a test
        // fixture.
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
    let data: PathBuf = temp_dir.as_ref().map_or(data, |dir| dir.path().to_owned());
    // Claim the data directory, unlock its keys, and start the mock key stores.
    let dir = DataDir::claim(&data, &topology, UnlistedRegions::Reject, &*world.entropy);
    // Remove the ready file of an earlier run, unless another process is running the cluster and still owns that file.
    if !matches!(dir, Err(DataError::InUse { .. })) {
        remove_ready_file(args.ready_file.as_deref())?;
    }
    let dir = dir?;
    exposure::warn_about_exposed_files(&dir, &topology);
    key_files::warn_about_missing_versions(&dir);
    let unlock = unlock::obtain_keys(
        &world,
        &dir,
        args.unlock_args.unlock.as_deref(),
        &mut signals,
    )
    .await?;
    let (root, cluster_id) = (dir.root().to_owned(), dir.record().cluster_id.clone());
    MockKeyStores::prepare_files(&world, &root)
        .map_err(|error| mock_key_stores_error(&root, &error))?;
    let started = MockKeyStores::start(&world, &root).await;
    topology.key_stores.mocks = started.map_err(|error| mock_key_stores_error(&root, &error))?;
    let require_all_nodes = true;
    check_data(&dir, require_all_nodes)?;

    // Create the supervisor. No node starts until `Session::run`.
    let runs_command = !args.command.is_empty();
    let host = InProcessHost::new(&world, topology.clone(), unlock);
    let api_faults = Arc::<ApiFaults>::default();
    let contents = InitialContents {
        host: host.clone(),
        identities,
        seeds: layout.seeds,
        ignores_invalid_seed: args.ignore_invalid_seed,
        // With --hold-transient, the user wants to observe seeded replicas in the Creating state.
        waits_for_replicas: topology.hold_transient.is_zero(),
        runs_command,
    };
    let settings = SupervisorSettings {
        ready_file: args.ready_file,
        operator: None,
        api_faults: Some(api_faults.clone()),
        runs_command,
        first_use: layout.policy.is_enabled,
        provision: contents.into_provision(),
    };
    let supervisor = Supervisor::new(&world, dir, host.clone(), settings);
    let cluster = LocalCluster {
        directory: root.clone(),
        supervisor: Some(supervisor.clone()),
    };
    // Assemble the endpoint.
    let hooks = Arc::new(DevHooks {
        supervisor: supervisor.clone(),
        host: host.clone(),
        scripts,
        scripts_target: OnceLock::new(),
        upstream: args.forward.map(|url| {
            Arc::new(Upstream::new(url, world.network.clone()).enforcing_iam(topology.enforce_iam))
        }),
        is_disposable: ephemeral || args.disposable,
        had_data: layout.has_data.into(),
        runs_command,
        started: Instant::now(),
    });
    let first_use = FirstUseGate::new(supervisor.clone(), &host, layout.policy);
    let console = (!args.console.no_console).then(|| {
        let policy = first_use.policy().clone();
        let access = Access {
            startable_regions: Some(Box::new(move || policy.admitted())),
            shared: args.console.share_console,
            control_api: true,
            ..Access::default()
        };
        console::create(&world, &topology, &cluster, access)
    });
    let settings = endpoint_settings(&topology, topology.reads());
    let endpoint = Endpoint::new(host.routes(), settings, Some(hooks.clone()))
        .with_gate(first_use.clone())
        .with_upstream(hooks.upstream.clone())
        .with_node_metrics(host)
        .with_api_faults(api_faults)
        .with_control(ControlServer::open(cluster))
        .with_console(console);
    // Each node enforces request quotas separately, so send all of a Region's requests to its leader.
    let endpoint = Arc::new(if topology.request_quotas {
        endpoint.with_leader_only_routing()
    } else {
        endpoint
    });
    // Open the endpoint's ports. Without --tls-cert, each port serves both HTTP and HTTPS, with a self-signed
    // certificate.
    let certs = supervisor.data_dir().certs();
    let tls = tls.or_else(|| listen::optional_tls(&world, &certs));
    let mut options = api_options(&topology, tls);
    options.forwarder = hooks.upstream.clone().map(|upstream| upstream as _);
    let addrs = ports.iter().map(|&port| SocketAddr::new(args.bind, port));
    let mut api_listeners = match EndpointListeners::open(&world, addrs, &endpoint, &options).await
    {
        Ok(api_listeners) => api_listeners,
        Err(error) => {
            supervisor.data_dir().discard();
            return Err(error.into());
        }
    };
    let mut local_kms_addr = None;
    if let Some((port, scope)) = layout.local_kms {
        let first_use = first_use.clone();
        let handler = LocalKmsPort {
            endpoint,
            gate: first_use,
            scope,
        };
        let addr = SocketAddr::new(args.bind, port);
        local_kms_addr = api_listeners
            .add_local_kms(&world, addr, handler, options)
            .await;
    }

    let exposure = Exposure {
        credentials: topology.credentials,
        control: true,
        console: args.console.share_console && !args.console.no_console,
    };
    exposure.warn(&api_listeners.addrs());
    // Some file systems do not support Unix sockets, and the cluster is still useful without the control socket.
    let socket = ControlSocket::bind(&root, &cluster_id).inspect_err(|error| {
        output::print_stderr(&format!(
            "keyrum: {error}. Without this control socket, commands that kill or pause nodes require --endpoint"
        ));
    });
    let socket = socket.ok();
    // Run the cluster until it is time to shut down.
    let session = Session {
        supervisor: &supervisor,
        addrs: api_listeners.addrs(),
        ephemeral,
        has_console: !args.console.no_console,
        hooks,
        first_use,
        local_kms_addr,
        command: args.command,
        until_stdin_closes: args.until_stdin_closes,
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
    let data_note = match temp_dir {
        None => format!("the data is in {}", std::path::absolute(data)?.display()),
        Some(dir) => {
            let path = dir.path().to_owned();
            dir.close()?;
            format!("removed the temporary data in {}", path.display())
        }
    };
    // After a command, print this message only if data remains on disk.
    if !runs_command || !ephemeral {
        print_status(runs_command, &format!("keyrum: stopped; {data_note}\n"));
    }
    Ok(code)
}

/// Prints to standard output, or to standard error if the user's command owns standard output.
fn print_status(runs_command: bool, text: &str) {
    if runs_command {
        output::print_stderr(text.trim_end())
    } else {
        output::print_best_effort(text)
    }
}

/// The identities and keys that are created at startup, and again after each reset.
struct InitialContents {
    host: Arc<InProcessHost>,
    identities: Option<IdentitiesFile>,
    seeds: Option<SeedFile>,
    ignores_invalid_seed: bool,
    waits_for_replicas: bool,
    runs_command: bool,
}

impl InitialContents {
    /// Returns the supervisor's callback that creates these identities and keys. The callback receives the nodes of the
    /// home Region, which manages the identities.
    fn into_provision(self) -> Provision {
        let contents = Arc::new(self);
        Box::new(move |home_nodes| {
            let contents = contents.clone();
            Box::pin(async move {
                if let Some(identities) = &contents.identities {
                    print_status(
                        contents.runs_command,
                        &identities.declare(&home_nodes).await?,
                    );
                }
                if let Some(seeds) = &contents.seeds {
                    let services = contents.host.services();
                    let nodes = services.iter().map(|(region, node)| (region.clone(), node));
                    let nodes = nodes.collect();
                    let summary = seeds.apply(&nodes, contents.waits_for_replicas).await;
                    let summary = summary
                        .or_else(|error| ignore_seed_error(error, contents.ignores_invalid_seed))?;
                    print_status(contents.runs_command, &summary);
                }
                Ok(())
            })
        })
    }
}

/// One run of the cluster, from the start of its nodes until it is time to shut down.
struct Session<'s> {
    supervisor: &'s Arc<Supervisor>,
    addrs: Vec<SocketAddr>,
    ephemeral: bool,
    has_console: bool,
    /// The hooks hold the init scripts, which run once the cluster is up and before it is announced as ready.
    hooks: Arc<DevHooks>,
    first_use: Arc<FirstUseGate>,
    local_kms_addr: Option<SocketAddr>,
    /// The user's command, or empty if there is none. It runs alongside the cluster, and owns standard output.
    command: Vec<OsString>,
    until_stdin_closes: bool,
}

impl Session<'_> {
    /// Starts the cluster, and waits for an interrupt or for the command to exit.
    async fn run(&self, listeners: Listeners, signals: &mut Signals) -> Result<ExitCode, Failure> {
        let mut stdin_closed = pin!(async {
            if self.until_stdin_closes {
                wait_for_stdin_close().await
            } else {
                std::future::pending().await
            }
        });
        // If the command never runs, do not report success.
        let interrupted = Ok(if self.command.is_empty() {
            ExitCode::SUCCESS
        } else {
            ExitCode::from(INTERRUPTED)
        });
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
        let client_env = ClientEnvironment {
            endpoint: addresses.endpoint,
            regions: addresses
                .regions
                .into_iter()
                .map(|(name, _)| name)
                .collect(),
            data: Some(self.supervisor.data_dir().root().to_owned()),
        }
        .with_first_use(|name| self.first_use.policy().admit(name).ok());
        let command = async {
            match &self.command[..] {
                [] => {
                    self.supervisor
                        .wait_for_interrupt(async || signals.next().await)
                        .await;
                    Ok(ExitCode::SUCCESS)
                }
                command => command::run(command, &client_env, signals).await,
            }
        };
        tokio::select! {
            code = command => Ok(code?),
            () = &mut stdin_closed => Ok(ExitCode::SUCCESS),
        }
    }

    /// Starts the nodes, runs the init scripts, writes the ready file, and prints the banner unless there is a command.
    async fn start(&self, listeners: Listeners) -> Result<ClusterAddresses, Failure> {
        let addresses = self.supervisor.start(listeners).await?;
        let region = addresses.first_region();
        self.first_use.open();
        self.hooks.run_scripts(&addresses.endpoint, region).await;
        let addresses = self.supervisor.publish_ready_file()?;
        if self.command.is_empty() {
            let data_dir = self.supervisor.data_dir();
            banner::print(
                &addresses,
                &data_dir,
                &self.addrs,
                self.ephemeral,
                self.has_console,
            );
            if let Some(addr) = self.local_kms_addr {
                // Applications that start local-kms wait for this line.
                output::print_best_effort(&format!("Local KMS started on {addr}\n"));
            }
            output::print_best_effort(READY);
        }
        Ok(addresses)
    }
}
