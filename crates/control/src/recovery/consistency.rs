//! Compares the Regions with each other and reports their differences, for `keyrum cluster status` and the control API.
//! It changes nothing.

use std::collections::BTreeMap;

use keyrum_node::data::DataDir;
use keyrum_peers::NodeName;
use keyrum_runtime::World;
use serde::{Deserialize, Serialize};

use crate::Failure;
use crate::discovery::RunningCluster;
use crate::recovery::blocked_channels;
use crate::recovery::reconcile::Reconciler;
use crate::region_client::RegionClient;
use crate::status::{NodeReport, leader_with_quorum, statuses_in};

/// The maximum number of multi-Region keys that a report lists individually.
const KEYS_SHOWN_MAX: usize = 20;

/// The response to `GET /_keyrum/consistency`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ConsistencyReport {
    /// One message for each difference between the Regions, including the command that repairs it.
    pub problems: Vec<String>,
}

/// Compares the Regions that have a leader according to `nodes`.
///
/// It checks, in this order, for blocked channels, for Regions that have *diverged* (one has lost writes that another
/// has seen), for frozen IAM writes, for unfinished Region removals, and for identities and multi-Region keys that differ.
pub async fn compare(cluster: &RunningCluster, nodes: &[NodeReport]) -> Result<ConsistencyReport, Failure> {
    let mut problems = Vec::new();
    let mut leaders = BTreeMap::new();
    let mut reconciler = Reconciler::default();
    let mut has_broken_channel = false;
    for region in &cluster.order {
        let client = RegionClient::of(cluster, region);
        let statuses = statuses_in(nodes, region);
        let leader = match leader_with_quorum(statuses.iter().copied()) {
            Some(leader) => leader.clone(),
            // A Region's nodes stay ready during a short election.
            None if statuses.iter().any(|status| status.ready) => match client.status().await {
                Ok(status) => status,
                Err(cause) => {
                    problems.push(format!("{region} was not compared with the other Regions: {cause}"));
                    continue;
                }
            },
            _ => continue,
        };

        let node = NodeName { region: region.clone(), id: leader.leader.unwrap_or(leader.node) };
        leaders.extend(cluster.admin(&World::real(), &node).map(|admin| (node.region, admin)));
        reconciler.regions.insert(region.clone(), client);
        // A channel, which carries the messages between two Regions, breaks when those Regions have diverged.
        has_broken_channel |= leader.channels.iter().any(|channel| channel.broken.is_some());
    }
    if let Ok(data_dir) = DataDir::read(cluster.directory()) {
        reconciler.removed = data_dir.record().removed_regions.clone();
    }

    let (blocked, differences) =
        tokio::join!(blocked_channels::find(&leaders), differences(cluster, &reconciler, has_broken_channel));
    problems.extend(blocked.into_iter().chain(differences?));
    Ok(ConsistencyReport { problems })
}

/// Returns a message for each difference between the reconciler's Regions.
async fn differences(
    cluster: &RunningCluster,
    reconciler: &Reconciler,
    has_broken_channel: bool,
) -> Result<Vec<String>, Failure> {
    let mut problems = Vec::new();
    problems.extend(reconciler.regions_awaiting_reconciliation().await?.iter().map(|region| {
        format!("{region} has lost writes that another Region has seen; run `keyrum cluster reconcile {region}`")
    }));
    // Report a broken channel in general terms if no Region was named above.
    if has_broken_channel && problems.is_empty() {
        problems.push(
            "two Regions have diverged; run `keyrum cluster reconcile REGION` with the Region that lost data"
                .to_owned(),
        );
    }
    let is_diverged = !problems.is_empty();

    if let Some(first) = cluster.order.first() {
        problems.extend(reconciler.frozen_iam_writes(first).await?);
    }
    if let Some(problem) = unfinished_removal(cluster, reconciler).await? {
        problems.push(problem);
        return Ok(problems);
    }
    problems.extend(reconciler.identity_differences().await?);
    problems.extend(key_problems(reconciler, is_diverged).await?);
    Ok(problems)
}

/// Returns the messages about the multi-Region keys that need repair.
async fn key_problems(reconciler: &Reconciler, is_diverged: bool) -> Result<Vec<String>, Failure> {
    let keys = reconciler.inspect(is_diverged).await?;
    let mut problems = Vec::new();
    problems.extend(keys.iter().take(KEYS_SHOWN_MAX).map(|(key, problem)| {
        format!("multi-Region key {} of account {} needs repair: {problem}", key.id, key.account)
    }));
    if !keys.is_empty() {
        problems.push(format!(
            "Multi-Region keys that need repair: {}. Run `keyrum cluster reconcile REGION` with the Region that \
             lost data",
            keys.len()
        ));
    }
    Ok(problems)
}

/// Returns a message if a Region's removal is unfinished.
///
/// To remove a Region, every other Region *fences* it, which stops all messages to and from it. The removal is
/// unfinished if the Region is fenced but still in the cluster. It is also unfinished if the Region is recorded as
/// removed, but another Region has not fenced it or still treats it as the *home*, the Region that manages the
/// identities.
async fn unfinished_removal(cluster: &RunningCluster, reconciler: &Reconciler) -> Result<Option<String>, Failure> {
    let views = reconciler.views().await?;
    // A view's `removed` lists the Regions that its Region has fenced.
    let fenced = views.values().flat_map(|view| &view.removed).find(|region| cluster.regions.contains_key(region));
    let unfenced = reconciler.removed.iter().find(|region| {
        views.values().any(|view| {
            let is_home = view.identities.as_ref().is_some_and(|identities| identities.home == **region);
            let has_open_channel = !view.removed.contains(region) && view.channels.contains_key(region);
            is_home || has_open_channel
        })
    });

    let (region, flag, hint) = match (fenced, unfenced) {
        (Some(region), _) => (region, "", " again, with the same flags"),
        (None, Some(region)) => (region, " --lost", ""),
        (None, None) => return Ok(None),
    };
    let mut homes = views.values().filter_map(|view| view.identities.as_ref());
    let effect =
        if homes.any(|identities| identities.home == *region) { ". Until then, IAM writes are frozen" } else { "" };
    Ok(Some(format!(
        "{region}: its removal is unfinished; run `keyrum cluster remove-region {region}{flag}`{hint}{effect}"
    )))
}
