//! Lists what a check has judged, what the user has accepted, and what the check has not seen.
//!
//! The text of a report shortens long lists and omits what needs no action. These lists are complete, so that a reviewer
//! can tell what a pass covers.

use std::collections::BTreeSet;

use keyrum_state::KeyRef;
use keyrum_types::{MultiRegionRole, Region};

use crate::copy_result::{CopyEnd, CopyResult};
use crate::flag::Flag;
use crate::footnotes::Footnotes;
use crate::interner::Interner;
use crate::notes::{Gap, UNSEEN_USERS};
use crate::principal_set::PrincipalSet;
use crate::report::{KeyResult, Outage, Report, Status};
use crate::report_lists::{Accepted, Judged, JudgedKind, Member, NotSeen, NotSeenKind};
use crate::selection::Selection;
use crate::site::Site;

/// How many principals all judged entries share. 10,000 keys that 5,000 roles may use would otherwise need gigabytes.
const LISTED_PRINCIPALS_MAX: usize = 1_000_000;

/// How many principals an entry may list in any case.
const LISTED_PRINCIPALS_MIN: usize = 20;

/// What the lists are made from, beside the report's outages.
pub(crate) struct Ledger<'a, 's> {
    pub(crate) sites: &'a [Site<'s>],
    pub(crate) interner: &'a Interner,
    pub(crate) gaps: &'a [Gap],
    pub(crate) selection: &'a Selection,
    pub(crate) notes: &'a Footnotes,
}

impl Ledger<'_, '_> {
    /// Adds the lists to a report whose statuses are final.
    pub(crate) fn add_to(&self, report: &mut Report) {
        report.judged = self.judged(&report.outages);
        report.accepted = self.accepted();
        report.not_seen = self.not_seen(&report.outages);
    }

    fn judged(&self, outages: &[Outage]) -> Vec<Judged> {
        let mut entries = Vec::new();
        for outage in outages {
            entries.extend(outage.keys.iter().map(|key| (self.judged_key(&outage.lost, key), &key.principals)));
            entries.extend(outage.copies.iter().map(|copy| (judged_copy(&outage.lost, copy), &copy.principals)));
        }

        let limit = listing_limit(entries.iter().map(|(_, principals)| *principals));
        let complete = |(judged, set): (Judged, &PrincipalSet)| {
            let mut principals = Vec::from_iter(set.ids().take(limit).map(|id| self.interner.principal_name(id)));
            principals.sort_unstable();
            Judged { unlisted_principals: set.len() - principals.len(), principals, ..judged }
        };
        entries.into_iter().map(complete).collect()
    }

    /// Returns the entry of a key, without its principals.
    fn judged_key(&self, lost: &Region, key: &KeyResult) -> Judged {
        let reference =
            key.account.parse().ok().zip(key.key_id.parse().ok()).map(|(account, id)| KeyRef { account, id });
        let mut members = Vec::new();
        for site in self.sites {
            let Some(stored) = reference.and_then(|reference| site.state.key(reference)) else { continue };
            let member = Member { region: site.region().clone(), name: site.name_of(stored), key: None };
            let is_replica = stored.multi_region == Some(MultiRegionRole::Replica);
            members.insert(if is_replica { members.len() } else { 0 }, member);
        }

        Judged {
            kind: JudgedKind::Key,
            id: format!("{}:key/{}", key.account, key.key_id),
            name: key.name.clone(),
            lost: lost.clone(),
            status: key.status,
            summary: key.summary.clone(),
            members,
            survivors: key.survivors.clone(),
            principals: Vec::new(),
            unlisted_principals: 0,
            findings: key.findings.clone(),
        }
    }

    fn accepted(&self) -> Vec<Accepted> {
        let entry = |(flag, name): (Flag, &String)| Accepted {
            flag,
            name: name.clone(),
            reasons: self.selection.acceptances.reasons(flag, name),
            failures: self.notes.excused_by(flag, name),
        };
        self.notes.accepted().map(entry).collect()
    }

    fn not_seen(&self, outages: &[Outage]) -> Vec<NotSeen> {
        let mut all = BTreeSet::from_iter(self.gaps.iter().map(|gap| NotSeen::gap(&gap.name, &gap.reason)));

        // Some gaps show only while a key or a copy is checked. The finding of a gap has a name, but no place.
        let loaded = BTreeSet::from_iter(self.gaps.iter().map(|gap| &gap.name));
        for finding in outages.iter().flat_map(|outage| &outage.findings) {
            if let (Status::Unchecked, Some(name), None) = (finding.status, &finding.resource, &finding.place)
                && !loaded.contains(name)
            {
                all.insert(NotSeen::gap(name, &finding.reason));
            }
        }

        if self.notes.accepted().any(|(flag, name)| flag == Flag::Gap && name == UNSEEN_USERS) {
            all.insert(NotSeen::gap(UNSEEN_USERS, "Some keys or copies were judged without any of their users"));
        }

        all.extend(self.notes.not_seen.iter().cloned());
        let assumption =
            |detail: &String| NotSeen { kind: NotSeenKind::Assumption, name: None, detail: detail.clone() };
        all.extend(self.notes.sentences.iter().map(assumption));
        all.into_iter().collect()
    }
}

/// Returns the entry of a copy, without its principals.
fn judged_copy(lost: &Region, copy: &CopyResult) -> Judged {
    let ends = [&copy.source, &copy.target];
    let member = |end: &CopyEnd| {
        Some(Member { region: end.region.clone()?, name: end.name.clone(), key: Some(end.key_name.clone()) })
    };
    let place = |end: &CopyEnd| format!("{}@{}", end.name, end.region.as_ref().map_or("unknown", Region::as_str));
    let survivor = copy.surviving_end(lost).region.clone();

    Judged {
        kind: JudgedKind::Copy,
        id: format!("{}: {}", copy.name, ends.map(place).join(" to ")),
        name: copy.name.clone(),
        lost: lost.clone(),
        status: copy.status,
        summary: copy.summary.clone(),
        members: ends.into_iter().filter_map(member).collect(),
        survivors: if copy.status == Status::Ok { Vec::from_iter(survivor) } else { Vec::new() },
        principals: Vec::new(),
        unlisted_principals: 0,
        findings: copy.findings.clone(),
    }
}

/// Returns how many principals of each set can be listed.
fn listing_limit<'a>(sets: impl ExactSizeIterator<Item = &'a PrincipalSet>) -> usize {
    let count = sets.len();
    if sets.map(PrincipalSet::len).sum::<usize>() <= LISTED_PRINCIPALS_MAX {
        return usize::MAX;
    }
    (LISTED_PRINCIPALS_MAX / count).max(LISTED_PRINCIPALS_MIN)
}
