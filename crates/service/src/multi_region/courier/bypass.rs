//! Sends an overdue delivery to a second node, so that a silent minority does not cost one timeout for each of its nodes.
//!
//! The first call continues, and the receiver skips whichever copy arrives later. A node that is only slow therefore stays
//! the preferred one. That matters because `hold_transient` counts from a message's first arrival at a node.

use std::time::Duration;

use futures_util::TryFutureExt as _;
use futures_util::future::select_ok;
use keyrum_consensus::{Delivery, Receipt};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{NodeId, Region};
use tokio::time::sleep;

use super::timeout::CALL_TIMEOUT;
use crate::multi_region::Replication;

/// How much longer than its connection's round trip a delivery may take before it is overdue.
const OVERDUE_AFTER: Duration = Duration::from_millis(250);

/// The most messages in a delivery that is sent twice. A larger one may be overdue only because of its size.
const MESSAGES_MAX: usize = 16;

impl Replication {
    /// Waits until the delivery to the node `first` is overdue, and sends it to another node that responds to a probe.
    /// Returns that node and its receipt.
    pub(super) async fn bypass(
        &self,
        to: &Region,
        first: NodeId,
        delivery: &Delivery,
        limit: Duration,
    ) -> Option<(NodeId, Receipt)> {
        // A timeout grows on a slow link, which a second copy would slow further.
        if limit > CALL_TIMEOUT || delivery.messages.len() > MESSAGES_MAX || planted::is(Bug::LateNodeAwaited) {
            return None;
        }
        let group = &self.group;
        sleep(OVERDUE_AFTER + group.round_trip_to(to, first).unwrap_or_default()).await;

        let probe = Delivery::probe(None);
        let others = group.nodes_of(to).into_iter().filter(|node| *node != first);
        let probes =
            Vec::from_iter(others.map(|node| Box::pin(group.deliver(to, node, &probe, limit).map_ok(move |_| node))));
        if probes.is_empty() {
            return None;
        }

        let (other, _) = select_ok(probes).await.ok()?;
        Some((other, group.deliver(to, other, delivery, limit).await.ok()?))
    }
}
