//! Controls the power of the machine that `tests/powerloss` simulates. That library's crate documentation describes the
//! file formats.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use serde::Deserialize;

/// The byte offsets of the words in the switch file.
const POWER_OFF_OFFSET: u64 = 0;
const CHANGE_COUNTDOWN_OFFSET: u64 = 4;
const SYNC_COUNTDOWN_OFFSET: u64 = 8;
const TEAR_SEED_OFFSET: u64 = 12;
const FULL_DISK_COUNTDOWN_OFFSET: u64 = 16;
const KEEPS_CHANGES_OFFSET: u64 = 20;

/// The power switch of all processes that are started with [`Self::environment`].
#[derive(Debug)]
pub struct PowerSwitch {
    file: PathBuf,
}

/// The unsynced changes that one process lost in a power loss.
#[derive(Debug, Clone, Copy, Deserialize)]
pub struct PowerLossReport {
    /// The process ID.
    pub pid: u32,
    /// The number of files with undone changes.
    pub files: u64,
    /// The number of undone writes and truncations.
    pub writes: u64,
    /// How many of those writes were undone only in part.
    pub torn: u64,
    /// The number of overwritten bytes that were restored.
    pub bytes: u64,
    /// The number of undone creations, renames and removals.
    pub names: u64,
}

impl PowerSwitch {
    /// Creates a switch with the power on. Its files go to `dir`, which must be on the same file system as the tracked
    /// directory, but outside it.
    pub fn new(dir: &Path) -> Self {
        let switch = Self { file: dir.join("switch") };
        switch.turn_on();
        switch
    }

    fn path_with_suffix(&self, suffix: &str) -> PathBuf {
        let mut path = self.file.clone().into_os_string();
        path.push(suffix);
        path.into()
    }

    /// Restores the power for processes that start from now on, and clears the countdowns, the seed and the reports.
    pub fn turn_on(&self) {
        // The library keeps removed files in the stash, so that it can restore them.
        let stash = self.path_with_suffix(".stash");
        let _ = std::fs::remove_dir_all(&stash);
        let _ = std::fs::remove_file(self.path_with_suffix(".report"));
        std::fs::create_dir(&stash).expect("the stash directory can be created");
        std::fs::write(&self.file, vec![0; 4096]).expect("the switch file can be created");
    }

    /// Returns the environment variables that put a process on the simulated machine, with its files below
    /// `tracked_dir` tracked. With `ignore_sync`, syncs make nothing durable.
    pub fn environment(&self, tracked_dir: &Path, ignore_sync: bool) -> Vec<(String, String)> {
        let text = |path: &Path| path.to_str().expect("the path is UTF-8").to_owned();
        let mut envs = vec![
            ("LD_PRELOAD".to_owned(), text(crate::powerloss_library())),
            ("KEYRUM_POWERLOSS_FOLDER".to_owned(), text(tracked_dir)),
            ("KEYRUM_POWERLOSS_SWITCH".to_owned(), text(&self.file)),
        ];
        if ignore_sync {
            envs.push(("KEYRUM_POWERLOSS_IGNORE_SYNC".to_owned(), "1".to_owned()));
        }
        envs
    }

    fn write_word(&self, offset: u64, word: u32) {
        let file = std::fs::File::options().write(true).open(&self.file).expect("the switch file exists");
        file.write_all_at(&word.to_ne_bytes(), offset).expect("the switch can be written");
    }

    /// Cuts the power now.
    pub fn cut(&self) {
        self.write_word(POWER_OFF_OFFSET, 1);
    }

    /// Cuts the power just before the `changes`-th file change from now, counted over all processes. This interrupts
    /// them at an arbitrary point.
    pub fn cut_before_change(&self, changes: u32) {
        self.write_word(CHANGE_COUNTDOWN_OFFSET, changes);
    }

    /// Kills all processes just before the `changes`-th file change from now. Their unsynced changes stay.
    pub fn kill_before_change(&self, changes: u32) {
        self.write_word(KEEPS_CHANGES_OFFSET, 1);
        self.cut_before_change(changes);
    }

    /// Cuts the power just before the `syncs`-th sync from now. Only syncs that have something to make durable count.
    pub fn cut_at_sync(&self, syncs: u32) {
        self.write_word(SYNC_COUNTDOWN_OFFSET, syncs);
    }

    /// Makes a power loss tear unsynced writes at random instead of undoing them completely. `seed` must not be 0.
    pub fn set_tear_seed(&self, seed: u32) {
        self.write_word(TEAR_SEED_OFFSET, seed);
    }

    /// Fills the disk at the `syncs`-th sync from now, which fails, or at once for 0. Files then cannot grow.
    pub fn fill_disk_at_sync(&self, syncs: u32) {
        self.write_word(FULL_DISK_COUNTDOWN_OFFSET, syncs + 1);
    }

    /// Returns whether the disk is full.
    pub fn is_disk_full(&self) -> bool {
        self.has_word(FULL_DISK_COUNTDOWN_OFFSET, 1)
    }

    /// Returns whether the power has been cut.
    pub fn is_cut(&self) -> bool {
        self.has_word(POWER_OFF_OFFSET, 1)
    }

    fn has_word(&self, offset: u64, word: u32) -> bool {
        let words = std::fs::read(&self.file).expect("the switch file exists");
        words[offset as usize..][..4] == word.to_ne_bytes()
    }

    /// Frees the disk, or keeps it from filling.
    pub fn free_disk(&self) {
        self.write_word(FULL_DISK_COUNTDOWN_OFFSET, 0);
    }

    /// Returns one report for each process that lost power.
    pub fn reports(&self) -> Vec<PowerLossReport> {
        let text = std::fs::read_to_string(self.path_with_suffix(".report")).unwrap_or_default();
        text.lines().map(|line| serde_json::from_str(line).expect("a report is JSON")).collect()
    }
}
