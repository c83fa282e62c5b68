//! Collects the lines at the end of a report, which show what each flag has accepted and what was not checked.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::text::{count, shell_quote};

use crate::flag::Flag;
use crate::notes::Gap;
use crate::report::Finding;
use crate::report_lists::NotSeen;
use crate::selection::Selection;
use crate::site::label;
use crate::text::full_list;

/// The most unjudged consumers that the text names.
const CONSUMERS_MAX: usize = 10;

/// The notes of all outages.
#[derive(Default)]
pub(crate) struct Footnotes {
    /// The assumptions of the verdicts, and the limits of their scope.
    pub(crate) sentences: BTreeSet<String>,
    /// The entries that only the report's complete list has.
    pub(crate) not_seen: BTreeSet<NotSeen>,
    /// The names of the resources that name a key, but whose use of it is not judged.
    pub(crate) unjudged_consumers: BTreeSet<String>,
    /// The reasons for the acceptances, and the warnings about unused ones.
    pub(crate) about_acceptances: Vec<String>,
    /// The names of the gaps that are left to a check after the apply.
    pub(crate) deferred: BTreeSet<String>,
    /// The number of resource grants that need not fail over.
    pub(crate) resource_grants: usize,
    /// The keys, aliases, principals and gaps that each flag has kept out of the findings.
    accepted: BTreeMap<Flag, BTreeSet<String>>,
    /// The known failures that are accepted together with a gap, by its name.
    excused: BTreeMap<String, BTreeSet<String>>,
}

impl Footnotes {
    /// Starts with the accepted and the deferred gaps.
    pub(crate) fn new(gaps: &[Gap], selection: &Selection) -> Self {
        let mut notes = Self::default();
        for gap in gaps {
            if selection.accepts_gap(gap) {
                notes.accept(Flag::Gap, &gap.name);
            } else if let Some(arn) = gap.principal.as_ref().filter(|arn| selection.accepts_principal(arn)) {
                notes.accept(Flag::Principal, arn);
            } else if selection.defers(gap) {
                notes.deferred.insert(gap.name.clone());
            }
        }
        notes
    }

    /// Returns everything that a flag has kept out of the findings.
    pub(crate) fn accepted(&self) -> impl Iterator<Item = (Flag, &String)> {
        self.accepted.iter().flat_map(|(flag, names)| names.iter().map(|name| (*flag, name)))
    }

    /// Returns the known failures that are accepted together with a name.
    pub(crate) fn excused_by(&self, flag: Flag, name: &str) -> Vec<String> {
        match (flag, self.excused.get(name)) {
            (Flag::Gap, Some(failures)) => failures.iter().cloned().collect(),
            _ => Vec::new(),
        }
    }

    pub(crate) fn accept(&mut self, flag: Flag, name: &str) {
        let names = self.accepted.entry(flag).or_default();
        if !names.contains(name) {
            names.insert(name.to_owned());
        }
    }

    /// Records a failure that is accepted if `gap` is.
    pub(crate) fn excuse(&mut self, gap: &Gap, failure: String) {
        self.excused.entry(gap.name.clone()).or_default().insert(failure);
    }

    /// Adds to a gap's finding which failures its flag would accept.
    pub(crate) fn complete_advice(&self, finding: &mut Finding) {
        if let Some(failures) = finding.resource.as_ref().and_then(|gap| self.excused.get(gap)) {
            finding.fix += &format!(" That also accepts that {}.", full_list(failures));
        }
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if !self.deferred.is_empty() {
            lines.push(format!(
                "Deferred: the unknown values of {}. After the apply, check a fresh plan without --defer-unknown.",
                full_list(&self.deferred)
            ));
        }

        for (&flag, names) in &self.accepted {
            let mut listed = Vec::new();
            for name in names {
                match (flag, self.excused.get(name)) {
                    (Flag::Gap, Some(failures)) => {
                        lines.push(format!(
                            "Accepted with --accept-gap {}: {}.",
                            shell_quote(name),
                            full_list(failures)
                        ));
                    }
                    (Flag::Principal, _) => listed.push(label(name, None)),
                    _ => listed.push(name.clone()),
                }
            }
            if !listed.is_empty() {
                lines.push(format!("Accepted with {}: {}.", flag.name(), full_list(listed)));
            }
        }
        lines.extend(self.about_acceptances.iter().cloned());

        if self.resource_grants > 0 {
            lines.push(format!(
                "{} of EBS or RDS need not fail over: CreateGrant survives, so a standby volume or database gets its own.",
                count(self.resource_grants, "grant", "grants")
            ));
        }
        if !self.unjudged_consumers.is_empty() {
            let mut names = Vec::from_iter(self.unjudged_consumers.iter().take(CONSUMERS_MAX).cloned());
            if self.unjudged_consumers.len() > CONSUMERS_MAX {
                names.push(format!("{} more", self.unjudged_consumers.len() - CONSUMERS_MAX));
            }
            lines.push(format!("These name a key, but their data was not followed: {}.", full_list(names)));
        }
        lines.extend(self.sentences.iter().cloned());
        lines
    }
}
