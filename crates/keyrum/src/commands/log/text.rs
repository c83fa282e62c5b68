//! Formats history entries as human-readable text.
//!
//! An entry has `links` only if the query merges one multi-Region key's history from all Regions. The links connect the
//! entry to the messages that it received from other Regions or sent to them.

use std::time::{Duration, UNIX_EPOCH};

use keyrum_control::history::{Coverage, DeliveryStatus, RegionEntry};
use keyrum_server::history::LogEntry;
use serde_json::Value;

/// Returns a line for the entry, and one for each of its events and sent messages.
pub(super) fn describe(entry: &RegionEntry) -> String {
    let LogEntry { index, at_ms, caller, command, events, .. } = &entry.logged;

    // The entry's own line.
    let mut text = format!("{index:>8}  {}  ", format_time(*at_ms));
    if entry.links.is_some() {
        text.push_str(&format!("{}  ", entry.region));
    }
    text.push_str(command);
    text.extend(caller.iter().map(|arn| format!(" by {arn}")));
    for (position, received) in entry.links.iter().flat_map(|links| &links.received).enumerate() {
        text.push_str(&format!("{} {}", if position == 0 { " from" } else { "," }, received.from));
        text.extend(received.sent_at.map(|index| format!(" entry {index}")));
    }
    text.push('\n');

    // One line for each event.
    for event in events {
        let fields =
            event.as_object().into_iter().flatten().filter(|(name, value)| *name != "event" && !value.is_null());
        // In one key's merged history, its ID is redundant and messages have lines of their own.
        let is_noise = |name: &str, value: &Value| {
            ["key", "epoch", "sent"].contains(&name) || value.as_array().is_some_and(Vec::is_empty)
        };
        let mut fields: Vec<_> =
            fields.filter(|(name, value)| entry.links.is_none() || !is_noise(name, value)).collect();

        // Print the key or alias first, and keep the order of the other fields.
        fields.sort_by_key(|(name, _)| !["key", "alias"].contains(&name.as_str()));
        let fields: Vec<_> = fields
            .into_iter()
            .map(|(name, value)| format!("{}={}", display_name(name), display_value(name, value)))
            .collect();
        let name = event["event"].as_str().unwrap_or("?");
        text.push_str(&format!("{:>10}{name} {}\n", "", fields.join(" ")));
    }

    // One line for each message that the entry sent to another Region.
    for sent in entry.links.iter().flat_map(|links| &links.sent) {
        let outcome = match (sent.state, sent.received_at) {
            (_, Some(index)) => format!("received at {index}"),
            (DeliveryStatus::Pending, _) => "not delivered yet".to_owned(),
            (DeliveryStatus::NoEffect, _) => "no effect".to_owned(),
            (DeliveryStatus::Received | DeliveryStatus::Unknown, None) => "delivery unknown".to_owned(),
        };
        text.push_str(&format!("{:>10}-> {}: {} ({outcome})\n", "", sent.to, sent.what));
    }
    text
}

/// Describes which log entries of a Region were searched, and which may be missing. The searched range is from
/// `coverage.begins` up to and including `coverage.through`.
pub(super) fn describe_coverage(coverage: &Coverage, is_diverged: bool) -> String {
    if let Some(error) = &coverage.error {
        return format!("the history is unavailable: {error}");
    }

    let mut clauses = Vec::new();
    if is_diverged {
        clauses.push("the history lacks the writes that the Region has lost".to_owned());
    } else if coverage.is_complete() && coverage.has_quorum {
        clauses.push("the history is complete".to_owned());
    }
    if coverage.begins > 1 {
        clauses.push(format!(
            "the history begins at log entry {}, and earlier entries are not available",
            coverage.begins
        ));
    }
    let gaps = coverage.gaps.iter();
    clauses.extend(gaps.map(|gap| format!("the history has a gap from log entry {} to {}", gap.from, gap.through)));

    match (coverage.unreachable.is_empty(), coverage.is_complete()) {
        (false, false) => {
            clauses.push(format!("nodes that do not respond may have more ({})", coverage.unreachable.join(", ")))
        }
        (true, false) if !coverage.gaps.is_empty() => clauses.push("no node has the missing entries".to_owned()),
        _ => {}
    }
    if !coverage.has_quorum {
        clauses.push(format!("the Region has no quorum, so entries after {} may be missing", coverage.through));
    }
    clauses.join("; ")
}

/// Returns a field's name for display. Timestamps are printed as dates, so they lose the suffix `_ms`.
fn display_name(name: &str) -> &str {
    name.strip_suffix("_ms").filter(|name| ["due", "now", "next"].contains(name)).unwrap_or(name)
}

/// Formats a field's value: a timestamp as a date, a key as its ID, a single word without quotes, and anything else as
/// JSON.
fn display_value(name: &str, value: &Value) -> String {
    match (name, value) {
        ("due_ms" | "now_ms" | "next_ms", Value::Number(ms)) => format_time(ms.as_u64().unwrap_or(0)),
        (_, Value::Object(key)) if key.contains_key("id") => key["id"].as_str().unwrap_or("?").to_owned(),
        (_, Value::String(text)) if !text.is_empty() && !text.contains(char::is_whitespace) => text.clone(),
        _ => value.to_string(),
    }
}

/// Formats milliseconds since 1970 as an RFC 3339 time.
pub(crate) fn format_time(ms: u64) -> String {
    let end_of_9999 = Duration::from_secs(253_402_300_799);
    let since_epoch = Duration::from_millis(ms).min(end_of_9999);
    humantime::format_rfc3339_millis(UNIX_EPOCH + since_epoch).to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Catches a history that people cannot read, or that hides what a command did.
    #[test]
    fn entries_are_readable() {
        let entry = json!({
            "region": "us-east-1",
            "index": 12,
            "at_ms": 1_700_000_000_123_u64,
            "caller": "arn:aws:iam::000000000000:root",
            "command": "ScheduleKeyDeletion",
            "events": [{
                "event": "KeyDeletionScheduled",
                "key": { "account": "000000000000", "id": "K" },
                "due_ms": 1_700_604_800_123_u64,
                "wait_days": 7,
            }],
        });
        assert_eq!(
            describe(&serde_json::from_value(entry).unwrap()),
            "      12  2023-11-14T22:13:20.123Z  ScheduleKeyDeletion by arn:aws:iam::000000000000:root\n          \
             KeyDeletionScheduled key=K due=2023-11-21T22:13:20.123Z wait_days=7\n"
        );
    }
}
