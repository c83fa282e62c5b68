//! A node's durable memory: Raft log, vote, event history, snapshots and small named records.
//!
//! This crate knows bytes, not keys, and nothing of Raft's rules. Its README says what lies on the disk. What it
//! promises:
//!
//! - **Acknowledged means synced.** An append's callback comes after its rows were synced in the log, and so does
//!   the return of every method that says "durable".
//! - **Nothing is lost in silence.** Every record carries a format version, a number and a checksum. What a crash
//!   can leave of the last write is told from damage; a store that opens with any damage refuses.
//! - **Idle costs nothing**: a second after the last write the mark covers it; then there is no timer, no write,
//!   no wake-up.
//!
//! Methods that say they block wait for the disk; callers in async code run them elsewhere.

mod budget;
mod damage;
mod database;
mod disk;
mod error;
mod failing;
mod history;
mod index;
mod inner;
mod journal;
mod log;
mod mark;
mod mutex;
mod places;
mod ranges;
mod real;
mod record;
mod recovery;
mod released;
mod row;
mod shared;
mod sim;
mod snapshot;
mod store;
mod timed;
mod writer;

pub use budget::{LogPressure, Retention};
pub use damage::{DAMAGE_FILES, Damage, Damaged, damage};
pub use disk::{Database, Disk, DiskFile, DiskSpace, Folder};
pub use error::StoreError;
pub use failing::{DiskFault, DiskFaults, FailingDisk};
pub use index::{Found, Schema, Search, Term};
pub use ranges::{IndexRange, Ranges};
pub use real::RealDisk;
pub use row::{AppendDone, LogRow};
pub use sim::{Fate, SimDisk, Toll};
pub use snapshot::SnapshotReader;
pub use store::{LogRange, Store, StoreConfig};
pub use timed::{SyncTimes, TimedDisk};
