//! Polls the readiness of the nodes behind a proxy, so that routing a request needs no I/O.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_runtime::descriptors;
use keyrum_types::NodeId;
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::node::Node;
use super::targets::ProxyTargets;

/// How long a node may take to respond to a readiness poll. It is shorter than the timeout of the clients that query
/// the proxy's health.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause between two polls of a ready node.
const READY_INTERVAL: Duration = Duration::from_secs(1);

/// A node whose poll takes longer than this may be paused.
const SLOW_POLL: Duration = Duration::from_millis(500);

/// The pause before a poll that cannot wait for the usual one. It limits the polls that many waiting requests cause.
pub(super) const URGENT_PAUSE: Duration = Duration::from_millis(10);

/// A node's state, in the order of preference for requests.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NodeState {
    Ready,
    /// Alive, but able to serve at most stale reads.
    NotReady,
    Down,
}

/// The last polled state of a node. A node counts as ready until a poll or a request fails.
#[derive(Default)]
pub(super) struct PolledState {
    /// A [`NodeState`], stored as its discriminant.
    state: AtomicU8,
    /// The leader that the node last reported, or 0 for none.
    leader: AtomicU64,
    is_slow: AtomicBool,
    is_stalled: AtomicBool,
    responses: AtomicU64,
    poll_soon: Notify,
    poll_now: Notify,
}

impl Node {
    pub(super) fn state(&self) -> NodeState {
        let index = self.polled.state.load(Ordering::Relaxed);
        [NodeState::Ready, NodeState::NotReady, NodeState::Down][usize::from(index)]
    }

    /// Returns the leader that the node follows, if it is ready.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let leader = self.polled.leader.load(Ordering::Relaxed);
        (leader != 0 && self.state() == NodeState::Ready).then_some(leader)
    }

    /// Returns whether the node's current poll is overdue.
    pub(super) fn is_slow(&self) -> bool {
        self.polled.is_slow.load(Ordering::Relaxed)
    }

    /// Returns whether the node has left a request waiting as the preferred leader, and has served none since.
    pub(super) fn is_stalled(&self) -> bool {
        self.polled.is_stalled.load(Ordering::Relaxed)
    }

    pub(super) fn set_stalled(&self, is_stalled: bool) {
        self.polled.is_stalled.store(is_stalled, Ordering::Relaxed);
    }

    /// Returns the number of polls that the node has responded to.
    pub(super) fn poll_responses(&self) -> u64 {
        self.polled.responses.load(Ordering::Relaxed)
    }

    fn set_state(&self, state: NodeState) {
        if self.polled.state.swap(state as u8, Ordering::Relaxed) != state as u8 {
            let change = match state {
                NodeState::Ready => "is ready",
                NodeState::NotReady => "is not ready",
                NodeState::Down => "does not respond",
            };
            tracing::info!(addr = self.addr(), "a node {change}");
        }
    }

    /// Avoids the node until it responds to a poll.
    pub(super) fn mark_down(&self) {
        self.set_state(NodeState::Down);
        self.poll_soon();
    }

    /// Brings the next poll forward.
    pub(super) fn poll_soon(&self) {
        self.polled.poll_soon.notify_one();
    }

    /// Brings the next poll forward, and shortens the pause before it to [`URGENT_PAUSE`].
    pub(super) fn poll_now(&self) {
        self.polled.poll_now.notify_one();
        self.poll_soon();
    }

    /// Queries the node's readiness, records it for routing, and returns the response.
    pub(super) async fn poll(&self) -> Option<(u16, Vec<u8>)> {
        let mut response = pin!(self.health(HEALTH_TIMEOUT));
        let response = match timeout(SLOW_POLL, &mut response).await {
            Ok(response) => response,
            Err(_) => {
                self.polled.is_slow.store(true, Ordering::Relaxed);
                response.await
            }
        };
        self.polled.is_slow.store(false, Ordering::Relaxed);
        self.polled.responses.fetch_add(response.is_some().into(), Ordering::Relaxed);
        let leader = response.as_ref().and_then(|(_, body)| leader_in(body));
        self.polled.leader.store(leader.unwrap_or(0), Ordering::Relaxed);
        self.set_state(match response {
            None => NodeState::Down,
            Some((200, _)) => NodeState::Ready,
            Some(_) => NodeState::NotReady,
        });
        response
    }
}

/// Returns the leader in a node's readiness response.
fn leader_in(body: &[u8]) -> Option<NodeId> {
    let body: Value = serde_json::from_slice(body).ok()?;
    body["regions"].as_object()?.values().next()?["leader"].as_u64()
}

impl ProxyTargets {
    /// Polls every node now.
    pub async fn refresh(&self) {
        join_all(self.all_nodes().iter().map(|node| node.poll())).await;
    }
}

/// Polls each node independently, so that a hanging node delays no other. `pause` is the usual minimum between polls.
pub(super) async fn run(nodes: ProxyTargets, pause: Duration) {
    let mut membership = nodes.membership.subscribe();
    // Restart the polls whenever a node is added or removed.
    loop {
        let all = nodes.all_nodes();
        let polls = join_all(all.iter().map(|node| poll_forever(node, pause)));
        tokio::select! {
            biased;
            _ = membership.changed() => {}
            _ = polls, if !all.is_empty() => {}
        }
    }
}

/// Polls one node repeatedly. After `pause`, a node that is not ready is polled again at once. A ready node is polled
/// after [`READY_INTERVAL`], or earlier on request.
async fn poll_forever(node: &Node, pause: Duration) {
    loop {
        // Close the node's idle connections if this process is running out of file descriptors.
        if descriptors::are_scarce() {
            node.pool.clear();
        }
        node.pool.prune();
        node.poll().await;
        if timeout(pause, node.polled.poll_now.notified()).await.is_ok() {
            sleep(URGENT_PAUSE).await;
        } else if node.state() == NodeState::Ready {
            let rest = READY_INTERVAL.saturating_sub(pause);
            let _ = timeout(rest, node.polled.poll_soon.notified()).await;
        }
    }
}
