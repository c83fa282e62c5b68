//! Runs every operation on a trail's storage on a blocking thread, and measures how long the current one has taken.
//!
//! A write that never returns reports no error, so only its age reveals it.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_runtime::{Blocking, lock};
use tokio::time::Instant;

use crate::storage::TrailStorage;

/// The storage of a trail (one node's audit records), which its tasks use in turn.
pub(crate) struct SharedStorage {
    /// `None` once the trail is closed. The lock is held during I/O, so only blocking threads may take it.
    storage: Mutex<Option<Box<dyn TrailStorage>>>,
    /// When the operation that is in progress began.
    busy_since: Mutex<Option<Instant>>,
    wait_if_hung: Box<dyn Fn() + Send + Sync>,
    blocking: Blocking,
}

impl SharedStorage {
    pub(crate) fn new(
        storage: Box<dyn TrailStorage>,
        wait_if_hung: Box<dyn Fn() + Send + Sync>,
        blocking: Blocking,
    ) -> Arc<Self> {
        Arc::new(Self { storage: Mutex::new(Some(storage)), busy_since: Mutex::default(), wait_if_hung, blocking })
    }

    /// Runs `operation` once the previous one has ended. It receives an error instead of the storage if that is closed.
    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        operation: impl FnOnce(io::Result<&mut Box<dyn TrailStorage>>) -> T + Send + 'static,
    ) -> T {
        let this = self.clone();
        let work = move || {
            let mut storage = lock(&this.storage);
            *lock(&this.busy_since) = Some(Instant::now());
            (this.wait_if_hung)();
            let result = operation(storage.as_mut().ok_or_else(closed_error));
            *lock(&this.busy_since) = None;
            result
        };
        self.blocking.run(work).await
    }

    /// Returns the age of the operation that is in progress, or zero if there is none.
    pub(crate) fn busy_for(&self) -> Duration {
        lock(&self.busy_since).map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Closes the storage, which releases the file's lock.
    pub(crate) async fn close(self: &Arc<Self>) {
        let this = self.clone();
        self.blocking.run(move || *lock(&this.storage) = None).await;
    }
}

pub(crate) fn closed_error() -> io::Error {
    io::Error::other("the audit trail was closed")
}
