//! Reads a running cluster at one consistent cut for an online backup, however the cluster was started and from any
//! host.
//!
//! Each Region's leader *pins* its state: it keeps an immutable view of the state for download. Regions send each other
//! numbered messages, over one *channel* for each sender and receiver. The pinned states form a consistent cut if two
//! conditions hold on every channel. The receiver has applied no message that the sender has not yet sent, and it has
//! applied every message that the sender has removed from its queue. Pausing deliveries briefly makes such a cut
//! likely, and comparing the message counters proves it.

use std::collections::BTreeMap;

use futures_util::future::{join_all, try_join_all};
use keyrum_consensus::StateImage;
use keyrum_crypto::RegionKey;
use keyrum_node::data::{ClusterImage, DataDir, FileList, KeyProof, Requirements, SecretFiles, SecretFilesRequest};
use keyrum_peers::NodeName;
use keyrum_runtime::World;
use keyrum_server::{Chunk, RecoveryRequest};
use keyrum_service::PinnedState;
use keyrum_terminal::progress::Progress;
use keyrum_types::Region;

use crate::Failure;
use crate::admin_client::{AdminClient, AdminError};
use crate::discovery::RunningCluster;
use crate::region_client::serving_regions;

/// The number of attempts to pin a consistent cut. An attempt fails if a delivery was already being committed when the
/// pause began.
const CUT_ATTEMPTS_MAX: usize = 5;

/// Returns a client for each node that responds.
pub async fn responding_nodes(cluster: &RunningCluster) -> BTreeMap<NodeName, AdminClient> {
    let admins = cluster.admins(&World::real()).into_iter();
    let responding = admins.map(|(node, admin)| async move { admin.status().await.is_ok().then_some((node, admin)) });
    join_all(responding).await.into_iter().flatten().collect()
}

/// Reads the states and files of the cluster in `data_dir`, and returns them as an *image*, the content of a backup.
/// `nodes` are the nodes that respond.
///
/// With `may_be_partial`, a problem in one Region is recorded in the image as a *gap*, a note about what the backup
/// lacks, instead of causing an error.
pub async fn read(
    cluster: &RunningCluster,
    data_dir: &DataDir,
    nodes: &BTreeMap<NodeName, AdminClient>,
    may_be_partial: bool,
) -> Result<ClusterImage, Failure> {
    let mut image = ClusterImage {
        manifest: data_dir.manifest().clone(),
        files: data_dir.shared_files()?,
        states: BTreeMap::new(),
    };

    // Find the leaders, and pin their states. For a partial backup, a Region without a leader is read further below.
    let mut leaders_by_region = BTreeMap::new();
    for (region, client) in serving_regions(cluster, |_| true).await {
        let leader = async { client?.serving_node().await };
        match leader.await {
            Ok(leader) => drop(leaders_by_region.insert(region, leader)),
            Err(_) if may_be_partial => {}
            Err(cause) => record_gap_or_fail(
                &mut image,
                may_be_partial,
                format!("{cause}. A complete backup needs a quorum in every Region"),
            )?,
        }
    }
    let pinned = pin_consistent_cut(&leaders_by_region, nodes).await?;
    // A mock HSM has a key before the log creates it, and until after the log deletes it. The files from before and
    // after the cut together therefore have every key of the pinned states.
    image.files.extend(data_dir.shared_files()?);

    let diverged = inconsistent_channel(&pinned);
    if let Some((from, to)) = diverged {
        let problem = format!(
            "{from} and {to} disagree on the messages between them; if `keyrum cluster status` reports that they have \
             diverged, run `keyrum cluster reconcile`"
        );
        record_gap_or_fail(&mut image, may_be_partial, problem)?;
    }
    let mut states = download_all(&leaders_by_region, &pinned).await?;

    // Add each Region's state and key files to the image.
    for region in data_dir.manifest().regions.iter().map(|region| &region.name) {
        match states.remove(region) {
            Some(state) => {
                image.states.insert(region.clone(), state);
                // After a restore, this mark makes the Region compare its state with the other Regions before it sends
                // them messages.
                if diverged.is_some() {
                    image.record_log_loss(region)?;
                }
            }
            None if !may_be_partial => {
                return Err(format!("{region} is still starting; run the command again").into());
            }
            None => match read_without_quorum(data_dir, nodes, region).await? {
                Some((node, state)) => image.add_minority_state(&node, state)?,
                None => image.omit_region(region, "no node of it responds or has usable data on this host"),
            },
        }
        add_key_files(&mut image, data_dir, nodes, region, may_be_partial).await?;
    }

    image.files.extend(ca_files(data_dir, nodes).await?);
    Ok(image)
}

/// Records `problem` as a gap of a partial backup, or fails with it if the backup must be complete.
fn record_gap_or_fail(image: &mut ClusterImage, may_be_partial: bool, problem: String) -> Result<(), String> {
    if may_be_partial {
        image.add_gap(&problem);
        Ok(())
    } else {
        Err(format!("{problem}. To back up what remains, pass --partial"))
    }
}

/// Downloads the pinned states concurrently.
async fn download_all(
    leaders_by_region: &BTreeMap<Region, AdminClient>,
    pinned: &BTreeMap<Region, PinnedState>,
) -> Result<BTreeMap<Region, StateImage>, Failure> {
    let progress = Progress::new(leaders_by_region.len(), "Regions read".to_owned());
    let downloads = pinned.iter().map(async |(region, pinned)| {
        let state = download(&leaders_by_region[region], pinned, region, &progress).await;
        Ok::<_, Failure>((region.clone(), state.map_err(|error| format!("{region}: {error}"))?))
    });
    let states = progress.report_during(try_join_all(downloads)).await?;
    Ok(states.into_iter().collect())
}

/// Finds out which keys and other Regions the state of `region` depends on, and adds the key files to the image. Does
/// nothing if the image lacks that state.
async fn add_key_files(
    image: &mut ClusterImage,
    data_dir: &DataDir,
    nodes: &BTreeMap<NodeName, AdminClient>,
    region: &Region,
    may_be_partial: bool,
) -> Result<(), Failure> {
    // The state is taken out of the image only while another thread decodes it.
    let Some(state) = image.states.remove(region) else {
        return Ok(());
    };
    let name = region.clone();
    let decode = move || Requirements::of(&name, &state).map(|requirements| (requirements, state));
    let (requirements, state) = World::real().blocking.run(decode).await?;

    if let Err(problem) = requirements.check_regions(data_dir.manifest()) {
        record_gap_or_fail(image, may_be_partial, format!("{problem}, and no node that responds knows its addresses"))?;
    }
    let (files, problem) = key_files(data_dir, nodes, region, &requirements).await;
    if let Some(problem) = problem {
        record_gap_or_fail(image, may_be_partial, problem)?;
    }

    image.files.extend(files);
    image.states.insert(region.clone(), state);
    Ok(())
}

/// Returns the state of the node with the most recent log, for a Region without a quorum. The candidates are the
/// Region's responding nodes and its stopped nodes on this host.
async fn read_without_quorum(
    data_dir: &DataDir,
    nodes: &BTreeMap<NodeName, AdminClient>,
    region: &Region,
) -> Result<Option<(NodeName, StateImage)>, Failure> {
    // Each item pairs the end of a log with its node, so the greatest item names the node with the most recent log.
    let (mut log_ends, _) = data_dir.stored_logs(region);
    for (node, admin) in nodes.iter().filter(|(node, _)| node.region == *region) {
        // A node that has stopped itself may have a corrupt log.
        let status = admin.status().await.ok().filter(|status| status.stopped.is_none() && status.last_log.is_some());
        log_ends.extend(status.map(|status| ((status.last_log_leader, status.last_log), node.clone())));
    }
    let Some((_, node)) = log_ends.into_iter().max() else {
        return Ok(None);
    };

    let state = match nodes.get(&node) {
        None => data_dir.stored_state(&node)?,
        Some(admin) => {
            let progress = Progress::new(1, "Region without a quorum read".to_owned());
            let read = async {
                let pinned: PinnedState = admin.recovery(&RecoveryRequest::PinLog).await?;
                download(admin, &pinned, region, &progress).await
            };
            progress.report_during(read).await.map_err(|error| format!("{node}: {error}"))?
        }
    };
    Ok(Some((node, state)))
}

/// Pins every leader's state, and retries while the states are not a consistent cut. After the last attempt it returns
/// the states even if they are inconsistent.
pub async fn pin_consistent_cut(
    leaders_by_region: &BTreeMap<Region, AdminClient>,
    nodes: &BTreeMap<NodeName, AdminClient>,
) -> Result<BTreeMap<Region, PinnedState>, Failure> {
    let set_paused = async |is_paused: bool| {
        let request = RecoveryRequest::PauseDeliveries(is_paused);
        join_all(nodes.values().map(|admin| admin.recovery::<()>(&request))).await
    };

    let mut pinned = BTreeMap::new();
    for _ in 0..CUT_ATTEMPTS_MAX {
        set_paused(true).await;
        let pins = leaders_by_region.iter().map(|(region, admin)| async move {
            let pinned = admin.recovery(&RecoveryRequest::Pin).await;
            Ok::<_, String>((region.clone(), pinned.map_err(|error| format!("{region}: {error}"))?))
        });
        let pins = try_join_all(pins).await;
        set_paused(false).await;
        pinned = pins?.into_iter().collect();
        if inconsistent_channel(&pinned).is_none() {
            break;
        }
    }
    Ok(pinned)
}

/// Returns the sender and the receiver of the first channel whose counters show that the cut is inconsistent. The
/// receiver's `cursor`, the number of the last message that it applied, must lie between the sender's `delivered` and
/// `sent`.
pub fn inconsistent_channel(pinned: &BTreeMap<Region, PinnedState>) -> Option<(&Region, &Region)> {
    let channel = |region: &Region, peer: &Region| pinned[region].channels.get(peer).copied().unwrap_or_default();
    let mut pairs = pinned.keys().flat_map(|from| pinned.keys().map(move |to| (from, to)));
    pairs.find(|(from, to)| {
        let (sender, received) = (channel(from, to), channel(to, from).cursor);
        !(sender.delivered..=sender.sent).contains(&received)
    })
}

/// Downloads a pinned state, chunk by chunk.
pub async fn download(
    admin: &AdminClient,
    pinned: &PinnedState,
    region: &Region,
    progress: &Progress,
) -> Result<StateImage, AdminError> {
    let (mut chunks, mut bytes) = (Vec::new(), 0);
    while let Some(Chunk(chunk)) = admin.recovery(&RecoveryRequest::Chunk(pinned.handle)).await? {
        bytes += chunk.len();
        chunks.push(chunk.to_vec());
        progress.working_on(format!("{} MiB of {region}", bytes >> 20));
    }
    progress.step();
    Ok(StateImage { summary: pinned.summary, chunks })
}

/// Returns a Region's key files from the first host whose files can decrypt (*unseal*) the secrets in the Region's
/// state. If no host has such files, returns the first files that could be read, and a description of the first
/// problem.
async fn key_files(
    data_dir: &DataDir,
    nodes: &BTreeMap<NodeName, AdminClient>,
    region: &Region,
    requirements: &Requirements,
) -> (FileList, Option<String>) {
    // Each host may lock (encrypt) its key files differently, and the operator expects this host's files, so its nodes
    // come first.
    let mut sources: Vec<_> = nodes.iter().filter(|(node, _)| node.region == *region).collect();
    sources.sort_by_key(|(node, _)| !data_dir.store_marker_file(node).exists());

    let must_be_locked = data_dir.has_locked_keys(region).unwrap_or_else(|| data_dir.locked_region().is_some());
    let mut fallback = FileList::default();
    let mut first_problem = None;
    // `None` stands for this host's data directory, in case none of the Region's nodes on this host responds.
    for source in sources.into_iter().map(Some).chain([None]) {
        let mut node_problem = None;
        // This request makes the node rewrite key files that are missing or out of date.
        if let Some((node, admin)) = source {
            node_problem = match admin.ensure_key_files().await {
                Ok(problem) => problem.map(|problem| format!("{node}: {}", problem.reason)),
                Err(error) => Some(format!("{node} cannot check its key files: {error}")),
            };
        }
        let files = match source {
            Some((node, admin)) if data_dir.manifest().is_multi_host() => {
                fetch_secret_files(node, admin, SecretFiles::Keys).await
            }
            _ => data_dir.key_files(region).map_err(Failure::from),
        };

        let checked = files.map(|files| (requirements.check_keys(data_dir.manifest(), &files), files));
        let problem = match checked {
            Ok((Ok(KeyProof::Unsealed), _)) if must_be_locked => format!(
                "the key files of {region} are locked on this host, but not on the host that can supply them; run \
                 `keyrum domain-key lock` there"
            ),
            Ok((Ok(KeyProof::Unsealed), files)) => return (files, None),
            // Locked files cannot be tested against the state. Accept a node's files if that node reports no problem,
            // and the data directory's files if no earlier source had a problem.
            Ok((Ok(KeyProof::Locked), files))
                if node_problem.is_none() && (source.is_some() || first_problem.is_none()) =>
            {
                return (files, None);
            }
            Ok((proof, files)) => {
                // Another host's unusable files may be unlocked too.
                if fallback.is_empty() && (!must_be_locked || proof.is_ok() || source.is_none()) {
                    fallback = files;
                }
                proof.err().unwrap_or_default()
            }
            Err(error) => error.to_string(),
        };
        first_problem.get_or_insert(node_problem.unwrap_or(problem));
    }
    (fallback, first_problem)
}

/// Returns the files of the certificate authority (CA). The list is empty if the cluster has one host, or if the CA's
/// host does not respond.
async fn ca_files(data_dir: &DataDir, nodes: &BTreeMap<NodeName, AdminClient>) -> Result<FileList, Failure> {
    let mut files = data_dir.authority_files()?;
    if !data_dir.manifest().is_multi_host() {
        return Ok(files);
    }
    for (node, admin) in nodes {
        if files.is_empty() {
            files = fetch_secret_files(node, admin, SecretFiles::Authority).await.unwrap_or_default();
        }
    }
    Ok(files)
}

/// Fetches secret files from a node's host. The host wraps them for a key pair that is generated for this request.
async fn fetch_secret_files(node: &NodeName, admin: &AdminClient, files: SecretFiles) -> Result<FileList, Failure> {
    let key = RegionKey::generate(&*World::real().entropy);
    let request = SecretFilesRequest { files, to: key.public().to_string() };
    let wrapped = admin.secret_files(&request).await.map_err(|error| format!("{node}: {error}"))?;
    Ok(wrapped.open(&node.region, &key).ok_or_else(|| format!("{node} sent files that cannot be decrypted"))?)
}

#[cfg(test)]
mod tests {
    use keyrum_consensus::StateSummary;
    use keyrum_state::{Channel, Digest};

    use super::*;

    /// Catches a cut that is accepted although a message was received but not yet sent, or dequeued but not yet
    /// received.
    #[test]
    fn only_a_consistent_cut_is_accepted() {
        let [from, to] = ["us-east-1", "eu-west-1"].map(|name| name.parse::<Region>().unwrap());
        let pinned = |peer: &Region, channel| PinnedState {
            handle: 0,
            summary: StateSummary { index: 1, digest: Digest(0), keys: 0 },
            channels: [(peer.clone(), channel)].into(),
        };
        // The sender has sent 7 messages and dequeued 5, so the receiver must have applied between 5 and 7.
        for (cursor, is_consistent) in [(4, false), (5, true), (7, true), (8, false)] {
            let sender = pinned(&to, Channel { sent: 7, delivered: 5, cursor: 0 });
            let receiver = pinned(&from, Channel { cursor, ..Channel::default() });
            let cut = [(from.clone(), sender), (to.clone(), receiver)].into();
            assert_eq!(
                inconsistent_channel(&cut).is_none(),
                is_consistent,
                "wrong verdict for a receiver that has applied message {cursor}"
            );
        }
    }
}
