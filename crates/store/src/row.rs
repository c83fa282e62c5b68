//! A row of the log or the history, and the callback that reports its durability.

use bytes::Bytes;
use keyrum_types::LogIndex;

use crate::StoreError;

/// One entry of the Raft log or of the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRow {
    /// The entry's index in the Raft log.
    pub index: LogIndex,
    /// The caller's data, at most 64 MiB. Clones share the data.
    pub bytes: Bytes,
}

/// A callback that runs once an append is durable or has failed.
///
/// It runs on the store's thread, or inside the call in a simulation. It must therefore be quick, and must not call a
/// blocking method of the store.
pub type AppendDone = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

/// The maximum size of a row.
const ROW_BYTES_MAX: usize = 64 << 20;

pub(crate) fn check_rows(rows: &[LogRow]) -> Result<(), StoreError> {
    if let Some(row) = rows.iter().find(|row| row.bytes.len() > ROW_BYTES_MAX) {
        let (index, bytes) = (row.index, row.bytes.len());
        return Err(StoreError::misuse(format!("row {index} has {bytes} bytes, but the limit is {ROW_BYTES_MAX}")));
    }
    Ok(())
}
