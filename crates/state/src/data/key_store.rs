//! Custom key stores, their backends and their keys, as the state stores them.
//!
//! Passwords and other secrets are *sealed*: they are encrypted under the Region's root key, and bound to a name
//! without which they cannot be decrypted.

use keyrum_types::{
    AccountId, ConnectionError, ConnectionState, KeyStoreId, KeyStoreType, SealedMaterial, UnixMillis,
    XksProxyConnectivity,
};
use serde::{Deserialize, Serialize};

/// Identifies a custom key store within a Region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyStoreRef {
    /// The account that owns the store.
    pub account: AccountId,
    /// The custom key store ID.
    pub id: KeyStoreId,
}

/// A custom key store.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyStore {
    /// The account that owns the store.
    pub account: AccountId,
    /// The custom key store ID.
    pub id: KeyStoreId,
    /// The store's name, which is unique in the account.
    pub name: String,
    /// The creation date, by the Region's clock.
    pub created: UnixMillis,
    /// The state of the connection to the backend.
    pub connection: KeyStoreConnection,
    /// The number of the latest attempt to connect or disconnect. It keeps the result of an earlier attempt from being
    /// mistaken for that of the latest one.
    pub attempt: u64,
    /// The CloudHSM cluster or the external key store proxy.
    pub backend: KeyStoreBackend,
}

/// The state of a custom key store's connection to its backend.
///
/// Stored: variants must never change their meaning or position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyStoreConnection {
    /// The store was never connected, or has been disconnected.
    Disconnected,
    /// A node is about to connect the store.
    Connecting,
    /// The store's keys can be used, as long as the backend responds.
    Connected,
    /// The attempt to connect failed.
    Failed(ConnectionError),
    /// A node is about to disconnect the store.
    Disconnecting,
}

impl KeyStoreConnection {
    /// Returns the connection state that the API reports.
    pub fn state(self) -> ConnectionState {
        match self {
            Self::Disconnected => ConnectionState::Disconnected,
            Self::Connecting => ConnectionState::Connecting,
            Self::Connected => ConnectionState::Connected,
            Self::Failed(_) => ConnectionState::Failed,
            Self::Disconnecting => ConnectionState::Disconnecting,
        }
    }

    /// Returns whether the store is waiting for a node to finish connecting or disconnecting it.
    pub fn is_in_progress(self) -> bool {
        matches!(self, Self::Connecting | Self::Disconnecting)
    }
}

/// The system that holds the keys of a custom key store.
///
/// Stored: variants must never change their meaning or position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyStoreBackend {
    /// A CloudHSM cluster.
    Cluster(CloudHsmBackend),
    /// An external key manager, which is reached through an external key store (XKS) proxy.
    Proxy(XksProxyBackend),
}

/// A CloudHSM cluster, and the credentials for logging in to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloudHsmBackend {
    /// The cluster ID.
    pub id: String,
    /// The trust anchor certificate, which signed the cluster's certificate, as the caller sent it.
    pub trust_anchor: String,
    /// The crypto user's password, sealed under the name that [`key_store_secret_name`] gives.
    pub password: SealedMaterial,
    /// The new password of a connection attempt that is in progress or has failed. The HSM may already be using it.
    pub next_password: Option<SealedMaterial>,
}

/// An external key store proxy, and the credentials for signing requests to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct XksProxyBackend {
    /// Whether the proxy is reached through a public endpoint or a VPC endpoint service.
    pub connectivity: XksProxyConnectivity,
    /// The proxy's endpoint: `https://` followed by a host.
    pub endpoint: String,
    /// The prefix of every request path.
    pub path: String,
    /// The access key ID of the proxy's authentication credential.
    pub access_key_id: String,
    /// The credential's secret, sealed under the name that [`key_store_secret_name`] gives.
    pub secret: SealedMaterial,
    /// The proxy's VPC endpoint service, if it does not have a public endpoint.
    pub vpc_service: Option<VpcService>,
}

/// A VPC endpoint service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VpcService {
    /// The service's name.
    pub name: String,
    /// The account that owns the service.
    pub owner: String,
}

/// The changes of an UpdateCustomKeyStore request. A field that is `None` leaves its setting unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyStoreChanges {
    /// The store's name.
    pub name: Option<String>,
    /// The crypto user's password, sealed.
    pub password: Option<SealedMaterial>,
    /// The cluster ID.
    pub cluster: Option<String>,
    /// Whether the proxy is reached through a public endpoint or a VPC endpoint service.
    pub connectivity: Option<XksProxyConnectivity>,
    /// The proxy's endpoint.
    pub endpoint: Option<String>,
    /// The proxy's path.
    pub path: Option<String>,
    /// The access key ID and the sealed secret of the proxy's authentication credential.
    pub credential: Option<(String, SealedMaterial)>,
    /// The VPC endpoint service. An empty name removes it.
    pub vpc_service: Option<VpcService>,
}

/// The link from a KMS key to its *backing key*, the key in the HSM or the external key manager of a custom key store.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackingKeyLink {
    /// The custom key store.
    pub store: KeyStoreId,
    /// The backing key's name: the external key ID in an external key store, or the KMS key ID in a CloudHSM key store.
    pub name: String,
    /// Whether the KMS key has been deleted, and its HSM key still has to be destroyed.
    pub awaits_destruction: bool,
}

/// Returns the name that the sealed secrets of a custom key store are bound to.
pub fn key_store_secret_name(store: KeyStoreRef) -> String {
    format!("key store {} {}", store.account, store.id)
}

impl KeyStore {
    /// Returns the account and ID by which commands and events refer to the store.
    pub fn reference(&self) -> KeyStoreRef {
        KeyStoreRef { account: self.account, id: self.id }
    }

    /// Returns the store's type.
    pub fn kind(&self) -> KeyStoreType {
        self.backend.kind()
    }

    /// Returns the ID of the store's CloudHSM cluster, if it has one.
    pub fn cluster_id(&self) -> Option<&str> {
        match &self.backend {
            KeyStoreBackend::Cluster(cluster) => Some(&cluster.id),
            KeyStoreBackend::Proxy(_) => None,
        }
    }

    /// Returns the store's sealed secrets.
    pub(crate) fn secrets(&self) -> Vec<&SealedMaterial> {
        self.backend.secrets()
    }
}

impl KeyStoreBackend {
    /// Returns the type of store that has this backend.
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

    /// Returns whether any of the changes is allowed only while the store is disconnected.
    pub(crate) fn need_disconnected_store(&self) -> bool {
        self.password.is_some()
            || self.cluster.is_some()
            || self.connectivity.is_some()
            || self.endpoint.is_some()
            || self.vpc_service.is_some()
    }
}
