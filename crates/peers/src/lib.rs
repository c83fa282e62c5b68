//! Authenticated connections and RPCs between nodes.
//!
//! A *link* is a connection that has completed mutual TLS and then Keyrum's own peer handshake, which names the node
//! and the connection's purpose. RPCs travel over a link as numbered frames, and this crate does not interpret them.
//! Simulated latency and injected faults act between the socket and TLS.

pub mod certs;
pub mod codec;
mod disk_scheduler;
mod domain_key;
pub mod faults;
mod latency;
mod links;
mod node_name;
mod operator;
mod revocation;
mod rpc;
mod tls_credentials;

pub use disk_scheduler::ProcessDiskScheduler;
pub use domain_key::{DomainKeyChecker, DomainKeyIdentity, DomainKeyMismatch};
pub use latency::SimulatedLink;
pub use links::{Dialed, Handshake, Links, Purpose};
pub use node_name::{InvalidNodeName, NodeName};
pub use operator::OperatorConnector;
pub use revocation::RemovedNodes;
pub use rpc::adaptive_timeout::AdaptiveTimeout;
pub use rpc::client::{CallError, PeerClient};
pub use rpc::kind::RpcKind;
pub use rpc::server::{RpcHandler, serve};
pub use tls_credentials::{TlsCredentials, TlsCredentialsError, TlsStatus, watch as watch_credentials};
