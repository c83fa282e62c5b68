//! The *diagnosis* of a failed test: its whole report, as titled sections that the test packages only print.
//!
//! | Section | Lines |
//! |---|---|
//! | `cause` | The calls whose errors failed the test, and what [`reruns`] of them show |
//! | `failed calls` | Without a request ID, the same for the calls that no repetition made good. See [`choice`]. |
//! | `findings` | Facts about waits and outages that those calls did not meet, and other [`findings`] without an error |
//! | `calls`, `faults` | See [`listing`]. |
//!
//! Each line is a tested fact, and never a guess. No line advises undoing a write, which the test may have meant.

mod choice;
mod findings;
mod listing;
mod outage;
mod reruns;
#[cfg(test)]
mod tests;

use std::time::Duration;

use keyrum_endpoint::call_log::{CallList, CallSelection, LoggedCall};
use keyrum_types::escape_for_terminal;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::ControlError;
use crate::controller::LocalCluster;
use crate::faults::ledger::LedgerEntry;
use crate::supervisor::protocol::LedgerRequest;
use choice::{Choice, has_failed};
use listing::Form;
use outage::Outage;
use reruns::{Explainer, Remedies};

/// The most lines of a section that explains the failure.
const LINES_MAX: usize = 18;

/// The most lines about each call, if a section explains several.
const LINES_PER_CALL_MAX: usize = 4;

/// The most lines about other services and waits that precede the list of calls.
const NOTES_MAX: usize = 5;

/// How long the reruns for one report or listing may take. The npm package must fit a report into a Jest hook's 5 s.
const RERUN_TIME_MAX: Duration = Duration::from_secs(3);

/// The body of `POST /_keyrum/diagnosis`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DiagnosisRequest {
    /// The numbers of the faults that were active when the test failed, although they have ended since.
    pub(crate) faults: Vec<u64>,
    /// The request IDs in the failure's explicit chain of errors, outermost first.
    pub(crate) request_ids: Vec<String>,
    /// Whether that chain has a client's timeout or connection error, which has no request ID.
    #[serde(skip)]
    pub(crate) unanswered: bool,
    /// The request ID of the last call before the test began, if the test shares its cluster with earlier ones.
    #[serde(skip)]
    pub(crate) previous_call: Option<Box<str>>,
}

/// The response to `POST /_keyrum/diagnosis`.
#[derive(Debug, Serialize)]
pub struct Diagnosis {
    /// The lines of the first section, unless that only lists calls.
    pub(crate) causes: Vec<String>,
    pub(crate) sections: Vec<Section>,
    /// The sections as text.
    pub report: String,
}

#[derive(Debug, Clone, Serialize)]
pub(crate) struct Section {
    title: &'static str,
    lines: Vec<String>,
}

impl Section {
    fn new(title: &'static str, lines: &[String]) -> Self {
        Self { title, lines: lines.iter().map(|line| one_line(line)).collect() }
    }

    fn text(&self) -> String {
        format!("keyrum {}:\n  {}\n", self.title, self.lines.join("\n  "))
    }
}

/// Cuts a list to `count_max` lines, of which the last then counts the others.
fn shortened(mut lines: Vec<String>, count_max: usize) -> Vec<String> {
    if lines.len() > count_max {
        let omitted = lines.split_off(count_max - 1).len();
        lines.push(format!("({omitted} more lines are not shown)"));
    }
    lines
}

impl Diagnosis {
    /// Joins the sections that explain the failure with the lines about all calls and faults.
    fn new(mut sections: Vec<Section>, calls: &[String], faults: &[String]) -> Self {
        let causes = sections.first().map_or_default(|first| first.lines.clone());
        sections.extend([Section::new("calls", calls), Section::new("faults", faults)]);
        sections.retain(|section| !section.lines.is_empty());
        Self { causes, report: sections.iter().map(Section::text).collect(), sections }
    }
}

/// Returns the report of the test that has run since the last reset.
pub(crate) async fn diagnose(cluster: &LocalCluster, request: DiagnosisRequest) -> Result<Diagnosis, ControlError> {
    let (ledger, _) = cluster.ledger(LedgerRequest::List).await?;
    let log = cluster.calls_in(CallSelection::Report(request.request_ids.clone())).await?;
    let own_calls = calls_of_test(&log, &request);
    let choice = Choice::new(&log.calls, own_calls, &request);

    let (explained, faults) =
        tokio::join!(explain_choice(cluster, &choice, &ledger), listing::faults(cluster, &ledger, &request.faults));
    let explained = explained?;
    let last_earlier = log.calls[..log.calls.len() - own_calls.len()].last().map_or(0, |call| call.number);
    let outage = Outage::of_test(&ledger, last_earlier, &request.faults);
    let sections = explaining_sections(&choice, &explained, &log, own_calls, outage.as_ref());

    let is_new = |line: &&String| !sections.iter().any(|section| section.lines.contains(&one_line(line)));
    let notes = log.other_failures.iter().chain(&log.missed_waits).filter(is_new).cloned().collect();
    let mut calls = shortened(notes, NOTES_MAX);
    calls.extend(shortened(log.unjudged.clone(), NOTES_MAX));
    calls.extend(listing::calls(&log, own_calls, &Form::Full { explained: &explained }));
    Ok(Diagnosis::new(sections, &calls, &faults))
}

/// Returns the calls since the test began. After a reset, those are all calls.
fn calls_of_test<'l>(log: &'l CallList, request: &DiagnosisRequest) -> &'l [LoggedCall] {
    let previous = log.calls.iter().rposition(|call| Some(&call.request_id) == request.previous_call.as_ref());
    &log.calls[previous.map_or(0, |position| position + 1)..]
}

/// Returns whether a request has failed since the last reset, has not waited for a key, or has left a page unread.
pub(crate) async fn has_failed_call(cluster: &LocalCluster) -> Result<bool, ControlError> {
    let log = cluster.calls_in(CallSelection::Report(Vec::new())).await?;
    // An early use of a rotation has no other trace.
    let has_notes = !log.other_failures.is_empty() || !log.missed_waits.is_empty();
    Ok(log.calls.iter().any(has_failed) || has_notes || !findings::of(&log.calls).is_empty())
}

/// Returns a report without causes and error messages, which the explorer would take for the application's own output.
/// `own_calls` replace the cluster's.
pub async fn diagnose_briefly(
    cluster: &LocalCluster,
    request: DiagnosisRequest,
    own_calls: Option<CallList>,
) -> Result<Diagnosis, ControlError> {
    let (ledger, _) = cluster.ledger(LedgerRequest::List).await?;
    let log = match own_calls {
        Some(log) => log,
        None => cluster.calls_in(CallSelection::Report(request.request_ids.clone())).await?,
    };
    let mut calls = shortened([&log.other_failures[..], &log.missed_waits].concat(), NOTES_MAX);
    calls.extend(listing::calls(&log, &log.calls, &Form::Brief));
    Ok(Diagnosis::new(Vec::new(), &calls, &listing::faults(cluster, &ledger, &request.faults).await))
}

/// Adds an explanation to the recent failed calls among `calls`, newest first, for as long as there is time.
pub(crate) async fn explain_recent(cluster: &LocalCluster, calls: &mut [LoggedCall]) -> Result<(), ControlError> {
    if !calls.iter().any(has_failed) {
        return Ok(());
    }
    let rerunnable = cluster.calls_in(CallSelection::Rerunnable).await?.calls;
    let is_rerunnable = |call: &LoggedCall| rerunnable.iter().any(|kept| kept.request_id == call.request_id);
    let (ledger, _) = cluster.ledger(LedgerRequest::List).await?;
    let explainer = Explainer::new(cluster, &ledger, Instant::now() + RERUN_TIME_MAX).await?;

    for call in calls.iter_mut().rev().filter(|call| has_failed(call) && is_rerunnable(call)) {
        call.explanation = explainer.explain(call, Remedies::All).await.iter().map(|line| one_line(line)).collect();
    }
    Ok(())
}

/// Returns the explanation of the failed call with a request ID. Only a test cluster has one, for its recent calls.
pub async fn explain_request(cluster: &LocalCluster, request_id: &str) -> Result<Vec<String>, ControlError> {
    let mut calls = match cluster.calls_in(CallSelection::Request(request_id.to_owned())).await {
        Ok(log) => log.calls,
        Err(ControlError::Conflict(_)) => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    explain_recent(cluster, &mut calls).await?;
    Ok(calls.into_iter().flat_map(|call| call.explanation).collect())
}

/// A chosen call, and the lines about it.
type Explained<'c> = (&'c LoggedCall, Vec<String>);

async fn explain_choice<'c>(
    cluster: &LocalCluster,
    choice: &Choice<'c>,
    ledger: &[LedgerEntry],
) -> Result<Vec<Explained<'c>>, ControlError> {
    // Most failed tests have nothing to do with KMS.
    if choice.calls.is_empty() {
        return Ok(Vec::new());
    }
    let explainer = Explainer::new(cluster, ledger, Instant::now() + RERUN_TIME_MAX).await?;

    // With several errors that the test may have expected, a remedy could undo what it has meant.
    let remedies =
        if choice.is_certain() || choice.calls.len() == 1 { Remedies::All } else { Remedies::UndoingNoWrite };

    let mut explained = Vec::new();
    for &call in &choice.calls {
        let mut lines = explainer.explain(call, remedies).await;
        if lines.is_empty() {
            lines.extend(call.message.clone());
        }
        if choice.calls.len() > 1 {
            lines = shortened(lines, LINES_PER_CALL_MAX);
        }
        explained.push((call, lines));
    }
    Ok(explained)
}

/// Returns the non-empty sections that precede the list of calls. A fact joins the first one only if its calls have met it.
fn explaining_sections(
    choice: &Choice<'_>,
    explained: &[Explained<'_>],
    log: &CallList,
    own_calls: &[LoggedCall],
    outage: Option<&Outage>,
) -> Vec<Section> {
    let mut first = Vec::new();
    for (call, lines) in explained {
        first.push(match &call.error {
            Some(error) => format!("{} failed with {error}.", call.title()),
            None if call.client_gave_up => format!("{} got no response before its client gave up.", call.title()),
            None => format!("{} got no response.", call.title()),
        });
        first.extend(lines.iter().map(|line| format!("  {line}")));
    }
    first.extend(choice.caveat());

    let mut others = Vec::new();
    let mut add = |facts: &[String], has_met: &dyn Fn(&LoggedCall) -> bool| {
        let section = if explained.iter().any(|(call, _)| has_met(call)) { &mut first } else { &mut others };
        section.extend_from_slice(facts);
    };
    add(&log.missed_waits, &|call| call.decision.as_ref().is_some_and(|decision| decision.transient_key.is_some()));
    if let Some(waiting) = own_calls.iter().rfind(|call| call.client_kept_waiting) {
        add(&[kept_waiting(waiting)], &|call| call.fault == waiting.fault);
    }
    if let Some(outage) = outage {
        add(&outage.facts(log), &|call| outage.calls.contains(&call.number));
    }
    others.extend(findings::of(own_calls));

    let sections = [(choice.title, first), ("findings", others)].into_iter().filter(|(_, lines)| !lines.is_empty());
    sections.map(|(title, lines)| Section::new(title, &shortened(lines, LINES_MAX))).collect()
}

fn kept_waiting(call: &LoggedCall) -> String {
    let title = call.title();
    format!("{title} got no response, and the client never gave up waiting. Give it a timeout that fits your deadline.")
}

/// Returns a text as one line that is safe to print.
fn one_line(text: &str) -> String {
    escape_for_terminal(text).replace('\n', " ")
}
