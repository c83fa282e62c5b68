//! Executes the statements of one of a script's clients, in order. The main client executes the whole script, and each
//! `clients` block starts concurrent clients with their own copies of the variables.

use std::cell::RefCell;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_consensus::ReadMode;
use keyrum_peers::NodeName;
use keyrum_types::{NodeId, WrappingAlgorithm};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{ClientFuture, LineError, LineResult, POLL_INTERVAL, ScriptRun};
use crate::experiment::{LineValue, Unexpected};
use crate::formatting::compact_duration;
use crate::scenario::{Event, FaultKind, FaultPlan, NodeChoice};
use crate::script::expectation::Comparison;
use crate::script::step::STOPPED;
use crate::script::values::{Template, Variables};
use crate::script::{Action, CLIENTS_MAX, ControlRequest, FaultWord, NodeRef, Operand, RepeatLimit, Statement, Target};
use crate::seeded_rng::SeededRng;
use crate::workload::api::RecordingClient;

/// The timeout of the first read with which `wait for leader` probes the leader. Each further read may take this much
/// longer, to allow for slow links.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// The index of the Region whose clock is used for values in lines that name no Region.
const FIRST_REGION: usize = 0;

/// One of a script's clients: the main client, or a client that a `clients` block started.
pub(super) struct ScriptClient<'s> {
    pub(super) run: &'s ScriptRun,
    pub(super) api: RecordingClient,
    pub(super) rng: SeededRng,
    pub(super) variables: Variables,
    /// How long the first call waits. It is 0 once a line has made a call, waited or injected a fault.
    start_delay_ms: u64,
    /// The latest mismatch of the current `within` line, which is reported if the line times out.
    last_mismatch: Option<LineError>,
    /// How often the call of the current `within` line has had each result that it does not wait for.
    pub(super) earlier_results: Vec<crate::experiment::Streak>,
}

impl<'s> ScriptClient<'s> {
    pub(super) fn new(run: &'s ScriptRun, name: &str, variables: Variables) -> Self {
        let name = format!("script/{name}");
        let recorder = &run.context.recorder;
        let number = recorder.register_client(&name);
        Self {
            run,
            api: RecordingClient::new(run.context.hosts[0].clone(), recorder.clone(), number),
            rng: SeededRng::new(run.context.seed, &format!("{name} {number}")),
            variables,
            start_delay_ms: 0,
            last_mismatch: None,
            earlier_results: Vec::new(),
        }
    }

    /// Returns a separate KMS client for the probes of `wait for leader`, whose calls do not count in the run's
    /// metrics.
    fn probe_client(&self) -> RecordingClient {
        let recorder = &self.run.context.recorder;
        let number = recorder.register_client("script/wait for leader");
        recorder.exclude_from_metrics(number);
        RecordingClient::new(self.run.context.hosts[0].clone(), recorder.clone(), number)
    }

    /// Executes statements in order, and returns `None` if one of them fails. Adds the concurrent clients that they
    /// start to `new_clients`, which the caller must poll.
    pub(super) fn execute_block<'b>(
        &'b mut self,
        statements: &'s [Statement],
        new_clients: &'b RefCell<Vec<ClientFuture<'s>>>,
    ) -> ClientFuture<'b> {
        Box::pin(async move {
            let run = self.run;
            for statement in statements {
                if let Action::Sleep(_) | Action::Repeat(RepeatLimit::For(_), _) | Action::Heal(_) = statement.action
                    && let Some(clock) = run.clock.get()
                {
                    clock.wait_for_start().await;
                }

                match &statement.action {
                    Action::Repeat(limit, body) => {
                        // The block counts its repetitions in `$i`, so an enclosing block's `$i` is restored
                        // afterwards.
                        let started_at = Instant::now();
                        let outer_counter = self.variables.get("i").cloned();
                        for i in 1_u64.. {
                            self.variables.insert("i".to_owned(), json!(i));
                            self.execute_block(body, new_clients).await?;
                            match *limit {
                                RepeatLimit::Times(times) if i == times => break,
                                RepeatLimit::For(limit) if started_at.elapsed() >= limit => break,
                                RepeatLimit::UntilJoin if run.is_joining.get() => break,
                                // Sleep briefly, because a loop whose body takes no time would keep a simulation's
                                // clock from advancing.
                                _ => sleep(Duration::from_millis(1)).await,
                            }
                        }
                        self.variables.extend(outer_counter.map(|i| ("i".to_owned(), i)));
                    }
                    // Only the run shows how many earlier clients have finished.
                    Action::Clients(clients, _) if run.running_clients.get() + clients > CLIENTS_MAX => {
                        let message = format!(
                            "at most {CLIENTS_MAX} clients can run at the same time; add `join` \
                             before this line, or lower the counts"
                        );
                        let now_us = run.context.recorder.now_us();
                        return self.stop(statement, now_us, LineError::Untested(message));
                    }
                    Action::Clients(clients, body) => {
                        for number in 1..=*clients {
                            let mut client = ScriptClient::new(
                                run,
                                &format!("line {} client {number}", statement.line),
                                self.variables.clone(),
                            );
                            client.variables.insert("client".to_owned(), json!(number));
                            client.start_delay_ms = client.rng.between(0, run.start_spread_ms);
                            run.running_clients.set(run.running_clients.get() + 1);
                            new_clients
                                .borrow_mut()
                                .push(Box::pin(async move { client.execute_block(body, &RefCell::default()).await }));
                        }
                    }
                    _ => self.execute_statement(statement).await?,
                }
            }
            Some(())
        })
    }

    /// Executes a statement that is not a block, saves its value and records its result. Returns `None` if the
    /// statement fails.
    async fn execute_statement(&mut self, statement: &Statement) -> Option<()> {
        let run = self.run;
        // A wait counts from the start of its client, so that it can time what the main client does next.
        let wait_start_us = statement.within.map(|_| run.context.recorder.now_us());
        self.delay_start(&statement.action).await;
        let start_us = wait_start_us.unwrap_or_else(|| run.context.recorder.now_us());
        let result = match statement.within {
            None => self.execute_action(statement).await.map(|done| (done, run.context.recorder.now_us())),
            Some(limit) => self.execute_within(limit, statement).await,
        };
        let earlier = std::mem::take(&mut self.earlier_results);
        match result {
            Ok(((value, result), end_us)) => {
                self.variables.extend(statement.save_as.clone().map(|name| (name, value)));
                run.record_step(statement, start_us, end_us, LineResult { earlier, ..result });
                Some(())
            }
            Err(error) => self.stop(statement, start_us, error),
        }
    }

    /// Delays a client that begins with a call. Waits and faults keep their exact moments, because scripts use them to hit
    /// a window, so a client that begins with one of those starts at once.
    async fn delay_start(&mut self, next: &Action) {
        if matches!(next, Action::Evaluate(_) | Action::Print(_) | Action::Expect(..) | Action::Wrap { .. }) {
            return;
        }
        let delay_ms = std::mem::take(&mut self.start_delay_ms);
        if delay_ms > 0 && matches!(next, Action::Call(_)) {
            sleep(Duration::from_millis(delay_ms)).await;
        }
    }

    /// Records the error that stops the script at `statement`, and returns `None`.
    fn stop(&self, statement: &Statement, start_us: u64, error: LineError) -> Option<()> {
        let (message, result) = match &error {
            LineError::Mismatch { message, result, .. } => (message, result.clone()),
            LineError::Untested(message) => (message, None),
        };
        let result = LineResult::new(LineValue::Stopped(result), format!("{STOPPED}: {message}"));
        self.run.record_step(statement, start_us, self.run.context.recorder.now_us(), result);
        self.run.failure.replace(Some((statement.line, error)));
        None
    }

    /// Retries a statement after each mismatch, until it succeeds for long enough or `limit` has passed. Also returns the
    /// time of the first of those successes.
    async fn execute_within(
        &mut self,
        limit: Duration,
        statement: &Statement,
    ) -> Result<((Value, LineResult), u64), LineError> {
        let deadline = Instant::now() + limit + statement.holds_for;
        self.last_mismatch = None;
        let tries = async {
            let mut first_success = None;
            loop {
                match self.execute_action(statement).await {
                    Ok(done) => {
                        let recorder = &self.run.context.recorder;
                        let (since, at_us) = *first_success.get_or_insert_with(|| (Instant::now(), recorder.now_us()));
                        if since.elapsed() >= statement.holds_for {
                            return Ok((done, at_us));
                        }
                    }
                    Err(error @ LineError::Mismatch { .. }) => {
                        first_success = None;
                        self.last_mismatch = Some(error);
                    }
                    Err(error) => return Err(error),
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout_at(deadline, tries).await.unwrap_or_else(|_| {
            let mut error =
                self.last_mismatch.take().unwrap_or_else(|| LineError::mismatch("there was no response".to_owned()));
            if let LineError::Mismatch { message, .. } = &mut error {
                *message = format!("after {}, {message}", compact_duration(limit));
            }
            Err(error)
        })
    }

    /// Executes one line once, and returns the value to save and the result to show.
    async fn execute_action(&mut self, statement: &Statement) -> Result<(Value, LineResult), LineError> {
        let run = self.run;
        let value = match &statement.action {
            Action::Call(call) => return self.execute_call(statement, call).await,
            Action::Expect(left, comparison, right) => {
                return Ok((Value::Null, self.expect(left, comparison, right).await?));
            }
            // Metrics are compared once the run is over.
            Action::ExpectMetric(..) => Value::Null,
            Action::Print(operands) => return Ok((Value::Null, self.print(operands).await?)),
            Action::AwaitLeader(region) => {
                return Ok((Value::Null, self.await_leader(*region).await?.into()));
            }
            Action::Evaluate(operand) => {
                let (value, text) = self.evaluate_operand(operand).await?;
                let result = LineResult::of_operand(&value, text);
                return Ok((value, result));
            }
            Action::Wrap { public_key, material, algorithm } => json!(self.wrap(public_key, material, *algorithm)?),
            Action::Fault(fault, words) => self.inject_words(fault, words).await?,
            Action::AdvanceClock(faults) => {
                self.advance_clocks(faults).await?;
                Value::Null
            }
            Action::Heal(name) => {
                let fault_index = name.as_ref().and_then(|name| self.variables.get(name)?.as_u64());
                let request = ControlRequest::Heal(fault_index.map(|index| index as usize));
                let reply = run.request_control(request).await;
                reply.map_err(LineError::Untested)?
            }
            Action::Settle => {
                let settle = async || run.request_control(ControlRequest::Settle).await;
                run.retry_until_wait_limit(settle).await?
            }
            Action::Check { region, must_pass } => {
                return Ok((Value::Null, self.check(*region, *must_pass).await?.into()));
            }
            Action::Backup => self.back_up().await?,
            Action::Restore { backup, regions } => return self.restore(backup, regions).await,
            Action::Reconcile { region, may_fail } => return self.reconcile(*region, *may_fail).await,
            Action::AwaitEvent(event, region) => self.await_event(*event, *region).await?,
            Action::Inspect(name) => {
                run.request_control(ControlRequest::Inspect(name.clone())).await.map_err(LineError::mismatch)?
            }
            Action::Sleep(duration) => {
                sleep(*duration).await;
                Value::Null
            }
            Action::Join => {
                run.join().await;
                Value::Null
            }
            Action::Repeat(..) | Action::Clients(..) => {
                unreachable!("`execute_block` executes blocks itself")
            }
        };
        Ok((value, LineResult::default()))
    }

    /// Checks the comparison of an `expect` line, and returns its left side.
    async fn expect(&self, left: &Operand, comparison: &Comparison, right: &Operand) -> Result<LineResult, LineError> {
        let (actual, actual_text) = self.evaluate_operand(left).await?;
        let (expected, expected_text) = self.evaluate_operand(right).await?;
        if comparison.holds(&actual, &expected) {
            return Ok(LineResult::of_operand(&actual, actual_text));
        }
        let allowed = comparison.describe_allowed(&expected_text);
        let message = format!("expected {allowed}, but got {actual_text}");
        let result = Some(Unexpected { expected: allowed, received: actual_text });
        Err(LineError::Mismatch { message, calls: Vec::new(), result })
    }

    /// Checks a Region's fault tolerance, and returns the result as text.
    async fn check(&self, region: usize, must_pass: Option<bool>) -> Result<String, LineError> {
        let name = self.api.cluster().region(region);
        // The check limits its own waits.
        let problems = self.run.request_control_without_limit(ControlRequest::Check(name)).await;
        let problems = problems.map_err(LineError::Untested)?;

        let problem = problems[0].as_str();
        let result = problem.map_or_else(|| "passed".to_owned(), |problem| format!("failed: {problem}"));
        if must_pass.is_some_and(|must_pass| must_pass != problem.is_none()) {
            return Err(LineError::mismatch(format!("the check {result}")));
        }
        Ok(result)
    }

    /// Waits for an event in a Region, or in any Region for `None`.
    async fn await_event(&self, event: Event, region: Option<usize>) -> Result<Value, LineError> {
        self.run.request_control(ControlRequest::AwaitEvent(event, region)).await.map_err(|mut reason| {
            let events = self.run.events_elsewhere.borrow();
            if let Some((_, other)) = events.iter().find(|(name, _)| region.is_some() && *name == event.name()) {
                reason += &format!("; the event occurred only in {other}, so name that Region or none");
            }
            self.run.timeout_error(reason)
        })
    }

    /// Returns what a `print` line shows. A saved call that did not succeed is shown as its error.
    async fn print(&self, operands: &[Operand]) -> Result<LineResult, LineError> {
        let mut results = Vec::new();
        for operand in operands {
            if let Operand::Value(template) = operand
                && let Some(error) = template.saved_error(&self.variables)
            {
                results.push(LineResult::from(error));
            } else {
                let (value, text) = self.evaluate_operand(operand).await?;
                let is_own_text = matches!(operand, Operand::Value(template) if template.member().is_none());
                results.push(if is_own_text { text.into() } else { LineResult::of_operand(&value, text) });
            }
        }

        let joined = results.into_iter().reduce(|left, right| format!("{} {}", left.text, right.text).into());
        Ok(joined.unwrap_or_default())
    }

    /// Encrypts key material for ImportKeyMaterial, as a KMS client would, and returns it in Base64.
    fn wrap(
        &self,
        public_key: &Template,
        material: &Template,
        algorithm: WrappingAlgorithm,
    ) -> Result<String, LineError> {
        let decode_blob = |template: &Template| -> Result<Vec<u8>, LineError> {
            let value = self.evaluate(template, FIRST_REGION)?;
            Ok(STANDARD.decode(value.as_str().unwrap_or_default()).unwrap_or_default())
        };
        let entropy = &*self.run.context.hosts[0].world.entropy;
        let wrapped =
            keyrum_crypto::wrap_for_import(&decode_blob(public_key)?, algorithm, &decode_blob(material)?, entropy);
        let wrap_error = |_| {
            let message = format!("{algorithm} cannot wrap this material; RSA_AES_KEY_WRAP_SHA_256 accepts any length");
            LineError::mismatch(message)
        };
        Ok(STANDARD.encode(wrapped.map_err(wrap_error)?))
    }

    /// Injects the fault of a `fault` line, and returns its index in the run's plan.
    async fn inject_words(&self, validated: &FaultPlan, line: &[FaultWord]) -> Result<Value, LineError> {
        let mut words = Vec::new();
        for word in line {
            words.push(match word {
                FaultWord::Text(text) => text.clone(),
                FaultWord::Key(template) => {
                    let member = template.member().map_or("", |member| member.name());
                    // This keeps a secret out of the fault's description.
                    self.run.format_value(member, &self.evaluate(template, FIRST_REGION)?)
                }
                FaultWord::Node(target) => {
                    let node = match &target.node {
                        // If a fault waits for an event, its role is resolved to a node when that event occurs.
                        Some(NodeRef::Choice(role)) if validated.when.is_some() => *role,
                        _ => NodeChoice::Number(self.resolve_node(target).await?.unwrap_or_default()),
                    };
                    format!("{}/{node}", self.api.cluster().regions[target.region])
                }
            });
        }
        let mut fault = FaultPlan::parse(&words, validated.origin).map_err(not_injected)?;
        fault.targets.region.clone_from(&validated.targets.region);
        self.inject(fault).await
    }

    /// Records a `time-passes` fault for each Region of a `clock advance` line, and advances the clocks together.
    async fn advance_clocks(&self, faults: &[FaultPlan]) -> Result<(), LineError> {
        for fault in faults {
            self.inject(fault.to_clock_advance()).await?;
        }
        let to_move = |name: &String| {
            let own = faults.iter().filter(|fault| fault.targets.region.as_ref() == Some(name));
            let region = name.parse().expect("the topology's Region names are valid");
            (region, own.map(FaultPlan::advance_ms).sum())
        };
        let moves = self.api.cluster().regions.iter().map(to_move).collect();
        // An advance limits its own waits, and can take longer than the script's limit for one wait.
        let advanced = self.run.request_control_without_limit(ControlRequest::AdvanceClocks(moves));
        advanced.await.map(drop).map_err(LineError::Untested)
    }

    /// Waits until a Region's leader has confirmed its role with a quorum, by serving a linearizable read. Returns the
    /// leader as `REGION/ID`.
    pub(super) async fn await_leader(&self, region: usize) -> Result<String, LineError> {
        let run = self.run;
        let mut api = self.probe_client();
        let mut limit = PROBE_TIMEOUT;
        let confirmed = run
            .retry_until_wait_limit(async || {
                let node = (run.context.leader_of)(region).ok_or("the Region has no leader")?;
                let location = api.cluster().location(region, node);
                let input = json!({ "Limit": 1 });
                let read = api.call_node(location, "ListKeys", &input, ReadMode::Linearizable);
                match timeout(limit, read).await {
                    Ok(outcome) if outcome.is_definite() => Ok(node),
                    _ => {
                        limit += PROBE_TIMEOUT;
                        Err(format!("node {node} cannot reach a quorum"))
                    }
                }
            })
            .await;
        Ok(format!("{}/{}", self.api.cluster().regions[region], confirmed?))
    }

    /// Injects a fault, and returns its index in the run's plan.
    async fn inject(&self, fault: FaultPlan) -> Result<Value, LineError> {
        let regions = &self.api.cluster().regions;
        let region = regions.iter().position(|name| Some(name) == fault.targets.region.as_ref()).unwrap_or(0);
        let starts_immediately = fault.when.is_none();
        if starts_immediately && (!fault.kind.has_duration() || fault.targets.has_role()) {
            // Wait until the Region has a leader.
            self.resolve_node(&Target { region, node: Some(NodeRef::Choice(NodeChoice::Leader)) }).await?;
        }
        if fault.kind == FaultKind::TimePasses {
            self.run.advanced_ms.borrow_mut()[region] += fault.advance_ms();
        }
        let injected = self.run.request_control(ControlRequest::Inject(Box::new(fault))).await;
        injected.map_err(not_injected)
    }

    /// Returns the node that a target refers to, or `None` if the target is a whole Region. If the target names a role,
    /// such as `leader`, waits until a node has that role.
    pub(super) async fn resolve_node(&self, target: &Target) -> Result<Option<NodeId>, LineError> {
        let run = self.run;
        let cluster = self.api.cluster();
        Ok(match &target.node {
            None => None,
            Some(NodeRef::Choice(NodeChoice::Number(node))) => Some(*node),
            // A saved node has the form `REGION/ID`.
            Some(NodeRef::Saved(name)) => {
                self.variables.get(name).and_then(|node| node.as_str()?.rsplit('/').next()?.parse().ok())
            }
            Some(NodeRef::Counter(name)) => {
                let node = self.variables.get(name).and_then(Value::as_u64).unwrap_or_default();
                let selected = NodeChoice::Number(node).select_from(&cluster.nodes_of(target.region), None);
                Some(selected.map_err(LineError::mismatch)?)
            }
            Some(NodeRef::Choice(role)) => {
                let find =
                    async || role.select_from(&cluster.nodes_of(target.region), (run.context.leader_of)(target.region));
                Some(run.retry_until_wait_limit(find).await?)
            }
        })
    }

    /// Evaluates a value with this client's variables. A relative time such as `+1h` counts from the clock of `region`,
    /// including the script's advances of that clock.
    pub(super) fn evaluate(&self, template: &Template, region: usize) -> Result<Value, LineError> {
        let now_ms = self.run.context.hosts[0].world.clock.now().0 + self.run.advanced_ms.borrow()[region];
        let evaluated = template.evaluate(&self.variables, now_ms / 1_000);
        let (value, text) = evaluated.map_err(LineError::mismatch)?;
        // Remember the text of a blob, so that results can show the text instead of a fingerprint.
        if let (Value::String(encoded), Some(text)) = (&value, text)
            && *encoded != text
        {
            self.run.literals.borrow_mut().insert(encoded.clone(), text);
        }
        Ok(value)
    }

    /// Returns an operand's value and the text to show for it.
    async fn evaluate_operand(&self, operand: &Operand) -> Result<(Value, String), LineError> {
        // If the value is a response field, the field's name decides whether it is shown as a secret.
        let (field_name, value) = match operand {
            Operand::Value(template) => {
                (template.member().map_or("", |field_name| field_name.name()), self.evaluate(template, FIRST_REGION)?)
            }
            Operand::Node(target) => {
                let node = self.resolve_node(target).await?.unwrap_or_default();
                let region = &self.api.cluster().regions[target.region];
                ("", json!(format!("{region}/{node}")))
            }
            Operand::Raft(target, member) => {
                let region = &self.api.cluster().regions[target.region];
                let node = NodeName {
                    region: region.parse().expect("the topology's Region names are valid"),
                    id: self.resolve_node(target).await?.unwrap_or_default(),
                };
                let request = ControlRequest::ReadRaft(node.clone(), *member);
                let value = self.run.request_control(request).await;
                let error = |reason| LineError::mismatch(format!("cannot read {node}: {reason}"));
                ("", value.map_err(error)?)
            }
            Operand::Word(word) => ("", word.parse::<u64>().map_or(json!(word), Value::from)),
            Operand::Count(name, pattern) => {
                let outcomes = self.run.outcomes.borrow();
                let count =
                    outcomes.get(name).into_iter().flatten().filter(|outcome| pattern.matches_outcome(outcome)).count();
                ("", json!(count))
            }
        };
        let shown = self.run.format_value(field_name, &value);
        Ok((value, shown))
    }
}

fn not_injected(reason: String) -> LineError {
    LineError::Untested(format!("the fault could not be injected: {reason}"))
}
