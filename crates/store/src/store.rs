//! The store's public face.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

use keyrum_types::LogIndex;

use crate::StoreError;
use crate::budget::{Budget, LogPressure, Retention, first_within};
use crate::disk::{Disk, Folder};
use crate::error::Of;
use crate::history::reclaim::reclaim;
use crate::index::Index;
use crate::inner::Inner;
use crate::mutex::lock;
use crate::recovery;
use crate::row::{AppendDone, LogRow, check_rows};
use crate::shared::{Shared, View};
use crate::snapshot::{self, SnapshotReader};
use crate::writer::{Queued, Request, Writer};

/// The subdirectory of the history's index.
const INDEX: &str = "index";
/// The longest identifier, vote or committed id, in bytes.
const ID_BYTES_MAX: usize = 768;

/// Where the log begins and ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogRange {
    /// The last purged row; the log begins after it.
    pub purged: Option<LogIndex>,
    /// The last row, queued ones included; the same as `purged` when no row is left.
    pub last: Option<LogIndex>,
}

/// What a store may use.
#[derive(Debug, Clone)]
pub struct StoreConfig {
    /// Memory for the newest log rows, in bytes, so that sending them to followers and applying
    /// them reads no disk; 1 MiB by default. Rows that are not durable yet are kept beyond it.
    pub recent_bytes_max: usize,
    /// How long the files of the log and of the history get, in bytes, but for one larger record; 8 MiB by
    /// default. A file goes when nothing in it is needed.
    pub file_bytes_max: u64,
    /// How much event history is kept; everything by default.
    pub history: Retention,
    /// Whether history that was trimmed or dropped earlier counts as missing, so that it is fetched again.
    pub refills_history: bool,
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            recent_bytes_max: 1 << 20,
            file_bytes_max: 8 << 20,
            history: Retention::All,
            refills_history: false,
        }
    }
}

/// A node's durable memory. Clones are the same store.
#[derive(Clone)]
pub struct Store {
    pub(crate) inner: Arc<Inner>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store")
            .field("folder", &self.inner.shared.name)
            .finish_non_exhaustive()
    }
}

fn check_id(id: &[u8]) -> Result<(), StoreError> {
    if id.len() > ID_BYTES_MAX {
        return Err(StoreError::misuse(format!(
            "an identifier has {} bytes, but the limit is {ID_BYTES_MAX}",
            id.len()
        )));
    }
    Ok(())
}

impl Store {
    /// Opens or creates the folder and reads what its promises rest on: every checksum, the log without gaps, the
    /// newest snapshot, the end of the history, and nothing missing that was acknowledged. Refuses otherwise. Blocks.
    pub fn open(
        disk: Arc<dyn Disk>,
        folder: &Path,
        config: StoreConfig,
    ) -> Result<Self, StoreError> {
        let path = folder;
        let folder: Arc<dyn Folder> = Arc::from(disk.open(path)?);
        let mut budget = Budget::new(disk.clone(), path.to_owned(), config.history);
        // sled needs real files.
        let index = Index::new((!disk.inline()).then(|| path.join(INDEX)));
        // Recovery writes, so a full disk needs room first.
        budget.refresh(None);
        index.yield_space(budget.spare_bytes());
        reclaim(&*folder, &budget)?;
        let mut recovered = recovery::recover(&*folder, config.file_bytes_max)?;
        *budget.has_trimmed_early.get_mut() = recovered.was_trimmed;
        if config.refills_history {
            recovered.history.coverage.want_everything();
        }
        let (log, committed) = (recovered.log, recovered.committed);
        budget.refresh(Some(recovered.snapshot_bytes));
        let shared = Arc::new(Shared {
            name: folder.name(),
            view: Mutex::new(View {
                failed: None,
                state: log.state.clone(),
                last: log.state.last.clone(),
                recent: VecDeque::new(),
                recent_bytes: 0,
                committed: committed.clone(),
            }),
            log: log.journal.places.clone(),
            history_ranges: recovered.history.coverage.published(),
            history: Mutex::new(recovered.history),
            index,
            budget,
            recent_bytes_max: config.recent_bytes_max,
            folder: RwLock::new(Some(folder.clone())),
        });
        let writer = Writer::new(folder, shared.clone(), log, committed);
        let inner = Inner::start(writer, shared, disk.inline())?;
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// The failure that stopped this store, if any. Every later call fails with the same.
    pub fn failure(&self) -> Option<StoreError> {
        self.inner.shared.check().err()
    }

    /// Where the log begins and ends, queued rows included.
    pub fn log_range(&self) -> LogRange {
        let view = self.view();
        LogRange {
            purged: view.state.purged_index(),
            last: view.last_index(),
        }
    }

    /// The id given with the last row; the purged id when no row is left.
    pub fn last_id(&self) -> Option<Vec<u8>> {
        self.view().last.as_ref().map(|(_, id)| id.clone())
    }

    /// The id given with the last purge.
    pub fn purged_id(&self) -> Option<Vec<u8>> {
        self.view().state.purged.as_ref().map(|(_, id)| id.clone())
    }

    /// The rows from `from` to before `to_exclusive` that the log has, queued ones included. Stops
    /// early once `bytes_max` is reached, but gives at least one row. Blocks for rows that are no
    /// longer in memory.
    pub fn read_log(
        &self,
        from: LogIndex,
        to_exclusive: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<LogRow>, StoreError> {
        let shared = &self.inner.shared;
        let mut rows: Vec<LogRow> = Vec::new();
        let mut bytes = 0;
        let mut take = |row: LogRow| {
            let fits = rows.is_empty() || bytes + row.bytes.len() <= bytes_max;
            if fits {
                bytes += row.bytes.len();
                rows.push(row);
            }
            fits
        };
        // The view is taken once: rows that leave memory meanwhile are durable by then.
        let (from, recent_from, recent) = {
            let view = lock(&shared.view);
            view.failed.clone().map_or(Ok(()), Err)?;
            let begin = view.state.purged_index().map_or(0, |index| index + 1);
            let end = view.last_index().map_or(0, |index| index + 1);
            let (from, to) = (from.max(begin), to_exclusive.min(end));
            let recent_from = view.recent.front().map_or(to, |row| row.index).min(to);
            let skip = usize::try_from(from.saturating_sub(recent_from)).unwrap_or(usize::MAX);
            let wanted = view.recent.iter().skip(skip);
            let mut recent_bytes = 0;
            // One more than fits, at most.
            let wanted = wanted.take_while(|row| {
                let before = recent_bytes;
                recent_bytes += row.bytes.len();
                row.index < to && before <= bytes_max
            });
            (from, recent_from, wanted.cloned().collect::<Vec<_>>())
        };
        let mut more = true;
        if from < recent_from {
            let folder = shared.folder()?;
            shared
                .log
                .read(&*folder, from, recent_from - 1, &mut |row| {
                    more = take(row);
                    more
                })?;
        }
        if more {
            let _ = recent.into_iter().all(take);
        }
        let pairs = &mut rows.windows(2);
        if let Some(pair) = pairs.find(|pair| pair[0].index + 1 != pair[1].index) {
            let file = format!("{}/{}", shared.name, shared.log.kind);
            let row = format!("log row {}", pair[0].index);
            let what =
                "the following rows are missing, although they existed when the store was opened";
            return Err(StoreError::corrupt(&file, row, what));
        }
        Ok(rows)
    }

    /// Queues rows for the end of the log. `last_id` is the caller's name for the last of them.
    ///
    /// The rows can be read at once. `done` runs when they, and everything queued before, are
    /// durable; appends that wait at the same time share the sync. Does not block (in a simulation it does it all).
    pub fn append(&self, rows: Vec<LogRow>, last_id: Vec<u8>, done: AppendDone) {
        if let Err((done, error)) = self.queue_append(rows, last_id, done) {
            done(Err(error));
        }
    }

    fn queue_append(
        &self,
        rows: Vec<LogRow>,
        last_id: Vec<u8>,
        done: AppendDone,
    ) -> Result<(), (AppendDone, StoreError)> {
        let inner = &self.inner;
        let queued = {
            // Held while sending, so that rows are queued in the log's order.
            let mut view = lock(&inner.shared.view);
            let checked = view.failed.clone().map_or(Ok(()), Err);
            let checked = checked
                .and_then(|()| check_rows(&rows))
                .and_then(|()| check_id(&last_id))
                .and_then(|()| view.check_append(&rows));
            if let Err(error) = checked {
                return Err((done, error));
            }
            if let Some(row) = rows.last() {
                view.last = Some((row.index, last_id.clone()));
            }
            for row in &rows {
                view.recent_bytes += row.bytes.len();
                view.recent.push_back(row.clone());
            }
            let request = Request::Append {
                rows,
                last_id,
                committed: view.committed.clone(),
            };
            let queued = Queued { request, done };
            if inner.has_thread() {
                return inner.send(queued);
            }
            queued
        };
        inner.send(queued)
    }

    /// Removes every row after `index` (all rows for `None`). `last_id` names the row that is last
    /// then; it must be given with `index`. Durable on return. Blocks.
    pub fn truncate_after(
        &self,
        index: Option<LogIndex>,
        last_id: Option<Vec<u8>>,
    ) -> Result<(), StoreError> {
        check_id(last_id.as_deref().unwrap_or_default())?;
        let last = {
            let view = self.view();
            let last = match (index, last_id) {
                (Some(index), Some(id)) => Some((index, id)),
                (None, None) => None,
                _ => {
                    return Err(StoreError::misuse(
                        "truncating the log requires both the index and the id of the last entry to keep".into(),
                    ));
                }
            };
            let purged = view.state.purged_index();
            if last.is_some() && index < purged {
                return Err(StoreError::misuse(format!(
                    "cannot truncate the log to {}: the entries through {} are already purged",
                    index.unwrap_or_default(),
                    purged.unwrap_or_default()
                )));
            }
            if index >= view.last_index() {
                return Ok(());
            }
            last
        };
        self.call(Request::Truncate { last: last.clone() })?;
        let mut view = self.view();
        let last = last.or_else(|| view.state.purged.clone());
        let index = last.as_ref().map(|(index, _)| *index);
        while view
            .recent
            .back()
            .is_some_and(|row| Some(row.index) > index)
        {
            let row = view.recent.pop_back().expect("it has a back");
            view.recent_bytes -= row.bytes.len();
        }
        view.last = last;
        Ok(())
    }

    /// Drops the rows through `index`; `id` names it. Returns when that is durable; the rows
    /// themselves go later, in slices, when nothing waits. Blocks.
    pub fn purge_through(&self, index: LogIndex, id: Vec<u8>) -> Result<(), StoreError> {
        check_id(&id)?;
        {
            let view = self.view();
            if view.state.purged_index() >= Some(index) {
                return Ok(());
            }
            if view.last_index() < Some(index) {
                return Err(StoreError::misuse(format!(
                    "cannot purge through {index}: the log ends earlier"
                )));
            }
        }
        self.call(Request::Purge { index, id })?;
        let mut view = self.view();
        while view.recent.front().is_some_and(|row| row.index <= index) {
            view.drop_front();
        }
        Ok(())
    }

    /// Makes the log empty, beginning after `index`, which `id` names: after a snapshot that is
    /// ahead of the log was installed. Durable on return. Blocks.
    pub fn reset_log_to_snapshot(&self, index: LogIndex, id: Vec<u8>) -> Result<(), StoreError> {
        check_id(&id)?;
        if self.view().state.purged_index() > Some(index) {
            return Err(StoreError::misuse(format!(
                "cannot restart the log after {index}: later entries are already purged"
            )));
        }
        self.call(Request::Reset {
            index,
            id: id.clone(),
        })?;
        let mut view = self.view();
        view.recent.clear();
        view.recent_bytes = 0;
        view.last = Some((index, id));
        Ok(())
    }

    /// Stores the vote. Durable on return. Blocks.
    pub fn save_vote(&self, bytes: Vec<u8>) -> Result<(), StoreError> {
        check_id(&bytes)?;
        self.call(Request::Vote(bytes))
    }

    /// The last vote stored.
    pub fn vote(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.inner.shared.check()?;
        Ok(self.view().state.vote.clone())
    }

    /// Keeps what the caller knows to be committed. Costs no disk write of its own: it goes along
    /// with the next one that also covers the rows queued so far, so after a crash an older value
    /// may come back, never one ahead of the log.
    pub fn save_committed(&self, bytes: Option<Vec<u8>>) -> Result<(), StoreError> {
        check_id(bytes.as_deref().unwrap_or_default())?;
        self.inner.shared.check()?;
        self.view().committed = bytes;
        Ok(())
    }

    /// What `save_committed` last kept.
    pub fn committed(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.inner.shared.check()?;
        Ok(self.view().committed.clone())
    }

    /// Returns whether the log after the snapshot at `snapshot` is large enough to call for another one.
    pub fn log_pressure(&self, snapshot: LogIndex) -> LogPressure {
        let shared = &self.inner.shared;
        shared
            .budget
            .log_pressure(shared.log.bytes_from(snapshot + 1))
    }

    /// Returns the first log index that the disk has room to keep behind the snapshot at `snapshot`.
    pub fn log_affordable_from(&self, snapshot: LogIndex) -> LogIndex {
        let shared = &self.inner.shared;
        first_within(
            shared.log.sizes(snapshot),
            shared.budget.log_bytes_max() / 2,
        )
        .unwrap_or(0)
    }

    /// Returns the free space that is left after room for the next snapshot, or `u64::MAX` if it is unknown. Blocks.
    pub fn spare_bytes(&self) -> u64 {
        let budget = &self.inner.shared.budget;
        budget.refresh(None);
        budget.spare_bytes()
    }

    /// Writes a snapshot that covers the log through `name_index`, from any iterator of chunks.
    /// It becomes visible, durably, after all buffered history is durable too. Runs on the
    /// caller's thread, so appends go on meanwhile. Blocks.
    pub fn write_snapshot(
        &self,
        name_index: LogIndex,
        meta: &[u8],
        chunks: &mut dyn Iterator<Item = Vec<u8>>,
    ) -> Result<(), StoreError> {
        let shared = &self.inner.shared;
        shared.check()?;
        let folder = shared.folder()?;
        let file = format!("{}/{}", shared.name, snapshot::path(name_index));
        let written = snapshot::write_temporary(&*folder, name_index, meta, chunks);
        if written.is_err() {
            // On a full disk it would itself be what takes the room.
            let _ = snapshot::remove_leftovers(&*folder);
        }
        let poison = |error| shared.poison(error);
        written.of(&file, "writing a snapshot").map_err(poison)?;
        self.call(Request::Flush)?;
        let published = snapshot::publish(&*folder, name_index);
        published
            .of(&file, "publishing a snapshot")
            .map_err(poison)?;
        shared.budget.refresh(snapshot::bytes(&*folder, name_index));
        self.call(Request::NoteSnapshot(name_index))
    }

    /// The newest snapshot, checked as it is read. Blocks.
    pub fn latest_snapshot(&self) -> Result<Option<SnapshotReader>, StoreError> {
        let shared = &self.inner.shared;
        shared.check()?;
        let folder = shared.folder()?;
        let list = || snapshot::list(&*folder).of(&shared.name, "listing snapshots");
        snapshot::open_latest(&*folder, list)
    }

    /// Removes the snapshots older than `keep`, but never the newest. Blocks.
    pub fn remove_old_snapshots(&self, keep: LogIndex) -> Result<(), StoreError> {
        let shared = &self.inner.shared;
        shared.check()?;
        let folder = shared.folder()?;
        let name = format!("{}/{}", shared.name, snapshot::FOLDER);
        let mut all = snapshot::list(&*folder).of(&name, "listing")?;
        all.pop();
        let mut old = all.into_iter().filter(|index| *index < keep);
        let removed = old.try_for_each(|index| folder.remove(&snapshot::path(index)));
        removed.of(&name, "removing old snapshots")
    }

    /// Stores a small record (at most 3,000 bytes) under a name, replacing what was there. Durable
    /// on return. Blocks.
    pub fn put_meta(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
        if name.len() > 200 || bytes.len() > 3000 {
            return Err(StoreError::misuse(format!(
                "the metadata record {name:?} is too large"
            )));
        }
        self.call(Request::Record {
            name: name.to_owned(),
            bytes: bytes.to_vec(),
        })
    }

    /// Removes a small record; durable on return.
    pub fn remove_meta(&self, name: &str) -> Result<(), StoreError> {
        self.call(Request::RemoveRecord(name.to_owned()))
    }

    /// A small record.
    pub fn meta(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        self.inner.shared.check()?;
        Ok(self.view().state.named.get(name).cloned())
    }

    /// Makes everything durable, ends the store's thread and releases the folder. Later calls
    /// fail. Also happens when the last clone is dropped. Blocks; not to be called from `done`.
    pub fn close(&self) {
        self.inner.close();
    }

    fn view(&self) -> MutexGuard<'_, View> {
        lock(&self.inner.shared.view)
    }

    fn call(&self, request: Request) -> Result<(), StoreError> {
        self.inner.call(request)
    }
}
