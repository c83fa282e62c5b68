//! Runs the user's own application, called the *program*, as the workload of an experiment
//! (`keyrum lab run FILE -- COMMAND`). The program calls an endpoint in this process, which records its calls and
//! forwards them to the cluster.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use keyrum_control::Failure;
use keyrum_control::api::ControlServer;
use keyrum_control::controller::{Controller, LocalCluster};
use keyrum_control::discovery::client_environment::ClientEnvironment;
use keyrum_control::discovery::own_identity::OwnIdentity;
use keyrum_control::host::proxy::routes;
use keyrum_control::supervisor::protocol::{ControlSocket, Request};
use keyrum_endpoint::api_faults::ApiFaults;
use keyrum_endpoint::{Proxy, ProxyTargets, ProxyTimeouts};
use keyrum_lab::experiment::{Call, CheckResult, Experiment, FaultWindow, OutputLine};
use keyrum_lab::history_checks::may_affect_call;
use keyrum_lab::scenario::Scenario;
use keyrum_lab::script::ScenarioClock;
use keyrum_lab::state_checks::Finding;
use keyrum_lab::workload::recorder::Recorder;
use keyrum_node::data::DataDir;
use keyrum_runtime::World;
use keyrum_server::http::{Options, Server};
use keyrum_terminal::output;
use keyrum_types::Region;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::processes::{self, Cluster};
use crate::program_output::OutputCapture;
use crate::recording_endpoint::RecordingEndpoint;
use crate::{RunOptions, game_day, initial_state, namespace};

/// How long the program may take to exit after SIGTERM, before it gets SIGKILL.
const TERMINATION_GRACE: Duration = Duration::from_secs(5);

/// How often the endpoint's routes are updated.
const ROUTES_INTERVAL: Duration = Duration::from_millis(250);

/// A running program, and the endpoint that it calls.
pub(crate) struct Program {
    child: Child,
    /// Whether the program is the shell of a game day.
    pub(crate) is_shell: bool,
    output: OutputCapture,
    url: String,
    _server: Server,
    /// The tasks that serve the socket for API faults and update the routes. Dropping the set stops them.
    _tasks: JoinSet<()>,
}

/// The exit status and the output of a program.
pub(crate) struct ProgramResult {
    /// `None` if the program exceeded its time limit and was terminated.
    status: Option<ExitStatus>,
    limit: Duration,
    url: String,
    pub(crate) output: Vec<OutputLine>,
}

impl Program {
    /// Starts the recording endpoint and the program. The program's environment directs its AWS clients to that
    /// endpoint, and its `keyrum` commands to the cluster. Its first KMS call starts `clock`.
    pub(crate) async fn start(
        args: &RunOptions,
        world: &World,
        cluster: &Cluster,
        recorder: &Recorder,
        scenario: &Scenario,
        api_faults: &Arc<ApiFaults>,
        clock: &ScenarioClock,
    ) -> Result<Self, Failure> {
        // Build the proxy that forwards the program's calls to the nodes.
        let topology = &scenario.topology;
        let proxy_targets = ProxyTargets::new(world);
        let regions = topology.regions();
        proxy_targets.set(routes(&DataDir::read(&cluster.data_dir)?, None));
        let route_updates = update_routes(proxy_targets.clone(), cluster.data_dir.clone());
        let parsed_regions: Vec<Region> = regions.iter().map(|name| name.parse()).collect::<Result<_, _>>()?;
        let mut proxy = Proxy::new(proxy_targets, ProxyTimeouts::default(), None)
            .with_api_faults(api_faults.clone())
            .with_shared_decisions();
        if let Some(mode) = topology.default_reads() {
            proxy = proxy.with_default_read_mode(mode);
        }
        let deployment = topology.deployment();
        if deployment.emulation.quota_factor().is_some() {
            proxy = proxy.with_single_node_routing();
        }
        let control = ControlServer::open(LocalCluster::at(cluster.data_dir.clone()));
        let proxy = proxy.with_control(control.clone());

        // The program calls this endpoint, so API faults from `keyrum fault answer` must take effect here. Give the
        // cluster's supervisor a socket through which to inject them.
        let socket = ControlSocket::bind(cluster.data_dir.parent().unwrap_or(&cluster.data_dir), "lab")?;
        let attach = Request::AttachLab { socket: socket.path().to_owned() };
        processes::request(&cluster.data_dir, attach).await?.into_message()?;

        // Start the endpoint, which records each call and passes it to the proxy.
        let accounts = initial_state::accounts_by_access_key(&cluster.data_dir, &regions[0]).await?;
        let endpoint = RecordingEndpoint::new(proxy, recorder.clone(), regions[0].clone(), accounts)
            .with_default_account(deployment.account)
            .with_clock(clock.clone());
        let options = Options {
            // Drop the requests that a client abandons, so that they are recorded with an unknown outcome.
            drops_abandoned: true,
            ..Options::default()
        };
        let server = Server::start(world, "127.0.0.1:0", endpoint, options).await?;
        let url = format!("http://{}", server.local_addr());
        control.tests().set_endpoint(&url);
        output::print_stderr(&format!("the endpoint for your application is {url}"));

        // Start the program.
        let environment = ClientEnvironment {
            endpoint: url.clone(),
            regions: parsed_regions,
            data: Some(cluster.data_dir.clone()),
            identity: OwnIdentity::inspect(&Controller::Local(LocalCluster::at(cluster.data_dir.clone()))).await?,
            session: None,
        };
        environment.check_identity()?;
        let mut prepared = prepare(&args.program, &environment)?;
        prepared
            .env_remove(namespace::ORIGINAL_NAMESPACE_VARIABLE)
            .envs(scenario.application_variables())
            .env("AWS_ENDPOINT_URL", &url)
            .env("KEYRUM_LAB_SEED", args.seed.to_string());
        let is_shell = args.is_game_day();
        if is_shell {
            game_day::prepare_shell(&mut prepared, &regions[0])?;
        } else {
            // In its own process group, the program's children get its signals too.
            prepared.process_group(0);
        }
        let mut child = spawn(&mut prepared)?;
        let echoes_output = true;
        let capture = OutputCapture::start(&mut child, recorder, echoes_output);

        let mut tasks = JoinSet::new();
        let api_faults = api_faults.clone();
        tasks.spawn(route_updates);
        tasks.spawn(async move { socket.serve(api_faults).await });
        Ok(Self { _tasks: tasks, child, is_shell, output: capture, url, _server: server })
    }

    pub(crate) fn has_exited(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(Some(_)))
    }

    /// Waits for the program to exit, and terminates it if that takes longer than `limit`.
    pub(crate) async fn wait_or_terminate(&mut self, limit: Duration) -> io::Result<ProgramResult> {
        let status = match timeout(limit, self.child.wait()).await {
            Ok(exit_status) => Some(exit_status?),
            Err(_) => {
                self.signal(Signal::TERM)?;
                if timeout(TERMINATION_GRACE, self.child.wait()).await.is_err() {
                    self.signal(Signal::KILL)?;
                    self.child.wait().await?;
                }
                None
            }
        };
        Ok(ProgramResult { status, limit, url: self.url.clone(), output: self.output.finish().await })
    }

    /// Sends a signal to the program's process group.
    fn signal(&self, signal: Signal) -> io::Result<()> {
        let pid = self.child.id().and_then(|pid| i32::try_from(pid).ok());
        match pid.and_then(Pid::from_raw) {
            Some(pid) => Ok(kill_process_group(pid, signal)?),
            None => Ok(()),
        }
    }
}

/// Prepares the user's program. Its environment directs its clients to the lab, and its output is captured.
pub fn prepare(program: &[OsString], environment: &ClientEnvironment) -> io::Result<Command> {
    let mut prepared = Command::new(&program[0]);
    prepared.args(&program[1..]);
    environment.apply_to(&mut prepared);
    if std::env::var_os("KEYRUM_BIN").is_none() {
        prepared.env("KEYRUM_BIN", std::env::current_exe()?);
    }
    prepared.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    Ok(prepared)
}

/// Starts a prepared program.
pub fn spawn(command: &mut Command) -> io::Result<Child> {
    command.spawn().map_err(|error| {
        let name = command.as_std().get_program().to_string_lossy();
        let message = format!("cannot start {name}: {error}; check the command after `--`");
        io::Error::new(error.kind(), message)
    })
}

/// Keeps the endpoint's routes up to date with membership changes.
async fn update_routes(proxy_targets: ProxyTargets, data_path: PathBuf) {
    loop {
        sleep(ROUTES_INTERVAL).await;
        if let Ok(data_dir) = DataDir::read(&data_path) {
            proxy_targets.set(routes(&data_dir, None));
        }
    }
}

impl ProgramResult {
    /// Returns the result of the `program` check. The check fails if the program failed, exceeded its time limit or
    /// made no calls. Its verdict is unknown if the run had faults but no call overlapped with one.
    pub(crate) fn check(&self, experiment: &Experiment) -> CheckResult {
        let is_by_program = |call: &&Call| experiment.is_by_application(call);
        let calls: Vec<&Call> = experiment.calls.iter().filter(is_by_program).collect();

        let mut problems = Vec::new();
        let limit = humantime::format_duration(self.limit);
        match self.status {
            Some(status) if !status.success() => problems.push(format!("the application failed ({status})")),
            Some(_) => {}
            None if calls.is_empty() => problems.push(
                "the application was terminated before its first call; if it needs longer to start, raise --program-limit"
                    .to_owned(),
            ),
            None => problems.push(format!(
                "the application was still running {limit} after the last fault and was terminated; \
                 make it exit on its own, or raise --program-limit"
            )),
        }
        if calls.is_empty() {
            problems.push(format!(
                "the application made no calls to the lab's endpoint, so there is nothing to \
                 check. Its clients must call {}, which the lab sets in AWS_ENDPOINT_URL, \
                 AWS_ENDPOINT_URL_KMS and KEYRUM_ENDPOINT. An endpoint_url in the code overrides \
                 these variables, and some old clients ignore them",
                self.url
            ));
        }

        let overlaps_call = |fault: &FaultWindow| calls.iter().any(|call| may_affect_call(call, fault));
        let faults = &experiment.faults;
        if problems.is_empty() && !faults.is_empty() && !faults.iter().any(overlaps_call) {
            if faults
                .iter()
                .any(|fault| overlaps_call(&FaultWindow { effects: None, ..fault.clone() }) && fault.skipped.is_none())
            {
                let reason = "the application called during the faults, but no fault matched its calls, so the run did \
                              not test it under faults; check the faults' operations, keys and callers";
                return CheckResult::unknown("program", reason);
            }

            let seconds = faults[0].from_us.saturating_sub(calls[0].start_us) as f64 / 1e6;
            let reason = format!(
                "the application made no call to an affected Region while a fault was active, so the run did not test \
                 it under faults. The first fault began {seconds:.1} s after its first call; keep the application \
                 calling, or move the faults"
            );
            return CheckResult::unknown("program", reason);
        }
        let findings = problems.into_iter().map(|problem| Finding::new("program", problem));
        CheckResult::from_findings("program", findings.collect())
    }
}
