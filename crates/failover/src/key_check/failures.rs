//! Explains and records the attempts that no survivor serves, which is the third step of a [`KeyCheck`].

use std::collections::BTreeSet;
use std::rc::Rc;

use keyrum_authz::PrincipalKind;
use keyrum_types::{GrantOperation, Region, resource_of};

use super::{KeyCheck, KeyTally};
use crate::attempt::{Attempt, Survivor};
use crate::cohorts::Representative;
use crate::compare::{Cache, Decision};
use crate::diagnose::access::{Causes, Denial, missing_identity};
use crate::diagnose::doubt::{near_miss_of_unknown_principal, places_behind, undecided, unknown_principal_remark};
use crate::diagnose::key::{no_replica, require_alias, wrong_alias};
use crate::diagnose::standby::{self, Twin};
use crate::doubt::Doubt;
use crate::findings::{Diagnosis, Failure, Fix, Remark, unreachable};
use crate::flag::Flag;
use crate::footnotes::Footnotes;
use crate::gaps::{self, Excuse};
use crate::kind::Kind;
use crate::notes::{Gap, GapKind};
use crate::operations::Operations;
use crate::place::Place;
use crate::probe::Probe;
use crate::report::Cause;
use crate::resource_grants;
use crate::side::Side;
use crate::site::Actor;
use crate::unknown_values::Denied;

const UNNAMED_ROLE_REMARK: &str = "role/any-unnamed stands for the roles of its account that Keyrum does not have.";

/// Why an attempt fails, or cannot be decided.
struct Explanation<'a> {
    /// The side whose principal the finding names.
    side: &'a Side<'a>,
    causes: Causes,
    /// The request, if it is certain to fail.
    failing_probe: Option<Probe>,
}

impl<'a> Explanation<'a> {
    fn without_example(side: &'a Side<'a>, diagnosis: Diagnosis) -> Self {
        Self { side, causes: vec![(diagnosis, None)], failing_probe: None }
    }
}

impl<'s> KeyCheck<'s> {
    /// Records the causes of the attempts that no survivor is known to serve, except for those *accepted* with a flag
    /// such as `--accept-key`.
    pub(super) fn add_failures(&self, attempts: &[Attempt<'_>], best: Option<&Survivor<'_>>, tally: &mut KeyTally<'_>) {
        let mut reported_classes = BTreeSet::new();
        let mut split_cohorts = BTreeSet::new();
        for attempt in attempts {
            let actor = &attempt.comparison.lost.actor;
            if self.survivors.iter().any(|survivor| attempt.is_served_by(survivor)) {
                continue;
            }
            if self.accept_attempt(attempt, tally) {
                continue;
            }

            if let Some(unknown) = self.survivors.iter().find_map(|survivor| self.may_serve(attempt, survivor)) {
                unknown.into_iter().for_each(|gap| self.add_gap(gap, tally));
                continue;
            }

            let is_shared = if let Some(places) = self.accepted_doubts(attempt) {
                self.accept_policies(&Vec::from_iter(&places), tally);
                places.iter().all(is_shared_by_peers)
            } else {
                // Report a catch-all only if nothing has been reported yet for this principal and class of operations.
                // `Comparison::uses` lists a class's catch-alls last, so a real request takes precedence.
                let is_first_of_class = reported_classes.insert((actor.id, attempt.usage.operations.first()));
                if attempt.usage.is_catch_all && !is_first_of_class {
                    continue;
                }
                let explanation =
                    self.explain_undecided(attempt).unwrap_or_else(|| self.explain_failure(attempt, best));
                self.add_explanation(attempt, explanation, tally)
            };

            // If the cause or its fix is the principal's own, each of its peers has another one.
            if !is_shared && !attempt.peers.is_empty() && split_cohorts.insert(actor.id) {
                let peers = attempt.peers.iter().cloned().map(Representative::alone).collect();
                let principals = self.principals_with_uses(peers, tally.cache);
                self.add_failures(&self.attempts(&principals), best, tally);
            }
        }
    }

    /// Returns each side on which only doubts keep an attempt from succeeding, with those doubts.
    fn doubts<'a>(&self, attempt: &Attempt<'a>) -> Vec<(&'a Side<'a>, &'a [Doubt])> {
        let reached = self.survivors.iter().filter(|survivor| attempt.reaches(survivor));
        let decisions = reached.flat_map(|survivor| attempt.decisions(survivor));
        Vec::from_iter(decisions.filter_map(|(side, decision)| match decision {
            Decision::Undecided(doubts) => Some((side, doubts.as_slice())),
            _ => None,
        }))
    }

    /// Returns the places of the policies behind a doubt, if `--accept-gap` accepts them all.
    fn accepted_places(&self, attempt: &Attempt<'_>, side: &Side<'_>, doubt: &Doubt) -> Option<Vec<Place>> {
        let places = places_behind(&attempt.comparison.lost, side, attempt.usage.operations.first(), doubt);
        (!places.is_empty() && places.iter().all(|place| self.accepted_name(place).is_some())).then_some(places)
    }

    /// Returns the places of the policies that leave an attempt undecided on a survivor, if the user accepts them all.
    fn accepted_doubts(&self, attempt: &Attempt<'_>) -> Option<Vec<Place>> {
        if self.outage.selection.gap_selectors.is_empty() {
            return None;
        }

        let operation = attempt.usage.operations.first();
        self.doubts(attempt).into_iter().find_map(|(side, doubts)| {
            // A catch-all is undecided even if it is certain to be denied, but the flag must not hide that.
            if side.denies_every_request(operation) && !attempt.comparison.lost.denies_every_request(operation) {
                return None;
            }
            let places: Option<Vec<_>> = doubts.iter().map(|it| self.accepted_places(attempt, side, it)).collect();
            places.map(|places| places.concat())
        })
    }

    /// Replaces the failing attempts under resource grants with one note or one finding. If there are any, returns the
    /// Regions in which a service can create new grants.
    pub(super) fn settle_resource_grants(
        &self,
        attempts: &mut Vec<Attempt<'_>>,
        tally: &mut KeyTally<'_>,
    ) -> Option<Vec<&'s Region>> {
        let grant_count = self.lost.resource_grant_count;
        if grant_count == 0 {
            return None;
        }

        let survivor = self.survivors.iter().min_by_key(|it| it.obstacle.is_some())?;
        let mut failing = Vec::from_iter(attempts.extract_if(.., |attempt| {
            // A new grant would not override a Deny.
            attempt.uses_resource_grant()
                && !self.survivors.iter().any(|it| attempt.is_served_by(it) || attempt.is_explicitly_denied_by(it))
        }));
        // A service names a key by its ARN.
        failing.retain(|attempt| attempt.alias.is_none());
        if failing.is_empty() {
            return None;
        }

        let regions = self.regions_that_serve_create_grant();
        if !regions.is_empty() {
            tally.notes.resource_grants += grant_count;
            return Some(regions);
        }

        failing.retain(|attempt| !self.accept_attempt(attempt, tally));
        let is_certain = failing.iter().any(|attempt| self.explain_undecided(attempt).is_none());
        let cause = match &survivor.obstacle {
            Some(obstacle) if is_certain => obstacle.clone(),
            _ => resource_grants::diagnosis(survivor.regional.region(), is_certain),
        };
        for attempt in &failing {
            self.add_explanation(attempt, Explanation::without_example(&attempt.comparison.lost, cause.clone()), tally);
        }
        Some(regions)
    }

    /// Returns the Regions in which everyone who can create grants on the lost key can still do so.
    fn regions_that_serve_create_grant(&self) -> Vec<&'s Region> {
        let check = Self::new(self.outage, self.cohorts, self.lost.key, Operations::only(GrantOperation::CreateGrant));
        let mut creators = check.candidates();
        creators.retain(|creator| !self.outage.selection.accepts_principal(&creator.actor.name));
        let principals = check.principals_with_uses(creators, &mut Cache::default());
        let mut attempts = check.attempts(&principals);
        attempts.retain(|attempt| !attempt.uses_resource_grant());

        let serves = |survivor: &&Survivor<'_>| {
            !attempts.is_empty()
                && attempts.iter().all(|it| {
                    it.is_served_by(survivor) || (it.reaches(survivor) && check.accepted_doubts(it).is_some())
                })
        };
        self.survivors.iter().filter(serves).map(|survivor| survivor.regional.region()).collect()
    }

    /// Returns whether the user accepts the failures of the key or of a principal with its peers, and records that.
    pub(super) fn accept_failures_of(&self, actor: &Actor, peers: &[Rc<Actor>], tally: &mut KeyTally<'_>) -> bool {
        let selection = self.outage.selection;
        if selection.accepts_key(self.lost.key) {
            tally.accept(Flag::Key, &self.lost.name());
            return true;
        }

        let is_accepted = selection.accepts_principal(&actor.name);
        if is_accepted {
            tally.accept(Flag::Principal, &actor.name);
            peers.iter().for_each(|peer| tally.accept(Flag::Principal, &peer.name));
        }
        is_accepted
    }

    /// Returns whether the user accepts that an attempt fails, and records that.
    fn accept_attempt(&self, attempt: &Attempt<'_>, tally: &mut KeyTally<'_>) -> bool {
        if self.accept_failures_of(&attempt.comparison.lost.actor, attempt.peers, tally) {
            return true;
        }
        let Some(alias) = attempt.alias.filter(|alias| self.outage.selection.accepts_alias(alias)) else {
            return false;
        };

        // A use by key ID has an attempt of its own, which shows whether it survives.
        let has_other_name =
            attempt.usage.probe.alias.is_none() || self.survivors.iter().any(|it| attempt.works_by_any_name(it));
        if has_other_name {
            tally.accept(Flag::Alias, alias);
        }
        has_other_name
    }

    /// Returns the unknown values with which a survivor may serve an attempt, unless it fails there for a known cause.
    pub(super) fn may_serve(&self, attempt: &Attempt<'_>, survivor: &Survivor<'_>) -> Option<Vec<&'s Gap>> {
        if !self.gaps.has_unknown_values() {
            return None;
        }
        let (known, unknown) = self.without_guesses(attempt, self.explain_failure(attempt, Some(survivor)));
        (known.causes.is_empty() && !unknown.is_empty()).then_some(unknown)
    }

    /// Removes the causes that depend on unknown values, and returns the gaps of those values too.
    fn without_guesses<'a>(
        &self,
        attempt: &Attempt<'_>,
        mut explanation: Explanation<'a>,
    ) -> (Explanation<'a>, Vec<&'s Gap>) {
        let denied = Denied {
            actor: &attempt.comparison.lost.actor,
            side: explanation.side,
            operations: attempt.usage.operations,
            probe: explanation.failing_probe.as_ref(),
        };
        let mut unknown = Vec::new();
        explanation.causes.retain(|(diagnosis, _)| {
            let gap = self.unknown_value_behind(diagnosis, Some(&denied));
            unknown.extend(gap);
            gap.is_none()
        });
        (explanation, unknown)
    }

    /// Records the causes of a failed attempt. Returns whether they hold for the principal's peers too.
    fn add_explanation(&self, attempt: &Attempt<'_>, explanation: Explanation<'_>, tally: &mut KeyTally<'_>) -> bool {
        let (Explanation { side, causes, failing_probe }, unknown) = self.without_guesses(attempt, explanation);
        unknown.into_iter().for_each(|gap| self.add_gap(gap, tally));

        let actor = &attempt.comparison.lost.actor;
        let is_about_access = causes.iter().any(|(diagnosis, _)| diagnosis.cause.is_about_access());
        let twin = if is_about_access && !attempt.uses_resource_grant() { self.twin(attempt, side) } else { None };

        let is_shared = twin.is_none()
            && causes.iter().all(|(diagnosis, _)| diagnosis.place.as_ref().is_none_or(is_shared_by_peers));
        let failure = Failure {
            regional: &self.lost,
            actor: &side.actor,
            peers: if is_shared { attempt.peers } else { &[] },
            operations: attempt.usage.operations,
            // A catch-all is not one request, so it has no example.
            probe: if attempt.usage.is_catch_all { None } else { failing_probe.as_ref() },
        };

        for (mut diagnosis, mut value) in causes {
            self.note_excuses(&diagnosis, attempt, tally.notes);

            let mut remark = Remark::default();
            if diagnosis.cause.is_about_access() {
                match &twin {
                    Some(Twin { advice, is_likely: true }) => {
                        diagnosis.kind = Kind::StandbyRole;
                        diagnosis.fix = Fix::Text(format!("{advice}."));
                        value = None;
                    }
                    Some(Twin { advice, .. }) => remark.text = format!("{advice} instead."),
                    None => {}
                }
                if let Some(own) = self.outage.placeholders.remark(&actor.name) {
                    remark.append(own);
                }
            }
            if diagnosis.cause.is_about_access() && actor.own_state.is_some() {
                remark.append(&Remark { text: UNNAMED_ROLE_REMARK.to_owned(), is_doubt: false });
            }
            if diagnosis.kind == Kind::UnknownPrincipalNearMiss {
                remark.append(&unknown_principal_remark());
            }

            let excuse = if diagnosis.cause.breaks() { self.gaps.excuse(diagnosis.cause, actor) } else { None };
            match excuse {
                Some(Excuse::Accepted) => {
                    tally.accepted_by.insert(Flag::Gap);
                    continue;
                }
                // An unknown replica takes the place of the cause. `add_gaps` reports the other kinds of gaps.
                Some(Excuse::Doubt(gap)) if gap.kind == GapKind::Key => {
                    self.add_gap(gap, tally);
                    if diagnosis.cause == Cause::NoReplica {
                        continue;
                    }
                    remark.append(&gaps::remark(gap));
                }
                Some(Excuse::Doubt(gap)) => remark.append(&gaps::remark(gap)),
                None => {}
            }

            if diagnosis.cause.breaks() && !remark.is_doubt {
                tally.certain_causes.insert(diagnosis.cause);
            }
            tally.finding_indexes.insert(tally.findings.add((diagnosis, value), remark, &failure));
        }
        is_shared
    }

    fn is_about_accepted_alias(&self, diagnosis: &Diagnosis) -> bool {
        let alias = || resource_of(&diagnosis.place.as_ref()?.arn);
        matches!(diagnosis.cause, Cause::AliasMissing | Cause::AliasTarget)
            && alias().is_some_and(|alias| self.outage.selection.accepts_alias(alias))
    }

    /// Notes a failure for each gap that would take it out of the report once it is accepted.
    fn note_excuses(&self, diagnosis: &Diagnosis, attempt: &Attempt<'_>, notes: &mut Footnotes) {
        if !diagnosis.cause.breaks() {
            return;
        }

        let actor = &attempt.comparison.lost.actor;
        for gap in self.gaps.excusing(diagnosis.cause, actor) {
            match &diagnosis.problem {
                // These problems have the key as their subject.
                Some(problem) if diagnosis.cause < Cause::AliasMissing => {
                    notes.excuse(gap, format!("{} {problem}", self.lost.name()));
                }
                Some(problem) => notes.excuse(gap, problem.clone()),
                None => {
                    let region = diagnosis.region.as_ref().map_or("another Region", Region::as_str);
                    for principal in attempt.peers.iter().chain([actor]) {
                        notes.excuse(gap, format!("{} is denied in {region}", principal.label(self.lost.key.account)));
                    }
                }
            }
        }
    }

    /// Returns the principal that may be meant to make an attempt on `side`, unless the user has named one.
    fn twin(&self, attempt: &Attempt<'_>, side: &Side<'_>) -> Option<Twin> {
        let lost = &attempt.comparison.lost;
        let is_user_or_role = matches!(lost.actor.kind, PrincipalKind::AssumedRole | PrincipalKind::User);
        if !is_user_or_role
            || lost.actor.stands_for_account()
            || self.unknown_key_policy().is_some()
            || self.outage.selection.has_mapping(&lost.actor.name)
        {
            return None;
        }

        let survivor = self.survivors.iter().find(|survivor| survivor.regional.region() == side.region())?;
        let regional = &survivor.regional;
        let candidates = survivor.standby_candidates.get_or_init(|| {
            let named = regional.principals(|rule| !rule.is_deny);
            let principals = self.representatives(&[regional, &self.lost], named, self.screening);
            standby::candidates(&self.lost, regional, principals, self.screening)
        });
        standby::twin(lost, regional, candidates, (attempt.usage.operations.first(), &attempt.request()))
    }

    /// Explains why an attempt that no survivor is known to serve may work anyway: a Region could not be examined, or a
    /// survivor's decision is undecided. Returns `None` if the attempt is certain to fail.
    fn explain_undecided<'a>(&self, attempt: &Attempt<'a>) -> Option<Explanation<'a>> {
        let lost = &attempt.comparison.lost;
        let operation = attempt.usage.operations.first();

        if let Some(region) = self.unreachable_region {
            return Some(Explanation::without_example(lost, unreachable(region, format!("needs {region}"))));
        }
        let (side, doubts) = self.doubts(attempt).into_iter().next()?;
        let doubt = doubts.iter().find(|it| self.accepted_places(attempt, side, it).is_none()).unwrap_or(&doubts[0]);

        if *doubt == Doubt::Principal && !attempt.usage.is_catch_all {
            let causes = near_miss_of_unknown_principal(lost, side, operation, &attempt.request());
            if !causes.is_empty() {
                return Some(Explanation { side, causes, failing_probe: None });
            }
        }
        Some(Explanation::without_example(side, undecided(lost, side, operation, doubt)))
    }

    /// Explains an attempt that is certain to fail. `best` is the survivor that fails the fewest attempts.
    ///
    /// A catch-all is never denied, so it gets here only if it reaches no survivor, as when the key has no replica.
    fn explain_failure<'a>(&self, attempt: &Attempt<'a>, best: Option<&Survivor<'_>>) -> Explanation<'a> {
        let lost = &attempt.comparison.lost;
        let operation = attempt.usage.operations.first();
        let lost_request = attempt.request();

        // One allowed successor is enough to serve the attempt, so diagnose only the first. `Selection::successors`
        // puts an original role before its standby.
        let first_successor = best.and_then(|best| attempt.decisions(best).next());
        // Every survivor has a successor, so this fails only without a survivor. The cause is then the missing replica.
        let (Some(best), Some((side, decision))) = (best, first_successor) else {
            let causes = vec![(no_replica(&self.lost, self.outage.to), None)];
            return Explanation { side: lost, causes, failing_probe: Some(lost_request) };
        };

        // List everything that the best survivor lacks, so that one round of fixes is enough.
        let surviving_request = side.equivalent_probe(&lost_request, lost);
        let mut causes = Causes::new();
        if let Some(obstacle) = attempt.obstacle(best) {
            causes.push((obstacle.clone(), None));
        }
        if let Some(alias) = attempt.missing_alias(best) {
            causes.push((wrong_alias(&self.lost, &best.regional, alias), None));
        }
        // A principal that does not exist there explains any denial. Otherwise the policies are at fault, unless they
        // allow another of the principal's successors.
        if attempt.comparison.lacks_identity(side) {
            causes.push((missing_identity(side), None));
        } else if *decision == Decision::Denied && !attempt.is_allowed(best) {
            let denial = Denial {
                lost,
                survivor: side,
                operation,
                lost_request: &lost_request,
                surviving_request: &surviving_request,
            };
            causes.extend(denial.causes());
        }

        for (diagnosis, _) in &mut causes {
            if self.is_about_accepted_alias(diagnosis) {
                require_alias(diagnosis);
            }
        }
        Explanation { side, causes, failing_probe: Some(surviving_request) }
    }
}

/// Returns whether a place belongs to a key or to the organization, and so concerns a principal's peers too.
fn is_shared_by_peers(place: &Place) -> bool {
    place.arn.contains(":kms:") || place.arn.contains(":organizations:")
}
