//! The report that is printed after a failed test.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::control::CallLog;
use crate::faults::FaultStatus;
use crate::http::Request;
use crate::{ActiveFault, Call, Cluster};

/// How many of the most recent calls and ended faults to show.
const CALLS_SHOWN: usize = 50;
const ENDED_FAULTS_SHOWN: usize = 10;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// The faults whose guards have ended since the last reset or restore. A panic drops guards before their cluster, so
/// these faults are no longer active when the report is printed.
#[derive(Debug, Default)]
pub(crate) struct EndedFaults(Mutex<Vec<String>>);

impl EndedFaults {
    fn lines(&self) -> MutexGuard<'_, Vec<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn record(&self, number: u64, description: &str) {
        let mut lines = self.lines();
        if lines.len() == ENDED_FAULTS_SHOWN {
            lines.remove(0);
        }
        lines.push(format!("fault {number}: {description}"));
    }

    pub(crate) fn clear(&self) {
        self.lines().clear();
    }
}

impl Cluster {
    /// Returns the text that is printed when a test panics: the requests to other services that a fault failed, the
    /// recent KMS calls, the active faults, the faults whose guards have ended, and the end of the cluster's output.
    /// A failed query is reported in the text.
    pub fn report(&self) -> String {
        let mut report = String::new();
        let calls = self.query("calls", |log: CallLog| {
            if !log.other_failures.is_empty() {
                report += &section("Failed requests to other services", &log.other_failures);
            }
            call_lines(log)
        });
        report += &section("KMS calls", &calls);
        report += &section("Active faults", &self.query("faults", fault_lines));
        let ended = self.ended_faults.lines();
        if !ended.is_empty() {
            report += &section("Faults of scopes that have ended", &ended);
        }
        let output = self.output();
        if !output.is_empty() {
            report += &format!("The cluster's output ends with:\n{output}\n");
        }
        report
    }

    fn query<T: DeserializeOwned>(&self, path: &str, lines: impl FnOnce(T) -> Vec<String>) -> Vec<String> {
        let response = self.send(Request::new("GET", path).timeout(QUERY_TIMEOUT));
        let body = response.and_then(|response| response.json());
        body.map_or_else(|error| vec![format!("unknown: {error}")], lines)
    }
}

fn section(title: &str, lines: &[String]) -> String {
    match lines {
        [] => format!("{title}: none\n"),
        _ => format!("{title}:\n  {}\n", lines.join("\n  ")),
    }
}

fn call_lines(log: CallLog) -> Vec<String> {
    let skipped = log.calls.len().saturating_sub(CALLS_SHOWN);
    let omitted = log.dropped + skipped;
    let note = (omitted > 0).then(|| format!("({omitted} earlier calls omitted)"));
    let shown = log.calls[skipped..].iter().map(call_line);
    log.missed_waits.into_iter().chain(note).chain(shown).collect()
}

fn call_line(call: &Call) -> String {
    let mut line = format!("{}. {} {}", call.number, call.region, call.operation);
    line.extend(call.key.as_ref().map(|key| format!(" {key}")));
    line += &match (call.status, &call.error) {
        (None, _) => ": no response".to_owned(),
        (Some(status), None) => format!(": {status}"),
        (Some(status), Some(error)) => format!(": {status} {error}"),
    };
    line.extend(call.fault.map(|fault| format!(" (fault {fault})")));
    let role = call.undeclared_role.as_ref();
    line.extend(role.map(|role| format!(" (undeclared role {role})")));
    let summary = call.decision.iter().flat_map(|decision| &decision.summary);
    line.extend(summary.map(|text| format!("\n       {text}")));
    line
}

fn fault_lines(status: FaultStatus) -> Vec<String> {
    let stopped = status.nodes.iter().filter(|node| !node.running);
    let stopped = stopped.map(|node| format!("{}: {}", node.node, node.process));
    status.faults.iter().map(fault_line).chain(stopped).collect()
}

fn fault_line(fault: &ActiveFault) -> String {
    let (number, holder) = (fault.number, &fault.holder);
    let (description, effects) = (&fault.description, &fault.effects);
    format!("fault {number}, {holder}: {description}; {effects}")
}
