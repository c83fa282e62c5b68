//! Executes a script as one or more KMS clients.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use keyrum_consensus::ReadMode;
use keyrum_server::model::Model;
use keyrum_types::NodeId;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::expectation::Pattern;
use super::values::{Template, Variables, insert};
use super::{
    Action, CHECK, Call, Limit, NodeRef, Operand, Order, Orders, Reply, Script, Statement, Target,
};
use crate::checks::Finding;
use crate::dice::Dice;
use crate::experiment::{Experiment, Holds, Judgement, Outcome, ScriptStep, Violation};
use crate::measure::{Measurements, rounded};
use crate::scenario::{FaultPlan, NodeChoice, Scenario};
use crate::wording::{compact, count};
use crate::workload::Stage;
use crate::workload::api::{Api, Request};
use crate::workload::directory::Place;

/// The pause between two tries of a line.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long a line waits for a leader, an event or the cluster to settle, with and without random faults.
const PATIENCE: Duration = Duration::from_secs(30);
const RANDOM_PATIENCE: Duration = Duration::from_secs(90);

/// How long `wait for leader` first waits for a read. Each further read gets this much more, for slow links.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// The most distinct results that are kept for one line.
const RESULTS_MAX: usize = 6;

/// Why a line did not succeed.
enum Problem {
    /// The cluster did not do what the line expects. With the numbers of the calls that show it.
    Mismatch(String, Vec<usize>),
    /// The line could not be tested.
    Untested(String),
}

/// One execution of a script, shared by its clients.
pub struct ScriptRun {
    script: Rc<Script>,
    stage: Stage,
    orders: mpsc::UnboundedSender<(Order, Reply)>,
    default_reads: ReadMode,
    has_random_faults: bool,
    patience: Duration,
    steps: RefCell<Vec<ScriptStep>>,
    /// The outcomes of saved calls, by name.
    outcomes: RefCell<BTreeMap<String, Vec<Outcome>>>,
    /// The script's own text of each blob that it contains, by the blob's base64 form.
    literals: RefCell<BTreeMap<String, String>>,
    /// How far the script has advanced each Region's clock.
    advanced_ms: RefCell<Vec<u64>>,
    /// The line of a write that a random fault left in doubt. A later mismatch may follow from that.
    doubt: Cell<Option<usize>>,
    /// The number of concurrent clients that still run, and whether they should stop repeating.
    running: Cell<u64>,
    is_joining: Cell<bool>,
    problem: RefCell<Option<(usize, Problem)>>,
    is_over: Cell<bool>,
}

/// A concurrent client's work. It returns `None` once it has recorded a problem.
type Task<'s> = LocalBoxFuture<'s, Option<()>>;

struct Client<'s> {
    run: &'s ScriptRun,
    api: Api,
    dice: Dice,
    variables: Variables,
    /// What the current line last received, for the message of a `within` that runs out.
    last_problem: Option<Problem>,
}

impl ScriptRun {
    /// Prepares a scenario's script, if it has one. The caller must carry out the orders that it receives.
    pub fn new(scenario: &Scenario, stage: &Stage) -> Option<(Rc<Self>, Orders)> {
        let (orders, receiver) = mpsc::unbounded_channel();
        let has_random_faults = scenario.random.is_some();
        let run = Self {
            script: scenario.script()?.clone(),
            stage: stage.clone(),
            orders,
            default_reads: scenario
                .topology
                .default_reads()
                .unwrap_or(ReadMode::Linearizable),
            has_random_faults,
            patience: if has_random_faults {
                RANDOM_PATIENCE
            } else {
                PATIENCE
            } + scenario.settling_allowance(),
            steps: RefCell::default(),
            outcomes: RefCell::default(),
            literals: RefCell::default(),
            advanced_ms: RefCell::new(vec![0; scenario.topology.regions().len()]),
            doubt: Cell::new(None),
            running: Cell::new(0),
            is_joining: Cell::new(false),
            problem: RefCell::default(),
            is_over: Cell::new(false),
        };
        Some((Rc::new(run), receiver))
    }

    /// Executes the script up to its end or its first problem.
    pub async fn execute(self: Rc<Self>) {
        let started = RefCell::new(Vec::<Task<'_>>::new());
        let mut main = self.client("main", Variables::new());
        let mut main = std::pin::pin!(async {
            main.block(&self.script.statements, &started).await?;
            self.join().await;
            Some(())
        });
        let mut clients = FuturesUnordered::new();
        std::future::poll_fn(|cx| {
            if main.poll_unpin(cx).is_ready() {
                return std::task::Poll::Ready(());
            }
            clients.extend(started.take());
            while let std::task::Poll::Ready(Some(result)) = clients.poll_next_unpin(cx) {
                self.running.set(self.running.get() - 1);
                if result.is_none() {
                    return std::task::Poll::Ready(());
                }
            }
            std::task::Poll::Pending
        })
        .await;
        self.is_over.set(true);
    }

    /// Returns whether the script has ended.
    pub fn is_over(&self) -> bool {
        self.is_over.get()
    }

    /// Returns whether it has ended before its last line.
    pub fn has_stopped(&self) -> bool {
        self.problem.borrow().is_some()
    }

    /// Adds the script's steps and verdict to the record of its run.
    pub fn record(&self, experiment: &mut Experiment) {
        experiment.script = self.steps.take();
        if self.is_over() && !self.has_stopped() {
            self.check_metrics(experiment);
        }
        let about = |line: usize, what: &str| {
            let step = experiment.script.iter().find(|step| step.line == line);
            format!(
                "line {line}: {what} (in `{}`)",
                step.map_or("", |step| &step.text)
            )
        };
        let judgement = match (self.problem.take(), self.doubt.get()) {
            (None, _) if !self.is_over() => {
                Judgement::unknown(CHECK, "the run ended before the script did")
            }
            (None, _) => Judgement {
                about: format!(
                    "{} had the expected results",
                    count(experiment.script.len(), "line", "lines")
                ),
                ..Judgement::of(CHECK, Vec::new())
            },
            (Some((line, Problem::Untested(what))), _) => {
                Judgement::unknown(CHECK, about(line, &what))
            }
            (Some((line, Problem::Mismatch(what, _))), Some(doubt)) => {
                let what = format!(
                    "{what}, after a random fault left the outcome of line {doubt} unknown"
                );
                Judgement::unknown(CHECK, about(line, &what))
            }
            (Some((line, Problem::Mismatch(what, mut calls))), None) => {
                calls.retain(|call| *call < experiment.calls.len());
                let finding = Finding::new(CHECK, about(line, &what));
                Judgement {
                    checker: CHECK.into(),
                    holds: Holds::False,
                    about: format!("stopped at line {line}"),
                    findings: vec![Violation {
                        finding,
                        offender: calls.last().copied(),
                        calls,
                    }],
                }
            }
        };
        experiment.judgements.push(judgement);
    }

    /// Evaluates the `expect metric` lines, up to the first that fails.
    fn check_metrics(&self, experiment: &mut Experiment) {
        let mut measured = None;
        for Statement { line, action, .. } in &self.script.statements {
            let Action::ExpectMetric(name, comparison, limit) = action else {
                continue;
            };
            let measured = measured.get_or_insert_with(|| Measurements::of(experiment));
            let Some(value) = measured.0.get(*name) else {
                let what = format!("the run gave no occasion to measure {name}");
                self.problem.replace(Some((*line, Problem::Untested(what))));
                return;
            };
            if let Some(step) = experiment.script.iter_mut().find(|step| step.line == *line) {
                step.results = [(rounded(*value), 1)].into();
            }
            if !comparison.holds(&json!(value), &json!(limit)) {
                let what = format!("{name} is {}", rounded(*value));
                self.problem
                    .replace(Some((*line, Problem::Mismatch(what, Vec::new()))));
                return;
            }
        }
    }

    fn client(&self, name: &str, variables: Variables) -> Client<'_> {
        let (name, recorder) = (format!("script/{name}"), &self.stage.recorder);
        let number = recorder.client(&name);
        Client {
            run: self,
            api: Api::new(self.stage.hosts[0].clone(), recorder.clone(), number),
            dice: Dice::new(self.stage.seed, &format!("{name} {number}")),
            variables,
            last_problem: None,
        }
    }

    fn probe_api(&self) -> Api {
        let recorder = &self.stage.recorder;
        let number = recorder.client("script/wait for leader");
        recorder.exclude_from_metrics(number);
        Api::new(self.stage.hosts[0].clone(), recorder.clone(), number)
    }

    async fn join(&self) {
        self.is_joining.set(true);
        while self.running.get() > 0 {
            sleep(Duration::from_millis(2)).await;
        }
        self.is_joining.set(false);
    }

    async fn order(&self, order: Order) -> Result<usize, String> {
        let (reply, result) = oneshot::channel();
        let _ = self.orders.send((order, reply));
        match timeout(self.patience, result).await {
            Ok(result) => result.unwrap_or_else(|_| Err("the run ended".to_owned())),
            Err(_) => Err(format!(
                "it did not happen within {}",
                compact(self.patience)
            )),
        }
    }

    /// Repeats something until it succeeds or the script's patience ends.
    async fn patiently<T>(
        &self,
        mut attempt: impl AsyncFnMut() -> Result<T, String>,
    ) -> Result<T, Problem> {
        let deadline = Instant::now() + self.patience;
        loop {
            match attempt().await {
                Ok(result) => return Ok(result),
                Err(why) if Instant::now() >= deadline => {
                    return Err(
                        self.timed_out(format!("gave up after {}: {why}", compact(self.patience)))
                    );
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Returns the problem of a wait that ran out, which random faults can cause in any script.
    fn timed_out(&self, what: String) -> Problem {
        if self.has_random_faults {
            Problem::Untested(what)
        } else {
            Problem::Mismatch(what, Vec::new())
        }
    }

    /// Formats the value of a member. A secret appears as its fingerprint, unless the script itself contains it.
    fn show(&self, member: &str, value: &Value) -> String {
        let literal = value
            .as_str()
            .and_then(|text| self.literals.borrow().get(text).cloned());
        literal.unwrap_or_else(|| {
            match self.stage.recorder.redact(&json!({ member: value }))[member].take() {
                Value::String(text) => text,
                other => other.to_string(),
            }
        })
    }

    fn note(&self, statement: &Statement, start_us: u64, result: String, has_failed: bool) {
        let mut steps = self.steps.borrow_mut();
        let at = steps
            .iter()
            .position(|step| step.line == statement.line)
            .unwrap_or(steps.len());
        if at == steps.len() {
            let (line, text) = (statement.line, statement.text.clone());
            steps.push(ScriptStep {
                line,
                text,
                start_us,
                longest_us: 0,
                results: BTreeMap::new(),
            });
        }
        let step = &mut steps[at];
        step.start_us = if has_failed {
            start_us
        } else {
            step.start_us.min(start_us)
        };
        step.longest_us = step.longest_us.max(self.stage.recorder.now_us() - start_us);
        let fits =
            has_failed || step.results.len() < RESULTS_MAX || step.results.contains_key(&result);
        *step
            .results
            .entry(if fits { result } else { "others".to_owned() })
            .or_default() += 1;
    }
}

impl<'s> Client<'s> {
    /// Executes statements, and adds the concurrent clients that they start to `started`.
    fn block<'b>(
        &'b mut self,
        statements: &'s [Statement],
        started: &'b RefCell<Vec<Task<'s>>>,
    ) -> Task<'b> {
        Box::pin(async move {
            let run = self.run;
            for statement in statements {
                match &statement.action {
                    Action::Repeat(limit, body) => {
                        let (began, outer) = (Instant::now(), self.variables.get("i").cloned());
                        for i in 1_u64.. {
                            self.variables.insert("i".to_owned(), json!(i));
                            self.block(body, started).await?;
                            match *limit {
                                Limit::Times(times) if i == times => break,
                                Limit::For(limit) if began.elapsed() >= limit => break,
                                Limit::UntilJoin if run.is_joining.get() => break,
                                // A body that takes no time must not stop a simulation's clock.
                                _ => sleep(Duration::from_millis(1)).await,
                            }
                        }
                        self.variables.extend(outer.map(|i| ("i".to_owned(), i)));
                    }
                    Action::Clients(clients, body) => {
                        for number in 1..=*clients {
                            let mut client = run.client(
                                &format!("line {} client {number}", statement.line),
                                self.variables.clone(),
                            );
                            client.variables.insert("client".to_owned(), json!(number));
                            run.running.set(run.running.get() + 1);
                            started.borrow_mut().push(Box::pin(async move {
                                client.block(body, &RefCell::default()).await
                            }));
                        }
                    }
                    _ => self.statement(statement).await?,
                }
            }
            Some(())
        })
    }

    async fn statement(&mut self, statement: &Statement) -> Option<()> {
        let (run, start_us) = (self.run, self.run.stage.recorder.now_us());
        let result = match statement.within {
            None => self.action(statement).await,
            Some(limit) => self.within(limit, statement).await,
        };
        match result {
            Ok((value, result)) => {
                self.variables
                    .extend(statement.name.clone().map(|name| (name, value)));
                run.note(statement, start_us, result, false);
                Some(())
            }
            Err(problem) => {
                let (Problem::Mismatch(what, _) | Problem::Untested(what)) = &problem;
                run.note(statement, start_us, format!("STOPPED: {what}"), true);
                run.problem.replace(Some((statement.line, problem)));
                None
            }
        }
    }

    async fn within(
        &mut self,
        limit: Duration,
        statement: &Statement,
    ) -> Result<(Value, String), Problem> {
        let deadline = Instant::now() + limit;
        self.last_problem = None;
        let tries = async {
            loop {
                match self.action(statement).await {
                    Err(problem @ Problem::Mismatch(..)) => self.last_problem = Some(problem),
                    result => return result,
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout_at(deadline, tries).await.unwrap_or_else(|_| {
            let (what, calls) = match self.last_problem.take() {
                Some(Problem::Mismatch(what, calls)) => (what, calls),
                _ => ("there was no response".to_owned(), Vec::new()),
            };
            Err(Problem::Mismatch(
                format!("after {}, {what}", compact(limit)),
                calls,
            ))
        })
    }

    /// Executes one line, and returns the value to save and the result to show.
    async fn action(&mut self, statement: &Statement) -> Result<(Value, String), Problem> {
        let run = self.run;
        let value = match &statement.action {
            Action::Call(call) => return self.call(statement, call).await,
            Action::Expect(left, comparison, right) => {
                let ((actual, shown), (expected, wanted)) =
                    (self.operand(left).await?, self.operand(right).await?);
                return match comparison.holds(&actual, &expected) {
                    true => Ok((Value::Null, shown)),
                    false => Err(Problem::Mismatch(
                        format!("{shown} {} {wanted} is false", comparison.sign()),
                        Vec::new(),
                    )),
                };
            }
            Action::ExpectMetric(..) => Value::Null,
            Action::Print(operands) => {
                let mut words = Vec::new();
                for operand in operands {
                    words.push(self.operand(operand).await?.1);
                }
                return Ok((Value::Null, words.join(" ")));
            }
            Action::AwaitLeader(region) => {
                return Ok((Value::Null, self.await_leader(*region).await?));
            }
            Action::Node(target) => return self.operand(&Operand::Node(target.clone())).await,
            Action::Wrap {
                public_key,
                material,
                algorithm,
            } => {
                let bytes = |template| {
                    let value = self.evaluate(template, 0)?;
                    Ok(STANDARD
                        .decode(value.as_str().unwrap_or_default())
                        .unwrap_or_default())
                };
                let entropy = &*run.stage.hosts[0].world.entropy;
                let wrapped = keyrum_crypto::wrap_for_import(
                    &bytes(public_key)?,
                    *algorithm,
                    &bytes(material)?,
                    entropy,
                );
                let advice = |_| {
                    Problem::Mismatch(
                        format!(
                            "{algorithm} cannot wrap this material; RSA_AES_KEY_WRAP_SHA_256 accepts any length"
                        ),
                        Vec::new(),
                    )
                };
                json!(STANDARD.encode(wrapped.map_err(advice)?))
            }
            Action::Fault(fault, targets) => {
                let mut fault = FaultPlan::clone(fault);
                for (target, node) in targets.iter().zip([&mut fault.node, &mut fault.peer]) {
                    *node = match &target.node {
                        // A fault that waits for an event finds its leader then.
                        Some(NodeRef::Choice(role)) if fault.when.is_some() => Some(*role),
                        _ => self.node(target).await?.map(NodeChoice::Number),
                    };
                }
                json!(self.inject(fault).await?)
            }
            Action::AdvanceClock(faults) => {
                for fault in faults {
                    self.inject(fault.clone()).await?;
                }
                Value::Null
            }
            Action::Heal(name) => {
                let number = name
                    .as_ref()
                    .and_then(|name| self.variables.get(name)?.as_u64());
                json!(
                    run.order(Order::Heal(number.map(|number| number as usize)))
                        .await
                        .map_err(Problem::Untested)?
                )
            }
            Action::Settle => json!(
                run.patiently(async || run.order(Order::Settle).await)
                    .await?
            ),
            Action::Await(event, region) => json!(
                run.order(Order::Await(*event, *region))
                    .await
                    .map_err(|why| run.timed_out(why))?
            ),
            Action::Inspect(name) => json!(
                run.order(Order::Inspect(name.clone()))
                    .await
                    .map_err(|why| Problem::Mismatch(why, Vec::new()))?
            ),
            Action::Sleep(duration) => json!(sleep(*duration).await),
            Action::Join => json!(run.join().await),
            Action::Repeat(..) | Action::Clients(..) => unreachable!("`block` executes these"),
        };
        Ok((value, String::new()))
    }

    /// Waits until a Region's leader confirms its role with a quorum, and returns its name.
    async fn await_leader(&self, region: usize) -> Result<String, Problem> {
        let run = self.run;
        let (mut api, mut limit) = (run.probe_api(), PROBE_TIMEOUT);
        let confirmed = run
            .patiently(async || {
                let node = (run.stage.leader_of)(region).ok_or("the Region has no leader")?;
                let input = json!({ "Limit": 1 });
                let read = api.call_node(
                    Place { region, node },
                    "ListKeys",
                    &input,
                    ReadMode::Linearizable,
                );
                match timeout(limit, read).await {
                    Ok(outcome) if outcome.is_definite() => Ok(node),
                    _ => {
                        limit += PROBE_TIMEOUT;
                        Err(format!("node {node} cannot reach a quorum"))
                    }
                }
            })
            .await;
        Ok(format!(
            "{}/{}",
            self.api.directory().regions[region],
            confirmed?
        ))
    }

    async fn inject(&self, fault: FaultPlan) -> Result<usize, Problem> {
        let regions = &self.api.directory().regions;
        let region = regions
            .iter()
            .position(|name| Some(name) == fault.region.as_ref())
            .unwrap_or(0);
        let needs_leader = fault.when.is_none()
            && (!fault.kind.lasts() || fault.has_node() && fault.node.is_none());
        if needs_leader {
            self.node(&Target {
                region,
                node: Some(NodeRef::Choice(NodeChoice::Leader)),
            })
            .await?;
        }
        if fault.kind == crate::scenario::FaultKind::TimePasses {
            self.run.advanced_ms.borrow_mut()[region] += fault.advance_ms();
        }
        let injected = self.run.order(Order::Inject(Box::new(fault))).await;
        injected.map_err(|why| Problem::Untested(format!("the fault could not be injected: {why}")))
    }

    /// Returns the node that a target names, after waiting for a leader if it names a role.
    async fn node(&self, target: &Target) -> Result<Option<NodeId>, Problem> {
        let (run, directory) = (self.run, self.api.directory());
        Ok(match &target.node {
            None => None,
            Some(NodeRef::Choice(NodeChoice::Number(node))) => Some(*node),
            Some(NodeRef::Saved(name)) => self
                .variables
                .get(name)
                .and_then(|node| node.as_str()?.rsplit('/').next()?.parse().ok()),
            Some(NodeRef::Numbered(name)) => {
                let node = self
                    .variables
                    .get(name)
                    .and_then(Value::as_u64)
                    .unwrap_or_default();
                let found =
                    NodeChoice::Number(node).among(&directory.nodes_of(target.region), None);
                Some(found.map_err(|why| Problem::Mismatch(why, Vec::new()))?)
            }
            Some(NodeRef::Choice(role)) => {
                let find = async || {
                    role.among(
                        &directory.nodes_of(target.region),
                        (run.stage.leader_of)(target.region),
                    )
                };
                Some(run.patiently(find).await?)
            }
        })
    }

    fn evaluate(&self, template: &Template, region: usize) -> Result<Value, Problem> {
        let now_ms =
            self.run.stage.hosts[0].world.clock.now().0 + self.run.advanced_ms.borrow()[region];
        let evaluated = template.evaluate(&self.variables, now_ms / 1_000);
        let (value, text) = evaluated.map_err(|why| Problem::Mismatch(why, Vec::new()))?;
        if let (Value::String(encoded), Some(text)) = (&value, text)
            && *encoded != text
        {
            self.run.literals.borrow_mut().insert(encoded.clone(), text);
        }
        Ok(value)
    }

    /// Returns an operand's value, and how to show it.
    async fn operand(&self, operand: &Operand) -> Result<(Value, String), Problem> {
        let (member, value) = match operand {
            Operand::Value(template) => (
                template.member().map_or("", |member| member.name()),
                self.evaluate(template, 0)?,
            ),
            Operand::Node(target) => {
                let node = self.node(target).await?.unwrap_or_default();
                (
                    "",
                    json!(format!(
                        "{}/{node}",
                        self.api.directory().regions[target.region]
                    )),
                )
            }
            Operand::Count(name, pattern) => {
                let outcomes = self.run.outcomes.borrow();
                (
                    "",
                    json!(
                        outcomes
                            .get(name)
                            .into_iter()
                            .flatten()
                            .filter(|outcome| pattern.admits(outcome))
                            .count()
                    ),
                )
            }
        };
        let shown = self.run.show(member, &value);
        Ok((value, shown))
    }

    async fn call(
        &mut self,
        statement: &Statement,
        call: &Call,
    ) -> Result<(Value, String), Problem> {
        let (run, region, mut input) = (self.run, call.target.region, json!({}));
        let operation = Model::get()
            .operation(call.operation)
            .expect("the script was checked");
        for (path, template) in &call.parameters {
            insert(
                &mut input,
                operation.input,
                path,
                self.evaluate(template, region)?,
            );
        }
        self.api.caller = call.caller.clone();
        // Random faults are not part of the script's story, so a line outlasts them.
        let outlasts = run.has_random_faults && statement.within.is_none();
        let (deadline, mut is_in_doubt) = (Instant::now() + run.patience, false);
        loop {
            let node = self.node(&call.target).await?;
            let request = Request {
                region,
                node,
                operation: call.operation,
                input: &input,
                reads: call.reads.unwrap_or(run.default_reads),
            };
            let outcome = self.api.call(request, call.attempts, &mut self.dice).await;
            is_in_doubt |=
                self.api.had_unknown_attempt && !operation.reads && run.has_random_faults;
            let (is_expected, actual) = self.check(call, &outcome)?;
            let may_be_repetition = is_in_doubt
                && statement.name.is_none()
                && outcome
                    .error()
                    .is_some_and(|error| error_of_repetition(call.operation) == Some(error));
            if is_in_doubt {
                run.doubt.set(run.doubt.get().or(Some(statement.line)));
            }
            if is_expected || may_be_repetition && call.patterns == [Pattern::Success(Vec::new())] {
                if let Some(name) = &statement.name {
                    let bare = outcome
                        .response()
                        .map_or(outcome.clone(), |_| Outcome::Done(Value::Null));
                    run.outcomes
                        .borrow_mut()
                        .entry(name.clone())
                        .or_default()
                        .push(bare);
                }
                let response = outcome.response().map(|response| {
                    if response.is_null() {
                        json!({})
                    } else {
                        response.clone()
                    }
                });
                return Ok((response.unwrap_or_default(), actual));
            }
            let detail = match &outcome {
                Outcome::Done(response) if actual.starts_with("ok") && !response.is_null() => {
                    format!("{actual}: {}", run.stage.recorder.redact(response))
                }
                Outcome::Done(_) => actual,
                Outcome::Refused { message, .. } => format!("{actual}: {message}"),
                other => other.to_string(),
            };
            let what = format!("expected {}, but got {detail}", call.expected);
            match outlasts && !outcome.is_definite() {
                true if Instant::now() < deadline => sleep(5 * POLL_INTERVAL).await,
                true => return Err(run.timed_out(what)),
                false => return Err(Problem::Mismatch(what, vec![self.api.last_call])),
            }
        }
    }

    /// Returns whether an outcome is one that a call expects, and the outcome in a few words.
    fn check(&self, call: &Call, outcome: &Outcome) -> Result<(bool, String), Problem> {
        let (mut is_expected, mut members) = (false, Vec::new());
        for pattern in call
            .patterns
            .iter()
            .filter(|pattern| pattern.admits(outcome))
        {
            let mut holds = true;
            for condition in pattern.conditions() {
                let actual = condition
                    .member
                    .select(outcome.response().unwrap_or(&Value::Null));
                holds &= condition.comparison.holds(
                    &actual,
                    &self.evaluate(&condition.value, call.target.region)?,
                );
                let name = condition.member.name();
                members.push(format!(
                    "{}={}",
                    condition.member.label(),
                    self.run.show(name, &actual)
                ));
            }
            is_expected |= holds;
        }
        members.dedup();
        let actual = match (outcome, outcome.error().unwrap_or("no response")) {
            (Outcome::Done(_), _) if members.is_empty() => "ok".to_owned(),
            (Outcome::Done(_), _) => members.join(" "),
            (Outcome::Refused { .. }, error) => error.to_owned(),
            (Outcome::NotDone(_), error) => format!("{error} (not executed)"),
            (Outcome::Unknown(_), error) => format!("{error} (outcome unknown)"),
        };
        Ok(match self.api.attempts {
            1 => (is_expected, actual),
            attempts => (is_expected, format!("{actual} after {attempts} attempts")),
        })
    }
}

/// Returns the error with which KMS rejects an operation because the same request has already been applied.
fn error_of_repetition(operation: &str) -> Option<&'static str> {
    match operation {
        "CreateAlias" | "ReplicateKey" => Some("AlreadyExistsException"),
        "DeleteAlias" | "RetireGrant" | "RevokeGrant" => Some("NotFoundException"),
        "CancelKeyDeletion" | "ScheduleKeyDeletion" | "UpdatePrimaryRegion" => {
            Some("KMSInvalidStateException")
        }
        _ => None,
    }
}
