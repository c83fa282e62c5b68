//! Finds the messages about one multi-Region key that a log entry received from other Regions or sent to them.
//!
//! The history definitions the number of a received message but not its content, and the content of a sent message but
//! not its number. To let a reader pair the two, both sides compute a *tag*. The sender derives it from the content,
//! and the receiver from the events that the message caused.
//!
//! [`Family`](keyrum_state::Family) defines the terms for a multi-Region key. To *move* the primary, its Region sends a
//! move request, and the other Region sends an *answer*.

use keyrum_consensus::HistoryEntry;
use keyrum_state::{Event, FamilyChange, Message, Stamp, State};
use keyrum_types::{KeyId, Region};
use serde::{Deserialize, Serialize};

/// The tags of the messages that carry no stamp.
const CONFIRMATION: &str = "confirmation";
const TOMBSTONE: &str = "end";
const IMPORT_REPORT: &str = "import report";

/// One cause and the messages that were sent because of it. The cause is a received message, or the entry's own
/// command.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    /// The received message. `None` if the cause is the entry's own command.
    pub received: Option<ReceivedMessage>,
    /// The sent messages.
    pub sent: Vec<SentMessage>,
}

/// A received message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedMessage {
    /// The Region whose log queued the message.
    pub from: Region,
    /// The message's sequence number on the channel between the two Regions.
    pub number: u64,
    /// The candidates for the message's tag, derived from the events that it caused.
    pub tags: Vec<String>,
}

/// A sent message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentMessage {
    /// The Region that the message is queued for.
    pub to: Region,
    /// A description of the content, for users.
    pub what: String,
    /// The tag that pairs this message with the receiver's log entry.
    pub tag: String,
}

impl SentMessage {
    fn new(to: &Region, message: &Message) -> Self {
        Self { to: to.clone(), what: describe(message), tag: tag(message) }
    }
}

/// Returns an entry's exchanges that concern a key.
pub(super) fn exchanges(entry: &HistoryEntry, key: KeyId) -> Vec<Exchange> {
    let is_about_key = |event: &&Event| event.keys().iter().any(|key_ref| key_ref.id == key);
    // Each received message starts a new group with its `MessageApplied` event, followed by the events that it caused.
    let groups = entry.events.chunk_by(|_, next| !matches!(next, Event::MessageApplied { .. }));
    let exchanges = groups.filter_map(|group| {
        let events: Vec<_> = group.iter().filter(is_about_key).collect();
        let sent = events.iter().flat_map(|event| sent_by(event));
        let sent = sent.filter(|(_, message)| message.key().is_some_and(|key_ref| key_ref.id == key));
        let received = match &group[0] {
            Event::MessageApplied { from, number } if !events.is_empty() => {
                let tags = events.iter().flat_map(|event| possible_cause_tags(event)).collect();
                Some(ReceivedMessage { from: from.clone(), number: *number, tags })
            }
            _ => None,
        };
        let exchange = Exchange { received, sent: sent.map(|(to, message)| SentMessage::new(to, message)).collect() };
        // Skip a group that neither received nor sent a message about the key.
        (exchange != Exchange::default()).then_some(exchange)
    });
    exchanges.collect()
}

/// Returns the messages about a key that wait to be delivered.
pub(super) fn undelivered(state: &State, key: KeyId) -> Vec<SentMessage> {
    let all = state.peer_regions().flat_map(|to| state.outbox(to).map(move |(_, message)| (to, message)));
    let about_key = all.filter(|(_, message)| message.key().is_some_and(|key_ref| key_ref.id == key));
    about_key.map(|(to, message)| SentMessage::new(to, message)).collect()
}

fn sent_by(event: &Event) -> &[(Region, Message)] {
    match event {
        Event::KeyReplicated { sent, .. } | Event::FamilyChanged { sent, .. } | Event::MessagesSent { sent } => sent,
        _ => &[],
    }
}

/// Returns a tag that consists of a message kind and the stamp of a family definition.
fn versioned_tag(kind: &str, stamp: Stamp) -> String {
    format!("{kind} {}.{}", stamp.epoch, stamp.version)
}

/// Returns the tag of a sent message. A message about identities concerns no key, so its tag is empty.
fn tag(message: &Message) -> String {
    match message {
        Message::MoveRequest { definition, .. } | Message::ImportedDefinition { definition, request: Some(_), .. } => {
            versioned_tag("move", definition.stamp)
        }
        Message::Definition { definition, .. }
        | Message::FirstDefinition { definition, .. }
        | Message::ImportedDefinition { definition, .. }
        | Message::Contribution { definition, .. } => versioned_tag("record", definition.stamp),
        Message::MoveResponse { at, .. } => format!("answer {}", at.epoch),
        Message::Confirmation { .. } => CONFIRMATION.to_owned(),
        Message::Tombstone { .. } | Message::Ended { .. } => TOMBSTONE.to_owned(),
        Message::ImportReport { .. } => IMPORT_REPORT.to_owned(),
        Message::Identity(_) => String::new(),
    }
}

/// Returns the tags of the messages that could have caused an event. The most specific tag comes last.
fn possible_cause_tags(event: &Event) -> Vec<String> {
    let direct = match event {
        Event::KeyReplicated { family, .. } => Some(versioned_tag("record", family.stamp)),
        Event::FamilyChanged { change, family, .. } => match change {
            FamilyChange::DefinitionApplied => Some(versioned_tag("record", family.stamp)),
            FamilyChange::SteppedUp | FamilyChange::Recovered => {
                // The new primary increased the version after it received the definition.
                let version = family.stamp.version.saturating_sub(1);
                Some(versioned_tag("record", Stamp { version, ..family.stamp }))
            }
            FamilyChange::SteppedDown { .. } => {
                // Stepping down increased the epoch, so the response to the move request had the previous one.
                Some(format!("answer {}", family.stamp.epoch.saturating_sub(1)))
            }
            FamilyChange::MoveRejected { .. } => Some(format!("answer {}", family.stamp.epoch)),
            FamilyChange::Confirmed { .. } => Some(CONFIRMATION.to_owned()),
            FamilyChange::ReplicaDeleted { .. } => Some(TOMBSTONE.to_owned()),
            FamilyChange::ImportReported { .. } => Some(IMPORT_REPORT.to_owned()),
            _ => None,
        },
        _ => None,
    };

    // An event that sent a response to a move request was caused by that request.
    let move_requests = sent_by(event).iter().filter_map(|(_, message)| match message {
        Message::MoveResponse { at, .. } => Some(versioned_tag("move", *at)),
        _ => None,
    });
    direct.into_iter().chain(move_requests).collect()
}

/// Returns a short description of a message. It omits the content, which can include key material.
pub(super) fn describe(message: &Message) -> String {
    let versions = |count| match count {
        1 => "1 material".to_owned(),
        count => format!("{count} materials"),
    };
    match message {
        Message::Definition { definition, .. }
        | Message::FirstDefinition { definition, .. }
        | Message::ImportedDefinition { definition, request: None, .. } => {
            format!("record {}.{}", definition.stamp.primary_number(), definition.stamp.version)
        }
        Message::Confirmation { materials, .. } => {
            format!("confirmation of {}", versions(materials.len()))
        }
        Message::Tombstone { .. } | Message::Ended { .. } => "tombstone".to_owned(),
        Message::MoveRequest { .. } | Message::ImportedDefinition { .. } => "request to become primary".to_owned(),
        Message::Identity(update) => update.name.to_string(),
        Message::Contribution { materials, .. } => {
            format!("contribution of {}", versions(materials.len()))
        }
        Message::ImportReport { has_material: true, .. } => "has the imported material".to_owned(),
        Message::ImportReport { has_material: false, .. } => "lacks the imported material".to_owned(),
        Message::MoveResponse { refusal: None, .. } => "ready to become primary".to_owned(),
        Message::MoveResponse { refusal: Some(refusal), .. } => format!("refusal to become primary: {refusal}"),
    }
}
