//! Replaces expired certificates on this host, and explains how to replace those on other hosts.
//!
//! Nodes whose certificates have expired keep serving over the connections that they have. A rotation must not close
//! those connections while a quorum depends on them.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use keyrum_peers::NodeName;
use keyrum_peers::certs::CertRotation;
use keyrum_types::text::shell_quote;

use super::{CertsError, ClusterCerts, TlsProbe};
use crate::Failure;

impl ClusterCerts {
    /// Replaces only the expired certificates if the Region of one of the `requested` nodes has no majority without them.
    /// Fails if some of them are on other hosts.
    pub(super) async fn protect_quorums(
        &self,
        rotation: &CertRotation,
        requested: &[NodeName],
        days: Option<u64>,
    ) -> Result<(), Failure> {
        // On one host, the rotation reaches every node.
        if !self.data_dir.record().is_multi_host() {
            return Ok(());
        }

        let nodes = self.data_dir.nodes();
        let probes = join_all(nodes.iter().map(|node| self.probe(node))).await;
        let expired = nodes.iter().zip(probes).filter(|(_, probe)| matches!(probe, TlsProbe::Expired));
        let expired = Vec::from_iter(expired.map(|(node, _)| node.clone()));

        let lacks_majority = |node: &NodeName| {
            let in_region = |all: &[NodeName]| all.iter().filter(|other| other.region == node.region).count();
            2 * in_region(&expired) >= in_region(&nodes)
        };
        if requested.iter().any(lacks_majority) {
            self.replace_expired(rotation, expired, days).await?;
        }
        Ok(())
    }

    /// Gives those of the `expired` nodes that run on this host a certificate from the current CA. Fails if there are
    /// others.
    pub(super) async fn replace_expired(
        &self,
        rotation: &CertRotation,
        expired: Vec<NodeName>,
        days: Option<u64>,
    ) -> Result<(), Failure> {
        let (own, remote): (Vec<_>, Vec<_>) = expired.into_iter().partition(|node| self.data_dir.is_own(node));
        let renew = async |node: &NodeName| Ok(rotation.renew(&node.region, node.id, self.validity(days))?);
        self.renew_each(&own, renew).await?;
        if remote.is_empty() { Ok(()) } else { Err(self.expired_error(remote).into()) }
    }

    /// Returns the error for these nodes, with the commands that create and unpack one bundle for each of their hosts.
    pub(super) fn expired_error(&self, nodes: Vec<NodeName>) -> CertsError {
        let mut by_host = BTreeMap::<String, Vec<String>>::new();
        for node in &nodes {
            let host = self.data_dir.node(node).map(|record| record.address.to_string());
            by_host.entry(host.unwrap_or_default()).or_default().push(node.to_string());
        }

        let data = shell_quote(&self.data_dir.root().to_string_lossy());
        let mut steps = String::new();
        for (host, names) in by_host {
            let file = format!("renew-{}.bundle", names[0].replace('/', "-"));
            let names = names.join(" ");
            steps += &format!(
                "  On this host, run `keyrum cluster bundle {names} --output {file} --data {data}`.\n  \
                 Copy the file to {host}, and run `keyrum cluster unpack {file}` there, with the nodes' --data.\n"
            );
        }
        CertsError::Expired { nodes, steps }
    }
}
