//! The outbox, a queue in the replicated state that holds messages until another Region has committed them.

use keyrum_types::{CodeProbe, Region};

use crate::data::channel::Channel;
use crate::data::family::Message;
use crate::data::row::{Row, RowName};
use crate::multi_region::shared_imports::attach_imports;
use crate::state::State;

/// Queues a message for a Region, replacing a queued message on the same *subject*, which is the message's kind and the
/// key or identity that it is about. If the message carries the shared properties of a multi-Region key, the details of
/// the key's imported material are attached at this point.
///
/// Even a message that is identical to the queued one gets a new sequence number. The receiver may already have applied
/// the queued one at a time when it had no effect, and must apply the message again.
pub(crate) fn send(state: &mut State, to: &Region, message: &Message) {
    // While a multi-Region key is being repaired, its future primary would otherwise send to its own Region.
    if state.is_removed(to) || to == state.region() {
        return;
    }

    let mut message = attach_imports(state, message).unwrap_or_else(|| message.clone());
    if let Some(subject) = message.subject()
        && let Some(number) = state.queued_number(to, subject)
    {
        // `Tombstone` is the older report of a replica's deletion. An identical one is not queued again, so that old
        // logs replay unchanged. This exception does not apply to its successor, `Ended`.
        let is_tombstone = matches!(message, Message::Tombstone { .. });
        let queued = state.queued_message(to, number);
        if is_tombstone && queued == Some(&message) {
            return;
        }

        // A `FirstDefinition` tells a Region to create a replica, and is the only message with the creation date. The
        // receiver may not have applied it yet, so the replacement must carry that date too.
        if let Some(&Message::FirstDefinition { created, .. }) = queued {
            message = message.with_creation_date(created);
        }
        CodeProbe::QueuedMessageReplaced.hit();
        state.remove(RowName::QueuedMessage(to, number));
    }

    let mut channel = state.channel(to);
    channel.sent += 1;
    state.put(Row::QueuedMessage { to: to.clone(), number: channel.sent, message: message.into() });
    put_channel(state, to, channel);
}

/// Stores this Region's message counters for another Region.
pub(crate) fn put_channel(state: &mut State, peer: &Region, channel: Channel) {
    state.put(Row::Channel { with: peer.clone(), channel });
}
