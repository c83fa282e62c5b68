//! Tests multi-Region keys while the nodes of another Region are killed or replaced.

use std::assert_matches;

use aws_sdk_kms::types::KeyState;
use keyrum_tests::sdk::{SdkFailure, classify_error};
use keyrum_tests::{Cluster, ClusterSpec, wait};

use crate::regions::clients::{REGIONS, RegionClients, family_of};

/// Catches a request that hangs, or starts a change that it cannot complete, while the other Region is down. Also
/// catches a message that is lost, or missing from the status, if that Region goes down afterwards.
#[tokio::test]
async fn messages_wait_for_a_region_that_is_down() {
    let spec =
        ClusterSpec { regions: vec![(REGIONS[0], 3), (REGIONS[1], 3), (REGIONS[2], 1)], ..ClusterSpec::one_region(3) };
    let cluster = Cluster::up(&spec).await;
    let clients = RegionClients::new(cluster.endpoint(), "down");
    let [east, ireland, west] = REGIONS;
    let nodes = [1, 2, 3].map(|id| format!("{ireland}/{id}"));
    let key = clients.create_primary().await;
    let replicated_key = clients.create_primary().await;
    clients.replicate(&replicated_key, east, ireland).await;
    clients.wait_for_family(&replicated_key, east, &[east, ireland]).await;
    // Requests that need the Region that is down fail, and change nothing.
    for node in &nodes {
        cluster.fault(&["kill", node]).await;
    }

    let call = clients.kms(east).replicate_key().key_id(&key);
    let error = call.replica_region(ireland).send().await.unwrap_err();
    let SdkFailure::Service(code, _) = classify_error(error) else {
        panic!("ReplicateKey got no response");
    };
    assert_eq!(code, "DependencyTimeoutException");
    let call = clients.kms(east).update_primary_region().key_id(&replicated_key);
    let error = call.primary_region(ireland).send().await.unwrap_err();
    assert_matches!(classify_error(error), SdkFailure::Service(code, _) if code == "DependencyTimeoutException");

    let (_, _, replica_regions) = family_of(&clients.describe(east, &key).await);
    assert!(replica_regions.is_empty());
    assert!(clients.describe(east, &replicated_key).await.enabled());

    // While no message is queued, the log grows only by the callers' writes.
    let last_log_index = async || {
        let lines = cluster.status().await;
        let region_lines = lines.iter().filter(|line| line.node.starts_with(east));
        region_lines.map(|line| line.number("last_log")).max().unwrap()
    };
    let before = last_log_index().await;
    for text in 0..20 {
        let call = clients.kms(east).update_key_description().key_id(&key);
        call.description(text.to_string()).send().await.unwrap();
    }
    assert_eq!(last_log_index().await, before + 20);

    // Replicating to a third Region queues a message for the Region that is down, and the status reports it.
    clients.replicate(&replicated_key, east, west).await;
    clients.wait_for_state(west, &replicated_key, KeyState::Enabled).await;
    wait::until_true("a queued message in the status", wait::SHORT, async || {
        let status = cluster.command(&["status"]).await;
        let text = String::from_utf8(status.stdout).expect("the status is UTF-8");
        let start = format!("{east} -> {ireland}: 1 waiting for delivery, the oldest message for ");
        let line = text.lines().find(|line| line.starts_with(&start));
        line.is_some_and(|line| line.contains("cannot reach node"))
            && text.contains(&format!("replication from {east} to {ireland} is blocked"))
    })
    .await;

    // The Region receives the message once it is back.
    for node in &nodes {
        cluster.command(&["restart", node]).await;
    }
    clients.wait_for_family(&replicated_key, east, &REGIONS).await;
    clients.replicate(&key, east, ireland).await;
    clients.wait_for_family(&key, east, &[east, ireland]).await;
    // Delivered messages leave the queue shortly afterwards.
    wait::until_true("empty outboxes", wait::SHORT, async || {
        let status = cluster.command(&["status"]).await;
        !String::from_utf8_lossy(&status.stdout).contains("waiting")
    })
    .await;
}

/// Catches a Region that can reach another Region only through that Region's initial members.
#[tokio::test]
async fn messages_follow_membership_changes_of_the_other_region() {
    let spec = ClusterSpec { regions: vec![(REGIONS[0], 1), (REGIONS[1], 1)], ..ClusterSpec::one_region(1) };
    let cluster = Cluster::up(&spec).await;
    let clients = RegionClients::new(cluster.endpoint(), "come-and-go");
    let [east, ireland, _] = REGIONS;
    let (first, second) = (format!("{ireland}/1"), format!("{ireland}/2"));
    cluster.command(&["add", &second]).await;
    cluster.command(&["remove", &first]).await;
    let key = clients.create_primary().await;
    clients.replicate(&key, east, ireland).await;
    clients.wait_for_family(&key, east, &[east, ireland]).await;
    let call = clients.kms(east).update_primary_region().key_id(&key);
    call.primary_region(ireland).send().await.unwrap();
    clients.wait_for_family(&key, ireland, &[east, ireland]).await;
}
