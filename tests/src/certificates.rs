//! Inspects the TLS certificates with which nodes authenticate each other: on the peer ports, on disk, and through the
//! command line.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyrum_peers::certs;
use keyrum_runtime::World;
use keyrum_types::hex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use tokio_rustls::TlsConnector;

use crate::{Cluster, NodeReport};

impl Cluster {
    /// Returns the cluster's ID, which is part of the name in every node certificate.
    pub fn cluster_id(&self) -> String {
        let manifest = std::fs::read(self.data().join("cluster.json")).expect("cluster.json exists");
        let manifest: Value = serde_json::from_slice(&manifest).expect("cluster.json is JSON");
        manifest["cluster_id"].as_str().expect("the ID is a string").to_owned()
    }

    /// Connects to each node's peer port, and returns the SHA-256 fingerprint of the certificate that it presents, by
    /// `REGION/ID`.
    pub async fn served_fingerprints(&self) -> BTreeMap<String, String> {
        let mut fingerprints = BTreeMap::new();
        for (region, nodes) in &self.ready().regions {
            for node in &nodes.nodes {
                let fingerprint = self.served_fingerprint(region, node.id, &node.peer).await;
                fingerprints.insert(format!("{region}/{}", node.id), fingerprint);
            }
        }
        fingerprints
    }

    async fn served_fingerprint(&self, region: &str, id: u64, peer: &str) -> String {
        let mut roots = RootCertStore::empty();
        let file = self.data().join("certs").join("authority.pem");
        let authorities = CertificateDer::pem_file_iter(file).expect("the CA's certificate file exists");
        for authority in authorities {
            let authority = authority.expect("the file is PEM");
            roots.add(authority).expect("the CA's certificate is valid");
        }
        let provider = keyrum_runtime::tls_provider();
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("the provider supports TLS 1.3")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = format!("node-{id}.{region}.{}.keyrum.internal", self.cluster_id());
        let name = ServerName::try_from(name).expect("the name is a valid DNS name");
        let stream = World::real().network.connect(peer).await;
        let stream = stream.expect("the node is running");
        // The handshake succeeds without a client certificate, because in TLS 1.3 the server rejects the client only
        // afterwards.
        let connector = TlsConnector::from(Arc::new(config));
        let stream = connector.connect(name, stream).await;
        let stream = stream.unwrap_or_else(|error| panic!("{region}/{id}: {error}"));
        let (_, connection) = stream.get_ref();
        let chain = connection.peer_certificates().expect("the node presents a certificate");
        let digest = ring::digest::digest(&ring::digest::SHA256, &chain[0]);
        hex(digest.as_ref())
    }

    /// Returns the fingerprint of each node's certificate file, by `REGION/ID`.
    pub fn stored_fingerprints(&self) -> BTreeMap<String, String> {
        let mut fingerprints = BTreeMap::new();
        for (region, nodes) in &self.ready().regions {
            for node in &nodes.nodes {
                let name = region.parse().expect("the Region's name is valid");
                let file = certs::node_certificate(&self.data().join("certs"), &name, node.id);
                let file = file.expect("the node has a certificate file");
                fingerprints.insert(format!("{region}/{}", node.id), file.fingerprint);
            }
        }
        fingerprints
    }

    /// Returns the output of `keyrum cluster certs status --json`.
    pub async fn certificate_status(&self) -> Value {
        let output = self.command(&["certs", "status", "--json"]).await;
        serde_json::from_slice(&output.stdout).expect("--json prints JSON")
    }
}

/// Returns the name, Raft term and known leader of each node.
pub fn terms(reports: &[NodeReport]) -> Vec<(String, u64, Value)> {
    let term_of = |report: &NodeReport| {
        let leader = report.field("leader").clone();
        (report.node.clone(), report.number("term"), leader)
    };
    reports.iter().map(term_of).collect()
}
