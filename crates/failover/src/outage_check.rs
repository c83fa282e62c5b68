//! Checks the loss of one Region, key by key.
//!
//! All keys share one list of findings, so that a policy which breaks ten keys is reported once.

use std::collections::BTreeMap;

use keyrum_types::Region;

use crate::cohorts::{Cohorts, Treatment};
use crate::compare::Cache;
use crate::findings::Findings;
use crate::footnotes::Footnotes;
use crate::gaps::Gaps;
use crate::key_check::KeyCheck;
use crate::placeholders::Placeholders;
use crate::recorded::RecordedCalls;
use crate::report::{Finding, Outage, Status};
use crate::selection::Selection;
use crate::site::{Actor, Site};
use crate::split_regions::Needs;

/// The check of one lost Region.
pub(crate) struct OutageCheck<'s> {
    pub(crate) lost: &'s Site<'s>,
    /// The reachable Regions that may take over.
    pub(crate) survivors: Vec<&'s Site<'s>>,
    /// The Regions that would be survivors if they were reachable.
    pub(crate) unreachable: Vec<&'s Region>,
    /// The only Region that may take over, if `--to` names one.
    pub(crate) to: Option<&'s Region>,
    pub(crate) selection: &'s Selection,
    pub(crate) calls: &'s RecordedCalls,
    pub(crate) gaps: &'s Gaps<'s>,
    pub(crate) placeholders: &'s Placeholders,
    /// What each user needs from the survivors.
    pub(crate) needs: Needs,
}

impl OutageCheck<'_> {
    /// Checks every selected key, and adds the notes that apply to `notes`.
    pub(crate) fn run(&self, notes: &mut Footnotes) -> Outage {
        let selected = Vec::from_iter(self.lost.state.all_keys().filter(|key| self.selection.includes_key(key)));
        let sites = Vec::from_iter([self.lost].into_iter().chain(self.survivors.iter().copied()));
        let cohorts =
            if selected.is_empty() { Cohorts::default() } else { Cohorts::new(&sites, |actor| self.treatment(actor)) };

        let mut cache = Cache::default();
        let mut findings = Findings::default();
        let mut keys = Vec::new();
        for key in selected {
            let check = KeyCheck::new(self, &cohorts, key, self.selection.operations);
            keys.push(check.run(&mut cache, &mut findings, notes));
        }

        // `Report::conclude` fills in the summary.
        let findings = findings.finish(self.lost.interner);
        let (copies, warnings) = Default::default();
        Outage { lost: self.lost.region().clone(), summary: String::new(), keys, copies, findings, warnings }
    }

    /// Repeats the check in changed copies of the Regions. Returns `None` if the lost Region is not among them.
    pub(crate) fn repeat_in(
        &self,
        sites: &[Site<'_>],
        placeholders: &Placeholders,
        selection: &Selection,
    ) -> Option<Outage> {
        let site_in = |region: &Region| sites.iter().find(|site| site.region() == region);
        let check = OutageCheck {
            lost: site_in(self.lost.region())?,
            survivors: self.survivors.iter().filter_map(|site| site_in(site.region())).collect(),
            unreachable: self.unreachable.clone(),
            to: self.to,
            selection,
            calls: self.calls,
            gaps: self.gaps,
            placeholders,
            // A repeated check looks for no split.
            needs: Needs::new(0),
        };
        Some(check.run(&mut Footnotes::default()))
    }

    /// Adds to `outage` the failures that show only if the principals that no file defines have further permissions.
    ///
    /// For example, the files give such a role two policies. One allows Encrypt, and the other denies Decrypt outside
    /// the lost Region. [`run`](Self::run) finds no failure, because nothing allows Decrypt. But a policy that Keyrum
    /// has not seen may allow it. In `widened_sites`, the role is allowed all that it does not deny, so Decrypt fails.
    ///
    /// The permission is only assumed, so these findings are unchecked, and go only to the keys that have no others.
    /// Without such a principal, `widened_sites` is empty, and nothing changes.
    pub(crate) fn add_widened_failures(
        &self,
        widened_sites: &[Site<'_>],
        placeholders: &Placeholders,
        outage: &mut Outage,
    ) {
        let Some(widened) = self.repeat_in(widened_sites, placeholders, self.selection) else {
            return;
        };

        // Keys share findings, so each is copied once. This maps its index in `widened` to its index in `outage`.
        let mut copied = BTreeMap::new();
        for (key, widened_key) in outage.keys.iter_mut().zip(&widened.keys) {
            assert_eq!(key.arn, widened_key.arn, "widening changes only principals, so both checks list the same keys");
            if !key.findings.is_empty() || widened_key.findings.is_empty() {
                continue;
            }

            for &widened_index in &widened_key.findings {
                let index = *copied.entry(widened_index).or_insert_with(|| {
                    let finding = widened.findings[widened_index].clone();
                    outage.findings.push(Finding { status: Status::Unchecked, ..finding });
                    outage.findings.len() - 1
                });
                key.findings.push(index);
            }
            key.survivors.retain(|region| widened_key.survivors.contains(region));
        }
    }

    /// Returns how the check treats a principal. Only principals with the same treatment may stand for each other.
    fn treatment(&self, actor: &Actor) -> Treatment {
        let name = &actor.name;
        if self.selection.has_mapping(name)
            || self.placeholders.remark(name).is_some()
            || self.gaps.name_principal(actor)
        {
            Treatment::Individual { actor_id: actor.id }
        } else if self.selection.checks_principal(name) {
            Treatment::Checked
        } else if self.selection.includes_principal(name) {
            Treatment::Accepted
        } else {
            Treatment::Unselected
        }
    }
}
