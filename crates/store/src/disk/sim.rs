//! Simulates a disk in memory. It tracks synced and unsynced data separately, so that a simulated power loss can
//! discard or corrupt the unsynced part.
//!
//! The simulation uses no threads and no clock, and a seed determines every random choice. Syncs take time
//! only if the disk has a [`DiskScheduler`].

mod backlog;
mod damage;
mod inode;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use keyrum_types::planted::{self, Bug};

use crate::StoreError;
use crate::disk::background::BackgroundSync;
use crate::disk::scheduler::{AfterSync, DiskScheduler};
use crate::disk::{Database, Disk, DiskFile, FileChange, IfMissing, StoreDir};
use backlog::Backlog;
pub use damage::FlippedBit;
use inode::Inode;

/// Determines what a crash does to unsynced writes.
///
/// The kernel writes whole pages, and a disk writes their sectors in any order, some of them twice. Each sector is
/// therefore independent: a write to it may survive although a later write to it, or an earlier write to another
/// sector, is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashMode {
    /// All unsynced writes are lost.
    DropUnsynced,
    /// Only the process was killed, so all unsynced writes remain readable. They are no more durable than before.
    KeepAll,
    /// The seed decides for each file whether all unsynced writes are lost, all survive, or each sector is decided
    /// separately. Directory changes are lost from a random point onwards.
    Seeded(u64),
    /// Like `Seeded`, but at least one sector is corrupted in each file that has unsynced sectors.
    Torn(u64),
}

/// The effects of a power loss on unsynced writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CrashEffects {
    /// The number of directory changes and sectors that were lost.
    pub lost: u64,
    /// The number of sectors that hold neither their old nor their new contents.
    pub torn: u64,
}

/// A simulated disk. Clones are the same disk.
#[derive(Debug, Clone, Default)]
pub struct SimDisk {
    state: Arc<Mutex<DiskState>>,
    scheduler: Option<Arc<dyn DiskScheduler>>,
}

type Dirs = BTreeMap<PathBuf, DirState>;

#[derive(Debug, Default)]
struct DiskState {
    /// The number of crashes so far. Handles that were opened before a crash are invalid.
    generation: u64,
    /// The directories as the running code sees them.
    dirs: Dirs,
    /// The directories as a crash would find them. It exists only while syncs take time.
    backlog: Option<Backlog<Dirs>>,
    /// The number of syncs that have taken time.
    delayed_syncs: u64,
    full: bool,
    /// The number of syncs that still succeed before syncs fail.
    syncs_before_failure: Option<u64>,
    /// Whether syncs report success without making anything durable. This is a *planted bug*, a deliberate defect that
    /// tests must detect.
    syncs_lie: bool,
    /// The number of operations that failed because the disk was full or failing.
    failures: u64,
}

/// The contents of the key-value database in which older releases kept their data (directory format 2).
type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// A simulated store directory. `names` maps each file's path to its inode.
#[derive(Debug, Default, Clone)]
struct DirState {
    open: bool,
    names: BTreeMap<String, u64>,
    names_synced: BTreeMap<String, u64>,
    /// The directory changes since the last sync, in order. Each change is atomic, and lists names with their new
    /// inode, or with `None` for a removed name.
    names_unsynced: Vec<Vec<(String, Option<u64>)>>,
    files: BTreeMap<u64, Inode>,
    next_inode: u64,
    /// The database of an older format.
    format_2_rows: Option<Arc<Rows>>,
}

/// Seeded choices of what a crash does to unsynced writes.
#[derive(Debug)]
struct SeededRng(fastrand::Rng);

impl SeededRng {
    fn new(seed: u64) -> Self {
        Self(fastrand::Rng::with_seed(seed))
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.0.u64(..limit.max(1))
    }

    fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).expect("the index is less than a usize length")
    }
}

impl SimDisk {
    /// Creates an empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the disk in the form that `Store::open` accepts.
    pub fn shared(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }

    /// Returns a handle to the same disk whose operations take the time that `scheduler` gives them.
    pub fn scheduled_by(&self, scheduler: Arc<dyn DiskScheduler>) -> Self {
        Self { state: self.state.clone(), scheduler: Some(scheduler) }
    }

    /// Simulates a crash, and applies `mode` to the unsynced writes. Every store that is open on this disk becomes
    /// unusable: its writes fail and change nothing. The directories can then be opened again.
    pub fn crash(&self, mode: CrashMode) -> CrashEffects {
        let mut state = self.lock();
        if let Some(backlog) = state.backlog.take() {
            state.dirs = backlog.contents;
        }
        state.generation += 1;
        state.full = false;
        state.syncs_before_failure = None;
        let mut rng = SeededRng::new(match mode {
            CrashMode::Seeded(seed) | CrashMode::Torn(seed) => seed,
            CrashMode::DropUnsynced | CrashMode::KeepAll => 0,
        });
        let mut effects = CrashEffects::default();
        for dir_state in state.dirs.values_mut() {
            dir_state.open = false;
            if mode != CrashMode::KeepAll {
                dir_state.lose_power(mode, &mut rng, &mut effects);
            }
        }
        effects
    }

    /// Returns an independent disk with the current contents of this one.
    pub fn copy(&self) -> Self {
        let original = self.lock();
        let dirs = original.backlog.as_ref().map_or(&original.dirs, |backlog| &backlog.contents).clone();
        let state = DiskState { dirs, ..DiskState::default() };
        let copy = Self { state: Arc::new(Mutex::new(state)), scheduler: None };
        // Release the directories' locks, because no store is open on the copy.
        copy.crash(CrashMode::KeepAll);
        copy
    }

    /// Returns the number of writes and syncs that failed because the disk was full or failing, and resets that number.
    pub fn take_failures(&self) -> u64 {
        std::mem::take(&mut self.lock().failures)
    }

    /// Makes syncs fail after `successes` more have succeeded, which stops the store. As on Linux, the data of a failed
    /// sync remains readable, but no later sync writes it.
    pub fn fail_sync_after(&self, successes: u64) {
        self.lock().syncs_before_failure = Some(successes);
    }

    /// Sets whether every write fails for lack of space.
    pub fn set_full(&self, full: bool) {
        self.lock().full = full;
    }

    /// Makes all later syncs report success without making anything durable. Tests plant this bug to prove that the
    /// crash tests detect it.
    pub fn lie_about_syncs(&self) {
        self.lock().syncs_lie = true;
    }

    /// Returns the total size of the files in a directory.
    pub fn bytes(&self, dir: &Path) -> u64 {
        let state = self.lock();
        let dir_state = state.dirs.get(dir);
        let files =
            dir_state.into_iter().flat_map(|dir_state| dir_state.names.values().map(|inode| &dir_state.files[inode]));
        files.map(|file| file.length() as u64).sum()
    }

    /// Places a database of format 2 in a directory.
    pub fn put_format_2_rows(&self, dir: &Path, rows: Vec<(Vec<u8>, Vec<u8>)>) {
        let mut state = self.lock();
        let dir_state = state.dirs.entry(dir.to_owned()).or_default();
        dir_state.format_2_rows = Some(Arc::new(rows.into_iter().collect()));
    }

    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().expect("no code panics while it holds the simulated disk")
    }
}

impl Disk for SimDisk {
    fn writes_inline(&self) -> bool {
        true
    }

    fn scheduler(&self) -> Option<Arc<dyn DiskScheduler>> {
        self.scheduler.clone()
    }

    fn open(&self, dir: &Path) -> Result<Box<dyn StoreDir>, StoreError> {
        let mut state = self.lock();
        let generation = state.generation;
        let dir_state = state.dirs.entry(dir.to_owned()).or_default();
        // The planted bug `FolderShared` lets two stores open one directory.
        if dir_state.open && !planted::is(Bug::FolderShared) {
            return Err(StoreError::Locked { dir: dir.display().to_string() });
        }
        dir_state.open = true;
        Ok(Box::new(SimDir(DirHandle { disk: self.clone(), path: dir.to_owned(), generation })))
    }

    fn has_free_space(&self, _dir: &Path) -> bool {
        !self.lock().full
    }

    fn wait_if_hung(&self) {
        if let Some(scheduler) = &self.scheduler {
            scheduler.delay_if_hung();
        }
    }
}

impl DirState {
    fn create_file(&mut self, name: &str) -> u64 {
        let inode = self.next_inode;
        self.next_inode += 1;
        self.files.insert(inode, Inode::default());
        self.change_entries(vec![(name.to_owned(), Some(inode))]);
        inode
    }

    /// Applies directory changes atomically. Each one links a name to an inode, or removes the name.
    fn change_entries(&mut self, changes: Vec<(String, Option<u64>)>) {
        change_names(&mut self.names, &changes);
        self.names_unsynced.push(changes);
    }

    /// Simulates a power loss: keeps a prefix of the unsynced directory changes, applies `mode` to each file, and drops
    /// the files that no longer have a name.
    fn lose_power(&mut self, mode: CrashMode, rng: &mut SeededRng, effects: &mut CrashEffects) {
        let changes = std::mem::take(&mut self.names_unsynced);
        let keep = match mode {
            CrashMode::DropUnsynced | CrashMode::KeepAll => 0,
            CrashMode::Seeded(_) | CrashMode::Torn(_) => rng.index(changes.len() + 1),
        };
        effects.lost += (changes.len() - keep) as u64;
        for change in &changes[..keep] {
            change_names(&mut self.names_synced, change);
        }
        self.names = self.names_synced.clone();
        for file in self.files.values_mut() {
            file.lose_power(mode, rng, effects);
        }
        let names = &self.names;
        self.files.retain(|inode, _| names.values().any(|used| used == inode));
    }
}

fn change_names(names: &mut BTreeMap<String, u64>, changes: &[(String, Option<u64>)]) {
    for (name, inode) in changes {
        match inode {
            Some(inode) => names.insert(name.clone(), *inode),
            None => names.remove(name),
        };
    }
}

/// A handle to a directory, which is valid until the next crash.
#[derive(Debug, Clone)]
struct DirHandle {
    disk: SimDisk,
    path: PathBuf,
    generation: u64,
}

impl DirHandle {
    /// Runs `work` on the locked disk. Fails if the disk has crashed since this handle was opened.
    fn with_disk<T>(&self, work: impl FnOnce(&mut DiskState, &Path) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.lock_if_valid()?;
        self.disk.wait_if_hung();
        work(&mut state, &self.path)
    }

    /// Reads what the kernel has cached, which works even while the disk hangs.
    fn read_cached<T>(&self, read: impl FnOnce(&DirState) -> T) -> io::Result<T> {
        Ok(read(self.lock_if_valid()?.dir_state(&self.path)))
    }

    fn lock_if_valid(&self) -> io::Result<MutexGuard<'_, DiskState>> {
        let state = self.disk.lock();
        if state.generation != self.generation {
            return Err(io::Error::other("the simulated machine lost power"));
        }
        Ok(state)
    }

    fn with_dir<T>(&self, work: impl FnOnce(&mut DirState) -> io::Result<T>) -> io::Result<T> {
        self.with_disk(|state, path| work(state.dir_state(path)))
    }

    fn change<T>(&self, work: impl Change<T>) -> io::Result<T> {
        self.with_disk(|state, path| state.change(path, work))
    }

    /// Runs a write, unless the disk is full.
    fn try_write(&self, work: impl Change<()>) -> io::Result<()> {
        self.with_disk(|state, path| {
            if state.full {
                state.failures += 1;
                return Err(io::Error::new(io::ErrorKind::StorageFull, "no space left on device"));
            }
            state.change(path, work)
        })
    }

    /// Runs a sync. `work` receives whether the sync succeeds.
    fn try_sync(&self, work: impl Fn(&mut DirState, bool) -> io::Result<()> + Send + 'static) -> io::Result<()> {
        self.begin_sync()?;
        self.with_disk(|state, path| {
            if let Some(remaining) = &mut state.syncs_before_failure {
                if *remaining == 0 {
                    state.failures += 1;
                    state.change(path, move |dir_state| work(dir_state, false))?;
                    return Err(io::Error::other("simulated input/output error"));
                }
                *remaining -= 1;
            }
            if state.syncs_lie { Ok(()) } else { state.change(path, move |dir_state| work(dir_state, true)) }
        })
    }

    /// Hides all further changes from a crash until the scheduler ends the sync, if the sync takes time.
    fn begin_sync(&self) -> io::Result<()> {
        let Some(scheduler) = &self.disk.scheduler else {
            return Ok(());
        };
        let number = self.with_disk(|state, _| {
            if !scheduler.delays_syncs() && !state.backlog.as_ref().is_some_and(Backlog::is_syncing) {
                state.backlog = None;
                return Ok(None);
            }
            state.delayed_syncs += 1;
            let backlog = state.backlog.get_or_insert_with(|| Backlog::new(state.dirs.clone()));
            backlog.begin_sync(state.delayed_syncs);
            Ok(Some(state.delayed_syncs))
        })?;
        if let Some(number) = number {
            let disk = self.disk.clone();
            scheduler.delay_sync(Box::new(move || {
                let callbacks = disk.lock().backlog.as_mut().map(|backlog| backlog.end_sync(number));
                callbacks.into_iter().flatten().for_each(|callback| callback());
            }));
        }
        Ok(())
    }
}

/// A change to a directory, which can be repeated on the backlog's copy.
trait Change<T>: Fn(&mut DirState) -> io::Result<T> + Send + 'static {}

impl<T, F: Fn(&mut DirState) -> io::Result<T> + Send + 'static> Change<T> for F {}

impl DiskState {
    fn change<T>(&mut self, path: &Path, work: impl Change<T>) -> io::Result<T> {
        let result = work(self.dir_state(path))?;
        if let Some(backlog) = &mut self.backlog {
            let path = path.to_owned();
            backlog.change(move |dirs| {
                work(dirs.entry(path).or_default()).expect("the same change succeeded on the same contents");
            });
        }
        Ok(result)
    }

    fn dir_state(&mut self, path: &Path) -> &mut DirState {
        self.dirs.get_mut(path).expect("a simulated directory is never removed once it has been opened")
    }
}

struct SimDir(DirHandle);

impl Drop for SimDir {
    fn drop(&mut self) {
        // After a crash this fails, which is harmless because the crash released the lock.
        let _ = self.0.with_dir(|dir_state| {
            dir_state.open = false;
            Ok(())
        });
    }
}

fn file_not_found() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "no such file")
}

impl StoreDir for SimDir {
    fn display_path(&self) -> String {
        self.0.path.display().to_string()
    }

    fn open(&self, name: &str, if_missing: IfMissing) -> io::Result<Box<dyn DiskFile>> {
        let name = name.to_owned();
        let inode = self.0.change(move |dir_state| match dir_state.names.get(&name) {
            Some(inode) => Ok(*inode),
            None if if_missing == IfMissing::Create => Ok(dir_state.create_file(&name)),
            None => Err(file_not_found()),
        })?;
        Ok(Box::new(SimFile { handle: self.0.clone(), inode }))
    }

    fn exists(&self, name: &str) -> io::Result<bool> {
        self.0.read_cached(|dir_state| dir_state.names.contains_key(name))
    }

    fn list_files(&self, subdir: &str) -> io::Result<Vec<String>> {
        let prefix = format!("{subdir}/");
        self.0.with_dir(|dir_state| {
            let names = dir_state.names.keys();
            Ok(names.filter_map(|name| name.strip_prefix(&prefix)).map(str::to_owned).collect())
        })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (from, to) = (from.to_owned(), to.to_owned());
        self.0.change(move |dir_state| {
            let inode = *dir_state.names.get(&from).ok_or_else(file_not_found)?;
            dir_state.change_entries(vec![(from.clone(), None), (to.clone(), Some(inode))]);
            Ok(())
        })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let name = name.to_owned();
        self.0.change(move |dir_state| {
            dir_state.names.get(&name).ok_or_else(file_not_found)?;
            dir_state.change_entries(vec![(name.clone(), None)]);
            Ok(())
        })
    }

    fn start_sync(&self, file: &Arc<dyn DiskFile>) -> BackgroundSync {
        let mut result = Ok(());
        match &self.0.disk.scheduler {
            Some(scheduler) => scheduler.run_detached(&mut || result = file.sync()),
            None => result = file.sync(),
        }

        let has_ended = Arc::new(AtomicBool::new(false));
        let sync = BackgroundSync::returned(result, has_ended.clone());
        self.after_syncs(Box::new(move || has_ended.store(true, Ordering::Relaxed)));
        sync
    }

    fn after_syncs(&self, callback: AfterSync) {
        if let Some(backlog) = &mut self.0.disk.lock().backlog
            && backlog.is_syncing()
        {
            return backlog.notify(callback);
        }
        callback();
    }

    fn sync_dir(&self, subdir: &str) -> io::Result<()> {
        let subdir = subdir.to_owned();
        self.0.try_sync(move |dir_state, succeeds| {
            if !succeeds {
                return Ok(());
            }
            // Make the changes in `subdir` durable, and leave the others unsynced. All names of one change are in the
            // same subdirectory.
            let synced = &mut dir_state.names_synced;
            dir_state.names_unsynced.retain(|changes| {
                let (name, _) = &changes[0];
                let dir = name.rsplit_once('/').map_or("", |(dir, _)| dir);
                if dir == subdir {
                    change_names(synced, changes);
                }
                dir != subdir
            });
            Ok(())
        })
    }

    fn open_database(&self) -> io::Result<Option<Box<dyn Database>>> {
        let rows = self.0.with_dir(|dir_state| Ok(dir_state.format_2_rows.clone()))?;
        Ok(rows.map(|rows| Box::new(SimRows(rows)) as Box<dyn Database>))
    }

    fn remove_database(&self) -> io::Result<()> {
        self.0.change(|dir_state| {
            dir_state.format_2_rows = None;
            Ok(())
        })
    }
}

struct SimRows(Arc<Rows>);

impl Database for SimRows {
    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        let mut rows = self.0.range(from.to_vec()..);
        let _ = rows.all(|(key, value)| visit(key, value));
        Ok(())
    }
}

struct SimFile {
    handle: DirHandle,
    inode: u64,
}

impl SimFile {
    fn with_inode<T>(&self, work: impl FnOnce(&mut Inode) -> T) -> io::Result<T> {
        self.handle.with_dir(|dir_state| find_inode(dir_state, self.inode).map(work))
    }
}

fn find_inode(dir_state: &mut DirState, inode: u64) -> io::Result<&mut Inode> {
    dir_state.files.get_mut(&inode).ok_or_else(file_not_found)
}

impl DiskFile for SimFile {
    fn len(&self) -> io::Result<u64> {
        self.with_inode(|file| file.length() as u64)
    }

    fn find_change(&self, name: &str, offset: u64, expected: &[u8]) -> io::Result<Option<FileChange>> {
        let from = usize::try_from(offset).expect("simulated files are small");
        self.handle.read_cached(|dir_state| match dir_state.names.get(name) {
            None => Some(FileChange::Deleted),
            Some(inode) if *inode != self.inode => Some(FileChange::Replaced),
            Some(inode) => {
                (dir_state.files[inode].bytes(from, expected.len()) != expected).then_some(FileChange::Overwritten)
            }
        })
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
        if let Some(scheduler) = &self.handle.disk.scheduler {
            scheduler.delay_read();
        }
        self.with_inode(|file| file.read(usize::try_from(offset).unwrap_or(usize::MAX), bytes))
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let offset = usize::try_from(offset).expect("simulated files are small");
        let (inode, bytes) = (self.inode, bytes.to_vec());
        self.handle.try_write(move |dir_state| find_inode(dir_state, inode).map(|file| file.write(offset, &bytes)))
    }

    fn sync(&self) -> io::Result<()> {
        let inode = self.inode;
        self.handle.try_sync(move |dir_state, succeeds| {
            let file = find_inode(dir_state, inode)?;
            if succeeds {
                file.sync()
            } else {
                file.fail_sync()
            }
            Ok(())
        })
    }
}
