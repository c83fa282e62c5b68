//! Tests the migration of a store's directory from format 2, which a released version wrote.
//!
//! Format 2 keeps its frames (*rows*) in a sled database and a `journal` file, and its format version in the two slots
//! of the `mark` file. The fixture in `tests/format-2` was written by Keyrum 0.1.0, whose process was then
//! killed. Its last rows are only in the journal file, and its log was both truncated and purged.

use std::fs;
use std::path::{Path, PathBuf};

use keyrum_store::{CrashMode, RealDisk, SimDisk, Store, StoreConfig, StoreDir, StoreError};

use crate::expected::check;

const STORE_DIR: &str = "data";
const FILES: [&str; 3] = ["mark", "journal", "snapshots/00000000000000000020.snap"];

/// Reads a file of the fixture.
fn fixture_file(file: &str) -> Vec<u8> {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/format-2");
    fs::read(dir.join(file)).unwrap()
}

/// Returns the fixture's database rows. The file has alternating keys and values, each preceded by its length.
fn fixture_rows() -> Vec<(Vec<u8>, Vec<u8>)> {
    let bytes = fixture_file("rows");
    let mut rest = &bytes[..];
    let mut next = || {
        let (length, remainder) = rest.split_first_chunk()?;
        let (field, remainder) = remainder.split_at(u32::from_le_bytes(*length) as usize);
        rest = remainder;
        Some(field.to_vec())
    };
    std::iter::from_fn(|| Some((next()?, next()?))).collect()
}

fn open(disk: &SimDisk) -> Result<Store, StoreError> {
    let config = StoreConfig { file_bytes_max: 8 << 10, ..StoreConfig::default() };
    Store::open(disk.shared(), Path::new(STORE_DIR), config)
}

fn write_synced(dir: &dyn StoreDir, file: &str, bytes: &[u8]) {
    let written = dir.open_or_create_file(file).unwrap();
    written.write_at(0, bytes).unwrap();
    written.sync().unwrap();
}

fn disk_with_fixture() -> SimDisk {
    let disk = SimDisk::new();
    let dir = disk.shared().open(Path::new(STORE_DIR)).unwrap();
    for file in FILES {
        write_synced(&*dir, file, &fixture_file(file));
    }
    dir.sync_dir("").unwrap();
    dir.sync_dir("snapshots").unwrap();
    disk.put_format_2_rows(Path::new(STORE_DIR), fixture_rows());
    disk
}

/// Opens the store with a failure after `syncs` successful syncs, and then crashes the disk. Returns whether opening
/// failed.
fn open_and_crash(disk: &SimDisk, syncs: u64, mode: CrashMode) -> bool {
    disk.fail_sync_after(syncs);
    let failed = open(disk).is_err();
    disk.crash(mode);
    failed
}

/// Catches a migration that loses data, or that a power loss at any of its syncs leaves half done.
#[test]
fn a_migration_survives_a_power_loss() {
    // Lose power after each possible number of syncs, until the migration finishes in every mode.
    let mut syncs = 0;
    loop {
        let modes = [
            CrashMode::DropUnsynced,
            CrashMode::KeepAll,
            CrashMode::Torn(syncs),
            CrashMode::Seeded(syncs),
            CrashMode::Seeded(syncs + 1000),
        ];
        let failed = modes.map(|mode| {
            let disk = disk_with_fixture();
            let failed = open_and_crash(&disk, syncs, mode);
            let opened = open(&disk);
            check(&opened.unwrap_or_else(|error| panic!("{mode:?} at sync {syncs}: {error}")));
            disk.crash(CrashMode::DropUnsynced);
            check(&open(&disk).unwrap());
            failed
        });
        if failed == [false; 5] {
            break;
        }
        syncs += 1;
    }
    assert!(syncs > 15, "{syncs}");
}

/// Catches a start that treats the unsynced output of a failed migration as durable, and deletes the old files.
#[test]
fn the_output_of_a_failed_migration_is_not_trusted() {
    // The first start fails at a sync and keeps its page cache, and the second start loses power. Try every combination
    // of the numbers of syncs that succeed in each.
    let mut first_start_syncs = 0;
    loop {
        let mut second_start_syncs = 0;
        let failed = loop {
            let disk = disk_with_fixture();
            let failed = open_and_crash(&disk, first_start_syncs, CrashMode::KeepAll);
            if !open_and_crash(&disk, second_start_syncs, CrashMode::DropUnsynced) {
                break failed;
            }
            let opened = open(&disk);
            check(
                &opened.unwrap_or_else(|error| panic!("syncs {first_start_syncs} and {second_start_syncs}: {error}")),
            );
            second_start_syncs += 1;
        };
        if !failed {
            break;
        }
        first_start_syncs += 1;
    }
    assert!(first_start_syncs > 15, "{first_start_syncs}");
}

/// Catches a migration that accepts a corrupt or incomplete database.
#[test]
fn missing_or_corrupt_old_rows_are_detected() {
    let all_rows = fixture_rows();
    // A key's first byte selects its table: `h` for the history, `l` for the log, and `n` for metadata.
    let last_of = |table: u8| all_rows.iter().rposition(|(key, _)| key[0] == table).unwrap();
    // Remove the last row of each table, a row in the middle of the log, or the very first row.
    for missing in [last_of(b'h'), last_of(b'l'), last_of(b'l') - 2, last_of(b'n'), 0] {
        let disk = disk_with_fixture();
        let mut rows = all_rows.clone();
        let (key, _) = rows.remove(missing);
        disk.put_format_2_rows(Path::new(STORE_DIR), rows);
        let error = open(&disk).unwrap_err().to_string();
        assert!(error.contains("data/rows/db"), "{key:?}: {error}");
        assert!(error.contains("keep this node's directory"), "{error}");
    }
    // Flip one bit in each row's value, at a varying offset.
    for corrupted in 0..all_rows.len() {
        let disk = disk_with_fixture();
        let mut rows = all_rows.clone();
        let at = corrupted * 7 % rows[corrupted].1.len();
        rows[corrupted].1[at] ^= 8;
        disk.put_format_2_rows(Path::new(STORE_DIR), rows);
        let error = open(&disk).unwrap_err().to_string();
        assert!(error.contains("checksum mismatch"), "{error}");
    }
}

/// Catches a sled database that is not migrated completely or not deleted afterwards, and a migrated directory that an
/// older release would open.
#[test]
fn a_sled_database_is_migrated() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path();
    fs::create_dir(path.join("snapshots")).unwrap();
    for file in FILES {
        fs::write(path.join(file), fixture_file(file)).unwrap();
    }
    let database = sled::open(path.join("rows")).unwrap();
    for (key, value) in fixture_rows() {
        database.insert(key, value).unwrap();
    }
    drop(database);
    for _ in 0..2 {
        let store = Store::open(RealDisk::shared(), path, StoreConfig::default()).unwrap();
        check(&store);
        assert!(!path.join("rows").exists() && !path.join("journal").exists());
    }
    // Both slots of the mark must declare format 3 at the offset where older releases read the version.
    let (slot_bytes, version_offset) = (4096, 8);
    let mark = fs::read(path.join("mark")).unwrap();
    assert_eq!((mark[version_offset], mark[slot_bytes + version_offset]), (3, 3));
}
