//! Measures how long the writes to a node's log and vote have been waiting for the disk.
//!
//! A sync that never returns reports neither an error nor a latency, so only the age of its writes reveals it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_runtime::lock;
use tokio::time::Instant;

/// The writes that are not yet synced. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct PendingWrites(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    /// When each write began, by its number.
    began: BTreeMap<u64, Instant>,
    next_number: u64,
    last_ended: Option<Instant>,
    latest_round: Option<Round>,
    /// The latency of the round before `latest_round`.
    previous_latency: Duration,
}

/// A finished write, and the writes that overlapped with it. A single stall of the disk delays only one round.
struct Round {
    /// When its first write ended.
    ended: Instant,
    /// That of its fastest write, because the others may have waited in the queue.
    latency: Duration,
}

impl Queue {
    fn record_end(&mut self, began: Instant) {
        let ended = Instant::now();
        let latency = ended - began;
        self.last_ended = Some(ended);

        match &mut self.latest_round {
            Some(round) if began < round.ended => round.latency = round.latency.min(latency),
            latest => {
                let previous = latest.replace(Round { ended, latency });
                self.previous_latency = previous.map_or(Duration::ZERO, |round| round.latency);
            }
        }
    }
}

/// A write that is pending until this value is dropped.
pub(crate) struct PendingWrite {
    writes: PendingWrites,
    number: u64,
}

impl PendingWrites {
    pub(crate) fn begin(&self) -> PendingWrite {
        let mut queue = lock(&self.0);
        let number = queue.next_number;
        queue.next_number += 1;
        queue.began.insert(number, Instant::now());
        PendingWrite { writes: self.clone(), number }
    }

    /// Returns the age of the oldest write, or zero if there is none.
    pub(crate) fn oldest_age(&self) -> Duration {
        let queue = lock(&self.0);
        queue.began.values().next().map_or(Duration::ZERO, Instant::elapsed)
    }

    /// Returns for how long writes have been waiting while none has ended.
    pub(crate) fn stalled_for(&self) -> Duration {
        let last_ended = lock(&self.0).last_ended;
        self.oldest_age().min(last_ended.map_or(Duration::MAX, |ended| ended.elapsed()))
    }

    /// Returns a latency that no write of the last two rounds has beaten, or zero if no write has ended within `age_max`.
    pub(crate) fn sustained_latency(&self, age_max: Duration) -> Duration {
        let queue = lock(&self.0);
        let is_recent = queue.last_ended.is_some_and(|ended| ended.elapsed() <= age_max);
        match &queue.latest_round {
            Some(round) if is_recent => round.latency.min(queue.previous_latency),
            _ => Duration::ZERO,
        }
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        let mut queue = lock(&self.writes.0);
        if let Some(began) = queue.began.remove(&self.number) {
            queue.record_end(began);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SLOW: Duration = Duration::from_secs(3);
    const AGE_MAX: Duration = Duration::from_secs(5);

    /// Finishes two overlapping writes that take this long.
    async fn write_round(writes: &PendingWrites, latency: Duration) {
        let _pending = [writes.begin(), writes.begin()];
        advance(latency).await;
    }

    /// Catches a single stall that counts as a slow disk, and slowness that outlasts a fast write or its evidence.
    #[tokio::test(start_paused = true)]
    async fn only_repeated_and_recent_slowness_is_sustained() {
        let writes = PendingWrites::default();
        write_round(&writes, SLOW).await;
        assert_eq!(writes.sustained_latency(AGE_MAX), Duration::ZERO);

        write_round(&writes, SLOW).await;
        assert_eq!(writes.sustained_latency(AGE_MAX), SLOW);

        advance(AGE_MAX * 2).await;
        assert_eq!(writes.sustained_latency(AGE_MAX), Duration::ZERO);

        let fast = Duration::from_millis(1);
        write_round(&writes, fast).await;
        assert_eq!(writes.sustained_latency(AGE_MAX), fast);
    }
}
