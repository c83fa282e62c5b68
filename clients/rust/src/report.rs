//! The report that is printed after a failed test.

use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::control::CallLog;
use crate::faults::FaultStatus;
use crate::http::Request;
use crate::{ActiveFault, Call, Cluster, QUERY_TIMEOUT};

/// How many of the most recent calls and ended faults to show.
const CALLS_SHOWN: usize = 50;
const ENDED_FAULTS_SHOWN: usize = 10;

/// The faults whose guards have ended since the last reset or restore. A panic drops guards before their cluster, so
/// these faults are no longer active when the report is printed.
#[derive(Debug, Default)]
pub(crate) struct EndedFaults(Mutex<Vec<EndedFault>>);

#[derive(Debug)]
struct EndedFault {
    number: u64,
    description: String,
    was_active_at_panic: bool,
}

impl EndedFaults {
    fn faults(&self) -> MutexGuard<'_, Vec<EndedFault>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn record(&self, number: u64, description: &str) {
        let mut faults = self.faults();
        if faults.len() == ENDED_FAULTS_SHOWN {
            faults.remove(0);
        }
        let was_active_at_panic = std::thread::panicking();
        faults.push(EndedFault { number, description: description.to_owned(), was_active_at_panic });
    }

    pub(crate) fn clear(&self) {
        self.faults().clear();
    }
}

/// The response to `POST /_keyrum/diagnosis`.
#[derive(Default, Deserialize)]
struct Diagnosis {
    causes: Vec<String>,
}

impl Cluster {
    /// Returns the text that is printed when a test panics: the causes that Keyrum knows, the requests to other services
    /// that a fault failed, the recent KMS calls, the active faults, the faults whose guards have ended, and the end of
    /// the cluster's output. A failed query is reported in the text.
    pub fn report(&self) -> String {
        let causes = self.causes();
        let mut report = if causes.is_empty() { String::new() } else { section("Likely causes", &causes) };

        let calls = self.query("calls", |mut log: CallLog| {
            log.missed_waits.retain(|line| !causes.contains(line));
            log.other_failures.retain(|line| !causes.contains(line));
            if !log.other_failures.is_empty() {
                report += &section("Failed requests to other services", &log.other_failures);
            }
            call_lines(log, self.is_explored())
        });
        report += &section("KMS calls", &calls);

        report += &section("Active faults", &self.query("faults", fault_lines));
        let describe = |fault: &EndedFault| format!("fault {}: {}", fault.number, fault.description);
        let ended = Vec::from_iter(self.ended_faults.faults().iter().map(describe));
        if !ended.is_empty() {
            report += &section("Faults of scopes that have ended", &ended);
        }

        let output = self.output();
        let project = self.facts().project.as_ref().map(|file| file.display().to_string());
        if let Some(project) = project.filter(|project| !output.contains(project)) {
            report += &section("Project file", &[project]);
        }
        if !output.is_empty() {
            report += &format!("The cluster's output ends with:\n{output}\n");
        }
        report
    }

    /// Returns what Keyrum knows about the cause of a failure. A cluster that has stopped knows nothing.
    fn causes(&self) -> Vec<String> {
        if self.is_explored() {
            return Vec::new();
        }
        let number_at_panic = |fault: &EndedFault| fault.was_active_at_panic.then_some(fault.number);
        let faults = Vec::from_iter(self.ended_faults.faults().iter().filter_map(number_at_panic));

        let request = Request::new("POST", "diagnosis").json(&json!({ "faults": faults })).timeout(QUERY_TIMEOUT);
        self.send(request).and_then(|response| response.json::<Diagnosis>()).unwrap_or_default().causes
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

/// Describes the most recent calls. Under the explorer, it omits messages, and lists each repetition.
fn call_lines(mut log: CallLog, is_explored: bool) -> Vec<String> {
    if is_explored {
        log.calls.iter_mut().for_each(|call| call.message = None);
    }
    let described = Vec::from_iter(log.calls.iter().map(|call| (call.number, describe_call(call))));
    let runs = Vec::from_iter(described.chunk_by(|(_, text), (_, next)| text == next && !is_explored));

    let (skipped, shown) = runs.split_at(runs.len().saturating_sub(CALLS_SHOWN));
    let omitted = log.dropped + skipped.iter().map(|run| run.len()).sum::<usize>();
    let note = (omitted > 0).then(|| format!("({omitted} earlier calls omitted)"));

    let shown = shown.iter().map(|run| {
        let (first, text) = &run[0];
        match run {
            [_, .., (last, _)] => format!("{first}-{last}. {} times: {text}", run.len()),
            _ => format!("{first}. {text}"),
        }
    });
    log.missed_waits.into_iter().chain(note).chain(shown).collect()
}

fn describe_call(call: &Call) -> String {
    let mut line = format!("{} {}", call.region, call.operation);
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
    line.extend(call.message.iter().chain(summary).map(|text| format!("\n       {text}")));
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
