//! The `delivery` check: messages keep arriving between two healthy Regions, however slow their link is.

use keyrum_state::State;

use super::Finding;

/// Returns how long a channel may stand still on a link with this one-way latency. The limit allows for an election, a
/// timeout on the old connection, a new connection, the check for divergence and the delivery, with one retry.
pub const fn limit_ms(latency_ms: u64) -> u64 {
    15_000 + 20 * latency_ms
}

/// The courier's longest pause between two attempts. Source: `service/src/multi_region/courier.rs`.
const RETRY_MS: u64 = 1_000;

/// The time for a connection, the check for divergence and a delivery between Regions without any fault.
const ATTEMPT_MS: u64 = 500;

/// Returns how long a channel may stand still if nothing but the courier's own pause can delay it.
const fn clear_limit_ms(latency_ms: u64) -> u64 {
    RETRY_MS + ATTEMPT_MS + 20 * latency_ms
}

/// Tracks the messages from one Region to another.
#[derive(Debug, Default)]
pub struct DeliveryCheck {
    /// The oldest message that has not arrived, and since when it could have.
    oldest: Option<(u64, u64)>,
    /// The link's highest latency since the channel was last empty. The sender's timeouts have adapted to it.
    latency_ms: u64,
    /// The greatest allowance since the oldest message could have arrived.
    allowance_ms: u64,
    /// Since when the way has been [clear](LinkState::is_clear).
    clear_since_ms: Option<u64>,
}

/// The state of the link between two Regions.
#[derive(Debug, Clone, Copy)]
pub struct LinkState {
    /// The one-way latency that faults add.
    pub latency_ms: u64,
    /// Whether another fault may keep messages from arriving.
    pub is_disrupted: bool,
    /// Whether no election or timeout is to be expected: all nodes of both Regions follow a stable leader, and no open
    /// connection between them has lost data.
    pub is_clear: bool,
    /// Extra time for the scenario's settings, and for Regions that have faults of their own.
    pub allowance_ms: u64,
}

impl DeliveryCheck {
    /// Fails if a message has been the next one to arrive for too long.
    pub fn observe(&mut self, now_ms: u64, from: &State, to: &State, link: LinkState) -> Result<(), Finding> {
        let cursor = to.channel(from.region()).cursor;
        if from.outbox(to.region()).next().is_none() {
            self.latency_ms = 0;
        }
        self.latency_ms = self.latency_ms.max(link.latency_ms);
        self.clear_since_ms = (link.is_clear && !link.is_disrupted).then(|| self.clear_since_ms.unwrap_or(now_ms));
        if link.is_disrupted || from.outbox_after(to.region(), cursor).next().is_none() {
            self.oldest = None;
            return Ok(());
        }

        self.oldest.take_if(|(number, _)| *number <= cursor);
        self.allowance_ms = link.allowance_ms.max(self.oldest.map_or(0, |_| self.allowance_ms));
        let (number, since_ms) = *self.oldest.get_or_insert((cursor + 1, now_ms));
        let (waited_ms, limit_ms) = (now_ms - since_ms, limit_ms(self.latency_ms) + self.allowance_ms);
        let clear_ms = self.clear_since_ms.map_or(0, |clear_since_ms| waited_ms.min(now_ms - clear_since_ms));
        let clear_limit_ms = clear_limit_ms(self.latency_ms) + self.allowance_ms;
        let (waited_ms, limit_ms, condition) = if waited_ms > limit_ms {
            (waited_ms, limit_ms, "both have a quorum")
        } else if clear_ms > clear_limit_ms {
            (clear_ms, clear_limit_ms, "both have a stable leader and working connections")
        } else {
            return Ok(());
        };

        let message = format!(
            "message {number} from {} has not reached {} for {waited_ms} ms, although {condition}; with {} ms of \
             latency, the limit is {limit_ms} ms",
            from.region(),
            to.region(),
            self.latency_ms
        );
        Err(Finding::new("delivery", message))
    }
}
