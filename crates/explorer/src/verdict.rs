//! Decides whether a run with a fault passed, failed safely or did harm. `verdict/runs.txt` has a run for each rule.
//!
//! For example, an operator disables the key before an Encrypt call. A program that then exits with an error has failed
//! safely. One that reports success without ever having encrypted has ignored the failure, which is harm.
//!
//! A program must survive a *brief* fault, which a retry or a wait cures. Under a *lasting* fault, such as an outage,
//! it may fail, but must do no harm. A run that breaks these rules is a *finding*, which the user is asked to fix.
//!
//! Findings come first. Any other failure is safe only on evidence, which the `failures` module looks for. If the
//! application catches the KMS error and an assertion then fails, the test may have found lost data, or may merely
//! expect success. No rule can tell which, so the verdict is `Unclear`.

mod failures;
mod lost_calls;

use std::collections::BTreeMap;
use std::time::Duration;

use keyrum_lab::experiment::Status;

use self::lost_calls::{Account, LostCalls};
use crate::ExploreOptions;
use crate::cause::Cause;
use crate::exploration::Verdict;
use crate::fault::Fault;
use crate::identity::{CallShape, ObservedCall};
use crate::observations::RunObservations;
use crate::pattern::any_matches;
use crate::plan::{PlannedCall, PlannedCase, Planner};
use crate::session::{Leftovers, ProgramRun};
use crate::usual_output::UsualWarnings;

/// A program that repeats one request this often before the timeout has no limit on its retries, and no backoff.
const ENDLESS_ATTEMPTS: usize = 40;

/// A program has not recovered if it abandons a loop, and lingers this much longer than usual after its last call.
const LINGERING_AFTER_LOOP: Duration = Duration::from_secs(1);

/// The limit outside loops. It is longer, because the program may have had no more calls to make.
const LINGERING_AFTER_ANY_CALL: Duration = Duration::from_secs(5);

/// Decides the verdict of a run by comparing it with the runs without faults.
pub(crate) struct VerdictRules<'o> {
    pub(crate) options: &'o ExploreOptions,
    usual_leftovers: Leftovers,
    usual_successes: BTreeMap<CallShape, usize>,
    usual_time_after_last_call: Duration,
    /// The calls and the tests of the second run without faults.
    usual: &'o RunObservations,
    usual_warnings: UsualWarnings,
}

/// Returns the verdict that a call's cases have until they are run.
pub(crate) fn verdict_before_run(call: &PlannedCall) -> Verdict {
    if call.is_self_managed { Verdict::Skipped } else { Verdict::NotRun }
}

impl<'o> VerdictRules<'o> {
    pub(crate) fn new(options: &'o ExploreOptions, baselines: [&'o ProgramRun; 2], planner: &Planner<'_>) -> Self {
        let [first, second] = baselines;
        Self {
            options,
            usual_leftovers: Leftovers::max_of(&baselines),
            usual_successes: planner.usual_successes(),
            usual_time_after_last_call: first.time_after_last_call().max(second.time_after_last_call()),
            usual: &second.observations,
            usual_warnings: UsualWarnings::new([&first.output, &second.output]),
        }
    }

    /// Returns the verdict on a run and, if the run is a finding, its causes. The first one determines the verdict.
    pub(crate) fn verdict(&self, run: &ProgramRun, case: &PlannedCase) -> (Verdict, Vec<Cause>) {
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
            None if self.doubt(run, case).is_some() => Verdict::Unclear,
            None if !run.succeeded() && is_in_outage(case) => Verdict::NoFailover,
            None if !run.succeeded() => Verdict::FailedSafely,
            // A transient state that no call has seen has tested nothing.
            None if case.fault == Fault::SlowTransition && !observations.saw_transient_state => Verdict::NoEffect,
            None => Verdict::Passed,
        };
        (verdict, causes.into_iter().map(|(_, cause)| cause).collect())
    }

    /// Returns the verdict on a failed case, given the second run that should confirm it.
    pub(crate) fn confirm(&self, first: Verdict, second: Verdict, second_run: &ProgramRun) -> Verdict {
        // The harm of the first run can keep a service from making the call again.
        let is_still_harmed = self.options.has_service() && second_run.failed_check.is_some();
        if second.status() == Status::Failed || is_still_harmed { first } else { Verdict::Flaky }
    }

    /// Returns the causes from every source of evidence, each with the verdict that it implies. Evidence only adds up,
    /// so an exploration with more checks has all findings of one with fewer.
    fn causes(&self, run: &ProgramRun, case: &PlannedCase, fault_position: usize) -> Vec<(Verdict, Cause)> {
        let harm = |cause| (Verdict::Harm, cause);
        let mut causes = Vec::new();

        // The harm that the user has defined. A failed check is attributed to the parent's call if there is one, so
        // that a second fault does not turn the same harm into a new finding.
        if run.failed_check.is_some() {
            let first_case = case.call.parent.as_ref().unwrap_or(case);
            causes.push(harm(Cause::CheckFailedAfter(first_case.call.operation())));
        }
        causes.extend(run.observations.tests.violations().map(Cause::ViolatedInvariant).map(harm));

        // The program's own failure, or an extra key or grant. If the calls show an endless wait, report that instead
        // of the less specific `HangAfter`.
        let endless_wait = if run.has_timed_out() { self.endless_wait(run, case.fault, fault_position) } else { None };
        let failure = Cause::diagnose(run, &case.call, case.fault, self.usual_leftovers).filter(|cause| {
            let is_explained = matches!(cause, Cause::HangAfter(_)) && endless_wait.is_some();
            !is_explained && self.is_finding(cause, run, case)
        });
        causes.extend(endless_wait.map(|cause| (Verdict::Hung, cause)));
        causes.extend(failure.map(|cause| (cause.verdict(run), cause)));

        let lost = LostCalls { rules: self, run, call: &case.call, fault_position };
        causes.extend(self.harm_shown_by_calls(run, case, &lost).map(harm));
        if let Some(failover) = self.failed_failover(run, case, &lost)
            && causes.iter().all(|(_, cause)| *cause != failover)
        {
            causes.push((failover.verdict(run), failover));
        }
        causes
    }

    /// Returns why a program that exceeded the timeout would have waited forever, if its calls show that.
    fn endless_wait(&self, run: &ProgramRun, fault: Fault, fault_position: usize) -> Option<Cause> {
        let calls = &run.observations.calls[fault_position..];
        let faulted_call = &calls[0];
        let is_repetition = |call: &&ObservedCall| call.has_parameters_of(faulted_call);
        match fault {
            // The client still waits for a response that never comes.
            Fault::Silence if faulted_call.exchange.calls_at_end.is_none() => Some(Cause::NoTimeout),
            // No retry cures these faults.
            Fault::KeyDisabled | Fault::SessionExpired => Some(Cause::EndlessRetry),
            // Waiting for the end of an outage can be intended, so it counts only where the user asks about harm.
            Fault::Outage | Fault::OutageRefused if self.options.check.is_some() => {
                (calls.iter().filter(is_repetition).count() >= ENDLESS_ATTEMPTS).then_some(Cause::EndlessRetry)
            }
            _ => None,
        }
    }

    /// Returns whether the program had to avoid `cause`, its failure or what it left behind, under the case's faults.
    fn is_finding(&self, cause: &Cause, run: &ProgramRun, case: &PlannedCase) -> bool {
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

    fn harm_shown_by_calls(&self, run: &ProgramRun, case: &PlannedCase, lost: &LostCalls<'_>) -> Option<Cause> {
        let call = &case.call;
        let fault_position = lost.fault_position;
        let calls = &run.observations.calls;
        let operation = call.operation();

        if case.fault == Fault::ShortPage && run.observations.has_unread_page {
            return Some(Cause::UnreadPage(operation));
        }

        let claims_false_success = matches!(lost.account(), Account::Ignored);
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

    /// Returns the error with which another Region has rejected the program's attempt to fail over.
    fn failed_failover(&self, run: &ProgramRun, case: &PlannedCase, lost: &LostCalls<'_>) -> Option<Cause> {
        // A brief fault, such as a slow transition, can cause errors in other Regions without any failover.
        let is_lasting =
            case.fault.is_lasting() && case.call.parent.as_ref().is_none_or(|case| case.fault.is_lasting());
        let observations = &run.observations;
        let faulted = &observations.calls[lost.fault_position];
        if !is_lasting || !case.call.usually_succeeds || faulted.exchange.succeeded {
            return None;
        }
        if run.succeeded() && !lost.is_left_undone(lost.fault_position) {
            return None;
        }

        let end = lost.test_calls(lost.fault_position).end;
        let shape = |call: &ObservedCall| case.call.matcher.stable_values.shape(call);
        let rejection = observations.errors_since_fault.iter().rfind(|error| {
            let call = &observations.calls[error.position];
            let is_rejected = !error.is_injected && error.error.request_id.is_some();
            if !is_rejected || !(lost.fault_position..end).contains(&error.position) {
                return false;
            }

            // A clean-up or a later step in another Region is no failover, although the fault may have broken it.
            let is_new = !self.usual_successes.contains_key(&shape(call));
            let is_failover = call.summary.region != faulted.summary.region
                && (call.summary.operation == faulted.summary.operation
                    || is_new && !call.summary.operation.is_write());
            let usually_fails =
                self.usual.calls.iter().any(|usual| !usual.exchange.succeeded && shape(usual) == shape(call));
            let later_calls = &observations.calls[error.position..end];
            let has_recovered = later_calls.iter().any(|later| later.exchange.succeeded && later.has_target_of(call));
            is_failover && !usually_fails && !has_recovered
        })?;
        let operation = observations.calls[rejection.position].summary.operation;
        Some(Cause::FailoverRejected { operation, error: rejection.error.name.clone() })
    }
}

/// Returns whether a case's fault or its parent's is an outage.
fn is_in_outage(case: &PlannedCase) -> bool {
    case.fault.is_outage() || case.call.parent.as_ref().is_some_and(is_in_outage)
}

#[cfg(test)]
mod tests;
