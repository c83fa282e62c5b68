//! Extends the cluster's faults to new Regions and resumed nodes, and starts the Regions that a fault names.
//!
//! A node reads the [fault rules](keyrum_node::fault_rules) itself when it starts. The supervisor only tells running
//! nodes when to read them again.

use std::sync::Weak;

use futures_util::future::join_all;
use keyrum_endpoint::RegionGate;
use keyrum_node::fault_rules::FaultRules;
use keyrum_peers::NodeName;
use keyrum_terminal::output;
use keyrum_types::Region;

use super::Supervisor;
use super::error::SupervisorError;

impl Supervisor {
    /// Sets the gate that starts Regions on first use.
    pub fn set_region_gate(&self, gate: Weak<dyn RegionGate>) {
        self.region_gate.get_or_init(|| gate);
    }

    /// Starts those of `regions` that may start on first use, and waits until no Region is being added.
    pub(super) async fn use_regions(&self, regions: &[Region]) -> Result<(), String> {
        for region in regions {
            let gate = self.region_gate.get().and_then(Weak::upgrade);
            if let Some(start) = gate.and_then(|gate| gate.prepare(Some(region.as_str()))) {
                start.await?;
            }
        }
        drop(self.region_change_lock.lock().await);
        Ok(())
    }

    pub(super) fn fault_rules(&self) -> FaultRules {
        FaultRules::of(self.data_dir().root())
    }

    /// Exempts a Region from all faults while it is being added.
    pub(super) async fn begin_fault_exemption(&self, region: &Region) -> Result<(), SupervisorError> {
        self.set_exempt_region(Some(region)).await
    }

    /// Ends the exemption of the Region that was being added, which gives its nodes the faults of the rules.
    pub(super) async fn end_fault_exemption(&self) -> Result<(), SupervisorError> {
        self.set_exempt_region(None).await
    }

    /// Records which Region is exempt from faults, if any, and makes the running nodes read the rules again.
    async fn set_exempt_region(&self, region: Option<&Region>) -> Result<(), SupervisorError> {
        // Only a test cluster has faults.
        if self.settings.api_faults.is_none() {
            return Ok(());
        }

        self.fault_rules().set_joining_region(region)?;
        let nodes = self.node_names();
        let updates = nodes.iter().map(|node| async move {
            if self.should_run(node).await {
                self.apply_fault_rules(node).await;
            }
        });
        join_all(updates).await;
        Ok(())
    }

    /// Makes a running node of a test cluster read the rules again, and reports a failure.
    pub(super) async fn apply_fault_rules(&self, node: &NodeName) {
        if self.settings.api_faults.is_some()
            && let Err(error) = self.admin(node).apply_fault_rules().await
        {
            output::print_stderr(&format!(
                "keyrum: node {node} may lack some faults ({error}); check it with `keyrum fault status`"
            ));
        }
    }
}
