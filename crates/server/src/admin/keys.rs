//! Lists a Region's keys for `POST /keys` and the console, sorted and one page at a time.
//!
//! The row of a multi-Region key also shows the replication status of its family, which is the primary key together
//! with its replicas.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use keyrum_state::{Family, Key, KeyRef, State, Transition, grant_operations_for};
use keyrum_types::{AliasName, MaterialId, Origin, UnixMillis, alias_arn, key_arn};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The number of keys on one page.
const PAGE_SIZE: usize = 50;

/// The response to `POST /keys`.
#[derive(Serialize, Deserialize)]
pub struct KeyPage {
    /// The keys on this page, in the query's order.
    pub keys: Vec<KeyRow>,
    /// The number of keys that match the query.
    pub found: usize,
    /// The number of keys in the Region.
    pub all: u64,
    /// The number of keys on a full page.
    pub rows: usize,
}

/// One key of a listing.
#[derive(Serialize, Deserialize)]
pub struct KeyRow {
    /// The key ID.
    pub id: String,
    /// An object with the remaining fields, which only the console's page reads.
    #[serde(flatten)]
    pub details: Value,
}

/// The text and the number by which a key is sorted.
type SortValue<'s> = (Cow<'s, str>, u64);

/// Returns a key's value in one column.
type SortColumn = for<'s> fn(&'s State, &'s Key) -> SortValue<'s>;

fn sort_column(name: &str) -> Option<SortColumn> {
    Some(match name {
        // Keys with an alias come first.
        "key" => |state, key| match aliases(state, key).next() {
            Some(alias) => (alias.as_str().to_lowercase().into(), 0),
            None => (format!("~{}", key.id).into(), 0),
        },
        "account" => |_, key| (key.account.to_string().into(), 0),
        "description" => |_, key| (key.description.to_lowercase().into(), 0),
        "state" => |state, key| (state.effective_state(key).name().into(), 0),
        "spec" => |_, key| (key.spec.name().into(), 0),
        "regionality" => |state, key| match (state.managed_alias(key.reference()), key.multi_region) {
            (Some(_), _) => ("AWS".into(), 0),
            (None, role) => (role.map_or("SINGLE", |role| role.name()).into(), 0),
        },
        "rotation" => |state, key| ("".into(), rotation_days(state, key).unwrap_or(u64::MAX)),
        "created" => |_, key| ("".into(), key.created.0),
        _ => return None,
    })
}

/// The filter, order and page offset of a key listing.
#[derive(Debug, Default)]
pub(super) struct KeyListQuery {
    /// Words that must all occur in a key's aliases, ID, tags, description or account. A word can also be the ARN of
    /// the key or of one of its aliases.
    words: Vec<String>,
    /// The column to sort by. Keys that it does not distinguish are listed newest first.
    sort: Option<SortColumn>,
    is_descending: bool,
    /// The number of keys to skip, because earlier pages have shown them.
    offset: usize,
    /// Whether to list only multi-Region keys.
    multi_region_only: bool,
    /// If not empty, only the keys with these IDs are listed. There are at most as many IDs as fit on one page.
    ids: BTreeSet<String>,
}

impl KeyListQuery {
    /// Parses query parameters, ignoring unknown ones. The error is a message for the user.
    pub(super) fn parse(query: &BTreeMap<String, String>) -> Result<Self, String> {
        let text = |name: &str| query.get(name).map_or("", String::as_str);
        let offset = match text("from") {
            "" => 0,
            from => from.parse().map_err(|_| format!("the query parameter from={from} is not a number"))?,
        };
        // A leading minus sign reverses the order.
        let descending = text("sort").strip_prefix('-');
        let sort = match descending.unwrap_or(text("sort")) {
            "" => None,
            column => Some(sort_column(column).ok_or_else(|| format!("keys cannot be sorted by {column}"))?),
        };
        let words = text("search").split_whitespace().map(str::to_lowercase);
        let ids = text("ids").split(',').filter(|id| !id.is_empty());
        Ok(Self {
            words: words.collect(),
            sort,
            is_descending: descending.is_some(),
            offset,
            multi_region_only: text("families") == "true",
            ids: ids.take(PAGE_SIZE).map(str::to_owned).collect(),
        })
    }

    fn matches(&self, state: &State, key: &Key) -> bool {
        (!self.multi_region_only || key.multi_region.is_some())
            && (self.ids.is_empty() || self.ids.contains(&key.id.to_string()))
            && matches_all_words(state, key, &self.words)
    }
}

/// A key that matches a query, with the values by which it is sorted.
struct Candidate<'s> {
    value: Option<SortValue<'s>>,
    age: (Reverse<UnixMillis>, KeyRef),
    key: &'s Key,
}

/// Returns the page of keys that `query` selects.
pub(super) fn page(state: &State, query: &KeyListQuery) -> KeyPage {
    let matching = state.all_keys().filter(|key| query.matches(state, key));
    let candidates = matching.map(|key| Candidate {
        value: query.sort.map(|column| column(state, key)),
        age: (Reverse(key.created), key.reference()),
        key,
    });
    let mut candidates: Vec<_> = candidates.collect();
    let compare = |one: &Candidate<'_>, other: &Candidate<'_>| {
        let by_column = if query.is_descending { other.value.cmp(&one.value) } else { one.value.cmp(&other.value) };
        by_column.then_with(|| one.age.cmp(&other.age))
    };

    // Sort only the keys up to the end of the requested page.
    let end = query.offset.saturating_add(PAGE_SIZE).min(candidates.len());
    if end < candidates.len() {
        candidates.select_nth_unstable_by(end, compare);
    }
    let shown = &mut candidates[..end];
    shown.sort_unstable_by(compare);

    let rows = shown.iter().skip(query.offset);
    KeyPage {
        keys: rows.map(|row| key_row(state, row.key)).collect(),
        found: candidates.len(),
        all: state.total_keys(),
        rows: PAGE_SIZE,
    }
}

/// Returns whether every search word matches the key.
fn matches_all_words(state: &State, key: &Key, words: &[String]) -> bool {
    if words.is_empty() {
        return true;
    }
    let mut text = format!("{} {} {}", key.id, key.description, key.account);
    text.extend(aliases(state, key).flat_map(|alias| [" ", alias.as_str()]));
    // People write a tag as `name=value` or `name: value`.
    text.extend(key.tags.iter().flat_map(|(name, value)| [" ", name, "=", value, " ", name, ":", value]));
    let text = text.to_lowercase();
    words.iter().all(|word| text.contains(word) || matches_arn(state, key, word))
}

/// Returns whether a word is the start of the key's ARN, or the whole ARN of one of its aliases.
fn matches_arn(state: &State, key: &Key, word: &str) -> bool {
    let (region, account) = (state.region(), key.account);
    word.starts_with("arn:")
        && (key_arn(region, account, key.id).starts_with(word)
            || aliases(state, key).any(|alias| alias_arn(region, account, alias).eq_ignore_ascii_case(word)))
}

fn aliases<'s>(state: &'s State, key: &Key) -> impl Iterator<Item = &'s AliasName> {
    state.aliases_of(key.reference(), None).map(|(name, _)| name)
}

/// Returns the period of a key's automatic rotation, if that is enabled.
fn rotation_days(state: &State, key: &Key) -> Option<u64> {
    let automatic = state.rotation(key.reference())?.automatic?;
    Some(automatic.period.days().into())
}

/// Returns the material that a rotation in progress will make current.
fn rotating_to(state: &State, key: &Key) -> Option<MaterialId> {
    Some(state.rotation(key.reference())?.pending.as_ref()?.material.id)
}

/// Returns the IDs of the versions of a key's imported material whose bytes this Region lacks.
fn needs_import(state: &State, key: &Key) -> Vec<String> {
    if key.origin != Origin::External {
        return Vec::new();
    }
    let pending = state.imports(key.reference()).and_then(|imports| imports.pending.as_ref());
    let absent = key.materials.iter().chain(pending).filter(|version| !version.has_bytes());
    absent.map(|version| version.id.to_string()).collect()
}

fn key_row(state: &State, key: &Key) -> KeyRow {
    let grant_operations = grant_operations_for(key.spec, key.usage);
    let details = json!({
        "account": key.account.to_string(),
        "aliases": aliases(state, key).map(AliasName::as_str).collect::<Vec<_>>(),
        "description": *key.description,
        "state": state.effective_state(key).name(),
        "spec": key.spec.name(),
        "usage": key.usage.name(),
        "origin": key.origin.name(),
        "multi_region": key.multi_region.map(|role| role.name()),
        "managed": state.managed_alias(key.reference()).is_some(),
        "created_ms": key.created.0,
        "deletion_ms": key.deletion.map(|wait| wait.due.0),
        "rotation_days": rotation_days(state, key),
        "tags": key.tags.len(),
        "needs_import": needs_import(state, key),
        "materials": key.materials.len(),
        "has_material": key.has_all_material(),
        "rotating": rotating_to(state, key).is_some(),
        "grant_operations": grant_operations.iter().map(|operation| operation.name()).collect::<Vec<_>>(),
        "family": state.family(key.reference()).map(|family| family_json(state, key, family)),
    });
    let id = key.id.to_string();
    KeyRow { id, details }
}

/// Returns this Region's view of a multi-Region key's family, as JSON: its members (the roster), the version of its
/// shared properties (the stamp), and the stage of any move of the primary to another Region.
fn family_json(state: &State, key: &Key, family: &Family) -> Value {
    let needed = BTreeSet::from_iter(key.materials.iter().map(|material| material.id).chain(rotating_to(state, key)));
    let lacks_material = |confirmed: &BTreeSet<MaterialId>| !needed.is_subset(confirmed);
    let members = family.roster.iter().map(
        |(region, entry)| json!({ "region": region.as_str(), "lacks_material": lacks_material(&entry.confirmed) }),
    );

    let (move_stage, other_region) = match &family.transition {
        Transition::Settled => (None, None),
        Transition::Requested { to, .. } => (Some("requested"), Some(to.as_str())),
        Transition::Reserved { from } => (Some("reserved"), Some(from.as_str())),
        Transition::SteppedDown => (Some("stepped-down"), Some(family.primary.as_str())),
        Transition::Recovering { .. } => (Some("recovering"), Some(family.primary.as_str())),
    };
    json!({
        "primary": family.primary.as_str(),
        "record": [family.stamp.primary_number(), family.stamp.version],
        "members": members.collect::<Vec<_>>(),
        "moves": move_stage,
        "with": other_region,
        "refused": family.rejected_move.as_ref().map(|(_, why)| why.to_string()),
    })
}
