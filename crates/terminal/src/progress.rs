//! Reports the progress of a long operation on standard error.

use std::io::{self, IsTerminal, Write};
use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use keyrum_runtime::lock;
use keyrum_runtime::stdio::StdStream;
use tokio::time::{Instant, sleep_until};

use crate::output;

/// Operations that finish within this time report no progress.
const INITIAL_DELAY: Duration = Duration::from_secs(1);

/// How often the progress line is redrawn on a terminal.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
/// How often a progress line is printed if standard error is not a terminal.
const NON_TERMINAL_INTERVAL: Duration = Duration::from_secs(5);

/// A count of completed items out of a total.
pub struct Progress {
    label: String,
    total: usize,
    done: AtomicUsize,
    current: Mutex<Option<String>>,
}

impl Progress {
    /// Creates a counter for `total` items. `label` follows the numbers, as in `3 of 10 keys of seed.yaml`.
    pub fn new(total: usize, label: String) -> Self {
        Self { label, total, done: AtomicUsize::new(0), current: Mutex::default() }
    }

    /// Counts one more item as completed.
    pub fn step(&self) {
        self.done.fetch_add(1, Ordering::Relaxed);
    }

    /// Sets the number of completed items.
    pub fn set_done(&self, done: usize) {
        self.done.store(done, Ordering::Relaxed);
    }

    /// Names the item that is in progress.
    pub fn working_on(&self, item: String) {
        *lock(&self.current) = Some(item);
    }

    /// Erases the progress line from a terminal, so that other output can follow.
    pub fn clear(&self) {
        if io::stderr().is_terminal() {
            rewrite("");
        }
    }

    fn line(&self) -> String {
        let done = self.done.load(Ordering::Relaxed);
        let line = format!("keyrum: {done} of {} {}", self.total, self.label);
        match &*lock(&self.current) {
            Some(item) => format!("{line} ({item})"),
            None => line,
        }
    }

    /// Runs `work`, and reports the progress until it completes.
    pub async fn report_during<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        let is_terminal = io::stderr().is_terminal();
        let mut next = Instant::now() + INITIAL_DELAY;
        let mut shown = false;

        loop {
            tokio::select! {
                done = &mut work => {
                    if shown && is_terminal {
                        rewrite("");
                    }
                    return done;
                }
                () = sleep_until(next) => {}
            }

            shown = true;
            if is_terminal {
                rewrite(&self.line())
            } else {
                output::print_stderr(&self.line())
            }
            next = Instant::now() + if is_terminal { TERMINAL_INTERVAL } else { NON_TERMINAL_INTERVAL };
        }
    }
}

/// Overwrites the terminal's last line, and ignores all errors.
fn rewrite(line: &str) {
    const ERASE: &str = "\r\x1b[K";
    let _ = StdStream::Err.write_all(format!("{ERASE}{line}").as_bytes());
}
