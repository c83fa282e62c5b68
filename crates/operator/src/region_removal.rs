//! `keyrum cluster remove-region`: removes Regions permanently, whether they are still running or lost.
//!
//! 1. A running Region is *drained*: it rejects writes and delivers its outstanding messages. Only now is the loss
//!    certain. If it exceeds the preview that the operator confirmed, the drain is canceled.
//! 2. Every remaining Region *fences* it, by committing a log entry after which it accepts no messages from that
//!    Region.
//! 3. The multi-Region keys are reconciled, and the identities move to a new *home Region*, the only Region that
//!    accepts changes to them, if necessary.
//! 4. The Region is removed from `cluster.json`.
//!
//! Every step is idempotent, so running the command again finishes an interrupted removal.
//!
//! The `Reconciler` holds a client for each participating Region. A Region's *view* is its report of its own
//! state, in which `removed` lists the Regions that it has fenced. A Region that is being drained lists itself. The
//! cluster's *first* Region is the default home Region.

mod preview;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use keyrum_control::ControlError;
use keyrum_control::controller::LocalCluster;
use keyrum_control::discovery::RunningCluster;
use keyrum_control::membership::multi_host;
use keyrum_control::recovery::backup::responding_nodes;
use keyrum_control::recovery::reconcile::{ReconcileOutcome, Reconciler, list_keys};
use keyrum_control::region_client::{RegionClient, serving_regions};
use keyrum_control::supervisor::protocol::Request;
use keyrum_node::data::{DataDir, is_locked};
use keyrum_state::Feature;
use keyrum_state::recovery::{RecoveryStep, RegionView};
use keyrum_terminal::{output, prompt};
use keyrum_types::Region;
use keyrum_types::planted::{self, Bug};
use tokio::time::{Instant, sleep, timeout};

use crate::{Failure, join_names};
use preview::AffectedKeys;

const COMMAND: &str = "cluster remove-region";

/// How long a removal waits for another one to cancel its drain.
const OTHER_DRAIN_WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The parameters of a Region removal.
pub struct Removal {
    /// The cluster's data directory.
    pub directory: PathBuf,
    /// The Regions to remove.
    pub regions: BTreeSet<Region>,
    /// Whether the operator attests that their nodes are stopped permanently.
    pub is_lost: bool,
    /// The preferred Region for the new primary of a key that loses its primary, if the key has a replica there.
    pub promote: Option<Region>,
    /// Whether the operator has already confirmed the removal.
    pub is_confirmed: bool,
}

/// A removal that has passed its checks.
struct RemovalPlan {
    reconciler: Reconciler,
    /// The cluster's first Region after the removal.
    first_region: Region,
    /// The remaining Regions whose own unfinished removal must be canceled first.
    drains_to_cancel: Vec<Region>,
}

fn unfinished_error(cause: impl std::fmt::Display) -> Failure {
    format!("the removal is unfinished: {cause}. Run the same command again to finish it").into()
}

/// Returns an error that also says that nothing was changed.
fn nothing_changed_error(problem: impl std::fmt::Display) -> Failure {
    format!("nothing was changed: {problem}").into()
}

/// Removes the Regions, after showing what will be lost.
pub async fn run(removal: &Removal) -> Result<(), Failure> {
    let data_dir = DataDir::read(&removal.directory)?;
    removal.check_names(&data_dir)?;
    let local = LocalCluster::at(data_dir.root().to_owned());
    let (mut turn, mut cluster) = match local.lock(COMMAND).await {
        Ok(locked) => locked,
        Err(error) if removal.is_lost && is_stopped(&data_dir, &error) => {
            return removal.deregister_while_stopped(&data_dir).await;
        }
        Err(error) => return Err(error.into()),
    };

    let mut plan = removal.prepare(&cluster).await?;
    let shown = AffectedKeys::find(&plan.reconciler, &removal.regions).await?;
    output::print(&preview::describe(&shown, removal, &plan.first_region)?)?;
    for region in &plan.drains_to_cancel {
        output::print(&format!(
            "- The unfinished removal of {region} is canceled, so that it accepts writes again.\n"
        ))?;
    }

    if !removal.is_confirmed {
        // Other commands may run while the question is open, so the checks are repeated afterwards.
        drop(turn);
        removal.confirm().await?;
        (turn, cluster) = local.lock(COMMAND).await?;
        plan = removal.prepare(&cluster).await?;
    }

    if !removal.drain_within_preview(&plan, &shown).await.map_err(unfinished_error)? {
        return Err(
            "the removal was stopped, because it would now lose more than you confirmed; review the new preview, \
                    and run the command again"
                .into(),
        );
    }
    fence_and_reconcile(plan.reconciler, &removal.regions, &plan.first_region).await.map_err(unfinished_error)?;
    removal.deregister(&cluster).await.map_err(unfinished_error)?;

    // A Region that has started on first use meanwhile may have exchanged messages with a removed one.
    if cluster.is_single_process() {
        let current = local.find_joined().await.map_err(unfinished_error)?;
        if current.order.iter().any(|region| !cluster.regions.contains_key(region)) {
            let plan = removal.prepare(&current).await.map_err(unfinished_error)?;
            fence_and_reconcile(plan.reconciler, &removal.regions, &plan.first_region)
                .await
                .map_err(unfinished_error)?;
        }
    }
    drop(turn);
    Ok(())
}

/// Drains and fences the Regions, reconciles the keys and moves the identities. `first_region` is the cluster's first
/// Region after the removal.
pub async fn remove(reconciler: Reconciler, regions: &BTreeSet<Region>, first_region: &Region) -> Result<(), Failure> {
    drain(&reconciler, regions, first_region).await?;
    fence_and_reconcile(reconciler, regions, first_region).await
}

/// Takes the steps of a removal that cannot be undone.
async fn fence_and_reconcile(
    mut reconciler: Reconciler,
    regions: &BTreeSet<Region>,
    first_region: &Region,
) -> Result<(), Failure> {
    reconciler.regions.retain(|region, _| !regions.contains(region));
    if reconciler.fence(first_region).await.is_err() {
        // The first Region rejects a fence during its own drain, which a later command on another host is about to cancel.
        let deadline = Instant::now() + OTHER_DRAIN_WAIT;
        while find_other_drain(&reconciler, regions).await?.is_some() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        reconciler.fence(first_region).await?;
    }
    for region in reconciler.regions.keys() {
        reconciler.report(format_args!("{region}: fenced {}", join_names(regions)))?;
    }
    let outcome = reconciler.reconcile().await?;
    reconciler.report(format_args!("multi-Region keys reconciled: {}", outcome.repaired.len()))?;
    check_finished(&outcome)?;
    if let Some(home) = reconciler.identity_home(first_region).await? {
        // The remaining Regions may have received different changes from a lost home.
        for line in reconciler.merge_identities(&home).await? {
            reconciler.report(line)?;
        }
        reconciler.resend_identities(&home).await?;
        reconciler.report(format_args!("{home} manages the identities"))?;
    }
    Ok(())
}

/// Makes the running Regions among those to remove reject writes, and waits for their messages.
async fn drain(reconciler: &Reconciler, regions: &BTreeSet<Region>, first_region: &Region) -> Result<(), Failure> {
    let views = reconciler.views().await?;
    for region in regions.iter().filter(|region| views.contains_key(region)) {
        // When a Region commits its own removal, it starts to reject writes.
        let step = RecoveryStep::RemoveRegion { region: region.clone(), first: first_region.clone() };
        reconciler.commit_step(region, step).await?;
        check_no_other_removal(reconciler, regions).await?;
        reconciler.report(format_args!("{region}: rejects writes; waiting for its messages to arrive"))?;
        // After an interruption, another Region may already have fenced this one. In that case it has been drained
        // before.
        if !is_fenced(&views, region) {
            let delivered = reconciler.drain_last_changes(region);
            if planted::is(Bug::DrainCutShort) {
                drop(timeout(Duration::from_millis(500), delivered).await);
            } else {
                delivered.await?;
            }
        }
        reconciler.report(format_args!("{region}: has delivered its messages"))?;
    }
    Ok(())
}

/// Cancels the drain and fails if another host has begun to remove a Region that the preview counted as remaining. Each
/// command commits its drain before this check, so at least one of two sees the other.
async fn check_no_other_removal(reconciler: &Reconciler, regions: &BTreeSet<Region>) -> Result<(), Failure> {
    let Some(other) = find_other_drain(reconciler, regions).await? else {
        return Ok(());
    };

    cancel_drains(reconciler, regions).await?;
    Err(format!("another command is removing {other}, so wait until that has ended").into())
}

/// Returns a Region that is being drained although it is not one of `regions`.
async fn find_other_drain(reconciler: &Reconciler, regions: &BTreeSet<Region>) -> Result<Option<Region>, Failure> {
    let mut remaining = reconciler.views().await?.into_iter().filter(|(region, _)| !regions.contains(region));
    Ok(remaining.find(|(region, view)| view.removed.contains(region)).map(|(region, _)| region))
}

/// Lets the Regions accept writes again. A Region that an earlier run has fenced cannot return.
async fn cancel_drains(reconciler: &Reconciler, regions: &BTreeSet<Region>) -> Result<(), Failure> {
    let views = reconciler.views().await?;
    for region in regions.iter().filter(|region| views.contains_key(region) && !is_fenced(&views, region)) {
        reconciler.commit_step(region, RecoveryStep::CancelDrain).await?;
        reconciler.report(format_args!("{region}: accepts writes again"))?;
    }
    Ok(())
}

/// Returns whether another Region has fenced `region`.
fn is_fenced(views: &BTreeMap<Region, RegionView>, region: &Region) -> bool {
    views.iter().any(|(other, view)| other != region && view.removed.contains(region))
}

/// Checks that every Region that the participants exchange messages with either participates or is removed already.
fn check_peers_known(cluster: &RunningCluster, views: &BTreeMap<Region, RegionView>) -> Result<(), Failure> {
    let recorded_as_removed = DataDir::read(cluster.directory())?.manifest().removed_regions.clone();
    for view in views.values() {
        let is_known = |peer: &&Region| {
            cluster.regions.contains_key(peer) || recorded_as_removed.contains(peer) || view.removed.contains(peer)
        };
        if let Some(peer) = view.channels.keys().find(|peer| !is_known(peer)) {
            return Err(nothing_changed_error(format_args!(
                "the cluster also has the Region {peer}, but no node that responds knows its addresses; start its nodes"
            )));
        }
    }
    Ok(())
}

/// Returns whether `error`, from the search for a running cluster, proves that the cluster is stopped. One host cannot
/// prove that for a multi-host cluster.
fn is_stopped(data_dir: &DataDir, error: &ControlError) -> bool {
    let is_absent = matches!(error, ControlError::NotRunning(_));
    is_absent && !data_dir.manifest().is_multi_host() && !is_locked(data_dir.root())
}

/// Fails if a key still needs repair.
pub(crate) fn check_finished(outcome: &ReconcileOutcome) -> Result<(), Failure> {
    if outcome.unfinished.is_empty() {
        Ok(())
    } else {
        Err(format!(
            "these multi-Region keys could not be reconciled, because they keep changing or a Region does not receive their \
             messages (see `keyrum cluster status`): {}",
            list_keys(&outcome.unfinished)
        )
        .into())
    }
}

impl Removal {
    /// Validates the Region names, and returns the cluster's first Region after the removal.
    fn check_names(&self, data_dir: &DataDir) -> Result<Region, Failure> {
        let manifest = data_dir.manifest();
        let is_known = |region: &Region| data_dir.region(region).is_some() || manifest.removed_regions.contains(region);
        if let Some(region) = self.regions.iter().find(|region| !is_known(region)) {
            return Err(nothing_changed_error(format_args!(
                "there is no Region {region}; the cluster has {}",
                manifest.describe_current()
            )));
        }
        let remains = |region: &Region| data_dir.region(region).is_some() && !self.regions.contains(region);
        if let Some(region) = self.promote.as_ref().filter(|region| !remains(region)) {
            return Err(nothing_changed_error(format_args!("--promote {region} is not one of the remaining Regions")));
        }
        let first_region = manifest.regions.iter().map(|region| &region.name).find(|region| remains(region));
        first_region.cloned().ok_or_else(|| nothing_changed_error("a cluster needs at least one Region"))
    }

    /// Drains the Regions, and returns whether the removal may continue. If the loss has grown since it was `shown`,
    /// prints it, and cancels the drain unless `--yes` was passed.
    async fn drain_within_preview(&self, plan: &RemovalPlan, shown: &AffectedKeys) -> Result<bool, Failure> {
        let RemovalPlan { reconciler, first_region, drains_to_cancel } = plan;
        for region in drains_to_cancel {
            reconciler.commit_step(region, RecoveryStep::CancelDrain).await?;
        }
        drain(reconciler, &self.regions, first_region).await?;

        let affected = AffectedKeys::find(reconciler, &self.regions).await?;
        if !affected.exceeds(shown) {
            return Ok(true);
        }
        output::print(&format!("The loss has grown. {}", preview::describe(&affected, self, first_region)?))?;
        if self.is_confirmed {
            return Ok(true);
        }

        cancel_drains(reconciler, &self.regions).await?;
        Ok(false)
    }

    /// Connects to the participating Regions, and checks that the removal can finish.
    async fn prepare(&self, cluster: &RunningCluster) -> Result<RemovalPlan, Failure> {
        let first_region = self.check_names(&DataDir::read(cluster.directory())?)?;
        let mut reconciler =
            Reconciler { removed: self.regions.clone(), preferred: self.promote.clone(), ..Reconciler::default() };
        // Unless the nodes are standalone, a supervisor process runs them. Have it validate the removal without
        // performing it.
        if !cluster.is_standalone() {
            for region in self.regions.iter().cloned() {
                cluster.execute(Request::RemoveRegion { region, check: true }).await?;
            }
        }

        // With --lost, no node of the Regions to remove may respond.
        let mut running = responding_nodes(cluster).await.into_keys();
        if let Some(node) = running.find(|node| self.is_lost && self.regions.contains(&node.region)) {
            return Err(nothing_changed_error(format_args!(
                "{node} responds, so its Region is not lost. Omit --lost to drain the Region, or \
                 stop all of its nodes first"
            )));
        }

        reconciler.regions = self.find_participants(cluster).await?;
        let views = reconciler.views().await?;
        // A Region that has lost writes must be reconciled first, because a Region to be removed may hold the only copy
        // of the lost key material and revocations.
        if let Some(region) =
            reconciler.regions_awaiting_reconciliation().await?.iter().find(|region| !is_fenced(&views, region))
        {
            return Err(nothing_changed_error(format_args!(
                "{region} has lost writes that another Region has seen; run `keyrum cluster reconcile {region}` first"
            )));
        }
        check_peers_known(cluster, &views)?;

        // Account for earlier removals, which may be finished or interrupted.
        let mut drains_to_cancel = Vec::new();
        for removed in views.values().flat_map(|view| &view.removed) {
            if !cluster.regions.contains_key(removed) || self.regions.contains(removed) {
                reconciler.removed.insert(removed.clone());
            } else if self.is_lost && !is_fenced(&views, removed) {
                // Cancel the unfinished removal of this Region, because it may be the only Region that is left.
                drains_to_cancel.push(removed.clone());
            } else {
                return Err(nothing_changed_error(format_args!(
                    "the removal of {removed} is unfinished; name that Region too"
                )));
            }
        }
        Ok(RemovalPlan { reconciler, first_region, drains_to_cancel })
    }

    /// Returns a client for each participating Region. All Regions except the lost ones participate, and each needs a
    /// leader.
    async fn find_participants(&self, cluster: &RunningCluster) -> Result<BTreeMap<Region, RegionClient>, Failure> {
        let mut participants = BTreeMap::new();
        let participates = |region: &Region| !self.is_lost || !self.regions.contains(region);
        for (region, client) in serving_regions(cluster, participates).await {
            let advice = "If that Region is permanently lost, stop its nodes, and remove it with --lost";
            let client = client.map_err(|cause| nothing_changed_error(format_args!("{cause}. {advice}")))?;
            // The feature level selects a Region's state machine rules. Identities can be merged only from this level
            // on.
            if !Feature::IdentityMerge.applies_at(client.status().await?.feature_level) {
                return Err(nothing_changed_error(format_args!(
                    "{region} is below feature level {}; upgrade its nodes, and remove those that are lost",
                    Feature::IdentityMerge.level()
                )));
            }
            participants.insert(region, client);
        }
        Ok(participants)
    }

    /// Prompts the operator for confirmation, unless `--yes` was passed. Fails if the removal is not confirmed.
    async fn confirm(&self) -> Result<(), Failure> {
        if self.is_confirmed {
            return Ok(());
        }
        if !io::stdin().is_terminal() {
            return Err(nothing_changed_error(
                "there is no terminal to ask for confirmation; pass --yes to remove the Region",
            ));
        }
        if prompt::confirm(&format!("To remove {} permanently, type yes:", join_names(&self.regions))).await? {
            Ok(())
        } else {
            Err(nothing_changed_error("the removal was not confirmed"))
        }
    }

    /// Removes the Regions from `cluster.json`, which makes their nodes exit, and notifies the other hosts.
    async fn deregister(&self, cluster: &RunningCluster) -> Result<(), Failure> {
        let root = cluster.directory();
        for region in self.regions.iter().cloned() {
            if cluster.is_standalone() {
                drop(DataDir::record_region_removed(root, &region)?)
            } else {
                drop(cluster.execute(Request::RemoveRegion { region, check: false }).await?)
            }
        }

        output::print(&format!(
            "removed {}. Its nodes exit, and its name cannot be used again. Its directory in each data directory still has \
             its keys, and may be their only copy. Keep it while any ciphertext needs them\n",
            join_names(&self.regions)
        ))?;

        if cluster.is_multi_host() {
            let unreachable = multi_host::broadcast_nodes(cluster, &DataDir::read(root)?).await;
            if !unreachable.is_empty() {
                let unreachable = multi_host::format_nodes(&unreachable);
                output::print(&format!(
                    "These nodes do not respond, and learn of the removal when they are back: {unreachable}\n"
                ))?;
            }
        }
        Ok(())
    }

    /// Removes the Regions from the `cluster.json` of a stopped single-host cluster. Such a cluster does not start
    /// while a Region's data is lost, so this step must come before the others.
    async fn deregister_while_stopped(&self, data_dir: &DataDir) -> Result<(), Failure> {
        output::print(&format!(
            "The cluster is not running. The keys that exist only in {} will be lost.\n",
            join_names(&self.regions)
        ))?;
        self.confirm().await?;
        for region in &self.regions {
            DataDir::record_region_removed(data_dir.root(), region)?;
        }
        Ok(output::print(&format!(
            "The cluster now starts without {}. Start it, and run the same command again to finish the removal\n",
            join_names(&self.regions)
        ))?)
    }
}
