//! Protects a Region with one voter from large forward jumps of that voter's system clock.
//!
//! The *Region's clock* is the time in the replicated state, which advances with the timestamps of applied commands.
//! With several voters, it jumps only if a majority of their system clocks confirm the new time. A sole voter would
//! confirm its own wrong clock, and delete keys too early. So while a deletion or an expiry is scheduled, the Region's
//! clock does not follow a large jump until an operator accepts it. If the system clock is corrected instead, the
//! Region recovers automatically.

use std::time::Duration;

use keyrum_types::UnixMillis;

use crate::group::Group;

/// The largest jump that a sole voter follows.
const JUMP_MAX_MS: u64 = UnixMillis::DAY_MS;

/// How far the Region's clock may fall behind before an idle sole voter writes the time to the Raft log, so that a long
/// idle period is not mistaken for a jump.
const IDLE_MAX_MS: u64 = 3_600_000;

impl Group {
    /// Turns on the guard against large clock jumps of a sole voter. Test clusters leave it off.
    pub fn guard_clock(&self) {
        self.inner.proposer.guard_clock();
    }

    /// Returns the Region's clock, less any offset that a test has added, if `now` is more than `lag_max_ms` ahead of
    /// it and the guard applies. The guard applies if it is turned on, the group has one voter, and a deletion or an
    /// expiry is scheduled.
    fn guarded_time(&self, now: UnixMillis, lag_max_ms: u64) -> Option<UnixMillis> {
        if !self.inner.proposer.guards_clock() {
            return None;
        }
        let state = self.state();
        let region_time = UnixMillis(state.clock().0.saturating_sub(state.clock_offset_ms()));
        let is_behind = state.next_due().is_some() && now > region_time.plus_ms(lag_max_ms);
        (is_behind && self.inner.voters().len() == 1).then_some(region_time)
    }

    /// Returns the time at which the guard holds the Region's clock, or `None` if that clock may advance to `now`.
    pub(crate) fn held_time(&self, now: UnixMillis) -> Option<UnixMillis> {
        self.guarded_time(now, JUMP_MAX_MS)
    }

    /// Returns the jump of the system clock that the Region does not follow, if there is one.
    pub fn unconfirmed_clock_jump(&self) -> Option<Duration> {
        let now = self.inner.world.clock.now();
        self.held_time(now).map(|region_time| Duration::from_millis(now.0 - region_time.0))
    }

    /// Returns whether the Region has been idle for so long that the caller should propose a command, of any kind, to
    /// keep the Region's clock current.
    pub fn needs_clock_entry(&self) -> bool {
        self.guarded_time(self.inner.world.clock.now(), IDLE_MAX_MS).is_some()
    }
}
