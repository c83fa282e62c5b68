//! The store's single writer, which executes requests in order. Requests that are waiting at the same time share one
//! frame in the log and one sync (group commit).
//!
//! A *row* is one log entry. The *metadata* holds the vote, the log's bounds and other small values. The *mark* is a
//! file that stores how many log frames have been acknowledged, so that recovery can detect their loss.
//!
//! A request is acknowledged only after its frame has been synced to a file that is still in place. A change to the
//! metadata also updates the mark first. An obsolete file is deleted only after the metadata that made it obsolete is
//! durable. Deletions are not synced, so a file may reappear after a power loss, but the metadata then shows that it is
//! obsolete.

use std::collections::VecDeque;
use std::mem::take;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use keyrum_types::Mechanism;
use keyrum_types::{CodeProbe, LogIndex};

use crate::StoreError;
use crate::budget::Retention;
use crate::disk::StoreDir;
use crate::error::IoContext;
use crate::history::files::HistoryFiles;
use crate::history::patch;
use crate::journal::frame::IndexAndId;
use crate::journal::{HISTORY, LOG};
use crate::log::Log;
use crate::log::mark::MarkFile;
use crate::mutex::lock;
use crate::ranges::IndexRange;
use crate::row::{AppendDone, LogRow};
use crate::store::shared::Shared;

/// The time from an append until the mark is written, whether or not more appends follow.
const MARK_LAG: Duration = Duration::from_secs(1);
/// How often a writer without requests checks whether a background sync has ended.
const SYNC_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of requests that share a sync.
pub(super) const GROUP_REQUESTS_MAX: usize = 4096;
/// The size at which pending rows are written as a frame, even if more appends are waiting.
const FRAME_BYTES_MAX: usize = 16 << 20;

/// A request to the writer. The store validates it against the log's range before queueing it.
pub(crate) enum Request {
    Append {
        rows: Vec<LogRow>,
        last_id: Vec<u8>,
        /// The committed log ID at the time when the rows were queued, so it refers to no later row.
        committed: Option<Vec<u8>>,
    },
    Truncate {
        last: Option<IndexAndId>,
    },
    Purge {
        index: LogIndex,
        id: Vec<u8>,
    },
    /// Empties the log, so that it begins after the snapshot at `index`.
    Reset {
        index: LogIndex,
        id: Vec<u8>,
    },
    Vote(Vec<u8>),
    PutNamedValue {
        name: String,
        bytes: Vec<u8>,
    },
    RemoveNamedValue(String),
    TrimHistory {
        begins: LogIndex,
    },
    /// Records a gap in the history.
    SkipHistory(IndexRange),
    ReplaceHistory(Arc<[LogRow]>),
    /// Makes all history rows so far durable.
    FlushHistory,
    RegisterSnapshot(LogIndex),
    /// Shows that the log's file accepts and syncs a write.
    ProbeLog,
    /// Shows the same for the mark.
    ProbeMark,
    /// Changes nothing. The maintenance that follows every request writes the buffered history rows.
    Wake,
    Close,
}

/// A request, with the callback that runs once it is durable or has failed.
pub(crate) struct QueuedRequest {
    pub(crate) request: Request,
    pub(crate) done: AppendDone,
}

/// Callbacks with their results, to be run once no lock is held.
pub(crate) type Completions = Vec<(AppendDone, Result<(), StoreError>)>;

/// The writer's state. Only the writer appends to the log.
pub(crate) struct Writer {
    dir: Arc<dyn StoreDir>,
    shared: Arc<Shared>,
    log: Log,
    history_files: HistoryFiles,
    /// Whether the metadata has changed since it was last written.
    is_metadata_dirty: bool,
    /// Whether the log has frames that the mark does not cover.
    is_mark_behind: bool,
    /// The time by which the mark must cover those frames.
    mark_due: Option<Instant>,
    /// Whether the current group of requests has a probe of the log, or of the mark.
    must_probe_log: bool,
    must_probe_mark: bool,
    /// The pending rows, which have been appended but not yet written.
    pending_rows: Vec<LogRow>,
    pending_bytes: usize,
    pending_last_id: Vec<u8>,
    committed: Option<Vec<u8>>,
    /// The obsolete files, which are deleted one at a time.
    obsolete_files: VecDeque<String>,
    /// The index before which the history is trimmed, according to `log.metadata`.
    history_floor: LogIndex,
    /// The callbacks of the requests that the next commit makes durable.
    waiting: Vec<AppendDone>,
    completions: Completions,
}

impl Writer {
    pub(crate) fn new(
        dir: Arc<dyn StoreDir>,
        shared: Arc<Shared>,
        log: Log,
        history_files: HistoryFiles,
        committed: Option<Vec<u8>>,
    ) -> Self {
        let history_floor = lock(&shared.history).coverage.floor();
        Self {
            dir,
            shared,
            log,
            history_files,
            is_metadata_dirty: false,
            is_mark_behind: false,
            mark_due: None,
            must_probe_log: false,
            must_probe_mark: false,
            pending_rows: Vec::new(),
            pending_bytes: 0,
            pending_last_id: Vec::new(),
            committed,
            obsolete_files: VecDeque::new(),
            history_floor,
            waiting: Vec::new(),
            completions: Vec::new(),
        }
    }

    /// Runs the writer's thread, which blocks while it is idle. Returns after a `Close` request, or once the store has
    /// been dropped.
    pub(crate) fn run(mut self, requests: &mpsc::Receiver<QueuedRequest>) {
        let mut group = Vec::new();
        while let Some(first) = self.next_request(requests) {
            group.push(first);
            while group.len() < GROUP_REQUESTS_MAX
                && let Ok(next) = requests.try_recv()
            {
                group.push(next);
            }
            let closing = group.iter().any(|queued| matches!(queued.request, Request::Close));
            let completions = self.execute_group(group.drain(..));
            if closing {
                // Release the directory before the callbacks run, because the caller of `close` may reopen it
                // immediately.
                drop(self);
                run_callbacks(completions);
                return;
            }
            run_callbacks(completions);
            self.run_maintenance();
        }
    }

    /// Waits for the next request, and meanwhile updates the mark and deletes obsolete files. Returns `None` once the
    /// store has been dropped.
    fn next_request(&mut self, requests: &mpsc::Receiver<QueuedRequest>) -> Option<QueuedRequest> {
        loop {
            #[expect(clippy::disallowed_methods, reason = "only a real disk has a writer thread")]
            let now = Instant::now();
            let Some(wait) = self.prepare_to_wait(now) else {
                return requests.recv().ok();
            };
            match requests.recv_timeout(wait) {
                Ok(request) => return Some(request),
                Err(mpsc::RecvTimeoutError::Disconnected) => return None,
                Err(mpsc::RecvTimeoutError::Timeout) => self.run_maintenance(),
            }
        }
    }

    /// Writes the mark if it is due. Returns the time until the writer has work other than a request, if it has any.
    pub(super) fn prepare_to_wait(&mut self, now: Instant) -> Option<Duration> {
        if let Err(error) = self.shared.check().and_then(|()| self.advance_mark(now)) {
            self.fail(error);
            return None;
        }

        if !self.obsolete_files.is_empty() {
            Some(Duration::ZERO)
        } else if self.history_files.is_syncing() || self.log.mark.as_ref().is_some_and(MarkFile::is_syncing) {
            Some(SYNC_POLL_INTERVAL)
        } else {
            self.mark_due.map(|due| due - now)
        }
    }

    /// Starts to write the mark if that is due, and its previous write has ended.
    fn advance_mark(&mut self, now: Instant) -> Result<(), StoreError> {
        let Some(mark) = &mut self.log.mark else {
            return Ok(());
        };
        mark.poll_sync()?;

        // The mark may cover only synced frames.
        if !self.is_mark_behind || self.log.switches.is_off(Mechanism::LogSync) {
            self.mark_due = None;
            return Ok(());
        }
        let due = *self.mark_due.get_or_insert(now + MARK_LAG);
        if now < due || mark.is_syncing() {
            return Ok(());
        }

        (self.is_mark_behind, self.mark_due) = (false, None);
        mark.start_write(&*self.dir, self.log.journal.next)
    }

    /// Executes a group of requests that share a sync. The caller must run the returned callbacks.
    pub(crate) fn execute_group(&mut self, requests: impl Iterator<Item = QueuedRequest>) -> Completions {
        for QueuedRequest { request, done } in requests {
            let outcome = self.shared.check().and_then(|()| self.handle(request));
            self.waiting.push(done);
            if let Err(error) = outcome {
                self.fail(error);
            }
        }
        CodeProbe::AppendsShareSync.hit_if(|| self.waiting.len() > 1);
        match self.shared.check().and_then(|()| self.commit_and_probe()) {
            Ok(()) => {
                assert!(
                    self.pending_rows.is_empty() && !self.is_metadata_dirty,
                    "a request must be written before it is acknowledged"
                );
                let done = self.waiting.drain(..).map(|done| (done, Ok(())));
                self.completions.extend(done);
            }
            Err(error) => self.fail(error),
        }
        take(&mut self.completions)
    }

    /// Poisons the store, and fails all waiting requests.
    fn fail(&mut self, error: StoreError) {
        let error = self.shared.poison(error);
        self.pending_rows = Vec::new();
        self.pending_bytes = 0;
        self.is_metadata_dirty = false;
        self.obsolete_files.clear();
        let failed = self.waiting.drain(..).map(|done| (done, Err(error.clone())));
        self.completions.extend(failed);
    }

    /// Applies one request to the pending rows or to the metadata in memory. `commit` then makes the change durable.
    fn handle(&mut self, request: Request) -> Result<(), StoreError> {
        match request {
            Request::Append { mut rows, last_id, committed } => {
                if !rows.is_empty() {
                    self.pending_bytes += rows.iter().map(|row| row.bytes.len()).sum::<usize>();
                    self.pending_rows.append(&mut rows);
                    self.pending_last_id = last_id;
                    self.committed = committed;
                }
                if self.pending_bytes >= FRAME_BYTES_MAX {
                    self.write_pending_rows()?;
                }
                return Ok(());
            }
            Request::ProbeLog => {
                self.must_probe_log = true;
                return Ok(());
            }
            Request::ProbeMark => {
                // The mark may cover only synced frames.
                self.must_probe_mark = !self.log.switches.is_off(Mechanism::LogSync);
                return Ok(());
            }
            Request::Wake => return Ok(()),
            Request::Vote(vote) => {
                self.log.metadata.vote = Some(vote);
                if self.log.switches.skips(Mechanism::PersistedVote) {
                    lock(&self.shared.view).metadata.vote.clone_from(&self.log.metadata.vote);
                    return Ok(());
                }
            }
            Request::PutNamedValue { name, bytes } => {
                self.log.metadata.named_values.insert(name, bytes);
            }
            Request::RemoveNamedValue(name) => {
                self.log.metadata.named_values.remove(&name);
            }
            Request::Truncate { last } => {
                CodeProbe::LogTruncated.hit();
                self.write_pending_rows()?;
                // If no row is left, the log ends at the last purged row.
                self.log.metadata.last = last.or_else(|| self.log.metadata.purged.clone());
                let last = self.log.metadata.last_index();
                self.log.journal.locator.truncate_after(last);
            }
            Request::Purge { index, id } => {
                // Sync the history first, because it cannot be regenerated from purged log entries.
                self.flush_history()?;
                self.log.metadata.purged = Some((index, id));
            }
            Request::Reset { index, id } => {
                CodeProbe::LogResetToSnapshot.hit();
                self.write_pending_rows()?;
                self.flush_history()?;
                self.log.journal.locator.truncate_after(Some(index));
                self.log.metadata.purged = Some((index, id));
                self.log.metadata.last.clone_from(&self.log.metadata.purged);
            }
            Request::TrimHistory { begins } => {
                lock(&self.shared.history).coverage.trim_before(begins);
                self.flush_history()?;
            }
            Request::SkipHistory(range) => {
                lock(&self.shared.history).coverage.skip(range);
                self.flush_history()?;
            }
            Request::ReplaceHistory(rows) => {
                // The earlier segments become obsolete with the flush.
                lock(&self.shared.history).clear();
                self.history_files.start_segment(&*self.dir)?;
                lock(&self.shared.history).put(rows.iter().cloned());
                self.flush_history()?;
            }
            Request::FlushHistory | Request::Close => self.flush_history()?,
            Request::RegisterSnapshot(index) => {
                self.log.metadata.snapshot = self.log.metadata.snapshot.max(Some(index));
                if let Retention::Entries(count) = self.shared.budget.retention {
                    return self.handle(Request::TrimHistory { begins: (index + 1).saturating_sub(count) });
                }
            }
        }

        self.is_metadata_dirty = true;
        Ok(())
    }

    /// Commits a group, and executes its probes within the time of that one sync. A request can afford to wait for two
    /// syncs, the running one and its own, so a probe must not add a third.
    fn commit_and_probe(&mut self) -> Result<(), StoreError> {
        let (probes_log, probes_mark) = (take(&mut self.must_probe_log), take(&mut self.must_probe_mark));
        // A write that happens anyway is evidence enough. A change to the metadata writes both files.
        if self.is_metadata_dirty {
            return self.commit();
        }
        let has_rows = !self.pending_rows.is_empty();

        if probes_mark
            && let Some(mark) = &mut self.log.mark
            && !mark.is_syncing()
        {
            self.is_mark_behind = false;
            if !has_rows && !probes_log {
                return self.log.update_mark();
            }
            mark.start_write(&*self.dir, self.log.journal.next)?;
        }

        if probes_log && !has_rows {
            self.log.probe()?;
        }
        self.commit()?;

        match &mut self.log.mark {
            Some(mark) if probes_mark => mark.finish_sync(),
            _ => Ok(()),
        }
    }

    /// Makes all requests so far durable.
    fn commit(&mut self) -> Result<(), StoreError> {
        if !self.is_metadata_dirty {
            return self.write_pending_rows();
        }
        let with_metadata = true;
        self.write(with_metadata)?;
        // Update the mark before acknowledging. If corruption silently dropped a vote, the node could vote twice.
        self.log.update_mark()?;
        self.shared.check_log_files()?;
        (self.is_metadata_dirty, self.is_mark_behind) = (false, false);
        let oldest_needed = self.log.forget_purged();
        assert!(oldest_needed <= self.log.journal.first, "the segment that is being written is never obsolete");
        self.queue_obsolete_files(LOG, oldest_needed)?;
        self.queue_obsolete_files(HISTORY, self.log.metadata.history_first_frame)
    }

    fn write_pending_rows(&mut self) -> Result<(), StoreError> {
        let with_metadata = false;
        self.write(with_metadata)
    }

    /// Writes the pending rows, and the metadata if `with_metadata` is set. Durable on return.
    fn write(&mut self, with_metadata: bool) -> Result<(), StoreError> {
        if self.pending_rows.is_empty() && !with_metadata {
            return Ok(());
        }

        if let (Some(row), Some(written)) = (self.pending_rows.first(), self.log.metadata.last_index()) {
            assert_eq!(row.index, written + 1, "recovery rejects a log whose rows are not consecutive");
        }

        let last = self.pending_rows.last().map(|row| row.index);
        {
            // If no rows are queued after these, the latest committed ID cannot refer to a later row, so it is safe to
            // write.
            let view = lock(&self.shared.view);
            if view.last_index() == last.or(self.log.metadata.last_index()) {
                self.committed.clone_from(&view.committed);
            }
        }

        let id = last.is_some().then_some(&self.pending_last_id[..]);
        self.log.write(&*self.dir, with_metadata, self.committed.as_deref(), id, &self.pending_rows)?;
        self.shared.confirm_frame(self.log.journal.open_file())?;
        self.pending_rows.clear();
        self.pending_bytes = 0;
        self.is_mark_behind = true;

        if with_metadata {
            lock(&self.shared.view).metadata.clone_from(&self.log.metadata);
        }
        if let Some(last) = last {
            self.shared.evict_durable_rows(last);
        }
        Ok(())
    }

    /// Writes and syncs the history, applies its size limit, and updates the metadata in memory to match.
    fn flush_history(&mut self) -> Result<(), StoreError> {
        self.history_files.write_pending(&*self.dir, &self.shared.history)?;
        self.history_files.sync(&*self.dir, &mut self.log.metadata)?;
        self.limit_history();
        Ok(())
    }

    /// Applies the history's size limit, and updates the metadata in memory to match.
    fn limit_history(&mut self) {
        let Shared { budget, index, .. } = &*self.shared;
        budget.refresh(None);
        index.delete_if_low_on_space(budget.spare_bytes());
        let mut history = lock(&self.shared.history);
        // The measured free space is too low while obsolete files are waiting to be deleted.
        let is_space_current = self.obsolete_files.is_empty();
        history.trim_to(budget, index.bytes(), is_space_current);
        history.update_metadata(&mut self.log.metadata, self.history_files.journal.first);
        self.history_floor = history.coverage.floor();
    }

    /// Queues for deletion the files in `subdir` that the durable metadata has made obsolete: the segment files whose
    /// first frame is before `from`, and the history's patch files (which fill gaps) that have only trimmed rows.
    fn queue_obsolete_files(&mut self, subdir: &str, from: u64) -> Result<(), StoreError> {
        assert!(!self.is_metadata_dirty, "only durable metadata makes a file obsolete");
        let name = format_args!("{}/{subdir}", self.dir.display_path());
        let is_obsolete = |name: &String| match patch::parse_range(name) {
            Some((_, through)) => through < self.history_floor,
            None => name.parse().is_ok_and(|first: u64| first < from),
        };
        let names = self.dir.list_files(subdir).io_context(name, "listing")?;
        let obsolete = names.into_iter().filter(is_obsolete).map(|name| format!("{subdir}/{name}"));
        let not_yet_queued: Vec<_> = obsolete.filter(|path| !self.obsolete_files.contains(path)).collect();
        self.obsolete_files.extend(not_yet_queued);
        Ok(())
    }

    /// Does the work that can wait until the callbacks have run: deletes one obsolete file, and writes and syncs the
    /// history if enough of it is waiting.
    pub(crate) fn run_maintenance(&mut self) {
        if self.shared.check().is_err() {
            self.obsolete_files.clear();
            return;
        }
        let mut outcome = Ok(());
        if let Some(path) = self.obsolete_files.pop_front() {
            let name = format_args!("{}/{path}", self.dir.display_path());
            outcome = match self.dir.remove(&path) {
                // A read may have renamed a damaged patch meanwhile.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
                removed => removed.io_context(name, "removing"),
            };
        }
        if lock(&self.shared.history).is_write_due() {
            outcome = outcome.and_then(|()| self.history_files.write_pending(&*self.dir, &self.shared.history));
        }
        if let Err(error) = outcome.and_then(|()| self.sync_history_if_due()) {
            self.fail(error);
        }
    }

    /// Syncs the history in the background, and applies its size limit after each sync.
    fn sync_history_if_due(&mut self) -> Result<(), StoreError> {
        if !self.history_files.sync_if_due(&*self.dir, &mut self.log.metadata)? {
            return Ok(());
        }

        let previous_first_frame = self.log.metadata.history_first_frame;
        self.limit_history();
        // A segment can be deleted only after the metadata that makes it obsolete has been written.
        self.is_metadata_dirty |= self.log.metadata.history_first_frame > previous_first_frame;
        self.commit()
    }
}

/// Runs each callback with its result.
pub(crate) fn run_callbacks(completions: Completions) {
    for (done, outcome) in completions {
        done(outcome);
    }
}
