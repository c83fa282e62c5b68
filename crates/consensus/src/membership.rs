//! Changes the group's membership: adds learners, promotes them to voters and removes nodes.
//!
//! Any node accepts a change and forwards it to the leader. Every change is idempotent, so it is retried until it times
//! out.
//!
//! A caller decides that a change is safe for one membership, and passes its [`MembershipId`] as `checked`. The leader
//! appends the change only to that membership, so neither a concurrent change nor a late copy of a request can act on
//! another. Removing a node that is no member still commits an entry, which stops a late addition of that node.
//!
//! A change affects one voter, so the quorums before and after it overlap, and it takes one log entry. Leaders of
//! Keyrum 1.4.0 and earlier first write a *joint configuration*, which holds both the old and the new voters, and can
//! fail before the second entry. The next leader finishes such a change.

pub(crate) mod connectivity;
pub(crate) mod probed_node;
pub(crate) mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyrum_peers::RpcKind;
use keyrum_state::Feature;
use keyrum_types::planted::{self, Bug};
use keyrum_types::{CodeProbe, LogIndex, NodeId};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, EntryPayload, Precondition, RaftState};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::election::leader_change::until_new_leader;
use crate::group::{Group, Inner};
use crate::membership::voters::Voters;
use crate::raft::types::{Membership, Peer, StoredMembership, TypeConfig};

/// How long a change may take, including the time for a new node to catch up.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a node first waits for the leader's response to a change, before it repeats the change. A partition may
/// have broken the connection. The wait doubles after each timeout, because the leader may only be slow.
const FIRST_RESPONSE_WAIT: Duration = Duration::from_secs(4);

/// The pause before a change is sent to the leader again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The most rounds in which a learner catches up before its promotion.
const CATCH_UP_ROUNDS_MAX: usize = 10;

/// Whether a removed voter stays in the group as a learner.
const RETAIN_REMOVED_VOTERS: bool = false;

/// Identifies one membership of a group by the log entry that set it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipId {
    term: u64,
    leader: NodeId,
    index: LogIndex,
}

impl MembershipId {
    pub(crate) fn of(membership: &StoredMembership) -> Option<Self> {
        membership.log_id().map(|id| Self { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index })
    }
}

/// Why a membership change was not confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MembershipError {
    /// No leader completed the change in time, or the node did not catch up. The change may still take effect.
    #[error(
        "the membership change timed out, and may still take effect: the Region has no leader, or the node is not \
         catching up; check `keyrum cluster status`"
    )]
    NoQuorum,
    /// The leader rejected the change, or this node has stopped.
    #[error("{reason}")]
    Refused {
        /// The cause, as text for the operator.
        reason: String,
    },
    /// The membership is no longer the one that the caller checked.
    #[error(
        "another membership change came first, so this one was not made; check `keyrum cluster status`, and run the \
         command again"
    )]
    Superseded,
}

/// A membership change, as it is forwarded to the leader.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum MembershipChange {
    AddLearner { node: NodeId, addr: String },
    Promote { node: NodeId },
    Remove { node: NodeId },
}

impl MembershipChange {
    /// Returns whether the change would leave `membership` as it is.
    fn is_contained_in(&self, membership: &Membership) -> bool {
        match self {
            Self::AddLearner { node, .. } => membership.get_node(node).is_some(),
            Self::Promote { node } => membership.voter_ids().any(|voter| voter == *node),
            Self::Remove { node } => membership.get_node(node).is_none(),
        }
    }
}

/// The result of one attempt at a membership change.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(from = "WireResponse", into = "WireResponse")]
pub(crate) enum MembershipResponse {
    Done,
    Failed(MembershipError),
    /// The change should be retried, for example on another leader.
    Retry,
}

/// The released form of a [`MembershipResponse`] in an RPC.
type WireResponse = Option<Result<(), MembershipError>>;

impl From<WireResponse> for MembershipResponse {
    fn from(response: WireResponse) -> Self {
        match response {
            Some(Ok(())) => Self::Done,
            Some(Err(error)) => Self::Failed(error),
            None => Self::Retry,
        }
    }
}

impl From<MembershipResponse> for WireResponse {
    fn from(response: MembershipResponse) -> Self {
        match response {
            MembershipResponse::Done => Some(Ok(())),
            MembershipResponse::Failed(error) => Some(Err(error)),
            MembershipResponse::Retry => None,
        }
    }
}

impl Group {
    /// Adds a learner, which receives the log but does not vote.
    pub async fn add_learner(
        &self,
        node: NodeId,
        addr: String,
        checked: Option<MembershipId>,
    ) -> Result<(), MembershipError> {
        self.change_membership(MembershipChange::AddLearner { node, addr }, checked).await
    }

    /// Promotes a learner to a voter once it has caught up, because a quorum may depend on it from then on.
    pub async fn promote(&self, node: NodeId, checked: Option<MembershipId>) -> Result<(), MembershipError> {
        self.change_membership(MembershipChange::Promote { node }, checked).await
    }

    /// Removes a node from the group. Its ID must not be reused.
    pub async fn remove(&self, node: NodeId, checked: Option<MembershipId>) -> Result<(), MembershipError> {
        self.change_membership(MembershipChange::Remove { node }, checked).await
    }

    /// Sends a change to the current leader, and retries until it has a result or times out.
    async fn change_membership(
        &self,
        change: MembershipChange,
        checked: Option<MembershipId>,
    ) -> Result<(), MembershipError> {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let mut leaders = self.inner.leadership.watch_leader();
        let mut response_wait = match change {
            MembershipChange::AddLearner { .. } | MembershipChange::Remove { .. } => FIRST_RESPONSE_WAIT,
            // The leader responds only once the node has caught up.
            MembershipChange::Promote { .. } => CHANGE_TIMEOUT,
        };

        while Instant::now() < deadline {
            if let Some(reason) = self.inner.shutdown.reason() {
                let node = self.node();
                let reason =
                    format!("node {node} stopped during the membership change, which may still take effect: {reason}");
                return Err(MembershipError::Refused { reason });
            }

            let leader = *leaders.borrow_and_update();
            let attempt = async {
                let Some(leader) = leader else {
                    return MembershipResponse::Retry;
                };
                if leader == self.inner.config.node {
                    let local = self.change_membership_as_leader(change.clone(), checked);
                    return tokio::time::timeout_at(deadline, local).await.unwrap_or(MembershipResponse::Retry);
                }
                let peer = self.inner.directory.request_client(leader);
                let limit = response_wait.min(deadline - Instant::now());
                let response = if checked.is_some() && self.state().has(Feature::MembershipPreconditions) {
                    peer.call(RpcKind::ChangeMembership, &(&change, checked), limit).await
                } else {
                    peer.call(RpcKind::ChangeMembership, &change, limit).await
                };
                response.unwrap_or_else(|error| {
                    if error.timed_out_after().is_some() {
                        response_wait *= 2;
                    }
                    MembershipResponse::Retry
                })
            };

            match until_new_leader(&mut leaders, attempt).await {
                Some(MembershipResponse::Done) => return Ok(()),
                Some(MembershipResponse::Failed(error)) => return Err(error),
                // The attempt had no result, so retry after a pause.
                Some(MembershipResponse::Retry) => {}
                // A new leader was elected, so retry at once.
                None => {
                    CodeProbe::MembershipChangeOutlivesLeader.hit();
                    continue;
                }
            }
            let _ = tokio::time::timeout(RETRY_PAUSE, leaders.changed()).await;
        }
        Err(MembershipError::NoQuorum)
    }

    /// Executes a change if this node is the leader.
    pub(crate) async fn change_membership_as_leader(
        &self,
        change: MembershipChange,
        checked: Option<MembershipId>,
    ) -> MembershipResponse {
        let raft = &self.inner.raft;
        // A removed leader keeps leading until its removal is committed, but leaves further changes to the next leader.
        if !self.inner.voters().contains(&self.node()) {
            return MembershipResponse::Retry;
        }
        if planted::is(Bug::JointAbandoned)
            && let Some(response) = self.inner.plant_joint_configuration(&change).await
        {
            return response;
        }

        if let MembershipChange::Promote { node } = change {
            match self.inner.wait_for_catch_up(node).await {
                MembershipResponse::Done => {}
                failure => return failure,
            }
        }

        // An uncommitted membership may still be reverted, so it decides nothing.
        let if_committed = |state: &RaftState<TypeConfig>| {
            let latest = state.membership_state.effective();
            (latest.log_id() == state.membership_state.committed().log_id()).then(|| latest.clone())
        };
        let Ok(Some(current)) = raft.with_raft_state(if_committed).await else {
            return MembershipResponse::Retry;
        };
        // An earlier copy of this request may have made the change. Committing it again confirms that.
        if checked.is_some() && checked != MembershipId::of(&current) && !change.is_contained_in(current.membership()) {
            return MembershipResponse::Failed(MembershipError::Superseded);
        }

        let voters = Voters::of(current.membership());
        let edit = match change {
            MembershipChange::AddLearner { node, .. } if voters.all().contains(&node) => {
                return MembershipResponse::Done;
            }
            MembershipChange::AddLearner { node, addr } => ChangeMembers::AddNodes([(node, Peer { addr })].into()),
            MembershipChange::Promote { node } => ChangeMembers::AddVoterIds([node].into()),
            MembershipChange::Remove { node } if voters.without(node).is_none() => {
                let reason = format!("node {node} is the last voter of its Region");
                return MembershipResponse::Failed(MembershipError::Refused { reason });
            }
            MembershipChange::Remove { node } if voters.all().contains(&node) => {
                ChangeMembers::RemoveVoters([node].into())
            }
            MembershipChange::Remove { node } => ChangeMembers::RemoveNodes([node].into()),
        };

        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: *current.log_id() };
        match raft.change_membership_if(edit, RETAIN_REMOVED_VOTERS, [unchanged]).await {
            Ok(_) => MembershipResponse::Done,
            // An earlier change, or this leader's first entry, must commit first.
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
            ))) => MembershipResponse::Retry,
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
                MembershipResponse::Failed(MembershipError::Refused { reason: error.to_string() })
            }
            Err(error) => {
                tracing::debug!(%error, "a membership change was not accepted");
                MembershipResponse::Retry
            }
        }
    }
}

/// Leaves a joint configuration whenever this node leads one, until the node closes.
pub(crate) async fn finish_changes(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    let finish = async {
        let mut metrics = inner.raft.server_metrics();
        while inner.wait_for_followers().await {
            if inner.voter_sets().unfinished_change().is_some() && !planted::is(Bug::JointAbandoned) {
                // openraft applies a change to the last voter set, so an empty change leaves only that set.
                let change = ChangeMembers::AddVoterIds(BTreeSet::new());
                if let Err(error) = inner.raft.change_membership(change, RETAIN_REMOVED_VOTERS).await {
                    tracing::debug!(%error, "cannot finish the membership change yet");
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            } else if metrics.changed().await.is_err() {
                return;
            }
        }
    };

    tokio::select! {
        biased;
        _ = closing.wait_for(|closing| *closing) => {}
        () = finish => {}
    }
}

impl Inner {
    /// Commits a joint configuration before a promotion, for [`Bug::JointAbandoned`]. Returns a response if the change
    /// ends here.
    async fn plant_joint_configuration(&self, change: &MembershipChange) -> Option<MembershipResponse> {
        let MembershipChange::Promote { node } = *change else {
            return None;
        };
        match self.wait_for_catch_up(node).await {
            MembershipResponse::Done if !self.voters().contains(&node) => {}
            response => return Some(response),
        }

        let current = self.metrics.borrow_watched().membership_config.clone();
        let nodes = current.membership().nodes().map(|(id, peer)| (*id, peer.clone()));
        let before = self.voters();
        let after = &before | &BTreeSet::from([node]);
        let joint = Membership::new(vec![before, after], BTreeMap::from_iter(nodes)).ok()?;
        self.raft.append_membership(joint, EntryPayload::Blank, []).await.is_err().then_some(MembershipResponse::Retry)
    }

    /// Lets a learner catch up in rounds until one is shorter than an election timeout, because writes may then have to
    /// wait for the entries that arrived during the last round. Source: Ongaro's dissertation, section 4.2.1.
    ///
    /// Trade-off: the dissertation rejects a node whose rounds stay long. Here it is promoted once the rounds stop
    /// getting shorter or run out, so that a distant node can join.
    async fn wait_for_catch_up(&self, node: NodeId) -> MembershipResponse {
        let started = Instant::now();
        let mut previous_round = Duration::MAX;
        for _ in 0..CATCH_UP_ROUNDS_MAX {
            let round_started = Instant::now();
            match self.catch_up_once(node).await {
                MembershipResponse::Done => {}
                failure => return failure,
            }

            let round = round_started.elapsed();
            let has_time_for_another = started.elapsed() + round < CHANGE_TIMEOUT / 2;
            if round < self.config.timing.election_timeout() || round >= previous_round || !has_time_for_another {
                break;
            }
            previous_round = round;
        }
        MembershipResponse::Done
    }

    /// Waits until a learner has every entry that is now in the leader's log. Returns `Retry` if this node is not the
    /// leader.
    async fn catch_up_once(&self, node: NodeId) -> MembershipResponse {
        // The metrics may not show a node that was added a moment ago, so wait until they have the current membership.
        let membership_id = |state: &RaftState<TypeConfig>| *state.membership_state.effective().log_id();
        let Ok(current) = self.raft.with_raft_state(membership_id).await else {
            return MembershipResponse::Retry;
        };
        let mut metrics = self.raft.metrics();
        while *metrics.borrow_watched().membership_config.log_id() < current {
            if metrics.changed().await.is_err() {
                return MembershipResponse::Retry;
            }
        }

        let target = metrics.borrow_watched().last_log_index;
        loop {
            {
                let metrics = metrics.borrow_watched();
                let membership = metrics.membership_config.membership();
                if membership.voter_ids().any(|voter| voter == node) {
                    return MembershipResponse::Done;
                }
                if membership.get_node(&node).is_none() {
                    let reason = format!("node {node} is not a member of the Region");
                    return MembershipResponse::Failed(MembershipError::Refused { reason });
                }

                let Some(replication) = &metrics.replication else {
                    return MembershipResponse::Retry;
                };
                let matched = replication.get(&node).copied().flatten();
                if matched.map(|id| id.index) >= target {
                    return MembershipResponse::Done;
                }
            }
            if metrics.changed().await.is_err() {
                return MembershipResponse::Retry;
            }
        }
    }
}

#[cfg(test)]
mod tests;
