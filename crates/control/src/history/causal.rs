//! Links the history entries of a multi-Region key across Regions, and orders them so that no effect precedes its
//! cause.
//!
//! Regions send each other numbered messages over *channels*, one for each sender and receiver. A history records the
//! number of a received message but not its content, and the content of a sent message but not its number. The nodes
//! therefore *tag* each sent message by its content, and each received message by the events that it caused. This
//! module pairs equal tags in channel order. That needs no new entry format, so it also works on old histories.
//!
//! Trade-off: of several equal messages, the earliest is chosen. This keeps the order causal, but may name an earlier
//! sender than the true one.
//!
//! An *exchange* is one step within a log entry: at most one received message, and the messages that this step sent. A
//! *lane* is one Region's sequence of entries.

use std::collections::BTreeMap;

use keyrum_server::history::{LogEntry, SentMessage};
use keyrum_types::{LogIndex, Region};
use serde::{Deserialize, Serialize};

use super::RegionEntry;

/// The links from a history entry to the entries of other Regions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CausalLinks {
    /// The messages that the entry sent.
    pub sent: Vec<SentLink>,
    /// The messages that the entry received.
    pub received: Vec<ReceivedLink>,
    /// The entry that started the chain of messages that led to this entry.
    pub cause: Option<EntryRef>,
}

/// Identifies a history entry across Regions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryRef {
    /// The entry's Region.
    pub region: Region,
    /// The entry's index in that Region's log.
    pub index: LogIndex,
}

/// A message that an entry sent, with its delivery status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentLink {
    /// The receiving Region.
    pub to: Region,
    /// A description of the message for the user.
    pub what: String,
    /// The delivery status.
    pub state: DeliveryStatus,
    /// The message's number on the channel, once it has been received.
    pub number: Option<u64>,
    /// The index of the entry that received the message, in the receiver's log.
    pub received_at: Option<LogIndex>,
}

/// The delivery status of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DeliveryStatus {
    /// The message was received, and changed the key in the other Region.
    Received,
    /// The message has not been delivered yet.
    Pending,
    /// A newer message replaced this one, or it changed nothing in the other Region.
    NoEffect,
    /// The other Region's history is incomplete or unavailable.
    Unknown,
}

/// A message that an entry received.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedLink {
    /// The sending Region.
    pub from: Region,
    /// The message's number on the channel.
    pub number: u64,
    /// The index of the entry that sent the message, in the sender's log, if known.
    pub sent_at: Option<LogIndex>,
}

/// One Region's history entries for a key.
pub(super) struct Lane {
    /// The entries, oldest first.
    pub(super) entries: Vec<LogEntry>,
    /// The log index of the last entry to show. A later entry is shown only if a shown entry depends on it.
    pub(super) through: LogIndex,
    /// The messages that were still undelivered after `through`.
    pub(super) undelivered: Vec<SentMessage>,
    /// Whether the Region's history has no missing entries.
    pub(super) is_complete: bool,
}

/// The position of an exchange: the log index of its entry, and its position within that entry.
type ExchangePosition = (LogIndex, usize);

/// A message on a channel.
struct ChannelMessage<'a> {
    outgoing: &'a SentMessage,
    sent: ExchangePosition,
    /// The exchange that received the message, and the message's number on the channel.
    received: Option<(ExchangePosition, u64)>,
}

/// The messages from each sender to each receiver, in the order in which they were sent.
type Channels<'a> = BTreeMap<(&'a Region, &'a Region), Vec<ChannelMessage<'a>>>;

/// Returns the entries to show, in causal order. Raises each lane's `through` to its last shown entry, so that every
/// shown entry has its causes.
pub(super) fn merge(lanes: &mut BTreeMap<Region, Lane>) -> Vec<RegionEntry> {
    let mut last_shown: BTreeMap<Region, LogIndex> =
        lanes.iter().map(|(region, lane)| (region.clone(), lane.through)).collect();
    let mut merged = sort_causally(link_entries(lanes));

    // Extend the range of shown entries to the senders of their messages. Going backwards also covers the senders' own
    // causes.
    for (entry, _) in merged.iter().rev() {
        if entry.logged.index <= last_shown[&entry.region] {
            for (from, sent_at) in senders(entry) {
                last_shown.entry(from.clone()).and_modify(|through| *through = sent_at.max(*through));
            }
        }
    }
    merged.retain(|(entry, _)| entry.logged.index <= last_shown[&entry.region]);

    // Set each shown entry's cause, and correct the status of its sent messages. For each exchange that received a
    // message, `roots` holds the entry that started its chain of messages.
    let mut roots: BTreeMap<(Region, ExchangePosition), EntryRef> = BTreeMap::new();
    for (entry, origins) in &mut merged {
        let links = entry.links.get_or_insert_default();
        for origin in origins.drain(..) {
            // If the sending exchange received no message itself, its entry starts the chain.
            let (sent_at, _) = origin.sent;
            let root = roots
                .get(&(origin.from.clone(), origin.sent))
                .cloned()
                .unwrap_or(EntryRef { region: origin.from, index: sent_at });
            roots.insert((entry.region.clone(), origin.received), root.clone());
            links.cause = Some(root);
        }

        for sent in &mut links.sent {
            // A message whose receiving entry is not shown counts as pending.
            let is_receipt_hidden = sent.received_at > last_shown.get(&sent.to).copied();
            // The message was sent after the undelivered messages were listed, so it may still be pending.
            let may_be_pending =
                sent.state == DeliveryStatus::NoEffect && entry.logged.index > lanes[&entry.region].through;
            if is_receipt_hidden || may_be_pending {
                sent.state = DeliveryStatus::Pending;
                sent.number = None;
                sent.received_at = None;
            }
        }
    }

    lanes.iter_mut().for_each(|(region, lane)| lane.through = last_shown[region]);
    merged.into_iter().map(|(entry, _)| entry).collect()
}

/// Returns the Region and log index of each known entry that sent a message to `entry`.
fn senders(entry: &RegionEntry) -> impl Iterator<Item = (&Region, LogIndex)> {
    let received = entry.links.iter().flat_map(|links| &links.received);
    received.filter_map(|received| Some((&received.from, received.sent_at?)))
}

/// An entry, and the origins of the messages that it received.
type LinkedEntry = (RegionEntry, Vec<Origin>);

/// The Region and the exchange that sent a message, and the exchange that received it.
struct Origin {
    from: Region,
    sent: ExchangePosition,
    received: ExchangePosition,
}

/// Returns each lane's entries with their sent and received messages.
fn link_entries(lanes: &BTreeMap<Region, Lane>) -> Vec<Vec<LinkedEntry>> {
    let channels = pair_messages(lanes);
    let mut linked: BTreeMap<(&Region, LogIndex), LinkedEntry> = BTreeMap::new();
    for (region, lane) in lanes {
        for logged in &lane.entries {
            let entry = unlinked_entry(region, logged);
            linked.insert((region, entry.logged.index), (entry, Vec::new()));
        }
    }

    // Add each sent message to its sending entry, and record that entry as the sender in the receiving entry.
    for (&(from, to), messages) in &channels {
        let mut undelivered: Vec<_> =
            lanes[from].undelivered.iter().filter(|undelivered| undelivered.to == *to).collect();
        // Go from newest to oldest, because an undelivered message is the latest one with its tag.
        for message in messages.iter().rev() {
            let position = undelivered.iter().position(|undelivered| undelivered.tag == message.outgoing.tag);
            let still_queued = position.map(|position| undelivered.remove(position));
            let state = match (message.received, still_queued) {
                (Some(_), _) => DeliveryStatus::Received,
                (None, Some(_)) => DeliveryStatus::Pending,
                (None, None) if lanes.get(to).is_some_and(|lane| lane.is_complete) => DeliveryStatus::NoEffect,
                (None, None) => DeliveryStatus::Unknown,
            };
            let sent = SentLink {
                to: to.clone(),
                what: message.outgoing.what.clone(),
                state,
                number: message.received.map(|(_, number)| number),
                received_at: message.received.map(|((index, _), _)| index),
            };

            let (sent_at, _) = message.sent;
            let (sender, _) = linked
                .get_mut(&(from, sent_at))
                .expect("every message refers to entries of the lanes, which are all in `linked`");
            sender.links.get_or_insert_default().sent.insert(0, sent);

            let Some(((index, exchange), number)) = message.received else {
                continue;
            };
            let (receiver, origins) = linked
                .get_mut(&(to, index))
                .expect("every message refers to entries of the lanes, which are all in `linked`");
            let origin = Origin { from: from.clone(), sent: message.sent, received: (index, exchange) };
            origins.insert(0, origin);
            let received = receiver.links.get_or_insert_default().received.iter_mut();
            for received in received.filter(|received| received.from == *from && received.number == number) {
                received.sent_at = Some(sent_at);
            }
        }
    }

    let mut by_lane: BTreeMap<&Region, Vec<LinkedEntry>> = BTreeMap::new();
    for ((region, _), entry) in linked {
        by_lane.entry(region).or_default().push(entry);
    }
    by_lane.into_values().collect()
}

/// Copies an entry, with its received messages but without their senders.
fn unlinked_entry(region: &Region, logged: &LogEntry) -> RegionEntry {
    let received = logged.exchanges.iter().filter_map(|exchange| exchange.received.as_ref());
    let received =
        received.map(|incoming| ReceivedLink { from: incoming.from.clone(), number: incoming.number, sent_at: None });
    let links = Some(CausalLinks { received: received.collect(), ..CausalLinks::default() });
    let logged = LogEntry { exchanges: Vec::new(), ..logged.clone() };
    RegionEntry { region: region.clone(), logged, links }
}

/// Pairs sent messages with received ones. A channel preserves their order, but may drop a message that a newer one
/// replaces.
fn pair_messages(lanes: &BTreeMap<Region, Lane>) -> Channels<'_> {
    let exchanges = || {
        let entries = lanes.iter().flat_map(|(region, lane)| lane.entries.iter().map(move |entry| (region, entry)));
        entries.flat_map(|(region, entry)| {
            let numbered = entry.exchanges.iter().enumerate();
            numbered.map(move |(offset, exchange)| (region, (entry.index, offset), exchange))
        })
    };

    let mut channels = Channels::new();
    for (region, sent, exchange) in exchanges() {
        for outgoing in &exchange.sent {
            channels.entry((region, &outgoing.to)).or_default().push(ChannelMessage { outgoing, sent, received: None });
        }
    }

    // For each channel, the position of the first message that can still be paired.
    let mut consumed: BTreeMap<(&Region, &Region), usize> = BTreeMap::new();
    for (region, position, exchange) in exchanges() {
        let Some(incoming) = &exchange.received else {
            continue;
        };
        let Some(messages) = channels.get_mut(&(&incoming.from, region)) else {
            continue;
        };
        let next = consumed.entry((&incoming.from, region)).or_default();

        // Try the tags in reverse, because the last is the most specific. Of several equal messages, choose the
        // earliest, which cannot be later than the true sender.
        let mut tags = incoming.tags.iter().rev();
        if let Some(offset) =
            tags.find_map(|tag| messages[*next..].iter().position(|message| message.outgoing.tag == *tag))
        {
            messages[*next + offset].received = Some((position, incoming.number));
            *next += offset + 1;
        }
    }
    channels
}

/// Interleaves the lanes by timestamp, except that an entry always follows the entries that sent its messages.
fn sort_causally(lanes: Vec<Vec<LinkedEntry>>) -> Vec<LinkedEntry> {
    let mut lanes: Vec<_> = lanes.into_iter().map(std::collections::VecDeque::from).collect();
    let mut merged = Vec::new();
    loop {
        let heads = || lanes.iter().enumerate().filter_map(|(lane, entries)| Some((lane, &entries.front()?.0)));
        let is_blocked = |entry: &RegionEntry| {
            senders(entry)
                .any(|(from, sent_at)| heads().any(|(_, head)| head.region == *from && head.logged.index <= sent_at))
        };
        // Every lane is blocked only if a trimmed or lost history caused messages to be paired wrongly.
        let Some((lane, _)) = heads().min_by_key(|(_, entry)| (is_blocked(entry), entry.logged.at_ms)) else {
            return merged;
        };
        merged.extend(lanes[lane].pop_front());
    }
}

#[cfg(test)]
mod tests {
    use keyrum_server::history::{Exchange, ReceivedMessage};

    use super::*;

    const EAST: &str = "us-east-1";
    const WEST: &str = "eu-west-1";

    fn message(to: &str, tag: &str) -> SentMessage {
        SentMessage { to: to.parse().unwrap(), what: tag.to_owned(), tag: tag.to_owned() }
    }

    /// Returns an entry with one exchange with the Region `peer`. `received` and `sent` are the tags of its messages.
    fn entry(index: LogIndex, at_ms: u64, peer: &str, received: Option<&str>, sent: Option<&str>) -> LogEntry {
        let received = received.map(|tag| ReceivedMessage {
            from: peer.parse().unwrap(),
            number: index,
            tags: vec![tag.to_owned()],
        });
        let exchange = Exchange { received, sent: sent.map(|tag| message(peer, tag)).into_iter().collect() };
        LogEntry { index, at_ms, caller: None, command: String::new(), events: Vec::new(), exchanges: vec![exchange] }
    }

    /// Returns two lanes, of which the west one has a clock that is far behind. The east lane sends four records. The
    /// first record is replaced before its delivery, and the last record is still undelivered.
    fn lanes(east_through: LogIndex, west_through: LogIndex) -> BTreeMap<Region, Lane> {
        // Arguments: log index, time, peer, received message, sent message.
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
        let lane = |entries, through, undelivered| Lane { entries, through, undelivered, is_complete: true };
        BTreeMap::from([
            (EAST.parse().unwrap(), lane(east, east_through, vec![message(WEST, "record 4")])),
            (WEST.parse().unwrap(), lane(west, west_through, Vec::new())),
        ])
    }

    fn states(merged: &[RegionEntry]) -> Vec<DeliveryStatus> {
        merged.iter().flat_map(|entry| &entry.links.as_ref().unwrap().sent).map(|sent| sent.state).collect()
    }

    /// Catches entries that are ordered by clocks instead of causes, and a replaced message that is paired with a later
    /// receipt.
    #[test]
    fn effects_follow_their_causes() {
        let (east_through, west_through) = (4, 12);
        let merged = merge(&mut lanes(east_through, west_through));
        let indexes: Vec<_> = merged.iter().map(|entry| entry.logged.index).collect();
        assert_eq!(indexes, [1, 2, 11, 3, 12, 4]);
        let causes = merged.iter().map(|entry| Some(entry.links.as_ref()?.cause.as_ref()?.index));
        assert!(causes.eq([None, None, Some(2), Some(2), Some(2), None]));
        let [no_effect, received, pending] =
            [DeliveryStatus::NoEffect, DeliveryStatus::Received, DeliveryStatus::Pending];
        assert_eq!(states(&merged), [no_effect, received, received, received, pending]);
    }

    /// Catches an entry that is shown without its cause, because the Regions were read at different moments.
    #[test]
    fn shown_entries_include_their_causes() {
        // The west's entry 11 received its message from the east's entry 2, which is beyond `east_through`.
        let (east_through, west_through) = (1, 11);
        let mut lanes = lanes(east_through, west_through);
        let merged = merge(&mut lanes);
        assert!(merged.iter().map(|entry| entry.logged.index).eq([1, 2, 11]));
        assert_eq!(states(&merged)[2], DeliveryStatus::Pending);
        assert_eq!(lanes[&EAST.parse().unwrap()].through, 2);
    }
}
