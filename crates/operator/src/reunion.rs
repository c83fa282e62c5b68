//! `keyrum cluster reunite`: reconnects a Region that has lost a part of its log, and reconciles its multi-Region keys.

use keyrum_control::membership::leaders;
use keyrum_control::reconcile::{Reconciler, list_keys};
use keyrum_control::running::RunningCluster;
use keyrum_node::output;
use keyrum_state::RECOVERY_LEVEL;
use keyrum_types::Region;

use crate::{Failure, region_removal};

const RERUN: &str = "Fix the cause, and run the same command again to finish";

/// Reconnects the Region with each of the others that is reachable.
pub async fn run(cluster: RunningCluster, region: &Region) -> Result<(), Failure> {
    cluster.check_region(region)?;
    let (mut reconciler, mut failed) = (Reconciler::default(), Vec::<Failure>::new());
    let not_resumed = |other: &Region, cause: &dyn ToString| -> Failure {
        let cause = cause.to_string();
        format!("replication between {region} and {other} has not resumed: {cause}. {RERUN}").into()
    };
    for (other, leader) in leaders(&cluster, |_| true).await {
        match leader {
            Ok(leader) => drop(reconciler.regions.insert(other, leader)),
            Err(cause) if other == *region => {
                return Err(format!("nothing was changed: {cause}").into());
            }
            Err(cause) => failed.push(not_resumed(&other, &cause)),
        }
    }
    let mut can_reconcile = true;
    for admin in reconciler.regions.values() {
        can_reconcile &= admin.status().await?.feature_level >= Some(RECOVERY_LEVEL);
    }
    let others: Vec<Region> = reconciler
        .regions
        .keys()
        .filter(|other| *other != region)
        .cloned()
        .collect();
    for other in others {
        match reconciler.reconnect(region, &other, !can_reconcile).await {
            Ok(()) => output::print(&format!(
                "replication between {region} and {other} has resumed\n"
            ))?,
            Err(cause) => {
                failed.push(not_resumed(&other, &cause));
                reconciler.regions.remove(&other);
            }
        }
    }
    match can_reconcile {
        true => failed.extend(
            reconcile(reconciler, &cluster.order)
                .await
                .err()
                .map(|cause| format!("{cause}. {RERUN}").into()),
        ),
        false => output::remark(&format!(
            "keyrum: a Region is below feature level {RECOVERY_LEVEL}, so multi-Region keys were resent but not reconciled; \
             upgrade or remove its older nodes, and run this command again"
        )),
    }
    output::print(&format!(
        "Writes that {region} lost and that no other Region received remain lost. Review the keys and identities \
         that changed around the time of the loss; docs/guides/recovery.md lists what may differ\n"
    ))?;
    crate::conclude(failed)
}

async fn reconcile(mut reconciler: Reconciler, order: &[Region]) -> Result<(), Failure> {
    // The Region may have lost its fence against a Region that was removed.
    let removed = reconciler
        .views()
        .await?
        .into_values()
        .flat_map(|view| view.removed);
    reconciler.removed = removed.filter(|removed| !order.contains(removed)).collect();
    reconciler.fence(&order[0]).await?;
    reconciler.drain(|_| true).await?;
    let outcome = reconciler.reconcile().await?;
    match outcome.repaired.is_empty() {
        true => output::print("no multi-Region key was changed\n")?,
        false => output::print(&format!(
            "reconciled these multi-Region keys: {}\n",
            list_keys(&outcome.repaired)
        ))?,
    }
    region_removal::check_finished(&outcome)
}
