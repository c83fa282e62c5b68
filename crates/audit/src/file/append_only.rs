//! Recovers a current file that is *append-only* (`chattr +a`), and so cannot be overwritten, truncated or renamed.
//!
//! An incomplete line stays in such a file, and is ended so that it does not spoil the next record. Records that may
//! not have reached the disk are appended again. Trade-off: a reader can find an invalid line after a crash or a failed
//! write, and repeated records after a failed sync.

use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;

use rustix::io::Errno;

use super::{SyncFailure, TrailFile, end_of_last_line};

/// Returns an operation's result, or `None` if it failed as it does on an append-only file.
pub(super) fn if_permitted<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::PERM) => Ok(None),
        result => result.map(Some),
    }
}

impl TrailFile {
    /// Ends the line that a failed write has left, if there is one, and continues after it.
    pub(super) fn end_fragment(&mut self) -> io::Result<()> {
        if !self.has_fragment {
            return Ok(());
        }
        if end_of_last_line(&mut self.file)? != self.file.metadata()?.len() {
            self.file.write_all(b"\n")?;
        }
        // The unsynced records must be the end of the file, so they cannot stay unsynced.
        self.sync_records()?;
        self.position.bytes = self.file.metadata()?.len();
        self.has_fragment = false;
        Ok(())
    }

    /// Appends a copy of the unsynced records, unless the disk has them.
    pub(super) fn append_unsynced_again(&mut self) -> io::Result<()> {
        if self.sync_failure == SyncFailure::Possible && self.disk_has_unsynced()? {
            return Ok(());
        }
        // The last line's end may be lost too. Syncing it first keeps a failing disk from filling with copies.
        self.file.write_all(b"\n")?;
        self.sync_file()?;
        self.file.write_all(&self.unsynced)?;
        self.position.bytes = self.file.metadata()?.len();
        Ok(())
    }

    /// Syncs the file, and returns whether the unsynced records can then be read from the disk.
    fn disk_has_unsynced(&mut self) -> io::Result<bool> {
        self.sync_file()?;
        // The page cache also has the pages whose writeback has failed.
        #[cfg(target_os = "linux")]
        rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed)?;
        let mut stored = vec![0; self.unsynced.len()];
        let read = self.file.read_exact_at(&mut stored, self.unsynced_offset());
        Ok(read.is_ok() && stored == self.unsynced)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::fs::{self, File};
    use std::path::PathBuf;

    use keyrum_prerequisites::Prerequisite;
    use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

    use super::*;
    use crate::file::{Rotation, TrailPosition};

    /// A directory with an append-only current file.
    struct Directory(tempfile::TempDir);

    impl Directory {
        /// Returns the directory after a crash that left this text, or `None` if the test must be skipped.
        fn with(text: &str) -> Option<Self> {
            let directory = Self(tempfile::tempdir().unwrap());
            Prerequisite::AppendOnly.check(directory.overwrite(text).is_ok()).then_some(directory)
        }

        fn current(&self) -> PathBuf {
            self.0.path().join("n.jsonl")
        }

        fn set_append_only(&self, is_set: bool) -> io::Result<()> {
            let file = File::options().create(true).append(true).open(self.current())?;
            let mut flags = ioctl_getflags(&file)?;
            flags.set(IFlags::APPEND, is_set);
            Ok(ioctl_setflags(&file, flags)?)
        }

        fn overwrite(&self, text: &str) -> io::Result<()> {
            self.set_append_only(false)?;
            fs::write(self.current(), text)?;
            self.set_append_only(true)
        }

        /// Opens a trail whose file is always due for rotation.
        fn open(&self) -> TrailFile {
            let (rotation, sync) = (Rotation { file_bytes_max: 1, files_max: 1 }, false);
            TrailFile::open(self.0.path(), "n", rotation, sync).unwrap()
        }

        /// Appends the record `9`, saves a checkpoint, and returns the file's text.
        fn finish(&self, mut trail: TrailFile) -> String {
            trail.append(b"9\n").unwrap();
            trail.save_checkpoint(Default::default(), 1).unwrap();
            let text = fs::read_to_string(self.current()).unwrap();
            assert_eq!(trail.position.bytes, text.len() as u64);
            text
        }
    }

    impl Drop for Directory {
        fn drop(&mut self) {
            let _ = self.set_append_only(false);
        }
    }

    /// Catches a trail that fails or repeats records after a crash, or that fails at the size for rotation.
    #[test]
    fn the_trail_continues_after_a_crash() {
        let Some(directory) = Directory::with("1\n2\n") else {
            return;
        };
        assert_eq!(directory.finish(directory.open()), "1\n2\n9\n");
    }

    /// Catches an incomplete line that stops the trail, spoils the next record, or counts as a written record.
    #[test]
    fn an_incomplete_line_is_ended_and_ignored() {
        let text = "1\n{\"eventID\":\"01010101-0101-0101-0101-010101010101\",\"x";
        let Some(directory) = Directory::with(text) else {
            return;
        };
        let trail = directory.open();
        assert!(trail.event_ids_after(TrailPosition::default()).unwrap().is_empty());
        assert_eq!(directory.finish(trail), format!("{text}\n9\n"));
    }

    /// Catches a checkpoint that covers records which a failed sync of this or the previous process has lost.
    #[test]
    fn lost_records_are_appended_again() {
        for failure in [SyncFailure::Possible, SyncFailure::Known] {
            let Some(directory) = Directory::with("1\n") else {
                return;
            };
            let mut trail = directory.open();
            trail.sync_failure = failure;
            directory.overwrite("\0\0").unwrap();
            assert_eq!(directory.finish(trail), "\0\0\n1\n9\n");
        }
    }
}
