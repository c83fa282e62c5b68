//! The `channels` check: a Region applies each message from another Region exactly once and in order, and the sender
//! does not discard a message as delivered before it is applied.
//!
//! A *channel* is the numbered sequence of messages from one Region to another. The receiver's *cursor* is the number
//! of the last message that it applied. A *cut* is one state of each Region, all taken at the same instant.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyrum_consensus::HistoryEntry;
use keyrum_state::{Event, IdentityName, IdentityUpdate, KeyRef, Message, State};
use keyrum_types::Region;

use super::Finding;

const CHECK: &str = "channels";

/// Checks that, in a cut, no message is marked as delivered before it was applied, and none is applied before it was
/// sent.
pub fn check_cut(cut: &[&State]) -> Result<(), Finding> {
    for (sender, receiver) in region_pairs(cut) {
        let applied = receiver.channel(sender.region()).cursor;
        let sender_channel = sender.channel(receiver.region());
        let channel = format!("channel from {} to {}", sender.region(), receiver.region());

        if sender_channel.delivered > applied {
            let message = format_args!(
                "{channel}: the sender marked messages up to {} as delivered, but the receiver \
                 applied messages only up to {applied}",
                sender_channel.delivered
            );
            return Err(Finding::new(CHECK, message));
        }
        if applied > sender_channel.sent {
            let message = format_args!(
                "{channel}: the receiving Region applied message number {applied}, but the sending Region has \
                 sent only {} messages",
                sender_channel.sent
            );
            return Err(Finding::new(CHECK, message));
        }
    }
    Ok(())
}

/// Checks that no message is still pending, in a cut taken after all messages should have been delivered.
pub fn check_quiescent(cut: &[&State]) -> Result<(), Finding> {
    for (sender, receiver) in region_pairs(cut) {
        let pending = sender.outbox(receiver.region()).count();
        let delivered = sender.channel(receiver.region()).delivered;
        let cursor = receiver.channel(sender.region()).cursor;
        // The deletion of a key drops its queued definition, even if that has arrived and only the receipt was lost. The
        // sender then has nothing to send again, and never marks the definition as delivered.
        if pending > 0 || delivered > cursor {
            let message = format_args!(
                "channel from {} to {}: {pending} messages are pending; the sender marked \
                 messages up to {delivered} as delivered, and the receiver applied messages up \
                 to {cursor}",
                sender.region(),
                receiver.region(),
            );
            return Err(Finding::new(CHECK, message));
        }
    }
    Ok(())
}

/// Returns every ordered pair of two different Regions' states.
fn region_pairs<'s>(cut: &[&'s State]) -> Vec<(&'s State, &'s State)> {
    let all = cut.iter().flat_map(|one| cut.iter().map(|other| (*one, *other)));
    all.filter(|(one, other)| one.region() != other.region()).collect()
}

/// The sender's side of one channel, reconstructed from the sender's event history.
#[derive(Default)]
struct Outbox {
    sent: u64,
    pending: BTreeMap<u64, Message>,
    /// The numbers of the messages that the sender discarded because the receiver acknowledged them.
    delivered: BTreeSet<u64>,
}

/// The subject of a message. A new message replaces a pending one with the same subject, unless the subject is
/// `NeverReplaced`.
#[derive(Clone, PartialEq, Eq)]
enum Subject {
    /// The family definition: the properties that a multi-Region primary key shares with its replicas.
    Definition(KeyRef),
    Confirmation(KeyRef),
    /// The deletion of the key in the sending Region.
    Tombstone(KeyRef),
    ImportReport(KeyRef),
    Identity(IdentityName),
    NeverReplaced,
}

/// Returns the subject of a message. This repeats the state machine's rules for replacing pending messages.
fn subject(message: &Message) -> Subject {
    if let Message::Identity(update) = message {
        return Subject::Identity(update.name.lowercased());
    }
    let key = message.key().expect("all other messages concern a key");
    match message {
        Message::Definition { .. }
        | Message::FirstDefinition { .. }
        | Message::ImportedDefinition { request: None, .. } => Subject::Definition(key),
        Message::ImportReport { .. } => Subject::ImportReport(key),
        Message::Confirmation { .. } => Subject::Confirmation(key),
        Message::Tombstone { .. } | Message::Ended { .. } => Subject::Tombstone(key),
        Message::Identity(_)
        | Message::MoveRequest { .. }
        | Message::MoveResponse { .. }
        | Message::Contribution { .. }
        | Message::ImportedDefinition { .. } => Subject::NeverReplaced,
    }
}

impl Outbox {
    /// Queues a message about an identity, without the contents, which this check does not need.
    fn send_identity(&mut self, name: &IdentityName, revision: u64) {
        let update = IdentityUpdate { name: name.clone(), revision, identity: None };
        self.send(&Message::Identity(Arc::new(update)));
    }

    /// Queues a message under the next number, and drops any pending message that it replaces.
    fn send(&mut self, message: &Message) {
        let new_subject = subject(message);
        // A tombstone reports that a replica was deleted. An identical pending tombstone is not queued again, but that
        // of an earlier incarnation (an earlier replica of the same key in that Region) is replaced.
        let is_tombstone = matches!(message, Message::Tombstone { .. });
        if is_tombstone && self.pending.values().any(|other| other == message) {
            return;
        }
        if new_subject != Subject::NeverReplaced {
            self.pending.retain(|_, other| subject(other) != new_subject);
        }
        self.sent += 1;
        self.pending.insert(self.sent, message.clone());
    }
}

/// The messages that one Region sent to and applied from each other Region, reconstructed from its event history.
#[derive(Default)]
struct ChannelHistory {
    outboxes: BTreeMap<Region, Outbox>,
    applied: BTreeMap<Region, Vec<u64>>,
    /// The latest revision of each identity or tombstone, in the home Region.
    identities: BTreeMap<IdentityName, u64>,
    /// The Regions that receive identities.
    subscribers: BTreeSet<Region>,
}

impl ChannelHistory {
    fn from_history<'h>(history: impl IntoIterator<Item = &'h HistoryEntry>) -> Self {
        let mut channels = Self::default();
        for event in history.into_iter().flat_map(|entry| &entry.events) {
            channels.record(event);
        }
        channels
    }

    /// Records a change of an identity. Its event lists no messages, but sends one to each subscriber.
    fn publish(&mut self, name: &IdentityName, revision: u64) {
        self.identities.insert(name.lowercased(), revision);
        for to in &self.subscribers {
            self.outboxes.entry(to.clone()).or_default().send_identity(name, revision);
        }
    }

    fn record(&mut self, event: &Event) {
        match event {
            Event::IdentityPut { row } => self.publish(&row.identity.name(), row.revision),
            Event::IdentityDeleted { name, revision } => self.publish(name, *revision),
            Event::IdentitiesShared { with } => {
                self.subscribers.insert(with.clone());
                let mut all = Vec::from_iter(&self.identities);
                all.sort_by_key(|(_, revision)| **revision);
                for (name, revision) in all {
                    self.outboxes.entry(with.clone()).or_default().send_identity(name, *revision);
                }
            }
            Event::FamilyChanged { sent, .. } | Event::KeyReplicated { sent, .. } | Event::MessagesSent { sent } => {
                for (to, message) in sent {
                    self.outboxes.entry(to.clone()).or_default().send(message);
                }
            }
            Event::MessageApplied { from, number } => {
                self.applied.entry(from.clone()).or_default().push(*number);
            }
            Event::MessagesDelivered { to, through } => {
                let outbox = self.outboxes.entry(to.clone()).or_default();
                // The receiver has acknowledged all messages up to and including number `through`.
                let still_pending = outbox.pending.split_off(&(through + 1));
                let delivered = std::mem::replace(&mut outbox.pending, still_pending);
                outbox.delivered.extend(delivered.into_keys());
            }
            Event::KeyDeleted { key, .. } => {
                // Deleting a key drops its pending family definitions, which then never need to be applied.
                for outbox in self.outboxes.values_mut() {
                    outbox.pending.retain(|_, other| subject(other) != Subject::Definition(*key));
                }
            }
            _ => {}
        }
    }
}

/// Compares the messages that were sent, applied and discarded according to each Region's complete event history.
/// `final_states` are the states at the end of those histories.
pub fn check_exactly_once<'h, H>(histories: BTreeMap<Region, H>, final_states: &[&State]) -> Vec<Finding>
where
    H: IntoIterator<Item = &'h HistoryEntry>,
{
    let read = |(region, history)| (region, ChannelHistory::from_history(history));
    let channel_histories: BTreeMap<Region, ChannelHistory> = histories.into_iter().map(read).collect();

    let mut findings = Vec::new();
    let empty_outbox = Outbox::default();
    let none_applied = Vec::new();
    for (sender, receiver) in region_pairs(final_states) {
        let from = sender.region();
        let to = receiver.region();
        let (Some(sender_history), Some(receiver_history)) = (channel_histories.get(from), channel_histories.get(to))
        else {
            continue;
        };
        let mut report = |message: String| {
            findings.push(Finding::new(CHECK, format_args!("channel from {from} to {to}: {message}")));
        };

        let outbox = sender_history.outboxes.get(to).unwrap_or(&empty_outbox);
        let applied = receiver_history.applied.get(from).unwrap_or(&none_applied);
        if outbox.sent != sender.channel(to).sent {
            let sent = sender.channel(to).sent;
            report(format!("the history records {} messages, but {sent} were sent", outbox.sent));
        }
        for pair in applied.windows(2).filter(|pair| pair[0] >= pair[1]) {
            report(format!("message {} was applied after message {}", pair[1], pair[0]));
        }
        if let Some(last) = applied.last().filter(|last| **last > outbox.sent) {
            report(format!("message {last} was applied but never sent"));
        }
        let applied: BTreeSet<u64> = applied.iter().copied().collect();
        for lost in outbox.delivered.difference(&applied) {
            report(format!("message {lost} was discarded as delivered but never applied"));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use keyrum_state::command::{Deliver, Delivered, PutIdentity, RaiseFeatureLevel, ShareIdentities};
    use keyrum_state::{Account, Command, FEATURE_LEVEL_SUPPORTED, Identity, Stamp, apply_command};
    use keyrum_types::{KeyId, UnixMillis};

    use super::*;

    fn region(name: &str) -> Region {
        name.parse().unwrap()
    }

    fn key(number: u8) -> KeyRef {
        KeyRef { account: "000000000000".parse().unwrap(), id: KeyId::multi_region([number; 16]) }
    }

    fn entry(events: Vec<Event>) -> HistoryEntry {
        HistoryEntry { index: 0, at: UnixMillis(0), caller: None, command: String::new(), events, origin: None }
    }

    fn confirmation(key_number: u8) -> Event {
        let message =
            Message::Confirmation { key: key(key_number), incarnation: Stamp::default(), materials: BTreeSet::new() };
        Event::MessagesSent { sent: vec![(region("eu-west-1"), message)] }
    }

    fn tombstone(version: u64) -> Event {
        let incarnation = Stamp { epoch: 1, version };
        let message = Message::Tombstone { key: key(1), incarnation };
        Event::MessagesSent { sent: vec![(region("eu-west-1"), message)] }
    }

    fn applied_event(number: u64) -> Event {
        Event::MessageApplied { from: region("us-east-1"), number }
    }

    /// Returns the messages of the findings for these events of a sending and a receiving Region.
    fn finding_messages(sender: Vec<Event>, receiver: Vec<Event>) -> Vec<String> {
        let sender_region = region("us-east-1");
        let receiver_region = region("eu-west-1");
        let mut outbox = Outbox::default();
        for event in &sender {
            if let Event::MessagesSent { sent } = event {
                sent.iter().for_each(|(_, message)| outbox.send(message));
            }
        }
        let histories = [(sender_region.clone(), entry(sender)), (receiver_region.clone(), entry(receiver))];
        let histories = histories.iter().map(|(region, entry)| (region.clone(), [entry])).collect();
        let final_states = [State::new(sender_region), State::new(receiver_region)];
        let mut findings = check_exactly_once(histories, &[&final_states[0], &final_states[1]]);
        // These states are empty, so their message counters never match the histories.
        findings.retain(|finding| !finding.message.contains("the history records"));
        findings.into_iter().map(|finding| finding.message).collect()
    }

    /// Catches a check that accepts a pending message or a false receipt, or rejects a lost receipt for a message that
    /// has left the outbox.
    #[test]
    fn a_channel_is_quiescent_once_nothing_can_be_sent_or_is_missing() {
        let apply =
            |state: &mut State, command: Command| drop(apply_command(state, None, UnixMillis(1), &command).unwrap());
        let from = region("us-east-1");
        let to = region("eu-west-1");
        let empty_sender = State::new(from.clone());
        let empty_receiver = State::new(to.clone());
        let mut sender = empty_sender.clone();
        let mut receiver = empty_receiver.clone();
        for state in [&mut sender, &mut receiver] {
            apply(state, RaiseFeatureLevel { level: FEATURE_LEVEL_SUPPORTED }.into());
        }

        let account = key(1).account;
        let created = UnixMillis(0);
        let identity =
            Identity::Account(Account { account, alias: None, access_keys: Vec::new(), created, organization: None });
        apply(&mut sender, PutIdentity { identity, expected: None }.into());
        apply(&mut sender, ShareIdentities { with: to.clone() }.into());
        assert!(check_quiescent(&[&sender, &receiver]).is_err(), "the message has not arrived");

        let messages = Vec::from_iter(sender.outbox(&to).map(|(number, message)| (number, Message::clone(message))));
        apply(&mut receiver, Deliver { from, after: 0, messages }.into());
        assert!(check_quiescent(&[&sender, &receiver]).is_err(), "the message will be sent again");
        assert!(check_quiescent(&[&empty_sender, &receiver]).is_ok(), "only the receipt is missing");

        apply(&mut sender, Delivered { to, through: 1 }.into());
        assert!(check_quiescent(&[&sender, &receiver]).is_ok());
        assert!(check_quiescent(&[&sender, &empty_receiver]).is_err(), "the receipt is false");
    }

    /// Catches a check that overlooks a message that was lost, applied twice, applied out of order or never sent, or
    /// that reports a replaced message as lost.
    #[test]
    fn lost_duplicate_reordered_and_unsent_messages_are_detected() {
        let delivered = |through| Event::MessagesDelivered { to: region("eu-west-1"), through };
        // The third message is about the same key as the first and replaces it, so only messages 2 and 3 must be
        // applied.
        let three_sent = || vec![confirmation(1), confirmation(2), confirmation(1)];
        let all_delivered = [three_sent(), vec![delivered(3)]].concat();
        assert_eq!(finding_messages(all_delivered.clone(), vec![applied_event(2), applied_event(3)]), [""; 0]);
        assert_eq!(
            finding_messages(three_sent(), vec![]),
            [""; 0],
            "messages that are still pending were reported as lost"
        );
        // The duplicate tombstone is not queued, so the last one is message 2, which replaces message 1.
        let tombstones = vec![tombstone(1), tombstone(1), tombstone(2), delivered(2)];
        assert_eq!(
            finding_messages(tombstones, vec![applied_event(2)]),
            [""; 0],
            "a duplicate or replaced tombstone was reported as lost"
        );
        let finding_count = |receiver| finding_messages(all_delivered.clone(), receiver).len();
        assert_eq!(finding_count(vec![applied_event(3)]), 1, "a lost message must cause one finding");
        assert_eq!(
            finding_count(vec![applied_event(2), applied_event(2), applied_event(3)]),
            1,
            "a message that was applied twice must cause one finding"
        );
        assert_eq!(
            finding_count(vec![applied_event(3), applied_event(2)]),
            1,
            "reordered messages must cause one finding"
        );
        assert_eq!(
            finding_count(vec![applied_event(2), applied_event(3), applied_event(4)]),
            1,
            "a message that was never sent must cause one finding"
        );
    }
}
