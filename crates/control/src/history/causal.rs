//! Links the entries of a multi-Region key across Regions, and orders them so that no effect precedes its cause.

use std::collections::BTreeMap;

use keyrum_server::history::{LogEntry, Outgoing};
use keyrum_types::{LogIndex, Region};
use serde::{Deserialize, Serialize};

use super::Entry;

/// How an entry relates to the entries of other Regions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Links {
    /// The messages that it sent.
    pub sent: Vec<Sent>,
    /// The messages that it received.
    pub received: Vec<Received>,
    /// The entry that started the chain of messages which led to this one.
    pub cause: Option<EntryRef>,
}

/// Names an entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryRef {
    /// Its Region.
    pub region: Region,
    /// Its log index there.
    pub index: LogIndex,
}

/// A sent message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sent {
    /// The receiver.
    pub to: Region,
    /// Its content, for people.
    pub what: String,
    /// What became of it.
    pub state: Delivery,
    /// Its number on the channel, once it is received.
    pub number: Option<u64>,
    /// The entry of the receiver's log that received it.
    pub received_at: Option<LogIndex>,
}

/// What became of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Delivery {
    /// It changed the key in the other Region.
    Received,
    /// It has not been delivered yet.
    Pending,
    /// A newer message replaced it, or it told the other Region nothing new.
    NoEffect,
    /// The other Region's history is incomplete or unavailable.
    Unknown,
}

/// A received message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Received {
    /// The sender.
    pub from: Region,
    /// Its number on the channel.
    pub number: u64,
    /// The entry of the sender's log that sent it, if that is known.
    pub sent_at: Option<LogIndex>,
}

/// One Region's entries of a key.
pub(super) struct Lane {
    /// Oldest first.
    pub(super) entries: Vec<LogEntry>,
    /// The last entry to show. Later entries are shown only if they caused one that is.
    pub(super) through: LogIndex,
    /// The messages that were undelivered after `through`.
    pub(super) waiting: Vec<Outgoing>,
    /// Whether no entry is missing.
    pub(super) is_complete: bool,
}

/// The position of an exchange: its entry's log index, and its number in the entry.
type Place = (LogIndex, usize);

/// A message on a channel.
struct Message<'a> {
    outgoing: &'a Outgoing,
    sent: Place,
    /// Where it was received, and its number.
    received: Option<(Place, u64)>,
}

/// The messages from one Region to another, in the order in which they were sent.
type Channels<'a> = BTreeMap<(&'a Region, &'a Region), Vec<Message<'a>>>;

/// Returns the entries to show in causal order, and raises each lane's `through` to the last one that is shown.
pub(super) fn merge(lanes: &mut BTreeMap<Region, Lane>) -> Vec<Entry> {
    let mut cut: BTreeMap<Region, LogIndex> = lanes
        .iter()
        .map(|(region, lane)| (region.clone(), lane.through))
        .collect();
    let mut merged = order(link(lanes));
    for (entry, _) in merged.iter().rev() {
        if entry.logged.index <= cut[&entry.region] {
            for (from, sent_at) in senders(entry) {
                cut.entry(from.clone())
                    .and_modify(|through| *through = sent_at.max(*through));
            }
        }
    }
    merged.retain(|(entry, _)| entry.logged.index <= cut[&entry.region]);
    // The root cause of each exchange that received a message.
    let mut roots: BTreeMap<(Region, Place), EntryRef> = BTreeMap::new();
    for (entry, origins) in &mut merged {
        let links = entry.links.get_or_insert_default();
        for (exchange, from, place) in origins.drain(..) {
            let root = roots.get(&(from.clone(), place)).cloned();
            let root = root.unwrap_or(EntryRef {
                region: from,
                index: place.0,
            });
            roots.insert(
                (entry.region.clone(), (entry.logged.index, exchange)),
                root.clone(),
            );
            links.cause = Some(root);
        }
        for sent in &mut links.sent {
            let is_late = sent.received_at > cut.get(&sent.to).copied();
            // It was sent after the undelivered messages were listed.
            let is_new = sent.state == Delivery::NoEffect
                && entry.logged.index > lanes[&entry.region].through;
            if is_late || is_new {
                (sent.state, sent.number, sent.received_at) = (Delivery::Pending, None, None);
            }
        }
    }
    lanes
        .iter_mut()
        .for_each(|(region, lane)| lane.through = cut[region]);
    merged.into_iter().map(|(entry, _)| entry).collect()
}

fn senders(entry: &Entry) -> impl Iterator<Item = (&Region, LogIndex)> {
    let received = entry.links.iter().flat_map(|links| &links.received);
    received.filter_map(|received| Some((&received.from, received.sent_at?)))
}

/// An entry, and for each of its exchanges that received a known message: its number, the sender and the sending exchange.
type Linked = (Entry, Vec<(usize, Region, Place)>);

/// Returns each lane's entries with their sent and received messages.
fn link(lanes: &BTreeMap<Region, Lane>) -> Vec<Vec<Linked>> {
    let channels = channels(lanes);
    let mut linked: BTreeMap<(&Region, LogIndex), Linked> = BTreeMap::new();
    for (region, lane) in lanes {
        for logged in &lane.entries {
            let received = logged
                .exchanges
                .iter()
                .filter_map(|exchange| exchange.received.as_ref());
            let received = received.map(|incoming| Received {
                from: incoming.from.clone(),
                number: incoming.number,
                sent_at: None,
            });
            let links = Some(Links {
                received: received.collect(),
                ..Links::default()
            });
            let logged = LogEntry {
                exchanges: Vec::new(),
                ..logged.clone()
            };
            linked.insert(
                (region, logged.index),
                (
                    Entry {
                        region: region.clone(),
                        logged,
                        links,
                    },
                    Vec::new(),
                ),
            );
        }
    }
    for (&(from, to), messages) in &channels {
        let mut waiting: Vec<_> = lanes[from]
            .waiting
            .iter()
            .filter(|waiting| waiting.to == *to)
            .collect();
        // Newest first, because the message that waits is the latest with its tag.
        for message in messages.iter().rev() {
            let position = waiting
                .iter()
                .position(|waiting| waiting.tag == message.outgoing.tag);
            let state = match (
                message.received,
                position.map(|position| waiting.remove(position)),
            ) {
                (Some(_), _) => Delivery::Received,
                (None, Some(_)) => Delivery::Pending,
                (None, None) if lanes.get(to).is_some_and(|lane| lane.is_complete) => {
                    Delivery::NoEffect
                }
                (None, None) => Delivery::Unknown,
            };
            let sent = Sent {
                to: to.clone(),
                what: message.outgoing.what.clone(),
                state,
                number: message.received.map(|(_, number)| number),
                received_at: message.received.map(|((index, _), _)| index),
            };
            let (sender, _) = linked
                .get_mut(&(from, message.sent.0))
                .expect("it is an entry of that lane");
            sender.links.get_or_insert_default().sent.insert(0, sent);
            let Some(((index, exchange), number)) = message.received else {
                continue;
            };
            let (receiver, origins) = linked
                .get_mut(&(to, index))
                .expect("it is an entry of that lane");
            origins.insert(0, (exchange, from.clone(), message.sent));
            let received = receiver.links.get_or_insert_default().received.iter_mut();
            for received in
                received.filter(|received| received.from == *from && received.number == number)
            {
                received.sent_at = Some(message.sent.0);
            }
        }
    }
    let mut by_lane: BTreeMap<&Region, Vec<Linked>> = BTreeMap::new();
    for ((region, _), entry) in linked {
        by_lane.entry(region).or_default().push(entry);
    }
    by_lane.into_values().collect()
}

/// Pairs sent and received messages. A channel keeps their order, but may drop a message that a newer one replaces.
fn channels(lanes: &BTreeMap<Region, Lane>) -> Channels<'_> {
    let exchanges = || {
        let entries = lanes
            .iter()
            .flat_map(|(region, lane)| lane.entries.iter().map(move |entry| (region, entry)));
        entries.flat_map(|(region, entry)| {
            let numbered = entry.exchanges.iter().enumerate();
            numbered.map(move |(number, exchange)| (region, (entry.index, number), exchange))
        })
    };
    let mut channels = Channels::new();
    for (region, sent, exchange) in exchanges() {
        for outgoing in &exchange.sent {
            channels
                .entry((region, &outgoing.to))
                .or_default()
                .push(Message {
                    outgoing,
                    sent,
                    received: None,
                });
        }
    }
    let mut consumed: BTreeMap<(&Region, &Region), usize> = BTreeMap::new();
    for (region, place, exchange) in exchanges() {
        let Some(incoming) = &exchange.received else {
            continue;
        };
        let Some(messages) = channels.get_mut(&(&incoming.from, region)) else {
            continue;
        };
        let next = consumed.entry((&incoming.from, region)).or_default();
        // Of equal messages the earliest is chosen, which cannot be later than the true one.
        let mut tags = incoming.tags.iter().rev();
        if let Some(offset) = tags.find_map(|tag| {
            messages[*next..]
                .iter()
                .position(|message| message.outgoing.tag == *tag)
        }) {
            messages[*next + offset].received = Some((place, incoming.number));
            *next += offset + 1;
        }
    }
    channels
}

/// Interleaves the lanes by time, except that an entry waits for the entries that sent its messages.
fn order(lanes: Vec<Vec<Linked>>) -> Vec<Linked> {
    let mut lanes: Vec<_> = lanes
        .into_iter()
        .map(std::collections::VecDeque::from)
        .collect();
    let mut merged = Vec::new();
    loop {
        let heads = || {
            lanes
                .iter()
                .enumerate()
                .filter_map(|(lane, entries)| Some((lane, &entries.front()?.0)))
        };
        let waits = |entry: &Entry| {
            senders(entry).any(|(from, sent_at)| {
                heads().any(|(_, head)| head.region == *from && head.logged.index <= sent_at)
            })
        };
        // All heads wait only if a trimmed or lost history has paired the wrong messages.
        let Some((lane, _)) = heads().min_by_key(|(_, entry)| (waits(entry), entry.logged.at_ms))
        else {
            return merged;
        };
        merged.extend(lanes[lane].pop_front());
    }
}

#[cfg(test)]
mod tests {
    use keyrum_server::history::{Exchange, Incoming};

    use super::*;

    const EAST: &str = "us-east-1";
    const WEST: &str = "eu-west-1";

    fn message(to: &str, tag: &str) -> Outgoing {
        Outgoing {
            to: to.parse().unwrap(),
            what: tag.to_owned(),
            tag: tag.to_owned(),
        }
    }

    fn entry(
        index: LogIndex,
        at_ms: u64,
        peer: &str,
        received: Option<&str>,
        sent: Option<&str>,
    ) -> LogEntry {
        let received = received.map(|tag| Incoming {
            from: peer.parse().unwrap(),
            number: index,
            tags: vec![tag.to_owned()],
        });
        let exchange = Exchange {
            received,
            sent: sent.map(|tag| message(peer, tag)).into_iter().collect(),
        };
        LogEntry {
            index,
            at_ms,
            caller: None,
            command: String::new(),
            events: Vec::new(),
            exchanges: vec![exchange],
        }
    }

    /// The receiver's clock is far behind. The first record is replaced before delivery, and the last one waits.
    fn lanes(east_through: LogIndex, west_through: LogIndex) -> BTreeMap<Region, Lane> {
        let east = vec![
            entry(1, 900, WEST, None, Some("record 1")),
            entry(2, 901, WEST, None, Some("record 2")),
            entry(3, 902, WEST, Some("confirmation"), Some("record 3")),
            entry(4, 903, WEST, None, Some("record 4")),
        ];
        let west = vec![
            entry(11, 1, EAST, Some("record 2"), Some("confirmation")),
            entry(12, 2, EAST, Some("record 3"), None),
        ];
        let lane = |entries, through, waiting| Lane {
            entries,
            through,
            waiting,
            is_complete: true,
        };
        BTreeMap::from([
            (
                EAST.parse().unwrap(),
                lane(east, east_through, vec![message(WEST, "record 4")]),
            ),
            (WEST.parse().unwrap(), lane(west, west_through, Vec::new())),
        ])
    }

    fn states(merged: &[Entry]) -> Vec<Delivery> {
        merged
            .iter()
            .flat_map(|entry| &entry.links.as_ref().unwrap().sent)
            .map(|sent| sent.state)
            .collect()
    }

    /// Catches an order by clocks instead of causes, and a replaced message that is paired with a later receipt.
    #[test]
    fn effects_follow_their_causes() {
        let merged = merge(&mut lanes(4, 12));
        let indexes: Vec<_> = merged.iter().map(|entry| entry.logged.index).collect();
        assert_eq!(indexes, [1, 2, 11, 3, 12, 4]);
        let causes = merged
            .iter()
            .map(|entry| Some(entry.links.as_ref()?.cause.as_ref()?.index));
        assert!(causes.eq([None, None, Some(2), Some(2), Some(2), None]));
        let [no_effect, received, pending] =
            [Delivery::NoEffect, Delivery::Received, Delivery::Pending];
        assert_eq!(
            states(&merged),
            [no_effect, received, received, received, pending]
        );
    }

    /// Catches an entry that is shown without its cause, because the Regions were read at different moments.
    #[test]
    fn a_cut_includes_its_causes() {
        let mut lanes = lanes(1, 11);
        let merged = merge(&mut lanes);
        assert!(merged.iter().map(|entry| entry.logged.index).eq([1, 2, 11]));
        assert_eq!(states(&merged)[2], Delivery::Pending);
        assert_eq!(lanes[&EAST.parse().unwrap()].through, 2);
    }
}
