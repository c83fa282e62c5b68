//! Sends a backlog of identity messages that may take several deliveries.
//!
//! The receiver puts the backlog into effect only when its last message has arrived. New writes keep replacing and
//! adding messages, so on a slow link the end of the outbox might never be reached. The courier therefore finishes the
//! backlog that it started with, including the messages that have been replaced since.
//!
//! It trims nothing from the outbox until then. An identity that is no longer queued is thus in effect in the other
//! Region, which IAM writes and joining Regions rely on.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyrum_state::{Feature, IdentityBacklog, Message, State};
use keyrum_types::Region;
use keyrum_types::planted::{self, Bug};

use super::batch::MESSAGES_MAX;

/// The identity messages that were queued for a Region at one moment.
pub(super) struct CatchUp {
    pub(super) backlog: IdentityBacklog,
    /// The number of the last message that the other Region has committed.
    pub(super) received: u64,
    messages: BTreeMap<u64, Arc<Message>>,
}

impl CatchUp {
    /// Returns the identity messages after number `received`, or `None` if there are none.
    pub(super) fn begin(state: &State, to: &Region, received: u64) -> Option<Self> {
        let backlog = state.identity_backlog(to)?;
        if backlog.last <= received || !state.has(Feature::AtomicIdentities) || planted::is(Bug::IdentitiesReordered) {
            return None;
        }

        let messages = state
            .outbox_after(to, received)
            .filter(|(_, message)| matches!(***message, Message::Identity(_)))
            .map(|(number, message)| (number, Arc::clone(message)))
            .collect();
        Some(Self { backlog, received, messages })
    }

    /// Returns the next messages after number `after`, up to the end of the backlog. Those about keys come from the
    /// current outbox, because the material of a deleted key must not be sent.
    pub(super) fn waiting<'s>(&'s self, state: &'s State, to: &Region, after: u64) -> Vec<(u64, &'s Arc<Message>)> {
        let original = self.messages.range(after + 1..).take(MESSAGES_MAX);
        let mut waiting: BTreeMap<_, _> = original.map(|(number, message)| (*number, message)).collect();
        let current = state.outbox_after(to, after).take(MESSAGES_MAX);
        waiting.extend(current.take_while(|(number, _)| *number <= self.backlog.last));
        waiting.into_iter().take(MESSAGES_MAX).collect()
    }
}
