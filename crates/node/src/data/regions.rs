//! Adds Regions to an existing cluster, and records the removal of Regions.
//!
//! A Region is added in four steps, and an interruption after any step is safe:
//!
//! 1. Keyrum creates the new Region's secrets, certificates and directories.
//! 2. Keyrum adds the Region to `cluster.json`.
//! 3. The Region's nodes bootstrap their Raft group, and the `founded` flag in `cluster.json` records this.
//! 4. The supervisor (`keyrum cluster up`) makes every node reload `cluster.json`, and reports any nodes that it could
//!    not reach.
//!
//! Existing Regions learn of the new Region only after its bootstrap, and an error before that point rolls the addition
//! back. A crash leaves either unused files, or a listed Region that the next start bootstraps.
//!
//! A node can miss the notification in step 4. It therefore also reloads `cluster.json` when a request or message names
//! an unknown Region, or when another Region does not respond at its known addresses. A node does not poll the file,
//! and a reload never replaces a Region's public key that the node already knows.

use std::net::Ipv4Addr;
use std::path::Path;

use keyrum_peers::NodeName;
use keyrum_types::{Entropy, NodeId, Region};

use super::{
    ClusterManifest, DataDir, DataError, ManifestNode, ManifestRegion, REGION_KEY, UnlistedRegions,
    check_topology_and_find_new_regions, directory_entries, gitignore, io_at, region_has_data,
};
use crate::files;
use crate::topology::Topology;

/// Adds the topology's new Regions to the manifest, and returns their names. Fails if the topology describes a
/// different cluster.
pub(super) fn add_new_regions(
    root: &Path,
    manifest: &mut ClusterManifest,
    topology: &Topology,
    unlisted: UnlistedRegions,
) -> Result<Vec<Region>, DataError> {
    let mut updated = manifest.clone();
    if unlisted == UnlistedRegions::Reject {
        // Drop an added Region that the topology omits, if none of its nodes has ever run. It is left from a failed
        // start.
        let is_listed = |name: &Region| topology.regions.iter().any(|r| r.name.get_ref() == name);
        let has_started = |region: &ManifestRegion| region.bootstrapped || region_has_data(root, &region.name);
        updated.regions.retain(|region| !region.is_added_later || is_listed(&region.name) || has_started(region));
    }
    let new = check_topology_and_find_new_regions(root, &updated, topology, unlisted)?;
    for region in &new {
        check_no_data(root, &region.name)?;
    }
    let names = new.iter().map(|region| region.name.clone()).collect();
    updated.regions.extend(new);
    *manifest = updated;
    Ok(names)
}

/// Fails if the directory has data of a Region that `cluster.json` does not list. A new Region must not reuse that
/// data.
pub(super) fn check_no_data(root: &Path, region: &Region) -> Result<(), DataError> {
    if region_has_data(root, region) {
        Err(DataError::UnlistedRegionData { region: region.clone(), dir: root.join(region.as_str()) })
    } else {
        Ok(())
    }
}

impl DataDir {
    /// Adds a Region with these initial members, and creates the files that they need to start.
    pub fn add_region(
        &mut self,
        name: &Region,
        initial_members: Vec<NodeId>,
        entropy: &dyn Entropy,
    ) -> Result<(), DataError> {
        self.check_not_removed(name)?;
        if self.region(name).is_some() {
            return Err(DataError::RegionExists { region: name.clone(), existing: self.manifest.describe_current() });
        }
        check_no_data(&self.root, name)?;
        // A Region that is added later is hidden from the other Regions until its bootstrap.
        let is_added_later = true;
        let mut region = ManifestRegion::new(name, initial_members, is_added_later);
        for port in region.nodes.iter_mut().flat_map(ManifestNode::ports_mut) {
            *port = self.ports.allocate(Ipv4Addr::LOCALHOST.into(), entropy)?;
        }
        self.create_domain_keys(std::slice::from_ref(name), entropy)?;
        self.manifest.regions.push(region);
        self.initialize(entropy).inspect_err(|_| {
            self.manifest.regions.pop();
        })
    }

    /// Generates a domain key for each of these Regions that has none. The Regions must not have data yet.
    pub(super) fn create_domain_keys(&self, regions: &[Region], entropy: &dyn Entropy) -> Result<(), DataError> {
        for region in regions {
            // An unlocked file may be left from a failed addition, before the other files were locked.
            if self.has_locked_keys(region) != Some(true) {
                self.check_unlocked(&format!("adding {region}"))?;
            }

            let path = self.domain_key_file(region);
            if !path.exists() {
                let region_dir = self.root.join(region.as_str());
                files::create_private_dir(&region_dir).map_err(io_at(&region_dir))?;
                keyrum_crypto::create_domain_key(&path, entropy)?;
            }
        }
        Ok(())
    }

    pub(super) fn check_not_removed(&self, name: &Region) -> Result<(), DataError> {
        if self.manifest.removed_regions.contains(name) {
            Err(DataError::RegionRemoved { region: name.clone() })
        } else {
            Ok(())
        }
    }

    /// Records that a Region was removed, in a directory that this process has locked. The Region's files are kept.
    pub fn remove_region(&mut self, name: &Region) -> Result<(), DataError> {
        self.commit(|data_dir| {
            data_dir.manifest.remove_region(name);
            Ok(())
        })
    }

    /// Records that a Region was removed, in a directory that no supervisor has locked.
    pub fn record_region_removed(root: &Path, name: &Region) -> Result<Self, DataError> {
        Self::update_manifest(root, |data_dir| data_dir.remove_region(name))
    }

    /// Returns whether a Region has been added but not yet bootstrapped.
    pub fn is_joining(&self, region: &Region) -> bool {
        self.region(region).is_some_and(|region| !region.is_visible_to_others())
    }

    /// Deletes a Region that could not be bootstrapped, as if it had never been added. All of its nodes must be
    /// stopped.
    pub fn undo_add_region(&mut self, name: &Region) -> Result<(), DataError> {
        assert!(self.is_joining(name), "cannot undo the addition of a Region that other Regions may already know");
        let nodes = self.region(name).map(|region| region.nodes.clone());
        for node in nodes.unwrap_or_default() {
            self.remove_data(&NodeName { region: name.clone(), id: node.id })?;
        }
        // After a crash at this point, the next start bootstraps the Region after all, because its secrets still exist.
        self.manifest.regions.retain(|region| region.name != *name);
        self.save()?;

        // With `--data .`, the user may have files of their own in a directory that is named after the Region.
        let region_dir = self.root.join(name.as_str());
        for entry in directory_entries(&region_dir) {
            let file = entry.file_name().unwrap_or_default().to_string_lossy();
            let is_key_file = |key: &&str| file == *key || file.starts_with(&format!(".{key}."));
            if ["domain.key", REGION_KEY].iter().any(is_key_file) {
                files::remove_all(&entry).map_err(io_at(&entry))?;
            }
        }
        gitignore::remove_if_alone(&region_dir);
        let _ = std::fs::remove_dir(&region_dir);
        Ok(())
    }
}
