//! The rules for sending a request to more than one node.
//!
//! - **A write is executed only once.** It fails over to another node only if no part of it was sent, or if a follower
//!   that is behind has declined it. If no response arrives, the client gets an error that says the outcome is unknown.
//!   Writes avoid a node that is slow to respond to a poll, or that reports another leader than the majority.
//! - **A read is hedged.** It also goes to another node if that node reports a different leader, or if the first node
//!   has not responded within 1.5 seconds. The first response that is not a server error wins.
//! - **All attempts share a deadline** of 4.9 seconds. The proxy passes the remaining time in the
//!   `x-keyrum-time-left-ms` header, so that the node can respond before the deadline.
//!
//! A request that waits for a [preferred leader](super::leader) is hedged or given up sooner.
//!
//! Generating an RSA key pair can take longer than that deadline. The proxy waits for such a request as long as the
//! node responds to liveness checks. It tries no other node unless the leader has changed, because the nodes would
//! compete for the same cores. For such a read, the first node may wait for its Region for only half of the time, so
//! that another node can take over if the first is partitioned.

use std::future::{self, poll_fn};
use std::pin::{Pin, pin};
use std::task::Poll;

use futures_util::FutureExt as _;
use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use keyrum_server::ApiError;
use keyrum_server::http::overloaded;
use keyrum_types::Region;
use tokio::time::{Instant, sleep_until, timeout};

use super::leader::PreferredLeader;
use super::node::{Node, OutgoingRequest, SendError};
use super::polling::NodeState;
use super::timeouts::ProxyTimeouts;
use crate::request_headers::DECLINE_HEADER;

/// What all attempts to send one request have in common.
pub(super) struct Attempts<'a> {
    pub(super) outgoing: &'a OutgoingRequest<'a>,
    pub(super) region: &'a Region,
    pub(super) timeouts: &'a ProxyTimeouts,
    pub(super) deadline: Instant,
    /// The first candidate, if it was chosen because it is the leader.
    pub(super) leader: Option<PreferredLeader<'a>>,
}

/// A node that has been sent a read, and its future response.
type PendingRead<'a, F> = (&'a Node, Pin<Box<F>>);

impl Attempts<'_> {
    fn has_time_left(&self) -> bool {
        self.timeouts.time_left_for_node(self.deadline).is_some()
    }

    /// Sends a write to the first of the `candidates` that accepts it. No second node executes it.
    pub(super) async fn send_write(&self, candidates: Vec<&Node>) -> Result<Response<Full<Bytes>>, ApiError> {
        let mut untried = candidates.clone();
        while !untried.is_empty() && self.has_time_left() {
            let node = untried.remove(0);
            let is_leader = node.leader().is_some() && node.leader() == node.id();
            let mut outgoing = self.outgoing.clone();
            outgoing.may_decline = !is_leader && untried.iter().any(|other| other.state() == NodeState::Ready);

            let mut response = pin!(self.send_write_to(node, &outgoing));
            let response = loop {
                match timeout(self.timeouts.poll_interval, &mut response).await {
                    Ok(response) => break response,
                    // Poll the nodes, so that later writes know whether the Region has a new leader.
                    Err(_) => candidates.iter().for_each(|node| node.poll_soon()),
                }
            };
            match response {
                // Another follower may be behind too, so the leader comes next.
                Ok(response) if outgoing.may_decline && response.headers().contains_key(DECLINE_HEADER) => {
                    untried.sort_by_key(|other| (other.state(), other.id() != node.leader()));
                }
                Ok(response) => return Ok(response),
                Err(SendError::NoDescriptor) => return Err(overloaded()),
                Err(SendError::NotSent) => node.mark_down(),
                Err(SendError::NoResponse) => {
                    node.mark_down();
                    return Err(no_response_to_write(self.region));
                }
            }
        }
        Err(no_node_responded(self.region))
    }

    /// Sends a write to one node. If that is the preferred leader, stops waiting once it is deposed.
    async fn send_write_to(
        &self,
        node: &Node,
        outgoing: &OutgoingRequest<'_>,
    ) -> Result<Response<Full<Bytes>>, SendError> {
        let deposed = async {
            match &self.leader {
                Some(leader) if leader.is(node) => leader.wait_until_deposed().await,
                _ => future::pending().await,
            }
        };
        let halve_time_left = false;
        tokio::select! {
            biased;
            response = node.send(outgoing, self.timeouts, self.deadline, halve_time_left) => response,
            () = deposed => Err(SendError::NoResponse),
        }
    }

    /// Waits until a read should no longer rely on the preferred leader. A leader that generates key pairs may be
    /// silent only because it is busy, so such a read waits for a successor.
    async fn wait_until_leader_fails_read(&self) {
        match &self.leader {
            Some(leader) if self.outgoing.may_generate_key_pair => leader.wait_until_deposed().await,
            Some(leader) => leader.wait_until_silent().await,
            None => future::pending().await,
        }
    }

    /// Sends a read to the first node in `untried`, and hedges it: if that node is slow or fails, further nodes get the
    /// read too, and the first response wins. Returns a server error only if no node does better.
    pub(super) async fn send_read(&self, mut untried: Vec<&Node>) -> Result<Response<Full<Bytes>>, ApiError> {
        // The result to return if no node does better: a node's server error, or the proxy's own overload error.
        let mut fallback_error = None;
        let mut pending = Vec::new();
        // The time at which to try another node, even if the pending ones have shown no problem.
        let mut hedge_at = Instant::now();
        let mut leader_failure = pin!(self.wait_until_leader_fails_read().fuse());

        loop {
            let now = Instant::now();
            if let Some(next) = next_to_try(&untried, &pending, now >= hedge_at)
                && self.has_time_left()
            {
                let node = untried.remove(next);
                // A slow response may mean that the node is generating a key pair. A partitioned node must therefore
                // report its failure while there is still time for another node.
                let may_generate_key_pair = self.outgoing.may_generate_key_pair;
                let halve_time_left = may_generate_key_pair
                    && pending.is_empty()
                    && fallback_error.is_none()
                    && untried.iter().any(|other| other.state() == NodeState::Ready);
                let response = node.send(self.outgoing, self.timeouts, self.deadline, halve_time_left);
                pending.push((node, Box::pin(response)));
                hedge_at =
                    now + if may_generate_key_pair { self.timeouts.key_pair_generation } else { self.timeouts.hedge };
            }
            let Some(&(last_tried, _)) = pending.last() else {
                return fallback_error.unwrap_or_else(|| Err(no_node_responded(self.region)));
            };

            let waits_for_leader = self.leader.as_ref().is_some_and(|leader| leader.is(last_tried));

            // Wait for a response, for at most one poll interval. After a failure, the next node is tried at once.
            tokio::select! {
                biased;
                (node, response) = first_finished(&mut pending) => {
                    match response {
                        Ok(response) if response.status().is_server_error() => fallback_error = Some(Ok(response)),
                        Ok(response) => return Ok(response),
                        Err(SendError::NoDescriptor) => fallback_error = fallback_error.or(Some(Err(overloaded()))),
                        Err(SendError::NotSent | SendError::NoResponse) => node.mark_down(),
                    }
                    hedge_at = Instant::now();
                }
                () = &mut leader_failure, if waits_for_leader => hedge_at = Instant::now(),
                () = sleep_until(now + self.timeouts.poll_interval) => {
                    // Poll the nodes to learn whether the Region has a new leader.
                    pending.iter().map(|(node, _)| node).chain(&untried).for_each(|node| node.poll_soon());
                    // If the time to hedge passed during this wait, the last node is slow. It gets no new requests
                    // until it responds to a poll.
                    if now < hedge_at && hedge_at <= Instant::now() {
                        last_tried.mark_down();
                    }
                }
            }
        }
    }
}

/// Returns the position of the untried node that should get a read now, if any. That is the first one if nothing is
/// pending, any node that is not down once it is time to hedge, and before that only a node that follows another leader
/// than the pending nodes.
fn next_to_try<F>(untried: &[&Node], pending: &[PendingRead<'_, F>], is_time_to_hedge: bool) -> Option<usize> {
    untried.iter().position(|node| {
        if pending.is_empty() {
            true
        } else if is_time_to_hedge {
            node.state() != NodeState::Down
        } else {
            let leader = node.leader();
            leader.is_some() && pending.iter().all(|(other, _)| other.leader() != leader)
        }
    })
}

/// Waits until a pending read has finished, and removes it.
///
/// `FuturesUnordered` would make the task yield once for every read.
fn first_finished<'a, F: Future>(pending: &mut Vec<PendingRead<'a, F>>) -> impl Future<Output = (&'a Node, F::Output)> {
    poll_fn(|context| {
        for position in 0..pending.len() {
            if let Poll::Ready(output) = pending[position].1.as_mut().poll(context) {
                return Poll::Ready((pending.remove(position).0, output));
            }
        }
        Poll::Pending
    })
}

/// Returns the error for a write that was sent but got no response.
pub(crate) fn no_response_to_write(region: &Region) -> ApiError {
    ApiError::outcome_unknown(format!(
        "The request was sent to a node of the Region {region}, but no response arrived. It may still take effect."
    ))
}

/// Returns the error for a request that no node served in time, and that changed nothing.
pub(crate) fn no_node_responded(region: &Region) -> ApiError {
    ApiError::dependency_timeout(format!("No node of the Region {region} responded in time. Nothing was changed."))
}
