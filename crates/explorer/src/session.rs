//! Runs the user's program repeatedly for `keyrum lab explore`, which tests it with a fault at each of its KMS calls.
//! Each parallel job (`--jobs`) has one [`ExploreSession`]. Every run starts from its [`InitialState`], follows
//! [`RunSettings`], and yields a [`ProgramRun`]. A request takes this path:
//!
//! ```text
//! program -> CurrentRun -> RecordingEndpoint -> Interceptor -> cluster
//! ```
//!
//! The middle two are new in each run: `RecordingEndpoint` records the calls, and `Interceptor` injects the fault.
//!
//! The `driver` prepares a session in this order: `open`, `run` for the set-up program if there is one, `save`, and
//! `act_as` if the user has named a role.
//!
//! [`ExploreSession::run_forked`] makes the same run without starting a new process; see the `forking` module.

mod forking;
mod forwarding;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::future::pending;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitStatus;
use std::rc::Rc;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use keyrum_control::Failure;
use keyrum_control::discovery::client_environment::{ClientEnvironment, EXPLORE_VARIABLE};
use keyrum_control::discovery::own_identity::OwnIdentity;
use keyrum_control::http::{HttpError, respond};
use keyrum_control::role_session::SessionRequest;
use keyrum_endpoint::forward::Upstream;
use keyrum_endpoint::hook_response;
use keyrum_lab::experiment::{Call, Experiment, OutputLine};
use keyrum_lab::history_checks;
use keyrum_lab::left_behind;
use keyrum_lab::names::default_account;
use keyrum_lab::workload::cluster_map::ClusterMap;
use keyrum_lab::workload::recorder::Recorder;
use keyrum_runner::recording_endpoint::RecordingEndpoint;
use keyrum_runner::{initial_state, processes, program};
use keyrum_runtime::{BoxFuture, World, lock};
use keyrum_server::ApiAction;
use keyrum_server::http::{Handler, IncomingRequest, Options, Server};
use keyrum_server::paths::LOCALSTACK_RESET;
use keyrum_server::role_url::route_path;
use keyrum_types::account_of;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use self::forwarding::ClusterForwarder;
use crate::ExploreOptions;
use crate::cluster::{ClusterAddress, DevCluster};
use crate::fork_server::ForkServer;
use crate::identity::RunTracker;
use crate::interceptor::{Effects, Interceptor, ResetRequest, TestRoutes};
use crate::observations::RunObservations;
use crate::plan::PlannedCase;
use crate::process_group::GuardedProgram;
use crate::rerun;

/// The variable that holds the number of the job that runs a program, from 1.
const JOB_VARIABLE: &str = "KEYRUM_EXPLORE_JOB";

/// The start-up time that a new process skips, in contrast to a forked one.
const NO_SAVED_TIME: Duration = Duration::ZERO;

/// How to run a program. The default has no fault, no timeout and no check.
#[derive(Clone, Copy, Default)]
pub(crate) struct RunSettings<'a> {
    /// The fault to inject, and the call at which to inject it.
    pub(crate) case: Option<&'a PlannedCase>,
    /// The limit for the program, and separately for the check.
    pub(crate) timeout: Option<Duration>,
    /// The *check*: the shell command of `--check`, which runs afterwards and looks for harm.
    pub(crate) check: Option<&'a str>,
    /// Whether the output is also printed.
    pub(crate) echo_output: bool,
}

/// Returns the command line that runs a shell command.
pub(crate) fn shell(script: &str) -> [OsString; 3] {
    ["/bin/sh".into(), "-c".into(), script.into()]
}

/// The result of one run of the program.
#[derive(Default)]
pub(crate) struct ProgramRun {
    /// The exit status, or `None` if the program exceeded the timeout.
    pub(crate) status: Option<ExitStatus>,
    pub(crate) duration: Duration,
    /// Whether the run was a child of the fork server, and not a new process.
    pub(crate) is_forked: bool,
    pub(crate) output: Vec<OutputLine>,
    /// The output of the check, if it failed.
    pub(crate) failed_check: Option<Vec<OutputLine>>,
    /// What the interceptor saw: the calls, their errors, and which call met the fault.
    pub(crate) observations: RunObservations,
    /// The keys and grants that were created without the program receiving their IDs.
    pub(crate) orphans: Vec<Orphan>,
    /// The recorded calls, after those of the set-up program.
    recorded_calls: Vec<Call>,
}

/// A key or grant that was created without the program receiving its ID, as when CreateKey's response is lost.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Orphan {
    /// The operation that created the orphan: CreateKey or CreateGrant.
    pub(crate) operation: ApiAction,
    /// Whether a retry created a second key or grant.
    pub(crate) is_duplicate: bool,
}

/// Counts the keys and grants that a run left behind.
#[derive(Clone, Copy)]
pub(crate) struct Leftovers {
    /// The number of keys and grants that the program does not know of.
    pub(crate) orphans: usize,
    /// The number of keys whose creation was acknowledged to the program.
    pub(crate) keys_created: usize,
    /// The number of acknowledged keys that the program did not schedule for deletion.
    pub(crate) keys_kept: usize,
}

impl Leftovers {
    /// Returns the counts of one run.
    pub(crate) fn of(run: &ProgramRun) -> Self {
        Self::max_of(&[run])
    }

    /// Returns the maximum of each count over these runs.
    pub(crate) fn max_of(runs: &[&ProgramRun]) -> Self {
        let max = |count: fn(&ProgramRun) -> usize| runs.iter().map(|run| count(run)).max().unwrap_or(0);
        Self {
            orphans: max(|run| run.orphans.len()),
            keys_created: max(|run| run.observations.keys_created),
            keys_kept: max(|run| run.observations.keys_created.saturating_sub(run.observations.keys_discarded)),
        }
    }
}

impl ProgramRun {
    /// Returns whether the program exited with status 0, and no test has reported a failure. A runner that retries a
    /// failed test can exit with status 0 anyway.
    pub(crate) fn succeeded(&self) -> bool {
        self.has_exited_successfully() && !self.observations.tests.has_failure()
    }

    /// Returns whether the program exited with status 0 within the timeout.
    pub(crate) fn has_exited_successfully(&self) -> bool {
        self.status.is_some_and(|status| status.success())
    }

    /// Returns whether the program exceeded the timeout.
    pub(crate) fn has_timed_out(&self) -> bool {
        self.status.is_none()
    }

    /// Returns how long the program ran after its last call. If the program is a test suite that reports its tests to
    /// the explorer, the time ends with the body of the test that made that call.
    pub(crate) fn time_after_last_call(&self) -> Duration {
        let RunObservations { calls, tests, .. } = &self.observations;
        let last_call = calls.last().map_or_default(|call| call.exchange.at);
        let test = tests.test_of(calls.len().saturating_sub(1));
        let end = test.and_then(|test| test.stop_after(last_call)).unwrap_or(self.duration);
        end.saturating_sub(last_call)
    }

    /// Returns whether the test that made the faulted call has passed. If no reported test made it, returns whether the
    /// whole program succeeded.
    pub(crate) fn reports_success(&self) -> bool {
        let faulted = self.observations.faulted_call;
        match faulted.and_then(|position| self.observations.tests.test_of(position)) {
            Some(test) => test.has_passed(self.has_exited_successfully()),
            None => self.succeeded(),
        }
    }
}

/// The state from which every run starts. It is saved after the *set-up program*, which the user may have run once.
#[derive(Default)]
struct InitialState {
    /// The name under which the control API has saved the whole cluster. `None` until the set-up is done.
    saved_as: Option<String>,
    /// The IDs of the keys that exist.
    keys: BTreeSet<String>,
    /// The keys and aliases that the set-up program created.
    tracker: RunTracker,
    /// The calls of the set-up program, which name the grants that exist.
    setup_calls: Vec<Call>,
}

/// The parts of the explorer that serve one run.
struct ActiveRun {
    /// When the explorer began to prepare the run.
    started_at: Instant,
    interceptor: Arc<Interceptor>,
    reset_requests: mpsc::UnboundedReceiver<ResetRequest>,
}

impl ActiveRun {
    /// Returns the result of a program that has just ended, so far without its output, its check and its orphans. The
    /// observations are copied now, before the program's remaining processes or the check can change them.
    fn result(&self, status: Option<ExitStatus>) -> ProgramRun {
        ProgramRun {
            status,
            duration: self.interceptor.started_at.elapsed(),
            observations: lock(&self.interceptor.observations).clone(),
            ..ProgramRun::default()
        }
    }
}

/// Passes each request to the current run's handler. The endpoint's URL stays the same across runs, because a set-up
/// program may store it.
#[derive(Default)]
struct CurrentRun {
    interceptor: Mutex<Weak<Interceptor>>,
    /// `None` between two runs.
    handler: Mutex<Option<Arc<dyn Handler>>>,
    /// The emulator of the other AWS services, if `--forward` names one.
    upstream: Option<Arc<Upstream>>,
}

impl Handler for CurrentRun {
    fn handle(&self, request: IncomingRequest) -> BoxFuture<'_, Response<Full<Bytes>>> {
        let run = lock(&self.handler).clone();
        let is_reset = route_path(&request.parts.uri) == LOCALSTACK_RESET;
        Box::pin(async move {
            match run {
                // The cluster would pass a reset on to the upstream emulator, but never sees this one: `wait` restores
                // the saved state instead. So empty the upstream here.
                Some(run) if is_reset && let Some(upstream) = &self.upstream => {
                    upstream.follow_reset(run.handle(request).await).await
                }
                Some(run) => run.handle(request).await,
                None => hook_response(respond(Err(HttpError(503, "the run is over".to_owned())))),
            }
        })
    }
}

/// The explorer's endpoint in front of its cluster, and the saved state from which the runs start.
pub(crate) struct ExploreSession {
    job: usize,
    world: World,
    cluster: ClusterAddress,
    /// What a program's environment tells its AWS clients. Its `session` is an IAM role session, set by `act_as`.
    environment: ClientEnvironment,
    /// The role of tests that name none, set by `act_as`.
    role: Option<SessionRequest>,
    /// The number of tests that all runs have begun.
    tests_begun: Arc<AtomicU64>,
    /// The file from which Keyrum's client libraries learn the endpoint and the Regions.
    ready_file: PathBuf,
    current: Arc<CurrentRun>,
    /// Serves the endpoint until the session is dropped.
    _server: Server,
    /// The account of each declared access key.
    accounts: BTreeMap<String, String>,
    default_account: Option<keyrum_types::AccountId>,
    initial_state: InitialState,
    /// The time that the explorer added to each run, by restoring the saved state and looking for orphans.
    pub(crate) overheads: Vec<Duration>,
    fork_server: Option<ForkServer>,
    /// Why runs were not forked although the options allow it, as a clause for the report.
    pub(crate) fork_obstacle: Option<String>,
    /// The number of completed runs that were forked.
    pub(crate) forked_runs: usize,
}

impl ExploreSession {
    /// Opens the explorer's endpoint in front of the cluster of a job.
    pub(crate) async fn open(
        world: &World,
        cluster: &DevCluster,
        options: &ExploreOptions,
        job: usize,
    ) -> Result<Self, Failure> {
        // Start the endpoint's server.
        let upstream = |url| Upstream::new(url, world.network.clone(), &cluster.address.data_dir);
        let emulator = options.forward.clone().map(|url| upstream(url).with_service_calls(options.service_calls()));
        let emulator = emulator.map(Arc::new);
        let current = Arc::new(CurrentRun { upstream: emulator.clone(), ..CurrentRun::default() });
        let mut server_options = Options { tls: Some(cluster.address.optional_tls(world)?), ..Options::default() };
        if let Some(emulator) = emulator {
            let cluster_url = cluster.address.url.to_string().parse()?;
            let current = (!options.spares_forwarded).then(|| current.clone());
            server_options.forwarder =
                Some(Arc::new(ClusterForwarder { cluster: upstream(cluster_url), emulator, current }));
        }

        let bind = options.bind.unwrap_or(Ipv4Addr::LOCALHOST.into());
        let address = SocketAddr::new(bind, options.port.unwrap_or(0)).to_string();
        let server = Server::start(world, &address, current.clone(), server_options)
            .await
            .map_err(|error| format!("cannot listen on {address}: {error}; choose another --port or --bind"))?;

        // Describe the endpoint for clients, which cannot connect to an unspecified address such as 0.0.0.0.
        // `with_first_use` adds the Regions in the user's environment that the cluster starts only on demand.
        let mut address: SocketAddr = server.local_addr().to_string().parse()?;
        match bind {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
            _ => {}
        }
        let environment = ClientEnvironment {
            endpoint: format!("http://{address}"),
            regions: cluster.address.regions()?,
            data: Some(cluster.address.data_dir.clone()),
            identity: OwnIdentity::inspect(&cluster.address.controller()).await?,
            session: None,
        }
        .with_first_use(|name| cluster.first_use_region(name));

        let ready_file = cluster.write_ready_file(&environment.endpoint, options.project.as_deref())?;
        let first_region = environment.regions[0].as_str();
        let accounts = initial_state::accounts_by_access_key(&cluster.address.data_dir, first_region).await?;
        Ok(Self {
            job,
            world: world.clone(),
            cluster: cluster.address.clone(),
            ready_file,
            accounts,
            environment,
            role: None,
            tests_begun: Arc::default(),
            current,
            _server: server,
            default_account: options.account,
            initial_state: InitialState::default(),
            overheads: Vec::new(),
            fork_server: None,
            fork_obstacle: None,
            forked_runs: 0,
        })
    }

    /// Saves the cluster's current state as the initial state of every later run. `setup` is the run that produced this
    /// state.
    pub(crate) async fn save(&mut self, setup: Option<ProgramRun>) -> Result<(), Failure> {
        assert!(self.initial_state.saved_as.is_none(), "all runs of a session start from the same state");

        let controller = self.cluster.controller();
        // Wait until every write has reached every node and Region.
        controller.settle().await?;

        let (mut tracker, setup_calls) = setup.map_or_default(|run| (run.observations.tracker, run.recorded_calls));
        // Later runs treat the set-up program's keys as having always existed.
        tracker.forget_creations();
        self.initial_state = InitialState {
            saved_as: Some(controller.snapshot().await?.snapshot),
            keys: initial_state::key_ids(&self.cluster.data_dir).await?,
            tracker,
            setup_calls,
        };
        // The set-up program may have created the identity that the environment selects.
        self.environment.identity = OwnIdentity::inspect(&controller).await?;
        // The set-up program does not count among the exploration's runs.
        self.overheads.clear();
        Ok(())
    }

    /// Makes later programs run as a role of the saved state.
    pub(crate) async fn act_as(&mut self, role: &SessionRequest) -> Result<(), Failure> {
        assert!(self.initial_state.saved_as.is_some(), "the role's session must be valid in the saved state");

        let session = role.send(&self.cluster.url.to_string()).await?;
        let account = account_of(&session.arn).unwrap_or_default();
        self.accounts.insert(session.access_key.clone(), account.to_owned());
        self.environment.session = Some(session);
        self.role = Some(SessionRequest { survives_reset: true, ..role.clone() });
        Ok(())
    }

    /// Restores the saved state, and runs a program in a new process, and then its check. The set-up program runs
    /// before there is a saved state, so it finds the cluster as it is.
    pub(crate) async fn run(&mut self, program: &[OsString], settings: RunSettings<'_>) -> Result<ProgramRun, Failure> {
        let mut active = self.begin_run(settings.case).await?;

        let prepared = self.prepare(program, &self.environment)?;
        let mut running = GuardedProgram::start(prepared, &active.interceptor.recorder, settings.echo_output)?;

        let status = self.wait(running.wait(), &mut active, settings.timeout, NO_SAVED_TIME).await?.transpose()?;
        let mut run = active.result(status);
        run.output = running.finish().await?;
        self.end_run(active, run, settings).await
    }

    /// Restores the saved state, and gives a new run its own recorder and interceptor.
    async fn begin_run(&self, case: Option<&PlannedCase>) -> Result<ActiveRun, Failure> {
        let started_at = Instant::now();
        if self.initial_state.saved_as.is_some() {
            self.restore().await?;
        }

        let now_us = move || u64::try_from(started_at.elapsed().as_micros()).unwrap_or(u64::MAX);
        let recorder = Recorder::new(now_us, &*self.world.entropy);
        let (resets, reset_requests) = mpsc::unbounded_channel();
        let interceptor = self.install_interceptor(&recorder, resets, case);
        Ok(ActiveRun { started_at, interceptor, reset_requests })
    }

    /// Completes the result of a program that has ended: looks for orphans, and runs the check.
    async fn end_run(
        &mut self,
        mut active: ActiveRun,
        mut run: ProgramRun,
        settings: RunSettings<'_>,
    ) -> Result<ProgramRun, Failure> {
        // Stop injecting faults, and release the calls that a fault still holds.
        let interceptor = active.interceptor.clone();
        let recorder = &interceptor.recorder;
        interceptor.end();

        // Take the recording endpoint out of the path, so that the check's calls are not recorded. Look for orphans
        // now, before the check can change the cluster.
        *lock(&self.current.handler) = Some(interceptor.clone());
        self.record_possible_orphans(recorder).await?;
        self.overheads.push(active.started_at.elapsed().saturating_sub(run.duration));

        // Undo the fault, and run the check with a new timeout.
        if let Some(check) = settings.check {
            interceptor.heal().await;
            lock(&interceptor.observations).timeout_start = interceptor.started_at.elapsed();
            // Run the check without the program's role, which may not be allowed to see all harm.
            let environment = ClientEnvironment { session: None, ..self.environment.clone() };
            let prepared = self.prepare(&shell(check), &environment)?;
            let mut running = GuardedProgram::start(prepared, recorder, settings.echo_output)?;
            let status = self.wait(running.wait(), &mut active, settings.timeout, NO_SAVED_TIME).await?.transpose()?;
            let has_passed = status.is_some_and(|status| status.success());
            let check_output = running.finish().await?;
            run.failed_check = if has_passed { None } else { Some(check_output) };
        }

        *lock(&self.current.handler) = None;
        let (orphans, recorded_calls) = self.find_orphans(recorder);
        Ok(ProgramRun { orphans, recorded_calls, ..run })
    }

    /// Installs a new run's handler behind the endpoint, and returns its interceptor.
    fn install_interceptor(
        &self,
        recorder: &Recorder,
        resets: mpsc::UnboundedSender<ResetRequest>,
        case: Option<&PlannedCase>,
    ) -> Arc<Interceptor> {
        let first_region = self.environment.regions[0].to_string();
        let interceptor = Arc::new(Interceptor {
            world: self.world.clone(),
            cluster: self.cluster.clone(),
            first_region: first_region.clone(),
            recorder: recorder.clone(),
            accounts: self.accounts.clone(),
            started_at: Instant::now(),
            resets,
            observations: Mutex::new(RunObservations::new(self.initial_state.tracker.clone(), case)),
            effects: Effects::default(),
            test_routes: TestRoutes::new(
                self.environment.endpoint.clone(),
                self.role.clone(),
                self.tests_begun.clone(),
            ),
        });

        let endpoint =
            RecordingEndpoint::new(interceptor.clone(), recorder.clone(), first_region, self.accounts.clone())
                .with_default_account(self.default_account);
        *lock(&self.current.handler) = Some(Arc::new(endpoint));
        *lock(&self.current.interceptor) = Arc::downgrade(&interceptor);
        interceptor
    }

    /// Prepares a program, with the variables that lead its clients to the explorer.
    fn prepare(&self, program: &[OsString], environment: &ClientEnvironment) -> Result<Command, Failure> {
        let mut prepared = program::prepare(program, environment)?;
        if rerun::is_rerun(program) {
            rerun::restore_variables(&mut prepared, environment);
        } else if self.initial_state.saved_as.is_some() {
            self.environment.check_identity()?;
        }
        prepared.env(EXPLORE_VARIABLE, &self.ready_file);
        prepared.env(JOB_VARIABLE, self.job.to_string());
        Ok(prepared)
    }

    /// Waits for a program's `exit`, and restores the saved state whenever the program requests a reset of the cluster.
    /// Returns `None` if it exceeds the timeout. `saved_time` is the start-up time that a forked run skips, and is zero
    /// for a new process. It counts as if the program had started that much earlier.
    async fn wait<T>(
        &self,
        exit: impl Future<Output = T>,
        active: &mut ActiveRun,
        timeout: Option<Duration>,
        saved_time: Duration,
    ) -> Result<Option<T>, Failure> {
        let ActiveRun { interceptor, reset_requests, .. } = active;
        let interceptor: &Interceptor = interceptor;
        let mut exit = std::pin::pin!(exit);
        let mut timed_out = std::pin::pin!(async {
            let Some(timeout) = timeout else {
                return pending().await;
            };
            // A fault that forces the program to wait restarts the timeout, so read its start again after each sleep.
            let deadline = || {
                let timeout_start = lock(&interceptor.observations).timeout_start;
                // A restarted timeout does not include the start-up, so forking has saved nothing of it.
                let allowed = if timeout_start.is_zero() { timeout.saturating_sub(saved_time) } else { timeout };
                interceptor.started_at + timeout_start + allowed
            };
            while Instant::now() < deadline() {
                sleep_until(deadline()).await;
            }
        });

        loop {
            tokio::select! {
                status = &mut exit => return Ok(Some(status)),
                () = &mut timed_out => return Ok(None),
                // Look for orphans first, because the reset removes them.
                Some(ResetRequest { snapshot, finished }) = reset_requests.recv() => {
                    self.record_possible_orphans(&interceptor.recorder).await?;
                    // A snapshot's handle comes from the program, so its error is the program's too.
                    let result = match snapshot {
                        Some(handle) => self.cluster.controller().restore(&handle).await.map_err(HttpError::from),
                        None => {
                            self.restore().await?;
                            Ok(())
                        }
                    };
                    let _ = finished.send(result);
                }
            }
        }
    }

    /// Restores the saved state, or resets the cluster if no state has been saved yet.
    async fn restore(&self) -> Result<(), Failure> {
        let controller = self.cluster.controller();
        match &self.initial_state.saved_as {
            Some(name) => controller.restore(name).await?,
            None => controller.reset().await?,
        }
        Ok(())
    }

    /// Lists the keys and grants that calls with an unknown outcome may have created, and records these reads.
    async fn record_possible_orphans(&self, recorder: &Recorder) -> Result<(), Failure> {
        let cluster_map = ClusterMap::new(&self.cluster.regions()?, default_account());
        processes::update_cluster_map(&cluster_map, &self.cluster.data_dir);
        left_behind::inspect(&self.world, &Rc::new(cluster_map), recorder, &self.initial_state.keys).await;
        Ok(())
    }

    /// Runs the lab's `left-behind` checker on the recorded calls. Returns the orphans that it found, and the calls,
    /// including those of the set-up program.
    fn find_orphans(&self, recorder: &Recorder) -> (Vec<Orphan>, Vec<Call>) {
        let (clients, calls) = recorder.take();
        // Client numbers are per run, so give the set-up program a number that this run does not use.
        let setup_calls =
            self.initial_state.setup_calls.iter().map(|call| Call { client: clients.len(), ..call.clone() });
        let experiment = Experiment {
            calls: setup_calls.chain(calls).collect(),
            clients,
            seeded_keys: self.initial_state.keys.clone(),
            ..Experiment::default()
        };

        let orphans = history_checks::find_orphans(&experiment).into_iter().filter_map(|orphan| {
            let operation = experiment.calls[orphan.creator?].kms_operation()?;
            Some(Orphan { operation: ApiAction::Kms(operation), is_duplicate: orphan.is_duplicate })
        });
        (orphans.collect(), experiment.calls)
    }
}
