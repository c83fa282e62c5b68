//! The errors of operations on a data directory.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use keyrum_peers::NodeName;
use keyrum_types::Region;

use crate::ports::NoFreePort;

/// An error in an operation on a data directory.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the names of some fields describe them")]
pub enum DataError {
    /// Another process holds the directory's lock.
    #[error("the data directory {} is in use by another keyrum process{}: stop that process, or pass another directory \
         with --data", dir.display(), pid_suffix(*pid))]
    InUse {
        /// The data directory.
        dir: PathBuf,
        /// The ID of the other process, if `run.json` has it.
        pid: Option<u32>,
    },
    /// The directory contains other Regions or nodes than the requested ones.
    #[error("the data directory {} contains {existing}, but you requested {requested}. Specify the Regions and nodes that it \
         already contains, or pass another directory with --data to start an empty cluster", dir.display())]
    OtherCluster {
        /// The data directory.
        dir: PathBuf,
        /// The Regions and nodes in the directory, as text.
        existing: String,
        /// The requested Regions and nodes, as text.
        requested: String,
    },
    /// `cluster.json` cannot be parsed, or has an unsupported format version.
    #[error("{} cannot be parsed ({what}): it was modified, or written by another version of keyrum. Nothing was \
         changed, and the nodes' data does not depend on this file. Restore its newest copy (`keyrum cluster backup` \
         saves one as cluster.original.json). A running cluster rewrites the file automatically", file.display())]
    Unreadable {
        file: PathBuf,
        /// A description of the problem.
        what: String,
    },
    /// Nodes have data, but `cluster.json` is missing.
    #[error("{} is missing, but node data exists, such as {}: restore cluster.json, for example from a copy of the \
         directory (`keyrum cluster backup` saves it as cluster.original.json), or pass another directory with --data; \
         nothing was changed", dir.join("cluster.json").display(), data.display())]
    ManifestMissing {
        /// The data directory.
        dir: PathBuf,
        /// The directory of a node that has data.
        data: PathBuf,
    },
    /// A Region key file holds a different Region's key.
    #[error("{} is not the Region key of {region}{}. Nothing was changed. Move it away (to its own Region's directory, \
         if it has one), and check whether domain.key in the same directory was also swapped. Running nodes then \
         rewrite the correct files, or you can restore both from a backup with `keyrum domain-key restore`", file.display(), of.as_ref().map_or_else(String::new, |of| format!(", but that of {of}")))]
    OtherRegionKey {
        file: PathBuf,
        /// The Region in whose directory the file is.
        region: Region,
        /// The Region to which the key belongs, if that Region is in this cluster.
        of: Option<Region>,
    },
    /// So many nodes of a Region have lost their data that a copy could not form a quorum.
    #[error(
        "nothing was copied: the data of {missing} of the {nodes} nodes of {region} is missing, so the copy could not \
         start either. Run `keyrum cluster force-quorum` for a node that still has its data, or start all Regions from \
         an earlier copy"
    )]
    QuorumDataMissing {
        region: Region,
        /// The number of nodes whose data is missing.
        missing: usize,
        /// The number of nodes in the Region.
        nodes: usize,
    },
    /// The copy was cancelled.
    #[error("nothing was copied: the command was interrupted, and the partial copy was removed")]
    CopyCancelled,
    /// This host has only a part of a multi-host cluster, which is too little to copy.
    #[error("nothing was copied: no node of the cluster responds, and {} has the data of too few nodes to back up every \
         Region. Start a quorum of each Region, and run the command again", dir.display())]
    DataOnOtherHosts {
        /// The data directory.
        dir: PathBuf,
    },
    /// The destination of a copy already exists, or is inside the data directory.
    #[error("nothing was copied: {} already exists or is inside the data directory; specify a new directory outside it", dir.display())]
    InvalidCopyDestination { dir: PathBuf },
    /// An I/O error occurred during a copy.
    #[error("nothing was copied: {}: {cause}", path.display())]
    NotCopied {
        /// The file or directory, in the original or in the copy.
        path: PathBuf,
        /// The operating system's error.
        cause: io::Error,
    },
    /// A node that runs under `keyrum node` is writing to the data that would be copied.
    #[error("nothing was copied: {node} is running under `keyrum node`; stop all such nodes first")]
    NodeRunning { node: NodeName },
    /// The directory contains no cluster.
    #[error("the data directory {} contains no cluster: create one with `keyrum cluster up`", dir.display())]
    Empty {
        /// The data directory.
        dir: PathBuf,
    },
    /// A reset is in progress or was interrupted. Only a process that claims the whole directory can finish it.
    #[error("the data directory {} is being reset, or a reset was interrupted: run `keyrum cluster up` or `keyrum dev` \
         on it to finish the reset", dir.display())]
    Resetting {
        /// The data directory.
        dir: PathBuf,
    },
    /// The cluster has no such node.
    #[error("the data directory {} contains {existing}: there is no node {node}", dir.display())]
    NoSuchNode {
        /// The data directory.
        dir: PathBuf,
        /// The Regions and nodes in the directory, as text.
        existing: String,
        /// The requested node.
        node: NodeName,
    },
    /// Another host runs the node.
    #[error("node {node} does not belong to this host (the data directory {} is set up for these nodes: {}). Start the \
         node on its own host. To set up a new host, run `keyrum cluster bundle {node} --output FILE` on the host \
         where the cluster was created, then `keyrum cluster unpack FILE` on the new host", dir.display(), if own.is_empty() { "none" } else { own })]
    NodeOnOtherHost {
        /// The data directory.
        dir: PathBuf,
        /// The nodes that this host may run.
        own: String,
        /// The requested node.
        node: NodeName,
    },
    /// This host has lost certificates that only the CA's host can issue.
    #[error("this host has lost its certificates in {}. To replace them, run `keyrum cluster bundle {nodes} --output \
         FILE` on the host where the cluster was created, then `keyrum cluster unpack FILE` here, which keeps the \
         nodes' data. If this is that host, run `keyrum cluster restore BACKUP --authority-only` here. \
         Without a backup, restart no node, and follow \"The CA's key is lost for good\" in the manual", dir.display())]
    CertificatesLost {
        /// The directory of certificates.
        dir: PathBuf,
        /// The nodes of this host, separated by spaces.
        nodes: String,
    },
    /// The Region was removed.
    #[error(
        "nothing was changed: the Region {region} was removed from this cluster, and its name cannot be used again"
    )]
    RegionRemoved { region: Region },
    /// The first host has the CA's private key, but not its certificate.
    #[error(
        "nothing was changed: authority.pem is missing from {}. Copy it from another host of the cluster",
        dir.display()
    )]
    AuthorityCertificateLost { dir: PathBuf },
    /// The operation would write unlocked key files into a cluster whose key files are locked.
    #[error(
        "nothing was changed: the key files of {locked} are locked, and {operation} would write unlocked ones. Run \
         `keyrum domain-key unlock`, try again, and then run `keyrum domain-key lock`"
    )]
    KeysLocked { locked: Region, operation: String },
    /// A test snapshot has key files with a lock that has since been replaced or removed.
    #[error(
        "nothing was changed: the snapshot would bring back a passphrase or shares that no longer lock the key files \
         of {region}. Take a new snapshot"
    )]
    SnapshotOfOtherLock { region: Region },
    /// A backup cannot be read, or cannot be restored as requested.
    #[error("nothing was changed: the backup {} cannot be used, because {problem}", path.display())]
    Backup {
        /// The backup's file or directory.
        path: PathBuf,
        /// A description of the problem and its remedy.
        problem: String,
    },
    /// The CA's private key is on another host.
    #[error("nothing was changed: new certificates must be signed on the host where the cluster was created; {} has no \
         authority.key. If that host is lost, run `keyrum cluster restore BACKUP --authority-only` here", dir.display())]
    CannotSign {
        /// The directory of certificates.
        dir: PathBuf,
    },
    /// The cluster is single-host and the topology is multi-host, or the reverse.
    #[error("the data directory {} contains a cluster {}, but the topology describes one {}: use the topology file \
         that the cluster was created with, or pass another directory with --data", dir.display(), describe_host_mode(*is_multi_host), describe_host_mode(!is_multi_host))]
    HostModeMismatch {
        /// The data directory.
        dir: PathBuf,
        /// Whether the cluster in the directory is multi-host.
        is_multi_host: bool,
    },
    /// The node ID is in use, or was used before.
    #[error("the node {node} exists or existed, and node ids are never reused: add {next} instead")]
    IdUsed {
        /// The requested node.
        node: NodeName,
        /// A node name whose ID is unused.
        next: NodeName,
    },
    /// The cluster has no such Region.
    #[error("there is no Region {region} in this cluster")]
    NoSuchRegion {
        /// The requested Region.
        region: Region,
    },
    /// The Region to be added already exists.
    #[error("nothing was changed: Region {region} already exists; the cluster has {existing}")]
    RegionExists {
        /// The requested Region.
        region: Region,
        /// The cluster's Regions and nodes, as text.
        existing: String,
    },
    /// The directory has data of a Region that `cluster.json` does not list.
    #[error("nothing was changed: {} contains data of Region {region}, which cluster.json does not list: restore the \
         cluster.json that lists the Region. To do without the Region, move that directory elsewhere and keep it, \
         because it may have the only copy of the Region's keys", dir.display())]
    UnlistedRegionData {
        region: Region,
        /// The Region's directory.
        dir: PathBuf,
    },
    /// A port that the topology specifies is in use.
    #[error(
        "port {port} of node {node} is in use by another process: stop that process, or set another port for the node \
         in the topology file (0 picks a free port)"
    )]
    PortInUse {
        port: u16,
        /// The node that should listen on the port.
        node: NodeName,
    },
    /// Another node at the same address already has the port.
    #[error(
        "nothing was changed: another node already uses port {port} at the address of {node}: choose three other ports \
         with --ports API,PEER,ADMIN"
    )]
    DuplicatePort {
        port: u16,
        /// The node for which the port was requested.
        node: NodeName,
    },
    /// No port is free.
    #[error(transparent)]
    NoFreePort(#[from] NoFreePort),
    /// The certificates cannot be created.
    #[error(transparent)]
    Certs(#[from] keyrum_peers::certs::CertsError),
    /// A Region's key files cannot be created or read.
    #[error(transparent)]
    KeyFile(#[from] keyrum_crypto::KeyFileError),
    /// A read or write failed.
    #[error("{}", describe_io_error(path, cause))]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        cause: io::Error,
    },
    /// A backup would lack keys.
    #[error(
        "nothing was copied, because the backup would be incomplete: {}. Repair the cluster first (see `keyrum cluster \
         status`), or pass --partial to back up what remains",
        problems.join("; ")
    )]
    Incomplete {
        /// A description of each missing part.
        problems: Vec<String>,
    },
}

fn describe_host_mode(is_multi_host: bool) -> &'static str {
    if is_multi_host { "on several hosts" } else { "on one host" }
}

fn pid_suffix(pid: Option<u32>) -> String {
    pid.map_or_else(String::new, |pid| format!(" (process {pid})"))
}

/// Returns a hint that names the owner of `path`, or of its nearest existing ancestor, if the owner is another user.
fn owner_hint(path: &Path) -> Option<String> {
    let metadata = path.ancestors().find_map(|path| path.metadata().ok())?;
    let (owner, user) = (metadata.uid(), rustix::process::geteuid().as_raw());
    (owner != user).then(|| format!("; it is owned by user {owner}, and this process runs as user {user}"))
}

/// Returns the message for an I/O error in the data directory, with advice on how to fix it.
fn describe_io_error(path: &Path, cause: &io::Error) -> String {
    use io::ErrorKind::{
        AlreadyExists, NotADirectory, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull,
    };

    let advice = "pass another data directory with --data";
    let at = path.display();
    match cause.kind() {
        NotADirectory | AlreadyExists => {
            let ancestor = path.ancestors().find(|path| path.exists());
            match ancestor.filter(|ancestor| !ancestor.is_dir()) {
                Some(file) => format!("{} is a file, not a directory: {advice}", file.display()),
                None => format!("{at}: {cause}; {advice}"),
            }
        }
        PermissionDenied | ReadOnlyFilesystem => {
            let hint = owner_hint(path).unwrap_or_default();
            format!("{at} cannot be used ({cause}{hint}): give this user write permission, or {advice}")
        }
        StorageFull | QuotaExceeded => {
            format!("{at} cannot be written because the disk is full ({cause}): free up space, or {advice}")
        }
        _ => format!("{at} cannot be used ({cause}): {advice}"),
    }
}
