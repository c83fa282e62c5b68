//! The faults that the KMS service applies itself: `lag`, which makes reads see an old state, and `hold`, which makes
//! messages to other Regions wait. Both depend on state that the service captures when the fault is injected.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use keyrum_runtime::lock;
use tokio::sync::watch;

use super::condition::EffectCounters;
use super::{Fault, Faults};

/// The state that the service captured when a fault was injected. It is dropped when the fault is cleared.
pub type Capture = Arc<dyn Any + Send + Sync>;

/// An active `lag` or `hold`.
pub struct CapturedFault {
    /// The state that the service captured.
    pub capture: Capture,
    counts: Arc<EffectCounters>,
}

impl CapturedFault {
    /// Counts one effect of the fault.
    pub fn count_effect(&self) {
        self.counts.operations_delayed.fetch_add(1, Ordering::Relaxed);
    }
}

impl Faults {
    /// Returns the active `lag` or `hold` faults that `is_wanted` accepts, oldest first.
    pub fn captured_faults(&self, is_wanted: impl Fn(&Fault) -> bool) -> Vec<CapturedFault> {
        if !self.has_captures.load(Ordering::Acquire) {
            return Vec::new();
        }
        let table = lock(&self.table);
        let wanted = table.entries.iter().filter(|entry| is_wanted(&entry.fault));
        let captured = wanted
            .filter_map(|entry| Some(CapturedFault { capture: entry.capture.clone()?, counts: entry.counts.clone() }));
        captured.collect()
    }

    /// Returns a receiver that changes when a fault is injected or cleared, and on [`Self::notify_changed`].
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }
}
