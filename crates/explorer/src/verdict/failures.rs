//! Looks for evidence that the failures of a run are safe. A failure without any is unclear.
//!
//! An *injected error* is one whose chain of causes has a request that the fault failed. A test's failure is safe if:
//!
//! 1. It has left a `may_fail` block.
//! 2. It is an injected error, and the test had not gone on after an earlier failed call.
//! 3. It has compared the code or message of such an error, which the test had caught.
//! 4. It has compared an HTTP status of success with one of an error, and an invariant or the check has passed.
//!
//! A *plain program* reports no tests, so only `--may-fail` or a passed check makes its failure safe. Output is never
//! evidence.

use keyrum_control::test_protocol::{ErrorKind, Language};
use serde_json::Value;

use super::VerdictRules;
use super::lost_calls::{Account, LostCalls};
use crate::doubt::{Doubt, Reason};
use crate::observations::Source;
use crate::plan::PlannedCase;
use crate::reported_error::ReportedError;
use crate::session::ProgramRun;
use crate::test_reports::ReportedTest;

impl VerdictRules<'_> {
    /// Returns why a run without findings is unclear, or `None` if it is not. Of several doubts, the result is the
    /// first that `--strict=false` does not tolerate.
    pub(crate) fn doubt(&self, run: &ProgramRun, case: &PlannedCase) -> Option<Doubt> {
        let fault_position = run.observations.faulted_call?;
        let lost = LostCalls { rules: self, run, call: &case.call, fault_position };

        let mut doubts = Vec::new();
        for test in run.observations.tests.all() {
            doubts.extend(self.doubts_about_test(test, &lost));
        }
        doubts.extend(self.doubt_about_exit(run));
        doubts.into_iter().min_by_key(|doubt| doubt.is_tolerable)
    }

    /// Returns whether a run with this doubt lets the exploration pass.
    pub(crate) fn tolerates(&self, doubt: &Doubt) -> bool {
        doubt.is_tolerable && !self.options.strict
    }

    fn doubts_about_test(&self, test: &ReportedTest, lost: &LostCalls<'_>) -> Vec<Doubt> {
        // An invariant speaks only for its own test.
        let has_looked_for_harm = test.invariants > 0 || self.options.check.is_some();
        let doubt = |reason: Reason, error: Option<&ReportedError>| Doubt {
            reason,
            language: test.language,
            is_tolerable: has_looked_for_harm,
            assertion: error.map(|error| error.assertion.clone()),
        };

        let mut doubts = Vec::new();
        for failure in test.errors_of(ErrorKind::Failure) {
            if let Err(reason) = check_failure(failure, test, lost, has_looked_for_harm) {
                doubts.push(doubt(reason, Some(failure)));
            }
        }

        // The exit status stands in for an unknown outcome, unless the fault has left the test alone.
        let has_met_fault = test.calls.contains(&lost.fault_position) || lost.has_failed_call(test);
        let may_have_failed = test.has_unknown_outcome() && has_met_fault && !lost.run.has_exited_successfully();
        if (test.has_failed() || may_have_failed) && !test.has_explanation() {
            doubts.push(doubt(if lost.run.has_timed_out() { Reason::Timeout } else { Reason::NoError }, None));
        }

        let usual_invariants = self.usual.tests.namesakes(test).map(|usual| usual.invariants).min();
        if usual_invariants.is_some_and(|count| test.invariants < count) {
            doubts.push(doubt(Reason::LateInvariant, test.errors.iter().find(|error| error.kind != ErrorKind::Caught)));
        }

        // This would be a finding if the test had caught nothing, so no invariant makes it tolerable.
        if test.calls.contains(&lost.fault_position)
            && let Account::Unclear { operation, caught } = lost.account()
        {
            doubts.push(Doubt { is_tolerable: false, ..doubt(Reason::CaughtWithoutCause(operation), Some(caught)) });
        }
        doubts
    }

    /// Returns the doubt about a failed program whose tests do not explain that.
    fn doubt_about_exit(&self, run: &ProgramRun) -> Option<Doubt> {
        let tests = run.observations.tests.all();
        let is_explained =
            |test: &ReportedTest| test.has_failed() || (test.has_unknown_outcome() && test.has_explanation());
        // A test without an end has crashed, which none of its earlier errors explains.
        let has_crashed = run.has_timed_out() || tests.iter().any(|test| !test.has_ended() && !test.has_failed());
        if run.has_exited_successfully() || (tests.iter().any(is_explained) && !has_crashed) {
            return None;
        }
        // `--may-fail` excuses no test, and one without an outcome may be what has failed.
        if self.options.may_fail && !tests.iter().any(ReportedTest::has_unknown_outcome) {
            return None;
        }

        let faulted_test = run.observations.faulted_call.and_then(|position| run.observations.tests.test_of(position));
        let reason = match tests {
            // As with an error status in rule 4, the check has looked for the harm that the user fears.
            [] if self.options.check.is_some() && !run.has_timed_out() => return None,
            [] => Reason::PlainProgram,
            _ if run.has_timed_out() => Reason::Timeout,
            _ => Reason::NoError,
        };
        Some(Doubt {
            reason,
            language: tests.first().map_or(Language::Other, |test| test.language),
            is_tolerable: self.options.check.is_some() || faulted_test.is_some_and(|test| test.invariants > 0),
            assertion: None,
        })
    }
}

/// Applies rules 2 to 4 to a failure, and returns what it lacks if none of them makes it safe.
fn check_failure(
    failure: &ReportedError,
    test: &ReportedTest,
    lost: &LostCalls<'_>,
    has_looked_for_harm: bool,
) -> Result<(), Reason> {
    if failure.is_incidental() {
        return Ok(());
    }
    if let Some(result) = check_injected(failure, test, lost) {
        return result;
    }

    let is_operand = |text: &String| failure.compared.iter().any(|operand| operand.as_str() == Some(text.as_str()));
    let examined = test.errors_of(ErrorKind::Caught).filter(|caught| caught.texts.iter().any(is_operand));
    // Errors can share a code, so all those that the assertion may have examined must satisfy rule 2.
    if let Some(result) = examined.filter_map(|caught| check_injected(caught, test, lost)).reduce(Result::and) {
        return result;
    }

    if compares_error_status(&failure.compared) {
        return if has_looked_for_harm { Ok(()) } else { Err(Reason::UncheckedStatus) };
    }
    Err(if failure.has_client_error {
        Reason::OtherError
    } else if !failure.compared.is_empty() {
        Reason::Comparison
    } else if failure.is_client_waiting {
        Reason::StillWaiting
    } else {
        Reason::NoCause
    })
}

/// Applies rule 2 to an error. Returns `None` if it is no injected error.
fn check_injected(error: &ReportedError, test: &ReportedTest, lost: &LostCalls<'_>) -> Option<Result<(), Reason>> {
    let sources = Vec::from_iter(error.links.iter().filter(|link| link.is_injected).map(|link| link.source));
    if sources.is_empty() {
        return None;
    }

    // Any call that precedes a link counts, unless a failure accounts for it, as that of an earlier subtest does.
    let is_accounted_for = |position: usize| {
        let accounts = |other: &ReportedError| match other.kind {
            ErrorKind::Failure if compares_error_status(&other.compared) => position < other.calls_before,
            ErrorKind::Failure => lost.carries(other, position),
            ErrorKind::MayFail => position < other.calls_before,
            ErrorKind::Caught | ErrorKind::Invariant => false,
        };
        lost.carries(error, position) || test.errors.iter().any(accounts)
    };
    let precedes = |position: usize, source: &Source| match *source {
        Source::Call(later) => lost.has_gone_on(position, later),
        Source::Forwarded { calls_before } => position < calls_before,
        Source::Setup => position < error.calls_before,
    };
    let is_swallowed =
        |&position: &usize| !is_accounted_for(position) && sources.iter().any(|source| precedes(position, source));
    Some(match lost.of(test).find(is_swallowed) {
        Some(position) => Err(Reason::Swallowed(lost.run.observations.calls[position].summary.operation)),
        None => Ok(()),
    })
}

/// Returns whether the operands are an HTTP status of success and one of an error. 404 and 410 do not count, because
/// they can mean lost data. A test that expects a refusal, such as 401, and gets a success has failed open.
fn compares_error_status(operands: &[Value]) -> bool {
    let [left, right] = operands else {
        return false;
    };
    let is_success = |operand: &Value| matches!(operand.as_u64(), Some(200..300));
    let is_error =
        |operand: &Value| matches!(operand.as_u64(), Some(status @ 400..600) if status != 404 && status != 410);
    // Python's operands can be in either order, and no test expects these statuses without a fault.
    let is_unavailable = |operand: &Value| matches!(operand.as_u64(), Some(429 | 500..600));
    (is_error(left) && is_success(right)) || (is_success(left) && is_unavailable(right))
}
