//! Bundles: what another machine needs to run nodes of a cluster, in one sealed file.
//!
//! Its content is a list of files as they lie in the data folder: each a line with its path and length, then its
//! bytes. `cluster.json` is the last one and is written last: before, what there is counts for nothing.

use std::io::Write;
use std::path::{Component, Path, PathBuf};

use keyrum_crypto::{Parcel, ParcelCode};
use keyrum_peers::{NodeName, certs};
use keyrum_types::{Clock, Entropy, UnixMillis};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::record::{FILE, Record, read_record, write_record};
use super::{DataError, DataFolder, Unnamed, absolute, has_data, io_at, lock};
use crate::files;
use crate::topology::Topology;

/// The topology that the nodes of a folder go by, unless another file is named.
pub const TOPOLOGY: &str = "topology.toml";

/// What a bundle says of itself to whoever has the file alone.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct About {
    /// Which cluster.
    pub cluster_id: String,
    /// Whose nodes, as `REGION/ID`.
    pub nodes: Vec<String>,
    /// It is taken until then.
    pub until: UnixMillis,
}

/// Why a bundle was not made or not taken. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    /// The data folder cannot be used.
    #[error(transparent)]
    Data(#[from] DataError),
    /// The cluster needs none.
    #[error(
        "nothing was bundled: the topology file places all nodes on this host, where `keyrum cluster up` runs them. \
         First give each node the `address` at which the other nodes reach it (docs/guides/multi-host.md)"
    )]
    OneMachine,
    /// The node has begun here.
    #[error(
        "nothing was bundled: node {node} has data on this host, and a node must run on only one host. To move it, add \
         a node with another id on the new host and remove this node"
    )]
    BegunHere {
        /// Which node.
        node: NodeName,
    },
    /// The bundle cannot be read.
    #[error("{}: {what}. Nothing was changed; copy the file again, or create a new bundle with `keyrum cluster bundle`", file.display())]
    Damaged {
        /// Which file.
        file: PathBuf,
        /// What is wrong.
        what: String,
    },
    /// Its time is over.
    #[error("{}: the bundle expired {since} ago. Nothing was changed; create a new one with `keyrum cluster bundle {}`", file.display(), nodes.join(" "))]
    Expired {
        /// Which file.
        file: PathBuf,
        /// Since when, in words.
        since: String,
        /// For which nodes.
        nodes: Vec<String>,
    },
    /// The folder has another cluster.
    #[error("{} belongs to a different cluster than the data directory {}. Nothing was changed; pass another directory \
         with --data", file.display(), folder.display())]
    OtherCluster {
        /// Which file.
        file: PathBuf,
        /// Which folder.
        folder: PathBuf,
    },
    /// The node is there already.
    #[error("{} has already been unpacked: node {node} has data in {}. Nothing was changed, and nothing is missing; \
         start the node with `keyrum node`", file.display(), folder.display())]
    UsedBefore {
        /// Which file.
        file: PathBuf,
        /// Which folder.
        folder: PathBuf,
        /// Which node.
        node: String,
    },
    /// The code does not open it.
    #[error("{}: cannot decrypt the bundle: the code that you entered is not the one that was printed when the bundle \
         was created, or the file was modified. Nothing was changed", file.display())]
    WrongCode {
        /// Which file.
        file: PathBuf,
    },
}

/// A bundle that was read and may be unpacked into a folder.
pub struct Bundle {
    file: PathBuf,
    parcel: Parcel,
    about: About,
    root: PathBuf,
}

impl DataFolder {
    /// Makes the folder of a cluster of several machines, or reads it; `text` is the topology's.
    pub fn of_several(
        root: &Path,
        topology: &Topology,
        text: &str,
        entropy: &dyn Entropy,
    ) -> Result<Self, BundleError> {
        if !topology.is_spread() {
            return Err(BundleError::OneMachine);
        }
        // Regions that joined later need not be in the file.
        let folder = Self::claim(root, topology, Unnamed::Run, entropy)?;
        let path = folder.root.join(TOPOLOGY);
        files::replace(&path, text.as_bytes()).map_err(io_at(&path))?;
        Ok(folder)
    }

    /// Seals what another machine needs for these nodes, until a moment.
    pub fn bundle(
        &self,
        nodes: &[NodeName],
        until: UnixMillis,
        entropy: &dyn Entropy,
    ) -> Result<(String, ParcelCode), BundleError> {
        for node in nodes {
            if self.node(node).is_none() {
                return Err(self.no_such_node(node).into());
            }
            if has_data(&self.node_folder(node)) || self.start_file(node).exists() {
                return Err(BundleError::BegunHere { node: node.clone() });
            }
        }
        self.ensure_certs_of(nodes)?;
        let mut paths = vec![PathBuf::from(TOPOLOGY)];
        let named = nodes.iter().map(|node| (node.region.clone(), node.id));
        let of_certs = certs::files_for(&named.collect::<Vec<_>>());
        paths.extend(of_certs.iter().map(|name| Path::new("certs").join(name)));
        for region in &self.record.regions {
            if nodes.iter().any(|node| node.region == region.name) {
                let name = Path::new(region.name.as_str());
                paths.extend([name.join("domain.key"), name.join("region.key")]);
            }
        }
        paths.push(PathBuf::from(FILE));
        let mut content = Zeroizing::new(Vec::with_capacity(CONTENT_BYTES));
        for path in paths {
            let from = self.root.join(&path);
            let bytes = Zeroizing::new(std::fs::read(&from).map_err(io_at(&from))?);
            let head = format!("{} {}\n", path.display(), bytes.len());
            for part in [head.as_bytes(), &bytes] {
                content.write_all(part).map_err(io_at(&from))?;
            }
        }
        let about = About {
            cluster_id: self.record.cluster_id.clone(),
            nodes: nodes.iter().map(NodeName::to_string).collect(),
            until,
        };
        let about = serde_json::to_string(&about).expect("plain data");
        Ok(Parcel::seal(&about, &content, entropy))
    }

    /// Forgets how to be these nodes, which another machine runs from now on.
    pub fn hand_over(&self, nodes: &[NodeName]) -> Result<(), DataError> {
        for node in nodes {
            certs::remove_node(&self.certs(), &node.region, node.id)?;
            self.remove_data(node)?;
        }
        Ok(())
    }
}

/// Room for what a bundle has, so that no copy is left behind by growth.
const CONTENT_BYTES: usize = 1 << 20;

impl Bundle {
    /// Reads a bundle for the folder `root`, and refuses what no code would make right.
    pub fn read(file: &Path, root: &Path, clock: &dyn Clock) -> Result<Self, BundleError> {
        let file = file.to_owned();
        let damaged = |what: &str| BundleError::Damaged {
            file: file.clone(),
            what: what.to_owned(),
        };
        let bytes = std::fs::read(&file).map_err(|error| damaged(&error.to_string()))?;
        let parcel = Parcel::parse(&bytes)
            .map_err(|what| damaged(&format!("the file is not a valid bundle: {what}")))?;
        let about: About = serde_json::from_str(parcel.about())
            .map_err(|_| damaged("the file is not a bundle for this version of Keyrum"))?;
        let root = absolute(root)?;
        if let Some(record) = super::record_or_empty(&root)? {
            if record.cluster_id != about.cluster_id {
                return Err(BundleError::OtherCluster { file, folder: root });
            }
            let folder = DataFolder::look(&root)?;
            let begun = |node: &&String| {
                let node = node.parse::<NodeName>();
                node.is_ok_and(|node| {
                    has_data(&folder.node_folder(&node)) || folder.start_file(&node).exists()
                })
            };
            if let Some(node) = about.nodes.iter().find(begun) {
                return Err(BundleError::UsedBefore {
                    node: node.clone(),
                    file,
                    folder: root,
                });
            }
        }
        let now = clock.now();
        if now > about.until {
            let since = humantime::format_duration(std::time::Duration::from_secs(
                (now.0 - about.until.0) / 1000,
            ));
            return Err(BundleError::Expired {
                file,
                since: since.to_string(),
                nodes: about.nodes,
            });
        }
        Ok(Self {
            file,
            parcel,
            about,
            root,
        })
    }

    /// What it says of itself.
    pub fn about(&self) -> &About {
        &self.about
    }

    /// Writes what is in it to the folder. What is there of the cluster already stays: it is newer.
    pub fn unpack(&self, code: &str, entropy: &dyn Entropy) -> Result<DataFolder, BundleError> {
        let opened = ParcelCode::parse(code).and_then(|code| self.parcel.open(&code));
        let content = opened.ok_or_else(|| BundleError::WrongCode {
            file: self.file.clone(),
        })?;
        let damaged = || BundleError::Damaged {
            file: self.file.clone(),
            what: "the bundle's contents cannot be parsed".to_owned(),
        };
        files::private_folder(&self.root).map_err(io_at(&self.root))?;
        let _lock = lock(&self.root)?;
        let there = read_record(&self.root)?;
        let mut rest = &content[..];
        let mut told = None;
        while !rest.is_empty() {
            let (path, bytes, after) = next_file(rest).ok_or_else(damaged)?;
            rest = after;
            if path == Path::new(FILE) {
                told = serde_json::from_slice::<Record>(bytes).ok();
                continue;
            }
            let to = self.root.join(path);
            if there.is_some() && to.exists() {
                continue;
            }
            if let Some(folder) = to.parent() {
                files::private_folder(folder).map_err(io_at(folder))?;
            }
            files::replace(&to, bytes).map_err(io_at(&to))?;
        }
        let mut record = told.ok_or_else(damaged)?;
        if let Some(there) = there {
            record = there.with_nodes_of(record);
        }
        let folder = DataFolder::in_memory(self.root.clone(), record);
        for node in &self.about.nodes {
            let node = node.parse::<NodeName>().map_err(|_| damaged())?;
            folder.prepare_node(&node, entropy)?;
        }
        write_record(&self.root, &folder.record)?;
        Ok(folder)
    }
}

/// The first file of a content: its path below the data folder, its bytes, and what follows.
fn next_file(content: &[u8]) -> Option<(&Path, &[u8], &[u8])> {
    let end = content.iter().position(|byte| *byte == b'\n')?;
    let (path, length) = std::str::from_utf8(&content[..end])
        .ok()?
        .rsplit_once(' ')?;
    let (bytes, rest) = content[end + 1..].split_at_checked(length.parse().ok()?)?;
    let path = Path::new(path);
    let stays = path
        .components()
        .all(|part| matches!(part, Component::Normal(_)));
    stays.then_some((path, bytes, rest))
}

#[cfg(test)]
#[path = "bundle_tests.rs"]
mod tests;
