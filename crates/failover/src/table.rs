//! Lays out the table of one outage, with the keys' names on the left and their findings on the right.
//!
//! The table grows with the number of problems, and not of keys. If 60 keys each lack their alias, the JSON has 60 findings,
//! each with its own fix. The table shows the first, and one row for the others.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::text::count;

use crate::copy_result::CopyResult;
use crate::probe::Probe;
use crate::report::{Cause, Finding, KeyResult, Outage, Status};
use crate::text::{LISTED_MAX, list};

/// The most findings of one kind, and the most keys with one status and no findings, that get rows of their own.
const ALIKE_MAX: usize = 3;

/// The most copies with one status and no findings that get rows of their own.
const COPIES_MAX: usize = 6;

const MANAGED_PREFIX: &str = "alias/aws/";

/// The two columns of a line.
type Row<'a> = (&'a str, String);

/// The keys' names, by their ARNs.
type Names<'a> = BTreeMap<&'a String, &'a str>;

/// A finding, with the ARN of the key under which it is shown.
type Entry<'a> = (&'a Finding, Option<&'a String>);

impl Outage {
    /// Returns the lines of the table: each finding under the first key that it affects, the warnings, and then the keys
    /// and the copies without findings.
    pub(crate) fn lines(&self) -> Vec<String> {
        let names = Names::from_iter(self.keys.iter().map(|key| (&key.arn, key.name.as_str())));
        let (managed, mut own): (Vec<_>, Vec<_>) = self.keys.iter().partition(|key| {
            key.name.starts_with(MANAGED_PREFIX)
                && key.findings.first().is_none_or(|index| self.findings[*index].cause == Cause::NoReplica)
        });
        own.sort_by_key(|key| key.findings.first().map(|index| self.findings[*index].urgency()));

        let mut shown = BTreeSet::new();
        let findings = own
            .iter()
            .flat_map(|key| key.findings.iter().map(|index| (*index, &key.arn)))
            .filter(|(index, _)| shown.insert(*index))
            .map(|(index, arn)| (&self.findings[index], Some(arn)))
            .chain(self.unknown_keys().chain(self.copies_without_key()).map(|finding| (finding, None)));
        let warnings = self.warnings.iter().map(|warning| (warning, warning.keys.first()));

        let mut rows = grouped_rows(findings, "", &names);
        rows.extend(managed.chunk_by(|one, next| one.status == next.status).map(managed_row));
        rows.extend(grouped_rows(warnings, "warning: ", &names));
        own.retain(|key| key.findings.is_empty());
        rows.extend(own.chunk_by(|one, next| one.status == next.status).flat_map(rows_without_findings));
        let copies = Vec::from_iter(self.copies.iter().filter(|copy| copy.findings.is_empty()));
        rows.extend(copies.chunk_by(|one, next| one.status == next.status).flat_map(rows_of_copies));

        let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
        rows.iter().map(|(name, text)| format!("{name:width$}  {text}")).collect()
    }
}

/// Returns the rows of findings, with those of one kind together.
fn grouped_rows<'a>(entries: impl Iterator<Item = Entry<'a>>, prefix: &str, names: &Names<'a>) -> Vec<Row<'a>> {
    let mut groups: Vec<Vec<Entry<'a>>> = Vec::new();
    let mut indexes = BTreeMap::new();
    for entry in entries {
        let Finding { status, cause, kind, region, .. } = entry.0;
        let index = *indexes.entry((status, cause, kind, region)).or_insert(groups.len());
        groups.resize_with(indexes.len(), Vec::new);
        groups[index].push(entry);
    }

    let mut rows = Vec::new();
    for group in groups {
        let (shown, others) = group.split_at(if group.len() > ALIKE_MAX { 1 } else { group.len() });
        rows.extend(shown.iter().flat_map(|(finding, arn)| finding.rows(prefix, *arn, names)));
        if !others.is_empty() {
            let subjects = list(BTreeSet::from_iter(others.iter().flat_map(|(finding, _)| finding.subjects(names))));
            rows.push((
                "",
                format!("{} more findings like this concern {subjects}. --json has each fix.", others.len()),
            ));
        }
    }
    rows
}

/// Returns the one row of the AWS managed keys that have one status.
fn managed_row<'a>(keys: &[&'a KeyResult]) -> Row<'a> {
    let services = list(keys.iter().map(|key| key.name.trim_start_matches("alias/")));
    let verdict = if keys[0].findings.is_empty() {
        &keys[0].summary
    } else {
        "cannot be replicated. Use your own keys, or --accept-key 'alias/aws/*'."
    };
    ("alias/aws/*", format!("{} ({services}) {verdict}", count(keys.len(), "AWS managed key", "AWS managed keys")))
}

/// Returns the rows of copies that have one status, and no findings.
fn rows_of_copies<'a>(copies: &[&'a CopyResult]) -> Vec<Row<'a>> {
    if copies.len() <= COPIES_MAX {
        return copies.iter().map(|copy| (copy.service.as_str(), format!("{}: {}", copy.name, copy.summary))).collect();
    }

    let verdict = match copies[0].status {
        Status::Deferred => "deferred",
        Status::Accepted => "accepted",
        _ => "ok",
    };
    let names = list(BTreeSet::from_iter(copies.iter().map(|copy| &copy.name)));
    vec![("...", format!("{} copies of data are {verdict}: {names}", copies.len()))]
}

/// Returns the rows of keys that have one status.
fn rows_without_findings<'a>(keys: &[&'a KeyResult]) -> Vec<Row<'a>> {
    if keys.len() <= ALIKE_MAX {
        return keys.iter().map(|key| (key.name.as_str(), key.summary.clone())).collect();
    }

    let verdict = match keys[0].status {
        Status::Deferred => "are deferred",
        Status::Accepted => "are accepted",
        Status::Unused => "are not in use",
        _ if keys.iter().any(|key| key.survivors.is_empty()) => "are ok, but some need several Regions (see --to)",
        _ => "are ok",
    };
    let mut rows = vec![("...", format!("{} keys {verdict}: {}", keys.len(), list(keys.iter().map(|key| &key.name))))];
    if keys[0].status == Status::Ok {
        rows.push(("", users_line(keys)));
    }
    rows
}

/// Returns the line that says for whom some ok keys were checked.
fn users_line(keys: &[&KeyResult]) -> String {
    let users = BTreeSet::from_iter(keys.iter().flat_map(|key| &key.users.first));
    if users.len() <= LISTED_MAX && keys.iter().all(|key| key.users.unlisted == 0) {
        return format!("They were checked for {}.", list(users));
    }

    let some = Vec::from_iter(users.into_iter().take(LISTED_MAX - 1).map(String::as_str));
    format!("They were checked for {} and others. --json names the users of each.", some.join(", "))
}

impl Finding {
    /// Returns what tells the finding from others of its kind: its gap, its principals or its keys.
    fn subjects<'a>(&'a self, names: &Names<'a>) -> Vec<&'a str> {
        match (&self.place, &self.resource) {
            (None, Some(resource)) => vec![resource],
            (Some(place), _) if !place.arn.contains(":kms:") => self.principals.iter().map(String::as_str).collect(),
            _ => self.keys.iter().filter_map(|arn| names.get(arn).copied()).collect(),
        }
    }

    /// Returns the finding's rows of the table: the problem, an example if one helps, the reason, the fix and the other
    /// affected keys. The first row starts with the name of the key `arn`.
    fn rows<'a>(&'a self, prefix: &str, arn: Option<&String>, names: &Names<'a>) -> Vec<Row<'a>> {
        let prefix = if prefix.is_empty() && self.status == Status::Unchecked { "unchecked: " } else { prefix };
        let mut lines = vec![format!("{prefix}{}", self.problem)];
        lines.extend(self.explanation());

        let mut others =
            Vec::from_iter(self.keys.iter().filter(|other| Some(*other) != arn).filter_map(|other| names.get(other)));
        others.sort();
        if !others.is_empty() {
            lines.push(format!("This also affects {}.", list(others)));
        }

        let name = arn.and_then(|arn| names.get(arn).copied()).or(self.resource.as_deref()).unwrap_or_default();
        [name].into_iter().chain(std::iter::repeat("")).zip(lines).collect()
    }

    /// Returns the sentences that follow the problem: an example if one helps, the reason, the fix and the remark.
    pub fn explanation(&self) -> Vec<String> {
        let mut lines = Vec::new();
        // The causes up to `IdentityMissing` affect every request, so an example would add nothing. A split needs several.
        if self.cause > Cause::SplitRegions
            && let Some(example) = self.examples.first()
        {
            lines.extend(example_line(&example.probe));
        }
        lines.push(format!("{}{}.", self.reason.trim_end_matches('.'), self.location()));
        lines.push(self.fix.clone());
        lines.extend(self.remark.clone());
        lines
    }

    /// Returns where the cause is written, in parentheses and after a space, or nothing if that is unknown.
    fn location(&self) -> String {
        // A template's line says more than its logical ID. A Terraform address, which has a period, is always needed.
        let line = self.source.as_ref().map(|source| source.line).filter(|line| *line > 0);
        let resource =
            self.resource.iter().filter(|name| self.place.is_some() && (line.is_none() || name.contains('.')));

        let mut phrases = Vec::from_iter(resource.cloned());
        phrases.extend(self.source.iter().map(|source| source.file.clone()));
        phrases.extend(line.map(|line| format!("line {line}")));
        if phrases.is_empty() { String::new() } else { format!(" ({})", phrases.join(", ")) }
    }
}

/// Returns the line that shows an example request, or `None` if it has no alias, service, source ARN, encryption
/// context or condition value to show.
fn example_line(probe: &Probe) -> Option<String> {
    let mut phrases = Vec::from_iter(probe.alias.iter().map(|alias| format!("by {alias}")));
    phrases.extend(probe.via_service.iter().map(|service| format!("through {service}")));
    phrases.extend(probe.source_arn.iter().map(|arn| format!("for {arn}")));
    for (prefix, pairs) in [("with the encryption context", &probe.encryption_context), ("with", &probe.conditions)] {
        let pairs = Vec::from_iter(pairs.iter().map(|(name, value)| format!("{name}={value}")));
        if !pairs.is_empty() {
            phrases.push(format!("{prefix} {}", pairs.join(",")));
        }
    }
    (!phrases.is_empty()).then(|| format!("Example: a request {}.", phrases.join(", ")))
}
