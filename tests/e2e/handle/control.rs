//! Tests the fault guards, call log, snapshots and clock controls of `keyrum::Cluster`. A fault guard clears its fault
//! when it is dropped.
//!
//! `lag` freezes the state that reads see. `hold` queues the messages between Regions, `step` delivers one of them, and
//! `settle` waits until all have been delivered.

use std::time::Duration;

use aws_sdk_kms::Client;
use aws_sdk_kms::types::KeyState;
use keyrum::{Answer, Cluster, OutageMode};
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{self, FIRST_REGION, SECOND_REGION};

/// Starts a cluster, and returns it with SDK clients for the first and the second Region.
fn start() -> (Cluster, Client, Client) {
    // Several tests inject a fault only to clear it.
    let cluster = super::cluster_builder().strict(false).start().unwrap();
    let [first_region, second_region] =
        [FIRST_REGION, SECOND_REGION].map(|region| sdk::client(cluster.endpoint(), region, "test"));
    (cluster, first_region, second_region)
}

async fn create_key(kms: &Client) -> String {
    let created = kms.create_key().send().await.unwrap();
    created.key_metadata.unwrap().key_id
}

async fn key_count(kms: &Client) -> usize {
    kms.list_keys().send().await.unwrap().keys().len()
}

/// Catches words that are split wrongly, and a generic fault that outlives its guard.
#[tokio::test]
async fn fault_takes_the_words_of_the_command_line() {
    let (cluster, kms, _) = start();
    for words in ["answer reset 'kms:*'", "kill us-east-1/leader"] {
        let guard = cluster.fault(words).unwrap();
        assert!(kms.list_keys().send().await.is_err(), "{words}");
        guard.clear().unwrap();
        assert_eq!(key_count(&kms).await, 0);
    }
    let error = cluster.fault("kill us-east-1/follower").unwrap_err();
    assert!(error.to_string().contains("too few nodes"), "{error}");
}

/// Catches a guard that leaves its fault active or clears another one, and a call filter that is not applied.
#[tokio::test]
async fn a_guard_clears_only_its_own_fault() {
    let (cluster, first_region, second_region) = start();
    // The reset clears this guard's fault. Clearing the guard afterwards must not clear the newer lag.
    let stale = cluster.hold().unwrap();
    cluster.reset().unwrap();
    let lag = cluster.lag(SECOND_REGION).unwrap();
    stale.clear().unwrap();
    // Each outage ends when its guard is dropped at the end of the iteration.
    for (mode, status) in [(OutageMode::Unavailable, Some(503)), (OutageMode::Refused, None)] {
        let outage = cluster.outage(FIRST_REGION, mode).unwrap();
        assert!(first_region.list_keys().send().await.is_err());
        assert_eq!(key_count(&second_region).await, 0);
        let call = cluster.calls("ListKeys", FIRST_REGION).unwrap().pop().unwrap();
        assert_eq!((call.status, call.fault), (status, Some(outage.number())));
    }
    let faults = cluster.faults().unwrap();
    assert!(!faults.is_empty() && faults.iter().all(|fault| fault.number == lag.number()));
    lag.clear().unwrap();
    assert_eq!(cluster.faults().unwrap(), []);
    // `calls` filters by operation and by Region, where `None` matches all.
    assert_eq!(cluster.calls(None, SECOND_REGION).unwrap().len(), 2);
    assert_eq!(cluster.calls("Decrypt", None).unwrap(), []);
    assert!(cluster.calls("No such operation", None).is_err());
    let unknown = cluster.outage("nowhere", OutageMode::Hanging).unwrap_err();
    assert!(unknown.to_string().contains("nowhere"), "{unknown}");
}

/// Catches a report without the STS request that an outage failed, and one that still has it after a reset.
#[tokio::test]
async fn the_report_names_a_failed_sts_request() {
    let (cluster, ..) = start();
    let outage = cluster.outage(FIRST_REGION, OutageMode::Unavailable).unwrap();
    RawRequest::sts("Action=GetCallerIdentity").send(cluster.endpoint()).await.unwrap();
    drop(outage);

    assert!(cluster.report().contains("sts GetCallerIdentity in us-east-1 failed with ServiceUnavailable"));
    assert_eq!(cluster.calls(None, None).unwrap(), []);
    cluster.reset().unwrap();
    assert!(!cluster.report().contains("GetCallerIdentity"));
}

/// Catches a lag or a hold without effect, and a `settle` that returns too early.
#[tokio::test]
async fn propagation_is_under_control() {
    let (cluster, first_region, second_region) = start();
    let lag = cluster.lag(None).unwrap();
    create_key(&first_region).await;
    assert_eq!(key_count(&first_region).await, 0);
    drop(lag);
    assert_eq!(key_count(&first_region).await, 1);

    assert!(cluster.step().is_err());
    let hold = cluster.hold().unwrap();
    let key = sdk::create_replicated_key(&first_region, SECOND_REGION).await;
    let state = async || {
        let described = second_region.describe_key().key_id(&key).send().await.unwrap();
        described.key_metadata.unwrap().key_state
    };
    assert_eq!(state().await, Some(KeyState::Creating));
    assert!(cluster.settle().is_err());
    let message = cluster.step().unwrap().delivered.unwrap();
    assert_eq!(message.key.as_ref(), Some(&key));
    hold.clear().unwrap();
    cluster.settle().unwrap();
    assert_eq!(state().await, Some(KeyState::Enabled));
}

/// Catches a snapshot that is not restored or not discarded, and a broken response that the SDK accepts.
#[tokio::test]
async fn a_snapshot_undoes_later_writes() {
    let (cluster, kms, _) = start();
    // The guard marks the calls that only prepare a test, so that `keyrum lab explore` injects no faults into them.
    let setup = cluster.setup().unwrap();
    create_key(&kms).await;
    setup.clear().unwrap();
    let snapshot = cluster.snapshot().unwrap();
    // A reset connection prevents the write. A truncated response follows a write that was applied.
    for break_mode in ["reset", "truncate"] {
        cluster.answer(Answer::with(break_mode).times(1)).unwrap();
        assert!(kms.create_key().send().await.is_err());
    }
    assert_eq!(key_count(&kms).await, 2);
    cluster.restore(&snapshot).unwrap();
    assert_eq!(key_count(&kms).await, 1);
    cluster.discard(snapshot.clone()).unwrap();
    assert!(cluster.restore(&snapshot).is_err());
}

/// Catches a duration in the wrong unit, and a leader that is not identified by its ID.
#[tokio::test]
async fn the_clock_and_the_leader_are_under_control() {
    const DAY: Duration = Duration::from_secs(24 * 60 * 60);
    let (cluster, kms, _) = start();
    let deletion = kms.schedule_key_deletion().key_id(create_key(&kms).await);
    deletion.pending_window_in_days(7).send().await.unwrap();
    cluster.advance_by(6 * DAY).unwrap();
    assert_eq!(key_count(&kms).await, 1);
    cluster.advance_by(2 * DAY).unwrap();
    assert_eq!(key_count(&kms).await, 0);
    assert_eq!(cluster.kill_leader(SECOND_REGION).unwrap(), "eu-west-1/1");
    assert!(cluster.report().contains("eu-west-1/1 is killed"));
}
