//! `keyrum cluster reconcile`: resumes replication with a Region that has lost part of its log, for example in a
//! `keyrum cluster force-quorum`.
//!
//! The procedure merges the identities into their *home Region*, the only Region that accepts changes to them. It then
//! reconnects the Region, and any other one that has lost writes, with each other Region, and reconciles the
//! multi-Region keys. It is safe to rerun.
//!
//! The `Reconciler` holds a client for each reachable Region. A *fence* is a log entry after which a Region
//! exchanges no more messages with a removed Region.

use std::fmt::Display;
use std::path::PathBuf;

use keyrum_control::controller::LocalCluster;
use keyrum_control::recovery::reconcile::{Reconciler, list_keys};
use keyrum_control::region_client::serving_regions;
use keyrum_node::data::DataDir;
use keyrum_state::Feature;
use keyrum_terminal::output;
use keyrum_types::Region;
use keyrum_types::planted::{self, Bug};

use crate::{Failure, region_removal};

const RERUN_HINT: &str = "Fix the cause, and run the same command again to finish";

/// Reconciles `region` with every other Region that is reachable. Each unreachable Region is reported in the error.
pub async fn run(directory: PathBuf, region: &Region) -> Result<(), Failure> {
    let (_turn, cluster) = LocalCluster::at(directory).lock("cluster reconcile").await?;
    cluster.check_region(region)?;
    // Only `region` itself must serve.
    let (mut reconciler, mut failures) = (Reconciler::default(), Vec::<Failure>::new());
    for (other, client) in serving_regions(&cluster, |_| true).await {
        match client {
            Ok(client) => drop(reconciler.regions.insert(other, client)),
            Err(cause) if other == *region => {
                return Err(format!("nothing was changed: {cause}").into());
            }
            Err(cause) => failures.push(not_resumed_error(region, &other, &cause)),
        }
    }
    let removed = DataDir::read(cluster.directory())?.manifest().removed_regions.clone();
    reconciler.removed.extend(removed);
    failures.extend(reconcile(reconciler, region, &cluster.order).await?);
    output::print(
        "Lost writes that no other Region received remain lost. Review the keys and identities that changed around the \
         time of the loss; the manual's recovery reference lists what may differ\n",
    )?;
    crate::combine_failures(failures)
}

fn not_resumed_error(region: &Region, other: &Region, cause: &dyn Display) -> Failure {
    format!("replication between {region} and {other} has not resumed: {cause}. {RERUN_HINT}").into()
}

/// Runs the procedure on the reconciler's Regions, and returns the failures that did not stop it. `cluster_regions`
/// lists all of the cluster's Regions in order. The first is the default home Region.
pub async fn reconcile(
    mut reconciler: Reconciler,
    region: &Region,
    cluster_regions: &[Region],
) -> Result<Vec<Failure>, Failure> {
    // A Region's feature level selects the state machine rules that it supports. The lowest level decides which steps
    // can run.
    let mut lowest_feature_level = u32::MAX;
    for client in reconciler.regions.values() {
        lowest_feature_level = lowest_feature_level.min(client.status().await?.feature_level);
    }

    // The planted bug, which only tests enable, skips the reconciliation.
    let can_reconcile =
        Feature::Reconciliation.applies_at(lowest_feature_level) && !planted::is(Bug::ReconcileOnlyResends);
    if can_reconcile {
        // `region` may have lost its fence against a removed Region, so collect the removals that any Region reports.
        let removed = reconciler.views().await?.into_values().flat_map(|view| view.removed);
        reconciler.removed.extend(removed.filter(|removed| !cluster_regions.contains(removed)));
    }

    // Merge the identities before messages flow again. Otherwise the home Region's messages would overwrite the
    // revocations that it has lost.
    let home = if Feature::IdentityMerge.applies_at(lowest_feature_level) {
        merge_identities(&reconciler, &cluster_regions[0]).await.map_err(|cause| format!("{cause}. {RERUN_HINT}"))?
    } else {
        output::print_stderr(&format!(
            "keyrum: a Region is below feature level {}, so identities are not merged, and revoked access \
                 may work again; upgrade or remove its older nodes, run this command again, and review `keyrum identity list`",
            Feature::IdentityMerge.level()
        ));
        None
    };

    let pairs = pairs_to_reconnect(&reconciler, region, lowest_feature_level).await?;
    // If the keys cannot be reconciled, have the other Region resend its multi-Region keys instead.
    let resend_keys = !can_reconcile;
    let mut failures = reconnect(&mut reconciler, &pairs, resend_keys).await?;

    if can_reconcile {
        if let Err(cause) = reconcile_keys(reconciler, &cluster_regions[0], home).await {
            failures.push(format!("{cause}. {RERUN_HINT}").into());
        }
    } else {
        output::print_stderr(&format!(
            "keyrum: a Region is below feature level {}, so multi-Region keys were resent but not reconciled; \
             upgrade or remove its older nodes, and run this command again",
            Feature::Reconciliation.level()
        ))
    }
    Ok(failures)
}

/// Merges the identities into their home Region, and returns that Region, unless there is none or it is unreachable.
async fn merge_identities(reconciler: &Reconciler, first_region: &Region) -> Result<Option<Region>, Failure> {
    let home = reconciler.identity_home(first_region).await?;
    let home = home.filter(|home| reconciler.regions.contains_key(home));
    if let Some(home) = &home {
        for line in reconciler.merge_identities(home).await? {
            reconciler.report(line)?;
        }
    }
    Ok(home)
}

/// Returns the pairs of Regions whose replication must resume, starting with those of `region`.
async fn pairs_to_reconnect(
    reconciler: &Reconciler,
    region: &Region,
    lowest_feature_level: u32,
) -> Result<Vec<(Region, Region)>, Failure> {
    let others = reconciler.regions.keys().filter(|other| *other != region);
    let mut pairs: Vec<_> = others.map(|other| (region.clone(), other.clone())).collect();
    // Keys can be reconciled only once all messages flow, so also reconnect every other Region that has lost writes.
    if Feature::IdentityMerge.applies_at(lowest_feature_level) {
        for (lost, other) in reconciler.unreconciled_pairs().await? {
            if lost != *region && other != *region && !pairs.contains(&(other.clone(), lost.clone())) {
                pairs.push((lost, other));
            }
        }
    }
    Ok(pairs)
}

/// Resumes the replication between each pair of Regions, and returns the failures. If a pair fails, its second Region
/// is removed from the reconciler.
async fn reconnect(
    reconciler: &mut Reconciler,
    pairs: &[(Region, Region)],
    resend_keys: bool,
) -> Result<Vec<Failure>, Failure> {
    let mut failures = Vec::new();
    for (region, other) in pairs {
        if ![region, other].iter().all(|end| reconciler.regions.contains_key(end)) {
            continue;
        }
        match reconciler.reconnect(region, other, resend_keys).await {
            Ok(()) => reconciler.report(format_args!("replication between {region} and {other} has resumed"))?,
            Err(cause) => {
                failures.push(not_resumed_error(region, other, &cause));
                reconciler.regions.remove(other);
            }
        }
    }
    Ok(failures)
}

/// Restores the fences against removed Regions, resends the identities, waits for all messages, and reconciles the
/// multi-Region keys.
async fn reconcile_keys(reconciler: Reconciler, first_region: &Region, home: Option<Region>) -> Result<(), Failure> {
    reconciler.fence(first_region).await?;
    if let Some(home) = home.filter(|home| reconciler.regions.contains_key(home)) {
        reconciler.resend_identities(&home).await?;
    }
    reconciler.drain(|_| true).await?;
    let outcome = reconciler.reconcile().await?;
    if outcome.repaired.is_empty() {
        reconciler.report("no multi-Region key was changed")?
    } else {
        reconciler.report(format_args!("reconciled these multi-Region keys: {}", list_keys(&outcome.repaired)))?
    }
    region_removal::check_finished(&outcome)
}
