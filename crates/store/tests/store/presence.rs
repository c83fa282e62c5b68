//! Tests of a store whose files another program changes while it is open.

use std::fs;
use std::path::{Path, PathBuf};

use keyrum_store::{FileChange, RealDisk, SimDisk, Store, StoreConfig, StoreError};
use tempfile::TempDir;

use crate::expected::rows;
use crate::real::append;

const SEGMENT: &str = "log/00000000000000000000";
const SNAPSHOT: &str = "snapshots/00000000000000000001.snap";

/// Each append fills a segment, and no row stays in memory except the last.
fn tiny_limits() -> StoreConfig {
    StoreConfig { file_bytes_max: 1, recent_bytes_max: 1, ..StoreConfig::default() }
}

/// Opens a store with two rows, and returns its path too. `old-segment` beside it is a copy from before the second row.
fn open(config: StoreConfig) -> (TempDir, PathBuf, Store) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("store");
    let store = Store::open(RealDisk::shared(), &path, config).unwrap();
    append(&store, rows(0, 1, 10)).unwrap();
    fs::copy(path.join(SEGMENT), dir.path().join("old-segment")).unwrap();
    append(&store, rows(1, 1, 10)).unwrap();
    (dir, path, store)
}

fn lost(file: PathBuf, change: FileChange) -> Result<(), StoreError> {
    Err(StoreError::Lost { file: file.display().to_string(), change })
}

/// Catches an append or a vote that is acknowledged although no restart would find it, and an idle store that does not
/// notice the loss.
#[test]
fn nothing_is_acknowledged_into_a_lost_log() {
    type Damage = fn(&Path) -> std::io::Result<()>;
    let damages: [(Damage, FileChange); 6] = [
        (|path| fs::remove_file(path.join(SEGMENT)), FileChange::Deleted),
        (|path| fs::remove_dir_all(path), FileChange::Deleted),
        (|path| fs::rename(path, path.with_file_name("moved")), FileChange::Deleted),
        (|path| fs::rename(path.with_file_name("old-segment"), path.join(SEGMENT)), FileChange::Replaced),
        (|path| fs::copy(path.with_file_name("old-segment"), path.join(SEGMENT)).map(drop), FileChange::Overwritten),
        (|path| fs::write(path.join(SEGMENT), []), FileChange::Overwritten),
    ];
    type Operation = fn(&Store) -> Result<(), StoreError>;
    let operations: [Operation; 3] =
        [|store| append(store, rows(2, 1, 10)), |store| store.save_vote(vec![1]), Store::check_files];

    for (damage, change) in damages {
        for operation in operations {
            let (_dir, path, store) = open(StoreConfig::default());
            store.check_files().unwrap();
            damage(&path).unwrap();

            let expected = lost(path.join(SEGMENT), change);
            assert_eq!(operation(&store), expected);
            assert_eq!(store.failure(), expected.err());
        }
    }
}

/// Catches a new segment that hides the loss of the previous one, and an error that claims that nothing was lost.
#[test]
fn a_new_segment_does_not_hide_a_loss() {
    let newest = "log/00000000000000000002";
    for deleted in [newest, "log"] {
        let (_dir, path, store) = open(tiny_limits());
        fs::rename(path.join(deleted), path.with_file_name("moved")).unwrap();
        assert_eq!(append(&store, rows(2, 1, 10)), lost(path.join(newest), FileChange::Deleted));
    }
}

/// Catches a damaged temporary file that becomes part of the log, and a deleted one that stops the store.
#[test]
fn the_next_segment_is_not_needed() {
    type Damage = fn(PathBuf) -> std::io::Result<()>;
    let overwrite_metadata: Damage = |file| {
        let mut bytes = fs::read(&file)?;
        bytes[24] ^= 1;
        fs::write(file, bytes)
    };
    let damages: [Damage; 3] = [fs::remove_file, |file| fs::write(file, []), overwrite_metadata];
    for damage in damages {
        let (_dir, path, store) = open(tiny_limits());
        let next_segment = path.join("log/00000000000000000004.new");
        assert!(next_segment.exists());
        damage(next_segment).unwrap();

        (2..4).for_each(|index| append(&store, rows(index, 1, 10)).unwrap());
        store.close();
        assert_eq!(Store::open(RealDisk::shared(), &path, tiny_limits()).unwrap().log_range().last, Some(3));
    }
}

/// Catches a vote that is acknowledged although the store could not be opened again.
#[test]
fn a_vote_needs_the_mark_and_the_older_segments() {
    for deleted in ["mark", SEGMENT] {
        let (_dir, path, store) = open(tiny_limits());
        fs::remove_file(path.join(deleted)).unwrap();
        assert_eq!(store.save_vote(vec![1]), lost(path.join(deleted), FileChange::Deleted));
    }
}

/// Catches a check that mistakes the store's own creation or deletion of a file for a loss.
#[test]
fn compaction_is_no_loss() {
    let (_dir, _, store) = open(tiny_limits());
    std::thread::scope(|scope| {
        let compaction = scope.spawn(|| {
            for index in 2..60 {
                append(&store, rows(index, 1, 10)).unwrap();
                store.write_snapshot(index, &[], &mut [].into_iter()).unwrap();
                store.remove_old_snapshots(index).unwrap();
                store.purge_through(index - index % 2, vec![1]).unwrap();
            }
        });
        while !compaction.is_finished() {
            store.check_files().unwrap();
        }
    });
}

/// Catches a deleted snapshot that goes unnoticed, fails the store, or cannot be written again.
#[test]
fn a_deleted_snapshot_can_be_replaced() {
    let (_dir, path, store) = open(StoreConfig::default());
    let write = || store.write_snapshot(1, b"meta", &mut [vec![1; 100]].into_iter()).unwrap();
    write();
    fs::remove_dir_all(path.join("snapshots")).unwrap();

    let expected = lost(path.join(SNAPSHOT), FileChange::Deleted);
    assert_eq!(store.check_files(), expected);
    assert_eq!(store.latest_snapshot().map(drop), expected);

    write();
    store.check_files().unwrap();
    store.close();
    Store::open(RealDisk::shared(), &path, StoreConfig::default()).unwrap();
}

/// Catches a simulated disk on which the damage to an open store has other results than on a real one, and an unreadable
/// file that does not become the store's failure.
#[test]
fn simulated_damage_reaches_an_open_store() {
    let path = Path::new("node");
    let open = || {
        let disk = SimDisk::new();
        let store =
            Store::open(disk.shared(), path, StoreConfig { recent_bytes_max: 1, ..Default::default() }).unwrap();
        append(&store, rows(0, 2, 3000)).unwrap();
        store.write_snapshot(1, b"meta", &mut [vec![1; 100]].into_iter()).unwrap();
        (disk, store)
    };

    let (disk, store) = open();
    assert!(disk.delete_files(path, "log"));
    assert_eq!(append(&store, rows(2, 1, 10)), lost(path.join(SEGMENT), FileChange::Deleted));

    let (disk, store) = open();
    disk.flip_bit(path, "log", 1).unwrap();
    store.read_log(0, 2, usize::MAX).unwrap_err();
    assert!(store.failure().unwrap().to_string().contains(SEGMENT));

    let (disk, store) = open();
    disk.flip_bit(path, "snapshots", 1).unwrap();
    store.verify_latest_snapshot().unwrap_err();
    assert!(store.failure().unwrap().to_string().contains(SNAPSHOT));
}
