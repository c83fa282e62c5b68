//! Multiplexes requests and responses over a link between two nodes.

pub(crate) mod adaptive_timeout;
pub(crate) mod client;
mod frame;
pub(crate) mod kind;
pub(crate) mod server;
