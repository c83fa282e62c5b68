//! Measures how wide a link is, as the time that it takes to transmit a *test batch*.
//!
//! A leader that cannot commit compares its links with those of its followers; see the `succession` module.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_peers::Purpose;
use keyrum_types::NodeId;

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
            let (empty, full) = tokio::join!(
                biased;
                empty.measure_round_trip(0, limit),
                full.measure_round_trip(TEST_BATCH_BYTES, limit)
            );
            Some(Sample { empty: empty.ok()?, full: full.ok()? })
        };

        // The first sample waits for TCP to widen its window.
        let first = sample().await?;
        Some(first.transmit_time(sample().await.unwrap_or(first)))
    }

    /// Tests the links to `nodes` at once, and returns the transmit times of those that are wide enough.
    pub(crate) async fn transmit_times(&self, mut nodes: BTreeSet<NodeId>) -> BTreeMap<NodeId, Duration> {
        nodes.remove(&self.config.node);
        let test_link = |node| async move { Some((node, self.transmit_time(node).await?)) };
        join_all(nodes.into_iter().map(test_link)).await.into_iter().flatten().collect()
    }

    /// Returns the time in which this node transmits the test batch to a quorum over these links, if it can.
    pub(crate) fn quorum_transmit_time(&self, times: &BTreeMap<NodeId, Duration>) -> Option<Duration> {
        let (me, voters) = (self.config.node, self.voter_sets());
        let is_within = |node, limit| node == me || times.get(&node).is_some_and(|time| *time <= limit);
        times.values().copied().filter(|limit| voters.is_quorum(|node| is_within(node, *limit))).min()
    }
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
