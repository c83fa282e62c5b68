//! Turns a [`ClusterImage`], a backup in memory, into the data directory of a new cluster, whose nodes and addresses
//! may differ.
//!
//! Each node gets a file with its Region's state, and installs that as its first snapshot when it starts. In a
//! multi-host cluster, these files reach the other hosts in *bundles*, the encrypted files that also carry the Region's
//! keys.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use keyrum_consensus::StateImage;
use keyrum_crypto::KeyFileError;
use keyrum_peers::{NodeName, certs};
use keyrum_store::{RealDisk, Store, StoreConfig};
use keyrum_types::{Entropy, Region, hex};

use super::copy::{CancelFlag, ORIGINAL_MANIFEST, not_copied, staging_path};
use super::image::{ClusterImage, GAPS_FILE, backup_error, write_archive};
use super::secret_files::ORIGINAL_AUTHORITY;
use crate::data::file_list::FileList;
use crate::data::manifest::{ClusterManifest, new_manifest};
use crate::data::{DataDir, DataError, TOPOLOGY, absolute, io_at};
use crate::files;
use crate::topology::Topology;

/// Selects the nodes that a restored cluster gets.
#[derive(Clone, Copy)]
pub enum RestoreLayout<'t> {
    /// The original's nodes. The directory also keeps the original's CA, so that it can serve as a backup.
    Copy,
    /// The original's nodes.
    Original,
    /// The nodes of a topology, which is given together with its file's text.
    Topology(&'t Topology, &'t str),
}

impl ClusterImage {
    /// Creates the data directory of a new cluster atomically. `backup` is this image's path, for error messages.
    pub fn restore(
        &self,
        backup: &Path,
        to: &Path,
        layout: RestoreLayout<'_>,
        entropy: &dyn Entropy,
        cancel: &CancelFlag,
    ) -> Result<DataDir, DataError> {
        let to = absolute(to)?;
        let manifest = self.new_manifest(layout, entropy).map_err(|problem| backup_error(backup, problem))?;
        let staging = staging_path(&to)?;
        let mut data_dir = DataDir::in_memory(staging.clone(), manifest);
        let written = self.write_files(&mut data_dir, layout, entropy, cancel);
        // The rename can replace only an empty directory.
        crate::data::gitignore::remove_if_alone(&to);
        let written = written.and_then(|()| files::publish(&staging, &to).map_err(not_copied(&to)));
        written.inspect_err(|_| drop(files::remove_all(&staging)))?;
        DataDir::read(&to)
    }

    /// Returns the manifest of the restored cluster, which has a new cluster ID and the original's public Region keys.
    fn new_manifest(&self, layout: RestoreLayout<'_>, entropy: &dyn Entropy) -> Result<ClusterManifest, String> {
        let mut manifest = self.manifest.clone();
        if let RestoreLayout::Topology(topology, _) = layout {
            manifest = new_manifest(topology, entropy);
            manifest.apply_addresses(topology);
            for region in &self.manifest.removed_regions {
                manifest.remove_region(region);
            }
            let names = |manifest: &ClusterManifest| -> Vec<Region> {
                manifest.regions.iter().map(|region| region.name.clone()).collect()
            };
            let saved = names(&self.manifest);
            let requested = names(&manifest);
            // The first Region must stay first, because it serves unsigned requests.
            if saved.first() != requested.first() || BTreeSet::from_iter(&saved) != BTreeSet::from_iter(&requested) {
                let saved: Vec<_> = saved.iter().map(Region::as_str).collect();
                return Err(format!(
                    "the topology file must list exactly its Regions, with the same one first: {}",
                    saved.join(", ")
                ));
            }
        }

        let mut id = [0; 16];
        entropy.fill(&mut id);
        manifest.cluster_id = hex(&id);
        for region in &mut manifest.regions {
            let saved = self.manifest.regions.iter().find(|saved| saved.name == region.name);
            region.public_key = saved.and_then(|saved| saved.public_key.clone());
            // The restored state includes the group's membership, so no node may bootstrap the Region again.
            region.bootstrapped = true;
            region.nodes.iter_mut().for_each(|node| node.started = false);
        }
        Ok(manifest)
    }

    /// Writes the restored cluster's files to its staging directory.
    fn write_files(
        &self,
        data_dir: &mut DataDir,
        layout: RestoreLayout<'_>,
        entropy: &dyn Entropy,
        cancel: &CancelFlag,
    ) -> Result<(), DataError> {
        let root = data_dir.root.clone();
        files::create_private_dir(&root).map_err(not_copied(&root))?;
        crate::data::hide_from_git(&root);

        // Only a copy, which can serve as a backup, keeps the original's CA and the list of what a partial backup
        // lacks.
        self.files.write(&root, |path| {
            let is_only_for_copies = path.starts_with(ORIGINAL_AUTHORITY) || path == Path::new(GAPS_FILE);
            matches!(layout, RestoreLayout::Copy) || !is_only_for_copies
        })?;
        let layout_file = match layout {
            RestoreLayout::Copy => Some((ORIGINAL_MANIFEST, self.manifest.render())),
            RestoreLayout::Original => None,
            RestoreLayout::Topology(_, text) => Some((TOPOLOGY, text.as_bytes().to_vec())),
        };
        if let Some((name, bytes)) = layout_file {
            files::replace(&root.join(name), &bytes).map_err(not_copied(&root))?;
        }

        // Create the new cluster's certificates, tokens and `cluster.json`.
        data_dir.is_new = true;
        data_dir.initialize(entropy)?;

        for (region, state) in &self.states {
            // A partial backup may hold another Region's domain key. Move it aside, because a node would bind its data
            // to that key and later reject the right one.
            let key_file = data_dir.domain_key_file(region);
            if let Err(KeyFileError::DifferentDomainKey { .. }) = keyrum_crypto::missing_active_version(&key_file) {
                fs::rename(&key_file, key_file.with_extension("key.foreign")).map_err(not_copied(&key_file))?;
            }

            write_initial_state(data_dir, region, state, cancel)?;
        }
        Ok(())
    }

    /// Takes one Region of the original cluster back to this backup, as putting back an old copy of its directory
    /// would. All of the Region's nodes must be stopped, and have their data in `data_dir`.
    pub fn restore_region(&self, data_dir: &DataDir, region: &Region) -> Result<(), DataError> {
        let state = self.states.get(region).ok_or_else(|| DataError::NoSuchRegion { region: region.clone() })?;
        self.files.write(&data_dir.root, |path| path.starts_with(region.as_str()))?;

        for node in data_dir.nodes().iter().filter(|node| node.region == *region) {
            let store = data_dir.store(node);
            for path in [&data_dir.last_start_file(node), &data_dir.restored_state_file(node), &store] {
                files::remove_all(path).map_err(io_at(path))?;
            }
            // The manifest says that the node has started, so it would not start without a store.
            let created = Store::open(RealDisk::shared(), &store, StoreConfig::default());
            created.map_err(|error| io_at(&store)(io::Error::other(error.to_string())))?;
        }
        write_initial_state(data_dir, region, state, &CancelFlag::default())
    }

    /// Restores the CA from this backup into the data directory of the original cluster, and issues the certificates
    /// that this host lacks. Returns the nodes that got a certificate.
    pub fn restore_authority(&self, backup: &Path, data_dir: &DataDir) -> Result<Vec<NodeName>, DataError> {
        let certs_dir = data_dir.certs();
        let cluster_id = &data_dir.manifest.cluster_id;
        if self.manifest.cluster_id != *cluster_id {
            return Err(backup_error(
                backup,
                format_args!("it is not a backup of the cluster in {}", data_dir.root.display()),
            ));
        }

        let saved_file = |name: &Path| self.files.get(&Path::new(ORIGINAL_AUTHORITY).join(name));
        let saved_certificate = saved_file(Path::new("authority.pem"))
            .ok_or_else(|| backup_error(backup, "it has no certificate authority (CA); use another backup"))?;
        if fs::read(certs_dir.join("authority.pem")).is_ok_and(|present| present != saved_certificate) {
            return Err(backup_error(
                backup,
                "the certificate authority (CA) has been replaced since; use a newer backup",
            ));
        }

        files::create_private_dir(&certs_dir).map_err(io_at(&certs_dir))?;
        for name in certs::authority_files() {
            if let Some(bytes) = saved_file(&name) {
                files::replace(&certs_dir.join(name), bytes).map_err(io_at(&certs_dir))?;
            }
        }

        let mut nodes = data_dir.started_here();
        nodes.retain(|node| !certs::has_node(&certs_dir, &node.region, node.id));
        data_dir.ensure_certs_of(&nodes)?;
        Ok(nodes)
    }
}

/// Gives each of a Region's nodes a file with the state that it installs at its next start.
fn write_initial_state(
    data_dir: &DataDir,
    region: &Region,
    state: &StateImage,
    cancel: &CancelFlag,
) -> Result<(), DataError> {
    let mut previous: Option<PathBuf> = None;
    for node in data_dir.nodes().iter().filter(|node| node.region == *region) {
        let path = data_dir.restored_state_file(node);
        // Link to the previous node's file, or write a copy if the file system has no hard links.
        let is_linked = previous.as_ref().is_some_and(|previous| fs::hard_link(previous, &path).is_ok());
        if !is_linked {
            let encryption_key = None;
            write_archive(
                &path,
                &data_dir.manifest,
                &FileList::default(),
                vec![(region, state)],
                encryption_key,
                cancel,
            )?;
        }
        files::sync_dir(&data_dir.node_dir(node)).map_err(not_copied(&path))?;
        previous = Some(path);
    }
    Ok(())
}
