//! Tests queries and verification of the event history, and that a node keeps its history when it catches up from a
//! snapshot. The *history* is a node's store of past events, which outlives log compaction.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Stdio;

use keyrum_store::{RealDisk, Store, StoreConfig};
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{self, FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Cluster, ClusterSpec, wait};
use serde_json::Value;

/// Runs `keyrum log` with the space-separated `arguments`. Returns whether it succeeded, its JSON lines, and its
/// standard error.
pub(crate) async fn log(cluster: &Cluster, arguments: &str) -> (bool, Vec<Value>, String) {
    let args: Vec<_> = arguments.split(' ').chain(["--json"]).collect();
    let output = cluster.run_keyrum("log", &args).await;
    let lines = String::from_utf8(output.stdout).unwrap();
    let lines = lines.lines().map(|line| serde_json::from_str(line).unwrap());
    (output.status.success(), lines.collect(), String::from_utf8(output.stderr).unwrap())
}

/// Returns the command names of the history entries that match `filters`.
async fn commands(cluster: &Cluster, filters: &str) -> Vec<String> {
    let (succeeded, entries, stderr) = log(cluster, &format!("show --region {FIRST_REGION} {filters}")).await;
    assert!(succeeded, "{stderr}");
    entries.iter().map(|entry| entry["command"].as_str().unwrap().to_owned()).collect()
}

/// Reads all pages of a query from the control API.
async fn pages(cluster: &Cluster, query: &str) -> Vec<Value> {
    let (mut entries, mut cursor) = (Vec::new(), String::new());
    loop {
        let request = RawRequest::keyrum_route("GET", &format!("log?{query}&limit=2{cursor}"));
        let page = request.send(cluster.endpoint()).await.unwrap().json();
        entries.extend(page["entries"].as_array().unwrap_or_else(|| panic!("{page}")).clone());
        match page["next"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return entries,
        }
    }
}

async fn create_key(cluster: &Cluster, account: &str) -> String {
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, account);
    sdk::retry_on_timeout(async || kms.create_key().send().await).await.key_metadata.unwrap().key_id
}

/// The number of key description updates that `miss_entries` writes.
const MISSED_ENTRIES: u32 = 70;

/// Kills a node, and then writes so many entries that the node needs a snapshot to catch up.
async fn miss_entries(cluster: &Cluster, node: &str) {
    cluster.fault(&["kill", node]).await;
    create_key(cluster, "test").await;
    sdk::write_log_entries(&sdk::client(cluster.endpoint(), FIRST_REGION, "test"), MISSED_ENTRIES).await;
}

/// Returns the ranges of log indexes that each node's history covers.
async fn node_ranges(cluster: &Cluster) -> Vec<Vec<Value>> {
    let lines = cluster.wait_for_agreement().await;
    lines.iter().map(|line| line.field("history")["ranges"].as_array().unwrap().clone()).collect()
}

/// Waits until every node's history is a single range that starts at index 0.
async fn wait_for_complete_histories(cluster: &Cluster) {
    wait::until_true("complete history on every node", wait::LONG, async || {
        node_ranges(cluster).await.iter().all(|ranges| ranges.len() == 1 && ranges[0][0] == 0)
    })
    .await;
}

fn snapshots_often() -> ClusterSpec {
    ClusterSpec { snapshot_entries: 20, ..ClusterSpec::one_region(3) }
}

/// Catches a history that a snapshot deletes, and a gap or a new node's history that is never fetched.
#[tokio::test(flavor = "multi_thread")]
async fn history_survives_catch_ups() {
    let cluster = Cluster::up(&snapshots_often()).await;
    let key = create_key(&cluster, "test").await;
    for node in ["us-east-1/3", "us-east-1/2", "us-east-1/1"] {
        miss_entries(&cluster, node).await;
        cluster.command(&["restart", node]).await;
        cluster.wait_for_agreement().await;
    }
    cluster.command(&["add", "us-east-1/4"]).await;
    wait_for_complete_histories(&cluster).await;
    assert_eq!(commands(&cluster, &format!("--key-id {key}")).await, ["CreateKey"]);
    assert_eq!(commands(&cluster, "--operation UpdateKeyDescription").await.len(), 3 * MISSED_ENTRIES as usize);
    let (succeeded, results, _) = log(&cluster, "verify").await;
    assert!(succeeded && results[0]["is_whole_state"] == true, "{results:?}");
    assert_eq!(results[0]["not_covered"], serde_json::json!([]));
}

/// Creates a key, and then flips a bit in the middle of the first node's history while that node runs. Returns the key.
async fn damage_history(cluster: &Cluster) -> String {
    let key = create_key(cluster, "test").await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    for number in 0..12 {
        let update = || kms.update_key_description().key_id(&key).description(format!("{number:8000}")).send();
        sdk::retry_on_timeout(async || update().await).await;
    }

    let file = cluster.data().join("us-east-1/node-1/store/history/00000000000000000000");
    let is_written = async || file.metadata().unwrap().len() > 64 << 10;
    wait::until_true("history on disk", wait::LONG, is_written).await;
    let mut bytes = std::fs::read(&file).unwrap();
    let in_a_description = (40 << 10) + bytes[40 << 10..].windows(64).position(|run| run == [b' '; 64]).unwrap();
    bytes[in_a_description] ^= 1;
    let opened = std::fs::File::options().write(true).open(&file).unwrap();
    opened.write_all_at(&bytes[in_a_description..=in_a_description], in_a_description as u64).unwrap();
    key
}

/// Catches damage to the history of a Region's only node that fails a query, or that the query hides.
#[tokio::test(flavor = "multi_thread")]
async fn damage_that_a_query_finds_is_reported_as_a_gap() {
    let cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let key = damage_history(&cluster).await;

    let output = cluster.run_keyrum("log", &["show", "--region", FIRST_REGION, "--key-id", &key]).await;
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(
        output.status.success() && text.contains("CreateKey") && text.contains("has a gap from log entry"),
        "{}",
        text.replace("  ", "")
    );

    let (succeeded, results, stderr) = log(&cluster, "verify").await;
    assert!(succeeded, "{results:?} {stderr}");
    assert!(results[0]["not_covered"].to_string().contains("which no responding node has"), "{results:?}");
}

/// Catches damage that `log verify` finds, but that stays a gap although other nodes have the entries.
#[tokio::test(flavor = "multi_thread")]
async fn damage_that_a_query_finds_is_repaired_from_peers() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    damage_history(&cluster).await;

    let (succeeded, results, stderr) = log(&cluster, "verify").await;
    assert!(succeeded && results[0]["is_whole_state"] == true, "{results:?} {stderr}");
    wait_for_complete_histories(&cluster).await;
}

fn open_store(node: &Path) -> Store {
    Store::open(RealDisk::shared(), &node.join("store"), StoreConfig::default()).unwrap()
}

/// Catches a history with a gap that is reported as complete, and a gap that hides the entries before it.
#[tokio::test(flavor = "multi_thread")]
async fn a_gap_that_no_node_can_fill_is_reported() {
    let mut cluster = Cluster::up(&snapshots_often()).await;
    let key = create_key(&cluster, "test").await;
    let nodes = cluster.wait_for_agreement().await;
    // A graceful stop syncs the history.
    cluster.command(&["restart", "us-east-1/3"]).await;
    miss_entries(&cluster, "us-east-1/3").await;
    cluster.stop().await;
    // Delete the other nodes' histories, so that no node has the entries that the third node missed.
    for node in &nodes[..2] {
        let store = open_store(&node.data);
        store.trim_history_before(store.history_last().unwrap()).unwrap();
    }
    cluster.start().await;
    let later = create_key(&cluster, "test").await;
    wait::until_true("warning about the gap", wait::LONG, async || {
        cluster.node_output("us-east-1/3").contains("a gap that no node can fill")
    })
    .await;
    // The entries on both sides of the gap can still be queried, and both `show` and `verify` report the gap.
    let (_, entries, stderr) = log(&cluster, &format!("show --region {FIRST_REGION} --key-id {key}")).await;
    assert_eq!(entries.len(), 1);
    assert!(stderr.contains("has a gap from log entry") && !stderr.contains("is complete"), "{stderr}");
    assert_eq!(commands(&cluster, &format!("--key-id {later}")).await, ["CreateKey"]);
    let (succeeded, results, _) = log(&cluster, "verify").await;
    assert!(succeeded && results[0]["is_whole_state"] == false && results[0]["keys_compared"] == 1, "{results:?}");
    assert!(results[0]["not_covered"].to_string().contains("which no responding node has"), "{results:?}");
}

/// Catches a node with `history = "all"` that does not fetch what an older version or setting made it drop.
#[tokio::test(flavor = "multi_thread")]
async fn history_all_fetches_entries_that_were_dropped_earlier() {
    let mut cluster =
        Cluster::up(&ClusterSpec { extra_config: "history = \"all\"".to_owned(), ..ClusterSpec::one_region(3) }).await;
    sdk::write_log_entries(&sdk::client(cluster.endpoint(), FIRST_REGION, "test"), 20).await;
    let nodes = cluster.wait_for_agreement().await;
    cluster.stop().await;
    open_store(&nodes[0].data).trim_history_before(15).unwrap();
    cluster.start().await;
    wait_for_complete_histories(&cluster).await;
    let (succeeded, results, _) = log(&cluster, "verify").await;
    assert!(succeeded, "{results:?}");
}

/// Replaces `old` with `new` in a stopped node's history, and updates the record's checksum to match.
fn forge(node: &Path, old: &[u8], new: &[u8]) {
    // A record starts on a page boundary. Its header begins with a 4-byte checksum of the rest of the record, followed
    // by the 4-byte length of the body.
    const PAGE_BYTES: usize = 4096;
    const HEADER_BYTES: usize = 17;

    let file = node.join("store/history/00000000000000000000");
    let mut bytes = std::fs::read(&file).unwrap();
    let position = bytes.windows(old.len()).position(|window| window == old).unwrap();
    bytes[position..position + new.len()].copy_from_slice(new);
    // Find the record that contains the changed bytes.
    let end = |start: usize| {
        start + HEADER_BYTES + u32::from_le_bytes(bytes[start + 4..start + 8].try_into().unwrap()) as usize
    };
    let mut start = 0;
    while end(start) <= position {
        start = end(start).next_multiple_of(PAGE_BYTES);
    }
    let checksum = crc32c::crc32c(&bytes[start + 4..end(start)]);
    bytes[start..start + 4].copy_from_slice(&checksum.to_le_bytes());
    std::fs::write(file, bytes).unwrap();
}

/// Catches a verification that accepts a history which differs between nodes or from the state, or that names the wrong
/// entry.
#[tokio::test(flavor = "multi_thread")]
async fn verify_names_the_entry_that_differs() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let key = kms.create_key().description("genuine").send().await.unwrap().key_metadata.unwrap().key_id;
    sdk::write_log_entries(&kms, 5).await;
    let (_, entries, _) = log(&cluster, &format!("show --region {FIRST_REGION} --key-id {key}")).await;
    let index = entries[0]["index"].clone();
    let nodes = cluster.wait_for_agreement().await;
    // First one node disagrees with the majority. Then two nodes agree on a history that contradicts the state.
    for (forged, expected) in
        [(&nodes[1..2], "node us-east-1/2 differs"), (&nodes[2..], "differs from the replay in key")]
    {
        cluster.stop().await;
        forged.iter().for_each(|node| forge(&node.data, b"genuine", b"forgery"));
        cluster.start().await;
        let (succeeded, results, _) = log(&cluster, "verify").await;
        let differences = &results[0]["differences"];
        assert!(!succeeded && differences[0]["index"] == index, "{results:?}");
        assert!(differences.to_string().contains(expected), "{results:?}");
    }
}

/// Catches a filter that is ignored, pages that skip or repeat an entry, and a `--follow` that stops at a failover or a
/// reset.
#[tokio::test(flavor = "multi_thread")]
async fn queries_filter_page_and_follow() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    // `log show --follow` runs throughout the test, and writes to a file.
    let file = cluster.dir().join("followed");
    let mut follow = cluster.keyrum("log", &["show", "--region", FIRST_REGION, "--operation", "CreateKey", "--follow"]);
    follow.stdout(std::fs::File::create(&file).unwrap()).stderr(Stdio::null());
    let _follow = tokio::process::Command::from(follow).kill_on_drop(true).spawn().unwrap();
    let assert_followed_once = async |key: &str| {
        let count = || std::fs::read_to_string(&file).unwrap().matches(key).count();
        wait::until_true("entry in the output of --follow", wait::LONG, async || count() > 0).await;
        assert_eq!(count(), 1);
    };

    // Write two entries, and two days later two more, followed by one from another account.
    let key = create_key(&cluster, "111122223333").await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "111122223333");
    kms.create_alias().alias_name("alias/q").target_key_id(&key).send().await.unwrap();
    let advanced = cluster.run_keyrum("clock", &["advance", "2d"]).await;
    assert!(advanced.status.success());
    kms.disable_key().key_id(&key).send().await.unwrap();
    kms.delete_alias().alias_name("alias/q").send().await.unwrap();
    create_key(&cluster, "444455556666").await;
    let all = ["CreateKey", "CreateAlias", "DisableKey", "DeleteAlias"];
    for (filters, expected) in [
        ("--principal 111122223333", &all[..]),
        ("--principal arn:aws:iam::444455556666:root", &all[..1]),
        ("--principal 111122223333:federated-user/ada", &[]),
        ("--alias q", &["CreateAlias", "DeleteAlias"]),
        ("--operation DisableKey", &all[2..3]),
        ("--principal 111122223333 --since 1d", &all[2..]),
        ("--principal 111122223333 --until 1d", &all[..2]),
        ("--principal 111122223333 --limit 3", &all[1..]),
    ] {
        assert_eq!(commands(&cluster, filters).await, expected, "{filters}");
    }
    // The control API returns the same entries in pages, newest first, and rejects invalid queries.
    let paged = pages(&cluster, &format!("region={FIRST_REGION}&key_id={key}")).await;
    assert!(paged.iter().rev().map(|entry| entry["command"].as_str().unwrap()).eq(all), "{paged:?}");
    for (query, cause) in [("region=us-east-1&operation=Decrypt", "changes nothing"), ("limit=5", "name a Region")] {
        let response = RawRequest::keyrum_route("GET", &format!("log?{query}")).send(cluster.endpoint()).await.unwrap();
        assert!(response.status == 400 && response.text().contains(cause), "{}", response.text());
    }

    // A relative time must not move between pages, whatever the clock does.
    let query = format!("log?region={FIRST_REGION}&key_id={key}&since=1d&limit=1");
    let page =
        async |query: &str| RawRequest::keyrum_route("GET", query).send(cluster.endpoint()).await.unwrap().json();
    let next = page(&query).await["next"].as_str().unwrap().to_owned();
    let advanced = cluster.run_keyrum("clock", &["advance", "2d"]).await;
    assert!(advanced.status.success());
    assert_eq!(page(&format!("{query}&cursor={next}")).await["entries"][0]["command"], "DisableKey");

    // `--follow` has printed the first key, and continues after a failover and after a reset.
    assert_followed_once(&key).await;
    cluster.fault(&["kill", "us-east-1/leader"]).await;
    assert_followed_once(&create_key(&cluster, "test").await).await;
    let reset = RawRequest::keyrum_route("POST", "reset").send(cluster.endpoint()).await.unwrap();
    assert_eq!(reset.status, 200, "{}", reset.text());
    assert_followed_once(&create_key(&cluster, "test").await).await;
}

/// Catches a merged history of two Regions that shows a step of UpdatePrimaryRegion before its cause, or loses the
/// request that caused it.
#[tokio::test(flavor = "multi_thread")]
async fn a_primary_region_update_is_shown_in_causal_order() {
    let cluster = Cluster::up(&ClusterSpec {
        regions: vec![(FIRST_REGION, 1), (SECOND_REGION, 1)],
        ..ClusterSpec::one_region(1)
    })
    .await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    // `keyrum test settle` waits until all messages between the Regions have been delivered.
    let settle = async || {
        let settled = cluster.run_keyrum("test", &["settle"]).await;
        assert!(settled.status.success());
    };
    let key = sdk::create_replicated_key(&kms, SECOND_REGION).await;
    settle().await;
    kms.update_primary_region().key_id(&key).primary_region(SECOND_REGION).send().await.unwrap();
    settle().await;
    let (_, entries, stderr) = log(&cluster, &format!("show --all-regions --key-id {key}")).await;
    assert_eq!(stderr.matches("the history is complete").count(), 2, "{stderr}");
    let start = entries.iter().position(|entry| entry["command"] == "UpdatePrimaryRegion").unwrap();
    let steps = entries[start..]
        .iter()
        .map(|entry| format!("{} {}", entry["region"], entry["events"][0]["event"]).replace('"', ""));
    assert_eq!(
        steps.collect::<Vec<_>>(),
        [
            "us-east-1 PrimaryMoveRequested",
            "eu-west-1 PrimaryMoveReserved",
            "us-east-1 PrimarySteppedDown",
            "eu-west-1 PrimarySteppedUp",
            "us-east-1 FamilyRecordTaken",
        ]
    );
    // Each step links to the message from the previous step, and to the request that started the update.
    for pair in entries[start..].windows(2) {
        assert_eq!(pair[1]["received"][0]["sent_at"], pair[0]["index"], "{pair:?}");
        assert_eq!(pair[0]["sent"][0]["received_at"], pair[1]["index"], "{pair:?}");
        assert_eq!(pair[1]["cause"]["index"], entries[start]["index"], "{pair:?}");
    }
    let mut paged = pages(&cluster, &format!("all_regions=true&key_id={key}")).await;
    paged.reverse();
    assert_eq!(paged, entries);

    // If one Region is down, the other Region's history is still shown.
    cluster.fault(&["kill", "eu-west-1/1"]).await;
    let (succeeded, rest, stderr) = log(&cluster, &format!("show --all-regions --key-id {key}")).await;
    assert!(succeeded && rest.iter().all(|entry| entry["region"] == FIRST_REGION) && !rest.is_empty());
    assert!(stderr.contains("eu-west-1: the history is unavailable"), "{stderr}");
}
