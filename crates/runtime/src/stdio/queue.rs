//! A bounded queue of messages, and the thread that writes them to one stream.
//!
//! Once the stream accepts writes again, a line takes the place of the dropped messages, and states their number.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::mem;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::write_and_flush;
use crate::lock::lock;

/// Determines when a message is dropped.
#[derive(Clone, Copy)]
pub(super) enum Priority {
    /// The message is dropped if the queue is full.
    Normal,
    /// The message may use a reserve that is as large as the queue, so that a flood does not displace a fatal error.
    High,
}

/// The messages that wait for one stream. The lock is never held during a write.
pub(super) struct Queue {
    state: Mutex<QueueState>,
    bytes_max: usize,
    has_message: Condvar,
    has_progress: Condvar,
}

#[derive(Default)]
struct QueueState {
    messages: VecDeque<Message>,
    bytes: usize,
    /// The number of messages that were dropped after the last queued one.
    dropped_at_end: u64,
    dropped_total: u64,
    /// When the write that is in progress began.
    writing_since: Option<Instant>,
}

struct Message {
    /// The number of messages that were dropped just before this one.
    dropped_before: u64,
    bytes: Vec<u8>,
}

/// Returns the real time.
pub(super) fn now() -> Instant {
    #[expect(clippy::disallowed_methods, reason = "a simulation has no queues, and threads wait in real time")]
    Instant::now()
}

impl Queue {
    /// Starts a thread that writes the messages to `out` until the process exits.
    pub(super) fn start(mut out: Box<dyn Write + Send>, bytes_max: usize) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self {
            state: Mutex::default(),
            bytes_max,
            has_message: Condvar::new(),
            has_progress: Condvar::new(),
        });

        let writer = queue.clone();
        std::thread::Builder::new().name("keyrum-output".to_owned()).spawn(move || writer.write_forever(&mut *out))?;
        Ok(queue)
    }

    /// Queues or drops a message. Never waits for the stream.
    pub(super) fn push(&self, message: &[u8], priority: Priority) {
        let bytes_max = match priority {
            Priority::Normal => self.bytes_max,
            Priority::High => 2 * self.bytes_max,
        };

        let mut state = lock(&self.state);
        if state.bytes >= bytes_max {
            state.dropped_at_end += 1;
            state.dropped_total += 1;
            return;
        }

        let dropped_before = mem::take(&mut state.dropped_at_end);
        state.bytes += message.len();
        state.messages.push_back(Message { dropped_before, bytes: message.to_vec() });
        self.has_message.notify_one();
    }

    /// Returns the number of messages that have been dropped.
    pub(super) fn dropped(&self) -> u64 {
        lock(&self.state).dropped_total
    }

    /// Waits until nothing is left to write. Gives up `timeout` after `began`, or after the start of an older write that
    /// is still in progress.
    pub(super) fn flush(&self, began: Instant, timeout: Duration) {
        let mut state = lock(&self.state);
        while state.has_work() || state.writing_since.is_some() {
            let deadline = state.writing_since.map_or(began, |since| since.min(began)) + timeout;
            let Some(left) = deadline.checked_duration_since(now()) else {
                return;
            };
            (state, _) = self.has_progress.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn write_forever(&self, out: &mut dyn Write) {
        let mut unreported = 0;
        loop {
            let message = self.next_message();

            unreported += message.dropped_before;
            if unreported > 0 && write_and_flush(out, drop_notice(unreported).as_bytes()).is_ok() {
                unreported = 0;
            }

            if write_and_flush(out, &message.bytes).is_err() {
                unreported += 1;
                lock(&self.state).dropped_total += 1;
            }
        }
    }

    /// Ends the previous write, and waits for the next message. If only drops are left to report, the message is empty.
    fn next_message(&self) -> Message {
        let mut state = lock(&self.state);
        state.writing_since = None;
        self.has_progress.notify_all();

        let waited = self.has_message.wait_while(state, |state| !state.has_work());
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        let message = match state.messages.pop_front() {
            Some(message) => message,
            None => Message { dropped_before: mem::take(&mut state.dropped_at_end), bytes: Vec::new() },
        };
        state.bytes -= message.bytes.len();
        state.writing_since = Some(now());
        message
    }
}

impl QueueState {
    fn has_work(&self) -> bool {
        !self.messages.is_empty() || self.dropped_at_end > 0
    }
}

fn drop_notice(count: u64) -> String {
    let messages = if count == 1 { "message was" } else { "messages were" };
    format!(
        "keyrum: {count} log {messages} dropped here, because this output did not accept writes in time; check the \
         program or disk that receives it\n"
    )
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    /// A stream that reports each write, and then waits for the test to send its result.
    struct ManualStream {
        attempts: Sender<String>,
        results: Receiver<io::Result<()>>,
    }

    impl Write for ManualStream {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.attempts.send(String::from_utf8_lossy(bytes).into_owned()).unwrap();
            self.results.recv().map_err(io::Error::other)?.map(|()| bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Returns a queue of 4 bytes whose stream is stalled in its first write.
    fn stalled_queue() -> (Arc<Queue>, Receiver<String>, Sender<io::Result<()>>) {
        let ((attempts, attempted), (finish, results)) = (channel(), channel());
        let queue = Queue::start(Box::new(ManualStream { attempts, results }), 4).unwrap();
        queue.push(b"first", Priority::Normal);
        assert_eq!(attempted.recv().unwrap(), "first");
        (queue, attempted, finish)
    }

    /// Catches a queue that blocks or grows without a limit, drops that are miscounted or reported at the wrong place,
    /// and a fatal error that a full queue drops.
    #[test]
    fn a_full_queue_drops_messages_and_reports_them() {
        let (queue, attempted, finish) = stalled_queue();
        for message in ["aa", "bb", "cc", "dd"] {
            queue.push(message.as_bytes(), Priority::Normal);
        }
        queue.push(b"fatal", Priority::High);
        queue.push(b"ee", Priority::Normal);
        assert_eq!(queue.dropped(), 3);

        (0..6).for_each(|_| finish.send(Ok(())).unwrap());
        queue.flush(now(), LONG);
        assert_eq!(Vec::from_iter(attempted.try_iter()), ["aa", "bb", &drop_notice(2), "fatal", &drop_notice(1)]);
    }

    /// Catches a message that a full disk loses without a trace.
    #[test]
    fn a_failed_write_counts_as_a_drop() {
        let (queue, attempted, finish) = stalled_queue();
        for result in [Err(io::ErrorKind::StorageFull.into()), Ok(()), Ok(())] {
            finish.send(result).unwrap();
        }
        queue.push(b"next", Priority::Normal);

        queue.flush(now(), LONG);
        assert_eq!(Vec::from_iter(attempted.try_iter()), [drop_notice(1).as_str(), "next"]);
        assert_eq!(queue.dropped(), 1);
    }

    /// Catches a flush that waits forever for a stalled stream, or that waits anew for each message.
    #[test]
    fn a_flush_gives_up_on_a_stalled_stream() {
        let (queue, attempted, _finish) = stalled_queue();
        queue.push(b"next", Priority::Normal);

        // The timeout counts from the start of the stalled write, so this does not wait for a day.
        let much_later = now() + Duration::from_secs(86_400);
        queue.flush(much_later, Duration::from_millis(10));
        assert_eq!(attempted.try_iter().count(), 0);
    }
}
