//! Renders the [`Report`] of `keyrum failover check` as HTML and as JUnit XML.
//!
//! The text and the JSON come from the same value, so the four formats cannot disagree.

mod page;
mod picture;
mod test_cases;

use keyrum_control::failover::{Accepted, Finding, Judged, JudgedKind, NotSeenKind, Provenance, Report, Status};
use serde_json::Value;

pub use self::page::html;
pub use self::test_cases::junit;

fn status_label(status: Status) -> &'static str {
    match status {
        Status::Broken => "Breaks",
        Status::Unchecked => "Unchecked",
        Status::Deferred => "Deferred",
        Status::Accepted => "Accepted",
        Status::Ok => "Survives",
        Status::Unused => "Not in use",
    }
}

fn not_seen_label(kind: NotSeenKind) -> &'static str {
    match kind {
        NotSeenKind::Gap => "Gap",
        NotSeenKind::Consumer => "Consumer",
        NotSeenKind::Assumption => "Assumption",
    }
}

/// Returns a name that tells a verdict from the others of its outage. One resource can have several copies.
fn title(judged: &Judged) -> String {
    match (judged.kind, &judged.members[..]) {
        (JudgedKind::Copy, [_, target]) => format!("{}, copied to {}", judged.name, target.region),
        _ => judged.name.clone(),
    }
}

/// Returns the findings behind a verdict, the worst first.
fn findings_of<'r>(report: &'r Report, judged: &'r Judged) -> impl Iterator<Item = &'r Finding> {
    let outages = report.outages.iter().filter(|outage| outage.lost == judged.lost);
    outages.flat_map(|outage| judged.findings.iter().filter_map(|index| outage.findings.get(*index)))
}

/// Returns why something is accepted, and what that includes.
fn reason(accepted: &Accepted) -> String {
    let mut lines = accepted.reasons.clone();
    if lines.is_empty() {
        lines.push("No reason is given.".to_owned());
    }
    lines.extend(accepted.failures.iter().map(|failure| format!("This also accepts that {failure}.")));
    lines.join("\n")
}

/// Returns the name and the value of each setting.
fn settings(provenance: &Provenance) -> impl Iterator<Item = (&String, String)> {
    provenance.settings.iter().map(|(name, value)| (name, setting_text(value)))
}

fn setting_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => Vec::from_iter(items.iter().map(setting_text)).join(", "),
        Value::Object(pairs) => {
            Vec::from_iter(pairs.iter().map(|(name, value)| format!("{name}={}", setting_text(value)))).join(", ")
        }
        other => other.to_string(),
    }
}
