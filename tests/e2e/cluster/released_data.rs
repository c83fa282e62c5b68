//! Opens the data directory of each release in `tests/released/data`, which `tests/released/record.py` has recorded.

use std::path::Path;
use std::process::Command;

use futures_util::future::join_all;
use keyrum_state::FEATURE_LEVEL_SUPPORTED;
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{self, FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Cluster, ClusterSpec, combined_output, wait};
use serde::Deserialize;
use serde_json::{Map, Value};
use tempfile::TempDir;

const DATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/released/data");

/// No binary of 1.2.0 was kept.
const RELEASES: &[&str] =
    &["0.1.0", "1.0.0", "1.1.0", "1.3.0", "1.4.0", "1.5.0", "1.6.0", "1.7.0", "1.8.0", "1.9.0", "1.10.0", "2.0.0"];

/// The recording whose first Region has three nodes, and the feature level of its release.
const THREE_NODES: &str = "1.0.0-three-nodes";
const THREE_NODES_LEVEL: u64 = 8;

/// A KMS call that a release has served, with some fields of its response.
#[derive(Deserialize)]
struct RecordedCall {
    region: String,
    operation: String,
    request: Value,
    response: Map<String, Value>,
}

/// Returns a temporary directory whose subdirectory `data` is a copy of the release's data directory.
pub(crate) fn unpack(release: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(Path::new(DATA).join(format!("{release}.tar.gz"))).arg("-C").arg(dir.path());
    assert!(tar.status().unwrap().success(), "the data of {release} cannot be unpacked");
    dir
}

async fn repeat_recorded_calls(release: &str, endpoint: &str) {
    let recorded = std::fs::read(Path::new(DATA).join(format!("{release}.json"))).unwrap();
    let calls: Vec<RecordedCall> = serde_json::from_slice(&recorded).unwrap();
    for operation in ["ListKeys", "Decrypt"] {
        assert!(calls.iter().any(|call| call.operation == operation), "{release} has no recorded {operation}");
    }

    for RecordedCall { region, operation, request, response: expected } in calls {
        let call = RawRequest::kms(&operation, request.to_string()).with_dummy_signature("000000000000", &region);
        let response = call.send(endpoint).await.unwrap().json();
        for (field, value) in &expected {
            assert_eq!(&response[field], value, "{release}: {operation} {request} in {region} returned {response}");
        }
    }
}

/// Returns a stopped cluster on a copy of a recording, whose first Region has this many nodes.
fn prepare(recording: &str, nodes: u64) -> Cluster {
    let regions = vec![(FIRST_REGION, nodes), (SECOND_REGION, 1)];
    let cluster = Cluster::prepare(&ClusterSpec { regions, test_clock: false, ..ClusterSpec::one_region(nodes) });
    std::fs::rename(unpack(recording).path().join("data"), cluster.data()).unwrap();
    cluster
}

async fn open_and_repeat_calls(release: &str) {
    let mut cluster = prepare(release, 1);
    cluster.try_start().await.unwrap_or_else(|error| panic!("{release}: {error}"));
    repeat_recorded_calls(release, cluster.endpoint()).await;
}

/// Catches a version that cannot open a release's snapshots, logs or key files, that loses one of its keys, or that
/// cannot decrypt its ciphertexts.
#[tokio::test(flavor = "multi_thread")]
async fn the_keys_of_every_release_still_work() {
    let files = std::fs::read_dir(DATA).unwrap().count();
    let recordings = RELEASES.len() + [THREE_NODES].len();
    assert_eq!(files, 2 * recordings, "RELEASES must list every release in {DATA}");
    join_all(RELEASES.iter().copied().map(open_and_repeat_calls)).await;
}

/// Returns the feature level that each node of the first Region reports, or 0 if it does not respond.
async fn feature_levels(cluster: &Cluster) -> Vec<u64> {
    let reports = cluster.status().await.into_iter().filter(|report| report.node.starts_with(FIRST_REGION));
    reports.map(|report| report.number("feature_level")).collect()
}

/// Catches a version that needs the latest feature level to serve, although a Region keeps its level while a node is
/// down. Also catches a level that rises without that node or not after its return, and a status that hides the level.
#[tokio::test(flavor = "multi_thread")]
async fn a_region_serves_at_its_old_level_while_a_node_is_down() {
    let mut cluster = prepare(THREE_NODES, 3);

    // Node 3 cannot start without its store.
    let (store, moved_store) = (cluster.data().join("us-east-1/node-3/store"), cluster.dir().join("store"));
    std::fs::rename(&store, &moved_store).unwrap();
    cluster.start().await;
    repeat_recorded_calls(THREE_NODES, cluster.endpoint()).await;

    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let key = kms.create_key().multi_region(true).send().await.unwrap().key_metadata.unwrap().key_id;
    kms.replicate_key().key_id(&key).replica_region(SECOND_REGION).send().await.unwrap();
    assert_eq!(feature_levels(&cluster).await, [THREE_NODES_LEVEL, THREE_NODES_LEVEL, 0]);

    let status = combined_output(&cluster.command(&["status"]).await);
    let notice = format!(
        "us-east-1: runs at feature level {THREE_NODES_LEVEL}, although its binary supports level \
         {FEATURE_LEVEL_SUPPORTED}; start or upgrade us-east-1/3"
    );
    assert!(status.contains(&notice), "{status}");

    std::fs::rename(&moved_store, &store).unwrap();
    cluster.command(&["restart", "us-east-1/3"]).await;
    let is_raised = async || feature_levels(&cluster).await == [u64::from(FEATURE_LEVEL_SUPPORTED); 3];
    wait::until_true("the latest feature level", wait::LONG, is_raised).await;

    cluster.wait_for_agreement().await;
    kms.describe_key().key_id(&key).send().await.unwrap();
    let status = combined_output(&cluster.command(&["status"]).await);
    assert!(!status.contains("runs at feature level"), "{status}");
}
