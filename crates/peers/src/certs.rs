//! The local cluster's certificates: one authority a cluster, one certificate a node.
//!
//! A certificate names the node, its Region and its cluster, so a node proves with it who it is.
//! The authority's key stays in the folder of the cluster, for nodes that are added later.
//!
//! ```text
//! authority.pem             whom nodes trust: the authority, two of them while it is replaced
//! authority.key             signs
//! authority.next.pem, .key  there while the authority is being replaced
//! REGION-node-ID.pem, .key  a node's own
//! operator.pem, .key        by which operators are known to nodes on other machines; it names this machine's nodes
//! REGION-node-ID.next.key   between two renames: the key of the certificate beside it
//! endpoint.pem, .key        self-signed, for clients of `keyrum dev` that use HTTPS
//! lock                      held by whoever changes any of these
//! ```

mod changes;
mod endpoint;
mod error;
pub(crate) mod facts;
mod make;
pub(crate) mod paths;
mod remote;

pub use facts::Certificate;

pub use changes::{Changes, authorities, is_replacing_authority, node_certificate};
pub use endpoint::ensure_endpoint;
pub use error::CertsError;
pub use make::{
    Validity, are_lost, authority_files, can_sign, ensure, ensure_operator, files_for, has_node,
    has_operator, is_trusted_signer, issue_operator, remove_node,
};
pub use remote::{Errand, Machine, Outcome, Whose};
