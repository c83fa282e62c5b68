//! Serves reads: returns an immutable state that is as fresh as the requested [`ReadMode`] requires.
//!
//! A linearizable or lease read gets a *read index* from the leader, and waits until this node has applied that index.
//! The read index is the higher of the leader's applied index and the highest commit index that it has sent to a
//! follower, because a follower may apply an entry, and show it to clients, before the leader does.
//!
//! # Leadership check
//!
//! Before it returns a read index, the leader confirms that a quorum has not voted for another node. Followers respond
//! from memory. This is safe, because a follower stops confirming the old leader as soon as it starts to save another
//! vote, and the quorum that elects a new leader overlaps every other quorum.
//!
//! openraft's own check is a heartbeat, which waits while the leader or the follower saves a vote or truncates its log.
//! It is the fallback if the leader has not yet applied an entry of its term, or if no quorum confirms Keyrum's check.
//!
//! Trade-off: unlike a heartbeat, the check neither renews the lease nor sends the commit index to followers.
//!
//! # Leases
//!
//! A lease read skips the check if a quorum acknowledged the leader within the lease period, and the leader has applied
//! the first entry of its term. Otherwise it is handled as a linearizable read. The period is 6/7 of the election
//! timeout, and at most 600 ms. Followers withhold their votes for longer than that: see `election::gate`.

pub(crate) mod decline;
mod eventual;
mod leadership_check;
pub(crate) mod recent_views;
pub(crate) mod rounds;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyrum_peers::{CallError, RpcKind};
use keyrum_runtime::{InlineOrSpawned, deadline_within, lock};
use keyrum_state::State;
use keyrum_types::planted::{self, Bug};
use keyrum_types::{CodeProbe, LogIndex, Mechanism, NodeId};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::ReadPolicy;
use openraft::{Instant as _, ServerState};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::election::leader_change::until_new_leader;
use crate::election::silence::Stage;
use crate::group::config::StopReason;
use crate::group::{Group, Inner};
use crate::rpc::query::{Query, QueryResponse};
use decline::unless_declined;
use rounds::ReadRounds;

/// How long a read may take. It leaves time for the round trip, so that the client gets a response within 5 s.
const READ_TIMEOUT: Duration = Duration::from_millis(4500);

/// The pause before a node retries a failed *round*: one request for a read index, which concurrent reads share.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The bounds of [`Inner::round_timeout`]. The upper one leaves a read time for a second round.
const ROUND_TIMEOUT_MIN: Duration = Duration::from_millis(1500);
const ROUND_TIMEOUT_MAX: Duration = Duration::from_millis(2200);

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
    /// All read modes, from strongest to weakest.
    pub const ALL: [Self; 4] = [Self::Linearizable, Self::Lease, Self::Local, Self::Eventual];

    /// Returns the mode's name in requests, configuration files and flags.
    pub fn name(self) -> &'static str {
        match self {
            Self::Linearizable => "linearizable",
            Self::Lease => "lease",
            Self::Local => "local",
            Self::Eventual => "eventual",
        }
    }
}

/// Why a read failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader confirmed its leadership in time.
    #[error("the Region has no quorum")]
    NoQuorum,
    /// This node has stopped, or has stopped serving such reads.
    #[error("this node has stopped: {reason}")]
    Stopped {
        /// Why the node stopped.
        reason: String,
    },
}

impl Group {
    /// Waits until this node can serve a linearizable read. Fails if the node stops itself.
    pub async fn ready(&self) -> Result<(), StopReason> {
        loop {
            match self.read(ReadMode::Linearizable).await {
                Ok(_) => return Ok(()),
                Err(ReadError::NoQuorum) => {}
                Err(ReadError::Stopped { reason }) => return Err(StopReason(reason)),
            }
        }
    }

    /// Reads on behalf of a client. While this node's state is known to differ from another's, neither can be called the
    /// latest, so only the weak modes succeed. Backups and recovery use [`read`](Self::read), which keeps working.
    pub async fn read_for_client(&self, mode: ReadMode) -> Result<Arc<State>, ReadError> {
        let state = self.read(mode).await?;
        match self.inner.proposer.suspension() {
            Some(reason) if mode <= ReadMode::Lease => Err(ReadError::Stopped { reason }),
            _ => Ok(state),
        }
    }

    /// Returns an immutable state that is as fresh as `mode` requires.
    pub async fn read(&self, mode: ReadMode) -> Result<Arc<State>, ReadError> {
        let inner = &self.inner;
        let stopped = |reason| ReadError::Stopped { reason };
        if let Some(reason) = inner.shutdown.stop_reason() {
            return Err(stopped(reason));
        }
        let use_lease = match mode {
            ReadMode::Local => return Ok(self.state()),
            ReadMode::Eventual => return Ok(inner.shared.eventual_view().state.clone()),
            ReadMode::Linearizable => false,
            ReadMode::Lease => true,
        };
        if planted::is(Bug::LeaderRestored)
            && inner.directory.gate.may_owe_earlier_lease()
            && self.ballot().candidate == self.node()
        {
            return Ok(self.state());
        }
        // A leader that needs no other node usually has the state at hand, and needs no timer or subscription.
        let own_index = if use_lease { inner.index_by_lease() } else { inner.index_as_sole_voter() };
        if let Some(index) = own_index
            && let Some(state) = inner.visible_state(index)
        {
            return Ok(state);
        }
        let deadline = deadline_within(READ_TIMEOUT);
        while let Some(index) = inner.read_index(use_lease, deadline).await {
            if let Some(state) = inner.visible_state(index) {
                return Ok(state);
            }
            // The index of a leader that is replaced before it commits its first entry may never be reached.
            let mut leaders = inner.leadership.watch_leader();
            let catch_up = pin!(inner.state_at(index, deadline));
            let catch_up = async { if inner.leads() { catch_up.await } else { unless_declined(catch_up).await } };
            match until_new_leader(&mut leaders, catch_up).await {
                Some(Some(state)) => return Ok(state),
                // The deadline passed, the node stopped, or it declines the request.
                Some(None) => break,
                // A new leader was elected, so get a new read index.
                None => CodeProbe::ReadOutlivesLeader.hit(),
            }
        }
        Err(inner.shutdown.stop_reason().map_or(ReadError::NoQuorum, stopped))
    }
}

/// Runs rounds until no read is waiting. Each round gets one read index for all reads that arrived before it began.
async fn run_rounds(inner: Arc<Inner>, rounds: Arc<ReadRounds>, use_lease: bool) {
    let mut readers = Vec::new();
    let mut leaders = inner.leadership.watch_leader();
    loop {
        // Add the new reads to those of a failed round. The task ends under the lock, so that no read is left behind.
        {
            let mut waiting = lock(&rounds.0);
            readers.append(&mut waiting.readers);
            // Drop the reads that have timed out, so that no round runs without a reader.
            readers.retain(|reader: &oneshot::Sender<LogIndex>| !reader.is_closed());
            if readers.is_empty() || inner.shutdown.stop_reason().is_some() || inner.shutdown.is_closing() {
                waiting.running = false;
                return;
            }
        }

        let leader = *leaders.borrow_and_update();
        let round = async {
            let index =
                tokio::time::timeout(inner.round_timeout(), run_round(&inner, leader, use_lease)).await.ok().flatten();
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

/// Gets a read index from the leader, which may be this node. Returns `None` if the attempt fails.
async fn run_round(inner: &Arc<Inner>, leader: Option<NodeId>, use_lease: bool) -> Option<LogIndex> {
    let leader = leader?;
    if leader == inner.config.node {
        return inner.read_index_as_leader().await;
    }

    let request = if use_lease { Query::LeaseIndex } else { Query::Index };
    inner.request_read_index(leader, request, inner.round_timeout()).await.unwrap_or_else(|error| {
        tracing::debug!(%error, "cannot get a read index from the leader");
        None
    })
}

impl Inner {
    /// Returns how long one round may take. That is two round trips: the RPC to the leader, and its leadership check.
    fn round_timeout(&self) -> Duration {
        (self.config.timing.response_timeout() * 2).clamp(ROUND_TIMEOUT_MIN, ROUND_TIMEOUT_MAX)
    }

    /// Requests a read index from another node. Returns `None` if that node has none, or if the index shows that it has
    /// lost data.
    pub(crate) async fn request_read_index(
        &self,
        leader: NodeId,
        request: Query,
        timeout: Duration,
    ) -> Result<Option<LogIndex>, CallError> {
        let applied = self.shared.last_applied();
        let peer = self.directory.request_client(leader);
        let QueryResponse::Index(index) = peer.call(RpcKind::ReadIndex, &request, timeout).await? else {
            return Ok(None);
        };

        // A read index covers every entry that was applied before the request, unless the lab has switched that off.
        if let Some(applied) = applied
            && index < applied.index
            && !self.world.switches().is_off(Mechanism::ReadIndex)
        {
            Box::pin(self.handle_reverted_read_index(leader, index, applied, timeout)).await;
            return Ok(None);
        }
        Ok(Some(index))
    }

    /// Returns a read index from this node's lease, or else from a round that concurrent reads share. Returns `None`
    /// if there is none in time.
    async fn read_index(self: &Arc<Self>, use_lease: bool, deadline: Instant) -> Option<LogIndex> {
        if use_lease && let Some(index) = self.index_by_lease() {
            return Some(index);
        }

        // Queue this read. If no task is running rounds, this read must start them.
        let rounds = self.reads.rounds(use_lease);
        let (reader, receiver) = oneshot::channel();
        let index = async { tokio::time::timeout_at(deadline, receiver).await.ok()?.ok() };
        let is_first_reader = {
            let mut waiting = lock(&rounds.0);
            waiting.readers.push(reader);
            !std::mem::replace(&mut waiting.running, true)
        };
        if !is_first_reader {
            return index.await;
        }

        let Some(running) = self.start_rounds(rounds.clone(), use_lease) else {
            return index.await;
        };

        // The first reader runs the rounds in its own task. If it gets its index first, a spawned task finishes them.
        let mut index = pin!(index);
        tokio::select! {
            biased;
            () = running => index.await,
            index = &mut index => index,
        }
    }

    /// Starts the rounds. Returns them for the caller to run, unless they had to be spawned.
    ///
    /// This function is not `async`, so the rounds are compiled only here, and not in each crate that awaits a read.
    fn start_rounds(self: &Arc<Self>, rounds: Arc<ReadRounds>, use_lease: bool) -> Option<InlineOrSpawned> {
        let running = run_rounds(self.clone(), rounds, use_lease);
        let tasks = &self.world.tasks;

        // Other reads share these rounds, so they must run on the threads that serve requests, even if a background
        // task starts them.
        if !tasks.is_serving() {
            tasks.spawn_serving(running);
            return None;
        }
        Some(tasks.run_inline_or_spawn(running))
    }

    /// Returns the state if it already reflects the entry at `index`, and no batch of entries is being applied.
    fn visible_state(&self, index: LogIndex) -> Option<Arc<State>> {
        let view = self.shared.try_view()?;
        (view.index >= index).then(|| view.state.clone())
    }

    /// Returns the state once it reflects the entry at `index`. Returns `None` if the deadline passes or the node
    /// stops.
    async fn state_at(&self, index: LogIndex, deadline: Instant) -> Option<Arc<State>> {
        let mut visible = self.shared.visible_index.subscribe();
        if let Some(state) = self.visible_state(index) {
            return Some(state);
        }

        // The state is behind, or is locked while a batch of entries is applied. Wait for that without blocking the
        // thread. Then `view` may block on the lock, because further batches could otherwise starve this read.
        let caught_up = async {
            loop {
                visible.changed().await.ok()?;
                if *visible.borrow_and_update() >= index {
                    let view = self.shared.view();
                    assert!(view.index >= index, "entry {index} was announced before it was visible");
                    return Some(view.state.clone());
                }
            }
        };

        let mut stop = self.shutdown.watch_stop();
        tokio::select! {
            biased;
            state = tokio::time::timeout_at(deadline, caught_up) => state.ok().flatten(),
            _ = stop.wait_for(Option::is_some) => None,
        }
    }

    /// Returns whether this node leads under a lease, and has applied every entry that earlier leaders acknowledged.
    /// Its state is then as fresh as a linearizable read, provided that the clocks run at nearly the same rate.
    /// Returning false is always safe, because the read falls back to a quorum check.
    pub(crate) fn holds_lease(&self) -> bool {
        let timing = self.config.timing;
        self.holds_lease_of(timing.lease())
            || self.world.switches().is_off(Mechanism::LeaseMargin) && self.holds_lease_of(timing.vote_hold())
    }

    /// Returns whether this node holds a lease that lasts for `period` after a quorum's last acknowledgment.
    fn holds_lease_of(&self, period: Duration) -> bool {
        let metrics = self.metrics.borrow_watched();
        let Some(acked) = &metrics.last_quorum_acked else {
            return false;
        };

        let me = self.config.node;
        let membership = metrics.membership_config.membership();
        metrics.state == ServerState::Leader
            // `lease_term` is set once this node has applied the first entry of that term.
            && metrics.current_term == self.reads.lease_term()
            // After a leadership transfer or a removal, another node can lead before the lease expires.
            && !self.leadership.is_transferring(metrics.current_term)
            && membership.get_joint_config().iter().all(|voters| voters.contains(&me))
            && acked.elapsed() < period
    }

    /// Returns the highest log index that a client may have seen applied on any node. It is valid only on a leader that
    /// has applied the first entry of its term. A follower can apply an entry before the leader does, as soon as it
    /// receives the commit index.
    fn highest_visible_index(&self) -> LogIndex {
        let sent_commit_index = self.directory.sent_commit_index.load(Ordering::SeqCst);
        sent_commit_index.max(self.shared.index())
    }

    /// Returns a read index if this node holds a lease.
    ///
    /// The lease is checked twice. The first check proves that the index covers all earlier terms. The second proves
    /// that no other leader had acknowledged a write when the index was read.
    fn index_by_lease(&self) -> Option<LogIndex> {
        if !self.holds_lease() {
            return None;
        }

        let index = self.highest_visible_index();
        let holds_lease = self.holds_lease_of(self.config.timing.lease())
            || self.holds_lease() && self.world.switches().skips(Mechanism::LeaseMargin);
        CodeProbe::ReadUnderLease.hit_if(|| holds_lease);
        holds_lease.then_some(index)
    }

    /// Returns a read index if this leader is a quorum by itself. This is the leadership check with nobody to query.
    fn index_as_sole_voter(&self) -> Option<LogIndex> {
        let me = self.config.node;
        let term = self.reads.lease_term();
        let leads_alone = {
            let metrics = self.metrics.borrow_watched();
            let voter_sets = metrics.membership_config.membership().get_joint_config();
            matches!(&voter_sets[..], [voters] if voters.len() == 1 && voters.contains(&me))
                && metrics.state == ServerState::Leader
                && metrics.current_term == term
        };

        let is_confirmed =
            leads_alone && self.leadership.votes().current_vote() == Some((term, me)) && !self.shutdown.is_closing();
        is_confirmed.then(|| self.highest_visible_index())
    }

    /// Returns a read index after Keyrum's own leadership check, which does not wait for the followers' disks. Returns
    /// `None` if no quorum confirms this leader, or if it is not yet known to have applied the first entry of its term.
    pub(crate) async fn index_by_quorum_check(&self) -> Option<LogIndex> {
        // A leader has applied all entries of earlier terms once it has applied the first entry of its own.
        let term = self.reads.lease_term();
        let index = self.highest_visible_index();
        self.confirm_leadership(term).await.then_some(index)
    }

    /// Confirms this node's leadership with a quorum and returns a read index. Tries Keyrum's check first, and then
    /// openraft's.
    async fn read_index_as_leader(&self) -> Option<LogIndex> {
        if self.world.switches().skips(Mechanism::ReadIndex) {
            return Some(self.shared.live().index());
        }
        if let Some(index) = self.index_by_quorum_check().await {
            return Some(index);
        }

        // openraft's check is a heartbeat, which a silent leader does not send.
        if self.silence() == Some(Stage::NoMessages) {
            return None;
        }

        // Fall back to openraft's check, which is correct even before the first entry of the term is applied.
        match self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => {
                let read_log_id = linearizer.read_log_id();
                // A read index is at or after the first entry of the leader's term. Once it is applied, this term can
                // use leases and Keyrum's check.
                if self.shared.index() >= read_log_id.index() {
                    let term = read_log_id.committed_leader_id().term;
                    self.reads.set_lease_term(term);
                }
                Some(read_log_id.index())
            }
            Err(error) => {
                tracing::debug!(%error, "cannot get a read index");
                None
            }
        }
    }

    /// Returns a read index for another node, if this node leads and can confirm that within one round.
    pub(crate) async fn serve_read_index(&self, use_lease: bool) -> Option<LogIndex> {
        if use_lease && let Some(index) = self.index_by_lease() {
            return Some(index);
        }
        tokio::time::timeout(self.round_timeout(), self.read_index_as_leader()).await.ok().flatten()
    }
}

#[cfg(test)]
mod tests;
