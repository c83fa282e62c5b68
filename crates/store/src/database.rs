//! Opens sled, and reads the rows that directories of older formats keep in it.

use std::fs::{self, File};
use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::thread;
use std::time::Duration;

use crate::disk::Database;

/// The rows of a folder of format 2.
pub(crate) struct Rows(sled::Db);

impl Rows {
    pub(crate) fn open(folder: &Path) -> io::Result<Self> {
        // A leftover of an interrupted open would be taken for a damaged file.
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().ends_with(".generating") {
                fs::remove_file(entry.path())?;
            }
        }
        // sled is about to note, in a file that it does sync, how far the database goes. After a process ended
        // without a sync that tail is only in the kernel's memory; without this, a power loss would take it away
        // and leave the note.
        let sync = || File::open(folder.join("db"))?.sync_all();
        sync()?;
        let config = sled::Config::new()
            .path(folder)
            .flush_every_ms(None)
            .cache_capacity(8 << 20)
            .mode(sled::Mode::HighThroughput);
        let rows = open(&config)?;
        // Opening writes a little, and an older program may have to read it.
        sync()?;
        File::open(folder)?.sync_all()?;
        Ok(Self(rows))
    }
}

#[expect(clippy::disallowed_methods, reason = "a bounded wait on the real disk")]
pub(crate) fn open(config: &sled::Config) -> io::Result<sled::Db> {
    let mut attempts = 0;
    loop {
        // sled panics on some damage. The process ends either way; where panics unwind, the message says what
        // to do.
        match unwound(|| config.open().map_err(into_io)) {
            // Our own lock is held, so this is a store of this process whose sled threads have not quite ended:
            // sled drops its lock with the last of them.
            Err(error) if is_locked(&error) && attempts < 200 => {
                attempts += 1;
                thread::sleep(Duration::from_millis(10));
            }
            outcome => return outcome,
        }
    }
}

fn is_locked(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
        || error.to_string().contains("could not acquire lock")
}

pub(crate) fn into_io(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(error) => error,
        sled::Error::Corruption { .. } => damaged("the database reports corruption"),
        other => io::Error::other(other.to_string()),
    }
}

fn damaged(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

fn unwound<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    panic::catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|_| Err(damaged("the database cannot be read")))
}

impl Database for Rows {
    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        unwound(|| {
            for row in self.0.range(from..) {
                let (key, value) = row.map_err(into_io)?;
                if !visit(&key, &value) {
                    break;
                }
            }
            Ok(())
        })
    }
}
