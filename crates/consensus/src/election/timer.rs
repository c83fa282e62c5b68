//! Decides when a follower starts an election.
//!
//! openraft starts one after 1.5 to 2 election timeouts without a message from the leader. If the leader's connection
//! was closed, its process has probably ended, so followers start as soon as they may vote: after one timeout. They
//! never vote sooner, because the leader's read lease depends on it. A partitioned or paused leader closes no
//! connection, so it is replaced on openraft's timer.
//!
//! Only liveness depends on this module. Every election begins with a pre-vote, and both openraft and the `gate`
//! module reject it while a leader may hold a lease.

use std::future::pending;

use keyrum_types::{CodeProbe, NodeId};
use tokio::time::{Instant, sleep_until};

use crate::election::leader_contact::Contact;
use crate::election::timing::{TURNS, TURNS_PER_TIMEOUT};
use crate::group::Inner;

impl Inner {
    /// Watches each leader in turn.
    pub(crate) async fn watch_leaders(&self) {
        let mut leaders = self.leadership.watch_leader();
        loop {
            let leader = *leaders.borrow_and_update();
            tokio::select! {
                biased;
                _ = leaders.changed() => {}
                () = self.watch_leader(leader) => {}
            }
        }
    }

    /// Campaigns early if the leader appears to have crashed.
    async fn watch_leader(&self, leader: Option<NodeId>) {
        let Some(leader) = leader.filter(|leader| *leader != self.config.node) else {
            return pending().await;
        };

        let timing = self.config.timing;
        // The arrival time of the leader's message after which this node last campaigned.
        let mut campaigned_after = None;
        loop {
            let Contact { accepted, closed } = self.leadership.contact().get(leader);
            // When the election timeout will expire, or `None` if it has expired or no message has arrived.
            let expiry =
                accepted.map(|accepted| accepted + timing.election_timeout()).filter(|expiry| *expiry > Instant::now());

            // Campaign if the leader has been silent for a timeout and its connection closed after its last message,
            // but only once per such message. `None` orders before every time.
            if expiry.is_none() && closed >= accepted && campaigned_after < accepted {
                campaigned_after = accepted;
                self.campaign(leader, accepted).await;
            }

            sleep_until(expiry.unwrap_or_else(|| Instant::now() + timing.heartbeat())).await;
        }
    }

    /// Starts a pre-vote in each of this node's turns. `accepted` is the arrival time of the leader's last message; a
    /// newer message ends the campaign.
    async fn campaign(&self, leader: NodeId, accepted: Option<Instant>) {
        let mut candidates = self.voters();
        candidates.remove(&leader);
        let turn_length = self.config.timing.election_timeout() / TURNS_PER_TIMEOUT;
        let started = Instant::now();

        // The remaining voters get the turns in rotation, in the order of their IDs.
        let turns = (1..=TURNS).zip(candidates.iter().cycle());
        for (turn, _) in turns.filter(|(_, node)| **node == self.config.node) {
            sleep_until(started + turn_length * turn).await;
            if self.leadership.contact().get(leader).accepted != accepted {
                return;
            }
            if self.directory.gate.may_vote().is_ok() {
                CodeProbe::EarlyElection.hit();
                let with_pre_vote = true;
                // This fails only if openraft has stopped.
                let _ = self.raft.trigger().elect(with_pre_vote).await;
            }
        }
    }
}
