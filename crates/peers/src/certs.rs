//! Manages a cluster's certificate files: one certificate authority (CA) per cluster, and one certificate per node.
//!
//! A node's certificate names the node, its Region and its cluster, and so proves its identity to its peers. The CA's
//! private key stays in the cluster's certificate directory, to sign for nodes that are added later.
//!
//! ```text
//! authority.pem             the CA that nodes trust; two CAs during a CA rotation
//! authority.key             the CA's private key
//! authority.next.pem, .key  the next CA, during a CA rotation
//! REGION-node-ID.pem, .key  a node's certificate and private key
//! operator.pem, .key        authenticates operators to nodes on other hosts; names this host's nodes
//! REGION-node-ID.next.key   a node's new private key, until it is renamed into place
//! endpoint.pem, .key        self-signed, for clients of `keyrum dev` that use HTTPS
//! lock                      locked by the process that changes any of these files
//! ```

pub(crate) mod certificate;
mod endpoint;
mod error;
mod generate;
pub(crate) mod paths;
mod remote;
mod rotation;

pub use certificate::Certificate;

pub use endpoint::ensure_endpoint;
pub use error::CertsError;
pub use generate::{
    Validity, authority_files, can_sign, ensure, ensure_operator, files_for, has_node, has_operator,
    is_authority_missing, is_trusted_signer, issue_operator, needs_renewal, remove_if_of_other_cluster, remove_node,
};
pub use remote::{CertOwner, CertRequest, CertRequestHandler, CertResponse};
pub use rotation::{CertRotation, authorities, is_replacing_authority, node_certificate};
