//! Establishes *links*, the authenticated connections between nodes.
//!
//! Each connection starts with mutual TLS 1.3, followed by Keyrum's peer handshake. No RPC is read before both succeed.
//! The accepting node checks that:
//!
//! - The peer belongs to this cluster, has not been removed, and has a certificate for the node and Region that it
//!   claims.
//! - A peer from another Region connects only as a *courier*, to deliver messages between Regions.
//! - A peer from the same Region has the same fingerprint of the *domain key*, the root key that encrypts the Region's
//!   secrets.

mod slow_peers;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keyrum_runtime::{BoxStream, Network};
use keyrum_types::{Clock, Entropy, NodeId, Region};
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

use crate::certs::paths::server_name;
use crate::codec;
use crate::domain_key::{DomainKeyChecker, DomainKeyClaim, DomainKeyIdentity};
use crate::faults::{Direction, Faults};
use crate::latency::{SimulatedLink, SimulatedLinks};
use crate::node_name::NodeName;
use crate::tls_credentials::{TlsCredentials, TlsCredentialsError, TrackedStream};

use slow_peers::SlowHandshakes;

/// The largest handshake message that is accepted, in bytes.
const HANDSHAKE_BYTES_MAX: usize = 1024;

/// A node's identity and connection settings, with which it opens and accepts links.
#[derive(Clone)]
pub struct Links {
    cluster_id: Arc<str>,
    region: Region,
    node: NodeId,
    /// Checks that peers have this node's domain key. `None` disables the check.
    domain_key: Option<DomainKeyChecker>,
    /// The node's certificate and trusted CAs, or `None` if it does not use TLS.
    credentials: Option<Arc<TlsCredentials>>,
    /// The simulated latency to each Region, or `None` if there is none.
    simulated_links: Option<Arc<SimulatedLinks>>,
    /// The node's injected faults, or `None` if fault injection is disabled.
    faults: Option<Arc<Faults>>,
    slow_handshakes: Arc<SlowHandshakes>,
}

/// A link that this node has opened.
pub struct Dialed {
    pub(crate) stream: BoxStream,
    /// The duration of the peer handshake, which is one round trip.
    pub(crate) round_trip: Duration,
}

/// What a connection is used for. Each purpose has its own connection, so that a long transfer never delays a
/// heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Purpose {
    /// Log entries.
    Replication,
    /// The leader's heartbeats.
    Heartbeat,
    /// Snapshot transfers.
    Snapshot,
    /// Forwarded proposals, read indexes, votes and other short requests.
    Requests,
    /// Message delivery between Regions. Connections between Regions must have this purpose, and no others may.
    Courier,
}

/// The peer handshake, which is the first value in each direction.
#[derive(Debug, Serialize, Deserialize)]
pub struct Handshake {
    cluster_id: String,
    region: String,
    node: NodeId,
    purpose: Purpose,
    /// The fingerprint of the sender's domain key.
    domain_key: Option<DomainKeyClaim>,
}

impl Links {
    /// Returns links that use the certificates which [`certs::ensure`](crate::certs::ensure) created in `dir`. A
    /// running group reloads the files when they change. Certificates are validated against `clock`.
    pub fn mutual_tls(
        dir: &Path,
        cluster_id: &str,
        region: &Region,
        node: NodeId,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, TlsCredentialsError> {
        let credentials = TlsCredentials::read(dir, cluster_id, region, node, clock)?;
        Ok(Self {
            cluster_id: cluster_id.into(),
            region: region.clone(),
            node,
            domain_key: None,
            credentials: Some(Arc::new(credentials)),
            simulated_links: None,
            faults: None,
            slow_handshakes: Arc::default(),
        })
    }

    /// Returns links without TLS, for the simulated network only, because TLS uses randomness that no seed controls.
    /// The peer handshake is unchanged.
    pub fn simulated(cluster_id: &str, region: &Region, node: NodeId) -> Self {
        Self {
            cluster_id: cluster_id.into(),
            region: region.clone(),
            node,
            domain_key: None,
            credentials: None,
            simulated_links: None,
            faults: None,
            slow_handshakes: Arc::default(),
        }
    }

    /// Makes these links reject nodes of the same Region that have another domain key.
    pub fn with_domain_key(mut self, identity: DomainKeyIdentity) -> Self {
        self.domain_key = Some(DomainKeyChecker::new(identity));
        self
    }

    /// Adds simulated latency and packet loss to the connections that this node opens to each Region.
    pub fn with_simulated_latency(mut self, links: BTreeMap<Region, SimulatedLink>, entropy: Arc<dyn Entropy>) -> Self {
        self.simulated_links = Some(Arc::new(SimulatedLinks::new(links, entropy)));
        self
    }

    /// Makes these links subject to the node's injected faults.
    pub fn with_faults(mut self, faults: Arc<Faults>) -> Self {
        self.faults = Some(faults);
        self
    }

    /// Returns the least time that bytes take on the simulated link to or from a Region.
    fn one_way_delay(&self, region: &Region) -> Duration {
        self.simulated_links.as_ref().map_or_default(|links| links.round_trip(region) / 2)
    }

    /// Returns the checker of the peers' domain keys, if one is configured.
    pub fn domain_key_checker(&self) -> Option<&DomainKeyChecker> {
        self.domain_key.as_ref()
    }

    /// Returns the node's TLS credentials, if it uses TLS.
    pub fn credentials(&self) -> Option<&Arc<TlsCredentials>> {
        self.credentials.as_ref()
    }

    /// Connects to `target` at `addr`, and completes the handshakes. This waits for as long as the peer is silent.
    pub async fn dial(
        &self,
        network: &dyn Network,
        addr: &str,
        target: &NodeName,
        purpose: Purpose,
    ) -> io::Result<Dialed> {
        let connect = || async {
            match &self.faults {
                None => network.connect(addr).await,
                Some(faults) => faults.connect(network, addr, target, self.one_way_delay(&target.region)).await,
            }
        };
        slow_peers::dial(connect, |stream| self.connect(stream, target, purpose)).await
    }

    /// Runs the client side of the handshakes on a new connection, and verifies that `target` responded.
    async fn connect(&self, stream: BoxStream, target: &NodeName, purpose: Purpose) -> io::Result<Dialed> {
        let stream = match &self.simulated_links {
            Some(simulated_links) => simulated_links.wrap(&target.region, stream).await,
            None => stream,
        };
        let mut stream = match &self.credentials {
            None => stream,
            Some(credentials) => {
                let name = server_name(&self.cluster_id, &target.region, target.id);
                let name = ServerName::try_from(name).map_err(io::Error::other)?;
                let loaded_credentials = credentials.current();
                let stream = loaded_credentials.connector.connect(name, stream).await?;
                Box::new(TrackedStream::new(stream, loaded_credentials)) as BoxStream
            }
        };

        let sent_at = Instant::now();
        self.send_handshake(&mut stream, purpose).await?;
        let response = receive_handshake(&mut stream).await?;
        let responder = self.check_handshake(&response)?;
        if responder != *target {
            return Err(rejected(format!("expected node {target} at this address, but node {responder} responded")));
        }
        self.check_domain_key(&response)?;
        let round_trip = sent_at.elapsed();
        Ok(Dialed { stream, round_trip })
    }

    /// Runs the server side of the handshakes on an incoming connection, and returns the link with its peer and
    /// purpose.
    ///
    /// Rejects a peer that lacks a certificate of this cluster for the node and Region that it claims. Also rejects a
    /// node of another Region whose purpose is not [`Purpose::Courier`].
    pub async fn accept(&self, stream: BoxStream) -> io::Result<(BoxStream, NodeName, Purpose)> {
        let (stream, gate) = match &self.faults {
            None => (stream, None),
            Some(faults) => {
                let (stream, gate) = faults.incoming(stream);
                (stream, Some((faults, gate)))
            }
        };

        let exchange = async {
            let (mut stream, peer_certificate) = match &self.credentials {
                None => (stream, None),
                Some(credentials) => {
                    let loaded_credentials = credentials.current();
                    let stream = loaded_credentials.acceptor.accept(stream).await?;
                    let chain = stream.get_ref().1.peer_certificates();
                    let peer_certificate = chain
                        .and_then(|chain| chain.first())
                        .cloned()
                        .ok_or_else(|| rejected("the peer presented no certificate".into()))?;
                    let stream = TrackedStream::new(stream, loaded_credentials);
                    (Box::new(stream) as BoxStream, Some(peer_certificate))
                }
            };

            let handshake = receive_handshake(&mut stream).await?;
            let peer = self.check_handshake(&handshake)?;
            // TLS has verified only the certificate's issuer. The certificate must also name the node that the peer
            // claims to be.
            if let Some(peer_certificate) = peer_certificate {
                let name = server_name(&self.cluster_id, &peer.region, peer.id);
                let valid = webpki::EndEntityCert::try_from(&peer_certificate).is_ok_and(|cert| {
                    ServerName::try_from(name.as_str())
                        .is_ok_and(|name| cert.verify_is_valid_for_subject_name(&name).is_ok())
                });
                if !valid {
                    return Err(rejected(format!("the peer's certificate is not valid for {name}")));
                }
            }

            if self.credentials.as_ref().is_some_and(|own| own.removed().contains(&peer)) {
                return Err(rejected(format!("{peer} was removed from the cluster")));
            }
            if let Some((faults, gate)) = &gate {
                gate.set_link_delay(Direction::In, self.one_way_delay(&peer.region));
                faults.admit(gate, &peer).await?;
            }

            self.send_handshake(&mut stream, handshake.purpose).await?;
            // Compare only after responding, so that a peer with the wrong domain key detects the mismatch too.
            self.check_domain_key(&handshake)?;
            Ok((stream, peer, handshake.purpose))
        };
        self.slow_handshakes.run(exchange).await
    }

    /// Returns the sender of a handshake, after checking its cluster and that its Region may use the requested purpose.
    fn check_handshake(&self, handshake: &Handshake) -> io::Result<NodeName> {
        let is_other_region = handshake.region != self.region.as_str();
        let is_courier = handshake.purpose == Purpose::Courier;
        if *handshake.cluster_id != *self.cluster_id || is_other_region != is_courier {
            return Err(rejected(format!(
                "the peer belongs to cluster {}, Region {}, and requested {} connection, but this node belongs to \
                 cluster {}, Region {}",
                handshake.cluster_id,
                handshake.region,
                if is_courier { "a cross-Region" } else { "a same-Region" },
                self.cluster_id,
                self.region
            )));
        }
        let region = handshake.region.parse().map_err(io::Error::other)?;
        let node = handshake.node;
        Ok(NodeName { region, id: node })
    }

    /// Fails if the sender has another domain key. Couriers are exempt, because each Region has its own key.
    fn check_domain_key(&self, handshake: &Handshake) -> io::Result<()> {
        if handshake.purpose == Purpose::Courier {
            return Ok(());
        }
        let compare = |checker: &DomainKeyChecker| checker.compare(handshake.node, handshake.domain_key);
        let compared = self.domain_key.as_ref().map_or(Ok(()), compare);
        compared.map_err(|mismatch| io::Error::new(io::ErrorKind::ConnectionRefused, mismatch))
    }

    async fn send_handshake(&self, stream: &mut BoxStream, purpose: Purpose) -> io::Result<()> {
        let body = codec::encode(&Handshake {
            cluster_id: self.cluster_id.to_string(),
            region: self.region.to_string(),
            node: self.node,
            purpose,
            domain_key: self.domain_key.as_ref().map(DomainKeyChecker::claim),
        });
        let length = u32::try_from(body.len()).expect("a handshake is far smaller than 4 GiB");
        // A single write needs only one TLS record and one packet.
        let handshake = [&length.to_be_bytes(), &body[..]].concat();
        stream.write_all(&handshake).await?;
        stream.flush().await
    }
}

async fn receive_handshake(stream: &mut BoxStream) -> io::Result<Handshake> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).await?;
    let length = u32::from_be_bytes(length) as usize;
    if length > HANDSHAKE_BYTES_MAX {
        return Err(rejected(format!("the handshake message has an invalid length of {length} bytes")));
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    Ok(codec::decode(&body)?)
}

fn rejected(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionRefused, reason)
}

#[cfg(test)]
mod tests {
    use keyrum_runtime::World;

    use super::*;
    use crate::certs;

    fn region() -> Region {
        "us-east-1".parse().unwrap()
    }

    fn links(dir: &Path, cluster_id: &str, node: NodeId) -> Links {
        let nodes = [(region(), 1), (region(), 2), (region(), 3)];
        certs::ensure(dir, cluster_id, &nodes).unwrap();
        let clock = World::real().clock;
        Links::mutual_tls(dir, cluster_id, &region(), node, clock).unwrap()
    }

    fn name(node: NodeId) -> NodeName {
        let region = region();
        NodeName { region, id: node }
    }

    async fn handshake_for(
        client: &Links,
        server: &Links,
        target: NodeName,
        purpose: Purpose,
    ) -> (io::Result<()>, io::Result<NodeName>) {
        let (near, far) = tokio::io::duplex(1 << 16);
        let (connected, accepted) =
            tokio::join!(client.connect(Box::new(near), &target, purpose), server.accept(Box::new(far)),);
        (connected.map(drop), accepted.map(|(_, peer, _)| peer))
    }

    async fn handshake(client: &Links, server: &Links, target: NodeId) -> (io::Result<()>, io::Result<NodeName>) {
        handshake_for(client, server, name(target), Purpose::Requests).await
    }

    /// Catches a rejected courier, a node of another Region that connects for another purpose or claims a false Region,
    /// and a courier connection within one Region.
    #[tokio::test(start_paused = true)]
    async fn another_region_may_only_connect_as_a_courier() {
        let dir = tempfile::tempdir().unwrap();
        let other: Region = "eu-west-1".parse().unwrap();
        let server = links(dir.path(), "c", 2);
        certs::ensure(dir.path(), "c", &[(other.clone(), 1)]).unwrap();
        let foreign = Links::mutual_tls(dir.path(), "c", &other, 1, World::real().clock).unwrap();
        let (connected, accepted) = handshake_for(&foreign, &server, name(2), Purpose::Courier).await;
        connected.unwrap();
        let courier = NodeName { region: other.clone(), id: 1 };
        assert_eq!(accepted.unwrap(), courier);

        // A node of another Region is rejected for every other purpose.
        for purpose in [Purpose::Replication, Purpose::Heartbeat, Purpose::Snapshot, Purpose::Requests] {
            let (_, accepted) = handshake_for(&foreign, &server, name(2), purpose).await;
            let rejection = accepted.unwrap_err().to_string();
            assert!(rejection.contains("Region eu-west-1, and requested"), "{rejection}");
        }
        // It is also rejected if it claims a Region that its certificate does not name.
        for (claimed, purpose) in [("us-east-1", Purpose::Requests), ("us-west-2", Purpose::Courier)] {
            let mut impostor = foreign.clone();
            impostor.region = claimed.parse().unwrap();
            let (_, accepted) = handshake_for(&impostor, &server, name(2), purpose).await;
            let rejection = accepted.unwrap_err().to_string();
            assert!(rejection.contains("not valid for node-1"), "{rejection}");
        }
        // A node of the same Region cannot connect as a courier.
        let same_region = links(dir.path(), "c", 1);
        let (_, accepted) = handshake_for(&same_region, &server, name(2), Purpose::Courier).await;
        assert!(accepted.is_err());
    }

    /// Catches a failed handshake between nodes of one cluster.
    #[tokio::test(start_paused = true)]
    async fn nodes_of_one_cluster_connect() {
        let dir = tempfile::tempdir().unwrap();
        let (one, two) = (links(dir.path(), "c", 1), links(dir.path(), "c", 2));
        let (connected, accepted) = handshake(&one, &two, 2).await;
        connected.unwrap();
        assert_eq!(accepted.unwrap(), name(1));
    }

    /// Catches a peer that is accepted although it has another cluster's CA or ID, another node's certificate, an
    /// operator certificate or no certificate.
    #[tokio::test(start_paused = true)]
    async fn peers_without_a_matching_certificate_are_rejected() {
        let (cluster_dir, other_ca_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let server = links(cluster_dir.path(), "c", 2);

        let from_other_ca = links(other_ca_dir.path(), "c", 1);
        let (connected, accepted) = handshake(&from_other_ca, &server, 2).await;
        assert!(connected.is_err() && accepted.is_err(), "a certificate from another CA was accepted");

        let mut wrong_cluster_id = links(cluster_dir.path(), "c", 1);
        wrong_cluster_id.cluster_id = "d".into();
        let (_, accepted) = handshake(&wrong_cluster_id, &server, 2).await;
        assert!(accepted.is_err(), "a peer with another cluster ID was accepted");

        // Node 3 claims to be node 1.
        let mut impostor = links(cluster_dir.path(), "c", 3);
        impostor.node = 1;
        let (_, accepted) = handshake(&impostor, &server, 2).await;
        assert!(accepted.unwrap_err().to_string().contains("not valid for node-1"));

        // Node 1 presents the operator certificate.
        certs::ensure_operator(cluster_dir.path(), "c").unwrap();
        let (cert, key) = certs::paths::operator_paths(cluster_dir.path());
        for (from, extension) in [(cert, "pem"), (key, "key")] {
            let to = cluster_dir.path().join(format!("us-east-1-node-1.{extension}"));
            std::fs::copy(from, to).unwrap();
        }
        let operator = links(cluster_dir.path(), "c", 1);
        let (_, accepted) = handshake(&operator, &server, 2).await;
        let rejection = accepted.unwrap_err().to_string();
        assert!(rejection.contains("not valid for node-1"), "{rejection}");

        let plain = Links::simulated("c", &region(), 1);
        let (connected, accepted) = handshake(&plain, &server, 2).await;
        assert!(connected.is_err() && accepted.is_err(), "a peer without a certificate was accepted");
    }

    /// Catches nodes with different domain keys that can connect, and a rejected node that does not learn why.
    #[tokio::test(start_paused = true)]
    async fn nodes_with_different_domain_keys_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let with_key = |node: NodeId, byte: u8| {
            links(dir.path(), "c", node).with_domain_key(DomainKeyIdentity {
                fingerprint: keyrum_types::Fingerprint([byte; 8]),
                file: format!("file-{node}").into(),
            })
        };
        let (one, two) = (with_key(1, 7), with_key(2, 7));
        let (connected, accepted) = handshake(&one, &two, 2).await;
        assert_eq!((connected.ok(), accepted.ok()), (Some(()), Some(name(1))));

        let other = with_key(3, 8);
        for (client, server, target) in [(&other, &two, 2), (&two, &other, 3)] {
            let (connected, accepted) = handshake(client, server, target).await;
            for rejection in [connected.unwrap_err(), accepted.unwrap_err()] {
                let message = rejection.to_string();
                for part in ["0707070707070707", "0808080808080808", "file-"] {
                    assert!(message.contains(part), "{part} is not in: {message}");
                }
            }
        }
        let (connected, accepted) = handshake(&links(dir.path(), "c", 1), &two, 2).await;
        assert!(
            connected.is_ok() && accepted.is_err(),
            "a peer that sends no domain key fingerprint must be rejected by the server only"
        );
    }

    /// Catches a node that mistakes another node for the one that it meant to reach.
    #[tokio::test(start_paused = true)]
    async fn the_wrong_node_at_an_address_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let (one, two) = (links(dir.path(), "c", 1), links(dir.path(), "c", 2));
        let (connected, _) = handshake(&one, &two, 3).await;
        assert!(connected.is_err());
    }
}
