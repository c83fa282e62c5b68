//! Observes what a call uses while it executes: the view that decides it, its keys, and the check that denies it.
//!
//! A request's headers do not determine these. A grant token or a ciphertext of a new key makes a weak read
//! linearizable, and under a lag one write is rejected on the old state while the next goes through the log.
//!
//! The notes are kept per thread and exchanged at each poll, so tracing a call allocates nothing.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;

use keyrum_consensus::{MoveId, ProposalResult, ReadMode};
use keyrum_state::{AuthorizationTrace, Key, KeyRef, Refusal, Stamp, State};
use keyrum_types::{KeyState, LogIndex};

use crate::ServiceError;

/// The state on which a call was decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UsedView {
    /// A view in this read mode. A write that goes through the log is linearizable.
    Read(ReadMode),
    /// The old state of a `lag` fault.
    Lag,
}

/// What one call has used.
#[derive(Default)]
pub struct CallTrace {
    /// The checks that the call made on this node, which exclude those of its log entry.
    pub authorization: AuthorizationTrace,
    notes: Notes,
}

#[derive(Clone, Copy, Default)]
struct Notes {
    view: Option<UsedView>,
    written_key: Option<KeyRef>,
    /// The call's log entry, if the state machine has rejected it.
    rejected_entry: Option<LogIndex>,
    is_entry_denied: bool,
    requested_move: Option<Stamp>,
    transient_key: Option<(KeyRef, KeyState)>,
    material_version: Option<usize>,
}

impl Notes {
    const NONE: Self = Self {
        view: None,
        written_key: None,
        rejected_entry: None,
        is_entry_denied: false,
        requested_move: None,
        transient_key: None,
        material_version: None,
    };
}

thread_local! {
    /// The notes of the call that is being polled. Nothing reads what is written outside of a traced call.
    static NOTES: Cell<Notes> = const { Cell::new(Notes::NONE) };
}

impl CallTrace {
    /// Awaits a call, and adds what it uses to the trace.
    pub fn observe<F: Future>(&mut self, mut call: Pin<&mut F>) -> impl Future<Output = F::Output> {
        poll_fn(move |context| {
            NOTES.set(self.notes);
            let poll = self.authorization.observe(|| call.as_mut().poll(context));
            self.notes = NOTES.get();
            poll
        })
    }

    /// Returns the last state that the call read, or `None` if it failed before it read any.
    pub fn view(&self) -> Option<UsedView> {
        // Every weaker read leaves a note, so a check without one has read the latest state.
        let has_check = self.authorization.key.is_some() || self.authorization.denial.is_some();
        self.notes.view.or(has_check.then_some(UsedView::Read(ReadMode::Linearizable)))
    }

    /// Returns the key that the call's log entry changed, or on which it was decided.
    pub fn written_key(&self) -> Option<KeyRef> {
        self.notes.written_key
    }

    /// Returns the index of the call's log entry, if the state machine denied it.
    pub fn denied_entry(&self) -> Option<LogIndex> {
        if self.notes.is_entry_denied { self.notes.rejected_entry } else { None }
    }

    /// Returns the index of the call's log entry, if the state machine rejected it for any reason.
    pub fn rejected_entry(&self) -> Option<LogIndex> {
        self.notes.rejected_entry
    }

    /// Returns the key that was Creating or Updating, if the call failed because of that, or described the key.
    pub fn transient_key(&self) -> Option<(KeyRef, KeyState)> {
        self.notes.transient_key
    }

    /// Returns the position, from 1, of the material that the call found an on-demand rotation about to replace.
    /// With [required waits](crate::RequiredWaits), also that of the material that it encrypted with.
    pub fn material_version(&self) -> Option<usize> {
        self.notes.material_version
    }

    /// Returns the primary move that the call has requested from another Region.
    pub fn requested_move(&self) -> Option<MoveId> {
        Some(MoveId { key: self.notes.written_key?, at: self.notes.requested_move? })
    }
}

/// Adds the key state that has caused an error to the trace of the current call.
pub fn note_error(error: &ServiceError) {
    if let Some((key, state)) = transient_key_of(error) {
        note_key_state(key, state);
    }
}

/// Returns the key whose state Creating or Updating has caused an error.
pub(crate) fn transient_key_of(error: &ServiceError) -> Option<(KeyRef, KeyState)> {
    match *error {
        ServiceError::Refused(Refusal::WrongState {
            key,
            state: state @ (KeyState::Creating | KeyState::Updating),
        }) => Some((key, state)),
        ServiceError::Refused(Refusal::ReplicaIsCreating { key, .. }) => Some((key, KeyState::Creating)),
        _ => None,
    }
}

pub(crate) fn note_key_state(key: KeyRef, state: KeyState) {
    if matches!(state, KeyState::Creating | KeyState::Updating) {
        NOTES.set(Notes { transient_key: Some((key, state)), ..NOTES.get() });
    }
}

pub(crate) fn note_current_material(key: &Key) {
    NOTES.set(Notes { material_version: Some(key.materials.len()), ..NOTES.get() });
}

/// Notes the material that a call has read, if an on-demand rotation is about to replace it.
pub(crate) fn note_pending_rotation(state: &State, key: &Key) {
    if state.rotation(key.reference()).is_some_and(|rotation| rotation.on_demand_pending_since().is_some()) {
        note_current_material(key);
    }
}

pub(crate) fn note_move(at: Stamp) {
    NOTES.set(Notes { requested_move: Some(at), ..NOTES.get() });
}

pub(crate) fn note_view(view: UsedView) {
    let view = Some(view);
    NOTES.set(Notes { view, ..NOTES.get() });
}

pub(crate) fn note_entry(applied: &ProposalResult, command_key: Option<KeyRef>) {
    let mut events = applied.outcome.iter().flatten();
    NOTES.set(Notes {
        view: Some(UsedView::Read(ReadMode::Linearizable)),
        written_key: events.find_map(|event| event.keys().first().copied()).or(command_key),
        rejected_entry: applied.outcome.is_err().then_some(applied.index),
        is_entry_denied: matches!(applied.outcome, Err(Refusal::NotAuthorized(_))),
        ..Notes::NONE
    });
}
