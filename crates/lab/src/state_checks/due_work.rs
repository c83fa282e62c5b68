//! The `due-work` check: a healthy Region starts a deletion, an expiry or an automatic rotation within 200 ms of its date.
//!
//! If the date has passed only because the system clock jumped, the Region has 60 seconds to notice that.

use keyrum_state::State;
use keyrum_types::UnixMillis;

use super::Finding;

/// The documented limits. Source: `docs/concepts/state-machine.md`.
const LIMIT_MS: u64 = 200;
const LIMIT_AFTER_JUMP_MS: u64 = 60_000;

/// The time to commit the work in a Region without faults.
const COMMIT_MS: u64 = 100;

/// How long a Region must have been healthy, so that it has repeated the proposals that a fault has rejected.
pub const SETTLING_MS: u64 = 2_000;

/// Follows the scheduled work of one Region.
#[derive(Debug, Default)]
pub struct DueWorkCheck {
    /// How far the leader's system clock is ahead of the run's time.
    clock_lead_ms: Option<u64>,
    /// When that last changed.
    jumped_at_ms: Option<u64>,
    /// The date of the work that is due, and since when the Region has had no excuse for it.
    overdue: Option<(UnixMillis, u64)>,
}

/// Returns the date of a Region's next deletion, expiry or automatic rotation.
pub fn next_date(state: &State) -> Option<UnixMillis> {
    [state.next_due(), state.next_rotation_due()].into_iter().flatten().min()
}

/// Returns whether a Region has applied an entry at or after the date of work that it has not done.
pub fn is_due(state: &State) -> bool {
    next_date(state).is_some_and(|date| date <= state.clock())
}

impl DueWorkCheck {
    /// Fails if work is late. `is_healthy` says whether a leader and a quorum have had no fault for [`SETTLING_MS`], and
    /// `system_time` is that leader's.
    pub fn observe(
        &mut self,
        now_ms: u64,
        state: &State,
        system_time: UnixMillis,
        is_healthy: bool,
    ) -> Result<(), Finding> {
        let lead_ms = system_time.0 - now_ms;
        if self.clock_lead_ms.replace(lead_ms).is_some_and(|earlier_ms| earlier_ms != lead_ms) {
            self.jumped_at_ms = Some(now_ms);
        }

        // Every applied entry makes the leader look at its clock.
        let excused_ms = if is_due(state) { SETTLING_MS } else { LIMIT_AFTER_JUMP_MS };
        let is_excused = !is_healthy || self.jumped_at_ms.is_some_and(|at_ms| now_ms < at_ms + excused_ms);
        let passed = next_date(state).filter(|date| *date <= state.region_time(system_time) && !is_excused);
        if passed != self.overdue.map(|(date, _)| date) {
            self.overdue = passed.map(|date| (date, now_ms));
        }

        match self.overdue {
            Some((date, since_ms)) if now_ms - since_ms > LIMIT_MS + COMMIT_MS => {
                let message = format!(
                    "a deletion, expiry or rotation was due at {date}, but a healthy leader has not done it for {} ms; \
                     the limit is {LIMIT_MS} ms",
                    now_ms - since_ms
                );
                Err(Finding::new("due-work", message))
            }
            _ => Ok(()),
        }
    }
}
