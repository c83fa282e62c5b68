//! Checks the table in `runs.txt`, whose header describes its format. The real planner, observations and rules judge
//! each row, and [`ScriptedRun`] replaces the program, the interceptor and the cluster.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::Arc;

use keyrum_control::test_protocol::{BeginRequest, TestNumber};
use keyrum_lab::experiment::OutputLine;
use keyrum_server::ApiAction;
use keyrum_types::Operation;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;
use crate::doubt::{Doubt, Reason};
use crate::identity::RunTracker;
use crate::observations::{Action, RequestError};
use crate::reported_error::ReportedError;
use crate::session::Orphan;

const FIRST_REGION: &str = "us-east-1";
const NO_RESPONSE: &str = "no response";

/// One row of the table, with the headings above it.
#[derive(Clone, Copy, Default)]
struct Row<'t> {
    baseline: &'t str,
    case: &'t str,
    second_fault: Option<SecondFault<'t>>,
    runs: &'t str,
    expected: &'t str,
}

#[derive(Clone, Copy)]
struct SecondFault<'t> {
    case: &'t str,
    parent_run: &'t str,
}

struct Judgment {
    verdict: Verdict,
    causes: Vec<Cause>,
    doubt: Option<Doubt>,
    is_tolerated: bool,
    /// Whether the first cause is attributed to the test's own body.
    is_test_setup: bool,
}

/// Returns the table with its continuation lines joined. It is read at run time, so that a new row needs no build.
fn read_table() -> String {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/verdict/runs.txt");
    std::fs::read_to_string(path).unwrap().replace("\n      ", " ")
}

fn rows(table: &str) -> Vec<Row<'_>> {
    let mut rows = Vec::new();
    let mut row = Row::default();
    for line in table.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.split_once(": ") {
            Some(("baseline", baseline)) => row = Row { baseline, ..Row::default() },
            Some(("case", case)) => row = Row { case, second_fault: None, ..row },
            Some(("then", case)) => {
                let parent_run = row.second_fault.map_or(row.runs, |earlier| earlier.parent_run);
                row.second_fault = Some(SecondFault { case, parent_run });
            }
            _ => {
                (row.runs, row.expected) = line.split_once(" => ").expect(line);
                rows.push(row);
            }
        }
    }
    rows
}

impl Row<'_> {
    fn judge(&self) -> Judgment {
        let options = parse_flags(self.case);
        let baseline = ScriptedRun::play(&format!("{}, exit 0", self.baseline), None);
        let mut planner = Planner::new([&baseline.observations.calls[..]; 2], &options);
        let rules = VerdictRules::new(&options, [&baseline; 2], &planner);

        let mut case = find_case(self.case, planner.baseline_calls());
        if let Some(second) = self.second_fault {
            let parent_run = ScriptedRun::play(second.parent_run, Some(&case));
            case = find_case(second.case, planner.calls_after(&case, &parent_run.observations.calls));
        }
        if self.runs == "no run" {
            let verdict = verdict_before_run(&case.call);
            return Judgment { verdict, causes: Vec::new(), doubt: None, is_tolerated: false, is_test_setup: false };
        }

        let mut runs = self.runs.split("; ").map(|script| ScriptedRun::play(script, Some(&case)));
        let first = runs.next().unwrap();
        let (mut verdict, causes) = rules.verdict(&first, &case);
        if let Some(second) = runs.next() {
            verdict = rules.confirm(verdict, rules.verdict(&second, &case).0, &second);
        }
        let doubt = if verdict == Verdict::Unclear { rules.doubt(&first, &case) } else { None };
        let is_tolerated = doubt.as_ref().is_some_and(|doubt| rules.tolerates(doubt));
        let is_test_setup = causes.first().is_some_and(|cause| cause.test_line(&first).is_some());
        Judgment { verdict, causes, doubt, is_tolerated, is_test_setup }
    }
}

fn parse_flags(case: &str) -> ExploreOptions {
    let mut options = ExploreOptions { repeats: 1, strict: true, ..ExploreOptions::default() };
    for flag in case.split(" --").skip(1) {
        match flag.split_once('=').unwrap_or((flag, "*")) {
            ("check", _) => options.check = Some("check".to_owned()),
            ("may-fail", _) => options.may_fail = true,
            ("strict", "false") => options.strict = false,
            ("port", port) => options.port = Some(port.parse().unwrap()),
            ("must-fail-over", pattern) => options.must_fail_over.push(pattern.parse().unwrap()),
            _ => panic!("unknown flag in `{case}`"),
        }
    }
    options
}

fn find_case(case: &str, calls: Vec<Arc<PlannedCall>>) -> PlannedCase {
    let [fault, "at", pattern, ..] = case.split(' ').collect::<Vec<_>>()[..] else { panic!("invalid case `{case}`") };
    let fault = fault.parse().unwrap();
    let patterns = [pattern.parse().unwrap()];
    let call = calls.into_iter().find(|call| any_matches(&patterns, &call.id) && call.faults.contains(&fault));
    PlannedCase { call: call.unwrap_or_else(|| panic!("the plan has no case `{case}`")), fault }
}

fn parse_operation(name: &str) -> ApiAction {
    ApiAction::all().find(|action| action.name() == name).unwrap_or_else(|| panic!("unknown operation `{name}`"))
}

/// Builds a run from the steps of a script. The run's duration so far is the current time.
struct ScriptedRun<'t> {
    script: &'t str,
    run: ProgramRun,
    /// The open tests. A step concerns the last one.
    open: Vec<TestNumber>,
    tests_begun: TestNumber,
}

impl<'t> ScriptedRun<'t> {
    fn play(script: &'t str, case: Option<&PlannedCase>) -> ProgramRun {
        let mut tracker = RunTracker::default();
        let alias = json!({ "AliasName": "alias/app", "TargetKeyId": "mrk-1" });
        for region in [FIRST_REGION, "eu-west-1"] {
            let creation = tracker.observe(region, ApiAction::Kms(Operation::CreateAlias), "test", &alias);
            tracker.record_success(None, &creation, &Value::Null);
        }

        let mut scripted = Self { script, run: ProgramRun::default(), open: Vec::new(), tests_begun: 0 };
        scripted.run.observations = RunObservations::new(tracker, case);
        for step in script.split(", ") {
            scripted.step(&Vec::from_iter(step.split_whitespace()));
        }
        scripted.run
    }

    fn step(&mut self, words: &[&str]) {
        let run = &mut self.run;
        let observations = &mut run.observations;
        match *words {
            [times, "x", ref step @ ..] => (0..times.parse::<usize>().unwrap()).for_each(|_| self.step(step)),

            ["exit", code] => run.status = Some(ExitStatus::from_raw(code.parse::<i32>().unwrap() << 8)),
            ["timeout"] => run.status = None,
            ["sleep", seconds] => run.duration += Duration::from_secs(seconds.parse().unwrap()),
            ["print", ref text @ ..] => {
                run.output.push(OutputLine { at_us: 0, error: false, line: text.join(" ") });
            }

            ["own", ref call @ ..] => {
                self.step(call);
                self.run.observations.calls.last_mut().unwrap().exchange.test_line = Some("test.py:1".to_owned());
            }
            ["start", "test"] => self.step(&["start", "test", "first"]),
            ["start", "test", name] => {
                self.tests_begun += 1;
                self.open.push(self.tests_begun);
                let request = BeginRequest { name: name.to_owned(), ..BeginRequest::default() };
                observations.tests.begin(self.tests_begun, &request, observations.calls.len());
            }
            ["enter", phase] => {
                let request = parse(json!({ "test": self.open.last(), "phase": phase }));
                assert!(observations.tests.enter(&request, run.duration).is_ok(), "{}", self.script);
            }
            ["report", kind, ref facts @ ..] => self.report(kind, facts),
            [verb @ ("pass" | "fail" | "skip" | "end"), "test"] => self.end_test(verb, 0),
            [verb, "test", "with", count, "invariant" | "invariants"] => self.end_test(verb, count.parse().unwrap()),
            ["S3", "fails"] => observations.fail_forwarded_request(answered("ServiceUnavailable", "S3")),
            ["S3", "is", "reset"] => observations.fail_forwarded_request(RequestError::unanswered(NO_RESPONSE)),
            ["count", "calls"] => observations.mark_counted(),
            ["reset", "cluster"] => observations.reset(),

            ["check", "fails"] => run.failed_check = Some(Vec::new()),
            ["injection", "fails"] => observations.injection_error = Some("failed".to_owned()),
            ["fault", "is", "inapplicable"] => observations.inapplicable = Some("inapplicable"),
            ["see", "transient", "state"] => observations.saw_transient_state = true,
            [kind @ ("orphan" | "duplicate"), "of", operation] => {
                run.orphans.push(Orphan { operation: parse_operation(operation), is_duplicate: kind == "duplicate" });
            }

            [call] => self.call(call, Response::Success),
            [call, "fails"] => self.call(call, Response::InjectedError),
            [call, "gets", error] => self.call(call, Response::Error(error)),
            [call, "waits"] => self.call(call, Response::Pending),
            _ => panic!("unknown step {words:?} in `{}`", self.script),
        }
    }

    fn end_test(&mut self, verb: &str, invariants: usize) {
        let outcome = match verb {
            "pass" => Some("passed"),
            "fail" => Some("failed"),
            "skip" => Some("skipped"),
            _ => None,
        };
        let request = parse(json!({ "test": self.open.pop(), "outcome": outcome, "invariants": invariants }));
        let observations = &mut self.run.observations;
        assert!(
            observations.tests.end(&request, observations.calls.len(), self.run.duration).is_ok(),
            "{}",
            self.script
        );
    }

    /// Reports an error with facts such as `of 1 unanswered`. The header of the table lists them.
    fn report(&mut self, kind: &str, mut facts: &[&str]) {
        let test = *self.open.last().expect(self.script);
        let mut body = json!({ "test": test, "kind": kind });
        let operand = |word: &str| serde_json::from_str(word).unwrap_or_else(|_| json!(word));
        while !facts.is_empty() {
            let (field, value, length) = match *facts {
                ["of", ids, ..] => ("request_ids", json!(Vec::from_iter(ids.split('+'))), 2),
                ["unanswered", ..] => ("unanswered", json!(true), 1),
                ["comparing", left, right, ..] => ("compared", json!([operand(left), operand(right)]), 3),
                ["saying", message, ..] => ("message", json!(message), 2),
                ["named", name, ..] => ("invariant", json!(name), 2),
                ["in", "cleanup", ..] => ("cleanup", json!(true), 2),
                [seconds, "s", "ago", ..] => ("age_ms", json!(seconds.parse::<u64>().unwrap() * 1000), 3),
                _ => panic!("unknown facts {facts:?} in `{}`", self.script),
            };
            body[field] = value;
            facts = &facts[length..];
        }

        let observations = &mut self.run.observations;
        let error = ReportedError::new(parse(body), observations, self.run.duration);
        assert!(observations.tests.add_error(test, error).is_ok(), "{}", self.script);
    }

    /// Describes a call that is written as `[REGION/]OPERATION[(DATA)][#ID]`. Every fault can apply to it: a role session
    /// makes it, with the alias of a multi-Region key.
    fn observe(&self, text: &str) -> ObservedCall {
        let (text, invocation) = text.split_once('#').map_or((text, None), |(text, id)| (text, Some(id)));
        let (region, request) = text.split_once('/').unwrap_or((FIRST_REGION, text));
        let (operation, data) = request.trim_end_matches(')').split_once('(').unwrap_or((request, ""));
        let mut input = json!({ "KeyId": "alias/app" });
        if data == "next" {
            input["Marker"] = json!(data);
        } else if data == "other-key" {
            input["KeyId"] = json!(data);
        }

        let mut call = self.run.observations.tracker.observe(region, parse_operation(operation), "ASIA", &input);
        call.exchange.at = self.run.duration;
        call.exchange.invocation = invocation.map(str::to_owned);
        call.exchange.body_hash = data.into();
        call.exchange.data_hash = (!data.is_empty()).then(|| data.into());
        call.exchange.can_shorten_page = operation.starts_with("List");
        call
    }

    fn call(&mut self, text: &str, response: Response<'_>) {
        let call = self.observe(text);
        let operation = call.summary.operation;
        let observations = &mut self.run.observations;
        if observations.is_in_setup() {
            if let Response::Error(name) = response {
                observations.fail_setup_call(answered(name, "setup"));
            }
            return;
        }
        let position = observations.calls.len();
        observations.advance_transient(&call);
        let action = observations.record_and_decide(call.clone());

        // Reject a script that could not happen under its fault.
        let error = match (response, injected_error(action)) {
            (Response::Pending, _) => return,
            (Response::Success, None) => None,
            (Response::Error(name), None) | (Response::InjectedError, Some(name)) => Some(name.to_owned()),
            (_, injected) => panic!("the fault gives call {position} the error {injected:?} in `{}`", self.script),
        };

        let is_executed =
            error.is_none() || matches!(action, Action::Inject(Fault::ErrorAfter | Fault::Reset | Fault::Slow));
        if is_executed {
            observations.tracker.record_success(Some(position), &call, &Value::Null);
            observations.calls[position].exchange.succeeded = operation.is_write();
            observations.keys_discarded += usize::from(operation == Operation::ScheduleKeyDeletion);
            observations.has_unread_page &= !text.ends_with("(next)");
        }
        observations.has_unread_page |= action == Action::Inject(Fault::ShortPage);
        observations.keys_created += usize::from(operation == Operation::CreateKey && error.is_none());
        let error = error.map(|name| match name.as_str() {
            NO_RESPONSE | "Timeout" => RequestError::unanswered(&name),
            _ => answered(&name, &(position + 1).to_string()),
        });
        observations.end_call(position, error, self.run.duration);
    }
}

fn parse<T: DeserializeOwned>(body: Value) -> T {
    serde_json::from_value(body).unwrap()
}

fn answered(name: &str, request_id: &str) -> RequestError {
    RequestError { name: name.to_owned(), message: "KMS-message".to_owned(), request_id: Some(request_id.to_owned()) }
}

enum Response<'t> {
    Success,
    InjectedError,
    Error(&'t str),
    Pending,
}

fn injected_error(action: Action) -> Option<&'static str> {
    let Action::Inject(fault) = action else { return None };
    match fault {
        Fault::Throttle | Fault::Burst => Some("ThrottlingException"),
        Fault::ErrorBefore | Fault::ErrorAfter => Some("KMSInternalException"),
        Fault::KeyDisabled => Some("DisabledException"),
        Fault::SessionExpired => Some("ExpiredTokenException"),
        Fault::StaleRead => Some("NotFoundException"),
        Fault::Outage => Some("ServiceUnavailable"),
        Fault::Reset | Fault::OutageRefused | Fault::Silence => Some(NO_RESPONSE),
        Fault::SlowTransition
        | Fault::ShortPage
        | Fault::AliasMoved
        | Fault::KeyRotated
        | Fault::PrimaryMoved
        | Fault::Slow => None,
    }
}

/// Catches missed harm, a finding in a program that fails safely, and a wrong cause.
#[test]
fn each_run_gets_its_verdict() {
    let mut mismatches = Vec::new();
    for row in rows(&read_table()) {
        let Judgment { verdict, causes, doubt, is_tolerated, is_test_setup } = row.judge();
        let mut details: Vec<String> = causes.iter().map(Cause::title).collect();
        details.extend(doubt.map(|doubt| format!("{:?}", doubt.reason).split('(').next().unwrap().to_owned()));
        if is_tolerated {
            details.push("tolerated".to_owned());
        }
        if is_test_setup {
            details.push("test set-up".to_owned());
        }
        let separator = if details.is_empty() { "" } else { ": " };
        let actual = format!("{verdict:?}{separator}{}", details.join("; "));

        if actual != row.expected {
            mismatches.push(format!("{}: {}\n  expected {}\n  but got  {actual}", row.case, row.runs, row.expected));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

/// Catches a lost response that is planned for a test's own set-up, and any other case that is left out with it.
#[test]
fn the_setup_of_a_test_loses_responses_only_on_request() {
    // Returns the occurrence that gets the fault in each row that has it.
    let faulted = |script: &str, fault: Fault, named: &[Fault]| -> Vec<usize> {
        let options = ExploreOptions { faults: named.to_vec(), ..parse_flags("") };
        let baseline = ScriptedRun::play(&format!("{script}, exit 0"), None);
        let calls = Planner::new([&baseline.observations.calls[..]; 2], &options).baseline_calls();
        calls.iter().filter(|call| call.faults.contains(&fault)).map(|call| call.faulted_occurrence).collect()
    };

    for fault in [Fault::Reset, Fault::ErrorAfter] {
        assert!(faulted("own CreateKey, own CreateAlias", fault, &[]).is_empty());
        assert_eq!(faulted("own CreateKey", fault, &[fault]), [1]);
        assert_eq!(faulted("own RotateKeyOnDemand, RotateKeyOnDemand", fault, &[]), [2]);
    }
    assert_eq!(faulted("own Encrypt", Fault::Reset, &[]), [1]);
    assert_eq!(faulted("own CreateAlias, Encrypt", Fault::StaleRead, &[]), [1]);
    assert_eq!(faulted("own ReplicateKey", Fault::SlowTransition, &[]), [1]);
}

/// Asserts that each variant occurs among the values. It compiles only if the list of variants is complete.
macro_rules! assert_all_occur {
    ($values:expr, $type:ident: $($variant:ident)+) => {
        let mut missing = BTreeSet::from([$(stringify!($variant)),+]);
        for value in $values {
            missing.remove(match value { $($type::$variant { .. } => stringify!($variant)),+ });
        }
        assert!(missing.is_empty(), "runs.txt has no row with the {} {missing:?}", stringify!($type));
    };
}

/// Catches a verdict, a cause or a reason for doubt that no row of the table yields.
#[test]
fn every_verdict_and_cause_has_a_row() {
    let judgments: Vec<Judgment> = rows(&read_table()).iter().map(Row::judge).collect();
    assert_all_occur!(
        judgments.iter().map(|judgment| judgment.verdict),
        Verdict: Passed Failed Hung Duplicate Harm FailedSafely NoFailover Flaky Unclear NotReached NotInjected NoEffect
            Skipped NotRun
    );
    assert_all_occur!(
        judgments.iter().flat_map(|judgment| &judgment.causes),
        Cause: Duplicate Orphan ExtraKeyAfter NoRetry RetryRejected FailedDespiteRetry UnseenWrite UnawaitedTransition
            FailoverRejected HangAfter NoFailover ExpectsFixedAlias ExpectsFixedMaterial ExpectsFixedPrimary
            ExpectsSinglePage CheckFailedAfter ViolatedInvariant IgnoredFailure NoRecovery UnreadPage NoTimeout
            EndlessRetry StoppedByDisabledKey
    );
    assert_all_occur!(
        judgments.iter().filter_map(|judgment| Some(judgment.doubt.as_ref()?.reason)),
        Reason: PlainProgram Timeout NoError NoCause StillWaiting Comparison OtherError UncheckedStatus Swallowed
            LateInvariant CaughtWithoutCause
    );
}
