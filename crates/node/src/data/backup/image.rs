//! Holds an *image* of a whole cluster: the state of all its Regions at one consistent point in time, independent of
//! its nodes and addresses.
//!
//! An image is read from a running cluster, a data directory or a backup file, and written to a backup file or a new
//! data directory. It has the Regions' states but not their event history. A *partial* image omits a Region, or has a
//! Region's state from a minority of its nodes. A backup file is an archive of frames: a JSON header, the
//! [`FileList`], and the chunks of each Region's state.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use keyrum_consensus::{StateImage, StateSummary, check_owner, read_group_info};
use keyrum_crypto::{Archive, ArchiveKey};
use keyrum_peers::NodeName;
use keyrum_store::{RealDisk, Store, StoreConfig};
use keyrum_types::{LogIndex, NodeId, Region};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::copy::{CancelFlag, ORIGINAL_MANIFEST, not_copied, staging_path};
use super::secret_files::ORIGINAL_AUTHORITY;
use crate::data::file_list::FileList;
use crate::data::manifest::{ClusterManifest, ManifestRegion};
use crate::data::{DataDir, DataError};
use crate::files;

/// The file that lists what a partial backup lacks.
pub(crate) const GAPS_FILE: &str = "partial-backup.txt";

/// The last entry of a node's log: the term and ID of the leader that wrote it, and its index. The most up-to-date log
/// has the greatest value.
pub type LogEnd = (Option<(u64, NodeId)>, Option<LogIndex>);

/// A backup of a cluster, in memory.
pub struct ClusterImage {
    /// The Regions and nodes of the original cluster.
    pub manifest: ClusterManifest,
    /// The key files, the CA, the topology and the mock key stores.
    pub files: FileList,
    /// The state of each Region.
    pub states: BTreeMap<Region, StateImage>,
}

/// The first frame of a backup file.
#[derive(Serialize, Deserialize)]
struct Header {
    #[serde(rename = "record")]
    manifest: ClusterManifest,
    /// Each state with the number of its chunks, in the order of the frames.
    states: Vec<(Region, StateSummary, usize)>,
}

/// A backup file whose checksum was correct.
pub struct BackupFile {
    path: PathBuf,
    archive: Archive,
}

/// Returns the error for a backup that cannot be used.
pub(crate) fn backup_error(path: &Path, problem: impl ToString) -> DataError {
    DataError::Backup { path: path.to_owned(), problem: problem.to_string() }
}

impl BackupFile {
    /// Reads a backup file into memory.
    pub fn read(path: &Path) -> Result<Self, DataError> {
        let archive = File::open(path).and_then(|file| Archive::read(BufReader::new(file)));
        let archive = archive.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => backup_error(path, format_args!("{error}; use another copy of the backup")),
            _ => backup_error(path, format_args!("it cannot be read: {error}")),
        })?;
        Ok(Self { path: path.to_owned(), archive })
    }

    /// Returns whether opening the file requires a passphrase.
    pub fn is_encrypted(&self) -> bool {
        self.archive.is_encrypted()
    }

    /// Decodes the cluster in the file. The passphrase is ignored if the file is not encrypted.
    pub fn open(self, passphrase: &str) -> Result<ClusterImage, DataError> {
        let frames = self.archive.open(passphrase);
        let frames =
            frames.ok_or_else(|| backup_error(&self.path, "the passphrase is wrong, or the file was modified"))?;
        let image = ClusterImage::from_frames(frames.into_iter());
        image.ok_or_else(|| backup_error(&self.path, "it is incomplete, or a newer version of Keyrum wrote it"))
    }
}

impl ClusterImage {
    /// Decodes an image from the frames of a backup file. Returns `None` if a frame is missing or cannot be parsed.
    fn from_frames(mut frames: std::vec::IntoIter<Vec<u8>>) -> Option<Self> {
        let header: Header = serde_json::from_slice(&frames.next()?).ok()?;
        let files = FileList::decode(&Zeroizing::new(frames.next()?))?;
        let read_state = |(region, summary, count): (Region, StateSummary, usize)| {
            let chunks: Vec<_> = frames.by_ref().take(count).collect();
            (chunks.len() == count).then_some((region, StateImage { summary, chunks }))
        };
        let states = header.states.into_iter().map(read_state).collect::<Option<_>>()?;
        Some(Self { manifest: header.manifest, files, states })
    }

    /// Records a *gap*, a one-line description of something that this backup lacks. This marks the backup as partial.
    pub fn add_gap(&mut self, gap: &str) {
        let mut gaps = self.gaps();
        gaps.push(gap.replace('\n', " "));
        let text = gaps.join("\n");
        self.files.0.retain(|(path, _)| path != Path::new(GAPS_FILE));
        self.files.0.push((GAPS_FILE.into(), text.into_bytes().into()));
    }

    /// Adds the state of one node for a Region that has no quorum, and marks the backup as partial.
    pub fn add_minority_state(&mut self, node: &NodeName, state: StateImage) -> Result<(), String> {
        self.add_gap(&format!(
            "{} had no quorum, so its state is that of node {}, which may lack acknowledged writes",
            node.region, node.id
        ));
        self.states.insert(node.region.clone(), state);
        self.record_log_loss(&node.region)
    }

    /// Records that a Region may have lost log entries. After a restore, the Region then compares its state with the
    /// other Regions before it sends them any message.
    pub fn record_log_loss(&mut self, region: &Region) -> Result<(), String> {
        let others = self.manifest.regions.iter().map(|other| other.name.clone()).collect();
        if let Some(state) = self.states.get_mut(region) {
            *state = state.with_log_loss(region, others)?;
        }
        Ok(())
    }

    /// Omits a Region from this partial backup. In a restored cluster, the Region counts as removed.
    pub fn omit_region(&mut self, region: &Region, cause: &str) {
        self.manifest.remove_region(region);
        self.states.remove(region);
        self.add_gap(&format!(
            "{region} is omitted ({cause}); after a restore, run `keyrum cluster remove-region {region} --lost`"
        ));
    }

    /// Returns what this backup lacks. The list is empty unless it is partial.
    pub fn gaps(&self) -> Vec<String> {
        let text = String::from_utf8_lossy(self.files.get(Path::new(GAPS_FILE)).unwrap_or_default());
        text.lines().map(str::to_owned).collect()
    }

    /// Returns whether the backup holds the CA of a multi-host cluster.
    pub fn has_authority(&self) -> bool {
        self.files.0.iter().any(|(path, _)| path.starts_with(ORIGINAL_AUTHORITY))
    }

    /// Returns whether the backup holds a topology file. A cluster of `keyrum dev` has none.
    pub fn has_topology(&self) -> bool {
        self.files.get(Path::new(crate::data::TOPOLOGY)).is_some()
    }

    /// Returns a human-readable list of the Regions, each with its number of keys.
    pub fn describe(&self) -> String {
        let regions = self.manifest.regions.iter().filter_map(|region| {
            let keys = self.states.get(&region.name)?.summary.keys;
            Some(format!("{} ({keys} key{})", region.name, if keys == 1 { "" } else { "s" }))
        });
        regions.collect::<Vec<_>>().join(", ")
    }

    /// Writes a backup file atomically.
    pub fn write_file(&self, to: &Path, key: Option<ArchiveKey>, cancel: &CancelFlag) -> Result<(), DataError> {
        let staging = staging_path(to)?;
        let written = write_archive(&staging, &self.manifest, &self.files, self.states.iter().collect(), key, cancel);
        let written = written.and_then(|()| files::publish(&staging, to).map_err(not_copied(to)));
        written.inspect_err(|_| drop(files::remove_all(&staging)))
    }
}

/// Writes an archive to a new file, durably.
pub(crate) fn write_archive(
    path: &Path,
    manifest: &ClusterManifest,
    files: &FileList,
    states: Vec<(&Region, &StateImage)>,
    key: Option<ArchiveKey>,
    cancel: &CancelFlag,
) -> Result<(), DataError> {
    let summaries = states.iter().map(|(region, state)| ((*region).clone(), state.summary, state.chunks.len()));
    let header = Header { manifest: manifest.clone(), states: summaries.collect() };
    let header = serde_json::to_vec(&header).expect("a header can always be serialized as JSON");
    let files = files.encode();
    let chunks = states.iter().flat_map(|(_, state)| &state.chunks).map(Vec::as_slice);
    let frames = [&header[..], &files[..]]
        .into_iter()
        .chain(chunks)
        .map(|frame| if cancel.load(Ordering::Relaxed) { Err(io::Error::other("interrupted")) } else { Ok(frame) });

    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|file| Archive::write(&file, key, frames).and_then(|()| file.sync_all()));
    written.map_err(
        |cause| {
            if cancel.load(Ordering::Relaxed) { DataError::CopyCancelled } else { not_copied(path)(cause) }
        },
    )
}

impl DataDir {
    /// Reads an image from a data directory whose nodes are stopped, such as a copy. A majority of each Region's nodes
    /// must be intact, unless `may_be_partial` is set.
    pub fn image(&self, may_be_partial: bool) -> Result<ClusterImage, DataError> {
        if self.manifest.resetting {
            return Err(DataError::Resetting { dir: self.root.clone() });
        }

        let mut image =
            ClusterImage { manifest: self.manifest.clone(), files: self.shared_files()?, states: BTreeMap::new() };
        // A copy that has never run is a backup of its original, so the image gets the original's cluster ID and CA.
        if let Ok(text) = fs::read(self.root.join(ORIGINAL_MANIFEST))
            && self.started_here().is_empty()
            && let Ok(original) = serde_json::from_slice::<ClusterManifest>(&text)
        {
            image.manifest.cluster_id = original.cluster_id;
            let paths = self.relative_files(ORIGINAL_AUTHORITY).into_iter().chain([GAPS_FILE.into()]);
            image.files.extend(self.read_existing(paths)?);
        } else {
            image.files.extend(self.authority_files()?);
        }

        for region in &self.manifest.regions {
            // Use the node with the most up-to-date log. Among a majority, that log has every committed entry.
            let (intact, problem) = self.stored_logs(&region.name);
            let has_majority = self.is_quorum(&region.name, |node| intact.iter().any(|(_, has_log)| has_log == node));
            let region = &region.name;
            let node = match intact.into_iter().max() {
                Some((_, node)) if has_majority || may_be_partial => node,
                None if may_be_partial => {
                    image.omit_region(region, "no node of it has usable data here");
                    continue;
                }
                _ => return Err(self.no_majority_error(region, problem)),
            };

            let state = self.stored_state(&node)?;
            if has_majority {
                image.states.insert(region.clone(), state);
            } else {
                image.add_minority_state(&node, state).map_err(|problem| backup_error(&self.root, problem))?
            }
            image.files.extend(self.key_files(region)?);
        }
        Ok(image)
    }

    /// Returns the error for a Region without a majority of intact nodes in this directory. `read_error` is the reason
    /// why a node's log could not be read, if any.
    fn no_majority_error(&self, region: &Region, read_error: Option<String>) -> DataError {
        match read_error {
            Some(problem) => backup_error(&self.root, problem),
            None if self.manifest.is_multi_host() => DataError::DataOnOtherHosts { dir: self.root.clone() },
            None => {
                let problem = format!("the data of a majority of the nodes of {region} is missing");
                backup_error(&self.root, problem)
            }
        }
    }

    /// Returns the end of the log of each of a Region's stopped nodes in this directory. If some log cannot be read,
    /// also returns the error message.
    pub fn stored_logs(&self, region: &Region) -> (Vec<(LogEnd, NodeName)>, Option<String>) {
        let (mut intact, mut problem) = (Vec::new(), None);
        for node in self.nodes().into_iter().filter(|node| node.region == *region) {
            if self.restored_state_file(&node).exists() {
                // A restored node that has never started has a state, but no log yet.
                intact.push(((None, None), node));
            } else if self.has_store(&node) {
                match self
                    .open_store(&node)
                    .and_then(|store| read_group_info(&store).map_err(|error| error.to_string()))
                {
                    Ok(log) => intact.push(((log.last_log_leader, log.last_log), node)),
                    Err(error) => problem = Some(format!("the data of {node} cannot be read: {error}")),
                }
            }
        }
        (intact, problem)
    }

    /// Returns the state that a stopped node would have if it were elected leader.
    pub fn stored_state(&self, node: &NodeName) -> Result<StateImage, DataError> {
        let restored = self.restored_state_file(node);
        if restored.exists() {
            let (_, state) = read_restored_state(&restored, &node.region)?;
            return Ok(state);
        }
        let store = self.open_store(node).map_err(|error| backup_error(&self.root, error))?;
        StateImage::of_store(&store, &node.region).map_err(|error| backup_error(&self.root, error))
    }

    /// Opens a stopped node's store, and checks that the store belongs to that node of this cluster.
    fn open_store(&self, node: &NodeName) -> Result<Store, String> {
        let store = Store::open(RealDisk::shared(), &self.store(node), StoreConfig::default());
        let store = store.map_err(|error| error.to_string())?;
        check_owner(&store, &node.region, node.id, &self.manifest.cluster_id).map_err(|error| error.to_string())?;
        Ok(store)
    }
}

/// Reads the file with the initial state of a restored node. Also returns the Region's entry, which lists its initial
/// members.
pub(crate) fn read_restored_state(path: &Path, region: &Region) -> Result<(ManifestRegion, StateImage), DataError> {
    // This file is never encrypted, so the passphrase is empty.
    let mut image = BackupFile::read(path)?.open("")?;
    let entry = image.manifest.regions.into_iter().find(|known| known.name == *region);
    entry
        .zip(image.states.remove(region))
        .ok_or_else(|| backup_error(path, format_args!("it is not a state of {region}")))
}
