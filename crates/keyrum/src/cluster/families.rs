//! The multi-Region keys that `keyrum cluster status` reports as inconsistent or stuck.

use std::fmt::Write as _;
use std::time::Duration;

use keyrum_control::controller::LocalCluster;
use keyrum_control::reconcile::Reconciler;
use keyrum_control::status::NodeReport;
use keyrum_node::data::DataFolder;
use keyrum_runtime::World;

use crate::Failure;

/// How long the status waits for the comparison of all multi-Region keys.
const LIMIT: Duration = Duration::from_secs(5);

/// How many keys are named.
const SHOWN_MAX: usize = 20;

/// Returns a line for each key that needs repair, among the Regions that have a leader of this version.
pub(super) async fn findings(cluster: &LocalCluster, lines: &[NodeReport]) -> String {
    match tokio::time::timeout(LIMIT, describe(cluster, lines)).await {
        Ok(Ok(text)) => text,
        Ok(Err(error)) => format!("multi-Region keys were not compared between Regions: {error}\n"),
        Err(_) => format!(
            "multi-Region keys were not compared between Regions, because that takes over {} s\n",
            LIMIT.as_secs()
        ),
    }
}

async fn describe(cluster: &LocalCluster, lines: &[NodeReport]) -> Result<String, Failure> {
    let (running, mut reconciler, mut is_diverged) =
        (cluster.find().await?, Reconciler::default(), false);
    for line in lines {
        let Some(status) = line
            .status
            .as_ref()
            .filter(|status| status.leads_quorum() && status.version.is_some())
        else {
            continue;
        };
        let node = line.node.parse()?;
        reconciler.regions.extend(
            running
                .admin(&World::real(), &node)
                .map(|admin| (node.region, admin)),
        );
        is_diverged |= status
            .channels
            .iter()
            .any(|channel| channel.broken.is_some());
    }
    if let Ok(folder) = DataFolder::look(&cluster.directory) {
        reconciler.removed = folder.record().removed_regions.clone();
    }
    let views = reconciler.views().await?;
    let fenced = views
        .values()
        .flat_map(|view| &view.removed)
        .find(|region| running.regions.contains_key(region));
    let unfenced = reconciler.removed.iter().find(|region| {
        views
            .values()
            .any(|view| !view.removed.contains(region) && view.channels.contains_key(region))
    });
    if let Some(region) = fenced.or(unfenced) {
        return Ok(format!(
            "{region}: its removal is unfinished; run `keyrum cluster remove-region {region}` again, with the same flags\n"
        ));
    }
    let (found, mut text) = (reconciler.inspect(is_diverged).await?, String::new());
    for (key, problem) in found.iter().take(SHOWN_MAX) {
        writeln!(
            text,
            "multi-Region key {} of account {} needs repair: {problem}",
            key.id, key.account
        )?;
    }
    if !found.is_empty() {
        writeln!(
            text,
            "Multi-Region keys that need repair: {}. Run `keyrum cluster reunite REGION` with the Region that lost data",
            found.len()
        )?;
    }
    Ok(text)
}
