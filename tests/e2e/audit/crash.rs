//! Tests that every write has exactly one audit record, even if nodes are killed during writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::FIRST_REGION;
use keyrum_tests::{Cluster, ClusterSpec, wait};
use serde_json::{Value, json};

use crate::audit::trail::{read_records, string_field};

const ACCOUNT: &str = "111122223333";

/// A number of writes after which the log entries that a stopped node needs have been compacted.
const WRITES_UNTIL_COMPACTION: u64 = 2500;

/// The position of the version digit in a UUID.
const UUID_VERSION: std::ops::Range<usize> = 14..15;

/// Updates a tag of `key` in a loop until `stop` is set, and returns the request IDs of the acknowledged writes.
///
/// `writer_index` selects both the tag and the first node in `urls` that receives requests.
async fn write_tags(
    urls: Vec<String>,
    writer_index: usize,
    key: String,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
) -> Vec<String> {
    let mut ids = Vec::new();
    let mut url_index = writer_index;
    for step in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let value = format!("{writer_index}-{step}");
        let tags = json!([{ "TagKey": format!("writer-{writer_index}"), "TagValue": value }]);
        let body = json!({ "KeyId": key, "Tags": tags }).to_string();
        let request = RawRequest::kms("TagResource", body).with_dummy_signature(ACCOUNT, FIRST_REGION);
        match request.send(&urls[url_index % urls.len()]).await {
            Ok(response) if response.status.is_success() => {
                ids.push(response.header("x-amzn-requestid").unwrap().to_owned());
                acknowledged.fetch_add(1, Ordering::Relaxed);
            }
            // The node is down or has no leader, so try the next node.
            _ => url_index += 1,
        }
    }
    ids
}

/// Catches a committed write, acknowledged or not, that has no audit record or a duplicate one after nodes were killed.
///
/// A node may be killed before it writes a record, or after it writes the record but before it persists its progress.
/// One node stays down for so long that it must catch up from a snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn each_write_has_exactly_one_record() {
    let dir = tempfile::tempdir().unwrap();
    let audit = format!("audit = {{ folder = {:?} }}", dir.path());
    let spec = ClusterSpec { extra_config: audit, snapshot_entries: 200, ..ClusterSpec::one_region(3) };
    let mut cluster = Cluster::up(&spec).await;
    let urls: Vec<_> = cluster.ready().nodes().map(|node| node.api.clone()).collect();
    // Log entries contain the data for audit records only once every node supports the newest feature level. From then
    // on, event IDs are derived from the log and are UUIDs of version 8.
    let key = wait::until("audit record that is derived from the log", wait::LONG, async || {
        let request = RawRequest::kms("CreateKey", "{}").with_dummy_signature(ACCOUNT, FIRST_REGION);
        let created = request.send(&urls[0]).await.ok()?;
        let key = created.json()["KeyMetadata"]["KeyId"].as_str()?.to_owned();
        let records = read_records(dir.path());
        let mut ids = records.iter().map(|record| string_field(record, "eventID"));
        ids.any(|id| id.get(UUID_VERSION) == Some("8")).then_some(key)
    })
    .await;
    let stop = Arc::new(AtomicBool::new(false));
    let acknowledged = Arc::new(AtomicU64::new(0));
    let writers: Vec<_> = (0..4)
        .map(|writer_index| {
            keyrum_runtime::spawn(write_tags(
                urls.clone(),
                writer_index,
                key.clone(),
                stop.clone(),
                acknowledged.clone(),
            ))
        })
        .collect();
    let wait_for_writes = async |count: u64| {
        let target = acknowledged.load(Ordering::Relaxed) + count;
        wait::until_true("further acknowledged writes", wait::LONG, async || {
            acknowledged.load(Ordering::Relaxed) >= target
        })
        .await;
    };
    wait_for_writes(50).await;
    // While the writers run, kill and restart each node once, alternating with the current leader.
    for round in 0..6_u64 {
        let node = match round % 2 {
            0 => format!("{FIRST_REGION}/{}", round % 3 + 1),
            _ => cluster.leader().await,
        };
        cluster.fault(&["kill", &node]).await;
        // In one round, the node stays down until the entries that it needs have been compacted.
        wait_for_writes(if round == 3 { WRITES_UNTIL_COMPACTION } else { 60 }).await;
        cluster.command(&["restart", &node]).await;
        wait_for_writes(60).await;
    }
    stop.store(true, Ordering::Relaxed);
    let mut ids = Vec::new();
    for writer in writers {
        ids.extend(writer.await.unwrap());
    }
    cluster.wait_for_agreement().await;
    let mut command = cluster.keyrum("log", &["show", "--region", FIRST_REGION, "--json"]);
    let log_show = keyrum_runtime::Blocking::Threads.run(move || command.output().unwrap());
    let log_show = log_show.await;
    assert!(log_show.status.success(), "{log_show:?}");
    cluster.stop().await;

    // No request has two records, and every acknowledged write has one.
    let records = read_records(dir.path());
    let is_successful_write = |record: &&Value| record["readOnly"] == false && record["errorCode"].is_null();
    let mut records_per_request: BTreeMap<&str, u64> = BTreeMap::new();
    for record in records.iter().filter(is_successful_write) {
        *records_per_request.entry(string_field(record, "requestID")).or_default() += 1;
    }
    let duplicated: Vec<_> = records_per_request.iter().filter(|(_, count)| **count > 1).collect();
    assert!(duplicated.is_empty(), "{duplicated:?}");
    let unrecorded: Vec<_> = ids.iter().filter(|id| !records_per_request.contains_key(id.as_str())).collect();
    assert!(unrecorded.is_empty(), "of {} acknowledged writes, these have no record: {unrecorded:?}", ids.len());
    // Writes whose caller received no response need a record too. There may be more records than entries: if the node
    // that prints the log caught up from a snapshot, its history has a gap.
    let lines = String::from_utf8(log_show.stdout).unwrap();
    let entries = lines.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let tag_entries = entries.filter(|entry| entry["command"] == "TagResource").count();
    let records = records.iter().filter(is_successful_write);
    let tag_records = records.filter(|record| record["eventName"] == "TagResource").count();
    assert!(
        tag_records >= tag_entries,
        "only {tag_records} records for {tag_entries} log entries; {} writes were acknowledged",
        ids.len()
    );
    assert!(ids.len() as u64 >= WRITES_UNTIL_COMPACTION);
}
