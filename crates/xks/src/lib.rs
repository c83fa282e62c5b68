//! Keys that live outside: in a key manager behind an external key store proxy, or in an HSM.
//!
//! Both are asked by one [`Client`], since both speak the protocol of such proxies (version 1 of AWS's external
//! key store proxy API). An HSM understands a few calls more.

mod anchor;
mod body;
mod call;
mod client;
mod connections;
mod error;
mod hsm;
mod proxy;
mod serve;
mod signing;
mod standin;
mod tls;
mod wire;

pub use anchor::TrustAnchor;
pub use call::{Call, Health, KeyManager, KeyMetadata, LIMIT, ManagerHealth, Sealed};
pub use client::Client;
pub use error::{CallError, KeyTrouble, Malformed, ProxyError, StoreTrouble};
pub use hsm::{Hsm, generate_password, serve_module};
pub use proxy::{Credential, InvalidProxy, Proxy};
pub use standin::{
    FIRST_PASSWORD, Faults, InvalidAnswer, KeyStoreFault, KeyUse, Listening, RefusedWith,
    STAND_IN_CLUSTER, STAND_IN_CREDENTIAL, STAND_IN_HOST, STAND_IN_PATH, StandIn, TEMPORARY_SUFFIX,
    TroubleInForce, WrongAnswer,
};
