//! Joins the consumers of all files into a [`CopyGraph`].
//!
//! For example, one state has a bucket whose rule copies to `arn:aws:s3:::backup`, another has that bucket, and a third
//! has their keys. The result is two ends with loaded keys, and one copy. Without the second state, the copy's target
//! is an *undefined* end.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_state::State;
use keyrum_types::{AccountId, account_id_of, region_of, resource_of};

use super::graph::{Bystander, CopyGraph, DataLink, End, Missing, Precedence, Replication};
use super::key_names::{EndKey, KeyNames};
use super::names;
use super::resource_policy::ResourcePolicy;
use super::services::Service;
use crate::consumer::{Consumer, Invented, Key, Link, Peer, Replica, ReplicationRule, Row, Shown};
use crate::notes::{GapCause, Note};

/// The members of each global cluster or datastore, with the links that name it.
type Groups<'c> = BTreeMap<(Row, AccountId, &'c str), Vec<(usize, &'c Link)>>;

struct Join {
    graph: CopyGraph,
    key_names: KeyNames,
    /// The index of each end that has an ARN.
    by_arn: BTreeMap<(Row, String), usize>,
    /// For the ARN of each bucket with a copy, that copy's name, unless a rule may opt in to SSE-KMS.
    skipping_copies: BTreeMap<String, Option<String>>,
}

/// Returns the consumers among some notes, with their keys resolved in `states`.
pub(crate) fn join(notes: &[Note], states: &[State]) -> CopyGraph {
    let consumers = Consumer::merged(&names::with_distinct_addresses(notes.iter().filter_map(|note| match note {
        Note::Consumer(consumer) => Some(&**consumer),
        _ => None,
    })));
    if consumers.is_empty() {
        return CopyGraph::default();
    }

    let (graph, by_arn, skipping_copies) = Default::default();
    let mut join = Join { graph, key_names: KeyNames::new(states), by_arn, skipping_copies };
    let (bystanders, holding): (Vec<_>, Vec<_>) =
        consumers.iter().partition(|consumer| matches!(consumer.row, Row::Regional | Row::Other));
    bystanders.into_iter().for_each(|consumer| join.add_bystander(consumer));

    // Add all defined ends before following any link, because a link may lead to a later file.
    let ends = Vec::from_iter(holding.into_iter().map(|consumer| (join.add_consumer(consumer), consumer)));
    let mut groups = Groups::new();
    for (end, consumer) in ends {
        for link in &consumer.links {
            join.follow(end, consumer, link, &mut groups);
        }
    }
    groups.into_iter().for_each(|((row, _, name), members)| join.add_group(row, name, &members));
    join.finish()
}

impl Join {
    fn add_bystander(&mut self, consumer: &Consumer) {
        let region = consumer.region.as_ref();
        let own_key = self.key_names.resolve(&consumer.key, region, consumer.account);
        let mut keys = BTreeSet::from_iter(own_key.loaded().cloned());
        for mention in &consumer.mentions {
            keys.extend(self.key_names.mentioned(mention, region, consumer.account));
        }

        let is_regional = consumer.row == Row::Regional;
        let unknown_key = match own_key {
            EndKey::Unknown(cause) if !is_regional => Some(cause),
            _ => None,
        };
        if keys.is_empty() && unknown_key.is_none() {
            return;
        }
        self.graph.bystanders.push(Bystander {
            name: consumer.address.clone(),
            source: consumer.source.clone(),
            is_regional,
            service: consumer.service.clone(),
            region: consumer.region.clone(),
            keys,
            unknown_key,
            bucket: consumer.links.iter().find_map(|link| match &link.peer {
                Peer::Target(bucket) => Some(bucket.clone()),
                _ => None,
            }),
            skipped_by: None,
        });
    }

    fn add_consumer(&mut self, consumer: &Consumer) -> usize {
        let is_undefined = consumer.is_fragment && consumer.key == Key::Unstated;
        let policy = consumer.policy.as_ref().map(parse_policy);
        // A bucket's policy can make its writers ask for another key than the default.
        let required = policy.as_ref().and_then(Shown::known).and_then(|policy| policy.required_key.as_ref());
        let key = match (&consumer.key, required) {
            (Key::None | Key::AwsManaged, Some(required)) => required,
            (own, _) => own,
        };
        self.add_end(End {
            name: consumer.address.clone(),
            source: consumer.source.clone(),
            row: consumer.row,
            service: consumer.service.clone(),
            account: consumer.account,
            region: consumer.region.clone(),
            arn: consumer.arn.clone().unwrap_or_default(),
            invented: consumer.invented,
            missing: is_undefined.then_some(Missing::Resource),
            key: if is_undefined {
                EndKey::Unknown(GapCause::NotLoaded)
            } else {
                self.key_names.resolve(key, consumer.region.as_ref(), consumer.account)
            },
            bucket_key: consumer.bucket_key.clone(),
            is_dual_layer: consumer.is_dual_layer,
            policy,
            copies: Vec::new(),
        })
    }

    fn add_end(&mut self, end: End) -> usize {
        let index = self.graph.ends.len();
        if !end.arn.is_empty() {
            self.by_arn.entry((end.row, end.arn.clone())).or_insert(index);
        }
        self.graph.ends.push(end);
        index
    }

    /// Adds an end that no file defines, of the same kind as the end `like`.
    fn add_undefined(&mut self, like: usize, name: &str, arn: &str, missing: Missing) -> usize {
        let cause = if let Missing::Link(cause) = missing { cause } else { GapCause::NotLoaded };
        let like = &self.graph.ends[like];
        self.add_end(End {
            name: name.to_owned(),
            source: None,
            row: like.row,
            service: like.service.clone(),
            account: account_id_of(arn).unwrap_or(like.account),
            region: region_of(arn).and_then(|region| region.parse().ok()),
            arn: arn.to_owned(),
            invented: Invented::Nothing,
            missing: Some(missing),
            key: EndKey::Unknown(cause),
            bucket_key: Shown::Known(false),
            is_dual_layer: false,
            policy: None,
            copies: Vec::new(),
        })
    }

    /// Returns the end with an ARN, to which the end `linking` refers.
    fn end_with_arn(&mut self, linking: usize, arn: &str) -> usize {
        // The original of replicated backups is a database.
        let rows = [self.graph.ends[linking].row, Row::Database];
        match rows.into_iter().find_map(|row| self.by_arn.get(&(row, arn.to_owned()))) {
            Some(index) => *index,
            None => self.add_undefined(linking, resource_of(arn).unwrap_or(arn), arn, Missing::Resource),
        }
    }

    /// Adds the copy that a link of the consumer at `end` declares. Groups are only collected.
    fn follow<'c>(&mut self, end: usize, consumer: &Consumer, link: &'c Link, groups: &mut Groups<'c>) {
        let row = consumer.row;
        let copy = match &link.peer {
            Peer::Destination(rule) => {
                let to = self.end_with_arn(end, &rule.bucket);
                let Some(replication) = self.replication(consumer, rule, to) else {
                    return;
                };
                DataLink { replication: Some(replication), ..new_copy(row, link, end, to) }
            }
            Peer::Disabled { bucket, role } => {
                let graph = &mut self.graph;
                graph.replication_roles.extend(role.known().cloned());
                let to = bucket.clone().and_then(|arn| self.by_arn.get(&(row, arn)));
                if to.is_none_or(|to| graph.ends[*to].region != consumer.region) {
                    graph.disabled_rules.insert(end, link.address.clone());
                }
                return;
            }
            Peer::Replica(replica) => {
                let to = self.add_replica(end, consumer, link, replica);
                DataLink { has_failed: replica.has_failed, ..new_copy(row, link, end, to) }
            }
            Peer::Original(arn) => new_copy(row, link, self.end_with_arn(end, arn), end),
            Peer::Target(arn) => new_copy(row, link, end, self.end_with_arn(end, arn)),
            Peer::Unknown(cause) => {
                new_copy(row, link, end, self.add_undefined(end, "an unknown end", "", Missing::Link(*cause)))
            }
            Peer::Group(name) => {
                groups.entry((consumer.row, consumer.account, name.as_str())).or_default().push((end, link));
                return;
            }
        };
        self.add_copy(copy);
    }

    /// Describes a bucket's rule. Returns `None` for a rule that skips SSE-KMS objects within one that copies them: it
    /// only takes objects from that one.
    fn replication(&self, bucket: &Consumer, rule: &ReplicationRule, to: usize) -> Option<Replication> {
        let rivals = bucket.links.iter().filter_map(|link| match &link.peer {
            Peer::Destination(other) if other.bucket == rule.bucket => Some(other),
            _ => None,
        });
        let higher = rivals.clone().filter(|rival| outranks(rival, rule)).filter_map(|rival| rival.filter.known());
        let outranked = higher.filter(|filter| !filter.has_tags).map(|filter| filter.prefix.clone()).collect();

        let (skipping, opting_in): (Vec<_>, Vec<_>) = rivals.partition(|rival| rival.opts_in == Shown::Known(false));
        if rule.opts_in == Shown::Known(false) {
            let precedence = Precedence::Unaffected;
            let stands_alone = !opting_in.iter().any(|rival| is_within(rule, rival));
            return stands_alone.then(|| Replication { rule: rule.clone(), key: EndKey::None, precedence, outranked });
        }

        let may_win = |rival: &&&ReplicationRule| match (rival.priority.known(), rule.priority.known()) {
            (Some(theirs), Some(own)) => theirs >= own,
            _ => true,
        };
        let takes_all = |rival: &&ReplicationRule| rival.filter.known().is_none_or(|it| *it == Default::default());
        let precedence = match skipping.iter().filter(may_win).map(takes_all).max() {
            None => Precedence::Unaffected,
            Some(false) => Precedence::PartlyOverridden,
            Some(true) => Precedence::Overridden,
        };

        // S3 resolves a bare alias in the account of the role.
        let key = match &rule.key {
            Key::Unstated => EndKey::Unknown(GapCause::NotLoaded),
            key => self.key_names.resolve(key, self.graph.ends[to].region.as_ref(), bucket.account),
        };
        Some(Replication { rule: rule.clone(), key, precedence, outranked })
    }

    fn add_replica(&mut self, original: usize, consumer: &Consumer, link: &Link, replica: &Replica) -> usize {
        let own_key = self.key_names.resolve(&replica.key, Some(&replica.region), consumer.account);
        // A table's replica has the same type of key as its table. A state names an AWS managed key by its ARN.
        let key = match (&self.graph.ends[original].key, own_key) {
            (of_table @ (EndKey::None | EndKey::Managed), EndKey::None | EndKey::Undefined(_))
            | (of_table @ EndKey::Unknown(_), EndKey::None)
                if consumer.row == Row::Table =>
            {
                of_table.clone()
            }
            (_, EndKey::None) if consumer.row == Row::Secret => EndKey::Managed,
            (_, own_key) => own_key,
        };

        let policy = if consumer.row == Row::Secret { &consumer.policy } else { &replica.policy };
        self.add_end(End {
            name: link.address.clone(),
            source: link.source.clone(),
            row: consumer.row,
            service: consumer.service.clone(),
            account: consumer.account,
            region: Some(replica.region.clone()),
            arn: consumer.arn_in(&replica.region).unwrap_or_default(),
            invented: consumer.invented,
            missing: None,
            key,
            bucket_key: Shown::Known(false),
            is_dual_layer: false,
            policy: policy.as_ref().map(parse_policy),
            copies: Vec::new(),
        })
    }

    /// Joins each two members of a global cluster, unless a link has joined them already.
    fn add_group(&mut self, row: Row, name: &str, members: &[(usize, &Link)]) {
        for (position, (from, _)) in members.iter().enumerate() {
            for (to, link) in &members[position + 1..] {
                if !self.graph.copies_of(*from).any(|(_, copy)| copy.from == *to || copy.to == *to) {
                    self.add_copy(DataLink { is_mutual: true, ..new_copy(row, link, *from, *to) });
                }
            }
        }

        let region = |member: usize| &self.graph.ends[member].region;
        let (first, link) = members[0];
        if members.iter().all(|(member, _)| region(*member) == region(first))
            && self.graph.ends[first].copies.is_empty()
        {
            let to = self.add_undefined(first, &format!("another member of {name}"), "", Missing::Resource);
            self.add_copy(DataLink { is_mutual: true, ..new_copy(row, link, first, to) });
        }
    }

    /// Adds a copy, unless it stays within one Region or does not concern KMS.
    fn add_copy(&mut self, copy: DataLink) {
        let CopyGraph { ends, copies, open_copies, replication_roles, local_originals, broad_copies, .. } =
            &mut self.graph;
        let (from, to) = (&ends[copy.from], &ends[copy.to]);
        if from.region.is_some() && from.region == to.region {
            local_originals.insert(copy.to, copy.from);
            return;
        }
        let broad_region = match from.row {
            Row::Backup => from.region.clone(),
            Row::FileSystem => to.region.clone(),
            _ => None,
        };
        broad_copies.extend(broad_region.map(|region| ((from.row, region), copy.name.clone())));
        if let Some(replication) = &copy.replication {
            let name = self.skipping_copies.entry(from.arn.clone()).or_insert_with(|| Some(copy.name.clone()));
            if replication.may_opt_in() {
                *name = None;
            }
        }
        if !concerns_keys(&copy, from, to) {
            return;
        }

        let index = copies.len();
        if from.missing.is_some() || to.missing.is_some() {
            open_copies.push(index);
        }
        replication_roles.extend(copy.replication.as_ref().and_then(|it| it.rule.role.known()).cloned());
        ends[copy.from].copies.push(index);
        ends[copy.to].copies.push(index);
        copies.push(copy);
    }

    /// Indexes the consumers by their keys.
    fn finish(self) -> CopyGraph {
        let mut graph = self.graph;
        names::add_destinations(&mut graph);
        for index in 0..graph.ends.len() {
            let is_defined = graph.ends[index].missing.is_none();
            for key in Vec::from_iter(graph.keys_of(index).cloned()) {
                match key {
                    EndKey::Loaded(key) => _ = graph.by_key.entry(key).or_default().ends.insert(index),
                    EndKey::Unknown(_) if is_defined => _ = graph.with_unknown_key.ends.insert(index),
                    _ => {}
                }
            }
        }

        for (index, bystander) in graph.bystanders.iter_mut().enumerate() {
            bystander.skipped_by = bystander.bucket.as_ref().and_then(|arn| self.skipping_copies.get(arn)?.clone());
            for key in &bystander.keys {
                graph.by_key.entry(key.clone()).or_default().bystanders.push(index);
            }
            if bystander.unknown_key.is_some() {
                graph.with_unknown_key.bystanders.push(index);
            }
        }
        graph
    }
}

fn outranks(one: &ReplicationRule, other: &ReplicationRule) -> bool {
    one.priority.known().zip(other.priority.known()).is_some_and(|(one, other)| one > other)
}

/// Returns whether a rule matches only objects of `outer`, or makes an exception from it. An unknown filter of `outer`
/// has a problem of its own.
fn is_within(rule: &ReplicationRule, outer: &ReplicationRule) -> bool {
    let prefix = rule.filter.known().map_or("", |filter| &filter.prefix);
    outer.filter.known().is_none_or(|filter| {
        let is_exception = !prefix.is_empty() && outranks(rule, outer);
        prefix.starts_with(&filter.prefix) && (!filter.has_tags || is_exception)
    })
}

fn new_copy(row: Row, link: &Link, from: usize, to: usize) -> DataLink {
    let (name, source) = (link.address.clone(), link.source.clone());
    DataLink { name, source, row, from, to, is_mutual: false, has_failed: false, replication: None }
}

fn parse_policy(policy: &Shown<String>) -> Shown<ResourcePolicy> {
    match policy {
        Shown::Known(text) => ResourcePolicy::parse(text).map_or(Shown::Unknown(GapCause::NotLoaded), Shown::Known),
        Shown::Unknown(cause) => Shown::Unknown(*cause),
    }
}

/// Returns whether a copy may depend on a key. An undefined bucket may have any key, whereas the ends of other services
/// are encrypted alike. An unverified service matters only under a key that may be loaded.
fn concerns_keys(copy: &DataLink, from: &End, to: &End) -> bool {
    let stated = [from, to].into_iter().filter(|end| end.missing.is_none() || end.row == Row::Bucket);
    let mut keys = stated.map(|end| &end.key).chain(copy.replication.iter().map(|replication| &replication.key));
    if Service::of(copy.row).is_some() {
        keys.any(|key| *key != EndKey::None)
    } else {
        keys.any(|key| matches!(key, EndKey::Loaded(_) | EndKey::Unknown(_)))
    }
}
