//! Tests `keyrum fault` on real processes: the effect of each manually injected fault, and that it can be cleared. This
//! module has the helpers that those tests share.

mod api_errors;
mod commands;
#[cfg(target_os = "linux")]
mod core_dumps;
mod disks;
mod hung_io;
mod in_process;
mod links;
mod regions;
mod rotations;
mod stores;

use aws_sdk_kms::Client;
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::{Cluster, wait};
use serde_json::Value;

/// Runs `keyrum fault <args>`, which must succeed, and returns its standard output.
async fn fault(cluster: &Cluster, args: &[&str]) -> String {
    let output = cluster.run_keyrum("fault", args).await;
    assert!(output.status.success(), "fault {args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs `keyrum fault <args>`, which must fail, and returns its standard error.
async fn fault_error(cluster: &Cluster, args: &[&str]) -> String {
    let output = cluster.run_keyrum("fault", args).await;
    assert!(!output.status.success(), "fault {args:?}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Returns the entries of `keyrum fault status --json`, one per node or mock key store.
async fn status(cluster: &Cluster) -> Vec<Value> {
    let printed = fault(cluster, &["status", "--json"]).await;
    serde_json::from_str(&printed).unwrap()
}

/// Returns the sum of the counter `effect`, such as `bytes_held`, over all faults of a node.
async fn effect_count(cluster: &Cluster, node: &str, effect: &str) -> u64 {
    let lines = status(cluster).await;
    let line = lines.iter().find(|line| line["node"] == node).unwrap();
    let faults = line["faults"].as_array().into_iter().flatten();
    let counts = faults.map(|fault| fault["effects"][effect].as_u64().unwrap());
    counts.sum()
}

async fn wait_for_effect(cluster: &Cluster, node: &str, effect: &str) {
    let has_effect = async || effect_count(cluster, node, effect).await > 0;
    wait::until_true(&format!("{effect} at {node}"), wait::LONG, has_effect).await;
}

/// Returns the number of active faults that the nodes report.
async fn active_fault_count(cluster: &Cluster) -> usize {
    let lines = status(cluster).await;
    let counts = lines.iter().map(|line| line["faults"].as_array().map_or(0, Vec::len));
    counts.sum()
}

/// Returns the URL of a node's own KMS API.
async fn node_url(cluster: &Cluster, node: &str) -> String {
    let lines = cluster.status().await;
    let line = lines.iter().find(|line| line.node == node);
    line.expect("the cluster has the node").api.clone()
}

/// Returns a client that connects directly to one node of the first Region.
async fn node_client(cluster: &Cluster, node: &str) -> Client {
    sdk::client(&node_url(cluster, node).await, FIRST_REGION, "test")
}

/// Returns the name of the next node in a Region of three, wrapping around.
fn next_node(node: &str) -> String {
    let (region, id) = node.split_once('/').unwrap();
    let id: u64 = id.parse().unwrap();
    format!("{region}/{}", id % 3 + 1)
}

/// Waits until the first Region has a leader other than `old`, and returns its name.
async fn wait_for_another_leader(cluster: &Cluster, old: &str) -> String {
    wait::until("new leader", wait::LONG, async || {
        let leader = cluster.leader().await;
        (leader != old).then_some(leader)
    })
    .await
}

async fn create_key(kms: &Client, description: &str) -> String {
    let created = kms.create_key().description(description).send().await;
    created.unwrap().key_metadata.unwrap().key_id
}

/// Creates a key, retrying until a request succeeds, and returns the key ID.
async fn create_key_with_retries(kms: &Client, description: &str) -> String {
    wait::until("successful CreateKey", wait::LONG, async || {
        let created = kms.create_key().description(description).send().await;
        Some(created.ok()?.key_metadata?.key_id)
    })
    .await
}
