//! Tests a store that finds its event history damaged at startup.

use std::path::Path;

use keyrum_store::{CrashMode, Disk, LogRow, SimDisk, Store, StoreConfig, StoreDir};

const ROWS: u64 = 200;
const SNAPSHOT: u64 = 195;

fn open(disk: &SimDisk) -> Store {
    let config = StoreConfig { file_bytes_max: 20 << 10, ..StoreConfig::default() };
    Store::open(disk.shared(), Path::new("node"), config).unwrap()
}

fn directory(disk: &SimDisk) -> Box<dyn StoreDir> {
    disk.open(Path::new("node")).unwrap()
}

fn rows() -> Vec<LogRow> {
    (0..ROWS).map(|index| LogRow { index, bytes: vec![index as u8; 1000].into() }).collect()
}

/// Returns a disk whose history has several segments, and their paths.
fn filled_disk() -> (SimDisk, Vec<String>) {
    let disk = SimDisk::new();
    let store = open(&disk);
    store.save_vote(b"vote".to_vec()).unwrap();
    store.put_history(rows()).unwrap();
    store.write_snapshot(SNAPSHOT, b"meta", &mut [vec![1]].into_iter()).unwrap();
    drop(store);

    let names = directory(&disk).list_files("history").unwrap();
    assert!(names.len() > 4, "{names:?}");
    (disk, names.iter().map(|name| format!("history/{name}")).collect())
}

fn contents(dir: &dyn StoreDir, path: &str) -> Vec<u8> {
    let file = dir.open_file(path).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_at(0, &mut bytes).unwrap();
    bytes
}

/// Flips a bit, and returns the file's new contents.
fn flip(disk: &SimDisk, path: &str, offset: usize) -> Vec<u8> {
    let dir = directory(disk);
    let mut bytes = contents(&*dir, path);
    bytes[offset] ^= 1;
    let file = dir.open_file(path).unwrap();
    file.write_at(0, &bytes).unwrap();
    file.sync().unwrap();
    bytes
}

/// Checks that the store opens, that its gaps are exactly the lost rows and survive a crash, and that a replay and a
/// peer can restore every row. Returns the number of rows in the gaps.
fn recover(disk: &SimDisk) -> u64 {
    let store = open(disk);
    assert!(!store.history_damage().is_empty());
    let missing = store.history_missing();
    disk.crash(CrashMode::DropUnsynced);

    let store = open(disk);
    assert_eq!(store.vote().unwrap().unwrap(), b"vote");
    assert_eq!(store.history_missing(), missing);
    store.put_history(rows().split_off(SNAPSHOT as usize + 1)).unwrap();
    let mut expected = rows();
    expected.retain(|row| missing.range_containing(row.index).is_none());
    assert_eq!(store.read_history(0, usize::MAX).unwrap(), expected);

    for &(from, through) in missing.as_slice() {
        store.fill_history((from, through), &rows()[from as usize..=through as usize]).unwrap();
    }
    drop(store);
    assert_eq!(open(disk).read_history(0, usize::MAX).unwrap(), rows());
    ROWS - expected.len() as u64
}

/// Catches a flipped bit that keeps the store from opening, costs more than one segment's rows, or whose file is lost.
#[test]
fn a_corrupt_segment_becomes_a_gap_and_is_kept() {
    let (original, segments) = filled_disk();
    let newest = segments.last().unwrap();
    let in_last_record = contents(&*directory(&original), newest).len() - 5000;

    for (path, offset) in segments.iter().map(|path| (path, 100)).chain([(newest, in_last_record)]) {
        let disk = original.copy();
        let damaged = flip(&disk, path, offset);
        let lost = recover(&disk);
        assert!((1..ROWS / 4).contains(&lost), "{path}: {lost}");

        let dir = directory(&disk);
        let names = dir.list_files("history").unwrap();
        assert!(names.iter().any(|name| contents(&*dir, &format!("history/{name}")) == damaged), "{path}: {names:?}");
    }
}

/// Catches deleted history that keeps the store from opening, or is not reported as missing.
#[test]
fn deleted_segments_become_a_gap() {
    let (original, segments) = filled_disk();
    for deleted in [&segments[..1], &segments[segments.len() - 2..], &segments[..]] {
        let disk = original.copy();
        let dir = directory(&disk);
        deleted.iter().for_each(|path| dir.remove(path).unwrap());
        dir.sync_dir("history").unwrap();
        drop(dir);

        let lost = recover(&disk);
        assert_eq!(lost == SNAPSHOT + 1, deleted.len() == segments.len(), "{deleted:?}: {lost}");
    }
}
