//! Implements the disk interface on the host's file system.

mod background_close;

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use keyrum_types::durability;

use crate::disk::{Database, Disk, DiskFile, DiskSpace, FileChange, IfMissing, StoreDir};
use crate::error::IoContext;
use crate::journal;
use crate::journal::{HISTORY, LOG};
use crate::sled_db::SledDatabase;
use crate::{StoreError, snapshot};
use background_close::BackgroundClose;

const LOCK: &str = "lock";
/// The directory of the sled database in which older releases kept their data (directory format 2).
const SLED_DIR: &str = "rows";
const SUBDIRS: [&str; 3] = [LOG, HISTORY, snapshot::SUBDIR];

/// The host's file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealDisk;

impl RealDisk {
    /// Returns the disk in the form that `Store::open` accepts.
    pub fn shared() -> Arc<dyn Disk> {
        Arc::new(Self)
    }
}

impl Disk for RealDisk {
    fn writes_inline(&self) -> bool {
        false
    }

    fn open(&self, dir: &Path) -> Result<Box<dyn StoreDir>, StoreError> {
        RealDir::open(dir).map(|dir| Box::new(dir) as Box<dyn StoreDir>)
    }

    fn has_free_space(&self, dir: &Path) -> bool {
        probe_free_space(dir).is_ok()
    }

    fn space(&self, directory: &Path) -> Option<DiskSpace> {
        // Some network and FUSE file systems report zero for everything.
        space(directory).ok().filter(|space| space.total_bytes > 0)
    }
}

/// The free space that a store needs to open and run for a while, in addition to the space for another snapshot.
pub(crate) const FREE_BYTES_MIN: u64 = 24 << 20;

/// The size of the test write that checks whether files can grow.
const PROBE_BYTES: usize = 64 << 10;

fn space(directory: &Path) -> io::Result<DiskSpace> {
    let disk = rustix::fs::statvfs(directory)?;
    Ok(DiskSpace {
        free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
        total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
    })
}

/// Fails unless the store has enough free space to reopen, and its files can grow.
fn probe_free_space(dir: &Path) -> io::Result<()> {
    let size = |file: PathBuf| fs::metadata(file).map_or(0, |metadata| metadata.len());
    let longest_file_bytes = files(dir).map(size).max().unwrap_or(0);
    let snapshots = files_in(dir.join(snapshot::SUBDIR));
    let needed = FREE_BYTES_MIN + snapshots.map(size).max().unwrap_or(0);
    if space(dir)?.free_bytes < needed {
        return Err(io::ErrorKind::StorageFull.into());
    }
    // Only an actual write reveals a disk quota or a file size limit. The file is unlinked first, so that it never
    // stays behind, and is written at an offset that the store's longest file might grow to.
    let probe_path = dir.join("room");
    let file = File::create(&probe_path)?;
    fs::remove_file(&probe_path)?;
    file.write_all_at(&[1; PROBE_BYTES], longest_file_bytes + needed)?;
    file.sync_all()
}

/// Returns the files in all of a store's subdirectories.
fn files(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let dirs = SUBDIRS.map(|subdir| dir.join(subdir));
    dirs.into_iter().flat_map(files_in)
}

fn files_in(dir: PathBuf) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path.is_file())
}

/// Locks a store's directory until the returned file is closed. If `create` is set, creates a missing lock file.
pub(crate) fn lock(dir: &Path, create: bool) -> Result<File, StoreError> {
    let path = dir.join(LOCK);
    let mut options = File::options();
    let file = options.create(create).truncate(false).write(true).open(&path);
    let file = file.io_context(path.display(), "opening")?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(StoreError::Locked { dir: dir.display().to_string() }),
        Err(TryLockError::Error(error)) => Err(error).io_context(path.display(), "locking"),
    }
}

struct RealDir {
    path: Arc<Path>,
    _lock: File,
}

impl RealDir {
    fn open(path: &Path) -> Result<Self, StoreError> {
        let mut subdirs = SUBDIRS.iter();
        let created = subdirs.try_for_each(|name| fs::create_dir_all(path.join(name)));
        created.io_context(path.display(), "creating the directory")?;
        let create_lock_file = true;
        let lock = lock(path, create_lock_file)?;
        // The process that created the directories may have exited before it synced them.
        let parent = path.parent().filter(|parent| !parent.is_empty());
        for dir in [path, parent.unwrap_or(Path::new("."))] {
            sync_directory(dir).io_context(dir.display(), "syncing the directory")?;
        }
        Ok(Self { path: path.into(), _lock: lock })
    }

    /// Creates the snapshots' directory again if it was deleted, so that a running node can replace its snapshot.
    fn restore_snapshot_directory(&self) -> io::Result<()> {
        match fs::create_dir(self.path.join(snapshot::SUBDIR)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            created => created.and_then(|()| sync_directory(&self.path)),
        }
    }
}

fn sync_directory(dir: &Path) -> io::Result<()> {
    durability::sync(|| File::open(dir)?.sync_all())
}

impl StoreDir for RealDir {
    fn display_path(&self) -> String {
        self.path.display().to_string()
    }

    fn open(&self, name: &str, if_missing: IfMissing) -> io::Result<Box<dyn DiskFile>> {
        if if_missing == IfMissing::Create && name.starts_with(snapshot::SUBDIR) {
            self.restore_snapshot_directory()?;
        }
        let file = File::options()
            .read(true)
            .write(true)
            .create(if_missing == IfMissing::Create)
            .truncate(false)
            .open(self.path.join(name))?;

        let is_snapshot_reader = if_missing == IfMissing::Fail && name.starts_with(snapshot::SUBDIR);
        let _background_close = is_snapshot_reader.then(|| BackgroundClose::of(&file));
        Ok(Box::new(RealFile { file, _background_close, dir: self.path.clone(), identity: OnceLock::new() }))
    }

    fn exists(&self, name: &str) -> io::Result<bool> {
        Ok(identity_at(&self.path.join(name))?.is_some())
    }

    fn list_files(&self, subdir: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.path.join(subdir))? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    fn sync_dir(&self, subdir: &str) -> io::Result<()> {
        sync_directory(&self.path.join(subdir))
    }

    fn open_database(&self) -> io::Result<Option<Box<dyn Database>>> {
        let dir = self.path.join(SLED_DIR);
        if dir.join("db").try_exists()? { Ok(Some(Box::new(SledDatabase::open(&dir)?))) } else { Ok(None) }
    }

    fn remove_database(&self) -> io::Result<()> {
        match fs::remove_dir_all(self.path.join(SLED_DIR)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

/// A file's device and inode numbers. No other file can get them while the file is open.
type Identity = (u64, u64);

/// Returns the identity of the file at `path`, or `None` if there is none.
fn identity_at(path: &Path) -> io::Result<Option<Identity>> {
    use io::ErrorKind::{NotADirectory, NotFound};
    match read_identity(path) {
        Ok(identity) => Ok(Some(identity)),
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Reads a file's identity, if possible without its timestamps. Since Linux 6.13, reading those makes the next write
/// renew them, which can cost each sync another disk write.
fn read_identity(path: &Path) -> io::Result<Identity> {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};
        match statx(CWD, path, AtFlags::empty(), StatxFlags::INO) {
            Err(rustix::io::Errno::NOSYS) => {}
            Err(error) => return Err(error.into()),
            Ok(file) => return Ok((makedev(file.stx_dev_major, file.stx_dev_minor), file.stx_ino)),
        }
    }
    fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino()))
}

struct RealFile {
    file: File,
    /// Declared after `file`, so that it is dropped later.
    _background_close: Option<BackgroundClose>,
    /// The store's directory.
    dir: Arc<Path>,
    /// Set on first use under the file's final name, because some network file systems change it with the name.
    identity: OnceLock<Identity>,
}

impl RealFile {
    fn identity(&self, name: &str) -> io::Result<Identity> {
        if let Some(identity) = self.identity.get() {
            return Ok(*identity);
        }
        let metadata = self.file.metadata()?;
        let identity = (metadata.dev(), metadata.ino());
        Ok(if journal::is_unfinished(name) { identity } else { *self.identity.get_or_init(|| identity) })
    }
}

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < bytes.len() {
            match self.file.read_at(&mut bytes[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        durability::sync(|| self.file.sync_data())
    }

    fn find_change(&self, name: &str, offset: u64, expected: &[u8]) -> io::Result<Option<FileChange>> {
        let Some(found) = identity_at(&self.dir.join(name))? else {
            return Ok(Some(FileChange::Deleted));
        };
        if found != self.identity(name)? {
            return Ok(Some(FileChange::Replaced));
        }

        let mut bytes = vec![0; expected.len()];
        let count = self.read_at(offset, &mut bytes)?;
        Ok((bytes[..count] != *expected).then_some(FileChange::Overwritten))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a segment that counts as replaced on a file system where a rename changes the identity.
    #[test]
    fn a_temporary_name_does_not_fix_the_identity() {
        let dir = tempfile::tempdir().unwrap();
        let file = File::create(dir.path().join("1.new")).unwrap();
        let file = RealFile { file, _background_close: None, dir: dir.path().into(), identity: OnceLock::new() };

        assert_eq!(file.find_change("1.new", 0, &[]).unwrap(), None);
        assert_eq!(file.identity.get(), None);
    }
}
