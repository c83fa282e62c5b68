//! A whole cluster at one consistent cut, independent of its nodes and addresses.
//!
//! It is read from a running cluster, a data directory or a backup file, and written to a backup file or a new data
//! directory. A backup file is an archive: a JSON manifest, the [`FileList`], and the chunks of each Region's state.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use keyrum_consensus::{StateImage, StateSummary, check_owner, remains};
use keyrum_crypto::{Archive, ArchiveKey};
use keyrum_peers::NodeName;
use keyrum_store::{RealDisk, Store, StoreConfig};
use keyrum_types::Region;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::copying::{ORIGINAL, Stop, not_copied, staging_path};
use super::file_list::FileList;
use super::record::{Record, RegionRecord};
use super::secret_files::ORIGINAL_AUTHORITY;
use super::{DataError, DataFolder};
use crate::files;

/// A cluster in memory.
pub struct ClusterImage {
    /// The Regions and nodes of the cluster that it was taken from.
    pub record: Record,
    /// The key files, the CA, the topology and the mock key stores.
    pub files: FileList,
    /// The state of each Region.
    pub states: BTreeMap<Region, StateImage>,
}

/// The first frame of a backup file.
#[derive(Serialize, Deserialize)]
struct Manifest {
    record: Record,
    /// Each state with the number of its chunks, in the order of the frames.
    states: Vec<(Region, StateSummary, usize)>,
}

/// A backup file whose checksum was correct.
pub struct BackupFile {
    path: PathBuf,
    archive: Archive,
}

pub(super) fn unusable(path: &Path, problem: impl ToString) -> DataError {
    DataError::Backup {
        path: path.to_owned(),
        problem: problem.to_string(),
    }
}

impl BackupFile {
    /// Reads a backup file into memory.
    pub fn read(path: &Path) -> Result<Self, DataError> {
        let archive = File::open(path).and_then(|file| Archive::read(BufReader::new(file)));
        let archive = archive.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => unusable(
                path,
                format_args!("{error}; use another copy of the backup"),
            ),
            _ => unusable(path, format_args!("it cannot be read: {error}")),
        })?;
        Ok(Self {
            path: path.to_owned(),
            archive,
        })
    }

    /// Returns whether opening it takes a passphrase.
    pub fn is_encrypted(&self) -> bool {
        self.archive.is_encrypted()
    }

    /// Returns the cluster in it. The passphrase is ignored if the file is not encrypted.
    pub fn open(self, passphrase: &str) -> Result<ClusterImage, DataError> {
        let frames = self.archive.open(passphrase);
        let frames = frames.ok_or_else(|| {
            unusable(
                &self.path,
                "the passphrase is wrong, or the file was modified",
            )
        })?;
        let image = ClusterImage::of_frames(frames.into_iter());
        image.ok_or_else(|| {
            unusable(
                &self.path,
                "it is incomplete, or a newer version of Keyrum wrote it",
            )
        })
    }
}

impl ClusterImage {
    fn of_frames(mut frames: std::vec::IntoIter<Vec<u8>>) -> Option<Self> {
        let manifest: Manifest = serde_json::from_slice(&frames.next()?).ok()?;
        let files = FileList::decode(&Zeroizing::new(frames.next()?))?;
        let state = |(region, summary, count): (Region, StateSummary, usize)| {
            let chunks: Vec<_> = frames.by_ref().take(count).collect();
            (chunks.len() == count).then_some((region, StateImage { summary, chunks }))
        };
        let states = manifest
            .states
            .into_iter()
            .map(state)
            .collect::<Option<_>>()?;
        Some(Self {
            record: manifest.record,
            files,
            states,
        })
    }

    /// Fails unless every Region has its domain key and a state that decodes to its digest. `path` names the backup.
    pub fn verify(&self, path: &Path) -> Result<(), DataError> {
        for region in self.record.regions.iter().map(|region| &region.name) {
            let key = self
                .files
                .get(&Path::new(region.as_str()).join("domain.key"));
            let state = self.states.get(region).filter(|_| key.is_some());
            let state = state.ok_or_else(|| {
                unusable(
                    path,
                    format_args!("it lacks the state or the domain key of {region}"),
                )
            })?;
            let verified = state.decode(region);
            verified.map_err(|problem| {
                unusable(
                    path,
                    format_args!("the state of {region} cannot be read: {problem}"),
                )
            })?;
        }
        Ok(())
    }

    /// Returns whether it holds the CA of a cluster on several hosts.
    pub fn has_authority(&self) -> bool {
        self.files
            .0
            .iter()
            .any(|(path, _)| path.starts_with(ORIGINAL_AUTHORITY))
    }

    /// Returns whether it holds a topology file. A cluster of `keyrum dev` has none.
    pub fn has_topology(&self) -> bool {
        self.files.get(Path::new(super::TOPOLOGY)).is_some()
    }

    /// Returns each Region with its number of keys, for people.
    pub fn describe(&self) -> String {
        let regions = self.record.regions.iter().filter_map(|region| {
            let keys = self.states.get(&region.name)?.summary.keys;
            Some(format!(
                "{} ({keys} key{})",
                region.name,
                if keys == 1 { "" } else { "s" }
            ))
        });
        regions.collect::<Vec<_>>().join(", ")
    }

    /// Writes a backup file, which appears whole or not at all.
    pub fn write_file(
        &self,
        to: &Path,
        key: Option<ArchiveKey>,
        stop: &Stop,
    ) -> Result<(), DataError> {
        let staging = staging_path(to)?;
        let written = write_archive(
            &staging,
            &self.record,
            &self.files,
            self.states.iter().collect(),
            key,
            stop,
        );
        let written = written.and_then(|()| fs::rename(&staging, to).map_err(not_copied(to)));
        written.inspect_err(|_| drop(files::remove_all(&staging)))?;
        let parent = to.parent().unwrap_or(Path::new("/"));
        files::sync_folder(parent).map_err(not_copied(parent))
    }
}

/// Writes an archive to a new file, durably.
pub(super) fn write_archive(
    path: &Path,
    record: &Record,
    files: &FileList,
    states: Vec<(&Region, &StateImage)>,
    key: Option<ArchiveKey>,
    stop: &Stop,
) -> Result<(), DataError> {
    let summaries = states
        .iter()
        .map(|(region, state)| ((*region).clone(), state.summary, state.chunks.len()));
    let manifest = Manifest {
        record: record.clone(),
        states: summaries.collect(),
    };
    let (manifest, files) = (
        serde_json::to_vec(&manifest).expect("plain data"),
        files.encode(),
    );
    let chunks = states
        .iter()
        .flat_map(|(_, state)| &state.chunks)
        .map(Vec::as_slice);
    let frames = [&manifest[..], &files[..]]
        .into_iter()
        .chain(chunks)
        .map(|frame| match stop.load(Ordering::Relaxed) {
            true => Err(io::Error::other("interrupted")),
            false => Ok(frame),
        });
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path);
    let written =
        file.and_then(|file| Archive::write(&file, key, frames).and_then(|()| file.sync_all()));
    written.map_err(|cause| match stop.load(Ordering::Relaxed) {
        true => DataError::CopyStopped,
        false => not_copied(path)(cause),
    })
}

impl DataFolder {
    /// Reads a data directory whose nodes do not run, such as a copy. A majority of each Region's nodes must be intact.
    pub fn image(&self) -> Result<ClusterImage, DataError> {
        if self.record.resetting {
            return Err(DataError::Resetting {
                folder: self.root.clone(),
            });
        }
        let mut image = ClusterImage {
            record: self.record.clone(),
            files: self.shared_files()?,
            states: BTreeMap::new(),
        };
        for region in &self.record.regions {
            image
                .states
                .insert(region.name.clone(), self.stored_state(region)?);
            image.files.extend(self.key_files(&region.name)?);
        }
        // A copy that never ran stands for its original.
        let original = fs::read(self.root.join(ORIGINAL))
            .ok()
            .filter(|_| self.started_here().is_empty());
        match original.and_then(|text| serde_json::from_slice::<Record>(&text).ok()) {
            Some(original) => {
                image.record.cluster_id = original.cluster_id;
                image.files.extend(FileList::read(
                    &self.root,
                    self.relative_files(ORIGINAL_AUTHORITY),
                )?);
            }
            None => image.files.extend(self.authority_files()?),
        }
        Ok(image)
    }

    /// Returns the state that a Region would have if its nodes in this directory elected a leader.
    fn stored_state(&self, region: &RegionRecord) -> Result<StateImage, DataError> {
        let (mut intact, mut problem) = (Vec::new(), None);
        for id in region.nodes.iter().map(|node| node.id) {
            let node = NodeName {
                region: region.name.clone(),
                id,
            };
            if self.restored_state(&node).exists() {
                intact.push((None, node));
            } else if self.has_store(&node) {
                match self
                    .open_store(&node)
                    .and_then(|store| remains(&store).map_err(|error| error.to_string()))
                {
                    Ok(log) => intact.push((Some((log.last_log_leader, log.last_log)), node)),
                    Err(error) => {
                        problem = Some(format!("the data of {node} cannot be read: {error}"))
                    }
                }
            }
        }
        let has_majority = intact.len() * 2 > region.nodes.len();
        match intact.into_iter().max().filter(|_| has_majority) {
            Some((None, node)) => {
                Ok(read_restored_state(&self.restored_state(&node), &region.name)?.1)
            }
            Some((Some(_), node)) => {
                let store = self
                    .open_store(&node)
                    .map_err(|error| unusable(&self.root, error))?;
                StateImage::of_store(&store, &region.name)
                    .map_err(|error| unusable(&self.root, error))
            }
            None if self.record.is_spread() && problem.is_none() => Err(DataError::PartOnly {
                folder: self.root.clone(),
            }),
            None => {
                let missing = || {
                    format!(
                        "the data of a majority of the nodes of {} is missing",
                        region.name
                    )
                };
                Err(unusable(&self.root, problem.unwrap_or_else(missing)))
            }
        }
    }

    fn open_store(&self, node: &NodeName) -> Result<Store, String> {
        let store = Store::open(
            RealDisk::shared(),
            &self.store(node),
            StoreConfig::default(),
        );
        let store = store.map_err(|error| error.to_string())?;
        check_owner(&store, &node.region, node.id, &self.record.cluster_id)
            .map_err(|error| error.to_string())?;
        Ok(store)
    }
}

/// Reads the file from which a restored node takes its first state. Returns the Region's first nodes too.
pub(crate) fn read_restored_state(
    path: &Path,
    region: &Region,
) -> Result<(RegionRecord, StateImage), DataError> {
    let mut image = BackupFile::read(path)?.open("")?;
    let nodes = image
        .record
        .regions
        .into_iter()
        .find(|known| known.name == *region);
    nodes
        .zip(image.states.remove(region))
        .ok_or_else(|| unusable(path, format_args!("it is not a state of {region}")))
}
