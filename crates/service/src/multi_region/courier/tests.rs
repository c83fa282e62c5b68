//! Tests how the courier, which delivers messages to another Region, batches them and reports how long they have
//! waited.

use std::sync::Arc;

use keyrum_state::{Account, FamilyDefinition, Identity, Message, apply_command};
use keyrum_types::{KeySpec, KeyUsage, Origin, UnixMillis};

use super::batch::{BYTES_MAX, MESSAGES_MAX, bytes_of};
use super::*;

/// Returns a small message, which reports a deleted key, with this sequence number.
fn tombstone(number: u64) -> (u64, Arc<Message>) {
    let key = KeyRef { account: "111122223333".parse().unwrap(), id: keyrum_types::KeyId::multi_region([1; 16]) };
    let incarnation = Default::default();
    (number, Arc::new(Message::Tombstone { key, incarnation }))
}

/// Returns a Region's state, and the other Region to which it sends its identities.
fn state_that_shares_identities() -> (State, Region) {
    let [home, to] = ["us-east-1", "eu-west-1"].map(|name| name.parse::<Region>().unwrap());
    let mut state = crate::bulk_load::empty_state(&home);
    apply_command(&mut state, None, UnixMillis(0), &command::ShareIdentities { with: to.clone() }.into()).unwrap();
    (state, to)
}

fn change_accounts(state: &mut State, count: u64, round: u32) {
    for number in 0..count {
        let identity = Identity::Account(Account {
            account: format!("{number:012}").parse().unwrap(),
            alias: Some(format!("alias-{number}-{round}")),
            access_keys: Vec::new(),
            created: UnixMillis(0),
            organization: None,
        });
        apply_command(state, None, UnixMillis(0), &command::PutIdentity { identity, expected: None }.into()).unwrap();
    }
}

/// Catches a missing batching delay under load, and a delay that slows down a Region that is catching up or a caller
/// who waits for a single change.
#[test]
fn a_large_delivery_delays_the_next_one() {
    let (empties_queue, leaves_backlog) = (true, false);
    let batch = |size: usize| Vec::from_iter((1..=size as u64).map(tombstone));
    let start = Instant::now();
    let mut batching = BatchingWindow::default();
    assert_eq!(batching.until(start), None);
    batching.begin(start, &batch(BATCHING_THRESHOLD), empties_queue);
    assert_eq!(batching.until(start), Some(start + BATCHING_DELAY));
    assert_eq!(batching.until(start + BATCHING_DELAY), None);
    batching.begin(start, &batch(MESSAGES_MAX), leaves_backlog);
    assert_eq!(batching.until(start), None, "a delivery was delayed although more messages are waiting");
    batching.begin(start, &batch(BATCHING_THRESHOLD), empties_queue);
    batching.begin(start, &batch(BATCHING_THRESHOLD - 1), empties_queue);
    assert_eq!(batching.until(start), None, "a small delivery delayed the next one");
}

/// Catches concurrent IAM writes that wait for the batching delay.
#[test]
fn identities_do_not_delay_the_next_delivery() {
    let (mut state, to) = state_that_shares_identities();
    change_accounts(&mut state, 10, 0);
    let mut route = Route::new(to);
    let batch = route.next_batch(&state, 0, None);
    assert!(batch.len() >= BATCHING_THRESHOLD);

    let (start, empties_queue) = (Instant::now(), true);
    route.batching.begin(start, &batch, empties_queue);
    assert_eq!(route.batching.until(start), None);
}

/// Catches an IAM write that waits for the batching delay which other messages have started, and a delay that ends for
/// a message which the other Region already has.
#[tokio::test(start_paused = true)]
async fn an_awaited_message_ends_the_batching_delay() {
    let (mut state, to) = state_that_shares_identities();
    change_accounts(&mut state, 1, 0);
    let mut route = Route::new(to.clone());
    route.acknowledge(state.channel(&to).sent);
    let (state, outbox) = (Mutex::new(state), watch::Sender::new(0));

    let mut time_wait = async |write_after: Duration| {
        let (start, empties_queue) = (Instant::now(), true);
        route.batching.begin(start, &vec![tombstone(1); BATCHING_THRESHOLD], empties_queue);
        let write = async {
            sleep(write_after).await;
            change_accounts(&mut lock(&state), 1, 1);
            outbox.send_replace(1);
            std::future::pending().await
        };
        tokio::select! {
            () = route.wait_for_batch(outbox.subscribe(), || Arc::new(lock(&state).clone())) => start.elapsed(),
            never = write => never,
        }
    };

    let (too_late, early) = (BATCHING_DELAY * 2, BATCHING_DELAY / 4);
    assert_eq!(time_wait(too_late).await, BATCHING_DELAY);
    assert_eq!(time_wait(early).await, early);
    assert_eq!(time_wait(too_late).await, Duration::ZERO, "the last write's message is still waiting");
}

/// Catches a new replica's message that counts as load, which would also mean that it cannot end a batching delay.
#[test]
fn new_replicas_do_not_delay_the_next_delivery() {
    let definition = Arc::new(FamilyDefinition {
        key: tombstone(1).1.key().unwrap(),
        spec: KeySpec::SymmetricDefault,
        usage: KeyUsage::EncryptDecrypt,
        origin: Origin::AwsKms,
        stamp: Default::default(),
        primary: "us-east-1".parse().unwrap(),
        roster: Arc::default(),
        materials: Vec::new(),
        rotation: Default::default(),
    });
    let update = Message::Definition { definition: definition.clone(), materials: Vec::new() };
    let creation = Message::FirstDefinition {
        definition,
        materials: Vec::new(),
        imports: Default::default(),
        created: UnixMillis(0),
    };

    for (message, delays) in [(update, true), (creation, false)] {
        let (start, empties_queue) = (Instant::now(), true);
        let mut batching = BatchingWindow::default();
        batching.begin(start, &vec![(1, Arc::new(message)); BATCHING_THRESHOLD], empties_queue);
        assert_eq!(batching.until(start).is_some(), delays);
    }
}

/// Catches a delivery of unbounded size, messages out of order, and a large message that is never sent.
#[test]
fn batches_are_bounded() {
    let waiting: Vec<_> = (1..=1000).map(tombstone).collect();
    let batch = first_batch(waiting.iter().map(|(number, message)| (*number, message)));
    let numbers: Vec<_> = batch.iter().map(|(number, _)| *number).collect();
    assert_eq!(numbers, (1..=MESSAGES_MAX as u64).collect::<Vec<_>>());

    let large = |number| {
        let (_, small) = tombstone(number);
        let materials = (0..=255).map(|byte| keyrum_types::MaterialId([byte; 32]));
        let large = Message::Confirmation {
            key: small.key().unwrap(),
            incarnation: Default::default(),
            materials: materials.collect(),
        };
        (number, Arc::new(large))
    };
    let waiting: Vec<_> = (1..=1000).map(large).collect();
    let batch = first_batch(waiting.iter().map(|(number, message)| (*number, message)));
    let bytes: usize = batch.iter().map(|(_, message)| bytes_of(message)).sum();
    assert!((BYTES_MAX / 2..=BYTES_MAX).contains(&bytes), "{bytes}");
}

/// Catches a reported age that restarts with every new message, or keeps growing after the oldest message is delivered.
#[tokio::test(start_paused = true)]
async fn the_reported_age_is_that_of_the_oldest_message() {
    let couriers = Couriers::new(None, BTreeMap::new());
    let to: Region = "eu-west-1".parse().unwrap();
    let age = || {
        let statuses = couriers.statuses();
        let (_, since) = statuses[&to].queue_times.front().unwrap();
        since.elapsed().as_secs()
    };
    let record_waiting = |numbers: std::ops::RangeInclusive<u64>| {
        let (oldest, sent) = numbers.into_inner();
        couriers.record_waiting(&to, oldest, Channel { sent, ..Channel::default() });
    };

    record_waiting(1..=2);
    sleep(Duration::from_secs(5)).await;
    record_waiting(1..=4);
    assert_eq!(age(), 5);

    // Messages 1 and 2 have been delivered.
    record_waiting(3..=4);
    assert_eq!(age(), 0);
}

/// Catches a catch-up that never ends because writes outpace the link, and a trim that reports staged identities as
/// delivered.
#[test]
fn a_catch_up_ends_although_its_messages_keep_being_replaced() {
    let count = 2 * MESSAGES_MAX as u64 + 1;
    let (mut state, to) = state_that_shares_identities();
    let (mut route, mut sent) = (Route::new(to.clone()), Vec::new());
    for round in 0..3 {
        assert!(route.acknowledged.is_none());
        change_accounts(&mut state, count, round);
        let batch = route.next_batch(&state, route.received(state.channel(&to)), None);
        sent.extend(batch.iter().map(|(number, _)| *number));
        let progress = route.acknowledge(*sent.last().unwrap());
        assert_eq!(progress.in_effect, if round < 2 { 0 } else { count });
    }
    assert_eq!(sent, Vec::from_iter(1..=count));
    assert_eq!(route.acknowledged.unwrap().last_number, count);
}
