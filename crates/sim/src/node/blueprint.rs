//! Builds the `Blueprint` of a simulated node: the configuration, and the simulated disk, network, clock and entropy,
//! from which `keyrum-node` assembles the node. Each boot needs a new one.
//!
//! The *inventory* lists the current nodes of every Region, and takes the place of the files from which a real node
//! learns its peers' addresses.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use keyrum_audit::AuditTarget;
use keyrum_consensus::{GroupConfig, ReadMode};
use keyrum_crypto::{RegionKey, RegionPublicKey};
use keyrum_endpoint::EndpointSettings;
use keyrum_node::assembly::{Blueprint, NodeError, StartCounter, Storage, attestation_roots};
use keyrum_peers::{Links, NodeName, ProcessDiskScheduler};
use keyrum_runtime::{Blocking, World};
use keyrum_server::AcceptedCredentials;
use keyrum_server::http::{Options, ProxyToken};
use keyrum_service::{DiscoveredRegions, RegionAddresses, RemoteRegionConfig, Settings};
use keyrum_types::{NodeId, Region};

use super::{Machine, secret_entropy};
use crate::clock_and_entropy::SeededEntropy;
use crate::cluster::{ADMIN_TOKEN, CLUSTER, Inventory};
use crate::key_stores::MockKeyStores;
use crate::network::SimNetwork;
use crate::{ADMIN_PORT, API_PORT, PEER_PORT, cluster};

/// The number of a node's last start. It survives crashes, as the synced file of a real node does.
#[derive(Default)]
pub(crate) struct LastStart(AtomicU64);

impl StartCounter for LastStart {
    /// Does nothing. Only the code that inspects a real node's data directory reads this marker.
    fn record_store_exists(&self) -> Result<(), NodeError> {
        Ok(())
    }

    fn last_start(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn record_start(&self, number: u64) -> Result<(), NodeError> {
        let previous = self.0.swap(number, Ordering::Relaxed);
        assert!(number > previous, "start number {number} follows {previous}, so request IDs may repeat");
        Ok(())
    }

    fn location(&self) -> PathBuf {
        "last-start".into()
    }
}

impl Machine {
    /// Returns the blueprint for one start of the node's process. `boot` counts those starts, so that each gets
    /// different random numbers. Fails if the node's certificates or the attestation root cannot be loaded.
    pub(super) fn blueprint(&self, boot: u64) -> Result<Blueprint, String> {
        let host = self.location.host();
        let region = self.location.region_name.to_region();
        let world = self.world(boot);
        let group = self.group_config();
        let links = self.links(&world)?;
        let remote_regions = self.remote_region_config();
        let scheduler = ProcessDiskScheduler::new(self.disk_latency);
        let disk = self.disk.borrow().scheduled_by(scheduler);

        let listen_on = |port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        Ok(Blueprint {
            name: NodeName { region, id: self.location.node },
            process_id: None,
            storage: Storage::simulated(disk.shared(), host.into(), world.blocking),
            // A simulated node reaches its peers over the same network as everything else.
            peers_world: world.clone(),
            world,
            store: self.cluster.tuning.store_config(),
            restored_state: None,
            founder_marker: None,
            start_counter: self.last_start.borrow().clone(),
            is_only_node: self.cluster.inventory.nodes_in(self.location.region).len() == 1,
            keyring: self.stored_keyring(),
            // No such file exists. The name appears only in error messages.
            key_file: "domain-key".into(),
            group,
            links,
            propagation_delay: self.cluster.deployment.emulation.propagation_delay(),
            remote_regions,
            service: self.service_settings()?,
            audit: Some(AuditTarget::Memory(self.audit.borrow().clone())),
            endpoint: self.endpoint_settings(),
            console: None,
            // The API trusts the client information that a proxy forwards with this token.
            api: (
                listen_on(API_PORT),
                Options { proxy: Some(ProxyToken::from_admin_token(ADMIN_TOKEN)), ..Options::default() },
            ),
            admin: (listen_on(ADMIN_PORT), Options::default()),
            admin_token: ADMIN_TOKEN.to_owned(),
            admin_directory: None,
            host_routes: None,
            // There are no ports to wait for, because a crash closes the previous process's sockets at once.
            ports: Vec::new(),
        })
    }

    /// Returns the settings of the KMS service, most of which come from the run's deployment.
    fn service_settings(&self) -> Result<Settings, String> {
        let deployment = &self.cluster.deployment;
        let key_stores = self.cluster.key_stores.as_ref();
        let roots =
            attestation_roots(deployment.emulation.attestation_root.as_deref()).map_err(|error| error.to_string())?;
        Ok(Settings {
            test_clock: true,
            faults: self.cluster.service_faults.get(self.location.region).cloned(),
            domain_keys: Some(self.domain_keys.clone()),
            key_stores: Arc::new(key_stores.map_or_default(MockKeyStores::backends)),
            // The first Region manages the users and roles of all Regions.
            identity_home: Some(self.cluster.inventory.region(0)),
            is_added_region: self.location.region >= deployment.regions.len(),
            attestation_roots: Arc::new(roots),
            ..deployment.emulation.service_settings(&self.location.region_name.to_region())
        })
    }

    /// Returns the settings of the node's KMS API. Reads are linearizable unless a request selects a weaker mode.
    fn endpoint_settings(&self) -> EndpointSettings {
        EndpointSettings {
            default_account: self.cluster.deployment.account(),
            consistency: ReadMode::Linearizable,
            weakest_read_mode: ReadMode::Eventual,
            is_test_cluster: true,
            credentials: AcceptedCredentials::Any,
            client_context: self.cluster.deployment.emulation.client_context.clone(),
        }
    }

    /// Returns the clock, entropy, network, disk latency and switches for one start of the node's process. The
    /// *switches* turn safety mechanisms off, as `--without pre-vote` does, and carry the limits on batch sizes.
    fn world(&self, boot: u64) -> World {
        let host = self.location.host();
        let network = SimNetwork {
            host: host.as_str().into(),
            shared: self.cluster.network.clone(),
            time: self.cluster.time.clone(),
        };

        let mut limits = self.cluster.tuning.limits;
        let is_upgraded = boot.saturating_sub(1) > limits.restarts_before_upgrade;
        if is_upgraded || !self.is_initial_member {
            limits.feature_level = None;
        }

        World::simulated(
            Arc::new(self.clock.clone()),
            Arc::new(SeededEntropy::new(self.cluster.seed, &format!("{host} boot {boot}"))),
            Arc::new(network),
            Blocking::Slowed(self.disk_latency),
            self.cluster.switched_off.switches(self.location, limits),
        )
    }

    /// Returns the Raft settings. An initial member always starts with the initial peers, and a later one with the
    /// current peers.
    fn group_config(&self) -> GroupConfig {
        let inventory = &self.cluster.inventory;
        let own_region = self.location.region;
        GroupConfig {
            cluster_id: CLUSTER.to_owned(),
            region: inventory.region(own_region),
            node: self.location.node,
            listen: format!("0.0.0.0:{PEER_PORT}"),
            peers: if self.is_initial_member {
                initial_peers(inventory, own_region, self.cluster.initial_nodes)
            } else {
                inventory.peer_addresses(own_region)
            },
            remote_regions: remote_addresses(inventory, own_region),
            bootstrap: self.may_bootstrap.get(),
            snapshot_every: self.cluster.tuning.snapshot_every,
            timing: self.cluster.timing,
            rebuilds_past_states: false,
        }
    }

    /// Returns the links to other nodes. They use TLS only if the run has certificates, and add the scenario's
    /// latencies between Regions.
    fn links(&self, world: &World) -> Result<Links, String> {
        let region = self.location.region_name.to_region();
        let links = match &self.cluster.certificates {
            None => Links::simulated(CLUSTER, &region, self.location.node),
            Some(certificates) => certificates.links(self.location, world.clock.clone())?,
        };
        let latencies = self.cluster.latencies_of.as_deref().map(|scenario| scenario.distances(&region));
        Ok(links.with_simulated_latency(latencies.unwrap_or_default(), world.entropy.clone()))
    }

    /// Returns the keys and the address lookup with which the node communicates with other Regions.
    fn remote_region_config(&self) -> RemoteRegionConfig {
        let seed = self.cluster.seed;
        let own_region = self.location.region;
        let inventory = self.cluster.inventory.clone();

        RemoteRegionConfig {
            region_key: region_key(seed, &inventory, own_region),
            pinned_keys: pinned_keys(seed, &inventory),
            // The node calls this closure again later, to see new Regions and the other Regions' membership changes.
            lookup: Box::new(move || {
                Some(DiscoveredRegions {
                    addresses: remote_addresses(&inventory, own_region),
                    pinned_keys: pinned_keys(seed, &inventory),
                })
            }),
        }
    }
}

/// Returns the key pair for which other Regions wrap key material. The seed determines it, so every node can derive every
/// Region's public key.
fn region_key(seed: u64, inventory: &Inventory, region: usize) -> RegionKey {
    RegionKey::generate(&secret_entropy(seed, "region key", inventory, region))
}

/// Returns the public key that a node trusts for each Region.
fn pinned_keys(seed: u64, inventory: &Inventory) -> BTreeMap<Region, RegionPublicKey> {
    (0..inventory.region_count())
        .map(|region| (inventory.region(region), region_key(seed, inventory, region).public()))
        .collect()
}

/// Returns the peer addresses of the current nodes of all Regions except `own_region`.
fn remote_addresses(inventory: &Inventory, own_region: usize) -> RegionAddresses {
    (0..inventory.region_count())
        .filter(|index| *index != own_region)
        .map(|index| (inventory.region(index), inventory.peer_addresses(index)))
        .collect()
}

/// Returns the peer addresses of a Region's initial members.
fn initial_peers(inventory: &Inventory, region: usize, nodes: NodeId) -> BTreeMap<NodeId, String> {
    (1..=nodes).map(|node| (node, cluster::peer_addr(inventory.location(region, node)))).collect()
}
