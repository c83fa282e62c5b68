//! Manages the files of one node's audit trail: the current file `NAME.jsonl`, the rotated files `NAME.1.jsonl`,
//! `NAME.2.jsonl`, ..., and the checkpoint file `NAME.mark`.
//!
//! The checkpoint holds the last log index whose records are complete, and the position in the trail at that time.
//! After a crash, only the records after that position need to be read. The checkpoint is written only after the
//! records that it covers have been synced.
//!
//! Linux reports a writeback error only once, and marks the affected pages as clean, so a later sync succeeds without
//! writing them. The writer therefore keeps its unsynced records in memory, and writes them again after a failed sync.
//! Appends and checkpoints fail until that has succeeded.
//!
//! The current file may be removed, renamed or truncated while the node runs. Before and after each append, the writer
//! checks that the path still refers to the open file. If it does not, the writer appends the records to the file that
//! is then at that path.
//!
//! The file may also be [append-only](append_only).

mod append_only;

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use keyrum_runtime::files;
use keyrum_types::LogIndex;
use serde::{Deserialize, Serialize};

use crate::timeline::Timeline;

/// How many times an append is attempted if the file is removed or truncated during the write.
const APPEND_ATTEMPTS_MAX: usize = 3;

/// The size of the unsynced records at which the file is synced, which limits the memory for them.
const UNSYNCED_BYTES_MAX: usize = 4 << 20;

/// The limits on the size and number of a trail's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rotation {
    /// The size at which the current file is rotated.
    pub file_bytes_max: u64,
    /// The number of rotated files to keep.
    pub files_max: u64,
}

impl Default for Rotation {
    fn default() -> Self {
        Self { file_bytes_max: 64 << 20, files_max: 100 }
    }
}

/// A position in a trail: the offset `bytes` in the file whose number is `file`. For the current file, `file` is the
/// number that it will get when it is rotated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TrailPosition {
    pub(crate) file: u64,
    pub(crate) bytes: u64,
}

/// The point from which auditing resumes after a restart: the records of all log entries up to `through` are stored
/// before `position`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    #[serde(flatten)]
    pub(crate) timeline: Timeline,
    /// The last log index whose records are complete.
    pub(crate) through: LogIndex,
    #[serde(rename = "place")]
    pub(crate) position: TrailPosition,
}

/// The state of the current file, compared with its state after the last write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FileStatus {
    /// The file still has everything that was written to it.
    Intact,
    /// The file was truncated to this many bytes, for example by `logrotate` with `copytruncate`.
    Truncated(u64),
    /// The file was removed or renamed: its path refers to another file, or to none.
    Replaced,
}

/// What is known about the syncs of the records that no successful sync has covered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SyncFailure {
    /// No sync has failed.
    None,
    /// The previous process wrote the records, and its sync may have failed.
    Possible,
    /// A sync has failed.
    Known,
}

/// The current file of a trail, together with its rotated files and its checkpoint.
pub(crate) struct TrailFile {
    directory: PathBuf,
    name: String,
    file: File,
    position: TrailPosition,
    rotation: Rotation,
    /// Whether every append is synced to disk.
    sync: bool,
    /// Whether the current file is a pipe or a device.
    is_stream: bool,
    /// The end of the current file that no successful sync has covered.
    unsynced: Vec<u8>,
    sync_failure: SyncFailure,
    /// Whether the file has the remains of a failed write, which could not be removed.
    has_fragment: bool,
    /// The size at which the current file is rotated.
    rotate_at_bytes: u64,
    /// Whether the directory entries of the trail's files are durable.
    is_directory_synced: bool,
}

impl TrailFile {
    /// Opens the trail called `name`, and removes any incomplete last line that a crash left behind.
    pub(crate) fn open(dir: &Path, name: &str, rotation: Rotation, sync: bool) -> io::Result<Self> {
        let absolute = std::path::absolute(dir)?;
        let missing = absolute.ancestors().take_while(|dir| !dir.exists()).count();
        fs::create_dir_all(dir)?;
        absolute.ancestors().skip(1).take(missing).try_for_each(sync_directory)?;
        let mut trail = Self::open_in_existing_directory(dir, name, rotation, sync)?;
        // A sync of the previous process may have failed, so the records after the checkpoint count as unsynced.
        let checkpoint = trail.read_checkpoint().map(|checkpoint| checkpoint.position);
        let checkpoint = checkpoint.filter(|position| position.file == trail.position.file);
        let synced_bytes = checkpoint.map_or(0, |position| position.bytes);
        let length = trail.position.bytes.saturating_sub(synced_bytes);
        if length > 0 {
            trail.file.seek(SeekFrom::Start(synced_bytes))?;
            (&trail.file).take(length).read_to_end(&mut trail.unsynced)?;
            trail.sync_failure = SyncFailure::Possible;
        }
        Ok(trail)
    }

    /// Opens the current file in a directory that must already exist. A directory that disappears while the node runs
    /// is not recreated, because it may be on a disk that will be mounted again.
    fn open_in_existing_directory(dir: &Path, name: &str, rotation: Rotation, sync: bool) -> io::Result<Self> {
        let current = dir.join(format!("{name}.jsonl"));
        let mut file = open_locked(&current).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => {
                io::Error::new(error.kind(), "the audit directory is missing; requests resume when it exists again")
            }
            _ => error,
        })?;

        let bytes = end_of_last_line(&mut file)?;
        let has_fragment =
            file.seek(SeekFrom::End(0))? != bytes && append_only::if_permitted(file.set_len(bytes))?.is_none();
        let newest = rotated_file_numbers(dir, name)?.last().copied().unwrap_or(0);

        Ok(Self {
            directory: dir.to_owned(),
            name: name.to_owned(),
            is_stream: !file.metadata()?.is_file(),
            file,
            position: TrailPosition { file: newest + 1, bytes },
            rotation,
            sync,
            unsynced: Vec::new(),
            sync_failure: SyncFailure::None,
            has_fragment,
            rotate_at_bytes: rotation.file_bytes_max,
            is_directory_synced: false,
        })
    }

    /// Returns the position after the last record.
    #[cfg(test)]
    fn position(&self) -> TrailPosition {
        self.position
    }

    /// Appends complete lines: all of them, or none if it returns an error. On success the lines are in the file at the
    /// trail's path, even if the previous file was removed, renamed or truncated.
    pub(crate) fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        for _ in 0..APPEND_ATTEMPTS_MAX {
            self.follow_path()?;
            self.append_to_open_file(lines)?;
            // If the file was removed or truncated during the write, the lines may have gone with it.
            if self.file_status()? == FileStatus::Intact {
                return Ok(());
            }
        }
        Err(io::Error::other("the audit file keeps being removed"))
    }

    /// Continues at the end of the file at the trail's path, if the open file was removed, renamed or truncated.
    fn follow_path(&mut self) -> io::Result<()> {
        match self.file_status()? {
            FileStatus::Intact => Ok(()),
            FileStatus::Truncated(bytes) => {
                let removed = usize::try_from(self.position.bytes - bytes).unwrap_or(usize::MAX);
                self.unsynced.truncate(self.unsynced.len().saturating_sub(removed));
                self.position.bytes = bytes;
                self.reset_checkpoint_position(self.position)
            }
            FileStatus::Replaced => self.reopen(),
        }
    }

    /// Checks whether the open file was removed, renamed or truncated.
    fn file_status(&self) -> io::Result<FileStatus> {
        let open_file = self.file.metadata()?;
        let at_path = match fs::metadata(self.current_path()) {
            Ok(at_path) => at_path,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(FileStatus::Replaced);
            }
            Err(error) => return Err(error),
        };
        if (open_file.dev(), open_file.ino()) != (at_path.dev(), at_path.ino()) {
            return Ok(FileStatus::Replaced);
        }
        // Only a regular file has a length. A pipe, for example, has none.
        Ok(if open_file.is_file() && open_file.len() < self.position.bytes {
            FileStatus::Truncated(open_file.len())
        } else {
            FileStatus::Intact
        })
    }

    /// Opens the file that is at the trail's path, and creates it if necessary. Records that cannot be synced in the
    /// previous file are repeated in the new one.
    fn reopen(&mut self) -> io::Result<()> {
        if self.file.sync_data().is_err() {
            self.sync_failure = SyncFailure::Known;
        }
        let mut next = Self::open_in_existing_directory(&self.directory, &self.name, self.rotation, self.sync)?;
        let start = next.position;
        if self.needs_rewrite() {
            next.write(&self.unsynced)?;
        }
        *self = next;
        tracing::warn!(
            file = %self.current_path().display(),
            "the audit file was removed or renamed; starting a new one"
        );
        self.reset_checkpoint_position(start)
    }

    /// Moves the checkpoint's position, because the records after the old position are no longer in this file.
    fn reset_checkpoint_position(&self, position: TrailPosition) -> io::Result<()> {
        match self.read_checkpoint() {
            Some(checkpoint) => self.write_checkpoint(&Checkpoint { position, ..checkpoint }),
            None => Ok(()),
        }
    }

    fn current_path(&self) -> PathBuf {
        self.directory.join(format!("{}.jsonl", self.name))
    }

    /// Appends to the open file, after rotating it if it is full.
    fn append_to_open_file(&mut self, lines: &[u8]) -> io::Result<()> {
        if self.needs_rewrite() || self.unsynced.len() >= UNSYNCED_BYTES_MAX {
            self.sync_records()?;
        }
        if self.position.bytes >= self.rotate_at_bytes {
            self.rotate()?;
        }
        self.write(lines)
    }

    /// Writes all of the lines at the end of the open file, or none of them.
    fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        self.end_fragment()?;
        let (bytes, unsynced_bytes) = (self.position.bytes, self.unsynced.len());
        let mut written = self.file.write_all(lines);
        self.position.bytes += lines.len() as u64;
        self.unsynced.extend_from_slice(lines);
        if written.is_ok() && self.sync {
            written = self.sync_records();
        }
        if written.is_err() {
            // A partial write would leave a broken line.
            self.has_fragment = self.file.set_len(bytes).is_err() && !self.is_stream;
            self.position.bytes = bytes;
            self.unsynced.truncate(unsynced_bytes);
        }
        written
    }

    /// Makes the open file's records and its directory entry durable.
    fn sync_records(&mut self) -> io::Result<()> {
        if !self.is_directory_synced {
            sync_directory(&self.directory)?;
            self.is_directory_synced = true;
        }
        if self.needs_rewrite() {
            // In append mode, Linux ignores the offset of a write, so this needs another descriptor.
            let file = OpenOptions::new().write(true).open(self.current_path());
            match append_only::if_permitted(file)? {
                Some(file) => file.write_all_at(&self.unsynced, self.unsynced_offset())?,
                None => self.append_unsynced_again()?,
            }
        }
        self.sync_file()?;
        self.sync_failure = SyncFailure::None;
        self.unsynced.clear();
        self.unsynced.shrink_to(UNSYNCED_BYTES_MAX);
        Ok(())
    }

    /// Syncs the open file, and remembers a failure.
    fn sync_file(&mut self) -> io::Result<()> {
        match self.file.sync_data() {
            // A pipe or a device cannot be synced, and need not be.
            Err(error) if !self.is_stream => {
                self.sync_failure = SyncFailure::Known;
                Err(error)
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the unsynced records must be written again, because a sync may have failed.
    fn needs_rewrite(&self) -> bool {
        self.sync_failure != SyncFailure::None
    }

    /// Returns where the unsynced records begin in the open file.
    fn unsynced_offset(&self) -> u64 {
        self.position.bytes - self.unsynced.len() as u64
    }

    /// Renames the current file to its rotated name, starts a new current file, and deletes the oldest rotated files
    /// beyond `files_max`.
    fn rotate(&mut self) -> io::Result<()> {
        self.sync_records()?;
        let current = self.current_path();
        let renamed = fs::rename(&current, self.rotated_path(self.position.file));
        if append_only::if_permitted(renamed)?.is_none() {
            tracing::warn!(file = %current.display(),
                "the audit file keeps growing, because it may not be renamed; if it is append-only, run `chattr -a` on it");
            self.rotate_at_bytes = self.position.bytes.saturating_add(self.rotation.file_bytes_max);
            return Ok(());
        }
        self.file = open_locked(&current)?;
        (self.has_fragment, self.rotate_at_bytes) = (false, self.rotation.file_bytes_max);
        (self.is_stream, self.is_directory_synced) = (false, false);
        self.position = TrailPosition { file: self.position.file + 1, bytes: 0 };
        let all = rotated_file_numbers(&self.directory, &self.name)?;
        let oldest_kept = self.position.file.saturating_sub(self.rotation.files_max);
        for number in all.into_iter().filter(|number| *number < oldest_kept) {
            append_only::if_permitted(fs::remove_file(self.rotated_path(number)))?;
        }
        Ok(())
    }

    fn rotated_path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("{}.{number}.jsonl", self.name))
    }

    /// Returns the checkpoint, or `None` if it is missing or unreadable.
    pub(crate) fn read_checkpoint(&self) -> Option<Checkpoint> {
        let bytes = fs::read(self.checkpoint_path()).ok()?;
        serde_json::from_slice(&bytes).ok()
    }

    /// Syncs the appended records, and then saves a checkpoint for the log index `through` at the current position.
    pub(crate) fn save_checkpoint(&mut self, timeline: Timeline, through: LogIndex) -> io::Result<()> {
        if self.needs_rewrite() {
            self.follow_path()?;
        }
        self.sync_records()?;
        self.write_checkpoint(&Checkpoint { timeline, through, position: self.position })
    }

    /// Replaces the checkpoint file atomically and durably.
    pub(crate) fn write_checkpoint(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        let mut line = serde_json::to_vec(checkpoint)?;
        line.push(b'\n');
        files::replace_via(&self.temporary_path(), &self.checkpoint_path(), &line, 0o666)
    }

    /// Syncs the current file, and writes and syncs a temporary file beside it, because a record cannot be taken back.
    pub(crate) fn probe(&mut self) -> io::Result<()> {
        self.follow_path()?;
        self.sync_records()?;

        let path = self.temporary_path();
        let written = File::create(&path).and_then(|mut file| {
            file.write_all(b"\n")?;
            file.sync_data()?;
            fs::remove_file(&path)
        });
        match written {
            // Records can be appended even in a directory that is append-only, or permits no new file.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            result => result,
        }
    }

    fn temporary_path(&self) -> PathBuf {
        self.directory.join(format!("{}.mark.new", self.name))
    }

    fn checkpoint_path(&self) -> PathBuf {
        self.directory.join(format!("{}.mark", self.name))
    }

    /// Returns the event IDs of all records after `position`.
    pub(crate) fn event_ids_after(&self, position: TrailPosition) -> io::Result<BTreeSet<[u8; 16]>> {
        let mut ids = BTreeSet::new();
        for number in position.file..=self.position.file {
            let path = if number == self.position.file { self.current_path() } else { self.rotated_path(number) };
            let mut file = match File::open(path) {
                Ok(file) => file,
                // Rotation has deleted this file, whose records were older than all remaining records.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            if number == position.file {
                file.seek(SeekFrom::Start(position.bytes))?;
            }

            let mut reader = BufReader::new(file);
            let mut line = Vec::new();
            while reader.read_until(b'\n', &mut line)? > 0 {
                // An append-only file keeps its incomplete lines, whose records must be regenerated.
                if serde_json::from_slice::<serde::de::IgnoredAny>(&line).is_ok() {
                    ids.extend(event_id(&line));
                }
                line.clear();
            }
        }
        Ok(ids)
    }
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Opens a file for appending, with an exclusive lock so that no other process can use it as its trail.
fn open_locked(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    // Append mode writes at the actual end of the file, even if the file was just truncated.
    options.read(true).append(true).create(true);
    let file = options.mode(0o600).open(path)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            Err(io::Error::new(io::ErrorKind::ResourceBusy, "another process is writing to the audit trail"))
        }
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Returns the offset at which the last complete line ends.
fn end_of_last_line(file: &mut File) -> io::Result<u64> {
    const CHUNK_BYTES: u64 = 1 << 16;
    let mut end = file.seek(SeekFrom::End(0))?;
    while end > 0 {
        let start = end.saturating_sub(CHUNK_BYTES);
        let mut chunk = Vec::new();
        file.seek(SeekFrom::Start(start))?;
        (&*file).take(end - start).read_to_end(&mut chunk)?;
        if let Some(at) = chunk.iter().rposition(|byte| *byte == b'\n') {
            return Ok(start + at as u64 + 1);
        }
        end = start;
    }
    Ok(0)
}

/// Returns the numbers of a trail's rotated files, in ascending order.
fn rotated_file_numbers(dir: &Path, name: &str) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir)? {
        let file = entry?.file_name();
        let number = file.to_str().and_then(|file| {
            let number = file.strip_prefix(name)?.strip_prefix('.')?;
            number.strip_suffix(".jsonl")?.parse::<u64>().ok()
        });
        numbers.extend(number);
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Extracts the event ID from a record's line.
///
/// The last `eventID` member is the real one: callers choose none of the member names after it, and quotes inside
/// strings are escaped.
pub(crate) fn event_id(line: &[u8]) -> Option<[u8; 16]> {
    const EVENT_ID_PREFIX: &[u8] = b"\"eventID\":\"";
    let at = line.windows(EVENT_ID_PREFIX.len()).rposition(|part| part == EVENT_ID_PREFIX)?;
    // A UUID has 36 characters: 32 hex digits and 4 dashes.
    let text = line.get(at + EVENT_ID_PREFIX.len()..)?.get(..36)?;
    let digits: Vec<u8> = text.iter().copied().filter(|byte| *byte != b'-').collect();
    keyrum_types::from_hex(&digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    // The values of the parameter `sync`.
    const SYNC: bool = true;
    const NO_SYNC: bool = false;

    const SMALL_FILES: Rotation = Rotation { file_bytes_max: 8, files_max: 2 };

    fn read_files(dir: &Path) -> Vec<(String, String)> {
        let mut files: Vec<_> = fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .map(|path| {
                let name = path.file_name().unwrap().to_str().unwrap().to_owned();
                (name, fs::read_to_string(path).unwrap())
            })
            .collect();
        files.sort();
        files
    }

    /// Catches a rotation that loses the newest records, never deletes old files, or restarts its numbering after a
    /// restart. Also catches an incomplete last line that is joined with the next record.
    #[test]
    fn rotation_keeps_the_newest_files_across_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let open = || TrailFile::open(dir.path(), "n", SMALL_FILES, SYNC).unwrap();
        // Each of these appends fills a file, so the next append rotates it.
        let mut file = open();
        file.append(b"first--1\n").unwrap();
        file.append(b"second-2\n").unwrap();
        drop(file);
        let mut file = open();
        file.append(b"third--3\nfourth\n").unwrap();
        file.append(b"fifth--5\n").unwrap();
        drop(file);
        // Simulate a crash in the middle of a line.
        fs::write(dir.path().join("n.jsonl"), "kept\nbroken").unwrap();
        let mut file = open();
        assert_eq!(file.position(), TrailPosition { file: 4, bytes: 5 });
        file.append(b"6\n").unwrap();
        let pair = |name: &str, text: &str| (name.to_owned(), text.to_owned());
        assert_eq!(
            read_files(dir.path()),
            [pair("n.2.jsonl", "second-2\n"), pair("n.3.jsonl", "third--3\nfourth\n"), pair("n.jsonl", "kept\n6\n"),]
        );
        // The open trail is locked against a second writer.
        let second_writer = TrailFile::open(dir.path(), "n", SMALL_FILES, SYNC);
        let error = second_writer.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::ResourceBusy);
    }

    /// Catches records that go to an unreachable file after the current file was removed, renamed or truncated. Also
    /// catches a trail that does not resume once its directory exists again.
    #[test]
    fn removed_file_is_recreated() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("trail");
        let rotation = Rotation::default();
        let mut file = TrailFile::open(&dir, "n", rotation, SYNC).unwrap();
        let current = dir.join("n.jsonl");
        file.append(b"1\n").unwrap();
        file.save_checkpoint(Timeline::default(), 7).unwrap();
        fs::remove_file(&current).unwrap();
        file.append(b"2\n").unwrap();
        assert_eq!(fs::read(&current).unwrap(), b"2\n");
        let checkpoint = file.read_checkpoint().unwrap();
        assert_eq!((checkpoint.through, checkpoint.position.bytes), (7, 0));
        fs::rename(&current, dir.join("moved")).unwrap();
        file.append(b"3\n").unwrap();
        assert_eq!(fs::read(&current).unwrap(), b"3\n");
        // As `logrotate` does with `copytruncate`.
        File::options().write(true).open(&current).unwrap().set_len(0).unwrap();
        file.append(b"4\n").unwrap();
        assert_eq!(fs::read(&current).unwrap(), b"4\n");
        fs::remove_dir_all(&dir).unwrap();
        assert_eq!(file.append(b"5\n").unwrap_err().kind(), io::ErrorKind::NotFound);
        fs::create_dir(&dir).unwrap();
        file.append(b"5\n").unwrap();
        assert_eq!(fs::read(&current).unwrap(), b"5\n");
    }

    /// Catches event IDs after a checkpoint that are missed, because they are in another file or because the caller
    /// supplied a member that is also named `eventID`.
    #[test]
    fn finds_event_ids_after_a_checkpoint() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = TrailFile::open(dir.path(), "n", SMALL_FILES, NO_SYNC).unwrap();
        assert_eq!(file.read_checkpoint(), None);
        // Each line has a caller's `eventID` before the real one.
        let line = |byte: u8| {
            let id = keyrum_server::http::RequestUid::from_bytes([byte; 16]);
            format!("{{\"p\":{{\"eventID\":\"{}\"}},\"eventID\":\"{id}\",\"x\":1}}\n", "f".repeat(36))
        };
        let timeline = Timeline { cluster: "c".to_owned(), start: 5, rewound_at: Some(4) };
        file.append(line(1).as_bytes()).unwrap();
        file.save_checkpoint(timeline.clone(), 7).unwrap();
        file.append(line(2).as_bytes()).unwrap();
        file.append(line(3).as_bytes()).unwrap();
        drop(file);
        let file = TrailFile::open(dir.path(), "n", SMALL_FILES, NO_SYNC).unwrap();
        let checkpoint = file.read_checkpoint().unwrap();
        assert_eq!((checkpoint.timeline, checkpoint.through), (timeline, 7));
        let ids = file.event_ids_after(checkpoint.position).unwrap();
        assert_eq!(ids, BTreeSet::from([[2; 16], [3; 16]]));
        assert_eq!(file.event_ids_after(TrailPosition::default()).unwrap().len(), 3);
    }

    /// Catches a checkpoint that covers records whose sync failed and that were not written again, whether the writer
    /// continues, restarts or gets a new file.
    #[test]
    fn records_are_written_again_after_a_failed_sync() {
        for case in ["continues", "restarts", "new file"] {
            let dir = tempfile::tempdir().unwrap();
            let current = dir.path().join("n.jsonl");
            let open = || TrailFile::open(dir.path(), "n", Rotation::default(), NO_SYNC).unwrap();
            let mut trail = open();
            trail.append(b"1\n").unwrap();
            trail.save_checkpoint(Timeline::default(), 1).unwrap();
            trail.append(b"2\n").unwrap();
            // The sync of a pipe fails.
            let pipe = std::os::fd::OwnedFd::from(io::pipe().unwrap().1);
            let file = std::mem::replace(&mut trail.file, pipe.into());
            trail.save_checkpoint(Timeline::default(), 2).unwrap_err();
            trail.file = file;
            assert_eq!(trail.read_checkpoint().unwrap().through, 1);
            if case == "restarts" {
                drop(trail);
                trail = open();
            }
            // The disk never received the second record.
            fs::write(&current, b"1\n\0\0").unwrap();
            let mut expected = "1\n2\n";
            if case == "new file" {
                fs::remove_file(&current).unwrap();
                expected = "2\n";
            }
            trail.save_checkpoint(Timeline::default(), 2).unwrap();
            assert_eq!(fs::read_to_string(&current).unwrap(), expected, "{case}");
        }
    }
}
