//! Emulates power loss for a node's process, so that its unsynced writes are lost.
//!
//! Killing a process loses nothing, because the kernel still flushes its writes. The process is therefore started with
//! the `tests/powerloss` library preloaded, which records the data that each unsynced change in the node's directory
//! replaced. To cut the power, the supervisor sets a flag in a control file, and the library then undoes those changes.
//! Files that the supervisor itself writes are not affected.
//!
//! The library needs no support from the node, so experiments run the same binary that users run. Only test clusters
//! use it, when `keyrum lab run --power-loss` passes a hidden flag to `keyrum cluster up`. If a node cannot restart
//! after the cut, the experiment fails the `healed` check, which requires the cluster to recover.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use keyrum_node::files;
use keyrum_peers::NodeName;
use serde::Deserialize;

use crate::supervisor::protocol::PowerLoss;

/// The offset in the control file of the flag that cuts the power. Each field is a `u32` in native byte order.
const POWER_OFF_OFFSET: u64 = 0;
/// The offset of the countdown of syncs until the power is cut. The value 0 disables the countdown.
const SYNC_COUNTDOWN_OFFSET: u64 = 8;
/// The offset of the seed that determines how unsynced writes are *torn*, that is, partly kept. With 0, they are lost
/// entirely.
const TEAR_SEED_OFFSET: u64 = 12;

/// The size of the control file in bytes, up to the end of its last field.
const CONTROL_FILE_SIZE: usize = 16;

/// Controls the emulated power supply of one node.
#[derive(Debug, Clone)]
pub(super) struct PowerSwitch {
    library: PathBuf,
    /// The node's directory. Only changes below it are undone.
    node_dir: PathBuf,
    /// The control file. It must be on the same file system as the node's directory, but outside it.
    control_file: PathBuf,
}

/// The library's report of the changes that it undid in one process.
#[derive(Debug, Deserialize)]
struct UndoReport {
    pid: u32,
    /// The number of undone writes and truncations.
    writes: u64,
    /// The number of undone file creations, renames and removals.
    names: u64,
}

impl PowerSwitch {
    /// Creates the power switch for a node. The paths must be absolute, and must not contain symbolic links.
    pub(super) fn new(library: &Path, data_dir: &Path, node_dir: &Path, node: &NodeName) -> Self {
        let file_name = format!("{}-{}", node.region, node.id);
        Self {
            library: library.to_owned(),
            node_dir: node_dir.to_owned(),
            control_file: data_dir.join("power").join(file_name),
        }
    }

    /// Returns the control file's path with `suffix` appended.
    fn sibling_path(&self, suffix: &str) -> PathBuf {
        let mut path = self.control_file.clone().into_os_string();
        path.push(suffix);
        path.into()
    }

    /// Resets the control file for a process that is about to start, and returns the environment variables that the
    /// process needs. Also empties the *stash* directory, where the library keeps the data for undoing changes.
    pub(super) fn turn_on(&self) -> io::Result<[(&'static str, PathBuf); 3]> {
        let stash = self.sibling_path(".stash");
        files::remove_all(&stash)?;
        files::remove_all(&self.sibling_path(".report"))?;
        std::fs::create_dir_all(&stash)?;
        std::fs::write(&self.control_file, [0; CONTROL_FILE_SIZE])?;
        Ok([
            ("LD_PRELOAD", self.library.clone()),
            ("KEYRUM_POWERLOSS_FOLDER", self.node_dir.clone()),
            ("KEYRUM_POWERLOSS_SWITCH", self.control_file.clone()),
        ])
    }

    /// Cuts the power of the running process, immediately or after `loss.after_syncs` syncs. The process exits once it
    /// notices the cut: at its next write or sync, or after at most 5 ms.
    pub(super) fn turn_off(&self, loss: PowerLoss) -> io::Result<()> {
        let control_file = std::fs::File::options().write(true).open(&self.control_file)?;
        let set = |offset, value: u32| control_file.write_all_at(&value.to_ne_bytes(), offset);
        set(TEAR_SEED_OFFSET, loss.torn_by.unwrap_or(0))?;
        // The sync that ends the countdown does not happen, so the countdown is one more than the syncs that succeed.
        match loss.after_syncs {
            None => set(POWER_OFF_OFFSET, 1),
            Some(syncs) => set(SYNC_COUNTDOWN_OFFSET, u32::try_from(syncs).unwrap_or(u32::MAX - 1) + 1),
        }
    }

    /// Returns whether the power has been cut.
    pub(super) fn is_off(&self) -> bool {
        let mut flag = [0; 4];
        let control_file = std::fs::File::open(&self.control_file);
        let read = control_file.and_then(|control_file| control_file.read_exact_at(&mut flag, POWER_OFF_OFFSET));
        read.is_ok() && u32::from_ne_bytes(flag) != 0
    }

    /// Returns how many changes of a process were undone, in whole or in part, or `None` if the process did not lose
    /// power.
    pub(super) fn undone_changes(&self, pid: u32) -> Option<u64> {
        let text = std::fs::read_to_string(self.sibling_path(".report")).ok()?;
        let mut reports = text.lines().filter_map(|line| serde_json::from_str(line).ok());
        let report: UndoReport = reports.find(|report: &UndoReport| report.pid == pid)?;
        Some(report.writes + report.names)
    }
}
