//! Sums up and formats the report of `keyrum failover check`.
//!
//! The text has a summary for each lost Region, such as "If us-east-1 is lost, 1 of 3 keys breaks.", and then its `table`.

use keyrum_types::text::count;
use keyrum_types::{Region, escape_for_terminal};

use crate::report::{Cause, Finding, Outage, Report, Status};

/// The most names that a sentence lists.
pub(crate) const LISTED_MAX: usize = 4;

/// The start of a list of names that may be very long. It is displayed as [`list`] would word the whole list.
#[derive(Debug, Clone, Default)]
pub(crate) struct Names {
    /// At most [`LISTED_MAX`] names.
    pub(crate) first: Vec<String>,
    /// The number of further names.
    pub(crate) unlisted: usize,
}

impl std::fmt::Display for Names {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&list_with_more(&self.first, self.unlisted))
    }
}

impl Report {
    /// Sets the statuses, the summaries and the text from the findings.
    pub fn conclude(&mut self) {
        let has_deferred = !self.deferred.is_empty();
        self.outages.iter_mut().for_each(|outage| outage.conclude(has_deferred));

        // The worst status is the smallest. An unreachable Region makes the result unchecked at best.
        let statuses = self.outages.iter().flat_map(|outage| &outage.findings).map(|finding| finding.status);
        let otherwise = if self.deferred.is_empty() { Status::Ok } else { Status::Deferred };
        self.result = statuses.chain(self.unreachable.iter().map(|_| Status::Unchecked)).min().unwrap_or(otherwise);

        // The text's paragraphs: the unreachable Regions, each outage's summary and table, the Regions without keys,
        // the notes, and the closing line.
        let unreachable = self.unreachable.iter().map(|down| format!("{} is unreachable: {}", down.region, down.error));
        let mut paragraphs = vec![Vec::from_iter(unreachable)];
        let (mut affected, empty): (Vec<&Outage>, Vec<&Outage>) =
            self.outages.iter().partition(|outage| !outage.is_empty());
        affected.sort_by_cached_key(|outage| outage.urgency());
        for outage in affected {
            paragraphs.extend([vec![outage.summary.clone()], outage.lines()]);
        }
        paragraphs.push(empty.iter().map(|outage| outage.summary.clone()).collect());
        paragraphs.push(self.notes.clone());
        paragraphs.extend(self.provenance.iter().map(|provenance| vec![provenance.closing_line()]));

        let join = |lines: &Vec<String>| {
            String::from_iter(lines.iter().map(|line| escape_for_terminal(line).replace('\n', " ") + "\n"))
        };
        self.text = Vec::from_iter(paragraphs.iter().filter(|lines| !lines.is_empty()).map(join)).join("\n");
    }
}

impl Outage {
    fn conclude(&mut self, has_deferred: bool) {
        // A key takes the status of its worst finding. A key without any keeps the status and summary that `key_check`
        // gave it.
        for key in &mut self.keys {
            key.findings.sort_by_key(|index| {
                // A gap in a key comes first, because it may be the cause of the other doubts.
                let finding = &self.findings[*index];
                (finding.status, !finding.is_gap_in_key(), finding.cause, *index)
            });
            if let Some(worst) = key.findings.first().map(|index| &self.findings[*index]) {
                key.status = worst.status;
                key.summary = worst.problem.clone();
            }
        }
        self.keys.sort_by(|one, other| (one.status, &one.name).cmp(&(other.status, &other.name)));

        for copy in &mut self.copies {
            copy.findings.sort_by_key(|index| (self.findings[*index].status, *index));
            if let Some(worst) = copy.findings.first().map(|index| &self.findings[*index]) {
                copy.status = worst.status;
                copy.summary = worst.problem.clone();
            }
        }
        self.copies.sort_by(|one, other| (one.status, &one.name).cmp(&(other.status, &other.name)));
        self.summary = format!("{}{}", self.summarize(has_deferred), self.summarize_copies());
    }

    fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.copies.is_empty() && self.findings.is_empty()
    }

    /// Returns the sentence that counts the copies of data by their status, after a space. Without any, it is empty.
    fn summarize_copies(&self) -> String {
        let words = [
            (Status::Broken, "broken"),
            (Status::Unchecked, "unchecked"),
            (Status::Deferred, "deferred"),
            (Status::Accepted, "accepted"),
            (Status::Ok, "ok"),
        ];
        let mut counts = Vec::new();
        for (status, word) in words {
            match self.copies.iter().filter(|copy| copy.status == status).count() {
                0 => {}
                number => counts.push(format!("{number} {word}")),
            }
        }
        if counts.is_empty() { String::new() } else { format!(" Copies of data: {}.", counts.join(", ")) }
    }

    /// Returns a value that is smaller the more a reader must act on the outage.
    fn urgency(&self) -> (Status, bool, bool) {
        let worst = self.findings.iter().map(Finding::urgency).min();
        let (status, lacks_replica) = worst.unwrap_or((Status::Ok, false));
        (status, lacks_replica, self.warnings.is_empty())
    }

    /// Returns the findings about keys that Keyrum does not have.
    pub(crate) fn unknown_keys(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| finding.keys.is_empty() && finding.cause == Cause::UnknownKey)
    }

    /// Returns the findings about copies of data and other consumers that affect none of the lost Region's keys.
    pub(crate) fn copies_without_key(&self) -> impl Iterator<Item = &Finding> {
        // An unreadable Region's finding has no resource.
        self.findings.iter().filter(|it| {
            it.keys.is_empty() && it.cause != Cause::UnknownKey && (it.resource.is_some() || it.place.is_some())
        })
    }

    /// Returns the sentence that counts the keys by their status.
    fn summarize(&self, has_deferred: bool) -> String {
        let number = |status| self.keys.iter().filter(|key| key.status == status).count();
        let total = count(self.keys.len(), "key", "keys");
        let mut result = match (number(Status::Broken), number(Status::Ok)) {
            _ if self.keys.is_empty() && self.findings.is_empty() && has_deferred => {
                "no key is known to break".to_owned()
            }
            _ if self.keys.is_empty() && self.findings.len() == self.copies_without_key().count() => {
                "no key is affected".to_owned()
            }
            // Findings without keys, as when the lost Region's state could not be read.
            _ if self.keys.is_empty() => "the result is unknown".to_owned(),
            (0, 0) if number(Status::Deferred) > 0 => "no key is known to break".to_owned(),
            (0, 0) => "no key is known to survive".to_owned(),
            (0, 1) => format!("1 of {total} survives"),
            (0, ok) => format!("{ok} of {total} survive"),
            (1, _) => format!("1 of {total} breaks"),
            (broken, _) => format!("{broken} of {total} break"),
        };

        let other_statuses = [
            (Status::Unchecked, "unchecked"),
            (Status::Deferred, "deferred"),
            (Status::Accepted, "accepted"),
            (Status::Unused, "not in use"),
        ];
        let mut others: Vec<String> = other_statuses
            .into_iter()
            .filter(|(status, _)| number(*status) > 0)
            .map(|(status, word)| format!("{} {word}", number(status)))
            .collect();
        if self.copies.is_empty() {
            match self.copies_without_key().map(|finding| finding.status).min() {
                Some(Status::Broken) => others.push("a copy of data breaks".to_owned()),
                Some(_) => others.push("a consumer of a key is unchecked".to_owned()),
                None => {}
            }
        }
        others.extend(self.unknown_keys().next().map(|_| "there may be other keys".to_owned()));
        if !others.is_empty() {
            result += &format!(" ({})", others.join(", "));
        }
        format!("If {} is lost, {result}.", self.lost)
    }
}

impl Finding {
    /// Returns whether the cause is an unknown key, or a key's unknown settings in one Region. A gap has a name, but no
    /// place.
    fn is_gap_in_key(&self) -> bool {
        self.cause == Cause::UnknownKey || (self.resource.is_some() && self.place.is_none() && self.region.is_some())
    }

    /// Returns a value that is smaller the more a reader must act. A useless replica is more surprising than none.
    pub(crate) fn urgency(&self) -> (Status, bool) {
        (self.status, self.cause == Cause::NoReplica)
    }
}

/// Words the verdict of a key that is ok in some Regions. If it `is_copied`, it has no replica, and may have no users.
pub(crate) fn ok_summary(regions: &[Region], users: &Names, is_copied: bool) -> String {
    let means = if is_copied { " through copies of its data" } else { "" };
    let users = if users.first.is_empty() { String::new() } else { format!(" for {users}") };
    match regions {
        [] => format!("ok{means}{users}, but no single Region serves all uses; see --to"),
        _ if users.is_empty() => format!("ok in {}{means}", list(regions)),
        _ => format!("ok in {}{means},{users}", list(regions)),
    }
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
    list_with_more(names, 0)
}

/// Joins names as [`list`] does. `unlisted` is the number of further names, which only a long list can have.
pub(crate) fn list_with_more(names: impl IntoIterator<Item = impl ToString>, unlisted: usize) -> String {
    let mut names = Vec::from_iter(names.into_iter().map(|name| name.to_string()));
    if names.len() >= LISTED_MAX && names.len() + unlisted > LISTED_MAX {
        let more = names.split_off(LISTED_MAX - 1).len() + unlisted;
        names.push(format!("{more} more"));
    }
    full_list(names)
}

/// Joins names as in `a, b and c`, however many there are.
pub(crate) fn full_list(names: impl IntoIterator<Item = impl Into<String>>) -> String {
    let mut names: Vec<String> = names.into_iter().map(Into::into).collect();
    match names.pop() {
        Some(last) if !names.is_empty() => format!("{} and {last}", names.join(", ")),
        last => last.unwrap_or_default(),
    }
}

pub(crate) fn capitalize(text: &str) -> String {
    let mut characters = text.chars();
    characters.next().into_iter().flat_map(char::to_uppercase).chain(characters).collect()
}
