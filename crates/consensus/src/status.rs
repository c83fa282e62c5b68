//! What a node tells about itself.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use keyrum_peers::TlsStatus;
use keyrum_state::State;
use keyrum_types::{LogIndex, NodeId, Region, UnixMillis};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use serde::{Deserialize, Serialize};

use crate::group::Group;
use crate::history::search::HistoryStatus;
use crate::readiness::{Cause, NotReady};

/// The part a node plays in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Takes commands.
    Leader,
    /// Follows a leader and votes.
    Follower,
    /// Asks for votes.
    Candidate,
    /// Follows without a vote.
    Learner,
    /// Has stopped.
    Stopped,
}

/// One node as it sees itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its Region.
    pub region: String,
    /// Its id.
    pub node: NodeId,
    /// Its part.
    pub role: Role,
    /// The term it is in.
    pub term: u64,
    /// The leader it knows of.
    pub leader: Option<NodeId>,
    /// Where its log ends.
    pub last_log: Option<LogIndex>,
    /// The term and node of the leader that wrote its last entry.
    #[serde(default)]
    pub last_log_leader: Option<(u64, NodeId)>,
    /// The last entry it knows to be committed.
    pub committed: Option<LogIndex>,
    /// The last entry it has applied.
    pub applied: Option<LogIndex>,
    /// The digest of its state, and the entry after which that was taken.
    pub digest: String,
    /// See `digest`.
    pub digest_index: LogIndex,
    /// The last entry in its latest snapshot.
    pub snapshot: Option<LogIndex>,
    /// The last entry removed from its log.
    pub purged: Option<LogIndex>,
    /// Members with a vote.
    pub voters: Vec<NodeId>,
    /// Members without one.
    pub learners: Vec<NodeId>,
    /// How many keys it holds.
    pub keys: u64,
    /// How many of them are in each state that any is in, by the API's names.
    #[serde(default)]
    pub keys_by_state: BTreeMap<String, u64>,
    /// How many proposals that were made here have no outcome yet.
    #[serde(default)]
    pub proposing: u64,
    /// How often another leader became known here since the node started.
    #[serde(default)]
    pub leader_changes: u64,
    /// The Region's clock as of the last command it applied.
    pub region_clock: UnixMillis,
    /// How far that clock was moved ahead by hand, in milliseconds.
    #[serde(default)]
    pub clock_offset_ms: u64,
    /// What waits for each other Region.
    #[serde(default)]
    pub channels: Vec<ChannelStatus>,
    /// Its certificate; `None` if its links are not protected.
    #[serde(default)]
    pub tls: Option<TlsStatus>,
    /// What is wrong with the Region's domain key there.
    #[serde(default)]
    pub keys_trouble: Option<KeysTrouble>,
    /// Why audit records cannot be written there, and what that means for calls.
    #[serde(default)]
    pub audit_trouble: Option<String>,
    /// The process that it runs in, if that tells.
    #[serde(default)]
    pub process: Option<u32>,
    /// Its machine's clock when it was asked.
    #[serde(default)]
    pub machine_clock: Option<UnixMillis>,
    /// Why it has stopped.
    pub stopped: Option<String>,
    /// Why it takes no mutations.
    pub mutations_stopped: Option<String>,
    /// Whether it can serve requests now; `None` from a version that does not report readiness.
    #[serde(default)]
    pub ready: Option<bool>,
    /// Why it cannot. [`Self::why_not_ready`] also covers older versions.
    #[serde(default)]
    pub not_ready: Option<NotReady>,
    /// How far its machine's clock is ahead of the majority's, in milliseconds; negative if it is behind.
    #[serde(default)]
    pub clock_skew_ms: i64,
    /// The jump of its clock, in milliseconds, that suspends deletion and expiry until an operator accepts it.
    #[serde(default)]
    pub unconfirmed_clock_jump_ms: Option<u64>,
    /// The version of its binary; `None` from a version that does not report it.
    #[serde(default)]
    pub version: Option<String>,
    /// The highest feature level that its binary supports.
    #[serde(default)]
    pub supported_feature_level: Option<u32>,
    /// Its election timeout, in milliseconds.
    #[serde(default)]
    pub election_timeout_ms: Option<u64>,
    /// The Region's feature level.
    #[serde(default)]
    pub feature_level: Option<u32>,
    /// What it has of the event history; `None` from a version that does not report it.
    #[serde(default)]
    pub history: Option<HistoryStatus>,
}

impl NodeStatus {
    /// Adds the audit trail's error, if any. A node that cannot write audit records is not ready.
    pub fn with_audit_error(mut self, error: Option<String>) -> Self {
        if let Some(error) = &error {
            self.ready = Some(false);
            self.not_ready
                .get_or_insert_with(|| Cause::Audit.because(error));
        }
        self.audit_trouble = error;
        self
    }

    /// Returns why the node is not ready. A version that does not report readiness is held to the rules of its own
    /// health endpoint.
    pub fn why_not_ready(&self) -> Option<NotReady> {
        match (self.ready, &self.stopped, &self.audit_trouble) {
            (Some(_), ..) => self.not_ready.clone(),
            (None, Some(reason), _) => Some(Cause::Stopped.because(reason)),
            (None, None, Some(error)) => Some(Cause::Audit.because(error)),
            (None, None, None) => self.leader.is_none().then(NotReady::no_leader),
        }
    }

    /// Returns the leader that the node knows of, unless the node has stopped or lost quorum contact.
    pub fn leader_with_quorum(&self) -> Option<NodeId> {
        let cause = self.not_ready.as_ref().map(|why| why.cause);
        self.leader
            .filter(|_| self.stopped.is_none() && cause != Some(Cause::Quorum))
    }

    /// Returns whether the node is a leader that a quorum follows.
    pub fn leads_quorum(&self) -> bool {
        self.role == Role::Leader && self.leader_with_quorum().is_some()
    }
}

/// What is wrong with a Region's domain key on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysTrouble {
    /// In words.
    pub reason: String,
    /// Whether the files that the node reads when it starts lack what it holds in memory: it could not start
    /// again, and once the last such node has ended, the keys are lost.
    pub in_memory_only: bool,
}

/// A vote as a node has given it. A later one is greater, and a node never goes back to an earlier one,
/// whatever becomes of it in between.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot {
    /// In which term.
    pub term: u64,
    /// To whom.
    pub candidate: NodeId,
}

/// What waits for another Region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelStatus {
    /// Which Region.
    pub to: Region,
    /// How many messages wait to be delivered.
    pub waiting: u64,
    /// The number of the last message sent.
    pub sent: u64,
    /// It is known to have taken all through this number.
    pub delivered: u64,
    /// Since when the oldest has been seen to wait, in milliseconds; the leader knows.
    pub oldest_ms: Option<u64>,
    /// Why the last attempt to deliver failed, if messages wait; the leader knows.
    pub last_error: Option<String>,
    /// Why neither of the two Regions takes anything of the other any more, until an operator has seen to it; the
    /// leader knows.
    #[serde(default)]
    pub broken: Option<String>,
}

impl Group {
    /// The last vote this node gave.
    pub fn ballot(&self) -> Ballot {
        let metrics = self.inner.raft.metrics();
        let vote = &metrics.borrow_watched().vote;
        Ballot {
            term: vote.leader_id().term,
            candidate: vote.leader_id().node_id,
        }
    }

    /// This node as it sees itself.
    pub fn status(&self) -> NodeStatus {
        let inner = &self.inner;
        let metrics = inner.raft.metrics().borrow_watched().clone();
        let view = inner.shared.view();
        let stopped = inner.stop_reason();
        let role = match metrics.state {
            _ if stopped.is_some() => Role::Stopped,
            ServerState::Leader => Role::Leader,
            ServerState::Follower => Role::Follower,
            ServerState::Candidate => Role::Candidate,
            ServerState::Learner => Role::Learner,
            ServerState::Shutdown => Role::Stopped,
        };
        let membership = metrics.membership_config.membership();
        let not_ready = self.not_ready();
        NodeStatus {
            ready: Some(not_ready.is_none()),
            not_ready,
            clock_skew_ms: inner.readiness.clock_skew_ms(),
            unconfirmed_clock_jump_ms: self
                .unconfirmed_clock_jump()
                .map(|jump| jump.as_millis() as u64),
            version: Some(env!("CARGO_PKG_VERSION").to_owned()),
            supported_feature_level: Some(keyrum_state::FEATURE_LEVEL_SUPPORTED),
            election_timeout_ms: Some(inner.config.timing.election_timeout().as_millis() as u64),
            feature_level: Some(view.state.feature_level()),
            history: Some(self.history_status()),
            region: inner.config.region.to_string(),
            node: inner.config.node,
            role,
            term: metrics.current_term,
            leader: metrics.current_leader,
            last_log: metrics.last_log_index,
            last_log_leader: {
                let last = crate::rescue::last(&inner.store).ok().flatten();
                last.map(|id| (id.leader_id.term, id.leader_id.node_id))
            },
            committed: metrics.local_committed.map(|id| id.index),
            applied: metrics.last_applied.map(|id| id.index),
            digest: view.state.digest().to_string(),
            digest_index: view.index,
            snapshot: metrics.snapshot.map(|id| id.index),
            purged: metrics.purged.map(|id| id.index),
            voters: membership.voter_ids().collect(),
            learners: membership.learner_ids().collect(),
            keys: view.state.total_keys(),
            keys_by_state: {
                let any = view.state.keys_by_state().filter(|(_, count)| *count > 0);
                any.map(|(state, count)| (state.name().to_owned(), count))
                    .collect()
            },
            proposing: inner.proposing.load(Ordering::Relaxed),
            leader_changes: inner.leader_changes.load(Ordering::Relaxed),
            region_clock: view.state.clock(),
            clock_offset_ms: view.state.clock_offset_ms(),
            channels: self
                .neighbours()
                .iter()
                .map(|to| channel_status(&view.state, to))
                .collect(),
            tls: inner
                .directory
                .links
                .credentials()
                .map(|credentials| credentials.status()),
            keys_trouble: None,
            audit_trouble: None,
            process: None,
            machine_clock: None,
            stopped,
            mutations_stopped: inner
                .mutations_stopped
                .load_full()
                .map(|reason| (*reason).clone()),
        }
    }
}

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
