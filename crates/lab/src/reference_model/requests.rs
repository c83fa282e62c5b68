//! Sends the model's requests, and turns a response that it does not allow into a finding.

use std::fmt;

use keyrum_consensus::ReadMode;
use keyrum_types::Operation;
use serde_json::{Value, json};

use super::access::Caller;
use super::call_log::Call;
use super::expectation::{Errors, difference, text};
use super::indexes::RegionIndex;
use super::{ACCOUNT, CHECK, GUEST_ACCOUNT, Model, Step, xml};
use crate::experiment::Outcome;
use crate::state_checks::Finding;
use crate::workload::api::QueryService;
use crate::workload::cluster_map::NodeLocation;

/// The most pages of one list. It ends a list whose marker does not advance.
const PAGES_MAX: usize = 100;

/// A request to KMS, with the errors that it may get.
pub(super) struct Request {
    pub(super) region: RegionIndex,
    pub(super) caller: Caller,
    pub(super) operation: Operation,
    pub(super) input: Value,
    pub(super) errors: Errors,
}

impl Request {
    /// Returns a request of the account's root user that must succeed.
    pub(super) fn new(region: RegionIndex, operation: Operation, input: Value) -> Self {
        Self { region, caller: Caller::Root, operation, input, errors: Errors::default() }
    }
}

impl Model {
    /// Returns a finding about the latest call.
    pub(super) fn finding(&self, problem: impl fmt::Display) -> Finding {
        Finding::new(CHECK, format_args!("{problem}, in {}", self.calls.quote()))
    }

    /// Requires a response, or a part of it, to have the expected members.
    pub(super) fn check(&self, actual: &Value, expected: &Value) -> Step {
        difference(actual, expected).map_or(Ok(()), |place| Err(self.finding(format_args!("the result{place}"))))
    }

    pub(super) fn require(&self, holds: bool, otherwise: &str) -> Step {
        if holds { Ok(()) } else { Err(self.finding(otherwise)) }
    }

    /// Takes on a caller's credentials, and chooses a node.
    fn prepare(&mut self, region: RegionIndex, caller: &Caller) -> NodeLocation {
        let account = if matches!(caller, Caller::Guest) { GUEST_ACCOUNT } else { ACCOUNT };
        self.api.caller.account = Some(account.to_owned());
        self.api.credentials = caller.credentials().map(|credentials| credentials.session.clone());
        NodeLocation { region: region.0, node: self.rng.pick(&self.api.cluster().nodes_of(region.0)) }
    }

    fn judge(&mut self, mut call: Call<'_>, outcome: Outcome, errors: &Errors) -> Result<Option<Value>, Finding> {
        let result = if outcome.response().is_some() { "successful".to_owned() } else { outcome.to_string() };
        call.text += &format!(", which was {result}");
        tracing::info!("{}", call.text);
        self.calls.record(call, outcome.response());
        errors.judge(outcome).map_err(|expected| self.finding(expected))
    }

    /// Sends a request. Returns the response, or `None` for an error that the request allows.
    pub(super) async fn send(&mut self, request: Request) -> Result<Option<Value>, Finding> {
        let Request { region, caller, operation, input, errors } = request;
        let node = self.prepare(region, &caller);
        let reads = self.rng.pick(&[ReadMode::Linearizable, ReadMode::Lease]);
        let outcome = self.api.call_node(node, operation.name(), &input, reads).await;
        let text = format!("{operation} {} by {} at {node}", summary(&input), self.describe(&caller));
        self.judge(Call { text, region, input: &input, is_write: !operation.is_read_only() }, outcome, &errors)
    }

    /// Like [`Self::send`], but the request is sometimes a dry run, which must fail as the real one would.
    pub(super) async fn send_or_dry_run(&mut self, mut request: Request) -> Result<Option<Value>, Finding> {
        if self.rng.percent(12) {
            request.input["DryRun"] = json!(true);
            let would_succeed = !request.errors.must_fail();
            request.errors.when(would_succeed, "DryRunOperationException");
        }
        self.send(request).await
    }

    /// Sends a request of the root user that must succeed.
    pub(super) async fn read(
        &mut self,
        region: RegionIndex,
        operation: Operation,
        input: Value,
    ) -> Result<Value, Finding> {
        Ok(self.send(Request::new(region, operation, input)).await?.unwrap_or_default())
    }

    /// Returns all items of a list, from pages of a random size. `expected_count` keeps the pages few.
    pub(super) async fn list(
        &mut self,
        request: Request,
        member: &str,
        expected_count: usize,
    ) -> Result<Vec<Value>, Finding> {
        let Request { region, caller, operation, mut input, .. } = request;
        let limit = self.page_size(expected_count);
        input["Limit"] = json!(limit);

        let mut items = Vec::new();
        for _ in 0..PAGES_MAX {
            let request = Request { caller: caller.clone(), ..Request::new(region, operation, input.clone()) };
            let page = self.send(request).await?.unwrap_or_default();
            if !self.add_page(&mut items, &page[member], limit, page["Truncated"] == true)? {
                self.check(&page, &json!({ "NextMarker": null }))?;
                return Ok(items);
            }
            input["Marker"] = page["NextMarker"].clone();
        }
        Err(self.finding("the list does not end"))
    }

    fn page_size(&mut self, expected_count: usize) -> usize {
        self.rng.pick(&[1000, 1000, expected_count.max(1), expected_count / 2 + 1, expected_count / 3 + 1])
    }

    /// Checks a page's size and collects its items. Returns whether another page follows.
    fn add_page(&self, items: &mut Vec<Value>, page: &Value, limit: usize, has_more: bool) -> Result<bool, Finding> {
        let page = page.as_array().ok_or_else(|| self.finding("the response has no list"))?;
        self.require(page.len() == limit || page.len() < limit && !has_more, "the page does not fit its limit")?;
        items.extend_from_slice(page);
        Ok(has_more)
    }

    /// Sends a request to IAM or STS in the first Region. Returns its result, or `None` for an allowed error.
    pub(super) async fn query(
        &mut self,
        service: QueryService,
        caller: &Caller,
        action: &str,
        input: &Value,
        errors: &Errors,
    ) -> Result<Option<Value>, Finding> {
        let values = Vec::from_iter(input.as_object().into_iter().flatten().filter_map(|(name, value)| match value {
            Value::Null => None,
            Value::String(text) => Some((name, text.clone())),
            other => Some((name, other.to_string())),
        }));
        let parameters = Vec::from_iter(values.iter().map(|(name, value)| (name.as_str(), value.as_str())));

        let node = self.prepare(RegionIndex::FIRST, caller);
        let credentials = self.api.credentials.take();
        let outcome = self.api.call_query(service, credentials.as_ref(), Some(node), action, &parameters).await;
        let call = Call {
            text: format!("{action} {} by {} at {node}", summary(input), self.describe(caller)),
            region: RegionIndex::FIRST,
            input,
            is_write: !action.starts_with("Get") && !action.starts_with("List"),
        };
        Ok(self.judge(call, outcome, errors)?.map(|response| xml::result_of(action, &text(&response))))
    }

    /// Sends an IAM request of the root user that must succeed.
    pub(super) async fn read_iam(&mut self, action: &str, input: &Value) -> Result<Value, Finding> {
        Ok(self.query(QueryService::Iam, &Caller::Root, action, input, &Errors::default()).await?.unwrap_or_default())
    }

    /// Like [`Self::list`], for IAM.
    pub(super) async fn list_iam(
        &mut self,
        action: &str,
        mut input: Value,
        member: &str,
        expected_count: usize,
    ) -> Result<Vec<Value>, Finding> {
        let limit = self.page_size(expected_count);
        input["MaxItems"] = json!(limit);

        let mut items = Vec::new();
        for _ in 0..PAGES_MAX {
            let page = self.read_iam(action, &input).await?;
            if !self.add_page(&mut items, &page[member], limit, page["IsTruncated"] == "true")? {
                return Ok(items);
            }
            input["Marker"] = page["Marker"].clone();
        }
        Err(self.finding("the list does not end"))
    }
}

/// Returns a request for a message, without its secrets and the values that no seed controls.
fn summary(input: &Value) -> String {
    const BINARY: [&str; 7] = ["Blob", "Token", "Plaintext", "Signature", "KeyMaterial", "PublicKey", "Marker"];
    let is_binary = |name: &str| BINARY.iter().any(|suffix| name.trim_end_matches('s').ends_with(suffix));
    let members =
        input.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null()).map(
            |(name, value)| match value {
                _ if is_binary(name) => name.clone(),
                Value::String(text) => format!("{name}={text:.400}"),
                other => format!("{name}={:.400}", other.to_string()),
            },
        );
    format!("({})", Vec::from_iter(members).join(" "))
}
