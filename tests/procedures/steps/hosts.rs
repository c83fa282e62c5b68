//! Steps in which hosts go down, come back or lose their disk.

use super::{Operator, StepResult, choose};
use crate::layout::{Host, Node};
use crate::ledger::Change;

impl Operator {
    pub(super) async fn stop_host(&mut self) -> StepResult {
        let host = choose(self.site.layout.hosts(|node| node.is_started), &mut self.rng);
        self.site.kill(|node| node.host == host).await;
        Ok(Change::None)
    }

    pub(super) async fn start_host(&mut self) -> StepResult {
        // The final repairs remove wiped nodes instead of starting them.
        let is_candidate = |node: &Node| !(node.is_started || self.is_repairing && node.is_wiped);
        let host = choose(self.site.layout.hosts(is_candidate), &mut self.rng);
        self.site.start_host(host).await;
        Ok(Change::None)
    }

    /// Returns the hosts whose loss leaves every Region a voter that still has its data. `RemoveLostRegion` covers the
    /// other case.
    pub(super) fn wipeable_hosts(&self) -> Vec<Host> {
        let layout = &self.site.layout;
        let survives = |region: &str, host: Host| {
            let mut others = layout.nodes.iter().filter(|node| node.host != host);
            others.any(|node| node.region == region && node.is_intact_voter())
        };
        let hosts = layout.hosts(|node| !node.is_wiped).into_iter();
        hosts.filter(|&host| layout.region_names().iter().all(|region| survives(region, host))).collect()
    }

    /// Wipes a host. Half the time, the operator sets it up again at once.
    pub(super) async fn wipe_host(&mut self) -> StepResult {
        let host = choose(self.wipeable_hosts(), &mut self.rng);
        self.site.wipe_host(host).await;
        if self.rng.bool() {
            self.site.start_host(host).await;
        }
        Ok(Change::None)
    }

    /// Stops all hosts at once. One of them may lose its disk, and most of them come back.
    pub(super) async fn outage(&mut self) -> StepResult {
        self.site.kill(|_| true).await;
        if let Some(host) = self.rng.choice(self.wipeable_hosts())
            && self.rng.bool()
        {
            self.site.wipe_host(host).await;
        }
        for host in self.site.layout.hosts(|_| true) {
            if self.rng.u8(..4) > 0 {
                self.site.start_host(host).await;
            }
        }
        Ok(Change::None)
    }
}
