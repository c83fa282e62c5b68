//! Opens databases of sled, an embedded key-value store, and reads the sled database in which older releases kept their
//! data (directory format 2).

use std::fs::{self, File};
use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::thread;
use std::time::Duration;

use crate::disk::Database;

const CACHE_BYTES: u64 = 8 << 20;
const LOCK_RETRIES_MAX: u32 = 200;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The sled database of a directory of format 2.
pub(crate) struct SledDatabase(sled::Db);

impl SledDatabase {
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        // sled would mistake a file left by an interrupted open for a corrupt file.
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().ends_with(".generating") {
                fs::remove_file(entry.path())?;
            }
        }

        // sled is about to record the database's length in a file that it syncs. If the previous process exited without
        // a sync, the end of the database is only in the page cache. Sync it first, or a power loss could keep the
        // recorded length and lose the data.
        let sync = || File::open(dir.join("db"))?.sync_all();
        sync()?;

        let config = sled::Config::new()
            .path(dir)
            .flush_every_ms(None)
            .cache_capacity(CACHE_BYTES)
            .mode(sled::Mode::HighThroughput);
        let database = open(&config)?;

        // Sync again, because opening writes some data, and an older release may still have to read the database.
        sync()?;
        File::open(dir)?.sync_all()?;
        Ok(Self(database))
    }
}

/// Opens a sled database. Retries for up to two seconds while sled's own lock is held.
#[expect(clippy::disallowed_methods, reason = "a bounded wait on the real disk")]
pub(crate) fn open(config: &sled::Config) -> io::Result<sled::Db> {
    let mut attempts = 0;
    loop {
        // sled panics on some kinds of corruption. The process exits either way, but in builds where panics unwind, the
        // error message explains what to do.
        match catch_panic(|| config.open().map_err(into_io)) {
            // We hold the directory's lock, so sled's lock belongs to a closed store of this process. sled releases it
            // when the last of its threads exits.
            Err(error) if is_locked(&error) && attempts < LOCK_RETRIES_MAX => {
                attempts += 1;
                thread::sleep(LOCK_RETRY_INTERVAL);
            }
            outcome => return outcome,
        }
    }
}

fn is_locked(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock || error.to_string().contains("could not acquire lock")
}

pub(crate) fn into_io(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(error) => error,
        sled::Error::Corruption { .. } => corruption_error("the database reports corruption"),
        other => io::Error::other(other.to_string()),
    }
}

fn corruption_error(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Runs `work`, and converts a panic to a corruption error.
fn catch_panic<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    panic::catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(corruption_error("the database cannot be read")))
}

impl Database for SledDatabase {
    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        catch_panic(|| {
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
