//! Chooses the calls that a report explains.
//!
//! Only a call whose error has failed the test is its *cause*, as a request ID shows. A timeout has no ID, and belongs to
//! the test's last call if that got no response. Otherwise the application may have swallowed the error. The report then
//! explains the *failed calls* that no repetition made good, under that title, because the test may have expected them.

use std::collections::HashSet;

use keyrum_endpoint::call_log::LoggedCall;

use super::DiagnosisRequest;

const CAUSE: &str = "cause";
const FAILED_CALLS: &str = "failed calls";

/// How many calls are explained.
const EXPLAINED_MAX: usize = 3;

/// The calls to explain.
pub(super) struct Choice<'c> {
    /// The title of their section.
    pub(super) title: &'static str,
    pub(super) calls: Vec<&'c LoggedCall>,
    /// How many earlier, distinct failed calls have no room.
    omitted: usize,
}

impl<'c> Choice<'c> {
    /// Chooses among all `calls` by their request IDs, or else among the test's `own_calls`.
    pub(super) fn new(calls: &'c [LoggedCall], own_calls: &'c [LoggedCall], request: &DiagnosisRequest) -> Self {
        let request_ids = &request.request_ids;
        if request_ids.is_empty() {
            return match own_calls.last() {
                Some(last) if request.unanswered && last.status.is_none() && has_failed(last) => {
                    Self { title: CAUSE, calls: vec![last], omitted: 0 }
                }
                _ => Self::of_failed_calls(own_calls),
            };
        }

        // An ID of another service's request has no call, and no other call takes its place.
        let mut causes = Vec::from_iter(
            calls
                .iter()
                .filter(|call| has_failed(call))
                .filter_map(|call| Some((request_ids.iter().position(|id| **id == *call.request_id)?, call))),
        );
        causes.sort_by_key(|(position, _)| *position);
        Self { title: CAUSE, calls: causes.into_iter().take(EXPLAINED_MAX).map(|(_, call)| call).collect(), omitted: 0 }
    }

    fn of_failed_calls(calls: &'c [LoggedCall]) -> Self {
        let mut distinct = distinct_failures(calls);
        let mut chosen = Vec::from_iter(distinct.by_ref().take(EXPLAINED_MAX));
        chosen.reverse();
        Self { title: FAILED_CALLS, calls: chosen, omitted: distinct.count() }
    }

    /// Returns whether the calls are known to have failed the test.
    pub(super) fn is_certain(&self) -> bool {
        self.title == CAUSE
    }

    /// Returns the line that keeps a reader from taking the calls for the cause, unless they are.
    pub(super) fn caveat(&self) -> Option<String> {
        let errors = match self.calls.len() {
            _ if self.is_certain() => return None,
            0 => return None,
            1 => "this error",
            _ => "these errors",
        };
        let more = match self.omitted {
            0 => String::new(),
            1 => " 1 earlier call failed in another way.".to_owned(),
            count => format!(" {count} earlier calls failed in other ways."),
        };
        Some(format!("The test may have expected {errors}.{more}"))
    }
}

/// What makes two failed calls the same failure.
#[derive(PartialEq, Eq, Hash)]
enum Failure<'c> {
    /// One outage fails every operation.
    Injected {
        fault: u64,
    },
    Other {
        operation: &'c str,
        key: Option<&'c str>,
        caller: Option<&'c str>,
        error: Option<&'c str>,
    },
}

/// Returns the last call of each failure that no repetition made good, newest first.
pub(super) fn distinct_failures(calls: &[LoggedCall]) -> impl Iterator<Item = &LoggedCall> {
    let mut seen = HashSet::new();
    let lasting = calls.iter().rev().filter(|call| has_failed(call) && !call.succeeded_later);
    lasting.filter(move |&call| {
        let decision = call.decision.as_deref();
        let failure = match call.fault {
            Some(fault) => Failure::Injected { fault },
            None => Failure::Other {
                operation: &call.operation,
                key: call.key.as_deref().or_else(|| decision?.key_arn.as_deref()),
                caller: decision.map(|decision| &*decision.principal),
                error: call.error.as_deref(),
            },
        };
        seen.insert((call.region.as_ref(), failure))
    })
}

/// Returns whether a call has an error, or its client has got no response.
pub(super) fn has_failed(call: &LoggedCall) -> bool {
    match call.error.as_deref() {
        Some(error) => error != "DryRunOperationException",
        None => call.fault.is_some() || call.client_gave_up,
    }
}

/// Returns whether the Region's state has decided a call's error, unlike a fault, a request quota or a lost quorum.
pub(super) fn is_decided_by_state(call: &LoggedCall) -> bool {
    call.fault.is_none() && call.status == Some(400) && call.error.as_deref() != Some("ThrottlingException")
}
