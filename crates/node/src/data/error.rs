//! Why a data folder cannot be used.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use keyrum_peers::NodeName;
use keyrum_types::Region;

use crate::ports::NoFreePort;

/// Why a data folder cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataError {
    /// Another process uses it.
    #[error("the data directory {} is in use by another keyrum process{}: stop that process, or pass another directory \
         with --data", folder.display(), said(*pid))]
    InUse {
        /// Which folder.
        folder: PathBuf,
        /// The other process, if it said.
        pid: Option<u32>,
    },
    /// It holds another cluster than the one asked for.
    #[error("the data directory {} contains {held}, but you requested {asked}. Specify the Regions and nodes that it \
         already contains, pass another directory with --data, or remove this directory to start with an empty cluster", folder.display())]
    OtherCluster {
        /// Which folder.
        folder: PathBuf,
        /// The Regions and nodes in it.
        held: String,
        /// The Regions and nodes asked for.
        asked: String,
    },
    /// `cluster.json` is not what this version writes.
    #[error("{} cannot be parsed ({what}): it was modified, or written by another version of keyrum. Nothing was \
         changed, and the nodes' data does not depend on this file. Restore its newest copy (`keyrum cluster copy` \
         saves one as cluster.original.json). A running cluster rewrites the file automatically", file.display())]
    Unreadable {
        /// Which file.
        file: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// There are nodes' data, and no record of which cluster they make up.
    #[error("{} is missing, but node data exists, such as {}: restore cluster.json, for example from a copy of the \
         directory (`keyrum cluster copy` saves it as cluster.original.json), or pass another directory with --data; \
         nothing was changed", folder.join("cluster.json").display(), data.display())]
    RecordGone {
        /// Which folder.
        folder: PathBuf,
        /// A node's own folder.
        data: PathBuf,
    },
    /// The file of a Region's key is another Region's.
    #[error("{} is not the Region key of {region}{}. Nothing was changed. Move it away (to its own Region's directory, \
         if it has one), and check whether domain.key in the same directory was also swapped. Running nodes then \
         rewrite the correct files, or you can restore both from a backup with `keyrum domain-key restore`", file.display(), of.as_ref().map_or_else(String::new, |of| format!(", but that of {of}")))]
    OtherRegionKey {
        /// Which file.
        file: PathBuf,
        /// The Region it lies with.
        region: Region,
        /// The Region it is of, if the cluster has that.
        of: Option<Region>,
    },
    /// A copy could not start.
    #[error(
        "nothing was copied: the data of {gone} of the {nodes} nodes of {region} is missing, so the copy could not \
         start either. Start all Regions from an earlier copy"
    )]
    TooLittleToCopy {
        /// Which Region.
        region: Region,
        /// How many nodes' data.
        gone: usize,
        /// How many nodes it has.
        nodes: usize,
    },
    /// Whoever asked for a copy does not want it any more.
    #[error("nothing was copied: the command was interrupted, and the partial copy was removed")]
    CopyStopped,
    /// Other machines have the rest of the cluster.
    #[error("nothing was copied: no node of the cluster responds, and {} has the data of too few nodes to back up every \
         Region. Start a quorum of each Region, and run the command again", folder.display())]
    PartOnly {
        /// Which folder.
        folder: PathBuf,
    },
    /// A copy needs a folder that is not there yet.
    #[error("nothing was copied: {} already exists or is inside the data directory; specify a new directory outside it", folder.display())]
    NoPlaceForCopy {
        /// Which folder.
        folder: PathBuf,
    },
    /// The system refused to copy something.
    #[error("nothing was copied: {}: {cause}", path.display())]
    NotCopied {
        /// Which file or folder, here or in the copy.
        path: PathBuf,
        /// What the system said.
        cause: io::Error,
    },
    /// A node that runs by itself writes to what is to be copied.
    #[error("nothing was copied: {node} is running under `keyrum node`; stop all such nodes first")]
    NodeRuns {
        /// Which node.
        node: NodeName,
    },
    /// There is no cluster in it.
    #[error("the data directory {} contains no cluster: create one with `keyrum cluster up`", folder.display())]
    Empty {
        /// Which folder.
        folder: PathBuf,
    },
    /// A reset of it was cut short, and only who uses the whole folder can finish it.
    #[error("the data directory {} is being reset, or a reset was interrupted: run `keyrum cluster up` or `keyrum dev` \
         on it to finish the reset", folder.display())]
    Resetting {
        /// Which folder.
        folder: PathBuf,
    },
    /// The node is not one of the cluster's.
    #[error("the data directory {} contains {held}: there is no node {node}", folder.display())]
    NoSuchNode {
        /// Which folder.
        folder: PathBuf,
        /// The Regions and nodes in it.
        held: String,
        /// The node asked for.
        node: NodeName,
    },
    /// Another machine runs the node.
    #[error("node {node} does not belong to this host (the data directory {} is set up for these nodes: {}). Start the \
         node on its own host. To set up a new host, run `keyrum cluster bundle {node} --to FILE` on the host where \
         the cluster was created, then `keyrum cluster unpack FILE` on the new host", folder.display(), if own.is_empty() { "none" } else { own })]
    ElsewhereNode {
        /// Which folder.
        folder: PathBuf,
        /// The nodes that this machine may run.
        own: String,
        /// The node asked for.
        node: NodeName,
    },
    /// This host has lost certificates that only the CA's host can issue.
    #[error("this host has lost its certificates in {}. To replace them, run `keyrum cluster bundle {nodes} --to FILE` on \
         the host where the cluster was created, then `keyrum cluster unpack FILE` here, which keeps the nodes' data. If \
         this is that host, run `keyrum cluster restore BACKUP --authority-only` here; docs/guides/recovery.md explains \
         what to do without a backup", folder.display())]
    CertificatesLost {
        /// The directory of certificates.
        folder: PathBuf,
        /// The nodes of this host, separated by spaces.
        nodes: String,
    },
    /// The Region was removed.
    #[error(
        "nothing was changed: the Region {region} was removed from this cluster, and its name cannot be used again"
    )]
    RegionRemoved {
        /// The Region.
        region: Region,
    },
    /// A backup cannot be read, or cannot be restored as requested.
    #[error("nothing was changed: the backup {} cannot be used, because {problem}", path.display())]
    Backup {
        /// Its file or directory.
        path: PathBuf,
        /// What is wrong, and what to do.
        problem: String,
    },
    /// The authority's key is on another machine.
    #[error("nothing was changed: new certificates must be signed on the host where the cluster was created; {} has no \
         authority.key. If that host is lost, run `keyrum cluster restore BACKUP --authority-only` here", folder.display())]
    CannotSign {
        /// The folder of certificates.
        folder: PathBuf,
    },
    /// The cluster is of one machine and the topology of several, or the reverse.
    #[error("the data directory {} contains a cluster {}, but the topology describes one {}: use the topology file \
         that the cluster was created with, or pass another directory with --data", folder.display(), kind(*is_spread), kind(!is_spread))]
    OtherMachines {
        /// Which folder.
        folder: PathBuf,
        /// Whether the folder's cluster is of several machines.
        is_spread: bool,
    },
    /// The id was used before, or is in use.
    #[error("the node {node} exists or existed, and node ids are never reused: add {next} instead")]
    IdUsed {
        /// The node asked for.
        node: NodeName,
        /// One that is free.
        next: NodeName,
    },
    /// A node can only be added to a Region the cluster has.
    #[error("there is no Region {region} in this cluster")]
    NoSuchRegion {
        /// The Region asked for.
        region: Region,
    },
    /// A Region can join only once.
    #[error("nothing was changed: Region {region} already exists; the cluster has {held}")]
    RegionExists {
        /// The Region asked for.
        region: Region,
        /// The Regions and nodes there are.
        held: String,
    },
    /// There are data of a Region, and the cluster's record does not tell of it.
    #[error("nothing was changed: {} contains data of Region {region}, which cluster.json does not list: restore the \
         cluster.json that lists the Region, or move that directory away", folder.display())]
    UnknownData {
        /// The Region asked for.
        region: Region,
        /// Its folder.
        folder: PathBuf,
    },
    /// A port the topology names is taken.
    #[error(
        "port {port} of node {node} is in use by another process: stop that process, or set another port for the node \
         in the topology file (0 picks a free port)"
    )]
    PortTaken {
        /// Which port.
        port: u16,
        /// The node that is to listen there.
        node: NodeName,
    },
    /// Another node at the address has the port.
    #[error(
        "nothing was changed: another node already uses port {port} at the address of {node}: choose three other ports \
         with --ports API,PEER,ADMIN"
    )]
    PortNamedTwice {
        /// Which port.
        port: u16,
        /// The node that was to have it.
        node: NodeName,
    },
    /// No port is free.
    #[error(transparent)]
    NoFreePort(#[from] NoFreePort),
    /// The certificates cannot be made.
    #[error(transparent)]
    Certs(#[from] keyrum_peers::certs::CertsError),
    /// A Region's secrets cannot be made or read.
    #[error(transparent)]
    KeyFile(#[from] keyrum_crypto::KeyFileError),
    /// The system refused a read or write.
    #[error("{}", refused(path, cause))]
    Io {
        /// Which file or folder.
        path: PathBuf,
        /// What the system said.
        cause: io::Error,
    },
    /// A backup would lack keys.
    #[error(
        "nothing was copied, because the backup would be incomplete: {}. Repair the cluster first (see `keyrum cluster \
         status`), or pass --partial to back up what remains",
        problems.join("; ")
    )]
    Incomplete {
        /// What it would lack.
        problems: Vec<String>,
    },
}

fn kind(is_spread: bool) -> &'static str {
    match is_spread {
        true => "on several hosts",
        false => "on one host",
    }
}

fn said(pid: Option<u32>) -> String {
    pid.map_or_else(String::new, |pid| format!(" (process {pid})"))
}

/// Whose a file or folder is, or the one that it would be in, if that is somebody else's.
fn whose(path: &Path) -> Option<String> {
    let there = path.ancestors().find_map(|path| path.metadata().ok())?;
    let (owner, user) = (there.uid(), rustix::process::geteuid().as_raw());
    (owner != user)
        .then(|| format!("; it is owned by user {owner}, and this process runs as user {user}"))
}

/// What is wrong where the data folder is or should be, and what helps.
fn refused(path: &Path, cause: &io::Error) -> String {
    use io::ErrorKind::{
        AlreadyExists, NotADirectory, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem,
        StorageFull,
    };
    let other = "pass another data directory with --data";
    let at = path.display();
    match cause.kind() {
        NotADirectory | AlreadyExists => {
            let there = path.ancestors().find(|path| path.exists());
            match there.filter(|there| !there.is_dir()) {
                Some(file) => format!("{} is a file, not a directory: {other}", file.display()),
                None => format!("{at}: {cause}; {other}"),
            }
        }
        PermissionDenied | ReadOnlyFilesystem => {
            let whose = whose(path).unwrap_or_default();
            format!(
                "{at} cannot be used ({cause}{whose}): give this user write permission, or {other}"
            )
        }
        StorageFull | QuotaExceeded => {
            format!(
                "{at} cannot be written because the disk is full ({cause}): free up space, or {other}"
            )
        }
        _ => format!("{at} cannot be used ({cause}): {other}"),
    }
}
