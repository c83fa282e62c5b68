//! Accounts for each resource that names a key, and decides whether copies can take the place of a replica.
//!
//! | Consumer | Key with a replica | Key without one |
//! |---|---|---|
//! | An end of a copy | Judged by `copies`. Listed if the rules copy only part of a bucket | Judged by `copies`. Unchecked if the rules copy only part of a bucket |
//! | Logs, metrics, a queue, a topic or a stream | Harmless | Harmless |
//! | A bucket, secret, table or database without a copy | Listed. Unchecked if its rule is disabled | Breaks |
//! | Anything else, such as an environment variable | Listed | Unchecked |
//!
//! A key without a replica passes if it has a copy, none of these findings, and no direct use (see `direct_uses`).

use std::collections::BTreeSet;

use keyrum_service::check_state;
use keyrum_types::Region;
use keyrum_types::text::shell_quote;

use super::{KeyCheck, KeyTally};
use crate::attempt::PrincipalUses;
use crate::consumer::Row;
use crate::copies::graph::{Bystander, End, Holder, KeyConsumers, partial_copy_name};
use crate::copies::key_names::{EndKey, KeyAt};
use crate::copies::services::Service;
use crate::copies::unjudged::{foreign_key, gap};
use crate::findings::{Diagnosis, Fix, Remark, Subject};
use crate::flag::Flag;
use crate::kind::Kind;
use crate::notes::{GapCause, Source};
use crate::report::Cause;
use crate::report_lists::NotSeen;

static NO_CONSUMERS: KeyConsumers = KeyConsumers { ends: BTreeSet::new(), bystanders: Vec::new() };

/// A resource's name and its place in a file.
type Named<'n> = (&'n str, Option<&'n Source>);

impl<'s> KeyCheck<'s> {
    pub(super) fn key_at(&self) -> KeyAt {
        KeyAt { region: self.lost.region().clone(), key: self.lost.key.reference() }
    }

    pub(super) fn consumers(&self) -> &'s KeyConsumers {
        self.outage.graph.consumers_of(&self.key_at()).unwrap_or(&NO_CONSUMERS)
    }

    pub(super) fn holders(&self, end: usize) -> Vec<Holder> {
        self.outage.graph.holders(end, self.lost.region(), self.outage.to)
    }

    /// Returns the end whose copies have an end's data: itself, or else its original in the same Region.
    fn end_with_data_of(&self, end: usize) -> usize {
        let graph = self.outage.graph;
        if graph.ends[end].copies.is_empty() { graph.local_original(end).unwrap_or(end) } else { end }
    }

    /// Returns whether no surviving Region has the key, or may have it.
    fn lacks_replica(&self) -> bool {
        self.survivors.is_empty() && self.unreachable_region.is_none() && !self.gaps.may_supply_replica()
    }

    /// Returns the ends in the key's Region whose files do not show their keys.
    pub(super) fn ends_with_unknown_key(&self) -> impl Iterator<Item = usize> {
        let graph = self.outage.graph;
        let is_here = |end: &usize| graph.ends[*end].region.as_ref().is_none_or(|it| it == self.lost.region());
        graph.with_unknown_key.ends.iter().copied().filter(is_here)
    }

    /// Returns whether the key has no replica, but may have copies of its data instead.
    pub(super) fn relies_on_copies(&self) -> bool {
        let graph = self.outage.graph;
        let has_copy = |end: usize| !self.holders(end).is_empty();
        let may_have_copy =
            |end: usize| has_copy(self.end_with_data_of(end)) || graph.possible_copy(&graph.ends[end]).is_some();
        // Only a plan has so little evidence of what a key is for that the mere possibility counts.
        let is_planned =
            |end: &usize| graph.keys_of(*end).any(|key| *key == EndKey::Unknown(GapCause::KnownAfterApply));

        self.lacks_replica()
            && !self.operations.is_empty()
            && (self.consumers().ends.iter().copied().any(may_have_copy)
                || self.ends_with_unknown_key().filter(is_planned).any(has_copy))
    }

    /// Returns the Regions that have a copy of each of the key's ends.
    pub(super) fn regions_with_all_copies(&self) -> Vec<Region> {
        let mut regions = Vec::from_iter(self.outage.survivors.iter().map(|site| site.region().clone()));
        for end in &self.consumers().ends {
            let holders = self.holders(self.end_with_data_of(*end));
            let region_of = |holder: &Holder| self.outage.graph.ends[holder.end].region.as_ref();
            regions.retain(|region| holders.iter().any(|holder| region_of(holder) == Some(region)));
        }
        regions
    }

    /// Records what the key's consumers mean for it, apart from the verdicts on their copies.
    pub(super) fn add_consumers(&self, principals: &[PrincipalUses<'_>], is_copied: bool, tally: &mut KeyTally<'_>) {
        let graph = self.outage.graph;
        let consumers = self.consumers();

        // A key that has neither a replica nor a copy breaks through its uses. A database needs none of those.
        let is_narrowed = !self.outage.selection.includes_all_principals() || self.screening.is_empty();
        let names_ends = is_copied || (self.lacks_replica() && principals.is_empty() && !is_narrowed);
        for index in &consumers.ends {
            let (end, holders) = (&graph.ends[*index], self.holders(*index));
            // The check of its copy reports an end that names this key from another Region.
            if !end.copies.is_empty() && !graph.is_lost_with(*index, self.lost.region()) {
                continue;
            }

            if holders.is_empty() && names_ends {
                self.add_uncopied_end(*index, tally);
            } else if !holders.is_empty() {
                self.add_partial_copy(*index, &holders, is_copied, tally);
            } else if let Some(rule) = graph.disabled_rules.get(index)
                && !self.lacks_replica()
            {
                let problem = format!("{} has no copy in another Region", end.name);
                let reason = format!("The rule of {rule} is disabled.");
                let diagnosis = gap(Kind::UncopiedEnd, problem, reason, "Enable that rule", &end.name);
                self.add_consumer_finding(diagnosis, (&end.name, end.source.as_ref()), tally);
            } else {
                self.list(&end.name, "It has no copy in another Region.", tally);
            }
        }

        for bystander in consumers.bystanders.iter().map(|index| &graph.bystanders[*index]) {
            self.add_bystander(bystander, is_copied, tally);
        }
        if is_copied {
            self.add_unknown_consumers(tally);
        }
    }

    fn add_uncopied_end(&self, index: usize, tally: &mut KeyTally<'_>) {
        let (graph, original) = (self.outage.graph, self.end_with_data_of(index));
        let end = &graph.ends[index];
        let is_original_copied = !self.holders(original).is_empty();
        // A read replica has only its original's data, whereas a bucket can have objects of its own.
        if is_original_copied && end.row != Row::Bucket {
            return;
        }

        let name = &end.name;
        let target = self.outage.to.map_or("another Region", Region::as_str);
        let named = (name.as_str(), end.source.as_ref());
        let problem = format!("has no replica, and {name} has no copy in {target}");

        let diagnosis = if is_original_copied {
            let reason =
                format!("It gets objects from {}, which has a copy, but may have others.", graph.ends[original].name);
            gap(Kind::UncopiedEnd, problem, reason, "Replicate it", name)
        } else if let Some((reason, fix)) = graph.possible_copy(end) {
            gap(Kind::UndefinedEnd, problem, reason, fix, name)
        } else if Service::of(end.row).is_none() {
            let reason = "The check does not know whether its data is needed after a failover.".to_owned();
            gap(Kind::UnjudgedConsumer, problem, reason, "Give it a multi-Region key", name)
        } else {
            let fix = format!("Replicate it. If it need not fail over, use --accept-gap {}.", shell_quote(name));
            let reason = format!("Its data is unreadable until {} returns.", self.lost.region());
            let (cause, kind, problem) = (Cause::NotCopied, Kind::UncopiedEnd, Some(problem));
            Diagnosis { cause, kind, region: None, place: None, problem, reason, fix: Fix::Text(fix) }
        };
        self.add_consumer_finding(diagnosis, named, tally);
    }

    /// Records a gap if a bucket's rules copy only some of its objects. A key with a replica only lists that.
    fn add_partial_copy(&self, index: usize, holders: &[Holder], is_copied: bool, tally: &mut KeyTally<'_>) {
        let graph = self.outage.graph;
        let outgoing = holders.iter().map(|holder| &graph.copies[holder.copy]).filter(|copy| copy.from == index);
        let rules = Vec::from_iter(outgoing.filter_map(|copy| copy.replication.as_ref()));
        if rules.is_empty() || !rules.iter().all(|rule| rule.is_partial()) {
            return;
        }

        let End { name, source, .. } = &graph.ends[index];
        let problem = format!("has no replica, and only a part of {name} is copied");
        let reason =
            "A filter, or a rule of higher priority that skips SSE-KMS, leaves out the other objects.".to_owned();
        let own_name = partial_copy_name(name);
        if !is_copied {
            return self.list(&own_name, &format!("Only a part of {name} is copied. {reason}"), tally);
        }
        let diagnosis = gap(Kind::PartialCopy, problem, reason, "Copy the whole bucket", &own_name);
        let name = if self.outage.selection.accepts_name(name) { name } else { &own_name };
        self.add_consumer_finding(diagnosis, (name, source.as_ref()), tally);
    }

    fn add_bystander(&self, bystander: &Bystander, is_copied: bool, tally: &mut KeyTally<'_>) {
        if bystander.is_regional {
            return;
        }

        let (name, state) = (&bystander.name, self.lost.site.state);
        let diagnosis = if bystander.names_only_foreign_keys() {
            foreign_key(bystander)
        } else if check_state(state, self.lost.key).is_err() && !self.lost.key.materials.is_empty() {
            let problem = format!("is {}, but {name} names it", state.effective_state(self.lost.key));
            let reason = "The check cannot try the uses of a key that does not work.".to_owned();
            gap(Kind::UnjudgedConsumer, problem, reason, "Enable the key, or remove it from that resource", name)
        } else if let Some(copy) = &bystander.skipped_by {
            let problem = format!("{name} is under it, and is not copied");
            let reason = format!("No rule of {copy} opts in to the objects under SSE-KMS.");
            gap(Kind::SkippedObjects, problem, reason, "Enable SseKmsEncryptedObjects in the rule", name)
        } else if is_copied {
            let problem = format!("has no replica, and {name} names it");
            let reason = "The check does not know what that resource keeps under the key.".to_owned();
            gap(Kind::UnjudgedConsumer, problem, reason, "Give it a multi-Region key", name)
        } else {
            return self.list(name, "The check has no rules for its type.", tally);
        };
        self.add_consumer_finding(diagnosis, (name, bystander.source.as_ref()), tally);
    }

    /// Records the consumers in the key's Region whose files do not show their keys, because each may have this one.
    fn add_unknown_consumers(&self, tally: &mut KeyTally<'_>) {
        let graph = self.outage.graph;
        let ends = self.ends_with_unknown_key().flat_map(|index| {
            let End { name, source, .. } = &graph.ends[index];
            graph.keys_of(index).filter_map(move |key| match key {
                EndKey::Unknown(cause) => Some((name, source, *cause)),
                _ => None,
            })
        });
        let bystanders = graph.with_unknown_key.bystanders.iter().map(|index| &graph.bystanders[*index]);
        let bystanders = bystanders.filter(|it| it.region.as_ref().is_none_or(|region| region == self.lost.region()));

        for (name, source, cause) in
            ends.chain(bystanders.filter_map(|it| Some((&it.name, &it.source, it.unknown_key?))))
        {
            let is_planned = cause == GapCause::KnownAfterApply;
            if is_planned && self.outage.selection.defers_unknown {
                tally.notes.deferred.insert(name.clone());
                tally.is_deferred = true;
                continue;
            }

            let problem = format!("has no replica, and may be the key of {name}");
            let (reason, fix) = if is_planned {
                ("The plan knows that key only after the apply.", "Use --defer-unknown before the apply")
            } else {
                ("The files do not show that key.", "Check a state that has it")
            };
            let diagnosis = gap(Kind::UnknownCopyValue, problem, reason.to_owned(), fix, name);
            self.add_consumer_finding(diagnosis, (name, source.as_ref()), tally);
        }
    }

    /// Records a finding about a consumer, unless the user accepts that consumer or the key.
    fn add_consumer_finding(&self, diagnosis: Diagnosis, (name, source): Named<'_>, tally: &mut KeyTally<'_>) {
        let selection = self.outage.selection;
        let breaks = diagnosis.cause.breaks();
        if selection.accepts_consumer(name, breaks) {
            tally.accept(Flag::Gap, name);
        } else if selection.accepts_key(self.lost.key) {
            tally.accept(Flag::Key, &self.lost.name());
        } else {
            if breaks {
                tally.certain_causes.insert(diagnosis.cause);
            }
            let subject = Subject { name, source, keys: std::slice::from_ref(&self.lost.arn), ..Subject::default() };
            tally.finding_indexes.insert(tally.findings.add_about(diagnosis, Remark::default(), &subject));
        }
    }

    /// Lists a consumer that leaves the key's verdict as it is.
    fn list(&self, name: &str, reason: &str, tally: &mut KeyTally<'_>) {
        let detail = format!("It names {} in {}. {reason}", self.lost.name(), self.lost.region());
        tally.notes.not_seen.insert(NotSeen::consumer(name, detail));
        tally.notes.unjudged_consumers.insert(name.to_owned());
    }
}
