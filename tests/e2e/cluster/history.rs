//! Tests `keyrum log show`, which prints the *history*: the stored events, which outlive log compaction.

use aws_sdk_kms::Client;
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::{Cluster, ClusterSpec, wait};
use serde_json::Value;

/// A log index beyond the end of the log, which selects a key's latest state.
const BEYOND_LAST_INDEX: &str = "1000000";

/// Takes a new key through its lifecycle up to scheduling its deletion, with many unrelated writes in between. Returns
/// the key ID.
async fn run_key_lifecycle(kms: &Client) -> String {
    let key = kms.create_key().description("first").send().await.unwrap().key_metadata.unwrap();
    let id = key.key_id().to_owned();
    sdk::write_log_entries(kms, 60).await;
    kms.update_key_description().key_id(&id).description("second").send().await.unwrap();
    kms.disable_key().key_id(&id).send().await.unwrap();
    kms.create_alias().alias_name("alias/h").target_key_id(&id).send().await.unwrap();
    sdk::write_log_entries(kms, 60).await;
    kms.enable_key().key_id(&id).send().await.unwrap();
    kms.schedule_key_deletion().key_id(&id).pending_window_in_days(7).send().await.unwrap();
    id
}

/// Returns the names of the events that `log show` prints for a key, and the command's standard error.
fn event_names(cluster: &Cluster, id: &str) -> (Vec<String>, String) {
    let mut command = cluster.keyrum("log", &["show", "--region", FIRST_REGION, "--key-id", id, "--json"]);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let entries = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let events = entries.flat_map(|entry| entry["events"].as_array().unwrap().clone());
    let names = events.map(|event| event["event"].as_str().unwrap().to_owned());
    (names.collect(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Returns the JSON that `log show --at` prints for a key's state after log entry `at`, or the command's error message.
fn key_state_at(cluster: &Cluster, id: &str, at: &str) -> Result<Value, String> {
    let args = ["show", "--region", FIRST_REGION, "--key-id", id, "--at", at];
    let output = cluster.keyrum("log", &args).output().unwrap();
    if output.status.success() {
        Ok(serde_json::from_slice(&output.stdout).unwrap())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

/// Catches history that is lost through log compaction, a restart or the key's deletion.
#[tokio::test(flavor = "multi_thread")]
async fn the_history_covers_the_whole_lifecycle_of_a_key() {
    let mut spec = ClusterSpec::one_region(3);
    spec.snapshot_entries = 20;
    let mut cluster = Cluster::up(&spec).await;
    let id = run_key_lifecycle(&sdk::client(cluster.endpoint(), FIRST_REGION, "test")).await;
    cluster.stop().await;
    cluster.start().await;
    // Pass the key's waiting period of seven days, so that it is deleted.
    let mut advance = cluster.keyrum("clock", &["advance", "8d"]);
    assert!(advance.output().unwrap().status.success());
    let reports = cluster.wait_for_agreement().await;
    assert!(reports.iter().all(|report| report.number("purged") > 50), "the log was not compacted: {reports:?}");
    let (names, stderr) = event_names(&cluster, &id);
    let expected = [
        "KeyCreated",
        "KeyDescriptionUpdated",
        "KeyDisabled",
        "AliasCreated",
        "KeyEnabled",
        "KeyDeletionScheduled",
        "KeyDeleted",
    ];
    assert_eq!(names, expected);
    assert!(stderr.contains("the history is complete"), "{stderr}");
    // The key's state can be reconstructed, both after its deletion and one log entry earlier.
    let last = key_state_at(&cluster, &id, BEYOND_LAST_INDEX).unwrap();
    assert_eq!(last["deleted"], true);
    let before = last["entry"]["index"].as_u64().unwrap() - 1;
    let before = key_state_at(&cluster, &id, &before.to_string()).unwrap();
    assert_eq!(before["KeyMetadata"]["KeyState"], "PendingDeletion");
    assert_eq!(before["KeyMetadata"]["Description"], "second");
    assert_eq!(before["Aliases"][0]["AliasName"], "alias/h");

    // `keyrum policy explain` also works on a cluster of processes, without the user choosing a node.
    let args = ["explain", "000000000000", "create-key", "--region", FIRST_REGION];
    let output = cluster.keyrum("policy", &args).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.starts_with("ALLOWED: CreateKey"), "{output:?}");
}

/// Catches a history that is truncated without a notice, or not at the configured length.
#[tokio::test(flavor = "multi_thread")]
async fn a_truncated_history_reports_where_it_begins() {
    let mut spec = ClusterSpec::one_region(3);
    spec.snapshot_entries = 20;
    spec.extra_config = "history = 40".to_owned();
    let cluster = Cluster::up(&spec).await;
    let id = run_key_lifecycle(&sdk::client(cluster.endpoint(), FIRST_REGION, "test")).await;
    cluster.wait_for_agreement().await;
    // The history is truncated when a snapshot is taken, shortly after the entries that trigger the snapshot. How much
    // of the second batch of unrelated writes remains depends on the snapshot's index.
    let (names, stderr) = wait::until("truncated history", wait::SHORT, async || {
        let (names, stderr) = event_names(&cluster, &id);
        (!names.iter().any(|name| name == "AliasCreated")).then_some((names, stderr))
    })
    .await;
    assert_eq!(names, ["KeyEnabled", "KeyDeletionScheduled"]);
    assert!(stderr.contains("the history begins at log entry"), "{stderr}");
    let error = key_state_at(&cluster, &id, BEYOND_LAST_INDEX).unwrap_err();
    assert!(error.contains("past states cannot be reconstructed"), "{error}");
}
