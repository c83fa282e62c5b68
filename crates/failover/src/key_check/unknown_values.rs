//! Applies a plan's [unknown values](crate::unknown_values) to the check of one key.

use super::{KeyCheck, KeyTally};
use crate::attempt::Survivor;
use crate::diagnose::key::{no_replica, wrong_alias};
use crate::findings::Diagnosis;
use crate::notes::{Gap, UnknownValue};
use crate::operations::Operations;
use crate::unknown_values::Denied;

impl<'s> KeyCheck<'s> {
    /// Returns the gap of an unknown value on which a diagnosis depends.
    pub(super) fn unknown_value_behind(&self, diagnosis: &Diagnosis, denied: Option<&Denied<'_>>) -> Option<&'s Gap> {
        self.gaps.unknown_value_behind(self.outage.placeholders, diagnosis, denied)
    }

    /// Returns the gap of the lost key's policy, if that is unknown.
    pub(super) fn unknown_key_policy(&self) -> Option<&'s Gap> {
        self.gaps.unknown_values().find(|gap| {
            gap.value == Some(UnknownValue::KeyPolicy)
                && gap.is_specific()
                && gap.region.as_ref() == Some(self.lost.region())
        })
    }

    /// Records what breaks every use of a key whose planned policy is unknown, and which therefore has no attempts: the
    /// lack of a usable replica, or of an alias.
    pub(super) fn add_failures_under_any_policy(&self, tally: &mut KeyTally<'_>) {
        let selection = self.outage.selection;
        let is_planned =
            self.unknown_key_policy().is_some_and(|gap| gap.is_known_after_apply() && !selection.accepts_gap(gap));
        // The other operations work with a disabled key, or take no alias.
        let has_use = !(self.operations & Operations::cryptographic()).is_empty();
        // The root user stands for the unknown callers in the flags.
        let root = self.lost.root_arn(self.lost.key.account);
        let is_checked = selection.checks_principal(&root) && !selection.accepts_key(self.lost.key);
        if !is_planned || !is_checked || !has_use || self.unreachable_region.is_some() {
            return;
        }

        let root = self.lost.site.actor(&root, self.lost.key.account);
        let is_certain = |diagnosis: &Diagnosis| {
            self.unknown_value_behind(diagnosis, None).is_none() && self.gaps.excuse(diagnosis.cause, &root).is_none()
        };

        let mut causes = Vec::new();
        if self.survivors.is_empty() {
            causes.extend(Some(no_replica(&self.lost, self.outage.to)).filter(is_certain));
        }
        let aliases = self.lost.aliases.iter().filter(|alias| !selection.accepts_alias(alias));
        for alias in aliases.map(Some).chain([None]) {
            let obstacles = |Survivor { regional, obstacle, .. }: &Survivor<'_>| {
                let missing = alias.filter(|alias| !regional.aliases.contains(alias));
                let of_alias = missing.map(|alias| wrong_alias(&self.lost, regional, alias));
                Vec::from_iter(obstacle.iter().cloned().chain(of_alias).filter(is_certain))
            };
            causes.extend(self.survivors.iter().map(obstacles).min_by_key(Vec::len).unwrap_or_default());
        }

        for diagnosis in causes {
            tally.certain_causes.insert(diagnosis.cause);
            tally.finding_indexes.insert(tally.findings.add_key(diagnosis, None, Some(&self.lost.arn)));
        }
    }
}
