//! Sends a leader's heartbeats, and pauses them when the leader has lost its quorum.
//!
//! Keyrum triggers heartbeats on its own timer, which is aligned with the process's other timers to save wake-ups. Each
//! heartbeat may take 95% of the election timeout.
//!
//! An idle group keeps its heartbeats, because they renew the read lease and detect failures, and because users observe
//! them in experiments. A group with one member sends none.
//!
//! A follower that still receives heartbeats withholds its vote, and the remaining nodes might need that vote to elect
//! a new leader. A leader without a quorum therefore falls silent for three election timeouts, or until a quorum
//! responds again. If it still has none, it does so for twice as long, because followers may have a longer timeout.
//!
//! openraft's `quorum_loss_probe_interval` is not used. It relies on heartbeat responses, which wait while the follower
//! saves a vote or truncates its log, so a slow disk would depose a healthy leader.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_types::Mechanism;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::silence::Stage;
use super::timing::SILENT_CHECK_INTERVAL;
use crate::group::Inner;
use crate::rpc::query::{Query, QueryResponse};

/// Sends heartbeats and checks the quorum whenever this node leads, until the node closes.
pub(crate) async fn watch(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    let check_quorum = async {
        // The length of the next pause, in periods of three election timeouts.
        let mut pause_periods: u32 = 1;
        while inner.wait_for_followers().await {
            sleep(inner.quorum_check_interval()).await;
            let still_lacks_quorum = inner.is_leader_without_quorum().await
                && !inner.world.switches().skips(Mechanism::QuorumCheck)
                && inner.pause_heartbeats(pause_periods).await;
            // Double the pause, because a follower with a longer election timeout withholds its vote for longer.
            pause_periods = if still_lacks_quorum { pause_periods.saturating_mul(2) } else { 1 };
        }
    };

    tokio::select! {
        _ = closing.wait_for(|closing| *closing) => {}
        () = check_quorum => {}
        () = inner.send_heartbeats() => {}
    }
}

impl Inner {
    /// Waits until this node leads a group that has other members. Returns false once openraft has stopped.
    pub(crate) async fn wait_for_followers(&self) -> bool {
        let me = self.config.node;
        let mut metrics = self.raft.server_metrics();
        let mut leaders = self.leadership.watch_leader();

        // A follower's metrics change with every message from its leader, so only a leader waits for them.
        while leaders.wait_for(|leader| *leader == Some(me)).await.is_ok() {
            if self.members().iter().any(|node| *node != me) {
                return true;
            }
            if metrics.changed().await.is_err() {
                break;
            }
        }
        false
    }

    /// Sends heartbeats whenever this node leads, until openraft stops.
    async fn send_heartbeats(&self) {
        while self.wait_for_followers().await {
            if self.silence() != Some(Stage::NoMessages) && self.raft.trigger().heartbeat().await.is_err() {
                return;
            }
            self.world.sleep_aligned(self.config.timing.heartbeat()).await;
        }
    }

    /// Returns how often a leader checks its quorum: somewhat more than once per election timeout, 500 ms by default.
    fn quorum_check_interval(&self) -> Duration {
        self.config.timing.election_timeout() * 5 / 7
    }

    /// Returns how silent this node is in its current term.
    pub(crate) fn silence(&self) -> Option<Stage> {
        self.directory.silence.stage(self.leadership.votes().current_vote()?.0)
    }

    /// Returns whether this node considers itself the leader.
    pub(super) fn leads(&self) -> bool {
        self.leadership.leader() == Some(self.config.node)
    }

    /// Returns whether this node leads, but no quorum confirms it. Heartbeat responses can wait for a disk, so
    /// if they are late, this queries the voters, which confirm their leader from memory.
    async fn is_leader_without_quorum(&self) -> bool {
        let timing = self.config.timing;
        let (term, acked) = {
            let metrics = self.metrics.borrow_watched();
            (metrics.current_term, metrics.last_quorum_acked)
        };
        let has_recent_quorum_ack = acked.is_some_and(|acked| acked.elapsed() < timing.election_timeout());

        // This future sends requests only if it is awaited below.
        let is_followed = async { timeout(timing.response_timeout(), self.confirm_leadership(term)).await == Ok(true) };

        // Check the role again at the end, because this node may have been deposed during the wait.
        self.leads() && !has_recent_quorum_ack && self.voters().len() > 1 && !is_followed.await && self.leads()
    }

    /// Falls silent for up to `periods` times three election timeouts, and returns whether the quorum is still missing.
    async fn pause_heartbeats(&self, periods: u32) -> bool {
        tracing::warn!(region = %self.config.region, node = self.config.node,
            "this leader has lost its quorum and is pausing heartbeats so that another node can be elected");
        let lacks_quorum = async {
            for period in 0..periods {
                // A voter that rejects this node may have voted in a later term, and only a heartbeat makes this node
                // learn of that term.
                if period > 0 && self.is_rejected_by_a_voter().await {
                    break;
                }

                // Long enough for the followers to stop withholding their votes, and for two elections.
                let until = Instant::now() + 3 * self.config.timing.election_timeout();
                while Instant::now() < until {
                    if !self.is_leader_without_quorum().await {
                        return false;
                    }
                    sleep(SILENT_CHECK_INTERVAL).await;
                }
            }
            true
        };

        let term = self.metrics.borrow_watched().current_term;
        self.directory.silence.during(term, Stage::NoMessages, lacks_quorum).await
    }

    /// Returns whether a voter responds that it does not follow this node.
    pub(super) async fn is_rejected_by_a_voter(&self) -> bool {
        let query = Query::Follows(self.metrics.borrow_watched().current_term, self.config.node);
        let ask = |node| self.directory.query(node, &query, self.config.timing.response_timeout());
        join_all(self.other_voters().into_iter().map(ask)).await.contains(&Some(QueryResponse::Follows(false)))
    }
}
