//! Records the calls to KMS and the tagging API that a test cluster's endpoint has received since the last reset, so
//! that tests can count them. That includes the calls of the console's page, except for the reads that keep it current.
//!
//! This log is separate from the console's request feed for two reasons. It includes the calls that a fault kept from
//! reaching a node, and it never omits a call silently. Beyond 18 MiB it drops the oldest calls, but counts them by
//! operation and Region so that a query can report an incomplete result.
//!
//! The log lists only request members that an audit record also contains, error messages, and what the node decided.
//! It keeps more of a few calls, for [reruns](RerunInputs).

mod call_details;
mod listing;
mod misaddressed;
mod missed_waits;
mod other_failures;
mod repetitions;
mod rerun_inputs;
mod reruns;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use keyrum_runtime::lock;
use keyrum_server::decision::{CallDecision, CallFacts, truncate};
use keyrum_server::explain::rerun::{SavedCaller, members_to_keep};
use keyrum_server::http::{Breakage, REQUEST_ID, RequestUid, json_body_of};
use keyrum_server::protocol::json;
use keyrum_server::protocol::json::{Members, Value};
use keyrum_server::{ApiAction, ApiRequest, ApiService};
use keyrum_types::{Region, escape_for_terminal};
use serde::{Deserialize, Serialize};

pub use listing::{CallFilter, CallList, CallSelection, PageMarker};
pub use other_failures::OtherFailure;
use other_failures::OtherFailures;
use repetitions::{Fingerprint, OpenFailures};
pub use rerun_inputs::{FailedRequest, RerunInputs};
use rerun_inputs::{FailedRequests, OutputParameters};

/// The memory limit for all logged calls, in bytes. About 70,000 typical calls fit.
const BYTES_MAX: usize = 18 << 20;

/// The memory limit for the nodes' decisions, in bytes. An allowed call needs about 150, and a denied one 2,000.
const DECISION_BYTES_MAX: usize = 64 << 20;

/// The maximum length of a logged key name or access key ID, in bytes. Longer ones are invalid.
const NAME_BYTES_MAX: usize = 2048;

/// The maximum length of a logged error message, in bytes.
const MESSAGE_BYTES_MAX: usize = 1024;

/// How many misaddressed clients, and how many Regions of STS requests, are kept. A client can invent any number.
const OBSERVATIONS_MAX: usize = 100;

/// The request members that name a key, by precedence.
const KEY_MEMBERS: [&str; 5] = ["KeyId", "SourceKeyId", "TargetKeyId", "AliasName", "DestinationKeyId"];

/// One call in the log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedCall {
    /// Its position since the last reset, from 1.
    pub number: u64,
    /// The request ID that the response has. A fault that withholds the response leaves only the endpoint's own ID.
    #[serde(default)]
    pub request_id: Box<str>,
    /// The operation's name, such as `Decrypt`.
    pub operation: Cow<'static, str>,
    /// The request's Region. `None` if the cluster does not have that Region.
    pub region: Option<Region>,
    /// The key as the request names it.
    pub key: Option<String>,
    /// The request's encryption context.
    pub encryption_context: Option<BTreeMap<String, String>>,
    /// The `MessageType` of Sign or Verify, also if that is the default.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "call_details::by_api_name")]
    pub message_type: Option<keyrum_types::MessageType>,
    /// Whether the request asks for a further page of a list.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_marker: bool,
    /// Whether the response is a page of a list, and not the last one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// The access key ID that signed it.
    pub access_key: Option<String>,
    /// The role's ARN, if a node has found the caller to be a session of a role that does not exist. No identity policy
    /// limits it.
    #[serde(default)]
    pub undeclared_role: Option<String>,
    /// The HTTP status. `None` while the call is in flight, and if no response was sent.
    pub status: Option<u16>,
    /// The name of the error.
    pub error: Option<String>,
    /// The error's message, with its control characters escaped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The number of the injected fault that produced the response.
    pub fault: Option<u64>,
    /// Whether the client still waits for a response that a fault withholds, or did so until the fault ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub client_kept_waiting: bool,
    /// Whether the client closed its connection before the response, as it does at a timeout.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub client_gave_up: bool,
    /// Whether the call has failed, and the same request has succeeded later, in any Region.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub succeeded_later: bool,
    /// What the node decided. `None` if no node has authenticated the call and responded.
    #[serde(default)]
    pub decision: Option<Box<CallDecision>>,
    /// What reruns of a recent failed call have shown, if the query has asked for that.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub explanation: Box<[String]>,
}

impl LoggedCall {
    /// Returns the call's name in a sentence, such as `Decrypt in eu-west-1 (call 7)`.
    pub fn title(&self) -> String {
        let region = self.region.as_ref().map_or("an unknown Region", Region::as_str);
        format!("{} in {region} (call {})", self.operation, self.number)
    }
}

/// Identifies a call in progress to the log.
#[derive(Clone, Copy)]
pub struct Ticket {
    /// The call's position since the endpoint started. Unlike its number, this stays unique across resets.
    position: u64,
    /// The call's number.
    pub(crate) number: u64,
    /// The request's hash, if the call may repeat a failure that was open when it began.
    fingerprint: Option<Fingerprint>,
}

impl Ticket {
    fn fingerprint(self, request: &ApiRequest<'_>) -> Fingerprint {
        self.fingerprint.unwrap_or_else(|| Fingerprint::of(request, &request.members().unwrap_or_default()))
    }
}

/// A call that the log has just added.
pub struct BegunCall<'r> {
    /// The ticket for [`CallLog::end`].
    pub ticket: Ticket,
    /// The body, if it is well-formed. The log has read it, and passes it on so that it is parsed only once.
    pub(crate) members: Option<Members<'r>>,
}

/// The call log of one endpoint.
#[derive(Default)]
pub struct CallLog(Mutex<LogState>);

#[derive(Default)]
struct LogState {
    /// The retained calls, oldest first.
    retained: VecDeque<RetainedCall>,
    /// The total size of the retained calls.
    bytes: usize,
    /// The total size of their decisions.
    decision_bytes: usize,
    /// The number of calls since the endpoint started.
    total: u64,
    /// The value of `total` at the last reset.
    before_reset: u64,
    /// The number of dropped calls, by operation and Region.
    dropped: BTreeMap<(Cow<'static, str>, Option<Region>), u64>,
    other_failures: OtherFailures,
    open_failures: OpenFailures,
    failed_requests: FailedRequests,
    /// The Regions that have received a request for STS.
    sts_regions: BTreeSet<Region>,
    /// The lines about misaddressed clients that nobody has taken yet.
    misaddressed: BTreeSet<String>,
    unjudged: BTreeSet<String>,
    /// The lines of `unjudged` since the endpoint started, each with whether the end of a test has returned it.
    unjudged_ever: BTreeMap<String, bool>,
    /// The number of resets since the endpoint started.
    generation: u64,
}

#[derive(Clone)]
struct RetainedCall {
    call: LoggedCall,
    /// The request's ID at this endpoint, and at the node if that is another process. Only a listing formats it.
    request_id: RequestUid,
    node_request_id: Option<[u8; 36]>,
    parameters: Option<Box<OutputParameters>>,
    /// The size of `call`.
    bytes: usize,
    /// What the node found out. Most calls are never listed, so it becomes `call.decision` only then.
    facts: Option<Arc<CallFacts>>,
    /// While a fault withholds the response: whether the client has closed its connection.
    has_hung_up: Option<Arc<AtomicBool>>,
}

impl RetainedCall {
    /// Keeps a node's facts, and copies its request ID. The headers share their buffer with the response's plaintext.
    fn set_execution(&mut self, response: &Response<Full<Bytes>>, facts: Option<Arc<CallFacts>>) {
        if facts.is_some() {
            self.facts = facts;
        }
        if let Some(id) = response.headers().get(REQUEST_ID) {
            self.node_request_id = id.as_bytes().try_into().ok();
        }
    }

    fn facts_bytes(&self) -> usize {
        self.facts.as_deref().map_or(0, CallFacts::size)
    }

    /// Notes whether the client has waited until now for a withheld response.
    fn end_silence(&mut self) {
        if let Some(has_hung_up) = self.has_hung_up.take() {
            self.call.client_gave_up = has_hung_up.load(Ordering::Relaxed);
            self.call.client_kept_waiting = !self.call.client_gave_up;
        }
    }

    fn into_listed(mut self) -> LoggedCall {
        self.end_silence();
        let request_id = self.node_request_id.unwrap_or_else(|| self.request_id.text());
        self.call.request_id = String::from_utf8_lossy(&request_id).into();

        if let (Some(facts), Some(region)) = (&self.facts, &self.call.region) {
            let decision = facts.to_decision(region).with_summary();
            self.call.undeclared_role.clone_from(&decision.undeclared_role);
            self.call.decision = Some(Box::new(decision));
        }
        self.call
    }
}

impl CallLog {
    /// Logs the start of a call. Returns `None` for STS and IAM, whose calls are not logged.
    pub fn begin<'r>(&self, request: &ApiRequest<'r>, region: Option<&Region>) -> Option<BegunCall<'r>> {
        if request.origin.is_none() {
            self.observe_client(request);
        }
        let action = Self::logged_action(request)?;
        let claim = request.claim();

        let parsed = request.members().ok();
        let no_members = Members::new();
        let members = parsed.as_ref().unwrap_or(&no_members);
        let within_limit = |text: &str| (text.len() <= NAME_BYTES_MAX).then(|| text.to_owned());
        let key = KEY_MEMBERS.iter().find_map(|member| as_text(json::find(members, member)?));
        let context =
            ["EncryptionContext", "SourceEncryptionContext"].iter().find_map(|member| json::find(members, member));

        // `push` assigns the number.
        let call = LoggedCall {
            operation: action.name().into(),
            region: region.cloned(),
            key: key.and_then(within_limit),
            encryption_context: context.and_then(string_map),
            message_type: call_details::message_type(action, members),
            has_marker: call_details::has_marker(members),
            access_key: claim.and_then(|claim| within_limit(claim.access_key())),
            ..LoggedCall::default()
        };
        let (mut ticket, has_open_failures) = self.push(call, request.http.id, OutputParameters::of(action, members));
        if has_open_failures {
            ticket.fingerprint = Some(Fingerprint::of(request, members));
        }
        Some(BegunCall { ticket, members: parsed })
    }

    /// Returns a request's action, if the log has the calls of its service.
    pub(crate) fn logged_action(request: &ApiRequest<'_>) -> Option<ApiAction> {
        request.action.filter(|action| matches!(action, ApiAction::Kms(_) | ApiAction::Tagging(_)))
    }

    /// Notes a misaddressed client, and the Region of a request for STS.
    fn observe_client(&self, request: &ApiRequest<'_>) {
        if let Some(line) = misaddressed::describe(request) {
            insert_bounded(&mut lock(&self.0).misaddressed, line);
        }
        if request.service == ApiService::Sts
            && let Some(Ok(region)) = request.claim().map(|claim| claim.region().parse())
        {
            insert_bounded(&mut lock(&self.0).sts_regions, region);
        }
    }

    /// Numbers and appends a call, drops the oldest calls beyond the limits, and returns the call's ticket and whether
    /// an earlier failure is still open.
    fn push(
        &self,
        mut call: LoggedCall,
        request_id: RequestUid,
        parameters: Option<Box<OutputParameters>>,
    ) -> (Ticket, bool) {
        let context = call.encryption_context.iter().flatten();
        let texts = context.flat_map(|(name, value)| [name, value]);
        let texts = texts.chain(&call.key).chain(&call.access_key);
        let bytes = size_of::<LoggedCall>() + texts.map(|text| size_of::<String>() + text.len()).sum::<usize>();
        let bytes = bytes + parameters.as_ref().map_or(0, |parameters| parameters.size());

        let mut log = lock(&self.0);
        log.total += 1;
        call.number = log.total - log.before_reset;
        log.bytes += bytes;
        log.retained.push_back(RetainedCall {
            call,
            request_id,
            node_request_id: None,
            parameters,
            bytes,
            facts: None,
            has_hung_up: None,
        });
        while (log.bytes > BYTES_MAX || log.decision_bytes > DECISION_BYTES_MAX)
            && let Some(oldest) = log.retained.pop_front()
        {
            log.bytes -= oldest.bytes;
            log.decision_bytes -= oldest.facts_bytes();
            *log.dropped.entry((oldest.call.operation, oldest.call.region)).or_default() += 1;
        }
        let ticket = Ticket { position: log.total, number: log.total - log.before_reset, fingerprint: None };
        (ticket, !log.open_failures.is_empty())
    }

    /// Logs what the node found out about a call, and the response that the client gets unless it has left.
    pub fn end(
        &self,
        ticket: Ticket,
        request: &ApiRequest<'_>,
        response: &Response<Full<Bytes>>,
        facts: Option<Arc<CallFacts>>,
    ) {
        let is_sent = response.extensions().get() != Some(&Breakage::Reset);
        let injected = response.extensions().get::<Injected>();
        let fault = injected.map(|injected| injected.fault);
        let error = match injected {
            Some(injected) => Some(injected.error.to_owned()),
            None => keyrum_server::metrics::error_of(response),
        };
        let message = if is_sent { message_of(response) } else { None };
        let has_failed = error.as_deref().is_some_and(|error| error != "DryRunOperationException");
        if has_failed {
            self.keep_request(ticket, request, None);
        }

        if request.http.has_hung_up.load(Ordering::Relaxed) {
            self.set_execution(ticket, response, facts);
            self.release_client(ticket, request);
            return;
        }
        let truncated = error.is_none() && call_details::is_truncated(request, response);
        if has_failed {
            self.open_failure(ticket, request);
        } else if error.is_none() {
            self.close_failures(ticket, request);
        }

        self.edit(ticket.position, |retained| {
            retained.set_execution(response, facts);
            retained.bytes += message.as_ref().map_or(0, String::len);
            let call = &mut retained.call;
            call.status = is_sent.then(|| response.status().as_u16());
            call.truncated = truncated;
            (call.error, call.message, call.fault) = (error, message, fault);
        });
    }

    /// Remembers a failed call until its request succeeds.
    fn open_failure(&self, ticket: Ticket, request: &ApiRequest<'_>) {
        let fingerprint = ticket.fingerprint(request);
        let log = &mut *lock(&self.0);
        let oldest = log.total + 1 - log.retained.len() as u64;
        log.open_failures.add(fingerprint, ticket.position, oldest..=log.total);
    }

    /// Marks the earlier failed calls that a successful one has repeated.
    fn close_failures(&self, ticket: Ticket, request: &ApiRequest<'_>) {
        if lock(&self.0).open_failures.is_empty() {
            return;
        }
        let fingerprint = ticket.fingerprint(request);
        let repeated = lock(&self.0).open_failures.take_before(fingerprint, ticket.position);
        for earlier in repeated {
            self.edit(earlier, |retained| retained.call.succeeded_later = true);
        }
    }

    /// Returns the request ID of the newest call.
    pub fn last_request_id(&self) -> Option<Box<str>> {
        let newest = lock(&self.0).retained.back().cloned();
        newest.map(|retained| retained.into_listed().request_id)
    }

    /// Logs the fault that withholds the response to a call.
    pub fn set_fault(&self, ticket: Ticket, request: &ApiRequest<'_>, fault: u64) {
        self.open_failure(ticket, request);
        self.edit(ticket.position, |retained| retained.call.fault = Some(fault));
    }

    /// Logs the caller of a call that a fault fails before any node executes it.
    pub(crate) fn set_caller(&self, ticket: Ticket, request: &ApiRequest<'_>, caller: SavedCaller) {
        self.keep_request(ticket, request, Some(caller));
    }

    /// Keeps the request of a failed call for reruns.
    fn keep_request(&self, ticket: Ticket, request: &ApiRequest<'_>, caller: Option<SavedCaller>) {
        let Some(members) = members_to_keep(request) else { return };
        let mut log = lock(&self.0);
        if ticket.position > log.before_reset {
            log.failed_requests.add(FailedRequest { number: ticket.number, members, index: None, caller });
        }
    }

    /// Logs that the call's client begins to wait for a response that a fault withholds.
    pub(crate) fn begin_silence(&self, ticket: Ticket, request: &ApiRequest<'_>) {
        self.edit(ticket.position, |retained| retained.has_hung_up = Some(request.http.has_hung_up.clone()));
    }

    /// Logs that no fault withholds the call's response any longer.
    pub(crate) fn end_silence(&self, ticket: Ticket) {
        self.edit(ticket.position, RetainedCall::end_silence);
    }

    /// Logs that the call is over for the endpoint. If a fault still withholds its response, its client has left.
    pub(crate) fn release_client(&self, ticket: Ticket, request: &ApiRequest<'_>) {
        let has_left = request.http.has_hung_up.load(Ordering::Relaxed);
        if has_left {
            self.open_failure(ticket, request);
        }
        self.edit(ticket.position, |retained| {
            retained.has_hung_up = None;
            retained.call.client_gave_up = has_left;
        });
    }

    /// Logs that a node has executed a call, whose response the client may never get.
    pub(crate) fn set_execution(
        &self,
        ticket: Ticket,
        response: &Response<Full<Bytes>>,
        facts: Option<Arc<CallFacts>>,
    ) {
        self.edit(ticket.position, |retained| retained.set_execution(response, facts));
    }

    /// Returns the principal of a call that a node has executed.
    pub(crate) fn principal_of(&self, ticket: Ticket) -> Option<String> {
        let log = lock(&self.0);
        let retained = log.call_numbered(ticket.position.checked_sub(log.before_reset)?)?;
        Some(retained.facts.as_ref()?.principal.clone())
    }

    /// Logs that a fault has failed a request to a service whose calls are not logged.
    pub fn add_other_failure(&self, failure: OtherFailure) {
        lock(&self.0).other_failures.add(failure);
    }

    /// Logs a notice about a forwarded request whose use of a key was not judged.
    pub(crate) fn add_unjudged(&self, notice: &str) {
        let mut line = escape_for_terminal(notice).into_owned();
        truncate(&mut line, MESSAGE_BYTES_MAX);
        let mut log = lock(&self.0);
        if log.unjudged_ever.len() >= OBSERVATIONS_MAX {
            log.unjudged_ever.retain(|_, is_taken| !*is_taken);
        }
        if log.unjudged_ever.len() < OBSERVATIONS_MAX {
            log.unjudged_ever.entry(line.clone()).or_default();
        }
        insert_bounded(&mut log.unjudged, line);
    }

    /// Returns the notices about unjudged requests that no earlier call has returned, even before a reset.
    pub fn take_unjudged(&self) -> Vec<String> {
        let mut new = Vec::new();
        for (line, is_taken) in &mut lock(&self.0).unjudged_ever {
            if !std::mem::replace(is_taken, true) {
                new.push(line.clone());
            }
        }
        new
    }

    /// Returns whether the log has this notice.
    pub(crate) fn has_unjudged(&self, notice: &str) -> bool {
        lock(&self.0).unjudged.contains(notice)
    }

    /// Returns whether a successful call since the last reset has deleted an alias, or has scheduled the deletion of a
    /// key, whose name `is_named` accepts.
    pub(crate) fn has_deleted(&self, is_named: impl Fn(&str) -> bool) -> bool {
        lock(&self.0).retained.iter().any(|RetainedCall { call, .. }| {
            matches!(&*call.operation, "ScheduleKeyDeletion" | "DeleteAlias")
                && call.status == Some(200)
                && call.key.as_deref().is_some_and(&is_named)
        })
    }

    /// Returns a number that changes whenever a reset or a restore replaces the cluster's keys.
    pub(crate) fn generation(&self) -> u64 {
        lock(&self.0).generation
    }

    fn edit(&self, position: u64, change: impl FnOnce(&mut RetainedCall)) {
        let log = &mut *lock(&self.0);
        // A reset may have removed the call.
        let from_end = usize::try_from(log.total - position).unwrap_or(usize::MAX);
        if let Some(retained) = log.retained.iter_mut().nth_back(from_end) {
            let before = (retained.bytes, retained.facts_bytes());
            change(retained);
            log.bytes = log.bytes - before.0 + retained.bytes;
            log.decision_bytes = log.decision_bytes - before.1 + retained.facts_bytes();
        }
    }

    /// Returns the number that the next call will get.
    pub(crate) fn next_number(&self) -> u64 {
        let log = lock(&self.0);
        log.total - log.before_reset + 1
    }

    /// Returns the Regions that have received a request for KMS or STS.
    pub(crate) fn called_regions(&self) -> BTreeSet<Region> {
        let log = lock(&self.0);
        let retained = log.retained.iter().map(|retained| &retained.call.region);
        let of_kms = retained.chain(log.dropped.keys().map(|(_, region)| region)).flatten();
        BTreeSet::from_iter(of_kms.chain(&log.sts_regions)).into_iter().cloned().collect()
    }

    /// Returns one line for each client whose host names another Region than its signature.
    pub fn misaddressed(&self) -> Vec<String> {
        lock(&self.0).misaddressed.iter().cloned().collect()
    }

    /// Returns the lines of [`Self::misaddressed`], and forgets them.
    pub fn take_misaddressed(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.0).misaddressed).into_iter().collect()
    }

    /// Resets the log, which forgets all calls.
    pub fn clear(&self) {
        let mut log = lock(&self.0);
        let (generation, unjudged_ever) = (log.generation + 1, std::mem::take(&mut log.unjudged_ever));
        *log = LogState { total: log.total, before_reset: log.total, generation, unjudged_ever, ..LogState::default() };
    }
}

/// The fault's number and the error's name, in the extensions of an injected response.
#[derive(Clone)]
pub(crate) struct Injected {
    pub(crate) fault: u64,
    pub(crate) error: &'static str,
}

fn insert_bounded<T: Ord>(set: &mut BTreeSet<T>, item: T) {
    if set.len() < OBSERVATIONS_MAX {
        set.insert(item);
    }
}

/// Returns the message of a KMS error.
fn message_of(response: &Response<Full<Bytes>>) -> Option<String> {
    if response.status().is_success() {
        return None;
    }
    let body = json_body_of(response);
    let members = json::parse_object(&body)?;
    let message = ["message", "Message"].iter().find_map(|member| as_text(json::find(&members, member)?))?;

    let mut message = escape_for_terminal(message).into_owned();
    truncate(&mut message, MESSAGE_BYTES_MAX);
    Some(message)
}

fn as_text<'v>(value: &'v Value<'_>) -> Option<&'v str> {
    match value {
        Value::Text(text) => Some(text),
        _ => None,
    }
}

fn string_map(value: &Value<'_>) -> Option<BTreeMap<String, String>> {
    let Value::Object(members) = value else {
        return None;
    };
    let pairs = members.iter().map(|(name, value)| Some((name.to_string(), as_text(value)?.to_owned())));
    pairs.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a log that grows without bound, a count that is silently too low, and a response that is attributed to a
    /// call from after a reset.
    #[test]
    fn dropped_calls_are_counted() {
        let log = CallLog::default();
        let push = |operation: &'static str| {
            let call =
                LoggedCall { operation: operation.into(), key: Some("k".repeat(1 << 20)), ..LoggedCall::default() };
            log.push(call, RequestUid::default(), None).0
        };
        let retained_and_dropped = |operation: &str| {
            let operation = Some(operation.to_owned());
            let list = log.list(&CallFilter { operation, ..CallFilter::default() });
            (list.calls.len(), list.dropped)
        };
        // Each call is slightly larger than 1 MiB, so 17 of these 21 calls fit.
        for _ in 0..20 {
            push("Encrypt");
        }
        let ticket = push("Decrypt");
        assert_eq!(retained_and_dropped("Encrypt"), (16, 4));
        assert_eq!(retained_and_dropped("Decrypt"), (1, 0));
        // After a reset, the old ticket does not refer to the new call.
        log.clear();
        push("Sign");
        log.edit(ticket.position, |retained| retained.call.status = Some(200));
        let after = log.list(&CallFilter::default());
        assert_eq!((after.calls[0].number, after.calls[0].status, after.dropped), (1, None, 0));
    }
}
