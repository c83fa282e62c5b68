//! Detects that a node's event history was *rewound*: erased by a reset, or replaced with an older copy by a restore.
//!
//! The audit files outlive a rewind, after which the log uses the same indexes for other entries. The checkpoint then no
//! longer applies, and event IDs need more than the index to be unique.
//!
//! Each start of a node has a higher *start number* than the one before. Both the store and the checkpoint record it, so
//! a store whose number is below the checkpoint's has been rewound.

use keyrum_consensus::HistoryEntry;
use keyrum_types::LogIndex;
use serde::{Deserialize, Serialize};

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

impl Timeline {
    /// Returns whether the history was rewound between this timeline's latest start and `start`.
    pub(crate) fn is_rewound_by(&self, start: NodeStart) -> bool {
        start.previous_number == 0 || start.previous_number < self.start
    }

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
    use crate::file::Checkpoint;

    /// Catches a restart that is taken for a rewind, and so loses records, and a rewind that is missed. Also catches a
    /// released checkpoint that is no longer read.
    #[test]
    fn only_an_older_store_is_a_rewind() {
        let released: Checkpoint =
            serde_json::from_str(r#"{"cluster":"c","through":7,"place":{"file":1,"bytes":2}}"#).unwrap();
        let current = Timeline { start: 20, ..released.timeline.clone() };
        let rewinds = |timeline: &Timeline| {
            [0, 10, 20, 25].map(|previous_number| {
                timeline.is_rewound_by(NodeStart { number: 30, previous_number, history_end: 0 })
            })
        };

        assert_eq!(rewinds(&current), [true, true, false, false]);
        assert_eq!(rewinds(&released.timeline), [true, false, false, false]);
    }
}
