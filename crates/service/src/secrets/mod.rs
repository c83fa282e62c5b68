//! Holds a node's secrets: the domain key and its files, the Region key, and key material in unsealed form.

pub(crate) mod cache;
mod generation;
mod key_files;
pub(crate) mod rsa_pool;
mod versions;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_consensus::{DomainKeyProblem, Group};
use keyrum_crypto::{DomainKeyStore, DomainKeyring, KeyName, MemoryDomainKeyStore, RegionKey, TokenKey};
use keyrum_runtime::World;
use keyrum_state::KeyRef;

use crate::Settings;
use crate::secrets::cache::{MATERIALS_BYTES_MAX, MATERIALS_MAX, MaterialCache};
use crate::secrets::rsa_pool::KeyPairPool;
pub use key_files::ExportedKeys;

/// The interval for retrying failed steps, and for polling the key files.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A node's keys, and the material that it has unsealed with them.
pub struct Secrets {
    group: Group,
    pub(crate) world: World,
    domain_keys: Arc<dyn DomainKeyStore>,
    /// The current problem with this node's domain key, if any.
    domain_key_problem: Mutex<Option<DomainKeyProblem>>,
    token_key: TokenKey,
    keyring: DomainKeyring,
    region_key: Option<RegionKey>,
    materials: MaterialCache,
    key_pairs: Arc<KeyPairPool>,
}

impl Secrets {
    pub(crate) fn new(
        group: &Group,
        world: &World,
        settings: &Settings,
        keyring: DomainKeyring,
        region_key: Option<RegionKey>,
    ) -> Arc<Self> {
        Arc::new(Self {
            group: group.clone(),
            world: world.clone(),
            domain_keys: settings
                .domain_keys
                .clone()
                .unwrap_or_else(|| Arc::new(MemoryDomainKeyStore::from_keyring(&keyring))),
            domain_key_problem: Mutex::default(),
            token_key: keyring.token_key(),
            keyring,
            region_key,
            materials: MaterialCache::new(MATERIALS_MAX, MATERIALS_BYTES_MAX),
            key_pairs: KeyPairPool::shared(),
        })
    }

    pub(crate) fn keyring(&self) -> &DomainKeyring {
        &self.keyring
    }

    /// Returns the storage for the versions of the domain key.
    pub(crate) fn domain_keys(&self) -> &Arc<dyn DomainKeyStore> {
        &self.domain_keys
    }

    /// Returns the key that authenticates tokens that callers hand back, such as pagination markers.
    pub(crate) fn token_key(&self) -> &TokenKey {
        &self.token_key
    }

    /// Returns this Region's key pair, which unwraps the secrets that other Regions send.
    pub(crate) fn region_key(&self) -> Option<&RegionKey> {
        self.region_key.as_ref()
    }

    /// Returns the cache of unsealed key material.
    pub(crate) fn materials(&self) -> &MaterialCache {
        &self.materials
    }
}

/// Returns the name to which `keyrum-crypto` binds the key's sealed material.
pub(crate) fn key_name(key: KeyRef) -> KeyName {
    KeyName { account: key.account, key: key.id }
}
