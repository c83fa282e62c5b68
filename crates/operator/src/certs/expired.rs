//! Replaces expired certificates on this host, and explains how to replace those on other hosts.
//!
//! Nodes whose certificates have expired keep serving over the connections that they have. A rotation must not close
//! those connections while a quorum depends on them.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use keyrum_consensus::Voters;
use keyrum_peers::NodeName;
use keyrum_peers::certs::CertRotation;
use keyrum_types::NodeId;
use keyrum_types::text::shell_quote;

use super::{CertsError, ClusterCerts, TlsProbe};
use crate::Failure;

impl ClusterCerts {
    /// Replaces only the expired certificates if the Region of one of the `requested` nodes may need them for a quorum.
    /// Fails if some of them are on other hosts.
    pub(super) async fn protect_quorums(
        &self,
        rotation: &CertRotation,
        requested: &[NodeName],
        days: Option<u64>,
    ) -> Result<(), Failure> {
        // On one host, the rotation reaches every node.
        if !self.data_dir.manifest().is_multi_host() {
            return Ok(());
        }

        let nodes = self.data_dir.nodes();
        let probes = join_all(nodes.iter().map(|node| self.probe(node))).await;
        let probes = Vec::from_iter(nodes.iter().zip(probes));
        let nodes_with = |is_match: fn(&TlsProbe) -> bool| {
            Vec::from_iter(probes.iter().filter(|(_, probe)| is_match(probe)).map(|(node, _)| (*node).clone()))
        };
        let expired = nodes_with(|probe| matches!(probe, TlsProbe::Expired));
        let valid = nodes_with(|probe| matches!(probe, TlsProbe::Running(_)));
        if expired.is_empty() {
            return Ok(());
        }

        // A node that is stopped, or whose own certificate has expired, closes no connection when it is renewed.
        let reconnecting = nodes_with(|probe| matches!(probe, TlsProbe::Running(_) | TlsProbe::Unresponsive(_)));
        for node in requested.iter().filter(|node| reconnecting.contains(node)) {
            let ids = |all: &[NodeName]| {
                Vec::from_iter(all.iter().filter(|other| other.region == node.region).map(|other| other.id))
            };
            let reported = self.admin(node).status().await.ok().filter(|status| !status.voters.is_empty());
            let voters = reported.map_or_else(|| Voters::from_iter(ids(&nodes)), |status| status.voter_sets);
            if depends_on_expired(&voters, &ids(&valid), &ids(&expired)) {
                return self.replace_expired(rotation, expired, days).await;
            }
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
            let host = self.data_dir.node(node).map(|entry| entry.address.to_string());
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

/// Returns whether a Region's quorum may depend on the connections of `expired` nodes. Only the `valid` nodes, which
/// respond with a valid certificate, are known to be able to reconnect.
fn depends_on_expired(voters: &Voters, valid: &[NodeId], expired: &[NodeId]) -> bool {
    voters.all().iter().any(|voter| expired.contains(voter)) && !voters.is_quorum(|voter| valid.contains(&voter))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a rotation that counts on an unreachable node or a learner, and so stops a serving Region. Also catches one
    /// that is rejected although no quorum needs an expired certificate.
    #[test]
    fn only_responding_voters_can_stand_in_for_expired_ones() {
        let voters = Voters::from_iter([1, 2, 3]);

        assert!(depends_on_expired(&voters, &[1], &[2, 3]));
        assert!(depends_on_expired(&voters, &[1], &[2]));
        assert!(depends_on_expired(&voters, &[1, 4, 5], &[2]));

        assert!(!depends_on_expired(&voters, &[1, 3], &[2]));
        assert!(!depends_on_expired(&voters, &[1], &[]));
        assert!(!depends_on_expired(&voters, &[1], &[4]));
    }
}
