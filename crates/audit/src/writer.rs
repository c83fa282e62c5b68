//! Moves audit records to storage through a bounded buffer and a single writer task.
//!
//! A request adds its record to the buffer and continues, and the task writes all buffered records together a moment
//! later. If the operator has configured records as *required*, the request instead waits until its record is in the
//! file. If the buffer is full, the request waits for space.
//!
//! After a failed write, the task keeps the buffered records and retries every second. Until it succeeds, new requests
//! are rejected if records are required. Otherwise, the records that do not fit in the buffer are dropped and counted.
//!
//! A write that hangs drops nothing. Once it has taken 10 s and requests are waiting for it, the trail reports an error,
//! which makes the node unready. If records are required, new requests are then rejected too.

use std::borrow::Cow;
use std::cell::RefCell;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{mem, str};

use keyrum_consensus::readiness::PROBE_TIMEOUT;
use keyrum_runtime::{lock, spawn};
use keyrum_types::{LogIndex, escape_for_terminal};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::shared_storage::{SharedStorage, closed_error};
use crate::storage::ResumePoint;
use crate::timeline::Timeline;

/// The buffer size at which requests have to wait for space.
const BUFFERED_BYTES_MAX: usize = 8 << 20;

/// The capacity that each thread's scratch buffer keeps between records.
const SCRATCH_CAPACITY_BYTES: usize = 64 << 10;

/// How long records accumulate before they are written as one batch. Required records are written without this delay.
const BATCH_DELAY: Duration = Duration::from_millis(10);

/// The pause before a failed write is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The age at which an operation on the audit file counts as hung. A write to the Raft log has the same limit.
const HUNG_AFTER: Duration = Duration::from_secs(10);
const _: () = assert!(HUNG_AFTER.as_millis() < PROBE_TIMEOUT.as_millis());

/// Audit records are required, and a record cannot be written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the audit record cannot be written: {reason}")]
pub(crate) struct AuditWriteError {
    pub(crate) reason: Arc<str>,
}

/// The progress of the writer task.
#[derive(Debug, Clone, Default)]
struct Progress {
    /// The total number of bytes written to storage since the trail was opened.
    written_bytes: u64,
    /// The reason why writes are currently failing.
    failure: Option<Arc<str>>,
    is_closed: bool,
}

impl Progress {
    fn write_error(&self) -> AuditWriteError {
        let reason = self.failure.clone();
        AuditWriteError { reason: reason.unwrap_or_else(|| closed_error().to_string().into()) }
    }
}

/// The lines that wait for the writer task. `dropped` counts the requests whose records were lost since the last
/// successful write.
#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    /// The total number of bytes added to the buffer since the trail was opened.
    total_bytes: u64,
    dropped: u64,
    closing: bool,
}

/// The state that requests share with the writer task.
struct TrailState {
    buffer: Mutex<Buffer>,
    wake: Notify,
    progress: watch::Sender<Progress>,
    required: bool,
    storage: Arc<SharedStorage>,
}

/// The result of [`Trail::prepare`], which must be passed to [`Trail::submit`].
#[must_use = "the lines may be lost unless they are passed to `Trail::submit`"]
pub(crate) enum PreparedLines {
    /// The lines are in the buffer. They end at this offset in the stream of all buffered bytes.
    Buffered(u64),
    /// The buffer is full, so these lines still have to be added.
    BufferFull(Vec<u8>),
}

/// The buffered writer of a node's audit records. Dropping it aborts the writer task, whereas [`Trail::close`] first
/// writes the buffered records.
pub(crate) struct Trail {
    shared: Arc<TrailState>,
    task: Mutex<Option<JoinHandle<()>>>,
}

impl Trail {
    pub(crate) fn start(storage: Arc<SharedStorage>, required: bool) -> Self {
        let shared = Arc::new(TrailState {
            buffer: Mutex::default(),
            wake: Notify::new(),
            progress: watch::Sender::default(),
            required,
            storage,
        });
        let task = spawn(run_writer(shared.clone()));
        Self { shared, task: Mutex::new(Some(task)) }
    }

    /// Returns an error if requests must be rejected, because records are required and cannot be written.
    pub(crate) fn check_writable(&self) -> Result<(), AuditWriteError> {
        if !self.shared.required {
            return Ok(());
        }
        if let Some(reason) = self.hang_reason() {
            return Err(AuditWriteError { reason });
        }
        let current = self.shared.progress.borrow();
        if current.failure.is_some() || current.is_closed { Err(current.write_error()) } else { Ok(()) }
    }

    /// Returns the reason if an operation on the storage hangs.
    fn hang_reason(&self) -> Option<Arc<str>> {
        if self.shared.storage.busy_for() < HUNG_AFTER {
            return None;
        }
        Some(
            format!("a write to the audit file has waited more than {} s; check its disk", HUNG_AFTER.as_secs()).into(),
        )
    }

    /// If writes are failing, or hang and hold up requests, returns a message with the reason and the effect on requests.
    pub(crate) fn error_message(&self) -> Option<String> {
        let hang_reason = self.hang_reason();
        if !self.shared.required
            && let Some(reason) = &hang_reason
            && lock(&self.shared.buffer).bytes.len() >= BUFFERED_BYTES_MAX
        {
            return Some(format!("audit records cannot be written ({reason}): the buffer is full, so requests wait"));
        }

        let failure = self.shared.progress.borrow().failure.clone();
        let reason = match hang_reason {
            Some(reason) if self.shared.required => reason,
            _ => failure?,
        };
        let effect = match (self.shared.required, lock(&self.shared.buffer).dropped) {
            (true, _) => "requests are rejected until records can be written again".to_owned(),
            (false, 0) => "requests are still served, and records will be lost when the buffer is full".to_owned(),
            (false, lost) => {
                format!("requests are still served, and the records of {lost} requests are lost")
            }
        };
        Some(format!("audit records cannot be written ({reason}): {effect}"))
    }

    /// Like [`error_message`](Self::error_message), but first tests the storage if records are required. An idle trail
    /// would otherwise not notice a failure or a hang.
    pub(crate) async fn probe(&self) -> Option<String> {
        // Behind a hung operation, a probe would only block another thread.
        if !self.shared.required || self.hang_reason().is_some() {
            return self.error_message();
        }

        let probed = timeout(PROBE_TIMEOUT, self.shared.storage.run(|storage| storage?.probe())).await;
        let reason = match probed {
            Ok(result) => result.err().map(|error| error.to_string()),
            Err(_) => Some(format!("no response within {} s", HUNG_AFTER.as_secs())),
        };
        let failure = reason.map(|reason| format!("a test of the audit file failed ({reason}); check its disk"));
        self.error_message().or(failure)
    }

    /// Adds prepared lines to the buffer if they are not yet in it. If records are required, also waits until the lines
    /// are in the file.
    pub(crate) async fn submit(&self, lines: PreparedLines) -> Result<(), AuditWriteError> {
        let end = match lines {
            PreparedLines::Buffered(end) => Ok(end),
            PreparedLines::BufferFull(lines) => self.buffer_when_space(&lines).await,
        };
        match (self.shared.required, end) {
            (true, Ok(end)) => self.wait_until_written(end).await,
            (true, Err(write_error)) => Err(write_error),
            (false, _) => Ok(()),
        }
    }

    /// Calls `write` to produce complete lines in a reusable thread-local buffer, and adds them to the trail's buffer
    /// if it has space. Pass the result to [`Trail::submit`].
    pub(crate) fn prepare(&self, write: impl FnOnce(&mut Vec<u8>)) -> PreparedLines {
        thread_local! {
            static LINES: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
        }
        LINES.with_borrow_mut(|lines| {
            lines.clear();
            write(lines);
            let prepared = match self.try_buffer(lines) {
                Some(end) => PreparedLines::Buffered(end),
                None => PreparedLines::BufferFull(lines.clone()),
            };
            // Release the memory of an unusually large record, such as a record with a long policy or many keys.
            lines.shrink_to(SCRATCH_CAPACITY_BYTES);
            prepared
        })
    }

    /// Adds lines to the buffer, and returns their end offset in the stream of all buffered bytes. Returns `None` if
    /// the buffer is full.
    fn try_buffer(&self, lines: &[u8]) -> Option<u64> {
        let lines = &escape_lines(lines);
        let mut buffer = lock(&self.shared.buffer);
        if buffer.bytes.len() >= BUFFERED_BYTES_MAX {
            return None;
        }
        let was_empty = buffer.bytes.is_empty();
        let end = add_to_buffer(&mut buffer, lines);
        drop(buffer);
        if was_empty {
            self.shared.wake.notify_one();
        }
        Some(end)
    }

    /// Adds lines to the buffer even if it is full, and waits until they are in the file, however long that takes.
    /// Returns `false` if the trail was closed first.
    pub(crate) async fn write_and_wait(&self, lines: &[u8]) -> bool {
        let mut progress = self.shared.progress.subscribe();
        let lines = &escape_lines(lines);
        let end = {
            let mut buffer = lock(&self.shared.buffer);
            add_to_buffer(&mut buffer, lines)
        };
        self.shared.wake.notify_one();
        let result = progress.wait_for(|current| current.written_bytes >= end || current.is_closed).await;
        result.is_ok_and(|current| current.written_bytes >= end)
    }

    /// Waits for space in the buffer, adds the lines and returns their end offset. Drops the lines and returns an error
    /// if the buffer is full and cannot be written out.
    async fn buffer_when_space(&self, lines: &[u8]) -> Result<u64, AuditWriteError> {
        // Subscribe before the first attempt, so that no progress update is missed.
        let mut progress = self.shared.progress.subscribe();
        loop {
            if let Some(end) = self.try_buffer(lines) {
                return Ok(end);
            }
            let failure = {
                let current = progress.borrow_and_update();
                (current.is_closed || current.failure.is_some()).then(|| current.write_error())
            };
            if let Some(write_error) = failure {
                lock(&self.shared.buffer).dropped += 1;
                return Err(write_error);
            }
            // This cannot fail, because the trail owns the sender.
            let _ = progress.changed().await;
        }
    }

    /// Waits until the buffered bytes up to the offset `end` are in the file. Returns an error if writing fails first.
    async fn wait_until_written(&self, end: u64) -> Result<(), AuditWriteError> {
        let mut progress = self.shared.progress.subscribe();
        let is_finished =
            |current: &Progress| current.written_bytes >= end || current.failure.is_some() || current.is_closed;
        let current = progress.wait_for(is_finished).await;
        let current = current.expect("the trail owns the progress sender, so the channel is open");
        if current.written_bytes >= end { Ok(()) } else { Err(current.write_error()) }
    }

    /// Waits until the lines that are now in the buffer are in the file, or writing fails.
    pub(crate) async fn flush(&self) {
        let end = lock(&self.shared.buffer).total_bytes;
        let _ = self.wait_until_written(end).await;
    }

    /// Waits until a write fails or the trail is closed.
    pub(crate) async fn wait_for_failure(&self) -> AuditWriteError {
        let mut progress = self.shared.progress.subscribe();
        let failed = progress.wait_for(|current| current.failure.is_some() || current.is_closed);
        failed.await.expect("the trail owns the progress sender, so the channel is open").write_error()
    }

    /// Saves a checkpoint, which states that the records up to the log index `through` have been written.
    pub(crate) async fn save_checkpoint(&self, timeline: &Timeline, through: LogIndex) {
        let timeline = timeline.clone();
        // A closed trail has saved its last checkpoint.
        let saved = self
            .shared
            .storage
            .run(move |storage| storage.map_or(Ok(()), |storage| storage.save_checkpoint(timeline, through)));
        if let Err(error) = saved.await {
            // The previous checkpoint remains. If the records could not be synced, the next append retries that.
            tracing::warn!(%error, "cannot save the Raft log index up to which audit records have been written");
        }
    }

    /// Replaces the timeline of the last checkpoint. After a failure, the next checkpoint does so.
    pub(crate) async fn update_timeline(&self, timeline: &Timeline) {
        let timeline = timeline.clone();
        if let Err(error) = self.shared.storage.run(move |storage| storage?.update_timeline(timeline)).await {
            tracing::warn!(%error, "cannot save this node's start number in the checkpoint of its audit trail");
        }
    }

    /// Returns the last checkpoint, and the IDs of the records after it.
    pub(crate) async fn resume(&self) -> io::Result<ResumePoint> {
        self.shared.storage.run(|storage| storage?.resume()).await
    }

    /// Writes the buffered records if possible, stops the writer task and releases the storage.
    pub(crate) async fn close(&self) {
        lock(&self.shared.buffer).closing = true;
        self.shared.wake.notify_one();
        let task = lock(&self.task).take();
        if let Some(task) = task {
            // If the task panicked, the panic has already been reported.
            let _ = task.await;
        }
        self.shared.storage.close().await;
    }
}

impl Drop for Trail {
    fn drop(&mut self) {
        if let Some(task) = lock(&self.task).take() {
            task.abort();
        }
    }
}

/// Escapes the characters that a terminal would interpret or hide, which callers can put in names. The lines still
/// parse to the same JSON.
fn escape_lines(lines: &[u8]) -> Cow<'_, [u8]> {
    // A fold without an early exit lets the compiler check many bytes per instruction.
    let is_ascii = lines.iter().fold(true, |all, &byte| all & (byte < 0x7f));
    if is_ascii {
        return lines.into();
    }
    match str::from_utf8(lines).map(escape_for_terminal) {
        Ok(Cow::Owned(escaped)) => escaped.into_bytes().into(),
        Ok(Cow::Borrowed(_)) | Err(_) => lines.into(),
    }
}

/// Appends lines to the buffer, and returns their end offset in the stream of all buffered bytes.
fn add_to_buffer(buffer: &mut Buffer, lines: &[u8]) -> u64 {
    buffer.bytes.extend_from_slice(lines);
    buffer.total_bytes += lines.len() as u64;
    buffer.total_bytes
}

/// Writes the buffer to storage in batches until the trail is closed.
async fn run_writer(shared: Arc<TrailState>) {
    // Two vectors take turns as the buffer, so that a batch needs no allocation.
    let mut spare = Vec::new();
    loop {
        let (has_records, closing) = {
            let buffer = lock(&shared.buffer);
            (!buffer.bytes.is_empty(), buffer.closing)
        };
        if !has_records {
            if closing {
                break;
            }
            shared.wake.notified().await;
            continue;
        }
        if !shared.required && !closing {
            sleep(BATCH_DELAY).await;
        }

        let lines = mem::replace(&mut lock(&shared.buffer).bytes, mem::take(&mut spare));
        let written = shared.storage.run(move |storage| (storage.and_then(|storage| storage.append(&lines)), lines));
        let (result, lines) = written.await;

        match result {
            Ok(()) => {
                let dropped = mem::take(&mut lock(&shared.buffer).dropped);
                shared.progress.send_modify(|progress| {
                    if progress.failure.take().is_some() {
                        tracing::warn!(dropped, "audit records can be written again");
                    }
                    progress.written_bytes += lines.len() as u64;
                });
                spare = lines;
                spare.clear();
            }
            Err(error) => {
                {
                    let mut buffer = lock(&shared.buffer);
                    // Put the unwritten lines back, ahead of those that arrived during the write.
                    let newer = mem::replace(&mut buffer.bytes, lines);
                    buffer.bytes.extend_from_slice(&newer);
                }

                let hint = match error.kind() {
                    io::ErrorKind::FileTooLarge => "; check the file size limit with `ulimit -f`",
                    _ => "",
                };
                let reason: Arc<str> = format!("{error}{hint}").into();
                shared.progress.send_modify(|progress| {
                    if progress.failure.is_none() {
                        tracing::error!(%reason, "audit records cannot be written");
                    }
                    progress.failure = Some(reason);
                });

                if closing {
                    let lost = lock(&shared.buffer).bytes.len();
                    tracing::error!(bytes = lost, "audit records were lost");
                    break;
                }
                sleep(RETRY_DELAY).await;
            }
        }
    }

    shared.progress.send_modify(|progress| progress.is_closed = true);
}

#[cfg(test)]
mod tests {
    use std::fs;

    use keyrum_runtime::Blocking;

    use super::*;
    use crate::file::{Rotation, TrailFile};

    /// A rotation that starts a new file for every append.
    const ONE_LINE: Rotation = Rotation { file_bytes_max: 1, files_max: 9 };

    const REQUIRED: bool = true;
    const NOT_REQUIRED: bool = false;

    async fn put(trail: &Trail, lines: &[u8]) -> Result<(), AuditWriteError> {
        let lines = trail.prepare(|to| to.extend_from_slice(lines));
        trail.submit(lines).await
    }

    fn start(dir: &std::path::Path, required: bool) -> Trail {
        let sync = false;
        let file = TrailFile::open(dir, "n", ONE_LINE, sync).unwrap();
        Trail::start(SharedStorage::new(Box::new(file), Box::new(|| ()), Blocking::Threads), required)
    }

    /// Catches three bugs with required records: a response before its record is in the file, a request that is
    /// accepted while writes fail, and a trail that does not recover afterwards.
    #[tokio::test(start_paused = true)]
    async fn required_records_are_written_or_the_request_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let trail_dir = dir.path().join("trail");
        let trail = start(&trail_dir, REQUIRED);
        let current = trail_dir.join("n.jsonl");
        put(&trail, b"1\n").await.unwrap();
        assert_eq!(fs::read(&current).unwrap(), b"1\n");

        // The next line needs a new file, which cannot be created without the directory.
        fs::remove_dir_all(&trail_dir).unwrap();
        let error = put(&trail, b"2\n").await.unwrap_err();
        assert!(error.to_string().contains("audit directory is missing"), "{error}");
        assert_eq!(trail.check_writable(), Err(error));

        // Once the directory and the file are back, the retry writes the failed record together with the new one.
        fs::create_dir(&trail_dir).unwrap();
        fs::write(&current, "1\n").unwrap();
        assert!(trail.write_and_wait(b"3\n").await);
        trail.check_writable().unwrap();
        trail.close().await;
        let all = ["n.1.jsonl", "n.jsonl"].map(|name| fs::read_to_string(trail_dir.join(name)).unwrap());
        assert_eq!(all, ["1\n", "2\n3\n"], "the record of the rejected request must be written after recovery");
        assert!(trail.check_writable().is_err());
    }

    /// Catches a record with characters that a terminal would interpret, or that hide other characters from a reader.
    #[tokio::test(start_paused = true)]
    async fn terminal_control_characters_are_escaped() {
        let dir = tempfile::tempdir().unwrap();
        let trail = start(dir.path(), NOT_REQUIRED);
        let line = "{\"a\":\"\u{9b}2J\u{202e}\u{e9}\"}\n";
        put(&trail, line.as_bytes()).await.unwrap();
        assert!(trail.write_and_wait(line.as_bytes()).await);
        trail.close().await;
        let files = fs::read_dir(dir.path()).unwrap();
        let text = |file: std::io::Result<fs::DirEntry>| fs::read_to_string(file.unwrap().path());
        let written: String = files.map(|file| text(file).unwrap()).collect();
        assert_eq!(written, "{\"a\":\"\\u009b2J\\u202e\u{e9}\"}\n".repeat(2));
    }

    /// Catches requests that block forever, or a buffer that grows without bound, while writes fail and records are not
    /// required.
    #[tokio::test(start_paused = true)]
    async fn records_that_are_not_required_are_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let trail_dir = dir.path().join("trail");
        let trail = start(&trail_dir, NOT_REQUIRED);
        put(&trail, b"1\n").await.unwrap();
        // An empty write waits until the earlier records are in the file.
        assert!(trail.write_and_wait(b"").await);
        fs::remove_dir_all(&trail_dir).unwrap();
        let line = vec![b'x'; 1 << 20];
        for _ in 0..20 {
            put(&trail, &line).await.unwrap();
        }
        let buffer = lock(&trail.shared.buffer);
        assert!(buffer.bytes.len() <= BUFFERED_BYTES_MAX + line.len());
        assert!(buffer.dropped > 0);
    }

    /// Catches a probe that passes without the audit directory, leaves something behind, or tests optional records.
    #[tokio::test(start_paused = true)]
    async fn a_probe_finds_the_failure_of_an_idle_trail() {
        for required in [true, false] {
            let parent = tempfile::tempdir().unwrap();
            let dir = parent.path().join("trail");
            let trail = start(&dir, required);
            assert_eq!(trail.probe().await, None);
            assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
            assert_eq!(fs::read(dir.join("n.jsonl")).unwrap(), b"");

            fs::remove_dir_all(&dir).unwrap();
            assert_eq!(trail.probe().await.is_some(), required);
            fs::create_dir(&dir).unwrap();
            assert_eq!(trail.probe().await, None);
        }
    }

    /// Catches a probe that passes, or never returns, while the volume of an idle trail hangs.
    #[tokio::test(start_paused = true)]
    async fn a_probe_finds_the_hang_of_an_idle_trail() {
        // Every operation blocks until `release` is dropped.
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (released, has_begun) = (Mutex::new(released), Arc::new(Notify::new()));
        let begun = has_begun.clone();
        let wait_if_hung = Box::new(move || {
            begun.notify_one();
            let _ = lock(&released).recv();
        });
        let storage = SharedStorage::new(Box::new(crate::MemoryTrail::default()), wait_if_hung, Blocking::Threads);
        let required = true;
        let trail = Trail::start(storage, required);

        let pass_time = async {
            has_begun.notified().await;
            tokio::time::advance(PROBE_TIMEOUT + Duration::from_millis(1)).await;
        };
        let (error, ()) = tokio::join!(trail.probe(), pass_time);
        assert!(error.unwrap().contains("has waited more than 10 s"));
        drop(release);
    }

    /// Catches a hung audit file that leaves the node ready while requests wait for it, one that makes it unready while
    /// requests are still served, and records that the hang loses.
    #[tokio::test(start_paused = true)]
    async fn a_hung_write_is_an_error_once_it_holds_up_requests() {
        for required in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let sync = false;
            let file = TrailFile::open(dir.path(), "n", Rotation::default(), sync).unwrap();
            // Every operation blocks until `release` is dropped.
            let (release, released) = std::sync::mpsc::channel::<()>();
            let (released, has_begun) = (Mutex::new(released), Arc::new(Notify::new()));
            let begun = has_begun.clone();
            let wait_if_hung = Box::new(move || {
                begun.notify_one();
                let _ = lock(&released).recv();
            });
            let trail = Trail::start(SharedStorage::new(Box::new(file), wait_if_hung, Blocking::Threads), required);
            let add = |line: &[u8]| assert!(trail.try_buffer(line).is_some());

            add(b"1\n");
            has_begun.notified().await;
            assert_eq!((trail.error_message(), trail.check_writable()), (None, Ok(())));
            tokio::time::advance(HUNG_AFTER).await;
            assert_eq!(trail.error_message().is_some(), required);
            assert_eq!(trail.check_writable().is_err(), required);
            add(&vec![b'\n'; BUFFERED_BYTES_MAX]);
            assert!(trail.error_message().unwrap().contains("has waited more than 10 s"));

            drop(release);
            assert!(trail.write_and_wait(b"2\n").await);
            assert_eq!((trail.error_message(), trail.check_writable()), (None, Ok(())));
            assert_eq!(fs::read(dir.path().join("n.jsonl")).unwrap().len(), BUFFERED_BYTES_MAX + 4);
        }
    }
}
