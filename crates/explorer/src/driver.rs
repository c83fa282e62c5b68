//! Drives `keyrum lab explore`, which tests how a user's program, such as a test suite, copes with failing KMS calls.
//! `explore` in the crate's root creates the [`Explorer`].
//!
//! The exploration has three phases:
//!
//! 1. Run the program twice without faults. This is the *baseline*.
//! 2. Run it once for each *case*, which is one fault injected at one of the baseline's KMS calls.
//! 3. Do the same for the calls that appeared only under a fault, such as a Decrypt in a second Region during an outage
//!    of the first. The case that leads to such a call is its *parent*, whose fault is injected again.
//!
//! The results form a *matrix*, with a row for each call and a column for each fault. Failed cases with the same cause
//! form one *finding*, which is a problem that the report explains to the user.
//!
//! Two kinds of case count as passed, although their verdict does not:
//!
//! - An *accepted* case is one that the user's `--accept` file lists as a known failure.
//! - A *tolerated* case has the verdict `Unclear`: a test failed, and nothing shows that this was safe.
//!   The doubt is minor, because the user's own checks found no harm. Only `--strict=false` tolerates one.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use keyrum_control::Failure;
use keyrum_lab::experiment::Status;
use keyrum_lab::formatting::{count, list};
use keyrum_terminal::output;
use keyrum_terminal::progress::Progress;

use crate::ExploreOptions;
use crate::cause::Cause;
use crate::evidence::{calls_around_fault, failure_in_output, last_lines, own_line};
use crate::exploration::{Baseline, Case, Exploration, ExploredCall, Finding, Verdict};
use crate::fault::Fault;
use crate::identity::ObservedCall;
use crate::pattern::AcceptRule;
use crate::plan::{PlannedCall, PlannedCase, Planner};
use crate::runner::{CaseOutcome, CaseRunner};
use crate::selectors;
use crate::session::{ExploreSession, ProgramRun, RunSettings, shell};
use crate::verdict::{VerdictRules, verdict_before_run};

/// The number of output lines shown for a failed run.
const LINES_SHOWN: usize = 6;

/// The number of output lines shown for a failed run without faults, for which the report has no other evidence.
const BASELINE_LINES_SHOWN: usize = 4 * LINES_SHOWN;

/// A case that the program survived, and that may have led it to new calls.
struct Parent {
    case: PlannedCase,
    /// The calls of the case's run.
    calls: Vec<ObservedCall>,
}

/// The cause for which a finding was created, and the fault of the case that now describes it.
struct FindingOrigin {
    /// `None` for the finding that collects the cases of the test's own set-up, whatever their causes.
    cause: Option<Cause>,
    fault: Fault,
}

/// An exploration in progress. Its result is valid at every `await`, so the exploration can be canceled at any time.
pub(crate) struct Explorer<'o> {
    options: &'o ExploreOptions,
    /// The lines of the `--accept` file, which lists the cases that may fail without a finding.
    accept_rules: Vec<AcceptRule>,
    /// `origins[i]` belongs to `result.findings[i]`. Only `add_to_finding` appends to them, and always to both.
    origins: Vec<FindingOrigin>,
    result: Exploration,
}

impl<'o> Explorer<'o> {
    pub(crate) fn new(options: &'o ExploreOptions, accept_rules: Vec<AcceptRule>) -> Self {
        let project = options.project.as_ref().map(|file| file.display().to_string());
        let result = Exploration { program: options.command_line(), project, ..Exploration::default() };
        Self { options, accept_rules, origins: Vec::new(), result }
    }

    /// Runs the baseline, and then every case. The outcomes accumulate until [`Self::finish`] returns them.
    ///
    /// There is one *session* for each parallel *job* (`--jobs`). It is a KMS endpoint with a saved state, from which
    /// each of the job's runs starts.
    pub(crate) async fn explore(&mut self, sessions: &mut [ExploreSession]) -> Result<(), Failure> {
        let Some([first, second]) = self.run_baselines(sessions).await? else {
            return Ok(());
        };

        // Plan which faults to inject at which calls of the baseline.
        let options = self.options;
        let mut planner = Planner::new([&first.observations.calls, &second.observations.calls], options);
        let calls = planner.baseline_calls();
        let cases: usize = calls.iter().map(|call| call.faults.len()).sum();
        if cases == 0 {
            let operations = first.observations.calls.iter().map(|call| &call.summary.operation);
            self.result.baseline = Baseline::NoCalls;
            self.result.reasons.push(format!(
                "There is no case to explore: no selected fault applies to a selected call. The command called {}.",
                list(operations.collect::<BTreeSet<_>>())
            ));
            // Warn about flags such as `--call` that match none of the observed calls.
            selectors::report(&mut self.result, options, &self.accept_rules, &planner.candidates);
            return Ok(());
        }

        // Only a replay, which names its call by ID, prints the program's output. Any other exploration may happen to
        // have one case too, under which the program fails safely with a stack trace.
        let is_named = |call: &Arc<PlannedCall>| options.calls.iter().any(|pattern| pattern.to_string() == call.id);
        let is_replay = cases == 1 && calls.iter().any(is_named);

        // Explore the calls of the baseline.
        let runner = CaseRunner {
            rules: VerdictRules::new(options, [&first, &second], &planner),
            // The runner needs a copy, because `run_cases` borrows all of `self` mutably.
            accepted: &self.accept_rules.clone(),
            usual_duration: first.duration.max(second.duration),
            echo_output: is_replay,
        };
        output::print_stderr(&format!(
            "keyrum: the command made {} in {:.1} s; trying {} at {}",
            count(first.observations.calls.len(), "call", "calls"),
            runner.usual_duration.as_secs_f64(),
            count(cases, "fault", "faults"),
            count(calls.len(), "distinct call", "distinct calls"),
        ));
        if is_replay {
            output::print_stderr("keyrum: the command's own output under the fault follows");
        }
        // A single case, as in a replay, would gain nothing from forking.
        if cases > 1 {
            try_join_all(sessions.iter_mut().map(|session| runner.try_forking(session, [&first, &second]))).await?;
        }
        let mut parents = self.run_cases(sessions, &runner, &calls).await?;

        // Explore the calls that appeared only under a fault. Their cases do not become parents in turn.
        parents.sort_by_key(|parent| parent_priority(&parent.case));
        let new_calls: Vec<_> =
            parents.iter().flat_map(|parent| planner.calls_after(&parent.case, &parent.calls)).collect();
        if !new_calls.is_empty() {
            let counted = count(new_calls.len(), "call", "calls");
            output::print_stderr(&format!("keyrum: exploring {counted} that the command made only under a fault"));
        }
        self.run_cases(sessions, &runner, &new_calls).await?;
        selectors::report(&mut self.result, options, &self.accept_rules, &planner.candidates);
        Ok(())
    }

    /// Adds calls to the matrix, and runs their cases. Returns the cases that can lead to further calls.
    async fn run_cases(
        &mut self,
        sessions: &mut [ExploreSession],
        runner: &CaseRunner<'_>,
        calls: &[Arc<PlannedCall>],
    ) -> Result<Vec<Parent>, Failure> {
        let first_new_row = self.result.calls.len();
        self.add_rows(calls);

        // Pair each case with its row. Skip the *self-managed* calls, which the program itself counts or injects faults
        // into, so that another fault would break its test.
        let rows = (first_new_row..).zip(calls);
        let mut cases = Vec::new();
        for (row, call) in rows.filter(|(_, call)| !call.is_self_managed) {
            let case = |&fault| (row, PlannedCase { call: call.clone(), fault });
            cases.extend(call.faults.iter().map(case));
        }

        // The *lasting* faults, such as an outage, can outlast a client's retries and take longest. They run last in
        // case the time budget runs out. With several jobs and no budget they run first, so that no job is left waiting
        // at the end.
        cases.sort_by_key(|(_, case)| lasting_faults_last(case.fault));
        if sessions.len() > 1 && self.options.budget.is_none() {
            cases.reverse();
        }

        // The jobs share this state. They run on one task, and hold no borrow across an `await`.
        let progress = &Progress::new(cases.len(), "cases explored".to_owned());
        let queue = &RefCell::new(cases.into_iter());
        let explorer = &RefCell::new(self);
        // The cases that are running, oldest first. The progress names the oldest, which is the one to wait for.
        let running = &RefCell::new(Vec::new());
        let show_running = || match &running.borrow()[..] {
            [] => {}
            [only] => progress.working_on(String::clone(only)),
            [oldest, others @ ..] => progress.working_on(format!("{oldest}, and {} more", others.len())),
        };

        // Each job runs cases until the queue is empty, and collects those that can be parents.
        let jobs = sessions.iter_mut().map(|session| async move {
            let mut parents = Vec::new();
            let next_case = || queue.borrow_mut().next();
            while let Some((row, case)) = next_case() {
                let name = format!("{} {}", case.call.id, case.fault);
                running.borrow_mut().push(name.clone());
                show_running();
                let outcome = runner.run(session, &case).await?;
                running.borrow_mut().retain(|other| *other != name);
                show_running();

                explorer.borrow_mut().record(row, &case, &outcome, progress);
                progress.step();
                // The program may test a separate, long-running service. If that stays broken, no other case can run.
                if outcome.is_service_down {
                    return Err(Failure::from("the service did not recover; restart it, and --exclude the call"));
                }

                // A parent's fault must have been injected (not `NotReached`) and met by the program (not `NoEffect`).
                // The program must exit successfully, but the case may have a finding, which must not hide those of the
                // calls that it leads to.
                let had_effect =
                    !matches!(outcome.verdict, Verdict::NotReached | Verdict::NotInjected | Verdict::NoEffect);
                if outcome.run.succeeded() && had_effect && case.fault.can_be_parent() {
                    parents.push(Parent { case, calls: outcome.run.observations.calls });
                }
            }
            Ok(parents)
        });
        let parents = progress.report_during(try_join_all(jobs)).await?;
        Ok(parents.into_iter().flatten().collect())
    }

    /// Runs the `--setup` program, which prepares the starting state, and then the user's program twice without faults.
    /// Returns those two runs, or `None` if there is nothing to explore, with the reason in `self.result`.
    async fn run_baselines(&mut self, sessions: &mut [ExploreSession]) -> Result<Option<[ProgramRun; 2]>, Failure> {
        let options = self.options;

        // Prepare and save each session's starting state. Switch to `--role` last, as the set-up may create the role.
        for session in &mut *sessions {
            let mut setup = None;
            if let Some(script) = &options.setup {
                output::print_stderr("keyrum: running the set-up command");
                let run = session.run(&shell(script), RunSettings::default()).await?;
                if !run.succeeded() {
                    self.record_baseline_failure(&run, "The set-up command failed");
                    return Ok(None);
                }
                setup = Some(run);
            }
            session.save(setup).await?;
            if let Some(role) = &options.role {
                session.act_as(role).await?;
            }
        }

        // Make the first run alone. It also fails if `--check`, a shell command that looks for harm after a run, does.
        output::print_stderr("keyrum: running the command twice without faults");
        let settings =
            RunSettings { timeout: options.timeout, check: options.check.as_deref(), ..RunSettings::default() };
        let has_failed = |run: &ProgramRun| !run.succeeded() || run.failed_check.is_some();
        // Use the last session: if the jobs' set-ups overwrite each other's files, the files now match that one.
        let first = sessions[sessions.len() - 1].run(&options.program, settings).await?;
        if has_failed(&first) {
            self.record_baseline_failure(&first, "The command fails without any fault");
            return Ok(None);
        }
        // A *set-up call* is one that the program marks as only preparing a test. Such calls are not in `calls`.
        if first.observations.calls.is_empty() {
            self.result.baseline = Baseline::NoCalls;
            self.result.reasons.push(
                "The command made no KMS call to the explorer, apart from set-up calls. Its clients must use the endpoint in \
                 AWS_ENDPOINT_URL_KMS. An endpoint in the code overrides that variable, and some old clients ignore it."
                    .to_owned(),
            );
            return Ok(None);
        }

        // All jobs make the second run at once, which shows whether the program can run in parallel.
        let runs = sessions.iter_mut().map(|session| session.run(&options.program, settings));
        let mut runs = try_join_all(runs).await?;
        if let Some(failed) = runs.iter().find(|run| has_failed(run)) {
            let problem = match runs.len() {
                1 => {
                    "The command succeeded once, and then failed without any fault. It is flaky, or it keeps state outside \
                      KMS, such as a file, which it must remove when it starts"
                }
                _ => {
                    "The command succeeded alone, but failed in parallel without any fault. Give each job its own files \
                      and ports, with the number in KEYRUM_EXPLORE_JOB, or omit --jobs"
                }
            };
            self.record_baseline_failure(failed, problem);
            return Ok(None);
        }

        // The baseline has passed. Any job's run can serve as the second one.
        let second = runs.swap_remove(0);
        self.result.baseline = Baseline::Passed;
        // A second run with at most half as many calls suggests that the program reused the work of the first run.
        if second.observations.calls.len() * 2 <= first.observations.calls.len() {
            self.result.notes.push(format!(
                "The two runs without faults made {} and {} calls. If the command keeps state outside KMS, make it remove that \
                 state when it starts.",
                first.observations.calls.len(),
                second.observations.calls.len()
            ));
        }
        Ok(Some([first, second]))
    }

    /// Records why a run without faults failed. `result.baseline` stays at its default, which is `Failed`.
    fn record_baseline_failure(&mut self, run: &ProgramRun, problem: &str) {
        let (exit, output) = match (run.status, &run.failed_check) {
            (None, _) => ("it exceeded --timeout".to_owned(), &run.output),
            (Some(_), Some(output)) if run.succeeded() => ("the --check command failed".to_owned(), output),
            (Some(status), _) if status.success() => ("a test reported a failure".to_owned(), &run.output),
            (Some(status), _) => (status.to_string(), &run.output),
        };
        self.result.reasons.push(format!("{problem} ({exit}), so nothing was explored."));
        self.result.baseline_output = last_lines(output, BASELINE_LINES_SHOWN);
    }

    /// Adds a row to the matrix for each call, with its cases not yet run. `record` fills them in.
    fn add_rows(&mut self, calls: &[Arc<PlannedCall>]) {
        let row = |call: &Arc<PlannedCall>| {
            let case = |fault: &Fault| Case {
                verdict: verdict_before_run(call),
                accepted: false,
                tolerated: false,
                finding: None,
                findings: Vec::new(),
                replay: replay_command(self.options, call, *fault),
                assertion: None,
                doubt: None,
                took_ms: 0,
            };
            ExploredCall {
                id: call.id.clone(),
                detail: call.detail.clone(),
                times: call.occurrences,
                cases: call.faults.iter().map(|fault| (*fault, case(fault))).collect(),
            }
        };
        self.result.calls.extend(calls.iter().map(row));

        // `merged` counts the similar calls that a row stands for, and that get no faults themselves.
        let merged: Vec<_> = calls
            .iter()
            .filter(|call| call.merged > 0)
            .map(|call| format!("{} ({} more)", call.id, call.merged))
            .collect();
        if !merged.is_empty() {
            self.result.notes.push(format!(
                "Similar calls were merged into {}. To explore them too, raise --repeats.",
                list(merged)
            ));
        }
    }

    /// Records the outcome of a case in row `row` of the matrix, and announces a new finding.
    fn record(&mut self, row: usize, case: &PlannedCase, outcome: &CaseOutcome, progress: &Progress) {
        let call = &case.call;
        let fault = case.fault;
        let run = &outcome.run;
        let observations = &run.observations;
        if let Some(error) = &observations.injection_error {
            self.result.notes.push(format!("The fault {fault} could not be injected at {}: {error}.", call.id));
        } else if let Some(reason) = observations.inapplicable {
            self.result.notes.push(format!("The fault {fault} does not apply to {}: {reason}.", call.id));
        }

        // For each cause of a failed case, add the case to that cause's finding. `findings` collects their numbers.
        let findings_before = self.result.findings.len();
        let mut findings = Vec::new();
        if outcome.verdict.status() == Status::Failed && !outcome.accepted {
            for cause in &outcome.causes {
                let number = self.add_to_finding(cause.clone(), run, call, fault);
                if !findings.contains(&number) {
                    findings.push(number);
                }
            }
        }

        // Fill in the case's cell. Its first finding is the one that gave it its verdict.
        if let Some(cell) = self.result.calls[row].cases.get_mut(&fault) {
            cell.verdict = outcome.verdict;
            cell.accepted = outcome.accepted;
            cell.tolerated = outcome.tolerated;
            cell.finding = findings.first().copied();
            cell.findings = findings;
            if let Some(doubt) = &outcome.doubt {
                cell.assertion = Some(doubt.assertion.clone().unwrap_or_else(|| failure_in_output(run, LINES_SHOWN)));
                cell.doubt = Some(doubt.clone());
            }
            cell.took_ms = millis(run.duration);
        }

        // Announce the findings that this case has created.
        for finding in &self.result.findings[findings_before..] {
            progress.clear();
            output::print_stderr(&format!("keyrum: finding {}: {}", finding.number, finding.title));
        }
    }

    /// Adds a case to the finding with the same cause, or to a new finding. Returns the finding's number.
    fn add_to_finding(&mut self, cause: Cause, run: &ProgramRun, call: &PlannedCall, fault: Fault) -> usize {
        let mut candidate = self.candidate_finding(&cause, run, call, fault);
        let test_line = cause.test_line(run);
        if let Some(line) = test_line {
            candidate = candidate.into_test_setup(line);
        }

        let origin = FindingOrigin { cause: test_line.is_none().then_some(cause), fault };
        if let Some(index) = self.matching_finding(origin.cause.as_ref(), &candidate.check_output) {
            self.merge_into_finding(index, candidate, &origin);
            return self.result.findings[index].number;
        }

        let number = candidate.number;
        self.origins.push(origin);
        self.result.findings.push(candidate);
        assert_eq!(self.origins.len(), self.result.findings.len(), "each finding has one origin");
        assert_eq!(number, self.result.findings.len(), "reports look a finding up by its number");
        number
    }

    /// Returns the finding that this case alone would make, with the next free number.
    fn candidate_finding(&self, cause: &Cause, run: &ProgramRun, call: &PlannedCall, fault: Fault) -> Finding {
        let check_output = match cause {
            Cause::CheckFailedAfter(_) => last_lines(run.failed_check.as_deref().unwrap_or_default(), LINES_SHOWN),
            _ => Vec::new(),
        };
        Finding {
            number: self.result.findings.len() + 1,
            title: cause.title(),
            explanation: cause.explanation(run, call, fault),
            replay: replay_command(self.options, call, fault),
            check_output,
            test_setup: BTreeSet::new(),
            cases: vec![format!("{} {fault}", call.id)],
            location: if run.succeeded() { None } else { own_line(&run.output) },
            calls: calls_around_fault(&run.observations),
            // The output of a successful program shows no failure, so none of it is included.
            output: last_lines(&run.output, if run.succeeded() { 0 } else { LINES_SHOWN }),
        }
    }

    /// Returns the index of the finding with the same cause, or with the same output of `--check`. A check that prints
    /// the same lines has found the same harm, whichever call failed.
    fn matching_finding(&self, cause: Option<&Cause>, check_output: &[String]) -> Option<usize> {
        self.origins.iter().zip(&self.result.findings).position(|(origin, finding)| {
            origin.cause.as_ref() == cause || (!check_output.is_empty() && finding.check_output == check_output)
        })
    }

    /// Merges `candidate`, which has one case, into the finding at `index`.
    ///
    /// The case with the simplest fault, which sorts first, supplies the description, in whichever order the jobs
    /// finish. For example, advice about connection errors would mislead if a 503 fails the program too.
    fn merge_into_finding(&mut self, index: usize, mut candidate: Finding, candidate_origin: &FindingOrigin) {
        let origin = &mut self.origins[index];
        let finding = &mut self.result.findings[index];
        // The causes differ if only the output of `--check` has matched. The finding then keeps its description.
        let replaces_description = candidate_origin.cause == origin.cause && candidate_origin.fault < origin.fault;

        finding.test_setup.append(&mut candidate.test_setup);
        if replaces_description {
            candidate.test_setup.append(&mut finding.test_setup);
            candidate.number = finding.number;
            candidate.cases.append(&mut finding.cases);
            origin.fault = candidate_origin.fault;
            *finding = candidate;
        } else if !finding.cases.contains(&candidate.cases[0]) {
            // A case is merged once for each of its causes, so it could have been listed already. The first branch
            // needs no such test, because a case replaces the description at its first merge or never.
            finding.cases.append(&mut candidate.cases);
        }
    }

    /// Returns the result, with the sessions' statistics. If [`Self::explore`] failed or was canceled, `stop_reason`
    /// explains why. It is the only reason given for the cases that are still `NotRun`.
    pub(crate) fn finish(
        mut self,
        stop_reason: Option<&str>,
        sessions: &[ExploreSession],
        elapsed: Duration,
    ) -> Exploration {
        let result = &mut self.result;
        result.reasons.extend(stop_reason.map(str::to_owned));

        // Report the cases that neither passed nor clearly failed. A reason makes the result inconclusive, and a note
        // does not.
        for verdict in [Verdict::Flaky, Verdict::Unclear, Verdict::NotReached, Verdict::NotInjected] {
            let is_open = |case: &Case| case.verdict == verdict && case.status() == Status::Inconclusive;
            let cases = result.cases().filter(|(_, _, case)| is_open(case)).count();
            if cases > 0 {
                result.reasons.push(match verdict {
                    Verdict::Unclear => {
                        let fix = if result.lacks_may_fail() {
                            "if the command checks nothing itself, pass --may-fail"
                        } else {
                            "fix the application if a failure shows harm, and otherwise follow its \"Fix:\" line"
                        };
                        format!("{} unclear: {fix}.", count(cases, "case is", "cases are"))
                    }
                    Verdict::NotReached => format!(
                        "In {}, {}. If your test runner caches results, turn that off, as with `go test -count=1`.",
                        count(cases, "case", "cases"),
                        verdict.description()
                    ),
                    _ => format!("In {}, {}.", count(cases, "case", "cases"), verdict.description()),
                });
            }
        }
        let tests_nothing = |case: &Case| matches!(case.verdict, Verdict::Skipped | Verdict::NoEffect);
        result.nothing_explored = !result.calls.is_empty() && result.cases().all(|(_, _, case)| tests_nothing(case));
        if result.nothing_explored {
            result.reasons.push(
                "Nothing was explored, because every case was skipped or had no effect. Select other calls or faults, \
                 or explore a command that neither counts its calls nor injects faults."
                    .to_owned(),
            );
        }

        // Strictness would make no difference to a tolerated case that is also accepted.
        let tolerated = result.cases().filter(|(_, _, case)| case.tolerated && !case.accepted).count();
        if tolerated > 0 {
            let cases = count(tolerated, "unclear case", "unclear cases");
            result.notes.push(format!("Without --strict=false, {cases} would make the exploration inconclusive."));
        }

        // The jobs run the same test, so one reason stands for all of them.
        if let Some(obstacle) = sessions.iter().find_map(|session| session.fork_obstacle.as_ref()) {
            result.notes.push(format!("Cases ran in new processes, which is slower than forking, because {obstacle}."));
        }
        result.forked_runs = sessions.iter().map(|session| session.forked_runs).sum();

        // A session records one overhead for each run: the time that it spent on restoring and checking the state.
        let mut overheads: Vec<Duration> = sessions.iter().flat_map(|session| &session.overheads).copied().collect();
        overheads.sort();
        result.runs = overheads.len();
        result.overhead_ms = overheads.get(overheads.len() / 2).map_or(0, |median| millis(*median));
        result.took_ms = millis(elapsed);
        self.result
    }
}

/// Returns a sort key that puts the lasting faults last, in the order of [`Fault`]. The other faults all get `None`, so
/// a stable sort keeps their cases in the order of their calls.
fn lasting_faults_last(fault: Fault) -> Option<Fault> {
    fault.is_lasting().then_some(fault)
}

/// Returns the key by which parents are sorted. If several lead to the same new call, it is explored only under the one
/// with the lowest key. In order of importance:
///
/// 1. Parents that exist without any flag come first, so that adding a flag does not change a call's parent. Suppose
///    that only `burst` and `outage-refused` make the program fall back to another Region. The latter runs only with
///    `--check` or `--must-fail-over`, so the fallback is explored under `burst`, with or without those flags.
/// 2. Outages come first, because they leave the program no way back to the call that failed.
/// 3. The fault and the ID break ties, so that the order in which the jobs finished does not matter.
fn parent_priority(parent: &PlannedCase) -> (bool, bool, Fault, String) {
    let PlannedCase { call, fault } = parent;
    // Which repetitions are explored depends on `--repeats` and `--check`.
    let may_need_flag = *fault == Fault::OutageRefused || is_repetition(call);
    (may_need_flag, !fault.is_outage(), *fault, call.id.clone())
}

/// Returns whether a row is for a later occurrence of a repeated call. Only such a row's ID has a dot, as in
/// `us-east-1/Encrypt/3fa1.2` for the second occurrence.
fn is_repetition(call: &PlannedCall) -> bool {
    call.id.contains('.')
}

/// Returns the command that runs only this case, and its parent if it has one.
fn replay_command(options: &ExploreOptions, call: &PlannedCall, fault: Fault) -> String {
    let parent = call.parent.as_ref().map(|parent| (parent.call.id.as_str(), parent.fault));
    options.replay_command(&call.id, fault, parent)
}

/// Returns a duration in whole milliseconds.
fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
