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
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        let mut queue = lock(&self.writes.0);
        queue.began.remove(&self.number);
        queue.last_ended = Some(Instant::now());
    }
}
