//! Collects the lines at the end of a report, which show what each flag has accepted and what was not checked.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::matches_wildcards;
use keyrum_types::text::{count, shell_quote};

use crate::notes::Gap;
use crate::report::Finding;
use crate::selection::Selection;
use crate::site::label;
use crate::text::full_list;

/// A flag with which the user accepts failures.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Flag {
    Key,
    Alias,
    Principal,
    Gap,
}

impl Flag {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Key => "--accept-key",
            Self::Alias => "--accept-alias",
            Self::Principal => "--accept-principal",
            Self::Gap => "--accept-gap",
        }
    }
}

/// The notes of all outages.
#[derive(Default)]
pub(crate) struct Footnotes {
    pub(crate) sentences: BTreeSet<String>,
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

    /// Warns about each selector of `--accept-gap` that is no gap, and that has accepted nothing.
    pub(crate) fn warn_about_closed_gaps(&mut self, selection: &Selection) {
        let accepted = self.accepted.get(&Flag::Gap);
        for selector in &selection.closed_gaps {
            if !accepted.into_iter().flatten().any(|name| matches_wildcards(selector, name)) {
                let name = shell_quote(selector);
                self.sentences
                    .insert(format!("Warning: --accept-gap {name} has no effect, because that is not a gap."));
            }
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
            lines
                .extend((!listed.is_empty()).then(|| format!("Accepted with {}: {}.", flag.name(), full_list(listed))));
        }

        if self.resource_grants > 0 {
            lines.push(format!(
                "{} of EBS or RDS need not fail over: CreateGrant survives, so a standby volume or database gets its own.",
                count(self.resource_grants, "grant", "grants")
            ));
        }
        lines.extend(self.sentences.iter().cloned());
        lines
    }
}
