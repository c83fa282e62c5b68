//! Tests the audit trail in a power loss.

use keyrum_tests::power_switch::PowerSwitch;
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::{Cluster, ClusterSpec, wait};

/// Catches a synced audit file that a power loss removes, because its directory was not synced after a rotation.
#[tokio::test(flavor = "multi_thread")]
async fn synced_records_survive_a_rotation() {
    let dir = tempfile::tempdir().unwrap();
    let (switch, trail) = (PowerSwitch::new(dir.path()), dir.path().join("audit"));
    let ignore_sync = false;
    let mut cluster = Cluster::up(&ClusterSpec {
        extra_config: format!("audit = {{ folder = {trail:?}, required = true, sync = true, file_mib = 1 }}"),
        envs: switch.environment(&trail, ignore_sync),
        ..ClusterSpec::one_region(1)
    })
    .await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let mut last_key = String::new();
    while !trail.join("us-east-1-1.1.jsonl").exists() {
        let created = kms.create_key().description("x".repeat(8000)).send().await;
        last_key = created.unwrap().key_metadata.unwrap().key_id;
    }
    switch.cut();
    cluster.wait_for_exit(wait::SHORT).await;
    let has_undone_changes = async || switch.reports().len() == 2;
    wait::until_true("the power loss of both processes", wait::SHORT, has_undone_changes).await;
    let records = std::fs::read_to_string(trail.join("us-east-1-1.jsonl")).unwrap();
    assert!(records.contains(&last_key));
}
