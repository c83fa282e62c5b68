//! Executes a script as one or more KMS clients, and records its verdict and its steps. A *step* summarizes all
//! executions of one line.
//!
//! The main client executes the script from its first line, and each `clients` block starts further, concurrent
//! clients. The first line that does not succeed stops the whole script. The scenario may also inject random faults,
//! which the script does not know about. A failure that those faults can explain makes the verdict unknown instead of
//! false.

mod call;
mod client;
mod highlights;
mod recovery;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use keyrum_consensus::ReadMode;
use keyrum_server::admin::identities::IdentityList;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::callers::Principals;
use super::step::LineResult;
use super::values::Variables;
use super::{Action, CHECK, ControlReply, ControlRequest, ControlRequests, ScenarioClock, Script, Statement};
use crate::experiment::{
    CheckResult, CheckVerdict, Experiment, LineValue, Outcome, ScriptStep, StepRole, Unexpected, Violation,
};
use crate::formatting::{compact_duration, count};
use crate::measure::{Measurements, format_rounded};
use crate::scenario::{Event, Scenario};
use crate::state_checks::Finding;
use crate::workload::WorkloadContext;
use client::ScriptClient;

/// The pause between two attempts of a line.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// How long a line waits for a leader, for an event or for the cluster to settle.
const WAIT_LIMIT: Duration = Duration::from_secs(30);
/// Replaces `WAIT_LIMIT` in a scenario with random faults.
const WAIT_LIMIT_WITH_RANDOM_FAULTS: Duration = Duration::from_secs(90);

/// The reason why a line did not succeed.
enum LineError {
    /// The cluster did not behave as the line expects. `calls` are the numbers of the calls that demonstrate it.
    Mismatch { message: String, calls: Vec<usize>, result: Option<Unexpected> },
    /// The line could not be tested, so the script's verdict is unknown.
    Untested(String),
}

impl LineError {
    /// Returns a mismatch that has neither a call nor a result to show.
    fn mismatch(message: String) -> Self {
        Self::Mismatch { message, calls: Vec::new(), result: None }
    }
}

/// One execution of a script, shared by its clients.
pub struct ScriptRun {
    script: Rc<Script>,
    context: WorkloadContext,
    control_requests: mpsc::UnboundedSender<(ControlRequest, ControlReply)>,
    default_reads: ReadMode,
    has_random_faults: bool,
    is_changed_built_in: bool,
    wait_limit: Duration,
    /// The longest delay of a concurrent client's start.
    start_spread_ms: u64,
    /// The clock whose start the timed lines wait for. A simulation has none.
    clock: OnceCell<ScenarioClock>,
    /// The users and roles that the cluster has started with.
    principals: RefCell<Principals>,
    steps: RefCell<Vec<ScriptStep>>,
    /// The outcomes of the calls that were saved under each name, for `count`.
    outcomes: RefCell<BTreeMap<String, Vec<Outcome>>>,
    /// The keys that the script has created, for [`Experiment::script_keys`].
    keys: RefCell<BTreeMap<String, Vec<String>>>,
    /// The other generated IDs that the script has received, for [`Experiment::script_ids`].
    ids: RefCell<BTreeMap<String, BTreeMap<String, usize>>>,
    /// Maps the Base64 form of each blob that the script contains to its text in the script.
    literals: RefCell<BTreeMap<String, String>>,
    /// How far the script has advanced each Region's clock, by Region index.
    advanced_ms: RefCell<Vec<u64>>,
    /// The first line with a write whose outcome is unknown, in a scenario with random faults. That write may explain a
    /// later mismatch.
    unknown_write_line: Cell<Option<usize>>,
    /// The number of concurrent clients that are still running.
    running_clients: Cell<u64>,
    /// Set while the main client waits for the concurrent clients to finish.
    is_joining: Cell<bool>,
    /// The number and the error of the line that stopped the script.
    failure: RefCell<Option<(usize, LineError)>>,
    is_over: Cell<bool>,
    /// The name and the Region of each event that occurred while a line awaited it in another Region.
    events_elsewhere: RefCell<BTreeSet<(&'static str, String)>>,
}

/// The future of a client that executes statements. Its result is `None` if a line failed, whose error is then stored
/// in the `ScriptRun`.
type ClientFuture<'s> = LocalBoxFuture<'s, Option<()>>;

impl ScriptRun {
    /// Prepares the execution of a scenario's script, or returns `None` if the scenario has no script. The caller must
    /// execute the control requests that arrive on the returned channel.
    ///
    /// The seed delays the start of each concurrent client by up to `start_spread_ms`, so that races have different
    /// winners. Real processes vary by themselves.
    pub fn new(
        scenario: &Scenario,
        context: &WorkloadContext,
        start_spread_ms: u64,
    ) -> Option<(Rc<Self>, ControlRequests)> {
        let (control_requests, receiver) = mpsc::unbounded_channel();
        let has_random_faults = scenario.random.is_some();
        let base_wait_limit = if has_random_faults { WAIT_LIMIT_WITH_RANDOM_FAULTS } else { WAIT_LIMIT };
        let run = Self {
            script: scenario.script()?.clone(),
            context: context.clone(),
            control_requests,
            default_reads: scenario.topology.default_reads().unwrap_or(ReadMode::Linearizable),
            has_random_faults,
            is_changed_built_in: scenario.is_changed_built_in,
            wait_limit: base_wait_limit + scenario.settling_allowance(),
            start_spread_ms,
            clock: OnceCell::new(),
            principals: RefCell::default(),
            steps: RefCell::default(),
            outcomes: RefCell::default(),
            keys: RefCell::default(),
            ids: RefCell::default(),
            literals: RefCell::default(),
            advanced_ms: RefCell::new(vec![0; scenario.topology.regions().len()]),
            unknown_write_line: Cell::new(None),
            running_clients: Cell::new(0),
            is_joining: Cell::new(false),
            failure: RefCell::default(),
            is_over: Cell::new(false),
            events_elsewhere: RefCell::default(),
        };
        Some((Rc::new(run), receiver))
    }

    /// Sets the cluster's users and roles, checks the script's callers against them, and returns warnings.
    pub fn set_principals(&self, identities: &IdentityList) -> Result<Vec<String>, String> {
        self.principals.replace(Principals { arns: identities.principal_arns(), stacks: identities.stacks.clone() });
        let default_account = self.context.hosts[0].cluster.account;
        let Script { statements, created_roles, .. } = &*self.script;
        super::callers::check(statements, &self.principals.borrow(), created_roles, default_account)
    }

    /// Makes the lines that pause or that clear a fault wait until `clock` runs.
    pub fn set_clock(&self, clock: ScenarioClock) {
        let _ = self.clock.set(clock);
    }

    /// Executes the script until it ends or a line fails.
    pub async fn execute(self: Rc<Self>) {
        let new_clients = RefCell::new(Vec::<ClientFuture<'_>>::new());
        let mut main_client = ScriptClient::new(&self, "main", Variables::new());
        let mut main = std::pin::pin!(async {
            main_client.execute_block(&self.script.statements, &new_clients).await?;
            self.join().await;
            Some(())
        });
        let mut clients = FuturesUnordered::new();
        // The clients borrow `self`, so they are polled here instead of being spawned. Leaving this future cancels the
        // clients that still run.
        std::future::poll_fn(|cx| {
            if main.poll_unpin(cx).is_ready() {
                return std::task::Poll::Ready(());
            }
            clients.extend(new_clients.take());
            while let std::task::Poll::Ready(Some(result)) = clients.poll_next_unpin(cx) {
                self.running_clients.set(self.running_clients.get() - 1);
                if result.is_none() {
                    return std::task::Poll::Ready(());
                }
            }
            std::task::Poll::Pending
        })
        .await;
        self.is_over.set(true);
    }

    /// Records that an event occurred in `region`, while a line awaits it in another one.
    pub fn record_event_elsewhere(&self, event: Event, region: &str) {
        self.events_elsewhere.borrow_mut().insert((event.name(), region.to_owned()));
    }

    /// Returns whether the script has ended.
    pub fn is_over(&self) -> bool {
        self.is_over.get()
    }

    /// Returns whether a line failed and stopped the script.
    pub fn has_failed(&self) -> bool {
        self.failure.borrow().is_some()
    }

    /// Adds the script's steps and verdict to the experiment. First evaluates the `expect metric` lines, if the script
    /// ran to its end.
    pub fn record(&self, experiment: &mut Experiment) {
        experiment.script = self.steps.take();
        experiment.script_keys = self.keys.take();
        experiment.script_ids = self.ids.take();
        experiment.has_identity_calls = self.script.has_identity_calls;
        if self.is_over() && !self.has_failed() {
            self.check_metrics(experiment);
        }
        let with_line = |line: usize, message: &str| {
            let step = experiment.script.iter().find(|step| step.line == line);
            format!("line {line}: {message} (in `{}`)", step.map_or("", |step| &step.text))
        };
        let result = match (self.failure.take(), self.unknown_write_line.get()) {
            (None, _) if !self.is_over() => CheckResult::unknown(CHECK, "the run ended before the script did"),
            (None, _) => CheckResult {
                about: format!("{} had the expected results", count(experiment.script.len(), "line", "lines")),
                ..CheckResult::from_findings(CHECK, Vec::new())
            },
            (Some((line, LineError::Untested(message))), _) => CheckResult::unknown(CHECK, with_line(line, &message)),
            (Some((line, LineError::Mismatch { message, .. })), Some(unknown_line)) => {
                let message =
                    format!("{message}, after a random fault left the outcome of line {unknown_line} unknown");
                CheckResult::unknown(CHECK, with_line(line, &message))
            }
            // A built-in script predicts nothing. It stops only if the settings prevent a step, such as an election.
            (Some((line, LineError::Mismatch { message, .. })), None) if self.is_changed_built_in => {
                CheckResult::unknown(CHECK, format!("these settings stop the script at {}", with_line(line, &message)))
            }
            (Some((line, LineError::Mismatch { message, mut calls, .. })), None) => {
                // A history that has reached its size limit lacks the latest calls.
                calls.retain(|call| *call < experiment.calls.len());
                let finding = Finding::new(CHECK, with_line(line, &message));
                CheckResult {
                    checker: CHECK.into(),
                    verdict: CheckVerdict::False,
                    about: format!("stopped at line {line}"),
                    findings: vec![Violation { finding, offender: calls.last().copied(), calls, mismatch: None }],
                }
            }
        };
        experiment.check_results.push(result);
    }

    /// Evaluates the `expect metric` lines, and stores the error of the first line that fails.
    fn check_metrics(&self, experiment: &mut Experiment) {
        let mut measured = None;
        for Statement { line, action, .. } in &self.script.statements {
            let Action::ExpectMetric(name, comparison, limit) = action else {
                continue;
            };
            let (measured, whole) = measured
                .get_or_insert_with(|| (Measurements::of(experiment), Measurements::including_cleanup(experiment)));
            let step = experiment.script.iter_mut().find(|step| step.line == *line);
            if let Some((step, value)) = step.zip(measured.values.get(*name)) {
                step.results = [(format_rounded(*value), 1)].into();
                step.values = vec![(LineValue::Number(*value), 1)];
            }
            if let Err(error) =
                check_metric(name, |value| comparison.holds(&json!(value), &json!(limit)), measured, whole)
            {
                self.failure.replace(Some((*line, error)));
                return;
            }
        }
    }

    /// Signals the concurrent clients to leave each `repeat` block that has no count or duration, and waits until all
    /// of them have finished.
    async fn join(&self) {
        self.is_joining.set(true);
        while self.running_clients.get() > 0 {
            sleep(JOIN_POLL_INTERVAL).await;
        }
        self.is_joining.set(false);
    }

    /// Sends a request to the simulator or the runner, and waits for the reply for at most `wait_limit`. The reply is
    /// the index of an injected fault, or 0 for any other request.
    async fn request_control(&self, request: ControlRequest) -> Result<Value, String> {
        match timeout(self.wait_limit, self.request_control_without_limit(request)).await {
            Ok(result) => result,
            Err(_) => Err(format!("it did not happen within {}", compact_duration(self.wait_limit))),
        }
    }

    /// Sends a control request, and waits for its reply until the run ends.
    async fn request_control_without_limit(&self, request: ControlRequest) -> Result<Value, String> {
        let (reply, result) = oneshot::channel();
        let _ = self.control_requests.send((request, reply));
        result.await.unwrap_or_else(|_| Err("the run ended".to_owned()))
    }

    /// Repeats `attempt` until it succeeds or `wait_limit` has passed.
    async fn retry_until_wait_limit<T>(
        &self,
        mut attempt: impl AsyncFnMut() -> Result<T, String>,
    ) -> Result<T, LineError> {
        let deadline = Instant::now() + self.wait_limit;
        loop {
            match attempt().await {
                Ok(result) => return Ok(result),
                Err(reason) if Instant::now() >= deadline => {
                    return Err(
                        self.timeout_error(format!("gave up after {}: {reason}", compact_duration(self.wait_limit)))
                    );
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Returns the error for a wait that timed out. Random faults can cause a timeout in any script, so with them the
    /// line counts as untested.
    fn timeout_error(&self, message: String) -> LineError {
        if self.has_random_faults { LineError::Untested(message) } else { LineError::mismatch(message) }
    }

    /// Formats the value of the request or response field `member`. A secret appears as its fingerprint, unless the
    /// script itself contains the secret.
    fn format_value(&self, member: &str, value: &Value) -> String {
        let literal = value.as_str().and_then(|text| self.literals.borrow().get(text).cloned());
        literal.unwrap_or_else(|| match self.context.recorder.redact(&json!({ member: value }))[member].take() {
            Value::String(text) => text,
            other => other.to_string(),
        })
    }

    /// Adds one execution of a line to the line's step, and creates the step on the first execution.
    fn record_step(&self, statement: &Statement, start_us: u64, end_us: u64, mut result: LineResult) {
        let elapsed_us = end_us - start_us;
        let has_failed = matches!(result.value, Some(LineValue::Stopped(_)));
        let is_wait = statement.role() == StepRole::Wait || matches!(statement.action, Action::Settle | Action::Join);
        if is_wait && !has_failed {
            result.value = Some(LineValue::WaitedMs((elapsed_us + 500) / 1_000));
        }

        let mut steps = self.steps.borrow_mut();
        let index = steps.iter().position(|step| step.line == statement.line).unwrap_or(steps.len());
        if index == steps.len() {
            let line = statement.line;
            let text = statement.text.clone();
            steps.push(ScriptStep { line, text, start_us, role: statement.role(), ..ScriptStep::default() });
        }
        let step = &mut steps[index];
        // The timeline shows a line at its first execution, or at the execution that failed.
        step.start_us = if has_failed { start_us } else { step.start_us.min(start_us) };
        step.longest_us = step.longest_us.max(elapsed_us);
        // A simulation's timestamps advance in steps, so they can make a pause look shorter than it was.
        if let Action::Sleep(duration) = &statement.action {
            step.longest_us = step.longest_us.max(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
        }
        result.end_us = end_us;
        result.add_to(step);
    }
}

/// Checks one `expect metric` line. `whole` includes the lab's clean-up, which can only have shortened an outage, so a
/// limit that it breaks is broken without the clean-up too.
fn check_metric(
    name: &str,
    holds: impl Fn(f64) -> bool,
    measured: &Measurements,
    whole: &Measurements,
) -> Result<(), LineError> {
    let mismatch = |what: String| Err(LineError::mismatch(format!("{name} is {what}")));
    let value = measured.values.get(name).copied();
    // The clean-up adds elections instead of shortening them.
    let whole_value = if name == "leader_changes" { None } else { whole.values.get(name).copied() };
    let is_cut_short = measured.lower_bounds.contains(name) && value != whole_value;

    match (value, whole_value) {
        (Some(value), _) if !is_cut_short && !holds(value) => mismatch(format_rounded(value)),
        (_, Some(whole)) if !holds(whole) => mismatch(format!(
            "{} if the time until the lab had cleared the remaining faults is included",
            format_rounded(whole)
        )),
        (Some(_), _) => Ok(()),
        (None, _) if measured.falls_on_failure(name) => mismatch("a call that failed".to_owned()),
        (None, _) => Err(LineError::Untested(format!("the run gave no occasion to measure {name}"))),
    }
}
