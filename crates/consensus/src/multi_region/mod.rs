//! Carries messages between Regions. The `service` crate decides what to send and applies what arrives.

pub(crate) mod denied_moves;
pub(crate) mod remote_regions;
pub(crate) mod rpc;
pub(crate) mod wire_types;
