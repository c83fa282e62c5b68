//! Measures the skew of this host's clock against the majority of the Region's voters.
//!
//! Only system clocks are compared. `keyrum clock advance` moves the time in the replicated state, so it causes no
//! skew. The same queries show which voters this node reaches, as the `links` module explains.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_peers::RpcKind;
use keyrum_types::{NodeId, UnixMillis};
use tokio::time::Instant;

use super::{CLOCK_SKEW_MAX_MS, Cause, NotReady};
use crate::group::Inner;

const INTERVAL: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_millis(1500);

/// Measures the skew periodically, and never returns.
pub(super) async fn watch(inner: &Inner) {
    loop {
        inner.world.sleep_aligned(INTERVAL).await;
        measure(inner).await;
    }
}

/// Queries every voter's clock and publishes the skew.
pub(super) async fn measure(inner: &Inner) {
    let voters = inner.voters();
    let offsets = join_all(voters.iter().map(|node| offset(inner, *node))).await.into_iter().flatten().collect();
    let skew = estimate(offsets, voters.len(), inner.readiness.clock_skew_ms());
    inner.readiness.clock_skew_ms.store(skew, Ordering::Relaxed);
}

/// Returns how many milliseconds this clock is provably ahead of `node`'s. Latency never counts as skew.
async fn offset(inner: &Inner, node: NodeId) -> Option<i64> {
    if node == inner.config.node {
        return Some(0);
    }

    let clock = &inner.world.clock;
    let peer = inner.directory.request_client(node);
    let sent = clock.now();
    let started = Instant::now();
    let response: Option<UnixMillis> = peer.call(RpcKind::Clock, &(), TIMEOUT).await.ok();
    let is_timely = response.is_some() && started.elapsed() <= inner.config.timing.response_timeout();
    inner.readiness.silences.record(node, is_timely);
    let theirs = response?;

    // The peer read its clock between `sent` and now, so compare with the closest time in that interval.
    let ours = theirs.max(sent).min(clock.now());
    i64::try_from(i128::from(ours.0) - i128::from(theirs.0)).ok()
}

/// Returns the median offset. Missing responses or an even number of voters leave a range of possible medians; the
/// one nearest to `previous` is chosen, so that losing a peer neither blames a good clock nor clears a bad one.
fn estimate(mut offsets: Vec<i64>, voters: usize, previous: i64) -> i64 {
    let quorum = voters / 2 + 1;
    if offsets.len() < quorum {
        return previous;
    }

    offsets.sort_unstable();
    // Whatever the missing voters' clocks show, the median of all voters is between these two offsets.
    previous.clamp(offsets[offsets.len() - quorum], offsets[quorum - 1])
}

/// Returns the reason if a skew is too large.
pub(super) fn not_ready_reason(skew_ms: i64) -> Option<NotReady> {
    (skew_ms.unsigned_abs() > CLOCK_SKEW_MAX_MS).then(|| {
        let side = if skew_ms > 0 { "ahead of" } else { "behind" };
        // Round to the nearest second.
        let seconds = (skew_ms.unsigned_abs() + 500) / 1000;
        Cause::Clock.because(format!(
            "the node's clock is {seconds} s {side} the majority of its Region; synchronize the clock with NTP"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a good clock blamed for a peer's, and a verdict that changes only because a peer is down.
    #[test]
    fn only_a_majority_changes_the_estimate() {
        for (offsets, voters, previous, expected) in [
            // A majority determines the estimate. The first offset is this node's own.
            (&[0][..], 1, 600, 0),
            (&[0, 600, 601], 3, 0, 600),
            (&[0, -600, -601], 3, 0, -600),
            (&[0, 0, -600], 3, 0, 0),
            // With a voter missing, the previous estimate stands unless a majority contradicts it.
            (&[0, -600], 3, 0, 0),
            (&[0, 600], 3, 600, 600),
            (&[0, 0], 3, 600, 0),
            (&[0], 3, 600, 600),
            (&[0, 600], 2, 0, 0),
            (&[0, 600, 600, 600], 5, 0, 600),
            (&[], 0, 0, 0),
        ] {
            assert_eq!(estimate(offsets.to_vec(), voters, previous), expected, "{offsets:?} of {voters}");
        }
    }
}
