//! Wraps a disk to measure the syncs of the log, for which every write has to wait.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::StoreError;
use crate::disk::{Database, Disk, DiskFile, DiskSpace, FileChange, IfMissing, StoreDir};
use crate::journal::LOG;

/// A callback that receives the duration of each sync of the log. It runs on the syncing thread, so it must be quick.
pub type SyncObserver = Arc<dyn Fn(Duration) + Send + Sync>;

/// A disk that measures the syncs of the log, and forwards each operation to another disk.
pub struct TimedDisk {
    inner: Arc<dyn Disk>,
    on_sync: SyncObserver,
}

impl TimedDisk {
    /// Wraps a disk, and returns the result in the form that `Store::open` accepts.
    pub fn wrap(inner: Arc<dyn Disk>, on_sync: SyncObserver) -> Arc<dyn Disk> {
        Arc::new(Self { inner, on_sync })
    }
}

impl Disk for TimedDisk {
    fn writes_inline(&self) -> bool {
        self.inner.writes_inline()
    }

    fn open(&self, dir: &Path) -> Result<Box<dyn StoreDir>, StoreError> {
        Ok(Box::new(TimedDir { inner: self.inner.open(dir)?, on_sync: self.on_sync.clone() }))
    }

    fn has_free_space(&self, dir: &Path) -> bool {
        self.inner.has_free_space(dir)
    }

    fn space(&self, directory: &Path) -> Option<DiskSpace> {
        self.inner.space(directory)
    }

    fn wait_if_hung(&self) {
        self.inner.wait_if_hung();
    }
}

struct TimedDir {
    inner: Box<dyn StoreDir>,
    on_sync: SyncObserver,
}

impl StoreDir for TimedDir {
    fn display_path(&self) -> String {
        self.inner.display_path()
    }

    fn open(&self, name: &str, if_missing: IfMissing) -> io::Result<Box<dyn DiskFile>> {
        let inner = self.inner.open(name, if_missing)?;
        let subdir = name.split_once('/').map(|(subdir, _)| subdir);
        Ok(match subdir {
            Some(LOG) => Box::new(TimedFile { inner, on_sync: self.on_sync.clone() }),
            _ => inner,
        })
    }

    fn exists(&self, name: &str) -> io::Result<bool> {
        self.inner.exists(name)
    }

    fn list_files(&self, subdir: &str) -> io::Result<Vec<String>> {
        self.inner.list_files(subdir)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.inner.remove(name)
    }

    fn sync_dir(&self, subdir: &str) -> io::Result<()> {
        self.inner.sync_dir(subdir)
    }

    fn open_database(&self) -> io::Result<Option<Box<dyn Database>>> {
        self.inner.open_database()
    }

    fn remove_database(&self) -> io::Result<()> {
        self.inner.remove_database()
    }
}

struct TimedFile {
    inner: Box<dyn DiskFile>,
    on_sync: SyncObserver,
}

impl DiskFile for TimedFile {
    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn find_change(&self, name: &str, offset: u64, expected: &[u8]) -> io::Result<Option<FileChange>> {
        self.inner.find_change(name, offset, expected)
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
        self.inner.read_at(offset, bytes)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.inner.write_at(offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        #[expect(
            clippy::disallowed_methods,
            reason = "only real disks are timed, and the duration is used only for metrics"
        )]
        let started_at = Instant::now();
        let synced = self.inner.sync();
        (self.on_sync)(started_at.elapsed());
        synced
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::sync::mpsc::channel;

    use super::*;
    use crate::{LogRow, RealDisk, Store, StoreConfig};

    /// Catches a sync of the log that is not reported.
    #[test]
    fn every_append_is_timed() {
        let dir = tempfile::tempdir().unwrap();
        let durations = Arc::new(Mutex::new(Vec::new()));
        let recorded = durations.clone();
        let disk =
            TimedDisk::wrap(RealDisk::shared(), Arc::new(move |duration| recorded.lock().unwrap().push(duration)));
        let store = Store::open(disk, &dir.path().join("store"), StoreConfig::default());
        let store = store.unwrap();
        let before = durations.lock().unwrap().len();
        let (sender, done) = channel();
        let row = LogRow { index: 0, bytes: vec![1].into() };
        let last_log_id = vec![1];
        store.append(vec![row], last_log_id, Box::new(move |result| sender.send(result).unwrap()));
        done.recv().unwrap().unwrap();
        let durations = durations.lock().unwrap();
        assert!(durations.len() > before);
        assert!(durations.iter().all(|duration| !duration.is_zero()), "{durations:?}");
    }
}
