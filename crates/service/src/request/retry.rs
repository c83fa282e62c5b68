//! Holds what a request keeps between its attempts.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use keyrum_crypto::MaterialSecret;
use keyrum_runtime::lock;
use keyrum_state::State;
use tokio::sync::OwnedMutexGuard;

/// The data that all attempts of one request share.
#[derive(Default)]
pub struct Retry {
    /// The linearizable view on which the caller is authenticated. The attempt's first read takes it, so that read needs
    /// no second round trip, and cannot find the caller stale again.
    view: Mutex<Option<Arc<State>>>,
    has_run: AtomicBool,
    /// The turn of an IAM write that has had a conflict.
    turn: Mutex<Option<OwnedMutexGuard<()>>>,
    /// The material that CreateKey has generated. Generating it again would give the caller as long to change again.
    material: Mutex<Option<MaterialSecret>>,
}

impl fmt::Debug for Retry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Retry").finish_non_exhaustive()
    }
}

impl Retry {
    /// Records that the operation has run, and has thus been counted against its quota.
    pub fn mark_run(&self) {
        self.has_run.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_run(&self) -> bool {
        self.has_run.load(Ordering::Relaxed)
    }

    pub(crate) fn view(&self) -> Option<Arc<State>> {
        lock(&self.view).clone()
    }

    pub(crate) fn set_view(&self, view: Arc<State>) {
        *lock(&self.view) = Some(view);
    }

    pub(crate) fn take_view(&self) -> Option<Arc<State>> {
        lock(&self.view).take()
    }

    pub(crate) fn keep_material(&self, material: Option<MaterialSecret>) {
        *lock(&self.material) = material;
    }

    pub(crate) fn take_material(&self) -> Option<MaterialSecret> {
        lock(&self.material).take()
    }

    /// Waits for this request's turn in `queue`, unless it has it.
    pub(crate) async fn take_turn(&self, queue: &Arc<tokio::sync::Mutex<()>>) {
        if lock(&self.turn).is_none() {
            let turn = queue.clone().lock_owned().await;
            *lock(&self.turn) = Some(turn);
        }
    }

    pub(crate) fn end_turn(&self) {
        *lock(&self.turn) = None;
    }
}
