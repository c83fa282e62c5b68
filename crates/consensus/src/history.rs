//! The event history, which records the events of each applied log entry and outlives the Raft log.
//!
//! This module defines the history's entries and their stored form, the *row*. A row may include the entry's *origin*,
//! which is the request that caused it, and the source identity of the caller's session. A log entry has no row if its
//! command was rejected, was a duplicate or caused no events.

pub(crate) mod audit;
pub(crate) mod backfill;
mod damage;
pub(crate) mod past_states;
pub(crate) mod replay_bases;
pub(crate) mod rows;
pub(crate) mod search;

use std::io;

use keyrum_peers::codec;
use keyrum_state::{Caller, CallerDetails, Event, Feature, Proposal, RequestId};
use keyrum_store::LogRow;
use keyrum_types::{AccountId, LogIndex, NodeId, UnixMillis, byte_string};
use serde::{Deserialize, Serialize};

/// The history's entry for one applied command and its events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// The entry's position in the Region's log.
    pub index: LogIndex,
    /// The Region's clock when it was applied.
    pub at: UnixMillis,
    /// The caller's ARN, or `None` if the Region issued the command itself.
    pub caller: Option<String>,
    /// The command's name.
    pub command: String,
    /// The events that the command caused.
    pub events: Vec<Event>,
    /// The request that caused the entry, or `None` if the Region was below feature level 4.
    pub origin: Option<HistoryOrigin>,
}

/// The request that caused a history entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryOrigin {
    /// The proposal's ID, which names the node that received the request.
    pub request: RequestId,
    /// The caller's account, or `None` if the Region issued the command itself.
    pub account: Option<AccountId>,
    /// Details of the caller and the request, without the session policies.
    pub details: CallerDetails,
    /// The source identity of the caller's session. Only the format [`codec::WITH_SOURCE_IDENTITY`] stores it.
    #[serde(skip)]
    pub source_identity: Option<String>,
}

/// The stored form of a history entry, whose log index is the row's key. In the format [`codec::WITH_ORIGIN`], a
/// [`HistoryOrigin`] follows it.
#[derive(Serialize, Deserialize)]
pub(crate) struct HistoryRow {
    at: UnixMillis,
    caller: Option<String>,
    command: String,
    #[serde(with = "byte_string")]
    events: Vec<u8>,
}

impl HistoryEntry {
    /// Decodes a row of the history.
    pub fn from_row(row: &LogRow) -> Result<Self, io::Error> {
        let entry = Self::from_row_if_received_by(row, None)?;
        Ok(entry.expect("without a node filter, every row yields an entry"))
    }

    /// Decodes a row. If `received_by` is given, returns `None` unless that node received the entry's request.
    pub(crate) fn from_row_if_received_by(
        row: &LogRow,
        received_by: Option<NodeId>,
    ) -> Result<Option<Self>, io::Error> {
        let (stored, origin) = match codec::format_of(&row.bytes) {
            Some(codec::WITH_ORIGIN) => {
                let (stored, origin): (HistoryRow, HistoryOrigin) = codec::decode_as(codec::WITH_ORIGIN, &row.bytes)?;
                (stored, Some(origin))
            }
            Some(codec::WITH_SOURCE_IDENTITY) => {
                let (stored, mut origin, source_identity): (HistoryRow, HistoryOrigin, String) =
                    codec::decode_as(codec::WITH_SOURCE_IDENTITY, &row.bytes)?;
                origin.source_identity = Some(source_identity);
                (stored, Some(origin))
            }
            _ => (codec::decode(&row.bytes)?, None),
        };

        let origin_node = origin.as_ref().map(|origin| origin.request.node);
        if received_by.is_some() && origin_node != received_by {
            return Ok(None);
        }

        let events = keyrum_state::codec::decode_events(&stored.events).map_err(io::Error::other)?;
        let HistoryRow { at, caller, command, .. } = stored;
        Ok(Some(Self { index: row.index, at, caller, command, events, origin }))
    }
}

/// Encodes the history row of an applied proposal. Below feature level 4 (`Feature::CallerDetails`), the row omits its
/// origin, because some members may read only the first format.
pub(crate) fn encode_history_row(context: EntryContext, events: &[Event]) -> Vec<u8> {
    let EntryContext { proposal, at, level } = context;

    // Only a Region at feature level 13 accepts a session with a source identity, so every member can read the row.
    let source_identity = proposal.caller.as_ref().and_then(Caller::source_identity).map(str::to_owned);
    let (caller, account, mut details) = match proposal.caller {
        Some(caller) => (Some(caller.arn), Some(caller.account), caller.details),
        None => (None, None, CallerDetails::default()),
    };

    let row = HistoryRow {
        at,
        command: proposal.command.name().to_owned(),
        caller,
        events: keyrum_state::codec::encode_events(events),
    };
    if !Feature::CallerDetails.applies_at(level) {
        return codec::encode(&row);
    }

    // Session policies describe what the caller may do and not what it did, so the history omits them.
    details.session_policies.clear();
    let origin = HistoryOrigin { request: proposal.request, account, details, source_identity };
    match &origin.source_identity {
        Some(name) => codec::encode_as(codec::WITH_SOURCE_IDENTITY, &(row, &origin, name)),
        None => codec::encode_as(codec::WITH_ORIGIN, &(row, origin)),
    }
}

/// The inputs of a history row other than its events.
pub(crate) struct EntryContext {
    pub(crate) proposal: Proposal,
    /// The Region's clock after the entry was applied.
    pub(crate) at: UnixMillis,
    /// The Region's feature level after the entry was applied.
    pub(crate) level: u32,
}

#[cfg(test)]
mod tests {
    use keyrum_state::{Caller, Command, State, command};
    use keyrum_types::Region;

    use super::*;

    /// The node that received the request in these tests.
    const RECEIVER: NodeId = 2;
    const OTHER_NODE: NodeId = 1;

    fn proposal(region: &Region) -> Proposal {
        let mut caller = Caller::root(region, "111122223333".parse().unwrap());
        caller.details.request = [7; 16];
        caller.details.session_policies = vec!["{}".to_owned()];
        Proposal {
            request: RequestId { node: RECEIVER, boot: 1, sequence: 0 },
            caller: Some(caller),
            now: UnixMillis(1),
            command: Command::AdvanceClock(command::AdvanceClock { by_ms: 1 }),
        }
    }

    /// Catches rows of older versions that can no longer be read, new rows in a Region where older versions may still
    /// run, and an entry that is attributed to a node that did not receive its request.
    #[test]
    fn history_rows_have_two_formats() {
        let region: Region = "us-east-1".parse().unwrap();
        let mut state = State::new(region.clone());
        let events = vec![Event::ClockAdvanced { by_ms: 1 }];
        let row = |state: &State| LogRow {
            index: 5,
            bytes: encode_history_row(
                EntryContext { proposal: proposal(&region), at: state.clock(), level: state.feature_level() },
                &events,
            )
            .into(),
        };

        // At the initial feature level, a row has format 1. It has no origin, so it is attributed to no node.
        let old = row(&state);
        assert_eq!(codec::format_of(&old.bytes), Some(1));
        let entry = HistoryEntry::from_row(&old).unwrap();
        assert_eq!((entry.index, &entry.events, &entry.origin), (5, &events, &None));
        assert_eq!(entry.caller.as_deref(), Some("arn:aws:iam::111122223333:root"));
        assert_eq!(HistoryEntry::from_row_if_received_by(&old, Some(RECEIVER)).unwrap(), None);

        // At the higher level, a row records its origin, without the session policies.
        let raise = Proposal {
            caller: None,
            command: Command::RaiseFeatureLevel(command::RaiseFeatureLevel { level: Feature::CallerDetails.level() }),
            ..proposal(&region)
        };
        keyrum_state::apply(&mut state, &raise).outcome.unwrap();
        let new = row(&state);
        let entry = HistoryEntry::from_row_if_received_by(&new, Some(RECEIVER)).unwrap().unwrap();
        let origin = entry.origin.unwrap();
        assert_eq!((origin.request.node, origin.details.request), (RECEIVER, [7; 16]));
        assert_eq!(origin.account, "111122223333".parse().ok());
        assert!(origin.details.session_policies.is_empty());
        assert_eq!(HistoryEntry::from_row_if_received_by(&new, Some(OTHER_NODE)).unwrap(), None);
        assert_eq!(HistoryEntry::from_row(&new).unwrap().events, events);
    }
}
