//! Helpers that create and change many multi-Region keys, and that wait until the Regions have exchanged all messages.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::Failure;
use crate::client::{self, KmsRequest};
use crate::cluster::{Cluster, Node};
use crate::load;
use crate::process::POLL_INTERVAL;

/// How many keys share an account, which may hold at most 100,000.
const KEYS_PER_ACCOUNT: usize = 50_000;

/// How long the channels between Regions may take to drain before the benchmark fails.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(240);

/// Multi-Region keys with a primary in the first Region and a replica in each other Region.
#[derive(Clone)]
pub(crate) struct Families {
    pub(crate) keys: Arc<[String]>,
}

/// Returns the account that owns the family with this number.
pub(crate) fn account(number: usize) -> u64 {
    (number / KEYS_PER_ACCOUNT) as u64
}

/// Encodes a request in the given Region and account.
pub(crate) fn encode_request(operation: &str, region: &str, account: u64, body: &Value) -> Vec<u8> {
    let body = body.to_string();
    let call = KmsRequest { account, region, ..KmsRequest::new(operation, &body) };
    call.to_bytes()
}

fn addrs(cluster: &Cluster, region: &str) -> Vec<String> {
    let nodes = cluster.nodes_of(region).iter();
    nodes.map(|node| node.api.clone()).collect()
}

impl Families {
    /// Creates `count` families through all nodes of the first Region, and waits until every replica has settled.
    pub(crate) async fn create(cluster: &Cluster, regions: &[&'static str], count: usize) -> Result<Self, Failure> {
        let primary_region = regions[0];
        let create = move |number| {
            let body = json!({"MultiRegion": true});
            encode_request("CreateKey", primary_region, account(number), &body)
        };
        let addrs = addrs(cluster, primary_region);
        let keys = load::send_all(&addrs, count, create, client::created_key_id).await?;
        let families = Self { keys: keys.into() };
        for other in &regions[1..] {
            let body = |key: &str| json!({"KeyId": key, "ReplicaRegion": other});
            families.call_for_each(cluster, primary_region, "ReplicateKey", body).await?;
        }
        wait_until_drained(cluster, regions).await?;
        Ok(families)
    }

    /// Calls `operation` once for every key, through all nodes of a Region. `body` builds the request from a key ID.
    pub(crate) async fn call_for_each(
        &self,
        cluster: &Cluster,
        region: &'static str,
        operation: &'static str,
        body: impl Fn(&str) -> Value,
    ) -> Result<(), Failure> {
        let bodies: Vec<Value> = self.keys.iter().map(|key| body(key)).collect();
        let request = move |number: usize| encode_request(operation, region, account(number), &bodies[number]);
        let addrs = addrs(cluster, region);
        load::send_all(&addrs, self.keys.len(), request, |_| Ok(())).await?;
        Ok(())
    }

    /// Returns the `KeyMetadata` of every key, as DescribeKey reports it in a Region.
    pub(crate) async fn describe_all(&self, cluster: &Cluster, region: &'static str) -> Result<Vec<Value>, Failure> {
        let keys = self.keys.clone();
        let request = move |number: usize| {
            let body = json!({"KeyId": keys[number]});
            encode_request("DescribeKey", region, account(number), &body)
        };
        let parse = |body: &[u8]| {
            let mut response: Value = serde_json::from_slice(body)?;
            Ok(response["KeyMetadata"].take())
        };
        load::send_all(&addrs(cluster, region), self.keys.len(), request, parse).await
    }
}

/// Returns the number of the last message sent on each of a Region's channels (its queues of numbered messages to other
/// Regions). Returns `None` while any message is waiting or unacknowledged.
async fn drained_channels(leader: &Node) -> Result<Option<Vec<u64>>, Failure> {
    let status = leader.status().await?;
    let channels = status["channels"].as_array().ok_or("the node's status has no channels")?;
    let empty = |channel: &Value| channel["waiting"] == 0 && channel["sent"] == channel["delivered"];
    if !channels.iter().all(empty) {
        return Ok(None);
    }
    let sent = channels.iter().map(|channel| channel["sent"].as_u64());
    Ok(Some(sent.collect::<Option<_>>().ok_or("a channel's status has no `sent` number")?))
}

/// Waits until no message is in flight between these Regions. A delivery can cause further messages, so all channels
/// must be empty in two consecutive polls, with nothing sent in between.
pub(crate) async fn wait_until_drained(cluster: &Cluster, regions: &[&str]) -> Result<(), Failure> {
    let mut leaders = Vec::new();
    for region in regions {
        leaders.push(cluster.leader_of(region).await?);
    }
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    let mut previous = None;
    loop {
        let mut channels = Vec::new();
        for leader in &leaders {
            channels.push(drained_channels(leader).await?);
        }
        let drained = channels.iter().all(Option::is_some).then_some(channels);
        if drained.is_some() && drained == previous {
            return Ok(());
        }
        // If the channels were empty, confirm it immediately. Otherwise wait before the next poll.
        if drained.is_none() {
            sleep(5 * POLL_INTERVAL).await;
        }
        previous = drained;
        if Instant::now() > deadline {
            return Err("the channels between the Regions did not drain in time".into());
        }
    }
}
