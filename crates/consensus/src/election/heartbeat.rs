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

use keyrum_types::Mechanism;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep, timeout};

use super::silence::Stage;
use crate::group::Inner;
use crate::rpc::query::{Query, QueryResponse};

impl Inner {
    /// Checks the quorum whenever this node leads, somewhat more than once per election timeout.
    pub(crate) async fn check_quorum(&self) {
        // The length of the next pause, in periods of three election timeouts.
        let mut pause_periods: u32 = 1;
        while self.wait_for_followers().await {
            sleep(self.config.timing.election_timeout() * 5 / 7).await;
            let still_lacks_quorum = self.is_leader_without_quorum().await
                && !self.world.switches().skips(Mechanism::QuorumCheck)
                && self.pause_heartbeats(pause_periods).await;
            pause_periods = if still_lacks_quorum { pause_periods.saturating_mul(2) } else { 1 };
        }
    }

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
    pub(crate) async fn send_heartbeats(&self) {
        while self.wait_for_followers().await {
            if self.silence() != Some(Stage::NoMessages) && self.raft.trigger().heartbeat().await.is_err() {
                return;
            }
            self.world.sleep_aligned(self.config.timing.heartbeat()).await;
        }
    }

    /// Returns how silent this node is in its current term.
    pub(crate) fn silence(&self) -> Option<Stage> {
        self.directory.silence.stages(self.leadership.votes().current_vote()?.0).pop_last()
    }

    /// Returns whether this node considers itself the leader.
    pub(crate) fn leads(&self) -> bool {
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
        let _silence = self.directory.silence.begin(self.metrics.borrow_watched().current_term, Stage::NoMessages);

        for period in 0..periods {
            // A voter that rejects this node may be in a later term, of which only a heartbeat makes this node learn.
            if period > 0 && self.is_rejected_by_a_voter().await {
                break;
            }

            // Long enough for the followers to stop withholding their votes, and for two elections.
            let until = Instant::now() + 3 * self.config.timing.election_timeout();
            while Instant::now() < until {
                if !self.is_leader_without_quorum().await {
                    return false;
                }
                sleep(self.config.timing.heartbeat() / 2).await;
            }
        }
        true
    }

    /// Returns whether a voter responds that it does not follow this node.
    pub(super) async fn is_rejected_by_a_voter(&self) -> bool {
        let query = Query::Follows(self.metrics.borrow_watched().current_term, self.config.node);
        let responses = self.directory.query_all(self.other_voters(), &query, self.config.timing.response_timeout());
        responses.await.into_values().any(|response| response == QueryResponse::Follows(false))
    }
}
