//! Runs one *case* for the `driver`: it executes the user's program with one fault at one of its KMS calls. An example
//! is status 500 in response to its CreateKey.
//!
//! A case can take several runs of the program. The runner repeats it until the program reaches the call, and once more
//! to confirm a failure. If the program is a client of a *service* that keeps running between the runs (`--port`), it
//! also waits after each run until that service works again.
//!
//! The first run of a case is *forked* if the program is a pytest test with a `fork_server`. Every further run is a new
//! process, and forking ends as soon as it is seen to change a result.
//!
//! A *verdict* is the result of a case, and its *causes* say why it failed. *Harm* is damage beyond a mere failure of
//! the program, such as a failed `--check`. A *baseline* is a run without faults. Some calls, such as a cleanup, occur
//! only after another case's fault. That other case is the call's *parent*.

use std::collections::BTreeSet;
use std::time::Duration;

use keyrum_control::Failure;
use keyrum_lab::experiment::Status;
use tokio::time::{Instant, sleep};

use crate::cause::Cause;
use crate::doubt::Doubt;
use crate::exploration::Verdict;
use crate::fault::Fault;
use crate::identity::StableValues;
use crate::pattern::AcceptRule;
use crate::plan::PlannedCase;
use crate::session::{ExploreSession, ProgramRun, RunSettings};
use crate::verdict::VerdictRules;

/// The default timeout of a run is this, plus [`TIMEOUT_FACTOR`] times the slower baseline.
/// SDKs back off for up to 20 s.
const TIMEOUT_BASE: Duration = Duration::from_secs(30);
const TIMEOUT_FACTOR: u32 = 3;

/// The number of runs after which a case whose call never occurred counts as not reached. One run is not enough,
/// because some clients choose a Region at random.
const REACH_ATTEMPTS: usize = 6;

/// Replaces [`TIMEOUT_BASE`] if the call gets no response. Of the SDKs that have a default timeout, boto3's is 60 s.
const SILENCE_TIMEOUT_BASE: Duration = Duration::from_secs(70);

/// The pause between the runs that wait for a service to recover.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the cases of one exploration.
pub(crate) struct CaseRunner<'o> {
    pub(crate) rules: VerdictRules<'o>,
    pub(crate) accepted: &'o [AcceptRule],
    /// The duration of the slower run without faults.
    pub(crate) usual_duration: Duration,
    /// Whether to print the program's output, as a replay does.
    pub(crate) echo_output: bool,
}

/// The result of a case.
pub(crate) struct CaseOutcome {
    pub(crate) verdict: Verdict,
    pub(crate) causes: Vec<Cause>,
    /// Whether the case did not pass, and the `--accept` file lists it.
    pub(crate) accepted: bool,
    /// Why the verdict is `Unclear`.
    pub(crate) doubt: Option<Doubt>,
    /// Whether the verdict is `Unclear`, and still lets the exploration pass.
    pub(crate) tolerated: bool,
    /// Whether the service behind the program still fails without faults, so that no other case can run.
    pub(crate) is_service_down: bool,
    pub(crate) run: ProgramRun,
}

impl CaseOutcome {
    /// Adds to a failure that the service did not recover from a further run of the same case.
    fn with_service_down(mut self) -> Self {
        self.is_service_down = true;
        self.causes.push(Cause::NoRecovery);
        self
    }
}

/// Which process to use for the first attempt at a case.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Process {
    /// A forked process if the session can provide one, and otherwise a new one.
    PreferForked,
    New,
}

impl CaseRunner<'_> {
    /// Starts a fork server if the options allow it, and makes one run without faults. Later runs are forked only
    /// if this one succeeds and makes the same calls as the second of the `baselines`.
    pub(crate) async fn try_forking(
        &self,
        session: &mut ExploreSession,
        baselines: [&ProgramRun; 2],
    ) -> Result<(), Failure> {
        let Some(launcher) = self.rules.options.fork_launcher() else {
            return Ok(());
        };
        session.start_forking(&launcher, self.ordinary_timeout()).await?;

        let check = self.rules.options.check.as_deref();
        let settings = RunSettings { timeout: Some(self.ordinary_timeout()), check, ..RunSettings::default() };
        let Some(forked) = session.run_forked(settings).await? else {
            return Ok(());
        };

        // Compare the calls by their *shapes*, which omit the values that differ from run to run.
        let [first, second] = baselines;
        let stable_values = StableValues::from_baselines(&first.observations.calls, &second.observations.calls);
        let shapes = |run: &ProgramRun| -> BTreeSet<_> {
            run.observations.calls.iter().map(|call| stable_values.shape(call)).collect()
        };
        if forked.succeeded() && forked.failed_check.is_none() && shapes(&forked) == shapes(second) {
            session.set_time_saved_by_forking(first.duration.min(second.duration).saturating_sub(forked.duration));
        } else {
            session.stop_forking("the test fails or makes other calls in a forked process".to_owned());
        }
        Ok(())
    }

    /// Runs a case, and confirms a failure in a new process.
    pub(crate) async fn run(&self, session: &mut ExploreSession, case: &PlannedCase) -> Result<CaseOutcome, Failure> {
        let mut first = self.run_until_reached(session, case, Process::PreferForked, self.echo_output).await?;
        let has_failed = |outcome: &CaseOutcome| outcome.verdict.status() == Status::Failed;

        // A request that stayed open until the timeout needs no confirmation.
        // A service that stays down would fail any further run, which would therefore confirm nothing.
        let is_certain = first.is_service_down || first.causes.contains(&Cause::NoTimeout);
        if !has_failed(&first) || first.accepted || is_certain {
            return Ok(first);
        }

        let echo_output = false;
        let second = self.run_until_reached(session, case, Process::New, echo_output).await?;
        if second.is_service_down {
            return Ok(first.with_service_down());
        }
        let confirmed = self.rules.confirm(first.verdict, second.verdict, &second.run);
        if confirmed != Verdict::Flaky {
            // Describe a finding by a new process, as its replay is one.
            return Ok(if first.run.is_forked { second } else { first });
        }

        // The two runs disagree. If only forked runs fail, forking is the cause, and the new process was right.
        if first.run.is_forked {
            let third = self.run_until_reached(session, case, Process::PreferForked, echo_output).await?;
            if third.is_service_down {
                return Ok(first.with_service_down());
            }
            if third.run.is_forked && has_failed(&third) {
                session.stop_forking(format!("{} {} failed only in a forked process", case.call.id, case.fault));
                return Ok(second);
            }
        }

        first.verdict = confirmed;
        Ok(first)
    }

    /// Runs the program with the fault, and repeats that until the program reaches the case's call.
    async fn run_until_reached(
        &self,
        session: &mut ExploreSession,
        case: &PlannedCase,
        process: Process,
        echo_output: bool,
    ) -> Result<CaseOutcome, Failure> {
        let options = self.rules.options;
        let settings = RunSettings {
            case: Some(case),
            timeout: Some(self.timeout(case.fault)),
            check: options.check.as_deref(),
            echo_output,
        };
        // Error handling depends on timing, so a call that appears only under a fault need not appear again.
        let is_optional = case.call.parent.is_some();

        let mut attempts = 0;
        loop {
            attempts += 1;
            // Forks share Python's hash seed, and so the order of a set of Regions. Only the first attempt is one.
            let may_fork = process == Process::PreferForked && attempts == 1;
            let forked = if may_fork { session.run_forked(settings).await? } else { None };
            let run = match forked {
                Some(run) => run,
                None => session.run(&options.program, settings).await?,
            };
            let (mut verdict, mut causes) = self.rules.verdict(&run, case);
            let is_service_down = options.has_service() && !self.recovers(session).await?;

            // Try again if the call was not reached. A service that stays down is harm, even if the run itself passed.
            match verdict {
                Verdict::NotReached if is_optional => verdict = Verdict::NoEffect,
                Verdict::NotReached | Verdict::NotInjected if attempts < REACH_ATTEMPTS && !is_service_down => continue,
                // Give up.
                Verdict::NotReached | Verdict::NotInjected => {}
                _ if is_service_down => {
                    if causes.is_empty() {
                        verdict = Verdict::Harm;
                    }
                    causes.push(Cause::NoRecovery);
                }
                _ => {}
            }

            let is_listed = |rule: &AcceptRule| rule.matches(&case.call.id, case.fault);
            let accepted = verdict.status() != Status::Passed && self.accepted.iter().any(is_listed);
            let doubt = if verdict == Verdict::Unclear { self.rules.doubt(&run, case) } else { None };
            let tolerated = doubt.as_ref().is_some_and(|doubt| self.rules.tolerates(doubt));
            return Ok(CaseOutcome { verdict, causes, accepted, doubt, tolerated, is_service_down, run });
        }
    }

    /// Runs the program without faults until it succeeds, and returns whether it did so within the timeout.
    async fn recovers(&self, session: &mut ExploreSession) -> Result<bool, Failure> {
        let started_at = Instant::now();
        let timeout = self.ordinary_timeout();
        let settings = RunSettings { timeout: Some(timeout), ..RunSettings::default() };
        while !session.run(&self.rules.options.program, settings).await?.succeeded() {
            if started_at.elapsed() > timeout {
                return Ok(false);
            }
            sleep(RECOVERY_INTERVAL).await;
        }
        Ok(true)
    }

    /// Returns the time limit of a run with this fault.
    fn timeout(&self, fault: Fault) -> Duration {
        match fault {
            Fault::Silence => self.timeout_from(SILENCE_TIMEOUT_BASE),
            _ => self.ordinary_timeout(),
        }
    }

    /// Returns the time limit of a run in which every call gets a response.
    fn ordinary_timeout(&self) -> Duration {
        self.timeout_from(TIMEOUT_BASE)
    }

    /// Returns the user's `--timeout`, or else the default that starts from `base`.
    fn timeout_from(&self, base: Duration) -> Duration {
        self.rules.options.timeout.unwrap_or(base + self.usual_duration * TIMEOUT_FACTOR)
    }
}
