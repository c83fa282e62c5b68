//! Tests of the history search, which compare the indexed results with a scan of all rows.

use std::collections::BTreeMap;
use std::path::Path;

use keyrum_state::{Caller, Command, KeyRef, Proposal, RequestId, command};
use keyrum_store::{RealDisk, StoreConfig};
use keyrum_types::UnixMillis;

use super::*;
use crate::history::{EntryContext, encode_history_row};

/// The ARNs of the callers in the generated rows.
const CALLERS: [&str; 4] = [
    "arn:aws:iam::111122223333:root",
    "arn:aws:iam::111122223333:user/team/ada",
    "arn:aws:sts::111122223333:assumed-role/ops/one",
    "arn:aws:sts::444455556666:assumed-role/ops/two",
];
/// The values of the principal filter. The last one matches no caller.
const PRINCIPALS: [&str; 5] =
    ["111122223333", "111122223333:user/ada", "arn:aws:iam::111122223333:role/ops", CALLERS[3], "999999999999"];

fn key(number: u8) -> KeyRef {
    KeyRef { account: "111122223333".parse().unwrap(), id: KeyId::single_region([number; 16]) }
}

fn alias(number: u8) -> AliasName {
    AliasName::new(&format!("alias/{number}")).unwrap()
}

/// How many consecutive log indexes share a timestamp.
const INDEXES_PER_MS: u64 = 3;

/// Returns a random row. Half of the rows concern key 0.
fn row(index: LogIndex, rng: &mut fastrand::Rng) -> LogRow {
    let key = key(if rng.bool() { 0 } else { rng.u8(..40) });
    let alias = alias(rng.u8(..6));
    let at = UnixMillis(index / INDEXES_PER_MS);
    let (command, events) = match rng.u8(..8) {
        0 => (
            Command::Tick(command::Tick),
            vec![Event::KeyDeleted { key, aliases: vec![alias] }, Event::KeyDisabled { key }],
        ),
        1 => {
            let event = Event::AliasUpdated { alias: alias.clone(), previous: self::key(1), target: key, at };
            (Command::UpdateAlias(command::UpdateAlias { alias, target: key }), vec![event])
        }
        _ => (Command::EnableKey(command::EnableKey { key }), vec![Event::KeyEnabled { key }]),
    };

    let root = Caller::root(&"us-east-1".parse().unwrap(), key.account);
    // One row in five has no caller.
    let caller = CALLERS.get(rng.usize(..5)).map(|arn| Caller { arn: (*arn).to_owned(), ..root });
    let request = RequestId { node: 1, boot: 1, sequence: index };
    let proposal = Proposal { request, caller, now: at, command };
    // The feature level selects the row format, so this covers both formats.
    let level = rng.u32(1..9);
    LogRow { index, bytes: encode_history_row(EntryContext { proposal, at, level }, &events).into() }
}

fn open(path: &Path) -> Store {
    let config = StoreConfig { file_bytes_max: 64 << 10, ..StoreConfig::default() };
    Store::open(RealDisk::shared(), path, config).unwrap()
}

/// Pages through a search, and returns the log indexes of all matches.
fn all_matches(store: &Store, mut request: HistorySearch) -> Vec<LogIndex> {
    let mut found = Vec::new();
    loop {
        let page = search(store, &request).unwrap();
        assert!(page.entries.len() <= request.limit);
        found.extend(page.entries.iter().map(|entry| entry.index));
        match page.rest {
            Some(rest) => request.range = rest,
            None => return found,
        }
    }
}

/// Returns a search of a history that ends at `last_index`. Each condition is set only sometimes.
fn random_search(rng: &mut fastrand::Rng, last_index: LogIndex) -> HistorySearch {
    let mut choices = rng.fork();
    let mut sometimes = || choices.u8(..3) == 0;
    let filter = HistoryFilter {
        key_id: sometimes().then(|| key(rng.u8(..4)).id),
        alias: (sometimes() && sometimes()).then(|| alias(rng.u8(..7))),
        principal: sometimes().then(|| PRINCIPALS[rng.usize(..5)].to_owned()),
        operation: sometimes().then(|| ["Tick", "EnableKey", "UpdateAlias"][rng.usize(..3)].to_owned()),
        since_ms: sometimes().then(|| rng.u64(..=last_index / INDEXES_PER_MS)),
        until_ms: sometimes().then(|| rng.u64(..=last_index / INDEXES_PER_MS)),
    };
    let range = if sometimes() { (rng.u64(..=last_index), rng.u64(..=last_index)) } else { (0, last_index) };
    HistorySearch { filter, range, newest_first: rng.bool(), limit: [30, 127, 128, 1000][rng.usize(..4)] }
}

/// Changes one byte in one of the index's files, if it has any.
fn corrupt_index(index: &Path, rng: &mut fastrand::Rng) {
    let files = ["manifest", "closed/db", "closed/conf"].map(|name| index.join(name));
    let file = &files[rng.usize(..3)];
    if let Ok(mut bytes) = std::fs::read(file) {
        let position = rng.usize(..bytes.len().min(5000));
        bytes[position] ^= 0x55;
        std::fs::write(file, bytes).unwrap();
    }
}

/// Returns random rows for about four in five indexes of a range, because not every log entry has a row.
fn random_rows((from, through): IndexRange, rng: &mut fastrand::Rng) -> Vec<LogRow> {
    let indexes: Vec<_> = (from..=through).filter(|_| rng.u8(..5) > 0).collect();
    indexes.into_iter().map(|index| row(index, rng)).collect()
}

/// Catches a search that differs from a scan, after any sequence of appends, gaps, filled gaps, trims, restarts and
/// corruption.
#[test]
fn the_index_agrees_with_a_scan() {
    let mut searches_with_matches = 0;
    for seed in 0..6 {
        let directory = tempfile::tempdir().unwrap();
        let rng = &mut fastrand::Rng::with_seed(seed);
        let mut store = open(directory.path());
        // Every entry that was ever stored.
        let mut model = BTreeMap::<LogIndex, HistoryEntry>::new();
        let mut last_index = 0;
        let mut trimmed_before = 0;

        for _ in 0..25 {
            let mut added = Vec::new();
            match rng.u8(..10) {
                // Leave a gap, as an installed snapshot does.
                0 | 1 => {
                    let applied = last_index;
                    last_index += rng.u64(1..600);
                    store.skip_history(Some(applied), last_index).unwrap();
                }
                // Fill the last gap, or only its later part.
                2 | 3 if let Some((from, through)) = store.history_missing().last() => {
                    let range = (rng.u64(from..=through).min(from + rng.u64(..2) * 100), through);
                    added = random_rows(range, rng);
                    store.fill_history(range, &added).unwrap();
                }
                // Trim the start of the history.
                4 => {
                    trimmed_before = trimmed_before.max(rng.u64(..=last_index / 3));
                    store.trim_history_before(trimmed_before).unwrap();
                }
                // Restart, sometimes with a corrupt index.
                5 | 6 => {
                    drop(store);
                    if rng.bool() {
                        corrupt_index(&directory.path().join("index"), rng);
                    }
                    store = open(directory.path());
                }
                // Append a few or many rows.
                _ => {
                    let from = last_index + 1;
                    last_index += [3, 200, if seed == 0 { 3000 } else { 900 }][rng.usize(..3)];
                    added = random_rows((from, last_index), rng);
                    added.chunks(50).for_each(|rows| store.put_history(rows.to_vec()).unwrap());
                }
            }
            model.extend(added.iter().map(|row| (row.index, HistoryEntry::from_row(row).unwrap())));

            // Compare some random searches with a scan of the model.
            for _ in 0..4 {
                let request = random_search(rng, last_index);
                let range = request.range.0.max(trimmed_before)..=request.range.1;
                let mut expected: Vec<_> = model
                    .values()
                    .filter(|entry| range.contains(&entry.index) && request.filter.matches(entry))
                    .map(|entry| entry.index)
                    .collect();
                if request.newest_first {
                    expected.reverse();
                }
                searches_with_matches += usize::from(!expected.is_empty());
                assert_eq!(all_matches(&store, request.clone()), expected, "seed {seed}: {request:?}");
            }
        }

        assert!(store.history_index_bytes() > 0, "seed {seed}: no index was built");
    }
    assert!(searches_with_matches > 200, "only {searches_with_matches} searches had matches");
}

/// Catches a role that does not select its sessions, and a name that selects another account's callers.
#[test]
fn a_principal_selects_its_callers() {
    // Returns the positions in `CALLERS` of the callers that a principal selects.
    let selected = |principal: &str| -> Vec<usize> {
        let filter = HistoryFilter { principal: Some(principal.to_owned()), ..HistoryFilter::default() };
        let entry = |caller: &str| HistoryEntry {
            index: 1,
            at: UnixMillis(1),
            caller: Some(caller.to_owned()),
            command: String::new(),
            events: Vec::new(),
            origin: None,
        };
        (0..CALLERS.len()).filter(|number| filter.matches(&entry(CALLERS[*number]))).collect()
    };

    assert_eq!(PRINCIPALS.map(selected), [vec![0, 1, 2], vec![1], vec![2], vec![3], vec![]]);
    assert_eq!([CALLERS[0], CALLERS[1]].map(selected), [[0], [1]]);
}
