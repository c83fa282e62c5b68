//! Reads the history entries of the requests that this node received, from which it writes its audit records. The
//! *history* stores the events of applied log entries, and outlives the Raft log.
//!
//! A node that catches up by snapshot has a gap in its history until the `backfill` module fills it. This module does
//! not wait for that, and fetches the missing entries from the peers directly.

use keyrum_types::{LogIndex, UnixMillis};

use crate::group::Group;
use crate::group::config::StopReason;
use crate::history::HistoryEntry;
use crate::history::rows::PEER_CHUNK_BYTES;

/// The result of scanning a part of the history for the requests that one node received.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditBatch {
    /// The entries of that node's requests, oldest first.
    pub entries: Vec<HistoryEntry>,
    /// The scan covered the log through this index.
    pub through: LogIndex,
    /// Whether the scan is blocked: this node lacks the next entries, and a peer that may have them does not respond.
    pub is_blocked: bool,
    /// The entries that no node has in its history any more, as the first index and the index after the last.
    pub lost: Option<(LogIndex, LogIndex)>,
}

impl Group {
    /// Scans a bounded part of the history after the index `after`, and returns the entries of the requests that this
    /// node received. It does not wait for new entries: if there are none, `through` equals `after`.
    ///
    /// Entries that this node lacks are reported as lost if no responding peer has them. With `wait_for_peers`, they
    /// are lost only once every peer has responded, and the batch is marked as blocked until then.
    pub async fn audit_batch_after(&self, after: LogIndex, wait_for_peers: bool) -> Result<AuditBatch, StopReason> {
        let first_index = after + 1;
        let mut chunk = self.inner.history_chunk(first_index, PEER_CHUNK_BYTES).await.map_err(StopReason)?;
        let mut lost = None;

        // If this node's history has a gap at `first_index`, query the peers for it.
        if chunk.begins > first_index {
            let fetched = self.inner.history_from_peers(first_index, chunk.begins - 1, None).await;
            if !fetched.is_final && wait_for_peers {
                return Ok(AuditBatch { through: after, is_blocked: true, ..AuditBatch::default() });
            }
            // Continue with the peers' entries if they have any, and otherwise with the local ones after the gap.
            chunk = fetched.chunk.unwrap_or(chunk);
            lost = (chunk.begins > first_index).then_some((first_index, chunk.begins));
        }

        let mut batch = AuditBatch { entries: Vec::new(), through: chunk.through.max(after), is_blocked: false, lost };
        for row in chunk.rows {
            let entry = HistoryEntry::from_row_if_received_by(&row.into(), Some(self.node()))
                .map_err(|error| StopReason(error.to_string()))?;
            batch.entries.extend(entry);
        }
        Ok(batch)
    }

    /// Returns this host's time plus the offset by which the Region's clock was manually advanced.
    pub fn shifted_now(&self) -> UnixMillis {
        let offset_ms = self.inner.shared.clock_offset_ms.load(std::sync::atomic::Ordering::Relaxed);
        self.inner.world.clock.now().plus_ms(offset_ms)
    }

    /// Returns the index of the last entry in this node's history, or 0 if there is none.
    pub fn history_ends(&self) -> LogIndex {
        self.inner.store.history_last().unwrap_or(0)
    }
}
