//! The one exception to durability: a process whose data is deleted when it exits need not wait for the disk.

use std::sync::atomic::{AtomicBool, Ordering};

static IS_DISPOSABLE: AtomicBool = AtomicBool::new(false);

/// Declares that the data directory is deleted when this process exits. After this call, [`sync`] does nothing.
pub fn declare_disposable() {
    IS_DISPOSABLE.store(true, Ordering::Relaxed);
}

/// Returns whether the data directory is deleted when this process exits.
pub fn is_disposable() -> bool {
    IS_DISPOSABLE.load(Ordering::Relaxed)
}

/// Runs `sync`, which syncs a part of the data directory to disk, unless the data is disposable.
pub fn sync<E>(sync: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
    if is_disposable() { Ok(()) } else { sync() }
}
