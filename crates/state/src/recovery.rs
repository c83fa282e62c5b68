//! Recovery across Regions: reconciling multi-Region keys and identities after a Region has lost part of its log, and
//! removing a Region.
//!
//! An operator's command reads a view of each Region, gets the next steps from [`RepairPlanner::plan`], commits those,
//! and repeats. It keeps no state of its own, so it can be interrupted and rerun at any point.
//!
//! [`Family`](crate::Family) defines the terms for a multi-Region key. The identities' *home* is the only Region that
//! may change accounts, users and roles. A Region that has recorded its own removal is *draining*, and rejects callers'
//! writes. In a removal, `first` is the cluster's default Region afterwards.

pub(crate) mod log_loss;
mod plan;
mod view;

use std::collections::BTreeSet;

use keyrum_types::{Region, UnixMillis};

use crate::data::identity::IdentityReplicationState;
use crate::data::row::{Row, RowName};
use crate::identity::catch_up;
use crate::{Event, Feature, Outcome, Refusal, State, identity, multi_region};

pub use crate::data::recovery::{FAMILY_STEPS_MAX, FamilyStep, RecoveryStep};
pub use crate::identity::revisions_checksum;
pub use log_loss::{REVISIONS_SKIPPED, log_loss_commands};
pub use plan::{FamilyProblem, RepairPlan, RepairPlanner};
pub use view::{
    IdentitiesView, IdentityVersion, IdentityVersions, KEY_VIEWS_MAX, KeyQuery, KeyView, MemberView, RegionView,
};

/// Fails if `region` has been removed from the cluster.
pub(crate) fn require_not_removed(state: &State, region: &Region) -> Result<(), Refusal> {
    if state.is_removed(region) { Err(Refusal::RegionRemoved { region: region.clone() }) } else { Ok(()) }
}

/// Decides the `Recover` command, which performs one step of a recovery procedure.
pub(crate) fn decide(state: &State, step: &RecoveryStep, at: UnixMillis) -> Outcome {
    // `RecordLogLoss` is allowed at every feature level. A Region that is restored from one surviving node must record
    // the loss before it raises its level, because raising the level can queue messages.
    let needed = step.level();
    if state.feature_level() < needed && !matches!(step, RecoveryStep::RecordLogLoss(_)) {
        return Err(Refusal::FeatureLevelTooLow { needed });
    }

    // The home Region resends the identities at every `MoveIdentities` step, because the other Regions ignored its
    // messages until they had applied the step too.
    let must_resend = |home: &Region| home == state.region() && state.has(Feature::IdentityMerge);
    Ok(match step {
        RecoveryStep::RemoveRegion { region, .. } if state.is_removed(region) => Vec::new(),
        RecoveryStep::RemoveRegion { region, first } => {
            require_not_removed(state, first)?;
            vec![Event::RegionRemoved { region: region.clone(), first: first.clone() }]
        }
        // There is nothing to move if this Region has no identities, or if the home is already the requested one.
        RecoveryStep::MoveIdentities { home, .. }
            if state
                .identity_replication()
                .is_none_or(|replication| replication.home == *home && !must_resend(home)) =>
        {
            Vec::new()
        }
        RecoveryStep::MoveIdentities { home, others, forget } => {
            require_not_removed(state, home)?;
            vec![Event::IdentitiesMoved {
                home: home.clone(),
                others: others.iter().cloned().collect(),
                forgotten: forget.clone(),
            }]
        }
        RecoveryStep::CancelDrain if state.is_removed(state.region()) => vec![Event::DrainCanceled],
        RecoveryStep::CancelDrain => Vec::new(),
        RecoveryStep::RecordLogLoss(others) => record_log_loss(state, others),
        RecoveryStep::MergeIdentities { from, versions } => identity::merge(state, from, versions),
        RecoveryStep::StageIdentities { from, versions, is_first } => identity::stage_merge(from, versions, *is_first),
        RecoveryStep::MergeStagedIdentities { from, checksum } => identity::merge_staged(state, from, *checksum)?,
        RecoveryStep::CompleteUpgrade(level) => {
            let is_complete = state.upgraded_from().is_some() && *level >= state.feature_level();
            if is_complete { vec![Event::UpgradeCompleted] } else { Vec::new() }
        }
        RecoveryStep::CompleteJoin if state.is_new_region() => vec![Event::JoinCompleted],
        RecoveryStep::CompleteJoin => Vec::new(),
        RecoveryStep::Families(steps) => {
            let steps = steps.iter().take(FAMILY_STEPS_MAX);
            steps.flat_map(|(key, step)| multi_region::decide_family_step(state, *key, step, at)).collect()
        }
    })
}

/// Records a log loss toward those of `others` that are still other Regions of the cluster.
fn record_log_loss(state: &State, others: &BTreeSet<Region>) -> Vec<Event> {
    let others = others.iter().filter(|other| *other != state.region() && !state.is_removed(other));
    let others: Vec<Region> = others.cloned().collect();
    if others.is_empty() { Vec::new() } else { vec![Event::LogLossRecorded { others }] }
}

/// Applies a recovery event to the state.
pub(crate) fn evolve(state: &mut State, event: &Event) {
    match event {
        Event::RegionRemoved { region, first } => {
            state.put(Row::RemovedRegion { region: region.clone(), first: first.clone() });
            log_loss::resolve(state, region);
            catch_up::end(state, region);
            let queued: Vec<u64> = state.outbox(region).map(|(number, _)| number).collect();
            for number in queued {
                state.remove(RowName::QueuedMessage(region, number));
            }
            if let Some(mut replication) = state.identity_replication().cloned() {
                replication.subscribers.remove(region);
                state.put(Row::IdentityReplication(replication));
            }
        }
        Event::IdentitiesMoved { home, others, forgotten } => {
            for name in forgotten {
                state.remove(RowName::Identity(name));
            }

            // Only the home Region has subscribers, the Regions to which it sends updates.
            let subscribers = if home == state.region() { others.iter().cloned().collect() } else { BTreeSet::new() };
            let revision = state.identity_replication().map_or(0, |replication| replication.revision);
            state.put(Row::IdentityReplication(IdentityReplicationState { home: home.clone(), revision, subscribers }));

            // Another Region gets this event only if its home changes, and has ignored the new home's messages so far.
            catch_up::await_full_copy(state, home);
            identity::resend(state, others);
            if home == state.region() {
                state.remove(RowName::NewRegion);
                // An interrupted merge may have left staged versions.
                for other in others {
                    catch_up::end(state, other);
                }
            }
            if state.log_loss().is_none() {
                state.remove(RowName::IncompleteTombstones);
            }
        }
        Event::LogLossRecorded { others } => log_loss::record(state, others),
        Event::UpgradeCompleted => state.remove(RowName::UpgradedFrom),
        Event::JoinCompleted => state.remove(RowName::NewRegion),
        Event::DrainCanceled => {
            let own_region = state.region().clone();
            state.remove(RowName::RemovedRegion(&own_region));
        }
        other => unreachable!("not a recovery event: {other:?}"),
    }
}
