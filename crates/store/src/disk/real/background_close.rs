//! Closes a file on a thread of its own.
//!
//! Async code drops a snapshot's reader when a transfer ends or is canceled. By then, a newer snapshot may have replaced
//! the file. Closing its last descriptor then frees its blocks, which waits for the disk.

use std::fs::File;
use std::thread;

/// A second descriptor of a file. If it is dropped after the first one, no caller closes the last descriptor.
pub(super) struct BackgroundClose(Option<File>);

impl BackgroundClose {
    /// Duplicates the descriptor of `file`. Without a free descriptor, the caller closes the file as usual.
    pub(super) fn of(file: &File) -> Self {
        Self(file.try_clone().ok())
    }
}

impl Drop for BackgroundClose {
    fn drop(&mut self) {
        let file = self.0.take();
        // If the thread cannot start, its closure is dropped, which closes the file here.
        let _ = thread::Builder::new().name("keyrum-close".to_owned()).spawn(move || drop(file));
    }
}
