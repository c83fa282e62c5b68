//! Decides whether a run with a fault passed, failed safely or did harm. `keyrum lab explore` runs the user's
//! *command*, a program that calls KMS, many times, and injects a fault into one call of each *run*. The `runner` then
//! calls [`VerdictRules::verdict`].
//!
//! For example, an operator disables the key before an Encrypt call. A command that then exits with an error has failed
//! safely. One that reports success without ever having encrypted has ignored the failure, which is harm.
//!
//! A command must survive a *brief* fault, which a retry or a wait cures. Under a *lasting* fault, such as an outage,
//! it may fail, but must do no harm. A run that breaks these rules is a *finding*, which the user is asked to fix.
//!
//! Some runs are neither. If the application catches the KMS error and an assertion then fails, the test may have found
//! lost data, or may merely expect success. No rule can tell which, so the verdict is `Unclear`.
//!
//! A *case* is one fault at one call, and `faulted` is always that call's *position*, its index in the run. If the
//! command makes the call only because of an earlier fault, such as a cleanup after an error, that fault's case is the
//! *parent*, and the run has both faults.
//!
//! A *test package* is one of Keyrum's client libraries, with which a test suite reports its tests to the explorer.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ExploreOptions;
use crate::assertions::{self, PrintedAssertion};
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

/// A failed command *stayed down* if it took this much longer than without faults to exit after its last call. This
/// exceeds [`KEPT_RUNNING`] because it also applies outside loops, where the command may have had no more calls to
/// make.
const STAYED_DOWN: Duration = Duration::from_secs(5);

/// How much an unclear run weighs. A run can give several reasons for doubt, and the greatest counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Doubt {
    /// The run makes the exploration inconclusive only with `--strict`.
    Minor,
    /// The run makes the exploration inconclusive, because nothing has looked for harm.
    Major,
}

/// Decides the verdict of a run by comparing it with the runs without faults, which the `usual_` fields describe.
pub(crate) struct VerdictRules<'o> {
    pub(crate) options: &'o ExploreOptions,
    /// The keys and grants that the command leaves behind without faults.
    pub(crate) usual_leftovers: Leftovers,
    /// The fewest successes of each call *shape* in a run without faults. Calls have the same shape if their Region,
    /// operation and client agree, as well as the parameters that are the same in every run (the `StableValues`).
    pub(crate) usual_calls: BTreeMap<CallShape, usize>,
    /// The command's *tail* without faults: the time from its last call to its end.
    pub(crate) usual_tail: Duration,
    /// The tests of a run without faults, if the command uses a test package.
    pub(crate) usual_tests: &'o TestReports,
}

impl VerdictRules<'_> {
    /// Returns the verdict on a run and, if the run is a finding, its *causes*: the things that the command did wrong.
    /// The first cause determines the verdict.
    pub(crate) fn verdict(&self, run: &CommandRun, case: &PlannedCase) -> (Verdict, Vec<Cause>) {
        // There is nothing to judge if the fault was not injected, or did not apply, as with a key that cannot rotate.
        let observations = &run.observations;
        let (Some(faulted), None) = (observations.faulted_call, &observations.injection_error) else {
            return (Verdict::NotReached, Vec::new());
        };
        if observations.inapplicable.is_some() {
            return (Verdict::NoEffect, Vec::new());
        }

        let causes = self.causes(run, case, faulted);
        // Without a cause, the run is no finding. `Unclear` means that a failed test may or may not show harm, and
        // `NoFailover` that the command failed in an outage which it need not survive.
        let verdict = match causes.first() {
            Some((verdict, _)) => *verdict,
            None if self.doubt(run, case, faulted).is_some() => Verdict::Unclear,
            None if !run.succeeded() && is_in_outage(case) => Verdict::NoFailover,
            None if !run.succeeded() => Verdict::FailedSafely,
            // A transient state that no call has seen has tested nothing.
            None if case.fault == Fault::SlowTransition && !observations.saw_transient_state => Verdict::NoEffect,
            None => Verdict::Passed,
        };
        (verdict, causes.into_iter().map(|(_, cause)| cause).collect())
    }

    /// Returns whether a run whose verdict is `Unclear` lets the exploration pass.
    pub(crate) fn tolerates_unclear(&self, run: &CommandRun, case: &PlannedCase) -> bool {
        let doubt = run.observations.faulted_call.and_then(|faulted| self.doubt(run, case, faulted));
        doubt == Some(Doubt::Minor) && !self.options.strict
    }

    /// Returns the causes from every source of evidence, each with the verdict that it implies. Evidence only adds up,
    /// so an exploration with more checks has all findings of one with fewer.
    fn causes(&self, run: &CommandRun, case: &PlannedCase, faulted: usize) -> Vec<(Verdict, Cause)> {
        let harm = |cause| (Verdict::Harm, cause);
        let mut causes = Vec::new();

        // The harm that the user has defined: a failed `--check` command, or a violated *invariant*, which is a test's
        // condition that must hold even when KMS fails. A failed check is attributed to the parent's call if there is
        // one, so that a second fault does not turn the same harm into a new finding.
        if run.failed_check.is_some() {
            let first_case = case.call.parent.as_ref().unwrap_or(case);
            causes.push(harm(Cause::CheckFailed(first_case.call.matcher.identity.operation)));
        }
        causes.extend(run.observations.tests.violations().map(Cause::Violated).map(harm));

        // The command's own failure, or an extra key or grant. If the calls show an endless wait, report that instead
        // of the less specific `Hang`.
        let endless_wait = if run.has_timed_out() { self.endless_wait(run, case.fault, faulted) } else { None };
        let failure = Cause::diagnose(run, &case.call, case.fault, self.usual_leftovers).filter(|cause| {
            let is_explained = matches!(cause, Cause::Hang(_)) && endless_wait.is_some();
            !is_explained && self.is_finding(cause, run, case)
        });
        causes.extend(endless_wait.map(|cause| (Verdict::Hung, cause)));
        causes.extend(failure.map(|cause| (cause.verdict(run), cause)));

        // The harm that the calls themselves show.
        causes.extend(self.visible_harm(run, case, faulted).map(harm));
        causes
    }

    /// Returns the doubt about a run in which a test may have failed because the application swallowed the KMS error.
    /// Returns `None` for any other run.
    fn doubt(&self, run: &CommandRun, case: &PlannedCase, faulted: usize) -> Option<Doubt> {
        let observations = &run.observations;
        if observations.errors.is_empty() {
            return None;
        }
        let tests = &observations.tests;
        let has_check = self.options.check.is_some();
        let weigh = |has_invariant: bool| if has_invariant || has_check { Doubt::Minor } else { Doubt::Major };

        // The failures that a test package has reported. An invariant speaks only for its own test.
        let unclear_tests = tests.unclear_tests(self.usual_tests, has_check);
        let mut doubts: Vec<Doubt> = unclear_tests.iter().map(|test| weigh(test.invariants > 0)).collect();
        if tests.is_unclear_outside_tests() {
            doubts.push(weigh(observations.has_run_invariant));
        }

        // A failure that arose only after the code had got past the faulted call.
        if let Some(test) = tests.test_of(faulted) {
            let has_continued = test.has_continued_after(observations.calls[faulted].exchange.at);
            if has_continued && self.lacks_needed_work(run, &case.call, faulted) {
                doubts.push(weigh(test.invariants > 0));
            }
        } else {
            doubts.extend(self.doubt_from_output(run, &case.call, faulted));
        }
        doubts.into_iter().max()
    }

    /// Returns the doubt that a failed assertion in the output raises. This is the only evidence if no test package has
    /// reported the test that made the faulted call.
    fn doubt_from_output(&self, run: &CommandRun, call: &PlannedCall, faulted: usize) -> Option<Doubt> {
        if run.succeeded() || !self.is_left_undone(run, call, faulted) {
            return None;
        }
        let observations = &run.observations;
        let lines: Vec<&str> = run.output.iter().map(|printed| printed.line.as_str()).collect();
        let errors: Vec<&str> = observations.errors.iter().map(|(_, error)| error.as_str()).collect();
        // An old test package marks its set-up calls, but does not report when its tests start and end.
        let has_old_package = observations.has_marked_setup && !observations.tests.has_tests();
        let assertion = assertions::find(&lines, &errors, has_old_package)?;

        let has_looked_for_harm = self.options.check.is_some() || observations.has_run_invariant;
        // A test that only saw an HTTP error status is fine if something else looks for harm. Any other assertion may
        // have detected harm, and `Weak` or `Strong` is the strength of that evidence.
        match assertion {
            PrintedAssertion::ErrorStatus if has_looked_for_harm => None,
            PrintedAssertion::Weak => Some(Doubt::Minor),
            PrintedAssertion::ErrorStatus | PrintedAssertion::Strong => {
                let may_hide_harm = !has_looked_for_harm && is_needed(run, call, faulted);
                Some(if may_hide_harm { Doubt::Major } else { Doubt::Minor })
            }
        }
    }

    /// Returns why a command that exceeded the timeout would have waited forever, if its calls show that.
    fn endless_wait(&self, run: &CommandRun, fault: Fault, faulted: usize) -> Option<Cause> {
        let calls = &run.observations.calls[faulted..];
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
            (None, Fault::Burst) if matches!(cause, Cause::ExtraKey(_)) => true,
            // The cause is an extra key or grant, which the `error-after` case already reports for a lost response.
            (None, Fault::Slow | Fault::Silence | Fault::KeyDisabled) if run.succeeded() => false,
            (None, fault) if fault.is_lasting() => must_fail_over(case),
            // A single brief fault must be survived.
            (None, _) => true,
        }
    }

    /// Returns the harm that the calls of a run reveal: an unread page, an ignored failure, or a lack of recovery.
    fn visible_harm(&self, run: &CommandRun, case: &PlannedCase, faulted: usize) -> Option<Cause> {
        let call = &case.call;
        let calls = &run.observations.calls;
        let operation = call.matcher.identity.operation;

        // The command got an empty, truncated first page of a list, and never asked for the rest.
        if case.fault == Fault::ShortPage && run.observations.has_unread_page {
            return Some(Cause::StoppedAtPage(operation));
        }

        let claims_false_success = run.reports_success() && self.lacks_needed_work(run, call, faulted);
        // A burst throttles only for a while, so some later call should have succeeded.
        let has_not_recovered =
            case.fault == Fault::Burst && calls[faulted..].iter().all(|call| !call.exchange.succeeded);

        // The command has abandoned a loop. Without faults, the call occurs `times` times within `span`. The fault
        // began at its `nth` occurrence, so at least two more were due.
        let has_stopped = has_not_recovered && call.times > call.nth + 1;
        // A long tail shows that the process lived on without calling KMS again, instead of exiting with the error. For
        // a loop, it must have lived on for at least half of the loop's usual duration.
        let stayed_down = has_not_recovered && !run.succeeded() && run.tail() >= self.usual_tail + STAYED_DOWN;
        let kept_running = call.span >= KEPT_RUNNING && run.tail() >= self.usual_tail + KEPT_RUNNING.max(call.span / 2);
        if stayed_down || (has_stopped && (claims_false_success || kept_running)) {
            Some(Cause::NoRecovery)
        } else {
            claims_false_success.then_some(Cause::Ignored(operation))
        }
    }

    /// Returns whether the command needed the faulted call, and neither that call nor a substitute succeeded.
    fn lacks_needed_work(&self, run: &CommandRun, call: &PlannedCall, faulted: usize) -> bool {
        self.is_left_undone(run, call, faulted) && is_needed(run, call, faulted)
    }

    /// Returns whether the fault has failed the call, and neither a retry nor a substitute has done its work.
    fn is_left_undone(&self, run: &CommandRun, call: &PlannedCall, faulted: usize) -> bool {
        let stable_values = &call.matcher.stable_values;
        // `call.succeeded` describes the earlier run from which the case was planned. A call that failed there too is
        // expected to fail.
        call.succeeded
            && self.has_lost_call(run, stable_values, faulted)
            && !self.has_substitute(run, stable_values, faulted)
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

        // Look for a failed call of that shape that no later call repeats successfully.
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

        // Compare the successes. A call that only a parent's fault leads to has no usual count, and must succeed once.
        let successes = calls.iter().filter(|other| other.exchange.succeeded && has_own_shape(other)).count();
        let usual_successes = self.usual_calls.get(&own_shape).copied().unwrap_or(0).max(1);
        successes < usual_successes
    }

    /// Returns whether another call has done the work of the faulted one, in another Region or as a fallback.
    fn has_substitute(&self, run: &CommandRun, stable_values: &StableValues, faulted: usize) -> bool {
        let calls = &run.observations.calls;
        let own = &calls[faulted];
        calls.iter().enumerate().filter(|(_, other)| other.exchange.succeeded).any(|(position, other)| {
            // A call is new if the command does not make it without faults.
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
    let fallback_kind = properties(fallback.summary.operation);
    if properties(failed.summary.operation).uses_key() {
        fallback_kind.uses_key() || fallback_kind.work == Work::ExportsKey
    } else if failed.summary.operation.is_write() {
        fallback_kind.uses_key() || fallback.summary.operation.is_write()
    } else {
        // Any new call may replace another kind of call, such as a lookup.
        true
    }
}

/// Returns whether the command cannot do its work without the faulted call.
fn is_needed(run: &CommandRun, call: &PlannedCall, faulted: usize) -> bool {
    let calls = &run.observations.calls;
    let kind = properties(calls[faulted].summary.operation);
    if kind.uses_key() {
        return true;
    }

    // The other calls of error handling, such as a cleanup, are often only an attempt. A short page is no error, so the
    // call for the next page does not count as error handling.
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
    !mentions_failure(run) && !calls[faulted..].iter().any(is_key_use)
}

/// Returns whether a case's fault or its parent's is an outage.
fn is_in_outage(case: &PlannedCase) -> bool {
    case.fault.is_outage() || case.call.parent.as_ref().is_some_and(is_in_outage)
}

/// Returns whether the command printed a warning or an error.
fn mentions_failure(run: &CommandRun) -> bool {
    const WORDS: [&str; 10] =
        ["warn", "error", "exception", "fail", "unavailable", "unknown", "cannot", "could not", "unable", "skip"];
    let mut lines = run.output.iter().map(|printed| printed.line.to_lowercase());
    lines.any(|line| WORDS.iter().any(|word| line.contains(word)))
}
