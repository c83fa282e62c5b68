//! Wraps a disk so that `keyrum fault` and experiments can inject disk faults into a running node.
//!
//! While no fault is active, each operation costs only one additional atomic load.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::StoreError;
use crate::disk::{Database, Disk, DiskFile, DiskSpace, FileChange, IfMissing, StoreDir};

/// A disk fault, which stays active until it is cleared. The first `after` operations of the affected kind still
/// succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// Syncs fail with EIO, as on a broken disk.
    SyncFails {
        /// The number of syncs that still succeed.
        after: u64,
    },
    /// Writes that extend a file fail with ENOSPC. As on a real disk, writes within a file's length still succeed, so
    /// appends continue until they have used up the log's preallocated 256 KiB.
    Full {
        /// The number of writes that can still extend a file.
        after: u64,
    },
    /// Every sync is delayed.
    Slow {
        /// The time that is added to each sync.
        by: Duration,
    },
    /// Reads fail with EIO.
    ReadFails {
        /// The number of reads that still succeed.
        after: u64,
    },
    /// Every operation on a file or a directory blocks, as on a suspended volume. The free space can still be queried.
    Hung,
}

/// The kinds of operation that a fault can affect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Sync,
    Grow,
    Read,
}

/// An active fault and its counters.
struct ActiveFault {
    id: u64,
    fault: DiskFault,
    /// The number of operations of the affected kind that the fault has allowed so far.
    allowed_operations: u64,
    affected_operations: u64,
}

/// The active faults of one node's disk. They are shared by the disk and the code that injects them.
#[derive(Default)]
pub struct DiskFaults {
    is_any_active: AtomicBool,
    active: Mutex<Vec<ActiveFault>>,
    cleared: Condvar,
}

impl DiskFaults {
    /// Injects a fault. The caller chooses `id`, which identifies the fault in later calls.
    pub fn inject(&self, id: u64, fault: DiskFault) {
        let mut active = self.lock();
        active.push(ActiveFault { id, fault, allowed_operations: 0, affected_operations: 0 });
        self.is_any_active.store(true, Ordering::Release);
    }

    /// Clears a fault. An operation that the fault is delaying resumes immediately.
    pub fn clear(&self, id: u64) {
        let mut active = self.lock();
        active.retain(|fault| fault.id != id);
        self.is_any_active.store(!active.is_empty(), Ordering::Release);
        self.cleared.notify_all();
    }

    /// Returns the number of operations that an active fault has failed or delayed.
    pub fn affected_operations(&self, id: u64) -> u64 {
        let active = self.lock();
        let found = active.iter().find(|fault| fault.id == id);
        found.map_or(0, |fault| fault.affected_operations)
    }

    /// Returns whether the next write that extends a file will fail. The node acts on that, so it counts as an effect.
    fn is_full(&self) -> bool {
        let is_full = |fault: &&mut ActiveFault| matches!(fault.fault, DiskFault::Full { after } if fault.allowed_operations >= after);
        let mut active = self.lock();
        let Some(fault) = active.iter_mut().find(is_full) else {
            return false;
        };
        fault.affected_operations = fault.affected_operations.max(1);
        true
    }

    /// Applies the active faults to an operation: returns their error, or sleeps for their delay.
    fn apply(&self, operation: Operation) -> io::Result<()> {
        if !self.is_any_active.load(Ordering::Acquire) {
            return Ok(());
        }

        let mut active = self.lock_when_responsive();
        let mut slow = None;
        for fault in &mut *active {
            let (affected_kind, after, errno) = match fault.fault {
                DiskFault::SyncFails { after } => (Operation::Sync, after, EIO),
                DiskFault::Full { after } => (Operation::Grow, after, ENOSPC),
                DiskFault::ReadFails { after } => (Operation::Read, after, EIO),
                DiskFault::Hung => continue,
                DiskFault::Slow { by: delay } => {
                    if operation == Operation::Sync {
                        fault.affected_operations += 1;
                        slow = Some((fault.id, delay));
                    }
                    continue;
                }
            };

            if affected_kind != operation {
                continue;
            }
            if fault.allowed_operations < after {
                fault.allowed_operations += 1;
                continue;
            }
            fault.affected_operations += 1;
            return Err(io::Error::from_raw_os_error(errno));
        }

        // Wait until the delay has passed or the fault is cleared.
        if let Some((id, delay)) = slow {
            let is_still_active = |active: &mut Vec<ActiveFault>| active.iter().any(|f| f.id == id);
            let waited = self.cleared.wait_timeout_while(active, delay, is_still_active);
            drop(waited.unwrap_or_else(PoisonError::into_inner));
        }
        Ok(())
    }

    /// Blocks while a fault hangs the disk.
    fn wait_if_hung(&self) {
        if self.is_any_active.load(Ordering::Acquire) {
            drop(self.lock_when_responsive());
        }
    }

    /// Waits until no fault hangs the disk, and locks the faults.
    fn lock_when_responsive(&self) -> MutexGuard<'_, Vec<ActiveFault>> {
        let mut active = self.lock();
        for hang in active.iter_mut().filter(|active| active.fault == DiskFault::Hung) {
            hang.affected_operations += 1;
        }

        let is_hung = |active: &mut Vec<ActiveFault>| active.iter().any(|active| active.fault == DiskFault::Hung);
        self.cleared.wait_while(active, is_hung).unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the faults. Poisoning is ignored, because the values are consistent after every statement.
    fn lock(&self) -> MutexGuard<'_, Vec<ActiveFault>> {
        self.active.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Source: errno(3). The numbers are the same on Linux and macOS.
const EIO: i32 = 5;
const ENOSPC: i32 = 28;

/// A disk that applies injected faults, and otherwise forwards each operation to another disk.
pub struct FailingDisk {
    inner: Arc<dyn Disk>,
    faults: Arc<DiskFaults>,
}

impl FailingDisk {
    /// Wraps a disk, and returns the result in the form that `Store::open` accepts.
    pub fn wrap(inner: Arc<dyn Disk>, faults: Arc<DiskFaults>) -> Arc<dyn Disk> {
        Arc::new(Self { inner, faults })
    }
}

impl Disk for FailingDisk {
    fn writes_inline(&self) -> bool {
        self.inner.writes_inline()
    }

    fn open(&self, dir: &Path) -> Result<Box<dyn StoreDir>, StoreError> {
        self.faults.wait_if_hung();
        Ok(Box::new(FailingDir { inner: self.inner.open(dir)?, faults: self.faults.clone() }))
    }

    fn has_free_space(&self, dir: &Path) -> bool {
        self.faults.wait_if_hung();
        !self.faults.is_full() && self.inner.has_free_space(dir)
    }

    fn space(&self, directory: &Path) -> Option<DiskSpace> {
        let mut space = self.inner.space(directory)?;
        if self.faults.is_full() {
            space.free_bytes = 0;
        }
        Some(space)
    }

    fn wait_if_hung(&self) {
        self.faults.wait_if_hung();
    }
}

struct FailingDir {
    inner: Box<dyn StoreDir>,
    faults: Arc<DiskFaults>,
}

impl StoreDir for FailingDir {
    fn display_path(&self) -> String {
        self.inner.display_path()
    }

    fn open(&self, name: &str, if_missing: IfMissing) -> io::Result<Box<dyn DiskFile>> {
        self.faults.wait_if_hung();
        Ok(Box::new(FailingFile { inner: self.inner.open(name, if_missing)?, faults: self.faults.clone() }))
    }

    fn exists(&self, name: &str) -> io::Result<bool> {
        self.inner.exists(name)
    }

    fn list_files(&self, subdir: &str) -> io::Result<Vec<String>> {
        self.faults.apply(Operation::Read)?;
        self.inner.list_files(subdir)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.faults.wait_if_hung();
        self.inner.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.faults.wait_if_hung();
        self.inner.remove(name)
    }

    fn sync_dir(&self, subdir: &str) -> io::Result<()> {
        self.faults.apply(Operation::Sync)?;
        self.inner.sync_dir(subdir)
    }

    fn open_database(&self) -> io::Result<Option<Box<dyn Database>>> {
        self.faults.wait_if_hung();
        self.inner.open_database()
    }

    fn remove_database(&self) -> io::Result<()> {
        self.faults.wait_if_hung();
        self.inner.remove_database()
    }
}

struct FailingFile {
    inner: Box<dyn DiskFile>,
    faults: Arc<DiskFaults>,
}

impl DiskFile for FailingFile {
    fn len(&self) -> io::Result<u64> {
        self.faults.wait_if_hung();
        self.inner.len()
    }

    fn find_change(&self, name: &str, offset: u64, expected: &[u8]) -> io::Result<Option<FileChange>> {
        self.inner.find_change(name, offset, expected)
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
        self.faults.apply(Operation::Read)?;
        self.inner.read_at(offset, bytes)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.faults.wait_if_hung();
        let is_any_active = self.faults.is_any_active.load(Ordering::Acquire);
        if is_any_active && offset + bytes.len() as u64 > self.inner.len()? {
            self.faults.apply(Operation::Grow)?;
        }
        self.inner.write_at(offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.faults.apply(Operation::Sync)?;
        self.inner.sync()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;
    use crate::{LogRow, RealDisk, Store, StoreConfig, VoteFile};

    const FAULT_ID: u64 = 7;

    fn start_append(store: &Store, index: u64) -> Receiver<Result<(), StoreError>> {
        let (sender, done) = channel();
        let row = LogRow { index, bytes: vec![1].into() };
        let appended = Box::new(move |result| sender.send(result).unwrap());
        let last_log_id = vec![1];
        store.append(vec![row], last_log_id, appended);
        done
    }

    fn append(store: &Store, index: u64) -> Result<(), StoreError> {
        start_append(store, index).recv().unwrap()
    }

    /// Returns a store that has one log entry, and a fault that is injected under `FAULT_ID`.
    fn store_with_fault(fault: DiskFault) -> (tempfile::TempDir, Store, Arc<DiskFaults>) {
        let dir = tempfile::tempdir().unwrap();
        let faults = Arc::<DiskFaults>::default();
        let disk = FailingDisk::wrap(RealDisk::shared(), faults.clone());
        let path = dir.path().join("store");
        let store = Store::open(disk, &path, StoreConfig::default()).unwrap();
        append(&store, 0).unwrap();
        // This also writes the mark, whose delayed write could otherwise reach the fault before the test does.
        store.put_meta("name", &[0]).unwrap();

        assert_eq!(faults.affected_operations(FAULT_ID), 0);
        faults.inject(FAULT_ID, fault);
        (dir, store, faults)
    }

    /// Catches a fault that has no effect, miscounts its effects, or affects other operations. Also catches a store
    /// that continues after a fault or loses acknowledged writes.
    #[test]
    fn a_store_stops_at_a_fault() {
        for (fault, expected_message) in
            [(DiskFault::SyncFails { after: 1 }, "accepts no more writes"), (DiskFault::Full { after: 0 }, "disk full")]
        {
            let (dir, store, faults) = store_with_fault(fault);
            // Write until the fault stops the store. Later writes return the same error.
            let mut acknowledged = 0;
            let failure = loop {
                if let Err(error) = append(&store, acknowledged + 1) {
                    break error;
                }
                acknowledged += 1;
                if let Err(error) = store.put_meta("name", &[1]) {
                    break error;
                }
            };
            assert!(failure.to_string().contains(expected_message), "{failure}");
            assert!(acknowledged >= 1, "{fault:?}");
            assert_eq!(faults.affected_operations(FAULT_ID), 1, "{fault:?}");
            assert_eq!(append(&store, acknowledged + 1), Err(failure));
            drop(store);
            // Without the fault, the store reopens with every acknowledged entry, and accepts writes again.
            faults.clear(FAULT_ID);
            assert_eq!(faults.affected_operations(FAULT_ID), 0);
            let path = dir.path().join("store");
            let disk = FailingDisk::wrap(RealDisk::shared(), faults);
            let store = Store::open(disk, &path, StoreConfig::default()).unwrap();
            assert!(store.log_range().last >= Some(acknowledged), "{fault:?}");
            append(&store, store.log_range().last.unwrap() + 1).unwrap();
        }
    }

    /// Catches a slow disk that does not delay a sync, or still delays it after the fault has been cleared.
    #[test]
    fn a_slow_sync_ends_with_its_fault() {
        let by = Duration::from_secs(3600);
        let (_dir, store, faults) = store_with_fault(DiskFault::Slow { by });
        let done = start_append(&store, 1);
        while faults.affected_operations(FAULT_ID) == 0 {
            std::thread::yield_now();
        }
        assert!(done.try_recv().is_err());
        faults.clear(FAULT_ID);
        done.recv().unwrap().unwrap();
        append(&store, 2).unwrap();
    }

    /// Catches a method for async threads that uses a hung disk, or waits for a lock that a hung reader or writer
    /// holds. Also catches history rows that are lost or unreadable because they arrived during the hang.
    #[test]
    fn a_hung_disk_blocks_only_the_blocking_methods() {
        let dir = tempfile::tempdir().unwrap();
        let faults = Arc::<DiskFaults>::default();
        let config = StoreConfig { recent_bytes_max: 0, ..StoreConfig::default() };
        let open = || Store::open(FailingDisk::wrap(RealDisk::shared(), faults.clone()), dir.path(), config.clone());
        let store = open().unwrap();
        (0..3).for_each(|index| append(&store, index).unwrap());
        let rows = Vec::from_iter((0..2000).map(|index| LogRow { index, bytes: vec![7; 1000].into() }));
        let (early_rows, late_rows) = rows.split_at(1000);

        faults.inject(FAULT_ID, DiskFault::Hung);
        std::thread::scope(|scope| {
            // Hang a reader while it opens a segment, and the writer while it writes history rows.
            let reader = scope.spawn(|| store.read_log(0, 1, usize::MAX));
            let (finished, has_finished) = channel();
            let (store, faults) = (&store, &faults);
            scope.spawn(move || {
                store.put_history(early_rows.to_vec()).unwrap();
                while faults.affected_operations(FAULT_ID) < 2 {
                    std::thread::yield_now();
                }

                store.put_history(late_rows.to_vec()).unwrap();
                assert_eq!(store.history_last(), Some(1999));
                assert_eq!(store.history_missing().count(), 0);
                assert_eq!(store.log_pressure(0), crate::LogPressure::Low);
                assert_eq!(store.first_log_index_within_budget(2), 0);
                finished.send(start_append(store, 3)).unwrap();
            });

            let appended = has_finished.recv_timeout(Duration::from_secs(30));
            let was_hung = !reader.is_finished() && appended.as_ref().is_ok_and(|done| done.try_recv().is_err());
            faults.clear(FAULT_ID);
            appended.expect("a method waited for the disk").recv().unwrap().unwrap();
            assert!(was_hung);
            assert_eq!(reader.join().unwrap().unwrap().len(), 1);
        });

        assert_eq!(store.read_history(0, usize::MAX).unwrap(), rows);
        store.close();
        assert_eq!(open().unwrap().read_history(0, usize::MAX).unwrap(), rows);
    }

    /// Catches a read or a sync of a vote that the probe omits, so that a node passes and then fails in an election.
    #[test]
    fn the_probe_fails_wherever_a_vote_would() {
        let probe_write = |store: &Store, file| {
            let (sender, done) = channel();
            store.probe_write(file, Box::new(move |result| sender.send(result).unwrap()));
            done.recv().unwrap()
        };

        for after in 0..4 {
            for fault in [DiskFault::ReadFails { after }, DiskFault::SyncFails { after }] {
                let (_dir, store, _) = store_with_fault(fault);
                let (_other_dir, voter, _) = store_with_fault(fault);

                let probed = probe_write(&store, VoteFile::Log)
                    .and_then(|()| probe_write(&store, VoteFile::Mark))
                    .and_then(|()| store.probe_reads());
                assert_eq!(probed.is_ok(), voter.save_vote(vec![2]).is_ok(), "{fault:?}");
            }
        }
    }

    /// Catches a read fault that has no effect, and a failed read that is mistaken for an empty directory.
    #[test]
    fn a_read_fails() {
        let (_dir, store, faults) = store_with_fault(DiskFault::ReadFails { after: 0 });
        let failure = store.latest_snapshot().unwrap_err();
        assert!(failure.to_string().contains("no acknowledged write was lost"));
        assert!(faults.affected_operations(FAULT_ID) >= 1);
    }
}
