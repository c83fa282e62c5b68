//! Tests the authentication of connections to a node's peer port.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keyrum_peers::certs;
use keyrum_runtime::{BoxStream, World};
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::{Cluster, ClusterSpec};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;

/// The first record on a connection between nodes. It mirrors the handshake in `consensus::links`.
#[derive(Serialize)]
struct Handshake<'a> {
    cluster_id: &'a str,
    region: &'a str,
    node: u64,
    purpose: Purpose,
    /// The domain key's fingerprint, and whether the sender has data.
    domain_key: Option<([u8; 8], bool)>,
}

#[derive(Serialize)]
enum Purpose {
    Replication,
}

fn encode_handshake(cluster_id: &str, node: u64) -> Vec<u8> {
    let handshake =
        Handshake { cluster_id, region: FIRST_REGION, node, purpose: Purpose::Replication, domain_key: None };
    let config = bincode::config::standard();
    let body = bincode::serde::encode_to_vec(handshake, config).unwrap();
    let length = u32::try_from(body.len() + 1).unwrap();
    // A frame consists of the length, the format version and the record.
    [&length.to_be_bytes()[..], &[1], &body].concat()
}

/// The identity with which a test connects to a node's peer port.
pub(crate) struct TestPeer<'a> {
    /// The directory that contains the certificates.
    pub(crate) certs: &'a Path,
    /// The node whose certificate is presented, or `None` to present no certificate.
    pub(crate) certificate_of: Option<u64>,
    /// The node ID that the handshake claims.
    pub(crate) claimed_id: u64,
}

impl TestPeer<'_> {
    fn connector(&self, ca_file: &Path) -> TlsConnector {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(ca_file).unwrap()).unwrap();
        let provider = keyrum_runtime::tls_provider();
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_root_certificates(roots);
        let config = match self.certificate_of {
            None => builder.with_no_client_auth(),
            Some(node) => {
                let file = |extension: &str| self.certs.join(format!("{FIRST_REGION}-node-{node}.{extension}"));
                let cert = CertificateDer::from_pem_file(file("pem")).unwrap();
                let key = PrivateKeyDer::from_pem_file(file("key")).unwrap();
                builder.with_client_auth_cert(vec![cert], key).unwrap()
            }
        };
        TlsConnector::from(Arc::new(config))
    }
}

async fn tcp(address: &str) -> BoxStream {
    World::real().network.connect(address).await.unwrap()
}

/// Returns all bytes that arrive before the other end closes the connection. Panics if it stays open for ten seconds.
async fn read_until_closed(mut stream: impl AsyncReadExt + Unpin) -> Vec<u8> {
    let mut bytes = Vec::new();
    // A read error also counts as a close.
    let read = stream.read_to_end(&mut bytes);
    let _ = tokio::time::timeout(Duration::from_secs(10), read).await.expect("the node closes the connection");
    bytes
}

/// Sends a handshake to the first node as `peer`. Returns the node's response, which is empty if the node rejects the
/// connection.
pub(crate) async fn send_handshake(cluster: &Cluster, cluster_id: &str, peer: &TestPeer<'_>) -> Vec<u8> {
    let node = &cluster.ready().regions[FIRST_REGION].nodes[0];
    let ca_file = cluster.data().join("certs").join("authority.pem");
    let connector = peer.connector(&ca_file);
    let name = format!("node-{}.{FIRST_REGION}.{cluster_id}.keyrum.internal", node.id);
    let name = ServerName::try_from(name).unwrap();
    // In TLS 1.3, the connection may succeed here although the node rejects the client's certificate. The client only
    // notices when it reads.
    let Ok(mut stream) = connector.connect(name, tcp(&node.peer).await).await else {
        return Vec::new();
    };
    let _ = stream.write_all(&encode_handshake(cluster_id, peer.claimed_id)).await;
    let _ = stream.flush().await;
    let mut bytes = vec![0; 4096];
    let read = tokio::time::timeout(Duration::from_secs(10), stream.read(&mut bytes));
    let count = read.await.expect("the node responds or closes the connection").unwrap_or(0);
    bytes.truncate(count);
    bytes
}

/// Catches a node that accepts messages from a peer without TLS, without a certificate, with another cluster's
/// certificate, or with another node's certificate.
#[tokio::test(flavor = "multi_thread")]
async fn unauthenticated_peers_are_rejected() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let cluster_id = &*cluster.cluster_id();
    let cluster_certs = cluster.data().join("certs");

    // Send plain TCP: a valid handshake, an HTTP request, and nothing at all.
    for payload in [encode_handshake(cluster_id, 2), b"GET / HTTP/1.1\r\n\r\n".to_vec(), Vec::new()] {
        let mut stream = tcp(&cluster.ready().regions[FIRST_REGION].nodes[0].peer).await;
        stream.write_all(&payload).await.unwrap();
        let response = read_until_closed(stream).await;
        // The node sends at most a TLS alert, whose record type is 21.
        assert!(response.is_empty() || response[0] == 21, "{response:?}");
    }

    // Generate certificates for the same cluster ID under a different CA.
    let foreign_certs = tempfile::tempdir().unwrap();
    let nodes: Vec<_> = (1..=3).map(|id| (FIRST_REGION.parse().unwrap(), id)).collect();
    certs::ensure(foreign_certs.path(), cluster_id, &nodes).unwrap();
    for (peer, case) in [
        (TestPeer { certs: &cluster_certs, certificate_of: None, claimed_id: 2 }, "no certificate"),
        (
            TestPeer { certs: foreign_certs.path(), certificate_of: Some(2), claimed_id: 2 },
            "certificate from another CA",
        ),
        (TestPeer { certs: &cluster_certs, certificate_of: Some(2), claimed_id: 3 }, "certificate of another node"),
    ] {
        let response = send_handshake(&cluster, cluster_id, &peer).await;
        assert!(response.is_empty(), "{case}: {response:?}");
    }
    // As a control, the same handshake succeeds with the right certificate.
    let valid_peer = TestPeer { certs: &cluster_certs, certificate_of: Some(2), claimed_id: 2 };
    let response = send_handshake(&cluster, cluster_id, &valid_peer).await;
    assert!(String::from_utf8_lossy(&response).contains(cluster_id), "{response:?}");

    // None of these connections disturbed the group.
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    kms.create_key().send().await.unwrap();
    cluster.wait_for_agreement().await;
}
