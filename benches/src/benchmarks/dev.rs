//! Benchmark `dev`: the start time and idle cost of `keyrum dev`.
//!
//! **Question.** How soon does `keyrum dev` accept writes, and what does it cost to leave it running, with its two
//! default Regions and with every Region of AWS?
//!
//! **Estimate.** Six nodes create or read their directories and certificates (0.1 s), open their stores (six syncs
//! each: 10 ms) and elect two leaders. Idle, each leader sends two followers a few heartbeats per second: about 40
//! messages per second of 60 µs, or 0.3 % of a core. Memory is six mostly empty stores and the threads' stacks: 50 MB.
//! Nothing changes, so nothing is written. A Region of one node sends no heartbeats, and adds about 3 MB.

use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::benchmarks::encrypt::remove_dir;
use crate::client::KmsRequest;
use crate::cluster::{Cluster, time_to_first_success};
use crate::process::{cpu_during, resident_bytes, threads, written_bytes};
use crate::report::Report;
use crate::row::{Row, Target, Unit};
use crate::turns::median;
use crate::{Failure, RunSettings};

/// How long the cluster is left alone before it counts as idle.
const SETTLE: Duration = Duration::from_secs(5);

/// How long the idle cluster is measured, in time slices: 15 s by default.
const WATCH_SLICES: f64 = 10.0;

const STARTS: usize = 5;

/// The target for restarting six nodes in two Regions, as a multiple of the time for one node.
const RESTART_TARGET: f64 = 6.0;

const TWO_REGIONS: [&str; 2] = ["us-east-1", "eu-west-1"];

/// The Regions of the `aws` partition. Source: botocore's `partitions.json`.
const ALL_REGIONS: &str = "af-south-1 ap-east-1 ap-east-2 ap-northeast-1 ap-northeast-2 ap-northeast-3 ap-south-1 ap-south-2 \
    ap-southeast-1 ap-southeast-2 ap-southeast-3 ap-southeast-4 ap-southeast-5 ap-southeast-6 ap-southeast-7 \
    ca-central-1 ca-west-1 eu-central-1 eu-central-2 eu-north-1 eu-south-1 eu-south-2 eu-west-1 eu-west-2 \
    eu-west-3 il-central-1 me-central-1 me-south-1 me-west-1 mx-central-1 sa-east-1 sa-west-1 us-east-1 us-east-2 \
    us-west-1 us-west-2";

const TWO_REGIONS_SETUP: &str = "2 x 3 nodes in one process, fsynced";
const ALL_REGIONS_SETUP: &str = "36 x 1 nodes in one process, fsynced";

/// The cost of an idle cluster. Memory is read at the end of the measurement. The thread count is the larger of those
/// right after the start and at the end.
struct IdleCost {
    cpu_percent: f64,
    megabytes: f64,
    threads: f64,
    written_bytes: u64,
}

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("dev");

    // The start times of two Regions, and of the baseline with one node.
    let [fresh_ms, restart_ms] = time_starts(settings, &dir, &TWO_REGIONS, 3).await?;
    let [one_node_fresh_ms, one_node_restart_ms] = time_starts(settings, &dir, &TWO_REGIONS[..1], 1).await?;

    // Two Regions: the idle cost.
    let nodes_per_region = 3;
    let (cluster, _) = start(settings, &dir, &TWO_REGIONS, nodes_per_region).await?;
    let small_idle = measure_idle(settings, &cluster, report).await?;
    cluster.stop().await?;
    remove_dir(&dir);

    // All Regions: the first start and the idle cost.
    let regions: Vec<&str> = ALL_REGIONS.split(' ').collect();
    let nodes_per_region = 1;
    let (cluster, all_ms) = start(settings, &dir, &regions, nodes_per_region).await?;
    report.detail(format!("36 Regions accepted writes after {all_ms:.0} ms"));
    let large_idle = measure_idle(settings, &cluster, report).await?;
    cluster.stop().await?;
    remove_dir(&dir);

    let row = |(regions, setup), label, value, unit| {
        Row::new(&format!("`keyrum dev`, {regions}: {label}"), setup, value, unit)
    };
    let (small, large) = (("2 Regions", TWO_REGIONS_SETUP), ("36 one-node Regions", ALL_REGIONS_SETUP));
    for (row, limit) in [
        (row(small, "idle use of a core", small_idle.cpu_percent, Unit::Percent), 0.5),
        (row(small, "idle memory", small_idle.megabytes, Unit::Megabytes), 50.0),
        (row(large, "idle use of a core", large_idle.cpu_percent, Unit::Percent), 2.0),
        (row(large, "idle memory", large_idle.megabytes, Unit::Megabytes), 150.0),
        (row(large, "threads", large_idle.threads, Unit::Count), 100.0),
    ] {
        report.row(row.with_target(Target::Limit(limit)));
    }

    let restart = row(small, "restart to first write", restart_ms, Unit::Milliseconds);
    report.row(restart.against("one node", one_node_restart_ms).with_target(Target::MaximumRatio(RESTART_TARGET)));
    report.row(row(small, "start to first write", fresh_ms, Unit::Milliseconds).against("one node", one_node_fresh_ms));
    report.row(row(small, "idle disk writes", small_idle.written_bytes as f64, Unit::Bytes));
    Ok(())
}

/// Starts the cluster. Returns it with the milliseconds until it was ready *and* every Region had acknowledged a write.
async fn start(settings: &RunSettings, dir: &Path, regions: &[&str], nodes: usize) -> Result<(Cluster, f64), Failure> {
    let since = Instant::now();
    let cluster = Cluster::dev_nodes(settings, dir, regions, nodes).await?;
    if cluster.ready().regions.len() != regions.len() {
        return Err("`keyrum dev` did not start every Region".into());
    }
    let ms = write_everywhere(&cluster, since).await?;
    Ok((cluster, ms))
}

/// Returns the median milliseconds of a first start, and of a restart with the same data.
async fn time_starts(settings: &RunSettings, dir: &Path, regions: &[&str], nodes: usize) -> Result<[f64; 2], Failure> {
    let mut first_and_again = [Vec::new(), Vec::new()];
    for _ in 0..STARTS {
        for times in &mut first_and_again {
            let (cluster, ms) = start(settings, dir, regions, nodes).await?;
            times.push(ms);
            cluster.stop().await?;
        }
        remove_dir(dir);
    }
    Ok(first_and_again.map(median))
}

/// Creates a key in each Region. Returns the milliseconds from `since` until the last was acknowledged.
async fn write_everywhere(cluster: &Cluster, since: Instant) -> Result<f64, Failure> {
    for region in cluster.ready().regions.keys() {
        let call = KmsRequest { region, ..KmsRequest::new("CreateKey", "{}") };
        time_to_first_success(&cluster.ready().endpoint, &call, since).await?;
    }
    Ok(since.elapsed().as_secs_f64() * 1e3)
}

/// Leaves a cluster alone and measures it. Then checks that it still works, because a stuck cluster is cheap too.
async fn measure_idle(settings: &RunSettings, cluster: &Cluster, report: &mut Report) -> Result<IdleCost, Failure> {
    let pid = cluster.pid();
    let megabytes = || resident_bytes(pid).map(|bytes| bytes as f64 / 1e6);
    let (first_threads, first_megabytes) = (threads(pid)?, megabytes()?);
    sleep(SETTLE).await;
    let written_before = written_bytes(pid)?;
    let seconds = WATCH_SLICES * settings.slice_seconds;
    let used = cpu_during(pid, Duration::from_secs_f64(seconds)).await?;
    let last_threads = threads(pid)?;
    let idle = IdleCost {
        cpu_percent: used.as_secs_f64() / seconds * 100.0,
        megabytes: megabytes()?,
        threads: last_threads.max(first_threads).into(),
        written_bytes: written_bytes(pid)? - written_before,
    };
    let wake_ms = write_everywhere(cluster, Instant::now()).await?;
    report.detail(format!(
        "{} Regions: {first_threads} threads and {first_megabytes:.1} MB right after the start; {last_threads} \
         threads after {seconds:.0} s of watching; one write to each Region then took {wake_ms:.1} ms in total",
        cluster.ready().regions.len(),
    ));
    Ok(idle)
}
