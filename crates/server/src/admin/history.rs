//! The routes of the admin API that read the event history: the events that each log entry caused, which a node keeps
//! after snapshots have compacted its log. A node's history can have gaps.

mod events;
mod messages;

use keyrum_consensus::{Group, HistoryEntry, HistoryFilter, HistoryMatches, HistorySearch};
use keyrum_service::Service;
use keyrum_state::{Event, State};
use keyrum_types::LogIndex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use self::events::{event_json, sent_destinations};
pub use self::messages::{Exchange, ReceivedMessage, SentMessage};
use super::{AdminError, recovery_body};
use crate::protocol::form::form_pairs;

/// The most entries in one response.
const ENTRIES_MAX: usize = 1000;

/// The body of `POST /log`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LogRequest {
    /// The filter, index range, order and limit of the search.
    pub search: HistorySearch,
    /// Whether to include the messages that Regions exchanged about the filter's multi-Region key.
    pub with_messages: bool,
}

/// The response to `POST /log`.
#[derive(Debug, Serialize, Deserialize)]
pub struct LogResponse {
    /// The result of the search.
    pub matches: HistoryMatches<LogEntry>,
    /// The first log index that the node still had after the search.
    pub begins: LogIndex,
    /// The undelivered messages about the key. Empty unless the request set `with_messages`.
    pub waiting: Vec<SentMessage>,
}

/// The response to `GET /log`.
#[derive(Debug, Serialize, Deserialize)]
pub struct LogPage {
    /// The first log index for which the node still has events.
    pub begins: LogIndex,
    /// The entries, oldest first.
    pub entries: Vec<LogEntry>,
    /// The log index at which the next page starts, if there is one.
    pub next: Option<LogIndex>,
}

/// A history entry in the form that is shown to users.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    /// Its position in the Region's log.
    pub index: LogIndex,
    /// The Region's clock, in milliseconds since 1970.
    pub at_ms: u64,
    /// The caller's ARN. `None` if the Region issued the command itself.
    pub caller: Option<String>,
    /// The command's name.
    pub command: String,
    /// The events that concern the key and alias of the filter.
    pub events: Vec<Value>,
    /// The messages about the key that this entry received from other Regions or sent to them, if they were requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exchanges: Vec<Exchange>,
}

/// Handles `POST /log`, which runs one step of a search. The client continues with the index range in the result's
/// `rest`.
pub(super) async fn search(service: &Service, request: LogRequest) -> Result<Value, AdminError> {
    let group = service.group();
    // Messages are listed only on request, and only for a search by key.
    let key = if request.with_messages { request.search.filter.key_id } else { None };
    let matches = run_search(group, request).await?;
    let waiting = match key {
        Some(key) => service.inspect_state(move |state| messages::undelivered(state, key)).await,
        None => Vec::new(),
    };
    let begins = group.history_status().ranges.first().map_or(0, |range| range.0);
    Ok(json!(LogResponse { matches, begins, waiting }))
}

/// Handles `GET /log`. Returns one page of the history after its last gap.
pub(super) async fn page(group: &Group, query: &str) -> Result<Value, AdminError> {
    let (mut from, mut filter) = (0, HistoryFilter::default());
    for (name, value) in form_pairs(query) {
        let invalid = |expected: &str| AdminError(400, format!("the query parameter {name}={value} is not {expected}"));
        match name.as_str() {
            "from" => from = value.parse().map_err(|_| invalid("a log index"))?,
            "key_id" => filter.key_id = Some(value.parse().map_err(|_| invalid("a key ID"))?),
            _ => return Err(AdminError(400, format!("unknown query parameter {name}"))),
        }
    }
    loop {
        let begins = group.history_begins();
        let range = (begins.max(from), LogIndex::MAX);
        let search = HistorySearch { filter: filter.clone(), range, newest_first: false, limit: ENTRIES_MAX };
        let result = run_search(group, LogRequest { search, with_messages: false }).await?;
        // A search that finds damage moves the last gap.
        if result.gaps.is_empty() {
            return Ok(json!(LogPage { begins, entries: result.entries, next: result.rest.map(|(next, _)| next) }));
        }
    }
}

/// Handles `POST /log/rows`. Returns the undecoded rows from a log index on, in binary.
pub(super) async fn rows(group: &Group, from: LogIndex) -> Result<Value, AdminError> {
    let rows = group.history_chunk(from).await;
    Ok(recovery_body(&rows.map_err(|reason| AdminError(503, reason.to_string()))?))
}

/// Searches the history for at most [`ENTRIES_MAX`] entries, and converts them to the form that is shown to users.
async fn run_search(group: &Group, request: LogRequest) -> Result<HistoryMatches<LogEntry>, AdminError> {
    let LogRequest { mut search, with_messages } = request;
    search.limit = search.limit.clamp(1, ENTRIES_MAX);
    let filter = search.filter.clone();
    let result = group.search_history(search).await;
    let HistoryMatches { entries, bytes, rest, indexing, gaps } =
        result.map_err(|reason| AdminError(503, reason.to_string()))?;
    let state = group.state();
    let entries = entries.iter().map(|entry| to_log_entry(&state, entry, &filter, with_messages)).collect();
    Ok(HistoryMatches { entries, bytes, rest, indexing, gaps })
}

fn to_log_entry(state: &State, entry: &HistoryEntry, filter: &HistoryFilter, with_messages: bool) -> LogEntry {
    let shown = entry.events.iter().filter(|event| filter.matches_event(event));
    let to_json = |event: &Event| match (event, filter.key_id) {
        // One event records the uses of many keys.
        (Event::KeyUsesRecorded { uses }, Some(id)) => {
            let uses = uses.iter().filter(|key_use| key_use.key.id == id).cloned().collect();
            event_json(state, &Event::KeyUsesRecorded { uses })
        }
        _ => event_json(state, event),
    };
    let exchanges = match filter.key_id {
        Some(key) if with_messages => messages::exchanges(entry, key),
        _ => Vec::new(),
    };
    LogEntry {
        index: entry.index,
        at_ms: entry.at.0,
        caller: entry.caller.clone(),
        command: entry.command.clone(),
        events: shown.map(to_json).collect(),
        exchanges,
    }
}

#[cfg(test)]
mod tests {
    use keyrum_state::{KeyRef, KeyUse, LastUse};
    use keyrum_types::{AliasName, CryptographicOperation, KeyId, UnixMillis};

    use super::*;

    /// Catches a search for one key that returns another key's events, or that misses an alias that was moved.
    #[test]
    fn a_search_finds_all_events_of_a_key() {
        let key = |byte| KeyRef { account: "000000000000".parse().unwrap(), id: KeyId::single_region([byte; 16]) };
        let (one, other) = (key(1), key(2));
        let entry = HistoryEntry {
            index: 7,
            at: UnixMillis(1),
            caller: Some("arn:me".to_owned()),
            command: "Something".to_owned(),
            events: vec![
                Event::KeyEnabled { key: one },
                Event::AliasUpdated {
                    alias: AliasName::new("alias/a").unwrap(),
                    previous: one,
                    target: other,
                    at: UnixMillis(1),
                },
                Event::KeyDisabled { key: other },
                Event::ClockAdvanced { by_ms: 1 },
            ],
            origin: None,
        };
        let names = |key_id: Option<KeyId>| {
            let filter = HistoryFilter { key_id, ..HistoryFilter::default() };
            let with_messages = false;
            let state = State::new("us-east-1".parse().unwrap());
            let events = to_log_entry(&state, &entry, &filter, with_messages).events.into_iter();
            let names = events.map(|event| event["event"].as_str().unwrap().to_owned());
            filter.matches(&entry).then(|| names.collect::<Vec<_>>())
        };
        assert_eq!(names(None).unwrap().len(), 4);
        assert_eq!(names(Some(one.id)).unwrap(), ["KeyEnabled", "AliasUpdated"]);
        assert_eq!(names(Some(other.id)).unwrap(), ["AliasUpdated", "KeyDisabled"]);
        assert_eq!(names(Some(key(3).id)), None);
    }

    /// Catches a key's history that shows the uses of other keys, which were recorded in the same event.
    #[test]
    fn a_search_shows_only_the_uses_of_its_key() {
        let key = |byte| KeyRef { account: "000000000000".parse().unwrap(), id: KeyId::single_region([byte; 16]) };
        let last = LastUse { at: UnixMillis(1), operation: CryptographicOperation::Encrypt, request: [0; 16] };
        let uses = [1, 2].map(|byte| KeyUse { key: key(byte), last }).into();
        let events = vec![Event::KeyUsesRecorded { uses }];
        let entry =
            HistoryEntry { index: 7, at: UnixMillis(1), caller: None, command: String::new(), events, origin: None };
        let filter = HistoryFilter { key_id: Some(key(2).id), ..HistoryFilter::default() };

        let state = State::new("us-east-1".parse().unwrap());
        let shown = to_log_entry(&state, &entry, &filter, false).events[0]["uses"].to_string();
        assert!(shown.contains(&key(2).id.to_string()) && !shown.contains(&key(1).id.to_string()), "{shown}");
    }
}
