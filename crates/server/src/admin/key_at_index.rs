//! Handles `GET /past`, which reconstructs a key's state at a log index by replaying the event history.
//!
//! The history holds the events that each log entry caused. A node may retain only some index ranges of it, so a key
//! can be reconstructed only if no gap lies between its creation and the requested index.
//!
//! The response shows the key as the KMS API would have returned it at that time.

use keyrum_consensus::{Group, HistoryEntry, HistoryFilter, HistorySearch, ReadMode};
use keyrum_service::KeyMetadata;
use keyrum_state::{GrantPrincipal, KeyRef, Replay, State};
use keyrum_types::{KeyId, LogIndex};
use serde_json::{Value, json};

use super::AdminError;
use crate::operations;
use crate::protocol::form::form_pairs;
use crate::protocol::json::ObjectWriter;

/// The number of history entries to read from the store at a time.
const BATCH_SIZE: usize = 1000;

/// The query parameters of `GET /past`.
struct PastQuery {
    key: KeyId,
    at: LogIndex,
    from: LogIndex,
}

impl PastQuery {
    fn parse(query: &str) -> Result<Self, AdminError> {
        let (mut key, mut at, mut from) = (None, LogIndex::MAX, 0);
        for (name, value) in form_pairs(query) {
            let invalid = || AdminError(400, format!("the query parameter {name}={value} is not valid"));
            match name.as_str() {
                "key_id" => key = Some(value.parse::<KeyId>().map_err(|_| invalid())?),
                "at" => at = value.parse().map_err(|_| invalid())?,
                "from" => from = value.parse().map_err(|_| invalid())?,
                _ => {
                    return Err(AdminError(400, format!("unknown query parameter {name}")));
                }
            }
        }
        let key = key.ok_or_else(|| AdminError(400, "the query parameter key_id is missing".to_owned()))?;
        Ok(Self { key, at, from })
    }
}

/// Returns the key `key_id` as it was after the log entry `at`. If the client knows an index before the key's creation,
/// it can pass that as `from` to shorten the replay.
pub(super) async fn key_at_index(group: &Group, query: &str) -> Result<Value, AdminError> {
    let PastQuery { key, at, from } = PastQuery::parse(query)?;
    // After a linearizable read, this node has every entry that the client may have seen on another node.
    let current_state = group.read(ReadMode::Linearizable).await;
    let current_state = current_state.map_err(|error| AdminError(503, error.to_string()))?;
    let feature_level = current_state.feature_level();
    let replay_start = find_replay_start(group, at);

    // Replay the key's events in batches, and remember the last entry that refers to the key.
    let filter = HistoryFilter { key_id: Some(key), ..HistoryFilter::default() };
    let mut remaining = Some((from.max(replay_start), at));
    let mut replayed: Option<(KeyRef, Replay)> = None;
    let mut last_entry = None;
    while let Some(range) = remaining {
        let search = HistorySearch { filter: filter.clone(), range, newest_first: false, limit: BATCH_SIZE };
        let unavailable = |reason: &dyn ToString| AdminError(503, reason.to_string());
        let batch = group.search_history(search).await.map_err(|reason| unavailable(&reason))?;
        if let Some((first, last)) = batch.gaps.first() {
            // If the search has just found damage, the replay can start after it.
            if find_replay_start(group, at) > replay_start {
                return Box::pin(key_at_index(group, query)).await;
            }
            let message = format!("The history lacks log entries {first} to {last}, which may have changed key {key}.");
            return Err(AdminError(404, message));
        }
        remaining = batch.rest;
        for entry in batch.entries {
            let mut event_keys = entry.events.iter().flat_map(|event| event.keys());
            let Some(key_ref) = event_keys.find(|key_ref| key_ref.id == key) else {
                continue;
            };
            let (_, replay) = replayed
                .get_or_insert_with(|| (key_ref, Replay::of_key(group.region().clone(), feature_level, key_ref)));
            entry.events.iter().try_for_each(|event| replay.add(event)).map_err(|error| unavailable(&error))?;
            last_entry = Some(entry);
        }
    }
    // If no entry refers to the key, either the key did not exist or its entries were trimmed. A history that begins at
    // index 0 or 1 is complete.
    let (Some((key_ref, replayed)), Some(last_entry)) = (replayed, last_entry) else {
        return Err(AdminError(
            404,
            match replay_start {
                0 | 1 => format!("no log entry up to index {at} refers to key {key}"),
                _ => history_trimmed_message(key, replay_start),
            },
        ));
    };
    let state = replayed.state();
    let deleted = last_entry
        .events
        .iter()
        .any(|event| matches!(event, keyrum_state::Event::KeyDeleted { key, .. } if *key == key_ref));
    match state.key(key_ref) {
        Some(_) => Ok(key_json(state, &current_state, key_ref, &last_entry)),
        None if deleted => Ok(json!({ "entry": entry_json(&last_entry), "deleted": true })),
        None => Err(AdminError(404, history_trimmed_message(key, replay_start))),
    }
}

/// Returns the log index at which a replay up to `at` starts. That is the start of the retained range that contains
/// `at`, or of the newest range if `at` is beyond it. If `at` is in a gap, it is the start of the next range, so
/// nothing is replayed.
fn find_replay_start(group: &Group, at: LogIndex) -> LogIndex {
    let retained = group.history_status().covered_ranges();
    let newest_end = retained.last().map(|range| range.1);
    // `within` clips the ranges to its bounds, so a range that contains `at` ends at `at`.
    let range = retained.within(0, at).last().filter(|(_, end)| *end == at || Some(*end) == newest_end);
    range.or(retained.within(at, LogIndex::MAX).first()).map_or(group.history_begins(), |(start, _)| start)
}

fn history_trimmed_message(key: KeyId, history_start: LogIndex) -> String {
    format!(
        "The retained history starts at log entry {history_start}, after key {key} was created, so the key's past states \
         cannot be reconstructed."
    )
}

fn entry_json(entry: &HistoryEntry) -> Value {
    json!({ "index": entry.index, "at_ms": entry.at.0, "caller": entry.caller, "command": entry.command })
}

/// Returns the key's state in the JSON shapes of the KMS API's responses. The replayed `state` has no identities,
/// so `current` supplies the ARNs of principals.
fn key_json(state: &State, current: &State, key_ref: KeyRef, last_entry: &HistoryEntry) -> Value {
    let key = state.key(key_ref).expect("the caller has checked that the key exists");
    let mut metadata = ObjectWriter::new();
    operations::write_metadata(&mut metadata, &KeyMetadata::from_state(key, state));
    let metadata: Value = serde_json::from_slice(&metadata.finish()).unwrap_or_default();

    let aliases = state.aliases_of(key_ref, None).map(|(alias, _)| json!({ "AliasName": alias.as_str() }));
    let tags = key.tags.iter().map(|(name, value)| json!({ "TagKey": name, "TagValue": value }));
    let grants = state.grants_on(key_ref, None).map(|grant| {
        let (aws, service) = match current.unbind_grant(&grant.terms).grantee {
            GrantPrincipal::Aws(arn) => (Some(arn), None),
            GrantPrincipal::Service(name) => (None, Some(name)),
        };
        json!({
            "GrantId": grant.id.to_string(),
            "Name": grant.terms.name,
            "GranteePrincipal": aws,
            "GranteeServicePrincipal": service,
            "Operations": grant.terms.operations.iter().map(|item| item.name()).collect::<Vec<_>>(),
        })
    });

    let rotation = state.rotation(key_ref);
    let automatic = rotation.and_then(|rotation| rotation.automatic);
    let material_id = key.current_material().map(|material| material.id);
    let rotations = rotation.map_or(&[][..], |rotation| &rotation.rotations);
    let materials = key.materials.iter().map(|material| {
        let rotated = rotations.iter().find(|item| item.material == material.id);
        json!({
            "KeyMaterialId": material.id.to_string(),
            "KeyMaterialState": if Some(material.id) == material_id { "CURRENT" } else { "NON_CURRENT" },
            "RotationDate": rotated.map(|item| item.at.0 / 1000),
            "RotationType": rotated.map(|item| item.kind.name()),
        })
    });

    json!({
        "entry": entry_json(last_entry),
        "KeyMetadata": metadata,
        "Policy": current.key_policy_document(key),
        "Aliases": aliases.collect::<Vec<_>>(),
        "Tags": tags.collect::<Vec<_>>(),
        "Grants": grants.collect::<Vec<_>>(),
        "Rotation": {
            "KeyRotationEnabled": automatic.is_some(),
            "RotationPeriodInDays": automatic.map(|automatic| automatic.period.days()),
            "NextRotationDate": automatic.map(|automatic| automatic.next.0 / 1000),
        },
        "Materials": materials.collect::<Vec<_>>(),
    })
}
