//! Measures a node's files and free space for its metrics, which must stay available while its disk hangs.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_runtime::{Blocking, lock};
use keyrum_store::{Disk, DiskSpace};
use tokio::time::timeout;

/// How long a scrape waits for a measurement, before it uses the previous one.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// The sizes of a store's directories in bytes, and the space of their file system.
#[derive(Clone, Copy, Default)]
pub(super) struct DiskUsage {
    pub(super) log_bytes: u64,
    pub(super) history_bytes: u64,
    pub(super) snapshots_bytes: u64,
    pub(super) space: Option<DiskSpace>,
}

/// Takes one measurement at a time, so that a hung disk blocks one thread and not one per scrape.
#[derive(Default)]
pub(super) struct DiskUsageMeter {
    turn: Arc<tokio::sync::Mutex<()>>,
    latest: Mutex<DiskUsage>,
}

impl DiskUsageMeter {
    /// Returns the current usage of the store at `path`, or the previous one if the disk does not respond in time.
    pub(super) async fn measure(self: &Arc<Self>, blocking: Blocking, disk: Arc<dyn Disk>, path: PathBuf) -> DiskUsage {
        let meter = self.clone();
        let measure = async move {
            let turn = meter.turn.clone().lock_owned().await;
            let update = move || {
                let usage = read_usage(&*disk, &path);
                *lock(&meter.latest) = usage;
                drop(turn);
            };
            blocking.run(update).await;
        };

        let _ = timeout(WAIT_MAX, measure).await;
        *lock(&self.latest)
    }
}

fn read_usage(disk: &dyn Disk, path: &Path) -> DiskUsage {
    disk.wait_if_hung();
    DiskUsage {
        log_bytes: directory_bytes(&path.join("log")),
        history_bytes: directory_bytes(&path.join("history")),
        snapshots_bytes: directory_bytes(&path.join("snapshots")),
        space: disk.space(path),
    }
}

/// Returns the total size of the files in a directory, in bytes. A file that is deleted meanwhile counts as empty.
fn directory_bytes(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let lengths = files.filter_map(|file| Some(file.metadata().ok()?.len()));
    lengths.sum()
}
