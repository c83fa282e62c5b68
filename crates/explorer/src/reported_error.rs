//! Links an error that a test has reported to the requests that failed in the same run. This module performs no I/O.
//!
//! A test package sends the request IDs in the error's chain of causes. For example, an application raises `StoreError`
//! from the SDK's `DisabledException`, whose request ID is that of the call at position 3. The link is then
//! `Link::Call(3)`. A timeout or a reset has no request ID, so it is linked to the latest request that the explorer has
//! left without a response. An error's text never makes a link, because an application can log the KMS error and then
//! fail for another reason.

use std::time::Duration;

use keyrum_control::test_protocol::{ErrorKind, ErrorRequest};
use keyrum_types::escape_for_terminal;
use serde::Serialize;
use serde_json::Value;

use crate::observations::{RequestError, RunObservations, Source};

/// The most lines of an error's message that a report shows.
const MESSAGE_LINES_MAX: usize = 20;
/// The most characters of each such line.
const LINE_CHARACTERS_MAX: usize = 1000;

/// The assertion or other statement at which a test or a program has failed.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct FailedAssertion {
    /// The statement's `FILE:LINE`.
    pub(crate) location: Option<String>,
    /// The statement and its error message.
    pub(crate) output: Vec<String>,
}

/// A failed request in an error's chain of causes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) source: Source,
    /// Whether the explorer's fault has failed the request.
    pub(crate) is_injected: bool,
}

/// An error of a test, with what the explorer knows about its causes.
#[derive(Clone)]
pub(crate) struct ReportedError {
    pub(crate) kind: ErrorKind,
    /// The time from the start of the run.
    pub(crate) raised_at: Duration,
    /// The number of the run's calls that had arrived by then.
    pub(crate) calls_before: usize,
    pub(crate) links: Vec<Link>,
    /// Whether the chain has any AWS client's error, even one that the explorer has not seen.
    pub(crate) has_client_error: bool,
    /// Whether the test's client was still waiting for a response that the explorer held back.
    pub(crate) is_client_waiting: bool,
    is_cleanup: bool,
    /// The operands of a failed `==` or `in`.
    pub(crate) compared: Vec<Value>,
    /// The error's own code and message, and those of the injected errors in its chain.
    pub(crate) texts: Vec<String>,
    /// The name of the invariant that does not hold.
    pub(crate) invariant: Option<String>,
    pub(crate) assertion: FailedAssertion,
}

impl ReportedError {
    /// Describes an error that is reported at the time `now`.
    pub(crate) fn new(request: ErrorRequest, observations: &RunObservations, now: Duration) -> Self {
        let raised_at = now.saturating_sub(Duration::from_millis(request.age_ms));
        let calls_before = observations.calls.iter().take_while(|call| call.exchange.at <= raised_at).count();

        let mut links = Vec::new();
        let mut texts = Vec::from_iter(request.code.clone());
        texts.push(request.message.clone());
        for (link, error) in observations.failed_requests() {
            if error.request_id.as_ref().is_some_and(|id| request.request_ids.contains(id)) {
                links.push(link);
                if link.is_injected {
                    texts.extend([error.code().to_owned(), error.message.clone()]);
                }
            }
        }
        texts.retain(|text| !text.is_empty());
        if request.unanswered {
            links.extend(unanswered_link(request.kind, observations, calls_before));
        }

        let first_call = observations.tests.all().last().map_or(0, |test| test.calls.start);
        Self {
            kind: request.kind,
            raised_at,
            calls_before,
            links,
            has_client_error: request.unanswered || !request.request_ids.is_empty(),
            is_client_waiting: (first_call..calls_before).any(|position| observations.is_held(position)),
            is_cleanup: request.cleanup,
            compared: request.compared,
            texts,
            invariant: request.invariant.as_deref().map(printable),
            assertion: FailedAssertion {
                location: request.location.as_deref().map(printable),
                output: request.message.lines().take(MESSAGE_LINES_MAX).map(printable).collect(),
            },
        }
    }

    /// Returns whether the error certainly fails its test. One that has left a `may_fail` block can still be caught.
    pub(crate) fn is_failure(&self) -> bool {
        matches!(self.kind, ErrorKind::Failure | ErrorKind::Invariant)
    }

    /// Returns whether the fault has merely outlasted the test's body, and failed a clean-up or a later set-up. That
    /// says nothing about the application.
    pub(crate) fn is_incidental(&self) -> bool {
        let is_outside_body = |link: &Link| link.is_injected && (self.is_cleanup || link.source == Source::Setup);
        self.kind == ErrorKind::Failure && self.links.iter().any(is_outside_body)
    }

    /// Returns the positions of the calls in the error's chain.
    pub(crate) fn positions(&self) -> impl Iterator<Item = usize> {
        self.links.iter().filter_map(|link| match link.source {
            Source::Call(position) => Some(position),
            Source::Forwarded { .. } | Source::Setup => None,
        })
    }
}

/// Returns the request of the open test that a timeout or a connection error stands for. Concurrent calls can each have
/// one, so a request that no earlier report has claimed comes first.
fn unanswered_link(kind: ErrorKind, observations: &RunObservations, calls_before: usize) -> Option<Link> {
    let test = observations.tests.all().last()?;

    // Each candidate has the number of calls up to it, which orders calls and forwarded requests.
    let has_no_response = |(link, error): &(Link, &RequestError)| link.is_injected && error.request_id.is_none();
    let failed = observations.failed_requests().filter(has_no_response).map(|(link, _)| link.source);
    let waiting = (0..calls_before).filter(|&position| observations.is_held(position)).map(Source::Call);
    let mut candidates = Vec::new();
    for source in failed.chain(waiting) {
        match source {
            Source::Call(position) if position >= test.calls.start && observations.is_last_attempt(position) => {
                candidates.push((position + 1, source));
            }
            Source::Forwarded { calls_before } if calls_before >= test.calls.start => {
                candidates.push((calls_before, source));
            }
            _ => {}
        }
    }
    candidates.retain(|(count, _)| *count <= calls_before);

    // An error that the test has caught can be reported again as its failure.
    let rivals = || test.errors.iter().filter(|error| (error.kind == ErrorKind::Caught) == (kind == ErrorKind::Caught));
    let is_claimed = |source: Source| rivals().any(|error| error.links.iter().any(|link| link.source == source));
    let (_, source) = candidates.into_iter().max_by_key(|(count, source)| (!is_claimed(*source), *count))?;
    Some(Link { source, is_injected: true })
}

/// Returns a line that is short enough and safe to print.
fn printable(line: &str) -> String {
    escape_for_terminal(&String::from_iter(line.chars().take(LINE_CHARACTERS_MAX))).replace('\n', " ")
}
