//! Finds out which other nodes of its Region this node reaches.
//!
//! A node *reaches* a peer that responds within the timeout of a pre-vote, because no slower link can carry an election.
//! The evidence has two sources:
//!
//! - The `skew` module queries every voter's clock every few seconds, and records the failures here.
//! - [`probe`] tests a link on request, with a new connection. A new leader has to open connections, and an old one
//!   hides an expired certificate, a failed name lookup or a firewall that blocks only new connections.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use keyrum_peers::{Purpose, RpcKind};
use keyrum_runtime::lock;
use keyrum_types::{NodeId, UnixMillis};
use tokio::time::{Instant, sleep, timeout};

use crate::group::Inner;

/// How long a peer's queries must have failed. It covers another round, so that one late response changes nothing.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// How often a probe tries a link, and its pause after a failure.
const ATTEMPTS: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The bounds of the time that all attempts of a probe may take together.
const PROBE_LIMIT_MIN: Duration = Duration::from_secs(4);
pub(super) const PROBE_LIMIT_MAX: Duration = Duration::from_secs(8);

/// The round trips of a probe: up to four to connect, one for its call, and one to spare.
const PROBE_ROUND_TRIPS: u32 = 6;

/// The peers whose latest clock queries have all failed, each with the time of the first of those failures.
#[derive(Default)]
pub(super) struct Silences(Mutex<BTreeMap<NodeId, Instant>>);

impl Silences {
    /// Records whether a peer has just responded in time.
    pub(super) fn record(&self, node: NodeId, has_responded: bool) {
        let mut silences = lock(&self.0);
        if has_responded {
            silences.remove(&node);
        } else {
            silences.entry(node).or_insert_with(Instant::now);
        }
    }

    /// Returns whether a peer has been silent for long enough to count as unreachable.
    pub(super) fn is_unreachable(&self, node: NodeId) -> bool {
        lock(&self.0).get(&node).is_some_and(|since| since.elapsed() >= SILENCE_MAX)
    }
}

/// Returns whether this node can open a new connection to `node`, and gets a timely response on it.
pub(super) async fn probe(inner: &Inner, node: NodeId) -> bool {
    let round_trip_max = inner.config.timing.response_timeout();
    let peer = inner.directory.dedicated_client(node, Purpose::Requests);
    let attempts = async {
        for _ in 0..ATTEMPTS {
            let call = peer.call::<_, UnixMillis>(RpcKind::Clock, &(), round_trip_max);
            if peer.ensure_connected().await.is_ok() && call.await.is_ok() {
                return true;
            }
            sleep(RETRY_PAUSE).await;
        }
        false
    };

    let limit = (round_trip_max * PROBE_ROUND_TRIPS).clamp(PROBE_LIMIT_MIN, PROBE_LIMIT_MAX);
    timeout(limit, attempts).await.unwrap_or(false)
}
