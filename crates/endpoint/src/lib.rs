//! The endpoint that clients send KMS and STS requests to. It routes each request to a node of the request's Region.
//!
//! [`FrontEnd`] is the handler for the HTTP server of `keyrum-server`. It has two forms:
//!
//! - [`Endpoint`] calls nodes in the same process.
//! - [`Proxy`] passes requests to nodes in other processes.
//!
//! They share the routes, the injected [`api_faults`], the [`call_log`], and the traits through which higher-level crates
//! serve the console, the control API and LocalStack's routes.

pub mod api_faults;
pub mod call_log;
mod client_link_faults;
pub mod console;
mod executor;
mod failover;
pub mod forward;
mod front_end;
mod handlers;
pub mod health;
mod hooks;
mod in_process;
mod local_kms;
mod local_regions;
mod proxy;
mod request_headers;
pub mod route;
mod tag_writes;
#[cfg(test)]
mod tests;
mod unsupported_services;
mod unverified_caller;

pub use front_end::FrontEnd;
pub use hooks::{ControlApi, HookResponse, Hooks, RUN_ID_HEADER, RegionGate, hook_response};
pub use in_process::{Endpoint, EndpointSettings, LocalNodes};
pub use local_kms::{LocalKmsPort, RequestScope};
pub use local_regions::{LocalRegions, ServedNode};
pub use proxy::{LeaderPreference, MutualTls, Proxy, ProxyTarget, ProxyTargets, ProxyTimeouts, RemoteNodes};
pub use request_headers::CONSISTENCY_IS_DEFAULT_HEADER;
pub use route::LocalStackRoute;
pub use tag_writes::KeyResponses;
