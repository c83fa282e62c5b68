//! Runs the Region's scheduled work, and advances the test clock.
//!
//! Time passes for the state machine only through the log. The leader therefore proposes a command whenever a key
//! deletion, a material expiry or an automatic rotation is due.
//!
//! `keyrum clock advance` moves the clocks of all Regions of a test cluster from one due date to the next. For each
//! step, it reads every Region's [`ClockOutlook`] and then calls `Scheduler::advance_clock`.
//!
//! # Rate limit on multi-Region rotation
//!
//! Automatic rotation of multi-Region keys is rate-limited, because each rotation adds several entries to the log of
//! every Region that has a replica. Without the limit, a batch of 256 rotations would delay reads for seconds. The
//! leader instead rotates 6 primary keys every 18 ms, which in practice is about 310 keys per second. Keys without
//! replicas are not rate-limited.
//!
//! Batches of 6 give the lowest p99 request latency while still exceeding 300 rotations per second. The other sizes
//! measured are 2, 3, 10 and 16. Batches of 3 use 20% more CPU time. Batches of 2 every 6 ms achieve only 260 rotations
//! per second, with higher latency.
//!
//! Trade-off: even a fast machine rotates at most 333 multi-Region keys per second. A test cluster has no such limit,
//! because someone waits for its clock to advance. Its requests are slower during a mass rotation.
//!
//! # Known limit: Encrypt latency during mass rotation
//!
//! Even with the rate limit, Encrypt's p99 latency can double or triple while thousands of multi-Region keys rotate.
//! With six or nine nodes on two cores, requests wait for a CPU even though the cores are
//! idle more than half of the time.
//!
//! Of the slow Encrypt requests (over 0.6 ms), 60% spend most of their time waiting for the leader to confirm its
//! leadership with the followers. A thread that handles this check wakes up but gets no CPU, because Linux lets a
//! running background thread finish its time slice. Another 10% wait for the leader to apply log entries.
//!
//! The most effective remedy is to shorten the background work that reads wait for. Reads are blocked while a node
//! applies log entries, so the node decodes the entries before that step and writes the event history after it. Keyrum
//! also serializes byte strings in bulk, and uses only one background thread per two cores.
//!
//! Other scheduler settings would also help: nice 10 for background threads, and 0.1 ms time slices for request
//! threads. With two Regions, rotation would then raise p99 latency by a factor of 1.8 instead of 1.8 to 2.4. With
//! three Regions, the factor would be 1.7 to 1.9 instead of 2.2 to 3.2. Keyrum does not use these settings, because
//! writes on a busy machine would be much slower (see "Thread pools" in `crates/runtime/README.md`). Users run tests on
//! a machine that is busy with a build more often than they rotate 10,000 keys.
//!
//! These changes have no measurable effect on that latency:
//!
//! - giving all threads shorter scheduler time slices
//! - handling large log entries on a dedicated thread
//! - serving reads from a copy of the state while entries are applied, which slows down applying because data shared
//!   with the copy must be duplicated
//! - running two or eight leadership checks for reads concurrently
//! - staggering the message deliveries to different Regions
//! - pinning background threads to one core
//! - using a single request thread
//! - moving sockets to the background threads that read them

pub(crate) mod held_rotations;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyrum_consensus::{Group, ReadMode};
use keyrum_runtime::World;
use keyrum_state::{Command, FEATURE_LEVEL_SUPPORTED, KeyRef, State, command};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{KeyState, Region, RotationKind, UnixMillis};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::faults::FaultEffects;
use crate::faults::propagation::stores_in_transition;
use crate::log::LogClient;
use crate::multi_region::Replication;
use crate::operations::last_use::UseRecorder;
use crate::operations::rotation::due_rotations;
use crate::secrets::Secrets;
use crate::{ServiceError, Settings};

/// The minimum time between two checks for due work. Checking after every command would slow down a busy Region.
const POLL_MS_MIN: u64 = 200;

/// The maximum sleep while work is scheduled. Timers stop while a machine is suspended, but its wall clock does not.
const POLL_MS_MAX: u64 = 60_000;

/// How long to wait after due work could not be proposed, or turned out not to be due yet.
const RETRY_MS: u64 = 1_000;

/// How long to wait before asking again the nodes that have not reported which feature level they support.
const FEATURE_LEVEL_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long startup waits for the latest feature level.
const FEATURE_LEVEL_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of families (multi-Region primary keys with their replicas) in a batch of rotations. Reads in every Region
/// wait while the resulting entries are applied.
const FAMILIES_PER_BATCH: usize = 6;
const FAMILIES_PER_TEST_BATCH: usize = 64;

/// The interval between two such batches, if they are rate-limited.
const FAMILY_ROTATION_INTERVAL: Duration = Duration::from_millis(18);

/// How long advancing the clock waits for the resulting work in other Regions, so that an unreachable Region cannot
/// block it.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The minimum time between two scans of the material cache for keys that are no longer usable.
const EVICTION_INTERVAL_MS: u64 = 5_000;

/// The latest time to which a Region's clock may be advanced: 9999-12-31T23:59:59Z. Clients cannot parse later dates,
/// and the clock never goes back.
pub const CLOCK_MAX: UnixMillis = UnixMillis(253_402_300_799_000);

/// Due dates that are at most this far apart share one step of a clock advance. Keys that a test creates one after
/// another would otherwise need a step each.
pub const CLOCK_STEP_WINDOW_MS: u64 = 60_000;

/// A request for a [`ClockOutlook`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ClockOutlookQuery {
    /// The request fails if the clock cannot advance by this many milliseconds.
    pub planned_ms: u64,
    /// If set, the response counts the automatic rotations after this time, by the Region's clock.
    pub rotations_since_ms: Option<u64>,
}

/// A Region's upcoming work and message counters, from which a clock advance chooses its next step.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ClockOutlook {
    /// The time of the Region's last command, in milliseconds since 1970.
    pub clock_ms: u64,
    /// The time until the next deletion or expiry is due, along with those in the following [`CLOCK_STEP_WINDOW_MS`].
    pub deletions_in_ms: Option<u64>,
    /// The time until the next automatic rotation is due, along with those in the following [`CLOCK_STEP_WINDOW_MS`].
    pub rotations_in_ms: Option<u64>,
    /// The number of the last message to each other Region that no `hold` fault blocks.
    pub sent: BTreeMap<Region, u64>,
    /// The number of the last message from each other Region that was applied.
    pub received: BTreeMap<Region, u64>,
    /// Whether an `outage` fault blocks all messages from and to the Region.
    pub has_outage: bool,
    /// The number of keys that were rotated automatically after the query's time.
    pub keys_rotated: u64,
    /// The number of automatic rotations that started after the query's time, and are waiting for other Regions.
    pub rotations_waiting: u64,
    /// The `hold_transient` setting, in milliseconds.
    pub hold_transient_ms: u64,
    /// How many custom key stores are connecting or disconnecting.
    pub stores_in_transition: usize,
}

/// The result of advancing a Region's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockAdvanced {
    /// The Region's new time.
    pub now: UnixMillis,
    /// The number of keys that were deleted because their waiting period ended.
    pub keys_deleted: u64,
    /// The number of keys that were rotated because their rotation date was reached.
    pub keys_rotated: u64,
    /// The number of keys whose rotation has started and is waiting for other Regions.
    pub rotations_waiting: u64,
}

/// Runs the work that becomes due by the Region's clock, and advances that clock in a test cluster.
pub struct Scheduler {
    group: Group,
    pub(crate) world: World,
    pub(crate) faults: Arc<FaultEffects>,
    pub(crate) secrets: Arc<Secrets>,
    pub(crate) log: Arc<LogClient>,
    pub(crate) replication: Arc<Replication>,
    pub(crate) uses: Arc<UseRecorder>,
    test_clock: bool,
    /// Held while this node runs due deletions, expirations and rotations.
    due_work_lock: tokio::sync::Mutex<()>,
}

impl Scheduler {
    pub(crate) fn new(
        group: &Group,
        world: &World,
        settings: &Settings,
        log: &Arc<LogClient>,
        replication: &Arc<Replication>,
        uses: &Arc<UseRecorder>,
    ) -> Arc<Self> {
        Arc::new(Self {
            group: group.clone(),
            world: world.clone(),
            faults: log.faults.clone(),
            secrets: log.secrets.clone(),
            log: log.clone(),
            replication: replication.clone(),
            uses: uses.clone(),
            test_clock: settings.test_clock,
            due_work_lock: tokio::sync::Mutex::default(),
        })
    }

    /// Runs the node's background work until the node stops, and sleeps while there is none.
    ///
    /// The leader raises the feature level and proposes scheduled work when it is due. Every node evicts the cached
    /// material of unusable keys, and records key usage.
    pub async fn run_clock(&self) {
        tokio::select! {
            _ = self.group.stopped() => {}
            () = self.keep_feature_level_current() => {}
            () = self.run_scheduler() => {}
            () = self.uses.commit_uses_periodically() => {}
        }
    }

    /// While this node leads, raises the feature level (the version of the state machine rules) to the highest one that
    /// every node supports. It does so immediately, so that a new Region's first requests do not run under older rules.
    async fn keep_feature_level_current(&self) {
        let group = &self.group;
        let mut leader = group.leader();
        loop {
            leader.borrow_and_update();
            let done = !group.is_leader() || group.raise_feature_level().await;
            let retry =
                async { if done { std::future::pending().await } else { sleep(FEATURE_LEVEL_RETRY_INTERVAL).await } };
            let changed = tokio::select! {
                changed = leader.changed() => changed,
                () = retry => Ok(()),
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Returns the time by the Region's clock.
    pub(crate) fn region_time(&self) -> UnixMillis {
        self.group.state().region_time(self.world.clock.now())
    }

    /// Returns whether the system clock has jumped, and the Region's clock has not followed it yet.
    pub(crate) fn has_unconfirmed_jump(&self) -> bool {
        self.group.unconfirmed_clock_jump().is_some()
    }

    /// Waits until this node has applied the latest feature level. Gives up after 2 seconds, because another node's
    /// binary may not support that level.
    pub async fn wait_for_latest_feature_level(&self) {
        let group = &self.group;
        let mut applied = group.applied();
        let is_latest = |_: &_| group.state().feature_level() >= FEATURE_LEVEL_SUPPORTED;
        let _ = timeout(FEATURE_LEVEL_TIMEOUT, applied.wait_for(is_latest)).await;
    }

    /// Proposes scheduled work when it is due, if this node leads, and evicts unusable material from the cache.
    async fn run_scheduler(&self) {
        let group = &self.group;
        let mut applied = group.applied();
        let mut leader = group.leader();
        let mut faults = self.faults.fault_changes();
        let mut evict_at = Instant::now();
        let mut was_suspended = false;
        let mut was_leader = false;

        loop {
            applied.borrow_and_update();
            leader.borrow_and_update();

            // Scan the cache if that is due. Otherwise wake up for it later, so that it is also scanned after the last
            // change. `wait_ms` is the time until the next wake-up, and `None` means that only a change wakes the loop.
            let mut wait_ms = if Instant::now() >= evict_at {
                self.evict_unusable_material(&group.state());
                evict_at = Instant::now() + Duration::from_millis(EVICTION_INTERVAL_MS);
                None
            } else {
                (self.secrets.materials().len() > 0).then_some(EVICTION_INTERVAL_MS)
            };

            let is_suspended = group.is_leader() && group.unconfirmed_clock_jump().is_some();
            if is_suspended && !was_suspended {
                tracing::warn!(region = %self.group.region(), "the system clock is more than a day ahead of the Region's clock, and \
                    no other voter can confirm it, so key deletion, expiry and automatic rotation are suspended. Correct the \
                    system clock, or run `keyrum clock accept REGION` if it is right");
            }
            was_suspended = is_suspended;
            let has_taken_over = !std::mem::replace(&mut was_leader, group.is_leader());

            // Unless it is suspended, the leader proposes the due work and computes when to check again.
            if is_suspended {
                wait_ms = Some(RETRY_MS);
            } else if group.is_leader() {
                if group.needs_clock_entry() {
                    // An idle Region needs an occasional entry to keep its clock current. If this fails, the next
                    // iteration retries it.
                    let _ = self.log.propose_as_region(Command::Tick(command::Tick)).await;
                }

                // Do not hold a view of the state while sleeping, because it would keep deleted data in memory.
                let due = due_in_ms(&group.state(), self.world.clock.now());
                if planted::is(Bug::InheritedWorkDelayed) && has_taken_over && due == Some(0) {
                    sleep(Duration::from_millis(POLL_MS_MAX)).await;
                }
                let next_poll_ms = match due {
                    Some(0) => match self.run_due_work().await {
                        // Nothing happened, because the work is not due yet by the clocks of a majority.
                        Ok(0) => Some(RETRY_MS),
                        Ok(_) => continue,
                        Err(error) => {
                            tracing::debug!(%error, "cannot write to the Raft log to run the key deletions, \
                                expirations or rotations that are due");
                            Some(RETRY_MS)
                        }
                    },
                    later => later.map(|ms| ms.min(POLL_MS_MAX)),
                };
                wait_ms = wait_ms.into_iter().chain(next_poll_ms).min();
            }
            if group.is_leader() {
                match self.complete_released_rotations().await {
                    Ok(0) => {}
                    Ok(_still_waiting) => wait_ms = Some(0),
                    Err(_) => wait_ms = Some(RETRY_MS),
                }
            }

            // Sleep until an entry is applied, the leader or the faults change, or `wait_ms` has passed.
            sleep(Duration::from_millis(POLL_MS_MIN)).await;
            let later = async {
                match wait_ms {
                    Some(ms) => drop(timeout(Duration::from_millis(ms), faults.changed()).await),
                    None => faults.changed().await,
                }
            };
            let changed = tokio::select! {
                changed = applied.changed() => changed,
                changed = leader.changed() => changed,
                () = later => Ok(()),
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Evicts the cached material of keys that are neither Enabled nor Updating.
    fn evict_unusable_material(&self, state: &State) {
        self.secrets.materials().retain_keys(|key| {
            let state = state.key(key).map(|key| state.effective_state(key));
            matches!(state, Some(KeyState::Enabled | KeyState::Updating))
        });
    }

    /// Returns the Region's upcoming work and message counters. Fails if the planned advance would be rejected.
    pub async fn clock_outlook(&self, query: &ClockOutlookQuery) -> Result<ClockOutlook, ServiceError> {
        let mut state = self.state_to_advance(query.planned_ms).await?;
        // An advance outlasts the required waits, and a pending rotation would hide its key's next rotation date.
        // A Region without keys has no wait, and must not end those of others when it joins and catches up with them.
        if let Some(waits) = self.faults.required_waits()
            && state.all_keys().next().is_some()
        {
            waits.end_current();
            self.finish_rotations().await?;
            state = self.group.state();
        }

        let now = state.region_time(self.world.clock.now());
        let window_end = |first: UnixMillis| first.plus_ms(CLOCK_STEP_WINDOW_MS);
        let deletions = state.next_due().and_then(|first| state.last_due_by(window_end(first)));
        let rotations = state.next_rotation_due().and_then(|first| state.rotations_due_by(window_end(first)).last());
        let mut outlook = ClockOutlook {
            has_outage: self.faults.has_kms_outage(),
            clock_ms: state.clock().0,
            deletions_in_ms: deletions.map(|due| due.0.saturating_sub(now.0)),
            rotations_in_ms: rotations.map(|(_, due)| due.0.saturating_sub(now.0)),
            hold_transient_ms: u64::try_from(self.faults.hold().setting.as_millis()).unwrap_or(u64::MAX),
            stores_in_transition: stores_in_transition(&state),
            ..ClockOutlook::default()
        };

        for region in state.peer_regions() {
            let sent = self.faults.deliverable_through(&state, region);
            let received = state.channel(region).cursor;
            outlook.sent.insert(region.clone(), sent);
            outlook.received.insert(region.clone(), received);
        }

        if let Some(since_ms) = query.rotations_since_ms {
            let counts = |kind, at: UnixMillis| kind == RotationKind::Automatic && at.0 > since_ms;
            for rotation in state.own_rotations() {
                let mut completed = rotation.rotations.iter().rev();
                let pending = rotation.pending.as_ref();
                outlook.keys_rotated += u64::from(completed.any(|done| counts(done.kind, done.at)));
                outlook.rotations_waiting +=
                    u64::from(pending.is_some_and(|pending| counts(pending.kind, pending.started)));
            }
        }
        Ok(outlook)
    }

    /// Returns the latest state, if the clock may advance by `by_ms` milliseconds.
    async fn state_to_advance(&self, by_ms: u64) -> Result<Arc<State>, ServiceError> {
        if !self.test_clock {
            return Err(ServiceError::ClockNotForTests);
        }
        let state = self.group.read(ReadMode::Linearizable).await?;
        check_advance_limit(&state, self.world.clock.now(), by_ms)?;
        Ok(state)
    }

    /// Advances the Region's clock permanently, and returns once all work that became due is done. This works only in
    /// test clusters, and not past [`CLOCK_MAX`].
    ///
    /// The limit is enforced here and not by the command, whose meaning is fixed by existing logs. Concurrent calls can
    /// therefore exceed it together.
    pub async fn advance_clock(&self, by_ms: u64) -> Result<ClockAdvanced, ServiceError> {
        let (before, after) = self.advance_and_run_due_work(by_ms).await?;
        Ok(summarize_advance(&before, &after))
    }

    /// Advances the clock, and also waits for other Regions: until multi-Region keys are rotated, and every primary
    /// key's Region knows about deleted replicas. This serves the callers that move a single Region in one jump.
    pub async fn advance_clock_and_settle(&self, by_ms: u64) -> Result<ClockAdvanced, ServiceError> {
        let (before, after) = self.advance_and_run_due_work(by_ms).await?;
        let settled = timeout(SETTLE_TIMEOUT, self.wait_until_settled(&before, &after)).await;
        // A timeout is not an error, because the summary reports the rotations that are still waiting.
        settled.unwrap_or(Ok(()))?;
        Ok(summarize_advance(&before, &self.group.state()))
    }

    /// Waits until other Regions have received the messages sent between the two states, and have done their part of
    /// the rotations that were due. Does not wait for rotations while the injected `hold` fault delays their messages.
    async fn wait_until_settled(&self, before: &State, after: &State) -> Result<(), ServiceError> {
        let group = &self.group;
        for region in after.peer_regions() {
            let sent = after.outbox_after(region, before.channel(region).sent);
            let keys = Vec::from_iter(sent.filter_map(|(_, message)| message.key()));
            self.replication.wait_until_received(region, &keys).await;
        }
        let mut applied = group.applied();
        loop {
            applied.borrow_and_update();
            if waiting_rotations(before, &group.state()).all(|key| self.faults.is_key_held(key)) {
                return Ok(());
            }
            let changed = applied.changed().await;
            changed.map_err(|_| ServiceError::OutcomeUnknown)?;
        }
    }

    /// Advances the clock and runs the work that became due. Returns the states from before and after.
    async fn advance_and_run_due_work(&self, by_ms: u64) -> Result<(Arc<State>, Arc<State>), ServiceError> {
        let group = &self.group;
        let before = self.state_to_advance(by_ms).await?;
        self.log.propose_as_region(Command::AdvanceClock(command::AdvanceClock { by_ms })).await?;
        loop {
            let state = group.read(ReadMode::Linearizable).await?;
            // Use the time of the last command, because no later command can have an earlier one.
            if next_due(&state).is_none_or(|due| due > state.clock()) {
                return Ok((before, state));
            }
            drop(state);
            self.run_due_work().await?;
        }
    }

    /// Commits what [`run_clock`](Self::run_clock) would commit a little later: this node's uses of keys and, on the
    /// leader, the work that is due. Writes nothing if there is none.
    pub async fn commit_pending(&self) -> Result<(), ServiceError> {
        self.uses.commit_uses().await?;
        // A batch without events ends the loop, even if the work is overdue by this node's clock alone.
        while self.group.is_leader() && !self.has_unconfirmed_jump() && self.run_due_work().await? > 0 {}
        Ok(())
    }

    /// Runs a bounded batch of the due work, and returns the number of resulting events.
    async fn run_due_work(&self) -> Result<usize, ServiceError> {
        // Without this lock, two concurrent calls on this node would propose the same work.
        let _guard = self.due_work_lock.lock().await;
        let started = Instant::now();

        let (has_deletions, rotations, has_multi_region_keys) = {
            let state = self.group.state();
            let time = state.region_time(self.world.clock.now());
            let has_deletions = state.next_due().is_some_and(|due| due <= time);
            let families_max = if self.test_clock { FAMILIES_PER_TEST_BATCH } else { FAMILIES_PER_BATCH };
            let due = due_rotations(&state, time, families_max);
            let has_multi_region_keys = due.iter().any(|(key, _)| state.family(*key).is_some());
            (has_deletions, due, has_multi_region_keys)
        };

        let mut event_count = 0;
        if has_deletions {
            event_count += self.log.propose_as_region(Command::Tick(command::Tick)).await?.len();
        }
        // Only the leader rotates keys that have replicas, so that the rate limit holds for the whole Region.
        if !rotations.is_empty() && (!has_multi_region_keys || self.group.is_leader()) {
            let rotations = self.prepare_rotations(rotations);
            let command = Command::RotateKeys(command::RotateKeys { rotations });
            event_count += self.log.propose_as_region(command).await?.len();
        }

        // A follower only waits for the leader's batches, so it pauses in a test cluster too.
        let is_rate_limited = has_multi_region_keys && !(self.test_clock && self.group.is_leader());
        if is_rate_limited && due_in_ms(&self.group.state(), self.world.clock.now()) == Some(0) {
            sleep_until(started + FAMILY_ROTATION_INTERVAL).await;
        }
        Ok(event_count)
    }
}

/// Summarizes what advancing the clock did, by comparing states. The events of this call's own proposals would be
/// incomplete, because the leader also proposes the work as soon as it is due.
fn summarize_advance(before: &State, after: &State) -> ClockAdvanced {
    let now = after.clock();
    let deleted = before.deletions_due_by(now).filter(|key| after.key(*key).is_none());
    let rotation_count = |state: &State, key: KeyRef| {
        let rotation = state.rotation(key);
        rotation.map_or(0, |rotation| rotation.rotations.len())
    };
    let due = before.rotations_due_by(now).map(|(key, _)| key);
    let rotated = due.filter(|key| rotation_count(after, *key) > rotation_count(before, *key));
    ClockAdvanced {
        now,
        keys_deleted: deleted.count() as u64,
        keys_rotated: rotated.count() as u64,
        rotations_waiting: waiting_rotations(before, after).count() as u64,
    }
}

/// Returns the keys whose rotation became due between the two states, and still waits for other Regions.
fn waiting_rotations(before: &State, after: &State) -> impl Iterator<Item = KeyRef> {
    let due = before.rotations_due_by(after.clock()).map(|(key, _)| key);
    due.filter(|key| {
        let rotation = after.rotation(*key);
        rotation.is_some_and(|rotation| rotation.pending.is_some())
    })
}

/// Returns the time of the next deletion, expiry or automatic rotation.
fn next_due(state: &State) -> Option<UnixMillis> {
    let dates = [state.next_due(), state.next_rotation_due()];
    dates.into_iter().flatten().min()
}

/// Returns the time until the next work is due by the Region's clock, given the system time. Returns `None` if nothing
/// is scheduled.
fn due_in_ms(state: &State, system_time: UnixMillis) -> Option<u64> {
    let due = next_due(state)?;
    Some(due.0.saturating_sub(state.region_time(system_time).0))
}

/// Checks that advancing the clock by `by_ms` would not pass [`CLOCK_MAX`], given the system time.
fn check_advance_limit(state: &State, system_time: UnixMillis, by_ms: u64) -> Result<(), ServiceError> {
    let left_ms = CLOCK_MAX.0.saturating_sub(state.region_time(system_time).0);
    if by_ms <= left_ms { Ok(()) } else { Err(ServiceError::ClockTooFar { left_ms }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a clock that is advanced to dates that clients cannot parse, and an off-by-one error in the limit.
    #[test]
    fn a_clock_is_not_moved_past_the_year_9999() {
        let state = State::new("us-east-1".parse().unwrap());
        let system_time = UnixMillis(1_700_000_000_000);
        let left_ms = CLOCK_MAX.0 - system_time.0;
        check_advance_limit(&state, system_time, 1).unwrap();
        check_advance_limit(&state, system_time, left_ms).unwrap();
        for by_ms in [left_ms + 1, u64::MAX] {
            let error = check_advance_limit(&state, system_time, by_ms).unwrap_err();
            assert!(matches!(error, ServiceError::ClockTooFar { left_ms: left } if left == left_ms), "{error}");
        }
        let beyond = UnixMillis(CLOCK_MAX.0 + 1);
        assert!(check_advance_limit(&state, beyond, 1).is_err());
    }
}
