//! Integration tests of the `service` crate, on a Region of one node.

mod domain_key;
mod identities;
mod last_use;
mod one_node;
mod required_waits;
