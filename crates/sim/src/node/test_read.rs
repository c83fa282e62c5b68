//! The `fresh-reads` check, in which a node reads from its Raft group.

use keyrum_consensus::{Group, ReadMode};
use keyrum_lab::state_checks::Finding;
use keyrum_types::{LogIndex, UnixMillis};
use tokio::sync::mpsc;

use crate::cluster::NodeLocation;

const CHECK: &str = "fresh-reads";

/// A read that must reflect an entry which some node had applied before the read began.
#[derive(Debug)]
pub(crate) struct TestRead {
    pub(crate) node: NodeLocation,
    pub(crate) mode: ReadMode,
    /// The entry's index, and the Region's clock after it.
    pub(crate) index: LogIndex,
    pub(crate) clock: UnixMillis,
    pub(crate) report: mpsc::UnboundedSender<Finding>,
}

impl TestRead {
    /// Makes the read on its node. A read that fails proves nothing.
    pub(super) async fn perform(self, group: Group) {
        let Self { node, mode, index, clock, report } = self;
        let Ok(state) = group.read(mode).await else {
            return;
        };

        // A state does not know its index, so compare its clock and the node's index.
        let applied = group.status().digest_index;
        if applied < index || state.clock() < clock {
            let message = format!(
                "a {} read on node {} missed entry {index}, which another node had applied before the read began",
                mode.name(),
                node.node
            );
            // The send fails only if the run has ended.
            drop(report.send(Finding::new(CHECK, message).in_region(node.region_name)));
        }
    }
}
