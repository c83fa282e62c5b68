//! Reads the Regions' Raft logs after a run on real processes, and extracts the primary changes of multi-Region keys
//! and the messages between Regions. The `one-primary` checker uses them to order events across Regions.

use std::path::Path;

use keyrum_control::admin_client::{AdminClient, AdminError};
use keyrum_lab::experiment::{LogEvent, LogStep, RegionLog};
use keyrum_server::history::sent_destinations;
use keyrum_types::LogIndex;
use serde_json::Value;

use crate::processes;

/// Returns the log of each Region, from the node whose log reaches back furthest. A Region is omitted if none of its
/// nodes responds. A run with one Region returns no logs.
pub(crate) async fn read(data_dir: &Path) -> Vec<RegionLog> {
    let Ok(injector) = processes::injector(data_dir) else {
        return Vec::new();
    };
    let regions = injector.regions();
    if regions.len() < 2 {
        return Vec::new();
    }

    let mut logs = Vec::new();
    for region in regions {
        let mut longest: Option<RegionLog> = None;
        for name in injector.nodes_of(region) {
            // A log that begins at its first index is complete, so no other node can reach further back.
            if longest.as_ref().is_some_and(|log| log.begins <= 1) {
                break;
            }
            // If a node does not respond, try the next one.
            let Ok(log) = read_from_node(&injector.nodes[&name], region.as_str()).await else {
                continue;
            };
            if longest.as_ref().is_none_or(|longest| log.begins < longest.begins) {
                longest = Some(log);
            }
        }
        logs.extend(longest);
    }
    logs
}

/// Reads one node's whole log page by page, and keeps the primary changes and the messages.
async fn read_from_node(admin: &AdminClient, region: &str) -> Result<RegionLog, AdminError> {
    let mut log = RegionLog { region: region.to_owned(), begins: 0, steps: Vec::new() };
    let mut next_page_index: Option<LogIndex> = Some(0);
    while let Some(first_index) = next_page_index {
        let page = admin.log(first_index).await?;
        // A later page may report a later first index, because old entries are purged while the log is read.
        log.begins = log.begins.max(page.begins);
        for entry in &page.entries {
            let (index, events) = (entry.index, entry.events.iter());
            let steps = events.flat_map(|event| parse_event(event, region));
            log.steps.extend(steps.map(|what| LogStep { index, event: what }));
        }
        next_page_index = page.next;
    }
    Ok(log)
}

/// Returns the primary changes and the messages in one event of the log. An event's outgoing messages are ordered after
/// its state change.
fn parse_event(event: &Value, region: &str) -> Vec<LogEvent> {
    let mut steps = Vec::new();
    // Determine whether this Region's key is the primary after the event. `None` means that the event does not say.
    // `MessageTaken` means that the Region applied a message from another Region.
    let primary = match event["event"].as_str() {
        Some("MessageTaken") => {
            steps.push(LogEvent::Applied {
                from: event["from"].as_str().unwrap_or_default().to_owned(),
                number: event["number"].as_u64().unwrap_or_default(),
            });
            None
        }
        Some("KeyCreated") => event["multi_region"].as_str().map(|role| role == "PRIMARY"),
        Some("KeyDeleted") => Some(false),
        _ => event["primary"].as_str().map(|primary| primary == region),
    };

    let key = event["key"]["id"].as_str();
    if let (Some(primary), Some(key)) = (primary, key)
        && key.starts_with("mrk-")
    {
        steps.push(if primary { LogEvent::Primary(key.to_owned()) } else { LogEvent::NotPrimary(key.to_owned()) });
    }

    steps.extend(sent_destinations(event).map(|region| LogEvent::Sent(region.to_owned())));
    steps
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Catches a message that is ordered before the change that it announces, and primary changes reported for
    /// single-Region keys.
    #[test]
    fn an_event_changes_the_primary_before_it_sends_messages() {
        let parse = |event: Value| parse_event(&event, "us-east-1");
        let key = json!({ "account": "000000000000", "id": "mrk-1" });
        let stepped_down = json!({
            "event": "PrimarySteppedDown", "key": key, "primary": "eu-west-1",
            "sent": ["eu-west-1: record 1.3", "us-west-2: record 1.3"],
        });
        let sent = |to: &str| LogEvent::Sent(to.to_owned());
        let no_primary = || LogEvent::NotPrimary("mrk-1".to_owned());
        assert_eq!(parse(stepped_down), [no_primary(), sent("eu-west-1"), sent("us-west-2")]);
        let applied = json!({ "event": "MessageTaken", "from": "eu-west-1", "number": 7 });
        let from = "eu-west-1".to_owned();
        assert_eq!(parse(applied), [LogEvent::Applied { from, number: 7 }]);
        let created = |role: Value, id: &str| {
            parse(json!({
                "event": "KeyCreated", "key": { "id": id }, "multi_region": role,
            }))
        };
        let primary = LogEvent::Primary("mrk-1".to_owned());
        assert_eq!(created(json!("PRIMARY"), "mrk-1"), [primary]);
        assert_eq!(created(Value::Null, "1"), []);
        let deleted = |id: &str| parse(json!({ "event": "KeyDeleted", "key": { "id": id } }));
        assert_eq!(deleted("mrk-1"), [no_primary()]);
        assert_eq!(deleted("1"), []);
    }
}
