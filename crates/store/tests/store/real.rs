//! Tests of the store on the real disk, with a writer thread.
//!
//! A *row* is one entry of the log or the event history. The *mark* is the file that stores how many log frames were
//! acknowledged, so that the store can detect their loss. The helper `rows(from, count, size)` returns `count` rows of
//! `size` bytes, starting at the log index `from`.

use std::assert_matches;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{fs, thread};

use keyrum_store::{DiskFault, DiskFaults, FailingDisk, LogRow, RealDisk, Store, StoreConfig, StoreError};

use crate::expected::{check, rows};

const DEADLINE: Duration = Duration::from_secs(30);

fn open(dir: &Path) -> Result<Store, StoreError> {
    Store::open(RealDisk::shared(), dir, StoreConfig::default())
}

pub(crate) fn append(store: &Store, rows: Vec<LogRow>) -> Result<(), StoreError> {
    let id = rows.last().map_or_default(|row| row.index.to_le_bytes().to_vec());
    let (done, outcome) = mpsc::channel();
    store.append(rows, id, Box::new(move |result| done.send(result).unwrap()));
    outcome.recv_timeout(DEADLINE).expect("an append completes before the deadline")
}

/// Fills a store with every kind of data, as `check` expects it.
fn fill(dir: &Path) {
    let store = open(dir).unwrap();
    append(&store, rows(0, 40, 200)).unwrap();
    append(&store, rows(40, 2, 9000)).unwrap();
    store.save_vote(b"vote".to_vec()).unwrap();
    store.put_meta("identity", b"node 1").unwrap();
    store.put_history(rows(0, 40, 100)).unwrap();
    store.write_snapshot(20, b"meta", &mut (0..5).map(|n| vec![n; 1000])).unwrap();
    for index in 42..60 {
        append(&store, rows(index, 1, 300)).unwrap();
    }
    store.save_committed(Some(b"committed".to_vec())).unwrap();
    append(&store, rows(60, 1, 300)).unwrap();
    store.purge_through(10, b"ten".to_vec()).unwrap();
}

/// Catches data that differs from what was stored after the store is reopened.
#[test]
fn all_data_survives_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("node");
    fill(&data);
    for _ in 0..3 {
        let store = open(&data).unwrap();
        check(&store);
        store.close();
        assert_matches!(store.vote(), Err(StoreError::Closed { .. }));
    }
}

/// Catches two stores that write to the same directory.
#[test]
fn a_directory_can_be_opened_only_once() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    assert_matches!(open(dir.path()), Err(StoreError::Locked { .. }));
    drop(store);
    open(dir.path()).unwrap();
}

/// Catches a log that accepts a gap or another invalid request.
#[test]
fn misuse_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    append(&store, rows(0, 5, 10)).unwrap();
    // The store rejects a gap, an overlap, a purge beyond the log's end, and oversized values.
    assert_matches!(append(&store, rows(6, 1, 1)), Err(StoreError::Misuse { .. }));
    assert_matches!(append(&store, rows(4, 1, 1)), Err(StoreError::Misuse { .. }));
    assert!(store.purge_through(5, vec![]).is_err());
    assert!(store.save_vote(vec![0; 5000]).is_err());
    assert!(store.put_meta("large", &[0; 5000]).is_err());
    append(&store, rows(5, 1, 10)).unwrap();
    assert_eq!(store.read_log(0, 9, usize::MAX).unwrap(), rows(0, 6, 10));
    // Install a snapshot that conflicts with the log's later entries.
    store.reset_log_to_snapshot(3, b"three".to_vec()).unwrap();
    assert_eq!(store.read_log(0, 9, usize::MAX).unwrap(), []);
    append(&store, rows(4, 1, 7)).unwrap();
    drop(store);
    let store = open(dir.path()).unwrap();
    assert_eq!(store.read_log(0, 9, usize::MAX).unwrap(), rows(4, 1, 7));
    assert_eq!(store.log_range().purged, Some(3));
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Corrupts `file` in one copy of a store for each case, and returns how many copies failed to open. The other copies
/// must be intact. A case is an offset, and either the bits to flip there or `None` to truncate the file.
fn corrupt_each(file: &str, cases: &[(u64, Option<u8>)]) -> usize {
    let dir = tempfile::tempdir().unwrap();
    let original = dir.path().join("original");
    fill(&original);
    let mut rejected = 0;
    for (case_number, (offset, flip)) in cases.iter().enumerate() {
        let data = dir.path().join(case_number.to_string());
        copy_dir(&original, &data);
        let path = data.join(file);
        let target = fs::File::options().read(true).write(true).open(&path).unwrap();
        let length = target.metadata().unwrap().len();
        let offset = offset % length;
        match flip {
            None => target.set_len(offset).unwrap(),
            Some(bits) => {
                let mut byte = [0];
                target.read_exact_at(&mut byte, offset).unwrap();
                target.write_all_at(&[byte[0] ^ bits], offset).unwrap();
            }
        }
        match open(&data) {
            Ok(store) => check(&store),
            Err(error) => {
                rejected += 1;
                let text = error.to_string();
                assert!(text.contains(file), "{text}");
            }
        }
        fs::remove_dir_all(&data).unwrap();
    }
    rejected
}

const LOG_FILE: &str = "log/00000000000000000000";

/// Catches a flipped bit in the log that silently loses rows.
#[test]
fn a_corrupt_log_is_rejected_or_intact() {
    // Use many offsets in the part that `fill` wrote, and a few in the rest. Here and below, the strides and the
    // flipped bits are arbitrary.
    let used = (0..160_u64).map(|n| (n * 237, Some(0x40)));
    let rest = (0..20_u64).map(|n| (64_000 + n * 11_003, Some(0x01)));
    let cases: Vec<_> = used.chain(rest).collect();
    let rejected = corrupt_each(LOG_FILE, &cases);
    assert!(rejected > 100, "{rejected}");
}

/// Catches a truncated log that is mistaken for a complete one.
#[test]
fn a_truncated_log_is_rejected_or_intact() {
    let cases: Vec<_> = (0..40_u64).map(|n| (n * 1_003, None)).collect();
    let rejected = corrupt_each(LOG_FILE, &cases);
    assert!(rejected > 30, "{rejected}");
}

/// Catches a corrupt mark that disables the checks, and a corrupt snapshot that is used.
#[test]
fn corrupt_marks_and_snapshots_are_rejected_or_harmless() {
    // The mark has two copies of its contents, so a flip may be harmless. Every other case must be rejected.
    let mark_flips: Vec<_> = (0..60_u64).map(|n| (n * 137, Some(4))).collect();
    corrupt_each("mark", &mark_flips);
    let truncations: Vec<_> = (0..8_u64).map(|n| (n * 1000, None)).collect();
    assert_eq!(corrupt_each("mark", &truncations), truncations.len());
    let snapshot_flips: Vec<_> = (0..60_u64).map(|n| (n * 83, Some(2))).collect();
    let file = format!("snapshots/{:020}.snap", 20);
    assert_eq!(corrupt_each(&file, &snapshot_flips), snapshot_flips.len());
    let truncations: Vec<_> = (0..20_u64).map(|n| (n * 251, None)).collect();
    assert_eq!(corrupt_each(&file, &truncations), truncations.len());
}

/// Catches a store that has lost a whole file and is opened as if it were new or older.
#[test]
fn missing_files_are_detected() {
    for file in ["mark", LOG_FILE, "snapshots/00000000000000000020.snap"] {
        let dir = tempfile::tempdir().unwrap();
        fill(dir.path());
        fs::remove_file(dir.path().join(file)).unwrap();
        let error = open(dir.path()).unwrap_err();
        assert!(error.to_string().contains("keep this node's directory"), "{file}: {error}");
    }
}

/// Catches an interrupted snapshot whose temporary file is kept or read.
#[test]
fn an_interrupted_snapshot_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path());
    let leftover = dir.path().join("snapshots/00000000000000000030.snap.tmp");
    fs::write(&leftover, b"KYRMSNAP torn").unwrap();
    let store = open(dir.path()).unwrap();
    check(&store);
    assert!(!leftover.exists());
    store.write_snapshot(40, b"newer", &mut std::iter::empty()).unwrap();
    store.remove_old_snapshots(u64::MAX).unwrap();
    assert_eq!(fs::read_dir(dir.path().join("snapshots")).unwrap().count(), 1);
    assert_eq!(store.latest_snapshot().unwrap().unwrap().meta(), b"newer");
}

/// Catches a mark that never covers the last append, so that corruption of that frame would go undetected.
#[test]
#[expect(clippy::disallowed_methods, reason = "the deadline of a test on a real disk")]
fn the_mark_covers_the_whole_log_when_idle() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    let mark = || fs::read(dir.path().join("mark")).unwrap();
    let before = mark();
    let since = Instant::now();
    append(&store, rows(0, 5, 100)).unwrap();
    while mark() == before {
        assert!(since.elapsed() < DEADLINE, "the mark was never written");
        thread::yield_now();
    }
    assert!(since.elapsed() >= Duration::from_secs(1), "the mark was written before it was due");
    assert_eq!(store.read_log(0, 9, usize::MAX).unwrap(), rows(0, 5, 100));
}

/// Catches appends that each need their own sync, callbacks that run before their sync or out of order, and queued rows
/// that cannot be read.
#[test]
fn waiting_appends_share_a_sync() {
    let dir = tempfile::tempdir().unwrap();
    let faults = Arc::<DiskFaults>::default();
    let disk = FailingDisk::wrap(RealDisk::shared(), faults.clone());
    let store = Store::open(disk, dir.path(), StoreConfig::default()).unwrap();
    let (slow_fault_id, failing_fault_id) = (1, 2);
    faults.inject(slow_fault_id, DiskFault::Slow { by: DEADLINE });
    let (done, results) = mpsc::channel();
    for index in 0..100_u64 {
        let done = done.clone();
        let callback = Box::new(move |result: Result<(), StoreError>| done.send((index, result)).unwrap());
        store.append(rows(index, 1, 100), index.to_le_bytes().to_vec(), callback);
        // Wait until the first sync has begun, so that the other appends arrive during it.
        while faults.affected_operations(slow_fault_id) == 0 {
            thread::yield_now();
        }
    }
    assert!(results.try_recv().is_err(), "an append was acknowledged before its sync");
    assert_eq!(store.read_log(0, 100, usize::MAX).unwrap(), rows(0, 100, 100));
    // Allow only one more sync, which the 99 waiting appends must share.
    faults.inject(failing_fault_id, DiskFault::SyncFails { after: 1 });
    faults.clear(slow_fault_id);
    for index in 0..100 {
        assert_eq!(results.recv_timeout(DEADLINE).unwrap(), (index, Ok(())));
    }
}

/// Catches a purge that blocks its caller or an append until all of its rows are deleted.
#[test]
fn a_large_purge_does_not_block_appends() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    for group in 0..20 {
        append(&store, rows(group * 1000, 1000, 300)).unwrap();
    }
    store.purge_through(19_989, b"id".to_vec()).unwrap();
    append(&store, rows(20_000, 5, 300)).unwrap();
    assert_eq!(store.read_log(0, u64::MAX, usize::MAX).unwrap(), rows(19_990, 15, 300));
    drop(store);
    let store = open(dir.path()).unwrap();
    assert_eq!(store.read_log(0, u64::MAX, usize::MAX).unwrap(), rows(19_990, 15, 300));
}

/// Catches a mark that advances only while the store is idle, so that a busy log can lose its end unnoticed.
#[test]
#[expect(clippy::disallowed_methods, reason = "the writer thread runs in real time")]
fn a_log_truncated_under_steady_appends_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("node");
    let store = open(&data).unwrap();
    let (log, mark) = (data.join("log").join("0".repeat(20)), data.join("mark"));
    let (short_log, old_mark) = (fs::read(&log).unwrap(), fs::read(&mark).unwrap());
    let (started_at, mut next) = (Instant::now(), 0);
    while fs::read(&mark).unwrap() == old_mark {
        assert!(started_at.elapsed() < DEADLINE, "the mark never advances");
        append(&store, rows(next, 1, 100)).unwrap();
        next += 1;
        // Append slowly enough to stay in one segment, because starting a new segment also writes the mark.
        thread::sleep(Duration::from_millis(50));
    }
    // Simulate a disk that kept the new mark, but lost the appends.
    let mark_at_crash = fs::read(&mark).unwrap();
    store.close();
    fs::write(mark, mark_at_crash).unwrap();
    fs::write(log, short_log).unwrap();
    assert_matches!(open(&data), Err(StoreError::Corrupt { .. }));
}

/// Catches replaced history rows that remain readable, or that return when the store is reopened.
#[test]
fn a_replaced_history_survives_reopening() {
    let dir = tempfile::tempdir().unwrap();
    for mut expected in [rows(0, 300, 100), Vec::new(), rows(5, 2, 10)] {
        let store = open(dir.path()).unwrap();
        store.put_history(rows(2000, 300, 100)).unwrap();
        store.replace_history(expected.clone().into()).unwrap();
        store.put_history(rows(1000, 1, 100)).unwrap();
        expected.extend(rows(1000, 1, 100));
        assert_eq!(store.read_history(0, usize::MAX).unwrap(), expected);
        store.close();
        let reopened = open(dir.path()).unwrap();
        assert_eq!(reopened.read_history(0, usize::MAX).unwrap(), expected);
    }
}
