//! Messages between Regions: what waits here for another Region, and how far another has been heard.
//!
//! A channel leads from one Region to another. Its messages have ascending numbers; one that a newer
//! one replaces leaves a gap. The courier repeats what waits until the other Region's log has it
//! (`Deliver`), then this log forgets it (`Delivered`). The receiver's cursor takes each number once
//! and in order: a delivery says after which number it begins, so that one that arrives too early
//! leaves no hole.

use std::sync::Arc;

use keyrum_types::Region;
use keyrum_types::planted::{self, Bug};

use crate::outbox::put;
use crate::records::family::Message;
use crate::records::row::{Row, RowName};
use crate::{
    Event, Outcome, REUNION_LEVEL, Refusal, State, conversation, evolve, identity, log_loss,
};

/// Takes what is new of a delivery, in order: each message is judged on what the one before it left,
/// and its events are done at once. Refused, it changes nothing.
pub(crate) fn deliver(
    state: &mut State,
    from: &Region,
    after: u64,
    messages: &[(u64, Message)],
    at: keyrum_types::UnixMillis,
) -> Outcome {
    if state.is_removed(from) {
        let region = from.clone();
        return Err(Refusal::RegionRemoved { region });
    }
    let mut cursor = state.channel(from).cursor;
    if after > cursor {
        return Err(Refusal::MessagesMissing {
            from: from.clone(),
            cursor,
        });
    }
    let mut events = Vec::new();
    for (number, message) in messages {
        if *number <= cursor && !planted::is(Bug::MessageTakenTwice) {
            continue;
        }
        cursor = *number;
        let mut taken = vec![Event::MessageTaken {
            from: from.clone(),
            number: *number,
        }];
        taken.extend(conversation::hear(state, from, message, at));
        taken.iter().for_each(|event| evolve(state, event));
        events.append(&mut taken);
    }
    Ok(events)
}

/// Forgets what waits for other Regions, which only a planted bug does.
pub(crate) fn forget_waiting(state: &mut State) {
    let regions: Vec<Region> = state.regions_spoken_to().cloned().collect();
    for to in regions {
        let waiting: Vec<u64> = state.outbox(&to).map(|(number, _)| number).collect();
        for number in waiting {
            state.remove(RowName::Sent(&to, number));
        }
    }
}

/// Forgets what the other Region has.
pub(crate) fn delivered(state: &State, to: &Region, through: u64) -> Outcome {
    let channel = state.channel(to);
    if through > channel.sent {
        return Err(Refusal::NeverSent {
            to: to.clone(),
            number: through,
        });
    }
    Ok(if through <= channel.delivered {
        vec![]
    } else {
        vec![Event::MessagesDelivered {
            to: to.clone(),
            through,
        }]
    })
}

/// Goes on with another Region after one of the two has lost a part of its log.
pub(crate) fn reunite(state: &State, with: &Region, heard: u64, told: u64) -> Outcome {
    if state.feature_level() < REUNION_LEVEL {
        return Err(Refusal::FeatureLevelTooLow {
            needed: REUNION_LEVEL,
        });
    }
    Ok(vec![Event::RegionsReunited {
        with: with.clone(),
        heard,
        told,
    }])
}

/// What waits gets numbers that the other Region has not taken yet, and what that one sends next is taken.
fn reunited(state: &mut State, with: &Region, heard: u64, told: u64) {
    let waiting: Vec<_> = state
        .outbox(with)
        .map(|(number, message)| (number, Arc::clone(message)))
        .collect();
    let mut channel = state.channel(with);
    channel.cursor = channel.cursor.max(told);
    channel.sent = channel.sent.max(heard);
    if waiting.first().is_some_and(|(first, _)| *first <= heard) {
        for (number, _) in &waiting {
            state.remove(RowName::Sent(with, *number));
        }
        for (_, message) in waiting {
            channel.sent += 1;
            state.put(Row::Sent {
                to: with.clone(),
                number: channel.sent,
                message,
            });
        }
    }
    put(state, with, channel);
    log_loss::resolve(state, with);
    identity::resend(state, std::slice::from_ref(with));
}

pub(crate) fn evolve_channel(state: &mut State, event: &Event) {
    match event {
        Event::MessageTaken { from, number } => {
            let mut channel = state.channel(from);
            channel.cursor = *number;
            put(state, from, channel);
        }
        Event::MessagesDelivered { to, through } => {
            let taken: Vec<u64> = state
                .outbox(to)
                .map(|(number, _)| number)
                .take_while(|number| number <= through)
                .collect();
            for number in taken {
                state.remove(RowName::Sent(to, number));
            }
            let mut channel = state.channel(to);
            channel.delivered = *through;
            put(state, to, channel);
        }
        Event::RegionsReunited { with, heard, told } => reunited(state, with, *heard, *told),
        other => unreachable!("not an event of a channel: {other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use keyrum_types::KeyId;

    use super::*;
    use crate::outbox::send;
    use crate::{KeyRef, Stamp};

    /// Catches the end of a member that was taken by a Region which was not its primary then, and is
    /// never told again because it still waits to be forgotten.
    #[test]
    fn an_end_is_told_again() {
        let [own, to] = ["us-east-1", "eu-west-1"].map(|name| name.parse::<Region>().unwrap());
        let mut state = State::new(own);
        let end = Message::Ended {
            key: KeyRef {
                account: "111122223333".parse().unwrap(),
                id: KeyId::multi_region([1; 16]),
            },
            incarnation: Stamp::default(),
            at: keyrum_types::UnixMillis(5),
        };
        for number in 1..=3 {
            send(&mut state, &to, &end);
            let waiting: Vec<_> = state.outbox(&to).map(|(number, _)| number).collect();
            assert_eq!(waiting, [number]);
        }
    }

    /// Catches a tombstone that is sent twice, and one of a later member of the same Region that is
    /// lost because an earlier one's still waits to be forgotten.
    #[test]
    fn each_member_has_one_tombstone() {
        let [own, to] = ["us-east-1", "eu-west-1"].map(|name| name.parse::<Region>().unwrap());
        let mut state = State::new(own);
        let tombstone = |version| Message::Tombstone {
            key: KeyRef {
                account: "111122223333".parse().unwrap(),
                id: KeyId::multi_region([1; 16]),
            },
            incarnation: Stamp { epoch: 1, version },
        };
        for (version, waiting) in [(2, 1), (2, 1), (5, 2), (5, 2)] {
            send(&mut state, &to, &tombstone(version));
            let outbox: Vec<_> = state
                .outbox(&to)
                .map(|(n, m)| (n, Message::clone(m)))
                .collect();
            assert_eq!(outbox, [(waiting, tombstone(version))]);
            assert_eq!(state.outbox_after(&to, waiting - 1).count(), 1);
            assert_eq!(state.outbox_after(&to, waiting).count(), 0, "taken");
        }
        assert_eq!(state.digest(), state.recompute_digest());
    }
}
