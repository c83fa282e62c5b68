//! Reads the files that a node needs at startup, other than its store. They can be checked while the node is running.

use std::collections::BTreeMap;

use keyrum_crypto::{DomainKeyFile, DomainKeyring, RegionKey, RegionPublicKey, Unlock};
use keyrum_peers::{Links, NodeName};
use keyrum_runtime::World;
use keyrum_server::http::Tls;
use keyrum_service::{AttestationRoots, KeyStoreBackends};
use keyrum_types::Region;

use super::{NodeError, api_tls, attestation_roots};
use crate::data::DataDir;
use crate::topology::Topology;

/// The validated keys, certificates and admin token that a node needs at startup.
pub struct StartupFiles {
    pub(super) admin_token: String,
    /// The file of the domain key, the root key that encrypts the Region's secrets. `keyring` has the loaded key.
    pub(super) domain_keys: DomainKeyFile,
    pub(super) keyring: DomainKeyring,
    /// The key pair with which this Region receives key material from other Regions.
    pub(super) region_key: RegionKey,
    /// The expected public key of each Region, including this one.
    pub(super) pinned: BTreeMap<Region, RegionPublicKey>,
    /// The mutual TLS configuration for connections to peers.
    pub(super) links: Links,
    pub(super) attestation_roots: AttestationRoots,
    pub(super) key_stores: KeyStoreBackends,
    pub(super) tls: Option<Tls>,
}

impl StartupFiles {
    /// Reads and validates the files. This does not affect a running node.
    pub fn read(
        world: &World,
        data_dir: &DataDir,
        topology: &Topology,
        name: &NodeName,
        unlock: &Unlock,
    ) -> Result<Self, NodeError> {
        let token_file = data_dir.admin_token_file(name);
        let token =
            std::fs::read_to_string(&token_file).map_err(|cause| NodeError::Token { file: token_file, cause })?;

        let key_file = data_dir.domain_key_file(&name.region);
        let (domain_keys, keyring) = DomainKeyFile::open(&key_file, unlock, world.entropy.clone())?;
        let region_key_file = data_dir.region_key_file(&name.region);
        let region_key = domain_keys.load_region_key(&region_key_file)?;
        let pinned = data_dir.pinned_keys(&name.region)?;
        region_key
            .check(pinned[&name.region])
            .map_err(|cause| NodeError::WrongRegionKey { file: region_key_file, cause })?;

        let links = Links::mutual_tls(
            &data_dir.certs(),
            &data_dir.manifest().cluster_id,
            &name.region,
            name.id,
            world.clock.clone(),
        )?;
        Ok(Self {
            admin_token: token,
            domain_keys,
            keyring,
            region_key,
            pinned,
            links,
            attestation_roots: attestation_roots(topology.emulation.attestation_root.as_deref())?,
            key_stores: topology.key_stores.load_backends().map_err(NodeError::KeyStores)?,
            tls: api_tls(topology)?,
        })
    }
}
