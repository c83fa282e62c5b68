//! Reads: a consistent view of the state, as fresh as the caller asks.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use keyrum_peers::{CallError, Kind};
use keyrum_runtime::{give_up_at, lock};
use keyrum_state::State;
use keyrum_types::planted::{self, Bug};
use keyrum_types::{LogIndex, NodeId};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::ReadPolicy;
use openraft::{Instant as _, ServerState};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::config::StopReason;
use crate::group::{Group, Inner};
use crate::leader_change::until_new_leader;
use crate::rounds::Rounds;

/// How long a reader waits; together with the way there and back an answer comes within 5 s.
const READ_LIMIT: Duration = Duration::from_millis(4500);

/// How long a node waits before it asks again for a read index that it did not get.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// How long one round, to the leader and to its followers, may take.
const ROUND_TIMEOUT: Duration = Duration::from_millis(1500);

/// Most questions to one node whether it follows that have no answer yet. More than all nodes' readers have
/// under way at once; fewer than what a frozen node would be asked meanwhile.
const ASKED_MAX: u32 = 16;

/// The read mode determines how fresh the result of a read is. The modes are ordered from strongest to weakest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReadMode {
    /// The read reflects every write that was acknowledged before the read began. The leader confirms its leadership
    /// with a quorum first.
    #[default]
    Linearizable,
    /// The read is linearizable as long as the nodes' clocks run at nearly the same rate. The leader relies on its
    /// lease instead of contacting a quorum.
    Lease,
    /// The read returns the state that the receiving node has applied so far, which may be stale.
    Local,
    /// The read returns the receiving node's state as of up to `propagation_delay` ago. Without a delay, this mode
    /// equals `local`.
    Eventual,
}

impl ReadMode {
    /// All of them, the freshest first.
    pub const ALL: [Self; 4] = [Self::Linearizable, Self::Lease, Self::Local, Self::Eventual];

    /// What callers, files and flags call it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Linearizable => "linearizable",
            Self::Lease => "lease",
            Self::Local => "local",
            Self::Eventual => "eventual",
        }
    }
}

/// Why there is no view.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader could prove in time that it leads.
    #[error("the Region has no quorum")]
    NoQuorum,
    /// This node has stopped.
    #[error("this node has stopped: {reason}")]
    Stopped {
        /// Why.
        reason: String,
    },
}

/// What a node asks another one for the sake of a read. The first two are what a program that knows no more
/// takes for a truth value; it refuses the third, and the call fails.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum ReadQuestion {
    /// The leader: the read index, by a round to a quorum.
    Index,
    /// The leader: the read index, by its lease if it holds one.
    LeaseIndex,
    /// Anybody: whether it follows this leader of this term, and has voted for no other since.
    Follows(u64, NodeId),
    /// The leader: how long its lease requires followers to withhold their votes.
    VoteHold,
}

/// The answer.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ReadAnswer {
    Index(LogIndex),
    NotNow,
    Follows(bool),
    VoteHold(Duration),
}

impl Group {
    /// Waits until this node can answer a linearizable read.
    pub async fn ready(&self) -> Result<(), StopReason> {
        loop {
            match self.read(ReadMode::Linearizable).await {
                Ok(_) => return Ok(()),
                Err(ReadError::NoQuorum) => {}
                Err(ReadError::Stopped { reason }) => return Err(StopReason(reason)),
            }
        }
    }

    /// A view of the state, as fresh as `mode` says.
    pub async fn read(&self, mode: ReadMode) -> Result<Arc<State>, ReadError> {
        let inner = &self.inner;
        let stopped = |reason| ReadError::Stopped { reason };
        if let Some(reason) = inner.stop_reason() {
            return Err(stopped(reason));
        }
        let lease = match mode {
            ReadMode::Local => return Ok(self.state()),
            ReadMode::Eventual => return Ok(inner.shared.eventual_view().state.clone()),
            ReadMode::Linearizable => false,
            ReadMode::Lease => true,
        };
        let deadline = give_up_at(READ_LIMIT);
        while let Some(index) = inner.read_index(lease, deadline).await {
            // The index of a leader that is replaced before it commits its first entry may never be reached.
            let mut leaders = inner.leader.subscribe();
            match until_new_leader(&mut leaders, inner.state_at(index, deadline)).await {
                Some(Some(state)) => return Ok(state),
                Some(None) => break,
                None => {}
            }
        }
        Err(inner.stop_reason().map_or(ReadError::NoQuorum, stopped))
    }
}

/// Runs rounds until nobody waits.
async fn run_rounds(inner: Arc<Inner>, rounds: Arc<Rounds>, lease: bool) {
    let mut readers = Vec::new();
    let mut leaders = inner.leader.subscribe();
    loop {
        {
            let mut waiting = lock(&rounds.0);
            readers.append(&mut waiting.readers);
            // Those whose time is over have gone; a round for nobody is not run.
            readers.retain(|reader: &oneshot::Sender<LogIndex>| !reader.is_closed());
            if readers.is_empty() || inner.stop_reason().is_some() || inner.is_closing() {
                waiting.running = false;
                return;
            }
        }
        let leader = *leaders.borrow_and_update();
        let round = async {
            let round = tokio::time::timeout(ROUND_TIMEOUT, one_round(&inner, leader, lease));
            let index = round.await.ok().flatten();
            if index.is_none() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            index
        };
        if let Some(Some(index)) = until_new_leader(&mut leaders, round).await {
            for reader in readers.drain(..) {
                let _ = reader.send(index);
            }
        }
    }
}

/// One round, here or at the leader.
async fn one_round(inner: &Arc<Inner>, leader: Option<NodeId>, lease: bool) -> Option<LogIndex> {
    let leader = leader?;
    if leader == inner.config.node {
        return inner.ask_raft().await;
    }
    let peer = inner.directory.requests(leader);
    let question = match lease {
        true => ReadQuestion::LeaseIndex,
        false => ReadQuestion::Index,
    };
    match peer.call(Kind::ReadIndex, &question, ROUND_TIMEOUT).await {
        Ok(ReadAnswer::Index(index)) => Some(index),
        Ok(ReadAnswer::NotNow | ReadAnswer::Follows(_) | ReadAnswer::VoteHold(_)) => None,
        Err(error) => {
            tracing::debug!(%error, "cannot get a read index from the leader");
            None
        }
    }
}

impl Inner {
    /// Returns a read index from this node's lease, or else from a round that concurrent reads share. Returns `None`
    /// if there is none in time.
    async fn read_index(self: &Arc<Self>, lease: bool, deadline: Instant) -> Option<LogIndex> {
        if lease && let Some(index) = self.index_by_lease() {
            return Some(index);
        }
        let rounds = match lease {
            true => &self.lease,
            false => &self.read_index,
        };
        let (reader, index) = oneshot::channel();
        let index = async { tokio::time::timeout_at(deadline, index).await.ok()?.ok() };
        let start = {
            let mut waiting = lock(&rounds.0);
            waiting.readers.push(reader);
            !std::mem::replace(&mut waiting.running, true)
        };
        if !start {
            return index.await;
        }
        // Others will share it, whoever begins it.
        let running = run_rounds(self.clone(), rounds.clone(), lease);
        let tasks = &self.world.tasks;
        if !tasks.is_serving() {
            tasks.spawn_serving(running);
            return index.await;
        }
        let mut index = pin!(index);
        tokio::select! {
            biased;
            () = tasks.begin_here(running) => index.await,
            index = &mut index => index,
        }
    }

    /// The state once it reflects an entry; `None` if it does not in time, or never will.
    async fn state_at(&self, index: LogIndex, deadline: Instant) -> Option<Arc<State>> {
        let mut shown = self.shared.shown.subscribe();
        if let Some(view) = self.shared.view_at_once()
            && view.index >= index
        {
            return Some(view.state.clone());
        }
        // What is being applied is told as soon as that is done. After that, a reader takes its chance with
        // the next entries on its thread, or those might always come first.
        let there = async {
            loop {
                shown.changed().await.ok()?;
                if *shown.borrow_and_update() >= index {
                    return Some(self.shared.view().state.clone());
                }
            }
        };
        let mut stop = self.stop_watch();
        tokio::select! {
            biased;
            state = tokio::time::timeout_at(deadline, there) => state.ok().flatten(),
            _ = stop.wait_for(Option::is_some) => None,
        }
    }

    /// Whether this node leads under a lease, and all that earlier leaders acknowledged is
    /// applied here: then what it has applied is as fresh as a linearizable read, as long as no
    /// clock runs away. False is always safe: the long way is a round to a quorum.
    fn holds_lease(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        let Some(acked) = &metrics.last_quorum_acked else {
            return false;
        };
        let me = self.config.node;
        let membership = metrics.membership_config.membership();
        metrics.state == ServerState::Leader
            // Learned from a round of this term, after which its first entry was applied.
            && metrics.current_term == self.lease_term.load(Ordering::Acquire)
            // Whoever hands over, or is removed, lets another lead before the lease is over.
            && !self.handing_over.load(Ordering::Acquire)
            && membership.get_joint_config().iter().all(|voters| voters.contains(&me))
            && acked.elapsed() < self.config.timing.lease()
    }

    /// How far this Region's log may be known to anybody as carried out, if this node leads and has applied
    /// its term's first entry: callers are answered, and shown what it did, when an entry is applied here,
    /// but another node may apply it earlier, once it is told.
    fn acknowledged(&self) -> LogIndex {
        let told = self.directory.told.load(Ordering::SeqCst);
        told.max(self.shared.index())
    }

    /// A read index by the lease. It is looked at twice: after the first time this node knows all of earlier
    /// terms; until the second no other leader has acknowledged anything.
    fn index_by_lease(&self) -> Option<LogIndex> {
        if !self.holds_lease() {
            return None;
        }
        let index = self.acknowledged();
        self.holds_lease().then_some(index)
    }

    /// A read index by a round of this node's own, to which followers answer at once: openraft's is a
    /// heartbeat, and that is answered only when all appended before it is on the follower's disk. `None`
    /// if no quorum says that it follows, or if this node has yet to learn that it leads.
    pub(crate) async fn ask_followers(&self) -> Option<LogIndex> {
        // Of an earlier term's entries this node knows all once it has applied its own first one.
        let term = self.lease_term.load(Ordering::Acquire);
        let index = self.acknowledged();
        self.is_followed_in(term).await.then_some(index)
    }

    /// Returns whether this node leads in `term`, and a quorum confirms that it follows this node.
    ///
    /// Another leader that was elected before this began has the votes of a majority, and one of those
    /// nodes is asked here: a node says whom it follows as soon as it begins to keep its vote, so before
    /// anybody counts it.
    pub(crate) async fn is_followed_in(&self, term: u64) -> bool {
        let me = self.config.node;
        let quorums = {
            let metrics = self.metrics.borrow_watched();
            if metrics.state != ServerState::Leader || metrics.current_term != term {
                return false;
            }
            let membership = metrics.membership_config.membership();
            membership.get_joint_config().clone()
        };
        if self.promise.get() != Some((term, me)) {
            return false;
        }
        let voters: BTreeSet<NodeId> = quorums.iter().flatten().copied().collect();
        let (say, mut said) = mpsc::channel(voters.len().max(1));
        let mut calls = Vec::new();
        for node in voters.into_iter().filter(|node| *node != me) {
            let asked = self.asked.clone();
            {
                let mut asked = lock(&asked);
                let open = asked.entry(node).or_default();
                if *open >= ASKED_MAX {
                    continue;
                }
                *open += 1;
            }
            let (peer, say) = (self.directory.requests(node), say.clone());
            calls.push(async move {
                let question = ReadQuestion::Follows(term, me);
                let answer: Result<ReadAnswer, _> =
                    peer.call(Kind::ReadIndex, &question, ROUND_TIMEOUT).await;
                if let Some(open) = lock(&asked).get_mut(&node) {
                    *open -= 1;
                }
                let follows = match answer {
                    Ok(answer) => answer == ReadAnswer::Follows(true),
                    // An older program does not know the question.
                    Err(CallError::Failed { .. }) => false,
                    Err(CallError::Unreachable { .. } | CallError::NoAnswer { .. }) => return,
                };
                let _ = say.send((node, follows)).await;
            });
        }
        drop(say);
        // Goes on when nobody waits for it any more, so that no connection is taken for sound that is not.
        let calls = join_all(calls).map(|_| ());
        let mut calls = self.world.tasks.begin_here(calls);
        let mut all_answered = false;
        let mut following = BTreeSet::from([me]);
        let is_quorum = |following: &BTreeSet<NodeId>| {
            let has_majority = |voters: &BTreeSet<NodeId>| {
                voters.intersection(following).count() > voters.len() / 2
            };
            quorums.iter().all(has_majority)
        };
        while !is_quorum(&following) {
            let answer = tokio::select! {
                biased;
                () = &mut calls, if !all_answered => {
                    all_answered = true;
                    continue;
                }
                answer = said.recv() => answer,
            };
            match answer {
                Some((node, true)) => following.insert(node),
                // Others may never answer.
                Some((_, false)) | None => return false,
            };
        }
        true
    }

    async fn ask_raft(&self) -> Option<LogIndex> {
        if planted::is(Bug::ReadWithoutReadIndex) {
            return Some(self.shared.live().index());
        }
        if let Some(index) = self.ask_followers().await {
            return Some(index);
        }
        // openraft's round is a heartbeat, which would keep followers from electing another leader.
        if self.silent.load(Ordering::Acquire) {
            return None;
        }
        // Without a term that this node can judge itself, openraft's round to a quorum is always right.
        match self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => {
                let read = linearizer.read_log_id();
                // A read index is at or after the first entry of the leader's term.
                if self.shared.index() >= read.index() {
                    let term = read.committed_leader_id().term;
                    self.lease_term.store(term, Ordering::Release);
                }
                Some(read.index())
            }
            Err(error) => {
                tracing::debug!(%error, "cannot get a read index");
                None
            }
        }
    }

    /// Answers another node that reads.
    pub(crate) async fn answer_reader(&self, question: ReadQuestion) -> ReadAnswer {
        match question {
            // At once: it waits neither for this node's disk nor for what is being applied.
            ReadQuestion::Follows(term, leader) => {
                return ReadAnswer::Follows(self.promise.get() == Some((term, leader)));
            }
            ReadQuestion::LeaseIndex => {
                if let Some(index) = self.index_by_lease() {
                    return ReadAnswer::Index(index);
                }
            }
            ReadQuestion::VoteHold => return ReadAnswer::VoteHold(self.config.timing.vote_hold()),
            ReadQuestion::Index => {}
        }
        let round = tokio::time::timeout(ROUND_TIMEOUT, self.ask_raft()).await;
        match round {
            Ok(Some(index)) => ReadAnswer::Index(index),
            Ok(None) | Err(_) => ReadAnswer::NotNow,
        }
    }
}

#[cfg(test)]
#[path = "reads_tests.rs"]
mod tests;
