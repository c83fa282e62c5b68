//! Reads a node's *blueprint*, the parts and settings from which the node is assembled, from its data directory and
//! topology.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyrum_audit::AuditTarget;
use keyrum_consensus::GroupConfig;
use keyrum_crypto::{DomainKeyFile, RegionKey, RegionPublicKey, Unlock};
use keyrum_peers::{NodeName, TlsCredentials};
use keyrum_runtime::World;
use keyrum_server::http::{Options, ProxyToken, Tls};
use keyrum_service::{AttestationRoots, DiscoveredRegions, KeyStoreBackends, RemoteRegionConfig, Settings};
use keyrum_types::Region;

use super::blueprint::Blueprint;
use super::listeners::peers_world;
use super::startup_checks::StartFiles;
use super::{NodeError, StartupFiles, Storage, admin_limits, api_options, endpoint_settings, store_config};
use crate::data::{DataDir, ManifestNode, ManifestRegion};
use crate::topology::Topology;

/// Returns the blueprint of a node in `data_dir`. `unlock` opens the domain key file if that file is locked.
pub(super) fn read(
    storage: Arc<Storage>,
    world: &World,
    data_dir: &DataDir,
    topology: &Topology,
    name: &NodeName,
    unlock: &Unlock,
) -> Result<Blueprint, NodeError> {
    let node = ListedNode::find(data_dir, topology, name);
    let entry = &node.entry;
    if data_dir.has_lost_data(name) {
        return Err(NodeError::DataMissing { node: name.clone(), store: storage.path.clone() });
    }

    let files = StartupFiles::read(world, data_dir, topology, name, unlock)?;
    let service = node.service_settings(&storage, files.attestation_roots, files.domain_keys, files.key_stores);
    let is_multi_host = data_dir.manifest().is_multi_host();
    // Only a multi-host cluster uses the node's TLS credentials for more than its peer connections.
    let credentials = if is_multi_host { files.links.credentials().cloned() } else { None };
    let remote_regions = node.remote_region_config(files.region_key, files.pinned, credentials.clone());
    let (api, admin) = listener_options(topology, &files.admin_token, files.tls, credentials.clone());
    let audit = topology.audit.as_ref();

    Ok(Blueprint {
        name: name.clone(),
        process_id: Some(std::process::id()),
        world: world.clone(),
        peers_world: peers_world(world, entry),
        storage,
        store: store_config(topology.history, data_dir.manifest().bounded_history),
        restored_state: Some(data_dir.restored_state_file(name)).filter(|file| file.exists()),
        founder_marker: Some(data_dir.founder_marker_file(name)).filter(|file| file.exists()),
        start_counter: Arc::new(node.start_files()),
        is_only_node: node.region.nodes.len() == 1,
        keyring: files.keyring,
        key_file: data_dir.domain_key_file(&name.region),
        group: node.group_config(),
        links: files.links.with_simulated_latency(topology.simulated_links(&name.region), world.entropy.clone()),
        propagation_delay: topology.emulation.propagation_delay(),
        remote_regions,
        service,
        audit: audit.map(|plan| AuditTarget::Files(plan.settings())),
        endpoint: endpoint_settings(topology, topology.reads_at(&name.region, name.id)),
        console: topology.console.clone(),
        api: (entry.listen_address(entry.api), api),
        admin: (entry.listen_address(entry.admin), admin),
        admin_token: files.admin_token,
        admin_directory: if topology.is_supervised { crate::data::FileId::of(data_dir.root()) } else { None },
        host_routes: credentials.map(|credentials| data_dir.host_handlers(world, name, credentials)),
        ports: entry.listeners().into_iter().collect(),
    })
}

/// A node that a data directory lists, with its entries in the manifest and the topology from which its settings
/// derive.
struct ListedNode<'a> {
    data_dir: &'a DataDir,
    topology: &'a Topology,
    name: &'a NodeName,
    entry: ManifestNode,
    region: &'a ManifestRegion,
}

impl<'a> ListedNode<'a> {
    fn find(data_dir: &'a DataDir, topology: &'a Topology, name: &'a NodeName) -> Self {
        let entry = data_dir.node(name).expect("the caller took the node's name from this data directory");
        let region = data_dir.region(&name.region).expect("a listed node's Region is listed too");
        Self { data_dir, topology, name, entry, region }
    }

    fn group_config(&self) -> GroupConfig {
        let (data_dir, name, region) = (self.data_dir, self.name, self.region);
        GroupConfig {
            cluster_id: data_dir.manifest().cluster_id.clone(),
            region: name.region.clone(),
            node: name.id,
            listen: self.entry.listen_address(self.entry.peer).to_string(),
            peers: data_dir.peers(&name.region),
            remote_regions: data_dir.remote_regions(&name.region),
            // Normally only the initial members bootstrap a Region. A reset, which deletes all data of a single-host
            // cluster, makes the nodes that were added later bootstrap too.
            bootstrap: !region.bootstrapped
                && (region.initial_members.contains(&name.id) || !data_dir.manifest().is_multi_host()),
            snapshot_every: self.topology.snapshot_entries,
            timing: self.topology.timing(),
            rebuilds_past_states: self.topology.test_clock,
        }
    }

    fn service_settings(
        &self,
        storage: &Storage,
        attestation_roots: AttestationRoots,
        domain_keys: DomainKeyFile,
        key_stores: KeyStoreBackends,
    ) -> Settings {
        let data_dir = self.data_dir;
        let topology = self.topology;
        let mut emulation = topology.emulation.clone();
        emulation.enforce_iam = Some(topology.enforces_iam());

        Settings {
            test_clock: topology.test_clock,
            required_waits: topology.required_waits.clone(),
            attestation_roots: Arc::new(attestation_roots),
            custom_tags: topology.custom_tags,
            // The first Region is where the cluster's accounts, users and roles are written.
            identity_home: data_dir.manifest().regions.first().map(|home| home.name.clone()),
            is_added_region: self.region.is_added_later,
            has_identity_file: topology.identities.is_some(),
            awaits_identity_file: topology.awaits_identity_file.clone(),
            domain_keys: Some(Arc::new(domain_keys)),
            key_stores: Arc::new(key_stores),
            faults: storage.faults.clone(),
            ..emulation.service_settings(&self.name.region)
        }
    }

    /// Revokes the certificates of removed nodes, and returns the keys and the address lookup for other Regions.
    fn remote_region_config(
        &self,
        region_key: RegionKey,
        pinned_keys: BTreeMap<Region, RegionPublicKey>,
        credentials: Option<Arc<TlsCredentials>>,
    ) -> RemoteRegionConfig {
        let revoke_removed_nodes = move |data_dir: &DataDir| {
            if let Some(credentials) = &credentials {
                credentials.revoke(data_dir.revoked_nodes());
            }
        };
        revoke_removed_nodes(self.data_dir);

        // `lookup` rereads `cluster.json`, so that a running node learns of
        // Regions and nodes that were added or removed.
        let root = self.data_dir.root().to_owned();
        let own_region = self.name.region.clone();
        RemoteRegionConfig {
            region_key,
            pinned_keys,
            lookup: Box::new(move || {
                let data_dir = DataDir::read(&root).ok()?;
                revoke_removed_nodes(&data_dir);
                Some(DiscoveredRegions {
                    addresses: data_dir.remote_regions(&own_region),
                    pinned_keys: data_dir.pinned_keys(&own_region).ok()?,
                })
            }),
        }
    }

    fn start_files(&self) -> StartFiles {
        StartFiles {
            store_marker: self.data_dir.store_marker_file(self.name),
            number_file: self.data_dir.last_start_file(self.name),
            last_start: self.data_dir.last_start(self.name),
        }
    }
}

/// Returns the options for the listeners of the KMS API and the admin API, in that order.
fn listener_options(
    topology: &Topology,
    admin_token: &str,
    tls: Option<Tls>,
    credentials: Option<Arc<TlsCredentials>>,
) -> (Options, Options) {
    let api = Options {
        proxy: Some(ProxyToken::from_admin_token(admin_token)),
        remote_proxies: credentials.clone(),
        ..api_options(topology, tls)
    };
    let admin = Options {
        limits: admin_limits(),
        for_operators: true,
        tls: credentials.map(Tls::for_operators),
        ..Options::default()
    };
    (api, admin)
}
