//! Stores a node's Raft log, vote, event history, snapshots and small named values on disk.
//!
//! This crate stores opaque bytes, and knows nothing about KMS keys or Raft's rules. A *row* is one entry of the log or
//! the history, and a *frame* is one write to disk, which may hold many rows. The crate's README lists the files. The
//! crate guarantees the following:
//!
//! - **An acknowledged write has been synced.** An append's callback runs only after its rows have been synced to the
//!   log. A method that is documented as durable returns only after its sync.
//! - **Data is never lost silently.** Every frame has a format version, a number and a checksum. Recovery
//!   distinguishes an interrupted final write from corruption, and fails to open a store in which it finds corruption.
//!   Only damage to the history, on which Raft does not depend, becomes a gap that the store reports.
//! - **Nothing is acknowledged into a deleted log.** The store fails once another program has deleted, moved or
//!   replaced the log's files.
//! - **An idle store costs nothing.** A second after the last write, the `mark` file records that this write was
//!   acknowledged. After that there are no timers, writes or wake-ups.
//!
//! Methods that are documented as blocking wait for the disk, so async callers must run them on another thread. The other
//! methods neither use the disk nor take a lock that is held during I/O.

mod budget;
mod corruption;
mod disk;
mod error;
mod history;
mod index;
mod journal;
mod log;
mod migration;
mod mutex;
mod open_file;
mod presence;
mod ranges;
mod recovery;
mod row;
mod sled_db;
mod snapshot;
mod store;

pub use budget::{LogPressure, Retention};
pub use corruption::{CORRUPTIBLE_FILES, CorruptedRange, FileCorruption, corrupt_file};
pub use disk::background::BackgroundSync;
pub use disk::failing::{DiskFault, DiskFaults, FailingDisk};
pub use disk::real::RealDisk;
pub use disk::scheduler::{AfterSync, DiskScheduler, WriterStep};
pub use disk::sim::{CrashEffects, CrashMode, FlippedBit, SimDisk};
pub use disk::timed::{SyncObserver, TimedDisk};
pub use disk::{Database, Disk, DiskFile, DiskSpace, FileChange, IfMissing, StoreDir};
pub use error::{CORRUPT_NODE_ADVICE, StoreError};
pub use index::{Schema, Search, SearchResult, Term};
pub use ranges::{IndexRange, Ranges};
pub use row::{AppendDone, LogRow};
pub use snapshot::SnapshotReader;
pub use store::{LogRange, Store, StoreConfig, VoteFile};
