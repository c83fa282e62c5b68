//! Prints a report's verdicts and findings, without its notes and examples.

use keyrum_failover::{Finding, Report};
use serde::Serialize;

fn json_name(variant: impl Serialize) -> String {
    serde_json::to_value(variant).unwrap().as_str().unwrap().to_owned()
}

pub(crate) fn report_text(report: &Report) -> String {
    let mut text = format!("result {}\n", json_name(report.result));
    for outage in &report.outages {
        for key in &outage.keys {
            // The summary of any other key repeats its first finding.
            let summary = if key.findings.is_empty() { format!(": {}", key.summary) } else { String::new() };
            text += &format!("key {} {}{summary}\n", json_name(key.status), key.arn);
        }
        for copy in &outage.copies {
            let summary = if copy.findings.is_empty() { format!(": {}", copy.summary) } else { String::new() };
            text += &format!("copy {} {}{summary}\n", json_name(copy.status), copy.name);
        }
        text.extend(outage.findings.iter().map(|finding| finding_text("finding", finding)));
        text.extend(outage.warnings.iter().map(|warning| finding_text("warning", warning)));
    }
    text
}

/// Prints the report's complete lists, and its notes about acceptances.
pub(crate) fn lists_text(report: &Report) -> String {
    let mut text = String::new();
    for judged in &report.judged {
        let members = Vec::from_iter(judged.members.iter().map(|member| format!("{}={}", member.region, member.name)));
        let (kind, status) = (json_name(judged.kind), json_name(judged.status));
        text += &format!("judged {kind} {status} [{}] for [{}]\n", members.join(" "), judged.principals.join(" "));
    }
    for accepted in &report.accepted {
        let (flag, name) = (json_name(accepted.flag), &accepted.name);
        text += &format!("accepted {flag} {name} because {:?}, with {:?}\n", accepted.reasons, accepted.failures);
    }
    for not_seen in &report.not_seen {
        let name = not_seen.name.as_deref().unwrap_or("-");
        text += &format!("not-seen {} {name}: {}\n", json_name(not_seen.kind), not_seen.detail);
    }

    let is_listed = |note: &String| report.not_seen.iter().any(|not_seen| not_seen.detail == *note);
    text.extend(report.notes.iter().filter(|note| !is_listed(note)).map(|note| format!("note {note}\n")));
    text
}

fn finding_text(noun: &str, finding: &Finding) -> String {
    let Finding { status, cause, keys, problem, reason, fix, remark, .. } = finding;
    let mut text = format!("{noun} {} {} [{}]: {problem}\n", json_name(cause), json_name(status), keys.join(" "));
    for sentence in [reason, fix].into_iter().chain(remark) {
        text += &format!("  {sentence}\n");
    }
    text
}
