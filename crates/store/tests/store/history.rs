//! Tests of the event history: gaps, patches, trimming on a full disk, and the search index's files.
//!
//! The history has one *row* per log index. Installing a snapshot leaves a gap, and a *patch* is a file whose rows fill
//! such a gap. *Trimming* deletes the oldest rows.

use std::io;
use std::path::Path;

use keyrum_store::{
    CrashMode, DiskFault, DiskFaults, FailingDisk, LogRow, Ranges, RealDisk, Retention, Schema, Search, SearchResult,
    SimDisk, Store, StoreConfig, StoreError, Term,
};

fn rows(indexes: impl Iterator<Item = u64>) -> Vec<LogRow> {
    indexes.map(|index| LogRow { index, bytes: vec![index as u8; 1000].into() }).collect()
}

fn config(history: Retention) -> StoreConfig {
    StoreConfig { file_bytes_max: 20 << 10, history, ..StoreConfig::default() }
}

fn put(store: &Store, indexes: impl Iterator<Item = u64>) -> Result<(), StoreError> {
    rows(indexes).into_iter().try_for_each(|row| store.put_history(vec![row]))
}

/// Checks that the store has exactly the rows that it claims to have, and returns the ranges.
fn checked_ranges(store: &Store) -> Ranges {
    let last = store.history_last().unwrap_or(0);
    let claimed = store.history_ranges().within(0, last);
    let expected = claimed.as_slice().iter().flat_map(|&(from, through)| from..=through);
    let actual = store.read_history(0, usize::MAX).unwrap();
    if store.history_last().is_some() {
        assert!(actual == rows(expected), "{claimed:?}");
    } else {
        assert!(actual.is_empty(), "{claimed:?}");
    }
    claimed
}

/// Catches a power loss, at any sync, that hides a gap, loses rows from before it, or leaves half a patch.
#[test]
fn gaps_and_patches_survive_a_power_loss() {
    type Step = fn(&Store) -> Result<(), StoreError>;
    // The steps create two gaps, fill the first partly and the second completely, and then trim twice.
    // `skip_history` takes the last applied index and the last index of the gap.
    let steps: [Step; 6] = [
        |store| put(store, 0..=59).and_then(|()| store.skip_history(Some(59), 199)),
        |store| put(store, 200..=259).and_then(|()| store.skip_history(Some(259), 299)),
        |store| put(store, 300..=309).and_then(|()| store.fill_history((150, 199), &rows(150..=199))),
        |store| store.fill_history((260, 299), &rows(260..=299)),
        |store| store.trim_history_before(30),
        |store| store.trim_history_before(170),
    ];
    let ranges_after_step: [&[(u64, u64)]; 6] = [
        &[(0, 59)],
        &[(0, 59), (200, 259)],
        &[(0, 59), (150, 259), (300, 309)],
        &[(0, 59), (150, 309)],
        &[(30, 59), (150, 309)],
        &[(170, 309)],
    ];
    // Lose power after each possible number of syncs, until all steps finish.
    for syncs in 0.. {
        let disk = SimDisk::new();
        let open = || Store::open(disk.shared(), Path::new("node"), config(Retention::All)).unwrap();
        let store = open();
        disk.fail_sync_after(syncs);
        let finished_steps = steps.iter().take_while(|step| step(&store).is_ok()).count();
        disk.crash(CrashMode::Torn(syncs));
        drop(store);
        disk.take_failures();
        disk.fail_sync_after(u64::MAX);
        let covered = checked_ranges(&open());
        // The rows that both the last finished step and the interrupted step keep must survive.
        let ranges_after = |step: usize| -> Ranges { ranges_after_step[step].iter().copied().collect() };
        let before = finished_steps.checked_sub(1).map_or_default(ranges_after);
        let next = ranges_after(finished_steps.min(steps.len() - 1));
        let dropped_by_next = before.without(&next);
        let must_survive = before.without(&dropped_by_next);
        assert_eq!(must_survive.without(&covered).count(), 0, "{syncs} syncs: {covered:?}");
        if finished_steps == steps.len() {
            assert_eq!(covered, next);
            assert!(syncs > 20, "{syncs}");
            return;
        }
    }
}

/// Catches patches that do not count against the limit, and trimmed entries that would be fetched again.
#[test]
fn patches_are_trimmed_too() {
    let disk = SimDisk::new();
    let store = Store::open(disk.shared(), Path::new("node"), config(Retention::Bytes(200 << 10))).unwrap();
    // Leave a gap of 1,000 rows, and fill it with patches of 50. The limit holds about 200 rows.
    store.skip_history(None, 999).unwrap();
    put(&store, 1000..1050).unwrap();
    while let Some((from, _)) = store.history_missing().first() {
        store.fill_history((from, from + 49), &rows(from..from + 50)).unwrap();
    }
    let (begins, _) = checked_ranges(&store).first().unwrap();
    assert!((850..=900).contains(&begins), "{begins}");
    assert!(disk.bytes(Path::new("node")) < 900 << 10);
}

/// Catches a smaller limit that needs free space to take effect, and `All` that is trimmed.
#[test]
fn a_full_disk_is_trimmed_before_anything_is_written() {
    for (retention, is_trimmed) in
        [(Retention::Entries(50), true), (Retention::Bytes(100 << 10), true), (Retention::All, false)]
    {
        let directory = tempfile::tempdir().unwrap();
        let faults = std::sync::Arc::<DiskFaults>::default();
        let disk = FailingDisk::wrap(RealDisk::shared(), faults.clone());
        let open = |retention| Store::open(disk.clone(), directory.path(), config(retention));
        put(&open(Retention::All).unwrap(), 0..1000).unwrap();
        let file_count = || std::fs::read_dir(directory.path().join("history")).unwrap().count();
        let before = file_count();
        drop(open(Retention::Entries(50)));
        assert_eq!(file_count(), before, "the history was trimmed before a snapshot, although the disk has free space");
        // On a full disk, opening fails, but first deletes the files that exceed the limit.
        let fault_id = 1;
        faults.inject(fault_id, DiskFault::Full { after: 0 });
        assert!(open(retention).unwrap_err().is_out_of_space());
        assert_eq!(file_count() < before / 3, is_trimmed, "{retention:?}");
        faults.clear(fault_id);
        // The first start reads the trimmed range from a marker file and removes that file, so the second start relies
        // on the metadata.
        for _ in 0..2 {
            let covered = checked_ranges(&open(Retention::All).unwrap());
            let &[(begins, 999)] = covered.as_slice() else { panic!("{covered:?}") };
            assert!(if is_trimmed { (850..=950).contains(&begins) } else { begins == 0 }, "{retention:?}: {begins}");
        }
    }
}

/// Searches for the rows whose bytes are 7. Returns their indexes, and the number of rows that the search had to index.
fn search_sevens(store: &Store, through: u64) -> (Vec<u64>, usize) {
    thread_local!(static DESCRIBED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) });
    fn describe(row: &LogRow, terms: &mut Vec<Term>) -> io::Result<u64> {
        DESCRIBED.set(DESCRIBED.get() + 1);
        terms.push(Term::new(0, &row.bytes[..1]));
        Ok(row.index)
    }
    let search = Search {
        terms: vec![Term::new(0, &[7])],
        times: (0, u64::MAX),
        range: (0, through),
        newest_first: false,
        limit: 100,
    };
    let schema = Schema { version: 1, describe };
    match store.search_history(&schema, &search).unwrap() {
        SearchResult::Rows { rows, rest: None } => (rows.iter().map(|row| row.index).collect(), DESCRIBED.take()),
        other => panic!("{other:?}"),
    }
}

/// Catches an index that is created without a search, is rebuilt after a clean close, or is trusted although its files
/// changed or belong to another history.
#[test]
fn the_index_is_reused_only_if_it_is_intact() {
    let directory = tempfile::tempdir().unwrap();
    let (path, index) = (directory.path().join("a"), directory.path().join("a/index"));
    let open = |path: &Path| Store::open(RealDisk::shared(), path, config(Retention::All)).unwrap();
    put(&open(&path), 0..600).unwrap();
    assert!(!index.exists());
    // A row's bytes are its index modulo 256.
    let expected = vec![7, 263, 519];
    assert_eq!(search_sevens(&open(&path), 599), (expected.clone(), 600));
    assert_eq!(search_sevens(&open(&path), 599), (expected.clone(), 0));
    // After any change to the closed index's files, the search indexes all 600 rows again.
    let corruptions: [fn(&Path) -> io::Result<()>; 4] = [
        |index| std::fs::write(index.join("closed/db"), [0xFF; 5000]),
        |index| std::fs::write(index.join("closed/snap.0000000000000001"), [1; 50]),
        |index| std::fs::remove_file(index.join("closed/conf")),
        |index| std::fs::remove_file(index.join("manifest")),
    ];
    for corrupt in corruptions {
        corrupt(&index).unwrap();
        assert_eq!(search_sevens(&open(&path), 599), (expected.clone(), 600));
    }

    // An index that is corrupted while it is open must not get a valid checksum, with or without a search in between.
    for searches_first in [false, true] {
        let mut store = open(&path);
        assert_eq!(search_sevens(&store, 599), (expected.clone(), 0));
        // Zero the open database's file, repeatedly until its modification time changes.
        let sled_dir = std::fs::read_dir(&index).unwrap().next().unwrap().unwrap();
        let file = sled_dir.path().join("db");
        let modified = || file.metadata().unwrap().modified().unwrap();
        let (before, zeros) = (modified(), vec![0; file.metadata().unwrap().len() as usize]);
        while modified() == before {
            std::fs::write(&file, &zeros).unwrap();
        }
        if !searches_first {
            drop(store);
            store = open(&path);
        }
        assert_eq!(search_sevens(&store, 599), (expected.clone(), 600));
    }

    // Move the index to a store with a different history, which must rebuild it.
    let other = directory.path().join("b");
    let shifted = rows(5..605).into_iter().map(|row| LogRow { index: row.index - 5, ..row });
    open(&other).put_history(shifted.collect()).unwrap();
    std::fs::rename(&index, other.join("index")).unwrap();
    assert_eq!(search_sevens(&open(&other), 599), (vec![2, 258, 514], 600));
}
