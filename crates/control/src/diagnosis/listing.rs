//! Words the lists of calls and faults in a failed test's report.

use keyrum_endpoint::api_faults::{CallList, LoggedCall};
use serde_json::json;

use crate::controller::LocalCluster;
use crate::faults::ledger::LedgerEntry;
use crate::faults::{self, FaultReport};

/// How many of the most recent calls are shown. Consecutive equal calls count as one.
const CALLS_SHOWN: usize = 50;

/// How many of the faults that have ended are shown.
const ENDED_FAULTS_SHOWN: usize = 10;

/// How much a list of calls says.
pub(super) enum Form {
    /// Everything, except the denials of the calls with these numbers, which another section explains.
    Full { explained: Vec<u64> },
    /// Each call separately, without its message.
    Brief,
}

/// Returns the lines about the most recent calls.
pub(super) fn calls(log: &CallList, form: &Form) -> Vec<String> {
    if log.calls.is_empty() && log.dropped == 0 {
        return vec!["The cluster received no KMS calls.".to_owned()];
    }

    let is_repeated = |call: &LoggedCall, next: &LoggedCall| match form {
        Form::Full { .. } => headline(call) == headline(next) && details(call, form, true) == details(next, form, true),
        Form::Brief => false,
    };
    let runs = Vec::from_iter(log.calls.chunk_by(is_repeated).rev().take(CALLS_SHOWN));

    let mut lines = Vec::new();
    let omitted = log.dropped + (log.calls.len() - runs.iter().map(|run| run.len()).sum::<usize>()) as u64;
    if omitted > 0 {
        lines.push(format!("({omitted} earlier calls are not shown)"));
    }
    for run in runs.into_iter().rev() {
        let (first, last) = (&run[0], &run[run.len() - 1]);
        let repeats =
            if run.len() > 1 { format!(" ({} times, until call {})", run.len(), last.number) } else { String::new() };
        lines.push(format!("{:>3}  {}{repeats}", first.number, headline(first)));

        let is_explained =
            matches!(form, Form::Full { explained } if run.iter().any(|call| explained.contains(&call.number)));
        lines.extend(details(first, form, !is_explained).iter().map(|line| format!("       {line}")));
    }
    lines
}

/// Returns a call's request and result.
fn headline(call: &LoggedCall) -> String {
    let mut words = Vec::from_iter(call.region.as_ref().map(ToString::to_string));
    words.push(call.operation.to_string());
    words.extend(call.key.clone());
    words
        .extend(call.encryption_context.iter().filter(|pairs| !pairs.is_empty()).map(|pairs| json!(pairs).to_string()));

    words.push("->".to_owned());
    words.push(call.status.map_or_else(|| "no response".to_owned(), |status| status.to_string()));
    words.extend(call.error.clone());
    words.extend(call.fault.map(|number| match number {
        0 => "(fault of the explorer)".to_owned(),
        number => format!("(fault {number})"),
    }));
    words.extend(call.undeclared_role.as_ref().map(|role| format!("(undeclared role {role})")));
    words.join(" ")
}

/// Returns the lines below a call's headline.
fn details<'c>(call: &'c LoggedCall, form: &Form, with_denial: bool) -> Vec<&'c str> {
    let mut lines = Vec::new();
    if let Form::Full { .. } = form {
        lines.extend(call.message.as_deref());
        if call.client_kept_waiting {
            lines.push("the client kept waiting");
        }
    }

    // The summary's first line names the caller, and the others explain a denial.
    let summary = call.decision.iter().flat_map(|decision| &decision.summary);
    lines.extend(summary.take(if with_denial { usize::MAX } else { 1 }).map(String::as_str));
    lines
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
