//! The paths of certificate and key files, and the DNS names in certificates.

use std::path::{Path, PathBuf};

use keyrum_types::{NodeId, Region};

use crate::node_name::NodeName;

/// Returns the DNS name in a node's certificate.
pub(crate) fn server_name(cluster_id: &str, region: &Region, node: NodeId) -> String {
    format!("node-{node}.{region}.{cluster_id}.keyrum.internal")
}

/// Returns the DNS name in operator certificates. No node has this name, so an operator cannot connect as a peer.
pub(crate) fn operator_name(cluster_id: &str) -> String {
    format!("operator.{cluster_id}.keyrum.internal")
}

/// The prefix of the names with which an operator certificate lists the nodes of its host.
const HOST_OF: &str = "host-of.";

/// Returns the name that ties an operator certificate to a node of its host.
pub(crate) fn host_name(cluster_id: &str, node: &NodeName) -> String {
    format!("{HOST_OF}{}", server_name(cluster_id, &node.region, node.id))
}

/// Parses the node from a name that [`host_name`] returned.
pub(crate) fn hosted_node(name: &str) -> Option<NodeName> {
    let mut labels = name.strip_prefix(HOST_OF)?.strip_prefix("node-")?.split('.');
    let id = labels.next()?.parse().ok()?;
    Some(NodeName { region: labels.next()?.parse().ok()?, id })
}

/// Returns the DNS name in a voucher, the certificate with which the current CA endorses the next CA's key.
pub(crate) fn next_authority_name(cluster_id: &str) -> String {
    format!("next-authority.{cluster_id}.keyrum.internal")
}

/// Returns the paths of the operator certificate and its private key.
pub(crate) fn operator_paths(dir: &Path) -> (PathBuf, PathBuf) {
    (dir.join("operator.pem"), dir.join("operator.key"))
}

/// Returns the paths of a node's certificate and its private key.
pub(crate) fn node_paths(dir: &Path, region: &Region, node: NodeId) -> (PathBuf, PathBuf) {
    let stem = format!("{region}-node-{node}");
    (dir.join(format!("{stem}.pem")), dir.join(format!("{stem}.key")))
}

/// Returns the path of the file with the trusted CAs.
pub(crate) fn authority_path(dir: &Path) -> PathBuf {
    dir.join("authority.pem")
}

/// Returns the path at which a file's replacement is staged: `NAME.next.EXT` for `NAME.EXT`.
pub(crate) fn next_path(path: &Path) -> PathBuf {
    let extension = path.extension().unwrap_or_default().to_string_lossy();
    path.with_extension(format!("next.{extension}"))
}

pub(super) fn authority_key_path(dir: &Path) -> PathBuf {
    dir.join("authority.key")
}
