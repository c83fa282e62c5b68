//! A row of the log or the history, and the callback that reports its durability.

use bytes::Bytes;
use keyrum_types::LogIndex;

use crate::StoreError;

/// One record of the log or of the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRow {
    /// Its position in the Raft log.
    pub index: LogIndex,
    /// What the caller stored; at most 64 MiB. Clones share it.
    pub bytes: Bytes,
}

/// Called once what it was given for is durable, or is known to have failed.
///
/// It runs on the store's thread (in a simulation: inside the call), so it must be quick and must
/// not call a method of the store that waits.
pub type AppendDone = Box<dyn FnOnce(Result<(), StoreError>) + Send>;
