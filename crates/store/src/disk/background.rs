//! Syncs a file while the store's writer continues.
//!
//! A request may wait for two syncs of the log: the one that is running, and its own. A periodic sync of another file
//! on the writer would add a third. Such syncs are rare enough for each to get a thread of its own, so an idle store has
//! no second thread.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use crate::disk::DiskFile;

/// A sync that may still be running. Its owner must [`wait`](Self::wait) for it before it syncs the file again, because
/// Linux reports an error to only one of two concurrent syncs.
pub struct BackgroundSync(Progress);

enum Progress {
    OnThread(JoinHandle<io::Result<()>>),
    /// The call has returned. Only a simulated sync can do so before it has ended.
    Returned {
        result: io::Result<()>,
        has_ended: Arc<AtomicBool>,
    },
}

impl BackgroundSync {
    /// Starts a sync on a new thread, or completes it on this one if the process can start no more threads.
    pub(crate) fn on_thread(file: &Arc<dyn DiskFile>) -> Self {
        let synced_file = file.clone();
        match thread::Builder::new().name("keyrum-sync".into()).spawn(move || synced_file.sync()) {
            Ok(thread) => Self(Progress::OnThread(thread)),
            Err(_) => Self::returned(file.sync(), Arc::new(AtomicBool::new(true))),
        }
    }

    /// Returns a sync whose result is known, and which counts as running until `has_ended` is set.
    pub(crate) fn returned(result: io::Result<()>, has_ended: Arc<AtomicBool>) -> Self {
        Self(Progress::Returned { result, has_ended })
    }

    pub(crate) fn has_ended(&self) -> bool {
        match &self.0 {
            Progress::OnThread(thread) => thread.is_finished(),
            Progress::Returned { has_ended, .. } => has_ended.load(Ordering::Relaxed),
        }
    }

    /// Returns the sync's result. Blocks until it has ended.
    pub(crate) fn wait(self) -> io::Result<()> {
        match self.0 {
            Progress::OnThread(thread) => thread.join().expect("a sync does not panic"),
            Progress::Returned { result, .. } => result,
        }
    }
}
