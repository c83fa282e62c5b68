//! The time limits of the proxy.

use std::time::Duration;

use tokio::time::Instant;

/// The proxy's timeouts. A client must learn within 5 s that a Region has no quorum, including the network round trip.
/// A node on its own gives up after 4.5 s.
#[derive(Debug, Clone)]
pub struct ProxyTimeouts {
    /// How long connecting to a node may take.
    pub connect: Duration,
    /// How long to wait before a read is also sent to another node.
    pub hedge: Duration,
    /// The deadline for a whole request, however many nodes are tried.
    pub total: Duration,
    /// The part of `total` that is reserved for the response to travel back from the node.
    pub response_margin: Duration,
    /// The pause between two polls of a node that is down or not ready.
    pub poll_interval: Duration,
    /// The deadline for a request that may generate a key pair. It exceeds the node's own limit.
    pub key_pair_generation: Duration,
}

impl Default for ProxyTimeouts {
    fn default() -> Self {
        Self {
            connect: Duration::from_millis(1000),
            hedge: Duration::from_millis(1500),
            total: Duration::from_millis(4900),
            response_margin: Duration::from_millis(400),
            poll_interval: Duration::from_millis(250),
            key_pair_generation: Duration::from_secs(58),
        }
    }
}

impl ProxyTimeouts {
    /// Returns how long a node may work on a request that is sent now, or `None` if no time is left.
    pub(super) fn time_left_for_node(&self, deadline: Instant) -> Option<Duration> {
        let left = deadline.checked_duration_since(Instant::now() + self.response_margin)?;
        (left >= Duration::from_millis(1)).then_some(left)
    }
}
