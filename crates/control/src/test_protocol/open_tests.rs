//! Tracks a cluster's open tests, and decides which test a notice belongs to and whether it fails that test. This module
//! performs no I/O.
//!
//! A notice usually belongs to the test that ends next. The exception is a fault that one test has kept for the next ones,
//! and that a later `begin` ends. Its notice is *carried* to the end of that later test, but is judged as it would have been
//! at the end of the test that kept it.

use std::collections::BTreeMap;

use keyrum_types::escape_for_terminal;

use super::{EndRequest, EndResponse, Outcome, TestNumber, not_open, still_open};
use crate::http::HttpError;

/// The number of the test that `keyrum dev -- COMMAND` is. No `begin` returns it.
pub(super) const PROGRAM: TestNumber = 0;

#[derive(Default)]
pub(super) struct OpenTests {
    tests: BTreeMap<TestNumber, OpenTest>,
    last_number: TestNumber,
    /// The last test, if it has kept its faults.
    keeper: Option<Keeper>,
    /// The notices from before the open tests.
    carried: Vec<CarriedNotice>,
}

#[derive(Default)]
pub(super) struct OpenTest {
    name: String,
    /// Whether the test has received the report of an error.
    pub(super) has_report: bool,
    /// The request ID of the last call before the test, if it began without a reset.
    pub(super) previous_call: Option<Box<str>>,
    /// Whether a test that overlapped this one has left its notices to it.
    has_notices_of_others: bool,
}

/// A test that has left its active faults to the next one.
struct Keeper {
    name: String,
    is_failed_by_notice: bool,
}

struct CarriedNotice {
    text: String,
    /// Whether the notice is a failure, if a [`Keeper`] has decided that.
    is_failure: Option<bool>,
}

impl OpenTests {
    /// Fails if a reset would hit an open test. The program's own `begin` replaces the program.
    pub(super) fn check_can_reset(&self) -> Result<(), HttpError> {
        match self.tests.iter().find(|(number, _)| **number != PROGRAM) {
            Some((number, test)) => Err(still_open(*number, &test.name)),
            None => Ok(()),
        }
    }

    /// Carries the notices that resets have taken while no test was open.
    pub(super) fn carry(&mut self, notices: Vec<String>) {
        let keeper = self.keeper.as_ref();
        let label = keeper.map_or_else(|| "before this test".to_owned(), |keeper| format!("after {}", keeper.name));
        let is_failure = keeper.map(|keeper| keeper.is_failed_by_notice);
        self.carried
            .extend(notices.into_iter().map(|text| CarriedNotice { text: format!("{label}: {text}"), is_failure }));
    }

    /// Returns the number that [`Self::open`] will give the next test.
    pub(super) fn next_number(&self) -> TestNumber {
        self.last_number + 1
    }

    pub(super) fn open(&mut self, name: &str) {
        self.tests.remove(&PROGRAM);
        self.last_number += 1;
        let name = escape_for_terminal(name).into_owned();
        self.tests.insert(self.last_number, OpenTest { name, ..OpenTest::default() });
    }

    /// Opens the program's test, in place of any others.
    pub(super) fn open_program(&mut self) {
        self.tests = [(PROGRAM, OpenTest::default())].into();
    }

    pub(super) fn count(&self) -> usize {
        self.tests.len()
    }

    pub(super) fn get(&mut self, number: TestNumber) -> Result<&mut OpenTest, HttpError> {
        self.tests.get_mut(&number).ok_or_else(|| not_open(number))
    }

    /// Closes a test, and judges it. `notices` are the cluster's, which only the last open test may take.
    pub(super) fn close(
        &mut self,
        end: &EndRequest,
        is_strict: bool,
        notices: Vec<String>,
    ) -> Result<EndResponse, HttpError> {
        let test = self.tests.remove(&end.test).ok_or_else(|| not_open(end.test))?;
        let has_failed = end.outcome == Some(Outcome::Failed);
        let is_skipped = end.outcome == Some(Outcome::Skipped);
        if !self.tests.is_empty() {
            assert!(notices.is_empty(), "the notices may belong to a test that is still open");
            for other in self.tests.values_mut() {
                other.has_notices_of_others |= !is_skipped || test.has_notices_of_others;
            }
            return Ok(EndResponse { passed: !has_failed, report: String::new(), notices });
        }

        // A skipped test had no chance to meet the faults of its set-up.
        let has_run = !is_skipped || test.has_notices_of_others;
        let is_failed_by_notice = is_strict && has_run && !has_failed;
        let label = if test.has_notices_of_others { "in this test or one that overlapped it: " } else { "" };
        let own = notices.into_iter().map(|text| CarriedNotice { text: format!("{label}{text}"), is_failure: None });
        let mut notices = Vec::from_iter(self.carried.drain(..).chain(own));
        notices.retain(|notice| has_run || notice.is_failure.is_some());

        if !end.keeps_faults {
            self.keeper = None;
        } else if has_run || self.keeper.is_none() {
            self.keeper = Some(Keeper { name: test.name, is_failed_by_notice });
        }

        let is_failure = notices.iter().any(|notice| notice.is_failure.unwrap_or(is_failed_by_notice));
        let notices = Vec::from_iter(notices.into_iter().map(|notice| notice.text));
        let mut report = String::from_iter(notices.iter().map(|notice| format!("keyrum: {notice}\n")));
        if is_failure {
            let option =
                end.strict_option.as_ref().map_or_else(|| "set".to_owned(), |option| format!("use {option} or"));
            report +=
                &format!("Keyrum is strict, so this is a failure. Correct the test, or {option} KEYRUM_STRICT=0.\n");
        }
        Ok(EndResponse { passed: !has_failed && !is_failure, report, notices })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSED: Option<Outcome> = Some(Outcome::Passed);
    const FAILED: Option<Outcome> = Some(Outcome::Failed);
    const SKIPPED: Option<Outcome> = Some(Outcome::Skipped);

    fn end(test: TestNumber, outcome: Option<Outcome>) -> EndRequest {
        EndRequest { test, outcome, ..EndRequest::default() }
    }

    fn idle() -> Vec<String> {
        vec!["idle".to_owned()]
    }

    /// Closes a test, and returns whether it has passed, and its notices.
    fn close(tests: &mut OpenTests, end: &EndRequest, is_strict: bool, notices: Vec<String>) -> (bool, String) {
        let response = tests.close(end, is_strict, notices).ok().unwrap();
        (response.passed, response.notices.join("; "))
    }

    /// Catches a notice that lets a strict test pass, and one that fails a skipped or lenient test.
    #[test]
    fn a_notice_fails_only_a_strict_test_that_has_run() {
        for (outcome, is_strict, passed, notices) in [
            (PASSED, true, false, "idle"),
            (None, true, false, "idle"),
            (PASSED, false, true, "idle"),
            (FAILED, false, false, "idle"),
            (SKIPPED, true, true, ""),
        ] {
            let mut tests = OpenTests::default();
            tests.open("a");
            let closed = close(&mut tests, &end(1, outcome), is_strict, idle());
            assert_eq!(closed, (passed, notices.to_owned()), "{outcome:?}, strict: {is_strict}");
        }
    }

    /// Catches a kept fault that is judged by the setting of an unrelated test, or that a skipped test hides.
    #[test]
    fn a_kept_fault_is_judged_by_the_test_that_kept_it() {
        for is_strict in [true, false] {
            let mut tests = OpenTests::default();
            for (number, name, outcome) in [(1, "keeper", PASSED), (2, "skipped", SKIPPED)] {
                tests.open(name);
                close(&mut tests, &EndRequest { keeps_faults: true, ..end(number, outcome) }, is_strict, Vec::new());
            }

            tests.carry(idle());
            tests.open("next");
            let closed = close(&mut tests, &end(3, SKIPPED), !is_strict, Vec::new());
            assert_eq!(closed, (!is_strict, "after keeper: idle".to_owned()));
        }
    }

    /// Catches a notice that is lost because the last of several overlapping tests is skipped.
    #[test]
    fn the_last_of_overlapping_tests_gets_their_notices() {
        let mut tests = OpenTests::default();
        tests.open("a");
        tests.open("b");
        assert!(close(&mut tests, &end(1, PASSED), true, Vec::new()).0);
        let closed = close(&mut tests, &end(2, SKIPPED), true, idle());
        assert_eq!(closed, (false, "in this test or one that overlapped it: idle".to_owned()));
    }

    /// Catches a reset under an open test, and a program that keeps its own tests from beginning.
    #[test]
    fn only_the_program_gives_way_to_a_reset() {
        let mut tests = OpenTests::default();
        tests.open_program();
        assert!(tests.check_can_reset().is_ok());

        tests.open("a");
        assert!(matches!(tests.check_can_reset(), Err(HttpError(409, _))));
        assert!(matches!(tests.get(PROGRAM), Err(HttpError(404, _))));
    }
}
