//! The status that a node reports about itself through the admin API.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_peers::TlsStatus;
use keyrum_state::State;
use keyrum_types::{LogIndex, NodeId, Region, UnixMillis};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use serde::{Deserialize, Serialize};

use crate::group::Group;
use crate::history::search::HistoryStatus;
use crate::membership::MembershipId;
use crate::membership::voters::Voters;
use crate::raft::types::TypeConfig;
use crate::readiness::{Cause, NotReady, UNSYNCED_AGE_MAX};
use crate::recovery::quorum_loss::last_log_id;

/// A node's role in its Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The node accepts proposals and replicates the log.
    Leader,
    /// The node follows a leader and votes.
    Follower,
    /// The node is requesting votes.
    Candidate,
    /// The node receives the log but does not vote.
    Learner,
    /// The node has stopped.
    Stopped,
}

/// The status of one node, from that node's point of view. The field names are part of the admin API's JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node's Region.
    pub region: String,
    /// The node's ID.
    pub node: NodeId,
    /// The node's role.
    pub role: Role,
    /// The node's current term.
    pub term: u64,
    /// The leader that the node knows of.
    pub leader: Option<NodeId>,
    /// The index of the node's last log entry.
    pub last_log: Option<LogIndex>,
    /// The term and node of the leader that wrote its last entry.
    pub last_log_leader: Option<(u64, NodeId)>,
    /// The last entry it knows to be committed.
    pub committed: Option<LogIndex>,
    /// The last entry it has applied.
    pub applied: Option<LogIndex>,
    /// The digest of its state at `digest_index`.
    pub digest: String,
    /// The log index of the state that `digest` describes.
    pub digest_index: LogIndex,
    /// The last entry in its latest snapshot.
    pub snapshot: Option<LogIndex>,
    /// The last entry removed from its log.
    pub purged: Option<LogIndex>,
    /// The members that vote.
    pub voters: Vec<NodeId>,
    /// The same members as one set, or as two in a joint configuration.
    pub voter_sets: Voters,
    /// The members that do not vote.
    pub learners: Vec<NodeId>,
    /// The log entry that set these members; `None` before the node has joined.
    pub membership_id: Option<MembershipId>,
    /// The number of KMS keys in its state.
    pub keys: u64,
    /// The number of keys in each key state, by the API's names. States without keys are omitted.
    pub keys_by_state: BTreeMap<String, u64>,
    /// How many of this node's proposals are waiting for their outcome.
    pub proposing: u64,
    /// How many times the node has learned of a new leader since it started.
    pub leader_changes: u64,
    /// The Region's clock as of the last command it applied.
    pub region_clock: UnixMillis,
    /// How far the Region's clock was manually advanced, in milliseconds.
    pub clock_offset_ms: u64,
    /// The status of the messages to each other Region.
    pub channels: Vec<ChannelStatus>,
    /// The status of its TLS certificate, or `None` if it does not use TLS.
    pub tls: Option<TlsStatus>,
    /// The problem with the Region's domain key on this node, if there is one.
    pub keys_trouble: Option<DomainKeyProblem>,
    /// Why the node cannot write audit records, and how that affects requests.
    pub audit_trouble: Option<String>,
    /// The ID of the node's process, if it is reported.
    pub process: Option<u32>,
    /// The time on its host's clock when the status was requested.
    pub machine_clock: Option<UnixMillis>,
    /// Why it has stopped.
    pub stopped: Option<String>,
    /// Why it rejects writes, if it does.
    pub mutations_stopped: Option<String>,
    /// Whether it can serve requests now.
    pub ready: bool,
    /// Why it cannot serve requests.
    pub not_ready: Option<NotReady>,
    /// The other voters, except those that have stopped responding to it in time for an election. After a probe, exactly
    /// the members that responded to the probe.
    pub reaches: BTreeSet<NodeId>,
    /// How far its host's clock is ahead of the majority's, in milliseconds; negative if it is behind.
    pub clock_skew_ms: i64,
    /// How long its oldest unsynced log entry or vote has been waiting for the disk, in milliseconds.
    pub oldest_unsynced_ms: u64,
    /// Whether the probe could not read its disk, so that the next election would stop it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk_unreadable: bool,
    /// The jump of its clock, in milliseconds, that suspends deletion and expiry until an operator accepts it.
    pub unconfirmed_clock_jump_ms: Option<u64>,
    /// The version of its binary.
    pub version: String,
    /// The highest feature level that its binary supports.
    pub supported_feature_level: u32,
    /// Its election timeout, in milliseconds.
    pub election_timeout_ms: u64,
    /// Whether it leads under a lease, so that it serves `lease` reads without contacting a quorum.
    pub holds_lease: bool,
    /// The Region's feature level.
    pub feature_level: u32,
    /// The parts of the event history that it has.
    pub history: HistoryStatus,
}

impl NodeStatus {
    /// Returns the voters and the learners.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.voters.iter().chain(&self.learners).copied().collect()
    }

    /// Returns whether the node can store log entries and votes, and so counts toward a quorum.
    pub fn can_acknowledge(&self) -> bool {
        let is_stalled = self.not_ready.as_ref().is_some_and(|why| why.cause == Cause::Stalled);
        let is_disk_hung = u128::from(self.oldest_unsynced_ms) >= UNSYNCED_AGE_MAX.as_millis();
        self.stopped.is_none() && !is_stalled && !is_disk_hung && !self.disk_unreadable
    }

    /// Returns the other voters that the node is known not to reach.
    pub fn unreachable_voters(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().copied().filter(|voter| *voter != self.node && !self.reaches.contains(voter))
    }

    /// Adds the audit trail's error, if any. A node that cannot write audit records is not ready.
    pub fn with_audit_error(mut self, error: Option<String>) -> Self {
        if let Some(error) = &error {
            self.ready = false;
            self.not_ready.get_or_insert_with(|| Cause::Audit.because(error));
        }
        self.audit_trouble = error;
        self
    }

    /// Returns the leader that the node knows of, unless the node has stopped, stalled or lost quorum contact.
    pub fn leader_with_quorum(&self) -> Option<NodeId> {
        let cause = self.not_ready.as_ref().map(|why| why.cause);
        if self.stopped.is_some() || matches!(cause, Some(Cause::Quorum | Cause::Stalled)) {
            return None;
        }
        self.leader
    }

    /// Returns whether the node is a leader that a quorum follows.
    pub fn leads_quorum(&self) -> bool {
        self.role == Role::Leader && self.leader_with_quorum().is_some()
    }
}

/// A problem with a Region's domain key on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainKeyProblem {
    /// A description for the operator.
    pub reason: String,
    /// Whether the node holds keys in memory that its files lack. It could then not restart, and the keys are lost once
    /// the last such node stops.
    pub in_memory_only: bool,
}

/// A vote that a node has cast. Votes are ordered by term and then by candidate. A node never returns to an earlier
/// vote, even across crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot {
    /// The term of the vote.
    pub term: u64,
    /// The node that received the vote.
    pub candidate: NodeId,
}

/// The status of the messages from this Region to another Region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelStatus {
    /// The receiving Region.
    pub to: Region,
    /// How many messages wait to be delivered.
    pub waiting: u64,
    /// The number of the last message sent.
    pub sent: u64,
    /// The receiving Region has acknowledged all messages through this number.
    pub delivered: u64,
    /// How long the oldest message has been observed to wait, in milliseconds. Only the leader reports it.
    pub oldest_ms: Option<u64>,
    /// Why the last delivery attempt failed, if messages wait. Only the leader reports it.
    pub last_error: Option<String>,
    /// Why the two Regions reject each other's messages until an operator intervenes. Only the leader reports it.
    pub broken: Option<String>,
}

impl Group {
    /// Returns the last vote that this node cast.
    pub fn ballot(&self) -> Ballot {
        let metrics = self.inner.raft.metrics();
        let vote = &metrics.borrow_watched().vote;
        Ballot { term: vote.leader_id().term, candidate: vote.leader_id().node_id }
    }

    /// Returns this node's status. The fields that only higher layers know, such as `process`, are left empty.
    pub fn status(&self) -> NodeStatus {
        let inner = &self.inner;
        let metrics = self.current_metrics();
        let view = inner.shared.view();
        let stopped = inner.shutdown.stop_reason();
        let role = role_of(metrics.state, stopped.is_some());
        let membership = metrics.membership_config.membership();
        let not_ready = self.not_ready();
        let is_reached = |node: &NodeId| *node != inner.config.node && !inner.readiness.is_unreachable(*node);

        NodeStatus {
            ready: not_ready.is_none(),
            not_ready,
            reaches: membership.voter_ids().filter(is_reached).collect(),
            clock_skew_ms: inner.readiness.clock_skew_ms(),
            oldest_unsynced_ms: inner.pending_writes.oldest_age().as_millis() as u64,
            unconfirmed_clock_jump_ms: self.unconfirmed_clock_jump().map(|jump| jump.as_millis() as u64),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            supported_feature_level: inner.supported_feature_level(),
            election_timeout_ms: inner.config.timing.election_timeout().as_millis() as u64,
            holds_lease: inner.holds_lease(),
            feature_level: view.state.feature_level(),
            history: self.history_status(),
            region: inner.config.region.to_string(),
            node: inner.config.node,
            role,
            term: metrics.current_term,
            leader: metrics.current_leader,
            last_log: metrics.last_log_index,
            last_log_leader: last_log_id(&inner.store)
                .ok()
                .flatten()
                .map(|id| (id.leader_id.term, id.leader_id.node_id)),
            committed: metrics.local_committed.map(|id| id.index),
            applied: metrics.last_applied.map(|id| id.index),
            digest: view.state.digest().to_string(),
            digest_index: view.index,
            snapshot: metrics.snapshot.map(|id| id.index),
            purged: inner.store.log_range().purged,
            voters: membership.voter_ids().collect(),
            voter_sets: Voters::of(membership),
            learners: membership.non_write_voter_ids().collect(),
            membership_id: MembershipId::of(&metrics.membership_config),
            keys: view.state.total_keys(),
            keys_by_state: view
                .state
                .keys_by_state()
                .filter(|(_, count)| *count > 0)
                .map(|(state, count)| (state.name().to_owned(), count))
                .collect(),
            proposing: inner.proposer.pending(),
            leader_changes: inner.leadership.leader_changes(),
            region_clock: view.state.clock(),
            clock_offset_ms: view.state.clock_offset_ms(),
            channels: self.remote_regions().iter().map(|to| channel_status(&view.state, to)).collect(),
            tls: inner.directory.links.credentials().map(|credentials| credentials.status()),
            disk_unreadable: false,
            keys_trouble: None,
            audit_trouble: None,
            process: None,
            machine_clock: None,
            stopped,
            mutations_stopped: inner.proposer.suspension(),
        }
    }

    /// Returns openraft's metrics, with the leader and the role that follow from this node's latest vote.
    fn current_metrics(&self) -> RaftMetrics<TypeConfig> {
        let mut metrics = self.inner.raft.metrics().borrow_watched().clone();
        metrics.current_leader = self.inner.leadership.votes().leader(&metrics);
        if metrics.state == ServerState::Leader && metrics.current_leader.is_none() {
            metrics.state = ServerState::Follower;
        }
        metrics
    }
}

fn role_of(state: ServerState, is_stopped: bool) -> Role {
    match state {
        _ if is_stopped => Role::Stopped,
        ServerState::Leader => Role::Leader,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Shutdown => Role::Stopped,
    }
}

/// Returns the status of the messages to the Region `to`, without the fields that only the leader's delivery task
/// knows.
fn channel_status(state: &State, to: &Region) -> ChannelStatus {
    let channel = state.channel(to);
    ChannelStatus {
        to: to.clone(),
        waiting: state.outbox(to).count() as u64,
        sent: channel.sent,
        delivered: channel.delivered,
        oldest_ms: None,
        last_error: None,
        broken: None,
    }
}
