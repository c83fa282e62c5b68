//! Opening a folder: decides whether what is there is all that was acknowledged.
//!
//! A crash may leave more than that, never less: the last write, whole, in part or not at all. If it is whole it
//! is kept, else it goes. Anything else that is not as it was written refuses. The last file of each journal is
//! written again before anything rests on it: after a failed sync it may be in memory and not on the disk.

use std::sync::Arc;

use keyrum_types::LogIndex;

use crate::StoreError;
use crate::disk::Folder;
use crate::error::Of;
use crate::history::History;
use crate::history::coverage::Coverage;
use crate::history::patch::{self, Patch};
use crate::history::reclaim::Trimmed;
use crate::journal::{self, HISTORY, Journal, LOG, Reading};
use crate::log::{Log, sync_names};
use crate::mark::{self, Found, MarkFile};
use crate::places::Places;
use crate::record::{Record, State};
use crate::released;
use crate::snapshot::{self, SnapshotReader};

/// What opening found, already consistent and durable.
pub(crate) struct Recovered {
    pub(crate) log: Log,
    pub(crate) history: History,
    /// The size of the latest snapshot, or 0.
    pub(crate) snapshot_bytes: u64,
    /// Whether the history was trimmed while the store could not write.
    pub(crate) was_trimmed: bool,
    pub(crate) committed: Option<Vec<u8>>,
}

pub(crate) fn recover(folder: &dyn Folder, file_bytes_max: u64) -> Result<Recovered, StoreError> {
    let next = match mark::read(folder)? {
        Found::Next(next) => next,
        Found::Released(body) => released::convert(folder, &body, file_bytes_max)?,
        Found::Nothing => {
            refuse_data(folder)?;
            0
        }
    };
    // What was read may be in memory only, and a conversion counts from here on.
    let mark = MarkFile::create(folder, next)?;
    // What an older format had, or an older program made before it refused.
    released::remove(folder)?;
    let (mut log, committed) = match next == 0 && journal::files(folder, LOG)?.is_empty() {
        true => (new_log(folder, mark, file_bytes_max)?, None),
        false => read_log(folder, mark, next, file_bytes_max)?,
    };
    let mut coverage = Coverage::load(&log.state, Patch::list(folder)?);
    let trimmed = Trimmed::read(folder)?;
    if let Some(Trimmed { floor, first_file }) = trimmed {
        let state = &mut log.state;
        state.history_from = first_file.min(state.history_to).max(state.history_from);
        coverage.trim_before(floor);
        coverage.save(state);
    }
    let (history, history_last) = read_history(folder, &log.state)?;
    check_snapshots(folder, &log.state)?;
    log.journal.sync()?;
    log.publish(folder)?;
    if trimmed.is_some() {
        // Before the marker is deleted.
        log.write(folder, true, committed.as_deref(), None, &[])?;
        log.confirm()?;
    }
    remove_others(
        folder,
        LOG,
        log.forget_purged(),
        log.journal.first,
        LogIndex::MAX,
    )?;
    remove_others(
        folder,
        HISTORY,
        log.state.history_from,
        history.first,
        coverage.floor(),
    )?;
    let snapshot = log.state.snapshot;
    Ok(Recovered {
        log,
        was_trimmed: trimmed.is_some(),
        history: History::new(history, coverage, history_last, file_bytes_max),
        snapshot_bytes: snapshot
            .and_then(|index| snapshot::bytes(folder, index))
            .unwrap_or(0),
        committed,
    })
}

/// A log with nothing in it.
fn new_log(folder: &dyn Folder, mark: MarkFile, file_bytes_max: u64) -> Result<Log, StoreError> {
    let mut log = Log {
        journal: Journal::begin(folder, Arc::new(Places::new(LOG)), 0, 0, &[])?,
        mark: Some(mark),
        state: State::default(),
        file_bytes_max,
    };
    log.write(folder, true, None, None, &[])?;
    Ok(log)
}

/// Without a mark there must be nothing: a node that voted and forgot it must not start.
fn refuse_data(folder: &dyn Folder) -> Result<(), StoreError> {
    let snapshots = snapshot::list(folder).of(folder.name(), "listing snapshots")?;
    let log = journal::files(folder, LOG)?;
    if snapshots.is_empty() && log.is_empty() && !released::has_data(folder)? {
        return Ok(());
    }
    let what = "the file is missing, although the directory contains data";
    let file = mark::path(folder);
    Err(StoreError::corrupt(&file, "the whole file", what))
}

/// Removes a journal's files that do not belong to it, those that never got their name, and patches that end
/// before `floor`.
pub(crate) fn remove_others(
    folder: &dyn Folder,
    kind: &str,
    oldest: u64,
    newest: u64,
    floor: LogIndex,
) -> Result<(), StoreError> {
    let belongs = |name: &str| match patch::range_in(name) {
        Some((_, through)) => through >= floor,
        None => name.parse().is_ok_and(|n| (oldest..=newest).contains(&n)),
    };
    let remove = |names: Vec<String>| {
        let mut others = names.iter().filter(|name| !belongs(name));
        others.try_for_each(|name| folder.remove(&format!("{kind}/{name}")))
    };
    let removed = folder.names(kind).and_then(remove);
    removed.of(
        format_args!("{}/{kind}", folder.name()),
        "removing old files",
    )
}

/// What the log's records say, one after the other.
struct Replay {
    places: Places,
    state: State,
    committed: Option<Vec<u8>>,
    /// Rows through here are in files that are gone.
    gone: Option<LogIndex>,
}

impl Replay {
    fn apply(
        &mut self,
        file: &str,
        first: u64,
        record: &Record<'_>,
        at: u64,
    ) -> Result<(), StoreError> {
        if let Some(state) = &record.state {
            let last = state.last_index();
            if last < self.state.last_index() {
                self.places.cut_after(last);
                self.gone = self.gone.min(last);
            }
            self.state = state.clone();
        }
        if let Some(committed) = record.committed {
            self.committed = Some(committed.to_vec());
        }
        let (Some((begin, _)), Some((end, _))) = (record.rows.first(), record.rows.last()) else {
            return Ok(());
        };
        let expected = self.state.last_index().map_or(*begin, |last| last + 1);
        if *begin != expected || end - begin + 1 != record.rows.len() as u64 {
            let what = format!("rows are missing, starting at row {expected}");
            return Err(StoreError::corrupt(file, format!("log row {begin}"), what));
        }
        self.places
            .add(*begin, first, at, at + record.length as u64);
        self.state.last = Some((*end, record.last_id.unwrap_or_default().to_vec()));
        Ok(())
    }
}

fn read_log(
    folder: &dyn Folder,
    mark: MarkFile,
    acknowledged: u64,
    file_bytes_max: u64,
) -> Result<(Log, Option<Vec<u8>>), StoreError> {
    let mut replay = Replay {
        places: Places::new(LOG),
        state: State::default(),
        committed: None,
        gone: None,
    };
    let mut last: Option<Reading> = None;
    // The file before the place where records are missing.
    let mut broken = None;
    for first in journal::files(folder, LOG)? {
        let next = last.as_ref().map_or(0, |last| last.next);
        let mut file = Reading::open(folder, LOG, first)?;
        let name = file.name.clone();
        while let Some((record, at)) = file.record()? {
            if record.number == first && first != next {
                // Files that were purged may be back after a power loss, some of them.
                replay.places.clear();
                replay.gone = record
                    .state
                    .as_ref()
                    .map_or(Some(LogIndex::MAX), State::last_index);
                replay.state = State::default();
                broken = last.take();
            }
            replay.apply(&name, first, &record, at)?;
        }
        // A file has its name since its first record was durable.
        if file.next == first || file.later().is_some() {
            return Err(file.damaged());
        }
        last = Some(file);
    }
    let missing = || {
        let file = format!("{}/{LOG}", folder.name());
        StoreError::corrupt(&file, "its first records", "missing")
    };
    let mut last = last.ok_or_else(missing)?;
    if replay.gone > replay.state.purged_index() {
        return Err(broken.map_or_else(missing, |file| file.damaged()));
    }
    if last.next < acknowledged {
        return Err(last.damaged());
    }
    last.bytes.resize(last.offset, 0);
    let places = Arc::new(replay.places);
    let journal = Journal::begin(folder, places, last.first, last.next, &last.bytes)?;
    let log = Log {
        journal,
        mark: Some(mark),
        state: replay.state,
        file_bytes_max,
    };
    Ok((log, replay.committed))
}

/// Reads the end of the history, as far as the state speaks of it. Later records were never promised: replaying
/// the log makes them again. Older files were synced, and may be many: each is looked through when it is asked for.
fn read_history(
    folder: &dyn Folder,
    state: &State,
) -> Result<(Journal, Option<LogIndex>), StoreError> {
    let places = Places::new(HISTORY);
    let (mut first, mut next, mut last) = (state.history_from, state.history_from, None);
    let mut records = Vec::new();
    if state.history_from < state.history_to {
        let mut files = journal::files(folder, HISTORY)?;
        files.retain(|first| (state.history_from..state.history_to).contains(first));
        if files.first() != Some(&state.history_from) {
            let file = format!(
                "{}/{}",
                folder.name(),
                journal::path(HISTORY, state.history_from)
            );
            return Err(StoreError::corrupt(&file, "the whole file", "missing"));
        }
        first = files.pop().expect("the first one is there");
        for older in files {
            let (row, length) = journal::begin_of(folder, HISTORY, older)?;
            places.add_unread(row, older, length);
        }
        let mut file = Reading::open(folder, HISTORY, first)?;
        while file.next < state.history_to
            && let Some((record, at)) = file.record()?
        {
            if let Some((index, _)) = record.rows.first() {
                places.add(*index, first, at, at + record.length as u64);
            }
            last = record.rows.last().map(|(index, _)| *index).or(last);
        }
        if file.next < state.history_to {
            return Err(file.damaged());
        }
        next = file.next;
        file.bytes.resize(file.offset, 0);
        records = file.bytes;
    }
    let journal = Journal::begin(folder, Arc::new(places), first, next, &records)?;
    journal.sync()?;
    journal.publish(folder)?;
    sync_names(folder, HISTORY)?;
    Ok((journal, last))
}

/// Checks the newest snapshot. One that the state does not speak of was never told of, and its name may be in
/// memory only: it goes.
fn check_snapshots(folder: &dyn Folder, state: &State) -> Result<(), StoreError> {
    let tidy = || {
        snapshot::remove_leftovers(folder)?;
        let mut all = snapshot::list(folder)?;
        while let Some(index) = all.pop_if(|index| Some(*index) > state.snapshot) {
            folder.remove(&snapshot::path(index))?;
        }
        Ok(all.pop())
    };
    let name = format!("{}/{}", folder.name(), snapshot::FOLDER);
    let newest = tidy().of(&name, "removing unfinished snapshots")?;
    let Some(index) = state.snapshot else {
        return Ok(());
    };
    if newest != state.snapshot {
        let file = format!("{}/{}", folder.name(), snapshot::path(index));
        return Err(StoreError::corrupt(&file, "the whole file", "missing"));
    }
    SnapshotReader::open(folder, index)?.verify()
}
