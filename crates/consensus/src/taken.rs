//! What became of the requests that one node took: the part of the history that its audit trail is
//! written from.
//!
//! A node that catches up by snapshot has a gap in its history until that is filled. It does not wait for that, but asks
//! the other nodes directly.

use keyrum_types::{LogIndex, UnixMillis};

use crate::config::StopReason;
use crate::group::Group;
use crate::history::HistoryEntry;
use crate::history::rows::PEER_PART_BYTES;

/// A part of the history, looked through for the requests of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Taken {
    /// What its requests did, oldest first.
    pub entries: Vec<HistoryEntry>,
    /// All of the log from where it was asked for through this entry was looked at.
    pub through: LogIndex,
    /// Whether this node lacks what comes next, and a node that may have it does not answer.
    pub waits: bool,
    /// Entries that no node has in its history any more: the first, and the one after the last.
    pub lost: Option<(LogIndex, LogIndex)>,
}

impl Group {
    /// What requests that this node took did, in the log entries after `after`; a bounded number
    /// at a time. Waits for nothing: with nothing new, `through` is what was asked for. Entries that this
    /// node lacks are lost if no other has them, those that do not answer not counted unless `patient`.
    pub async fn taken_after(&self, after: LogIndex, patient: bool) -> Result<Taken, StopReason> {
        let wanted = after + 1;
        let mut rows = self
            .inner
            .history_part(wanted, PEER_PART_BYTES)
            .await
            .map_err(StopReason)?;
        let mut lost = None;
        if rows.begins > wanted {
            let found = self
                .inner
                .history_from_peers(wanted, rows.begins - 1, None)
                .await;
            if !found.is_final && patient {
                return Ok(Taken {
                    through: after,
                    waits: true,
                    ..Taken::default()
                });
            }
            rows = found.part.unwrap_or(rows);
            lost = (rows.begins > wanted).then_some((wanted, rows.begins));
        }
        let mut taken = Taken {
            entries: Vec::new(),
            through: rows.through.max(after),
            waits: false,
            lost,
        };
        for row in rows.rows {
            let entry = HistoryEntry::of_node(&row.into(), Some(self.node()));
            let entry = entry.map_err(|error| StopReason(error.to_string()))?;
            taken.entries.extend(entry);
        }
        Ok(taken)
    }

    /// This machine's time, moved ahead as far as the Region's clock was.
    pub fn shifted_now(&self) -> UnixMillis {
        let offset = &self.inner.shared.clock_offset_ms;
        let offset = offset.load(std::sync::atomic::Ordering::Relaxed);
        self.inner.world.clock.now().plus_ms(offset)
    }

    /// The index of the last entry in this node's history; 0 for none.
    pub fn history_ends(&self) -> LogIndex {
        self.inner.store.history_last().unwrap_or(0)
    }
}
