//! Applies each message from another Region exactly once and in order, and removes delivered messages from the outbox.
//!
//! A *channel* carries messages from one Region to another. Its messages have ascending sequence numbers, with a gap
//! wherever a newer message replaced one that was still queued in the sender's *outbox*. The *courier*, a task on the
//! sender's leader, resends the queued messages until the receiver has committed them with `Deliver`. The sender then
//! commits `Delivered`, which removes them from its outbox.
//!
//! The receiver's *cursor* is the number of the last message that it applied, and it skips all messages up to that
//! number. Each batch states the number that precedes it (`after`), so the receiver can reject a batch that arrives too
//! early instead of skipping the messages in between.
//!
//! The sender can *defer* a key's messages, so that they do not delay those of other keys. Each one replaces itself,
//! and so gets a new number. Like any replaced message, it may also arrive under its old number, and then has no
//! further effect.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyrum_types::Region;
use keyrum_types::{CodeProbe, Mechanism};

use crate::command::Deliver;
use crate::data::catch_up::IdentityBacklog;
use crate::data::family::Message;
use crate::data::row::{Row, RowName};
use crate::identity::catch_up;
use crate::messaging::outbox::put_channel;
use crate::recovery::log_loss;
use crate::{Event, Feature, Outcome, Refusal, State, evolve, identity, multi_region};

/// Applies the new messages of a `Deliver` command in order, and returns their events. A rejected batch changes
/// nothing.
///
/// Unlike other decisions, this function modifies the state, because each message must see the effects of the previous
/// one. `decide` therefore passes a copy of the state. `apply` passes the state itself, which avoids applying the
/// events a second time.
pub(crate) fn deliver(
    state: &mut State,
    batch: &Deliver,
    backlog: Option<IdentityBacklog>,
    at: keyrum_types::UnixMillis,
) -> Outcome {
    let Deliver { from, after, messages } = batch;
    if state.is_removed(from) {
        let region = from.clone();
        return Err(Refusal::RegionRemoved { region });
    }
    let mut cursor = state.channel(from).cursor;
    if *after > cursor {
        return Err(Refusal::MessagesMissing { from: from.clone(), cursor });
    }

    let mut events = Vec::new();
    if let Some(backlog) = backlog {
        state.require(Feature::AtomicIdentities)?;
        events = catch_up::prepare(state, from, backlog, messages);
        events.iter().for_each(|event| evolve(state, event));
    }

    for (number, message) in messages {
        if *number <= cursor && !state.switches.skips(Mechanism::ExactlyOnce) {
            CodeProbe::MessageLoggedTwice.hit();
            continue;
        }
        cursor = *number;

        let mut message_events = vec![Event::MessageApplied { from: from.clone(), number: *number }];
        message_events.extend(match (message, catch_up::awaited(state, from)) {
            (Message::Identity(update), Some(through)) => {
                // A sender that describes no backlog would never announce the end.
                let is_last = *number >= through || backlog.is_none();
                catch_up::receive(state, from, update, is_last)
            }
            _ => multi_region::receive_message(state, from, message, at),
        });
        message_events.iter().for_each(|event| evolve(state, event));
        events.append(&mut message_events);
    }
    Ok(events)
}

/// Discards all queued messages. Only a planted bug, which tests enable on purpose, calls this.
pub(crate) fn discard_queued_messages(state: &mut State) {
    let regions: Vec<Region> = state.peer_regions().cloned().collect();
    for to in regions {
        let queued: Vec<u64> = state.outbox(&to).map(|(number, _)| number).collect();
        for number in queued {
            state.remove(RowName::QueuedMessage(&to, number));
        }
    }
}

/// Decides `Delivered`: the Region `to` has committed all messages up to the number `through`.
pub(crate) fn mark_delivered(state: &State, to: &Region, through: u64) -> Outcome {
    let channel = state.channel(to);
    if through > channel.sent {
        return Err(Refusal::NeverSent { to: to.clone(), number: through });
    }
    Ok(if through <= channel.delivered { vec![] } else { vec![Event::MessagesDelivered { to: to.clone(), through }] })
}

/// Decides `DeferMessages`: queues the messages with these numbers again, in their order.
pub(crate) fn defer(state: &State, to: &Region, numbers: &[u64]) -> Outcome {
    state.require(Feature::MessageDeferral)?;
    let requested = BTreeSet::from_iter(numbers);
    let deferred = state.deferrable(to, 0, |number, _| requested.contains(&number));
    let sent: Vec<_> = deferred
        .into_iter()
        .filter_map(|number| Some((to.clone(), state.queued_message(to, number)?.clone())))
        .collect();
    Ok(if sent.is_empty() { vec![] } else { vec![Event::MessagesSent { sent }] })
}

/// Decides `ResumeChannel`, which resumes the channel with another Region after one of the two lost part of its log.
/// [`apply_resumption`] explains `received` and `acknowledged`.
pub(crate) fn resume_channel(state: &State, peer: &Region, received: u64, acknowledged: u64) -> Outcome {
    state.require(Feature::ChannelResumption)?;
    Ok(vec![Event::ChannelResumed { with: peer.clone(), received, acknowledged }])
}

/// Adopts the other Region's message counters, and resends the identities to it.
///
/// `received` is the last number that the other Region has received from this one. Queued messages are renumbered above
/// it, so that they are not skipped as duplicates. `acknowledged` is the last of the other Region's numbers that this
/// Region has acknowledged. The cursor advances to it, so that the other Region's next batch is accepted.
fn apply_resumption(state: &mut State, peer: &Region, received: u64, acknowledged: u64) {
    let queued: Vec<_> = state.outbox(peer).map(|(number, message)| (number, Arc::clone(message))).collect();
    let mut channel = state.channel(peer);
    CodeProbe::ChannelResumed.hit();
    let has_missed_messages = acknowledged > channel.cursor;
    if has_missed_messages {
        catch_up::await_full_copy(state, peer);
    }

    channel.cursor = channel.cursor.max(acknowledged);
    channel.sent = channel.sent.max(received);

    if queued.first().is_some_and(|(first, _)| *first <= received) {
        for (number, _) in &queued {
            state.remove(RowName::QueuedMessage(peer, *number));
        }
        for (_, message) in queued {
            channel.sent += 1;
            state.put(Row::QueuedMessage { to: peer.clone(), number: channel.sent, message });
        }
    }
    put_channel(state, peer, channel);

    if has_missed_messages {
        // The reconciliation may be interrupted before it makes the home Region resend the identities.
        identity::request_full_copy(state, peer);
    }
    log_loss::resolve(state, peer);
    identity::resend(state, std::slice::from_ref(peer));
}

/// Applies a channel event to the state.
pub(crate) fn evolve_channel(state: &mut State, event: &Event) {
    match event {
        Event::MessageApplied { from, number } => {
            let mut channel = state.channel(from);
            channel.cursor = *number;
            put_channel(state, from, channel);
        }
        Event::MessagesDelivered { to, through } => {
            let delivered_numbers: Vec<u64> =
                state.outbox(to).map(|(number, _)| number).take_while(|number| number <= through).collect();
            for number in delivered_numbers {
                state.remove(RowName::QueuedMessage(to, number));
            }
            let mut channel = state.channel(to);
            channel.delivered = *through;
            put_channel(state, to, channel);
        }
        Event::ChannelResumed { with, received, acknowledged } => {
            apply_resumption(state, with, *received, *acknowledged)
        }
        other => unreachable!("not a channel event: {other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use keyrum_types::KeyId;

    use super::*;
    use crate::messaging::outbox::send;
    use crate::{KeyRef, Stamp};

    /// Catches an `Ended` message, which reports the deletion of a replica key, that is not resent because an identical
    /// message is still in the outbox. The receiver may have ignored the first one, if it was not the primary at that
    /// time.
    #[test]
    fn repeated_ended_message_gets_a_new_number() {
        let [own_region, to] = ["us-east-1", "eu-west-1"].map(|name| name.parse::<Region>().unwrap());
        let mut state = State::new(own_region);
        let ended = Message::Ended {
            key: KeyRef { account: "111122223333".parse().unwrap(), id: KeyId::multi_region([1; 16]) },
            incarnation: Stamp::default(),
            at: keyrum_types::UnixMillis(5),
        };
        for number in 1..=3 {
            send(&mut state, &to, &ended);
            let queued: Vec<_> = state.outbox(&to).map(|(number, _)| number).collect();
            assert_eq!(queued, [number]);
        }
    }

    /// Catches a `Tombstone` message, the older report of a replica's deletion, that is queued twice. Also catches the
    /// tombstone of a recreated replica that is lost because the previous replica's tombstone is still in the outbox.
    #[test]
    fn each_member_has_one_tombstone() {
        let [own_region, to] = ["us-east-1", "eu-west-1"].map(|name| name.parse::<Region>().unwrap());
        let mut state = State::new(own_region);
        let tombstone = |version| Message::Tombstone {
            key: KeyRef { account: "111122223333".parse().unwrap(), id: KeyId::multi_region([1; 16]) },
            incarnation: Stamp { epoch: 1, version },
        };
        // Versions 2 and 5 identify two successive replicas, and each tombstone is sent twice.
        for (version, expected_number) in [(2, 1), (2, 1), (5, 2), (5, 2)] {
            send(&mut state, &to, &tombstone(version));
            let outbox: Vec<_> = state.outbox(&to).map(|(n, m)| (n, Message::clone(m))).collect();
            assert_eq!(outbox, [(expected_number, tombstone(version))]);
            assert_eq!(state.outbox_after(&to, expected_number - 1).count(), 1);
            assert_eq!(
                state.outbox_after(&to, expected_number).count(),
                0,
                "a message is queued after the expected one"
            );
        }
        assert_eq!(state.digest(), state.recompute_digest());
    }
}
