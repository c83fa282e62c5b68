//! Applies the clock faults, which need an update in every simulation step while they are active. The main loop calls
//! `skew_clocks` after each step, and clearing a fault calls `correct_clock`.
//!
//! A machine has two clocks. Offsets, jumps and drift change its *wall clock*, which dates keys and signatures. A rate
//! changes the speed of its *monotonic clock*, which drives timeouts and leases. For example, a step is 2 ms of
//! simulated time. At a rate of 1.25 it should be 2.5 ms on the node, so that clock moves by 2 ms and 3 ms in turn.
//!
//! A fault's *number* is its index in the run's list of faults. A *Region's clock* is the time in its replicated state,
//! which `AdminAction::AdvanceClock` moves ahead.

use std::rc::Rc;

use keyrum_lab::formatting::millis;
use keyrum_lab::scenario::effect::{ClockChange, Effect};
use keyrum_lab::seeded_rng::SeededRng;

use super::{Run, STEP_MS};
use crate::cluster::{NodeLocation, location_of};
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

impl Run {
    /// Sets the clocks for the next step.
    pub(crate) fn skew_clocks(&self) {
        for (fault_number, injected) in self.active_faults() {
            let elapsed_ms = self.time.ms() - injected.since_ms;
            // A drift divides by the duration, so a fault without one counts as lasting 1 ms.
            let duration_ms = injected.fault.lasts.map_or(1, millis).max(1);
            for effect in &injected.effects {
                if let Effect::Clock(node, change) = effect {
                    self.skew_clock(fault_number, location_of(node), *change, elapsed_ms, duration_ms);
                } else if let Effect::AdvanceClocksAtEnd(by_ms) = *effect
                    && elapsed_ms == away_advance_at_ms(duration_ms)
                {
                    for region in 0..self.inventory.region_count() {
                        // `None` credits the advance to no fault's effect count.
                        self.send_to_leader(region, None, AdminAction::AdvanceClock { by_ms });
                    }
                }
            }
        }
    }

    /// Sets a node's clock for the step that begins `elapsed_ms` into a fault.
    fn skew_clock(
        &self,
        fault_number: usize,
        node: NodeLocation,
        change: ClockChange,
        elapsed_ms: u64,
        duration_ms: u64,
    ) {
        let set_offset = |node: NodeLocation, ms: i64| {
            if let Some(machine) = self.find_machine(node) {
                machine.clock.set_offset_ms(ms);
            }
        };
        match change {
            ClockChange::Offset(by_ms) => set_offset(node, by_ms),
            ClockChange::Jump(by_ms) => {
                // Once per period, the clock jumps either ahead of or behind the true time. The remainder is not 0,
                // because a fault is already one step old at the first call, and must jump then.
                if elapsed_ms % JUMP_EVERY_MS == STEP_MS {
                    let is_ahead = SeededRng::new(self.seed ^ elapsed_ms, "clock jumps").percent(50);
                    set_offset(node, if is_ahead { by_ms } else { -by_ms });
                }
            }
            ClockChange::Drift(by_ms) => {
                // The offset grows linearly to `by_ms` over the fault's duration. The next node drifts in the
                // opposite direction.
                let drift_ms = (by_ms as f64 * elapsed_ms as f64 / duration_ms as f64) as i64;
                set_offset(node, drift_ms);
                set_offset(self.inventory.next_after(node), -drift_ms);
            }
            ClockChange::Rate(speed) => {
                // Rounding the total, and not each step, keeps the errors from adding up.
                let on_node_ms = |ms: u64| (ms as f64 * speed) as u64;
                let step_ms = on_node_ms(elapsed_ms + STEP_MS) - on_node_ms(elapsed_ms);
                // Only a step that differs on a running node adds to the fault's *effect count*, which shows that the
                // fault has tested something. The setting lasts for one step, so a rate needs no correction.
                if step_ms != STEP_MS && self.find_machine(node).is_some_and(|machine| machine.is_running()) {
                    self.hosts.set_next_step_ms(&node.host(), step_ms);
                    self.effect_counts.add(fault_number, 1);
                }
            }
        }
    }

    /// Corrects a node's wall clock, and returns how often the node read it while it was wrong.
    ///
    /// The clock has only one offset, so this also undoes other active faults on it. An `Offset` or a `Drift` sets its
    /// offset again after the next step, but a `Jump` only at its next jump, up to `JUMP_EVERY_MS` later.
    pub(super) fn correct_clock(&self, node: NodeLocation) -> u64 {
        let Some(machine) = self.find_machine(node) else {
            return 0;
        };
        machine.clock.set_offset_ms(0);
        machine.clock.take_skewed_reads()
    }

    /// Returns a node's machine, or `None` if the node has been removed since its fault began.
    fn find_machine(&self, node: NodeLocation) -> Option<&Rc<Machine>> {
        self.machines.iter().find(|machine| machine.location == node)
    }
}
