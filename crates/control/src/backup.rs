//! Reads a running cluster at one consistent cut, in any run mode and from any host.
//!
//! Each Region's leader pins a state. The states form a consistent cut if, on every channel, the receiver has taken no
//! message that the sender has not yet sent, and every message that the sender has dropped. Pausing deliveries for a
//! moment makes that likely, and comparing the counters proves it.

use std::collections::BTreeMap;

use futures_util::future::{join_all, try_join_all};
use keyrum_consensus::StateImage;
use keyrum_crypto::RegionKey;
use keyrum_node::data::{ClusterImage, DataFolder, FileList, SecretFiles, SecretFilesRequest};
use keyrum_node::progress::Progress;
use keyrum_peers::NodeName;
use keyrum_runtime::World;
use keyrum_server::{Chunk, RecoveryRequest};
use keyrum_service::PinnedState;
use keyrum_types::Region;

use crate::Failure;
use crate::admin::{Admin, AdminError};
use crate::membership::leaders;
use crate::running::RunningCluster;

/// How often a cut is attempted. One fails if a delivery was already being committed when the pause began.
const ATTEMPTS: usize = 5;

/// Returns a client for each node that responds.
pub async fn responding(cluster: &RunningCluster) -> BTreeMap<NodeName, Admin> {
    let admins = cluster.admins(&World::real()).into_iter();
    let responding =
        admins.map(async |(node, admin)| admin.status().await.is_ok().then_some((node, admin)));
    join_all(responding).await.into_iter().flatten().collect()
}

/// Reads the cluster of a data directory, whose responding nodes are `nodes`.
pub async fn read(
    cluster: &RunningCluster,
    folder: &DataFolder,
    nodes: &BTreeMap<NodeName, Admin>,
) -> Result<ClusterImage, Failure> {
    let mut sources = BTreeMap::new();
    for (region, leader) in leaders(cluster, |_| true).await {
        let advice = "A backup needs a quorum in every Region; if one is permanently lost, see docs/guides/recovery.md";
        sources.insert(
            region,
            leader.map_err(|cause| format!("{cause}. {advice}"))?,
        );
    }
    let pinned = pin_consistent_cut(&sources, nodes).await?;
    // After the cut, so that the files have every domain key version that the states use.
    let mut files = folder.shared_files()?;
    for region in sources.keys() {
        files.extend(key_files(folder, nodes, region).await?);
    }
    files.extend(authority(folder, nodes).await?);
    let progress = Progress::new(sources.len(), "Regions read".to_owned());
    let downloads = pinned.into_iter().map(|(region, pinned)| {
        let (admin, progress) = (&sources[&region], &progress);
        async move {
            let state = download(admin, &pinned, &region, progress).await;
            Ok::<_, Failure>((
                region.clone(),
                state.map_err(|error| format!("{region}: {error}"))?,
            ))
        }
    });
    let states = progress.during(try_join_all(downloads)).await?;
    Ok(ClusterImage {
        record: folder.record().clone(),
        files,
        states: states.into_iter().collect(),
    })
}

async fn pin_consistent_cut(
    sources: &BTreeMap<Region, Admin>,
    nodes: &BTreeMap<NodeName, Admin>,
) -> Result<BTreeMap<Region, PinnedState>, Failure> {
    let pause = async |is_paused: bool| {
        let request = RecoveryRequest::PauseDeliveries(is_paused);
        join_all(nodes.values().map(|admin| admin.recovery::<()>(&request))).await
    };
    let mut mismatch = String::new();
    for _ in 0..ATTEMPTS {
        pause(true).await;
        let pins = sources.iter().map(|(region, admin)| async move {
            let pinned = admin.recovery(&RecoveryRequest::Pin).await;
            Ok::<_, String>((
                region.clone(),
                pinned.map_err(|error| format!("{region}: {error}"))?,
            ))
        });
        let pinned = try_join_all(pins).await;
        pause(false).await;
        let pinned = pinned?.into_iter().collect();
        match inconsistent_channel(&pinned) {
            None => return Ok(pinned),
            Some((from, to)) => mismatch = format!("{from} and {to}"),
        }
    }
    Err(format!("{mismatch} disagree on the messages between them; if `keyrum cluster status` reports that they have diverged, run `keyrum cluster reunite` first").into())
}

fn inconsistent_channel(pinned: &BTreeMap<Region, PinnedState>) -> Option<(&Region, &Region)> {
    let channel =
        |of: &Region, with: &Region| pinned[of].channels.get(with).copied().unwrap_or_default();
    let mut pairs = pinned
        .keys()
        .flat_map(|from| pinned.keys().map(move |to| (from, to)));
    pairs.find(|(from, to)| {
        let (sender, taken) = (channel(from, to), channel(to, from).cursor);
        !(sender.delivered..=sender.sent).contains(&taken)
    })
}

async fn download(
    admin: &Admin,
    pinned: &PinnedState,
    region: &Region,
    progress: &Progress,
) -> Result<StateImage, AdminError> {
    let (mut chunks, mut bytes) = (Vec::new(), 0);
    while let Some(Chunk(chunk)) = admin
        .recovery(&RecoveryRequest::Chunk(pinned.handle))
        .await?
    {
        bytes += chunk.len();
        chunks.push(chunk.to_vec());
        progress.working_on(format!("{} MiB of {region}", bytes >> 20));
    }
    progress.step();
    Ok(StateImage {
        summary: pinned.summary,
        chunks,
    })
}

/// Returns a Region's key files, from the first of its nodes that has them complete.
async fn key_files(
    folder: &DataFolder,
    nodes: &BTreeMap<NodeName, Admin>,
    region: &Region,
) -> Result<FileList, Failure> {
    let mut last = Err(format!("no node of {region} responds").into());
    // Files are locked host by host, and the operator expects those of this one.
    let mut sources: Vec<_> = nodes
        .iter()
        .filter(|(node, _)| node.region == *region)
        .collect();
    sources.sort_by_key(|(node, _)| !folder.started_file(node).exists());
    for (node, admin) in sources {
        // The node rewrites files that are missing or out of date.
        last = match admin.keep_keys().await {
            Err(error) => Err(format!("{node}: {error}").into()),
            Ok(Some(trouble)) => Err(format!("{node}: {}", trouble.reason).into()),
            Ok(None) if folder.record().is_spread() => fetch(node, admin, SecretFiles::Keys).await,
            Ok(None) => folder.key_files(region).map_err(Failure::from),
        };
        if last.is_ok() {
            break;
        }
    }
    last
}

/// Returns the CA's files, or an empty list if the cluster has one host or the CA's host does not respond.
async fn authority(
    folder: &DataFolder,
    nodes: &BTreeMap<NodeName, Admin>,
) -> Result<FileList, Failure> {
    let mut files = folder.authority_files()?;
    for (node, admin) in nodes.iter().filter(|_| folder.record().is_spread()) {
        if files.is_empty() {
            files = fetch(node, admin, SecretFiles::Authority)
                .await
                .unwrap_or_default();
        }
    }
    Ok(files)
}

async fn fetch(node: &NodeName, admin: &Admin, files: SecretFiles) -> Result<FileList, Failure> {
    let key = RegionKey::generate(&*World::real().entropy);
    let request = SecretFilesRequest {
        files,
        to: key.public().to_string(),
    };
    let wrapped = admin
        .secret_files(&request)
        .await
        .map_err(|error| format!("{node}: {error}"))?;
    Ok(wrapped
        .open(&node.region, &key)
        .ok_or_else(|| format!("{node} sent files that cannot be decrypted"))?)
}

#[cfg(test)]
mod tests {
    use keyrum_consensus::StateSummary;
    use keyrum_state::{Channel, Digest};

    use super::*;

    /// Catches a cut with a message that was taken but not sent, or dropped but not taken.
    #[test]
    fn only_a_consistent_cut_is_accepted() {
        let [from, to] = ["us-east-1", "eu-west-1"].map(|name| name.parse::<Region>().unwrap());
        let pinned = |with: &Region, channel| PinnedState {
            handle: 0,
            summary: StateSummary {
                index: 1,
                digest: Digest(0),
                keys: 0,
            },
            channels: [(with.clone(), channel)].into(),
        };
        for (cursor, is_consistent) in [(4, false), (5, true), (7, true), (8, false)] {
            let sender = pinned(
                &to,
                Channel {
                    sent: 7,
                    delivered: 5,
                    cursor: 0,
                },
            );
            let receiver = pinned(
                &from,
                Channel {
                    cursor,
                    ..Channel::default()
                },
            );
            let cut = [(from.clone(), sender), (to.clone(), receiver)].into();
            assert_eq!(
                inconsistent_channel(&cut).is_none(),
                is_consistent,
                "{cursor}"
            );
        }
    }
}
