//! Reports the delivery progress of this Region's messages to other Regions.
//!
//! Two control operations for tests use this: `settle` waits until all changes have propagated, and `step` releases one
//! message that the `hold` fault is holding back.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use keyrum_consensus::ReadMode;
use keyrum_state::{KeyStoreConnection, Message, State};
use keyrum_types::Region;
use serde::{Deserialize, Serialize};

use crate::ServiceError;
use crate::faults::FaultEffects;

/// A query for a Region's progress, with actions that the node performs before it reports.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PropagationQuery {
    /// The number of this Region's last message that each other Region has committed.
    pub committed: BTreeMap<Region, u64>,
    /// Releases the held messages to a Region, up to and including this number.
    pub release: Option<(Region, u64)>,
    /// Makes past writes visible at once, by ending their simulated propagation delay. Past rotations are no longer
    /// reported as in progress either. The admin API also completes the node's pending work first.
    pub reveal: bool,
    /// Ends the [required waits](crate::RequiredWaits) that are in progress, in all Regions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_waits: bool,
}

/// One Region's progress, as of a linearizable read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Propagation {
    /// The channels with other Regions.
    pub channels: BTreeMap<Region, ChannelProgress>,
    /// How many custom key stores are connecting or disconnecting.
    pub stores_in_transition: usize,
    /// How many HSM keys of deleted KMS keys are about to be destroyed.
    pub hsm_keys_to_destroy: usize,
    /// How many rotations are about to complete, because their hold has ended.
    pub rotations_released: usize,
}

/// The progress of both directions between this Region and another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelProgress {
    /// The number of this Region's last message.
    pub sent: u64,
    /// The number of the other Region's last message that this Region has committed.
    pub received: u64,
    /// How many of this Region's messages the other Region has not committed.
    pub waiting: usize,
    /// The first of those messages.
    pub next: Option<NextMessage>,
}

/// A message that waits for delivery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextMessage {
    /// The message's sequence number in the channel.
    pub number: u64,
    /// The message's kind, such as `confirmation`.
    pub kind: String,
    /// The ID of the key that the message concerns.
    pub key: Option<String>,
    /// Whether the `hold` fault is holding the message back, and no later message is about to overtake it.
    pub is_held: bool,
}

impl FaultEffects {
    /// Applies the query and returns the Region's progress. Afterwards this node has applied every acknowledged write.
    pub async fn propagation(&self, query: &PropagationQuery) -> Result<Propagation, ServiceError> {
        let group = &self.group;
        let state = group.read(ReadMode::Linearizable).await?;

        if let Some((to, last_number)) = &query.release {
            self.release(to, *last_number);
        }
        if query.reveal && self.test_clock {
            group.end_propagation_delay();
            self.hold.settled_at_ms.fetch_max(state.clock().0, Ordering::Relaxed);
        }
        if query.ends_waits
            && let Some(waits) = self.required_waits()
        {
            waits.end_current();
        }

        let channel = |peer: &Region| {
            let committed = query.committed.get(peer).copied().unwrap_or(0);
            (peer.clone(), self.channel_progress(&state, peer, committed))
        };
        Ok(Propagation {
            channels: state.peer_regions().map(channel).collect(),
            stores_in_transition: stores_in_transition(&state),
            hsm_keys_to_destroy: state.backing_keys_to_destroy().count(),
            rotations_released: self.released_rotations(&state).len(),
        })
    }

    /// Returns the progress of the channel with `peer`, which has committed this Region's messages up to number
    /// `committed`.
    fn channel_progress(&self, state: &State, peer: &Region, committed: u64) -> ChannelProgress {
        let channel = state.channel(peer);
        let next = state.outbox_after(peer, committed).next();
        ChannelProgress {
            sent: channel.sent,
            received: channel.cursor,
            waiting: state.outbox_after(peer, committed).count(),
            next: next.map(|(number, message)| NextMessage {
                number,
                kind: message_kind(message).to_owned(),
                key: message.key().map(|key| key.id.to_string()),
                is_held: number > self.deliverable_through(state, peer),
            }),
        }
    }
}

/// Returns how many custom key stores are connecting or disconnecting.
pub(crate) fn stores_in_transition(state: &State) -> usize {
    let connections = state.key_stores_in_region().map(|store| &store.connection);
    connections
        .filter(|connection| matches!(connection, KeyStoreConnection::Connecting | KeyStoreConnection::Disconnecting))
        .count()
}

fn message_kind(message: &Message) -> &'static str {
    match message {
        Message::MoveRequest { .. } | Message::ImportedDefinition { request: Some(_), .. } => "move-request",
        Message::Definition { .. } | Message::FirstDefinition { .. } | Message::ImportedDefinition { .. } => "record",
        Message::Confirmation { .. } => "confirmation",
        Message::Tombstone { .. } | Message::Ended { .. } => "deletion",
        Message::MoveResponse { .. } => "move-response",
        Message::ImportReport { .. } => "import-report",
        Message::Identity(_) => "identity",
        Message::Contribution { .. } => "contribution",
    }
}
