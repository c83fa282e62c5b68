//! A simulated disk: memory that keeps what was written apart from what was synced, so that a
//! power loss can take the difference away. No threads, no clock; a seed fixes every choice.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use keyrum_types::planted::{self, Bug};

use crate::StoreError;
use crate::disk::{Database, Disk, DiskFile, Folder};
use crate::journal;
use crate::record::PAGE_BYTES;

/// What a disk writes whole, unless a power loss spoils it.
const SECTOR_BYTES: usize = 512;

/// What a power loss does to writes that were not synced.
///
/// The system writes whole pages, and a disk their sectors, in any order, some of them twice. So each sector is on
/// its own: what a write left there may be there although a later write to it, or an earlier one beside it, is not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// All of them are gone.
    DropUnsynced,
    /// Only the process was killed: all of them can be read. They are no more durable than before.
    KeepAll,
    /// The seed chooses: for a file all are gone, all are there, or each sector has a fate of its own. Names
    /// are lost from some change on.
    Seeded(u64),
    /// As a seed says, but of each file that has unsynced sectors at least one is spoiled.
    Torn(u64),
}

/// What a power loss did to writes that were not synced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Toll {
    /// Changes of names, and sectors of files, that are gone.
    pub lost: u64,
    /// Sectors that hold neither what was there nor what was written.
    pub torn: u64,
}

/// A simulated disk. Clones are the same disk.
#[derive(Debug, Clone, Default)]
pub struct SimDisk {
    machine: Arc<Mutex<Machine>>,
}

#[derive(Debug, Default)]
struct Machine {
    /// Goes up with each crash; folders opened before are dead.
    generation: u64,
    folders: BTreeMap<PathBuf, Content>,
    full: bool,
    /// How many syncs succeed before one fails.
    syncs_before_failure: Option<u64>,
    /// With this set nothing is ever durable, though syncs say so: a planted bug.
    syncs_lie: bool,
    /// How often something failed that a full or failing disk was asked for.
    failures: u64,
}

/// Rows by their keys.
type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Debug, Default, Clone)]
struct Content {
    open: bool,
    names: BTreeMap<String, u64>,
    names_synced: BTreeMap<String, u64>,
    /// Changes of names since, in order; each is atomic.
    names_unsynced: Vec<Vec<(String, Option<u64>)>>,
    files: BTreeMap<u64, Inode>,
    next_inode: u64,
    /// The database of an older format.
    rows: Option<Arc<Rows>>,
}

#[derive(Debug, Default, Clone)]
struct Inode {
    /// What is on the disk for certain, but for the sectors below.
    synced: Vec<u8>,
    /// What is read.
    bytes: Vec<u8>,
    unsynced: BTreeMap<usize, Sector>,
}

/// A sector that was written to since it was synced.
#[derive(Debug, Default, Clone)]
struct Sector {
    /// All that it held since.
    versions: Vec<Vec<u8>>,
    /// Whether the next sync writes it. A failed one leaves it as if it were written.
    dirty: bool,
}

/// Seeded choices of what a crash does to unsynced writes.
#[derive(Debug)]
struct Dice(fastrand::Rng);

impl Dice {
    fn new(seed: u64) -> Self {
        Self(fastrand::Rng::with_seed(seed))
    }

    fn roll(&mut self, sides: u64) -> u64 {
        self.0.u64(..sides.max(1))
    }

    fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.roll(length as u64)).expect("below a usize")
    }
}

impl SimDisk {
    /// An empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// The disk as `Store::open` takes it.
    pub fn shared(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }

    /// The machine loses power: unsynced writes meet their fate, every store open on this disk is
    /// dead (its writes fail and change nothing), and the folders can be opened again.
    pub fn crash(&self, fate: Fate) -> Toll {
        let mut machine = self.lock();
        machine.generation += 1;
        machine.full = false;
        machine.syncs_before_failure = None;
        let mut dice = Dice::new(match fate {
            Fate::Seeded(seed) | Fate::Torn(seed) => seed,
            Fate::DropUnsynced | Fate::KeepAll => 0,
        });
        let mut toll = Toll::default();
        for content in machine.folders.values_mut() {
            content.open = false;
            if fate != Fate::KeepAll {
                content.lose_power(fate, &mut dice, &mut toll);
            }
        }
        toll
    }

    /// Another disk, with all that is on this one now.
    pub fn copy(&self) -> Self {
        let folders = self.lock().folders.clone();
        let machine = Machine {
            folders,
            ..Machine::default()
        };
        let copy = Self {
            machine: Arc::new(Mutex::new(machine)),
        };
        // No store is open there.
        copy.crash(Fate::KeepAll);
        copy
    }

    /// How often writes and syncs failed because the disk was full or failing, since this was asked last.
    pub fn take_failures(&self) -> u64 {
        std::mem::take(&mut self.lock().failures)
    }

    /// The sync after the next `successes` ones fails; the store then takes nothing more. What it was to make
    /// durable can be read, and no later sync writes it, as Linux does.
    pub fn fail_sync_after(&self, successes: u64) {
        self.lock().syncs_before_failure = Some(successes);
    }

    /// From now on (or no longer) every write fails for lack of space.
    pub fn set_full(&self, full: bool) {
        self.lock().full = full;
    }

    /// From now on syncs return success without making anything durable: the bug that the crash
    /// tests exist for, planted to see that they find it.
    pub fn lie_about_syncs(&self) {
        self.lock().syncs_lie = true;
    }

    /// The size of all files in a folder.
    pub fn bytes(&self, folder: &Path) -> u64 {
        let machine = self.lock();
        let content = machine.folders.get(folder);
        let files = content
            .into_iter()
            .flat_map(|content| content.names.values().map(|inode| &content.files[inode]));
        files.map(|file| file.bytes.len() as u64).sum()
    }

    /// Puts the database of an older format into a folder.
    pub fn put_rows(&self, folder: &Path, rows: Vec<(Vec<u8>, Vec<u8>)>) {
        let mut machine = self.lock();
        let content = machine.folders.entry(folder.to_owned()).or_default();
        content.rows = Some(Arc::new(rows.into_iter().collect()));
    }

    /// Flips one bit of what is stored at rest in `folder`, chosen by the seed among the files, and there
    /// among all that was written but the log's last record: damage to that looks like a write that a crash
    /// tore. Returns what was hit; `None` if nothing is stored.
    pub fn flip_bit(&self, folder: &Path, seed: u64) -> Option<String> {
        let mut machine = self.lock();
        let content = machine.folders.get_mut(folder)?;
        let mut dice = Dice::new(seed);
        let chosen = dice.index(content.names.len());
        let (name, inode) = content.names.iter().nth(chosen)?;
        let file = content.files.get_mut(inode)?;
        let written = journal::written(name, &file.bytes);
        let at = *written.get(dice.index(written.len()))?;
        file.bytes[at] ^= 1 << dice.roll(8);
        file.synced = file.bytes.clone();
        file.unsynced.clear();
        Some(format!("{name} byte {at}"))
    }

    fn lock(&self) -> MutexGuard<'_, Machine> {
        self.machine
            .lock()
            .expect("no code panics while it holds the simulated disk")
    }
}

impl Disk for SimDisk {
    fn inline(&self) -> bool {
        true
    }

    fn open(&self, folder: &Path) -> Result<Box<dyn Folder>, StoreError> {
        let mut machine = self.lock();
        let generation = machine.generation;
        let content = machine.folders.entry(folder.to_owned()).or_default();
        if content.open && !planted::is(Bug::FolderShared) {
            return Err(StoreError::Locked {
                folder: folder.display().to_string(),
            });
        }
        content.open = true;
        Ok(Box::new(SimFolder(Place {
            disk: self.clone(),
            path: folder.to_owned(),
            generation,
        })))
    }

    fn has_room(&self, _folder: &Path) -> bool {
        !self.lock().full
    }
}

impl Content {
    /// Changes names, all at once.
    fn rename(&mut self, changes: Vec<(String, Option<u64>)>) {
        change_names(&mut self.names, &changes);
        self.names_unsynced.push(changes);
    }

    fn lose_power(&mut self, fate: Fate, dice: &mut Dice, toll: &mut Toll) {
        let changes = std::mem::take(&mut self.names_unsynced);
        let keep = match fate {
            Fate::DropUnsynced | Fate::KeepAll => 0,
            Fate::Seeded(_) | Fate::Torn(_) => dice.index(changes.len() + 1),
        };
        toll.lost += (changes.len() - keep) as u64;
        for change in &changes[..keep] {
            change_names(&mut self.names_synced, change);
        }
        self.names = self.names_synced.clone();
        for file in self.files.values_mut() {
            file.lose_power(fate, dice, toll);
        }
        let names = &self.names;
        self.files
            .retain(|inode, _| names.values().any(|used| used == inode));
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

/// The part of a file that a sector covers.
fn sector(bytes: &[u8], number: usize) -> &[u8] {
    let from = (number * SECTOR_BYTES).min(bytes.len());
    &bytes[from..(from + SECTOR_BYTES).min(bytes.len())]
}

fn overwrite(target: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if target.len() < end {
        target.resize(end, 0);
    }
    target[offset..end].copy_from_slice(bytes);
}

impl Inode {
    fn write(&mut self, offset: u64, bytes: &[u8]) {
        let offset = usize::try_from(offset).expect("simulated files are small");
        overwrite(&mut self.bytes, offset, bytes);
        // With all that is in the same pages.
        let from = offset / PAGE_BYTES * PAGE_BYTES;
        let end = (offset + bytes.len()).next_multiple_of(PAGE_BYTES);
        for number in from / SECTOR_BYTES..end.min(self.bytes.len()).div_ceil(SECTOR_BYTES) {
            let written = self.unsynced.entry(number).or_default();
            written.versions.push(sector(&self.bytes, number).to_vec());
            written.dirty = true;
        }
    }

    fn sync(&mut self) {
        let (synced, bytes) = (&mut self.synced, &self.bytes);
        self.unsynced.retain(|&number, written| {
            if written.dirty {
                overwrite(synced, number * SECTOR_BYTES, sector(bytes, number));
            }
            !written.dirty
        });
    }

    /// What a sync leaves that failed: nothing is left to be written, whatever is on the disk.
    fn forget(&mut self) {
        for written in self.unsynced.values_mut() {
            written.dirty = false;
        }
    }

    fn lose_power(&mut self, fate: Fate, dice: &mut Dice, toll: &mut Toll) {
        let mut unsynced = std::mem::take(&mut self.unsynced);
        let zeros = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
        // Zeros behind a file's end are as good as nothing.
        unsynced.retain(|number, written| {
            !written.versions.iter().all(|bytes| zeros(bytes))
                || !zeros(sector(&self.synced, *number))
        });
        // 0: all are gone, 1: all are there, else each has a fate of its own.
        let way = match fate {
            Fate::DropUnsynced | Fate::KeepAll => 0,
            Fate::Seeded(_) => dice.roll(5),
            Fate::Torn(_) => 2,
        };
        let spoiled = match fate {
            Fate::Torn(_) => Some(dice.index(unsynced.len())),
            _ => None,
        };
        for (nth, (number, written)) in unsynced.into_iter().enumerate() {
            let choice = match way {
                0 | 1 => way,
                _ if spoiled == Some(nth) => 2,
                _ => dice.roll(8),
            };
            let version = match choice {
                0 | 3 | 4 => {
                    let newest = written.versions.last().map(|bytes| &bytes[..]);
                    toll.lost += u64::from(newest != Some(sector(&self.synced, number)));
                    continue;
                }
                1 => written.versions.len() - 1,
                _ => dice.index(written.versions.len()),
            };
            let mut bytes = written.versions[version].clone();
            if choice == 2 && !bytes.is_empty() {
                toll.torn += 1;
                let at = dice.index(bytes.len());
                bytes[at] ^= 1 << dice.roll(8);
            }
            overwrite(&mut self.synced, number * SECTOR_BYTES, &bytes);
        }
        self.bytes = self.synced.clone();
    }
}

/// A folder of one life of the machine.
#[derive(Debug, Clone)]
struct Place {
    disk: SimDisk,
    path: PathBuf,
    generation: u64,
}

impl Place {
    fn with<T>(&self, work: impl FnOnce(&mut Machine, &Path) -> io::Result<T>) -> io::Result<T> {
        let mut machine = self.disk.lock();
        if machine.generation != self.generation {
            return Err(io::Error::other("the simulated machine lost power"));
        }
        work(&mut machine, &self.path)
    }

    fn content<T>(&self, work: impl FnOnce(&mut Content) -> io::Result<T>) -> io::Result<T> {
        self.with(|machine, path| work(machine.content(path)))
    }

    fn writing<T>(&self, work: impl FnOnce(&mut Content) -> io::Result<T>) -> io::Result<T> {
        self.with(|machine, path| {
            if machine.full {
                machine.failures += 1;
                return Err(io::Error::new(
                    io::ErrorKind::StorageFull,
                    "no space left on device",
                ));
            }
            work(machine.content(path))
        })
    }

    /// `work` is told whether the sync succeeds.
    fn syncing(&self, work: impl FnOnce(&mut Content, bool) -> io::Result<()>) -> io::Result<()> {
        self.with(|machine, path| {
            if let Some(left) = &mut machine.syncs_before_failure {
                if *left == 0 {
                    machine.failures += 1;
                    work(machine.content(path), false)?;
                    return Err(io::Error::other("simulated input/output error"));
                }
                *left -= 1;
            }
            match machine.syncs_lie {
                true => Ok(()),
                false => work(machine.content(path), true),
            }
        })
    }
}

impl Machine {
    fn content(&mut self, path: &Path) -> &mut Content {
        self.folders
            .get_mut(path)
            .expect("a folder is never removed")
    }
}

struct SimFolder(Place);

impl Drop for SimFolder {
    fn drop(&mut self) {
        // Nothing to do after a crash: the lock went with the old life.
        let _ = self.0.content(|content| {
            content.open = false;
            Ok(())
        });
    }
}

fn no_file() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "no such file")
}

impl Folder for SimFolder {
    fn name(&self) -> String {
        self.0.path.display().to_string()
    }

    fn file(&self, name: &str, create: bool) -> io::Result<Box<dyn DiskFile>> {
        let inode = self.0.content(|content| match content.names.get(name) {
            Some(inode) => Ok(*inode),
            None if create => {
                let inode = content.next_inode;
                content.next_inode += 1;
                content.files.insert(inode, Inode::default());
                content.rename(vec![(name.to_owned(), Some(inode))]);
                Ok(inode)
            }
            None => Err(no_file()),
        })?;
        Ok(Box::new(SimFile {
            place: self.0.clone(),
            inode,
        }))
    }

    fn names(&self, subfolder: &str) -> io::Result<Vec<String>> {
        let prefix = format!("{subfolder}/");
        self.0.content(|content| {
            let names = content.names.keys();
            Ok(names
                .filter_map(|name| name.strip_prefix(&prefix))
                .map(str::to_owned)
                .collect())
        })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.content(|content| {
            let inode = *content.names.get(from).ok_or_else(no_file)?;
            content.rename(vec![(from.to_owned(), None), (to.to_owned(), Some(inode))]);
            Ok(())
        })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.content(|content| {
            content.names.get(name).ok_or_else(no_file)?;
            content.rename(vec![(name.to_owned(), None)]);
            Ok(())
        })
    }

    fn sync_names(&self, subfolder: &str) -> io::Result<()> {
        self.0.syncing(|content, succeeds| {
            if !succeeds {
                return Ok(());
            }
            let synced = &mut content.names_synced;
            content.names_unsynced.retain(|changes| {
                let folder = changes[0]
                    .0
                    .rsplit_once('/')
                    .map_or("", |(folder, _)| folder);
                if folder == subfolder {
                    change_names(synced, changes);
                }
                folder != subfolder
            });
            Ok(())
        })
    }

    fn database(&self) -> io::Result<Option<Box<dyn Database>>> {
        let rows = self.0.content(|content| Ok(content.rows.clone()))?;
        Ok(rows.map(|rows| Box::new(SimRows(rows)) as Box<dyn Database>))
    }

    fn remove_database(&self) -> io::Result<()> {
        self.0.content(|content| {
            content.rows = None;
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
    place: Place,
    inode: u64,
}

impl SimFile {
    fn with<T>(&self, work: impl FnOnce(&mut Inode) -> T) -> io::Result<T> {
        self.place
            .content(|content| find(content, self.inode).map(work))
    }
}

fn find(content: &mut Content, inode: u64) -> io::Result<&mut Inode> {
    content.files.get_mut(&inode).ok_or_else(no_file)
}

impl DiskFile for SimFile {
    fn len(&self) -> io::Result<u64> {
        self.with(|file| file.bytes.len() as u64)
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
        self.with(|file| {
            let from = usize::try_from(offset).unwrap_or(usize::MAX);
            let there = file.bytes.get(from..).unwrap_or_default();
            let count = bytes.len().min(there.len());
            bytes[..count].copy_from_slice(&there[..count]);
            count
        })
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.place
            .writing(|content| find(content, self.inode).map(|file| file.write(offset, bytes)))
    }

    fn sync(&self) -> io::Result<()> {
        self.place.syncing(|content, succeeds| {
            let file = find(content, self.inode)?;
            match succeeds {
                true => file.sync(),
                false => file.forget(),
            }
            Ok(())
        })
    }
}
