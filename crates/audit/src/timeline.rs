//! Detects that a node's event history was *rewound*: erased by a reset, or replaced with an older copy by a restore.
//!
//! The audit files outlive a rewind, after which the log uses the same indexes for other entries. The checkpoint then no
//! longer applies, and event IDs need more than the index to be unique.
//!
//! Each start of a node has a higher *start number* than the one before. Both the store and the checkpoint record it, so
//! a store whose number is below the checkpoint's has been rewound. If the node has since run without its audit trail,
//! the store's number is higher again, and a log that ends before the checkpoint shows the rewind.

use keyrum_consensus::HistoryEntry;
use keyrum_types::LogIndex;
use serde::{Deserialize, Serialize};

use crate::file::Checkpoint;

/// What a node's store shows about the node's current start.
#[derive(Debug, Clone, Copy)]
pub struct NodeStart {
    /// The number of this start.
    pub number: u64,
    /// The start number that the store had before, or 0 if the store is new.
    pub previous_number: u64,
    /// The last index of the event history before this start, or 0.
    pub history_end: LogIndex,
}

/// Identifies the event history that a checkpoint's log index refers to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Timeline {
    /// The cluster that the history belongs to.
    pub(crate) cluster: String,
    /// The node's latest start number. It is 0 in a checkpoint of version 1.9.0 or earlier.
    #[serde(default)]
    pub(crate) start: u64,
    /// The number of the start that found the latest rewind. A new store counts as one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rewound_at: Option<u64>,
}

impl Checkpoint {
    /// Returns whether the history was rewound between this checkpoint and `start`, whose log ends at `log_end`.
    pub(crate) fn is_rewound_by(&self, start: NodeStart, log_end: LogIndex) -> bool {
        let has_older_store = start.previous_number == 0 || start.previous_number < self.timeline.start;
        let has_run_without_trail = start.previous_number > self.timeline.start;
        has_older_store || has_run_without_trail && log_end < self.through
    }
}

impl Timeline {
    /// Returns whether this node proposed an entry before the latest rewind. A restored node can apply such an entry
    /// again, although the trail already has its records.
    pub(crate) fn predates_rewind(&self, entry: &HistoryEntry) -> bool {
        let starts = entry.origin.as_ref().zip(self.rewound_at);
        starts.is_some_and(|(origin, rewound_at)| origin.request.boot < rewound_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a restart that is taken for a rewind, and so loses records, and a rewind that is missed. Also catches a
    /// released checkpoint that is no longer read.
    #[test]
    fn an_older_store_or_a_shorter_log_is_a_rewind() {
        let released: Checkpoint =
            serde_json::from_str(r#"{"cluster":"c","through":7,"place":{"file":1,"bytes":2}}"#).unwrap();
        let current = Checkpoint { timeline: Timeline { start: 20, ..released.timeline.clone() }, ..released.clone() };
        let rewinds = |checkpoint: &Checkpoint, log_end| {
            [0, 10, 20, 25].map(|previous_number| {
                checkpoint.is_rewound_by(NodeStart { number: 30, previous_number, history_end: 0 }, log_end)
            })
        };

        assert_eq!(rewinds(&current, 7), [true, true, false, false]);
        assert_eq!(rewinds(&current, 6), [true, true, false, true]);
        assert_eq!(rewinds(&released, 7), [true, false, false, false]);
        assert_eq!(rewinds(&released, 6), [true; 4]);
    }
}
