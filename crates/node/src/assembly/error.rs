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
    #[error("the data of node {node} in {} is gone. It may have voted, so it must not come back empty: `keyrum cluster remove {node}`, then `keyrum cluster add` a node with another id", store.display())]
    DataGone {
        /// Which node.
        node: NodeName,
        /// Where its data should be.
        store: PathBuf,
    },
    /// Its data was put back from a copy, and it has voted since.
    #[error("the data of node {node} in {} is older than the node: it was put back from a copy that was made before the node's last start. What the node has told the others since is not in it, so it must not go on with this: put its newest data back, or `keyrum cluster remove {node}`, then `keyrum cluster add` a node with another id. If all nodes of {} are to go back to what they were then, remove {} and the same file of the others", store.display(), node.region, file.display())]
    DataOlder {
        /// Which node.
        node: NodeName,
        /// Where its data is.
        store: PathBuf,
        /// What tells of its last start.
        file: PathBuf,
    },
    /// Its data is gone, where no command can replace a node.
    #[error("the data of node {node} in {} is gone. It may have voted, so it must not come back empty, and `keyrum dev` cannot replace it: `keyrum cluster up --data {} --config FILE` with a file that has the same Regions and nodes (as cluster-config/two-regions.toml has those of plain `keyrum dev`), then `keyrum cluster remove {node}` and `keyrum cluster add` a node with another id; after that `keyrum dev` runs on the folder again", store.display(), folder.display())]
    DataGoneInDev {
        /// Which node.
        node: NodeName,
        /// Where its data should be.
        store: PathBuf,
        /// The cluster's data folder.
        folder: PathBuf,
    },
    /// So many nodes' data is gone that the rest cannot go on.
    #[error("the data of {} nodes of {region} in {} is gone, and no majority is left to go on: put it back from where it went, or start all Regions from a copy (`keyrum cluster copy --data COPY --to` a new folder, and start that). Without either the keys of {region} are lost; another folder, named with --data, starts afresh", if gone == nodes { format!("all {nodes}") } else { format!("{gone} of the {nodes}") }, folder.display())]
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
        "node {node} cannot listen on {at} ({cause}): free the port, or name another one, or another address, for the node in the topology file"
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
        "node {node} is to listen on {ip}, which is no address of this machine: start the node on the machine that \
         has it, or correct its `address` in the topology file; where others reach this machine by an address that it \
         does not have itself, `bind` says on which one the node listens"
    )]
    OtherMachine {
        /// Which node.
        node: NodeName,
        /// Where.
        ip: IpAddr,
    },
    /// Its admin token cannot be read.
    #[error("{}: {cause}; `keyrum cluster up` makes this file", file.display())]
    Token {
        /// Which file.
        file: PathBuf,
        /// What the system said.
        cause: std::io::Error,
    },
    /// It cannot note that it has data.
    #[error("{}: {cause}; a node notes there that it has data", file.display())]
    Started {
        /// Which file.
        file: PathBuf,
        /// What the system said.
        cause: std::io::Error,
    },
    /// The roots of attested callers cannot be used.
    #[error("{}: {cause}; name a PEM file with the root certificate of attested callers, or name none to believe those of AWS only", file.display())]
    AttestationRoot {
        /// Which file.
        file: PathBuf,
        /// What is wrong.
        cause: String,
    },
    /// The API's certificate cannot be used.
    #[error(
        "{0}; name PEM files, one with the certificate and those it leads through, one with its private key"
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
    #[error("{}: the record of the domain key that the data was sealed under is {problem}; stop using this folder; move it away and add the node again under a new id, so that it catches up from the others", store.display())]
    DomainKeyRecord {
        /// Where the node's data is.
        store: PathBuf,
        /// What is wrong with the record.
        problem: String,
    },
    /// The certificates cannot be used.
    #[error(
        "{0}; `keyrum cluster up` and `keyrum dev` make what is missing, `keyrum cluster certs rotate` makes a node's certificate anew"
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
