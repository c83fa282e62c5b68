//! Decides how long a courier waits for the response to a delivery.
//!
//! The timeout grows after each call without a response, so that some retry succeeds on any link. But a connection that
//! is silently lost looks the same, and three such losses in a row would stop a fast channel for 32 seconds. Unless the
//! connection has proved to be slow, the delivery's size therefore bounds the timeout.

use std::time::Duration;

use keyrum_consensus::Delivery;
use keyrum_peers::{AdaptiveTimeout, codec};

/// How long a node on a fast link may take to respond before the courier tries another. Resending a delivery is safe.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The round-trip time from which the timeout has no bound.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(250);

/// The time for the receiver's own work, after which it responds with an error.
const PROCESSING_MAX: Duration = Duration::from_secs(5);

/// The time for one byte at 1 kbit/s. A fast round trip proves no higher rate, because a rate limiter allows bursts.
const BYTE_MS: u64 = 8;

/// Returns the timeout for a delivery on a connection with this round-trip time, if one has been measured.
pub(super) fn call_timeout(adaptive: AdaptiveTimeout, delivery: &Delivery, round_trip: Option<Duration>) -> Duration {
    let grown = adaptive.at_least(CALL_TIMEOUT);
    if grown <= PROCESSING_MAX || round_trip >= Some(SLOW_ROUND_TRIP) {
        return grown;
    }
    let bytes = codec::encode(delivery).len() as u64;
    grown.min(PROCESSING_MAX + Duration::from_millis(bytes * BYTE_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches lost connections that stall a fast channel for ever longer, and a bound that stops a slow channel.
    #[test]
    fn only_a_slow_link_has_an_unbounded_timeout() {
        let after_losses = |round_trip_ms| {
            let round_trip = Some(Duration::from_millis(round_trip_ms));
            let timeout = |adaptive| call_timeout(adaptive, &Delivery::probe(None), round_trip);
            let mut adaptive = AdaptiveTimeout::default();
            for _ in 0..3 {
                adaptive.record_timeout(timeout(adaptive));
            }
            timeout(adaptive).as_secs()
        };
        assert_eq!([5, 2_000].map(after_losses), [5, 128]);
    }
}
