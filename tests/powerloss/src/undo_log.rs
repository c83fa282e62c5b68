//! The undo log: the changes to tracked files and directories that are not synced yet, and the code that undoes them.
//!
//! The *stash* is a directory that keeps removed and replaced files, so that a power loss can restore them.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::os::fd::RawFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::machine::{Machine, die};
use crate::torn_writes::{SeededRng, TornWrites};

/// The device and inode number, which identify a file regardless of its name.
pub(crate) type FileId = (u64, u64);

/// The byte range of a file that a change affects.
#[derive(Clone, Copy)]
pub(crate) struct ChangedRange {
    pub(crate) offset: u64,
    pub(crate) length: u64,
    /// Whether part of the change can reach the disk without the rest, as for a write.
    pub(crate) can_tear: bool,
}

impl ChangedRange {
    /// Returns the range of a write, which can be torn.
    pub(crate) fn write(offset: u64, length: u64) -> Self {
        Self { offset, length, can_tear: true }
    }

    /// Returns the range of a change that happens entirely or not at all.
    pub(crate) fn atomic(offset: u64, length: u64) -> Self {
        Self { offset, length, can_tear: false }
    }

    /// Returns the range that changing a file's size from `old_size` to `new_size` removes. It is empty if the file
    /// grows.
    pub(crate) fn truncation(new_size: u64, old_size: u64) -> Self {
        Self::atomic(new_size, old_size.saturating_sub(new_size))
    }
}

/// The undo record of one change to a file's contents.
pub(crate) struct UnsyncedWrite {
    /// The position in the order of all changes of this process.
    sequence: u64,
    pub(crate) range: ChangedRange,
    /// The previous contents of the range, up to the previous end of the file.
    pub(crate) old_bytes: Vec<u8>,
    /// The previous size of the file.
    pub(crate) old_size: u64,
}

/// A file that was opened for writing.
struct TrackedFile {
    /// The library's own descriptor, which stays valid after the program closes, renames or removes the file.
    fd: RawFd,
    unsynced: Vec<UnsyncedWrite>,
}

/// One change to directory entries.
enum EntryChange {
    /// A file or directory was created.
    Created(PathBuf),
    /// A file was removed. The stash keeps a hard link to it.
    Removed { path: PathBuf, stashed: PathBuf },
    /// A file was renamed. If it replaced another file, the stash keeps a hard link to that one.
    Renamed { from: PathBuf, to: PathBuf, stashed: Option<PathBuf> },
}

/// The undo record of one change to directory entries.
struct UnsyncedEntry {
    sequence: u64,
    /// The directories that must still be synced before the change is durable.
    unsynced_dirs: BTreeSet<PathBuf>,
    change: EntryChange,
}

/// The data that a sync makes durable.
pub(crate) enum SyncTarget {
    /// The contents of a file.
    File(FileId),
    /// The entries of a directory.
    Directory(PathBuf),
}

/// All changes of this process that a power loss would undo.
#[derive(Default)]
pub(crate) struct UndoLog {
    files: BTreeMap<FileId, TrackedFile>,
    entries: Vec<UnsyncedEntry>,
    last_sequence: u64,
    stash_count: u64,
}

static UNDO_LOG: Mutex<UndoLog> =
    Mutex::new(UndoLog { files: BTreeMap::new(), entries: Vec::new(), last_sequence: 0, stash_count: 0 });

/// Locks the undo log. Hold the lock while recording a change and making it, so that a power loss sees both or neither.
pub(crate) fn lock_undo_log() -> MutexGuard<'static, UndoLog> {
    UNDO_LOG.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The fields of `fstat` that the library needs.
pub(crate) struct FileStat {
    pub(crate) id: FileId,
    pub(crate) size: u64,
    pub(crate) is_regular: bool,
    pub(crate) is_directory: bool,
}

/// Calls `fstat`, and returns `None` if it fails.
pub(crate) fn file_stat(fd: RawFd) -> Option<FileStat> {
    // SAFETY: a zeroed `stat` is a valid output buffer.
    let (stat, result) = unsafe {
        let mut stat: libc::stat = std::mem::zeroed();
        let result = libc::fstat(fd, &raw mut stat);
        (stat, result)
    };
    let kind = stat.st_mode & libc::S_IFMT;
    (result == 0).then_some(FileStat {
        id: (stat.st_dev, stat.st_ino),
        size: u64::try_from(stat.st_size).unwrap_or(0),
        is_regular: kind == libc::S_IFREG,
        is_directory: kind == libc::S_IFDIR,
    })
}

/// Returns the current path of an open file or directory.
pub(crate) fn path_of(fd: RawFd) -> Option<PathBuf> {
    let link = c_path(Path::new(&format!("/proc/self/fd/{fd}")));
    let mut bytes = vec![0_u8; 4096];
    // SAFETY: the length passed is that of the buffer.
    let length = unsafe { libc::readlink(link.as_ptr(), bytes.as_mut_ptr().cast(), bytes.len()) };
    bytes.truncate(usize::try_from(length).ok()?);
    Some(PathBuf::from(std::ffi::OsString::from_vec(bytes)))
}

/// Converts a path to a C string.
pub(crate) fn c_path(path: &Path) -> CString {
    CString::new(path.as_os_str().as_bytes()).unwrap_or_else(|_| die("a path with a zero byte"))
}

/// Returns whether a path exists, without following a final symbolic link.
pub(crate) fn exists(path: &Path) -> bool {
    let path = c_path(path);
    // SAFETY: the path is a C string, and a zeroed `stat` is a valid output buffer.
    unsafe {
        let mut stat: libc::stat = std::mem::zeroed();
        libc::lstat(path.as_ptr(), &raw mut stat) == 0
    }
}

/// Renames a file without recording the change.
fn rename(from: &Path, to: &Path) {
    let (from_c, to_c) = (c_path(from), c_path(to));
    let cwd = libc::AT_FDCWD;
    // SAFETY: both paths are C strings.
    let result = unsafe { libc::syscall(libc::SYS_renameat2, cwd, from_c.as_ptr(), cwd, to_c.as_ptr(), 0) };
    // A missing path is not an error: another process of the machine may have undone the creation of its directory.
    let missing = || std::io::Error::last_os_error().raw_os_error() == Some(libc::ENOENT);
    if result != 0 && !missing() {
        die(&format!("cannot rename {} to {}", from.display(), to.display()));
    }
}

impl UndoLog {
    fn next_sequence(&mut self) -> u64 {
        self.last_sequence += 1;
        self.last_sequence
    }

    /// Returns the sequence number of the latest change. A sync that begins now covers the changes up to that number.
    pub(crate) fn latest_sequence(&self) -> u64 {
        self.last_sequence
    }

    /// Returns whether a file is tracked.
    pub(crate) fn is_tracked(&self, id: FileId) -> bool {
        self.files.contains_key(&id)
    }

    /// Starts tracking the file that `fd` refers to, unless it is tracked already.
    pub(crate) fn start_tracking(&mut self, fd: RawFd, id: FileId) {
        self.files.entry(id).or_insert_with(|| {
            let path = c_path(Path::new(&format!("/proc/self/fd/{fd}")));
            let flags = libc::O_RDWR | libc::O_CLOEXEC;
            // SAFETY: the path is a C string.
            let own_fd = unsafe { libc::syscall(libc::SYS_openat, libc::AT_FDCWD, path.as_ptr(), flags) };
            let own_fd = RawFd::try_from(own_fd).unwrap_or(-1);
            if own_fd < 0 {
                die("cannot open a tracked file a second time");
            }
            TrackedFile { fd: own_fd, unsynced: Vec::new() }
        });
    }

    /// Records the current contents of `range` and the current `size` of a file, before they change.
    pub(crate) fn record_change(&mut self, id: FileId, range: ChangedRange, size: u64) {
        let sequence = self.next_sequence();
        let Some(file) = self.files.get_mut(&id) else {
            return;
        };
        let existing = size.saturating_sub(range.offset).min(range.length);
        let mut bytes = vec![0_u8; usize::try_from(existing).unwrap_or(0)];
        let mut done = 0;
        while done < bytes.len() {
            let rest = &mut bytes[done..];
            let position = i64::try_from(range.offset).unwrap_or(i64::MAX) + done as i64;
            // SAFETY: the length passed is that of the buffer.
            let read = unsafe { libc::syscall(libc::SYS_pread64, file.fd, rest.as_mut_ptr(), rest.len(), position) };
            match usize::try_from(read) {
                Ok(read) if read > 0 => done += read,
                _ => die("cannot read the bytes that a write overwrites"),
            }
        }
        file.unsynced.push(UnsyncedWrite { sequence, range, old_bytes: bytes, old_size: size });
    }

    /// Discards the file's latest undo record, because the change failed.
    pub(crate) fn discard_last_change(&mut self, id: FileId) {
        if let Some(file) = self.files.get_mut(&id) {
            file.unsynced.pop();
        }
    }

    /// Returns whether a sync of `target` has anything to make durable.
    pub(crate) fn has_unsynced(&self, target: &SyncTarget) -> bool {
        match target {
            SyncTarget::File(id) => {
                let file = self.files.get(id);
                file.is_some_and(|file| !file.unsynced.is_empty())
            }
            SyncTarget::Directory(dir) => self.entries.iter().any(|entry| entry.unsynced_dirs.contains(dir)),
        }
    }

    /// Marks the changes to `target` as durable, up to the sequence number `up_to`.
    pub(crate) fn mark_synced(&mut self, target: &SyncTarget, up_to: u64) {
        match target {
            SyncTarget::File(id) => {
                if let Some(file) = self.files.get_mut(id) {
                    file.unsynced.retain(|change| change.sequence > up_to);
                }
            }
            SyncTarget::Directory(dir) => {
                for entry in self.entries.iter_mut().filter(|entry| entry.sequence <= up_to) {
                    entry.unsynced_dirs.remove(dir);
                }
                self.entries.retain(|entry| !entry.unsynced_dirs.is_empty());
            }
        }
    }

    /// Records that a directory was removed, and so can no longer be synced. Its unsynced entries become durable with
    /// its removal, when its parent is synced.
    pub(crate) fn record_directory_removal(&mut self, dir: &Path) {
        let parents = parents_of([dir]);
        for entry in &mut self.entries {
            if entry.unsynced_dirs.remove(dir) {
                entry.unsynced_dirs.extend(parents.iter().cloned());
            }
        }
    }

    /// Records the creation of a file or directory.
    pub(crate) fn record_creation(&mut self, path: PathBuf) {
        let unsynced_dirs = parents_of([path.as_path()]);
        let sequence = self.next_sequence();
        self.entries.push(UnsyncedEntry { sequence, unsynced_dirs, change: EntryChange::Created(path) });
    }

    /// Creates a hard link in the stash to a file that is about to be removed or replaced. Returns the link's path, or
    /// `None` on failure.
    pub(crate) fn stash(&mut self, machine: &Machine, path: &Path) -> Option<PathBuf> {
        let stashed = self.new_stash_path(machine);
        let (path, to) = (c_path(path), c_path(&stashed));
        let cwd = libc::AT_FDCWD;
        // SAFETY: both paths are C strings.
        let result = unsafe { libc::syscall(libc::SYS_linkat, cwd, path.as_ptr(), cwd, to.as_ptr(), 0) };
        (result == 0).then_some(stashed)
    }

    fn new_stash_path(&mut self, machine: &Machine) -> PathBuf {
        self.stash_count += 1;
        machine.stash.join(format!("{}-{}", std::process::id(), self.stash_count))
    }

    /// Records the removal of a file.
    pub(crate) fn record_removal(&mut self, path: PathBuf, stashed: PathBuf) {
        let unsynced_dirs = parents_of([path.as_path()]);
        let sequence = self.next_sequence();
        let change = EntryChange::Removed { path, stashed };
        self.entries.push(UnsyncedEntry { sequence, unsynced_dirs, change });
    }

    /// Records the rename of a file.
    pub(crate) fn record_rename(&mut self, from: PathBuf, to: PathBuf, stashed: Option<PathBuf>) {
        let unsynced_dirs = parents_of([from.as_path(), to.as_path()]);
        let sequence = self.next_sequence();
        let change = EntryChange::Renamed { from, to, stashed };
        self.entries.push(UnsyncedEntry { sequence, unsynced_dirs, change });
    }

    /// Undoes the unsynced changes, or only some of them if the machine tears writes. Returns the line for the report
    /// file.
    fn undo(&mut self, machine: &Machine) -> String {
        let mut rng = machine.tear_seed().map(SeededRng::new);
        let mut counts = UndoCounts::default();
        for file in self.files.values() {
            match &mut rng {
                None => undo_all(file, &mut counts),
                Some(rng) => undo_torn(file, rng, &mut counts),
            }
        }
        let mut entries = std::mem::take(&mut self.entries);
        if let Some(rng) = &mut rng {
            // A file system may have persisted some of these changes, but only in order.
            entries.drain(..rng.below(entries.len() + 1));
        }
        for entry in entries.iter().rev() {
            match &entry.change {
                EntryChange::Created(path) => rename(path, &self.new_stash_path(machine)),
                EntryChange::Removed { path, stashed } => rename(stashed, path),
                EntryChange::Renamed { from, to, stashed } => {
                    rename(to, from);
                    if let Some(stashed) = stashed {
                        rename(stashed, to);
                    }
                }
            }
        }
        let UndoCounts { files, writes, torn, bytes } = counts;
        format!(
            "{{\"pid\":{},\"files\":{files},\"writes\":{writes},\"torn\":{torn},\"bytes\":{bytes},\"names\":{}}}\n",
            std::process::id(),
            entries.len()
        )
    }
}

/// The counts of undone changes, for the report file.
#[derive(Default)]
struct UndoCounts {
    files: usize,
    writes: usize,
    torn: usize,
    bytes: usize,
}

fn undo_all(file: &TrackedFile, counts: &mut UndoCounts) {
    counts.files += usize::from(!file.unsynced.is_empty());
    for change in file.unsynced.iter().rev() {
        counts.writes += 1;
        counts.bytes += change.old_bytes.len();
        restore_bytes(file.fd, change.range.offset, &change.old_bytes);
        resize(file.fd, change.old_size);
    }
}

fn undo_torn(file: &TrackedFile, rng: &mut SeededRng, counts: &mut UndoCounts) {
    let mut tear = TornWrites::default();
    let writes_before = counts.writes;
    for change in file.unsynced.iter().rev() {
        let partial_undo = tear.tear(change, rng);
        for (offset, bytes) in &partial_undo.restore {
            counts.bytes += bytes.len();
            restore_bytes(file.fd, *offset, bytes);
        }
        resize(file.fd, partial_undo.size);
        counts.writes += usize::from(partial_undo.is_any_undone);
        counts.torn += usize::from(partial_undo.is_any_undone && partial_undo.is_any_kept);
    }
    counts.files += usize::from(counts.writes > writes_before);
}

fn parents_of<const N: usize>(paths: [&Path; N]) -> BTreeSet<PathBuf> {
    paths.iter().filter_map(|path| path.parent()).map(Path::to_owned).collect()
}

fn restore_bytes(fd: RawFd, offset: u64, bytes: &[u8]) {
    let mut done = 0;
    while done < bytes.len() {
        let rest = &bytes[done..];
        let position = i64::try_from(offset).unwrap_or(i64::MAX) + done as i64;
        // SAFETY: the length passed is that of the buffer.
        let written = unsafe { libc::syscall(libc::SYS_pwrite64, fd, rest.as_ptr(), rest.len(), position) };
        match usize::try_from(written) {
            Ok(written) if written > 0 => done += written,
            _ => die("cannot restore the bytes that a write overwrote"),
        }
    }
}

fn resize(fd: RawFd, size: u64) {
    // SAFETY: all arguments are integers, and the library owns the descriptor.
    let result = unsafe { libc::syscall(libc::SYS_ftruncate, fd, size) };
    if result != 0 {
        die("cannot restore a file's size");
    }
}

/// Undoes the unsynced changes, writes the report, and exits the process with status 137, as after a SIGKILL.
///
/// The caller holds the undo log's lock, so no other thread can change a tracked file meanwhile.
pub(crate) fn lose_power(machine: &Machine, log: &mut UndoLog) -> ! {
    if !machine.keeps_changes() {
        machine.report(&log.undo(machine));
    }
    // SAFETY: `exit_group` takes only an integer, and ends all threads at once.
    unsafe { libc::syscall(libc::SYS_exit_group, 137) };
    std::process::abort()
}
