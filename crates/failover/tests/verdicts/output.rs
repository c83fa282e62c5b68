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
        text.extend(outage.findings.iter().map(|finding| finding_text("finding", finding)));
        text.extend(outage.warnings.iter().map(|warning| finding_text("warning", warning)));
    }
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
