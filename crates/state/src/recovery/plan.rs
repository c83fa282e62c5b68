//! Decides from the Regions' views of a key whether its family needs repair, and what the next steps are.
//!
//! [`Family`](crate::Family) defines the terms for a multi-Region key.
//!
//! The repair, called a *reconciliation*, has two phases. First every member *yields* at a new epoch: it gives up its
//! role, and sends its material to the future primary. Once that member has all material, it *leads*: it becomes the
//! primary, and sends the merged definition to the others.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use keyrum_types::{KeyState, MaterialId, Region};

use super::view::{KeyView, MemberView};
use crate::data::family::{RosterEntry, Transition};
use crate::data::recovery::FamilyStep;

/// Plans the repair of a multi-Region key from the Regions' views of one key ID.
pub struct RepairPlanner<'s> {
    /// The key's view in every reachable Region.
    pub views: &'s BTreeMap<Region, KeyView>,
    /// The removed Regions. Before a step is taken, every reachable Region must have stopped exchanging messages with
    /// them.
    pub removed: &'s BTreeSet<Region>,
    /// The Region to promote if the primary is gone.
    pub preferred: Option<&'s Region>,
    /// Whether two consecutive readings of the views were equal, so that no message passed between the Regions unseen.
    pub is_steady: bool,
}

/// The next action for a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RepairPlan {
    /// The key needs no repair.
    Consistent,
    /// Messages are still in flight. Wait for them, and plan again.
    InFlight,
    /// Nothing can be done until the primary's Region is reachable.
    Blocked,
    /// Commit these steps in their Regions, in any order, and plan again.
    Repair(FamilyProblem, Vec<(Region, FamilyStep)>),
}

/// The reason why a family needs repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FamilyProblem {
    /// The family has a member in a removed Region.
    RegionRemoved,
    /// A reconciliation has started but not finished.
    Unfinished,
    /// The members disagree on the primary Region.
    Primaries,
    /// The members have different material.
    Material,
    /// The members have different definitions, or a member is missing.
    Members,
    /// A member waits for a message that no Region will send.
    Stuck,
}

impl fmt::Display for FamilyProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::RegionRemoved => "it still lists a removed Region",
            Self::Unfinished => "its reconciliation is unfinished, so it has no primary",
            Self::Primaries => "its Regions disagree on the primary",
            Self::Material => "its Regions have different key material",
            Self::Members => "its Regions disagree on its replicas or settings",
            Self::Stuck => "it is stuck in a replication, a rotation or a change of the primary",
        })
    }
}

/// The reachable members of one family.
struct Members<'s> {
    planner: &'s RepairPlanner<'s>,
    by_region: BTreeMap<&'s Region, &'s MemberView>,
    /// The member with the highest stamp.
    newest: &'s MemberView,
}

impl RepairPlanner<'_> {
    /// Returns the plan for the first family with this key ID that is not consistent.
    pub fn plan(&self) -> RepairPlan {
        let members = || self.views.iter().filter_map(|(region, view)| Some((region, view.member.as_ref()?)));
        // Plan for each member's family in turn.
        let plans = members().map(|(region, member)| {
            let by_region: BTreeMap<_, _> = members().filter(|other| are_related((region, member), *other)).collect();
            let newest = by_region.values().copied().max_by_key(|related| related.family.stamp).unwrap_or(member);
            let family = Members { planner: self, by_region, newest };
            family.plan()
        });
        plans.into_iter().find(|plan| *plan != RepairPlan::Consistent).unwrap_or(RepairPlan::Consistent)
    }

    fn is_reachable(&self, region: &Region) -> bool {
        self.views.contains_key(region)
    }

    /// Returns whether no message about the key is queued for a reachable Region or in flight.
    fn is_quiescent(&self) -> bool {
        let mut targets = self.views.values().flat_map(|view| &view.sending_to);
        self.is_steady && !targets.any(|to| self.is_reachable(to))
    }
}

/// Returns whether two members belong to the same family. Callers can choose key IDs, so unrelated keys can share one.
/// Families from early versions have no family ID, so one member's roster must list the other.
fn are_related((one_region, one): (&Region, &MemberView), (other_region, other): (&Region, &MemberView)) -> bool {
    let (one, other) = (&one.family, &other.family);
    let is_listed = one.roster.contains_key(other_region) || other.roster.contains_key(one_region);
    one.stamp.family_id() == other.stamp.family_id() && (one.stamp.family_id() != 0 || is_listed)
}

impl MemberView {
    fn held_material_ids(&self) -> impl Iterator<Item = &MaterialId> {
        self.materials.iter().chain(&self.pending)
    }

    fn incarnations(&self) -> impl Iterator<Item = (&Region, crate::Stamp)> {
        self.family.roster.iter().map(|(region, entry)| (region, entry.incarnation))
    }
}

impl<'s> Members<'s> {
    /// Returns the next action for this family: it continues a reconciliation in progress if possible, and otherwise
    /// starts a new one.
    fn plan(&self) -> RepairPlan {
        let Some(problem) = self.problem() else {
            return RepairPlan::Consistent;
        };
        let primary = &self.newest.family.primary;
        if !self.planner.is_reachable(primary) && !self.planner.removed.contains(primary) {
            return RepairPlan::Blocked;
        }
        if problem == FamilyProblem::Unfinished
            && let Some(steps) = self.continue_reconciliation()
        {
            return RepairPlan::Repair(problem, steps);
        }
        // A message in flight may still resolve the problem, unless the problem is a removed Region.
        if problem != FamilyProblem::RegionRemoved && !self.planner.is_quiescent() {
            return RepairPlan::InFlight;
        }
        let epoch = self.newest.family.stamp.epoch + 1;
        RepairPlan::Repair(problem, yield_steps(self.by_region.keys().copied(), self.choose_primary(), epoch))
    }

    /// Returns the family's most serious problem, or `None` if it is consistent.
    fn problem(&self) -> Option<FamilyProblem> {
        let (newest, planner) = (self.newest, self.planner);
        let any_member = |test: &dyn Fn(&MemberView) -> bool| self.by_region.values().any(|member| test(member));
        let rotation_period = |member: &MemberView| member.automatic.map(|automatic| automatic.period);
        let has_other_definition = |member: &MemberView| {
            member.family.stamp != newest.family.stamp
                || !member.incarnations().eq(newest.incarnations())
                || rotation_period(member) != rotation_period(newest)
                || member.shared_hash.zip(newest.shared_hash).is_some_and(|(own, newest)| own != newest)
        };
        let listed_members = newest.incarnations().filter(|(region, _)| planner.is_reachable(region));
        let actual_members = self.by_region.iter().map(|(region, member)| (*region, member.family.incarnation));
        let has_other_material = |member: &MemberView| {
            !member.held_material_ids().eq(newest.held_material_ids()) || member.pending != newest.pending
        };
        let is_removed = |region: &Region| planner.removed.contains(region);

        if newest.family.is_recovering() {
            Some(FamilyProblem::Unfinished)
        } else if newest.family.roster.keys().any(is_removed) {
            Some(FamilyProblem::RegionRemoved)
        } else if any_member(&|member| member.family.primary != newest.family.primary) {
            Some(FamilyProblem::Primaries)
        } else if any_member(&has_other_material) {
            Some(FamilyProblem::Material)
        } else if any_member(&has_other_definition) || !listed_members.eq(actual_members) {
            Some(FamilyProblem::Members)
        } else if planner.is_reachable(&newest.family.primary) && any_member(&|member| self.is_waiting(member)) {
            Some(FamilyProblem::Stuck)
        } else {
            None
        }
    }

    /// Returns whether a member is in a transient state that no unreachable Region explains.
    fn is_waiting(&self, member: &MemberView) -> bool {
        let is_reachable = |region: &Region| self.planner.is_reachable(region);
        match &member.family.transition {
            Transition::Requested { to, .. } => is_reachable(to) || self.planner.removed.contains(to),
            Transition::Settled => {
                // Without replicas, a rotation needs no message: the leader completes it after its wait.
                let roster = &member.family.roster;
                let is_rotating = member.pending.is_some() && roster.len() > 1 && roster.keys().all(is_reachable);
                is_rotating || matches!(member.state, KeyState::Creating | KeyState::Updating)
            }
            Transition::Reserved { .. } | Transition::SteppedDown | Transition::Recovering { .. } => true,
        }
    }

    /// Returns the next steps of the reconciliation in progress, or `None` if it has to wait or to start over.
    fn continue_reconciliation(&self) -> Option<Vec<(Region, FamilyStep)>> {
        let newest = &self.newest.family;
        let (primary, epoch) = (&newest.primary, newest.stamp.epoch);
        // A rival is a member that has yielded to a different Region at the same epoch.
        let is_rival = |member: &&MemberView| member.family.stamp == newest.stamp && member.family.primary != *primary;
        if !self.can_lead(primary) || self.by_region.values().any(is_rival) {
            return None;
        }
        let behind = self.by_region.iter().filter(|(_, member)| member.family.stamp < newest.stamp);
        let steps = yield_steps(behind.map(|(region, _)| *region), primary, epoch);
        if !steps.is_empty() {
            return Some(steps);
        }
        // All members have yielded. The future primary can lead once it has received all of their material.
        let primary_material_ids: BTreeSet<_> = self.by_region.get(primary)?.held_material_ids().collect();
        let mut all_material_ids = self.by_region.values().flat_map(|member| member.held_material_ids());
        let most_recent_member = self.by_region.values().max_by_key(|member| member.family.last_written())?;
        let lead = FamilyStep::Lead { epoch, roster: self.roster(), automatic: most_recent_member.automatic };
        all_material_ids.all(|id| primary_material_ids.contains(id)).then(|| vec![(primary.clone(), lead)])
    }

    /// Returns the new roster: the members, and the replicas that any member expects. No material counts as confirmed,
    /// so each is sent all material. A Region that has deleted its replica reports that in response.
    fn roster(&self) -> BTreeMap<Region, RosterEntry> {
        let listed = self.by_region.values().flat_map(|member| member.family.roster.iter());
        let mut listed: Vec<_> = listed.filter(|(region, _)| !self.planner.removed.contains(region)).collect();
        // If several entries name one Region, the newest incarnation comes last and wins in the map.
        listed.sort_by_key(|(_, entry)| entry.incarnation);
        let unconfirmed_entry = |(region, entry): (&Region, &RosterEntry)| {
            let member = self.by_region.get(region);
            let entry = RosterEntry {
                incarnation: member.map_or(entry.incarnation, |member| member.family.incarnation),
                confirmed: BTreeSet::new(),
                initial_settings: if member.is_none() { entry.initial_settings.clone() } else { None },
            };
            (region.clone(), entry)
        };
        listed.into_iter().map(unconfirmed_entry).collect()
    }

    /// Returns whether a Region can become the primary Region: it has a member, or it has lost (not deleted) one that
    /// the others can recreate.
    fn can_lead(&self, region: &Region) -> bool {
        let family_id = self.newest.family.stamp.family_id();
        let has_lost_member = |view: &KeyView| {
            view.member.is_none()
                && view.tombstones.iter().all(|tombstone| tombstone.family_id() != family_id)
                && self.by_region.values().all(|member| member.family.roster.contains_key(region))
        };
        self.by_region.contains_key(region) || self.planner.views.get(region).is_some_and(has_lost_member)
    }

    /// Chooses the future primary Region. It prefers a replica that has accepted an UpdatePrimaryRegion request, then
    /// the current primary, then a replica that is not pending deletion, and among those the operator's preferred
    /// Region.
    fn choose_primary(&self) -> &'s Region {
        let newest = &self.newest.family;
        let has_accepted = |member: &MemberView| {
            matches!(member.family.transition, Transition::Reserved { .. }) && member.family.stamp == newest.stamp
        };
        if let Some((target, _)) = self.by_region.iter().find(|(_, member)| has_accepted(member)) {
            return target;
        }
        if self.can_lead(&newest.primary) {
            return &newest.primary;
        }
        // `max_by_key` returns the last maximum, so `rev` breaks ties in favor of the first Region by name.
        let best = self.by_region.iter().rev().max_by_key(|(region, member)| {
            (member.state != KeyState::PendingDeletion, self.planner.preferred == Some(**region))
        });
        best.map_or(&newest.primary, |(region, _)| region)
    }
}

/// Returns a `Yield` step for each of `regions`.
fn yield_steps<'r>(regions: impl Iterator<Item = &'r Region>, to: &Region, epoch: u64) -> Vec<(Region, FamilyStep)> {
    regions.map(|region| (region.clone(), FamilyStep::Yield { to: to.clone(), epoch })).collect()
}
