//! Counts how often each fault of a run took effect. For example, a partition has one effect for each segment that it
//! drops or holds.
//!
//! A run is inconclusive if a fault that its scenario file lists never took effect, because the run then proves nothing
//! about that fault.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use keyrum_runtime::lock;

/// The number of effects of each fault, by the fault's number in the plan. Clones share the counts.
#[derive(Clone, Default)]
pub(crate) struct EffectCounts(Arc<Mutex<BTreeMap<usize, u64>>>);

impl EffectCounts {
    /// Adds to the count of a fault.
    pub(crate) fn add(&self, fault: usize, times: u64) {
        *lock(&self.0).entry(fault).or_default() += times;
    }

    /// Returns how often a fault has taken effect so far.
    pub(crate) fn count(&self, fault: usize) -> u64 {
        lock(&self.0).get(&fault).copied().unwrap_or(0)
    }
}
