//! Benchmark `handover`: how long writes stall when the leader shuts down gracefully.
//!
//! **Question.** What do clients that write through the followers notice when the leader is stopped with SIGTERM?
//!
//! **Estimate.** The leader transfers leadership, so no node waits for a lease to expire. The successor catches up,
//! wins an election with one synced vote on each of two nodes, and commits an entry: three round trips and syncs, or
//! about 10 ms. The followers then forward their pending writes again, and none fails.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustix::process::Signal;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::benchmarks::encrypt::remove_dir;
use crate::client::KmsRequest;
use crate::cluster::{Cluster, THREE_NODES};
use crate::load::LoadClient;
use crate::process::{POLL_INTERVAL, signal, wait_for_exit};
use crate::report::Report;
use crate::row::{Row, Target, Unit};
use crate::turns::{format_list, maximum, median};
use crate::{Failure, RunSettings};

/// How many leaders are stopped, each in a new cluster.
const ROUNDS: usize = 7;

/// The number of writers: enough that writes are in flight at any moment, and too few to queue for the CPU.
const WRITERS: usize = 8;

/// How long the writers write before the signal.
const WRITE_BEFORE_SIGNAL: Duration = Duration::from_millis(500);

/// How long they write after the leader has exited. Longer than a vote lease, to include a second election.
const WRITE_AFTER_EXIT: Duration = Duration::from_secs(1);

/// The target: the longest stall of any writer in any round, relative to a typical round's longest before the signal.
const TARGET: f64 = 10.0;

/// How long a writer may wait for its last acknowledgement before the benchmark fails.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The acknowledgement times and errors of one writer.
#[derive(Default)]
struct Writes {
    acknowledged: Vec<Instant>,
    failures: Vec<String>,
}

/// The longest stalls before and after the signal, and the errors, over all writers of one round.
#[derive(Default)]
struct Round {
    stall_before_ms: f64,
    stall_ms: f64,
    failures: Vec<String>,
}

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("handover");
    let (mut stalls_before, mut stalls, mut failures) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let round = stop_leader(settings, &dir).await?;
        remove_dir(&dir);
        stalls_before.push(round.stall_before_ms);
        stalls.push(round.stall_ms);
        failures.extend(round.failures);
    }
    report.detail(format!(
        "Longest stall of {WRITERS} writers in each round: {} ms after SIGTERM, {} ms before",
        format_list(&stalls),
        format_list(&stalls_before)
    ));
    if let Some(failure) = failures.first() {
        report.detail(format!("First failed request: {failure}"));
        let row = Row::new("Leader stopped gracefully: failed writes", THREE_NODES, failures.len() as f64, Unit::Count);
        report.row(row.with_target(Target::Limit(0.0)));
    }

    report.row(
        Row::new("Leader stopped gracefully: longest write stall", THREE_NODES, maximum(&stalls), Unit::Milliseconds)
            .with("median", median(stalls), Unit::Milliseconds)
            .against("before the stop", median(stalls_before))
            .with_target(Target::MaximumRatio(TARGET)),
    );
    Ok(())
}

async fn stop_leader(settings: &RunSettings, dir: &Path) -> Result<Round, Failure> {
    let cluster = Cluster::up(settings, dir).await?;
    let (leader, followers) = cluster.leader_and_followers().await?;
    // When the writers stop. It is set once the leader has exited.
    let end = Arc::new(OnceLock::new());
    let mut writers = JoinSet::new();
    for (account, node) in (1..).zip(followers.iter().cycle().take(WRITERS)) {
        let call = KmsRequest { account, ..KmsRequest::new("CreateKey", "{}") };
        writers.spawn(write(node.api.clone(), call.to_bytes(), end.clone()));
    }
    sleep(WRITE_BEFORE_SIGNAL).await;
    if cluster.leader().await?.pid != leader.pid {
        return Err("the leader changed before it was stopped".into());
    }
    let signalled = Instant::now();
    signal(leader.pid, Signal::TERM);
    wait_for_exit(&[leader.pid]).await?;
    end.get_or_init(|| Instant::now() + WRITE_AFTER_EXIT);
    let all =
        timeout(TIMEOUT, writers.join_all()).await.map_err(|_| "no write succeeded after the leader was stopped")?;
    let mut round = Round::default();
    for writes in all {
        let writes = writes?;
        let [stall_before_ms, stall_ms] = longest_gaps_ms(&writes.acknowledged, signalled)
            .ok_or("a writer had no write acknowledged before the leader was stopped")?;
        round.stall_before_ms = round.stall_before_ms.max(stall_before_ms);
        round.stall_ms = round.stall_ms.max(stall_ms);
        round.failures.extend(writes.failures);
    }
    cluster.kill().await?;
    Ok(round)
}

/// Writes without a pause until a write is acknowledged after `end`, so that no stall is cut short.
async fn write(addr: String, request: Vec<u8>, end: Arc<OnceLock<Instant>>) -> Result<Writes, Failure> {
    let mut writes = Writes::default();
    let mut client = LoadClient::http(&addr, request.clone()).await?;
    loop {
        if let Err(failure) = client.call().await {
            writes.failures.push(failure.to_string());
            sleep(POLL_INTERVAL).await;
            client = LoadClient::http(&addr, request.clone()).await?;
            continue;
        }
        let now = Instant::now();
        writes.acknowledged.push(now);
        if end.get().is_some_and(|end| now >= *end) {
            return Ok(writes);
        }
    }
}

/// Returns the longest gap between acknowledgements that ended before the signal, and the longest that ended after
/// it. Returns `None` if nothing was acknowledged before the signal.
fn longest_gaps_ms(acknowledged: &[Instant], signalled: Instant) -> Option<[f64; 2]> {
    acknowledged.first().filter(|first| **first <= signalled)?;
    let (mut before, mut after) = (0.0_f64, 0.0_f64);
    for pair in acknowledged.windows(2) {
        let gap_ms = (pair[1] - pair[0]).as_secs_f64() * 1e3;
        if pair[1] > signalled {
            after = after.max(gap_ms);
        } else {
            before = before.max(gap_ms);
        }
    }
    Some([before, after])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a stall that is missed or shortened because it began before the signal.
    #[test]
    fn a_gap_across_the_signal_counts_in_full() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let acknowledged = [1, 3, 4, 9, 10].map(at);
        assert_eq!(longest_gaps_ms(&acknowledged, at(6)), Some([2e3, 5e3]));
        assert_eq!(longest_gaps_ms(&acknowledged, at(0)), None);
    }
}
