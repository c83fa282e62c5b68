//! The leadership check: the leader queries followers until a quorum has confirmed that it follows this node.
//!
//! Any quorum is enough, so a check queries only the followers that confirmed the previous one first. It queries the
//! others too after [`OTHERS_DELAY`], or as soon as those cannot form a quorum. A follower that turns slow or silent
//! thus delays one check, and the next check no longer depends on it.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join, join_all};
use keyrum_peers::RpcKind;
use keyrum_runtime::{InlineOrSpawned, lock};
use keyrum_types::{CodeProbe, NodeId};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::group::Inner;
use crate::membership::voters::Voters;
use crate::rpc::query::{Query, QueryResponse};

/// How long a check waits for the fastest followers before it queries the others.
const OTHERS_DELAY: Duration = Duration::from_millis(5);

/// How often a check queries all followers at once, to find one that has become faster.
const RACE_INTERVAL: Duration = Duration::from_millis(100);

/// A follower, and whether it follows this leader.
type Confirmation = (NodeId, bool);

/// The quorum that confirmed the previous check.
#[derive(Default)]
pub(super) struct FastestQuorum {
    nodes: BTreeSet<NodeId>,
    /// When a check last queried all followers at once.
    raced_at: Option<Instant>,
}

impl FastestQuorum {
    /// Returns the voters that a check queries at once, and those that it queries later.
    fn split(&mut self, voters: &Voters) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
        let is_recent = self.raced_at.is_some_and(|raced_at| raced_at.elapsed() < RACE_INTERVAL);
        if is_recent && voters.is_quorum(|node| self.nodes.contains(&node)) {
            return voters.all().into_iter().partition(|node| self.nodes.contains(node));
        }

        self.raced_at = Some(Instant::now());
        (voters.all(), BTreeSet::new())
    }
}

/// Counts the confirmations of one check.
struct Tally {
    voters: Voters,
    following: BTreeSet<NodeId>,
    confirmations: mpsc::UnboundedReceiver<Confirmation>,
}

impl Tally {
    /// Runs `calls` until the check is decided, and returns its result. Returns `None` if the calls end before that.
    async fn decide(&mut self, calls: impl Future) -> Option<bool> {
        let mut calls = pin!(calls);
        poll_fn(|context| {
            let calls = calls.as_mut().poll(context);
            while !self.voters.is_quorum(|node| self.following.contains(&node)) {
                match self.confirmations.try_recv() {
                    Ok((node, true)) => self.following.insert(node),
                    // Give up at the first denial, because the remaining voters may never respond.
                    Ok((_, false)) => return Poll::Ready(Some(false)),
                    // Only the calls send confirmations, so they wake this task.
                    Err(_) => return calls.map(|_| None),
                };
            }
            Poll::Ready(Some(true))
        })
        .await
    }
}

impl Inner {
    /// Returns whether this node leads in `term`, and a quorum confirms that it follows this node.
    ///
    /// Any leader that was elected before this call has the votes of a majority, which overlaps the quorum queried
    /// here. A node reports its new vote as soon as it starts to save it, which is before any candidate can count it.
    pub(crate) async fn confirm_leadership(&self, term: u64) -> bool {
        let me = self.config.node;
        let voters = {
            let metrics = self.metrics.borrow_watched();
            if metrics.state != ServerState::Leader || metrics.current_term != term {
                return false;
            }
            Voters::of(metrics.membership_config.membership())
        };
        if self.leadership.votes().current_vote() != Some((term, me)) {
            return false;
        }

        let (fastest, others) = lock(&self.reads.fastest_quorum).split(&voters);
        let (sender, confirmations) = mpsc::unbounded_channel();
        let mut tally = Tally { voters, following: BTreeSet::from([me]), confirmations };

        let mut first_calls = self.query_followers(fastest, term, &sender);
        let mut result = timeout(OTHERS_DELAY, tally.decide(&mut first_calls)).await.ok().flatten();
        if result.is_none() {
            result = tally.decide(join(first_calls, self.query_followers(others, term, &sender))).await;
        }

        let is_confirmed = result == Some(true);
        if is_confirmed {
            lock(&self.reads.fastest_quorum).nodes = tally.following;
        }
        is_confirmed
    }

    /// Queries these voters, except this node and those that already have too many checks in flight.
    ///
    /// The RPCs continue if the result is dropped, so that their timeouts still detect broken connections.
    fn query_followers(
        &self,
        voters: BTreeSet<NodeId>,
        term: u64,
        confirmations: &mpsc::UnboundedSender<Confirmation>,
    ) -> InlineOrSpawned {
        let me = self.config.node;
        let limit = self.round_timeout();

        let mut calls = Vec::new();
        for node in voters.into_iter().filter(|node| *node != me) {
            let Some(end_check) = self.reads.begin_check(node) else {
                continue;
            };
            let peer = self.directory.request_client(node);
            let confirmations = confirmations.clone();
            calls.push(async move {
                let request = Query::Follows(term, me);
                let response: Result<QueryResponse, _> = peer.call(RpcKind::ReadIndex, &request, limit).await;
                end_check();

                // The error of a follower that has stopped itself is no denial.
                let Ok(response) = response else { return };
                let follows = response == QueryResponse::Follows(true);
                CodeProbe::LeadershipCheckDenied.hit_if(|| !follows);
                let _ = confirmations.send((node, follows));
            });
        }
        self.world.tasks.run_inline_or_spawn(join_all(calls).map(|_| ()))
    }
}
