//! Replaces a leader that cannot commit, if other nodes can.
//!
//! A follower answers heartbeats even if its disk hangs, or if its link is too narrow for entries. A leader whose quorum
//! needs such a follower keeps its office, and every write times out. So once its entries have been late for a while, the
//! leader asks its followers for a quorum that works without it. It stays if there is none, or if it can use that quorum
//! itself: the nodes are then overloaded or installing a snapshot, and another leader would do no better.
//!
//! Otherwise it *falls silent*: it sends neither heartbeats nor entries, until its followers have elected a successor. A
//! transfer would need a successor that has the whole log, which this leader may be unable to send. Raft cannot tell
//! silence from lost messages, so only liveness depends on this module. The leader's lease expires as in a partition.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_peers::{Purpose, RpcKind};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{LogIndex, NodeId, UnixMillis};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::hung_disk::ask_for_quorum;
use crate::group::Inner;
use crate::membership::probed_node::ProbedNode;
use crate::rpc::pacer::transmit_allowance;

/// How often a leader checks its commit index. Counting checks, and not time, makes a paused process harmless.
const INTERVAL: Duration = Duration::from_secs(1);

/// The number of checks after which an uncommitted entry is *late*, because its request has timed out.
const LATE_CHECKS: usize = 5;

/// The number of consecutive checks with a late entry after which the leader looks for a successor.
const STALLED_CHECKS: u32 = 10;

/// The length of the first silence, in election timeouts. It covers the messages in flight and two elections.
const SILENT_TIMEOUTS: u32 = 6;

/// The size of the request that tests a link's bandwidth. It passes at 1 Mbit/s, and fails at 128 kbit/s.
const TEST_BATCH_BYTES: usize = 16 << 10;

/// The longest supported round trip, whatever the election timeout.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// Watches this node's commits until the node closes.
pub(crate) async fn watch(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    tokio::select! {
        biased;
        _ = closing.wait_for(|closing| *closing) => {}
        () = give_way_when_stalled(&inner) => {}
    }
}

/// A leader's log at one time.
#[derive(Clone, Copy)]
struct Progress {
    term: u64,
    last_log: Option<LogIndex>,
    committed: Option<LogIndex>,
}

impl Progress {
    fn of(inner: &Inner) -> Self {
        let metrics = inner.metrics.borrow_watched();
        let committed = metrics.local_committed.map(|id| id.index);
        Self { term: metrics.current_term, last_log: metrics.last_log_index, committed }
    }

    /// Returns whether an entry that the log had at the time of `earlier` is still waiting in the same term.
    fn still_awaits(self, earlier: Self) -> bool {
        self.term == earlier.term && self.committed < earlier.last_log
    }
}

/// Finds a stall in a leader's periodic checks.
#[derive(Default)]
struct StallDetector {
    recent: VecDeque<Progress>,
    /// The number of consecutive checks that have found a late entry.
    late_checks: u32,
}

impl StallDetector {
    /// Records a check, and returns whether entries have been late for long enough.
    fn is_stalled(&mut self, now: Progress) -> bool {
        self.recent.push_back(now);
        let earlier = if self.recent.len() > LATE_CHECKS { self.recent.pop_front() } else { None };
        let is_late = earlier.is_some_and(|earlier| now.still_awaits(earlier));
        self.late_checks = if is_late { self.late_checks + 1 } else { 0 };
        self.late_checks >= STALLED_CHECKS
    }
}

async fn give_way_when_stalled(inner: &Inner) {
    let first_silence = inner.config.timing.election_timeout() * SILENT_TIMEOUTS;
    let mut silence = first_silence;
    let mut detector = StallDetector::default();

    while inner.wait_for_followers().await {
        let progress = Progress::of(inner);
        if progress.committed == progress.last_log {
            silence = first_silence;
        }

        if detector.is_stalled(progress) && !planted::is(Bug::StalledLeaderStays) {
            detector = StallDetector::default();
            // The fault may end while the nodes probe their links.
            if others_do_better(inner).await && Progress::of(inner).still_awaits(progress) {
                fall_silent(inner, progress.term, silence).await;
                // The followers may have a longer election timeout.
                silence = silence.saturating_mul(2);
            }
        }
        inner.world.sleep_aligned(INTERVAL).await;
    }
}

/// Returns whether the other nodes have a quorum with which this node cannot commit.
async fn others_do_better(inner: &Inner) -> bool {
    let me = inner.config.node;
    let mut followers = inner.voters();
    followers.remove(&me);

    let (quorum, own_probe) = tokio::join!(ask_for_quorum(inner, &followers), inner.probe(BTreeSet::new()));
    let Some(quorum) = quorum else {
        return false;
    };

    let test_link = |node| async move { carries_entries(inner, node).await.then_some(node) };
    let mut usable = BTreeSet::from_iter(join_all(quorum.into_iter().map(test_link)).await.into_iter().flatten());
    if ProbedNode::from(own_probe).can_acknowledge {
        usable.insert(me);
    }
    !inner.voter_sets().is_quorum(|node| usable.contains(&node))
}

/// Returns whether the link to a node is wide enough for a batch of entries, beside those that are in flight.
async fn carries_entries(inner: &Inner, node: NodeId) -> bool {
    let peer = inner.directory.dedicated_client(node, Purpose::Requests);
    let limit = inner.config.timing.response_timeout().min(ROUND_TRIP_MAX) + transmit_allowance(TEST_BATCH_BYTES);

    // Every version ignores the body of this request.
    let padding = vec![0_u8; TEST_BATCH_BYTES];
    let call = peer.call::<_, UnixMillis>(RpcKind::Clock, &padding, limit);
    peer.ensure_connected().await.is_ok() && call.await.is_ok()
}

/// Sends no heartbeats or entries of `term`, until this node learns of another election or `limit` has passed.
async fn fall_silent(inner: &Inner, term: u64, limit: Duration) {
    tracing::warn!(region = %inner.config.region, node = inner.config.node,
        "this leader cannot commit, but other nodes can, so it is pausing its messages until they elect a leader");
    inner.directory.silent_term.store(term, Ordering::Relaxed);

    // The successor may not reach this node, which then learns of it only from a voter's rejection. A voter that has
    // stopped rejects everything, so that counts only once the others have had time for an election.
    let elected_by = Instant::now() + limit / 2;
    let superseded = async {
        while inner.leads() && !(Instant::now() >= elected_by && inner.is_rejected_by_a_voter().await) {
            sleep(INTERVAL).await;
        }
    };
    let _ = timeout(limit, superseded).await;
    inner.directory.silent_term.store(0, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first of 60 checks that finds a stall, if each check finds one more entry in the log.
    fn stalls_at(term_and_committed: impl Fn(u64) -> (u64, u64)) -> Option<u64> {
        let mut detector = StallDetector::default();
        (1..=60).find(|check| {
            let (term, committed) = term_and_committed(*check);
            detector.is_stalled(Progress { term, last_log: Some(*check), committed: Some(committed) })
        })
    }

    /// Catches commits that trickle and so hide a stall, and a busy or newly elected leader that counts as stalled.
    #[test]
    fn only_entries_that_stay_late_are_a_stall() {
        assert_eq!(stalls_at(|_| (1, 0)), Some(15));
        assert_eq!(stalls_at(|check| (1, check / 2)), Some(20));
        assert_eq!(stalls_at(|check| (1, check.saturating_sub(4))), None);
        assert_eq!(stalls_at(|check| (1, check / 12 * 12)), None);
        assert_eq!(stalls_at(|check| (check / 12, 0)), None);
    }
}
