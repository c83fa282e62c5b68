//! Injects into a simulated cluster the faults that the KMS service applies itself:
//!
//! - `lag` hides new writes from readers.
//! - `hold` keeps back the messages between Regions.
//! - `outage` takes a Region out of service. Its effects on links and on the endpoint are injected elsewhere.
//!
//! The nodes of a Region share one table of these faults, which outlives their processes. A fault thus also covers
//! nodes that restart or join, as it does in a real cluster.
//!
//! A fault may *capture* (keep) the Region's state as of its injection. For example, a `lag` serves reads from that
//! state.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyrum_peers::NodeName;
use keyrum_peers::faults::{Fault, Faults, NodeFaultRequest};
use keyrum_service::FaultEffects;
use keyrum_state::State;

use crate::run::Run;

impl Run {
    /// Injects a fault into the Regions of `nodes`, with each Region's latest committed state.
    pub(crate) fn inject_into_service(&self, number: usize, nodes: &[NodeName], fault: &Fault) -> Result<(), String> {
        for region in BTreeSet::from_iter(nodes.iter().map(|node| self.inventory.index_of(&node.region))) {
            // Until a node of the Region has applied an entry, the Region's state is the empty one.
            let state =
                self.monitors[region].state().cloned().unwrap_or_else(|| State::new(self.inventory.region(region)));
            // The fault has no duration of its own, because the run clears it with `clear_in_service`.
            let request = NodeFaultRequest { number: Some(number as u64), fault: fault.clone(), for_ms: None };
            let faults =
                self.service_faults().get(region).ok_or("only a kind of the component `Api` can affect the service")?;
            faults
                .inject_with_capture(request, FaultEffects::capture(fault, Arc::new(state)))
                .map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Clears a fault in all Regions, and returns how many requests and messages it affected.
    pub(crate) fn clear_in_service(&self, number: usize) -> u64 {
        self.service_faults()
            .iter()
            .flat_map(|faults| faults.clear(Some(number as u64)))
            .map(|cleared| cleared.effects.total())
            .sum()
    }

    /// Returns the table of each Region. Every simulated machine has the same list. It is empty unless the scenario has
    /// reference models, or a fault whose kind belongs to `Component::Api`, as every kind with an `Effect::Service` must.
    pub(crate) fn service_faults(&self) -> &[Arc<Faults>] {
        &self.machines[0].cluster.service_faults
    }
}
