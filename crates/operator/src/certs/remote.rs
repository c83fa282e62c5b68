//! Rotates the certificates of the other hosts of a multi-host cluster.
//!
//! Private keys stay on their hosts. The rotation runs on the host that has the private key of the certificate
//! authority (CA). Each remote node generates a key pair, sends the public key to that host, and receives a
//! certificate. Trade-off: the CA cannot be replaced while a host is unreachable.
//!
//! Every host has operator credentials, so any host could send a node a certificate to install. A node therefore
//! accepts a new certificate only if a CA that it trusts has issued it, and a new CA only if a trusted CA has signed
//! it.

use keyrum_node::data::DataError;
use keyrum_peers::NodeName;
use keyrum_peers::certs::{self, CertOwner, CertRequest, CertResponse, CertRotation, Certificate};

use super::{CertsError, ClusterCerts};
use crate::Failure;

impl ClusterCerts {
    /// Fails unless this host has the CA's private key and certificate, which it needs to issue certificates that the
    /// other hosts trust.
    pub(super) fn check_authority(&self) -> Result<(), Failure> {
        let certs_dir = self.data_dir.certs();
        if !certs::can_sign(&certs_dir) {
            return Err(DataError::CannotSign { dir: certs_dir }.into());
        }
        if certs::is_authority_missing(&certs_dir) {
            let file = certs_dir.join("authority.pem");
            return Err(CertsError::NoAuthority { file }.into());
        }
        Ok(())
    }

    /// Issues a new certificate for a local or remote node. During a CA replacement, the new CA signs it.
    pub(super) async fn renew(
        &self,
        rotation: &CertRotation,
        node: &NodeName,
        days: Option<u64>,
    ) -> Result<Certificate, Failure> {
        if !self.data_dir.is_own(node) {
            return self.renew_remote(rotation, node, CertOwner::Node, days).await;
        }
        let (region, validity) = (&node.region, self.validity(days));
        Ok(if certs::is_replacing_authority(&self.data_dir.certs()) {
            rotation.renew_with_next_authority(region, node.id, validity, self.world.clock.now())?
        } else {
            rotation.renew(region, node.id, validity)?
        })
    }

    /// Issues an operator certificate from the new CA for every host, including this one. A host's `keyrum` commands
    /// authenticate to the nodes with that certificate.
    pub(super) async fn renew_operators(&self, rotation: &CertRotation) -> Result<(), Failure> {
        for node in self.remote_nodes() {
            self.renew_remote(rotation, &node, CertOwner::Operators, None).await?;
        }
        rotation.renew_operator_with_next_authority()?;
        Ok(())
    }

    /// Sends this host's set of trusted CAs to the nodes of all other hosts.
    pub(super) async fn distribute_trust(&self, rotation: &CertRotation) -> Result<(), Failure> {
        let request = rotation.trust_request()?;
        for node in self.remote_nodes() {
            self.admin(&node).send_cert_request(&request).await?;
        }
        Ok(())
    }

    /// Returns the nodes that run on other hosts.
    fn remote_nodes(&self) -> Vec<NodeName> {
        let mut nodes = self.data_dir.nodes();
        nodes.retain(|node| !self.data_dir.is_own(node));
        nodes
    }

    /// Has a remote node generate a key pair, signs the public key, and installs the certificate on that node's host.
    async fn renew_remote(
        &self,
        rotation: &CertRotation,
        node: &NodeName,
        owner: CertOwner,
        days: Option<u64>,
    ) -> Result<Certificate, Failure> {
        let CertResponse::Key(key) = self.admin(node).send_cert_request(&CertRequest::Key { whose: owner }).await?
        else {
            return Err(CertsError::NoPublicKey { node: node.clone() }.into());
        };
        // An operator certificate names all nodes of its host, so query the node for that list.
        let nodes_on_host = self.admin(node).exchange_gossip(&self.data_dir.gossip()).await?.own_nodes();
        let (issued, certificate) = rotation.sign(node, &nodes_on_host, owner, key, self.validity(days))?;
        let install = CertRequest::Take { whose: owner, certificate };
        self.admin(node).send_cert_request(&install).await?;
        Ok(issued)
    }
}
