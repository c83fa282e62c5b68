//! Decides whether a run with a fault passed, failed safely or did harm. `verdict/runs.txt` has a run for each rule.
//!
//! For example, an operator disables the key before an Encrypt call. A command that then exits with an error has failed
//! safely. One that reports success without ever having encrypted has ignored the failure, which is harm.
//!
//! A command must survive a *brief* fault, which a retry or a wait cures. Under a *lasting* fault, such as an outage,
//! it may fail, but must do no harm. A run that breaks these rules is a *finding*, which the user is asked to fix.
//!
//! Some runs are neither. If the application catches the KMS error and an assertion then fails, the test may have found
//! lost data, or may merely expect success. No rule can tell which, so the verdict is `Unclear`.

use std::collections::BTreeMap;
use std::time::Duration;

use keyrum_lab::experiment::Status;
use keyrum_server::ApiAction::Kms;
use keyrum_types::Operation;

use crate::ExploreOptions;
use crate::assertions::{self, PrintedAssertion};
use crate::cause::Cause;
use crate::dependency::CallSummary;
use crate::exploration::Verdict;
use crate::fault::Fault;
use crate::identity::{CallShape, ObservedCall, StableValues};
use crate::pattern::any_matches;
use crate::plan::{PlannedCall, PlannedCase, Planner};
use crate::properties::{Work, properties};
use crate::session::{CommandRun, Leftovers};
use crate::test_reports::TestReports;
use crate::usual_output::UsualWarnings;

/// A command that repeats one request this often before the timeout has no limit on its retries, and no backoff.
const ENDLESS_ATTEMPTS: usize = 40;

/// A command has not recovered if it abandons a loop, and lingers this much longer than usual after its last call.
const LINGERING_AFTER_LOOP: Duration = Duration::from_secs(1);

/// The limit outside loops. It is longer, because the command may have had no more calls to make.
const LINGERING_AFTER_ANY_CALL: Duration = Duration::from_secs(5);

/// What an unclear run means for the exploration. A run can give several reasons for doubt, and the greatest counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Doubt {
    ToleratedUnlessStrict,
    /// Nothing has looked for harm.
    Inconclusive,
}

/// Decides the verdict of a run by comparing it with the runs without faults.
pub(crate) struct VerdictRules<'o> {
    pub(crate) options: &'o ExploreOptions,
    usual_leftovers: Leftovers,
    usual_successes: BTreeMap<CallShape, usize>,
    usual_time_after_last_call: Duration,
    usual_tests: &'o TestReports,
    usual_warnings: UsualWarnings,
}

/// Returns the verdict that a call's cases have until they are run.
pub(crate) fn verdict_before_run(call: &PlannedCall) -> Verdict {
    if call.is_self_managed { Verdict::Skipped } else { Verdict::NotRun }
}

impl<'o> VerdictRules<'o> {
    pub(crate) fn new(options: &'o ExploreOptions, baselines: [&'o CommandRun; 2], planner: &Planner<'_>) -> Self {
        let [first, second] = baselines;
        Self {
            options,
            usual_leftovers: Leftovers::max_of(&baselines),
            usual_successes: planner.usual_successes(),
            usual_time_after_last_call: first.time_after_last_call().max(second.time_after_last_call()),
            usual_tests: &second.observations.tests,
            usual_warnings: UsualWarnings::new([&first.output, &second.output]),
        }
    }

    /// Returns the verdict on a run and, if the run is a finding, its causes. The first one determines the verdict.
    pub(crate) fn verdict(&self, run: &CommandRun, case: &PlannedCase) -> (Verdict, Vec<Cause>) {
        // There is nothing to judge if the fault was not injected, or did not apply, as with a key that cannot rotate.
        let observations = &run.observations;
        if observations.injection_error.is_some() {
            return (Verdict::NotInjected, Vec::new());
        }
        let Some(fault_position) = observations.faulted_call else {
            return (Verdict::NotReached, Vec::new());
        };
        if observations.inapplicable.is_some() {
            return (Verdict::NoEffect, Vec::new());
        }

        let causes = self.causes(run, case, fault_position);
        let verdict = match causes.first() {
            Some((verdict, _)) => *verdict,
            None if self.doubt(run, case, fault_position).is_some() => Verdict::Unclear,
            None if !run.succeeded() && is_in_outage(case) => Verdict::NoFailover,
            None if !run.succeeded() => Verdict::FailedSafely,
            // A transient state that no call has seen has tested nothing.
            None if case.fault == Fault::SlowTransition && !observations.saw_transient_state => Verdict::NoEffect,
            None => Verdict::Passed,
        };
        (verdict, causes.into_iter().map(|(_, cause)| cause).collect())
    }

    /// Returns the verdict on a failed case, given the second run that should confirm it.
    pub(crate) fn confirm(&self, first: Verdict, second: Verdict, second_run: &CommandRun) -> Verdict {
        // The harm of the first run can keep a service from making the call again.
        let is_still_harmed = self.options.has_service() && second_run.failed_check.is_some();
        if second.status() == Status::Failed || is_still_harmed { first } else { Verdict::Flaky }
    }

    /// Returns whether a run whose verdict is `Unclear` lets the exploration pass.
    pub(crate) fn tolerates_unclear(&self, run: &CommandRun, case: &PlannedCase) -> bool {
        let doubt = run.observations.faulted_call.and_then(|fault_position| self.doubt(run, case, fault_position));
        doubt == Some(Doubt::ToleratedUnlessStrict) && !self.options.strict
    }

    /// Returns the causes from every source of evidence, each with the verdict that it implies. Evidence only adds up,
    /// so an exploration with more checks has all findings of one with fewer.
    fn causes(&self, run: &CommandRun, case: &PlannedCase, fault_position: usize) -> Vec<(Verdict, Cause)> {
        let harm = |cause| (Verdict::Harm, cause);
        let mut causes = Vec::new();

        // The harm that the user has defined. A failed check is attributed to the parent's call if there is one, so
        // that a second fault does not turn the same harm into a new finding.
        if run.failed_check.is_some() {
            let first_case = case.call.parent.as_ref().unwrap_or(case);
            causes.push(harm(Cause::CheckFailedAfter(first_case.call.operation())));
        }
        causes.extend(run.observations.tests.violations().map(Cause::ViolatedInvariant).map(harm));

        // The command's own failure, or an extra key or grant. If the calls show an endless wait, report that instead
        // of the less specific `HangAfter`.
        let endless_wait = if run.has_timed_out() { self.endless_wait(run, case.fault, fault_position) } else { None };
        let failure = Cause::diagnose(run, &case.call, case.fault, self.usual_leftovers).filter(|cause| {
            let is_explained = matches!(cause, Cause::HangAfter(_)) && endless_wait.is_some();
            !is_explained && self.is_finding(cause, run, case)
        });
        causes.extend(endless_wait.map(|cause| (Verdict::Hung, cause)));
        causes.extend(failure.map(|cause| (cause.verdict(run), cause)));

        causes.extend(self.harm_shown_by_calls(run, case, fault_position).map(harm));
        causes
    }

    /// Returns the doubt about a run in which a test may have failed because the application swallowed the KMS error.
    /// Returns `None` for any other run.
    fn doubt(&self, run: &CommandRun, case: &PlannedCase, fault_position: usize) -> Option<Doubt> {
        let observations = &run.observations;
        if observations.errors_since_fault.is_empty() {
            return None;
        }
        let tests = &observations.tests;
        let has_check = self.options.check.is_some();
        let weigh = |has_invariant: bool| {
            if has_invariant || has_check { Doubt::ToleratedUnlessStrict } else { Doubt::Inconclusive }
        };

        // The failures that a test package has reported. An invariant speaks only for its own test.
        let unclear_tests = tests.unclear_tests(self.usual_tests, has_check);
        let mut doubts: Vec<Doubt> = unclear_tests.iter().map(|test| weigh(test.invariants > 0)).collect();
        if tests.is_unclear_outside_tests() {
            doubts.push(weigh(observations.has_run_invariant));
        }

        // A failure that arose only after the code had got past the faulted call.
        if let Some(test) = tests.test_of(fault_position) {
            let has_continued = test.has_continued_after(observations.calls[fault_position].exchange.at);
            if has_continued && self.lacks_needed_work(run, &case.call, fault_position) {
                doubts.push(weigh(test.invariants > 0));
            }
        } else {
            doubts.extend(self.doubt_from_output(run, &case.call, fault_position));
        }
        doubts.into_iter().max()
    }

    /// Returns the doubt that a failed assertion in the output raises. This is the only evidence if no test package has
    /// reported the test that made the faulted call.
    fn doubt_from_output(&self, run: &CommandRun, call: &PlannedCall, fault_position: usize) -> Option<Doubt> {
        if run.succeeded() || !self.is_left_undone(run, call, fault_position) {
            return None;
        }
        let observations = &run.observations;
        let lines: Vec<&str> = run.output.iter().map(|printed| printed.line.as_str()).collect();
        let errors: Vec<&str> = observations.errors_since_fault.iter().map(|error| error.name.as_str()).collect();
        let assertion = assertions::find(&lines, &errors)?;

        let has_looked_for_harm = self.options.check.is_some() || observations.has_run_invariant;
        // A test that only saw an HTTP error status is fine if something else looks for harm. Any other assertion may
        // have detected harm, and `Weak` or `Strong` is the strength of that evidence.
        match assertion {
            PrintedAssertion::ErrorStatus if has_looked_for_harm => None,
            PrintedAssertion::Weak => Some(Doubt::ToleratedUnlessStrict),
            PrintedAssertion::ErrorStatus | PrintedAssertion::Strong => {
                let may_hide_harm = !has_looked_for_harm && self.is_needed(run, call, fault_position);
                Some(if may_hide_harm { Doubt::Inconclusive } else { Doubt::ToleratedUnlessStrict })
            }
        }
    }

    /// Returns why a command that exceeded the timeout would have waited forever, if its calls show that.
    fn endless_wait(&self, run: &CommandRun, fault: Fault, fault_position: usize) -> Option<Cause> {
        let calls = &run.observations.calls[fault_position..];
        let faulted_call = &calls[0];
        let is_repetition = |call: &&ObservedCall| call.has_parameters_of(faulted_call);
        match fault {
            // The client still waits for a response that never comes.
            Fault::Silence if !faulted_call.exchange.has_ended => Some(Cause::NoTimeout),
            // No retry cures these faults.
            Fault::KeyDisabled | Fault::SessionExpired => Some(Cause::EndlessRetry),
            // Waiting for the end of an outage can be intended, so it counts only where the user asks about harm.
            Fault::Outage | Fault::OutageRefused if self.options.check.is_some() => {
                (calls.iter().filter(is_repetition).count() >= ENDLESS_ATTEMPTS).then_some(Cause::EndlessRetry)
            }
            _ => None,
        }
    }

    /// Returns whether the command had to avoid `cause`, its failure or what it left behind, under the case's faults.
    fn is_finding(&self, cause: &Cause, run: &CommandRun, case: &PlannedCase) -> bool {
        // `--must-fail-over` selects calls that have to survive even a lasting fault, by using another Region.
        let must_fail_over = |case: &PlannedCase| {
            // No other Region accepts an expired session either.
            case.fault.is_lasting()
                && case.fault != Fault::SessionExpired
                && any_matches(&self.options.must_fail_over, &case.call.id)
        };

        // Only an outage excuses a hang.
        if run.has_timed_out() && !is_in_outage(case) {
            return true;
        }

        match (&case.call.parent, case.fault) {
            // Two faults, of which the second is lasting: nothing has to survive that.
            (Some(_), fault) if fault.is_lasting() => false,
            // Two faults, of which the second is brief. Together they may exhaust the retries, so a failure counts only
            // under `--must-fail-over`. A successful run has a cause only if it left extra keys or grants, which counts
            // except in an outage.
            (Some(parent), _) => must_fail_over(parent) || (run.succeeded() && !is_in_outage(case)),
            // One fault from here on. A burst (throttling until the SDK gives up) excuses a failure, but no extra key.
            (None, Fault::Burst) if matches!(cause, Cause::ExtraKeyAfter(_)) => true,
            // The cause is an extra key or grant, which the `error-after` case already reports for a lost response.
            (None, Fault::Slow | Fault::Silence | Fault::KeyDisabled) if run.succeeded() => false,
            (None, fault) if fault.is_lasting() => must_fail_over(case),
            // A single brief fault must be survived.
            (None, _) => true,
        }
    }

    fn harm_shown_by_calls(&self, run: &CommandRun, case: &PlannedCase, fault_position: usize) -> Option<Cause> {
        let call = &case.call;
        let calls = &run.observations.calls;
        let operation = call.operation();

        if case.fault == Fault::ShortPage && run.observations.has_unread_page {
            return Some(Cause::UnreadPage(operation));
        }

        let claims_false_success = run.reports_success() && self.lacks_needed_work(run, call, fault_position);
        // A burst throttles only for a while, so some later call should have succeeded.
        let has_not_recovered =
            case.fault == Fault::Burst && calls[fault_position..].iter().all(|call| !call.exchange.succeeded);
        let occurrences_left = call.occurrences.saturating_sub(call.faulted_occurrence);
        let has_abandoned_loop = has_not_recovered && occurrences_left >= 2;

        // A process that lingers has lived on without calling KMS again, instead of exiting with the error.
        let lingering = run.time_after_last_call().saturating_sub(self.usual_time_after_last_call);
        let stayed_down = has_not_recovered && !run.succeeded() && lingering >= LINGERING_AFTER_ANY_CALL;
        let kept_running =
            call.loop_duration >= LINGERING_AFTER_LOOP && lingering >= LINGERING_AFTER_LOOP.max(call.loop_duration / 2);
        if stayed_down || (has_abandoned_loop && (claims_false_success || kept_running)) {
            Some(Cause::NoRecovery)
        } else {
            claims_false_success.then_some(Cause::IgnoredFailure(operation))
        }
    }

    /// Returns whether the command needed the faulted call, and neither that call nor a substitute succeeded.
    fn lacks_needed_work(&self, run: &CommandRun, call: &PlannedCall, fault_position: usize) -> bool {
        self.is_left_undone(run, call, fault_position) && self.is_needed(run, call, fault_position)
    }

    /// Returns whether the command cannot do its work without the faulted call.
    fn is_needed(&self, run: &CommandRun, call: &PlannedCall, fault_position: usize) -> bool {
        let calls = &run.observations.calls;
        let kind = properties(calls[fault_position].summary.operation);
        if kind.uses_key() {
            return true;
        }

        // The other calls of error handling, such as a cleanup, are often only an attempt. A short page is no error, so
        // the call for the next page does not count as error handling.
        let handles_error = call.parent.as_ref().is_some_and(|parent| parent.fault != Fault::ShortPage);
        if handles_error || kind.work == Work::GeneratesRandom {
            return false;
        }
        // The `properties` table marks the writes whose failure a program must not ignore, such as ReplicateKey.
        if kind.is_essential_write {
            return true;
        }

        // Any other call, such as a lookup, is optional if the command reports the failure, or goes on to use a key.
        let is_key_use = |call: &ObservedCall| call.exchange.succeeded && properties(call.summary.operation).uses_key();
        !self.usual_warnings.has_new(&run.output) && !calls[fault_position..].iter().any(is_key_use)
    }

    /// Returns whether the fault has failed the call, and neither a retry nor a substitute has done its work.
    fn is_left_undone(&self, run: &CommandRun, call: &PlannedCall, fault_position: usize) -> bool {
        let stable_values = &call.matcher.stable_values;
        call.usually_succeeds
            && self.has_lost_call(run, stable_values, fault_position)
            && !self.has_substitute(run, stable_values, fault_position)
    }

    /// Returns whether the faulted call, or a later one of its shape, failed and was never made up for.
    ///
    /// The calls of a loop have one shape, so the success of one says nothing about another. A failed call is lost if
    /// it was never repeated successfully. A repetition can have other data, such as a new nonce, so the command must
    /// also have fewer successes than without faults.
    fn has_lost_call(&self, run: &CommandRun, stable_values: &StableValues, fault_position: usize) -> bool {
        let calls = &run.observations.calls;
        let own_shape = stable_values.shape(&calls[fault_position]);
        let has_own_shape = |other: &ObservedCall| stable_values.shape(other) == own_shape;

        // Look for a failed call of that shape that no later call repeats successfully.
        let is_lost = |position: usize| {
            let failed = &calls[position];
            // The same call in a later test is no retry.
            let end = run.observations.tests.test_of(position).map_or(calls.len(), |test| test.calls.end);
            let is_repeated =
                calls[position..end].iter().any(|other| other.exchange.succeeded && other.repeats(failed));
            !is_repeated && has_own_shape(failed)
        };
        if !(fault_position..calls.len()).any(|position| !calls[position].exchange.succeeded && is_lost(position)) {
            return false;
        }

        // Compare the successes. A call that only a parent's fault leads to has no usual count, and must succeed once.
        let successes = calls.iter().filter(|other| other.exchange.succeeded && has_own_shape(other)).count();
        let usual_successes = self.usual_successes.get(&own_shape).copied().unwrap_or(0).max(1);
        successes < usual_successes
    }

    /// Returns whether another call has done the work of the faulted one, in another Region or as a fallback.
    fn has_substitute(&self, run: &CommandRun, stable_values: &StableValues, fault_position: usize) -> bool {
        let calls = &run.observations.calls;
        let own = &calls[fault_position];
        calls.iter().enumerate().filter(|(_, other)| other.exchange.succeeded).any(|(position, other)| {
            // A call is new if the command does not make it without faults.
            let is_new = !self.usual_successes.contains_key(&stable_values.shape(other));
            let is_elsewhere = other.summary.operation == own.summary.operation
                && other.summary.region != own.summary.region
                && is_same_work_elsewhere(other, own, is_new);
            let is_fallback = position > fault_position && is_new && can_replace(other, own);
            is_elsewhere || is_fallback
        })
    }
}

/// Returns whether the same operation in another Region does the work of a failed call. That call `is_new` if the
/// command does not make it without faults.
fn is_same_work_elsewhere(other: &ObservedCall, failed: &ObservedCall, is_new: bool) -> bool {
    let operation = failed.summary.operation;
    if operation.is_write() {
        // A write changes its own Region, unless it follows the primary of a multi-Region key and changes them all.
        let changes_family = properties(operation).needs_primary || operation == Operation::UpdatePrimaryRegion;
        let is_multi_region = failed.summary.key.as_ref().is_some_and(|key| key.starts_with("mrk-"));
        return is_new && changes_family && is_multi_region && other.summary.key == failed.summary.key;
    }

    // A call that the command always makes is a redundant copy only if it has the same data.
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

/// Returns whether a case's fault or its parent's is an outage.
fn is_in_outage(case: &PlannedCase) -> bool {
    case.fault.is_outage() || case.call.parent.as_ref().is_some_and(is_in_outage)
}

#[cfg(test)]
mod tests;
