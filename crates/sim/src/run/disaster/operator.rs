//! What `cluster reunite` and `cluster remove-region --lost` do, through the simulated nodes' admin listeners.

use keyrum_control::Failure;
use keyrum_control::admin::Admin;
use keyrum_control::reconcile::{Reconciler, list_keys};
use keyrum_runtime::World;
use keyrum_types::planted::{self, Bug};

use crate::place::{self, CLUSTER, Place};
use crate::{ADMIN_PORT, Disaster};

/// The procedure for one disaster.
#[derive(Clone)]
pub(super) struct Operator {
    pub(super) disaster: Disaster,
    /// The Region that was struck.
    pub(super) victim: usize,
    /// A node of each remaining Region, in the Regions' order.
    pub(super) nodes: Vec<Place>,
}

impl Operator {
    /// Runs the procedure, and returns the number of keys that it repaired.
    pub(super) async fn recover(&self, world: &World) -> Result<usize, Failure> {
        let mut reconciler = Reconciler {
            is_quiet: true,
            ..Reconciler::default()
        };
        for node in &self.nodes {
            let admin = Admin::with_token(
                world,
                format!("{}:{ADMIN_PORT}", node.host()),
                CLUSTER.to_owned(),
            );
            reconciler.regions.insert(place::region(node.region), admin);
        }
        let victim = place::region(self.victim);
        match self.disaster {
            Disaster::RegionLoss => {
                reconciler.removed.insert(victim);
                reconciler
                    .fence(&place::region(self.nodes[0].region))
                    .await?;
            }
            Disaster::LogLoss => {
                let only_resends = planted::is(Bug::ReunionOnlyResends);
                for other in reconciler.regions.keys().filter(|other| **other != victim) {
                    reconciler.reconnect(&victim, other, only_resends).await?;
                }
                reconciler.drain(|_| true).await?;
                if only_resends {
                    return Ok(0);
                }
            }
        }
        let outcome = reconciler.reconcile().await?;
        match outcome.unfinished.is_empty() {
            true => Ok(outcome.repaired.len()),
            false => Err(format!(
                "these keys were not reconciled: {}",
                list_keys(&outcome.unfinished)
            )
            .into()),
        }
    }
}
