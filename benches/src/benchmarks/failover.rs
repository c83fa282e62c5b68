//! Benchmark `failover`: how long writes stall after the leader is killed.
//!
//! **Question.** For how long does a Region acknowledge no write after its leader's process is killed?
//!
//! **Estimate.** The followers have promised not to vote for 700 ms after the leader's last message, so no failover can
//! be shorter. The leader is killed right after a write, when all of that vote lease is still ahead. A pre-vote, the
//! election and the new term's first entry on two disks take about 10 ms more, and candidates need some random delay to
//! avoid a split vote. etcd's members wait 1 to 2 s, and the first of two times out after about 1.3 s.

use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::benchmarks::encrypt::remove_dir;
use crate::client::{self, KmsRequest};
use crate::cluster::{Cluster, THREE_NODES};
use crate::etcd::{self, EtcdBinary, EtcdCluster};
use crate::process::signal;
use crate::report::Report;
use crate::row::{Row, Target, Unit};
use crate::turns::{format_list, maximum, median};
use crate::{Failure, RunSettings};

/// How many leaders are killed, each in a new cluster.
const ROUNDS: usize = 7;

/// The number of rounds for etcd, which is only a reference and takes longer to start.
const ETCD_ROUNDS: usize = 5;

/// The default vote lease. Source: `VOTE_HOLD_MAX` in `keyrum-consensus`.
const VOTE_LEASE_MS: u64 = 700;

/// An election timeout for both Keyrum and etcd, whose defaults differ.
const COMMON_ELECTION_TIMEOUT_MS: u64 = 250;

/// The target: how much longer than the vote lease the median failover may take.
const MARGIN_MS: f64 = 150.0;

/// How often another write is sent to the surviving members. Earlier ones may be waiting for the dead leader.
const TRY_EVERY: Duration = Duration::from_millis(10);

/// How long to wait for a successful write before the benchmark fails.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Where the writes of a failover are sent.
#[derive(Clone, Copy)]
pub(crate) enum Via {
    Followers,
    Endpoint,
}

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    compare(settings, None, report).await?;
    compare(settings, Some(COMMON_ELECTION_TIMEOUT_MS), report).await?;
    super::slow_leader::run(settings, report).await
}

/// Compares Keyrum with etcd. Without an election timeout, each has its default.
async fn compare(settings: &RunSettings, election_timeout_ms: Option<u64>, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("failover");
    let mut ours = Vec::new();
    let mut theirs = vec![Vec::new(); settings.etcds.len()];
    for round in 0..ROUNDS {
        ours.push(keyrum_failover_ms(settings, &dir, Signal::KILL, Via::Followers, election_timeout_ms).await?);
        remove_dir(&dir);
        if round >= ETCD_ROUNDS {
            continue;
        }
        for (program, times) in settings.etcds.iter().zip(&mut theirs) {
            times.push(etcd_failover_ms(program, &dir, election_timeout_ms).await?);
            remove_dir(&dir);
        }
    }

    let variant = election_timeout_ms.map_or_default(|ms| format!(", election timeout {ms} ms"));
    report.detail(format!("Keyrum{variant}, each failover: {} ms", format_list(&ours)));
    let mut medians = Vec::new();
    for (program, times) in settings.etcds.iter().zip(theirs) {
        report.detail(format!("{}{variant}, each failover: {} ms", program.name, format_list(&times)));
        report.baseline(&program.name);
        medians.push((&program.name, median(times)));
    }

    let label = &format!("Leader killed: next write{variant}");
    let limit = election_timeout_ms.unwrap_or(VOTE_LEASE_MS) as f64 + MARGIN_MS;
    let mut row = Row::new(label, THREE_NODES, median(ours.clone()), Unit::Milliseconds)
        .with("max", maximum(&ours), Unit::Milliseconds)
        .with_target(Target::Limit(limit));
    if let Some(&(etcd, etcd_ms)) = medians.iter().min_by(|a, b| a.1.total_cmp(&b.1)) {
        row = row.against(etcd, etcd_ms);
    }
    report.row(row);
    Ok(())
}

/// Starts a cluster and sends `fault` to its leader. Returns the milliseconds until a write succeeds.
pub(crate) async fn keyrum_failover_ms(
    settings: &RunSettings,
    dir: &Path,
    fault: Signal,
    via: Via,
    election_timeout_ms: Option<u64>,
) -> Result<f64, Failure> {
    let config = election_timeout_ms.map_or_default(|ms| format!("election_timeout = \"{ms}ms\"\n"));
    let cluster = Cluster::up_with_config(settings, dir, &config).await?;
    let (leader, followers) = cluster.leader_and_followers().await?;
    let addrs: Vec<_> = match via {
        Via::Followers => followers.iter().map(|node| &node.api).collect(),
        Via::Endpoint => vec![&cluster.ready().endpoint],
    };

    // As with etcd, every member has served a write, and the last one has just renewed the lease.
    for node in cluster.nodes() {
        client::create_key(&node.api).await?;
    }
    let killed = Instant::now();
    signal(leader.pid, fault);
    let write = |attempt: usize| {
        let api = addrs[attempt % addrs.len()].clone();
        async move { client::call_once(&api, &KmsRequest::new("CreateKey", "{}")).await.map(drop) }
    };
    let ms = first_write(killed, write).await?;
    cluster.kill().await?;
    Ok(ms)
}

/// Starts an etcd cluster and kills its leader. Returns the milliseconds until a put succeeds.
async fn etcd_failover_ms(program: &EtcdBinary, dir: &Path, election_timeout_ms: Option<u64>) -> Result<f64, Failure> {
    let etcd = EtcdCluster::start(program, dir, election_timeout_ms).await?;
    let killed = Instant::now();
    let followers = etcd.kill_leader();
    let write = |attempt: usize| {
        let addr = followers[attempt % followers.len()].clone();
        async move { etcd::put_once(&addr, attempt).await }
    };
    first_write(killed, write).await
}

/// Starts a write every [`TRY_EVERY`] until one succeeds. Returns the milliseconds from `since` until then.
async fn first_write<F>(since: Instant, start_write: impl Fn(usize) -> F) -> Result<f64, Failure>
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let until_success = async {
        let mut attempts = JoinSet::new();
        for attempt in 0.. {
            attempts.spawn(start_write(attempt));
            if timeout(TRY_EVERY, any_success(&mut attempts)).await.is_ok() {
                return;
            }
        }
    };
    timeout(TIMEOUT, until_success).await.map_err(|_| "no write succeeded after the leader failed")?;
    Ok(since.elapsed().as_secs_f64() * 1e3)
}

/// Waits until one of the attempts succeeds. Never returns if all of them fail.
async fn any_success(attempts: &mut JoinSet<Result<(), Failure>>) {
    while let Some(outcome) = attempts.join_next().await {
        if matches!(outcome, Ok(Ok(()))) {
            return;
        }
    }
    std::future::pending().await
}
