//! Prolongs the transient key states Creating and Updating, so that applications that wait or retry can be tested.
//!
//! This module implements the `hold_transient` setting, which gives these states a minimum duration. The `hold` fault,
//! which prolongs them until it is cleared, is in [`fault`].
//!
//! [`Family`](keyrum_state::Family) defines the terms for a multi-Region key.
//!
//! A message from another Region ends each transient state, so the receiving node delays that message. It tries each
//! delivery on a copy of its state, and commits only the messages before the first one that would end such a state too
//! early. The delay counts from the message's first arrival. Three kinds of messages are delayed:
//!
//! - a new replica's first confirmation to the primary Region, after which the primary's definition enables the replica
//! - the definition that promotes a replica to primary during UpdatePrimaryRegion
//! - the first definition that the old primary receives from the new primary
//!
//! With [`RequiredWaits`], so are the replicas' confirmations of an on-demand rotation's new material.
//!
//! The sender defers a delayed message, so that it does not delay other keys. A key's own messages stay in order, so an
//! UpdatePrimaryRegion request can still wait for one of them. If the delay exceeds 4.8 seconds, the request may fail
//! with `outcome unknown`. A message that rejects an UpdatePrimaryRegion is never delayed on purpose, because a request
//! is waiting for it.
//!
//! Advances of the receiving Region's clock count toward the delay. It is tracked only in memory, so it starts over if
//! the receiving node fails.

mod fault;
mod required;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use keyrum_runtime::lock;
use keyrum_state::{Event, Family, FamilyChange, KeyRef, Stamp, State};
use keyrum_types::{KeyState, MaterialId, Region, RotationKind};
use tokio::time::Instant;

pub(crate) use fault::HoldCapture;
pub use required::{RequiredWaits, SuspendedWaits};

/// How long each of the [`RequiredWaits`] lasts without the `hold_transient` setting.
const REQUIRED_WAIT: Duration = Duration::from_secs(2);

/// How long a message's first arrival is remembered after its delay has ended.
const ARRIVAL_RETENTION: Duration = Duration::from_secs(60);

/// Identifies one period that a key spends in a transient state, as distinct from its earlier and later ones.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum TransientPeriod {
    /// The Creating state of a replica in another Region. The `Stamp` is the replica's incarnation, which distinguishes
    /// it from earlier, deleted replicas in that Region.
    Creating(KeyRef, Region, Stamp),
    /// The Updating state of this Region's key, identified by its incarnation and its epoch, a counter that grows when
    /// the primary Region changes. A definition can end this state only once per epoch.
    Updating(KeyRef, Stamp, u64),
    /// A pending on-demand rotation, identified by its new material.
    Rotating(KeyRef, MaterialId),
}

/// The start of a delay toward which both real time and the advances of the Region's clock count.
#[derive(Clone, Copy)]
pub(crate) struct HoldStart {
    at: Instant,
    clock_offset_ms: u64,
}

impl HoldStart {
    pub(crate) fn now(state: &State) -> Self {
        Self { at: Instant::now(), clock_offset_ms: state.clock_offset_ms() }
    }

    /// Returns how much is left of a delay of this `duration`.
    pub(crate) fn remaining(self, duration: Duration, state: &State) -> Duration {
        let advanced = Duration::from_millis(state.clock_offset_ms().saturating_sub(self.clock_offset_ms));
        duration.saturating_sub(self.at.elapsed() + advanced)
    }
}

/// Tracks when each delayed message first arrived.
pub(crate) struct TransientHold {
    /// The `hold_transient` setting.
    pub(crate) setting: Duration,
    pub(crate) required_waits: Option<RequiredWaits>,
    first_arrivals: Mutex<BTreeMap<TransientPeriod, HoldStart>>,
    /// The Region's time at the last `settle`, the control operation that completes pending propagation. Rotations up
    /// to that time are no longer reported as in progress.
    pub(crate) settled_at_ms: AtomicU64,
}

impl TransientHold {
    pub(crate) fn new(setting: Duration, required_waits: Option<RequiredWaits>) -> Self {
        Self { setting, required_waits, first_arrivals: Mutex::default(), settled_at_ms: AtomicU64::new(0) }
    }

    /// Returns the minimum duration of a key's transient state. Zero disables the delay.
    pub(crate) fn duration(&self) -> Duration {
        if self.setting.is_zero() && self.required_waits.is_some() { REQUIRED_WAIT } else { self.setting }
    }

    /// Returns the number of the first message that must wait, given the events that the delivery would cause.
    ///
    /// This also starts the delays of the later messages, so that the delays run concurrently.
    pub(crate) fn first_held(&self, state: &State, events: &[Event]) -> Option<u64> {
        self.forget_old_arrivals();
        let mut first = None;
        for (number, period) in ended_periods(state, events) {
            if self.must_continue(state, period) {
                first = first.or(Some(number));
            }
        }
        first
    }

    /// Returns those of the pending rotations that have lasted long enough. Their keys have no replicas, and so no
    /// message to delay.
    pub(crate) fn elapsed_rotations(
        &self,
        state: &State,
        pending: &[(KeyRef, MaterialId)],
    ) -> Vec<(KeyRef, MaterialId)> {
        self.forget_old_arrivals();
        let pending = pending.iter().copied();
        pending
            .filter(|&(key, material)| !self.must_continue(state, TransientPeriod::Rotating(key, material)))
            .collect()
    }

    /// Returns whether it is too early to end a period. The first call for a period starts its delay.
    fn must_continue(&self, state: &State, period: TransientPeriod) -> bool {
        if matches!(period, TransientPeriod::Rotating(..)) && self.required_waits.is_none() {
            return false;
        }

        let since = *lock(&self.first_arrivals).entry(period).or_insert_with(|| HoldStart::now(state));
        let is_skipped = self.required_waits.as_ref().is_some_and(|waits| waits.is_skipped(since.at));
        !since.remaining(self.duration(), state).is_zero() && !is_skipped
    }

    fn forget_old_arrivals(&self) {
        let now = Instant::now();
        lock(&self.first_arrivals).retain(|_, since| now < since.at + self.duration() + ARRIVAL_RETENTION);
    }
}

/// Returns the transient states that these events end, each with the number of the message that ends it.
fn ended_periods(state: &State, events: &[Event]) -> Vec<(u64, TransientPeriod)> {
    // Each key's state and family after the events seen so far.
    let mut families: BTreeMap<KeyRef, (KeyState, &Family)> = BTreeMap::new();
    // The number of the message that caused the current event. A `MessageApplied` event precedes each message's other
    // events.
    let mut number = 0;
    let mut periods = Vec::new();

    for event in events {
        match event {
            Event::MessageApplied { number: message_number, .. } => number = *message_number,
            Event::KeyReplicated { key, family, .. } => {
                families.insert(key.reference(), (key.state, family));
            }
            Event::FamilyChanged { key, change, family, state: new_state, .. } => {
                let before = families
                    .get(key)
                    .copied()
                    .or_else(|| state.key(*key).zip(state.family(*key)).map(|(key, family)| (key.state, &**family)));
                let period = before.and_then(|before| ended_period(*key, change, before, *new_state));
                periods.extend(period.map(|period| (number, period)));
                families.insert(*key, (*new_state, family));

                // Delay each confirmation, and not only the last one, because two Regions may deliver theirs at once.
                if matches!(change, FamilyChange::Confirmed { .. })
                    && let Some(rotation) = state.rotation(*key)
                    && let Some(pending) = &rotation.pending
                    && pending.kind == RotationKind::OnDemand
                {
                    periods.push((number, TransientPeriod::Rotating(*key, pending.material.id)));
                }
            }
            _ => {}
        }
    }
    periods
}

/// Returns the transient state that one change ends, if the change must be delayed.
fn ended_period(
    key: KeyRef,
    change: &FamilyChange,
    (old_state, family): (KeyState, &Family),
    new_state: KeyState,
) -> Option<TransientPeriod> {
    match change {
        FamilyChange::Confirmed { region } => {
            let entry = family.roster.get(region)?;
            let creating = entry.confirmed.is_empty();
            creating.then(|| TransientPeriod::Creating(key, region.clone(), entry.incarnation))
        }
        // This Region's key became the primary, or applied a definition from the primary.
        FamilyChange::SteppedUp | FamilyChange::DefinitionApplied => {
            let updating = old_state == KeyState::Updating && new_state != KeyState::Updating;
            updating.then_some(TransientPeriod::Updating(key, family.incarnation, family.stamp.epoch))
        }
        _ => None,
    }
}
