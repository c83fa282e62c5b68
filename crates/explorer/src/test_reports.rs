//! Records what a user's test suite reports about its own tests while the explorer injects a fault into its KMS calls.
//! The reports come from a *test package*, which is one of Keyrum's client libraries. The `interceptor` receives them,
//! and `verdict` reads them. A *run* is one execution of the suite. This module performs no I/O.
//!
//! The exit status of a test runner covers all of its tests, and its duration includes the printing of their failures.
//! With these reports, the explorer judges the one test that met the fault. A call's *position* is its index in the
//! run, from 0. For example, a test that starts after two calls and ends after five made the calls at positions 2, 3
//! and 4. Tests that overlap, such as a test and its subtests, count as one.
//!
//! An *invariant* is a condition that a test states, and that must hold even when KMS fails.

use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The body of `POST /_keyrum/explore/test`.
#[derive(Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum TestEvent {
    Start,
    /// The test's own code has ended, after it has stated this many invariants.
    End {
        name: String,
        invariants: usize,
    },
}

/// The body of `POST /_keyrum/explore/failure`, which says why the latest test has failed.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum TestFailure {
    /// A condition that must hold even when KMS fails does not hold.
    Violation { invariant: String },
    /// The error has reached the test, or the test has declared the failure acceptable.
    Safe,
    /// The application caught one error and returned normally, and a later error has failed the test.
    LaterError,
    /// A child process has failed, which the test had started this long after its own start.
    ChildFailed { started_ms: u64 },
    /// The test expected an HTTP status of success, and got one of an error.
    ErrorStatus,
    /// The test has either detected harm, or merely expects success.
    Unclear,
}

/// The assertion or other statement at which a test has failed. It is the body of `POST /_keyrum/explore/assertion`.
#[derive(Debug, Clone, Deserialize, Serialize)]
pub(crate) struct FailedAssertion {
    /// The statement's `FILE:LINE`.
    pub(crate) location: Option<String>,
    /// The statement and its error message.
    pub(crate) output: Vec<String>,
}

/// A test that has ended.
#[derive(Clone)]
pub(crate) struct ReportedTest {
    name: String,
    /// The positions of the test's calls.
    pub(crate) calls: Range<usize>,
    started_at: Duration,
    pub(crate) ended_at: Duration,
    /// The number of invariants that the test and its subtests have stated.
    pub(crate) invariants: usize,
    pub(crate) failures: Vec<TestFailure>,
}

impl ReportedTest {
    /// Returns whether the error that has failed the test arose only after the test had got past a call at this time.
    pub(crate) fn has_continued_after(&self, call_at: Duration) -> bool {
        let into_test = call_at.saturating_sub(self.started_at);
        self.failures.iter().any(|failure| match failure {
            TestFailure::ChildFailed { started_ms } => into_test < Duration::from_millis(*started_ms),
            other => *other == TestFailure::LaterError,
        })
    }
}

/// The tests of one run.
#[derive(Default, Clone)]
pub(crate) struct TestReports {
    ended: Vec<ReportedTest>,
    /// The number of tests that are running. They count as one, which the next three fields describe.
    running: usize,
    started_at: Duration,
    /// The position of that test's first call.
    first_call: usize,
    /// The number of invariants that its ended subtests have stated.
    invariants: usize,
    /// The failures of running tests, and all those of a package that does not report when its tests start and end.
    failures: Vec<TestFailure>,
    /// Where the tests have failed, for the failures that can make a case unclear.
    pub(crate) assertions: Vec<FailedAssertion>,
}

impl TestReports {
    /// Records an event that happened at the time `now`, after `call_count` calls of the run.
    pub(crate) fn record(&mut self, event: TestEvent, call_count: usize, now: Duration) {
        // If no test is running, a new one begins. An `End` without a `Start` thus yields a test without calls.
        if self.running == 0 {
            self.started_at = now;
            self.first_call = call_count;
            self.invariants = 0;
        }
        let TestEvent::End { name, invariants } = event else {
            self.running += 1;
            return;
        };

        self.running = self.running.saturating_sub(1);
        self.invariants += invariants;
        // Overlapping tests are recorded once, under the name of the last one to end.
        if self.running == 0 {
            self.ended.push(ReportedTest {
                name,
                calls: self.first_call..call_count,
                started_at: self.started_at,
                ended_at: now,
                invariants: self.invariants,
                failures: std::mem::take(&mut self.failures),
            });
        }
    }

    /// Adds a failure to the running test, or else to the last one that has ended.
    pub(crate) fn record_failure(&mut self, failure: TestFailure) {
        match self.ended.last_mut() {
            Some(test) if self.running == 0 => test.failures.push(failure),
            _ => self.failures.push(failure),
        }
    }

    /// Returns the test that made the call at this position.
    pub(crate) fn test_of(&self, position: usize) -> Option<&ReportedTest> {
        self.ended.iter().find(|test| test.calls.contains(&position))
    }

    /// Returns the failures of all tests.
    fn all_failures(&self) -> impl Iterator<Item = &TestFailure> {
        self.ended.iter().flat_map(|test| &test.failures).chain(&self.failures)
    }

    /// Returns the invariants that do not hold.
    pub(crate) fn violations(&self) -> impl Iterator<Item = String> {
        self.all_failures().filter_map(|failure| match failure {
            TestFailure::Violation { invariant } => Some(invariant.clone()),
            _ => None,
        })
    }

    /// Returns the ended tests whose reports leave open if there was *harm*, which is damage beyond a mere failure.
    /// `usual` is the run without faults, and `has_check` says whether the user's `--check` command looks for harm.
    pub(crate) fn unclear_tests(&self, usual: &Self, has_check: bool) -> Vec<&ReportedTest> {
        let is_unclear = |test: &&ReportedTest| {
            // A test that has stated fewer invariants than without faults has ended before it could check them all.
            let same_name = usual.ended.iter().filter(|other| other.name == test.name);
            let usual_invariants = same_name.map(|other| other.invariants).min();
            let has_ended_early = usual_invariants.is_some_and(|count| test.invariants < count);

            // An error response is acceptable only if something else looks for harm.
            let looks_for_harm = test.invariants > 0 || has_check;
            let has_unchecked_status = test.failures.contains(&TestFailure::ErrorStatus) && !looks_for_harm;
            test.failures.contains(&TestFailure::Unclear) || has_ended_early || has_unchecked_status
        };
        self.ended.iter().filter(is_unclear).collect()
    }

    /// Returns whether an `Unclear` failure belongs to no ended test, as when the command exits during that test.
    pub(crate) fn is_unclear_outside_tests(&self) -> bool {
        self.failures.contains(&TestFailure::Unclear)
    }
}
