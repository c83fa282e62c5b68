//! Sums up and formats the report of `keyrum failover check`, which says which keys stop working if a Region is lost.
//! `check` ends with [`Report::conclude`], and the CLI calls it again after it has added findings of its own.
//!
//! The text has a summary for each lost Region, such as "If us-east-1 is lost, 1 of 3 keys breaks.", and then a table
//! with the keys' names on the left and their findings on the right. The other modules use [`list`], [`count`] and
//! [`actions`] in their sentences.
//!
//! A *finding* is one cause for which keys break or are *unchecked*, which means that the check cannot decide. A key is
//! *accepted* if the user tolerates its failures, as with `--accept-key`. An *outage* is the result for one lost
//! Region, and a *probe* holds the details of an example request.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::escape_for_terminal;

use crate::probe::Probe;
use crate::report::{Finding, Outage, Report, Status};

/// The most names that a sentence lists.
const LISTED_MAX: usize = 4;

/// The most keys without findings that the text lists for one Region.
const KEYS_WITHOUT_FINDINGS_MAX: usize = 20;

impl Report {
    /// Sets the statuses, the summaries and the text from the findings.
    pub fn conclude(&mut self) {
        self.outages.iter_mut().for_each(Outage::conclude);

        // The worst status is the smallest. An unreachable Region makes the result unchecked at best.
        let statuses = self.outages.iter().flat_map(|outage| &outage.findings).map(|finding| finding.status);
        self.result = statuses.chain(self.unreachable.iter().map(|_| Status::Unchecked)).min().unwrap_or(Status::Ok);

        // The text's paragraphs: the unreachable Regions, each outage's summary and table, and the notes.
        let unreachable = self.unreachable.iter().map(|down| format!("{} is unreachable: {}", down.region, down.error));
        let mut paragraphs = vec![Vec::from_iter(unreachable)];
        for outage in &self.outages {
            paragraphs.extend([vec![outage.summary.clone()], outage.lines()]);
        }
        paragraphs.push(self.notes.clone());

        let join = |lines: &Vec<String>| {
            String::from_iter(lines.iter().map(|line| escape_for_terminal(line).replace('\n', " ") + "\n"))
        };
        self.text = Vec::from_iter(paragraphs.iter().filter(|lines| !lines.is_empty()).map(join)).join("\n");
    }
}

impl Outage {
    fn conclude(&mut self) {
        // A key takes the status of its first finding, in the order of their causes. That is its worst, because `Cause`
        // lists the causes that break a key before those that leave it unchecked. `key.findings` holds indexes into
        // `self.findings`. A key without any keeps the status and summary that `key_check` gave it.
        for key in &mut self.keys {
            key.findings.sort_by_key(|index| (self.findings[*index].cause, *index));
            if let Some(worst) = key.findings.first().map(|index| &self.findings[*index]) {
                key.status = worst.status;
                key.summary = worst.problem.clone();
            }
        }
        self.keys.sort_by(|one, other| (one.status, &one.name).cmp(&(other.status, &other.name)));
        self.summary = self.summarize();
    }

    /// Returns the sentence that counts the keys by their status.
    fn summarize(&self) -> String {
        let number = |status| self.keys.iter().filter(|key| key.status == status).count();
        let total = count(self.keys.len(), "key");
        let mut result = match (number(Status::Broken), number(Status::Ok)) {
            _ if self.keys.is_empty() && self.findings.is_empty() => "no key is affected".to_owned(),
            // Findings without keys, as when the lost Region's state could not be read.
            _ if self.keys.is_empty() => "the result is unknown".to_owned(),
            (0, 0) => "no key is known to survive".to_owned(),
            (0, 1) => format!("1 of {total} survives"),
            (0, ok) => format!("{ok} of {total} survive"),
            (1, _) => format!("1 of {total} breaks"),
            (broken, _) => format!("{broken} of {total} break"),
        };

        let other_statuses =
            [(Status::Unchecked, "unchecked"), (Status::Accepted, "accepted"), (Status::Unused, "not in use")];
        let others: Vec<String> = other_statuses
            .into_iter()
            .filter(|(status, _)| number(*status) > 0)
            .map(|(status, word)| format!("{} {word}", number(status)))
            .collect();
        if !others.is_empty() {
            result += &format!(" ({})", others.join(", "));
        }
        format!("If {} is lost, {result}.", self.lost)
    }

    /// Returns the lines of the table: each finding under the first key that it affects, and then the keys without
    /// findings.
    fn lines(&self) -> Vec<String> {
        // Show each finding once, and name the other keys that it affects.
        let names = BTreeMap::from_iter(self.keys.iter().map(|key| (&key.arn, key.name.as_str())));
        let mut rows = Vec::new();
        let mut shown = BTreeSet::new();
        for key in &self.keys {
            for &index in &key.findings {
                if !shown.insert(index) {
                    continue;
                }
                let finding = &self.findings[index];
                let mut lines = finding.lines();
                let mut others =
                    Vec::from_iter(finding.keys.iter().filter(|arn| **arn != key.arn).filter_map(|arn| names.get(arn)));
                others.sort();
                if !others.is_empty() {
                    lines.push(format!("This also affects {}.", list(others)));
                }
                // Only the first line has the key's name.
                rows.extend([key.name.as_str()].into_iter().chain(std::iter::repeat("")).zip(lines));
            }
        }

        // List the keys without findings, up to a limit.
        let mut without_findings = self.keys.iter().filter(|key| key.findings.is_empty());
        let listed = without_findings.by_ref().take(KEYS_WITHOUT_FINDINGS_MAX);
        rows.extend(listed.map(|key| (key.name.as_str(), key.summary.clone())));
        match without_findings.count() {
            0 => {}
            more => rows.push(("...", format!("{} without findings, which --json lists", count(more, "more key")))),
        }

        // Align the two columns.
        let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
        rows.iter().map(|(name, text)| format!("{name:width$}  {text}")).collect()
    }
}

impl Finding {
    /// Returns the problem, an example if one helps, the reason and the fix.
    fn lines(&self) -> Vec<String> {
        let prefix = if self.status == Status::Unchecked { "unchecked: " } else { "" };
        let mut lines = vec![format!("{prefix}{}", self.problem)];
        // The causes up to `IdentityMissing` affect every request, so an example would add nothing.
        let example = self.examples.first().filter(|_| self.cause > crate::report::Cause::IdentityMissing);
        lines.extend(example.and_then(|example| example_line(&example.probe)));
        lines.push(match &self.source {
            Some(source) => format!("{} ({}, line {}).", self.reason.trim_end_matches('.'), source.file, source.line),
            None => self.reason.clone(),
        });
        lines.push(self.fix.clone());
        lines
    }
}

/// Returns the line that shows an example request, or `None` if it has no alias, service, source ARN, encryption
/// context or condition value to show.
fn example_line(probe: &Probe) -> Option<String> {
    let mut parts = Vec::from_iter(probe.alias.iter().map(|alias| format!("by {alias}")));
    parts.extend(probe.via_service.iter().map(|service| format!("through {service}")));
    parts.extend(probe.source_arn.iter().map(|arn| format!("for {arn}")));
    for (prefix, pairs) in [("with the encryption context", &probe.encryption_context), ("with", &probe.conditions)] {
        let pairs = Vec::from_iter(pairs.iter().map(|(name, value)| format!("{name}={value}")));
        parts.extend((!pairs.is_empty()).then(|| format!("{prefix} {}", pairs.join(","))));
    }
    (!parts.is_empty()).then(|| format!("Example: a request {}.", parts.join(", ")))
}

/// Abbreviates each complete group of actions as a policy would: `ReEncrypt*` for ReEncryptFrom and ReEncryptTo.
/// `operations` must have no duplicates, because a group is recognized by counting.
pub(crate) fn actions(operations: &[String]) -> Vec<String> {
    /// The prefix of each group, and the number of its actions.
    const GROUPS: [(&str, usize); 2] = [("GenerateDataKey", 4), ("ReEncrypt", 2)];
    let count_with = |prefix: &str| operations.iter().filter(|operation| operation.starts_with(prefix)).count();

    let mut actions = Vec::new();
    for operation in operations {
        let group =
            GROUPS.into_iter().find(|&(prefix, size)| operation.starts_with(prefix) && count_with(prefix) == size);
        let action = group.map_or_else(|| operation.clone(), |(prefix, _)| format!("{prefix}*"));
        if !actions.contains(&action) {
            actions.push(action);
        }
    }
    actions
}

/// Joins names as in `a, b and c`, and shortens a long list.
pub(crate) fn list(names: impl IntoIterator<Item = impl ToString>) -> String {
    let mut names = Vec::from_iter(names.into_iter().map(|name| name.to_string()));
    if names.len() > LISTED_MAX {
        let more = names.split_off(LISTED_MAX - 1).len();
        names.push(format!("{more} more"));
    }
    match names.pop() {
        Some(last) if !names.is_empty() => format!("{} and {last}", names.join(", ")),
        last => last.unwrap_or_default(),
    }
}

/// Returns a number with its noun, as in `1 key` or `2 keys`.
pub(crate) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

pub(crate) fn capitalize(text: &str) -> String {
    let mut characters = text.chars();
    characters.next().into_iter().flat_map(char::to_uppercase).chain(characters).collect()
}
