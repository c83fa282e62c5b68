//! Notices that the files of an idle node are gone. The `snapshot::repair` module explains the reactions.

use crate::group::Group;

impl Group {
    /// Checks that the node's log and snapshot are still in place. Stops the node if the log is not, and has a missing
    /// snapshot replaced. Call this periodically. Blocks, but reads only metadata and cached bytes.
    pub fn check_files(&self) {
        let inner = &self.inner;
        let Err(error) = inner.store.check_files() else { return };
        match inner.store.failure() {
            _ if inner.shutdown.is_closing() => {}
            Some(failure) => inner.stop(failure.to_string()),
            None => inner.shared.snapshot_damage.report(&inner.store, &error),
        }
    }
}
