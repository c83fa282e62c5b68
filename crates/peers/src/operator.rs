//! Mutual TLS between operator commands and the admin API of nodes on other hosts.
//!
//! Both sides present certificates from the cluster's CA. An *operator certificate* has a name that no node has, so
//! neither kind of certificate can stand in for the other. An admin API on a non-loopback address accepts only operator
//! certificates, and the peer port rejects them.
//!
//! The client checks its files before each connection. A replacement of the CA waits only for the nodes, so a client that
//! checked them periodically would keep trusting the old CA for a moment after the nodes had stopped using it.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use keyrum_runtime::{Blocking, BoxStream, FileStamps, Network};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig, SignatureScheme,
};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::certs::certificate::read_pem;
use crate::certs::paths::{authority_path, operator_name, operator_paths, server_name};
use crate::node_name::NodeName;
use crate::revocation::{RemovedNodes, hosted_nodes};
use crate::tls_credentials::{CredentialFiles, TlsCredentialsError, without_resumption};

/// How long a connection waits for the check of the files, so that a hung disk does not stop the client.
const CHECK_WAIT_MAX: Duration = Duration::from_millis(500);

/// The operator's TLS client, which connects to the admin API of a node on any host of the cluster.
#[derive(Clone)]
pub struct OperatorConnector {
    cluster_id: Arc<str>,
    credentials: Arc<OperatorCredentials>,
}

/// The operator's files, and their last usable contents.
struct OperatorCredentials {
    files: CredentialFiles,
    connector: ArcSwap<TlsConnector>,
    /// The files' metadata when `connector` was read. The lock is held during a check, so a hung disk blocks one thread.
    stamps: Arc<Mutex<FileStamps>>,
}

impl OperatorCredentials {
    /// Reloads the files if they have changed. Keeps the previous contents while the files are unusable.
    async fn refresh(self: Arc<Self>) {
        let mut loaded_stamps = self.stamps.clone().lock_owned().await;
        let check = move || {
            let stamps = self.files.stamps();
            if stamps != *loaded_stamps
                && let Ok(loaded) = self.files.read()
            {
                self.connector.store(Arc::new(loaded.connector));
                *loaded_stamps = stamps;
            }
        };
        Blocking::Threads.run(check).await;
    }
}

impl OperatorConnector {
    /// Loads the operator certificate from a cluster's certificate directory.
    pub fn read(dir: &Path, cluster_id: &str) -> Result<Self, TlsCredentialsError> {
        let (cert, key) = operator_paths(dir);
        let files = CredentialFiles { cert, key, authority: authority_path(dir), name: operator_name(cluster_id) };
        Self::of_files(files, cluster_id)
    }

    fn of_files(files: CredentialFiles, cluster_id: &str) -> Result<Self, TlsCredentialsError> {
        let stamps = Arc::new(Mutex::new(files.stamps()));
        let connector = ArcSwap::from_pointee(files.read()?.connector);
        Ok(Self {
            cluster_id: cluster_id.into(),
            credentials: Arc::new(OperatorCredentials { files, connector, stamps }),
        })
    }

    /// Returns the nodes that the operator certificate in `dir` names as those of its host.
    pub fn hosted_nodes(dir: &Path) -> Vec<NodeName> {
        let chain = read_pem(&operator_paths(dir).0).unwrap_or_default();
        chain.first().map(hosted_nodes).unwrap_or_default()
    }

    /// Returns whether an error, or one of its sources, means that a node rejected this certificate as revoked.
    pub fn is_revoked_in(error: &(dyn std::error::Error + 'static)) -> bool {
        let revoked = rustls::Error::AlertReceived(rustls::AlertDescription::CertificateRevoked);
        let mut causes = std::iter::successors(Some(error), |error| error.source());
        causes.any(|cause| {
            let inner = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
            inner.and_then(|inner| inner.downcast_ref::<rustls::Error>()) == Some(&revoked)
        })
    }

    /// Returns whether an error of [`Self::connect`] means that the node's certificate has expired.
    pub fn is_expired_in(error: &io::Error) -> bool {
        use CertificateError::{Expired, ExpiredContext};
        let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
        matches!(cause, Some(rustls::Error::InvalidCertificate(Expired | ExpiredContext { .. })))
    }

    /// Connects to a node's admin API at `HOST:PORT`, and verifies the node's certificate before any request is sent.
    /// If the node rejects the operator certificate, the error appears only on the first read.
    pub async fn connect(&self, network: &dyn Network, addr: &str, node: &NodeName) -> io::Result<BoxStream> {
        let name = server_name(&self.cluster_id, &node.region, node.id);
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        let _ = timeout(CHECK_WAIT_MAX, self.credentials.clone().refresh()).await;

        let stream = network.connect(addr).await?;
        let stream = self.credentials.connector.load_full().connect(name, stream).await?;
        Ok(Box::new(stream))
    }
}

/// Returns the TLS configuration of a node's admin API. It presents the node's peer certificate and accepts only
/// operators.
pub(crate) fn server_config(
    peer_acceptor: &TlsAcceptor,
    authorities: &[CertificateDer<'static>],
    operator_dns_name: &str,
    removed: Arc<RemovedNodes>,
) -> io::Result<Arc<ServerConfig>> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.clone()).map_err(io::Error::other)?;
    }

    let provider = keyrum_runtime::peer_tls_provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build();
    let verifier = Arc::new(OperatorVerifier {
        ca_verifier: verifier.map_err(io::Error::other)?,
        name: ServerName::try_from(operator_dns_name.to_owned()).map_err(io::Error::other)?,
        removed,
    });

    let config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(peer_acceptor.config().cert_resolver.clone());
    Ok(without_resumption(config))
}

/// Accepts a client certificate only if it is an unrevoked operator certificate from the cluster's CA.
#[derive(Debug)]
struct OperatorVerifier {
    ca_verifier: Arc<dyn ClientCertVerifier>,
    name: ServerName<'static>,
    removed: Arc<RemovedNodes>,
}

impl ClientCertVerifier for OperatorVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.ca_verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self.ca_verifier.verify_client_cert(presented, intermediates, now)?;
        let is_operator = webpki::EndEntityCert::try_from(presented)
            .is_ok_and(|cert| cert.verify_is_valid_for_subject_name(&self.name).is_ok());
        if !is_operator {
            return Err(CertificateError::NotValidForName.into());
        }
        if self.removed.revokes(presented) {
            return Err(CertificateError::Revoked.into());
        }
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.ca_verifier.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.ca_verifier.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.ca_verifier.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use keyrum_runtime::World;
    use keyrum_types::Region;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::certs;
    use crate::tls_credentials::TlsCredentials;

    const CLUSTER: &str = "c";

    fn node(id: u64) -> NodeName {
        let region: Region = "us-east-1".parse().unwrap();
        NodeName { region, id }
    }

    /// Returns a certificate directory with a new CA, two nodes and an operator.
    fn new_cert_dir() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let names = [1, 2].map(|id| (node(id).region, id));
        certs::ensure(dir.path(), CLUSTER, &names).unwrap();
        certs::ensure_operator(dir.path(), CLUSTER).unwrap();
        dir
    }

    /// Returns whether a client gets a response from node 1 of the cluster whose certificates are in `cert_dir`. Nodes
    /// 3 and 4 were removed from that cluster.
    async fn gets_response(cert_dir: &Path, client: &OperatorConnector, target: &NodeName) -> bool {
        let world = World::real();
        let server_node = node(1);
        let credentials =
            TlsCredentials::read(cert_dir, CLUSTER, &server_node.region, server_node.id, world.clock.clone()).unwrap();
        credentials.revoke(RemovedNodes { nodes: [3, 4].map(node).into(), ..RemovedNodes::default() });
        let mut listener = world.network.listen("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let serve = async {
            let (stream, _) = listener.accept().await.unwrap();
            let config = credentials.for_operators().unwrap();
            if let Ok(mut stream) = TlsAcceptor::from(config).accept(stream).await {
                let _ = stream.write_all(b"x").await;
                let _ = stream.shutdown().await;
            }
        };
        let request = async {
            let mut stream = client.connect(&*world.network, &addr, target).await.ok()?;
            stream.read_u8().await.ok()
        };
        let ((), response) = tokio::join!(serve, request);
        response.is_some()
    }

    /// Catches a host that stays an operator after its last node was removed, and one that is locked out before.
    #[tokio::test]
    async fn a_host_without_nodes_is_no_operator() {
        let (ca_host, other_host) = (new_cert_dir(), tempfile::tempdir().unwrap());
        std::fs::copy(authority_path(ca_host.path()), authority_path(other_host.path())).unwrap();
        // Nodes 3 and 4 were removed, so only the first certificate still names a current node.
        for (hosted, is_operator) in [([2, 3], true), ([3, 4], false)] {
            for (file, text) in certs::issue_operator(ca_host.path(), CLUSTER, &hosted.map(node)).unwrap() {
                std::fs::write(other_host.path().join(file), text).unwrap();
            }
            assert_eq!(OperatorConnector::hosted_nodes(other_host.path()), hosted.map(node));
            let operator = OperatorConnector::read(other_host.path(), CLUSTER).unwrap();
            assert_eq!(gets_response(ca_host.path(), &operator, &node(1)).await, is_operator);
        }
    }

    /// Catches a valid operator that is rejected or connects to the wrong node, an accepted operator of another
    /// cluster, and a node certificate that is accepted as an operator's.
    #[tokio::test]
    async fn operators_and_nodes_authenticate_each_other() {
        let (own_cluster, other_cluster) = (new_cert_dir(), new_cert_dir());
        let own_operator = OperatorConnector::read(own_cluster.path(), CLUSTER).unwrap();
        assert!(gets_response(own_cluster.path(), &own_operator, &node(1)).await);
        assert!(
            !gets_response(own_cluster.path(), &own_operator, &node(2)).await,
            "the operator accepted node 1 when it meant to reach node 2"
        );
        let foreign_operator = OperatorConnector::read(other_cluster.path(), CLUSTER).unwrap();
        assert!(!gets_response(own_cluster.path(), &foreign_operator, &node(1)).await);

        // Connect with node 2's certificate instead of an operator certificate.
        let (cert, key) = certs::paths::node_paths(own_cluster.path(), &node(2).region, 2);
        let as_node = CredentialFiles { cert, key, authority: authority_path(own_cluster.path()), name: String::new() };
        let as_node = OperatorConnector::of_files(as_node, CLUSTER).unwrap();
        assert!(
            !gets_response(own_cluster.path(), &as_node, &node(1)).await,
            "a node certificate was accepted as an operator certificate"
        );
    }

    /// Catches a client that uses the previous CA for its first connection after a replacement, and one that stops
    /// working while its files are unusable.
    #[tokio::test]
    async fn each_connection_uses_the_current_files() {
        let (host, replaced) = (new_cert_dir(), new_cert_dir());
        let operator = OperatorConnector::read(host.path(), CLUSTER).unwrap();
        let files = |dir: &Path| [authority_path(dir), operator_paths(dir).0, operator_paths(dir).1];
        for (from, to) in files(replaced.path()).into_iter().zip(files(host.path())) {
            let staged = host.path().join("staged");
            std::fs::copy(from, &staged).and_then(|_| std::fs::rename(&staged, to)).unwrap();
        }
        assert!(gets_response(replaced.path(), &operator, &node(1)).await);

        std::fs::remove_file(authority_path(host.path())).unwrap();
        assert!(gets_response(replaced.path(), &operator, &node(1)).await);
    }
}
