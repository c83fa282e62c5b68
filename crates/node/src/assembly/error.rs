//! Why a node does not start.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use keyrum_audit::AuditError;
use keyrum_consensus::StartError;
use keyrum_crypto::{KeyFileError, WrongDomainKey, WrongRegionKey};
use keyrum_peers::{LinksError, NodeName};
use keyrum_server::http::TlsError;
use keyrum_store::StoreError;
use keyrum_types::Region;

use crate::data::DataError;

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// Its data is gone, and it may have voted.
    #[error("the data of node {node} in {} is missing. The node may have voted, so it must not rejoin with an empty \
         log. Run `keyrum cluster remove {node}`, then add a node with another id using `keyrum cluster add`", store.display())]
    DataGone {
        /// Which node.
        node: NodeName,
        /// Where its data should be.
        store: PathBuf,
    },
    /// Its data was put back from a copy, and it has voted since.
    #[error("the data of node {node} in {} is older than the node's last start, so it was restored from a backup. It \
         lacks the votes and log entries that the node has acknowledged since the backup, and the node must not run \
         without them. Restore the node's newest data, or run `keyrum cluster remove {node}` and add a node with \
         another id using `keyrum cluster add`. To roll back all nodes of {} to the backup instead, remove {} and the \
         corresponding file of every other node", store.display(), node.region, file.display())]
    DataOlder {
        /// Which node.
        node: NodeName,
        /// Where its data is.
        store: PathBuf,
        /// What tells of its last start.
        file: PathBuf,
    },
    /// Its data is gone, where no command can replace a node.
    #[error("the data of node {node} in {} is missing. The node may have voted, so it must not rejoin with an empty \
         log, and `keyrum dev` cannot replace nodes. Run `keyrum cluster up --data {} --config FILE` with a topology \
         file that has the same Regions and nodes (cluster-config/two-regions.toml matches the defaults of `keyrum \
         dev`). Then run `keyrum cluster remove {node}` and add a node with another id using `keyrum cluster add`. \
         After that, `keyrum dev` can use the directory again", store.display(), folder.display())]
    DataGoneInDev {
        /// Which node.
        node: NodeName,
        /// Where its data should be.
        store: PathBuf,
        /// The cluster's data folder.
        folder: PathBuf,
    },
    /// So many nodes' data is gone that the rest cannot go on.
    #[error("the data of {} nodes of {region} in {} is missing, so the Region cannot reach a quorum. Restore the \
         missing data, or start all Regions from a copy (run `keyrum cluster copy --data COPY --to NEW` and start the \
         cluster in the new directory). Otherwise the keys of {region} are lost; to start with an empty cluster, pass \
         another directory with --data", if gone == nodes { format!("all {nodes}") } else { format!("{gone} of the {nodes}") }, folder.display())]
    MajorityGone {
        /// Which Region.
        region: Region,
        /// How many nodes' data.
        gone: usize,
        /// How many nodes it has.
        nodes: usize,
        /// The Region's folder.
        folder: PathBuf,
    },
    /// Its listener cannot be opened.
    #[error(
        "node {node} cannot listen on {at} ({cause}): free the port, or set another port or address for the node in \
         the topology file"
    )]
    Listen {
        /// Which node.
        node: NodeName,
        /// Where.
        at: SocketAddr,
        /// What the system said.
        cause: std::io::Error,
    },
    /// It is to listen on an address that this machine does not have.
    #[error(
        "node {node} is configured to listen on {ip}, which is not an address of this host: start the node on the host \
         that has this address, or correct its `address` in the topology file. If other hosts reach this one through \
         an address that is not local (NAT), set `bind` to the local address"
    )]
    OtherMachine {
        /// Which node.
        node: NodeName,
        /// Where.
        ip: IpAddr,
    },
    /// Its admin token cannot be read.
    #[error("{}: {cause}; `keyrum cluster up` creates this file", file.display())]
    Token {
        /// Which file.
        file: PathBuf,
        /// What the system said.
        cause: std::io::Error,
    },
    /// It cannot note that it has data.
    #[error("{}: {cause}; the node uses this file to record that it has data, so make the file writable", file.display())]
    Started {
        /// Which file.
        file: PathBuf,
        /// What the system said.
        cause: std::io::Error,
    },
    /// The roots of attested callers cannot be used.
    #[error("{}: {cause}; specify a PEM file with the root certificate for attestation documents, or omit the setting \
         to trust only the AWS root", file.display())]
    AttestationRoot {
        /// Which file.
        file: PathBuf,
        /// What is wrong.
        cause: String,
    },
    /// The API's certificate cannot be used.
    #[error(
        "{0}; specify two PEM files, one with the certificate chain and one with the private key"
    )]
    Tls(#[from] TlsError),
    /// A secret of the Region cannot be read.
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    /// The Region's key is not the one that other Regions wrap to.
    #[error("{}: {cause}", file.display())]
    WrongRegionKey {
        /// Which file.
        file: PathBuf,
        /// What is wrong.
        cause: WrongRegionKey,
    },
    /// The cluster's record cannot be used.
    #[error(transparent)]
    Data(#[from] DataError),
    /// It is not the one the data was sealed under.
    #[error("{}: {cause}", file.display())]
    WrongDomainKey {
        /// Which file.
        file: PathBuf,
        /// What is wrong.
        cause: WrongDomainKey,
    },
    /// Which one that was is not known.
    #[error("{}: the stored fingerprint of the domain key is {problem}; stop using this directory: move it away and \
         add the node again under a new id, so that it catches up from the other nodes", store.display())]
    DomainKeyRecord {
        /// Where the node's data is.
        store: PathBuf,
        /// What is wrong with the record.
        problem: String,
    },
    /// The certificates cannot be used.
    #[error(
        "{0}; `keyrum cluster up` and `keyrum dev` create missing certificates, and `keyrum cluster certs rotate` \
         reissues a node's certificate"
    )]
    Links(#[from] LinksError),
    /// The store cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The group cannot be joined.
    #[error(transparent)]
    Start(#[from] StartError),
    /// What is said of custom key stores cannot be used.
    #[error("{0}")]
    KeyStores(String),
    /// Records of calls cannot be kept.
    #[error(transparent)]
    Audit(#[from] AuditError),
}
