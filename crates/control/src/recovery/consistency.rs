//! Compares the Regions with each other and reports their differences, for every command that reports a cluster's
//! health, and for the control API. It changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_node::data::DataDir;
use keyrum_peers::NodeName;
use keyrum_runtime::World;
use keyrum_types::Region;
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
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ConsistencyReport {
    /// One message for each difference between the Regions. The first that a command repairs names that command.
    pub problems: Vec<String>,
    /// The Regions that have lost writes which another Region has seen, or may have seen if it does not respond.
    #[serde(default)]
    pub diverged: BTreeSet<Region>,
}

/// For each sender and receiver, the number of the last message that the receiver has acknowledged.
type Acknowledged = BTreeMap<(Region, Region), u64>;

/// The advice for a difference whose cause is in an unknown Region.
pub(super) const RECONCILE_ANY: &str = "Run `keyrum cluster reconcile REGION` with the Region that lost data";

/// A difference between the Regions.
pub(super) struct Difference {
    pub(super) text: String,
    /// The sentence that names `keyrum cluster reconcile`, if that command repairs the difference.
    pub(super) advice: Option<String>,
}

impl From<String> for Difference {
    fn from(text: String) -> Self {
        Self { text, advice: None }
    }
}

/// Returns the messages about the differences, of which only the first with advice has it.
fn describe(differences: Vec<Difference>) -> Vec<String> {
    let first = differences.iter().position(|difference| difference.advice.is_some());
    let message = |(index, Difference { text, advice })| match advice {
        Some(advice) if first == Some(index) => format!("{text}. {advice}"),
        _ => text,
    };
    differences.into_iter().enumerate().map(message).collect()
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
    let mut acknowledged = Acknowledged::new();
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
        acknowledged
            .extend(leader.channels.into_iter().map(|channel| ((region.clone(), channel.to), channel.delivered)));
    }
    if let Ok(data_dir) = DataDir::read(cluster.directory()) {
        reconciler.removed = data_dir.manifest().removed_regions.clone();
    }

    let comparing = async {
        let mut diverged = diverged_regions(&reconciler, &acknowledged).await?;
        let mut differences = differences(cluster, &reconciler, &diverged, has_broken_channel).await?;
        for (region, other) in reconciler.unreconciled_pairs().await? {
            if !reconciler.regions.contains_key(&other) && cluster.order.contains(&other) {
                differences
                    .push(format!("{region} has lost part of its log, and cannot be compared with {other}").into());
                diverged.insert(region);
            }
        }
        Ok::<_, Failure>((differences, diverged))
    };
    let (blocked, compared) = tokio::join!(blocked_channels::find(&leaders), comparing);
    let (differences, diverged) = compared?;
    problems.extend(blocked.into_iter().chain(describe(differences)));
    Ok(ConsistencyReport { problems, diverged })
}

/// Returns the Regions that have lost writes which another Region has seen.
///
/// A Region records such a loss soon after its start. Until then, its message counters are lower than another Region
/// knows them to be. They only grow, so a later view of it cannot be behind for any other reason.
async fn diverged_regions(reconciler: &Reconciler, acknowledged: &Acknowledged) -> Result<BTreeSet<Region>, Failure> {
    let mut diverged = reconciler.regions_awaiting_reconciliation().await?;
    let (earlier, later) = (reconciler.views().await?, reconciler.views().await?);
    for (witness, view) in &earlier {
        for (region, known) in view.channels.iter().filter(|(region, _)| !view.removed.contains(region)) {
            let Some(own_view) = later.get(region).filter(|own| !own.removed.contains(witness)) else { continue };
            let own = own_view.channels.get(witness).copied().unwrap_or_default();
            // A view's `delivered` also counts the messages that later ones have replaced, and that never arrive.
            let delivered = acknowledged.get(&(witness.clone(), region.clone())).copied().unwrap_or_default();
            if own.sent < known.cursor || own.cursor < delivered {
                diverged.insert(region.clone());
            }
        }
    }
    Ok(diverged)
}

/// Returns the differences between the reconciler's Regions.
async fn differences(
    cluster: &RunningCluster,
    reconciler: &Reconciler,
    diverged: &BTreeSet<Region>,
    has_broken_channel: bool,
) -> Result<Vec<Difference>, Failure> {
    let mut differences = Vec::from_iter(diverged.iter().map(|region| Difference {
        text: format!("the Regions have diverged: {region} has lost writes that another Region has seen"),
        advice: Some(format!(
            "Stop the cluster and restore the newest data of {region}. If that is lost for good, run `keyrum cluster \
             reconcile {region}`"
        )),
    }));
    // Report a broken channel in general terms if no Region was named above.
    if has_broken_channel && diverged.is_empty() {
        let text = "two Regions have diverged".to_owned();
        differences.push(Difference { text, advice: Some(RECONCILE_ANY.to_owned()) });
    }
    let is_diverged = !differences.is_empty();

    if let Some(first) = cluster.order.first() {
        differences.extend(reconciler.frozen_iam_writes(first).await?);
    }
    if let Some(problem) = unfinished_removal(cluster, reconciler).await? {
        differences.push(problem.into());
        return Ok(differences);
    }
    differences.extend(reconciler.identity_differences().await?);
    differences.extend(key_differences(reconciler, is_diverged).await?);
    Ok(differences)
}

/// Returns the differences of the multi-Region keys that need repair.
async fn key_differences(reconciler: &Reconciler, is_diverged: bool) -> Result<Vec<Difference>, Failure> {
    let keys = reconciler.inspect(is_diverged).await?;
    let mut differences = Vec::from_iter(keys.iter().take(KEYS_SHOWN_MAX).map(|(key, problem)| {
        format!("multi-Region key {} of account {} needs repair: {problem}", key.id, key.account).into()
    }));
    if !keys.is_empty() {
        let text = format!("Multi-Region keys that need repair: {}", keys.len());
        differences.push(Difference { text, advice: Some(RECONCILE_ANY.to_owned()) });
    }
    Ok(differences)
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
