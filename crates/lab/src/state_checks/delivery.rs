//! The `delivery` check: messages keep arriving between two healthy Regions, however slow their link is.

use keyrum_state::State;

use super::Finding;

/// Returns how long a channel may stand still on a link with this one-way latency. The limit allows for an election, a
/// timeout on the old connection, a new connection, the check for divergence and the delivery, with one retry.
pub const fn limit_ms(latency_ms: u64) -> u64 {
    15_000 + 20 * latency_ms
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
}

/// The state of the link between two Regions.
#[derive(Debug, Clone, Copy)]
pub struct LinkState {
    /// The one-way latency that faults add.
    pub latency_ms: u64,
    /// Whether another fault may keep messages from arriving.
    pub is_disrupted: bool,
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
        if link.is_disrupted || from.outbox_after(to.region(), cursor).next().is_none() {
            self.oldest = None;
            return Ok(());
        }

        self.oldest.take_if(|(number, _)| *number <= cursor);
        self.allowance_ms = link.allowance_ms.max(self.oldest.map_or(0, |_| self.allowance_ms));
        let (number, since_ms) = *self.oldest.get_or_insert((cursor + 1, now_ms));
        let waited_ms = now_ms - since_ms;
        let limit_ms = limit_ms(self.latency_ms) + self.allowance_ms;
        if waited_ms <= limit_ms {
            return Ok(());
        }

        let message = format!(
            "message {number} from {} has not reached {} for {waited_ms} ms, although both have a quorum; with \
             {} ms of latency, the limit is {limit_ms} ms",
            from.region(),
            to.region(),
            self.latency_ms
        );
        Err(Finding::new("delivery", message))
    }
}
