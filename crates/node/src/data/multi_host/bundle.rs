//! Creates and unpacks bundles. A *bundle* is an encrypted file with everything that another host needs to run some of
//! a cluster's nodes. Its *code* is the generated secret that decrypts it, which the operator enters on that host.
//!
//! The host on which the cluster was created holds the private key of the certificate authority, signs all certificates
//! and exports the bundles. After an export, it deletes its own copies of those nodes' certificates and directories, so
//! that only the receiving host can run the nodes.
//!
//! A bundle is a `Parcel`, an encrypted container, around a [`FileList`]. Unpacking writes `cluster.json` last, because
//! the other files are ignored until that file lists their nodes.

use std::path::{Path, PathBuf};

use keyrum_crypto::{DomainKeyContents, Parcel, ParcelCode};
use keyrum_peers::{NodeName, certs};
use keyrum_types::{Clock, Entropy, Region, UnixMillis};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::data::file_list::FileList;
use crate::data::manifest::{ClusterManifest, MANIFEST_FILE, read_manifest, write_manifest};
use crate::data::test_snapshot::has_contents;
use crate::data::{DataDir, DataError, UnlistedRegions, absolute, has_data, io_at, lock};
use crate::files;
use crate::topology::Topology;

/// The name of the topology file that the nodes of a data directory use unless another file is specified.
pub const TOPOLOGY: &str = "topology.toml";

/// The unencrypted header of a bundle, which can be read without the bundle's code.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BundleHeader {
    /// The cluster's ID.
    pub cluster_id: String,
    /// The bundled nodes, each as `REGION/ID`.
    pub nodes: Vec<String>,
    /// The time at which the bundle expires.
    pub until: UnixMillis,
}

/// An error in creating or unpacking a bundle. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the names of some fields describe them")]
pub enum BundleError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Data(#[from] DataError),
    /// The cluster runs on a single host, so it needs no bundle.
    #[error(
        "nothing was bundled: the topology file places all nodes on this host, where `keyrum cluster up` runs them. \
         First give each node the `address` at which the other nodes reach it, as in \
         {{ id = 1, address = \"10.0.0.1\", api = 4601, peer = 4701, admin = 4801 }}"
    )]
    SingleHost,
    /// The node has already run on this host.
    #[error(
        "nothing was bundled: node {node} has data on this host, and a node must run on only one host. To move it, add \
         a node with another id on the new host and remove this node"
    )]
    NodeHasData { node: NodeName },
    /// The bundle cannot be read.
    #[error("{}: {what}. Nothing was changed; copy the file again, or create a new bundle with `keyrum cluster bundle`", file.display())]
    Corrupt {
        /// The bundle file.
        file: PathBuf,
        /// A description of the problem.
        what: String,
    },
    /// The bundle has expired.
    #[error("{}: the bundle expired {since} ago. Nothing was changed; create a new one with `keyrum cluster bundle {}`", file.display(), nodes.join(" "))]
    Expired {
        /// The bundle file.
        file: PathBuf,
        /// The time since the bundle expired, as text.
        since: String,
        /// The bundled nodes.
        nodes: Vec<String>,
    },
    /// The data directory belongs to another cluster.
    #[error("{} belongs to a different cluster than the data directory {}. Nothing was changed; pass another directory \
         with --data", file.display(), dir.display())]
    OtherCluster {
        /// The bundle file.
        file: PathBuf,
        /// The data directory.
        dir: PathBuf,
    },
    /// A bundled node already has data in the directory.
    #[error("{} has already been unpacked: node {node} has data in {}. Nothing was changed, and nothing is missing; \
         start the node with `keyrum node`", file.display(), dir.display())]
    AlreadyUnpacked {
        /// The bundle file.
        file: PathBuf,
        /// The data directory.
        dir: PathBuf,
        node: String,
    },
    /// The bundle would add unlocked key files to a host whose key files are locked.
    #[error(
        "nothing was changed: this host's key files are locked, but the bundle has unlocked ones for {region}. On the \
         first host, run `keyrum domain-key lock --region {region}`, and create a new bundle"
    )]
    Unlocked { region: Region },
    /// A directory without a cluster has a file that the bundle would replace.
    #[error(
        "nothing was changed: unpacking would overwrite {}; move that file away, or pass another directory with --data",
        file.display()
    )]
    WouldOverwrite { file: PathBuf },
    /// The code does not decrypt the bundle.
    #[error("{}: cannot decrypt the bundle: the code that you entered is not the one that was printed when the bundle \
         was created, or the file was modified. Nothing was changed", file.display())]
    WrongCode {
        /// The bundle file.
        file: PathBuf,
    },
}

/// A bundle that has been read and checked, and can be unpacked into a data directory.
pub struct Bundle {
    file: PathBuf,
    parcel: Parcel,
    header: BundleHeader,
    root: PathBuf,
    /// The bundled nodes that have run on this host, and whose certificates are lost, unusable or expired.
    renewed: Vec<NodeName>,
}

impl DataDir {
    /// Locks the data directory of a multi-host cluster, and creates the cluster if necessary. Saves `text`, the
    /// contents of the topology file, in the directory.
    pub fn claim_multi_host(
        root: &Path,
        topology: &Topology,
        text: &str,
        entropy: &dyn Entropy,
    ) -> Result<Self, BundleError> {
        if !topology.is_multi_host() {
            return Err(BundleError::SingleHost);
        }
        // Regions that were added later need not be in the topology file.
        let data_dir = Self::claim(root, topology, UnlistedRegions::Run, entropy)?;
        crate::data::store_topology(&data_dir.root, topology, text)?;
        Ok(data_dir)
    }

    /// Creates a bundle for `nodes` that expires at `until`. Returns the bundle's text and the code that decrypts it.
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
            if has_data(&self.node_dir(node)) || self.last_start_file(node).exists() {
                return Err(BundleError::NodeHasData { node: node.clone() });
            }
        }
        self.ensure_certs_of(nodes)?;

        // Collect the topology, the nodes' certificates, the key files of their Regions and the manifest.
        let mut paths = vec![PathBuf::from(TOPOLOGY)];
        let node_ids = nodes.iter().map(|node| (node.region.clone(), node.id));
        let cert_files = certs::files_for(&node_ids.collect::<Vec<_>>());
        paths.extend(cert_files.iter().map(|name| Path::new("certs").join(name)));
        for region in &self.manifest.regions {
            if nodes.iter().any(|node| node.region == region.name) {
                let name = Path::new(region.name.as_str());
                paths.extend([name.join("domain.key"), name.join("region.key")]);
            }
        }
        paths.push(PathBuf::from(MANIFEST_FILE));
        let mut files = FileList::read(&self.root, paths)?;
        for node in nodes {
            // A node of a restored cluster also needs its initial state, which an earlier `hand_over` may have renamed.
            let restored = self.restored_state_file(node);
            let sources = [restored.clone(), self.bundled_state(node)];
            if let Some(source) = sources.iter().find(|path| path.exists())
                && let Ok(name) = restored.strip_prefix(&self.root)
            {
                let state = std::fs::read(source).map_err(io_at(source))?;
                files.0.push((name.to_owned(), Zeroizing::new(state)));
            }
        }

        // The receiving host's CLI authenticates to the admin APIs with this operator certificate.
        let operator = certs::issue_operator(&self.certs(), &self.manifest.cluster_id, &self.hosted_with(nodes));
        for (name, text) in operator.map_err(DataError::from)? {
            files.0.push((Path::new("certs").join(name), Zeroizing::new(text.into_bytes())));
        }

        let content = files.encode();
        let header = BundleHeader {
            cluster_id: self.manifest.cluster_id.clone(),
            nodes: nodes.iter().map(NodeName::to_string).collect(),
            until,
        };
        let header = serde_json::to_string(&header).expect("a bundle header can always be serialized as JSON");
        Ok(Parcel::seal(&header, &content, entropy))
    }

    /// Deletes this host's certificates and directories for nodes that were bundled, so that only the receiving host
    /// can run them.
    pub fn hand_over(&self, nodes: &[NodeName]) -> Result<(), DataError> {
        for node in nodes {
            certs::remove_node(&self.certs(), &node.region, node.id)?;
            let (restored, bundled) = (self.restored_state_file(node), self.bundled_state(node));
            if restored.exists() {
                std::fs::rename(&restored, &bundled).map_err(io_at(&restored))?;
            } else if !bundled.exists() {
                self.remove_data(node)?;
            }
        }
        Ok(())
    }

    /// Returns the path at which a restored node's initial state is kept after it was bundled, in case that bundle is
    /// lost. The file has a different name, so that it never counts as the node's current data.
    fn bundled_state(&self, node: &NodeName) -> PathBuf {
        self.node_dir(node).join("bundled.state")
    }
}

impl Bundle {
    /// Reads a bundle for the data directory `root`, and runs all checks that do not need the bundle's code.
    pub fn read(file: &Path, root: &Path, clock: &dyn Clock) -> Result<Self, BundleError> {
        let file = file.to_owned();
        let corrupt = |what: &str| BundleError::Corrupt { file: file.clone(), what: what.to_owned() };
        let bytes = std::fs::read(&file).map_err(|error| corrupt(&error.to_string()))?;
        let parcel =
            Parcel::parse(&bytes).map_err(|what| corrupt(&format!("the file is not a valid bundle: {what}")))?;
        let header: BundleHeader = serde_json::from_str(parcel.about())
            .map_err(|_| corrupt("the file is not a bundle for this version of Keyrum"))?;

        let root = absolute(root)?;
        let now = clock.now();
        let mut renewed = Vec::new();
        if let Some(manifest) = crate::data::read_manifest_checked(&root)? {
            if manifest.cluster_id != header.cluster_id {
                return Err(BundleError::OtherCluster { file, dir: root });
            }

            // Nodes that have run here may be unpacked again only to replace the certificates of one of them.
            let data_dir = DataDir::read(&root)?;
            let mut started: Vec<NodeName> = header.nodes.iter().filter_map(|node| node.parse().ok()).collect();
            started.retain(|node| has_data(&data_dir.node_dir(node)) || data_dir.last_start_file(node).exists());
            let needs_renewal = |node: &&NodeName| certs::needs_renewal(&data_dir.certs(), &node.region, node.id, now);
            renewed.extend(started.iter().filter(needs_renewal).cloned());
            let is_complete = renewed.is_empty() && !started.iter().any(|node| data_dir.lacks_certificates(node));
            if is_complete && let Some(node) = started.first() {
                return Err(BundleError::AlreadyUnpacked { node: node.to_string(), file, dir: root });
            }
        }

        if now > header.until {
            let expired_for_s = (now.0 - header.until.0) / 1000;
            let since = humantime::format_duration(std::time::Duration::from_secs(expired_for_s));
            return Err(BundleError::Expired { file, since: since.to_string(), nodes: header.nodes });
        }
        Ok(Self { file, parcel, header, root, renewed })
    }

    /// Returns the nodes whose certificates unpacking replaces.
    pub fn renewed_nodes(&self) -> &[NodeName] {
        &self.renewed
    }

    /// Returns the bundle's unencrypted header.
    pub fn header(&self) -> &BundleHeader {
        &self.header
    }

    /// Decrypts the bundle, and writes its files to the data directory. Existing files of the cluster are kept, because
    /// they are newer, except for the certificates of [`Self::renewed_nodes`].
    pub fn unpack(&self, code: &str, entropy: &dyn Entropy) -> Result<DataDir, BundleError> {
        let opened = ParcelCode::parse(code).and_then(|code| self.parcel.open(&code));
        let content = opened.ok_or_else(|| BundleError::WrongCode { file: self.file.clone() })?;
        let corrupt = || BundleError::Corrupt {
            file: self.file.clone(),
            what: "the bundle's contents cannot be parsed".to_owned(),
        };

        files::create_private_dir(&self.root).map_err(io_at(&self.root))?;
        let _lock = lock(&self.root)?;
        crate::data::hide_from_git(&self.root);
        let existing_manifest = read_manifest(&self.root)?;
        let files = FileList::decode(&content).ok_or_else(corrupt)?;
        let bundled_manifest =
            files.get(Path::new(MANIFEST_FILE)).and_then(|bytes| serde_json::from_slice::<ClusterManifest>(bytes).ok());
        let mut manifest = bundled_manifest.ok_or_else(corrupt)?;
        match &existing_manifest {
            Some(existing) => self.check_locks(existing, &manifest, &files)?,
            None => self.check_nothing_overwritten(&files)?,
        }

        // Replace this host's operator certificate with the bundled one, which also names the new nodes. Keep the
        // existing one if this host is the CA, or if the CA has been replaced since the bundle was created.
        let authority = Path::new("certs/authority.pem");
        let own_authority = std::fs::read(self.root.join(authority)).ok();
        let has_same_authority = own_authority.as_deref().is_none_or(|own| files.get(authority) == Some(own));
        let renews_operator = has_same_authority && !certs::can_sign(&self.root.join("certs"));
        let renewed_ids = Vec::from_iter(self.renewed.iter().map(|node| (node.region.clone(), node.id)));
        let renewed_files =
            Vec::from_iter(certs::files_for(&renewed_ids).iter().map(|name| Path::new("certs").join(name)));
        files.write(&self.root, |path| {
            let is_renewed = path != authority && renewed_files.iter().any(|renewed| renewed == path);
            let is_operator = path.file_stem().is_some_and(|stem| stem == "operator");
            let is_missing = !self.root.join(path).exists();
            path != Path::new(MANIFEST_FILE) && (is_missing || is_renewed || is_operator && renews_operator)
        })?;

        // Add the bundled nodes to this host's manifest, create their directories, and write the manifest last.
        if let Some(existing_manifest) = existing_manifest {
            manifest = existing_manifest.with_nodes_of(manifest);
        }
        let data_dir = DataDir::in_memory(self.root.clone(), manifest);
        for node in &self.header.nodes {
            let node = node.parse::<NodeName>().map_err(|_| corrupt())?;
            data_dir.prepare_node(&node, entropy)?;
        }
        write_manifest(&self.root, &data_dir.manifest)?;
        Ok(data_dir)
    }

    /// Fails if this host has locked key files, and would receive unlocked ones.
    fn check_locks(
        &self,
        existing: &ClusterManifest,
        bundled: &ClusterManifest,
        files: &FileList,
    ) -> Result<(), BundleError> {
        let host = DataDir::in_memory(self.root.clone(), existing.clone());
        if host.locked_region().is_none() {
            return Ok(());
        }

        for region in bundled.regions.iter().map(|region| &region.name) {
            let Some(domain_key) = files.get(&Path::new(region.as_str()).join("domain.key")) else {
                continue;
            };
            let is_unlocked = DomainKeyContents::parse(domain_key, None).is_ok_and(|file| file.keyring.is_some());
            let is_written = !host.domain_key_file(region).exists() || !host.region_key_file(region).exists();
            if is_unlocked && is_written {
                return Err(BundleError::Unlocked { region: region.clone() });
            }
        }
        Ok(())
    }

    /// Fails if a bundled file already exists with other contents. An interrupted unpacking leaves the same contents.
    fn check_nothing_overwritten(&self, files: &FileList) -> Result<(), BundleError> {
        for (path, bytes) in &files.0 {
            let file = self.root.join(path);
            if file.exists() && !has_contents(&file, bytes) {
                return Err(BundleError::WouldOverwrite { file });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
