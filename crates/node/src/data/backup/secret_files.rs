//! Reads the files that a backup holds in addition to the Regions' states, and wraps them for transfer to another host.

use std::path::{Path, PathBuf};

use keyrum_crypto::{RegionKey, RegionPublicKey, unwrap_from_node, wrap_for_operator};
use keyrum_endpoint::forward::Marker;
use keyrum_peers::certs;
use keyrum_types::{Entropy, Region, SealedMaterial};
use serde::{Deserialize, Serialize};

use crate::data::file_list::FileList;
use crate::data::test_snapshot::files_below;
use crate::data::{DataDir, DataError, REGION_KEY, STACK_FILES, TOPOLOGY};

/// The directory in which a backup keeps the original cluster's CA. A restored cluster has its own CA.
pub(crate) const ORIGINAL_AUTHORITY: &str = "certs.original";

/// Selects which of a host's secret files to return.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SecretFiles {
    /// The key files of the node's Region. Files that are encrypted on disk stay encrypted.
    Keys,
    /// The CA's certificate and private key, or nothing if the host is not the CA.
    Authority,
}

/// The body of `POST /secret-files`.
#[derive(Debug, Serialize, Deserialize)]
pub struct SecretFilesRequest {
    /// The requested files.
    pub files: SecretFiles,
    /// The public key for which the files are wrapped.
    pub to: String,
}

/// The response to `POST /secret-files`: an encoded [`FileList`], split into pieces that are each wrapped (encrypted)
/// for the requester's public key.
#[derive(Serialize, Deserialize)]
pub struct WrappedFiles(Vec<Vec<u8>>);

impl WrappedFiles {
    /// Returns the files that a node of `region` wrapped for `key`.
    pub fn open(self, region: &Region, key: &RegionKey) -> Option<FileList> {
        let chunks: Vec<_> = self.0.into_iter().map(|chunk| SealedMaterial(chunk.into())).collect();
        FileList::decode(&unwrap_from_node(region, key, &chunks)?)
    }
}

/// Returns the names of the files in the data directory itself that every backup includes: the topology, the stacks'
/// files, the progress of an unfinished domain key rotation, and the markers of `--forward`.
pub(super) fn top_level_files() -> impl Iterator<Item = &'static str> {
    [TOPOLOGY, STACK_FILES, "domain-key.rotating"].into_iter().chain(Marker::ALL.map(Marker::name))
}

impl DataDir {
    /// Reads those of a Region's key files that exist. [`Requirements`](crate::data::Requirements) checks them.
    pub fn key_files(&self, region: &Region) -> Result<FileList, DataError> {
        // The `.seals` file names the active version of the domain key.
        let names = ["domain.key", REGION_KEY, ".domain.key.seals"];
        self.read_existing(names.map(|name| Path::new(region.as_str()).join(name)))
    }

    /// Reads the CA's files, or returns an empty list if this host is not the CA of a multi-host cluster.
    pub fn authority_files(&self) -> Result<FileList, DataError> {
        if !self.manifest.is_multi_host() || !certs::is_trusted_signer(&self.certs(), &self.manifest.cluster_id) {
            return Ok(FileList::default());
        }
        let mut files = self.read_existing(certs::authority_files().map(|name| Path::new("certs").join(name)))?;
        for (path, _) in &mut files.0 {
            *path = Path::new(ORIGINAL_AUTHORITY).join(path.file_name().unwrap_or_default());
        }
        Ok(files)
    }

    /// Reads the topology, the other top-level files of a backup, and the mock key stores.
    pub fn shared_files(&self) -> Result<FileList, DataError> {
        self.read_existing(top_level_files().map(PathBuf::from).chain(self.relative_files("key-stores")))
    }

    /// Returns the files in a subdirectory, relative to the data directory.
    pub(crate) fn relative_files(&self, directory: &str) -> Vec<PathBuf> {
        let files = files_below(&self.root, &self.root.join(directory)).into_iter();
        files.filter_map(|path| Some(path.strip_prefix(&self.root).ok()?.to_owned())).collect()
    }

    /// Reads those of the given files that exist.
    pub(crate) fn read_existing(&self, paths: impl IntoIterator<Item = PathBuf>) -> Result<FileList, DataError> {
        FileList::read(&self.root, paths.into_iter().filter(|path| self.root.join(path).exists()))
    }

    /// Returns the requested files, wrapped for the public key in the request.
    pub(crate) fn wrap_secret_files(
        &self,
        region: &Region,
        request: &SecretFilesRequest,
        entropy: &dyn Entropy,
    ) -> Result<WrappedFiles, DataError> {
        let files = match request.files {
            SecretFiles::Keys => self.key_files(region)?,
            SecretFiles::Authority => self.authority_files()?,
        };
        let to = request.to.parse::<RegionPublicKey>().ok();
        let chunks = to.and_then(|to| wrap_for_operator(region, &files.encode(), &to, entropy).ok());
        let chunks = chunks.ok_or_else(|| DataError::Backup {
            path: self.root.clone(),
            problem: "the request has no valid public key".to_owned(),
        })?;
        Ok(WrappedFiles(chunks.iter().map(|chunk| chunk.0.to_vec()).collect()))
    }
}
