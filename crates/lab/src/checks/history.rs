//! The nodes tell the same history: at one log index, the same events.

use std::collections::BTreeMap;

use keyrum_consensus::HistoryEntry;
use keyrum_types::{LogIndex, NodeId};

use super::Finding;

const CHECK: &str = "one-history";

/// What a node remembers.
#[derive(Debug, Clone)]
pub struct NodeHistory {
    /// Which node.
    pub node: NodeId,
    /// The first entry of the log whose events it would know.
    pub begins: LogIndex,
    /// The last one.
    pub through: LogIndex,
    /// Those with events.
    pub entries: Vec<HistoryEntry>,
}

/// Whether the nodes together know of every entry from the first on.
pub fn is_whole(nodes: &[NodeHistory]) -> bool {
    let mut parts: Vec<_> = nodes
        .iter()
        .map(|told| (told.begins, told.through))
        .collect();
    parts.sort_unstable();
    let mut known = 0;
    for (begins, through) in parts {
        if begins > known + 1 {
            return false;
        }
        known = known.max(through);
    }
    true
}

/// Merges what each node remembers, and finds where two differ.
pub fn merge(nodes: &[NodeHistory]) -> (BTreeMap<LogIndex, HistoryEntry>, Vec<Finding>) {
    let mut merged: BTreeMap<LogIndex, HistoryEntry> = BTreeMap::new();
    let mut findings = Vec::new();
    for entry in nodes.iter().flat_map(|told| &told.entries) {
        merged.entry(entry.index).or_insert_with(|| entry.clone());
    }
    for told in nodes {
        let NodeHistory {
            node,
            begins,
            through,
            entries,
        } = told;
        let own: BTreeMap<LogIndex, &HistoryEntry> =
            entries.iter().map(|entry| (entry.index, entry)).collect();
        // Half-open, because it is empty on a node that has applied nothing since it installed a snapshot.
        for (index, entry) in merged.range(*begins..through + 1) {
            match own.get(index) {
                Some(same) if *same == entry => {}
                Some(other) => findings.push(Finding::new(
                    CHECK,
                    format_args!(
                        "the nodes' histories differ at log index {index}: node {node} has \
                         {other:?}, but another node has {entry:?}"
                    ),
                )),
                None => findings.push(Finding::new(
                    CHECK,
                    format_args!(
                        "node {node} has no event at log index {index}, where another node has \
                         {entry:?}"
                    ),
                )),
            }
        }
    }
    (merged, findings)
}

#[cfg(test)]
mod tests {
    use keyrum_state::Event;
    use keyrum_types::UnixMillis;

    use super::*;

    fn entry(index: LogIndex, by_ms: u64) -> HistoryEntry {
        HistoryEntry {
            index,
            at: UnixMillis(0),
            caller: None,
            command: "AdvanceClock".into(),
            events: vec![Event::ClockAdvanced { by_ms }],
            origin: None,
        }
    }

    fn told(node: NodeId, begins: LogIndex, entries: Vec<HistoryEntry>) -> NodeHistory {
        NodeHistory {
            node,
            begins,
            through: 2,
            entries,
        }
    }

    /// Catches a panic on a node whose history begins right after its last applied entry.
    #[test]
    fn an_empty_history_agrees_with_any_other() {
        let nodes = [told(1, 1, vec![entry(1, 5)]), told(2, 3, Vec::new())];
        let (merged, findings) = merge(&nodes);
        assert_eq!((merged.len(), findings.len()), (1, 0));
    }

    /// Catches a check that overlooks a node whose history differs or has a hole.
    #[test]
    fn differences_and_holes_are_found() {
        let both = || vec![entry(1, 1), entry(2, 2)];
        let findings = |second: NodeHistory| merge(&[told(1, 0, both()), second]).1.len();
        assert_eq!(findings(told(2, 0, both())), 0);
        assert_eq!(
            findings(told(2, 2, vec![entry(2, 2)])),
            0,
            "it begins later"
        );
        assert_eq!(findings(told(2, 0, vec![entry(2, 2)])), 1, "a hole");
        let other = vec![entry(1, 1), entry(2, 3)];
        assert_eq!(findings(told(2, 0, other)), 1, "a difference");
        let gone = NodeHistory {
            through: 1,
            ..told(2, 0, vec![entry(1, 1)])
        };
        assert_eq!(findings(gone), 0, "it knew no more when it went");
    }

    /// Catches a history that is judged though a part of it is gone, or not judged though it is there.
    #[test]
    fn a_part_that_nobody_knows_is_missed() {
        let part = |begins, through| NodeHistory {
            through,
            ..told(1, begins, Vec::new())
        };
        assert!(is_whole(&[part(1, 9)]) && is_whole(&[part(5, 9), part(0, 4)]));
        assert!(!is_whole(&[part(2, 9)]) && !is_whole(&[part(6, 9), part(0, 4)]));
    }
}
