//! The client for the keys of custom key stores, which are held by an external key manager behind an external key store
//! (XKS) proxy, or by a hardware security module (HSM).
//!
//! One [`Client`] talks to both, using version 1 of the AWS XKS proxy API. For HSMs, Keyrum extends that API with
//! requests to log in, change the password, create a key, destroy a key and generate random bytes.
//!
//! [`MockKeyStore`] provides a mock proxy and a mock HSM.

mod body;
mod client;
mod connection_pool;
mod error;
mod hsm;
mod mock;
mod proxy_settings;
mod serve;
mod signing;
mod tls;
mod trust_anchor;
mod types;
mod wire;

pub use client::Client;
pub use error::{CallError, KeyCheckError, MalformedResponse, ProxyError, StoreCheckError};
pub use hsm::{Hsm, generate_password, serve_module};
pub use mock::{
    ActiveKeyStoreFault, FaultyResponse, InjectedError, KeyStoreFault, KeyUse, MOCK_CLUSTER_ID, MOCK_INITIAL_PASSWORD,
    MOCK_PRIVATE_PROXY_HOST, MOCK_PROXY_CREDENTIAL, MOCK_PROXY_HOST, MOCK_PROXY_PATH, MockFaults, MockKeyStore,
    MockProxyListener, TEMPORARY_SUFFIX, UnknownFaultyResponse,
};
pub use proxy_settings::{Credential, InvalidProxy, Proxy};
pub use trust_anchor::TrustAnchor;
pub use types::{CallContext, ExternalCiphertext, Health, KMS_PROXY_TIMEOUT, KeyManager, KeyMetadata, ManagerHealth};
