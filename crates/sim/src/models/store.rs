//! Sends random requests to a store, interrupts many with a power loss, and compares its contents with a model.
//!
//! An acknowledged request must have taken effect, and an interrupted one may have. Damage to a closed store must cause
//! an error or change nothing. Only the history may lose rows, if the store reports that and a peer or a replay of the
//! log can restore them.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::mpsc;

use keyrum_lab::seeded_rng::SeededRng;
use keyrum_store::{CrashMode, FlippedBit, LogRow, Ranges, SimDisk, Store, StoreConfig, StoreError};
use keyrum_types::LogIndex;

const STORES: usize = 12;
const REQUESTS_PER_STORE: usize = 70;
const FLIPS_PER_STORE: usize = 12;

const DIR: &str = "store";
const NAMES: [&str; 2] = ["one", "other"];

/// How the paths of the history's files begin, in the store's directory.
const HISTORY_PREFIX: &str = "history";
/// The groups of files that are deleted, each from its own copy of a store.
const DELETED_PREFIXES: [&str; 4] = ["log", "mark", "snapshots", HISTORY_PREFIX];

type Rows = BTreeMap<LogIndex, Vec<u8>>;

#[derive(Clone, Default, PartialEq)]
struct Log {
    rows: Rows,
    last_purged: Option<PurgedRow>,
}

#[derive(Clone, PartialEq)]
struct PurgedRow {
    index: LogIndex,
    id: Vec<u8>,
}

impl Log {
    fn begin(&self) -> LogIndex {
        self.last_purged.as_ref().map_or(0, |row| row.index + 1)
    }

    fn end(&self) -> LogIndex {
        self.begin() + self.rows.len() as u64
    }

    /// Returns the log ID of the last row, which is that row's first bytes.
    fn last_id(&self) -> Option<Vec<u8>> {
        self.rows.values().last().map(|row| id_of(row)).or_else(|| Some(self.last_purged.clone()?.id))
    }
}

fn id_of(row: &[u8]) -> Vec<u8> {
    row[..8].to_vec()
}

#[derive(Clone, PartialEq)]
struct Snapshot {
    index: LogIndex,
    meta: Vec<u8>,
    chunks: Vec<Vec<u8>>,
}

/// Everything that a store holds.
#[derive(Clone, Default, PartialEq)]
struct Contents {
    log: Log,
    committed: Option<LogIndex>,
    vote: Option<Vec<u8>>,
    named: [Option<Vec<u8>>; 2],
    snapshot: Option<Snapshot>,
    history: Rows,
    missing: Ranges,
}

fn to_map(rows: Vec<LogRow>) -> Rows {
    rows.into_iter().map(|row| (row.index, row.bytes.to_vec())).collect()
}

fn to_list(rows: &Rows) -> Vec<LogRow> {
    rows.iter().map(|(index, bytes)| LogRow { index: *index, bytes: bytes.clone().into() }).collect()
}

impl Contents {
    fn read(store: &Store) -> Result<Self, StoreError> {
        let mut snapshot = None;
        if let Some(mut reader) = store.latest_snapshot()? {
            let mut chunks = Vec::new();
            while let Some(chunk) = reader.next_chunk()? {
                chunks.push(chunk);
            }
            snapshot = Some(Snapshot { index: reader.index(), meta: reader.meta().to_vec(), chunks });
        }

        Ok(Self {
            log: Log {
                rows: to_map(store.read_log(0, u64::MAX, usize::MAX)?),
                last_purged: store.log_range().purged.zip(store.purged_id()).map(|(index, id)| PurgedRow { index, id }),
            },
            committed: store.committed()?.map(|bytes| u64::from_le_bytes(bytes.try_into().unwrap_or([u8::MAX; 8]))),
            vote: store.vote()?,
            named: [store.meta(NAMES[0])?, store.meta(NAMES[1])?],
            snapshot,
            history: to_map(store.read_history(0, usize::MAX)?),
            missing: store.history_missing(),
        })
    }

    /// Names a value that is neither as in `old` nor as in `new`. The history may lack the rows from `buffered_from` on.
    fn first_difference(&self, old: &Self, new: &Self, buffered_from: LogIndex) -> Option<&'static str> {
        let is_truncated_partly = self.log.last_purged == old.log.last_purged
            && self.log.end() > new.log.end()
            && self.log.rows.iter().eq(old.log.rows.iter().take(self.log.rows.len()));
        let has_history_of = |model: &Self| {
            let count = self.history.len().max(model.history.range(..buffered_from).count());
            self.history.iter().eq(model.history.iter().take(count))
        };

        let values = [
            ("the log", [&old.log, &new.log].contains(&&self.log) || is_truncated_partly),
            ("the committed index", self.committed <= new.committed && self.committed < Some(self.log.end())),
            ("the vote", [&old.vote, &new.vote].contains(&&self.vote)),
            ("a named value", [&old.named, &new.named].contains(&&self.named)),
            ("the snapshot", [&old.snapshot, &new.snapshot].contains(&&self.snapshot)),
            ("the history", has_history_of(old) || has_history_of(new)),
            ("a gap in the history", [&old.missing, &new.missing].contains(&&self.missing)),
        ];
        values.into_iter().find(|(_, is_expected)| !is_expected).map(|(name, _)| name)
    }
}

#[derive(Debug, Clone, Copy)]
enum Request {
    Append,
    Truncate,
    Purge,
    Reset,
    Commit,
    Vote,
    Name,
    Snapshot,
    AddHistory,
    TrimHistory,
    SkipHistory,
    FillHistory,
}

const REQUEST_WEIGHTS: &[(Request, u64)] = &[
    (Request::Append, 5),
    (Request::Truncate, 2),
    (Request::Purge, 2),
    (Request::Reset, 1),
    (Request::Commit, 1),
    (Request::Vote, 2),
    (Request::Name, 1),
    (Request::Snapshot, 2),
    (Request::AddHistory, 3),
    (Request::TrimHistory, 1),
    (Request::SkipHistory, 1),
    (Request::FillHistory, 1),
];

/// What was done to the files of a closed store.
enum Damage {
    /// The files whose paths have this prefix were deleted.
    Deletion {
        prefix: &'static str,
    },
    Flip(FlippedBit),
}

impl Damage {
    fn is_in_history(&self) -> bool {
        match self {
            Self::Deletion { prefix } => *prefix == HISTORY_PREFIX,
            Self::Flip(bit) => bit.file.starts_with(HISTORY_PREFIX),
        }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deletion { prefix } => write!(f, "the deletion of `{prefix}`"),
            Self::Flip(bit) => write!(f, "a flipped bit in {bit}"),
        }
    }
}

/// One store and its model.
struct Trial {
    rng: SeededRng,
    disk: SimDisk,
    config: StoreConfig,
    store: Store,
    model: Contents,
    /// The index from which history rows need not be durable, and the one that the next row gets.
    buffered_from: LogIndex,
    history_end: LogIndex,
}

/// Tests several stores with different limits. Fails with a description of the first difference.
pub(super) fn compare(seed: u64) -> Result<(), String> {
    for number in 0..STORES {
        let mut trial = Trial::new(SeededRng::new(seed, &format!("store {number}")))?;
        for step in 0..REQUESTS_PER_STORE {
            let request = trial.rng.weighted(REQUEST_WEIGHTS);
            trial
                .test(request)
                .map_err(|problem| format!("{problem} (store {number}, request {step}, {request:?})"))?;
        }
        trial.test_damage().map_err(|problem| format!("{problem} (store {number})"))?;
    }
    Ok(())
}

fn open(disk: &SimDisk, config: &StoreConfig) -> Result<Store, String> {
    Store::open(disk.shared(), Path::new(DIR), config.clone()).map_err(|error| format!("it does not open: {error}"))
}

impl Trial {
    fn new(mut rng: SeededRng) -> Result<Self, String> {
        let config = StoreConfig {
            recent_bytes_max: rng.pick(&[1, 2_000, 1 << 20]),
            file_bytes_max: rng.pick(&[4 << 10, 24 << 10, 128 << 10]),
            ..StoreConfig::default()
        };
        let disk = SimDisk::new();
        let store = open(&disk, &config)?;
        Ok(Self { rng, disk, config, store, model: Contents::default(), buffered_from: 0, history_end: 1 })
    }

    /// Sends a request, with or without a crash or a restart, and checks the store.
    fn test(&mut self, request: Request) -> Result<(), String> {
        const CRASH_PERCENT: u64 = 25;
        const CRASH_IN_SYNC_PERCENT: u64 = 70;
        const RESTART_PERCENT: u64 = 8;

        let crashes = self.rng.percent(CRASH_PERCENT);
        if crashes && self.rng.percent(CRASH_IN_SYNC_PERCENT) {
            self.disk.fail_sync_after(self.rng.below(5));
        }
        let old = self.model.clone();
        let result = self.send(request);

        if crashes {
            self.crash_and_recover()?;
            let old = if result.is_ok() { self.model.clone() } else { old };
            return self.adopt_contents(&old).map_err(|problem| format!("after a crash, {problem}"));
        }

        result.map_err(|error| error.to_string())?;
        if self.rng.percent(RESTART_PERCENT) {
            self.store.close();
            self.buffered_from = self.history_end;
            self.crash_and_recover()?;

            // Only a crash may set the committed index back.
            let closed = self.model.clone();
            self.adopt_contents(&closed).map_err(|problem| format!("after a restart, {problem}"))?;
            if self.model.committed != closed.committed {
                return Err("after a restart, the committed index differs from the model".to_owned());
            }
            return Ok(());
        }
        self.check_reads()
    }

    /// Crashes the disk and opens the store. Sometimes another crash interrupts or follows the first recovery.
    fn crash_and_recover(&mut self) -> Result<(), String> {
        const LAST_CRASH_PERCENT: u64 = 75;

        loop {
            let seed = self.rng.number();
            let modes = [CrashMode::DropUnsynced, CrashMode::KeepAll, CrashMode::Seeded(seed), CrashMode::Torn(seed)];
            self.disk.crash(self.rng.pick(&modes));
            if self.rng.percent(LAST_CRASH_PERCENT) {
                self.store = open(&self.disk, &self.config)?;
                return Ok(());
            }

            self.disk.fail_sync_after(self.rng.below(6));
            if let Ok(store) = open(&self.disk, &self.config) {
                self.store = store;
            }
        }
    }

    /// Checks a recovered store. Whatever it shows must last from now on.
    fn adopt_contents(&mut self, old: &Contents) -> Result<(), String> {
        let actual = Contents::read(&self.store).map_err(|error| error.to_string())?;
        if let Some(name) = actual.first_difference(old, &self.model, self.buffered_from) {
            return Err(format!("{name} differs from the model"));
        }
        self.model = actual;
        self.buffered_from = self.history_end;
        self.check_reads()
    }

    /// Compares the log's end and some random ranges with the model.
    fn check_reads(&mut self) -> Result<(), String> {
        let store = &self.store;
        let Contents { log, history, vote, .. } = &self.model;
        let from = self.rng.between(log.begin(), log.end());
        let to = self.rng.between(from, log.end() + 1);
        let bytes_max = self.rng.pick(&[1, 1_000, usize::MAX]);
        let rows = to_map(store.read_log(from, to, bytes_max).map_err(|error| error.to_string())?);
        let count = if bytes_max == usize::MAX { usize::MAX } else { rows.len().max(1) };

        let history_from = self.rng.below(self.history_end);
        let limit = self.rng.pick(&[1, 5, usize::MAX]);
        let history_rows = to_map(store.read_history(history_from, limit).map_err(|error| error.to_string())?);

        let reads = [
            ("the log's end", store.log_range().last == log.end().checked_sub(1) && store.last_id() == log.last_id()),
            ("a range of the log", rows.iter().eq(log.rows.range(from..to).take(count))),
            ("a range of the history", history_rows.iter().eq(history.range(history_from..).take(limit))),
            ("the vote", store.vote().as_ref() == Ok(vote)),
        ];
        match reads.into_iter().find(|(_, is_expected)| !is_expected) {
            Some((name, _)) => Err(format!("{name} differs from the model")),
            None => Ok(()),
        }
    }

    /// Returns unique bytes, which are sometimes longer than a page.
    fn draw_bytes(&mut self) -> Vec<u8> {
        const LONG_PERCENT: u64 = 5;

        let mut bytes = self.rng.bytes(8);
        let size =
            if self.rng.percent(LONG_PERCENT) { self.rng.between(3_900, 9_000) } else { self.rng.between(8, 300) };
        bytes.resize(size as usize, bytes[0]);
        bytes
    }

    fn draw_rows(&mut self, indexes: impl Iterator<Item = LogIndex>) -> Rows {
        indexes.map(|index| (index, self.draw_bytes())).collect()
    }

    /// Changes the model as a request should, and then sends it. Does nothing if the request does not apply.
    fn send(&mut self, request: Request) -> Result<(), StoreError> {
        const PUT_NAMED_VALUE_PERCENT: u64 = 70;

        let begin = self.model.log.begin();
        let end = self.model.log.end();
        let index = self.rng.between(begin, end.saturating_sub(1).max(begin));
        let bytes = self.draw_bytes();
        let store = &self.store.clone();
        let model = &mut self.model;

        match request {
            Request::Append => {
                let count = self.rng.between(1, 12);
                let rows = self.draw_rows(end..end + count);
                self.model.log.rows.extend(rows.clone());
                let (done, result) = mpsc::channel();
                let last_id = self.model.log.last_id().unwrap_or_default();
                store.append(to_list(&rows), last_id, Box::new(move |appended| drop(done.send(appended))));
                return result.try_recv().expect("a disk without a scheduler completes an append immediately");
            }
            Request::Truncate if begin < end && Some(index) > model.committed => {
                model.log.rows.retain(|kept, _| *kept < index);
                return store.truncate_after(index.checked_sub(1), model.log.last_id());
            }
            Request::Commit if begin < end && Some(index) > model.committed => {
                model.committed = Some(index);
                return store.save_committed(Some(index.to_le_bytes().to_vec()));
            }
            Request::Vote => {
                model.vote = Some(id_of(&bytes));
                return store.save_vote(id_of(&bytes));
            }
            Request::Name => {
                let nth = self.rng.index(NAMES.len());
                model.named[nth] = self.rng.percent(PUT_NAMED_VALUE_PERCENT).then(|| id_of(&bytes));
                return match &model.named[nth] {
                    Some(value) => store.put_meta(NAMES[nth], value),
                    None => store.remove_meta(NAMES[nth]),
                };
            }

            Request::Purge if begin < end => {
                let id = id_of(&model.log.rows[&index]);
                model.log.rows.retain(|kept, _| *kept > index);
                model.log.last_purged = Some(PurgedRow { index, id: id.clone() });
                store.purge_through(index, id)?;
            }
            Request::Reset => {
                let index = end + self.rng.below(20);
                model.log = Log { rows: Rows::new(), last_purged: Some(PurgedRow { index, id: id_of(&bytes) }) };
                store.reset_log_to_snapshot(index, id_of(&bytes))?;
            }
            Request::Snapshot if model.snapshot.as_ref().is_none_or(|latest| latest.index <= index) => {
                // Two snapshots of the same entry are the same.
                let snapshot = match model.snapshot.take() {
                    Some(latest) if latest.index == index => latest,
                    _ => Snapshot { index, meta: id_of(&bytes), chunks: vec![bytes, self.draw_bytes()] },
                };
                self.model.snapshot = Some(snapshot.clone());
                store.write_snapshot(index, &snapshot.meta, &mut snapshot.chunks.into_iter())?;
                store.remove_old_snapshots(index + self.rng.below(2))?;
            }
            _ => return self.send_history_request(request),
        }

        // The requests that come here have made the history durable.
        self.buffered_from = self.history_end;
        Ok(())
    }

    fn send_history_request(&mut self, request: Request) -> Result<(), StoreError> {
        const REPEAT_LAST_ROW_PERCENT: u64 = 30;

        let from = self.history_end;
        let count = self.rng.between(1, 16);
        match (request, self.model.missing.first()) {
            (Request::AddHistory, _) => {
                // Not every entry has a row. A restarted node adds its last row again.
                let rows = self.draw_rows((from..from + count).step_by(2));
                let mut sent = Rows::new();
                if let Some(last) = self.store.history_last()
                    && self.rng.percent(REPEAT_LAST_ROW_PERCENT)
                {
                    sent.insert(last, self.draw_bytes());
                }
                sent.extend(rows.clone());
                self.model.history.extend(rows);
                self.history_end += count;
                return self.store.put_history(to_list(&sent));
            }
            (Request::TrimHistory, _) if self.model.history.len() > 1 => {
                let indexes = Vec::from_iter(self.model.history.keys().skip(1).copied());
                let index = self.rng.pick(&indexes);
                self.model.history.retain(|kept, _| *kept >= index);
                self.model.missing = self.model.missing.within(index, LogIndex::MAX);
                self.store.trim_history_before(index)?;
            }
            (Request::SkipHistory, _) => {
                self.model.missing.insert((from, from + count - 1));
                self.history_end += count;
                self.store.skip_history(Some(from - 1), from + count - 1)?;
            }
            (Request::FillHistory, Some((first, last))) => {
                let first = self.rng.between(first, last).saturating_sub(count).max(first);
                let rows = self.draw_rows((first..=last).step_by(2));
                self.model.history.extend(rows.clone());
                self.model.missing = self.model.missing.without(&Ranges::of(first, last));
                self.store.fill_history((first, last), &to_list(&rows))?;
            }
            _ => return Ok(()),
        }
        self.buffered_from = self.history_end;
        Ok(())
    }

    /// Closes the store, and damages copies of it.
    fn test_damage(&mut self) -> Result<(), String> {
        self.store.close();
        let dir = Path::new(DIR);
        for prefix in DELETED_PREFIXES {
            let copy = self.disk.copy();
            if copy.delete_files(dir, prefix) {
                self.check_damaged(&copy, &Damage::Deletion { prefix })?;
            }
        }
        for _ in 0..FLIPS_PER_STORE {
            let copy = self.disk.copy();
            if let Some(bit) = copy.flip_bit(dir, "", self.rng.number()) {
                self.check_damaged(&copy, &Damage::Flip(bit))?;
            }
        }
        Ok(())
    }

    /// Checks that a damaged store fails, or has lost only rows of its history that it can get again.
    fn check_damaged(&self, disk: &SimDisk, damage: &Damage) -> Result<(), String> {
        let Ok(store) = open(disk, &self.config) else { return Ok(()) };
        let Ok(actual) = Contents::read(&store) else { return Ok(()) };

        let is_reported = !store.history_damage().is_empty();
        if is_reported && !damage.is_in_history() {
            return Err(format!("{damage} is reported as damage to the history"));
        }

        // A deleted patch or a damaged segment leaves a gap, which the node fills again.
        let mut expected = self.model.clone();
        if is_reported || matches!(damage, Damage::Deletion { prefix: HISTORY_PREFIX }) {
            actual.missing.as_slice().iter().for_each(|gap| expected.missing.insert(*gap));
            expected.history.retain(|index, _| actual.missing.range_containing(*index).is_none());
        }
        // A replay of the log adds the rows after the snapshot, but none before the history's last one.
        if is_reported {
            let replayed_after = actual.snapshot.as_ref().map(|latest| latest.index).max(store.history_last());
            let is_replayed = |index: LogIndex| replayed_after.is_none_or(|after| index > after);
            expected.history.retain(|index, _| !is_replayed(*index) || actual.history.contains_key(index));
        }

        match actual.first_difference(&expected, &expected, self.history_end) {
            Some(changed) => Err(format!("{damage} has changed {changed}, without any error")),
            None => Ok(()),
        }
    }
}
