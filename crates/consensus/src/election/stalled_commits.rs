//! Replaces a leader that cannot commit, if other nodes can.
//!
//! A follower answers heartbeats even if its disk hangs, or if its link is too narrow for entries. A leader whose quorum
//! needs such a follower keeps its office, and every write times out. So once its entries have been late for a while, the
//! leader asks its followers for a quorum that works without it. It stays if there is none, or if it can use that quorum
//! itself: the nodes are then overloaded or installing a snapshot, and another leader would do no better. It cannot use
//! that quorum if its own disk does not work, or over links that are narrow, or much narrower than those within the quorum.
//! With slow disks, the batches that such a link allows can be too small.
//!
//! Otherwise it *falls silent*: it sends neither heartbeats nor entries, until its followers have elected a successor. A
//! transfer would need a successor that has the whole log, which this leader may be unable to send. Raft cannot tell
//! silence from lost messages, so only liveness depends on this module. The leader's lease expires as in a partition.
//!
//! The heartbeats continue for a few seconds, while entries are in flight. Otherwise a follower could grant a pre-vote,
//! receive more entries, and then reject the vote. With slow disks, such a failed election outlasts the silence.
//!
//! The leader would win again with its longer log, so it *abstains* for a while: it starts no election. A follower with
//! narrow links would stall too, so a quorum with wide links gets a head start.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_peers::{Purpose, RpcKind};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{LogIndex, NodeId};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::hung_disk::ask_for_quorum;
use crate::group::Inner;
use crate::membership::probed_node::ProbedNode;
use crate::rpc::query::{Query, QueryResponse};

/// How often a leader checks its commit index. Counting checks, and not time, makes a paused process harmless.
const INTERVAL: Duration = Duration::from_secs(1);

/// The number of checks after which an uncommitted entry is *late*. With more, every request could time out unnoticed.
const LATE_CHECKS: usize = 4;

/// The number of consecutive checks with a late entry after which the leader looks for a successor.
const STALLED_CHECKS: u32 = 11;

/// How long to wait for the entries in flight. It covers small batches on a narrow link, and a slow sync.
const IN_FLIGHT_WAIT_MAX: Duration = Duration::from_secs(6);

/// The length of the first silence, in election timeouts. It covers the messages in flight and two elections.
const SILENT_TIMEOUTS: u32 = 6;

/// The most that slow disks add to a silence: two saves of a vote at the slowest supported syncs.
const SLOW_ELECTION_MAX: Duration = Duration::from_secs(9);

/// How many times as wide as the leader's links a successor's must be. Entries in flight take a smaller share of them.
const SPEEDUP_MIN: u32 = 8;

/// A link that transmits the test batch within this time is wide enough, however wide other links are.
const WIDE_LINK_TIME: Duration = Duration::from_millis(50);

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
            let asked_at = Instant::now();

            // The fault may end while the nodes probe their links.
            if let Some(successors) = better_leaders(inner).await
                && Progress::of(inner).still_awaits(progress)
            {
                // Slow disks delay an election about twice as much as the probes.
                let disk_delay = SLOW_ELECTION_MAX.min(2 * asked_at.elapsed());
                let limit = silence.saturating_add(disk_delay);

                // The others may have to repeat a failed election. This time does not grow with the silence, because
                // only this node can win if a successor fails.
                inner.abstain(progress.term, IN_FLIGHT_WAIT_MAX + first_silence + 2 * disk_delay);
                stop_entries(inner, &successors, progress.term).await;

                // The head start ends first, because a successor may fail meanwhile.
                let head_start = give_head_start(inner, &successors, progress.term, limit / 2);
                tokio::join!(biased; head_start, fall_silent(inner, progress.term, limit));
                // The followers may have a longer election timeout.
                silence = silence.saturating_mul(2);
            }
        }
        inner.world.sleep_aligned(INTERVAL).await;
    }
}

/// If the other nodes have a quorum with which this node cannot commit, returns those of them that have shown wide links.
async fn better_leaders(inner: &Inner) -> Option<BTreeSet<NodeId>> {
    let followers = followers(inner);
    let (quorum, own_probe) = tokio::join!(ask_for_quorum(inner, &followers), inner.probe(BTreeSet::new()));
    let quorum = quorum?;

    let (their_times, own_time) =
        tokio::join!(biased; inner.ask_for_transmit_times(&quorum), inner.quorum_transmit_time(quorum.clone()));
    let best_time = their_times.values().copied().min().unwrap_or(Duration::MAX);
    let is_wide = |time: Duration| time <= best_time.saturating_mul(SPEEDUP_MIN).max(WIDE_LINK_TIME);

    // Without a working disk, this node may be unable to read the entries that its followers lack.
    let can_commit = ProbedNode::from(own_probe).can_acknowledge && own_time.is_some_and(is_wide);
    let wide_followers = their_times.into_iter().filter(|(_, time)| is_wide(*time)).map(|(node, _)| node);
    (!can_commit).then(|| wide_followers.collect())
}

fn followers(inner: &Inner) -> BTreeSet<NodeId> {
    let mut followers = inner.voters();
    followers.remove(&inner.config.node);
    followers
}

impl Inner {
    /// If this node is in `term`, keeps it from starting an election for some time.
    pub(crate) fn abstain(&self, term: u64, length: Duration) {
        if self.leadership.votes().current_vote().is_some_and(|(own_term, _)| own_term == term) {
            self.directory.gate.abstain(length);
        }
    }
}

/// Asks all followers but the `successors` to start no election for some time.
async fn give_head_start(inner: &Inner, successors: &BTreeSet<NodeId>, term: u64, length: Duration) {
    // Otherwise only another follower's log may be new enough to win.
    if !inner.voter_sets().is_quorum(|node| successors.contains(&node)) {
        return;
    }

    let request = &Query::Abstain(term, length);
    let ask = |follower| async move {
        let peer = inner.directory.request_client(follower);
        // If an unreachable follower wins, it gives way in turn.
        let _ = peer.call::<_, QueryResponse>(RpcKind::ReadIndex, request, length).await;
    };
    join_all(followers(inner).difference(successors).copied().map(ask)).await;
}

/// Sends no more entries of `term`, and waits a limited time for the `successors` to store those in flight.
async fn stop_entries(inner: &Inner, successors: &BTreeSet<NodeId>, term: u64) {
    tracing::warn!(region = %inner.config.region, node = inner.config.node,
        "this leader cannot commit, but other nodes can, so it is pausing its messages until they elect a leader");
    inner.directory.term_without_entries.store(term, Ordering::Relaxed);

    let is_receiving = |node: &NodeId| inner.directory.shared_client(*node, Purpose::Replication).has_pending_calls();
    let deadline = Instant::now() + IN_FLIGHT_WAIT_MAX;
    while inner.leads() && successors.iter().any(is_receiving) && Instant::now() < deadline {
        sleep(inner.config.timing.heartbeat()).await;
    }
}

/// Stops the heartbeats of `term` too. Resumes all messages once this node learns of another election or `limit` has passed.
async fn fall_silent(inner: &Inner, term: u64, limit: Duration) {
    inner.directory.term_without_heartbeats.store(term, Ordering::Relaxed);

    // The successor may not reach this node, which then learns of it only from a voter's rejection. A voter also
    // rejects it during an election that may still fail, so that counts only once the others have had time for an election.
    let elected_by = Instant::now() + limit / 2;
    let superseded = async {
        while inner.leads() && !(Instant::now() >= elected_by && inner.is_rejected_by_a_voter().await) {
            sleep(INTERVAL).await;
        }
    };
    let _ = timeout(limit, superseded).await;
    inner.directory.term_without_entries.store(0, Ordering::Relaxed);
    inner.directory.term_without_heartbeats.store(0, Ordering::Relaxed);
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
        assert_eq!(stalls_at(|check| (1, check / 2)), Some(19));
        assert_eq!(stalls_at(|check| (1, check.saturating_sub(5))), Some(15));
        assert_eq!(stalls_at(|check| (1, check.saturating_sub(4))), None);
        assert_eq!(stalls_at(|check| (1, check / 12 * 12)), None);
        assert_eq!(stalls_at(|check| (check / 12, 0)), None);
    }
}
