//! Replaces a leader whose disk hangs or whose commits stall: gathers the evidence, and executes what the `succession`
//! module decides.
//!
//! Heartbeats reveal neither fault. The other nodes commit without the leader's disk, but the Region then tolerates one
//! failure fewer. A follower responds even if its disk hangs or its link is too narrow for entries, and every write whose
//! quorum needs it times out.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_peers::Purpose;
use keyrum_types::planted::{self, Bug};
use keyrum_types::{CodeProbe, LogIndex, NodeId};
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::silence::Stage;
use super::succession::{Decision, Evidence, Plan, decide};
use super::timing::{CHECK_INTERVAL, LATE_CHECKS, QUERY_TIMEOUT, STALL_MAX, STALLED_CHECKS};
use crate::group::Inner;
use crate::membership::probed_node::ProbedNode;
use crate::rpc::query::Query;

/// Watches this node's disk and commits whenever it leads, until the node closes.
pub(crate) async fn watch(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    tokio::select! {
        biased;
        _ = closing.wait_for(|closing| *closing) => {}
        () = step_down_when_unfit(&inner) => {}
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
    late_checks: usize,
}

impl StallDetector {
    /// Records a check, and returns whether entries have been late for long enough.
    fn is_stalled(&mut self, now: Progress) -> bool {
        self.recent.push_back(now);
        let earlier = if self.recent.len() > LATE_CHECKS { self.recent.pop_front() } else { None };
        let is_late = earlier.is_some_and(|earlier| now.still_awaits(earlier));
        self.late_checks = if is_late { self.late_checks + 1 } else { 0 };
        LATE_CHECKS + self.late_checks >= STALLED_CHECKS
    }
}

async fn step_down_when_unfit(inner: &Inner) {
    let mut detector = StallDetector::default();
    let mut earlier_attempts = 0;

    while inner.wait_for_followers().await {
        // Both ends of the interval are checked, because a process that was paused finds its writes overdue too.
        let was_hung = is_hung(inner);
        let earlier_log = inner.store.log_range().last;
        wait_for_check(inner).await;

        let progress = Progress::of(inner);
        if progress.committed == progress.last_log {
            earlier_attempts = 0;
        }
        let is_unfit = detector.is_stalled(progress) || was_hung && is_hung(inner);
        if !is_unfit || !inner.leads() {
            continue;
        }

        detector = StallDetector::default();
        match decide(Evidence { earlier_attempts, ..gather_evidence(inner, progress, earlier_log).await }) {
            Decision::Stay => {}
            Decision::Transfer(successors) => {
                CodeProbe::HungLeaderTransfers.hit();
                tracing::warn!(region = %inner.config.region, node = inner.config.node,
                    "this leader's disk has stopped syncing, so it is transferring its leadership");
                // This node cannot save the vote for its successor, so it never sees the transfer end.
                let _ = timeout(CHECK_INTERVAL, inner.transfer_leadership(successors)).await;
                refresh_leader(inner);
            }
            Decision::GiveWay(plan) => {
                tracing::warn!(region = %inner.config.region, node = inner.config.node,
                    "this leader cannot commit, but other nodes can, so it is pausing its messages until they elect a leader");
                give_way(inner, progress.term, &plan).await;
                earlier_attempts += 1;
            }
        }
    }
}

fn is_hung(inner: &Inner) -> bool {
    inner.pending_writes.stalled_for() >= STALL_MAX - CHECK_INTERVAL && !planted::is(Bug::HungDiskIgnored)
}

async fn wait_for_check(inner: &Inner) {
    inner.world.sleep_aligned(CHECK_INTERVAL).await;
    if is_hung(inner) {
        refresh_leader(inner);
    }
}

/// Updates the known leader. The `monitor` task cannot, because openraft publishes no metrics while it waits for the disk.
fn refresh_leader(inner: &Inner) {
    let metrics = inner.metrics.borrow_watched();
    inner.leadership.set_leader(inner.leadership.votes().leader(&metrics));
}

/// Probes this node and its followers. A follower has caught up if it has the log through `earlier_log`.
async fn gather_evidence(inner: &Inner, progress: Progress, earlier_log: Option<LogIndex>) -> Evidence {
    let started = Instant::now();
    let caught_up = followers_that_keep_up(inner, earlier_log);
    let (quorum, own_probe) = tokio::join!(inner.ask_for_quorum(), inner.probe(BTreeSet::new()));
    let quorum = quorum.unwrap_or_default();

    let has_working_disk = ProbedNode::from(own_probe).can_acknowledge;
    let own_links = async { if has_working_disk { inner.quorum_transmit_time(quorum.clone()).await } else { None } };
    let (transmit_times, own_transmit_time) = tokio::join!(biased; inner.ask_for_transmit_times(&quorum), own_links);

    // The faults may have ended during the probes.
    Evidence {
        timing: inner.config.timing,
        voters: inner.voter_sets(),
        is_disk_hung: is_hung(inner),
        is_stalled: Progress::of(inner).still_awaits(progress) && !planted::is(Bug::StalledLeaderStays),
        caught_up,
        quorum,
        transmit_times,
        own_transmit_time,
        probe_time: started.elapsed(),
        earlier_attempts: 0,
    }
}

/// Returns the other voters that respond to heartbeats, and have synced the log through `index`.
fn followers_that_keep_up(inner: &Inner, index: Option<LogIndex>) -> BTreeSet<NodeId> {
    let mut followers = inner.other_voters();
    let metrics = inner.metrics.borrow_watched();
    let keeps_up = |node: NodeId| {
        let synced = (*metrics.replication.as_ref()?.get(&node)?)?;
        let silence = metrics.heartbeat.as_ref()?.get(&node)?.as_ref()?.elapsed();
        Some(Some(synced.index) >= index && silence < inner.config.timing.election_timeout())
    };

    followers.retain(|&node| keeps_up(node) == Some(true));
    followers
}

/// Executes the plan. Ends it early if its quorum is gone, because perhaps only this node's log can then win.
async fn give_way(inner: &Inner, term: u64, plan: &Plan) {
    let silence = &inner.directory.silence;
    let stages = async {
        inner.abstain(term, plan.abstention);
        let in_flight = timeout(plan.in_flight_wait, wait_for_entries_in_flight(inner, &plan.successors));
        let _ = silence.during(term, Stage::NoEntries, in_flight).await;

        let head_start = hold_back(inner, term, &plan.held_back, plan.head_start);
        let superseded = timeout(plan.silence, wait_until_superseded(inner, plan.head_start));
        let _ = tokio::join!(biased; head_start, silence.during(term, Stage::NoMessages, superseded));

        while inner.directory.gate.is_abstaining() {
            wait_for_check(inner).await;
        }
    };

    tokio::select! {
        biased;
        () = stages => return,
        () = inner.wait_until_quorum_is_gone(&plan.quorum) => {}
    }
    tracing::warn!(region = %inner.config.region, node = inner.config.node,
        "the other nodes can no longer elect a leader by themselves, so this node has stopped giving way");
    inner.abstain(term, Duration::ZERO);
    hold_back(inner, term, &plan.held_back, Duration::ZERO).await;
}

async fn wait_for_entries_in_flight(inner: &Inner, successors: &BTreeSet<NodeId>) {
    let is_receiving = |node: &NodeId| inner.directory.shared_client(*node, Purpose::Replication).has_pending_calls();
    while inner.leads() && successors.iter().any(is_receiving) {
        sleep(inner.config.timing.heartbeat()).await;
    }
}

/// Waits until this node learns of another election. The successor may not reach it, so a voter's rejection counts too,
/// but only after `election_time`, because that election may still fail.
async fn wait_until_superseded(inner: &Inner, election_time: Duration) {
    let elected_by = Instant::now() + election_time;
    while inner.leads() && !(Instant::now() >= elected_by && inner.is_rejected_by_a_voter().await) {
        wait_for_check(inner).await;
    }
}

/// Asks the followers among `nodes` to start no election for `length`. If an unreachable one wins, it gives way in turn.
async fn hold_back(inner: &Inner, term: u64, nodes: &BTreeSet<NodeId>, length: Duration) {
    let query = Query::Abstain(term, length);
    let ask = |node| inner.directory.query(node, &query, length.max(QUERY_TIMEOUT));
    join_all((nodes & &inner.other_voters()).into_iter().map(ask)).await;
}

impl Inner {
    /// If this node is in `term`, keeps it from starting an election for `length`. Zero ends that, in any term.
    pub(crate) fn abstain(&self, term: u64, length: Duration) {
        if length.is_zero() || self.leadership.votes().current_vote().is_some_and(|(own_term, _)| own_term == term) {
            self.directory.gate.abstain(length);
        }
    }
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
