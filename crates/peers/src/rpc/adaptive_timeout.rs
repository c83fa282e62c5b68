//! The timeout of work that is retried until it succeeds.

use std::time::Duration;

/// Each timeout wastes a transfer and a connection, so the timeout grows in few steps.
const GROWTH_FACTOR: u32 = 4;

/// A timeout that grows without limit, so that some retry succeeds on any link.
///
/// Only calls that were sent make it grow. No connection opens during a partition, so a long partition does not cause a
/// long timeout.
#[derive(Debug, Clone, Copy, Default)]
pub struct AdaptiveTimeout(Duration);

impl AdaptiveTimeout {
    /// Returns the timeout for the next call. `base` is the timeout on a fast link.
    pub fn at_least(self, base: Duration) -> Duration {
        self.0.max(base)
    }

    /// Grows after a call was sent, and had no response within `waited`.
    pub fn record_timeout(&mut self, waited: Duration) {
        self.0 = self.0.max(waited * GROWTH_FACTOR);
    }

    /// Shrinks after the work has succeeded in `elapsed`.
    pub fn record_success(&mut self, elapsed: Duration) {
        self.0 = self.0.min(elapsed * GROWTH_FACTOR);
    }
}
