//! The `one-history` check: all nodes of a Region store the same events at each log index.

use std::collections::BTreeMap;

use keyrum_consensus::HistoryEntry;
use keyrum_types::{LogIndex, NodeId};

use super::Finding;

const CHECK: &str = "one-history";

/// The part of a Region's event history that one node stores.
#[derive(Debug, Clone)]
pub struct NodeHistory {
    /// The node's ID.
    pub node: NodeId,
    /// The first log index that the node has.
    pub first_index: LogIndex,
    /// The last log index that the node has.
    pub last_index: LogIndex,
    /// The entries in that range that have events.
    pub entries: Vec<HistoryEntry>,
}

/// Returns whether the nodes' histories together cover the log from its first entry, without a gap.
pub fn is_complete(nodes: &[NodeHistory]) -> bool {
    let mut ranges: Vec<_> = nodes.iter().map(|history| (history.first_index, history.last_index)).collect();
    ranges.sort_unstable();
    let mut covered_through = 0;
    for (first_index, last_index) in ranges {
        if first_index > covered_through + 1 {
            return false;
        }
        covered_through = covered_through.max(last_index);
    }
    true
}

/// Merges the nodes' histories. Also returns a finding for each entry that differs on a node, or that is missing from
/// the range that a node covers.
pub fn merge(nodes: &[NodeHistory]) -> (BTreeMap<LogIndex, HistoryEntry>, Vec<Finding>) {
    let mut merged: BTreeMap<LogIndex, HistoryEntry> = BTreeMap::new();
    let mut findings = Vec::new();
    for entry in nodes.iter().flat_map(|history| &history.entries) {
        merged.entry(entry.index).or_insert_with(|| entry.clone());
    }

    for history in nodes {
        let NodeHistory { node, first_index, last_index, entries } = history;
        let own: BTreeMap<LogIndex, &HistoryEntry> = entries.iter().map(|entry| (entry.index, entry)).collect();
        // The range is half-open, because it is empty on a node that has applied nothing since it installed a snapshot.
        for (index, entry) in merged.range(*first_index..last_index + 1) {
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

    /// Returns an entry with one event. Entries with different `by_ms` have different events.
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

    /// Returns a node's history that covers the log from `first_index` through index 2.
    fn node_history(node: NodeId, first_index: LogIndex, entries: Vec<HistoryEntry>) -> NodeHistory {
        NodeHistory { node, first_index, last_index: 2, entries }
    }

    /// Catches a panic on a node whose history begins right after its last applied entry.
    #[test]
    fn an_empty_history_agrees_with_any_other() {
        let nodes = [node_history(1, 1, vec![entry(1, 5)]), node_history(2, 3, Vec::new())];
        let (merged, findings) = merge(&nodes);
        assert_eq!((merged.len(), findings.len()), (1, 0));
    }

    /// Catches a check that overlooks a node whose history differs or has a gap.
    #[test]
    fn differences_and_gaps_are_detected() {
        let both_entries = || vec![entry(1, 1), entry(2, 2)];
        // Compares a second node's history with that of node 1, which has both entries.
        let finding_count = |second: NodeHistory| {
            let (_, differences) = merge(&[node_history(1, 0, both_entries()), second]);
            differences.len()
        };
        assert_eq!(finding_count(node_history(2, 0, both_entries())), 0);
        assert_eq!(finding_count(node_history(2, 2, vec![entry(2, 2)])), 0, "a history that begins later was reported");
        assert_eq!(finding_count(node_history(2, 0, vec![entry(2, 2)])), 1, "a missing entry must cause one finding");
        let other = vec![entry(1, 1), entry(2, 3)];
        assert_eq!(finding_count(node_history(2, 0, other)), 1, "a differing entry must cause one finding");
        let removed_node = NodeHistory { last_index: 1, ..node_history(2, 0, vec![entry(1, 1)]) };
        assert_eq!(finding_count(removed_node), 0, "the shorter history of a removed node was reported");
    }

    /// Catches a history that counts as complete although part of it is lost, or as incomplete although it is not.
    #[test]
    fn a_range_that_no_node_stores_makes_the_history_incomplete() {
        let range = |first_index, last_index| NodeHistory { last_index, ..node_history(1, first_index, Vec::new()) };
        assert!(is_complete(&[range(1, 9)]) && is_complete(&[range(5, 9), range(0, 4)]));
        assert!(!is_complete(&[range(2, 9)]) && !is_complete(&[range(6, 9), range(0, 4)]));
    }
}
