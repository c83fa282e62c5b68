//! The network's side of a node: HTTP, the wire's JSON, the service model, errors as clients see
//! them; the proxy that makes one endpoint of several processes; and the admin API.
//!
//! This crate alone knows status codes and the wire's names. It decides nothing about keys: what
//! passed the service model's constraints goes to `keyrum-service`, whatever comes back is given a
//! name and a text here.
//!
//! A server is an [`http::Server`] with a handler: [`Endpoint`] for the nodes of this process,
//! [`Proxy`] for those of others, [`Admin`] for one node's operator.

mod admin;
pub mod answers;
pub mod audit;
mod blob_encoding;
mod client_link;
pub mod console;
mod endpoint;
mod error;
mod explain;
mod failover;
mod feed;
pub mod fields;
mod form;
pub mod forward;
pub mod health;
mod hooks;
pub mod http;
mod identity;
pub mod json;
mod local_kms;
mod metrics;
pub mod model;
mod other_services;
pub mod paths;
mod proxy;
mod regions;
pub mod route;
mod secret;
mod sigv4;
mod sts;
pub mod validate;
mod watched;
mod wire;

#[cfg(test)]
mod fuzz_tests;
#[cfg(test)]
mod hostile_tests;
#[cfg(test)]
mod http_tests;
#[cfg(test)]
mod samples;
#[cfg(test)]
mod signature_tests;
#[cfg(test)]
mod testing;

pub use admin::log as history;
pub use admin::{
    Admin, Answer, Chunk, IdentitiesForm, KeysAsked, Machine, RecoveryRequest, WrongIdentities,
    keys_page, recovery_body, recovery_record,
};
pub use endpoint::{Endpoint, EndpointSettings};
pub use error::ApiError;
pub use feed::Feed;
pub use hooks::{ControlApi, HookAnswer, Hooks, RegionGate, hook_answer};
pub use local_kms::{LocalKmsPort, Scope};
pub use metrics::{Calls, DiskFigures, Measured, NodeFigures, SyncHistogram, Totals};
pub use other_services::SERVICES;
pub use proxy::{NodeAt, Nodes, Protected, Proxy, ProxyWaits};
pub use regions::{Regions, ServedNode};
pub use route::LocalStackPage;
pub use secret::Secret;
pub use sigv4::{AcceptedCredentials, Arrived, SignatureTrial};
pub use wire::metadata as write_key_metadata;

/// Reads the service model, which is otherwise read with the first request.
pub fn warm_up() {
    model::Model::get();
}
