//! Turns a [`ClusterImage`] into the data directory of a new cluster, whose nodes and addresses may differ.
//!
//! Each node gets a file with its Region's state, and installs that as its first snapshot when it starts. On several
//! hosts, bundles carry these files like the Region's keys.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use keyrum_crypto::KeyFileError;
use keyrum_peers::{NodeName, certs};
use keyrum_types::{Entropy, Region, hex};

use super::copying::{ORIGINAL, Stop, not_copied, staging_path};
use super::file_list::FileList;
use super::image::{ClusterImage, GAPS, unusable, write_archive};
use super::record::{Record, new_record};
use super::secret_files::ORIGINAL_AUTHORITY;
use super::{DataError, DataFolder, TOPOLOGY, absolute, io_at};
use crate::files;
use crate::topology::Topology;

/// The nodes that a restored cluster gets.
#[derive(Clone, Copy)]
pub enum Layout<'t> {
    /// Those of the original. The directory also keeps the original's CA, so that it can serve as a backup.
    Copy,
    /// Those of the original.
    Original,
    /// Those of a topology, which is given with its text.
    Topology(&'t Topology, &'t str),
}

impl ClusterImage {
    /// Creates the data directory of a new cluster, which appears whole or not at all. `backup` names this image.
    pub fn restore(
        &self,
        backup: &Path,
        to: &Path,
        layout: Layout<'_>,
        entropy: &dyn Entropy,
        stop: &Stop,
    ) -> Result<DataFolder, DataError> {
        let to = absolute(to)?;
        let record = self
            .new_record(layout, entropy)
            .map_err(|problem| unusable(backup, problem))?;
        let staging = staging_path(&to)?;
        let mut folder = DataFolder::in_memory(staging.clone(), record);
        let written = self.fill(&mut folder, layout, entropy, stop);
        super::gitignore::remove_if_alone(&to);
        let written = written.and_then(|()| fs::rename(&staging, &to).map_err(not_copied(&to)));
        written.inspect_err(|_| drop(files::remove_all(&staging)))?;
        let parent = to.parent().unwrap_or(Path::new("/"));
        files::sync_folder(parent).map_err(not_copied(parent))?;
        DataFolder::look(&to)
    }

    fn new_record(&self, layout: Layout<'_>, entropy: &dyn Entropy) -> Result<Record, String> {
        let mut record = self.record.clone();
        if let Layout::Topology(topology, _) = layout {
            record = new_record(topology, entropy);
            record.place(topology);
            self.record
                .removed_regions
                .iter()
                .for_each(|region| record.remove_region(region));
            let names = |record: &Record| -> Vec<Region> {
                record
                    .regions
                    .iter()
                    .map(|region| region.name.clone())
                    .collect()
            };
            let (saved, asked) = (names(&self.record), names(&record));
            if saved.first() != asked.first()
                || BTreeSet::from_iter(&saved) != BTreeSet::from_iter(&asked)
            {
                let saved: Vec<_> = saved.iter().map(Region::as_str).collect();
                return Err(format!(
                    "the topology file must list exactly its Regions, with the same one first: {}",
                    saved.join(", ")
                ));
            }
        }
        let mut id = [0; 16];
        entropy.fill(&mut id);
        record.cluster_id = hex(&id);
        for region in &mut record.regions {
            let saved = self
                .record
                .regions
                .iter()
                .find(|saved| saved.name == region.name);
            region.public_key = saved.and_then(|saved| saved.public_key.clone());
            region.founded = true;
            region
                .nodes
                .iter_mut()
                .for_each(|node| node.started = false);
        }
        Ok(record)
    }

    fn fill(
        &self,
        folder: &mut DataFolder,
        layout: Layout<'_>,
        entropy: &dyn Entropy,
        stop: &Stop,
    ) -> Result<(), DataError> {
        let root = folder.root.clone();
        files::private_folder(&root).map_err(not_copied(&root))?;
        super::hide_from_git(&root);
        self.files.write(&root, |path| {
            matches!(layout, Layout::Copy)
                || !path.starts_with(ORIGINAL_AUTHORITY) && path != Path::new(GAPS)
        })?;
        let extra = match layout {
            Layout::Copy => Some((ORIGINAL, self.record.render())),
            Layout::Original => None,
            Layout::Topology(_, text) => Some((TOPOLOGY, text.as_bytes().to_vec())),
        };
        if let Some((name, bytes)) = extra {
            files::replace(&root.join(name), &bytes).map_err(not_copied(&root))?;
        }
        folder.fresh = true;
        folder.establish(entropy)?;
        for (region, state) in &self.states {
            // A node would bind its data to the wrong domain key of a partial backup, and then reject the right one.
            let key = folder.domain_key(region);
            if let Err(KeyFileError::Exchanged { .. }) = keyrum_crypto::missing_version(&key) {
                fs::rename(&key, key.with_extension("key.foreign")).map_err(not_copied(&key))?;
            }
            let mut first: Option<PathBuf> = None;
            for node in folder.nodes().iter().filter(|node| node.region == *region) {
                let path = folder.restored_state(node);
                // Not every file system has hard links.
                if first
                    .as_ref()
                    .is_none_or(|first| fs::hard_link(first, &path).is_err())
                {
                    write_archive(
                        &path,
                        &folder.record,
                        &FileList::default(),
                        vec![(region, state)],
                        None,
                        stop,
                    )?;
                }
                files::sync_folder(&folder.node_folder(node)).map_err(not_copied(&path))?;
                first = Some(path);
            }
        }
        Ok(())
    }

    /// Makes the host of a live cluster's data directory its CA again, and issues the certificates that the host lacks.
    /// Returns the nodes that got one.
    pub fn restore_authority(
        &self,
        backup: &Path,
        folder: &DataFolder,
    ) -> Result<Vec<NodeName>, DataError> {
        let (directory, cluster_id) = (folder.certs(), &folder.record.cluster_id);
        if self.record.cluster_id != *cluster_id {
            return Err(unusable(
                backup,
                format_args!(
                    "it is not a backup of the cluster in {}",
                    folder.root.display()
                ),
            ));
        }
        let saved = |name: &Path| self.files.get(&Path::new(ORIGINAL_AUTHORITY).join(name));
        let trusted = saved(Path::new("authority.pem"));
        let trusted = trusted.ok_or_else(|| {
            unusable(
                backup,
                "it has no certificate authority (CA); use another backup",
            )
        })?;
        if fs::read(directory.join("authority.pem")).is_ok_and(|present| present != trusted) {
            return Err(unusable(
                backup,
                "the certificate authority (CA) has been replaced since; use a newer backup",
            ));
        }
        files::private_folder(&directory).map_err(io_at(&directory))?;
        for name in certs::authority_files() {
            if let Some(bytes) = saved(&name) {
                files::replace(&directory.join(name), bytes).map_err(io_at(&directory))?;
            }
        }
        let mut nodes = folder.started_here();
        nodes.retain(|node| !certs::has_node(&directory, &node.region, node.id));
        folder.ensure_certs_of(&nodes)?;
        Ok(nodes)
    }
}
