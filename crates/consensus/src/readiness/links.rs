//! Tests whether this node reaches another node of its Region.
//!
//! A node *reaches* a peer that responds within the timeout of a pre-vote, because no slower link can carry an election.
//! The evidence has two sources:
//!
//! - The `skew` module queries every voter's clock every few seconds, and records which have stopped responding.
//! - [`probe`] tests a link on request, with a new connection. A new leader has to open connections, and an old one
//!   hides an expired certificate, a failed name lookup or a firewall that blocks only new connections.

use std::time::Duration;

use keyrum_peers::{Purpose, RpcKind};
use keyrum_types::{NodeId, UnixMillis};
use tokio::time::{Instant, sleep, timeout};

use crate::group::Inner;

/// How often a probe tries a link, and its pause after a failure.
const ATTEMPTS: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The bounds of the time that all attempts of a probe may take together.
const PROBE_LIMIT_MIN: Duration = Duration::from_secs(4);
pub(super) const PROBE_LIMIT_MAX: Duration = Duration::from_secs(8);

/// The round trips of a probe: up to four to connect, one for its call, and one to spare.
const PROBE_ROUND_TRIPS: u32 = 6;

/// Returns the round-trip time to `node`, if this node can open a new connection to it and gets a timely response.
pub(super) async fn probe(inner: &Inner, node: NodeId) -> Option<Duration> {
    let round_trip_max = inner.config.timing.response_timeout();
    let peer = inner.directory.dedicated_client(node, Purpose::Requests);
    let attempts = async {
        for _ in 0..ATTEMPTS {
            if peer.ensure_connected().await.is_ok() {
                let sent_at = Instant::now();
                if peer.call::<_, UnixMillis>(RpcKind::Clock, &(), round_trip_max).await.is_ok() {
                    return Some(sent_at.elapsed());
                }
            }
            sleep(RETRY_PAUSE).await;
        }
        None
    };

    let limit = (round_trip_max * PROBE_ROUND_TRIPS).clamp(PROBE_LIMIT_MIN, PROBE_LIMIT_MAX);
    timeout(limit, attempts).await.ok().flatten()
}
