//! The trace, which lists everything that happens in a run, in order, one line per event.
//!
//! Two runs with the same seed write the same bytes. The trace contains the simulator's actions and observations, the
//! nodes' log messages at level info and above, and, every simulated second, a checksum of all network traffic.
//!
//! A line has the simulated time in seconds, a source and a message:
//!
//! ```text
//!     5.120 node-2    crashes, unsynced writes: KeepAll
//! ```
//!
//! The simulator writes its own lines with `Trace::line`. The nodes log through `tracing`, whose subscriber must be
//! thread-safe and so cannot hold the `Trace`. `TraceSubscriber` therefore collects their messages in a `LogBuffer`,
//! and they are written with the source `says`, before the next line or at the end of the main loop's step.

use std::cell::RefCell;
use std::fmt::{self, Write as _};
use std::io::Write;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use keyrum_lab::checksum::Checksum;
use keyrum_runtime::lock;
use tracing::field::{Field, Visit};
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::clock_and_entropy::SimTime;

/// Writes the trace. Clones share the trace.
#[derive(Clone)]
pub(crate) struct Trace(Rc<RefCell<TraceWriter>>);

struct TraceWriter {
    time: SimTime,
    /// The destination of the lines. Without one, they are only counted and added to the checksum.
    output: Option<Box<dyn Write>>,
    /// The first error of `output`, after which nothing more is written to it.
    write_error: Option<std::io::Error>,
    checksum: Checksum,
    lines: u64,
    messages: LogBuffer,
}

/// The log messages of the code under test that have not been written to the trace yet.
#[derive(Clone, Default)]
pub(crate) struct LogBuffer(Arc<Mutex<Vec<String>>>);

impl Trace {
    pub(crate) fn new(time: SimTime, output: Option<Box<dyn Write>>) -> Self {
        Self(Rc::new(RefCell::new(TraceWriter {
            time,
            output,
            write_error: None,
            checksum: Checksum::default(),
            lines: 0,
            messages: LogBuffer::default(),
        })))
    }

    /// Returns the buffer that collects the log messages of the code under test.
    pub(crate) fn log_buffer(&self) -> LogBuffer {
        self.0.borrow().messages.clone()
    }

    /// Writes one line with the current time, the source and a message.
    pub(crate) fn line(&self, source: &str, message: impl fmt::Display) {
        let mut writer = self.0.borrow_mut();
        writer.write_buffered_logs();
        writer.write(source, &message);
    }

    /// Writes the buffered log messages, with the current time. They have no time of their own, so call this before
    /// simulated time advances.
    pub(crate) fn flush(&self) {
        self.0.borrow_mut().write_buffered_logs();
    }

    /// Writes the buffered log messages. Returns the number of lines in the trace and their checksum. Fails if a line
    /// could not be written to the output, which `line` does not report.
    pub(crate) fn finish(&self) -> std::io::Result<(u64, u64)> {
        let mut writer = self.0.borrow_mut();
        writer.write_buffered_logs();
        if let Some(output) = &mut writer.output {
            output.flush()?;
        }

        match writer.write_error.take() {
            Some(error) => Err(error),
            None => Ok((writer.lines, writer.checksum.value())),
        }
    }
}

impl TraceWriter {
    fn write_buffered_logs(&mut self) {
        let waiting = std::mem::take(&mut *lock(&self.messages.0));
        for message in waiting {
            self.write("says", &message);
        }
    }

    fn write(&mut self, source: &str, message: &dyn fmt::Display) {
        let ms = self.time.ms();
        let line = format!("{:>5}.{:03} {source:<9} {message}\n", ms / 1000, ms % 1000);
        self.checksum.add(line.as_bytes());
        self.lines += 1;

        if let Some(output) = &mut self.output
            && self.write_error.is_none()
            && let Err(error) = output.write_all(line.as_bytes())
        {
            self.write_error = Some(error);
        }
    }
}

/// A `tracing` subscriber that collects the log messages of the code under test for the trace.
pub(crate) struct TraceSubscriber(pub(crate) LogBuffer);

impl TraceSubscriber {
    /// Returns whether this is a log message of Keyrum's own crates, at level info or above. Spans are ignored.
    fn accepts(metadata: &Metadata<'_>) -> bool {
        // In `tracing`, a more severe level compares as smaller.
        metadata.is_event() && *metadata.level() <= Level::INFO && metadata.target().starts_with("keyrum")
    }
}

impl Subscriber for TraceSubscriber {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if Self::accepts(metadata) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        Self::accepts(metadata)
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        // `accepts` rejects all spans, so any valid ID will do.
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut text = event.metadata().level().to_string();
        event.record(&mut FieldFormatter(&mut text));
        let LogBuffer(messages) = &self.0;
        lock(messages).push(text);
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

/// Appends the fields of a log message to a string.
struct FieldFormatter<'a>(&'a mut String);

impl Visit for FieldFormatter<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a string cannot fail.
        let _ = match field.name() {
            "message" => write!(self.0, " {value:?}"),
            // No seed controls a TLS certificate or its temporary directory.
            "certificate" | "fingerprint" => Ok(()),
            name => write!(self.0, " {name}={value:?}"),
        };
    }
}
