//! Records in which Regions each user's requests for one key work, so that `split_regions` can compare the keys.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Region;

use super::KeyCheck;
use crate::attempt::{Attempt, Survivor};
use crate::compare::Decision;
use crate::gaps::Excuse;
use crate::notes::GapKind;
use crate::report::Cause;
use crate::site::Actor;
use crate::split_regions::Need;

/// The causes by which the gaps are asked whether they could make another Region serve a request.
const REPAIRABLE_CAUSES: [Cause; 2] = [Cause::NoReplica, Cause::KeyPolicy];

/// The Regions that serve an attempt, and those that may.
type Reach = (BTreeSet<Region>, BTreeSet<Region>);

impl KeyCheck<'_> {
    /// Records a need for each user and each distinct set of Regions that serve one of its attempts.
    pub(super) fn add_needs(&self, attempts: &[Attempt<'_>]) {
        let selection = self.outage.selection;
        let defers_replica = || self.gaps.unknown_values().any(|gap| gap.kind == GapKind::Key && selection.defers(gap));
        if !self.outage.needs.is_tracked() || selection.accepts_key(self.lost.key) || defers_replica() {
            return;
        }

        for own in attempts.chunk_by(|one, next| std::ptr::eq(one.comparison, next.comparison)) {
            let Attempt { comparison, peers, .. } = own[0];
            if !comparison.lost.may_be_user() {
                continue;
            }

            for ((regions, undecided), attempt) in self.limited_attempts(own, &comparison.lost.actor) {
                let key = attempt.alias.cloned().unwrap_or_else(|| self.lost.name());
                let name = format!("{} with {key}", attempt.usage.operations.first());
                let need = Need { name, key_arn: Some(self.lost.arn.clone()), regions };
                self.outage.needs.add_undecided(peers.iter().chain([&comparison.lost.actor]), need, undecided);
            }
        }
    }

    /// Returns the first of a principal's attempts for each reach that omits a surviving Region.
    fn limited_attempts<'a>(&self, attempts: &'a [Attempt<'a>], actor: &Actor) -> BTreeMap<Reach, &'a Attempt<'a>> {
        let mut limited = BTreeMap::new();
        for attempt in attempts {
            let is_accepted = attempt.alias.is_some_and(|alias| self.outage.selection.accepts_alias(alias));
            let is_served_everywhere = self.survivors.len() == self.outage.survivors.len()
                && self.survivors.iter().all(|survivor| attempt.is_served_by(survivor));
            if is_accepted || is_served_everywhere {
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
        let serving = regions_where(&|it| attempt.is_served_by(it) || self.may_serve(attempt, it).is_some());
        let mut undecided = regions_where(&|it| {
            attempt.reaches(it) && attempt.decisions(it).any(|(_, decision)| *decision != Decision::Denied)
        });
        for cause in REPAIRABLE_CAUSES {
            match self.gaps.excuse(cause, actor) {
                Some(Excuse::Accepted) => return None,
                Some(Excuse::Doubt(_)) => undecided.extend(self.outage.survivors.iter().map(|it| it.region().clone())),
                None => {}
            }
        }

        // The user may accept an attempt that is only undecided, which then still needs one of those Regions.
        Some(if serving.is_empty() { (undecided, BTreeSet::new()) } else { (serving, undecided) })
    }
}
