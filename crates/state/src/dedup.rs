//! The request deduplication table, which ensures that a retry inside the cluster never applies a command twice.
//!
//! For each node, the state keeps a *window*: the outcomes of the latest requests since that node's most recent start
//! (its *boot*). Requests may arrive out of order. A request that is older than the window, or from an earlier boot, is
//! never applied and returns [`Refusal::OutcomeUnknown`].
//!
//! The table is bounded in outcomes, bytes and nodes, and eviction depends only on the log. When more than
//! [`WINDOWS_MAX`] nodes have outcomes, the node that proposed least recently loses them, and keeps only its position
//! in the sequence. Node IDs are never reused, and a Region is not expected to see more than [`NODES_MAX`] nodes in its
//! lifetime. If it does, the least recent node is evicted completely.

use std::sync::Arc;

use keyrum_types::NodeId;

use crate::codec;
use crate::data::row::{DedupWindow, Row, RowName};
use crate::{Outcome, Refusal, RequestId, State};

/// The maximum number of request outcomes that are kept for one node.
pub const REQUESTS_PER_NODE_MAX: u32 = 1024;

/// The maximum total size of the outcomes that are kept for one node, in bytes. The latest outcome is always kept. A
/// typical outcome has a few hundred bytes, but one that contains a policy can have 32 KiB.
pub const OUTCOMES_PER_NODE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The maximum number of nodes for which outcomes are kept.
pub const WINDOWS_MAX: usize = 64;

/// The maximum number of nodes in the deduplication table, with or without outcomes.
pub const NODES_MAX: usize = 1024;

impl State {
    /// Returns the highest start count in any known request of a node, or 0 if there is no such request.
    pub fn newest_boot(&self, node: NodeId) -> u64 {
        self.dedup_windows().get(&node).map_or(0, |window| window.boot)
    }
}

/// Returns the recorded outcome of a repeated request, [`Refusal::OutcomeUnknown`] for a request that is too old, and
/// `None` for a new request.
pub(crate) fn lookup(state: &State, request: RequestId) -> Option<Outcome> {
    let window = state.dedup_windows().get(&request.node)?;
    if request.boot > window.boot {
        return None;
    }
    if request.boot < window.boot || request.sequence < window.floor {
        return Some(Err(Refusal::OutcomeUnknown));
    }
    let encoded = state.recorded_outcome(request.node, request.sequence)?;
    Some(codec::decode(encoded).expect("outcomes are encoded by this module or validated when a snapshot is decoded"))
}

/// Records the outcome of a request for which [`lookup`] returned `None`.
pub(crate) fn record(state: &mut State, request: RequestId, outcome: &Outcome) {
    let RequestId { node, boot, sequence } = request;
    let previous = state.dedup_windows().get(&node).copied();
    assert!(
        previous.is_none_or(|window| (boot, sequence) >= (window.boot, window.floor)),
        "a request from before the deduplication window was applied"
    );

    let last_used = state.registers().clock_base;
    let empty_window = DedupWindow { boot, floor: 0, outcomes: 0, bytes: 0, last_used };
    let mut window = match previous {
        Some(previous) if previous.boot == boot => DedupWindow { last_used, ..previous },
        // The node has restarted.
        Some(_) => {
            remove_outcomes(state, node);
            empty_window
        }
        None => empty_window,
    };
    if previous.is_none_or(|previous| previous.outcomes == 0) {
        evict_for(state, node);
    }

    let outcome: Arc<[u8]> = codec::encode(outcome).into();
    window.outcomes += 1;
    window.bytes += outcome.len() as u64;
    state.put(Row::RequestOutcome { node, sequence, outcome });

    // Evict the oldest outcomes until the window is within its limits. `floor` is the lowest sequence number that is
    // still accepted.
    while window.outcomes > REQUESTS_PER_NODE_MAX || (window.bytes > OUTCOMES_PER_NODE_BYTES_MAX && window.outcomes > 1)
    {
        let (oldest, outcome) =
            state.recorded_outcomes(node).next().expect("a window with a nonzero count has a recorded outcome");
        window.outcomes -= 1;
        window.bytes -= outcome.len() as u64;
        window.floor = oldest.saturating_add(1);
        state.remove(RowName::RequestOutcome(node, oldest));
    }

    state.put(Row::DedupWindow { node, window });
}

/// Evicts outcomes and nodes until the table can hold outcomes for the node `newcomer`.
fn evict_for(state: &mut State, newcomer: NodeId) {
    let others = |state: &State| -> Vec<(NodeId, DedupWindow)> {
        let windows = state.dedup_windows().iter().map(|(&node, &window)| (node, window));
        windows.filter(|(node, _)| *node != newcomer).collect()
    };
    let least_recent = |windows: Vec<(NodeId, DedupWindow)>| {
        let least = windows.into_iter().min_by_key(|(node, window)| (window.last_used, *node));
        least.expect("eviction happens only when the table is full")
    };

    // If too many nodes have outcomes, the least recent one loses them. Its raised floor still rejects their retries.
    let with_outcomes: Vec<_> = others(state).into_iter().filter(|(_, window)| window.outcomes > 0).collect();
    if with_outcomes.len() >= WINDOWS_MAX {
        let (node, window) = least_recent(with_outcomes);
        let newest = state.recorded_outcomes(node).next_back();
        let floor = newest.map_or(window.floor, |(sequence, _)| sequence.saturating_add(1));
        remove_outcomes(state, node);
        state.put(Row::DedupWindow { node, window: DedupWindow { floor, outcomes: 0, bytes: 0, ..window } });
    }

    // If the table has too many nodes, the least recent one is removed completely.
    let other_windows = others(state);
    if other_windows.len() >= NODES_MAX {
        let (node, _) = least_recent(other_windows);
        remove_outcomes(state, node);
        state.remove(RowName::DedupWindow(node));
    }
}

fn remove_outcomes(state: &mut State, node: NodeId) {
    let sequences: Vec<u64> = state.recorded_outcomes(node).map(|(sequence, _)| sequence).collect();
    for sequence in sequences {
        state.remove(RowName::RequestOutcome(node, sequence));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a deduplication table whose outcomes or windows grow without bound as more nodes propose.
    #[test]
    fn table_is_bounded_in_nodes() {
        let mut state = State::new("us-east-1".parse().unwrap());
        let nodes = NODES_MAX as u64 + 100;
        for node in 0..nodes {
            for sequence in 0..2 {
                let request = RequestId { node, boot: 3, sequence };
                assert_eq!(lookup(&state, request), None);
                record(&mut state, request, &Ok(vec![]));
            }
        }
        assert_eq!(state.dedup_windows().size(), NODES_MAX);
        let with_outcomes = state.dedup_windows().values().filter(|window| window.outcomes > 0);
        assert_eq!(with_outcomes.count(), WINDOWS_MAX);
        // The clock never advanced, so the node with the lowest ID counts as the least recent.
        let newest = RequestId { node: nodes - 1, boot: 3, sequence: 1 };
        assert_eq!(lookup(&state, newest), Some(Ok(vec![])));
        // This node is still in the table, but its outcomes were evicted.
        let emptied = RequestId { node: nodes - 200, boot: 3, sequence: 1 };
        assert_eq!(lookup(&state, emptied), Some(Err(Refusal::OutcomeUnknown)));
        assert_eq!(lookup(&state, RequestId { sequence: 2, ..emptied }), None);
        assert_eq!(state.digest(), state.recompute_digest());
    }

    /// Catches a state that cannot be passed to a reader on another thread.
    #[test]
    fn state_is_send_and_sync() {
        fn assert_shareable<T: Send + Sync + Clone + 'static>() {}
        assert_shareable::<State>();
    }
}
