//! Implements the `hold` fault: transient key states, such as Creating, last until the fault is cleared, or until the
//! `step` control operation ends them message by message.
//!
//! The sending Region's courier (the task that delivers numbered messages to another Region) does not send a message
//! that would advance a transient state. It defers such a message when those of other keys wait behind it.
//!
//! The messages that ReplicateKey and UpdatePrimaryRegion wait for are not held, so both requests return. A key's
//! messages keep their order, so its earlier messages to that Region are then delivered too. Whether a message is held
//! depends only on the contents of the outbox, never on time.
//!
//! The rotation of a single-Region key is one command, so there is no message to hold. For such a key, the fault
//! changes only the responses of GetKeyRotationStatus and ListKeyRotations, unless it has the option
//! [`pending_rotations`](crate::clock::held_rotations).

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex};

use keyrum_peers::faults::{CapturedFault, Fault, HeldKey};
use keyrum_runtime::lock;
use keyrum_state::{Feature, KeyRef, Message, State};
use keyrum_types::{MaterialId, Region};
use tokio::sync::watch;

use crate::faults::FaultEffects;

/// What a node records while the `hold` fault is active.
pub(crate) struct HoldCapture {
    /// The only key that is held, or `None` if all keys are.
    key: Option<HeldKey>,
    pending_rotations: bool,
    /// The state when the fault was injected. Its messages and rotations are not held.
    state_at_injection: Arc<State>,
    /// The number of the last message that `step` has released, for each Region.
    released: Mutex<BTreeMap<Region, u64>>,
}

impl HoldCapture {
    pub(crate) fn new(before: Arc<State>, key: Option<HeldKey>, pending_rotations: bool) -> Self {
        Self { key, pending_rotations, state_at_injection: before, released: Mutex::default() }
    }

    fn covers(&self, key: KeyRef) -> bool {
        let held = self.key.as_ref();
        held.is_none_or(|held| held.matches(key.account, key.id))
    }

    /// Returns the number of the last message to a Region that is exempt from the hold, because `step` released it or
    /// because it was sent before the fault.
    fn released_through(&self, to: &Region) -> u64 {
        let stepped = lock(&self.released).get(to).copied();
        stepped.unwrap_or(0).max(self.state_at_injection.channel(to).sent)
    }
}

/// Returns whether a message creates a replica in the Region `to`, which a roster entry with `initial_settings` shows.
/// Deciding by message type alone would depend on when the outbox was trimmed.
fn creates_replica(message: &Message, to: &Region) -> bool {
    let (Message::Definition { definition, .. }
    | Message::FirstDefinition { definition, .. }
    | Message::ImportedDefinition { definition, .. }) = message
    else {
        return false;
    };
    let entry = definition.roster.get(to);
    entry.is_some_and(|entry| entry.initial_settings.is_some())
}

/// Notifies a task when the node's faults change.
pub(crate) struct FaultChanges(Option<watch::Receiver<u64>>);

impl FaultChanges {
    /// Waits for a change since the last call. Outside test clusters, it waits forever.
    pub(crate) async fn changed(&mut self) {
        if let Some(changes) = &mut self.0
            && changes.changed().await.is_ok()
        {
            return;
        }
        pending().await
    }
}

impl FaultEffects {
    /// Returns the data and the handle of each active `hold` fault, oldest first.
    fn active_holds(&self) -> Vec<(Arc<HoldCapture>, CapturedFault)> {
        let faults = self.injected.iter();
        faults
            .flat_map(|faults| faults.captured_faults(|fault| matches!(fault, Fault::Hold { .. })))
            .filter_map(|hold| Some((hold.capture.clone().downcast().ok()?, hold)))
            .collect()
    }

    /// Returns whether a hold covers this key.
    pub(crate) fn is_key_held(&self, key: KeyRef) -> bool {
        self.active_holds().iter().any(|(hold, _)| hold.covers(key))
    }

    /// Returns a hold that keeps this key's on-demand rotations pending, if there is one.
    pub(crate) fn rotation_hold(&self, key: KeyRef) -> Option<CapturedFault> {
        let mut holds = self.active_holds().into_iter();
        holds.find_map(|(hold, fault)| (hold.pending_rotations && hold.covers(key)).then_some(fault))
    }

    /// Returns the pending rotations whose hold has ended, each with its new material.
    pub(crate) fn released_rotations(&self, state: &State) -> Vec<(KeyRef, MaterialId)> {
        if !state.has(Feature::HeldRotations) {
            return Vec::new();
        }
        state.held_rotations().filter(|(key, _)| self.rotation_hold(*key).is_none()).collect()
    }

    pub(crate) fn fault_changes(&self) -> FaultChanges {
        let faults = self.injected.as_ref();
        FaultChanges(faults.map(|faults| faults.changes()))
    }

    /// Waits until every remaining hold is limited to one key.
    pub(crate) async fn wait_until_hold_cleared(&self) {
        let mut changes = self.fault_changes();
        while let Some((_, fault)) = self.active_holds().into_iter().find(|(hold, _)| hold.key.is_none()) {
            fault.count_effect();
            changes.changed().await;
        }
    }

    /// Returns the numbers of the held messages to a Region that follow number `after`, in ascending order.
    ///
    /// Only messages that can be deferred are held. The others move a key's primary Region, reconcile a multi-Region
    /// key or replicate an identity, or precede such a message of their key.
    pub(crate) fn held_messages(&self, state: &State, to: &Region, after: u64) -> Vec<u64> {
        let holds = self.active_holds();
        if holds.is_empty() {
            return Vec::new();
        }
        state.deferrable(to, after, |number, message| {
            let Some(key) = message.key() else { return false };
            if creates_replica(message, to) {
                return false;
            }
            let hold = holds.iter().find(|(hold, _)| hold.covers(key) && number > hold.released_through(to));
            hold.inspect(|(_, fault)| fault.count_effect()).is_some()
        })
    }

    /// Returns the number of the last message to a Region that will be delivered despite the `hold` faults.
    pub(crate) fn deliverable_through(&self, state: &State, to: &Region) -> u64 {
        let held = self.held_messages(state, to, 0);
        let Some(first_held) = held.first() else {
            return state.channel(to).sent;
        };
        let can_overtake = state.has(Feature::MessageDeferral);
        let numbers = state.outbox(to).map(|(number, _)| number);
        numbers
            .take_while(|number| can_overtake || number < first_held)
            .filter(|number| held.binary_search(number).is_err())
            .last()
            .unwrap_or(0)
    }

    /// Lets the courier deliver the messages to a Region up to and including this number.
    pub(crate) fn release(&self, to: &Region, last_number: u64) {
        let holds = self.active_holds();
        if holds.is_empty() {
            return;
        }
        for (hold, _) in holds {
            let mut released = lock(&hold.released);
            let number = released.entry(to.clone()).or_default();
            *number = last_number.max(*number);
        }
        if let Some(faults) = &self.injected {
            faults.notify_changed();
        }
    }

    /// Returns how many rotations of a single-Region key count as finished, if a hold hides later ones. Such a rotation
    /// is one command, so only its report can be held.
    pub(crate) fn rotations_before_hold(&self, state: &State, key: KeyRef) -> Option<usize> {
        let mut holds = self.active_holds().into_iter();
        let (hold, fault) = holds.find(|(hold, _)| hold.covers(key))?;
        let count = |state: &State| state.rotation(key).map_or(0, |row| row.rotations.len());
        let has_replicas = state.family(key).is_some_and(|family| family.roster.len() > 1);
        let count_before = count(&hold.state_at_injection);
        (!has_replicas && count_before < count(state)).then_some(count_before).inspect(|_| fault.count_effect())
    }
}
