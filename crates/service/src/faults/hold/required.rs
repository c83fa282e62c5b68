//! The required waits of a test cluster, with which code that forgets to wait for a key always fails.
//!
//! They turn on the [`TransientHold`](super::TransientHold), and extend it to on-demand rotations. Only the application
//! should sit through these waits, so the cluster skips them while it loads its seed files and runs its init scripts,
//! and `settle` and a clock advance end those in progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use keyrum_state::KeyRef;
use keyrum_types::KeyState;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::ServiceError;
use crate::faults::FaultEffects;
use crate::request::call_trace::transient_key_of;

/// Records which waits have been cut short. Any node may receive the message that a wait delays, so the nodes of
/// one process share one set through their clones, and `settle` visits every node.
#[derive(Debug, Clone, Default)]
pub struct RequiredWaits {
    skipped: watch::Sender<Skipped>,
    has_logged_failure: Arc<AtomicBool>,
}

#[derive(Debug, Default)]
enum Skipped {
    #[default]
    None,
    /// The waits that had begun by this time.
    BegunBy(Instant),
    All,
}

impl RequiredWaits {
    /// Skips all waits, until the returned guard is dropped.
    pub fn suspend(&self) -> SuspendedWaits<'_> {
        self.skipped.send_replace(Skipped::All);
        SuspendedWaits(self)
    }

    /// Ends the waits that are in progress. Later ones last their full time, unless the waits are suspended.
    pub fn end_current(&self) {
        self.skipped.send_modify(|skipped| {
            if !matches!(skipped, Skipped::All) {
                *skipped = Skipped::BegunBy(Instant::now());
            }
        });
    }

    /// Returns whether a wait that began at this time has been cut short.
    pub(super) fn is_skipped(&self, began: Instant) -> bool {
        match *self.skipped.borrow() {
            Skipped::None => false,
            Skipped::BegunBy(time) => began <= time,
            Skipped::All => true,
        }
    }
}

/// Keeps the [`RequiredWaits`] suspended.
#[must_use]
pub struct SuspendedWaits<'w>(&'w RequiredWaits);

impl Drop for SuspendedWaits<'_> {
    fn drop(&mut self) {
        self.0.skipped.send_replace(Skipped::BegunBy(Instant::now()));
    }
}

impl FaultEffects {
    /// Returns a future that completes once a required wait may have been cut short since this call.
    pub(crate) fn waits_ended(&self) -> impl Future<Output = ()> + use<> {
        let changes = self.required_waits().map(|waits| waits.skipped.subscribe());
        async move {
            if let Some(mut changes) = changes
                && changes.changed().await.is_ok()
            {
                return;
            }
            std::future::pending().await
        }
    }

    /// Logs how to wait, the first time that a required wait fails a call. The API's error is that of AWS, and so
    /// cannot say it.
    pub fn log_missed_wait(&self, operation: &str, error: &ServiceError) {
        let (Some(waits), Some((key, state))) = (self.required_waits(), transient_key_of(error)) else { return };
        if !self.is_key_held(key) && !waits.has_logged_failure.swap(true, Ordering::Relaxed) {
            log_failure(operation, key, state);
        }
    }
}

fn log_failure(operation: &str, key: KeyRef, state: KeyState) {
    tracing::warn!(
        "{operation} failed because {} is still {state}, as it would be on AWS. Poll DescribeKey until the key is \
         Enabled, run `keyrum test settle`, or start the cluster with --require-waits=false. This is logged once",
        key.id
    );
}
