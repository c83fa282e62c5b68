//! Measures how wide a link is, as the time that it takes to transmit a *test batch*.
//!
//! A leader that cannot commit compares its links with those of its followers; see the `succession` module.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_peers::{PeerClient, Purpose, RpcKind};
use keyrum_types::{NodeId, UnixMillis};
use tokio::time::Instant;

use super::timing::{ROUND_TRIP_MAX, TEST_BATCH_BYTES};
use crate::group::Inner;
use crate::rpc::pacer::transmit_allowance;

/// The durations of two calls that began together.
#[derive(Clone, Copy)]
struct Sample {
    empty: Duration,
    /// The call with the test batch.
    full: Duration,
}

impl Sample {
    /// Returns the transmit time that this sample and another one show. A single delayed call does not change it.
    fn transmit_time(self, other: Self) -> Duration {
        self.full.min(other.full).saturating_sub(self.empty.min(other.empty))
    }
}

impl Inner {
    /// Returns how long the link to a node takes to transmit the test batch, beside the entries that are in flight.
    /// Returns `None` if the link is too narrow for it.
    async fn transmit_time(&self, node: NodeId) -> Option<Duration> {
        // On one connection, both calls could share a TLS record, and so arrive together.
        let [empty, full] = [(); 2].map(|()| self.directory.dedicated_client(node, Purpose::Requests));
        tokio::try_join!(biased; empty.ensure_connected(), full.ensure_connected()).ok()?;
        let limit = self.config.timing.response_timeout().min(ROUND_TRIP_MAX) + transmit_allowance(TEST_BATCH_BYTES);

        // An empty call at the same moment meets the same latency and the same queue.
        let sample = || async {
            let (empty, full) =
                tokio::join!(biased; time_call(&empty, 0, limit), time_call(&full, TEST_BATCH_BYTES, limit));
            Some(Sample { empty: empty?, full: full? })
        };

        // The first sample waits for TCP to widen its window.
        let first = sample().await?;
        Some(first.transmit_time(sample().await.unwrap_or(first)))
    }

    /// Returns the time in which this node transmits the test batch to enough of `nodes` for a quorum, if it can.
    pub(crate) async fn quorum_transmit_time(&self, mut nodes: BTreeSet<NodeId>) -> Option<Duration> {
        let me = self.config.node;
        nodes.remove(&me);
        let test_link = |node| async move { Some((node, self.transmit_time(node).await?)) };
        let times = BTreeMap::from_iter(join_all(nodes.into_iter().map(test_link)).await.into_iter().flatten());

        let voters = self.voter_sets();
        let reaches_quorum = |limit: &Duration| {
            voters.is_quorum(|node| node == me || times.get(&node).is_some_and(|time| time <= limit))
        };
        times.values().copied().filter(reaches_quorum).min()
    }
}

/// Sends a request of this size, and returns how long its response took.
async fn time_call(peer: &PeerClient, bytes: usize, timeout: Duration) -> Option<Duration> {
    let started = Instant::now();
    // The peer ignores the body of this request.
    peer.call::<_, UnixMillis>(RpcKind::Clock, &vec![0_u8; bytes], timeout).await.ok()?;
    Some(started.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a retransmitted call that makes a link seem wider or narrower than it is.
    #[test]
    fn one_delayed_call_does_not_change_the_result() {
        let sample = |empty, full| Sample { empty: Duration::from_millis(empty), full: Duration::from_millis(full) };
        let usual = sample(10, 140);
        for delayed in [sample(210, 140), sample(10, 340)] {
            assert_eq!(usual.transmit_time(delayed), Duration::from_millis(130));
            assert_eq!(delayed.transmit_time(usual), Duration::from_millis(130));
        }
    }
}
