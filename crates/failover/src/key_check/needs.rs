//! Records in which Regions each user's requests for one key work, so that `split_regions` can compare the keys.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Region;

use super::KeyCheck;
use crate::attempt::{Attempt, Survivor};
use crate::compare::Decision;
use crate::flag::Flag;
use crate::gaps::Excuse;
use crate::notes::{Gap, GapKind};
use crate::report::{Cause, Example};
use crate::site::Actor;
use crate::split_regions::{Entry, Need};

/// The causes by which the gaps are asked whether they could make another Region serve a request.
const REPAIRABLE_CAUSES: [Cause; 2] = [Cause::NoReplica, Cause::KeyPolicy];

/// The Regions that serve an attempt, those that may, and the flag that accepts its failure in the others.
type Reach = (BTreeSet<Region>, BTreeSet<Region>, Option<(Flag, String)>);

impl KeyCheck<'_> {
    /// Records a need for each user and each distinct set of Regions that serve one of its attempts.
    pub(super) fn add_needs(&self, attempts: &[Attempt<'_>]) {
        let selection = self.outage.selection;
        if !self.outage.needs.is_tracked() || self.planned_replicas().any(|gap| selection.defers(gap)) {
            return;
        }

        for own in attempts.chunk_by(|one, next| std::ptr::eq(one.comparison, next.comparison)) {
            let Attempt { comparison, peers, .. } = own[0];
            if !comparison.lost.may_be_user() {
                continue;
            }

            for ((regions, undecided, accepted_by), attempt) in self.limited_attempts(own, &comparison.lost.actor) {
                let key = attempt.alias.cloned().unwrap_or_else(|| self.lost.name());
                let name = format!("{} with {key}", attempt.usage.operations.first());
                let need = Need { name, key_arn: Some(self.lost.arn.clone()), regions };
                let example = (!attempt.usage.is_catch_all).then(|| Example {
                    principal: comparison.lost.actor.name.clone(),
                    operation: attempt.usage.operations.first().to_string(),
                    key_id: self.lost.key.id.to_string(),
                    probe: attempt.request(),
                });
                let actors = peers.iter().chain([&comparison.lost.actor]);
                self.outage.needs.add_entry(actors, Entry { need, undecided, accepted_by, example });
            }
        }
    }

    /// Returns the gaps of a plan's unknown replicas that may belong to the key.
    fn planned_replicas(&self) -> impl Iterator<Item = &Gap> {
        self.gaps.unknown_values().filter(|gap| gap.kind == GapKind::Key)
    }

    /// Returns the first of a principal's attempts for each reach that omits a surviving Region.
    fn limited_attempts<'a>(&self, attempts: &'a [Attempt<'a>], actor: &Actor) -> BTreeMap<Reach, &'a Attempt<'a>> {
        let mut limited = BTreeMap::new();
        for attempt in attempts {
            let is_served_everywhere = self.survivors.len() == self.outage.survivors.len()
                && self.survivors.iter().all(|survivor| attempt.is_served_by(survivor));
            if is_served_everywhere {
                continue;
            }

            if let Some(reach) = self.reach(attempt, actor) {
                limited.entry(reach).or_insert(attempt);
            }
        }
        limited
    }

    /// Returns the reach of an attempt, or `None` if an accepted gap excuses its failures.
    fn reach(&self, attempt: &Attempt<'_>, actor: &Actor) -> Option<Reach> {
        let regions_where = |holds: &dyn Fn(&Survivor<'_>) -> bool| {
            let survivors = self.survivors.iter().filter(|survivor| holds(survivor));
            BTreeSet::from_iter(survivors.map(|survivor| survivor.regional.region().clone()))
        };

        // An unknown value has a gap of its own, which leaves the key unchecked or deferred.
        let mut serving = regions_where(&|it| attempt.is_served_by(it) || self.may_serve(attempt, it).is_some());
        let mut undecided = regions_where(&|it| {
            attempt.reaches(it) && attempt.decisions(it).any(|(_, decision)| *decision != Decision::Denied)
        });
        // The user may accept an attempt that is only undecided, which then still needs one of those Regions.
        if serving.is_empty() {
            serving.clone_from(&undecided);
        }

        // A catch-all may stand for no request at all, and a gap may repair a failure. Neither rules out a Region.
        let mut is_uncertain = attempt.usage.is_catch_all;
        is_uncertain |= self.planned_replicas().any(|gap| !self.outage.selection.accepts_gap(gap));
        for cause in REPAIRABLE_CAUSES {
            match self.gaps.excuse(cause, actor) {
                Some(Excuse::Accepted) => return None,
                Some(Excuse::Doubt(_)) => is_uncertain = true,
                None => {}
            }
        }
        if is_uncertain {
            undecided.extend(self.outage.survivors.iter().map(|site| site.region().clone()));
        }

        let selection = self.outage.selection;
        let accepted_by = if selection.accepts_key(self.lost.key) {
            Some((Flag::Key, self.lost.name()))
        } else {
            attempt.alias.filter(|alias| selection.accepts_alias(alias)).map(|alias| (Flag::Alias, alias.clone()))
        };

        Some((serving, undecided, accepted_by))
    }
}
