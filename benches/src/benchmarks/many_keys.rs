//! Benchmark `keys`: the cost of holding many keys, a million unless `--keys` is given.
//!
//! **Question.** What does a key cost in memory and on disk, how long does a restart take, and does building a snapshot
//! slow reads down? Does listing an account's keys by tag take a time in proportion to their number?
//!
//! **Estimate.** A key with its sealed material, tags and description has about 400 bytes. The persistent maps and the
//! allocator double that to 0.8 KB per key and node. With 100,000 keys, a restart reads a 25 MB snapshot and the log
//! and history after it. Checking and decoding take 3 µs per key, or 0.5 s for three nodes on two cores, and electing a
//! leader 0.5 s: about 1.2 s in all. A separate thread builds a snapshot from a constant-time clone of the state. On
//! two cores, a reader therefore waits at most one or two of the scheduler's time slices, 1 to 3 ms. A page of
//! GetResources continues where the last one ended, so ten times as many keys take ten times as long.

use std::collections::VecDeque;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::benchmarks::encrypt::remove_dir;
use crate::benchmarks::tagged_keys;
use crate::client::{self, Connection, KmsRequest};
use crate::cluster::{Cluster, Node, THREE_NODES, time_to_first_success};
use crate::load::{self, LatencyHistogram};
use crate::process::{resident_bytes, wait_until_idle};
use crate::report::Report;
use crate::row::{Row, Unit};
use crate::turns::{median, quantile_ms};
use crate::{Failure, RunSettings};

/// The most keys that one account may have.
const KEYS_PER_ACCOUNT: usize = 100_000;

/// The number of clients that read while snapshots are built: enough that a read is always in flight, and too few to
/// queue.
const READERS: usize = 8;

/// How many snapshots are built while the readers run.
const SNAPSHOTS: usize = 5;

/// How long a cluster is left alone before its memory is read.
const SETTLE: Duration = Duration::from_secs(2);

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("keys");
    // Measure memory before and after creating the keys, and the disk space that they use.
    let cluster = Cluster::up(settings, &dir).await?;
    sleep(SETTLE).await;
    let fresh = memory(&cluster)?;

    let start = Instant::now();
    let keys = create_keys(&cluster, settings.keys).await?;
    report.detail(format!("{} keys created in {:.1} s", keys.len(), start.elapsed().as_secs_f64()));
    wait_until_idle(&cluster.pids()).await?;
    sleep(SETTLE).await;
    let filled = memory(&cluster)?;
    let nodes = cluster.nodes().iter();
    let disk = nodes.map(|node| disk_usage(&node.data)).collect::<std::io::Result<Vec<_>>>()?;

    // Measure reads during snapshots.
    let leader = cluster.leader().await?.clone();
    let ([between_snapshots, during_snapshots], snapshot_seconds) = read_during_snapshots(&leader, &keys).await?;
    let after_snapshots = memory(&cluster)?;

    // Restart after SIGKILL, and again after a graceful stop.
    let (cluster, killed) = restart(settings, cluster, &keys, Shutdown::Killed).await?;
    let (cluster, stopped) = restart(settings, cluster, &keys, Shutdown::Stopped).await?;
    sleep(SETTLE).await;
    let restarted = memory(&cluster)?;

    // Report the results. `per_key` is the memory growth per key on the node that grew most.
    let count = settings.keys;
    let per_key = |now: &[u64]| {
        let costs = now.iter().zip(&fresh).map(|(now, fresh)| now.saturating_sub(*fresh) / count as u64);
        costs.max().unwrap_or(0) as f64
    };
    report.row(
        Row::new(
            &format!("Memory per key on the worst node, {count} keys"),
            THREE_NODES,
            per_key(&filled),
            Unit::Bytes,
        )
        .with("after a restart", per_key(&restarted), Unit::Bytes),
    );
    for (shutdown, times) in [("SIGKILL", &killed), ("a graceful stop", &stopped)] {
        let label = format!("Restart of all nodes after {shutdown}, {count} keys");
        let row = Row::new(&label, THREE_NODES, times.all_nodes.as_secs_f64(), Unit::Seconds);
        report.row(row.against("one snapshot", snapshot_seconds));
    }
    let [p99, other_p99] = [&during_snapshots, &between_snapshots].map(|latency| quantile_ms(latency, 0.99));
    report.row(
        Row::new(
            &format!("DescribeKey during a snapshot of {count} keys, 8 clients: p99"),
            THREE_NODES,
            p99,
            Unit::Milliseconds,
        )
        .with("requests", during_snapshots.len() as f64, Unit::Count)
        .against("otherwise", other_p99),
    );
    let mib = |bytes: &[u64]| bytes.iter().map(|bytes| format!("{} MiB", bytes >> 20)).collect::<Vec<_>>().join(" ");
    report.detail(format!(
        "resident memory of the three nodes: fresh {}; filled {}; after {SNAPSHOTS} snapshots of \
         the leader {}; restarted {}",
        mib(&fresh),
        mib(&filled),
        mib(&after_snapshots),
        mib(&restarted)
    ));
    report.detail(format!(
        "on disk after creation: {} B per key and node",
        disk.iter().max().map_or(0, |most| most / count as u64)
    ));
    for (shutdown, times) in [("killed", &killed), ("stopped", &stopped)] {
        report.detail(format!(
            "restart after all nodes were {shutdown}: first response of a node {:.2} s, of every node \
             {:.2} s, ready file {:.2} s",
            times.first_node.as_secs_f64(),
            times.all_nodes.as_secs_f64(),
            times.ready_file.as_secs_f64()
        ));
    }
    report.detail(format!(
        "DescribeKey: p50 {:.2}, p99 {:.2}, max {:.1} ms during snapshots; p50 {:.2}, p99 {:.2}, max {:.1} ms between them",
        quantile_ms(&during_snapshots, 0.5),
        quantile_ms(&during_snapshots, 0.99),
        during_snapshots.max() as f64 / 1e6,
        quantile_ms(&between_snapshots, 0.5),
        quantile_ms(&between_snapshots, 0.99),
        between_snapshots.max() as f64 / 1e6,
    ));
    cluster.stop().await?;
    remove_dir(&dir);
    tagged_keys::run(settings, report).await
}

/// Returns the resident memory of each node, in bytes.
fn memory(cluster: &Cluster) -> Result<Vec<u64>, Failure> {
    cluster.pids().into_iter().map(resident_bytes).collect()
}

/// Returns the disk space that a directory uses, including its subdirectories, in bytes.
fn disk_usage(dir: &Path) -> std::io::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        bytes += if metadata.is_dir() { disk_usage(&entry.path())? } else { metadata.blocks() * 512 };
    }
    Ok(bytes)
}

/// Returns the account that owns the key with this number.
fn account_of(number: usize) -> u64 {
    client::ACCOUNT + (number / KEYS_PER_ACCOUNT) as u64
}

fn describe_request(number: usize, id: &str, consistency: Option<&str>) -> Vec<u8> {
    let body = format!("{{\"KeyId\":\"{id}\"}}");
    let call = KmsRequest { account: account_of(number), consistency, ..KmsRequest::new("DescribeKey", &body) };
    call.to_bytes()
}

/// Creates `count` keys through all nodes, and returns their IDs.
pub(crate) async fn create_keys(cluster: &Cluster, count: usize) -> Result<Vec<String>, Failure> {
    let addrs: Vec<_> = cluster.nodes().iter().map(|node| node.api.clone()).collect();
    let request = |number| {
        let account = account_of(number);
        KmsRequest { account, ..KmsRequest::new("CreateKey", "{}") }.to_bytes()
    };
    load::send_all(&addrs, count, request, client::created_key_id).await
}

/// Makes the leader build snapshots while clients read keys from it. Returns the latencies of the reads that did not
/// overlap a snapshot, and of those that did, and the median seconds per snapshot.
async fn read_during_snapshots(leader: &Node, keys: &[String]) -> Result<([LatencyHistogram; 2], f64), Failure> {
    // The counter is odd while a snapshot is being built.
    let phase = Arc::new(AtomicU64::new(0));
    let done = Arc::new(AtomicBool::new(false));
    let mut readers = JoinSet::new();
    for reader in 0..READERS {
        let mut connection = Connection::open(&leader.api).await?;
        // Read 500 different keys, scattered by two primes, so that caching one key does not help.
        let mut requests: VecDeque<Vec<u8>> = (0..500)
            .map(|step| (reader * 7_919 + step * 997) % keys.len())
            .map(|number| describe_request(number, &keys[number], None))
            .collect();
        let (phase, done) = (phase.clone(), done.clone());
        readers.spawn(async move {
            let mut latencies = [load::new_histogram(), load::new_histogram()];
            while !done.load(Ordering::Relaxed) {
                requests.rotate_left(1);
                let (before, sent_at) = (phase.load(Ordering::Relaxed), Instant::now());
                connection.exchange(&requests[0]).await?.check_ok()?;
                let took = sent_at.elapsed();
                let overlapped = before % 2 == 1 || phase.load(Ordering::Relaxed) != before;
                load::record_latency(&mut latencies[usize::from(overlapped)], took);
            }
            Ok::<_, Failure>(latencies)
        });
    }
    let mut took = Vec::new();
    for round in 0..SNAPSHOTS {
        sleep(Duration::from_millis(200)).await;
        // Write something first, so that there is a new state to snapshot.
        let body = format!("{{\"KeyId\":\"{}\",\"Description\":\"round {round}\"}}", keys[0]);
        client::call_once(&leader.api, &KmsRequest::new("UpdateKeyDescription", &body))
            .await
            .or_else(accept_empty_body)?;
        let start = Instant::now();
        phase.fetch_add(1, Ordering::Relaxed);
        leader.snapshot().await?;
        phase.fetch_add(1, Ordering::Relaxed);
        took.push(start.elapsed().as_secs_f64());
    }
    done.store(true, Ordering::Relaxed);
    let [mut between_snapshots, mut during_snapshots] = [load::new_histogram(), load::new_histogram()];
    while let Some(latencies) = readers.join_next().await {
        let [between, during] = latencies??;
        between_snapshots += between;
        during_snapshots += during;
    }
    Ok(([between_snapshots, during_snapshots], median(took)))
}

/// Treats a JSON parse error as success, because an operation without output responds with an empty body.
fn accept_empty_body(failure: Failure) -> Result<serde_json::Value, Failure> {
    if failure.is::<serde_json::Error>() { Ok(serde_json::Value::Null) } else { Err(failure) }
}

/// How the nodes are stopped before a restart.
enum Shutdown {
    Killed,
    Stopped,
}

/// The durations of a restart, measured from the start of `keyrum cluster up`.
struct RestartTimes {
    /// Until the first node responded to a linearizable read.
    first_node: Duration,
    /// Until every node had responded to a linearizable read.
    all_nodes: Duration,
    /// Until the cluster wrote its ready file.
    ready_file: Duration,
}

async fn restart(
    settings: &RunSettings,
    cluster: Cluster,
    keys: &[String],
    shutdown: Shutdown,
) -> Result<(Cluster, RestartTimes), Failure> {
    let apis: Vec<String> = cluster.nodes().iter().map(|node| node.api.clone()).collect();
    match shutdown {
        Shutdown::Killed => cluster.kill().await?,
        Shutdown::Stopped => cluster.stop().await?,
    }
    let body = format!("{{\"KeyId\":\"{}\"}}", keys[0]);
    let start = Instant::now();
    // The nodes keep their addresses across a restart, so polling can begin before the cluster is started.
    let mut waiting = JoinSet::new();
    for api in apis {
        let body = body.clone();
        waiting.spawn(async move {
            let call = KmsRequest { consistency: Some("linearizable"), ..KmsRequest::new("DescribeKey", &body) };
            time_to_first_success(&api, &call, start).await
        });
    }
    let cluster = Cluster::up(settings, &settings.data_dir.join("keys")).await?;
    let ready_file = start.elapsed();
    let mut response_times = Vec::new();
    while let Some(after) = waiting.join_next().await {
        response_times.push(after??);
    }
    let first_node = response_times.iter().min().copied().unwrap_or_default();
    let all_nodes = response_times.iter().max().copied().unwrap_or_default();
    Ok((cluster, RestartTimes { first_node, all_nodes, ready_file }))
}
