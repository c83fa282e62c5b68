//! Slows down a node's disk. If such faults overlap, the newest active one sets the latency, and each of them counts the
//! delayed operations, as on a real node.

use std::sync::atomic::Ordering;

use keyrum_lab::scenario::effect::{DiskChange, Effect};

use crate::cluster::{NodeLocation, location_of};
use crate::run::Run;

impl Run {
    pub(super) fn slow_down_disk(&self, node: NodeLocation, fault_number: usize, ms: u64) {
        self.set_disk_latency(node, ms, &self.other_slowdowns(node, fault_number));
    }

    /// Ends one fault, and returns the number of delayed operations that it has not yet counted.
    pub(super) fn end_slow_disk(&self, node: NodeLocation, fault_number: usize) -> u64 {
        let others = self.other_slowdowns(node, fault_number);
        self.set_disk_latency(node, others.last().map_or(0, |(_, ms)| *ms), &others)
    }

    /// Changes the latency. Counts the operations that the previous one delayed for `others`, and returns their number.
    fn set_disk_latency(&self, node: NodeLocation, ms: u64, others: &[(usize, u64)]) -> u64 {
        let latency = self.machine(node).disk_latency;
        latency.ms.store(ms, Ordering::Relaxed);
        let waits = latency.waits.swap(0, Ordering::Relaxed);
        for (number, _) in others {
            self.effects.add(*number, waits);
        }
        waits
    }

    /// Returns the number and the latency of each other fault that slows down this disk, oldest first.
    fn other_slowdowns(&self, node: NodeLocation, fault_number: usize) -> Vec<(usize, u64)> {
        let mut others = Vec::new();
        for (number, injected) in self.active_faults() {
            for effect in &injected.effects {
                if let Effect::Disk(name, DiskChange::Slow(ms)) = effect
                    && location_of(name) == node
                    && number != fault_number
                {
                    others.push((number, *ms));
                }
            }
        }
        others.sort_by_key(|(number, _)| self.injected[number].since_ms);
        others
    }
}
