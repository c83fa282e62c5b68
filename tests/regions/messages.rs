//! Checks the messages between Regions in their histories.

use std::collections::BTreeMap;

use keyrum_tests::{Cluster, wait};
use serde_json::Value;

use crate::regions::relatives::REGIONS;

/// Asserts that the logs tell of every message once, in the order of the numbers, and to the last
/// one that was sent. How many there were.
pub(crate) async fn messages_were_taken_once(cluster: &Cluster) -> u64 {
    let sent = sent(cluster).await;
    let mut count = 0;
    for region in REGIONS {
        let mut last: BTreeMap<String, u64> = BTreeMap::new();
        let mut command = cluster.keyrum("log", &["show", "--region", region, "--json"]);
        let output = command.output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
        let beside = String::from_utf8_lossy(&output.stderr);
        assert!(beside.contains("the history is complete"), "{beside}");
        for line in String::from_utf8_lossy(&output.stdout).lines() {
            let entry: Value = serde_json::from_str(line).expect("a line is JSON");
            for event in entry["events"].as_array().expect("events") {
                if event["event"] != "MessageTaken" {
                    continue;
                }
                let from = event["from"].as_str().expect("a Region").to_owned();
                let number = event["number"].as_u64().expect("a number");
                let before = last.insert(from, number).unwrap_or(0);
                assert!(number > before, "{region}: after {before}: {line}");
                count += 1;
            }
        }
        for from in REGIONS.into_iter().filter(|from| *from != region) {
            let last = last.get(from).copied().unwrap_or(0);
            assert_eq!(last, sent[&(from.to_owned(), region.to_owned())], "{from}");
        }
    }
    count
}

/// The last number sent on each channel, by the senders' nodes, once nothing waits.
async fn sent(cluster: &Cluster) -> BTreeMap<(String, String), u64> {
    wait::until_true("empty outboxes", wait::LONG, async || {
        let waits = |channel: &Value| channel["waiting"] != 0;
        let lines = cluster.agree().await;
        let mut channels = lines
            .iter()
            .filter_map(|line| line.say("channels").as_array());
        !channels.any(|channels| channels.iter().any(waits))
    })
    .await;
    let mut sent = BTreeMap::new();
    for line in cluster.agree().await {
        let (from, _) = line.node.split_once('/').expect("REGION/ID");
        for channel in line.say("channels").as_array().expect("channels") {
            assert_eq!(channel["waiting"], 0, "{line:?}");
            let to = channel["to"].as_str().expect("a Region").to_owned();
            let last = channel["sent"].as_u64().expect("a number");
            sent.insert((from.to_owned(), to), last);
        }
    }
    sent
}
