//! Slows down a node's disk, and counts the delayed operations, which show that the fault took effect. If such faults
//! overlap, the newest active one sets the latency, and a delayed operation counts for each of them, as on a real node.
//! A hung disk has a latency that never elapses, and that no newer fault lowers.
//!
//! For example, fault 1 adds 50 ms to a disk, and fault 2 then adds 200 ms. The latency is 200 ms until fault 2 ends,
//! and then 50 ms again. The disk has only one counter of delayed operations, so every change of the latency first
//! credits the count to the faults that were active.

use std::sync::atomic::Ordering;

use keyrum_lab::scenario::effect::{DiskChange, Effect, NodeChange};
use keyrum_runtime::SimulatedDiskLatency;

use crate::cluster::NodeLocation;
use crate::run::Run;

/// An active fault that slows down a disk.
struct Slowdown {
    fault_number: usize,
    latency_ms: u64,
}

impl Run {
    /// Begins a fault that adds `ms` to the operations of a node's disk.
    pub(super) fn slow_down_disk(&self, node: NodeLocation, fault_number: usize, ms: u64) {
        // Ignore the returned count, because those operations were delayed before this fault began.
        self.set_disk_latency(node, ms, &self.other_slowdowns(node, fault_number));
    }

    /// Ends one fault, and returns the number of delayed operations since the latency last changed. The caller credits
    /// them to this fault.
    pub(super) fn end_slow_disk(&self, node: NodeLocation, fault_number: usize) -> u64 {
        let others = self.other_slowdowns(node, fault_number);
        let remaining_ms = others.last().map_or(0, |newest| newest.latency_ms);
        self.set_disk_latency(node, remaining_ms, &others)
    }

    /// Changes the latency to `ms`, unless one of the `others` makes the disk hang. Returns the number of operations
    /// that the previous latency delayed, and credits that number to each fault in `others`.
    fn set_disk_latency(&self, node: NodeLocation, ms: u64, others: &[Slowdown]) -> u64 {
        let latency = self.machine(node).disk_latency;
        let hang = others.iter().find(|other| other.latency_ms == SimulatedDiskLatency::HUNG_MS);
        latency.ms.store(hang.map_or(ms, |hang| hang.latency_ms), Ordering::Relaxed);
        let waits = latency.waits.swap(0, Ordering::Relaxed);
        for other in others {
            self.effect_counts.add(other.fault_number, waits);
        }
        waits
    }

    /// Returns the other faults that slow down this disk, oldest first.
    fn other_slowdowns(&self, node: NodeLocation, fault_number: usize) -> Vec<Slowdown> {
        let mut others = Vec::new();
        for (number, injected) in self.active_faults() {
            for effect in &injected.effects {
                let (name, latency_ms) = match effect {
                    Effect::Node(name, NodeChange::Disk(DiskChange::Slow(ms))) => (name, *ms),
                    Effect::Node(name, NodeChange::Disk(DiskChange::Hung)) => (name, SimulatedDiskLatency::HUNG_MS),
                    _ => continue,
                };
                if self.inventory.location_of(name) == node && number != fault_number {
                    others.push(Slowdown { fault_number: number, latency_ms });
                }
            }
        }
        others.sort_by_key(|other| self.injected[&other.fault_number].since_ms);
        others
    }
}
