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

/// The largest row.
const ROW_BYTES_MAX: usize = 64 << 20;

pub(crate) fn check_rows(rows: &[LogRow]) -> Result<(), StoreError> {
    if let Some(row) = rows.iter().find(|row| row.bytes.len() > ROW_BYTES_MAX) {
        let (index, bytes) = (row.index, row.bytes.len());
        return Err(StoreError::misuse(format!(
            "row {index} has {bytes} bytes, but the limit is {ROW_BYTES_MAX}"
        )));
    }
    Ok(())
}
