//! Drives a run on real processes through its phases: the faults, the recovery and the final reads.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use keyrum_control::Failure;
use keyrum_lab::experiment::{CheckResult, Experiment};
use keyrum_lab::left_behind;
use keyrum_lab::script::interpreter::ScriptRun;
use keyrum_lab::script::{ControlRequest, ControlRequests, ScenarioClock};
use keyrum_lab::state_checks::Finding;
use keyrum_lab::workload::cluster_map::ClusterMap;
use keyrum_lab::workload::{ClientProgress, Phase, WorkloadContext};
use keyrum_runtime::World;
use keyrum_terminal::output;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::POLL_INTERVAL;
use crate::fault_schedule::FaultSchedule;
use crate::inject::ScenarioInjector;
use crate::observer::Observations;
use crate::program::{Program, ProgramResult};
use crate::recovery::{Procedure, Recovery};

/// How long the clients may take to finish their last calls and become idle (*quiesce*). A call takes up to 9 s, and
/// after another 5 s it is certain whether the call was applied.
const QUIESCE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the clients may take for their final reads.
const FINAL_READS_TIMEOUT: Duration = Duration::from_secs(90);
/// How often the run looks for the observer's first results.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The state of a run in progress.
pub(crate) struct ActiveRun {
    pub(crate) clock: ScenarioClock,
    pub(crate) duration: Duration,
    pub(crate) recovery_timeout: Duration,
    pub(crate) observations: Observations,
    pub(crate) context: WorkloadContext,
    pub(crate) client_progress: Vec<Rc<ClientProgress>>,
    pub(crate) script: Option<(Rc<ScriptRun>, ControlRequests)>,
    pub(crate) injector: ScenarioInjector,
    pub(crate) recovery: Rc<Recovery>,
    pub(crate) program: Option<Program>,
    pub(crate) program_limit: Duration,
    pub(crate) cluster_access: ClusterAccess,
}

/// The access to the cluster that is needed to list the keys and grants that clients left behind.
#[derive(Clone)]
pub(crate) struct ClusterAccess {
    /// Whether the run lists them: for a program, and for a scenario that names `left-behind`.
    pub(crate) is_inspected: bool,
    pub(crate) world: World,
    pub(crate) cluster_map: Rc<ClusterMap>,
    pub(crate) seeded_keys: BTreeSet<String>,
}

/// The results of a run, apart from the clients' history.
#[derive(Default)]
pub(crate) struct RunOutcome {
    /// When the experiment ended, and the lab began to clear the remaining faults and to stop the clients.
    pub(crate) load_until_us: u64,
    /// When the cluster had recovered and all clients were idle. `None` if that never happened.
    pub(crate) quiesced_at_us: Option<u64>,
    /// Why the cluster did not recover or the clients did not finish.
    pub(crate) recovery_error: Option<String>,
    /// How the program exited, if there was one.
    pub(crate) program: Option<ProgramResult>,
}

impl ActiveRun {
    /// Drives the run through its phases: the faults, the recovery, and the final reads.
    pub(crate) async fn drive(&mut self, mut schedule: FaultSchedule) -> Result<RunOutcome, Failure> {
        let mut outcome = RunOutcome::default();
        self.run_faults(&mut schedule).await?;
        let mut cleanup_us = self.injector.clear_all().await;
        let recorder = self.context.recorder.clone();
        if let Some(program) = &mut self.program {
            if !program.is_shell {
                // A program that has not called yet has used up its time.
                let limit = if self.clock.is_running() { self.program_limit } else { Duration::ZERO };
                outcome.program = Some(program.wait_or_terminate(limit).await?);
            }
            // For a program that went on calling, the recovery is part of the experiment.
            let last_call_us = recorder.with_calls(|calls| calls.last().map(|call| call.start_us)).flatten();
            if cleanup_us.is_none() || last_call_us > cleanup_us {
                cleanup_us = Some(recorder.now_us());
            }

            // Clear any faults that the program injected and left active.
            if self.injector.clear_program_faults().await? {
                self.observations.record_fault_cleared(recorder.now_us());
            }
        }

        // Stop the load, and wait until the clients are idle and the cluster has recovered.
        self.context.phase.set(Phase::Quiesce);
        outcome.load_until_us = cleanup_us.unwrap_or_else(|| recorder.now_us());
        let client_progress = &self.client_progress;
        // Builds a condition for `wait_until_ready` that holds once `is_done` is true for every client.
        let all_clients = |is_done: fn(&ClientProgress) -> bool| {
            async move || {
                if client_progress.iter().all(|progress| is_done(progress)) {
                    None
                } else {
                    Some("a client's call has not completed".to_owned())
                }
            }
        };
        let quiesced = wait_until_ready(QUIESCE_TIMEOUT, all_clients(|progress| progress.is_idle.get())).await;
        let idle_since_us = recorder.now_us();
        let recovered = match (self.injector.cleanup_errors(), quiesced) {
            (Some(error), _) => Err(error),
            (None, Ok(())) => self.wait_until_healed(idle_since_us).await,
            (None, timed_out) => timed_out,
        };
        if let Err(cause) = recovered {
            outcome.recovery_error = Some(cause);
            return Ok(outcome);
        }
        outcome.quiesced_at_us = Some(recorder.now_us());

        // Make the final reads, which may include listing the keys and grants that clients left behind.
        if self.cluster_access.is_inspected {
            left_behind::inspect(
                &self.cluster_access.world,
                &self.cluster_access.cluster_map,
                &recorder,
                &self.cluster_access.seeded_keys,
            )
            .await;
        }
        self.context.phase.set(Phase::FinalReads);
        // A client reconnects up to three key stores in turn.
        let held = self.cluster_access.cluster_map.hold_allowance.get() * 3;
        let final_reads =
            wait_until_ready(FINAL_READS_TIMEOUT + held, all_clients(|progress| progress.is_finished.get())).await;
        outcome.recovery_error = final_reads.err();
        Ok(outcome)
    }

    /// Injects and clears the faults while the clients apply their load.
    async fn run_faults(&mut self, schedule: &mut FaultSchedule) -> Result<(), Failure> {
        self.wait_for_first_call(schedule).await?;
        if !self.clock.is_running() {
            return Ok(());
        }

        // If the script stops early, the remaining faults are skipped.
        while let Some((script, _)) = &self.script
            && !(script.is_over() && (script.has_failed() || !schedule.has_pending_listed_fault()))
        {
            self.step(schedule).await?;
        }

        if self.program.as_ref().is_some_and(|program| program.is_shell) {
            self.run_game_day(schedule).await?;
        } else if self.script.is_none() {
            while schedule.next_at().is_some() {
                self.step(schedule).await?;
            }
            sleep(self.duration.saturating_sub(self.clock.elapsed())).await;
        }
        Ok(())
    }

    /// Waits until the program's first call starts the clock, and meanwhile injects the faults of time zero. Gives up if
    /// the program exits, or has had the time of a whole run.
    async fn wait_for_first_call(&mut self, schedule: &mut FaultSchedule) -> Result<(), Failure> {
        let deadline = Instant::now() + self.duration + self.program_limit;
        // A fault may name a leader, and a failed injection is not retried while the clock stands.
        while !self.clock.is_running() && !self.observations.has_all_leaders() && Instant::now() < deadline {
            sleep(FIRST_POLL_INTERVAL).await;
        }
        while !self.clock.is_running()
            && !self.program.as_mut().is_none_or(Program::has_exited)
            && Instant::now() < deadline
        {
            self.step(schedule).await?;
        }
        Ok(())
    }

    /// Injects and clears the planned faults until the user has left the shell, and all `[[fault]]` tables are done.
    async fn run_game_day(&mut self, schedule: &mut FaultSchedule) -> Result<(), Failure> {
        while !self.program.as_mut().is_none_or(Program::has_exited) {
            self.step(schedule).await?;
        }

        let first = if schedule.has_pending_listed_fault() { "finishing the scenario's faults, and then " } else { "" };
        output::print_stderr(&format!("the game day is over: {first}checking the history"));
        while schedule.has_pending_listed_fault() {
            self.step(schedule).await?;
        }
        Ok(())
    }

    /// Starts or ends the fault that is due, or else executes the script's next request. Waits for either for at most
    /// [`POLL_INTERVAL`].
    async fn step(&mut self, schedule: &mut FaultSchedule) -> Result<(), Failure> {
        let now = || self.clock.elapsed();
        let pause = schedule.next_at().map_or(POLL_INTERVAL, |at| at.saturating_sub(now()).min(POLL_INTERVAL));
        if pause.is_zero() {
            return self.injector.run_next_transition(schedule, now).await;
        }

        let Some((_, requests)) = &mut self.script else {
            sleep(pause).await;
            return Ok(());
        };
        let Ok(Some((request, reply))) = timeout(pause, requests.recv()).await else {
            return Ok(());
        };
        match request {
            ControlRequest::Backup => self.recovery.start(Procedure::Backup, reply),
            ControlRequest::Reconcile(region) => self.recovery.start(Procedure::Reconcile(region), reply),
            ControlRequest::Restore { backup, regions } => {
                let result = self.recovery.restore(&mut self.injector, backup, &regions).await;
                let _ = reply.send(result.map(Value::from).map_err(|failure| failure.to_string()));
            }
            request => {
                let result = self.injector.execute_script_request(request, schedule, now).await;
                let _ = reply.send(result.map_err(|failure| failure.to_string()));
            }
        }
        Ok(())
    }

    /// Waits until the cluster has recovered from the faults and from any restore, and its final state has been observed.
    async fn wait_until_healed(&self, idle_since_us: u64) -> Result<(), String> {
        let (limit, observations) = (self.recovery_timeout, &self.observations);
        if !self.recovery.has_restored() {
            return wait_until_ready(limit, async || observations.final_state_blocker(idle_since_us)).await;
        }

        let leaderless = async || (!observations.has_all_leaders()).then(|| "a Region has no leader".to_owned());
        wait_until_ready(limit, leaderless).await?;
        self.recovery.reconcile_remaining().await?;
        wait_until_ready(limit, async || self.recovery.check_regions_agree().await.err()).await?;

        let agreed_us = self.context.recorder.now_us();
        wait_until_ready(limit, async || observations.final_state_blocker(agreed_us)).await
    }
}

/// Polls `blocker` until it returns `None`. If that takes longer than `limit`, fails with the last reason that it
/// returned.
async fn wait_until_ready(limit: Duration, blocker: impl AsyncFn() -> Option<String>) -> Result<(), String> {
    let deadline = Instant::now() + limit;
    while let Some(reason) = blocker().await {
        if Instant::now() > deadline {
            return Err(format!("{reason} (timed out after {} s)", limit.as_secs()));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

impl RunOutcome {
    /// Returns the results of the checks that need the running cluster: `healed`, `digests`, `program`, and those that
    /// clients performed themselves.
    pub(crate) fn check_results(
        &self,
        observations: &Observations,
        experiment: &Experiment,
        client_findings: Vec<Finding>,
    ) -> Vec<CheckResult> {
        let finding = |check: &'static str, message: &String| Finding::new(check, message);
        let recovery_error = self.recovery_error.iter().map(|cause| finding("healed", cause));
        let mismatches = observations.digest_mismatches();
        let mismatches = mismatches.iter().map(|message| finding("digests", message));
        let mut results = vec![
            CheckResult::from_findings("healed", recovery_error.collect()),
            CheckResult::from_findings("digests", mismatches.collect()),
        ];
        results.extend(self.program.iter().map(|program_result| program_result.check(experiment)));

        // Most workloads report no findings, and leave all checking to the history checkers.
        if !client_findings.is_empty() {
            let checks = BTreeSet::from_iter(client_findings.iter().map(|finding| finding.check.clone()));
            let result_of = |check: Cow<'static, str>| {
                CheckResult::from_findings(
                    check.clone(),
                    client_findings.iter().filter(|finding| finding.check == check).cloned().collect(),
                )
            };
            results.extend(checks.into_iter().map(result_of));
        }
        results
    }
}
