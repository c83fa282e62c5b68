//! Assigns each node its address and ports.
//!
//! A port in the topology takes precedence. Otherwise a node keeps the port of its previous run, or gets a free one.

use keyrum_peers::NodeName;
use keyrum_types::Entropy;

use super::{DataDir, DataError, ManifestNode};
use crate::ports;
use crate::topology::{NodePlan, Topology};

impl DataDir {
    /// Sets the address and ports of every node in the manifest. Port 0 means "not specified" in the topology, and "not
    /// assigned yet" in the manifest. Fails if a port that the topology specifies is in use.
    pub(super) fn assign_ports(&mut self, topology: &Topology, entropy: &dyn Entropy) -> Result<(), DataError> {
        if topology.is_multi_host() {
            // The topology specifies all ports, and most of them are on other hosts.
            self.manifest.apply_addresses(topology);
            return Ok(());
        }

        // The processes of the previous run may still be releasing their ports.
        let nodes = self.manifest.regions.iter().flat_map(|region| &region.nodes);
        let previous_listeners: Vec<_> =
            nodes.flat_map(ManifestNode::listeners).filter(|listener| listener.port() != 0).collect();
        ports::wait_for_previous_ports(&previous_listeners);

        // Keep the allocator away from the ports that the topology specifies.
        let allocator = &mut self.ports;
        let plans = topology.regions.iter().flat_map(|region| &region.nodes);
        plans
            .map(toml::Spanned::get_ref)
            .flat_map(|plan| [plan.api, plan.peer, plan.admin])
            .for_each(|port| allocator.exclude_configured(port));

        // Allocate new ports only after all previous ports are reserved, so that no node gets another node's old port.
        let mut unassigned = Vec::new();
        for region in &mut self.manifest.regions {
            for node in &mut region.nodes {
                let name = NodeName { region: region.name.clone(), id: node.id };
                let plan = plan_of(topology, &name);
                if let Some(plan) = &plan {
                    node.address = plan.address.clone();
                    node.bind = plan.bind;
                }

                // Only the IP address matters here, so the port is a placeholder.
                let address = node.listen_address(0).ip();
                let plan = plan.as_ref();
                for (requested, port) in [
                    (plan.map_or(0, |p| p.api), &mut node.api),
                    (plan.map_or(0, |p| p.peer), &mut node.peer),
                    (plan.map_or(0, |p| p.admin), &mut node.admin),
                ] {
                    if requested != 0 {
                        if !ports::is_free((address, requested).into()) {
                            return Err(DataError::PortInUse { port: requested, node: name });
                        }
                        *port = requested;
                    } else if *port == 0 || !allocator.try_reuse((address, *port).into()) {
                        unassigned.push((address, port));
                    }
                }
            }
        }

        for (address, port) in unassigned {
            *port = allocator.allocate(address, entropy)?;
        }
        Ok(())
    }
}

/// Returns a node's entry in the topology.
pub(super) fn plan_of(topology: &Topology, node: &NodeName) -> Option<NodePlan> {
    let region = topology.regions.iter().find(|region| *region.name.get_ref() == node.region)?;
    region.nodes.iter().map(toml::Spanned::get_ref).find(|plan| plan.id == node.id).cloned()
}
