//! Finds the active version of a Region's domain key, which a backup must contain, and those that a restore omits.
//!
//! A host's files do not show a rotation that happened while its nodes were down, so only a quorum knows the version for
//! certain. Without one, the highest version that a responding node or a store on this host knows takes its place.

use futures_util::future::join_all;
use keyrum_control::discovery::RunningCluster;
use keyrum_control::region_client::RegionClient;
use keyrum_crypto::RegionKey;
use keyrum_node::data::DataDir;
use keyrum_runtime::World;
use keyrum_server::admin::domain_key::ReportedStage;
use keyrum_terminal::output;
use keyrum_types::Region;

use super::error::KeyFilesError;
use crate::Failure;
use crate::domain_key::read_report;

/// What the nodes that are running report about the active version.
enum NodeReport {
    /// A quorum has confirmed this version.
    Confirmed(u32),
    /// The cluster runs, but the Region has no quorum. `highest` is `None` if none of its nodes responds.
    NoQuorum { cause: String, highest: Option<u32> },
    /// No cluster runs.
    NotRunning { cause: String },
}

/// Returns the active version, and warns unless a quorum has confirmed it. Returns `None` if only this host's key files
/// can name it. Fails if the nodes' data on this host could, but cannot be read.
pub(super) async fn find(data_dir: &DataDir, region: &Region) -> Result<Option<u32>, Failure> {
    // On one host, all nodes share the key files, whose marker names the active version.
    let has_shared_files = !data_dir.manifest().is_multi_host();
    let (cause, mut version) = match query_nodes(data_dir, region).await {
        NodeReport::Confirmed(version) => return Ok(Some(version)),
        NodeReport::NotRunning { .. } if has_shared_files => return Ok(None),
        NodeReport::NotRunning { cause } => (cause, None),
        NodeReport::NoQuorum { cause, highest } => (cause, highest),
    };

    if !has_shared_files {
        version = highest_with_stored(version, data_dir, region)?;
    }
    output::print_stderr(&format!(
        "keyrum: warning: no quorum has confirmed the active version of the domain key ({cause}). Make another backup \
         once {region} has a quorum"
    ));
    Ok(version)
}

async fn query_nodes(data_dir: &DataDir, region: &Region) -> NodeReport {
    let cluster = match RunningCluster::find(data_dir.root()).await {
        Ok(cluster) => cluster,
        Err(cause) => return NodeReport::NotRunning { cause: cause.to_string() },
    };
    match read_report(&RegionClient::of(&cluster, region)).await {
        Ok(report) => NodeReport::Confirmed(report.active_version),
        Err(cause) => {
            let cause = cause.to_string();
            NodeReport::NoQuorum { cause, highest: highest_in_memory(&cluster, region).await }
        }
    }
}

/// Returns the versions that a quorum reports as destroyed. Without one, the nodes erase them at their next start.
pub(super) async fn destroyed(data_dir: &DataDir, region: &Region) -> Vec<u32> {
    let Ok(cluster) = RunningCluster::find(data_dir.root()).await else {
        return Vec::new();
    };
    let versions =
        read_report(&RegionClient::of(&cluster, region)).await.into_iter().flat_map(|report| report.versions);
    versions.filter(|report| report.stage == ReportedStage::Destroyed).map(|report| report.version).collect()
}

/// Returns the highest version that a responding node regards as active.
async fn highest_in_memory(cluster: &RunningCluster, region: &Region) -> Option<u32> {
    // Only an export reports the version without a quorum. Its keys are discarded unopened.
    let recipient = RegionKey::generate(&*World::real().entropy).public().to_string();
    let versions = cluster.admins_of(region).into_iter().map(async |node| {
        node.status().await.ok()?.applied?;
        Some(node.export_keys(recipient.clone()).await.ok()?.active_version)
    });
    join_all(versions).await.into_iter().flatten().max()
}

/// Returns the higher of the version that running nodes have `reported` and the one in the most recent log of this
/// host's stopped nodes.
///
/// Fails if neither exists and a log is unreadable, because that log may need a version that the backup would lack. A
/// host without any node's data gets `None`, because its cluster may never have started.
fn highest_with_stored(reported: Option<u32>, data_dir: &DataDir, region: &Region) -> Result<Option<u32>, Failure> {
    let (logs, read_error) = data_dir.stored_logs(region);
    let newest_log = logs.into_iter().max();
    let outline = newest_log.and_then(|(_, node)| data_dir.stored_state(&node).ok()?.outline(region).ok());
    let stored = outline.map(|outline| outline.state.active_domain_key_version());

    if let Some(version) = reported.max(stored) {
        return Ok(Some(version));
    }
    match read_error {
        Some(cause) => Err(KeyFilesError::VersionUnknown { region: region.clone(), cause }.into()),
        None => Ok(None),
    }
}
