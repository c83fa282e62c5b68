//! Records the KMS calls of one run of the user's program, and decides which of them get a fault. The `interceptor`
//! reports each call here and carries out the resulting [`Action`], and `verdict` reads the observations afterwards.
//! This module performs no I/O.
//!
//! For example, a run has the fault `stale-read` at an Encrypt that follows EnableKey.
//! [`RunObservations::record_and_decide`] returns `HideWrite` for EnableKey, and `Inject` for the Encrypt and its
//! immediate retries. Once the program has paused for [`TRANSIENT_WAIT`], the fault is over, and the next retry gets
//! `Forward`.
//!
//! A *case* is one fault at one planned call. Some calls, such as those of a fallback, occur only after another case's
//! fault. The run then has two faults: that *parent* case's, and then its own. Times count from the start of the run.
//!
//! The interceptor reports a call in this order. A *set-up call*, which only prepares a test, has only step 3.
//!
//! 1. [`RunObservations::advance_transient`], when the call arrives, may end a fault that the program has waited out.
//! 2. [`RunObservations::record_and_decide`] gives the call its *position*, which is its index in the run's calls.
//! 3. [`RunObservations::look_for_transient_state`] examines the cluster's response, if the cluster executes the call.
//! 4. [`RunObservations::end_call`] records the outcome that the client receives.
//!
//! Whenever the interceptor clears its fault in the cluster, it also calls [`RunObservations::clear_transient`].

use std::time::Duration;

use keyrum_lab::same_work::resource;
use keyrum_server::ApiAction;
use keyrum_types::Operation;
use serde_json::Value;

use crate::dependency::CallSummary;
use crate::fault::Fault;
use crate::identity::{ObservedCall, RunTracker};
use crate::plan::PlannedCase;
use crate::properties::properties;
use crate::reported_error::Link;
use crate::test_reports::TestReports;

/// How long the `slow` fault delays a response.
pub(crate) const SLOW_DELAY: Duration = Duration::from_secs(3);

/// A *transient* is a fault that waiting cures: a stale read, or a *slow transition*, which holds a resource in a
/// transient state such as `Creating`. It ends once a call has met it, and the program has then paused this long in
/// total.
const TRANSIENT_WAIT: Duration = Duration::from_millis(200);
/// A transient also ends after this many calls, because the program may be waiting for something that it prevents.
const TRANSIENT_CALLS_MAX: usize = 50;

/// A *burst* throttles calls until the SDK has run out of retries. It fails at most this many calls, not counting those
/// retries, which suffices to open most circuit breakers.
const BURST_CALLS_MAX: usize = 5;
/// A burst heals if the program pauses this much longer than it does without faults.
const BURST_PAUSE: Duration = Duration::from_millis(200);
/// For how long a burst fails new calls, and the retries of each call. The SDKs' default retries take at most 15 s.
const BURST_DURATION_MAX: Duration = Duration::from_secs(20);

/// In a *silence*, a call gets no response. For this long, its SDK's retries get none either, so that a client with a
/// short timeout runs out of them.
const SILENCE_RETRIES_DURATION: Duration = Duration::from_secs(10);

/// The treatment of one KMS call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// The call is forwarded without a fault.
    Forward,
    /// The call is the write that a later stale read must not see.
    HideWrite,
    /// The call gets this fault.
    Inject(Fault),
}

/// How a request has failed for its client.
#[derive(Clone)]
pub(crate) struct RequestError {
    /// The error's name, such as `NotFoundException`.
    pub(crate) name: String,
    /// The message in the response. Empty if it is unknown.
    pub(crate) message: String,
    /// The request ID in the response, or `None` if the client has received no response.
    pub(crate) request_id: Option<String>,
}

impl RequestError {
    /// Returns the error of a request whose client has received no response.
    pub(crate) fn unanswered(name: &str) -> Self {
        Self { name: name.to_owned(), message: String::new(), request_id: None }
    }

    /// Returns the name as SDKs report it, without the namespace that it has in CBOR.
    pub(crate) fn code(&self) -> &str {
        self.name.rsplit('#').next().unwrap_or_default()
    }
}

/// The error that one of the run's calls received.
#[derive(Clone)]
pub(crate) struct CallError {
    pub(crate) position: usize,
    pub(crate) error: RequestError,
    /// Whether the explorer's fault has caused the error.
    pub(crate) is_injected: bool,
}

/// A request that has failed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// The call at this position.
    Call(usize),
    /// A request for another AWS service, which arrived after this many calls.
    Forwarded { calls_before: usize },
    /// A set-up call, which fails only if the explorer has disabled its key.
    Setup,
}

/// The calls and the state of the faults in one run, as recorded so far.
#[derive(Default, Clone)]
pub(crate) struct RunObservations {
    /// The run's calls, except set-up calls, by position.
    pub(crate) calls: Vec<ObservedCall>,
    /// The position of the first call that got the fault of the run's case, as opposed to that of its parent.
    pub(crate) faulted_call: Option<usize>,
    /// Whether a call observed the transient state of a slow transition.
    pub(crate) saw_transient_state: bool,
    pub(crate) errors_since_fault: Vec<CallError>,
    /// The requests that a fault has failed although they are not among `calls`.
    other_errors: Vec<(Source, RequestError)>,
    /// Why the explorer could not inject the fault.
    pub(crate) injection_error: Option<String>,
    /// Why the fault turned out not to apply, for example because the key cannot be rotated.
    pub(crate) inapplicable: Option<&'static str>,
    /// Whether the `short-page` fault returned an empty first page, and the program has yet to request the next one.
    pub(crate) has_unread_page: bool,
    /// The time from which the run's timeout counts. Delays that a fault forces on the program move it.
    pub(crate) timeout_start: Duration,
    /// The keys, aliases and writes of the run.
    pub(crate) tracker: RunTracker,
    /// The number of keys whose creation was acknowledged to the program.
    pub(crate) keys_created: usize,
    /// The number of keys that the program scheduled for deletion.
    pub(crate) keys_discarded: usize,
    /// Whether the program has marked its calls as set-up calls through `/_keyrum/explore/setup`.
    pub(crate) has_setup_mark: bool,
    /// Whether the program has injected a fault through the cluster's API, and has not cleared it since.
    pub(crate) has_own_fault: bool,
    /// What Keyrum's client library in the program has reported about its tests.
    pub(crate) tests: TestReports,
    /// The position of the first call since the last *reset*, with which the program clears the cluster between tests.
    test_start: usize,
    /// When the last call arrived or ended.
    last_activity: Duration,
    /// The parent case's fault, if there is one, and then that of the run's case. Empty in a run without faults.
    faults: Vec<FaultState>,
}

/// The progress of one fault, which goes through three phases:
///
/// 1. *Pending* (no `first_hit`): it counts the occurrences of the planned call. A stale read also turns on
///    `is_lagging` at the write that it hides, and cannot begin without that.
/// 2. *Active* (from `first_hit` on): [`Self::lasts`] decides which later calls get it too, which may be none. A
///    transient adds up the program's pauses in `waited`, once a call has met it.
/// 3. *Over* (`is_over`): no call gets it again. A reset ends any active fault. A transient also ends in
///    `advance_transient` or `clear_transient`.
#[derive(Clone)]
struct FaultState {
    case: PlannedCase,
    /// How often the planned call has occurred.
    occurrences: usize,
    /// The position of the first call that got the fault.
    first_hit: Option<usize>,
    /// The calls that got the fault, not counting retries.
    invocations: Vec<Invocation>,
    /// When a call last got the fault.
    last_hit_at: Duration,
    /// Whether the cluster's `lag` fault is on. It produces the stale read, by hiding new writes.
    is_lagging: bool,
    /// How long the program has paused since it met the transient, or `None` if it has not met it yet.
    waited: Option<Duration>,
    /// Whether the fault has ended, so that no later call gets it.
    is_over: bool,
}

/// A call together with its SDK's retries.
#[derive(Clone)]
struct Invocation {
    /// The SDK's ID, if the client sends one.
    id: Option<String>,
    began_at: Duration,
}

impl RunObservations {
    /// Returns the initial state of a run. `tracker` holds the aliases that the set-up program created.
    pub(crate) fn new(tracker: RunTracker, case: Option<&PlannedCase>) -> Self {
        let parent = case.and_then(|case| case.call.parent.as_ref());
        let state = |case: &PlannedCase| FaultState {
            case: case.clone(),
            occurrences: 0,
            first_hit: None,
            invocations: Vec::new(),
            last_hit_at: Duration::ZERO,
            is_lagging: false,
            waited: None,
            is_over: false,
        };
        Self { tracker, faults: parent.into_iter().chain(case).map(state).collect(), ..Self::default() }
    }

    /// Returns the run's first fault. Only that one can be a stale read or a slow transition, because `plan` never
    /// gives these faults to a call that has a parent.
    pub(crate) fn first_fault(&self) -> Option<Fault> {
        self.faults.first().map(|state| state.case.fault)
    }

    /// Returns the name of a call's error, unless the call preceded the run's first fault.
    pub(crate) fn error_at(&self, position: usize) -> Option<&str> {
        self.errors_since_fault.iter().find(|call| call.position == position).map(|call| call.error.name.as_str())
    }

    /// Returns the position of the first call that got any of the run's faults.
    pub(crate) fn first_faulted_call(&self) -> Option<usize> {
        self.faults.first().and_then(|state| state.first_hit)
    }

    /// Returns whether the program is now making set-up calls, which never get a fault.
    pub(crate) fn is_in_setup(&self) -> bool {
        self.has_setup_mark || self.tests.is_in_setup()
    }

    /// Returns every request that has failed since the first fault.
    pub(crate) fn failed_requests(&self) -> impl Iterator<Item = (Link, &RequestError)> {
        let calls = self
            .errors_since_fault
            .iter()
            .map(|call| (Link { source: Source::Call(call.position), is_injected: call.is_injected }, &call.error));
        calls
            .chain(self.other_errors.iter().map(|(source, error)| (Link { source: *source, is_injected: true }, error)))
    }

    /// Returns whether the explorer is still delaying or withholding the response to a call.
    pub(crate) fn is_held(&self, position: usize) -> bool {
        let exchange = &self.calls[position].exchange;
        matches!(exchange.fault, Some(Fault::Slow | Fault::Silence)) && exchange.calls_at_end.is_none()
    }

    /// Returns whether the SDK has not retried a call.
    pub(crate) fn is_last_attempt(&self, position: usize) -> bool {
        !self.calls[position + 1..].iter().any(|later| later.is_sdk_retry_of(&self.calls[position]))
    }

    /// Returns whether a call since the last reset got a fault.
    pub(crate) fn has_fault_since_reset(&self) -> bool {
        self.faults.iter().filter_map(|state| state.first_hit).any(|position| position >= self.test_start)
    }

    /// Counts the pause before a call. Returns whether the stale read or the transient state ends before this call.
    pub(crate) fn advance_transient(&mut self, call: &ObservedCall) -> bool {
        // A call's `exchange` holds its timing and outcome, and `at` is its time of arrival.
        let pause = call.exchange.at.saturating_sub(self.last_activity);
        self.last_activity = call.exchange.at;

        let Some(state) = self.faults.first_mut().filter(|state| state.is_transient()) else {
            return false;
        };
        let Some(first_hit) = state.active_since() else {
            return false;
        };

        state.waited = state.waited.map(|waited| waited + pause);
        let has_waited = state.waited.is_some_and(|waited| waited >= TRANSIENT_WAIT);
        let has_too_many_calls = self.calls.len() > first_hit + TRANSIENT_CALLS_MAX;
        // The lag must end before any other write, which it would hide too. A retry of the faulted call is exempt.
        let is_new_write = call.summary.operation.is_write() && !self.calls[first_hit].has_target_of(call);
        state.is_over = has_waited || has_too_many_calls || (state.is_lagging && is_new_write);
        state.is_over
    }

    /// Records a call that is not a set-up call, and decides how to treat it.
    pub(crate) fn record_and_decide(&mut self, mut call: ObservedCall) -> Action {
        call.exchange.test_start = self.test_start;
        // The explorer skips the cases of a *self-managed* call, because its faults would disturb the program's test.
        call.exchange.is_self_managed = self.has_own_fault;
        call.exchange.overlaps = self.calls.last().is_some_and(|last| last.exchange.calls_at_end.is_none());
        self.calls.push(call);

        let mut action = Action::Forward;
        for state in &mut self.faults {
            let was_pending = state.is_pending();
            action = state.decide(&self.calls, &mut self.timeout_start);
            // The second fault gets a turn only if the first began at an earlier call, and leaves this one alone.
            if action != Action::Forward || was_pending {
                break;
            }
        }
        if let (Action::Inject(fault), Some(call)) = (action, self.calls.last_mut()) {
            call.exchange.fault = Some(fault);
        }
        self.faulted_call = self.faults.last().and_then(|state| state.first_hit);
        action
    }

    /// Records the end of a call, which failed if there is an `error`.
    pub(crate) fn end_call(&mut self, position: usize, error: Option<RequestError>, now: Duration) {
        self.last_activity = now;
        let call_count = self.calls.len();
        let exchange = &mut self.calls[position].exchange;
        exchange.calls_at_end = Some(call_count);
        // Keep a success that the interceptor has recorded: a write can take effect and still return an error.
        exchange.succeeded |= error.is_none();
        let fault = exchange.fault;

        if let Some(error) = error
            && self.first_faulted_call().is_some_and(|first| position >= first)
        {
            let is_injected = match fault {
                Some(fault) if fault.replaces_response() => true,
                // A delayed response is the cluster's own.
                Some(Fault::Slow) => error.request_id.is_none(),
                _ => self.is_due_to_disabled_key(&error),
            };
            self.errors_since_fault.push(CallError { position, error, is_injected });
        }
    }

    /// Records the error of a set-up call.
    pub(crate) fn fail_setup_call(&mut self, error: RequestError) {
        if self.is_due_to_disabled_key(&error) {
            self.other_errors.push((Source::Setup, error));
        }
    }

    /// Records that an outage has failed a request for another AWS service.
    pub(crate) fn fail_forwarded_request(&mut self, error: RequestError) {
        self.other_errors.push((Source::Forwarded { calls_before: self.calls.len() }, error));
    }

    /// Returns whether an error stems from the key that the explorer has disabled. Only the first call gets that fault,
    /// and the cluster then fails the others.
    fn is_due_to_disabled_key(&self, error: &RequestError) -> bool {
        let has_disabled =
            |state: &FaultState| state.case.fault == Fault::KeyDisabled && state.active_since().is_some();
        error.code() == "DisabledException" && self.faults.iter().any(has_disabled)
    }

    /// Returns whether a response shows the transient state of an active slow transition, and records it if the program
    /// has thereby met the fault. `position` is that of the response's call, or `None` for a set-up call.
    pub(crate) fn look_for_transient_state(
        &mut self,
        position: Option<usize>,
        call: &CallSummary,
        body: &Value,
    ) -> bool {
        let Some(state) = self.faults.first_mut().filter(|state| state.case.fault == Fault::SlowTransition) else {
            return false;
        };
        let Some(first_hit) = state.active_since() else {
            return false;
        };

        // The fault holds every transition that starts after it.
        let earlier = self.calls[..position.unwrap_or(self.calls.len())].iter().skip(first_hit);
        let transitions = earlier.map(|call| &call.summary).filter(|call| properties(call.operation).starts_transition);
        // Any error of a set-up call may be due to the fault, and must end it.
        let is_shown = shows_transient_state(call, body, &Vec::from_iter(transitions))
            || position.is_none() && body.get("__type").is_some();
        // Neither a set-up call nor the call that began the transition counts as meeting it.
        if is_shown && position.is_some_and(|position| position != first_hit) {
            // The program's pauses count from now on.
            state.waited.get_or_insert_default();
            self.saw_transient_state = true;
        }
        is_shown
    }

    /// Records that the explorer's fault in the cluster has been cleared, which ends an active transient. A pending
    /// stale read only loses its lag, and waits for the next write to hide.
    pub(crate) fn clear_transient(&mut self) {
        if let Some(state) = self.faults.first_mut() {
            state.is_lagging = false;
            state.is_over |= state.is_transient() && !state.is_pending();
        }
    }

    /// Records that the program has read the cluster's list of calls, for example to count them. A fault would change
    /// that list, so the calls since the last reset become *self-managed*, which means that their cases are skipped.
    pub(crate) fn mark_counted(&mut self) {
        for call in &mut self.calls[self.test_start..] {
            call.exchange.is_self_managed = true;
        }
    }

    /// Records that the program has reset the cluster, which ends every fault that has begun.
    pub(crate) fn reset(&mut self) {
        for state in &mut self.faults {
            state.is_lagging = false;
            state.is_over |= !state.is_pending();
        }
        self.test_start = self.calls.len();
        self.has_own_fault = false;
        // No write from before the reset can cause a stale read any more.
        self.tracker.mark_propagated();
    }
}

/// Returns whether the response to `call` shows that a transition is in progress. `transitions` are the calls that have
/// started one since the fault began.
fn shows_transient_state(call: &CallSummary, body: &Value, transitions: &[&CallSummary]) -> bool {
    let store_state = &body["CustomKeyStores"][0]["ConnectionState"];
    let state = body["KeyMetadata"]["KeyState"].as_str().or(store_state.as_str());
    if matches!(state, Some("Creating" | "Updating" | "CONNECTING" | "DISCONNECTING")) {
        return true;
    }

    let key = body["KeyMetadata"]["KeyId"].as_str().or(body["KeyId"].as_str()).map(resource).or(call.key.as_deref());
    let error = body["__type"].as_str().and_then(|name| name.rsplit('#').next());
    transitions.iter().any(|transition| {
        let is_same_key = key.is_some() && key == transition.key.as_deref();
        // A key store has no key of its own, and a Decrypt need not name one.
        let may_be_same_key = is_same_key || key.is_none() || transition.key.is_none();
        let is_rotation = transition.operation == Operation::RotateKeyOnDemand;
        match error {
            Some("CustomKeyStoreInvalidStateException") => transition.key.is_none(),
            Some("KMSInvalidStateException" | "KeyUnavailableException" | "DependencyTimeoutException") => {
                may_be_same_key && !is_rotation
            }
            Some("ConflictException") => is_same_key,
            // The replica has not arrived yet.
            Some("NotFoundException") => {
                is_same_key && transition.operation == Operation::ReplicateKey && call.region != transition.region
            }
            Some(_) => false,
            None => is_rotation && is_same_key && shows_rotation(call.operation, body),
        }
    })
}

/// Returns whether a successful response would differ once its key's pending rotation has completed. A rotation leaves
/// the key state unchanged, and the list of rotations has only the completed ones.
fn shows_rotation(operation: ApiAction, body: &Value) -> bool {
    let uses_material = body.get("CiphertextBlob").is_some() || body.get("PrivateKeyCiphertextBlob").is_some();
    uses_material
        || body.get("OnDemandRotationStartDate").is_some()
        || operation == Operation::ListKeyRotations
        || (body["KeyMetadata"].get("CurrentKeyMaterialId").is_some() && operation == Operation::DescribeKey)
}

impl FaultState {
    fn is_transient(&self) -> bool {
        matches!(self.case.fault, Fault::StaleRead | Fault::SlowTransition)
    }

    fn is_pending(&self) -> bool {
        self.first_hit.is_none()
    }

    /// Returns the position of the call at which the fault began, or `None` if the fault is pending or over.
    fn active_since(&self) -> Option<usize> {
        if self.is_over { None } else { self.first_hit }
    }

    /// Decides how this fault treats the last of `calls`. Moves `timeout_start` if the fault makes the program wait.
    fn decide(&mut self, calls: &[ObservedCall], timeout_start: &mut Duration) -> Action {
        let fault = self.case.fault;
        let call = &calls[calls.len() - 1];
        let now = call.exchange.at;
        let invocation = &call.exchange.invocation;
        // If this is an SDK's retry of a call that got the fault, find the time since that call's first attempt.
        let retried_since = self
            .invocations
            .iter()
            .find(|earlier| earlier.id.is_some() && earlier.id == *invocation)
            .map(|earlier| now.saturating_sub(earlier.began_at));

        // Decide whether the fault begins at this call, or still lasts.
        let gets_fault = match self.first_hit {
            None => self.count_occurrence(call),
            Some(first) => !self.is_over && self.lasts(&calls[first], call, retried_since),
        };
        if !gets_fault {
            if self.is_pending() && self.hides(call) {
                self.is_lagging = true;
                return Action::HideWrite;
            }
            // A client that retries has stopped waiting for the silent call.
            if fault == Fault::Silence && retried_since.is_some() {
                *timeout_start = now;
            }
            return Action::Forward;
        }

        // Record that the call gets the fault, and keep the wait that this forces from counting toward the timeout.
        self.first_hit.get_or_insert(calls.len() - 1);
        if retried_since.is_none() {
            self.invocations.push(Invocation { id: invocation.clone(), began_at: now });
        }
        self.last_hit_at = now;
        match fault {
            // The program has now met the stale read, so start counting its pauses.
            Fault::StaleRead => self.waited = self.waited.or(Some(Duration::ZERO)),
            // The SDK's next backoff can be as long as all earlier ones together.
            Fault::Burst => *timeout_start = now + retried_since.unwrap_or_default(),
            Fault::Slow => *timeout_start = now + SLOW_DELAY,
            Fault::Silence => *timeout_start = now,
            _ => {}
        }
        Action::Inject(fault)
    }

    /// Counts a call if it is an occurrence of the planned one, and returns whether the fault begins at this call.
    fn count_occurrence(&mut self, call: &ObservedCall) -> bool {
        let is_occurrence = self.case.call.matcher.matches(call);
        self.occurrences += usize::from(is_occurrence);
        // A stale read waits beyond the planned occurrence, until the lag has begun.
        is_occurrence
            && self.occurrences >= self.case.call.faulted_occurrence
            && (self.case.fault != Fault::StaleRead || self.is_lagging)
    }

    /// Returns whether a call is the write that the stale read must not see.
    fn hides(&self, call: &ObservedCall) -> bool {
        let planned = &self.case.call;
        self.case.fault == Fault::StaleRead
            && !self.is_lagging
            // `identify` blanks the values that vary between runs, so that the call can be compared with the plan.
            && planned.hidden_write == Some(planned.matcher.stable_values.identify(call))
    }

    /// Returns whether the fault that began at `first` also affects `call`. If `call` is an SDK's retry of a call that
    /// got the fault, `retried_since` is the time since its first attempt.
    fn lasts(&self, first: &ObservedCall, call: &ObservedCall, retried_since: Option<Duration>) -> bool {
        let is_same_region = call.summary.region == first.summary.region;
        match (self.case.fault, retried_since) {
            (Fault::Outage | Fault::OutageRefused, _) => is_same_region,
            (Fault::SessionExpired, _) => call.summary.access_key == first.summary.access_key,
            (Fault::StaleRead, _) => first.has_target_of(call),
            (Fault::Silence, Some(since)) => since < SILENCE_RETRIES_DURATION,
            (Fault::Burst, Some(since)) => since < BURST_DURATION_MAX,
            (Fault::Burst, None) => {
                let planned = &self.case.call;
                let now = call.exchange.at;
                // A new call. Fail at most a third of the usual occurrences, so that a loop has calls left with which
                // to recover. Without an SDK's IDs, retries count as calls, so allow the maximum.
                let calls_max = match call.exchange.invocation {
                    Some(_) => BURST_CALLS_MAX.min(planned.occurrences / 3),
                    None => BURST_CALLS_MAX,
                };
                // `interval` is the usual time between two of these calls. A clearly longer pause ends the burst.
                is_same_region
                    && call.summary.operation == first.summary.operation
                    && self.invocations.len() < calls_max
                    && now < self.last_hit_at + planned.interval() + BURST_PAUSE
                    && now < first.exchange.at + BURST_DURATION_MAX
            }
            // Any other fault is injected at one call only, although its effect, such as a held transition, may last.
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::ExploreOptions;
    use crate::plan::Planner;

    /// Makes calls, each an operation with an SDK's ID and a time in milliseconds, with a fault at Encrypt. Returns
    /// which of them got the fault.
    fn faulted(fault: Fault, calls: &[(Operation, &str, u64)]) -> Vec<bool> {
        let run = |case: Option<&PlannedCase>, calls: &[(Operation, &str, u64)]| {
            let mut observations = RunObservations::new(RunTracker::default(), case);
            let mut faulted = Vec::new();
            for (position, (operation, invocation, at_ms)) in calls.iter().enumerate() {
                let input = json!({ "KeyId": "k" });
                let mut call = observations.tracker.observe("us-east-1", ApiAction::Kms(*operation), "test", &input);
                call.exchange.at = Duration::from_millis(*at_ms);
                call.exchange.invocation = Some((*invocation).to_owned());
                observations.tracker.record_success(Some(position), &call, &json!({}));
                observations.advance_transient(&call);
                faulted.push(observations.record_and_decide(call) == Action::Inject(fault));
            }
            (observations.calls, faulted)
        };

        // Plan from the first two calls, in place of the planner's two runs without faults. Call 1 is the Encrypt.
        let (baseline, _) = run(None, &calls[..2]);
        let options = ExploreOptions { repeats: 1, ..ExploreOptions::default() };
        let call = Planner::new([&baseline, &baseline], &options).baseline_calls().remove(1);
        run(Some(&PlannedCase { call, fault }), calls).1
    }

    /// Catches a response that counts as meeting a slow transition although it would be the same without the fault, so
    /// that a case without effect passes.
    #[test]
    fn only_a_response_that_the_transition_changes_shows_it() {
        use Operation::{DescribeKey, Encrypt, ListKeyRotations, ReplicateKey, RotateKeyOnDemand};

        let call = |region: &str, operation: Operation, key: &str| {
            RunTracker::default().observe(region, ApiAction::Kms(operation), "test", &json!({ "KeyId": key })).summary
        };
        let error = |name: &str| json!({ "__type": name });
        // Each row is a transition of the key `k`, a later call, its response, and whether that shows the transition.
        for (transition, later, body, is_shown) in [
            (RotateKeyOnDemand, call("us-east-1", ListKeyRotations, "k"), json!({}), true),
            (RotateKeyOnDemand, call("us-east-1", ListKeyRotations, "other"), json!({}), false),
            (RotateKeyOnDemand, call("us-east-1", ListKeyRotations, "k"), error("AccessDeniedException"), false),
            (ReplicateKey, call("us-east-1", ListKeyRotations, "k"), json!({}), false),
            (ReplicateKey, call("eu-west-1", Encrypt, "k"), error("KMSInvalidStateException"), true),
            (ReplicateKey, call("eu-west-1", Encrypt, "other"), error("KMSInvalidStateException"), false),
            (ReplicateKey, call("eu-west-1", DescribeKey, "k"), error("NotFoundException"), true),
            (ReplicateKey, call("eu-west-1", DescribeKey, "alias/none"), error("NotFoundException"), false),
        ] {
            let transition = call("us-east-1", transition, "k");
            assert_eq!(shows_transient_state(&later, &body, &[&transition]), is_shown, "{later:?}: {body}");
        }
    }

    /// Catches a burst that the SDK's retries outlast, and one that does not heal.
    #[test]
    fn a_burst_outlasts_the_retries_of_one_call() {
        let calls = [
            (Operation::EnableKey, "a", 0),
            (Operation::Encrypt, "b", 1),
            (Operation::Encrypt, "b", 9000),
            (Operation::Encrypt, "c", 9001),
        ];
        assert_eq!(faulted(Fault::Burst, &calls), [false, true, true, false]);
    }

    /// Catches a stale read that an immediate retry cures, and one that waiting does not cure.
    #[test]
    fn a_stale_read_lasts_until_the_program_has_waited() {
        let calls = [
            (Operation::EnableKey, "a", 0),
            (Operation::Encrypt, "b", 900),
            (Operation::Encrypt, "c", 905),
            (Operation::Encrypt, "d", 1200),
        ];
        assert_eq!(faulted(Fault::StaleRead, &calls), [false, true, true, false]);
    }
}
