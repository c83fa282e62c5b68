//! Decides whether a run with a fault passed, failed safely or did harm.
//!
//! A command must survive a fault that a retry or a wait cures. Under a lasting fault it may fail, but must do no harm.
//! The user's check, the invariants of a test and the calls themselves can each show harm.
//!
//! Evidence only adds up: each source of evidence contributes its own causes, and none of them looks at whether another
//! source is in use. A stricter exploration therefore has all findings of a less strict one.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ExploreOptions;
use crate::cause::Cause;
use crate::exploration::Verdict;
use crate::fault::Fault;
use crate::identity::{CallShape, ObservedCall};
use crate::pattern::any_matches;
use crate::plan::{PlannedCall, PlannedCase};
use crate::properties::{Work, properties};
use crate::session::{CommandRun, Leftovers};
use crate::test_reports::TestReports;

/// A command that repeats one request this often before the timeout has no limit on its retries, and no backoff.
const ENDLESS_ATTEMPTS: usize = 40;

/// A failed command *kept running* if it took at least this much longer to exit after its last call than without faults.
const KEPT_RUNNING: Duration = Duration::from_secs(1);

/// Like [`KEPT_RUNNING`], for a call outside a loop. It is longer, because the command may have had no more calls to make.
const STAYED_DOWN: Duration = Duration::from_secs(5);

/// Decides the verdict of a run by comparing it with the runs without faults.
pub(crate) struct VerdictRules<'o> {
    pub(crate) options: &'o ExploreOptions,
    /// The keys and grants that the command leaves behind without faults.
    pub(crate) leftovers: Leftovers,
    /// The calls that the command makes without faults, and how often each succeeds at least.
    pub(crate) usual_calls: BTreeMap<CallShape, usize>,
    /// How long the command runs after its last call, without faults.
    pub(crate) usual_tail: Duration,
    /// The tests of a run without faults.
    pub(crate) usual_tests: &'o TestReports,
}

impl VerdictRules<'_> {
    /// Returns the verdict on a run, and its causes if the run is a finding. The first cause determines the verdict.
    pub(crate) fn verdict(&self, run: &CommandRun, case: &PlannedCase) -> (Verdict, Vec<Cause>) {
        let (observations, fault) = (&run.observations, case.fault);
        let (Some(faulted), None) = (observations.faulted_call, &observations.injection_error) else {
            return (Verdict::NotReached, Vec::new());
        };
        if observations.inapplicable.is_some() {
            return (Verdict::NoEffect, Vec::new());
        }
        // A second fault does not make the harm of the first one a new finding.
        let first_case = case.call.parent.as_ref().unwrap_or(case);
        let operation = || first_case.call.matcher.identity.operation;
        let failed_check = run.failed_check.as_ref().map(|_| Cause::CheckFailed(operation()));
        let violations = observations.tests.violations().map(Cause::Violated);
        let endless_wait = self.endless_wait(run, fault, faulted);
        let endless_wait = endless_wait.filter(|_| run.status.is_none());
        let failure = Cause::diagnose(run, &case.call, fault, self.leftovers).filter(|cause| {
            // An endless wait is the exact reason for a hang.
            let is_explained = matches!(cause, Cause::Hang(_)) && endless_wait.is_some();
            !is_explained && self.is_finding(cause, run, case)
        });
        let harm = |cause| (Verdict::Harm, cause);
        let mut found: Vec<_> = failed_check.into_iter().chain(violations).map(harm).collect();
        found.extend(endless_wait.map(|cause| (Verdict::Hung, cause)));
        found.extend(failure.map(|cause| (cause.verdict(run), cause)));
        found.extend(self.visible_harm(run, case, faulted).map(harm));
        let verdict = match (found.first(), fault) {
            (Some((verdict, _)), _) => *verdict,
            _ if !observations.errors.is_empty() && self.is_unclear(run, case, faulted) => Verdict::Unclear,
            _ if !run.succeeded() && is_in_outage(case) => Verdict::NoFailover,
            _ if !run.succeeded() => Verdict::FailedSafely,
            (None, Fault::SlowTransition) if !observations.saw_transient_state => Verdict::NoEffect,
            _ => Verdict::Passed,
        };
        (verdict, found.into_iter().map(|(_, cause)| cause).collect())
    }

    /// Returns whether a run's failure can be the consequence of an error that the application has swallowed.
    fn is_unclear(&self, run: &CommandRun, case: &PlannedCase, faulted: usize) -> bool {
        let (tests, has_check) = (&run.observations.tests, self.options.check.is_some());
        let has_continued = match tests.test_of(faulted) {
            Some(test) => test.has_continued_after(run.observations.calls[faulted].exchange.at),
            // Without a test package, a check is the only way to declare that a failed assertion is acceptable.
            None => !run.succeeded() && !has_check && has_failed_assertion(run),
        };
        tests.is_unclear(self.usual_tests, has_check) || has_continued && self.is_ignored(run, &case.call, faulted)
    }

    /// Returns why a command that exceeded the timeout would have waited forever, if its calls show that.
    fn endless_wait(&self, run: &CommandRun, fault: Fault, faulted: usize) -> Option<Cause> {
        let calls = &run.observations.calls[faulted..];
        let is_repetition = |call: &&ObservedCall| call.has_parameters_of(&calls[0]);
        match fault {
            Fault::Silence if !calls[0].exchange.has_ended => Some(Cause::NoTimeout),
            Fault::KeyDisabled | Fault::SessionExpired => Some(Cause::EndlessRetry),
            // Waiting for the end of an outage can be intended, so it counts only where the user asks about harm.
            Fault::Outage | Fault::OutageRefused if self.options.check.is_some() => {
                (calls.iter().filter(is_repetition).count() >= ENDLESS_ATTEMPTS).then_some(Cause::EndlessRetry)
            }
            _ => None,
        }
    }

    /// Returns whether a failure is one that the command must avoid.
    fn is_finding(&self, cause: &Cause, run: &CommandRun, case: &PlannedCase) -> bool {
        let must_fail_over = |case: &PlannedCase| {
            // No other Region accepts an expired session either.
            case.fault.is_lasting()
                && case.fault != Fault::SessionExpired
                && any_matches(&self.options.must_fail_over, &case.call.id)
        };
        if run.status.is_none() && !is_in_outage(case) {
            return true;
        }
        match (&case.call.parent, case.fault) {
            // Nothing has to survive two lasting faults. Two brief ones may exhaust the command's retries.
            (Some(_), fault) if fault.is_lasting() => false,
            (Some(parent), _) => must_fail_over(parent) || run.succeeded() && !is_in_outage(case),
            (None, Fault::Burst) if matches!(cause, Cause::ExtraKey(_)) => true,
            // `error-after` already reports the duplicates of a write whose response is lost.
            (None, Fault::Slow | Fault::Silence | Fault::KeyDisabled) if run.succeeded() => false,
            (None, fault) if fault.is_lasting() => must_fail_over(case),
            (None, _) => true,
        }
    }

    /// Returns the harm that the calls of a run reveal.
    fn visible_harm(&self, run: &CommandRun, case: &PlannedCase, faulted: usize) -> Option<Cause> {
        let (call, calls) = (&case.call, &run.observations.calls);
        let operation = call.matcher.identity.operation;
        if case.fault == Fault::ShortPage && run.observations.has_unread_page {
            return Some(Cause::StoppedAtPage(operation));
        }
        let is_ignored = run.reports_success() && self.is_ignored(run, call, faulted);
        let has_not_recovered =
            case.fault == Fault::Burst && calls[faulted..].iter().all(|call| !call.exchange.succeeded);
        // The rest of a loop is missing, although the burst has healed.
        let has_stopped = has_not_recovered && call.times > call.nth + 1;
        let stayed_down = has_not_recovered && !run.succeeded() && run.tail() >= self.usual_tail + STAYED_DOWN;
        let kept_running = call.span >= KEPT_RUNNING && run.tail() >= self.usual_tail + KEPT_RUNNING.max(call.span / 2);
        if stayed_down || has_stopped && (is_ignored || kept_running) {
            Some(Cause::NoRecovery)
        } else {
            is_ignored.then_some(Cause::Ignored(operation))
        }
    }

    /// Returns whether the command needed the faulted call, and neither that call nor a substitute succeeded.
    fn is_ignored(&self, run: &CommandRun, call: &PlannedCall, faulted: usize) -> bool {
        let (calls, stable_values) = (&run.observations.calls, &call.matcher.stable_values);
        let (own, own_shape) = (&calls[faulted].summary, stable_values.shape(&calls[faulted]));
        let is_key_use = |operation| properties(operation).uses_key();
        let is_substitute = |(position, other): (usize, &ObservedCall)| {
            let operation = other.summary.operation;
            let is_new = !self.usual_calls.contains_key(&stable_values.shape(other));
            // A call that the command always makes in another Region is a redundant copy only if it has the same data.
            let is_elsewhere = operation == own.operation
                && other.summary.region != own.region
                && (is_new || other.exchange.data_hash == calls[faulted].exchange.data_hash);
            // A lookup in an error handler does not do the work of a cryptographic operation or of a write.
            let can_do_work = match own.operation {
                own if is_key_use(own) => is_key_use(operation) || properties(operation).work == Work::ExportsKey,
                own if own.is_write() => operation.is_write() || is_key_use(operation),
                _ => true,
            };
            let is_fallback = position > faulted && is_new && can_do_work;
            other.exchange.succeeded && (is_elsewhere || is_fallback)
        };
        // The calls of a loop have one shape, so the success of one says nothing about another. A failed call is lost if
        // it was never repeated successfully. A repetition can have other data, such as a new nonce, so the command must
        // also have fewer successes than without faults.
        let has_own_shape = |other: &ObservedCall| stable_values.shape(other) == own_shape;
        let is_lost = |position: usize| {
            // The same call in a later test is no retry.
            let test = run.observations.tests.test_of(position);
            let end = test.map_or(calls.len(), |test| test.calls.end);
            let (failed, mut later) = (&calls[position], calls[position..end].iter());
            !later.any(|other| other.exchange.succeeded && other.repeats(failed)) && has_own_shape(failed)
        };
        let successes = calls.iter().filter(|other| other.exchange.succeeded && has_own_shape(other));
        let usual_successes = self.usual_calls.get(&own_shape).copied().unwrap_or(0).max(1);
        if !call.succeeded
            || !(faulted..calls.len()).any(|position| !calls[position].exchange.succeeded && is_lost(position))
            || successes.count() >= usual_successes
            || calls.iter().enumerate().any(is_substitute)
        {
            return false;
        }
        match own.operation {
            operation if is_key_use(operation) => true,
            // The other calls of error handling, such as a cleanup, are often only an attempt.
            _ if call.parent.as_ref().is_some_and(|parent| parent.fault != Fault::ShortPage) => false,
            operation if properties(operation).work == Work::GeneratesRandom => false,
            operation if properties(operation).is_essential_write => true,
            // A lookup or a label is optional if the command reports the failure, or does its work without it.
            _ => {
                let mut later = calls[faulted..].iter();
                !mentions_failure(run)
                    && !later.any(|call| call.exchange.succeeded && is_key_use(call.summary.operation))
            }
        }
    }
}

/// Returns whether a case's fault or its parent's is an outage.
fn is_in_outage(case: &PlannedCase) -> bool {
    case.fault.is_outage() || case.call.parent.as_ref().is_some_and(is_in_outage)
}

/// Returns whether the command printed a failed assertion that does not name the KMS error.
fn has_failed_assertion(run: &CommandRun) -> bool {
    const MESSAGES: [&str; 4] = ["AssertionError", "AssertionFailedError", "assertion failed", "assertion `"];
    let errors = &run.observations.errors;
    run.output.iter().any(|printed| {
        MESSAGES.iter().any(|text| printed.line.contains(text))
            && !errors.iter().any(|(_, error)| printed.line.contains(error))
    })
}

/// Returns whether the command printed a warning or an error.
fn mentions_failure(run: &CommandRun) -> bool {
    const WORDS: [&str; 10] =
        ["warn", "error", "exception", "fail", "unavailable", "unknown", "cannot", "could not", "unable", "skip"];
    let mut lines = run.output.iter().map(|printed| printed.line.to_lowercase());
    lines.any(|line| WORDS.iter().any(|word| line.contains(word)))
}
