//! Benchmark `changes`: how fast a change of a multi-Region key propagates.
//!
//! **Question.** On three idle Regions, how long after ReplicateKey is the replica Enabled? How long does a whole
//! UpdatePrimaryRegion take, and how long until an on-demand rotation is current in every Region?
//!
//! **Estimate.** A CreateKey takes 0.8 ms. A replica needs five consecutive commits: it is added, arrives and is
//! confirmed, the new family definition is applied, and a channel's delivered message is removed before its next one is
//! sent. It also needs a check that the other Region has a quorum, three transfers over TLS, and wrapping and
//! unwrapping the material (HPKE: 0.2 ms). That makes about 8 ms.
//!
//! A change of primary is requested and reserved, the old primary steps down, the new one steps up, and the members are
//! notified: about 9 ms. A rotation is begun, confirmed by two replicas, completed and announced: 7 ms. Polling every
//! millisecond adds 1 ms. The p99 includes a few slow syncs, and is twice as long.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::REGIONS;
use super::helpers::encode_request;
use crate::benchmarks::encrypt::remove_dir;
use crate::client::{self, Connection};
use crate::cluster::Cluster;
use crate::load::{self, LatencyHistogram};
use crate::report::Report;
use crate::row::{Row, Unit};
use crate::turns::quantile_ms;
use crate::{Failure, RunSettings};

/// How many times each change is made.
const ROUNDS: usize = 300;

/// The number of initial rounds, which open connections and are not recorded.
const WARM_UP_ROUNDS: usize = 10;

/// The rotations of each key. A key allows at most 25 on-demand rotations in its lifetime.
const ROTATIONS_PER_KEY: usize = 20;

/// How often a key is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// How long a change may take before the benchmark fails.
const TIMEOUT: Duration = Duration::from_secs(30);

const SETUP: &str = "3 Regions of 3 nodes, fsynced";
const DEV_SETUP: &str = "3 Regions of 3 nodes in one process, fsynced";

/// The latencies of CreateKey, and the propagation times of the three changes.
struct ChangeLatencies {
    create: LatencyHistogram,
    replicate: LatencyHistogram,
    update: LatencyHistogram,
    rotate: LatencyHistogram,
}

/// A connection to a Region's leader.
struct Leader {
    region: &'static str,
    connection: Connection,
}

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("changes");
    let cluster = Cluster::up_regions(settings, &dir.join("up"), &REGIONS).await?;
    let latencies = measure(&cluster).await?;
    cluster.stop().await?;
    let cluster = Cluster::dev(settings, &dir.join("dev"), &REGIONS).await?;
    let in_dev = measure(&cluster).await?;
    cluster.stop().await?;
    for (label, latency) in [
        ("ReplicateKey: time until the replica is Enabled", &latencies.replicate),
        ("UpdatePrimaryRegion: time until both keys are Enabled", &latencies.update),
        ("RotateKeyOnDemand: time until 3 Regions have rotated", &latencies.rotate),
    ] {
        for (name, quantile) in [("p50", 0.5), ("p99", 0.99)] {
            let row = Row::new(&format!("{label}, {name}"), SETUP, quantile_ms(latency, quantile), Unit::Milliseconds);
            report.row(row.against("CreateKey", quantile_ms(&latencies.create, quantile)));
        }
    }
    for (setup, latencies) in [(SETUP, &latencies), (DEV_SETUP, &in_dev)] {
        report.detail(format!(
            "{setup}, each change {ROUNDS} times: CreateKey {}, ReplicateKey {}, \
             UpdatePrimaryRegion {}, RotateKeyOnDemand {}",
            summary(&latencies.create),
            summary(&latencies.replicate),
            summary(&latencies.update),
            summary(&latencies.rotate)
        ));
    }
    remove_dir(&dir);
    Ok(())
}

fn summary(latency: &LatencyHistogram) -> String {
    format!(
        "p50 {:.1} p99 {:.1} max {:.1} ms",
        quantile_ms(latency, 0.5),
        quantile_ms(latency, 0.99),
        latency.max() as f64 / 1e6
    )
}

async fn measure(cluster: &Cluster) -> Result<ChangeLatencies, Failure> {
    let [mut east, mut ireland, mut west] = [
        Leader::connect(cluster, REGIONS[0]).await?,
        Leader::connect(cluster, REGIONS[1]).await?,
        Leader::connect(cluster, REGIONS[2]).await?,
    ];
    let [mut create, mut replicate, mut update, mut rotate] = std::array::from_fn(|_| load::new_histogram());
    let create_body = json!({"MultiRegion": true});
    let enabled = |metadata: &Value| metadata["KeyState"] == "Enabled";
    let has_primary_in = |metadata: &Value, region: &str| {
        let primary = &metadata["MultiRegionConfiguration"]["PrimaryKey"]["Region"];
        enabled(metadata) && primary == region
    };
    let mut keys_to_rotate = Vec::new();
    // Each round creates a key in `east`, replicates it to `ireland`, and makes that replica the primary.
    for round in 0..ROUNDS + WARM_UP_ROUNDS {
        let is_recorded = round >= WARM_UP_ROUNDS;
        let record = |latency: &mut LatencyHistogram, since: Instant| {
            if is_recorded {
                load::record_latency(latency, since.elapsed());
            }
        };
        let since = Instant::now();
        let key = client::created_key_id(&east.call("CreateKey", &create_body).await?)?;
        record(&mut create, since);
        let since = Instant::now();
        ireland.call("CreateKey", &create_body).await?;
        record(&mut create, since);

        let since = Instant::now();
        let request_body = json!({"KeyId": key, "ReplicaRegion": ireland.region});
        east.call("ReplicateKey", &request_body).await?;
        ireland.wait_for_key(&key, since, enabled).await?;
        record(&mut replicate, since);

        let since = Instant::now();
        let request_body = json!({"KeyId": key, "PrimaryRegion": ireland.region});
        east.call("UpdatePrimaryRegion", &request_body).await?;
        for leader in [&mut ireland, &mut east] {
            let moved = |metadata: &Value| has_primary_in(metadata, REGIONS[1]);
            leader.wait_for_key(&key, since, moved).await?;
        }
        record(&mut update, since);
        // Some keys get a third Region, and are kept for the rotations below.
        if round % ROTATIONS_PER_KEY == 0 {
            let request_body = json!({"KeyId": key, "ReplicaRegion": west.region});
            ireland.call("ReplicateKey", &request_body).await?;
            west.wait_for_key(&key, Instant::now(), enabled).await?;
            keys_to_rotate.push(key);
        }
    }
    // Each round rotates a key, and waits until all three Regions use the new material.
    for round in 0..ROUNDS {
        let key = &keys_to_rotate[round / ROTATIONS_PER_KEY];
        let any = |_: &Value| true;
        let now = Instant::now();
        let old_material = west.wait_for_key(key, now, any).await?["CurrentKeyMaterialId"].take();
        let since = Instant::now();
        let body = json!({"KeyId": key});
        ireland.call("RotateKeyOnDemand", &body).await?;
        let rotated = |metadata: &Value| metadata["CurrentKeyMaterialId"] != old_material;
        for leader in [&mut ireland, &mut east, &mut west] {
            leader.wait_for_key(key, since, rotated).await?;
        }
        load::record_latency(&mut rotate, since.elapsed());
    }
    Ok(ChangeLatencies { create, replicate, update, rotate })
}

impl Leader {
    async fn connect(cluster: &Cluster, region: &'static str) -> Result<Self, Failure> {
        let node = cluster.leader_of(region).await?;
        let connection = Connection::open(&node.api).await?;
        Ok(Self { region, connection })
    }

    async fn call(&mut self, operation: &str, body: &Value) -> Result<Vec<u8>, Failure> {
        let request = encode_request(operation, self.region, client::ACCOUNT, body);
        let response = self.connection.exchange(&request).await?;
        response.check_ok()?;
        Ok(response.body.to_vec())
    }

    /// Polls a key until its metadata satisfies `condition`, and returns that metadata.
    async fn wait_for_key(
        &mut self,
        key: &str,
        since: Instant,
        condition: impl Fn(&Value) -> bool,
    ) -> Result<Value, Failure> {
        let body = json!({"KeyId": key}).to_string();
        let request = client::KmsRequest {
            region: self.region,
            consistency: Some("local"),
            ..client::KmsRequest::new("DescribeKey", &body)
        };
        let request = request.to_bytes();
        loop {
            let response = self.connection.exchange(&request).await?;
            // DescribeKey fails until the replica has arrived.
            if response.status == 200 {
                let mut response: Value = serde_json::from_slice(response.body)?;
                if condition(&response["KeyMetadata"]) {
                    return Ok(response["KeyMetadata"].take());
                }
            }
            if since.elapsed() > TIMEOUT {
                return Err(format!("{key} did not reach the expected state in {}", self.region).into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
