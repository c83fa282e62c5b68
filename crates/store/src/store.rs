//! The public API of the store for the log, the vote, snapshots and named values. `history::api` has the methods for
//! the event history.
//!
//! A *row* is one log entry, and a *frame* is one write to disk. The log is split into *segment* files. *Purging*
//! removes the oldest rows, and *truncating* removes the newest. The *view* is the in-memory state that callers see,
//! including appends that are still queued. A *named value* is a small piece of the caller's data, which `put_meta`
//! stores under a name.

mod dispatch;
pub(crate) mod shared;
pub(crate) mod writer;
mod writer_task;

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

use keyrum_types::{CodeProbe, LogIndex, Switches};

use crate::budget::{Budget, LOG_BYTES_MAX, LogPressure, Retention, first_index_to_keep};
use crate::disk::{Disk, StoreDir};
use crate::error::IoContext;
use crate::history::reclaim::reclaim;
use crate::index::Index;
use crate::mutex::lock;
use crate::row::{AppendDone, LogRow, check_rows};
use crate::snapshot::{self, SnapshotReader};
use crate::{StoreError, recovery};
use dispatch::StoreInner;
use shared::{Shared, View};
use writer::{QueuedRequest, Request, Writer};

/// The subdirectory of the history's index.
const INDEX: &str = "index";
/// The maximum size of a log ID or vote, in bytes.
const ID_BYTES_MAX: usize = 768;
/// The maximum size of a named value's name.
const NAME_BYTES_MAX: usize = 200;
/// The maximum size of a named value.
const VALUE_BYTES_MAX: usize = 3000;

/// The indexes at which the log begins and ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogRange {
    /// The last purged row. The log begins after it.
    pub purged: Option<LogIndex>,
    /// The last row, which may still be queued. It equals `purged` if no row is left.
    pub last: Option<LogIndex>,
}

/// The limits on a store's use of memory and disk.
#[derive(Debug, Clone)]
pub struct StoreConfig {
    /// The size of the cache for the newest log rows, in bytes. Default: 1 MiB. The cache lets a node replicate and
    /// apply these rows without reading the disk. Rows that are not durable yet are kept even beyond this limit.
    pub recent_bytes_max: usize,
    /// The size at which the log and the history start a new segment, in bytes. Default: 8 MiB. A segment's last
    /// frame can exceed it. A segment is deleted once none of its rows is needed.
    pub file_bytes_max: u64,
    /// The size of the log after the latest snapshot at which another one is due, in bytes. Default: 64 MiB. Lack of
    /// disk space lowers it.
    pub log_bytes_max: u64,
    /// How much event history is kept. Default: all of it.
    pub history: Retention,
    /// Whether history that was trimmed or dropped earlier counts as missing, so that it is fetched again from a peer.
    pub refills_history: bool,
    /// The switches of the node's `World`.
    pub switches: Switches,
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            recent_bytes_max: 1 << 20,
            file_bytes_max: 8 << 20,
            log_bytes_max: LOG_BYTES_MAX,
            history: Retention::All,
            refills_history: false,
            switches: Switches::NONE,
        }
    }
}

/// A file that saving a vote writes and syncs.
#[derive(Debug, Clone, Copy)]
pub enum VoteFile {
    /// The log's newest segment.
    Log,
    /// The file that records how much of the log was acknowledged.
    Mark,
}

/// A node's durable storage: its Raft log, vote, event history, snapshots and small named values.
///
/// Log entries, log IDs and votes are opaque bytes. One writer executes all changes to the log and the metadata in
/// order. After a failed write or sync, every further operation fails with the same error. Clones refer to the same
/// store.
#[derive(Clone)]
pub struct Store {
    pub(crate) inner: Arc<StoreInner>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("dir", &self.inner.shared.name).finish_non_exhaustive()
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
    /// Opens or creates the store in `dir`. Blocks.
    ///
    /// Verifies the log and the newest snapshot. Fails if a checksum is wrong, the log has a gap, or any acknowledged
    /// data is missing. [Damage to the history](Self::history_damage) is no error.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, config: StoreConfig) -> Result<Self, StoreError> {
        let path = dir;
        let dir: Arc<dyn StoreDir> = Arc::from(disk.open(path)?);
        let mut budget = Budget::new(disk.clone(), path.to_owned(), config.history, config.log_bytes_max);
        // The history's search index needs real files, so a simulated disk has none.
        let is_simulated = disk.writes_inline();
        let index = Index::new((!is_simulated).then(|| path.join(INDEX)));

        // Recovery writes files, so on a full disk, free some space first.
        budget.refresh(None);
        index.delete_if_low_on_space(budget.spare_bytes());
        reclaim(&*dir, &budget)?;

        let mut recovered = recovery::recover(&*dir, config.file_bytes_max)?;
        *budget.has_trimmed_early.get_mut() = recovered.was_trimmed;
        if !recovered.history_damage.is_empty() {
            // The index may list rows that are gone.
            index.clear();
        }
        if config.refills_history {
            recovered.history.coverage.reset_floor();
        }
        let mut log = recovered.log;
        let committed = recovered.committed;
        log.switches = config.switches;

        budget.refresh(Some(recovered.snapshot_bytes));
        let shared = Arc::new(Shared {
            name: dir.display_path(),
            view: Mutex::new(View {
                failed: None,
                metadata: log.metadata.clone(),
                last: log.metadata.last.clone(),
                recent: VecDeque::new(),
                recent_bytes: 0,
                committed: committed.clone(),
            }),
            log: log.journal.locator.clone(),
            open_files: Mutex::new(log.open_files()),
            history_ranges: recovered.history.coverage.published(),
            history: Mutex::new(recovered.history),
            history_damage: Mutex::new(recovered.history_damage),
            index,
            budget,
            recent_bytes_max: config.recent_bytes_max,
            dir: RwLock::new(Some(dir.clone())),
        });

        let writer = Writer::new(dir, shared.clone(), log, recovered.history_files, committed);
        let inner = StoreInner::start(writer, shared, &*disk)?;
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Returns the error that stopped this store, if any. Every later call fails with the same error.
    pub fn failure(&self) -> Option<StoreError> {
        self.inner.shared.check().err()
    }

    /// Returns the indexes at which the log begins and ends, including queued rows.
    pub fn log_range(&self) -> LogRange {
        let view = self.view();
        LogRange { purged: view.metadata.purged_index(), last: view.last_index() }
    }

    /// Returns the log ID of the last row, or of the last purged row if the log is empty.
    pub fn last_id(&self) -> Option<Vec<u8>> {
        self.view().last.as_ref().map(|(_, id)| id.clone())
    }

    /// Returns the log ID of the last purged row.
    pub fn purged_id(&self) -> Option<Vec<u8>> {
        self.view().metadata.purged.as_ref().map(|(_, id)| id.clone())
    }

    /// Returns the log's rows in `from..to_exclusive`, including queued rows. Stops before their size exceeds
    /// `bytes_max`, but returns at least one row if the range has any. Blocks if a row is no longer in memory.
    ///
    /// A row that cannot be read is the store's [failure](Self::failure).
    pub fn read_log(
        &self,
        from: LogIndex,
        to_exclusive: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<LogRow>, StoreError> {
        let may_block = true;
        let rows = self
            .read_rows(from, to_exclusive, bytes_max, may_block)
            .map_err(|error| self.inner.shared.poison(error))?;
        Ok(rows.expect("a read that may block returns rows"))
    }

    /// Returns the same rows as [`read_log`](Self::read_log), or `None` if one is no longer in memory. Never blocks.
    pub fn read_cached_log(
        &self,
        from: LogIndex,
        to_exclusive: LogIndex,
        bytes_max: usize,
    ) -> Result<Option<Vec<LogRow>>, StoreError> {
        let may_block = false;
        self.read_rows(from, to_exclusive, bytes_max, may_block)
    }

    fn read_rows(
        &self,
        from: LogIndex,
        to_exclusive: LogIndex,
        bytes_max: usize,
        may_block: bool,
    ) -> Result<Option<Vec<LogRow>>, StoreError> {
        let shared = &self.inner.shared;
        let mut rows: Vec<LogRow> = Vec::new();
        let mut bytes = 0;
        let mut collect_row = |row: LogRow| {
            let fits = rows.is_empty() || bytes + row.bytes.len() <= bytes_max;
            if fits {
                bytes += row.bytes.len();
                rows.push(row);
            }
            fits
        };

        // Copy the requested rows that are in memory, which start at `recent_from`. The view is locked only once: any
        // row that is evicted from memory afterwards is durable, and can be read from disk.
        let (from, recent_from, recent) = {
            let view = lock(&shared.view);
            view.failed.clone().map_or(Ok(()), Err)?;
            let begin = view.metadata.purged_index().map_or(0, |index| index + 1);
            let end = view.last_index().map_or(0, |index| index + 1);
            let from = from.max(begin);
            let to = to_exclusive.min(end);
            let recent_from = view.recent.front().map_or(to, |row| row.index).min(to);
            if from < recent_from && !may_block {
                return Ok(None);
            }

            let skip = usize::try_from(from.saturating_sub(recent_from)).unwrap_or(usize::MAX);
            let mut recent_bytes = 0;
            // Copy at most one row more than fits.
            let selected = view.recent.iter().skip(skip).take_while(|row| {
                let before = recent_bytes;
                recent_bytes += row.bytes.len();
                row.index < to && before <= bytes_max
            });
            (from, recent_from, selected.cloned().collect::<Vec<_>>())
        };

        // Read the older rows from disk, and then add those from memory.
        let mut wants_more = true;
        if from < recent_from {
            CodeProbe::LogReadFromDisk.hit();
            let dir = shared.dir()?;
            let mut visit = |row| {
                wants_more = collect_row(row);
                wants_more
            };
            shared.log.read(&*dir, (from, recent_from - 1), &mut visit, &mut |damage| Err(damage.error))?;
        }
        if wants_more {
            let _ = recent.into_iter().all(collect_row);
        }

        // A gap in the result means that a file was corrupted.
        if let Some(pair) = rows.windows(2).find(|pair| pair[0].index + 1 != pair[1].index) {
            let file = format!("{}/{}", shared.name, shared.log.subdir);
            let row = format!("log row {}", pair[0].index);
            let what = "the following rows are missing, although they existed when the store was opened";
            return Err(StoreError::corrupt(&file, row, what));
        }
        Ok(Some(rows))
    }

    /// Queues rows for appending to the log. `last_id` is the log ID of the last row.
    ///
    /// The rows can be read immediately. `done` runs once they and all earlier requests are durable. Concurrent appends
    /// share one sync. This method does not block, except on a simulated disk without a scheduler, where it completes
    /// the append before it returns.
    pub fn append(&self, rows: Vec<LogRow>, last_id: Vec<u8>, done: AppendDone) {
        if let Err((done, error)) = self.queue_append(rows, last_id, done) {
            done(Err(error));
        }
    }

    /// Validates the rows, adds them to the view and sends them to the writer. On failure, returns the callback with
    /// the error, so that the caller can run it without holding a lock.
    fn queue_append(
        &self,
        rows: Vec<LogRow>,
        last_id: Vec<u8>,
        done: AppendDone,
    ) -> Result<(), (AppendDone, StoreError)> {
        let inner = &self.inner;
        let queued = {
            // Hold the lock while sending, so that rows are queued in log order.
            let mut view = lock(&inner.shared.view);
            let checked = view
                .failed
                .clone()
                .map_or(Ok(()), Err)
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

            let request = Request::Append { rows, last_id, committed: view.committed.clone() };
            let queued = QueuedRequest { request, done };
            // A writer without a thread may run inside `send` and lock the view itself, so it is called below, after
            // the lock is released.
            if inner.has_thread() {
                return inner.send(queued);
            }
            queued
        };
        inner.send(queued)
    }

    /// Queues a write and a sync of a file that change no data. `done` runs once they have finished. Like
    /// [`append`](Self::append), this does not block.
    pub fn probe_write(&self, file: VoteFile, done: AppendDone) {
        let request = match file {
            VoteFile::Log => Request::ProbeLog,
            VoteFile::Mark => Request::ProbeMark,
        };
        if let Err((done, error)) = self.inner.send(QueuedRequest { request, done }) {
            done(Err(error));
        }
    }

    /// Removes all rows after `index`, or all rows if `index` is `None`. `last_id` is the log ID of the row at `index`,
    /// and is required with it. Durable on return. Blocks.
    pub fn truncate_after(&self, index: Option<LogIndex>, last_id: Option<Vec<u8>>) -> Result<(), StoreError> {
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

            let purged = view.metadata.purged_index();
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

        // Remove the truncated rows from the view too.
        let mut view = self.view();
        let last = last.or_else(|| view.metadata.purged.clone());
        let index = last.as_ref().map(|(index, _)| *index);
        while view.recent.back().is_some_and(|row| Some(row.index) > index) {
            let row = view.recent.pop_back().expect("the loop condition found a last row");
            view.recent_bytes -= row.bytes.len();
        }
        view.last = last;
        Ok(())
    }

    /// Purges the rows up to and including `index`, whose log ID is `id`. Durable on return, but the segments are
    /// deleted later, one at a time. Blocks.
    pub fn purge_through(&self, index: LogIndex, id: Vec<u8>) -> Result<(), StoreError> {
        check_id(&id)?;
        {
            let view = self.view();
            if view.metadata.purged_index() >= Some(index) {
                return Ok(());
            }
            if view.last_index() < Some(index) {
                return Err(StoreError::misuse(format!("cannot purge through {index}: the log ends earlier")));
            }
        }
        self.call(Request::Purge { index, id })?;
        let mut view = self.view();
        while view.recent.front().is_some_and(|row| row.index <= index) {
            view.evict_oldest_row();
        }
        Ok(())
    }

    /// Empties the log, so that it begins after `index`, whose log ID is `id`. Call this after installing a snapshot
    /// that is ahead of the log. Durable on return. Blocks.
    pub fn reset_log_to_snapshot(&self, index: LogIndex, id: Vec<u8>) -> Result<(), StoreError> {
        check_id(&id)?;
        if self.view().metadata.purged_index() > Some(index) {
            return Err(StoreError::misuse(format!(
                "cannot restart the log after {index}: later entries are already purged"
            )));
        }
        self.call(Request::Reset { index, id: id.clone() })?;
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

    /// Returns the stored vote.
    pub fn vote(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.inner.shared.check()?;
        Ok(self.view().metadata.vote.clone())
    }

    /// Saves the last committed log ID, without a disk write of its own.
    ///
    /// The value is written with the next frame that also covers all rows queued so far. After a crash, the store may
    /// therefore return an older value, but never one that is ahead of the log.
    pub fn save_committed(&self, bytes: Option<Vec<u8>>) -> Result<(), StoreError> {
        check_id(bytes.as_deref().unwrap_or_default())?;
        self.inner.shared.check()?;
        self.view().committed = bytes;
        Ok(())
    }

    /// Returns the log ID that `save_committed` last saved.
    pub fn committed(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.inner.shared.check()?;
        Ok(self.view().committed.clone())
    }

    /// Returns how urgently the size of the log after the snapshot at `snapshot` requires another snapshot.
    pub fn log_pressure(&self, snapshot: LogIndex) -> LogPressure {
        let shared = &self.inner.shared;
        shared.budget.log_pressure(shared.log.bytes_from(snapshot + 1))
    }

    /// Returns the first log index to keep, so that the log before the snapshot at `snapshot` uses at most half of the
    /// log's size limit.
    pub fn first_log_index_within_budget(&self, snapshot: LogIndex) -> LogIndex {
        let shared = &self.inner.shared;
        first_index_to_keep(shared.log.sizes(snapshot), shared.budget.log_bytes_max() / 2).unwrap_or(0)
    }

    /// Returns the size of the log's frames from this index on, without the space that is preallocated for later ones.
    pub fn log_bytes_from(&self, index: LogIndex) -> u64 {
        self.inner.shared.log.bytes_from(index)
    }

    /// Returns the size of the latest snapshot, or 0.
    pub fn snapshot_bytes(&self) -> u64 {
        self.inner.shared.budget.snapshot_bytes()
    }

    /// Returns the first log index from which the rest of the log exceeds its limit or the latest snapshot by at most
    /// `backlog_bytes`, as far as the disk allows. A follower that needs earlier entries is better served by a snapshot.
    pub fn first_log_index_worth_sending(&self, backlog_bytes: u64) -> LogIndex {
        let (log, budget) = (&self.inner.shared.log, &self.inner.shared.budget);
        // The log can grow by as much again while the follower catches up.
        let bytes_max = budget.snapshot_due_bytes() + backlog_bytes.min(budget.spare_bytes() / 3);
        first_index_to_keep(log.sizes(LogIndex::MAX), bytes_max).unwrap_or(0)
    }

    /// Returns the free space that remains after reserving space for the next snapshot, or `u64::MAX` if it is unknown.
    /// Blocks.
    pub fn spare_bytes(&self) -> u64 {
        let budget = &self.inner.shared.budget;
        budget.refresh(None);
        budget.spare_bytes()
    }

    /// Writes a snapshot that covers the log through `last_index`. Blocks.
    ///
    /// The snapshot becomes visible and durable only after all buffered history is durable. It is written on the
    /// caller's thread, so appends continue meanwhile.
    pub fn write_snapshot(
        &self,
        last_index: LogIndex,
        meta: &[u8],
        chunks: &mut dyn Iterator<Item = Vec<u8>>,
    ) -> Result<(), StoreError> {
        let shared = &self.inner.shared;
        shared.check()?;
        let dir = shared.dir()?;
        let file = format!("{}/{}", shared.name, snapshot::path(last_index));
        let written = snapshot::write_temporary(&*dir, last_index, meta, chunks);
        if written.is_err() {
            // On a full disk, the partial file would itself use up the free space.
            let _ = snapshot::remove_leftovers(&*dir);
        }
        let poison = |error| shared.poison(error);
        written.io_context(&file, "writing a snapshot").map_err(poison)?;
        self.call(Request::FlushHistory)?;
        let published = snapshot::publish(&*dir, last_index);
        published.io_context(&file, "publishing a snapshot").map_err(poison)?;
        shared.budget.refresh(snapshot::bytes(&*dir, last_index));
        self.call(Request::RegisterSnapshot(last_index))
    }

    /// Opens the newest snapshot, which is verified as it is read. Blocks.
    pub fn latest_snapshot(&self) -> Result<Option<SnapshotReader>, StoreError> {
        let shared = &self.inner.shared;
        shared.check()?;
        self.check_snapshot_exists()?;
        let dir = shared.dir()?;
        let list = || snapshot::list(&*dir).io_context(&shared.name, "listing snapshots");
        snapshot::open_latest(&*dir, list)
    }

    /// Reads and verifies the whole of the newest snapshot. An error is the store's [failure](Self::failure). Blocks.
    pub fn verify_latest_snapshot(&self) -> Result<(), StoreError> {
        let verified = self.latest_snapshot().and_then(|latest| latest.map_or(Ok(()), SnapshotReader::verify));
        verified.map_err(|error| self.inner.shared.poison(error))
    }

    /// Removes the snapshots older than `keep`, but never the newest. Blocks.
    pub fn remove_old_snapshots(&self, keep: LogIndex) -> Result<(), StoreError> {
        let shared = &self.inner.shared;
        shared.check()?;
        let dir = shared.dir()?;
        let name = format!("{}/{}", shared.name, snapshot::SUBDIR);
        let mut all = snapshot::list(&*dir).io_context(&name, "listing")?;
        all.pop();
        let mut old = all.into_iter().filter(|index| *index < keep);
        let removed = old.try_for_each(|index| dir.remove(&snapshot::path(index)));
        removed.io_context(&name, "removing old snapshots")
    }

    /// Stores or replaces a named value of at most 3,000 bytes, whose name has at most 200 bytes. Durable on return.
    /// Blocks.
    pub fn put_meta(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
        if name.len() > NAME_BYTES_MAX || bytes.len() > VALUE_BYTES_MAX {
            return Err(StoreError::misuse(format!("the metadata record {name:?} is too large")));
        }
        self.call(Request::PutNamedValue { name: name.to_owned(), bytes: bytes.to_vec() })
    }

    /// Removes a named value. Durable on return. Blocks.
    pub fn remove_meta(&self, name: &str) -> Result<(), StoreError> {
        self.call(Request::RemoveNamedValue(name.to_owned()))
    }

    /// Returns a named value.
    pub fn meta(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        self.inner.shared.check()?;
        Ok(self.view().metadata.named_values.get(name).cloned())
    }

    /// Makes all data durable, stops the store's thread and unlocks the directory. Later calls fail. Dropping the last
    /// clone also closes the store. Blocks, so it must not be called from an append's callback.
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
