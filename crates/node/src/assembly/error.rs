//! The errors that prevent a node from starting.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use keyrum_audit::AuditError;
use keyrum_consensus::StartError;
use keyrum_crypto::{KeyFileError, WrongDomainKey, WrongRegionKey};
use keyrum_peers::{NodeName, TlsCredentialsError};
use keyrum_server::http::TlsError;
use keyrum_store::CORRUPT_NODE_ADVICE;
use keyrum_store::StoreError;
use keyrum_types::Region;
use keyrum_types::text::shell_quote;

use crate::data::DataError;

/// An error that prevents a node from starting.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the names of some fields describe them")]
pub enum NodeError {
    /// The node's data is missing, and the node may have voted.
    #[error("the data of node {node} in {} is missing. The node may have voted, so it must not rejoin with an empty \
         log. Run `keyrum cluster remove {node}`, then add a node with another id using `keyrum cluster add`. If a \
         majority of the Region's nodes have lost their data, run `keyrum cluster force-quorum` for a node that still \
         has it instead", store.display())]
    DataMissing {
        node: NodeName,
        /// The directory in which the node's store should be.
        store: PathBuf,
    },
    /// The node's data was restored from a backup, so it lacks the votes and log entries that the node has acknowledged
    /// since.
    #[error("the data of node {node} in {} is older than the node's last start, so it was restored from a backup. It \
         lacks the votes and log entries that the node has acknowledged since the backup, and the node must not run \
         without them. Restore the node's newest data, or run `keyrum cluster remove {node}` and add a node with \
         another id using `keyrum cluster add`. To roll back all nodes of {} to the backup instead, remove {} and the \
         corresponding file of every other node", store.display(), node.region, file.display())]
    DataOutdated {
        node: NodeName,
        /// The directory of the node's store.
        store: PathBuf,
        /// The file that records the node's last start.
        file: PathBuf,
    },
    /// The node's data is missing under `keyrum dev`, which cannot replace a node.
    #[error("the data of node {node} in {} is missing. The node may have voted, so it must not rejoin with an empty \
         log, and `keyrum dev` cannot replace nodes. Run `keyrum cluster up --data {}`. Then run `keyrum cluster \
         remove {node}` and add a node with another id using `keyrum cluster add`. \
         After that, `keyrum dev` can use the directory again", store.display(), dir.display())]
    DataMissingInDev {
        node: NodeName,
        /// The directory in which the node's store should be.
        store: PathBuf,
        /// The cluster's data directory.
        dir: PathBuf,
    },
    /// So many nodes of a Region have lost their data that the others cannot form a quorum.
    #[error("the data of {} of the {nodes} nodes of {} in {} is missing, so the Region cannot reach a quorum. \
         Restore the missing data if you can. Otherwise, run `keyrum cluster force-quorum {survivor} --lost {} --data \
         {}` and start the cluster again. That keeps all keys and writes that {survivor} has received",
         lost.len(), survivor.region, root.join(survivor.region.as_str()).display(),
         Vec::from_iter(lost.iter().map(NodeName::to_string)).join(","), shell_quote(&root.to_string_lossy()))]
    QuorumDataMissing {
        /// A node that still has its data.
        survivor: NodeName,
        /// The nodes whose data is missing.
        lost: Vec<NodeName>,
        /// The number of nodes in the Region.
        nodes: usize,
        /// The cluster's data directory.
        root: PathBuf,
    },
    /// No node of a Region has data.
    #[error("the data of all {nodes} nodes of {region} in {} is missing, so the Region cannot reach a quorum. Restore \
         the missing data, or start all Regions from a copy (run `keyrum cluster backup --data COPY --output NEW` and \
         start the cluster in the new directory). Otherwise the keys of {region} are lost; to start with an empty \
         cluster, pass another directory with --data", dir.display())]
    RegionDataMissing {
        region: Region,
        /// The number of nodes in the Region.
        nodes: usize,
        /// The Region's directory.
        dir: PathBuf,
    },
    /// One of the node's listeners cannot be opened.
    #[error(
        "node {node} cannot listen on {at} ({cause}): free the port, or set another port or address for the node in \
         the topology file"
    )]
    Listen {
        node: NodeName,
        /// The address and port of the listener.
        at: SocketAddr,
        /// The operating system's error.
        cause: std::io::Error,
    },
    /// The node is configured to listen on an address that this host does not have.
    #[error(
        "node {node} is configured to listen on {ip}, which is not an address of this host: start the node on the host \
         that has this address, or correct its `address` in the topology file. If other hosts reach this one through \
         an address that is not local (NAT), set `bind` to the local address"
    )]
    AddressNotLocal {
        node: NodeName,
        /// The configured address.
        ip: IpAddr,
    },
    /// The node's admin token cannot be read.
    #[error("{}: {cause}; `keyrum cluster up` creates this file", file.display())]
    Token {
        /// The token file.
        file: PathBuf,
        /// The operating system's error.
        cause: std::io::Error,
    },
    /// The node cannot write a file that records that it has started.
    #[error("{}: {cause}; the node uses this file to record that it has data, so make the file writable", file.display())]
    StartNotRecorded {
        file: PathBuf,
        /// The operating system's error.
        cause: std::io::Error,
    },
    /// The root certificates for attestation documents cannot be loaded.
    #[error("{}: {cause}; specify a PEM file with the root certificate for attestation documents, or omit the setting \
         to trust only the AWS root", file.display())]
    AttestationRoot {
        /// The PEM file.
        file: PathBuf,
        /// A description of the problem.
        cause: String,
    },
    /// The TLS certificate of the KMS API cannot be loaded.
    #[error("{0}; specify two PEM files, one with the certificate chain and one with the private key")]
    Tls(#[from] TlsError),
    /// One of the Region's key files cannot be read.
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    /// The Region key does not match the public key that the other Regions have pinned.
    #[error("{}: {cause}", file.display())]
    WrongRegionKey {
        /// The Region key file.
        file: PathBuf,
        /// The details of the mismatch.
        cause: WrongRegionKey,
    },
    /// The data directory or its `cluster.json` cannot be used.
    #[error(transparent)]
    Data(#[from] DataError),
    /// The domain key differs from the key under which the node's data was sealed.
    #[error("{}: {cause}", file.display())]
    WrongDomainKey {
        /// The domain key file.
        file: PathBuf,
        /// The details of the mismatch.
        cause: WrongDomainKey,
    },
    /// The store's fingerprint of the domain key is missing or corrupt, so the domain key cannot be checked.
    #[error("{}: the stored fingerprint of the domain key is {problem}; {CORRUPT_NODE_ADVICE}", store.display())]
    DomainKeyFingerprint {
        /// The directory of the node's store.
        store: PathBuf,
        /// A description of the problem with the fingerprint.
        problem: String,
    },
    /// The certificates for connections between nodes cannot be used.
    #[error(
        "{0}; `keyrum cluster up` and `keyrum dev` create missing certificates, and `keyrum cluster certs rotate` \
         reissues a node's certificate"
    )]
    Links(#[from] TlsCredentialsError),
    /// The store cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The node cannot join its Raft group.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The configuration of the custom key stores is invalid.
    #[error("{0}")]
    KeyStores(String),
    /// Audit records cannot be written.
    #[error(transparent)]
    Audit(#[from] AuditError),
}
