//! Tests that a node stops if its state differs from the state that its log should have produced.

use std::path::Path;

use keyrum_state::codec::{CodecError, StateDecoder};
use keyrum_store::{RealDisk, Store, StoreConfig};
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::{Cluster, ClusterSpec, wait};

/// Replaces the first occurrence of `old` in `bytes` with `new`, which must have the same length.
fn replace(bytes: &mut [u8], old: &[u8], new: &[u8]) {
    assert_eq!(old.len(), new.len());
    let at = bytes.windows(old.len()).position(|window| window == old);
    let at = at.expect("the bytes contain the text to replace");
    bytes[at..at + new.len()].copy_from_slice(new);
}

/// Changes one byte of a key's description in a stopped node's latest snapshot. Also updates every checksum and digest,
/// so that the file still passes its integrity checks.
fn alter_snapshot(store_dir: &Path) {
    let store = Store::open(RealDisk::shared(), store_dir, StoreConfig::default()).unwrap();
    let mut reader = store.latest_snapshot().unwrap().expect("the node has a snapshot");
    let (index, mut meta) = (reader.index(), reader.meta().to_vec());
    let mut chunks = Vec::new();
    while let Some(chunk) = reader.next_chunk().unwrap() {
        chunks.push(chunk);
    }
    let [chunk] = &mut chunks[..] else { panic!("expected the small state to fit in one chunk") };
    // The description also appears in the response that is cached for deduplication. Keys are encoded first, so the
    // first occurrence is the key's.
    replace(chunk, b"to be altered", b"to be Altered");
    // Decoding now fails with the digest of the altered state, which then replaces the recorded digest.
    let mut decoder = StateDecoder::new();
    decoder.push(chunk).unwrap();
    let Err(CodecError::DigestDiffers { recorded, computed }) = decoder.finish() else {
        panic!("expected the change to alter the state's digest")
    };
    let (old, new) = (recorded.0.to_le_bytes(), computed.0.to_le_bytes());
    replace(chunk, &old, &new);
    replace(&mut meta, &old, &new);
    store.write_snapshot(index, &meta, &mut chunks.into_iter()).unwrap();
    store.close();
}

/// Starts a Region of three nodes, and returns it with a follower that is down and whose state has been altered.
async fn start_with_altered_node() -> (Cluster, &'static str) {
    let mut spec = ClusterSpec::one_region(3);
    spec.snapshot_entries = 20;
    let cluster = Cluster::up(&spec).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    kms.create_key().description("to be altered").send().await.unwrap();
    sdk::write_log_entries(&kms, 50).await;
    cluster.wait_for_agreement().await;

    let leader = cluster.leader().await;
    let victim = if leader == "us-east-1/2" { "us-east-1/3" } else { "us-east-1/2" };
    let node_dir = cluster.data().join(FIRST_REGION).join(victim.replace("us-east-1/", "node-"));
    cluster.fault(&["kill", victim]).await;
    alter_snapshot(&node_dir.join("store"));
    (cluster, victim)
}

/// Catches a strong read from a state that may be the wrong one, and a suspension that blocks more or does not end.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_differ_without_a_majority_serve_only_weak_reads() {
    let (cluster, victim) = start_with_altered_node().await;
    cluster.fault(&["kill", "us-east-1/1"]).await;
    cluster.try_command(&["restart", victim]).await;
    let running = wait::until("a suspension on both nodes", wait::LONG, async || {
        let mut reports = cluster.status().await;
        reports.retain(|report| report.status.as_ref().is_some_and(|status| status["mutations_stopped"].is_string()));
        (reports.len() == 2).then_some(reports)
    })
    .await;

    let read = async |url: &str, mode| {
        RawRequest::kms("ListKeys", "{}").header("x-keyrum-consistency", mode).send(url).await.unwrap()
    };
    for node in &running {
        for mode in ["linearizable", "lease"] {
            let response = read(&node.api, mode).await;
            assert!(response.status == 500 && response.text().contains("states differ"), "{}", response.text());
        }
        assert_eq!(read(&node.api, "local").await.status, 200);
    }
    cluster.command(&["backup", "--archive", "--output", cluster.dir().join("backup").to_str().unwrap()]).await;

    cluster.try_command(&["restart", "us-east-1/1"]).await;
    let intact = running.iter().find(|report| report.node != victim).unwrap();
    wait::until_true("a strong read", wait::LONG, async || read(&intact.api, "linearizable").await.status == 200).await;
}

/// Catches a node that keeps running with a state that differs from the majority's.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_diverged_state_stops() {
    let (cluster, victim) = start_with_altered_node().await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    // The node may stop before `restart` has seen it start, so the command may fail.
    cluster.try_command(&["restart", victim]).await;
    kms.create_key().send().await.unwrap();
    let stopped = async || {
        let reports = cluster.status().await;
        let report = reports.into_iter().find(|report| report.node == victim).unwrap();
        report.process.starts_with("ended").then_some(report)
    };
    wait::until("exit of the altered node", wait::LONG, stopped).await;
    let node_log = cluster.node_output(victim);
    assert!(node_log.contains("differs from the majority's"), "{node_log}");
    assert!(node_log.contains("keep a copy of its directory"), "{node_log}");
    // The other nodes stay available, and a new node replaces the stopped one.
    for _ in 0..5 {
        kms.create_key().send().await.unwrap();
    }
    cluster.command(&["remove", victim]).await;
    cluster.command(&["add", "us-east-1/4"]).await;
    let reports = cluster.wait_for_agreement().await;
    assert_eq!(reports.len(), 3);
    // The test has created seven keys, and `write_log_entries` one.
    assert!(reports.iter().all(|report| report.number("keys") == 8), "{reports:?}");
}
