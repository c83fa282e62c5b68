//! Sizes the batches of a log or snapshot transfer to the link that carries them.
//!
//! A batch has 8 to 512 KiB. It should occupy its link for only about 100 ms, because heartbeats queue behind it.
//! Round-trip time and the receiver's sync do not depend on a batch's size, so they are measured separately and do not
//! shrink it.
//!
//! An RPC's timeout limits how long the receiver may be silent. It grows with the RPC's size, and each time it
//! expires. A receiver that waits for its disk responds to keepalives, so the timeout need cover only their interval
//! and a round trip, and a connection that breaks meanwhile is soon noticed.
//!
//! The time of a sync varies, which would look like a narrow link. While appends are slow, the leader therefore sends
//! *timed* ones: `true` follows the request, and the follower's time follows its response.
//!
//! Trade-off: only one batch is in flight per follower, which limits replication to 512 KiB per round trip.

use std::time::Duration;

use keyrum_peers::{AdaptiveTimeout, CallError, PeerClient, RpcKind};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::election::timing::ROUND_TRIP_MAX;

const BATCH_BYTES_MIN: usize = 8 << 10;
pub(crate) const BATCH_BYTES_MAX: usize = 512 << 10;
const _: () = assert!(BATCH_BYTES_MIN <= BATCH_BYTES_MAX);

/// How long one batch should occupy the link.
const TRANSMIT_TARGET: Duration = Duration::from_millis(100);

/// The lowest bandwidth at which a batch arrives within its first timeout: 0.4 Mbit/s.
const BYTES_PER_MS_MIN: usize = 50;

/// Returns the time to allow for sending `bytes` over a narrow link.
pub(crate) fn transmit_allowance(bytes: usize) -> Duration {
    Duration::from_millis((bytes / BYTES_PER_MS_MIN) as u64)
}

/// The current batch size and timeout of one transfer to one node.
pub(crate) struct Pacer {
    batch_bytes: usize,
    /// The part of a call's duration that does not depend on its size, as measured with the smallest batch. It is
    /// `Duration::MAX` before the first call.
    latency: Duration,
    /// It only grows here, except for appends. A snapshot starts over after a timeout, so one fast piece must not shrink it.
    pub(crate) timeout: AdaptiveTimeout,
    /// Whether the last batch took long enough to affect the batch size.
    was_batch_slow: bool,
}

impl Pacer {
    pub(crate) fn new(timeout: AdaptiveTimeout) -> Self {
        Self { batch_bytes: BATCH_BYTES_MIN, latency: Duration::MAX, timeout, was_batch_slow: false }
    }

    /// Returns how many bytes the next batch should have.
    pub(crate) fn batch_bytes(&self) -> usize {
        self.batch_bytes
    }

    /// Sends a batch of `bytes` and adapts to the result. `timeout` excludes the time on the link.
    pub(crate) async fn call<Q: Serialize, A: DeserializeOwned>(
        &mut self,
        peer: &PeerClient,
        kind: RpcKind,
        batch: &Q,
        bytes: usize,
        timeout: Duration,
    ) -> Result<A, CallError> {
        let (response, elapsed) = self.send(peer, kind, batch, bytes, timeout).await?;
        self.adapt(bytes, elapsed);
        Ok(response)
    }

    /// Works like [`call`](Self::call) for an append, and leaves out the time that the follower takes to store it.
    pub(crate) async fn append<Q: Serialize, A: DeserializeOwned>(
        &mut self,
        peer: &PeerClient,
        batch: &Q,
        bytes: usize,
        timeout: Duration,
    ) -> Result<A, CallError> {
        let is_timed = bytes > 0 && self.was_batch_slow;
        let ((response, storing), elapsed) = if is_timed {
            self.send(peer, RpcKind::Append, &(batch, true), bytes, timeout).await?
        } else {
            let (response, elapsed) = self.send(peer, RpcKind::Append, batch, bytes, timeout).await?;
            ((response, Duration::ZERO), elapsed)
        };

        let on_link = elapsed.saturating_sub(storing);
        self.adapt(bytes, on_link);
        // No supported round trip takes that long, so the link is narrow. Entries that arrive after their call has timed out
        // can make the election of a successor fail, so the timeout grows in advance.
        if is_timed && on_link > ROUND_TRIP_MAX + 2 * TRANSMIT_TARGET {
            self.batch_bytes = BATCH_BYTES_MIN;
            self.timeout.record_timeout(on_link);
        }
        self.timeout.record_success(on_link);
        Ok(response)
    }

    /// Sends a batch, and adapts the timeout. Returns the response, and how long it took.
    async fn send<Q: Serialize, A: DeserializeOwned>(
        &mut self,
        peer: &PeerClient,
        kind: RpcKind,
        batch: &Q,
        bytes: usize,
        timeout: Duration,
    ) -> Result<(A, Duration), CallError> {
        // Connecting must not count as latency.
        peer.ensure_connected().await?;

        let limit = self.timeout.at_least(timeout + transmit_allowance(bytes));
        let started = Instant::now();
        let response = peer.call_with_keepalive(kind, batch, limit).await;
        let elapsed = started.elapsed();

        if let Some(waited) = response.as_ref().err().and_then(CallError::timed_out_after) {
            self.timeout.record_timeout(waited);
        }
        if bytes > 0 {
            self.was_batch_slow = elapsed >= TRANSMIT_TARGET / 2;
        }
        if response.is_err() {
            self.batch_bytes = BATCH_BYTES_MIN;
        }
        Ok((response?, elapsed))
    }

    /// Adjusts the batch size after a batch of `bytes` took `elapsed`.
    fn adapt(&mut self, bytes: usize, elapsed: Duration) {
        if bytes == 0 {
            return;
        }

        // A minimal batch resets the latency estimate. A larger one can only lower the estimate.
        self.latency = if bytes.min(self.batch_bytes) <= BATCH_BYTES_MIN { elapsed } else { self.latency.min(elapsed) };
        let transmit = elapsed - self.latency;

        // If the batch was too slow, shrink to the size that fits the target, and at least by half. If it was fast,
        // double.
        let next = if transmit > TRANSMIT_TARGET {
            let fits = bytes as u128 * TRANSMIT_TARGET.as_micros() / transmit.as_micros();
            (fits as usize).min(self.batch_bytes / 2)
        } else if transmit < TRANSMIT_TARGET / 2 {
            self.batch_bytes.max(2 * bytes)
        } else {
            self.batch_bytes
        };
        self.batch_bytes = next.clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches batches that stay large on a narrow link, or stay small on a distant or recovered one.
    #[test]
    fn batches_follow_bandwidth_and_ignore_latency() {
        let mut pacer = Pacer::new(AdaptiveTimeout::default());
        let mut settle = |latency_ms: usize, bytes_per_ms: usize| {
            for _ in 0..20 {
                let bytes = pacer.batch_bytes();
                pacer.adapt(bytes, Duration::from_millis((latency_ms + bytes / bytes_per_ms) as u64));
            }
            pacer.batch_bytes()
        };
        let (near_ms, distant_ms) = (1, 300);
        // 1 Gbit/s and 1 Mbit/s, in bytes per millisecond.
        let (wide, narrow) = (125_000, 125);
        let narrow_batch_bytes_max = 24 << 10;

        assert_eq!(settle(near_ms, wide), BATCH_BYTES_MAX);
        assert!(settle(near_ms, narrow) <= narrow_batch_bytes_max);
        assert_eq!(settle(near_ms, wide), BATCH_BYTES_MAX);
        assert_eq!(settle(distant_ms, wide), BATCH_BYTES_MAX);
        assert!(settle(distant_ms, narrow) <= narrow_batch_bytes_max);
    }
}
