//! Where certificates and keys lie, and the names they are valid for.

use std::path::{Path, PathBuf};

use keyrum_types::{NodeId, Region};

use crate::name::NodeName;

/// The name a node's certificate is valid for.
pub(crate) fn server_name(cluster_id: &str, region: &Region, node: NodeId) -> String {
    format!("node-{node}.{region}.{cluster_id}.keyrum.internal")
}

/// The name that certificates of operators are valid for. No node has it, so no operator is a peer.
pub(crate) fn operator_name(cluster_id: &str) -> String {
    format!("operator.{cluster_id}.keyrum.internal")
}

/// Begins the names with which an operator certificate lists the nodes of its host.
const HOST_OF: &str = "host-of.";

/// Returns the name that ties an operator certificate to a node of its host.
pub(crate) fn host_name(cluster_id: &str, node: &NodeName) -> String {
    format!(
        "{HOST_OF}{}",
        server_name(cluster_id, &node.region, node.id)
    )
}

/// Returns the node in a name that [`host_name`] made.
pub(crate) fn hosted_node(name: &str) -> Option<NodeName> {
    let mut labels = name
        .strip_prefix(HOST_OF)?
        .strip_prefix("node-")?
        .split('.');
    let id = labels.next()?.parse().ok()?;
    Some(NodeName {
        region: labels.next()?.parse().ok()?,
        id,
    })
}

/// The name in what an authority signs to say which is the next one.
pub(crate) fn next_authority_name(cluster_id: &str) -> String {
    format!("next-authority.{cluster_id}.keyrum.internal")
}

/// Where the operators' certificate and private key are.
pub(crate) fn operator_paths(folder: &Path) -> (PathBuf, PathBuf) {
    (folder.join("operator.pem"), folder.join("operator.key"))
}

/// Where a node's certificate and private key are, in the folder of certificates.
pub(crate) fn node_paths(folder: &Path, region: &Region, node: NodeId) -> (PathBuf, PathBuf) {
    let stem = format!("{region}-node-{node}");
    (
        folder.join(format!("{stem}.pem")),
        folder.join(format!("{stem}.key")),
    )
}

/// Where the authority's certificate is.
pub(crate) fn authority_path(folder: &Path) -> PathBuf {
    folder.join("authority.pem")
}

/// Where the new key of a certificate is that is being replaced.
pub(crate) fn next_path(path: &Path) -> PathBuf {
    let end = path.extension().unwrap_or_default().to_string_lossy();
    path.with_extension(format!("next.{end}"))
}

pub(super) fn authority_key_path(folder: &Path) -> PathBuf {
    folder.join("authority.key")
}
