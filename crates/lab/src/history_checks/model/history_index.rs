//! Indexes the keys, aliases, tags and grants of a whole history, before its calls are translated one by one into
//! operations on *objects*, such as a key's state or one tag. The index determines each object's specification (its
//! initial state and the changes that need no call), and which objects a listing could have returned.
//!
//! A grant is modeled as a state machine, whose states and operations this module defines. The other objects except a
//! key's state are *registers*, which hold one value.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Operation;
use serde_json::Value;

use super::super::spec::{EMPTY, Effect, ObjectState, Spec, UNOBSERVED};
use super::call_fields::{
    Scope, account_of_name, array_field, key_in, key_of, metadata, name_in, string_field,
};
use super::key_state::KeyTraits;
use super::named_grants::NamedGrants;
use super::{Object, ObjectId, call_fields, key_state};
use crate::experiment::{Call, Experiment, Outcome};

/// The state of a grant that has not been created. Like the key states, a grant's states are bits of a set.
const NO_GRANT: u16 = 1;
const GRANTED: u16 = 1 << 1;
/// The state of a grant that was revoked, retired or deleted with its key.
const REVOKED: u16 = 1 << 2;

pub(super) fn grant_created(is_named: bool) -> Effect {
    // Repeating CreateGrant with the same name and terms returns the same ID, even after a revocation.
    let repeated = if is_named { GRANTED | REVOKED } else { 0 };
    Effect::transition(NO_GRANT | repeated, GRANTED)
}

pub(super) fn grant_revoked() -> Effect {
    Effect::transition(GRANTED, REVOKED)
}

pub(super) fn grant_retired() -> Effect {
    Effect::transition(GRANTED | REVOKED, REVOKED)
}

/// Returns the effect of a read that observed whether a grant exists.
pub(super) fn grant_observed(exists: bool) -> Effect {
    Effect::observe(if exists { GRANTED } else { NO_GRANT | REVOKED })
}

/// Returns the exported name of a set of grant states, or `None` if the set leaves open whether the grant exists.
pub(in crate::history_checks) fn grant_state_name(states: u16) -> Option<&'static str> {
    match states {
        GRANTED => Some("granted"),
        _ if states & GRANTED == 0 => Some("none"),
        _ => None,
    }
}

/// A Region's name and a key ID.
type RegionalKey = (String, String);

/// Everything that the successful and possibly applied calls of a history reveal about its objects.
#[derive(Default)]
pub(super) struct HistoryIndex {
    /// The input of the CreateKey call of each key that the history created.
    creation_inputs: BTreeMap<RegionalKey, Value>,
    imported_keys: BTreeSet<String>,
    in_custom_key_store: BTreeSet<String>,
    /// The keys whose deletion was scheduled, and may have happened.
    deletion_scheduled: BTreeSet<RegionalKey>,
    /// How often a replica may have been created, by Region and key.
    replica_creations: BTreeMap<RegionalKey, usize>,
    tags: BTreeMap<RegionalKey, BTreeSet<String>>,
    grants: BTreeMap<RegionalKey, BTreeSet<String>>,
    /// The IDs of the grants that the history created.
    created_grants: BTreeSet<String>,
    pub(super) named_grants: NamedGrants,
    /// The key ID and the grant ID of each grant token.
    tokens: BTreeMap<String, (String, String)>,
    /// The alias names, by Region.
    aliases: BTreeMap<String, BTreeSet<String>>,
    /// The key IDs, by Region.
    keys: BTreeMap<String, BTreeSet<String>>,
}

impl HistoryIndex {
    pub(super) fn of(experiment: &Experiment) -> Self {
        let mut index = Self {
            named_grants: NamedGrants::of(experiment),
            ..Self::default()
        };
        for call in &experiment.calls {
            let may_be_applied = matches!(call.outcome, Outcome::Done(_) | Outcome::Unknown(_));
            if may_be_applied {
                index.record(call);
            }
        }
        index
    }

    /// Indexes every key, alias, tag and grant that a call's request or response mentions.
    fn record(&mut self, call: &Call) {
        let (region, input) = (&call.region, &call.input);
        let no_response = Value::Null;
        let response = match &call.outcome {
            Outcome::Done(response) => response,
            _ => &no_response,
        };
        self.record_names(call, response);
        // Index the key that the call is about, with its origin and its tags.
        let Some(key) = key_of(call) else { return };
        let regional_key = (region.clone(), key.clone());
        self.keys
            .entry(region.clone())
            .or_default()
            .insert(key.clone());
        if let Some(key_metadata) = metadata(response) {
            if string_field(key_metadata, "Origin") == Some("EXTERNAL")
                || string_field(key_metadata, "KeyState") == Some("PendingImport")
            {
                self.imported_keys.insert(key.clone());
            }
            if string_field(key_metadata, "CustomKeyStoreId").is_some() {
                self.in_custom_key_store.insert(key.clone());
            }
        }
        self.tags
            .entry(regional_key)
            .or_default()
            .extend(tag_keys(input, response));
        self.record_operation(call, response, key);
    }

    /// Indexes the alias that a request names, and the aliases and keys that a listing returned.
    fn record_names(&mut self, call: &Call, response: &Value) {
        let (region, input) = (&call.region, &call.input);
        if let Some(alias) =
            name_in(input, "AliasName", call).or_else(|| call_fields::alias_used(call))
        {
            self.aliases
                .entry(region.clone())
                .or_default()
                .insert(alias);
        }
        for alias in array_field(response, "Aliases") {
            if let Some(name) = name_in(alias, "AliasName", call) {
                self.aliases.entry(region.clone()).or_default().insert(name);
            }
        }
        for key in array_field(response, "Keys") {
            if let Some(id) = name_in(key, "KeyId", call) {
                self.keys.entry(region.clone()).or_default().insert(id);
            }
        }
    }

    /// Indexes the facts about `key` that only a particular operation reveals.
    fn record_operation(&mut self, call: &Call, response: &Value, key: String) {
        let (regional_key, input) = ((call.region.clone(), key.clone()), &call.input);
        match call.kms_operation() {
            Some(Operation::CreateKey) => {
                self.creation_inputs.insert(regional_key, input.clone());
            }
            Some(Operation::ImportKeyMaterial | Operation::DeleteImportedKeyMaterial) => {
                self.imported_keys.insert(key);
            }
            Some(Operation::ScheduleKeyDeletion) => {
                self.deletion_scheduled.insert(regional_key);
            }
            Some(Operation::ReplicateKey) => {
                if let Some(replica_region) = string_field(input, "ReplicaRegion") {
                    *self
                        .replica_creations
                        .entry((replica_region.to_owned(), key))
                        .or_default() += 1;
                }
            }
            Some(Operation::CreateGrant) => {
                if let Some(id) = string_field(response, "GrantId") {
                    self.created_grants.insert(id.to_owned());
                    self.grants
                        .entry(regional_key)
                        .or_default()
                        .insert(id.to_owned());
                    if let Some(token) = string_field(response, "GrantToken") {
                        self.tokens.insert(token.to_owned(), (key, id.to_owned()));
                    }
                }
            }
            Some(Operation::ListGrants) => {
                let listed = array_field(response, "Grants").iter();
                let ids = listed.filter_map(|grant| string_field(grant, "GrantId"));
                self.grants
                    .entry(regional_key)
                    .or_default()
                    .extend(ids.map(str::to_owned));
            }
            _ => {}
        }
    }

    pub(super) fn traits(&self, region: &str, key: &str) -> KeyTraits {
        KeyTraits {
            is_created_in_history: self
                .creation_inputs
                .contains_key(&(region.to_owned(), key.to_owned())),
            is_multi_region: key.starts_with("mrk-"),
            is_imported: self.imported_keys.contains(key),
            is_in_custom_key_store: self.in_custom_key_store.contains(key),
        }
    }

    /// Returns whether an object cannot be modeled. A multi-Region key that was created more than once in a Region had
    /// its properties reset each time, at a moment that no call shows.
    pub(super) fn is_unmodeled(&self, object: &Object) -> bool {
        let key = match &object.id {
            ObjectId::Description(key)
            | ObjectId::Policy(key)
            | ObjectId::Tag(key, _)
            | ObjectId::Grant(key, _) => key,
            // The first use of an AWS managed alias creates its key.
            ObjectId::Alias(alias) => return alias.starts_with("alias/aws/"),
            ObjectId::KeyState(_) => return false,
        };
        let regional_key = (object.region.clone(), key.clone());
        let replica_creations = self
            .replica_creations
            .get(&regional_key)
            .copied()
            .unwrap_or_default();
        replica_creations + usize::from(self.creation_inputs.contains_key(&regional_key)) > 1
    }

    /// Returns an object's specification. `intern` converts a register's value to its number.
    pub(super) fn spec(
        &self,
        object: &Object,
        mut intern: impl FnMut(&str) -> ObjectState,
    ) -> Spec {
        let creation_input = |key: &String| {
            self.creation_inputs
                .get(&(object.region.clone(), key.clone()))
        };
        match &object.id {
            ObjectId::KeyState(key) => key_state::spec(self.traits(&object.region, key)),
            ObjectId::Grant(key, id) => {
                let deleted = self
                    .deletion_scheduled
                    .contains(&(object.region.clone(), key.clone()));
                // The changes that can happen without a call, as pairs of source and target states.
                let mut steps = Vec::new();
                if deleted {
                    steps.push((GRANTED, REVOKED));
                }
                if self.created_grants.contains(id) {
                    Spec::machine(NO_GRANT, &steps)
                } else {
                    // The history does not show the grant's creation, so it can happen at any time.
                    steps.push((NO_GRANT, GRANTED));
                    let all_states = NO_GRANT | GRANTED | REVOKED;
                    Spec::machine(all_states, &steps)
                }
            }
            ObjectId::Alias(_) => {
                let deleted = self
                    .deletion_scheduled
                    .iter()
                    .filter(|(region, _)| *region == object.region);
                // An alias vanishes without a call if it points to a key that may have been deleted.
                Spec::Register {
                    initial: UNOBSERVED,
                    vanishing: deleted.map(|(_, key)| intern(key)).collect(),
                }
            }
            ObjectId::Description(key) => Spec::register(match creation_input(key) {
                Some(input) => intern(string_field(input, "Description").unwrap_or_default()),
                None => UNOBSERVED,
            }),
            ObjectId::Policy(key) => {
                let policy = creation_input(key).and_then(|input| string_field(input, "Policy"));
                Spec::register(policy.map_or(UNOBSERVED, |policy| {
                    intern(&call_fields::canonical_policy(policy))
                }))
            }
            ObjectId::Tag(key, name) => Spec::register(match creation_input(key) {
                Some(input) => {
                    let mut tags = array_field(input, "Tags").iter();
                    let tag = tags.find(|tag| string_field(tag, "TagKey") == Some(name));
                    let value = tag.and_then(|tag| string_field(tag, "TagValue"));
                    value.map_or(EMPTY, intern)
                }
                None => UNOBSERVED,
            }),
        }
    }

    /// Returns the key ID and the grant ID that a RetireGrant call refers to.
    pub(super) fn retired_grant(&self, call: &Call) -> Option<(String, String)> {
        if let Some(token) = string_field(&call.input, "GrantToken") {
            return self.tokens.get(token).cloned();
        }
        let key = key_in(&call.input, "KeyId", call)?;
        Some((key, string_field(&call.input, "GrantId")?.to_owned()))
    }

    pub(super) fn tags(&self, region: &str, key: &str) -> impl Iterator<Item = &String> {
        let tags = self.tags.get(&(region.to_owned(), key.to_owned()));
        tags.into_iter().flatten()
    }

    pub(super) fn grants(&self, region: &str, key: &str) -> impl Iterator<Item = &String> {
        let grants = self.grants.get(&(region.to_owned(), key.to_owned()));
        grants.into_iter().flatten()
    }

    /// Returns the aliases that a listing in this scope can contain.
    pub(super) fn aliases(&self, scope: Scope<'_>) -> impl Iterator<Item = &String> {
        owned_by(self.aliases.get(scope.region), scope)
    }

    /// Returns the keys that a listing in this scope can contain.
    pub(super) fn keys(&self, scope: Scope<'_>) -> impl Iterator<Item = &String> {
        owned_by(self.keys.get(scope.region), scope)
    }
}

/// Returns the tag keys that a request or its response mentions.
fn tag_keys(input: &Value, response: &Value) -> Vec<String> {
    let tags = array_field(input, "Tags")
        .iter()
        .chain(array_field(response, "Tags"));
    let tags = tags.filter_map(|tag| string_field(tag, "TagKey"));
    let tags = tags.chain(
        array_field(input, "TagKeys")
            .iter()
            .filter_map(Value::as_str),
    );
    // This tag only selects the ID of a new key, and is not stored.
    tags.filter(|tag| *tag != "_custom_id_")
        .map(str::to_owned)
        .collect()
}

/// Returns the names that belong to the scope's account.
fn owned_by<'n>(
    names: Option<&'n BTreeSet<String>>,
    scope: Scope<'_>,
) -> impl Iterator<Item = &'n String> {
    let names = names.into_iter().flatten();
    names.filter(move |name| account_of_name(name) == scope.account)
}
