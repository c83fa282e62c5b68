//! Tests network faults between nodes: partitions, delays, packet loss and bandwidth limits.
//!
//! `keyrum fault cut` creates a partition, which holds back data until the fault is cleared. Each fault counts its
//! *effects*, such as `bytes_held`.

use std::time::Duration;

use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{self, SdkFailure, classify_error};
use keyrum_tests::{Cluster, ClusterSpec, wait};
use tokio::time::Instant;

use crate::fault::*;

/// Reads a key's description from one node with the given read mode. Returns `None` if the request fails.
async fn read_description(url: &str, key: &str, mode: &str) -> Option<String> {
    let request = RawRequest::kms("DescribeKey", format!(r#"{{"KeyId":"{key}"}}"#));
    let request = request.with_dummy_signature("test", FIRST_REGION);
    let response = request.header("x-keyrum-consistency", mode).send(url).await;
    let response = response.ok().filter(|response| response.status == 200)?;
    let text = &response.json()["KeyMetadata"]["Description"];
    text.as_str().map(str::to_owned)
}

/// Catches an isolated leader that serves a linearizable read or accepts a write, or whose local reads do not return
/// its stale state. Also catches a majority that elects no new leader, connections that close where a real partition
/// would drop packets silently, and a cluster that does not converge afterwards.
#[tokio::test]
async fn an_isolated_leader_serves_only_local_reads() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let old_leader = cluster.leader().await;
    let old_leader_client = node_client(&cluster, &old_leader).await;
    let key = create_key(&old_leader_client, "before").await;
    cluster.wait_for_agreement().await;
    let printed = fault(&cluster, &["cut", &old_leader]).await;
    assert!(printed.contains("cut from every other node"), "{printed}");
    assert!(printed.contains("(until `keyrum fault heal 1`)"), "{printed}");
    let new_leader = wait_for_another_leader(&cluster, &old_leader).await;
    let new_leader_client = node_client(&cluster, &new_leader).await;
    let update = new_leader_client.update_key_description().key_id(&key);
    update.description("after").send().await.unwrap();

    // The old leader serves its stale state for local reads, but no linearizable read and no write.
    let old_url = node_url(&cluster, &old_leader).await;
    assert_eq!(read_description(&old_url, &key, "local").await.as_deref(), Some("before"));
    assert_eq!(read_description(&old_url, &key, "linearizable").await, None);
    let write = old_leader_client.create_key().description("lost?").send().await;
    match classify_error(write.unwrap_err()) {
        SdkFailure::Service(code, _) => {
            assert!(["KMSInternalException", "DependencyTimeoutException"].contains(&&*code), "{code}")
        }
        other => panic!("{other:?}"),
    }
    wait_for_effect(&cluster, &old_leader, "bytes_held").await;
    wait_for_effect(&cluster, &old_leader, "connects_held").await;

    let healed = fault(&cluster, &["heal"]).await;
    assert!(healed.contains("fault 1 on"), "{healed}");
    assert!(healed.contains("bytes held"), "{healed}");
    cluster.wait_for_agreement().await;
    assert_eq!(read_description(&old_url, &key, "local").await.as_deref(), Some("after"));
    assert_eq!(active_fault_count(&cluster).await, 0);
}

/// Catches a partition between two nodes that affects other nodes, a one-way partition that blocks the wrong direction
/// or neither, and a node that does not catch up afterwards.
#[tokio::test]
async fn a_one_way_partition_blocks_only_one_follower() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let leader = cluster.leader().await;
    let follower = next_node(&leader);
    let kms = node_client(&cluster, &leader).await;
    cluster.wait_for_agreement().await;
    // Block only the traffic from the leader to this follower.
    let cut = ["cut", &follower, &leader, "--direction", "in"];
    fault(&cluster, &cut).await;
    let key = create_key_with_retries(&kms, "unheard").await;
    let follower_url = node_url(&cluster, &follower).await;
    wait_for_effect(&cluster, &follower, "bytes_held").await;
    assert_eq!(read_description(&follower_url, &key, "local").await, None);
    let third = next_node(&follower);
    let third_url = node_url(&cluster, &third).await;
    wait::until_true("key on the third node", wait::LONG, async || {
        read_description(&third_url, &key, "local").await.is_some()
    })
    .await;
    fault(&cluster, &["heal", "1"]).await;
    wait::until_true("key on the follower", wait::LONG, async || {
        read_description(&follower_url, &key, "local").await.is_some()
    })
    .await;
    cluster.wait_for_agreement().await;
}

/// Catches a network delay that does not slow down commits, or that persists after it is cleared.
#[tokio::test]
async fn a_network_delay_slows_down_commits() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let leader = cluster.leader().await;
    let kms = node_client(&cluster, &leader).await;
    fault(&cluster, &["delay", "50ms", &leader, "--jitter", "5ms"]).await;
    let start = Instant::now();
    let created = kms.create_key().send().await;
    // A commit needs one round trip. Whichever node leads by now, the delayed node is at one end of it.
    assert!(start.elapsed() >= Duration::from_millis(100));
    created.map(drop).unwrap();
    wait_for_effect(&cluster, &leader, "bytes_delayed").await;
    fault(&cluster, &["heal"]).await;
    assert_eq!(active_fault_count(&cluster).await, 0);
}

/// Catches packet loss that breaks connections instead of only slowing them down.
#[tokio::test]
async fn lost_segments_are_retransmitted() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let leader = cluster.leader().await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    fault(&cluster, &["lose", "5%", &leader]).await;
    wait::until_true("lost segment", wait::LONG, async || {
        let created = kms.create_key().send().await;
        created.is_ok() && effect_count(&cluster, &leader, "segments_lost").await > 0
    })
    .await;
    fault(&cluster, &["heal"]).await;
    cluster.wait_for_agreement().await;
}

/// Catches a bandwidth limit that is not applied, or under which the nodes do not converge.
#[tokio::test]
async fn nodes_converge_under_a_bandwidth_limit() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let follower = next_node(&cluster.leader().await);
    let printed = fault(&cluster, &["bandwidth", "1Mbit", &follower]).await;
    assert!(printed.contains("limited to 1 Mbit/s"), "{printed}");
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    create_key_with_retries(&kms, &"x".repeat(8_000)).await;
    cluster.wait_for_agreement().await;
    assert!(effect_count(&cluster, &follower, "bytes_delayed").await > 8_000);
}

/// Catches a partition from clients that also affects peers, or that fails a request which a real partition would leave
/// hanging. Also catches a request that is lost although the fault was cleared in time.
#[tokio::test]
async fn a_partition_from_clients_does_not_affect_peers() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let leader = cluster.leader().await;
    fault(&cluster, &["cut", &leader, "--clients"]).await;
    let kms = node_client(&cluster, &leader).await;
    let call = keyrum_runtime::spawn(kms.create_key().send());
    wait_for_effect(&cluster, &leader, "bytes_held").await;
    assert!(!call.is_finished());
    assert_eq!(cluster.leader().await, leader, "the leader changed");
    let other = node_client(&cluster, &next_node(&leader)).await;
    create_key(&other, "elsewhere").await;
    fault(&cluster, &["heal"]).await;
    call.await.unwrap().map(drop).unwrap();
}

/// Catches a fault that does not expire after the command that injected it has exited.
#[tokio::test]
async fn a_fault_expires_automatically() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let leader = cluster.leader().await;
    let printed = fault(&cluster, &["cut", &leader, "--for", "8s"]).await;
    assert!(printed.contains("(for 8s)"), "{printed}");
    wait_for_another_leader(&cluster, &leader).await;
    let has_expired = async || active_fault_count(&cluster).await == 0;
    wait::until_true("end of the fault", wait::LONG, has_expired).await;
    cluster.wait_for_agreement().await;
}

/// Catches a `minority` partition that does not put the leader in the minority, and a majority that does not stay
/// available.
#[tokio::test]
async fn minority_and_bridge_partitions_keep_a_quorum() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let old_leader = cluster.leader().await;
    let printed = fault(&cluster, &["cut", FIRST_REGION, "--shape", "minority"]).await;
    assert!(printed.starts_with(&format!("fault 1: {old_leader}: ")), "{printed}");
    let new_leader = wait_for_another_leader(&cluster, &old_leader).await;
    create_key_with_retries(&node_client(&cluster, &new_leader).await, "after").await;
    fault(&cluster, &["heal"]).await;
    cluster.wait_for_agreement().await;
    // In a `bridge` partition, each end still forms a quorum with the middle node.
    fault(&cluster, &["cut", FIRST_REGION, "--shape", "bridge"]).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    create_key_with_retries(&kms, "over the bridge").await;
    fault(&cluster, &["heal"]).await;
    cluster.wait_for_agreement().await;
}
