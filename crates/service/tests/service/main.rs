//! The service on one node.

mod domain_key;
mod identities;
mod last_use;
mod one_node;
