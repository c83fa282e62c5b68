//! Tests a store that finds its event history damaged, at startup or during a read.

use std::path::Path;

use keyrum_store::{CrashMode, Disk, LogRow, RealDisk, SimDisk, Store, StoreConfig, StoreDir};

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
    let in_last_frame = contents(&*directory(&original), newest).len() - 5000;

    for (path, offset) in segments.iter().map(|path| (path, 100)).chain([(newest, in_last_frame)]) {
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

/// Checks that a read turns damage into a gap of exactly the lost rows, and that the rows of a peer close it for good.
/// Returns the number of lost rows.
fn read_past_damage(disk: &SimDisk, store: Store, file: &str) -> u64 {
    assert!(store.history_damage().is_empty());
    let (missing, read) = store.with_stable_history(|| (store.history_missing(), store.read_history(0, usize::MAX)));
    let mut expected = rows();
    expected.retain(|row| missing.range_containing(row.index).is_none());
    assert_eq!(read.unwrap(), expected);
    assert!(store.history_damage()[0].contains(file), "{file}: {:?}", store.history_damage());

    for &(from, through) in missing.as_slice() {
        store.fill_history((from, through), &rows()[from as usize..=through as usize]).unwrap();
    }
    assert_eq!(store.read_history(0, usize::MAX).unwrap(), rows());
    drop(store);

    let store = open(disk);
    assert_eq!(store.read_history(0, usize::MAX).unwrap(), rows());
    assert!(store.history_damage().is_empty(), "a filled gap was reported again");
    missing.count()
}

/// Catches damage inside an older segment that fails every read, or that costs more than the damaged frames.
#[test]
fn damage_inside_an_older_segment_becomes_a_gap() {
    let disk = SimDisk::new();
    let config = StoreConfig { file_bytes_max: 70 << 10, ..StoreConfig::default() };
    let store = Store::open(disk.shared(), Path::new("node"), config).unwrap();
    store.put_history(rows()).unwrap();
    drop(store);

    // A segment has four frames, each with 17 rows in 20 KiB.
    let oldest = "history/00000000000000000000";
    for frame in 1..4 {
        let disk = disk.copy();
        flip(&disk, oldest, frame * (20 << 10) + 100);
        assert_eq!(read_past_damage(&disk, open(&disk), oldest), 17);
    }
}

/// Catches a segment in the middle of the history whose deletion fails every read.
#[test]
fn a_deleted_middle_segment_becomes_a_gap() {
    let (disk, segments) = filled_disk();
    directory(&disk).remove(&segments[2]).unwrap();
    assert_eq!(read_past_damage(&disk, open(&disk), &segments[1]), 34);
}

/// Catches a corrupt patch that fails every read, or that returns after a restart.
#[test]
fn a_corrupt_patch_becomes_a_gap() {
    let disk = SimDisk::new();
    let store = open(&disk);
    store.skip_history(None, 99).unwrap();
    store.put_history(rows().split_off(100)).unwrap();
    store.fill_history((0, 99), &rows()[..100]).unwrap();
    drop(store);

    let patch = format!("history/{:020}-{:020}", 0, 99);
    flip(&disk, &patch, 5000);
    assert_eq!(read_past_damage(&disk, open(&disk), &patch), 100);
}

/// Catches damage to the newest segment of an open store that fails reads, or hides the rows that are added later.
#[test]
fn damage_under_an_open_store_becomes_a_gap() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(RealDisk::shared(), dir.path(), StoreConfig::default()).unwrap();
    let put = |range: std::ops::Range<usize>| {
        store.put_history(rows()[range.clone()].to_vec()).unwrap();
        store.write_snapshot(range.end as u64, b"meta", &mut std::iter::empty()).unwrap();
    };
    put(0..5);
    put(5..10);
    let segment = std::fs::File::options().write(true).open(dir.path().join("history/00000000000000000000")).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&segment, b"damage", 8192 + 100).unwrap();

    assert_eq!(store.read_history(0, usize::MAX).unwrap(), rows()[..5]);
    put(10..15);
    assert_eq!(store.read_history(0, usize::MAX).unwrap(), [&rows()[..5], &rows()[10..15]].concat());
    assert_eq!(store.history_missing().as_slice(), [(5, 9)]);
}

/// Catches a start that deletes a user's copy of a segment.
#[test]
fn a_start_keeps_unknown_files() {
    let (disk, segments) = filled_disk();
    let copies = [format!("{}.bak", segments[0]), "log/notes".to_owned()];
    for copy in &copies {
        directory(&disk).open_or_create_file(copy).unwrap();
    }
    drop(open(&disk));
    assert!(copies.iter().all(|copy| directory(&disk).open_file(copy).is_ok()));
}
