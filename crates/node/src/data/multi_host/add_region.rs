//! Adds a Region to a multi-host cluster.
//!
//! The host on which the cluster was created records the Region, and creates its keys and certificates. The hosts that
//! will run the Region's nodes receive these files in encrypted *bundles*, and those nodes then bootstrap their Raft
//! group. The remaining hosts and Regions learn of the new Region only after the bootstrap.

use std::path::Path;

use keyrum_peers::NodeName;
use keyrum_types::{Entropy, NodeId, Region};

use super::gossip::NodePlacement;
use crate::data::manifest::{ManifestNode, ManifestRegion};
use crate::data::regions::check_no_data;
use crate::data::{DataDir, DataError};

impl DataDir {
    /// Records a new Region with one node for each placement (an address and optional ports), and creates the files
    /// that its nodes need.
    ///
    /// Until the Region is bootstrapped, the call can be repeated with the same number of placements, to change their
    /// addresses and ports. It fails with `RegionExists` if the number differs or the Region has been bootstrapped.
    pub fn record_multi_host_region(
        root: &Path,
        name: &Region,
        placements: &[NodePlacement],
        entropy: &dyn Entropy,
    ) -> Result<Self, DataError> {
        Self::update_manifest(root, |data_dir| {
            data_dir.check_not_removed(name)?;
            let ids: Vec<NodeId> = (1..).take(placements.len()).collect();
            // A Region that is added later is hidden from the other Regions until its bootstrap.
            let is_added_later = true;
            let mut region = match data_dir.region(name) {
                None => ManifestRegion::new(name, ids, is_added_later),
                // A repeated call: the Region is still hidden, and has the same number of nodes.
                Some(known) if !known.is_visible_to_others() && known.initial_members == ids => known.clone(),
                Some(_) => {
                    return Err(DataError::RegionExists {
                        region: name.clone(),
                        existing: data_dir.manifest.describe_current(),
                    });
                }
            };
            let is_new = data_dir.region(name).is_none();
            if is_new {
                check_no_data(root, name)?;
            }

            // Collect the nodes of all other Regions, whose ports the new nodes must avoid.
            let others = data_dir.manifest.regions.iter().filter(|other| other.name != *name);
            let mut other_nodes: Vec<_> = others.flat_map(|region| region.nodes.clone()).collect();
            let ports: Vec<_> = placements.iter().map(|placement| initial_ports(&other_nodes, placement)).collect();
            for ((node, placement), ports) in region.nodes.iter_mut().zip(placements).zip(ports) {
                let name = NodeName { region: name.clone(), id: node.id };
                assign_address_and_ports(&other_nodes, &name, node, placement, ports)?;
                other_nodes.push(node.clone());
            }

            // Create the Region's domain key, and add the Region to the manifest in place of any earlier attempt.
            data_dir.create_domain_keys(std::slice::from_ref(name), entropy)?;
            data_dir.manifest.regions.retain(|other| other.name != *name);
            data_dir.manifest.regions.push(region);

            // On a repeated call, the certificates, tokens and Region key already exist.
            if is_new {
                let mut nodes = data_dir.nodes();
                nodes.retain(|node| node.region == *name);
                data_dir.ensure_certs_of(&nodes)?;
                for node in &nodes {
                    data_dir.prepare_node(node, entropy)?;
                }
                data_dir.initialize(entropy)?;
            }
            Ok(())
        })
    }

    /// Records that a Region has been bootstrapped. The hosts exchange their records by gossip, so the other hosts then
    /// learn of the Region.
    pub fn record_region_bootstrapped(root: &Path, name: &Region) -> Result<Self, DataError> {
        Self::update_manifest(root, |data_dir| {
            data_dir.region_mut(name)?.bootstrapped = true;
            Ok(())
        })
    }
}

/// Returns the API, peer and admin ports for a node of a new Region: the specified ports, or else the next port of each
/// kind above those of `other_nodes`.
fn initial_ports(other_nodes: &[ManifestNode], placement: &NodePlacement) -> [u16; 3] {
    let next_port = |port: fn(&ManifestNode) -> u16| {
        let greatest = other_nodes.iter().map(port).max();
        greatest.unwrap_or(0).saturating_add(1)
    };
    let unused_ports = || [next_port(|node| node.api), next_port(|node| node.peer), next_port(|node| node.admin)];
    placement.ports.unwrap_or_else(unused_ports)
}

/// Sets a node's address and ports. If another node at that address has one of the ports, tries the next higher ports,
/// or fails if the ports were specified explicitly.
fn assign_address_and_ports(
    other_nodes: &[ManifestNode],
    name: &NodeName,
    node: &mut ManifestNode,
    placement: &NodePlacement,
    mut ports: [u16; 3],
) -> Result<(), DataError> {
    node.address = placement.address.clone();
    node.bind = placement.bind;
    let same_address = other_nodes.iter().filter(|other| other.address == node.address);
    let used_ports: Vec<_> = same_address.flat_map(|other| [other.api, other.peer, other.admin]).collect();
    while let Some(port) = ports.into_iter().find(|port| used_ports.contains(port)) {
        if placement.ports.is_some() || ports.contains(&u16::MAX) {
            let node = name.clone();
            return Err(DataError::DuplicatePort { port, node });
        }
        ports = ports.map(|port| port + 1);
    }
    [node.api, node.peer, node.admin] = ports;
    Ok(())
}
