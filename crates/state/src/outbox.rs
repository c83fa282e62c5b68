//! Queuing of messages for other Regions.

use keyrum_types::Region;

use crate::contents::State;
use crate::records::channel::Channel;
use crate::records::family::Message;
use crate::records::row::{Row, RowName};
use crate::shared_imports::take_along;

/// Puts a message in the outbox, in place of one on the same subject that waits. A record takes along
/// what is shared of imported material.
///
/// What waits under a number may have been taken already, by a Region that could do nothing with it
/// then. So also what says the same gets a new number, to be taken again.
pub(crate) fn send(state: &mut State, to: &Region, message: &Message) {
    // A future primary that is still recovering would address itself.
    if state.is_removed(to) || to == state.region() {
        return;
    }
    let imported = take_along(state, message);
    let mut message = imported.unwrap_or_else(|| message.clone());
    if let Some(subject) = message.subject()
        && let Some(number) = state.waiting_on(to, subject)
    {
        // The rule of tombstones; an end in their place is repeated.
        let tombstone = matches!(message, Message::Tombstone { .. });
        let former = state.waiting_message(to, number);
        if tombstone && former == Some(&message) {
            return;
        }
        // The Region may not have the key yet, whose date no other message tells.
        if let Some(&Message::FirstRecord { created, .. }) = former {
            message = message.first_of(created);
        }
        state.remove(RowName::Sent(to, number));
    }
    let mut channel = state.channel(to);
    channel.sent += 1;
    state.put(Row::Sent {
        to: to.clone(),
        number: channel.sent,
        message: message.into(),
    });
    put(state, to, channel);
}

pub(crate) fn put(state: &mut State, with: &Region, channel: Channel) {
    state.put(Row::Channel {
        with: with.clone(),
        channel,
    });
}
