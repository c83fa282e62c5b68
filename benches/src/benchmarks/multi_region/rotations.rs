//! Benchmark `rotations`: the rate of automatic rotation, and its effect on Encrypt.
//!
//! **Question.** If 10,000 multi-Region keys in two or three Regions are due for rotation at once, how many are rotated
//! per second? How does that affect the latency of Encrypt in the same Regions?
//!
//! **Estimate.** A family's rotation is one element of three batched commands in the primary's log (begun, and
//! confirmed by two replicas) and of two in each other log (begun, completed). Three nodes apply each, which makes 21
//! elements of about 20 µs. Sealing, wrapping, unwrapping and sealing the material again for two Regions takes 0.4 ms.
//! That is under 1 ms of CPU time, or 1,500 families per second on two otherwise idle cores. An Encrypt waits for the
//! command that its node is applying, which has at most 256 elements, and competes with 12 processes for the CPU.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::REGIONS;
use super::helpers::{Families, account, encode_request, wait_until_drained};
use crate::benchmarks::encrypt::remove_dir;
use crate::client::Connection;
use crate::cluster::Cluster;
use crate::load::{self, LatencyHistogram};
use crate::report::Report;
use crate::row::{Row, Unit};
use crate::turns::quantile_ms;
use crate::{Failure, RunSettings};

/// The number of families, each a primary key with a replica in every other Region.
const FAMILIES: usize = 10_000;

/// The number of clients that call Encrypt on each Region's leader.
const CLIENTS_PER_REGION: usize = 8;

/// The interval between a client's requests. It keeps the load far below the Regions' capacity, so that the result
/// shows the latency that clients notice and not how a saturated machine is shared.
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);

/// How long the baseline latency of Encrypt is measured, before any rotation is due.
const BASELINE_DURATION: Duration = Duration::from_secs(5);

const PERIOD_DAYS: u64 = 90;

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    super::clock_advance::run(settings, report).await?;
    rotate_all(settings, report, &REGIONS[..2]).await?;
    rotate_all(settings, report, &REGIONS).await
}

async fn rotate_all(settings: &RunSettings, report: &mut Report, regions: &[&'static str]) -> Result<(), Failure> {
    let dir = settings.data_dir.join("rotations");
    let cluster = Cluster::up_regions(settings, &dir, regions).await?;
    // Create the keys, and enable automatic rotation.
    let start = Instant::now();
    let families = Families::create(&cluster, regions, FAMILIES).await?;
    let creation_time = start.elapsed();
    let body = |key: &str| json!({"KeyId": key, "RotationPeriodInDays": PERIOD_DAYS});
    let operation = "EnableKeyRotation";
    families.call_for_each(&cluster, regions[0], operation, body).await?;
    wait_until_drained(&cluster, regions).await?;
    let before = materials(&cluster, &families, regions).await?;

    // Measure Encrypt without rotations, and then while advancing the clocks makes every rotation due.
    let encrypt_load = EncryptLoad::start(&cluster, &families, regions).await?;
    sleep(BASELINE_DURATION).await;
    let baseline = encrypt_load.stop().await?;

    let encrypt_load = EncryptLoad::start(&cluster, &families, regions).await?;
    let past_due = Duration::from_secs((PERIOD_DAYS + 1) * 24 * 60 * 60);
    // Advance the replicas' Regions first. No rotation becomes due there, because only a primary starts one.
    for region in &regions[1..] {
        cluster.leader_of(region).await?.advance_clock(past_due).await?;
    }
    let start = Instant::now();
    let primary_leader = cluster.leader_of(regions[0]).await?;
    primary_leader.advance_clock(past_due).await?;
    let begun = start.elapsed();
    wait_until_drained(&cluster, regions).await?;
    let took = start.elapsed();
    let during_rotation = encrypt_load.stop().await?;

    check_all_rotated(&before, &materials(&cluster, &families, regions).await?)?;
    let rate = FAMILIES as f64 / took.as_secs_f64();
    let (label, encrypt_label, setup) = match regions.len() {
        2 => (
            "Automatic rotation of 10,000 keys in 2 Regions",
            "Encrypt at 800/s during rotation in 2 Regions",
            "2 Regions of 3 nodes, fsynced",
        ),
        _ => (
            "Automatic rotation of 10,000 keys in 3 Regions",
            "Encrypt at 1,200/s during rotation in 3 Regions",
            "3 Regions of 3 nodes, fsynced",
        ),
    };
    report.row(Row::new(label, setup, rate, Unit::PerSecond).with("all keys", took.as_secs_f64(), Unit::Seconds));
    let [p99, baseline_p99] = [&during_rotation, &baseline].map(|latency| quantile_ms(latency, 0.99));
    report.row(
        Row::new(&format!("{encrypt_label}: p99"), setup, p99, Unit::Milliseconds).against("before", baseline_p99),
    );
    report.detail(format!(
        "10,000 keys in {} Regions were created in {:.1} s; all rotations had begun after {:.1} s",
        regions.len(),
        creation_time.as_secs_f64(),
        begun.as_secs_f64(),
    ));
    for (when, latency) in [("before", &baseline), ("during", &during_rotation)] {
        report.detail(format!(
            "Encrypt {when} the rotations: {} requests, linearizable, p50 {:.2}, p90 {:.2}, p99 \
             {:.2}, max {:.1} ms",
            latency.len(),
            quantile_ms(latency, 0.5),
            quantile_ms(latency, 0.9),
            quantile_ms(latency, 0.99),
            latency.max() as f64 / 1e6
        ));
    }
    cluster.stop().await?;
    remove_dir(&dir);
    Ok(())
}

/// Returns the current material IDs of each family, one for each Region.
pub(super) async fn materials(
    cluster: &Cluster,
    families: &Families,
    regions: &[&'static str],
) -> Result<Vec<Vec<String>>, Failure> {
    let mut material_ids = vec![Vec::new(); families.keys.len()];
    for &region in regions {
        let described = families.describe_all(cluster, region).await?;
        for (materials, metadata) in material_ids.iter_mut().zip(described) {
            let id = metadata["CurrentKeyMaterialId"].as_str();
            materials.push(id.ok_or("DescribeKey returned no CurrentKeyMaterialId")?.to_owned());
        }
    }
    Ok(material_ids)
}

/// Clients that call Encrypt at a fixed rate in all Regions.
struct EncryptLoad {
    stop: Arc<AtomicBool>,
    clients: JoinSet<Result<LatencyHistogram, Failure>>,
}

impl EncryptLoad {
    async fn start(cluster: &Cluster, families: &Families, regions: &[&'static str]) -> Result<Self, Failure> {
        let stop = Arc::new(AtomicBool::new(false));
        let mut clients = JoinSet::new();
        let plaintext = STANDARD.encode([7; 1024]);
        let start = Instant::now();
        for (region_index, &region) in regions.iter().enumerate() {
            let leader = cluster.leader_of(region).await?;
            for client_index in 0..CLIENTS_PER_REGION {
                let connection = Connection::open(&leader.api).await?;
                // Use 500 different keys, scattered by two primes, so that caching one key does not help.
                let keys = (0..500).map(|step| (client_index * 7_919 + step * 997) % families.keys.len());
                let request = |number: usize| {
                    let body = json!({"KeyId": families.keys[number], "Plaintext": plaintext});
                    encode_request("Encrypt", region, account(number), &body)
                };
                let requests = keys.map(request).collect();
                // Stagger the clients' first requests evenly over one interval.
                let client_count = (regions.len() * CLIENTS_PER_REGION) as u32;
                let position = (region_index * CLIENTS_PER_REGION + client_index) as u32;
                let first = start + REQUEST_INTERVAL * position / client_count;
                clients.spawn(send_on_schedule(connection, requests, first, stop.clone()));
            }
        }
        Ok(Self { stop, clients })
    }

    async fn stop(mut self) -> Result<LatencyHistogram, Failure> {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = load::new_histogram();
        while let Some(latency) = self.clients.join_next().await {
            all += latency??;
        }
        Ok(all)
    }
}

/// Sends requests on a fixed schedule until `stop` is set. If a slow request delays the next one, the latency of the
/// next one counts from its scheduled time, which avoids coordinated omission.
async fn send_on_schedule(
    mut connection: Connection,
    requests: Vec<Vec<u8>>,
    mut next: Instant,
    stop: Arc<AtomicBool>,
) -> Result<LatencyHistogram, Failure> {
    let mut latency = load::new_histogram();
    for request in requests.iter().cycle() {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let late = Instant::now() > next;
        sleep_until(next).await;
        let sent_at = if late { next } else { Instant::now() };
        connection.exchange(request).await?.check_ok()?;
        load::record_latency(&mut latency, sent_at.elapsed());
        next += REQUEST_INTERVAL;
    }
    Ok(latency)
}

/// Checks that all members of each family have the same new material.
pub(super) fn check_all_rotated(before: &[Vec<String>], after: &[Vec<String>]) -> Result<(), Failure> {
    let is_rotated = |old: &[String], new: &[String]| {
        new.first().is_some_and(|primary| new.iter().all(|id| id == primary) && !old.contains(primary))
    };
    let rotated = before.iter().zip(after).filter(|(old, new)| is_rotated(old, new)).count();
    if rotated < before.len() {
        return Err(format!("only {rotated} of {} families were rotated in every Region", before.len()).into());
    }
    Ok(())
}
