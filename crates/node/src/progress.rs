//! How far something is that takes long: told on standard error, beside what a command answers.

use std::io::{self, IsTerminal, Write};
use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use keyrum_runtime::lock;
use tokio::time::{Instant, sleep_until};

use crate::output;

/// What is shorter says nothing.
const QUIET: Duration = Duration::from_secs(1);

/// How often the line on a terminal is written anew, and how often another is written elsewhere.
const ON_TERMINAL: Duration = Duration::from_millis(200);
const ELSEWHERE: Duration = Duration::from_secs(5);

/// So many of so many.
pub struct Progress {
    what: String,
    of: usize,
    done: AtomicUsize,
    current: Mutex<Option<String>>,
}

impl Progress {
    /// `what` goes after the numbers: `keys of seed.yaml`.
    pub fn new(of: usize, what: String) -> Self {
        Self {
            what,
            of,
            done: AtomicUsize::new(0),
            current: Mutex::default(),
        }
    }

    /// One more is done.
    pub fn step(&self) {
        self.done.fetch_add(1, Ordering::Relaxed);
    }

    /// So many are done.
    pub fn reached(&self, done: usize) {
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
        let line = format!("keyrum: {done} of {} {}", self.of, self.what);
        match &*lock(&self.current) {
            Some(item) => format!("{line} ({item})"),
            None => line,
        }
    }

    /// Does the work, and tells of it while it lasts.
    pub async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        let terminal = io::stderr().is_terminal();
        let mut next = Instant::now() + QUIET;
        let mut shown = false;
        loop {
            tokio::select! {
                done = &mut work => {
                    if shown && terminal {
                        rewrite("");
                    }
                    return done;
                }
                () = sleep_until(next) => {}
            }
            shown = true;
            match terminal {
                true => rewrite(&self.line()),
                false => output::remark(&self.line()),
            }
            next = Instant::now() + if terminal { ON_TERMINAL } else { ELSEWHERE };
        }
    }
}

/// Writes over the terminal's last line. Nothing depends on it.
fn rewrite(line: &str) {
    const ERASE: &str = "\r\x1b[K";
    let mut out = io::stderr().lock();
    let _ = out.write_all(format!("{ERASE}{line}").as_bytes());
    let _ = out.flush();
}
