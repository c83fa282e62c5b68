//! Submits commands to the leader's log from any node, and applies each command at most once.
//!
//! The node encodes a proposal once, and retries it with the same request ID until it is applied or 4.5 seconds have
//! passed. A `ForwardToLeader` error from openraft means that nothing was proposed. After any other failure the entry
//! may still commit, so the proposal is reported as *outcome unknown* and never as failed.
//!
//! openraft accepts a write only within an election timeout of sending a message that a quorum has acknowledged. On a
//! slow link that *write lease* lapses between two heartbeats, so the leader holds the proposal while it renews the lease.
//!
//! This module also proposes the commands that depend on querying the other members: confirming a jump of the *Region's
//! clock* (the time in the replicated state), and raising the *feature level* (the replicated number that selects the
//! state machine's rules).

pub(crate) mod proposer;

use std::collections::BTreeSet;
use std::time::Duration;

use keyrum_peers::{CallError, PeerClient, RpcKind};
use keyrum_runtime::{BoxFuture, Span, deadline_within, lock, span_time};
use keyrum_state::{Applied, AuthorizationTrace, Caller, Command, Outcome, Proposal, Refusal, command};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{CodeProbe, LogIndex, NodeId, SealedMaterial, UnixMillis};
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason, RaftError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::election::leader_change::until_new_leader;
use crate::election::timing::PROPOSE_TIMEOUT;
use crate::group::{Group, Inner};
use crate::raft::types::{ApplyResult, EncodedProposal};
use crate::reads::decline;
use crate::state_machine::denials::APPLY_WAIT;
use crate::state_machine::digest_check::DigestResponse;

/// The longest pause before a proposal is submitted again to the same leader.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(20);

/// The first pause of the exponential backoff. A new leader rejects proposals only until a quorum has responded to it.
const FIRST_RETRY_PAUSE: Duration = Duration::from_millis(1);

/// The longest time for which a leader holds a proposal: two round trips at the default election timeout.
const HOLD_MAX: Duration = Duration::from_millis(1400);

/// How often a leader that holds proposals triggers a heartbeat and tries them again. openraft dates a heartbeat from
/// its trigger, although it waits for the previous one, so only a recent trigger renews the lease on a slow link.
const RENEW_INTERVAL: Duration = Duration::from_millis(10);

/// How long a member may take to respond to a query, such as for its clock.
const QUERY_TIMEOUT: Duration = Duration::from_millis(1500);

/// The result of a command that was committed and applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProposalResult {
    /// The command's position in the Region's log.
    pub index: LogIndex,
    /// The command's events, or the reason why the state machine rejected it.
    pub outcome: Outcome,
}

/// Why a proposal has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// No leader accepted the command in time. Nothing was proposed, so the command will never be applied.
    #[error("the Region has no quorum; nothing was proposed")]
    NoQuorum,
    /// The command was sent, but no response arrived in time. It may have been applied, may be applied later, or may
    /// never be.
    #[error("the outcome is unknown: the command was sent, but no response arrived in time")]
    OutcomeUnknown,
    /// The nodes' states differ, and no majority agrees on one.
    #[error("writes are suspended: {reason}")]
    MutationsStopped {
        /// A description of the differing states.
        reason: String,
    },
    /// This node has stopped.
    #[error("this node has stopped: {reason}")]
    Stopped {
        /// Why the node stopped.
        reason: String,
    },
}

/// A leader's response to a proposal.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ProposeResponse {
    Applied {
        index: LogIndex,
        applied: Applied,
    },
    /// The node did not accept the proposal, so nothing was appended to its log.
    NotLeader,
    /// The proposal may have been appended to the log, and may still commit.
    Unknown,
    MutationsStopped {
        reason: String,
    },
}

impl Group {
    /// Submits a command to the leader, and returns its result once it is applied. Any node can call this. `now` is the
    /// time on the proposing node's clock.
    ///
    /// All retries use one request ID, so the command is applied at most once, however often the leader changes.
    pub async fn propose(
        &self,
        caller: Option<Caller>,
        now: UnixMillis,
        command: Command,
    ) -> Result<ProposalResult, ProposeError> {
        let deadline = deadline_within(PROPOSE_TIMEOUT);
        decline::record_proposal();
        let _pending = self.inner.proposer.begin();
        let span = Span::begin("propose");
        let mut proposal = Proposal { request: self.inner.next_request(), caller, now, command };
        let mut sent = false;

        loop {
            let encoded = encode(&proposal);
            let (index, applied) = self.submit(encoded, deadline, &mut sent, &span).await?;
            match applied.outcome {
                Err(Refusal::ClockUnconfirmed { .. }) => {
                    // The proposal's time is far ahead of the Region's clock, so this attempt had no effect. Confirm
                    // the jump and retry. An earlier attempt with an unknown outcome remains unknown.
                    let accepted_by_operator = false;
                    let confirmed = Box::pin(self.confirm_clock(proposal.now, deadline, accepted_by_operator)).await;
                    proposal.now = confirmed.map_err(|error| unknown_if_sent(sent, error))?;
                }
                Err(Refusal::OutcomeUnknown) => return Err(ProposeError::OutcomeUnknown),
                outcome => return Ok(ProposalResult { index, outcome }),
            }
        }
    }

    /// Returns the authorization of a denied command that this node proposed, at most once. Returns `None` if this node
    /// does not apply the entry at `index` in time, or has applied it long ago.
    pub async fn trace_denied_entry(&self, index: LogIndex) -> Option<AuthorizationTrace> {
        let mut applied = self.applied();
        let reached = applied.wait_for(|applied| *applied >= index);
        tokio::time::timeout_at(deadline_within(APPLY_WAIT), reached).await.ok()?.ok()?;

        let denied = lock(&self.inner.shared.denials).take(index)?;
        Some(denied.trace())
    }

    /// Lets the Region's clock follow the voters' clocks however far they have jumped. Called on an operator's request.
    pub async fn accept_clock(&self) -> Result<UnixMillis, ProposeError> {
        let now = self.inner.world.clock.now();
        let accepted_by_operator = true;
        self.confirm_clock(now, deadline_within(PROPOSE_TIMEOUT), accepted_by_operator).await
    }

    /// Confirms a jump of the Region's clock with the clocks of a majority. Returns the time that a command may carry,
    /// which is the earlier of `now` and the majority's time.
    ///
    /// Unless an operator has accepted the jump (`accepted_by_operator`), the `clock_guard` module may hold the
    /// Region's clock back instead.
    async fn confirm_clock(
        &self,
        now: UnixMillis,
        deadline: Instant,
        accepted_by_operator: bool,
    ) -> Result<UnixMillis, ProposeError> {
        let locking = self.inner.proposer.confirmed_clock();
        let Ok(mut last_confirmed) = tokio::time::timeout_at(deadline, locking).await else {
            return Err(ProposeError::NoQuorum);
        };
        if now <= last_confirmed.plus_ms(keyrum_state::CLOCK_JUMP_MAX_MS) {
            // Another caller confirmed the jump while this one waited for the lock.
            return Ok(now);
        }

        // Query the voters' clocks until a majority has responded.
        let (voter_count, clocks, confirmed) = loop {
            let voter_count = self.inner.voters().len();
            let clocks = tokio::time::timeout_at(deadline, self.query_clocks()).await.unwrap_or_default();
            let mut times: Vec<_> = clocks.iter().map(|(_, clock)| *clock).collect();
            times.sort_unstable_by(|a, b| b.cmp(a));
            // The times are in descending order, so this is the latest time that a majority of the voters has reached.
            if let Some(confirmed) = times.get(voter_count / 2) {
                break (voter_count, clocks, *confirmed);
            }

            let retry_at = Instant::now() + RETRY_PAUSE_MAX;
            if retry_at >= deadline {
                return Err(ProposeError::NoQuorum);
            }
            tokio::time::sleep_until(retry_at).await;
        };

        if let Some(held) = self.held_time(confirmed)
            && !accepted_by_operator
        {
            return Ok(held);
        }

        // Record the confirmation in the log.
        let proposal = Proposal {
            request: self.inner.next_request(),
            caller: None,
            now: confirmed,
            command: Command::ConfirmClock(command::ConfirmClock {
                clocks,
                voters: u32::try_from(voter_count).expect("the number of voters fits in a u32"),
            }),
        };
        let mut sent = false;
        let submitted = self.submit(encode(&proposal), deadline, &mut sent, &Span::default()).await;
        let (_, applied) = match submitted {
            // Whether the clock was confirmed is unknown; the caller's command was not proposed.
            Err(ProposeError::OutcomeUnknown) => return Err(ProposeError::NoQuorum),
            submitted => submitted?,
        };

        match applied.outcome {
            Ok(_) => *last_confirmed = confirmed,
            Err(refusal) => {
                tracing::warn!(%refusal, "the state machine rejected a proposal to confirm a forward \
                jump of the Region's clock")
            }
        }
        CodeProbe::ClockJumpRejected.hit_if(|| now > confirmed.plus_ms(keyrum_state::CLOCK_JUMP_MAX_MS));
        Ok(now.min(confirmed))
    }

    /// Returns the clocks of the voters that respond.
    async fn query_clocks(&self) -> Vec<(NodeId, UnixMillis)> {
        let clock = self.inner.world.clock.now();
        self.query_nodes(self.inner.voters(), RpcKind::Clock, &(), clock).await
    }

    /// Fetches a version of the domain key from the other members. Returns the copy, wrapped for the Region, of each
    /// member that has it.
    pub async fn fetch_domain_key(&self, version: u32) -> Vec<SealedMaterial> {
        let responses = self.query_nodes(self.inner.members(), RpcKind::DomainKey, &version, None).await;
        responses.into_iter().filter_map(|(_, wrapped)| wrapped).collect()
    }

    /// Returns the members that have not applied the entry at `index`, or do not respond.
    pub(crate) async fn members_behind(&self, index: LogIndex) -> BTreeSet<NodeId> {
        let mut members = self.inner.members();
        // Any response other than `Behind` means "applied", so this placeholder counts this node as caught up.
        let own_response = DigestResponse::Forgotten;
        let responses = self.query_nodes(members.clone(), RpcKind::Digest, &index, own_response).await;

        let has_applied = |response: &DigestResponse| *response != DigestResponse::Behind;
        for (node, _) in responses.iter().filter(|(_, response)| has_applied(response)) {
            members.remove(node);
        }
        members
    }

    /// Sends a request to `nodes` and returns the responses that arrive. `own` stands in for this node's response.
    async fn query_nodes<Q: Serialize, T: Clone + DeserializeOwned>(
        &self,
        nodes: BTreeSet<NodeId>,
        kind: RpcKind,
        request: &Q,
        own: T,
    ) -> Vec<(NodeId, T)> {
        let own = &own;
        let query = |node: NodeId| async move {
            if node == self.inner.config.node {
                return Some((node, own.clone()));
            }
            let peer = self.inner.directory.request_client(node);
            let response = peer.call_with_slack(kind, request, QUERY_TIMEOUT).await.ok()?;
            Some((node, response))
        };
        let responses = futures_util::future::join_all(nodes.into_iter().map(query)).await;
        responses.into_iter().flatten().collect()
    }

    /// Raises the Region's feature level to the highest level that every member's binary supports. Call it on the
    /// leader. Returns whether the Region has reached the level that this binary supports.
    pub async fn raise_feature_level(&self) -> bool {
        let level = self.state().feature_level();
        let own_level = self.inner.supported_feature_level();
        if level >= own_level {
            return true;
        }

        let members = self.inner.members();
        let member_count = members.len();
        let responses = self.query_nodes(members, RpcKind::SupportedFeatureLevel, &(), own_level).await;
        // A member that does not respond may run an older binary, which would have to stop at the new level.
        let all_responded = responses.len() == member_count || planted::is(Bug::SilentMemberIgnored);
        let lowest_supported = responses.iter().map(|(_, supported)| *supported).min();
        let Some(common_level) = lowest_supported.filter(|lowest| *lowest > level && all_responded) else {
            return false;
        };

        let command = Command::RaiseFeatureLevel(command::RaiseFeatureLevel { level: common_level });
        let now = self.inner.world.clock.now();
        match self.propose(None, now, command).await {
            Ok(_) => common_level >= own_level,
            Err(error) => {
                tracing::debug!(%error, "the Region's feature level (the version of its replicated rules) could not \
                    be raised");
                false
            }
        }
    }

    /// Submits an encoded proposal to the current leader, and retries until it is applied or the deadline passes. Sets
    /// `sent` if the proposal may have reached a log, even if the call then fails.
    async fn submit(
        &self,
        proposal: EncodedProposal,
        deadline: Instant,
        sent: &mut bool,
        span: &Span,
    ) -> Result<(LogIndex, Applied), ProposeError> {
        let traceparent = span.traceparent();
        let mut leaders = self.inner.leadership.watch_leader();
        let mut pause = FIRST_RETRY_PAUSE;
        loop {
            if let Some(reason) = self.inner.shutdown.reason() {
                return Err(unknown_if_sent(*sent, ProposeError::Stopped { reason }));
            }
            if Instant::now() >= deadline {
                return Err(unknown_if_sent(*sent, ProposeError::NoQuorum));
            }
            let Some(leader) = *leaders.borrow_and_update() else {
                let _ = tokio::time::timeout_at(deadline, leaders.changed()).await;
                pause = FIRST_RETRY_PAUSE;
                continue;
            };
            // Pinned here, or the future would hold a copy at each level that takes it by value.
            let attempt = std::pin::pin!(self.submit_to(leader, &proposal, deadline, span, traceparent.as_ref()));
            let Some((response, refusal_time)) = until_new_leader(&mut leaders, attempt).await else {
                // A new leader was elected, but the previous one may have appended the proposal.
                CodeProbe::ProposalOutlivesLeader.hit();
                *sent = true;
                pause = FIRST_RETRY_PAUSE;
                continue;
            };
            match response {
                ProposeResponse::Applied { index, applied } => return Ok((index, applied)),
                ProposeResponse::NotLeader => {}
                ProposeResponse::Unknown => *sent = true,
                ProposeResponse::MutationsStopped { reason } => {
                    return Err(unknown_if_sent(*sent, ProposeError::MutationsStopped { reason }));
                }
            }

            // An attempt that the deadline cuts short would turn a clear refusal into an unknown outcome.
            let retry_at = Instant::now() + pause;
            let retry_at = if retry_at + refusal_time < deadline { retry_at } else { deadline };
            pause = match tokio::time::timeout_at(retry_at, leaders.changed()).await {
                Ok(_) => FIRST_RETRY_PAUSE,
                Err(_) => RETRY_PAUSE_MAX.min(pause * 2),
            };
        }
    }

    /// Submits a proposal to one leader. `traceparent` is the tracing context. If another node refuses the proposal,
    /// also returns how long that took, and otherwise zero.
    async fn submit_to(
        &self,
        leader: NodeId,
        proposal: &EncodedProposal,
        deadline: Instant,
        span: &Span,
        traceparent: Option<&String>,
    ) -> (ProposeResponse, Duration) {
        if leader == self.inner.config.node {
            let local = self.inner.propose_as_leader(proposal, Some(deadline), span);
            let response = tokio::time::timeout_at(deadline, local).await.unwrap_or(ProposeResponse::Unknown);
            return (response, Duration::ZERO);
        }

        let peer = self.inner.directory.request_client(leader);
        let sent_at = Instant::now();
        let limit = deadline - sent_at;
        self.inner.proposer.record_sent(1);
        let response = forward(&peer, proposal, traceparent, limit).await;
        self.inner.proposer.record_result(1, &response);

        let response = match response {
            Ok(ProposeResponse::NotLeader) => return (ProposeResponse::NotLeader, sent_at.elapsed()),
            Ok(response) => response,
            Err(CallError::NoResponse { .. }) => ProposeResponse::Unknown,
            // A node fails this RPC only before it proposes anything.
            Err(CallError::Unreachable { .. } | CallError::Failed { .. }) => ProposeResponse::NotLeader,
        };
        (response, Duration::ZERO)
    }
}

/// Sends a proposal to the leader, with the tracing context if there is one.
///
/// The future is boxed, so the decoder of every event is compiled only here, and not in each crate that awaits a write.
fn forward<'a>(
    leader: &'a PeerClient,
    proposal: &'a EncodedProposal,
    traceparent: Option<&'a String>,
    timeout: Duration,
) -> BoxFuture<'a, Result<ProposeResponse, CallError>> {
    Box::pin(async move {
        match traceparent {
            None => leader.call(RpcKind::Propose, proposal, timeout).await,
            Some(parent) => leader.call(RpcKind::Propose, &(proposal, parent), timeout).await,
        }
    })
}

impl Inner {
    /// Appends a proposal to the log if this node is the leader, and waits until it is applied. While the write lease has
    /// lapsed, holds the proposal for a limited time, and not past `deadline`.
    pub(crate) async fn propose_as_leader(
        &self,
        proposal: &EncodedProposal,
        deadline: Option<Instant>,
        span: &Span,
    ) -> ProposeResponse {
        let started_at = span_time();
        let mut held_since = None;
        let response = loop {
            if let Some(reason) = self.proposer.suspension() {
                return ProposeResponse::MutationsStopped { reason };
            }
            if self.silence().is_some() {
                return ProposeResponse::NotLeader;
            }

            let refusal = match self.raft.client_write(proposal.clone()).await {
                Ok(response) => break response,
                Err(RaftError::APIError(ClientWriteError::ForwardToLeader(refusal))) => refusal.reason,
                Err(error) => {
                    tracing::debug!(%error, "it is unknown whether a proposed write was committed");
                    return ProposeResponse::Unknown;
                }
            };

            let since = *held_since.get_or_insert_with(Instant::now);
            if refusal != ForwardReason::LeaseExpired || !self.may_hold(since, deadline) {
                return ProposeResponse::NotLeader;
            }
            if self.proposer.claim_renewal(RENEW_INTERVAL) {
                // If openraft has stopped, the next attempt reports that.
                let _ = self.raft.trigger().heartbeat().await;
            }
            tokio::time::sleep(RENEW_INTERVAL).await;
        };

        let ApplyResult(applied, apply_started_at) = response.data;
        if let (Some(started_at), Some(apply_started_at)) = (started_at, apply_started_at) {
            span.record_child("replicate", started_at, apply_started_at);
            span.record_child("apply", apply_started_at, Instant::now());
        }
        ProposeResponse::Applied {
            index: response.log_id.index,
            applied: applied.expect("the state machine returns a result for every proposal entry"),
        }
    }

    /// Returns whether to try a proposal again that has been held since `since`.
    fn may_hold(&self, since: Instant, deadline: Option<Instant>) -> bool {
        let timeout = self.config.timing.election_timeout();
        let retry_at = Instant::now() + RENEW_INTERVAL;
        let has_time = retry_at < since + HOLD_MAX.min(timeout * 2) && deadline.is_none_or(|at| retry_at < at);

        // A slow quorum's acknowledgment is at most two round trips and a heartbeat interval old. A leader without such
        // an acknowledgment is new or has lost its quorum, and more heartbeats help neither.
        let acked = self.metrics.borrow_watched().last_quorum_acked;
        let has_slow_quorum = acked.is_some_and(|acked| acked.elapsed() < timeout * 3);

        has_time && has_slow_quorum && self.silence().is_none() && !planted::is(Bug::LapsedLeaseRejects)
    }
}

pub(crate) fn encode(proposal: &Proposal) -> EncodedProposal {
    EncodedProposal(keyrum_state::codec::encode_proposal(proposal).into())
}

/// Returns the error for an abandoned proposal. If it was sent, it may still be applied, so its outcome is unknown.
fn unknown_if_sent(sent: bool, otherwise: ProposeError) -> ProposeError {
    if sent { ProposeError::OutcomeUnknown } else { otherwise }
}
