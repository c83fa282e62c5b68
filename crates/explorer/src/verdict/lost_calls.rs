//! Finds the calls whose work a run lacks, and what became of their errors.
//!
//! A call is *lost* if it has failed for good, the program needs it, and neither a retry nor a substitute, such as a
//! call to another Region, has done its work. Its error must reach the test. A test that passes without having caught
//! the error shows that the application has discarded it.
//!
//! The runs without faults, the *baseline*, tell an application's own retries from the test's next step. Suppose that
//! two equal Encrypt calls fail, and only the second error reaches the test. If the baseline has one such call, the
//! second was a retry. If it has two, the application may have discarded the first error.

use std::ops::Range;

use keyrum_control::test_protocol::ErrorKind;
use keyrum_server::ApiAction::{self, Kms};
use keyrum_types::Operation;

use super::VerdictRules;
use crate::dependency::CallSummary;
use crate::fault::Fault;
use crate::identity::{CallShape, ObservedCall};
use crate::plan::PlannedCall;
use crate::properties::{Work, properties};
use crate::reported_error::ReportedError;
use crate::session::ProgramRun;
use crate::test_reports::ReportedTest;

/// Compares one run's calls with the baseline's. A *position* is the index of a call in the run.
pub(super) struct LostCalls<'r> {
    pub(super) rules: &'r VerdictRules<'r>,
    pub(super) run: &'r ProgramRun,
    /// The call of the run's case.
    pub(super) call: &'r PlannedCall,
    pub(super) fault_position: usize,
}

/// How the program, or the test that made the faulted call, accounts for that call.
pub(super) enum Account<'r> {
    /// The work was done or is not needed, or the error has reached the test, or the test has failed.
    Complete,
    /// The test has passed, and an error that it `caught` may or may not stem from the lost call.
    Unclear { operation: ApiAction, caught: &'r ReportedError },
    /// The program or the test has passed, and shows no sign of the error.
    Ignored,
}

impl<'r> LostCalls<'r> {
    /// Returns how the faulted call is accounted for. If it is lost, all lost calls of its test count.
    pub(super) fn account(&self) -> Account<'r> {
        if !self.run.reports_success() || !self.lacks_needed_work(self.fault_position) {
            return Account::Complete;
        }
        let test = self.run.observations.tests.test_of(self.fault_position);
        let Some(test) = test.filter(|test| !test.errors.is_empty()) else {
            return Account::Ignored;
        };

        let mut account = Account::Complete;
        for position in self.of(test) {
            let accounts_for_it = |error: &ReportedError| {
                let is_retried_by =
                    |later: usize| self.has_failed_before(position, later) && !self.has_gone_on(position, later);
                match error.kind {
                    ErrorKind::MayFail => position < error.calls_before,
                    ErrorKind::Caught => self.carries(error, position) || error.positions().any(is_retried_by),
                    // A passed test has failures only in its clean-up.
                    ErrorKind::Failure | ErrorKind::Invariant => self.carries(error, position),
                }
            };
            if test.errors.iter().any(accounts_for_it) {
                continue;
            }

            // Of concurrent calls that all fail, `Promise.all` and its like raise only one error.
            let overlaps =
                |other: usize| !self.has_failed_before(position, other) && !self.has_failed_before(other, position);
            let may_stem_from_it = |caught: &&ReportedError| {
                position < caught.calls_before && (!caught.has_client_error || caught.positions().any(overlaps))
            };
            match test.errors_of(ErrorKind::Caught).find(may_stem_from_it) {
                Some(caught) => {
                    account = Account::Unclear { operation: self.calls()[position].summary.operation, caught }
                }
                None => return Account::Ignored,
            }
        }
        account
    }

    /// Returns the positions of a test's lost calls. Each is the last of its SDK's attempts.
    pub(super) fn of(&self, test: &ReportedTest) -> impl Iterator<Item = usize> {
        let first_fault = self.run.observations.first_faulted_call().unwrap_or(self.fault_position);
        (test.calls.start.max(first_fault)..test.calls.end.min(self.calls().len())).filter(move |&position| {
            self.run.observations.is_last_attempt(position)
                && self.is_unrepeated(position)
                && self.lacks_needed_work(position)
        })
    }

    /// Returns whether a call of a test has failed since the fault.
    pub(super) fn has_failed_call(&self, test: &ReportedTest) -> bool {
        self.run.observations.errors_since_fault.iter().any(|error| test.calls.contains(&error.position))
    }

    /// Returns whether an error's chain has any attempt of a call.
    pub(super) fn carries(&self, error: &ReportedError, position: usize) -> bool {
        error.positions().any(|linked| self.first_attempt(linked) == self.first_attempt(position))
    }

    /// Returns whether the program has gone on to another of its usual calls between two failed ones. If not, the
    /// `later` call was concurrent, or belongs to the application's own retry or failover.
    pub(super) fn has_gone_on(&self, failed: usize, later: usize) -> bool {
        let calls = self.calls();
        if !self.has_failed_before(failed, later) {
            return false;
        }

        // Find the baseline's calls that were still to come. A call that the baseline lacks is itself a failover, so go
        // back to the one that it replaces.
        let usual = self.usual_calls(failed);
        let start = self.test_calls(failed).start;
        let anchor = (start..=failed).rev().find_map(|position| Some((position, self.counterpart(position, usual)?)));
        let to_come = anchor.map_or(usual, |(_, counterpart)| &usual[counterpart + 1..]);

        let is_to_come = |call: &ObservedCall| match anchor {
            Some((position, counterpart)) if self.shape(call) == self.shape(&calls[position]) => {
                // Data differs between runs, so compare only whether each run repeats its own request.
                let is_repetition = call.exchange.body_hash == calls[position].exchange.body_hash;
                to_come
                    .iter()
                    .filter(|other| self.shape(other) == self.shape(call))
                    .any(|other| !is_repetition || other.exchange.body_hash == usual[counterpart].exchange.body_hash)
            }
            _ => to_come.iter().any(|other| {
                other.summary.operation == call.summary.operation && other.summary.region == call.summary.region
            }),
        };
        // A retry can repeat the successful calls that led to the failed one.
        (failed + 1..=later)
            .filter(|&position| !calls[position].exchange.succeeded || position == later)
            .any(|position| self.has_failed_before(failed, position) && is_to_come(&calls[position]))
    }

    /// Returns the index in `usual` of the call that corresponds to one of this run.
    fn counterpart(&self, position: usize, usual: &[ObservedCall]) -> Option<usize> {
        let shape = self.shape(&self.calls()[position]);
        let is_like_success = |call: &ObservedCall| call.exchange.succeeded && self.shape(call) == shape;
        let earlier = &self.calls()[self.test_calls(position).start..position];
        let successes = earlier.iter().filter(|call| is_like_success(call)).count();
        (0..usual.len()).filter(|&index| is_like_success(&usual[index])).nth(successes)
    }

    /// Returns the baseline's calls in the test that made a call, or all of them if that test is unknown or ambiguous.
    fn usual_calls(&self, position: usize) -> &'r [ObservedCall] {
        let usual = self.rules.usual;
        let Some(test) = self.run.observations.tests.test_of(position) else {
            return &usual.calls;
        };
        match Vec::from_iter(usual.tests.namesakes(test))[..] {
            [only] => &usual.calls[only.calls.start..only.calls.end.min(usual.calls.len())],
            _ => &usual.calls,
        }
    }

    /// Returns whether a call had ended when the first attempt of another arrived.
    fn has_failed_before(&self, failed: usize, other: usize) -> bool {
        self.calls()[failed].exchange.calls_at_end.is_some_and(|count| count <= self.first_attempt(other))
    }

    fn first_attempt(&self, position: usize) -> usize {
        let calls = self.calls();
        (0..position).find(|&earlier| calls[position].is_sdk_retry_of(&calls[earlier])).unwrap_or(position)
    }

    /// Returns the positions of the calls in the test that made a call. Without a test, that is the whole run.
    pub(super) fn test_calls(&self, position: usize) -> Range<usize> {
        let count = self.calls().len();
        self.run
            .observations
            .tests
            .test_of(position)
            .map_or(0..count, |test| test.calls.start..test.calls.end.min(count))
    }

    fn calls(&self) -> &'r [ObservedCall] {
        &self.run.observations.calls
    }

    fn shape(&self, call: &ObservedCall) -> CallShape {
        self.call.matcher.stable_values.shape(call)
    }

    /// Returns how often the baseline succeeds in the calls of a shape, or `None` if it makes none.
    fn usual_successes(&self, call: &ObservedCall) -> Option<usize> {
        self.rules.usual_successes.get(&self.shape(call)).copied()
    }

    /// Returns whether a call has the shape of the faulted one, which the plan describes.
    fn is_planned(&self, position: usize) -> bool {
        self.shape(&self.calls()[position]) == self.shape(&self.calls()[self.fault_position])
    }

    /// Returns whether the program needed a call, and neither that call nor a substitute succeeded.
    fn lacks_needed_work(&self, position: usize) -> bool {
        self.is_left_undone(position) && self.is_needed(position)
    }

    /// Returns whether the program cannot do its work without a call.
    fn is_needed(&self, position: usize) -> bool {
        let calls = self.calls();
        let kind = properties(calls[position].summary.operation);
        if kind.uses_key() {
            return true;
        }

        // The other calls of error handling, such as a cleanup, are often only an attempt. A short page is no error, so
        // the call for the next page does not count as error handling.
        let handles_error = if self.is_planned(position) {
            self.call.parent.as_ref().is_some_and(|parent| parent.fault != Fault::ShortPage)
        } else {
            self.usual_successes(&calls[position]).is_none()
        };
        if handles_error || kind.work == Work::GeneratesRandom {
            return false;
        }
        // The `properties` table marks the writes whose failure a program must not ignore, such as ReplicateKey.
        if kind.is_essential_write {
            return true;
        }

        // Any other call, such as a lookup, is optional if the program reports the failure, or goes on to use a key.
        let is_key_use = |call: &ObservedCall| call.exchange.succeeded && properties(call.summary.operation).uses_key();
        !self.rules.usual_warnings.has_new(&self.run.output) && !calls[position..].iter().any(is_key_use)
    }

    /// Returns whether a call that usually succeeds has failed, and neither a retry nor a substitute has done its work.
    pub(super) fn is_left_undone(&self, position: usize) -> bool {
        let usually_succeeds = if self.is_planned(position) {
            self.call.usually_succeeds
        } else {
            self.usual_successes(&self.calls()[position]) != Some(0)
        };
        usually_succeeds && self.lacks_success(position) && !self.has_substitute(position)
    }

    /// Returns whether a call, or a later one of its shape, failed and was never made up for.
    ///
    /// The calls of a loop have one shape, so the success of one says nothing about another. A repetition can have
    /// other data, such as a new nonce, so the program must also have fewer successes than without faults.
    fn lacks_success(&self, position: usize) -> bool {
        let calls = self.calls();
        let own_shape = self.shape(&calls[position]);
        let has_own_shape = |other: &ObservedCall| self.shape(other) == own_shape;
        if !(position..calls.len()).any(|later| self.is_unrepeated(later) && has_own_shape(&calls[later])) {
            return false;
        }

        // Compare the successes. A call that only a parent's fault leads to has no usual count, and must succeed once.
        let successes = calls.iter().filter(|other| other.exchange.succeeded && has_own_shape(other)).count();
        successes < self.usual_successes(&calls[position]).unwrap_or(0).max(1)
    }

    /// Returns whether a call has failed, and no later one repeats it successfully. The same call in a later test is no
    /// retry.
    fn is_unrepeated(&self, position: usize) -> bool {
        let calls = self.calls();
        let failed = &calls[position];
        let is_retry = |other: &ObservedCall| other.exchange.succeeded && other.repeats(failed);
        !failed.exchange.succeeded && !calls[position..self.test_calls(position).end].iter().any(is_retry)
    }

    /// Returns whether another call has done the work of a failed one, in another Region or as a fallback.
    fn has_substitute(&self, failed: usize) -> bool {
        let calls = self.calls();
        let own = &calls[failed];
        calls.iter().enumerate().filter(|(_, other)| other.exchange.succeeded).any(|(position, other)| {
            // A call is new if the program does not make it without faults.
            let is_new = self.usual_successes(other).is_none();
            let is_elsewhere = other.summary.operation == own.summary.operation
                && other.summary.region != own.summary.region
                && is_same_work_elsewhere(other, own, is_new);
            let is_fallback = position > failed && is_new && can_replace(other, own);
            is_elsewhere || is_fallback
        })
    }
}

/// Returns whether the same operation in another Region does the work of a failed call. That call `is_new` if the
/// program does not make it without faults.
fn is_same_work_elsewhere(other: &ObservedCall, failed: &ObservedCall, is_new: bool) -> bool {
    let operation = failed.summary.operation;
    if operation.is_write() {
        // A write changes its own Region, unless it follows the primary of a multi-Region key and changes them all.
        let changes_family = properties(operation).needs_primary || operation == Operation::UpdatePrimaryRegion;
        let is_multi_region = failed.summary.key.as_ref().is_some_and(|key| key.starts_with("mrk-"));
        return is_new && changes_family && is_multi_region && other.summary.key == failed.summary.key;
    }

    // A call that the program always makes is a redundant copy only if it has the same data.
    is_new || (failed.exchange.data_hash.is_some() && other.exchange.data_hash == failed.exchange.data_hash)
}

/// Returns whether a fallback can do the work of a failed call. A lookup in an error handler does not do the work of a
/// cryptographic operation or of a write.
fn can_replace(fallback: &ObservedCall, failed: &ObservedCall) -> bool {
    let fallback_kind = properties(fallback.summary.operation);
    if properties(failed.summary.operation).uses_key() {
        fallback_kind.uses_key() || fallback_kind.work == Work::ExportsKey
    } else if failed.summary.operation.is_write() {
        can_replace_write(&fallback.summary, &failed.summary)
    } else {
        // Any new call may replace another kind of call, such as a lookup.
        true
    }
}

/// Returns whether a fallback can do the work of a failed write. A write in another Region never does.
fn can_replace_write(fallback: &CallSummary, failed: &CallSummary) -> bool {
    use Operation::*;

    let fallback_kind = properties(fallback.operation);
    let is_same_region = fallback.region == failed.region;
    // RetireGrant with a grant token names no key.
    let is_same_key = is_same_region && fallback.key.as_ref().zip(failed.key.as_ref()).is_none_or(|(a, b)| a == b);
    let stops_key = |call: &CallSummary| {
        matches!(call.operation, Kms(DeleteImportedKeyMaterial | DisableKey | ScheduleKeyDeletion))
    };
    let ends_grant = |call: &CallSummary| matches!(call.operation, Kms(RetireGrant | RevokeGrant));

    match failed.operation {
        // Access that was to end remains, unless another call ends it.
        _ if stops_key(failed) => is_same_key && stops_key(fallback),
        _ if ends_grant(failed) => is_same_key && (stops_key(fallback) || ends_grant(fallback)),
        // These writes prepare no use of a key, so a use does not show that they were needless.
        Kms(
            DeleteAlias
            | DeleteCustomKeyStore
            | DisableKeyRotation
            | DisconnectCustomKeyStore
            | EnableKeyRotation
            | PutKeyPolicy
            | RotateKeyOnDemand
            | UntagResource,
        ) => is_same_region && fallback_kind.is_essential_write,
        _ => fallback_kind.uses_key() || (is_same_region && fallback.operation.is_write()),
    }
}
