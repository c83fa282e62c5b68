//! Transfers the leadership of a node that shuts down, or whose disk has hung.
//!
//! The leader sends a heartbeat, and chooses the first voter that acknowledges it and has caught up, or after 200 ms the
//! voter with the most recent acknowledgment. If that voter starts no election within 300 ms, it tries the next one.
//!
//! A leader that is removed from the group does not use this module. openraft chooses the voter with the longest log,
//! which has just acknowledged the removal.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use keyrum_peers::RpcKind;
use keyrum_types::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::TypeConfigExt;
use tokio::time::{Instant, sleep, sleep_until};

use crate::group::Inner;
use crate::raft::types::TypeConfig;
use crate::reads::{ReadRequest, ReadResponse};

/// How long the leader waits for the acknowledgement of a new heartbeat. On slow links it then relies on earlier ones.
const HEARTBEAT_WAIT: Duration = Duration::from_millis(200);

/// How long a follower may take to start its election before the next follower is tried. It may be shutting down too.
const CANDIDACY_TIMEOUT: Duration = Duration::from_millis(300);

impl Inner {
    /// Transfers leadership, if this node has it, and waits until another node leads. Returns `None` if there is
    /// nothing to transfer or openraft has stopped.
    ///
    /// A follower that is down can have the longest log, so those that acknowledge a new heartbeat are preferred.
    pub(crate) async fn transfer_leadership(&self) -> Option<()> {
        let me = self.config.node;
        let mut metrics = self.raft.metrics();
        let mut leaders = self.leadership.watch_leader();
        let mut candidates: BTreeSet<NodeId> = self.voters();
        candidates.remove(&me);
        if *leaders.borrow() != Some(me) || candidates.is_empty() {
            return None;
        }
        let started = TypeConfig::now();
        let last_log_index = metrics.borrow_watched().last_log_index;
        let term = metrics.borrow_watched().current_term;
        self.raft.trigger().heartbeat().await.ok()?;
        // Offers the leadership to one candidate after another, until this node is deposed.
        let find_successor = async {
            let heartbeat_deadline = Instant::now() + HEARTBEAT_WAIT;
            loop {
                let is_late = Instant::now() >= heartbeat_deadline;
                let successor = {
                    let metrics = metrics.borrow_and_update();
                    let acknowledged = metrics.heartbeat.as_ref()?;
                    let replicated = metrics.replication.as_ref()?;
                    // A candidate is ready if it has caught up and acknowledged the new heartbeat. Ready candidates
                    // rank first, and the most recent acknowledged heartbeat breaks ties.
                    let ranked = candidates.iter().filter_map(|node| {
                        let heartbeat_sent_at = **acknowledged.get(node)?.as_ref()?;
                        let is_caught_up = replicated.get(node)?.map(|id| id.index) >= last_log_index;
                        let is_ready = heartbeat_sent_at >= started && is_caught_up;
                        Some((is_ready, heartbeat_sent_at, *node))
                    });
                    ranked.max().filter(|(is_ready, ..)| *is_ready || is_late)
                };
                let Some((.., successor)) = successor else {
                    // Wait for another acknowledgment, or for the deadline.
                    tokio::select! {
                        biased;
                        changed = metrics.changed() => changed.ok()?,
                        () = sleep_until(heartbeat_deadline), if !is_late => {}
                    }
                    continue;
                };
                candidates.remove(&successor);
                self.leadership.begin_transfer(term);
                self.raft.trigger().transfer_leader(successor).await.ok()?;
                sleep(CANDIDACY_TIMEOUT).await;
                // A successor that no longer follows this node has begun its election, and may be saving its vote to a
                // slow disk. Keep waiting, because a second candidate would depose it.
                let peer = self.directory.request_client(successor);
                let request = ReadRequest::Follows(term, me);
                if let Ok(ReadResponse::Follows(false)) = peer.call(RpcKind::ReadIndex, &request, HEARTBEAT_WAIT).await
                {
                    return pending().await;
                }
            }
        };
        // `find_successor` ends, with `None`, only if this node no longer leads or openraft has stopped.
        let deposed = leaders.wait_for(|leader| *leader != Some(me));
        tokio::select! {
            biased;
            () = async { drop(deposed.await) } => {}
            None::<()> = find_successor => {}
        }
        leaders.wait_for(Option::is_some).await.ok().map(drop)
    }
}
