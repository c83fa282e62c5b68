//! The one writer of a store: takes requests in order and lets those that wait share a record and its sync.

use std::collections::VecDeque;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use keyrum_types::LogIndex;
use keyrum_types::planted::{self, Bug};

use crate::StoreError;
use crate::budget::Retention;
use crate::disk::Folder;
use crate::error::Of;
use crate::history::patch;
use crate::journal::{HISTORY, LOG};
use crate::log::Log;
use crate::mutex::lock;
use crate::ranges::IndexRange;
use crate::record::Named;
use crate::row::{AppendDone, LogRow};
use crate::shared::Shared;

/// How long after an append the mark covers it, whether or not more appends follow.
const MARK_LAG_MAX: Duration = Duration::from_secs(1);
/// Requests that share a sync at most.
const GROUP_REQUESTS_MAX: usize = 4096;
/// Rows that share a record, beyond the last one's size.
const RECORD_BYTES_MAX: usize = 16 << 20;
/// The history is synced once so much of it was written: all at once would hold appends up.
const HISTORY_BYTES_MAX: u64 = 256 << 10;

/// What the writer is asked for. Checked against the log's range before it is queued.
pub(crate) enum Request {
    Append {
        rows: Vec<LogRow>,
        last_id: Vec<u8>,
        /// As it was known when the rows were queued, so it names none after them.
        committed: Option<Vec<u8>>,
    },
    Truncate {
        last: Option<Named>,
    },
    Purge {
        index: LogIndex,
        id: Vec<u8>,
    },
    Reset {
        index: LogIndex,
        id: Vec<u8>,
    },
    Vote(Vec<u8>),
    Record {
        name: String,
        bytes: Vec<u8>,
    },
    RemoveRecord(String),
    CutHistory {
        begins: LogIndex,
    },
    SkipHistory(IndexRange),
    /// Makes the history so far durable.
    Flush,
    NoteSnapshot(LogIndex),
    Close,
}

/// A request with what to call when it is durable, or failed.
pub(crate) struct Queued {
    pub(crate) request: Request,
    pub(crate) done: AppendDone,
}

/// Answers to hand out once no lock is held.
pub(crate) type Answers = Vec<(AppendDone, Result<(), StoreError>)>;

pub(crate) struct Writer {
    folder: Arc<dyn Folder>,
    shared: Arc<Shared>,
    log: Log,
    /// Whether the log's state is to be written.
    changed: bool,
    /// Whether there are rows that the mark does not cover.
    unconfirmed: bool,
    /// When the mark must cover them.
    mark_due: Option<Instant>,
    /// Appended rows that are not written yet.
    run: Vec<LogRow>,
    run_bytes: usize,
    run_id: Vec<u8>,
    committed: Option<Vec<u8>>,
    /// Files that are no longer needed; removed one by one.
    garbage: VecDeque<String>,
    /// The history's floor as of `log.state`.
    history_floor: LogIndex,
    waiting: Vec<AppendDone>,
    answers: Answers,
}

impl Writer {
    pub(crate) fn new(
        folder: Arc<dyn Folder>,
        shared: Arc<Shared>,
        log: Log,
        committed: Option<Vec<u8>>,
    ) -> Self {
        let history_floor = lock(&shared.history).coverage.floor();
        Self {
            folder,
            shared,
            log,
            changed: false,
            unconfirmed: false,
            mark_due: None,
            run: Vec::new(),
            run_bytes: 0,
            run_id: Vec::new(),
            committed,
            garbage: VecDeque::new(),
            history_floor,
            waiting: Vec::new(),
            answers: Vec::new(),
        }
    }

    /// The writer's thread: blocks while there is nothing to do, ends with `Close` or when the
    /// store is gone.
    pub(crate) fn run(mut self, requests: &mpsc::Receiver<Queued>) {
        let mut group = Vec::new();
        while let Some(first) = self.next_request(requests) {
            group.push(first);
            while group.len() < GROUP_REQUESTS_MAX
                && let Ok(next) = requests.try_recv()
            {
                group.push(next);
            }
            let closing = group
                .iter()
                .any(|queued| matches!(queued.request, Request::Close));
            let answers = self.group(group.drain(..));
            if closing {
                // Whoever waits for the close may open the folder at once.
                drop(self);
                answer(answers);
                return;
            }
            answer(answers);
            self.tidy();
        }
    }

    /// Waits for a request; `None` when the store is gone.
    fn next_request(&mut self, requests: &mpsc::Receiver<Queued>) -> Option<Queued> {
        loop {
            let wait = match (self.advance_mark(), self.garbage.is_empty()) {
                (_, false) => Duration::ZERO,
                (Some(wait), true) => wait,
                (None, true) => return requests.recv().ok(),
            };
            match requests.recv_timeout(wait) {
                Ok(request) => return Some(request),
                Err(mpsc::RecvTimeoutError::Disconnected) => return None,
                Err(mpsc::RecvTimeoutError::Timeout) => self.tidy(),
            }
        }
    }

    /// Writes the mark if it is due. Returns the time until it is due, or `None` if it covers the whole log.
    fn advance_mark(&mut self) -> Option<Duration> {
        if self.unconfirmed {
            #[expect(
                clippy::disallowed_methods,
                reason = "only a real disk has a writer thread"
            )]
            let now = Instant::now();
            let due = *self.mark_due.get_or_insert(now + MARK_LAG_MAX);
            if now < due {
                return Some(due - now);
            }
            if let Err(error) = self.shared.check().and_then(|()| self.log.confirm()) {
                self.fail(error);
            }
        }
        (self.unconfirmed, self.mark_due) = (false, None);
        None
    }

    /// Handles requests that share a sync. The answers are for the caller to give.
    pub(crate) fn group(&mut self, requests: impl Iterator<Item = Queued>) -> Answers {
        for Queued { request, done } in requests {
            let outcome = self.shared.check().and_then(|()| self.handle(request));
            self.waiting.push(done);
            if let Err(error) = outcome {
                self.fail(error);
            }
        }
        match self.shared.check().and_then(|()| self.commit()) {
            Ok(()) => {
                let done = self.waiting.drain(..).map(|done| (done, Ok(())));
                self.answers.extend(done);
            }
            Err(error) => self.fail(error),
        }
        std::mem::take(&mut self.answers)
    }

    fn fail(&mut self, error: StoreError) {
        let error = self.shared.poison(error);
        (self.run, self.run_bytes, self.changed) = (Vec::new(), 0, false);
        self.garbage.clear();
        let failed = self
            .waiting
            .drain(..)
            .map(|done| (done, Err(error.clone())));
        self.answers.extend(failed);
    }

    fn handle(&mut self, request: Request) -> Result<(), StoreError> {
        match request {
            Request::Append {
                mut rows,
                last_id,
                committed,
            } => {
                if !rows.is_empty() {
                    self.run_bytes += rows.iter().map(|row| row.bytes.len()).sum::<usize>();
                    self.run.append(&mut rows);
                    (self.run_id, self.committed) = (last_id, committed);
                }
                if self.run_bytes >= RECORD_BYTES_MAX {
                    self.write(false)?;
                }
                return Ok(());
            }
            Request::Vote(vote) => {
                self.log.state.vote = Some(vote);
                if planted::is(Bug::VoteNotSynced) {
                    lock(&self.shared.view)
                        .state
                        .vote
                        .clone_from(&self.log.state.vote);
                    return Ok(());
                }
            }
            Request::Record { name, bytes } => {
                self.log.state.named.insert(name, bytes);
            }
            Request::RemoveRecord(name) => {
                self.log.state.named.remove(&name);
            }
            Request::Truncate { last } => {
                self.write(false)?;
                // With nothing left the log ends where it was purged.
                self.log.state.last = last.or_else(|| self.log.state.purged.clone());
                let last = self.log.state.last_index();
                self.log.journal.places.cut_after(last);
            }
            Request::Purge { index, id } => {
                // History up to here can no longer be made again from the log.
                self.flush_history()?;
                self.log.state.purged = Some((index, id));
            }
            Request::Reset { index, id } => {
                self.write(false)?;
                self.flush_history()?;
                self.log.journal.places.cut_after(Some(index));
                self.log.state.purged = Some((index, id));
                self.log.state.last.clone_from(&self.log.state.purged);
            }
            Request::CutHistory { begins } => {
                lock(&self.shared.history).coverage.trim_before(begins);
                self.flush_history()?;
            }
            Request::SkipHistory(range) => {
                lock(&self.shared.history).coverage.skip(range);
                self.flush_history()?;
            }
            Request::Flush | Request::Close => self.flush_history()?,
            Request::NoteSnapshot(index) => {
                self.log.state.snapshot = self.log.state.snapshot.max(Some(index));
                if let Retention::Entries(count) = self.shared.budget.retention {
                    return self.handle(Request::CutHistory {
                        begins: (index + 1).saturating_sub(count),
                    });
                }
            }
        }
        self.changed = true;
        Ok(())
    }

    /// Makes everything so far durable.
    fn commit(&mut self) -> Result<(), StoreError> {
        if !self.changed {
            return match self.run.is_empty() {
                true => Ok(()),
                false => self.write(false),
            };
        }
        self.write(true)?;
        // A vote that damage makes forgotten would be given twice.
        self.log.confirm()?;
        (self.changed, self.unconfirmed) = (false, false);
        let kept = self.log.forget_purged();
        self.collect(LOG, kept)?;
        self.collect(HISTORY, self.log.state.history_from)
    }

    /// Writes the rows that wait, with the state if `has_state`; durable on return.
    fn write(&mut self, has_state: bool) -> Result<(), StoreError> {
        if self.run.is_empty() && !has_state {
            return Ok(());
        }
        let last = self.run.last().map(|row| row.index);
        {
            // With nothing queued behind these rows the newest one names none after them.
            let view = lock(&self.shared.view);
            if view.last_index() == last.or(self.log.state.last_index()) {
                self.committed.clone_from(&view.committed);
            }
        }
        let id = last.is_some().then_some(&self.run_id[..]);
        self.log.write(
            &*self.folder,
            has_state,
            self.committed.as_deref(),
            id,
            &self.run,
        )?;
        self.run.clear();
        self.run_bytes = 0;
        self.unconfirmed = true;
        if has_state {
            lock(&self.shared.view).state.clone_from(&self.log.state);
        }
        if let Some(last) = last {
            self.shared.written_through(last);
        }
        Ok(())
    }

    /// Writes and syncs the history so far; the log's state speaks of it then.
    fn flush_history(&mut self) -> Result<(), StoreError> {
        let state = &mut self.log.state;
        // Synced without the lock: whoever adds events does not wait.
        let unsynced = lock(&self.shared.history).flush(&*self.folder)?;
        unsynced.sync(&*self.folder, state)?;
        let Shared { budget, index, .. } = &*self.shared;
        budget.refresh(None);
        index.yield_space(budget.spare_bytes());
        let mut history = lock(&self.shared.history);
        // The free space does not include files that are about to be deleted.
        history.trim_to(budget, index.bytes(), self.garbage.is_empty());
        history.describe(state);
        self.history_floor = history.coverage.floor();
        Ok(())
    }

    /// Notes the files of a journal that are not needed, now that the state says so.
    fn collect(&mut self, kind: &str, from: u64) -> Result<(), StoreError> {
        let name = format_args!("{}/{kind}", self.folder.name());
        let is_old = |name: &String| match patch::range_in(name) {
            Some((_, through)) => through < self.history_floor,
            None => name.parse().is_ok_and(|first: u64| first < from),
        };
        let names = self.folder.names(kind).of(name, "listing")?;
        let old = names
            .into_iter()
            .filter(is_old)
            .map(|name| format!("{kind}/{name}"));
        let new: Vec<_> = old.filter(|path| !self.garbage.contains(path)).collect();
        self.garbage.extend(new);
        Ok(())
    }

    /// What can wait until the answers are given: removes a file that is not needed, and syncs the history
    /// before that becomes much.
    pub(crate) fn tidy(&mut self) {
        if self.shared.check().is_err() {
            self.garbage.clear();
            return;
        }
        let mut outcome = Ok(());
        if let Some(path) = self.garbage.pop_front() {
            let name = format_args!("{}/{path}", self.folder.name());
            outcome = self.folder.remove(&path).of(name, "removing");
        }
        if lock(&self.shared.history).unsynced_bytes >= HISTORY_BYTES_MAX {
            let first_file = self.log.state.history_from;
            outcome = outcome.and_then(|()| self.flush_history());
            // A file can be deleted only once the metadata says so.
            self.changed |= self.log.state.history_from > first_file;
            outcome = outcome.and_then(|()| self.commit());
        }
        if let Err(error) = outcome {
            self.fail(error);
        }
    }
}

pub(crate) fn answer(answers: Answers) {
    for (done, outcome) in answers {
        done(outcome);
    }
}
