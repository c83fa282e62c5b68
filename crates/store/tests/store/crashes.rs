//! Runs random requests on the simulated disk, interrupts some of them with a power loss, and compares the store with a
//! model of the acknowledged data.
//!
//! A *row* is one entry of the log or the event history, and a *frame* is one write to the log. The *mark* file stores
//! how many frames were acknowledged, in two alternating slots. A *stamp* is a step's number, which makes the data of
//! each step unique.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc;

use keyrum_store::{CrashMode, LogRow, Retention, SimDisk, Store, StoreConfig, StoreError};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::strategy::ValueTree;

const STORE_DIR: &str = "data";
const LOG_FILE: &str = "log/00000000000000000000";

/// A request to the store. An `Index` picks a random position among the rows that exist when the request runs.
#[derive(Debug, Clone)]
enum Op {
    Append {
        count: u64,
        size: usize,
    },
    Truncate(Index),
    Purge(Index),
    /// Resets the log to a snapshot that is `ahead` entries past the log's end.
    Reset {
        ahead: u64,
    },
    Vote,
    /// Saves the last row as committed.
    Committed,
    /// Stores a named value.
    Meta,
    /// Adds history rows.
    History {
        count: u64,
        size: usize,
    },
    TrimHistory(Index),
    Snapshot,
    Reopen,
    Read(Index, Index),
}

/// A power loss that interrupts a request.
#[derive(Debug, Clone)]
struct Crash {
    /// The number of syncs that still succeed.
    syncs: u64,
    /// Decides which unsynced writes are lost.
    seed: u64,
}

fn ops() -> impl Strategy<Value = Op> {
    let size = prop_oneof![Just(0), 1..400_usize, Just(3600), Just(9000)];
    prop_oneof![
        6 => (1..40_u64, size.clone()).prop_map(|(count, size)| Op::Append { count, size }),
        2 => any::<Index>().prop_map(Op::Truncate),
        2 => any::<Index>().prop_map(Op::Purge),
        1 => (0..30_u64).prop_map(|ahead| Op::Reset { ahead }),
        2 => Just(Op::Vote),
        2 => Just(Op::Committed),
        1 => Just(Op::Meta),
        4 => (1..30_u64, size).prop_map(|(count, size)| Op::History { count, size }),
        1 => any::<Index>().prop_map(Op::TrimHistory),
        2 => Just(Op::Snapshot),
        1 => Just(Op::Reopen),
        2 => (any::<Index>(), any::<Index>()).prop_map(|(a, b)| Op::Read(a, b)),
    ]
}

/// The expected contents of the store.
#[derive(Debug, Clone, Default, PartialEq)]
struct Model {
    rows: BTreeMap<u64, Vec<u8>>,
    purged: Option<u64>,
    last: Option<u64>,
    vote: Option<Vec<u8>>,
    meta: Option<Vec<u8>>,
    history: BTreeMap<u64, Vec<u8>>,
    /// The last history row that must survive a power loss.
    history_durable: Option<u64>,
    history_begins: u64,
    snapshot: Option<u64>,
    committed: Option<u64>,
}

/// Whether a request was executed, or skipped because it changes nothing or does not apply.
enum Outcome {
    Skipped,
    Done,
}

/// Returns a row that consists of `stamp` and `size` filler bytes.
fn row(index: u64, stamp: u64, size: usize) -> LogRow {
    let mut bytes = stamp.to_le_bytes().to_vec();
    bytes.resize(8 + size, (index % 251) as u8);
    LogRow { index, bytes: bytes.into() }
}

/// Returns a log ID made of a row's index and contents, so that an ID stored for the wrong row is detected.
fn log_id_of(index: u64, rows: &BTreeMap<u64, Vec<u8>>) -> Vec<u8> {
    let mut id = index.to_le_bytes().to_vec();
    id.extend(rows.get(&index).map_or_default(|bytes| bytes[..8].to_vec()));
    id
}

fn open(disk: &SimDisk) -> Result<Store, StoreError> {
    Store::open(
        disk.shared(),
        Path::new(STORE_DIR),
        StoreConfig {
            recent_bytes_max: 2000,
            // A segment holds a few small frames, and a large frame never fits.
            file_bytes_max: 24 << 10,
            ..StoreConfig::default()
        },
    )
}

fn append(store: &Store, rows: Vec<LogRow>, id: Vec<u8>) -> Result<(), StoreError> {
    let (done, outcome) = mpsc::channel();
    store.append(rows, id, Box::new(move |result| done.send(result).unwrap()));
    outcome.try_recv().expect("a simulated append completes before the call returns")
}

/// Executes one request, and updates `model` to the state that results if the request succeeds.
fn perform(store: &Store, op: &Op, model: &mut Model, stamp: u64) -> Result<Outcome, StoreError> {
    let begin = model.purged.map_or(0, |p| p + 1);
    let next = model.last.map_or(0, |l| l + 1);
    let pick = |index: &Index| begin + index.index((next - begin) as usize) as u64;
    match op {
        Op::Append { count, size } => {
            let rows: Vec<LogRow> = (next..next + count).map(|i| row(i, stamp, *size)).collect();
            model.rows.extend(rows.iter().map(|r| (r.index, r.bytes.to_vec())));
            model.last = Some(next + count - 1);
            append(store, rows, log_id_of(next + count - 1, &model.rows))?;
        }
        Op::Truncate(at) if next > begin => {
            // Remove the picked row and all later ones. `last` is the row before it, which may be the last purged row.
            let last = pick(at).checked_sub(1).filter(|last| *last + 1 > begin || model.purged.is_some());
            // Committed rows are never truncated.
            if last < model.committed {
                return Ok(Outcome::Skipped);
            }
            let last_id = last.map(|last| match model.purged {
                Some(purged) if purged == last => store.purged_id().unwrap(),
                _ => log_id_of(last, &model.rows),
            });
            model.rows.retain(|index, _| Some(*index) <= last);
            model.last = last;
            store.truncate_after(last, last_id)?;
        }
        Op::Purge(at) if next > begin => {
            let through = pick(at);
            let log_id = log_id_of(through, &model.rows);
            model.rows.retain(|index, _| *index > through);
            model.purged = Some(through);
            model.history_durable = model.history.keys().last().copied();
            store.purge_through(through, log_id)?;
        }
        Op::Reset { ahead } => {
            let index = model.purged.unwrap_or(0).max(next) + ahead;
            model.rows.clear();
            (model.purged, model.last) = (Some(index), Some(index));
            model.history_durable = model.history.keys().last().copied();
            store.reset_log_to_snapshot(index, log_id_of(index, &model.rows))?;
        }
        Op::Vote => {
            model.vote = Some(stamp.to_le_bytes().to_vec());
            store.save_vote(stamp.to_le_bytes().to_vec())?;
        }
        Op::Committed => {
            if let Some(last) = model.last {
                model.committed = Some(last);
                store.save_committed(Some(last.to_le_bytes().to_vec()))?;
            }
        }
        Op::Meta => {
            model.meta = Some(stamp.to_le_bytes().to_vec());
            store.put_meta("boots", &stamp.to_le_bytes())?;
        }
        Op::History { count, size } => {
            // Use every second index, because not every log entry has a history row.
            let from = model.history.keys().last().map_or(model.history_begins, |l| l + 2).max(model.history_begins);
            let rows: Vec<LogRow> = (0..*count).map(|i| row(from + i * 2, 0, *size)).collect();
            model.history.extend(rows.iter().map(|r| (r.index, r.bytes.to_vec())));
            store.put_history(rows)?;
        }
        Op::TrimHistory(at) if !model.history.is_empty() => {
            let nth = at.index(model.history.len());
            // Trim either at a row, or at the unused index after it.
            let index = *model.history.keys().nth(nth).unwrap() + (stamp % 2);
            if index <= model.history_begins {
                return Ok(Outcome::Skipped);
            }
            model.history.retain(|key, _| *key >= index);
            model.history_begins = model.history_begins.max(index);
            model.history_durable = model.history.keys().last().copied();
            store.trim_history_before(index)?;
        }
        Op::Snapshot => {
            let index = model.last.unwrap_or(0);
            model.snapshot = model.snapshot.max(Some(index));
            model.history_durable = model.history.keys().last().copied();
            let mut chunks = (0..3).map(|n| vec![n; 100]);
            store.write_snapshot(index, b"meta", &mut chunks)?;
            store.remove_old_snapshots(index)?;
        }
        Op::Read(a, b) if next > begin => {
            let (a, b) = (pick(a), pick(b));
            let rows = store.read_log(a.min(b), a.max(b) + 1, usize::MAX)?;
            let expected: Vec<_> = model.rows.range(a.min(b)..=a.max(b)).collect();
            assert!(
                rows.iter().map(|r| (r.index, &r.bytes[..])).eq(expected.into_iter().map(|(i, b)| (*i, &b[..]))),
                "the rows between {a} and {b} differ from the model"
            );
            return Ok(Outcome::Skipped);
        }
        _ => return Ok(Outcome::Skipped),
    }
    Ok(Outcome::Done)
}

/// Checks that a store is in the state either `before` or `after` the last request, and returns the model of its actual
/// state.
fn check(store: &Store, before: &Model, after: &Model) -> Model {
    // Check the log's bounds.
    let range = store.log_range();
    assert!([before.purged, after.purged].contains(&range.purged), "purged {range:?}");
    let last = range.last.max(range.purged);
    // A truncation may be partly done, but an append is atomic.
    let low = before.last.min(after.last);
    if before.last <= after.last || range.purged != before.purged {
        assert!([before.last, after.last, range.purged].contains(&last), "last {range:?}");
    }
    assert!(last >= low || last == range.purged, "last {range:?} below {low:?}");
    // Check the log's rows, and the log ID of the last one.
    let rows = store.read_log(0, u64::MAX, usize::MAX).unwrap();
    let expected_row = |index: &u64| after.rows.get(index).or_else(|| before.rows.get(index));
    for row in &rows {
        assert_eq!(Some(&row.bytes[..]), expected_row(&row.index).map(|b| &b[..]), "row {}", row.index);
    }
    let begin = range.purged.map_or(0, |p| p + 1);
    let end = last.map_or(0, |l| l + 1);
    assert!(rows.iter().map(|r| r.index).eq(begin..end), "rows {begin} to {end}: {}", rows.len());
    if let Some(last) = last.filter(|last| Some(*last) != range.purged) {
        let mut log_id = last.to_le_bytes().to_vec();
        log_id.extend(&expected_row(&last).unwrap()[..8]);
        assert_eq!(store.last_id(), Some(log_id));
    }
    // Check the vote and the named value.
    let vote = store.vote().unwrap();
    assert!([&before.vote, &after.vote].contains(&&vote), "the vote is neither the old nor the new one");
    let meta = store.meta("boots").unwrap();
    assert!([&before.meta, &after.meta].contains(&&meta), "the named value is neither the old nor the new one");
    // The history must be a prefix of all added rows, and reach at least the last durable row.
    let begins = store.history_begins();
    assert!(
        [before.history_begins, after.history_begins].contains(&begins),
        "the history starts at neither the old nor the new index"
    );
    let history: BTreeMap<u64, Vec<u8>> =
        store.read_history(0, usize::MAX).unwrap().into_iter().map(|r| (r.index, r.bytes.to_vec())).collect();
    let all_added_rows = before.history.iter().chain(&after.history).filter(|(index, _)| **index >= begins);
    let all_added_rows: BTreeMap<_, _> = all_added_rows.collect();
    assert!(history.iter().zip(&all_added_rows).all(|(a, b)| a == (*b.0, *b.1)), "history differs");
    let durable = before.history_durable.filter(|index| *index >= begins);
    assert!(history.keys().last().copied() >= durable, "history ends before {durable:?}");
    // Check the snapshot and the committed index.
    let snapshot = store.latest_snapshot().unwrap().map(|mut reader| {
        assert_eq!(reader.meta(), b"meta");
        while reader.next_chunk().unwrap().is_some() {}
        reader.index()
    });
    assert!([before.snapshot, after.snapshot].contains(&snapshot), "snapshot {snapshot:?}");
    let committed = store.committed().unwrap().map(|b| u64::from_le_bytes(b.try_into().unwrap()));
    assert!(committed <= last, "committed {committed:?} is ahead of the log {last:?}");
    Model {
        rows: rows.into_iter().map(|r| (r.index, r.bytes.to_vec())).collect(),
        purged: range.purged,
        last,
        vote,
        meta,
        history_durable: history.keys().last().copied(),
        history,
        history_begins: begins,
        snapshot,
        committed,
    }
}

/// Runs requests, some of which are interrupted by a power loss. With `syncs_lie`, syncs do nothing, and the run must
/// fail.
fn run(steps: &[(Op, Option<Crash>)], syncs_lie: bool) {
    let disk = SimDisk::new();
    let mut store = open(&disk).unwrap();
    if syncs_lie {
        disk.lie_about_syncs();
    }
    let mut model = Model::default();
    for (stamp, (op, crash)) in steps.iter().enumerate() {
        let before = model.clone();
        if let Op::Reopen = op {
            store.close();
            model.history_durable = model.history.keys().last().copied();
            store = open(&disk).unwrap();
            model = check(&store, &model, &model.clone());
            continue;
        }
        if let Some(Crash { syncs, .. }) = crash {
            disk.fail_sync_after(*syncs);
        }
        let outcome = perform(&store, op, &mut model, stamp as u64);
        // Background work may have hit the injected failure after the request was acknowledged.
        if outcome.is_ok() && store.failure().is_none() {
            let view = check(&store, &model, &model.clone());
            assert_eq!((&view.rows, view.last), (&model.rows, model.last));
        }
        if let Some(Crash { seed, .. }) = crash {
            let mode = match seed % 6 {
                0 => CrashMode::DropUnsynced,
                1 => CrashMode::KeepAll,
                2 => CrashMode::Torn(*seed),
                _ => CrashMode::Seeded(*seed),
            };
            disk.crash(mode);
            let crashed_store = store.clone();
            store = open(&disk).unwrap_or_else(|error| panic!("after {op:?}: {error}"));
            // An acknowledged request must survive, and a failed one may or may not. History rows need to survive only
            // if a request has synced them.
            let oldest_allowed = if outcome.is_ok() { &model } else { &before };
            let mut oldest_allowed = oldest_allowed.clone();
            oldest_allowed.history_durable = oldest_allowed.history_durable.min(before.history_durable);
            if outcome.is_ok() && !matches!(op, Op::History { .. } | Op::Committed | Op::Read(..)) {
                oldest_allowed.history_durable = model.history_durable;
            }
            model = check(&store, &oldest_allowed, &model);
            // The store from before the crash accepts no more writes.
            assert!(append(&crashed_store, vec![], vec![]).is_err() || crashed_store.save_vote(vec![1]).is_err());
            // Reopening the store changes nothing.
            drop(store);
            store = open(&disk).unwrap();
            model = check(&store, &model, &model);
        } else {
            outcome.unwrap_or_else(|error| panic!("{op:?}: {error}"));
        }
    }
}

fn steps() -> impl Strategy<Value = Vec<(Op, Option<Crash>)>> {
    let some_crash = (0..7_u64, any::<u64>()).prop_map(|(syncs, seed)| Some(Crash { syncs, seed }));
    let crash = prop_oneof![3 => Just(None), 1 => some_crash];
    proptest::collection::vec((ops(), crash), 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// Catches acknowledged data that is lost in a power loss, whatever happens to unsynced writes, and a healthy store
    /// that fails to open.
    #[test]
    fn acknowledged_data_survives(steps in steps()) {
        let syncs_lie = false;
        run(&steps, syncs_lie);
    }
}

/// Catches a crash test that would pass without syncs.
#[test]
fn the_crash_test_detects_missing_syncs() {
    let append = Op::Append { count: 3, size: 10 };
    let steps = vec![
        (append.clone(), None),
        (append, None),
        // The vote's syncs all succeed, and then the crash drops every unsynced write.
        (Op::Vote, Some(Crash { syncs: 100, seed: 0 })),
    ];
    let syncs_lie = false;
    run(&steps, syncs_lie);
    let syncs_lie = true;
    let outcome = std::panic::catch_unwind(|| run(&steps, syncs_lie));
    assert!(outcome.is_err());
}

/// Catches undetected corruption at rest. After any bit is flipped, the store must either fail to open, report damage
/// to its history, or still have every row.
#[test]
fn a_flipped_bit_at_rest_is_detected() {
    let mut rejected = 0;
    for seed in 0..600 {
        let disk = SimDisk::new();
        let store = open(&disk).unwrap();
        let mut model = Model::default();
        let script = [
            Op::Append { count: 30, size: 200 },
            Op::Append { count: 2, size: 9000 },
            Op::Vote,
            Op::Meta,
            Op::History { count: 20, size: 300 },
            Op::Snapshot,
            Op::Append { count: 5, size: 50 },
        ];
        for (stamp, op) in script.iter().enumerate() {
            perform(&store, op, &mut model, stamp as u64).unwrap();
        }
        drop(store);
        let hit = disk.flip_bit(Path::new(STORE_DIR), "", seed).unwrap();
        match open(&disk) {
            Err(error @ StoreError::Corrupt { .. }) => {
                let file = hit.file.as_str();
                assert!(error.to_string().contains(file), "{hit}: {error}");
                rejected += 1;
            }
            Err(error) => panic!("{hit}: {error}"),
            Ok(store) if !store.history_damage().is_empty() => {
                let file = hit.file.as_str();
                assert!(file.starts_with("history/") && store.history_damage()[0].contains(file), "{hit}");
                rejected += 1;
            }
            // The mark's other slot is sufficient, and data beyond the history's end is ignored.
            Ok(store) => drop(check(&store, &model, &model)),
        }
    }
    assert!(rejected > 400, "{rejected}");
}

/// Returns a disk that lost power after three appends. Each append is one page, and follows the log's initial frame.
fn disk_with_three_appends() -> (SimDisk, Model) {
    let disk = SimDisk::new();
    let store = open(&disk).unwrap();
    let mut model = Model::default();
    for stamp in 0..3 {
        let op = Op::Append { count: 4, size: 10 };
        perform(&store, &op, &mut model, stamp).unwrap();
    }
    disk.crash(CrashMode::DropUnsynced);
    (disk, model)
}

/// Catches a corrupt log that silently loses acknowledged rows, and an unacknowledged frame that prevents the store
/// from opening.
#[test]
fn a_corrupt_log_is_rejected_unless_only_its_last_frame_is_torn() {
    const PAGE: u64 = 4096;
    let corrupt = |disk: &SimDisk, offset: u64| {
        let dir = disk.shared().open(Path::new(STORE_DIR)).unwrap();
        let file = dir.open_file(LOG_FILE).unwrap();
        let mut byte = [0];
        file.read_at(offset, &mut byte).unwrap();
        file.write_at(offset, &[byte[0] ^ 4]).unwrap();
        file.sync().unwrap();
    };
    let (disk, model) = disk_with_three_appends();
    check(&open(&disk).unwrap(), &model, &model);
    // Corrupt the header and the first rows of each frame, byte by byte.
    for offset in (0..3).flat_map(|page| (0..60).map(move |byte| page * PAGE + byte)) {
        let (disk, _) = disk_with_three_appends();
        corrupt(&disk, offset);
        let text = open(&disk).unwrap_err().to_string();
        let number = format!("{LOG_FILE}: record {}", offset / PAGE);
        assert!(text.contains(&number), "{offset}: {text}");
        assert!(text.contains("keep this node's directory"), "{text}");
    }
    // A corrupt last frame counts as an interrupted write, so only its four rows are dropped.
    let (disk, _) = disk_with_three_appends();
    corrupt(&disk, 3 * PAGE + 60);
    let store = open(&disk).unwrap();
    assert_eq!(store.log_range().last, Some(7));
    // Recovery has recorded the log's new end in the mark, so corrupting the last frame is detected.
    drop(store);
    corrupt(&disk, 2 * PAGE + 60);
    let text = open(&disk).unwrap_err().to_string();
    assert!(text.contains("record 2"), "{text}");
}

/// Catches a store that has lost its mark and is opened as a new store.
#[test]
fn a_log_without_a_mark_is_rejected() {
    let (disk, _) = disk_with_three_appends();
    let dir = disk.shared().open(Path::new(STORE_DIR)).unwrap();
    dir.remove("mark").unwrap();
    dir.sync_dir("").unwrap();
    drop(dir);
    let text = open(&disk).unwrap_err().to_string();
    assert!(text.contains("mark: the whole file"), "{text}");
    assert!(text.contains("keep this node's directory"), "{text}");
}

/// Catches a store that trusts the data it reads after a failed sync. That data may be only in the page cache, where no
/// later sync writes it, so a power loss would also destroy the writes that depend on it.
#[test]
fn recovery_rewrites_the_data_of_a_failed_sync() {
    let append = Op::Append { count: 4, size: 900 };
    for (successful_syncs, op) in [(0, append.clone()), (0, Op::Vote), (1, Op::Vote), (1, Op::Purge(fixed_index()))] {
        let disk = SimDisk::new();
        let store = open(&disk).unwrap();
        let mut model = Model::default();
        perform(&store, &append, &mut model, 0).unwrap();
        let before = model.clone();
        disk.fail_sync_after(successful_syncs);
        assert!(perform(&store, &op, &mut model, 1).is_err());
        // Only the process exits, so the page cache survives.
        disk.crash(CrashMode::KeepAll);
        let store = open(&disk).unwrap();
        let mut model = check(&store, &before, &model);
        perform(&store, &append, &mut model, 2).unwrap();
        disk.crash(CrashMode::DropUnsynced);
        check(&open(&disk).unwrap(), &model, &model);
    }
}

/// Returns an arbitrary `Index` that is the same in every run.
fn fixed_index() -> Index {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    any::<Index>().new_tree(&mut runner).unwrap().current()
}

/// Catches a history that grows without a limit, and a limit that trims the newest rows.
#[test]
fn history_stays_within_its_limit() {
    const HISTORY_LIMIT: u64 = 200 << 10;
    let disk = SimDisk::new();
    let config =
        StoreConfig { file_bytes_max: 20 << 10, history: Retention::Bytes(HISTORY_LIMIT), ..StoreConfig::default() };
    let open = || Store::open(disk.shared(), Path::new(STORE_DIR), config.clone()).unwrap();
    let mut store = open();
    for index in 0..1000 {
        store.put_history(vec![row(index, 0, 1000)]).unwrap();
        if index % 100 == 99 {
            store.save_vote(vec![1]).unwrap();
            store.write_snapshot(index, b"", &mut std::iter::empty()).unwrap();
        }
        if index % 300 == 299 {
            drop(store);
            store = open();
        }
        assert_eq!(store.history_last(), Some(index));
    }
    let begins = store.history_begins();
    assert!((800..900).contains(&begins), "{begins}");
    let rows = store.read_history(0, usize::MAX).unwrap();
    assert!(rows.iter().map(|row| row.index).eq(begins..1000));
    let dir = Path::new(STORE_DIR);
    assert!(disk.bytes(dir) < 700 << 10, "{}", disk.bytes(dir));
}

/// Catches an append that omits one of the three syncs that it needs when it both starts and fills a segment.
#[test]
fn a_new_segment_gets_all_its_syncs() {
    let succeeds_with = |working_syncs| {
        let disk = SimDisk::new();
        let config = StoreConfig { file_bytes_max: 1, ..StoreConfig::default() };
        let store = Store::open(disk.shared(), Path::new("node"), config).unwrap();
        append(&store, vec![row(0, 0, 10)], vec![1]).unwrap();

        disk.fail_sync_after(working_syncs);
        append(&store, vec![row(1, 0, 10)], vec![1]).is_ok()
    };
    assert_eq!([0, 1, 2, 3].map(succeeds_with), [false, false, false, true]);
}

/// Catches a store that continues after a failed sync or a full disk, or that loses previously acknowledged writes.
#[test]
fn a_failing_disk_stops_the_store_and_loses_nothing() {
    type InjectFault = fn(&SimDisk);
    let append = Op::Append { count: 4, size: 10 };
    // Columns: the fault, the request that hits it, and the expected error message.
    let faults: [(InjectFault, Op, &str); 4] = [
        (|disk| disk.fail_sync_after(0), append.clone(), "data/log/00000000000000000000: syncing failed"),
        (|disk| disk.fail_sync_after(0), Op::Vote, "syncing failed"),
        (|disk| disk.fail_sync_after(1), Op::Vote, "writing the mark failed"),
        (|disk| disk.set_full(true), append, "disk full"),
    ];
    for (fault, op, expected_message) in faults {
        let disk = SimDisk::new();
        let store = open(&disk).unwrap();
        let mut model = Model::default();
        perform(&store, &Op::Append { count: 4, size: 10 }, &mut model, 0).unwrap();
        let before = model.clone();
        fault(&disk);
        let Err(first) = perform(&store, &op, &mut model, 1) else {
            panic!("{op:?} succeeded");
        };
        let text = first.to_string();
        assert!(text.contains(expected_message) && text.contains("no acknowledged write was lost"), "{text}");
        disk.set_full(false);
        assert_eq!(store.save_vote(vec![1]).unwrap_err(), first);
        assert_eq!(store.read_log(0, 1, 9).unwrap_err(), first);
        assert_eq!(store.failure(), Some(first));
        disk.crash(CrashMode::DropUnsynced);
        check(&open(&disk).unwrap(), &before, &model);
    }
}
