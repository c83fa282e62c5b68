//! Supports multi-host clusters, whose topology has a non-loopback address.
//!
//! Each host has its own data directory. Its `cluster.json` lists all nodes, but a host can run only the nodes for
//! which it has a certificate and a directory. Node addresses are read from the topology file at each start.
//!
//! No host can tell from its own files whether a Region has been bootstrapped, so the `founded` flag in `cluster.json`
//! is not set in advance. The nodes find out by querying each other, which `keyrum-consensus` implements.

mod add_region;
pub(crate) mod bundle;
pub(crate) mod gossip;
pub(crate) mod key_copies;

use std::time::Duration;

use keyrum_peers::{NodeName, RemovedNodes, certs};

use super::manifest::ClusterManifest;
use super::port_assignment::plan_of;
use super::{DataDir, DataError, lock, lock_within, read_manifest, restore_manifest_from_spare};
use crate::topology::Topology;

/// How long a starting node waits for a CLI command to release the directory's lock. `cluster bundle` holds the lock
/// while it derives a key with Argon2, which takes seconds on a busy host.
const COMMAND_WAIT: Duration = Duration::from_secs(30);

impl ClusterManifest {
    /// Copies the nodes' addresses and ports from a topology. Nodes that the topology does not list are unchanged.
    pub(super) fn apply_addresses(&mut self, topology: &Topology) {
        for region in &mut self.regions {
            for node in &mut region.nodes {
                let name = NodeName { region: region.name.clone(), id: node.id };
                if let Some(plan) = plan_of(topology, &name) {
                    node.address = plan.address;
                    node.bind = plan.bind;
                    (node.api, node.peer, node.admin) = (plan.api, plan.peer, plan.admin);
                }
            }
        }
    }

    /// Returns this manifest, extended by the Regions and nodes of `other` that it neither lists nor has removed.
    pub(super) fn with_nodes_of(mut self, other: Self) -> Self {
        for region in other.regions {
            if self.removed_regions.contains(&region.name) {
                continue;
            }
            let Some(known) = self.regions.iter_mut().find(|known| known.name == region.name) else {
                self.regions.push(region);
                continue;
            };
            for node in region.nodes {
                let is_known = known.nodes.iter().any(|known| known.id == node.id);
                if !is_known && !known.removed.contains(&node.id) {
                    known.nodes.push(node);
                }
            }
        }
        self
    }
}

impl DataDir {
    /// Returns the nodes that this host may run. In a single-host cluster, these are all nodes.
    pub fn own_nodes(&self) -> Vec<NodeName> {
        let mut nodes = self.nodes();
        nodes.retain(|node| self.is_own(node));
        nodes
    }

    /// Returns whether this host may run a node. In a multi-host cluster, this requires the node's certificate and
    /// admin token.
    pub fn is_own(&self, node: &NodeName) -> bool {
        !self.manifest.is_multi_host()
            || self.admin_token_file(node).exists() && certs::has_node(&self.certs(), &node.region, node.id)
    }

    /// Returns the given nodes, and all other nodes that share an address with one of them.
    pub fn hosted_with(&self, nodes: &[NodeName]) -> Vec<NodeName> {
        let address = |node: &NodeName| self.node(node).map(|entry| entry.address);
        let mut all = self.nodes();
        all.retain(|other| nodes.iter().any(|node| address(node) == address(other)));
        all
    }

    /// Returns the nodes that have run on this host.
    pub(super) fn started_here(&self) -> Vec<NodeName> {
        let mut nodes = self.nodes();
        nodes.retain(|node| self.store_marker_file(node).exists());
        nodes
    }

    /// Returns whether this host lacks a certificate that it needs to run a node.
    pub(super) fn lacks_certificates(&self, node: &NodeName) -> bool {
        let certs_dir = self.certs();
        certs::is_authority_missing(&certs_dir)
            || !certs::has_operator(&certs_dir)
            || !certs::has_node(&certs_dir, &node.region, node.id)
    }

    /// Fails if this host has lost the certificates of a node that has run here.
    pub fn check_certificates(&self) -> Result<(), DataError> {
        let nodes = self.started_here();
        // A single host, or the host that has the CA's private key, can issue new certificates itself.
        if !self.manifest.is_multi_host()
            || certs::can_sign(&self.certs())
            || !nodes.iter().any(|node| self.lacks_certificates(node))
        {
            return Ok(());
        }
        let nodes: Vec<_> = nodes.iter().map(NodeName::to_string).collect();
        Err(DataError::CertificatesLost { dir: self.certs(), nodes: nodes.join(" ") })
    }

    /// Returns the nodes whose certificates are revoked.
    pub fn revoked_nodes(&self) -> RemovedNodes {
        let regions = self.manifest.regions.iter();
        let nodes =
            regions.flat_map(|region| region.removed.iter().map(|&id| NodeName { region: region.name.clone(), id }));
        RemovedNodes { nodes: nodes.collect(), regions: self.manifest.removed_regions.clone() }
    }

    /// Creates any missing certificates for these nodes and for operators.
    pub(super) fn ensure_certs_of(&self, nodes: &[NodeName]) -> Result<(), DataError> {
        let (certs_dir, cluster_id) = (self.certs(), &*self.manifest.cluster_id);
        if certs::is_authority_missing(&certs_dir) {
            // A new CA would overwrite the only private key that the other hosts trust.
            if self.manifest.is_multi_host() && !self.is_new && certs::can_sign(&certs_dir) {
                return Err(DataError::AuthorityCertificateLost { dir: certs_dir });
            }
            self.check_certificates()?;
        }
        // The CA's private key stays on the host where the cluster was created. No other host would trust a new CA.
        if self.manifest.is_multi_host() && !certs::is_authority_missing(&certs_dir) && !certs::can_sign(&certs_dir) {
            return Err(DataError::CannotSign { dir: certs_dir });
        }
        let names = nodes.iter().map(|node| (node.region.clone(), node.id));
        certs::ensure(&certs_dir, cluster_id, &names.collect::<Vec<_>>())?;
        // In a single-host cluster, operators use the nodes' admin tokens instead.
        if self.manifest.is_multi_host() {
            certs::ensure_operator(&certs_dir, cluster_id)?;
        }
        Ok(())
    }

    /// Rejects a single-host topology for a multi-host cluster, and the reverse.
    pub(super) fn check_host_mode(
        root: &std::path::Path,
        manifest: &ClusterManifest,
        topology: &Topology,
    ) -> Result<(), DataError> {
        let is_multi_host = manifest.is_multi_host();
        if is_multi_host == topology.is_multi_host() || !manifest.has_started() {
            return Ok(());
        }
        Err(DataError::HostModeMismatch { dir: root.to_owned(), is_multi_host })
    }

    /// Updates the nodes' addresses and ports in `cluster.json` from the topology. Does nothing in a single-host
    /// cluster, where `keyrum cluster up` has already done so.
    pub fn update_addresses(mut self, topology: &Topology) -> Result<Self, DataError> {
        if !self.manifest.is_multi_host() && !topology.is_multi_host() {
            return Ok(self);
        }
        // Another node on this host may be starting.
        let _lock =
            if self.manifest.is_multi_host() { lock_within(&self.root, COMMAND_WAIT)? } else { lock(&self.root)? };
        restore_manifest_from_spare(&self.root)?;
        if let Some(manifest) = read_manifest(&self.root)? {
            self.manifest = manifest;
        }
        Self::check_host_mode(&self.root, &self.manifest, topology)?;
        let before = self.manifest.clone();
        self.manifest.apply_addresses(topology);
        if self.manifest != before {
            self.save()?;
        }
        Ok(self)
    }
}
