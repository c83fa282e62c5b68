//! Records what a user's test suite reports about its own tests while the explorer injects a fault into its KMS calls.
//! The reports come from a *test package*, through the routes of `docs/reference/test-protocol.md`. The `interceptor`
//! receives them, and `verdict` reads them. A *run* is one execution of the suite. This module performs no I/O.
//!
//! The exit status of a test runner covers all of its tests, and its duration includes the printing of their failures.
//! With these reports, the explorer judges the one test that met the fault. A call's *position* is its index in the
//! run, from 0. For example, a test that begins after two calls and ends after five made the calls at positions 2, 3
//! and 4. Tests that overlap, such as a test and its subtests, count as one, because no call names its test.
//!
//! An *invariant* is a condition that a test states, and that must hold even when KMS fails.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use keyrum_control::http::HttpError;
use keyrum_control::test_protocol::{
    BeginRequest, EndRequest, ErrorKind, Language, Outcome, Phase, PhaseRequest, TestNumber, not_open, still_open,
};

use crate::reported_error::ReportedError;

/// A test, together with those that overlap it.
#[derive(Clone)]
pub(crate) struct ReportedTest {
    /// The name of the first one to begin.
    name: String,
    pub(crate) language: Language,
    /// The positions of the test's calls. Until the test ends, they include all later ones.
    pub(crate) calls: Range<usize>,
    /// When the body has failed or ended, since it was last entered.
    stops: Vec<Duration>,
    /// The number of invariants that the test has stated.
    pub(crate) invariants: usize,
    /// The outcome of each test that has begun, or `None` while it is unknown.
    outcomes: BTreeMap<TestNumber, Option<Outcome>>,
    pub(crate) errors: Vec<ReportedError>,
}

impl ReportedTest {
    /// Returns the errors of one kind.
    pub(crate) fn errors_of(&self, kind: ErrorKind) -> impl Iterator<Item = &ReportedError> {
        self.errors.iter().filter(move |error| error.kind == kind)
    }

    /// Returns whether the package has reported the test's end.
    pub(crate) fn has_ended(&self) -> bool {
        self.calls.end != usize::MAX
    }

    /// Returns whether the package has reported that the test failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_outcome(Some(Outcome::Failed)) || self.errors.iter().any(ReportedError::is_failure)
    }

    /// Returns whether only the exit status can tell how the test has ended.
    pub(crate) fn has_unknown_outcome(&self) -> bool {
        self.has_outcome(None) && !self.has_failed()
    }

    /// Returns whether an error is known that has failed the test, or can have.
    pub(crate) fn has_explanation(&self) -> bool {
        self.errors.iter().any(|error| error.kind != ErrorKind::Caught)
    }

    /// Returns whether the test has passed, apart from a KMS error in its clean-up. `has_run_succeeded` stands in for
    /// an unknown outcome.
    pub(crate) fn has_passed(&self, has_run_succeeded: bool) -> bool {
        let may_have_failed = self.has_failed() || (self.has_outcome(None) && !has_run_succeeded);
        let mut failures = self.errors.iter().filter(|error| error.kind != ErrorKind::Caught);
        !may_have_failed || (self.has_explanation() && failures.all(ReportedError::is_incidental))
    }

    /// Returns when the body stopped after a call at this time.
    pub(crate) fn stop_after(&self, call_at: Duration) -> Option<Duration> {
        self.stops.iter().copied().filter(|stop| *stop >= call_at).min()
    }

    fn has_outcome(&self, outcome: Option<Outcome>) -> bool {
        self.outcomes.values().any(|other| *other == outcome)
    }
}

/// A test between its `begin` and its `end`.
#[derive(Clone)]
struct OpenTest {
    name: String,
    phase: Phase,
    has_failed: bool,
    /// Whether a test with this name has already failed, so that the runner is retrying it.
    is_retry: bool,
}

/// The tests of one run.
#[derive(Default, Clone)]
pub(crate) struct TestReports {
    /// The tests, oldest first. The open ones all belong to the last.
    tests: Vec<ReportedTest>,
    open: BTreeMap<TestNumber, OpenTest>,
    failed_names: BTreeSet<String>,
}

impl TestReports {
    /// Fails if a test is open.
    pub(crate) fn require_none_open(&self) -> Result<(), HttpError> {
        match self.open.first_key_value() {
            Some((number, test)) => Err(still_open(*number, &test.name)),
            None => Ok(()),
        }
    }

    /// Opens a test after `call_count` calls of the run.
    pub(crate) fn begin(&mut self, number: TestNumber, request: &BeginRequest, call_count: usize) {
        if self.open.is_empty() {
            self.tests.push(ReportedTest {
                name: request.name.clone(),
                language: request.language,
                calls: call_count..usize::MAX,
                stops: Vec::new(),
                invariants: 0,
                outcomes: BTreeMap::new(),
                errors: Vec::new(),
            });
        }

        let is_retry = !request.name.is_empty() && self.failed_names.contains(&request.name);
        let open = OpenTest { name: request.name.clone(), phase: request.phase, has_failed: false, is_retry };
        self.open.insert(number, open);
        self.tests.last_mut().expect("an open test belongs to the last one").outcomes.insert(number, None);
    }

    /// Records that a test enters a phase at the time `now`.
    pub(crate) fn enter(&mut self, request: &PhaseRequest, now: Duration) -> Result<(), HttpError> {
        let (open, test) = self.find(request.test)?;
        open.phase = request.phase;
        match request.phase {
            Phase::Body => test.stops.clear(),
            Phase::Setup | Phase::Invariants => test.stops.push(now),
        }
        Ok(())
    }

    /// Adds an error to an open test.
    pub(crate) fn add_error(&mut self, number: TestNumber, error: ReportedError) -> Result<(), HttpError> {
        let (open, test) = self.find(number)?;
        open.has_failed |= error.is_failure();
        if error.kind != ErrorKind::Caught {
            test.stops.push(error.raised_at);
        }
        test.errors.push(error);
        Ok(())
    }

    /// Closes a test at the time `now`, after `call_count` calls of the run.
    pub(crate) fn end(&mut self, request: &EndRequest, call_count: usize, now: Duration) -> Result<(), HttpError> {
        let is_last = self.open.len() == 1;
        let (open, test) = self.find(request.test)?;
        test.outcomes.insert(request.test, request.outcome);
        test.invariants = test.invariants.saturating_add(request.invariants);
        test.stops.push(now);
        if is_last {
            test.calls.end = call_count;
        }
        // Such a test says nothing about another one with its name, which the package may begin next.
        let has_not_run = test.calls.is_empty()
            && test.errors.is_empty()
            && test.outcomes.values().all(|outcome| *outcome == Some(Outcome::Skipped));

        if open.has_failed || request.outcome == Some(Outcome::Failed) {
            let name = open.name.clone();
            self.failed_names.insert(name);
        }
        self.open.remove(&request.test);
        if has_not_run {
            self.tests.pop();
        }
        Ok(())
    }

    fn find(&mut self, number: TestNumber) -> Result<(&mut OpenTest, &mut ReportedTest), HttpError> {
        self.open.get_mut(&number).zip(self.tests.last_mut()).ok_or_else(|| not_open(number))
    }

    /// Returns whether the calls that arrive now get no fault. That holds for all calls of a retry, which would
    /// otherwise seem to make up for those of the failed attempt.
    pub(crate) fn is_in_setup(&self) -> bool {
        self.open.values().any(|test| test.phase != Phase::Body || test.is_retry)
    }

    /// Returns all tests, oldest first.
    pub(crate) fn all(&self) -> &[ReportedTest] {
        &self.tests
    }

    /// Returns the test that made the call at this position.
    pub(crate) fn test_of(&self, position: usize) -> Option<&ReportedTest> {
        self.tests.iter().find(|test| test.calls.contains(&position))
    }

    /// Returns the tests that have the name of a test from another run.
    pub(crate) fn namesakes<'s>(&'s self, other: &'s ReportedTest) -> impl Iterator<Item = &'s ReportedTest> {
        self.tests.iter().filter(move |test| test.name == other.name)
    }

    /// Returns whether the package has reported that any test failed.
    pub(crate) fn has_failure(&self) -> bool {
        self.tests.iter().any(ReportedTest::has_failed)
    }

    /// Returns the names of the invariants that do not hold.
    pub(crate) fn violations(&self) -> impl Iterator<Item = String> {
        self.tests.iter().flat_map(|test| {
            let errors = test.errors_of(ErrorKind::Invariant);
            errors.map(move |error| error.invariant.clone().unwrap_or_else(|| format!("an invariant in {}", test.name)))
        })
    }
}
