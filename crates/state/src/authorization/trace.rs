//! Observes the authorization of one call: the keys that it was checked against, and the evidence for a denial.
//!
//! The trace is taken during the real check, so it cannot disagree with the response, whichever view the call read and
//! however the policies change afterwards. No decision reads it. An allowed check copies one key reference, and
//! allocates nothing.

use std::cell::{Cell, RefCell};

use keyrum_authz::Evidence;

use crate::{KeyRef, State};

/// What the authorization checks of one call have used so far.
#[derive(Default)]
pub struct AuthorizationTrace {
    /// The key of the last check. For ReEncrypt, the source key.
    pub key: Option<KeyRef>,
    /// The destination key of ReEncrypt.
    pub destination_key: Option<KeyRef>,
    /// The last check that the policies denied. The call may still have succeeded in another way.
    pub denial: Option<Box<DeniedCheck>>,
}

/// A denied check, and the state that has its policies.
pub struct DeniedCheck {
    /// The state that the check read.
    pub state: State,
    /// The statements that the check considered.
    pub evidence: Evidence,
}

thread_local! {
    static IS_ACTIVE: Cell<bool> = const { Cell::new(false) };
    static TRACE: RefCell<AuthorizationTrace> = const {
        RefCell::new(AuthorizationTrace { key: None, destination_key: None, denial: None })
    };
}

impl AuthorizationTrace {
    /// Runs `action`, and adds the checks that it makes on this thread to the trace.
    pub fn observe<T>(&mut self, action: impl FnOnce() -> T) -> T {
        /// Takes the trace back when it is dropped, even after a panic.
        struct Guard<'t> {
            trace: &'t mut AuthorizationTrace,
            was_active: bool,
        }
        impl Drop for Guard<'_> {
            fn drop(&mut self) {
                self.trace.exchange(self.was_active);
            }
        }
        let _guard = Guard { was_active: self.exchange(true), trace: self };
        action()
    }

    /// Swaps this trace with the thread's, and returns whether that was active.
    fn exchange(&mut self, is_active: bool) -> bool {
        TRACE.with_borrow_mut(|current| std::mem::swap(current, self));
        IS_ACTIVE.replace(is_active)
    }
}

pub(super) fn note_key(key: KeyRef, action: &str) {
    if IS_ACTIVE.get() {
        TRACE.with_borrow_mut(|trace| match action {
            "ReEncryptTo" => trace.destination_key = Some(key),
            _ => trace.key = Some(key),
        });
    }
}

pub(super) fn note_denial(state: &State, evidence: impl FnOnce() -> Evidence) {
    if IS_ACTIVE.get() {
        let (state, evidence) = (state.clone(), evidence());
        TRACE.with_borrow_mut(|trace| trace.denial = Some(Box::new(DeniedCheck { state, evidence })));
    }
}
