//! Sends a script's call, and compares its outcome with the expected results.

use std::time::Duration;

use keyrum_server::protocol::model::Model;
use keyrum_types::Operation;
use serde_json::{Map, Value, json};
use tokio::time::{Instant, sleep};

use super::client::ScriptClient;
use super::{LineError, LineResult};
use crate::experiment::{CallEnd, LineValue, Outcome, Unexpected, is_write};
use crate::script::callers::NamedCaller;
use crate::script::expectation::{OutcomePattern, error_message};
use crate::script::identity_calls::{self, IdentityOperation};
use crate::script::values::{error_variable, set_request_member};
use crate::script::{Call, Statement};
use crate::workload::api::Request;

/// The pause before a call is repeated because a random fault may have disrupted it.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Stands for the error of a call that received none.
const NO_RESPONSE: &str = "no response";

impl ScriptClient<'_> {
    /// Executes a call line, and returns the response to save and the result to show. The response is null if the call
    /// failed in a way that the line expects.
    ///
    /// In a scenario with random faults, the call is repeated while it has an unexpected outcome that is not definite,
    /// that is, neither a success nor a rejection.
    pub(super) async fn execute_call(
        &mut self,
        statement: &Statement,
        call: &Call,
    ) -> Result<(Value, LineResult), LineError> {
        let run = self.run;
        let region = call.target.region;
        let input = self.build_input(call)?;
        let is_write = call.identity_operation.map_or_else(|| is_write(call.operation), IdentityOperation::is_write);
        self.set_caller(&call.caller)?;
        self.api.query_service = call.identity_operation.map(IdentityOperation::service);
        self.api.has_default_reads = call.reads.is_none();
        self.api.timeout = call.timeout;
        self.api.fallback = call.fallback;
        // A script does not know about random faults, so the call is retried until they have passed. A `within` line
        // has its own retries.
        let retries_through_faults = run.has_random_faults && statement.within.is_none();
        let deadline = Instant::now() + run.wait_limit;
        let mut has_unknown_write = false;
        loop {
            let node = self.resolve_node(&call.target).await?;
            let request = Request {
                region,
                node,
                operation: call.operation,
                input: &input,
                reads: call.reads.unwrap_or(run.default_reads),
            };
            let outcome = self.api.call(request, call.attempts, &mut self.rng).await;
            has_unknown_write |= self.api.had_unknown_attempt && is_write && run.has_random_faults;
            if call.operation == Operation::CreateKey.name() {
                self.record_key(statement, &outcome);
            }
            if let Some(response) = outcome.response() {
                self.record_ids("", response);
            }

            let (is_expected, tested_fields) = self.match_outcome(call, &outcome)?;
            let result = self.describe(call, &outcome, &tested_fields);
            // If an earlier attempt was applied, KMS may reject the retry as a duplicate. That counts as success if the
            // line expects a plain `ok` and saves no response.
            let is_accepted_duplicate = has_unknown_write
                && call.patterns == [OutcomePattern::Success(Vec::new())]
                && statement.save_as.is_none()
                && outcome.error().is_some_and(|error| duplicate_request_error(call.operation) == Some(error));
            // The first write with an unknown outcome may explain a mismatch in any later line.
            if has_unknown_write {
                run.unknown_write_line.set(run.unknown_write_line.get().or(Some(statement.line)));
            }
            if is_expected || is_accepted_duplicate {
                if let Some(name) = &statement.save_as {
                    self.record_for_count(name, &outcome);
                    let message = error_message(&outcome);
                    let error = message.map(|_| outcome.error().unwrap_or(NO_RESPONSE));
                    self.variables.insert(error_variable(name), json!({ "error": error, "message": message }));
                }
                // An empty response is saved as `{}`, because null marks the variable of a call that did not succeed.
                let response =
                    outcome.response().map(|response| if response.is_null() { json!({}) } else { response.clone() });
                return Ok((response.unwrap_or_default(), result));
            }

            // The outcome is unexpected, so either fail the line or repeat the call.
            let actual = result.text;
            if statement.within.is_some() {
                crate::script::streaks::extend(&mut self.earlier_results, &actual, run.context.recorder.now_us());
            }
            let detail = match &outcome {
                Outcome::Done(response) if tested_fields.is_empty() && !response.is_null() => {
                    format!("{actual}: {}", run.context.recorder.redact(response))
                }
                Outcome::Done(_) => actual.clone(),
                Outcome::Refused { message, .. } => format!("{actual}: {message}"),
                other => other.to_string(),
            };
            let mismatch = format!("expected {}, but got {detail}", call.expected_text);
            if !retries_through_faults || outcome.is_definite() {
                let result = Some(Unexpected { expected: call.expected_text.clone(), received: actual });
                let calls = if call.identity_operation.is_none() { vec![self.api.last_call] } else { Vec::new() };
                return Err(LineError::Mismatch { message: mismatch, calls, result });
            }
            if Instant::now() >= deadline {
                return Err(run.timeout_error(mismatch));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the parameters of a call: the JSON of a KMS request, or the fields of a form for IAM or STS.
    fn build_input(&self, call: &Call) -> Result<Value, LineError> {
        let kms_operation = Model::get().operation(call.operation);
        let mut input = json!({});
        let mut fields = Map::new();
        for (path, template) in &call.parameters {
            let value = self.evaluate(template, call.target.region)?;
            match kms_operation {
                Some(operation) => set_request_member(&mut input, operation.input, path, value),
                None => identity_calls::add_fields(&mut fields, path, value).map_err(LineError::mismatch)?,
            }
        }
        Ok(if kms_operation.is_some() { input } else { fields.into() })
    }

    /// Makes the next call as the caller that its line names.
    fn set_caller(&mut self, caller: &NamedCaller) -> Result<(), LineError> {
        self.api.caller = caller.resolve(&self.run.principals.borrow(), self.api.cluster().account);
        self.api.credentials = None;
        if let NamedCaller::Saved(name) = caller {
            let Some(credentials) = self.variables.get(name).and_then(identity_calls::credentials_in) else {
                let message = format!("${name} has no credentials, because the call that sets it did not succeed");
                return Err(LineError::mismatch(message));
            };
            self.api.credentials = Some(credentials);
        }
        Ok(())
    }

    /// Returns the result of a call. It shows the fields that the line tests, or else what matters in the response.
    fn describe(&self, call: &Call, outcome: &Outcome, tested_fields: &[String]) -> LineResult {
        let error = outcome.error().unwrap_or(NO_RESPONSE).to_owned();
        let (end, short) = match outcome {
            Outcome::Done(_) if tested_fields.is_empty() => (CallEnd::Succeeded, "ok".to_owned()),
            Outcome::Done(_) => (CallEnd::Succeeded, tested_fields.join(" ")),
            Outcome::Refused { .. } => (CallEnd::Rejected, error),
            Outcome::NotDone(_) => (CallEnd::NotExecuted, error),
            Outcome::Unknown(_) => (CallEnd::Unknown, error),
        };
        let highlights = match outcome {
            Outcome::Done(response) if tested_fields.is_empty() => self.run.highlights(call.operation, response),
            _ => Vec::new(),
        };
        let detailed = (!highlights.is_empty()).then(|| format!("ok {}", highlights.join(" ")));

        let attempts = self.api.attempts;
        let to_text = |outcome: &str| match attempts {
            1 => end.describe(outcome),
            _ => format!("{} after {attempts} attempts", end.describe(outcome)),
        };
        LineResult {
            text: to_text(&short),
            detailed: detailed.as_deref().map(to_text),
            message: error_message(outcome).filter(|message| !message.is_empty()).map(str::to_owned),
            value: Some(LineValue::Call { end, outcome: detailed.unwrap_or(short), attempts }),
            ..LineResult::default()
        }
    }

    /// Records the name under which answers show the key that a line has created.
    fn record_key(&self, statement: &Statement, outcome: &Outcome) {
        if let Some(id) = outcome.response().and_then(|response| response["KeyMetadata"]["KeyId"].as_str()) {
            let name = statement.save_as.as_ref().map_or(format!("line-{}", statement.line), |name| format!("${name}"));
            self.run.keys.borrow_mut().entry(name).or_default().push(id.to_owned());
        }
    }

    /// Numbers the new IDs of key material, grants and key stores at any depth of a response's member.
    fn record_ids(&self, member: &str, value: &Value) {
        match value {
            Value::Object(members) => members.iter().for_each(|(name, inner)| self.record_ids(name, inner)),
            Value::Array(items) => items.iter().for_each(|item| self.record_ids(member, item)),
            Value::String(id) if !id.is_empty() => {
                let kind = match member {
                    "GrantId" => "grant",
                    "CustomKeyStoreId" => "key-store",
                    _ if member.ends_with("KeyMaterialId") => "material",
                    _ => return,
                };
                let mut ids = self.run.ids.borrow_mut();
                let numbers = ids.entry(kind.to_owned()).or_default();
                let next = numbers.len() + 1;
                numbers.entry(id.clone()).or_insert(next);
            }
            _ => {}
        }
    }

    /// Records a call's outcome for the script's `count NAME RESULT` operand, which does not need the response.
    fn record_for_count(&self, name: &str, outcome: &Outcome) {
        let without_response = outcome.response().map_or(outcome.clone(), |_| Outcome::Done(Value::Null));
        self.run.outcomes.borrow_mut().entry(name.to_owned()).or_default().push(without_response);
    }

    /// Returns whether an outcome matches one of the call's expected outcomes, and the response fields that the line
    /// tests, each as `Name=value`.
    fn match_outcome(&self, call: &Call, outcome: &Outcome) -> Result<(bool, Vec<String>), LineError> {
        let mut is_expected = false;
        let mut tested_fields = Vec::new();
        for pattern in call.patterns.iter().filter(|pattern| pattern.matches_outcome(outcome)) {
            let mut holds = true;
            for condition in pattern.conditions() {
                let actual = condition.actual(outcome);
                holds &= condition.comparison.holds(&actual, &self.evaluate(&condition.value, call.target.region)?);
                let name = condition.member.name();
                tested_fields.push(format!("{}={}", condition.member.label(), self.run.format_value(name, &actual)));
            }
            is_expected |= holds;
        }
        tested_fields.dedup();
        Ok((is_expected, tested_fields))
    }
}

/// Returns the error with which KMS or IAM rejects an operation because the same request has already been applied.
fn duplicate_request_error(operation: &str) -> Option<&'static str> {
    match Operation::from_name(operation) {
        Some(Operation::CreateAlias | Operation::ReplicateKey) => Some("AlreadyExistsException"),
        Some(Operation::DeleteAlias | Operation::RetireGrant | Operation::RevokeGrant) => Some("NotFoundException"),
        Some(Operation::CancelKeyDeletion | Operation::ScheduleKeyDeletion | Operation::UpdatePrimaryRegion) => {
            Some("KMSInvalidStateException")
        }
        None if operation.starts_with("Create") => Some("EntityAlreadyExists"),
        None if operation.starts_with("Delete") || operation.starts_with("Detach") => Some("NoSuchEntity"),
        _ => None,
    }
}
