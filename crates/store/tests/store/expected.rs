//! The data that the tests of the real disk and of the migration expect in a store.

use keyrum_store::{LogRow, Store};

/// Returns `count` rows of `size` bytes each, starting at the log index `from`. A row's bytes depend on its index.
pub(crate) fn rows(from: u64, count: u64, size: usize) -> Vec<LogRow> {
    (from..from + count).map(|index| LogRow { index, bytes: vec![(index % 251) as u8; size].into() }).collect()
}

/// Panics unless the store has exactly the data that `real::fill` writes. The fixture of the migration tests holds the
/// same data.
pub(crate) fn check(store: &Store) {
    // The log has the rows 11 to 60, in three sizes.
    let range = store.log_range();
    assert_eq!((range.purged, range.last), (Some(10), Some(60)));
    assert_eq!(store.purged_id(), Some(b"ten".to_vec()));
    assert_eq!(store.last_id(), Some(60_u64.to_le_bytes().to_vec()));
    let mut expected = rows(11, 29, 200);
    expected.extend(rows(40, 2, 9000));
    expected.extend(rows(42, 19, 300));
    assert_eq!(store.read_log(0, u64::MAX, usize::MAX).unwrap(), expected);
    // A read stops at its size limit, but returns at least one row.
    let bytes_max = 500;
    assert_eq!(store.read_log(30, 60, bytes_max).unwrap(), rows(30, 2, 200));
    assert_eq!(store.read_log(40, 60, bytes_max).unwrap(), rows(40, 1, 9000));
    assert_eq!(store.vote().unwrap(), Some(b"vote".to_vec()));
    assert_eq!(store.meta("identity").unwrap(), Some(b"node 1".to_vec()));
    assert_eq!(store.meta("other").unwrap(), None);
    assert_eq!(store.committed().unwrap(), Some(b"committed".to_vec()));
    // The history has 40 rows. The second read is limited to three of them.
    assert_eq!(store.read_history(0, 1000).unwrap(), rows(0, 40, 100));
    assert_eq!(store.read_history(7, 3).unwrap(), rows(7, 3, 100));
    let mut snapshot = store.latest_snapshot().unwrap().unwrap();
    assert_eq!((snapshot.index(), snapshot.meta()), (20, &b"meta"[..]));
    for n in 0..5 {
        assert_eq!(snapshot.next_chunk().unwrap(), Some(vec![n; 1000]));
    }
    assert_eq!(snapshot.next_chunk().unwrap(), None);
}
