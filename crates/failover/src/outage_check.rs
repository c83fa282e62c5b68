//! Checks the loss of one Region, key by key.
//!
//! All keys share one list of findings, so that a policy which breaks ten keys is reported once.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use keyrum_types::Region;

use crate::cohorts::{Cohorts, Treatment};
use crate::compare::Cache;
use crate::copies::audience::Audience;
use crate::copies::graph::CopyGraph;
use crate::copies::scene::{Scene, keys_of_copies};
use crate::copies::{self, uses::Reachable};
use crate::copy_result::CopyResult;
use crate::findings::Findings;
use crate::footnotes::Footnotes;
use crate::gaps::Gaps;
use crate::key_check::KeyCheck;
use crate::placeholders::Placeholders;
use crate::recorded::RecordedCalls;
use crate::report::{Finding, KeyResult, Outage, Status};
use crate::selection::Selection;
use crate::site::{Actor, Site};
use crate::split_regions::{Need, Needs};

/// The check of one lost Region.
pub(crate) struct OutageCheck<'s> {
    pub(crate) lost: &'s Site<'s>,
    /// The reachable Regions that may take over.
    pub(crate) survivors: Vec<&'s Site<'s>>,
    /// The reachable Regions that `--to` excludes.
    pub(crate) excluded: Vec<&'s Site<'s>>,
    /// The Regions that would be survivors if they were reachable.
    pub(crate) unreachable: Vec<&'s Region>,
    /// The only Region that may take over, if `--to` names one.
    pub(crate) to: Option<&'s Region>,
    pub(crate) selection: &'s Selection,
    pub(crate) calls: &'s RecordedCalls,
    pub(crate) gaps: &'s Gaps<'s>,
    pub(crate) placeholders: &'s Placeholders,
    pub(crate) graph: &'s CopyGraph,
    /// The cache of [`Self::audience`].
    pub(crate) audience: OnceCell<Audience>,
    /// What each user needs from the survivors.
    pub(crate) needs: Needs,
}

impl OutageCheck<'_> {
    /// Checks every selected key, and adds the notes that apply to `notes`.
    pub(crate) fn run(&self, notes: &mut Footnotes) -> Outage {
        let mut selected = Vec::from_iter(self.lost.state.all_keys().filter(|key| self.selection.includes_key(key)));
        selected.retain(|key| !self.leaves_out_forwarded(key, notes));
        let sites = Vec::from_iter([self.lost].into_iter().chain(self.survivors.iter().copied()));
        let is_idle = selected.is_empty() && self.graph.copies.is_empty();
        let cohorts = if is_idle { Cohorts::default() } else { Cohorts::new(&sites, |actor| self.treatment(actor)) };

        let mut cache = Cache::default();
        let mut findings = Findings::default();
        let mut keys = Vec::new();
        for key in selected {
            let check = KeyCheck::new(self, &cohorts, key, self.selection.operations);
            keys.push(check.run(&mut cache, &mut findings, notes));
        }

        let (copies, warnings) = self.examine_copies(&sites, &cohorts, &mut keys, &mut findings, notes);

        // `Report::conclude` fills in the summary.
        let mut findings = findings.finish(self.lost.interner);
        copies::name_uncopied_data(self.graph, self.lost.region(), &keys, &mut findings);
        let lost = self.lost.region().clone();
        Outage { lost, summary: String::new(), keys, copies, findings, warnings }
    }

    /// Returns whether a key is left out, and notes that. Each Region of a replicated secret or bucket can have its own AWS
    /// managed key, and Keyrum does not know which of the upstream's data has a copy.
    fn leaves_out_forwarded(&self, key: &keyrum_state::Key, notes: &mut Footnotes) -> bool {
        let Some(alias) = self.lost.state.managed_alias(key.reference()) else { return false };
        let arn = keyrum_types::alias_arn(self.lost.region(), key.account, alias);
        let is_left_out = self.selection.includes_all_keys() && self.calls.forwarded_aliases.contains(&arn);
        if is_left_out {
            notes
                .sentences
                .insert(format!("{alias} is not checked, because a forwarded request (--forward) created it."));
        }
        is_left_out
    }

    /// Judges the copies of data that have an end in the lost Region, and returns their results and warnings. `sites`
    /// has that Region and the survivors.
    fn examine_copies(
        &self,
        sites: &[&Site<'_>],
        cohorts: &Cohorts,
        keys: &mut [KeyResult],
        findings: &mut Findings,
        notes: &mut Footnotes,
    ) -> (Vec<CopyResult>, Vec<Finding>) {
        let Self { lost, to, selection, calls, gaps, placeholders, graph, .. } = *self;
        copies::add_foreign_keys(graph, lost.region(), (selection, to), findings, notes);
        if graph.copies.is_empty() {
            return Default::default();
        }

        let sites = &[sites, &self.excluded].concat();
        let scene = Scene {
            lost,
            sites,
            survivor_count: self.survivors.len(),
            to,
            selection,
            calls,
            gaps,
            placeholders,
            cohorts,
            graph,
            audience: self.audience(),
            keys: keys_of_copies(graph, sites),
        };
        let (copies, reachable) = copies::examine(&scene, keys, findings, notes);
        for Reachable { principals, name, key_arn, regions } in reachable {
            self.needs.add(principals.iter(), Need { name, key_arn, regions });
        }
        (copies, copies::warnings::warnings(&scene))
    }

    /// Returns the data actions of the users and roles.
    pub(crate) fn audience(&self) -> &Audience {
        self.audience.get_or_init(|| Audience::new(self.lost))
    }

    /// Returns whether a principal's uses of the keys are checked.
    pub(crate) fn tries_keys_with(&self, actor: &Actor) -> bool {
        self.selection.includes_principal(&actor.name) && !self.only_makes_copies(actor)
    }

    /// Returns whether a principal is a role that only S3 assumes, for a copy. It has no work while either Region is down,
    /// so the copy's requests replace its uses.
    fn only_makes_copies(&self, actor: &Actor) -> bool {
        actor.is_copying_role && self.graph.has_replication_role(&actor.name)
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
            excluded: self.excluded.iter().filter_map(|site| site_in(site.region())).collect(),
            unreachable: self.unreachable.clone(),
            to: self.to,
            selection,
            calls: self.calls,
            gaps: self.gaps,
            placeholders,
            graph: self.graph,
            audience: OnceCell::new(),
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
        let mut adopt = |widened_index: usize| {
            *copied.entry(widened_index).or_insert_with(|| {
                let finding = widened.findings[widened_index].clone();
                outage.findings.push(Finding { status: Status::Unchecked, ..finding });
                outage.findings.len() - 1
            })
        };
        for (key, widened_key) in outage.keys.iter_mut().zip(&widened.keys) {
            assert_eq!(key.arn, widened_key.arn, "widening changes only principals, so both checks list the same keys");
            if !key.findings.is_empty() || widened_key.findings.is_empty() {
                continue;
            }

            key.findings.extend(widened_key.findings.iter().map(|index| adopt(*index)));
            key.survivors.retain(|region| widened_key.survivors.contains(region));
        }

        // An original under an AWS managed key has no key that would get its findings.
        for (copy, widened_copy) in outage.copies.iter_mut().zip(&widened.copies) {
            if copy.findings.is_empty() {
                copy.findings.extend(widened_copy.findings.iter().map(|index| adopt(*index)));
            }
        }
    }

    /// Returns how the check treats a principal. Only principals with the same treatment may stand for each other.
    fn treatment(&self, actor: &Actor) -> Treatment {
        let name = &actor.name;
        if self.only_makes_copies(actor) {
            Treatment::Unselected
        } else if self.selection.has_mapping(name)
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
