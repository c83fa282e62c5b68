//! Applies the clock faults, which need an update in every simulation step while they are active.

use keyrum_lab::formatting::millis;
use keyrum_lab::scenario::FaultKind;
use keyrum_lab::seeded_rng::SeededRng;

use super::{Run, STEP_MS};
use crate::cluster::NodeLocation;
use crate::node::AdminAction;

/// How long before the end of an `away` fault the Regions' clocks are advanced. That fault partitions one Region from
/// the others while days pass.
const AWAY_ADVANCE_LEAD_MS: u64 = 500;

/// Returns when the clocks are advanced, relative to the start of an `away` fault. The time is a whole number of steps,
/// and at least one.
fn away_advance_at_ms(duration_ms: u64) -> u64 {
    (duration_ms.saturating_sub(AWAY_ADVANCE_LEAD_MS) / STEP_MS).max(1) * STEP_MS
}

impl Run {
    /// Sets the clocks for the next step.
    pub(crate) fn skew_clocks(&self) {
        for (fault_number, injected) in self.active_faults() {
            let (fault, node) = (&injected.fault, injected.node);
            let elapsed_ms = self.time.ms() - injected.since_ms;
            let by_ms = fault.by.map_or(0, |by| by.0);
            let duration_ms = fault.lasts.map_or(1, millis).max(1);
            let set_offset = |node: NodeLocation, ms: i64| {
                let machines = self
                    .machines
                    .iter()
                    .filter(|machine| machine.location == node);
                machines.for_each(|machine| machine.clock.set_offset_ms(ms));
            };
            match fault.kind {
                FaultKind::ClockOff => set_offset(node, by_ms),
                FaultKind::ClockJump if elapsed_ms % 200 == STEP_MS => {
                    // Every 200 ms, the clock jumps either ahead of or behind the true time.
                    let is_ahead =
                        SeededRng::new(self.seed ^ elapsed_ms, "clock jumps").percent(50);
                    set_offset(node, if is_ahead { by_ms } else { -by_ms });
                }
                FaultKind::ClockDrift => {
                    // The offset grows linearly to `by_ms` over the fault's duration. The next node drifts in the
                    // opposite direction.
                    let drift_ms = (by_ms as f64 * elapsed_ms as f64 / duration_ms as f64) as i64;
                    set_offset(node, drift_ms);
                    set_offset(self.roster.next_after(node), -drift_ms);
                }
                FaultKind::ClockRate => {
                    let on_node_ms = |ms: u64| (ms as f64 * fault.speed.unwrap_or(1.0)) as u64;
                    let step_ms = on_node_ms(elapsed_ms + STEP_MS) - on_node_ms(elapsed_ms);
                    let mut machines = self.machines.iter();
                    if step_ms != STEP_MS
                        && machines.any(|machine| machine.location == node && machine.is_running())
                    {
                        self.hosts.set_next_step_ms(&node.host(), step_ms);
                        self.effects.add(fault_number, 1);
                    }
                }
                FaultKind::Away if elapsed_ms == away_advance_at_ms(duration_ms) => {
                    let by_ms = fault.advance_ms();
                    (0..self.roster.region_count()).for_each(|region| {
                        self.send_to_leader(region, None, AdminAction::AdvanceClock { by_ms })
                    });
                }
                _ => {}
            }
        }
    }
}
