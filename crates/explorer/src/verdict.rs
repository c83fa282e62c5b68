//! Decides whether a run with a fault passed, failed safely or did harm. An *exploration* (`keyrum lab explore`) runs
//! the user's *command*, a program that calls KMS, many times, and injects a fault into one call of each *run*. The
//! `runner` then calls [`VerdictRules::verdict`].
//!
//! For example, an operator disables the key before an Encrypt call. A command that then exits with an error has failed
//! safely. One that reports success without ever having encrypted has ignored the failure, which is harm.
//!
//! A command must survive a fault that a retry or a wait cures. Under a *lasting* fault, such as an outage, it may
//! fail, but must do no harm. The user's `--check` command, the invariants of a test and the calls themselves can each
//! show harm.
//!
//! A *case* is one fault at one call, and `faulted` is always the position of that call. If the command makes the call
//! only because of an earlier fault, such as a cleanup after an error, that fault's case is the *parent*.
//!
//! Evidence only adds up: each source of evidence contributes its own causes, and none of them looks at whether another
//! source is in use. A stricter exploration therefore has all findings of a less strict one.
//!
//! - A *finding* is a failure that the report asks the user to fix. A call's *position* is its index in the run.
//! - Calls have the same *shape* if their Region, operation, client and run-independent parameters agree.
//! - A *test package* is one of Keyrum's client libraries. It reports each test's calls, failures and *invariants*,
//!   which are conditions that must hold even when KMS fails.
//! - A *burst* throttles a call until the SDK has run out of retries, and then heals.
//! - A run's *tail* is the time from its last call to its end. A run without a `status` has exceeded the timeout.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ExploreOptions;
use crate::cause::Cause;
use crate::exploration::Verdict;
use crate::fault::Fault;
use crate::identity::{CallShape, ObservedCall, StableValues};
use crate::pattern::any_matches;
use crate::plan::{PlannedCall, PlannedCase};
use crate::properties::{Work, properties};
use crate::session::{CommandRun, Leftovers};
use crate::test_reports::TestReports;

/// A command that repeats one request this often before the timeout has no limit on its retries, and no backoff.
const ENDLESS_ATTEMPTS: usize = 40;

/// A failed command *kept running* if it took this much longer than without faults to exit after its last call.
const KEPT_RUNNING: Duration = Duration::from_secs(1);

/// Like [`KEPT_RUNNING`], for a call outside a loop. It is longer, because the command may have had no more calls.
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
    /// Returns the verdict on a run and, if the run is a finding, its *causes*: the things that the command did wrong.
    /// The first cause determines the verdict.
    pub(crate) fn verdict(&self, run: &CommandRun, case: &PlannedCase) -> (Verdict, Vec<Cause>) {
        let observations = &run.observations;
        let (Some(faulted), None) = (observations.faulted_call, &observations.injection_error) else {
            return (Verdict::NotReached, Vec::new());
        };
        if observations.inapplicable.is_some() {
            return (Verdict::NoEffect, Vec::new());
        }

        let found = self.causes(run, case, faulted);
        // Without a cause, the run is no finding. Choose among the other verdicts.
        let verdict = match found.first() {
            Some((verdict, _)) => *verdict,
            None if !observations.errors.is_empty() && self.is_unclear(run, case, faulted) => Verdict::Unclear,
            None if !run.succeeded() && is_in_outage(case) => Verdict::NoFailover,
            None if !run.succeeded() => Verdict::FailedSafely,
            None if case.fault == Fault::SlowTransition && !observations.saw_transient_state => Verdict::NoEffect,
            None => Verdict::Passed,
        };
        (verdict, found.into_iter().map(|(_, cause)| cause).collect())
    }

    /// Returns the causes from every source of evidence, each with the verdict that it implies.
    fn causes(&self, run: &CommandRun, case: &PlannedCase, faulted: usize) -> Vec<(Verdict, Cause)> {
        let harm = |cause| (Verdict::Harm, cause);
        let mut found = Vec::new();

        // The harm that the user has defined. A second fault does not make the harm of the first one a new finding.
        if run.failed_check.is_some() {
            let first_case = case.call.parent.as_ref().unwrap_or(case);
            found.push(harm(Cause::CheckFailed(first_case.call.matcher.identity.operation)));
        }
        found.extend(run.observations.tests.violations().map(Cause::Violated).map(harm));

        // The command's own failure. An endless wait is the exact reason for a hang, and replaces it.
        let endless_wait = if run.status.is_none() { self.endless_wait(run, case.fault, faulted) } else { None };
        let failure = Cause::diagnose(run, &case.call, case.fault, self.leftovers).filter(|cause| {
            let is_explained = matches!(cause, Cause::Hang(_)) && endless_wait.is_some();
            !is_explained && self.is_finding(cause, run, case)
        });
        found.extend(endless_wait.map(|cause| (Verdict::Hung, cause)));
        found.extend(failure.map(|cause| (cause.verdict(run), cause)));

        found.extend(self.visible_harm(run, case, faulted).map(harm));
        found
    }

    /// Returns whether a run's failure can be the consequence of an error that the application has swallowed.
    fn is_unclear(&self, run: &CommandRun, case: &PlannedCase, faulted: usize) -> bool {
        let tests = &run.observations.tests;
        let has_check = self.options.check.is_some();
        let has_continued = match tests.test_of(faulted) {
            Some(test) => test.has_continued_after(run.observations.calls[faulted].exchange.at),
            // Without a test package, a check is the only way to declare that a failed assertion is acceptable.
            None => !run.succeeded() && !has_check && has_failed_assertion(run),
        };
        tests.is_unclear(self.usual_tests, has_check) || (has_continued && self.is_ignored(run, &case.call, faulted))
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

        // Only an outage excuses a hang.
        if run.status.is_none() && !is_in_outage(case) {
            return true;
        }

        match (&case.call.parent, case.fault) {
            // Nothing has to survive two lasting faults. Two brief ones may exhaust the command's retries.
            (Some(_), fault) if fault.is_lasting() => false,
            // A run that succeeded has a cause only if it left extra keys or grants.
            (Some(parent), _) => must_fail_over(parent) || (run.succeeded() && !is_in_outage(case)),
            (None, Fault::Burst) if matches!(cause, Cause::ExtraKey(_)) => true,
            // `error-after` already reports the duplicates of a write whose response is lost.
            (None, Fault::Slow | Fault::Silence | Fault::KeyDisabled) if run.succeeded() => false,
            (None, fault) if fault.is_lasting() => must_fail_over(case),
            (None, _) => true,
        }
    }

    /// Returns the harm that the calls of a run reveal.
    fn visible_harm(&self, run: &CommandRun, case: &PlannedCase, faulted: usize) -> Option<Cause> {
        let call = &case.call;
        let calls = &run.observations.calls;
        let operation = call.matcher.identity.operation;
        if case.fault == Fault::ShortPage && run.observations.has_unread_page {
            return Some(Cause::StoppedAtPage(operation));
        }

        let is_ignored = run.reports_success() && self.is_ignored(run, call, faulted);
        let has_not_recovered =
            case.fault == Fault::Burst && calls[faulted..].iter().all(|call| !call.exchange.succeeded);
        // The rest of a loop is missing, although the burst has healed. Without faults, the call occurs `times` times
        // within `span`, and the fault began at its `nth` occurrence.
        let has_stopped = has_not_recovered && call.times > call.nth + 1;
        let stayed_down = has_not_recovered && !run.succeeded() && run.tail() >= self.usual_tail + STAYED_DOWN;
        let kept_running = call.span >= KEPT_RUNNING && run.tail() >= self.usual_tail + KEPT_RUNNING.max(call.span / 2);
        if stayed_down || (has_stopped && (is_ignored || kept_running)) {
            Some(Cause::NoRecovery)
        } else {
            is_ignored.then_some(Cause::Ignored(operation))
        }
    }

    /// Returns whether the command needed the faulted call, and neither that call nor a substitute succeeded.
    fn is_ignored(&self, run: &CommandRun, call: &PlannedCall, faulted: usize) -> bool {
        let stable_values = &call.matcher.stable_values;
        call.succeeded
            && self.has_lost_call(run, stable_values, faulted)
            && !self.has_substitute(run, stable_values, faulted)
            && is_needed(run, call, faulted)
    }

    /// Returns whether the faulted call, or a later one of its shape, failed and was never made up for.
    ///
    /// The calls of a loop have one shape, so the success of one says nothing about another. A failed call is lost if
    /// it was never repeated successfully. A repetition can have other data, such as a new nonce, so the command must
    /// also have fewer successes than without faults.
    fn has_lost_call(&self, run: &CommandRun, stable_values: &StableValues, faulted: usize) -> bool {
        let calls = &run.observations.calls;
        let own_shape = stable_values.shape(&calls[faulted]);
        let has_own_shape = |other: &ObservedCall| stable_values.shape(other) == own_shape;

        let is_lost = |position: usize| {
            let failed = &calls[position];
            // The same call in a later test is no retry.
            let end = run.observations.tests.test_of(position).map_or(calls.len(), |test| test.calls.end);
            let is_repeated =
                calls[position..end].iter().any(|other| other.exchange.succeeded && other.repeats(failed));
            !is_repeated && has_own_shape(failed)
        };
        if !(faulted..calls.len()).any(|position| !calls[position].exchange.succeeded && is_lost(position)) {
            return false;
        }

        let successes = calls.iter().filter(|other| other.exchange.succeeded && has_own_shape(other)).count();
        let usual_successes = self.usual_calls.get(&own_shape).copied().unwrap_or(0).max(1);
        successes < usual_successes
    }

    /// Returns whether another call has done the work of the faulted one, in another Region or as a fallback.
    fn has_substitute(&self, run: &CommandRun, stable_values: &StableValues, faulted: usize) -> bool {
        let calls = &run.observations.calls;
        let own = &calls[faulted];
        calls.iter().enumerate().filter(|(_, other)| other.exchange.succeeded).any(|(position, other)| {
            let is_new = !self.usual_calls.contains_key(&stable_values.shape(other));
            // A call that the command always makes in another Region is a redundant copy only if it has the same data.
            let is_elsewhere = other.summary.operation == own.summary.operation
                && other.summary.region != own.summary.region
                && (is_new || other.exchange.data_hash == own.exchange.data_hash);
            let is_fallback = position > faulted && is_new && can_replace(other, own);
            is_elsewhere || is_fallback
        })
    }
}

/// Returns whether a fallback can do the work of a failed call. A lookup in an error handler does not do the work of a
/// cryptographic operation or of a write.
fn can_replace(fallback: &ObservedCall, failed: &ObservedCall) -> bool {
    let row = properties(fallback.summary.operation);
    if properties(failed.summary.operation).uses_key() {
        row.uses_key() || row.work == Work::ExportsKey
    } else if failed.summary.operation.is_write() {
        row.uses_key() || fallback.summary.operation.is_write()
    } else {
        true
    }
}

/// Returns whether the command cannot do its work without the faulted call.
fn is_needed(run: &CommandRun, call: &PlannedCall, faulted: usize) -> bool {
    let calls = &run.observations.calls;
    let row = properties(calls[faulted].summary.operation);
    if row.uses_key() {
        return true;
    }

    // The other calls of error handling, such as a cleanup, are often only an attempt.
    let handles_error = call.parent.as_ref().is_some_and(|parent| parent.fault != Fault::ShortPage);
    if handles_error || row.work == Work::GeneratesRandom {
        return false;
    }
    if row.is_essential_write {
        return true;
    }

    // Any other call, such as a lookup, is optional if the command reports the failure, or goes on to use a key.
    let is_key_use = |call: &ObservedCall| call.exchange.succeeded && properties(call.summary.operation).uses_key();
    !mentions_failure(run) && !calls[faulted..].iter().any(is_key_use)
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
