//! What a custom key store is made of.

use keyrum_types::{
    AccountId, ConnectionError, ConnectionState, KeyStoreId, KeyStoreType, SealedMaterial,
    UnixMillis, XksProxyConnectivity,
};
use serde::{Deserialize, Serialize};

/// How commands and events name a custom key store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyStoreRef {
    /// The account that owns it.
    pub account: AccountId,
    /// Its id.
    pub id: KeyStoreId,
}

/// One custom key store.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyStore {
    /// The account that owns it.
    pub account: AccountId,
    /// Its id.
    pub id: KeyStoreId,
    /// Its name, like no other of the account.
    pub name: String,
    /// When it was made, by the Region's clock.
    pub created: UnixMillis,
    /// How far it has come with what is behind it.
    pub connection: Connection,
    /// Counts how often it was told to connect or to disconnect, so that the end of one is not taken for
    /// another's.
    pub attempt: u64,
    /// What is behind it.
    pub backend: Backend,
}

/// How far a custom key store has come.
///
/// Stored: variants keep their meaning and their place for good.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Connection {
    /// Never connected, or told to disconnect.
    Disconnected,
    /// Some node is about to connect it.
    Connecting,
    /// Its keys can be used, as long as what is behind it answers.
    Connected,
    /// It could not be connected.
    Failed(ConnectionError),
    /// Told to disconnect a moment ago.
    Disconnecting,
}

impl Connection {
    /// As the API tells it.
    pub fn state(self) -> ConnectionState {
        match self {
            Self::Disconnected => ConnectionState::Disconnected,
            Self::Connecting => ConnectionState::Connecting,
            Self::Connected => ConnectionState::Connected,
            Self::Failed(_) => ConnectionState::Failed,
            Self::Disconnecting => ConnectionState::Disconnecting,
        }
    }

    /// Whether it waits for a node to do something.
    pub fn is_passing(self) -> bool {
        matches!(self, Self::Connecting | Self::Disconnecting)
    }
}

/// What is behind a custom key store.
///
/// Stored: variants keep their meaning and their place for good.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Backend {
    /// A cluster of hardware security modules.
    Cluster(Cluster),
    /// A key manager behind a proxy.
    Proxy(Proxy),
}

/// A cluster of hardware security modules, and how to log in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Its id.
    pub id: String,
    /// The certificate that the cluster's own is signed with, as it was given.
    pub trust_anchor: String,
    /// The crypto user's password, sealed under the name that [`key_store_secret_name`] gives.
    pub password: SealedMaterial,
    /// The password that a connection that is under way, or has failed, may have set in its place.
    pub next_password: Option<SealedMaterial>,
}

/// An external key store proxy, and how to sign requests to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proxy {
    /// How it is reached.
    pub connectivity: XksProxyConnectivity,
    /// `https://` and a host.
    pub endpoint: String,
    /// What every path begins with.
    pub path: String,
    /// Names the credential.
    pub access_key_id: String,
    /// The credential's secret, sealed under the name that [`key_store_secret_name`] gives.
    pub secret: SealedMaterial,
    /// Where the proxy is in a private network.
    pub vpc_service: Option<VpcService>,
}

/// An endpoint service of a private network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VpcService {
    /// Its name.
    pub name: String,
    /// The account that owns it.
    pub owner: String,
}

/// What UpdateCustomKeyStore changes; what is `None` stays.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyStoreChanges {
    /// The store's name.
    pub name: Option<String>,
    /// The crypto user's password, sealed.
    pub password: Option<SealedMaterial>,
    /// The cluster's id.
    pub cluster: Option<String>,
    /// How the proxy is reached.
    pub connectivity: Option<XksProxyConnectivity>,
    /// The proxy's endpoint.
    pub endpoint: Option<String>,
    /// The proxy's path.
    pub path: Option<String>,
    /// The credential's name and its secret, sealed.
    pub credential: Option<(String, SealedMaterial)>,
    /// The endpoint service; an empty name takes it away.
    pub vpc_service: Option<VpcService>,
}

/// Where a key is that a custom key store has.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredKey {
    /// Which store.
    pub store: KeyStoreId,
    /// What the key manager behind a proxy calls it; of a cluster's key the KMS key's id.
    pub name: String,
    /// Whether the KMS key is deleted, and its cluster's key waits to be.
    pub is_left_over: bool,
}

/// What the sealed secrets of a custom key store are bound to.
pub fn key_store_secret_name(store: KeyStoreRef) -> String {
    format!("key store {} {}", store.account, store.id)
}

impl KeyStore {
    /// How commands and events name it.
    pub fn reference(&self) -> KeyStoreRef {
        KeyStoreRef {
            account: self.account,
            id: self.id,
        }
    }

    /// What kind it is.
    pub fn kind(&self) -> KeyStoreType {
        self.backend.kind()
    }

    /// The id of its cluster, if it has one.
    pub fn cluster_id(&self) -> Option<&str> {
        match &self.backend {
            Backend::Cluster(cluster) => Some(&cluster.id),
            Backend::Proxy(_) => None,
        }
    }

    /// Its sealed secrets.
    pub(crate) fn secrets(&self) -> Vec<&SealedMaterial> {
        self.backend.secrets()
    }
}

impl Backend {
    /// What kind of store has it.
    pub fn kind(&self) -> KeyStoreType {
        match self {
            Self::Cluster(_) => KeyStoreType::Cloudhsm,
            Self::Proxy(_) => KeyStoreType::External,
        }
    }

    pub(crate) fn secrets(&self) -> Vec<&SealedMaterial> {
        match self {
            Self::Cluster(cluster) => {
                let next = cluster.next_password.iter();
                std::iter::once(&cluster.password).chain(next).collect()
            }
            Self::Proxy(proxy) => vec![&proxy.secret],
        }
    }

    pub(crate) fn secrets_mut(&mut self) -> Vec<&mut SealedMaterial> {
        match self {
            Self::Cluster(cluster) => {
                let next = cluster.next_password.iter_mut();
                std::iter::once(&mut cluster.password).chain(next).collect()
            }
            Self::Proxy(proxy) => vec![&mut proxy.secret],
        }
    }
}

impl KeyStoreChanges {
    pub(crate) fn secrets(&self) -> impl Iterator<Item = &SealedMaterial> {
        let secret = self.credential.iter().map(|(_, secret)| secret);
        self.password.iter().chain(secret)
    }

    pub(crate) fn secrets_mut(&mut self) -> impl Iterator<Item = &mut SealedMaterial> {
        let secret = self.credential.iter_mut().map(|(_, secret)| secret);
        self.password.iter_mut().chain(secret)
    }

    /// Whether they may be made only while the store is disconnected.
    pub(crate) fn need_rest(&self) -> bool {
        self.password.is_some()
            || self.cluster.is_some()
            || self.connectivity.is_some()
            || self.endpoint.is_some()
            || self.vpc_service.is_some()
    }
}
