//! Applies the clock faults, which need an update in every simulation step while they are active.
//!
//! A machine has two clocks. Offsets, jumps and drift change its *wall clock*, which dates keys and signatures. A rate
//! changes the speed of its *monotonic clock*, which drives timeouts and leases. For example, a step is 2 ms of
//! simulated time. At a rate of 1.25 it should be 2.5 ms on the node, so that clock moves by 2 ms and 3 ms in turn.
//!
//! If faults overlap on one machine, their offsets add up, and the newest rate applies. Rates that multiplied could leave
//! the range that leases tolerate.
//!
//! A *Region's clock* is the time in its replicated state, which `AdminAction::AdvanceClock` moves ahead.

use std::collections::BTreeMap;
use std::rc::Rc;

use keyrum_lab::formatting::millis;
use keyrum_lab::scenario::effect::{ClockChange, Effect, NodeChange};
use keyrum_lab::seeded_rng::SeededRng;

use super::inject::InjectedFault;
use super::{Run, STEP_MS};
use crate::cluster::NodeLocation;
use crate::node::{AdminAction, Machine};

/// How long before the end of an `away` fault the Regions' clocks are advanced. That fault partitions one Region from
/// the others, and the jump of the clocks makes the partition appear to have lasted for days.
const AWAY_ADVANCE_LEAD_MS: u64 = 500;

/// How often a jumping clock gets a new offset.
const JUMP_EVERY_MS: u64 = 200;

/// Returns when the clocks are advanced, relative to the start of an `away` fault. The time is a whole number of steps,
/// and at least one.
fn away_advance_at_ms(duration_ms: u64) -> u64 {
    (duration_ms.saturating_sub(AWAY_ADVANCE_LEAD_MS) / STEP_MS).max(1) * STEP_MS
}

/// Returns how long a fault lasts. A drift divides by that, so a fault without a duration counts as lasting 1 ms.
fn duration_ms(injected: &InjectedFault) -> u64 {
    injected.fault.lasts.map_or(1, millis).max(1)
}

impl Run {
    /// Counts the reads of wrong clocks in the last step, and sets the clocks for the next one.
    pub(crate) fn skew_clocks(&self) {
        let mut reads = BTreeMap::new();
        for (fault_number, node, _) in self.wall_clock_offsets() {
            let take_reads = || self.find_machine(node).map_or(0, |machine| machine.clock.take_skewed_reads());
            self.effect_counts.add(fault_number, *reads.entry(node).or_insert_with(take_reads));
        }

        self.set_wall_clocks();
        self.set_clock_rates();
        self.advance_clocks_of_away_faults();
    }

    /// Gives each machine's wall clock the sum of the offsets of the active faults.
    pub(super) fn set_wall_clocks(&self) {
        let offsets = self.wall_clock_offsets();
        for machine in &self.machines {
            let own_offsets = offsets.iter().filter(|(_, node, _)| *node == machine.location);
            machine.clock.set_offset_ms(own_offsets.map(|(.., offset_ms)| offset_ms).sum());
        }
    }

    pub(super) fn has_wrong_wall_clock_in(&self, region: usize) -> bool {
        self.wall_clock_offsets().iter().any(|(_, node, _)| node.region == region)
    }

    /// Returns what the active faults add to the wall clocks now: the fault's number, the node and the milliseconds.
    fn wall_clock_offsets(&self) -> Vec<(usize, NodeLocation, i64)> {
        let mut offsets = Vec::new();
        for (fault_number, injected, node, change) in self.clock_changes() {
            let elapsed_ms = self.time.ms() - injected.since_ms;
            match change {
                ClockChange::Offset(by_ms) => offsets.push((fault_number, node, by_ms)),
                ClockChange::Jump(by_ms) => {
                    // Once per period, the clock jumps either ahead of or behind the true time. The first period begins
                    // after the fault's first step.
                    let period_start_ms = elapsed_ms.saturating_sub(STEP_MS) / JUMP_EVERY_MS * JUMP_EVERY_MS + STEP_MS;
                    let is_ahead = SeededRng::new(self.seed ^ period_start_ms, "clock jumps").percent(50);
                    offsets.push((fault_number, node, if is_ahead { by_ms } else { -by_ms }));
                }
                ClockChange::Drift(by_ms) => {
                    // The offset grows linearly to `by_ms` over the fault's duration. The next node drifts in the
                    // opposite direction.
                    let drift_ms = (by_ms as f64 * elapsed_ms as f64 / duration_ms(injected) as f64) as i64;
                    offsets.push((fault_number, node, drift_ms));
                    offsets.push((fault_number, self.inventory.next_after(node), -drift_ms));
                }
                ClockChange::Rate(_) => {}
            }
        }
        offsets
    }

    /// Sets how far each monotonic clock with a wrong rate moves in the next step.
    fn set_clock_rates(&self) {
        let mut newest = BTreeMap::<NodeLocation, (u64, usize, f64)>::new();
        for (fault_number, injected, node, change) in self.clock_changes() {
            if let ClockChange::Rate(speed) = change
                && newest.get(&node).is_none_or(|(since_ms, ..)| *since_ms <= injected.since_ms)
            {
                newest.insert(node, (injected.since_ms, fault_number, speed));
            }
        }

        for (node, (since_ms, fault_number, speed)) in newest {
            // Rounding the total, and not each step, keeps the errors from adding up.
            let elapsed_ms = self.time.ms() - since_ms;
            let on_node_ms = |ms: u64| (ms as f64 * speed) as u64;
            let step_ms = on_node_ms(elapsed_ms + STEP_MS) - on_node_ms(elapsed_ms);
            // Only a step that differs on a running node adds to the fault's *effect count*, which shows that the fault
            // has tested something. The setting lasts for one step, so a rate needs no correction.
            if step_ms != STEP_MS && self.find_machine(node).is_some_and(|machine| machine.is_running()) {
                self.hosts.set_next_step_ms(&node.host(), step_ms);
                self.effect_counts.add(fault_number, 1);
            }
        }
    }

    /// Advances every Region's clock if an `away` fault is about to end.
    fn advance_clocks_of_away_faults(&self) {
        for (_, injected) in self.active_faults() {
            let is_due = self.time.ms() - injected.since_ms == away_advance_at_ms(duration_ms(injected));
            if !is_due {
                continue;
            }
            for effect in &injected.effects {
                if let Effect::AdvanceClocksAtEnd(by_ms) = *effect {
                    for region in 0..self.inventory.region_count() {
                        // `None` credits the advance to no fault's effect count.
                        self.send_to_leader(region, None, AdminAction::AdvanceClock { by_ms });
                    }
                }
            }
        }
    }

    /// Returns each change that an active fault makes to a node's clock, with that fault and its number.
    fn clock_changes(&self) -> impl Iterator<Item = (usize, &InjectedFault, NodeLocation, ClockChange)> {
        self.active_faults().flat_map(move |(fault_number, injected)| {
            injected.effects.iter().filter_map(move |effect| match effect {
                Effect::Node(node, NodeChange::Clock(change)) => {
                    Some((fault_number, injected, self.inventory.location_of(node), *change))
                }
                _ => None,
            })
        })
    }

    /// Returns a node's machine, or `None` if the node has been removed since its fault began.
    fn find_machine(&self, node: NodeLocation) -> Option<&Rc<Machine>> {
        self.machines.iter().find(|machine| machine.location == node)
    }
}
