//! Authenticated links between nodes, and calls over them.
//!
//! A link is mutual TLS, then a greeting that says who comes and what for; calls of many kinds travel over it as
//! numbered frames. What a call means is not known here. Distance and faults lie between a link and its socket.

pub mod certs;
mod client;
pub mod codec;
mod distance;
mod domain_key;
pub mod faults;
mod frame;
mod kind;
mod links;
mod name;
mod operator;
mod removed;
mod serve;
mod tls_credentials;

pub use client::{CallError, PeerClient};
pub use distance::SimulatedLink;
pub use domain_key::{Compared, DomainKeyName, OtherDomainKey};
pub use kind::Kind;
pub use links::{Links, Purpose};
pub use name::{InvalidNodeName, NodeName};
pub use operator::Operator;
pub use removed::Removed;
pub use serve::{Handler, serve};
pub use tls_credentials::{LinksError, TlsCredentials, TlsStatus, watch as watch_credentials};
