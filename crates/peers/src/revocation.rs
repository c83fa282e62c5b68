//! Revokes the certificates of nodes that have been removed from a cluster.
//!
//! An *operator certificate* authenticates a host's admin commands. It names the nodes of that host, and is revoked
//! once all of them are removed. The certificate of the CA's host and those from earlier versions name no nodes, so
//! they are never revoked.

use std::collections::BTreeSet;

use keyrum_types::Region;
use rustls::pki_types::CertificateDer;

use crate::certs::paths::hosted_node;
use crate::node_name::NodeName;

/// The removed nodes, as one host knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemovedNodes {
    /// The nodes that were removed individually.
    pub nodes: BTreeSet<NodeName>,
    /// The Regions that were removed with all of their nodes.
    pub regions: BTreeSet<Region>,
}

impl RemovedNodes {
    pub(crate) fn contains(&self, node: &NodeName) -> bool {
        self.nodes.contains(node) || self.regions.contains(&node.region)
    }

    /// Returns whether an operator certificate belongs to a host whose nodes have all been removed.
    pub(crate) fn revokes(&self, operator: &CertificateDer<'_>) -> bool {
        let hosted = hosted_nodes(operator);
        !hosted.is_empty() && hosted.iter().all(|node| self.contains(node))
    }
}

/// Returns the nodes that an operator certificate names as those of its host.
pub(crate) fn hosted_nodes(operator: &CertificateDer<'_>) -> Vec<NodeName> {
    let parsed = webpki::EndEntityCert::try_from(operator);
    parsed.map_or_default(|cert| cert.valid_dns_names().filter_map(hosted_node).collect())
}
