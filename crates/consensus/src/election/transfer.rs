//! Transfers the leadership of a node that shuts down, or whose disk has hung.
//!
//! The leader sends a heartbeat, and chooses the first voter that acknowledges it and has caught up, or after 200 ms
//! the voter with the most recent acknowledgment. If that voter starts no election within 300 ms, it tries the next.
//!
//! A leader that is removed from the group does not use this module. openraft chooses the voter with the longest log,
//! which has just acknowledged the removal.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::future::pending;

use keyrum_types::{LogIndex, NodeId};
use openraft::LogIndexOptionExt;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::InstantOf;
use tokio::time::{Instant, sleep, sleep_until};

use super::timing::{CANDIDACY_TIMEOUT, HEARTBEAT_WAIT};
use crate::group::Inner;
use crate::raft::types::{Metrics, TypeConfig};
use crate::rpc::query::{Query, QueryResponse};

/// A time as openraft's metrics report it.
type RaftInstant = InstantOf<TypeConfig>;

/// The time at which a transfer started, and the leader's log and term at that time.
struct Transfer {
    started: RaftInstant,
    last_log_index: Option<LogIndex>,
    term: u64,
}

/// A voter that could succeed the leader.
#[derive(Clone, Copy)]
struct Candidate {
    node: NodeId,
    /// When the leader sent the newest heartbeat that the node has acknowledged.
    heartbeat_sent_at: RaftInstant,
    /// How many of the entries that the leader had when the transfer started the node lacks.
    missing_entries: u64,
}

impl Candidate {
    /// Reads a node's progress from the leader's metrics. Returns `None` if the node has acknowledged no heartbeat.
    fn of(node: NodeId, metrics: &RaftMetrics<TypeConfig>, transfer: &Transfer) -> Option<Self> {
        let heartbeat_sent_at = **metrics.heartbeat.as_ref()?.get(&node)?.as_ref()?;
        let replicated_index = metrics.replication.as_ref()?.get(&node)?.map(|id| id.index);
        let missing_entries = transfer.last_log_index.next_index().saturating_sub(replicated_index.next_index());
        Some(Self { node, heartbeat_sent_at, missing_entries })
    }
}

/// Returns the best successor, or `None` to keep waiting.
///
/// A candidate is *ready* if it has caught up, and has acknowledged a heartbeat that was sent since `started`. The log
/// alone is not enough, because a follower that is down can have the longest one. Once `is_late`, any candidate is
/// better than none. Ready candidates rank first. Then come those that are running, by their logs. The newest
/// heartbeat, and then the highest ID, breaks a tie.
fn choose_successor(candidates: &[Candidate], started: RaftInstant, is_late: bool) -> Option<NodeId> {
    let is_running = |candidate: &Candidate| candidate.heartbeat_sent_at >= started;
    let is_ready = |candidate: &Candidate| candidate.missing_entries == 0 && is_running(candidate);
    candidates
        .iter()
        .filter(|candidate| is_late || is_ready(candidate))
        .max_by_key(|it| (is_running(it).then_some(Reverse(it.missing_entries)), it.heartbeat_sent_at, it.node))
        .map(|candidate| candidate.node)
}

impl Inner {
    /// Transfers leadership to one of these voters, if this node has it, and waits until another node leads. Returns
    /// `None` if there is nothing to transfer or openraft has stopped.
    pub(crate) async fn transfer_leadership(&self, mut successors: BTreeSet<NodeId>) -> Option<()> {
        let me = self.config.node;
        let mut metrics = self.raft.metrics();
        let mut leaders = self.leadership.watch_leader();
        successors.remove(&me);
        if *leaders.borrow() != Some(me) || successors.is_empty() {
            return None;
        }

        // A new heartbeat shows which voters are running.
        let started = TypeConfig::now();
        let last_log_index = metrics.borrow_watched().last_log_index;
        let term = metrics.borrow_watched().current_term;
        let transfer = Transfer { started, last_log_index, term };
        self.raft.trigger().heartbeat().await.ok()?;

        let deposed = leaders.wait_for(|leader| *leader != Some(me));
        tokio::select! {
            biased;
            () = async { drop(deposed.await) } => {}
            () = self.offer_leadership(&transfer, successors, &mut metrics) => {}
        }

        leaders.wait_for(Option::is_some).await.ok().map(drop)
    }

    /// Offers the leadership to one of the `untried` voters after another, until one starts its election. Returns only
    /// if this node no longer leads or openraft has stopped.
    async fn offer_leadership(&self, transfer: &Transfer, mut untried: BTreeSet<NodeId>, metrics: &mut Metrics) {
        let heartbeat_deadline = Instant::now() + HEARTBEAT_WAIT;
        loop {
            let is_late = Instant::now() >= heartbeat_deadline;
            let candidates: Vec<Candidate> = {
                let metrics = metrics.borrow_and_update();
                // openraft reports the progress of followers only while this node leads.
                if metrics.heartbeat.is_none() || metrics.replication.is_none() {
                    return;
                }
                untried.iter().filter_map(|node| Candidate::of(*node, &metrics, transfer)).collect()
            };

            let Some(successor) = choose_successor(&candidates, transfer.started, is_late) else {
                // Wait for another acknowledgment, or for the deadline.
                tokio::select! {
                    biased;
                    changed = metrics.changed() => if changed.is_err() { return },
                    () = sleep_until(heartbeat_deadline), if !is_late => {}
                }
                continue;
            };

            untried.remove(&successor);
            self.leadership.begin_transfer(transfer.term);
            if self.raft.trigger().transfer_leader(successor).await.is_err() {
                return;
            }

            // A successor that no longer follows this node has begun its election, and may be saving its vote to a
            // slow disk. Keep waiting, because a second candidate would depose it.
            sleep(CANDIDACY_TIMEOUT).await;
            let query = Query::Follows(transfer.term, self.config.node);
            if self.directory.query(successor, &query, HEARTBEAT_WAIT).await == Some(QueryResponse::Follows(false)) {
                return pending().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Catches a transfer to a dead follower because it has the longest log, a transfer to a lagging follower although
    /// another is ready, and a leader that keeps waiting for a ready follower after the deadline.
    #[test]
    fn the_successor_is_running_and_caught_up_if_possible() {
        let earlier = TypeConfig::now();
        let started = earlier + Duration::from_millis(1);
        let later = started + Duration::from_millis(1);
        let ready = Candidate { node: 2, heartbeat_sent_at: started, missing_entries: 0 };
        let also_ready = Candidate { node: 3, ..ready };
        let lagging = Candidate { node: 4, heartbeat_sent_at: later, missing_entries: 9 };
        let dead = Candidate { node: 5, heartbeat_sent_at: earlier, missing_entries: 0 };

        // The candidates, the successor before the deadline, and the successor after it.
        for (candidates, in_time, late) in [
            (&[dead, ready, lagging][..], Some(ready.node), Some(ready.node)),
            (&[also_ready, ready], Some(also_ready.node), Some(also_ready.node)),
            (&[lagging, dead], None, Some(lagging.node)),
            (&[lagging, Candidate { missing_entries: 1, ..ready }], None, Some(ready.node)),
            (&[dead], None, Some(dead.node)),
            (&[], None, None),
        ] {
            let successors = [false, true].map(|is_late| choose_successor(candidates, started, is_late));
            assert_eq!(successors, [in_time, late]);
        }
    }
}
