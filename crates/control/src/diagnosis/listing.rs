//! Words the lists of calls and faults in a failed test's report.
//!
//! The list of calls fits on a screen. A *run* of consecutive equal calls has one line. The explained and the failed calls
//! get their lines first, and then the newest ones. The calls between them and a long set-up are *folded* into counts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use keyrum_endpoint::call_log::{CallList, LoggedCall};
use keyrum_server::decision::{CallDecision, truncate};
use keyrum_types::Operation;
use serde_json::json;

use super::Explained;
use super::choice::{distinct_failures, has_failed};
use crate::controller::LocalCluster;
use crate::faults::ledger::LedgerEntry;
use crate::faults::{self, FaultReport};

/// The most lines about calls.
const LINES_MAX: usize = 20;

/// How many distinct failures are shown, however old they are.
const FAILURES_SHOWN: usize = 5;

/// The most calls of a set-up that is not folded.
const SET_UP_CALLS_MAX: usize = 5;

/// How many operations a folded line names.
const OPERATIONS_NAMED: usize = 4;

/// The most bytes of a key's name, an encryption context or a message in a line.
const TEXT_BYTES_MAX: usize = 160;

/// How many of the faults that have ended are shown.
const ENDED_FAULTS_SHOWN: usize = 10;

/// How much a list of calls says.
pub(super) enum Form<'f> {
    /// Everything, except what another section says about these calls.
    Full { explained: &'f [Explained<'f>] },
    /// Each call separately, without its message.
    Brief,
}

/// A line of the list.
enum Row<'c> {
    Run(&'c [LoggedCall]),
    /// The caller, key and read mode of the run above.
    Decision(&'c CallDecision),
    Folded(&'c [LoggedCall]),
}

/// Returns the lines about the calls, which end with the test's `own_calls`.
pub(super) fn calls(log: &CallList, own_calls: &[LoggedCall], form: &Form<'_>) -> Vec<String> {
    if log.calls.is_empty() && log.dropped == 0 {
        return vec!["The cluster received no KMS calls.".to_owned()];
    }
    let mut lines = Vec::new();
    if log.dropped > 0 {
        lines.push(format!("({} earlier calls are not shown)", log.dropped));
    }

    let mut shown = BTreeSet::new();
    for run in runs_by_priority(&log.calls, own_calls, form) {
        if shown.insert(run) && lines.len() + rows(&log.calls, &shown).len() > LINES_MAX {
            shown.remove(&run);
            break;
        }
    }

    lines.extend(rows(&log.calls, &shown).into_iter().map(|row| match row {
        Row::Run(run) => describe_run(run, form),
        Row::Decision(decision) => format!("       {}", decision.summary.first().map_or("", String::as_str)),
        Row::Folded(calls) => describe_folded(calls),
    }));
    lines
}

/// Returns the start and end positions of the runs that deserve a line, the most important first.
fn runs_by_priority(calls: &[LoggedCall], own_calls: &[LoggedCall], form: &Form<'_>) -> Vec<(usize, usize)> {
    let (mut runs, mut start) = (Vec::new(), 0);
    for run in calls.chunk_by(|call, next| matches!(form, Form::Full { .. }) && is_equal(call, next)) {
        runs.push((start, start + run.len()));
        start += run.len();
    }
    let run_of = |call: &LoggedCall| runs[runs.partition_point(|(_, end)| calls[end - 1].number < call.number)];

    let mut ordered = Vec::new();
    if let Form::Full { explained } = form {
        ordered.extend(explained.iter().map(|(call, _)| run_of(call)));
    }
    ordered.extend(runs.last().copied());
    ordered.extend(distinct_failures(own_calls).take(FAILURES_SHOWN).map(run_of));

    let set_up = calls.len() - own_calls.len() + own_calls.iter().take_while(|call| may_be_set_up(call)).count();
    let folded = if set_up > SET_UP_CALLS_MAX && set_up < calls.len() { set_up } else { 0 };
    ordered.extend(runs.iter().rev().take(LINES_MAX).filter(|(_, end)| *end > folded).copied());
    ordered
}

/// Returns whether a call is a successful write, or waits for one.
fn may_be_set_up(call: &LoggedCall) -> bool {
    let prepares = |operation: Operation| !operation.is_read_only() || operation == Operation::DescribeKey;
    call.status == Some(200) && Operation::from_name(&call.operation).is_some_and(prepares)
}

/// Returns whether two calls have the same lines.
fn is_equal(call: &LoggedCall, other: &LoggedCall) -> bool {
    fn request(call: &LoggedCall) -> impl PartialEq {
        (&call.region, &call.operation, &call.key, &call.encryption_context, call.message_type, call.has_marker)
    }
    fn result(call: &LoggedCall) -> impl PartialEq {
        let summary = call.decision.as_ref().map(|decision| &decision.summary);
        (call.status, &call.error, &call.message, call.fault, call.truncated, call.client_gave_up, summary)
    }
    request(call) == request(other) && result(call) == result(other)
}

/// Returns the rows of a list in which only these runs are not folded.
fn rows<'c>(calls: &'c [LoggedCall], shown: &BTreeSet<(usize, usize)>) -> Vec<Row<'c>> {
    let mut rows = Vec::new();
    let mut context = Context::default();
    let mut position = 0;
    for &(start, end) in shown {
        if position < start {
            rows.push(Row::Folded(&calls[position..start]));
        }
        rows.push(Row::Run(&calls[start..end]));
        if let Some(decision) = &calls[start].decision
            && context.update(&calls[start], decision)
        {
            rows.push(Row::Decision(decision));
        }
        position = end;
    }
    if position < calls.len() {
        rows.push(Row::Folded(&calls[position..]));
    }
    rows
}

/// The caller, key and read mode that the reader of the lines so far assumes.
#[derive(Default)]
struct Context<'c> {
    caller: Option<&'c CallDecision>,
    read: Option<&'c CallDecision>,
    key_id: Option<&'c str>,
}

impl<'c> Context<'c> {
    /// Moves on to a call, and returns whether it changes something that its own line does not show.
    fn update(&mut self, call: &LoggedCall, decision: &'c CallDecision) -> bool {
        fn caller(it: &CallDecision) -> impl PartialEq {
            (&it.principal, &it.via_service, &it.source_arn, it.role_from_url)
        }
        let mut has_changed = self.caller.replace(decision).is_none_or(|last| caller(last) != caller(decision));

        if decision.read_mode.is_some() {
            let last = self.read.replace(decision);
            has_changed |= last.is_none_or(|last| (last.read_mode, last.lag) != (decision.read_mode, decision.lag));
        }
        if let Some(id) = decision.key_arn.as_deref().and_then(|arn| arn.rsplit('/').next()) {
            let is_named = call.key.as_ref().is_some_and(|key| key.ends_with(id));
            has_changed |= self.key_id.replace(id) != Some(id) && !is_named;
        }
        has_changed || (decision.destination_key_arn.is_some() && decision.destination_key_arn != decision.key_arn)
    }
}

/// Returns the line with a run's request and result.
fn describe_run(run: &[LoggedCall], form: &Form<'_>) -> String {
    let (call, last) = (&run[0], &run[run.len() - 1]);
    let mut words = Vec::from_iter(call.region.as_ref().map(ToString::to_string));
    words.push(call.operation.to_string());
    words.extend(call.key.clone().map(short));
    let context = call.encryption_context.iter().filter(|pairs| !pairs.is_empty());
    words.extend(context.map(|pairs| short(json!(pairs).to_string())));
    words.extend(call.message_type.map(|message_type| format!("MessageType={message_type}")));
    if call.has_marker {
        words.push("Marker".to_owned());
    }

    words.push("->".to_owned());
    words.push(call.status.map_or_else(|| "no response".to_owned(), |status| status.to_string()));
    words.extend(call.error.clone());
    if call.truncated {
        words.push("Truncated".to_owned());
    }
    if call.client_gave_up {
        words.push("(the client gave up)".to_owned());
    } else if call.client_kept_waiting {
        words.push("(the client kept waiting)".to_owned());
    }
    words.extend(call.fault.map(|number| match number {
        0 => "(fault of the explorer)".to_owned(),
        number => format!("(fault {number})"),
    }));
    words.extend(call.undeclared_role.as_ref().map(|role| format!("(undeclared role {role})")));
    if run.len() > 1 {
        words.push(format!("({} times, until call {})", run.len(), last.number));
    }

    let reason = reason(run, form).map_or_default(|reason| format!(": {}", short(reason)));
    format!("{:>3}  {}{reason}", call.number, words.join(" "))
}

/// Returns why a run has failed, unless a fault has failed it, or another section says why.
fn reason(run: &[LoggedCall], form: &Form<'_>) -> Option<String> {
    let call = &run[0];
    let denial =
        call.decision.as_ref().and_then(|decision| decision.denial.as_ref()).map(|denial| denial.reason.clone());
    let Form::Full { explained } = form else {
        return denial;
    };
    let numbers = call.number..=run[run.len() - 1].number;
    let mut about_run = explained.iter().filter(|(call, _)| numbers.contains(&call.number)).map(|(_, lines)| lines);
    match (denial, &call.message) {
        (Some(denial), _) if about_run.next().is_none() => Some(denial),
        (None, Some(message)) if call.fault.is_none() && !about_run.any(|lines| lines.contains(message)) => {
            Some(message.clone())
        }
        _ => None,
    }
}

/// Returns the line that counts calls by their operation, the most frequent first.
fn describe_folded(calls: &[LoggedCall]) -> String {
    let mut counts = BTreeMap::new();
    for call in calls {
        *counts.entry(&*call.operation).or_insert(0_usize) += 1;
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));

    let (named, others) = counts.split_at(counts.len().min(OPERATIONS_NAMED));
    let mut totals = Vec::from_iter(named.iter().map(|(operation, count)| format!("{count} {operation}")));
    if !others.is_empty() {
        totals.push(format!("{} more", others.iter().map(|(_, count)| count).sum::<usize>()));
    }
    let failed = match calls.iter().filter(|call| has_failed(call)).count() {
        0 => String::new(),
        count => format!("; {count} failed"),
    };
    format!("{:>3}  (until call {}: {}{failed})", calls[0].number, calls[calls.len() - 1].number, totals.join(", "))
}

fn short(mut text: String) -> String {
    truncate(&mut text, TEXT_BYTES_MAX);
    text
}

/// Returns the lines about the active faults, the nodes that do not run, and the faults that have ended.
pub(super) async fn faults(cluster: &LocalCluster, ledger: &[LedgerEntry], active_at_failure: &[u64]) -> Vec<String> {
    let report = async { faults::list(&cluster.injector().await?).await };
    let mut lines = match report.await {
        Ok(report) => active_faults(&report),
        Err(error) => vec![format!("The active faults are not known: {error}")],
    };

    let ended = Vec::from_iter(ledger.iter().filter(|entry| !entry.is_active));
    let recent = &ended[ended.len().saturating_sub(ENDED_FAULTS_SHOWN)..];
    for (position, entry) in recent.iter().enumerate() {
        let number = entry.fault.number;
        let is_reused = recent[position + 1..].iter().any(|later| later.fault.number == number);
        let when =
            if active_at_failure.contains(&number) && !is_reused { "active when the test failed" } else { "ended" };
        let effects = entry.at_endpoint.as_ref().map_or_default(|count| match count.affected {
            1 => "; 1 request affected".to_owned(),
            affected => format!("; {affected} requests affected"),
        });
        lines.push(format!("fault {number}: {}{effects} ({when})", entry.fault.description));
    }
    lines
}

fn active_faults(report: &FaultReport) -> Vec<String> {
    let faults = report
        .summaries()
        .into_iter()
        .map(|fault| format!("fault {}: {}; {}", fault.number, fault.description, fault.effects));
    let stopped = report.nodes.iter().filter(|node| !node.running);
    faults.chain(stopped.map(|node| format!("{} is {}", node.node, node.process))).collect()
}
