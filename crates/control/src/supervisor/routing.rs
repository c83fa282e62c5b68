//! Tells the endpoint of `keyrum cluster up` about injected faults, because it must not prefer the leader under one.
//!
//! Commands inject a fault into the nodes themselves, and a fault can also expire or return from a rule. The supervisor
//! therefore polls the nodes for their faults. Polling alone would be late, so it also suspends the preference just
//! before each fault, for longer than the next poll can take.
//!
//! A poll every second would add a fifth to an idle cluster's CPU time, so polls are rare while the cluster is *calm*:
//! all nodes respond, none has a fault, and none was announced recently.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_peers::NodeName;
use tokio::time::{Instant, sleep, timeout};

use super::Supervisor;

/// The pause between two polls of the nodes' faults.
const FAULT_POLL_PAUSE: Duration = Duration::from_secs(1);

/// The additional pause in a calm cluster. Only a fault that was sent straight to a node's admin API waits for it.
const CALM_PAUSE: Duration = Duration::from_secs(30);

/// How long a command may take to inject a fault that it has announced.
const INJECTION_MAX: Duration = Duration::from_secs(10);

/// How long a node may take to list its faults.
const FAULT_POLL_TIMEOUT: Duration = Duration::from_millis(250);

/// How long the preference is suspended for a new fault. It covers a poll that just missed the fault, and the next.
const SUSPENSION: Duration = Duration::from_secs(2);

const _: () = assert!(SUSPENSION.as_millis() > FAULT_POLL_PAUSE.as_millis() + 2 * FAULT_POLL_TIMEOUT.as_millis());

impl Supervisor {
    /// Makes the endpoint spread its requests, because a fault is about to be injected.
    pub(super) async fn announce_fault(&self) {
        if let Some(preference) = self.host.leader_preference() {
            self.fault_announced.notify_one();
            preference.suspend(SUSPENSION).await;
        }
    }

    /// Keeps the endpoint informed of the Regions in which a node has a fault. Never returns.
    pub(super) async fn watch_faults(&self) {
        // Only the nodes of a test cluster have faults.
        let (Some(preference), Some(_)) = (self.host.leader_preference(), &self.settings.api_faults) else {
            return std::future::pending().await;
        };

        let mut faulted = BTreeSet::<NodeName>::new();
        let mut announced_at = Instant::now();
        loop {
            sleep(FAULT_POLL_PAUSE).await;
            let nodes = self.node_names();
            let polled = join_all(nodes.iter().map(|node| self.has_faults(node))).await;
            let is_calm = polled.iter().all(|has_faults| *has_faults == Some(false));

            // A node that does not respond may come back with the faults that it had.
            faulted = nodes
                .into_iter()
                .zip(polled)
                .filter(|(node, has_faults)| has_faults.unwrap_or_else(|| faulted.contains(node)))
                .map(|(node, _)| node)
                .collect();
            preference.set_faulted_regions(faulted.iter().map(|node| node.region.clone()).collect());

            let may_rest = is_calm && announced_at.elapsed() > INJECTION_MAX;
            if may_rest && timeout(CALM_PAUSE, self.fault_announced.notified()).await.is_ok() {
                announced_at = Instant::now();
            }
        }
    }

    /// Returns whether a node has an active fault, or `None` if it does not respond.
    async fn has_faults(&self, node: &NodeName) -> Option<bool> {
        let faults = timeout(FAULT_POLL_TIMEOUT, self.admin(node).faults()).await.ok()?.ok()?;
        Some(!faults.is_empty())
    }
}
