//! Updates a `cluster.json` that is older than the nodes' data, because it was restored from a backup.

use std::path::Path;

use keyrum_terminal::output;
use keyrum_types::{NodeId, Region};

use super::{ClusterManifest, DataError, ManifestNode, directory_entries, has_data, left_file, region_has_data};

/// Adds the nodes that joined after the manifest was written, because their Raft groups may need them for a quorum.
/// Removes the nodes that have left since then. Fails if there is data of an unlisted Region, because a Region's entry
/// cannot be rebuilt from its data.
pub(super) fn reconcile_with_data(root: &Path, manifest: &mut ClusterManifest) -> Result<(), DataError> {
    if manifest.resetting {
        return Ok(());
    }

    // Reject the data of any Region that the manifest does not list.
    for dir in directory_entries(root) {
        let region = file_name(&dir).and_then(|name| name.parse::<Region>().ok());
        let is_known = |region: &Region| {
            manifest.removed_regions.contains(region) || manifest.regions.iter().any(|listed| listed.name == *region)
        };
        if let Some(region) = region.filter(|region| !is_known(region))
            && region_has_data(root, &region)
        {
            return Err(DataError::UnlistedRegionData { region, dir });
        }
    }

    for region in &mut manifest.regions {
        // Remove the listed nodes that have a `.left` marker file.
        let region_name = region.name.clone();
        let has_left = |id: NodeId| left_file(root, &region_name, id).exists();
        let ids: Vec<_> = region.nodes.iter().map(|node| node.id).collect();
        for id in ids.into_iter().filter(|id| has_left(*id)) {
            region.nodes.retain(|node| node.id != id);
            region.removed.push(id);
            output::print_stderr(&format!(
                "keyrum: cluster.json is older than the data in {}: node {}/{id} has since been removed and will not \
                 be started",
                root.display(),
                region.name
            ));
        }

        // Add the unlisted nodes that have data, unless they have left too.
        for dir in directory_entries(&root.join(region.name.as_str())) {
            let id = file_name(&dir).and_then(|name| name.strip_prefix("node-")?.parse().ok());
            let is_known = |id: &NodeId| region.removed.contains(id) || region.nodes.iter().any(|node| node.id == *id);
            let Some(id) = id.filter(|id| !is_known(id) && has_data(&dir)) else {
                continue;
            };
            if has_left(id) {
                region.removed.push(id);
                continue;
            }
            region.nodes.push(ManifestNode { started: true, ..ManifestNode::without_ports(id) });
            output::print_stderr(&format!(
                "keyrum: cluster.json is older than the data in {}: node {}/{id} has since been added and will be \
                 started with the other nodes",
                root.display(),
                region.name
            ));
        }
    }
    Ok(())
}

fn file_name(path: &Path) -> Option<&str> {
    path.file_name()?.to_str()
}
