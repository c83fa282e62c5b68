//! Detects that another program has deleted, moved or replaced the files of an open store.
//!
//! Writes and syncs of an open file succeed even if the file has lost its name, but no restart would find them. So after
//! each sync, and before it acknowledges anything, the log checks that its path still leads to the file that it wrote.
//! It also reads back the header of the previous frame, because `cp` overwrites a file without changing its identity.
//! Votes are log frames, so this covers them too. Trade-off: each sync costs two more system calls.
//!
//! The other files that a restart needs are not written for each append, and an idle store writes nothing. Its owner
//! therefore calls [`Store::check_files`] periodically.

use std::sync::Arc;

use crate::disk::FileChange;
use crate::journal::{self, HISTORY, LOG};
use crate::mutex::lock;
use crate::open_file::{OpenFile, OpenFiles, require_unchanged};
use crate::store::shared::Shared;
use crate::{Store, StoreError, snapshot};

impl Shared {
    /// Confirms that a restart would find the frame that has just been synced to `segment`.
    pub(crate) fn confirm_frame(&self, segment: OpenFile) -> Result<(), StoreError> {
        // The frame is useless without the previous one, even if it has started a new segment.
        let previous = lock(&self.open_files).segment.clone();
        previous.check(&self.name)?;
        if segment.name != previous.name {
            segment.check(&self.name)?;
        }

        lock(&self.open_files).segment = Arc::new(segment);
        Ok(())
    }

    /// Fails unless all of the log's files are in place. Reads only metadata and cached bytes.
    ///
    /// The writer may delete an obsolete segment meanwhile, so a segment counts as lost only if it is still needed after
    /// it was found missing.
    pub(crate) fn check_log_files(&self) -> Result<(), StoreError> {
        let OpenFiles { segment, mark } = lock(&self.open_files).clone();
        if let Err(error) = segment.check(&self.name)
            && lock(&self.open_files).segment.name == segment.name
        {
            return Err(error);
        }

        let dir = self.dir()?;
        for first_frame in self.log.segments() {
            let name = journal::path(LOG, first_frame);
            // The names have a fixed width. The writer checks a later segment itself.
            if name < segment.name {
                let is_lost = |exists: bool| !exists && self.log.segments().contains(&first_frame);
                let change = dir.exists(&name).map(|exists| is_lost(exists).then_some(FileChange::Deleted));
                require_unchanged(change, &self.name, &name)?;
            }
        }

        mark.map_or(Ok(()), |mark| mark.check(&self.name))
    }

    /// Returns the loss of a log file if there is one, and otherwise `error`. An operation in a deleted directory fails
    /// with an I/O error, whose message would claim that nothing was lost.
    pub(crate) fn root_cause(&self, error: StoreError) -> StoreError {
        if matches!(error, StoreError::Io { .. })
            && let Err(lost @ StoreError::Lost { .. }) = self.check_log_files()
        {
            return lost;
        }
        error
    }
}

impl Store {
    /// Fails if another program has deleted, moved or replaced a file of the log or the newest snapshot. Blocks, but
    /// reads only metadata and cached bytes.
    ///
    /// The loss of a log file is the store's [failure](Self::failure). The loss of the snapshot is not, because the
    /// caller can write another one.
    pub fn check_files(&self) -> Result<(), StoreError> {
        let shared = &self.inner.shared;
        shared.check()?;
        shared.check_log_files().map_err(|error| shared.poison(error))?;
        self.check_snapshot_exists()
    }

    /// Makes the reads that saving a vote makes. Blocks. A failure leaves the store usable, because nothing was written.
    pub fn probe_reads(&self) -> Result<(), StoreError> {
        let shared = &self.inner.shared;
        shared.check_log_files()?;

        let dir = shared.dir()?;
        [LOG, HISTORY].into_iter().try_for_each(|subdir| journal::list_segments(&*dir, subdir).map(drop))
    }

    /// Fails if the newest snapshot that was registered has no file.
    pub(crate) fn check_snapshot_exists(&self) -> Result<(), StoreError> {
        let shared = &self.inner.shared;
        let registered = || lock(&shared.view).metadata.snapshot;
        let Some(index) = registered() else {
            return Ok(());
        };

        // A snapshot is removed only after a newer one has been registered.
        let name = snapshot::path(index);
        let is_lost = |exists: bool| !exists && registered() == Some(index);
        let change = shared.dir()?.exists(&name).map(|exists| is_lost(exists).then_some(FileChange::Deleted));
        require_unchanged(change, &shared.name, &name)
    }
}
