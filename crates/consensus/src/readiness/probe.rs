//! Tests, on request, what a node would need in a failover: its links, its disk and its Raft task.
//!
//! Readiness describes what a node does now, and an idle follower neither writes nor opens connections. A verdict on
//! what would happen after a failure needs this evidence too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_store::VoteFile;
use keyrum_types::NodeId;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::{Cause, NotReady, UNSYNCED_AGE_MAX, hung_disk_reason, links};
use crate::election::timing::{PROPOSE_TIMEOUT, WRITE_LATENCY_MAX};
use crate::group::status::NodeStatus;
use crate::group::{Group, Inner};
use crate::membership::probed_node::ProbedNode;

/// The longest time that [`Group::probe`] takes. By then, a write that has not finished makes the node unready.
pub const PROBE_TIMEOUT: Duration = UNSYNCED_AGE_MAX.saturating_add(Duration::from_millis(500));
const _: () = assert!(links::PROBE_LIMIT_MAX.as_millis() < PROBE_TIMEOUT.as_millis());

/// For how long the node's own slow writes make a probe's write unnecessary.
const SLOW_WRITE_AGE_MAX: Duration = Duration::from_secs(5);

/// The result of [`Group::probe`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    reaches: BTreeSet<NodeId>,
    failure: Option<NotReady>,
    is_disk_unreadable: bool,
}

impl From<Probe> for ProbedNode {
    fn from(probe: Probe) -> Self {
        Self { can_acknowledge: probe.failure.is_none(), reaches: Some(probe.reaches) }
    }
}

impl Group {
    /// Connects to every other member, uses the disk as saving a vote does, and queries the Raft task. It changes neither
    /// the log, the vote nor the state. A write that fails stops the node, as any other would.
    pub async fn probe(&self) -> Probe {
        self.inner.probe(self.inner.members()).await
    }
}

impl Inner {
    /// Probes the disk, the Raft task and the links to these nodes.
    pub(crate) async fn probe(&self, nodes: BTreeSet<NodeId>) -> Probe {
        let peers = nodes.into_iter().filter(|node| *node != self.config.node);
        let probe_link = |node| async move { Some((node, links::probe(self, node).await?)) };
        let links = join_all(peers.map(probe_link));
        let mut is_disk_unreadable = false;
        let local = timeout(PROBE_TIMEOUT, async {
            // A further write would only lengthen the queue.
            if let Some(hung) = hung_disk_reason(self) {
                return Err(hung);
            }

            let latency = self.readiness.write_probe.join_or_run(probe_writes(self)).await?;
            probe_reads(self).await.inspect_err(|_| is_disk_unreadable = true)?;
            self.raft.with_raft_state(|_| ()).await.map_err(|stopped| Cause::Stopped.because(stopped.to_string()))?;
            Ok(latency)
        });
        let (links, local) = tokio::join!(links, local);

        let local = local.unwrap_or_else(|_| {
            let reason = "its Raft task does not respond; check the host's CPU and disk, or restart the node";
            Err(hung_disk_reason(self).unwrap_or_else(|| Cause::Stalled.because(reason)))
        });

        let round_trips = BTreeMap::from_iter(links.into_iter().flatten());
        let to_leader = self.leadership.leader().and_then(|leader| round_trips.get(&leader).copied());
        let failure = match local {
            Ok(latency) => to_leader.and_then(|round_trip| too_slow_reason(round_trip, latency)),
            Err(failure) => Some(failure),
        };
        Probe { reaches: round_trips.into_keys().collect(), failure, is_disk_unreadable }
    }
}

/// Returns the reason if a follower's link and disk, each within its own limit, are together too slow for a write. A
/// write is forwarded to the leader, waits for the batch in flight, and is then replicated itself.
fn too_slow_reason(round_trip: Duration, latency: Duration) -> Option<NotReady> {
    (round_trip * 3 + latency * 2 > PROPOSE_TIMEOUT).then(|| {
        Cause::Lag.because(format!(
            "a round trip to its leader took {:.1} s and a write to its Raft log {:.1} s, so requests that need this \
             node time out; check its network and its disk",
            round_trip.as_secs_f64(),
            latency.as_secs_f64()
        ))
    })
}

async fn probe_reads(inner: &Inner) -> Result<(), NotReady> {
    let store = inner.store.clone();
    let read = inner.world.blocking.run(move || store.probe_reads()).await;
    read.map_err(|error| Cause::Disk.because(format!("it could not save a vote: {error}")))
}

/// Returns how long a write to the log takes.
async fn probe_writes(inner: &Inner) -> Result<Duration, NotReady> {
    let latency = disk_latency(inner).await?;
    if latency > WRITE_LATENCY_MAX {
        return Err(Cause::Disk.because(format!(
            "a write to its Raft log took {:.1} s, so requests that need this disk time out; check the disk, and do \
             not stop the Region's other nodes",
            latency.as_secs_f64()
        )));
    }

    probe_write(inner, VoteFile::Mark).await?;
    Ok(latency)
}

/// Returns how long a write takes now.
async fn disk_latency(inner: &Inner) -> Result<Duration, NotReady> {
    // On a disk that is known to be slow, a further write would make the requests behind it time out.
    let known = inner.pending_writes.sustained_latency(SLOW_WRITE_AGE_MAX);
    if known > WRITE_LATENCY_MAX {
        return Ok(known);
    }

    // A write may have waited for others, so one that narrowly misses the limit gets a second chance.
    let latency = probe_write(inner, VoteFile::Log).await?;
    let is_narrow_miss = latency > WRITE_LATENCY_MAX && latency < WRITE_LATENCY_MAX * 2;
    if is_narrow_miss { probe_write(inner, VoteFile::Log).await } else { Ok(latency) }
}

/// Writes to the disk, and returns how long that took.
async fn probe_write(inner: &Inner, file: VoteFile) -> Result<Duration, NotReady> {
    let started = Instant::now();
    let write = inner.pending_writes.begin();
    let (sender, written) = oneshot::channel();
    inner.store.probe_write(
        file,
        Box::new(move |result| {
            drop(write);
            // The probe may have timed out by now.
            drop(sender.send(result));
        }),
    );

    match written.await {
        Ok(Ok(())) => Ok(started.elapsed()),
        Ok(Err(error)) if !inner.shutdown.is_closing() => {
            inner.stop(error.to_string());
            Err(Cause::Disk.because(error.to_string()))
        }
        Ok(Err(_)) | Err(_) => Err(Cause::Stopped.because("the node is shutting down")),
    }
}

impl NodeStatus {
    /// Replaces the evidence of the periodic checks with that of a probe.
    #[must_use]
    pub fn with_probe(mut self, probe: Probe) -> Self {
        self.reaches = probe.reaches;
        self.disk_unreadable = probe.is_disk_unreadable;
        if let Some(failure) = probe.failure {
            self.ready = false;
            self.not_ready = Some(failure);
        }
        self
    }
}
