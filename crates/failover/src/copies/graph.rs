//! Holds the consumers of all files as ends and copies, and looks them up by key and by Region.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::{AccountId, Region};

use super::key_names::{EndKey, KeyAt};
use super::resource_policy::ResourcePolicy;
use super::services::Service;
use crate::consumer::{Invented, ReplicationRule, Row, Shown};
use crate::notes::{GapCause, Source};

/// A resource that holds data, such as a bucket or one replica of a table. It may have no copy.
pub(crate) struct End {
    /// The logical ID or Terraform address, or else the name by which another end refers to it.
    pub(crate) name: String,
    pub(crate) source: Option<Source>,
    pub(crate) row: Row,
    /// The service's name in `kms:ViaService`.
    pub(crate) service: String,
    pub(crate) account: AccountId,
    pub(crate) region: Option<Region>,
    /// Empty if no file shows it.
    pub(crate) arn: String,
    pub(crate) invented: Invented,
    /// Why no file describes the end, if none does.
    pub(crate) missing: Option<Missing>,
    /// For a bucket, the key of new objects.
    pub(crate) key: EndKey,
    pub(crate) bucket_key: Shown<bool>,
    pub(crate) is_dual_layer: bool,
    pub(crate) policy: Option<Shown<ResourcePolicy>>,
    /// The indexes of the copies from and to it.
    pub(crate) copies: Vec<usize>,
}

impl End {
    fn defined_name(&self) -> Option<&String> {
        self.missing.is_none().then_some(&self.name)
    }
}

/// What the files lack about an end.
#[derive(Clone, Copy)]
pub(crate) enum Missing {
    /// They refer to it, but do not define it.
    Resource,
    /// They do not show where a link leads.
    Link(GapCause),
}

/// A copy of one end's data at another. The ends are not known to be in one Region.
pub(crate) struct DataLink {
    /// The logical ID or Terraform address that declares it, as `names` has made it distinct.
    pub(crate) name: String,
    pub(crate) source: Option<Source>,
    /// The service that makes it, which for a backup is not that of the original.
    pub(crate) row: Row,
    /// The index of the original.
    pub(crate) from: usize,
    /// The index of the end that receives the data.
    pub(crate) to: usize,
    /// Whether either end may be the original, as in a global cluster.
    pub(crate) is_mutual: bool,
    /// Whether a state reports that the service could not make the copy.
    pub(crate) has_failed: bool,
    /// The rule, if the ends are buckets.
    pub(crate) replication: Option<Replication>,
}

/// A replication rule of S3.
pub(crate) struct Replication {
    pub(crate) rule: ReplicationRule,
    /// The key that the rule names for the copies.
    pub(crate) key: EndKey,
    pub(crate) precedence: Precedence,
    /// The prefixes whose objects all go to a rule of higher priority for the same destination.
    pub(crate) outranked: Vec<String>,
}

/// How the rules for the same destination that skip SSE-KMS objects affect a rule.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Precedence {
    /// None takes objects from it.
    Unaffected,
    /// One may take some objects from it.
    PartlyOverridden,
    /// One may take all objects from it.
    Overridden,
}

impl Replication {
    /// Returns false if the rule is known to skip the objects under SSE-KMS.
    pub(crate) fn may_opt_in(&self) -> bool {
        self.rule.opts_in != Shown::Known(false)
    }

    /// Returns the start of the names of the objects that the rule copies, or an empty text if that is unknown.
    pub(crate) fn prefix(&self) -> &str {
        self.rule.filter.known().map_or("", |filter| &filter.prefix)
    }

    /// Returns whether S3 may apply the rule to the object with a tail. That may also depend on the object's tags.
    pub(crate) fn may_take(&self, tail: &str) -> bool {
        let name = tail.trim_prefix("/");
        name.starts_with(self.prefix()) && !self.outranked.iter().any(|prefix| name.starts_with(prefix))
    }

    pub(crate) fn needs_tags(&self) -> bool {
        self.rule.filter.known().is_some_and(|filter| filter.has_tags)
    }

    /// Returns whether the rule is known to leave out some objects.
    pub(crate) fn is_partial(&self) -> bool {
        !self.prefix().is_empty() || self.needs_tags() || self.precedence == Precedence::PartlyOverridden
    }
}

/// A consumer that holds no data of which the check knows, such as a queue or a function.
pub(crate) struct Bystander {
    pub(crate) name: String,
    pub(crate) source: Option<Source>,
    /// Whether nobody expects its data in another Region, as with logs.
    pub(crate) is_regional: bool,
    /// The service's name in `kms:ViaService`.
    pub(crate) service: String,
    pub(crate) region: Option<Region>,
    pub(crate) keys: BTreeSet<KeyAt>,
    /// Why the file does not show one of its keys, if that is so.
    pub(crate) unknown_key: Option<GapCause>,
    /// The ARN of its bucket, if it is an object.
    pub(super) bucket: Option<String>,
    /// The name of the copy that leaves out this object, because none of its bucket's rules opts in to SSE-KMS.
    pub(crate) skipped_by: Option<String>,
}

impl Bystander {
    /// Returns whether it names keys, but none of its own Region.
    pub(crate) fn names_only_foreign_keys(&self) -> bool {
        let is_foreign = |key: &KeyAt| self.region.as_ref().is_some_and(|own| *own != key.region);
        !self.is_regional && !self.keys.is_empty() && self.keys.iter().all(is_foreign)
    }
}

/// An end that has the data of a lost one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Holder {
    /// The index of the end.
    pub(crate) end: usize,
    /// The index of the copy that joins it to the lost end, or else to their common original.
    pub(crate) copy: usize,
    /// The index of the lost end's own copy on the way to it.
    pub(crate) via: usize,
}

/// The consumers that have one key, as indexes.
#[derive(Default)]
pub(crate) struct KeyConsumers {
    pub(crate) ends: BTreeSet<usize>,
    pub(crate) bystanders: Vec<usize>,
}

/// All consumers. `join` builds it.
#[derive(Default)]
pub(crate) struct CopyGraph {
    pub(crate) ends: Vec<End>,
    pub(crate) copies: Vec<DataLink>,
    pub(crate) bystanders: Vec<Bystander>,
    pub(super) by_key: BTreeMap<KeyAt, KeyConsumers>,
    /// The consumers whose files do not show their keys.
    pub(crate) with_unknown_key: KeyConsumers,
    /// The name of a disabled replication rule, by the index of its bucket.
    pub(crate) disabled_rules: BTreeMap<usize, String>,
    /// The ARNs of the roles that replication rules name.
    pub(super) replication_roles: BTreeSet<String>,
    /// The copies whose two ends are not both in the files.
    pub(super) open_copies: Vec<usize>,
    /// The original of each end that is a copy within one Region.
    pub(super) local_originals: BTreeMap<usize, usize>,
    /// The name of a backup plan that copies from a Region to another, and of a replication of file systems into one.
    pub(super) broad_copies: BTreeMap<(Row, Region), String>,
}

impl CopyGraph {
    pub(crate) fn consumers_of(&self, key: &KeyAt) -> Option<&KeyConsumers> {
        self.by_key.get(key)
    }

    /// Returns whether a replication rule names the role with an ARN.
    pub(crate) fn has_replication_role(&self, arn: &str) -> bool {
        self.replication_roles.contains(arn)
    }

    /// Returns the keys under which an end keeps data: its own, and those of the rules that copy to it.
    pub(crate) fn keys_of(&self, end: usize) -> impl Iterator<Item = &EndKey> {
        let incoming = self.copies_of(end).filter(move |(_, copy)| copy.to == end);
        let of_rules = incoming.filter_map(|(_, copy)| copy.replication.as_ref()).map(|replication| &replication.key);
        [&self.ends[end].key].into_iter().chain(of_rules)
    }

    /// Returns the copies from and to an end, with their indexes.
    pub(crate) fn copies_of(&self, end: usize) -> impl Iterator<Item = (usize, &DataLink)> {
        self.ends[end].copies.iter().map(|index| (*index, &self.copies[*index]))
    }

    /// Returns the key under which a copy's data is at its target. S3 leaves SSE-S3 objects as they are.
    pub(crate) fn target_key<'i>(&'i self, copy: &'i DataLink) -> &'i EndKey {
        match &copy.replication {
            Some(_) if self.ends[copy.from].key == EndKey::None => &EndKey::None,
            Some(replication) => &replication.key,
            None => &self.ends[copy.to].key,
        }
    }

    /// Returns the ends that may take over from one in the Region `lost`: its copies, its originals, and their other
    /// copies. `to` is the only Region that may take over, if there is one.
    pub(crate) fn holders(&self, end: usize, lost: &Region, to: Option<&Region>) -> Vec<Holder> {
        let mut holders = Vec::new();
        let mut siblings = Vec::new();
        for (index, copy) in self.copies_of(end) {
            holders.push(Holder { end: if copy.from == end { copy.to } else { copy.from }, copy: index, via: index });
            if copy.to == end && !copy.is_mutual {
                let others = self.copies_of(copy.from).filter(|(_, other)| other.from == copy.from && other.to != end);
                siblings.extend(others.map(|(own, other)| Holder { end: other.to, copy: own, via: index }));
            }
        }

        holders.extend(siblings);
        holders.retain(|holder| {
            let region = self.ends[holder.end].region.as_ref();
            region.is_none_or(|region| region != lost && to.is_none_or(|to| to == region))
        });
        holders
    }

    /// Returns whether an end counts as lost with a Region. One whose Region is unknown counts as lost with its key, so
    /// that its gap is reported there.
    pub(crate) fn is_lost_with(&self, index: usize, lost: &Region) -> bool {
        let end = &self.ends[index];
        if let Some(region) = &end.region {
            return region == lost;
        }

        let mut key_regions = self.keys_of(index).filter_map(EndKey::loaded).map(|key| &key.region).peekable();
        if key_regions.peek().is_some() {
            return key_regions.any(|region| region == lost);
        }
        self.copies_of(index).any(|(_, copy)| copy.from == index)
    }

    /// Returns why an end without a copy may have one after all, and how to settle that.
    pub(crate) fn possible_copy(&self, end: &End) -> Option<(String, &'static str)> {
        let mut open = self.open_copies.iter().map(|index| &self.copies[*index]);
        let may_end_here = |copy: &&DataLink| {
            copy.is_mutual && self.ends[copy.from].row == end.row && self.ends[copy.from].region != end.region
        };
        if let Some(copy) = open.find(may_end_here) {
            let reason = format!("{} is in a global cluster whose other member no file names.", copy.name);
            return Some((reason, "Name the global cluster in both members"));
        }

        // AWS Backup also selects resources by their tags, and takes no secrets.
        let broad = |row| self.broad_copies.get(&(row, end.region.clone()?));
        let reason = match (end.row, broad(Row::FileSystem), broad(Row::Backup)) {
            (Row::FileSystem, Some(name), _) => format!("{name} may replicate another Region's file system into it."),
            (Row::Secret | Row::Backup, ..) | (.., None) => return None,
            (.., Some(name)) => format!("{name} may copy its backups, which the check cannot judge."),
        };
        Some((reason, "Give it a multi-Region key"))
    }

    /// Returns the end from which another gets its data within their Region, directly or through further ends.
    pub(crate) fn local_original(&self, end: usize) -> Option<usize> {
        let chain = std::iter::successors(self.local_originals.get(&end), |end| self.local_originals.get(end));
        // Two buckets can copy to each other.
        chain.take(self.local_originals.len()).copied().find(|end| !self.ends[*end].copies.is_empty())
    }

    /// Returns whether a key has copies, and none of its consumers needs a user. A database needs none. If the loss of
    /// the originals is checked too, neither does an end that only receives data: it may be an archive.
    pub(crate) fn needs_no_user(&self, key: &KeyAt, are_originals_lost: bool) -> bool {
        let Some(consumers) = self.consumers_of(key) else {
            return false;
        };

        let has_copies = |end: &usize| !self.ends[*end].copies.is_empty();
        let has_no_uses = |end: &usize| Service::of(self.ends[*end].row).is_some_and(|service| service.uses.is_empty());
        let only_receives = |end: &usize| has_copies(end) && self.copies_of(*end).all(|(_, copy)| copy.to == *end);
        consumers.ends.iter().any(has_copies)
            && consumers.ends.iter().all(|end| has_no_uses(end) || (are_originals_lost && only_receives(end)))
            && consumers.bystanders.iter().all(|index| self.bystanders[*index].is_regional)
    }

    /// Returns the names that `--accept-gap` may have to take, beside the addresses of the consumers and their links.
    pub(crate) fn further_names(&self) -> Vec<String> {
        let partial = self.copies.iter().filter(|copy| copy.replication.as_ref().is_some_and(Replication::is_partial));
        let own = self.copies.iter().map(|copy| &copy.name).chain(self.ends.iter().filter_map(End::defined_name));
        let own = own.chain(self.bystanders.iter().map(|bystander| &bystander.name)).cloned();
        partial.map(|copy| partial_copy_name(&self.ends[copy.from].name)).chain(own).collect()
    }

    /// Returns the Regions that have an end of a copy.
    pub(crate) fn regions(&self) -> BTreeSet<&Region> {
        self.ends.iter().filter(|end| !end.copies.is_empty()).filter_map(|end| end.region.as_ref()).collect()
    }
}

/// Returns the name of the gap of a bucket whose rules leave out some objects. A template's bucket has the same name as
/// its copy, and accepting that would also hide a copy that breaks.
pub(crate) fn partial_copy_name(bucket: &str) -> String {
    format!("{bucket}/partial")
}
