//! Chooses the calls that a report explains.
//!
//! Only a call whose error has failed the test is its *cause*, and only a request ID shows that. Without one, the report
//! explains the test's last request under that name, because the test may have expected its error.

use std::collections::HashSet;

use keyrum_endpoint::api_faults::LoggedCall;

const CAUSE: &str = "cause";
const LAST_REQUEST: &str = "last request";

/// How many calls of one chain of errors are explained.
const CAUSES_MAX: usize = 3;

/// The calls to explain.
pub(super) struct Choice<'c> {
    /// The title of their section.
    pub(super) title: &'static str,
    pub(super) calls: Vec<&'c LoggedCall>,
    /// A later attempt at the last request that has succeeded.
    pub(super) repetition: Option<&'c LoggedCall>,
    /// An earlier call of another operation that has failed for good, and so may be the cause instead of the last request.
    pub(super) rival: Option<&'c LoggedCall>,
}

impl<'c> Choice<'c> {
    pub(super) fn new(calls: &'c [LoggedCall], request_ids: &[String]) -> Self {
        if request_ids.is_empty() {
            return Self::of_last_request(calls);
        }

        // An ID of another service's request has no call, and no other call takes its place.
        let mut causes = Vec::from_iter(
            calls
                .iter()
                .filter(|call| has_failed(call))
                .filter_map(|call| Some((request_ids.iter().position(|id| **id == *call.request_id)?, call))),
        );
        causes.sort_by_key(|(position, _)| *position);
        Self {
            title: CAUSE,
            calls: causes.into_iter().take(CAUSES_MAX).map(|(_, call)| call).collect(),
            repetition: None,
            rival: None,
        }
    }

    fn of_last_request(calls: &'c [LoggedCall]) -> Self {
        let (failed, repetition) = match calls {
            [.., last] if has_failed(last) => (Some(last), None),
            [.., failed, last] if has_failed(failed) && is_repetition(failed, last) => (Some(failed), Some(last)),
            _ => (None, None),
        };
        let mut later_operations = HashSet::new();
        let mut last_of_each = calls.iter().rev().filter(|call| later_operations.insert(&call.operation));
        let rival = failed.and_then(|it| last_of_each.find(|call| call.operation != it.operation && has_failed(call)));
        Self { title: LAST_REQUEST, calls: Vec::from_iter(failed), repetition, rival }
    }

    /// Returns whether the calls are known to have failed the test.
    pub(super) fn is_certain(&self) -> bool {
        self.title == CAUSE
    }
}

/// Returns whether a call has an error, or a fault withholds its response.
pub(super) fn has_failed(call: &LoggedCall) -> bool {
    match call.error.as_deref() {
        Some(error) => error != "DryRunOperationException",
        None => call.fault.is_some(),
    }
}

/// Returns whether the Region's state has decided a call's error, unlike a fault, a request quota or a lost quorum.
pub(super) fn is_decided_by_state(call: &LoggedCall) -> bool {
    call.fault.is_none() && call.status == Some(400) && call.error.as_deref() != Some("ThrottlingException")
}

/// Returns whether `next` is a successful retry or failover of `failed`.
fn is_repetition(failed: &LoggedCall, next: &LoggedCall) -> bool {
    // An ARN differs between Regions only before its last field.
    let key_of = |call: &LoggedCall| Some(call.key.as_deref()?.rsplit([':', '/']).next()?.to_owned());
    let is_alike = failed.operation == next.operation
        && failed.encryption_context == next.encryption_context
        && failed.access_key == next.access_key
        && key_of(failed) == key_of(next);

    // One state gives equal requests the same result, so these differ in a member that the log lacks.
    let could_differ = failed.region != next.region || !is_decided_by_state(failed);
    is_alike && could_differ && next.status == Some(200)
}
