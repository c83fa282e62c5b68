//! The model of a key's description, policy, tags and scheduled deletion, of aliases, and of the list of keys. All but
//! the last are registers.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Operation;
use serde_json::Value;

use super::super::spec::{EMPTY, Effect, Precondition, Spec, UNOBSERVED};
use super::call_fields::KeyIdentifier;
use super::call_fields::{
    Scope, account_of_name, alias_in, arn_in, array_field, canonical_policy, is_complete_list, key_in, name_in,
    number_text, parse_identifier, string_field,
};
use super::history_index::{HistoryIndex, Key};
use super::translator::Translator;
use super::{ObjectId, Property, Values, key_state};

/// The waiting period of a deletion whose request has none, in days.
const DEFAULT_WAITING_PERIOD: &str = "30";

pub(super) fn description_spec(key: Key<'_>, values: &mut Values) -> Spec {
    let input = key.creation_input();
    Spec::register(input.map_or(UNOBSERVED, |input| values.number(Some(description(input)))))
}

pub(super) fn policy_spec(key: Key<'_>, values: &mut Values) -> Spec {
    let policy = key.creation_input().and_then(policy);
    Spec::register(policy.map_or(UNOBSERVED, |policy| values.number(Some(&policy))))
}

pub(super) fn tag_spec(key: Key<'_>, name: &str, values: &mut Values) -> Spec {
    let initial = |input| values.number(tags(input).get(name).copied());
    Spec::register(key.creation_input().map_or(UNOBSERVED, initial))
}

/// An alias vanishes without a call if its key is deleted.
pub(super) fn alias_spec(index: &HistoryIndex<'_>, region: &str, values: &mut Values) -> Spec {
    let deleted = index.keys(region).filter(|key| key.may_be_deleted());
    Spec::Register { initial: UNOBSERVED, vanishing: deleted.map(|key| values.number(Some(key.id))).collect() }
}

fn description(value: &Value) -> &str {
    string_field(value, "Description").unwrap_or_default()
}

fn policy(value: &Value) -> Option<String> {
    string_field(value, "Policy").map(canonical_policy)
}

/// Returns the tags of a request or response.
fn tags(value: &Value) -> BTreeMap<&str, &str> {
    let tags = array_field(value, "Tags").iter();
    tags.filter_map(|tag| string_field(tag, "TagKey").zip(string_field(tag, "TagValue"))).collect()
}

impl Translator<'_> {
    /// Adds the reads of DescribeKey. The key's state decides whether a response has the members about its deletion.
    pub(super) fn read_metadata(&mut self, key: Key<'_>) {
        let metadata = &self.response["KeyMetadata"];
        let description = Some(description(metadata));
        self.read(key.object(Property::Description), description);
        for (property, member) in
            [(Property::DeletionDate, "DeletionDate"), (Property::WaitingPeriod, "PendingDeletionWindowInDays")]
        {
            if let Some(value) = number_text(&metadata[member]) {
                self.read(key.object(property), Some(&value));
            }
        }
    }

    pub(super) fn write_description(&mut self, key: Key<'_>) {
        let description = Some(description(&self.call.input));
        self.write(key.object(Property::Description), description);
    }

    /// Adds the writes of ScheduleKeyDeletion. A primary with replicas gets its date later.
    pub(super) fn write_deletion(&mut self, key: Key<'_>) {
        let date = number_text(&self.response["DeletionDate"]);
        if date.is_none() {
            let days = number_text(&self.call.input["PendingWindowInDays"]);
            let days = days.as_deref().unwrap_or(DEFAULT_WAITING_PERIOD);
            self.write(key.object(Property::WaitingPeriod), Some(days));
        }
        let effect = date.map_or(Effect::UNKNOWN_WRITE, |date| self.write_of(Some(&date)));
        self.add(key.object(Property::DeletionDate), effect);
    }

    pub(super) fn write_policy(&mut self, key: Key<'_>) {
        let policy = policy(&self.call.input);
        self.write(key.object(Property::Policy), policy.as_deref());
    }

    pub(super) fn read_policy(&mut self, key: Key<'_>) {
        let policy = policy(self.response);
        self.read(key.object(Property::Policy), policy.as_deref());
    }

    pub(super) fn write_tags(&mut self, key: Key<'_>) {
        let input = &self.call.input;
        let set = tags(input).into_iter();
        let removed = array_field(input, "TagKeys").iter();
        let removed = removed.filter_map(|name| Some((name.as_str()?, None)));
        for (name, value) in set.map(|(name, value)| (name, Some(value))).chain(removed) {
            self.write(key.object(Property::Tag(name.to_owned())), value);
        }
    }

    /// Adds a read of each listed tag. A complete list also shows that the key's other known tags are absent.
    pub(super) fn read_tags(&mut self, key: Key<'_>) {
        let listed = tags(self.response);
        let is_complete = is_complete_list(self.call, self.response);
        for name in &key.regional.tags {
            let value = listed.get(name).copied();
            if is_complete || value.is_some() {
                self.read(key.object(Property::Tag((*name).to_owned())), value);
            }
        }
    }

    pub(super) fn write_alias(&mut self, key: Key<'_>) {
        let precondition =
            if self.call.is(Operation::CreateAlias) { Precondition::Is(EMPTY) } else { Precondition::Not(EMPTY) };
        let target = self.value(Some(key.id));
        self.add_to_named_alias(Effect::Access(precondition, Some(target)));
    }

    pub(super) fn delete_alias(&mut self) {
        self.add_to_named_alias(Effect::Access(Precondition::Not(EMPTY), Some(EMPTY)));
    }

    fn add_to_named_alias(&mut self, effect: Effect) {
        if let Some(alias) = name_in(&self.call.input, "AliasName", self.call) {
            self.add(ObjectId::Alias(alias), effect);
        }
    }

    /// Adds a read of each listed alias. An alias that a complete list omits does not exist or, if the list is filtered
    /// by key, does not point to that key.
    pub(super) fn read_aliases(&mut self) {
        let (call, index) = (self.call, self.index);
        let listed = array_field(self.response, "Aliases").iter();
        let listed: BTreeMap<String, String> = listed
            .filter_map(|alias| name_in(alias, "AliasName", call).zip(key_in(alias, "TargetKeyId", call)))
            .collect();
        let unlisted = match key_in(&call.input, "KeyId", call) {
            _ if !is_complete_list(call, self.response) => None,
            Some(filter) => Some(Precondition::Not(self.value(Some(&filter)))),
            None => call.input["KeyId"].is_null().then_some(Precondition::Is(EMPTY)),
        };
        for name in index.aliases(Scope::of(call)) {
            let id = ObjectId::Alias(name.clone());
            match (listed.get(name), unlisted) {
                (Some(target), _) => self.read(id, Some(target)),
                (None, Some(precondition)) => self.add(id, Effect::Access(precondition, None)),
                (None, None) => {}
            }
        }
    }

    /// Adds that an alias did or did not exist, if an error says so.
    pub(super) fn read_alias_error(&mut self, error: &str, message: &str) {
        let call = self.call;
        if error == "AlreadyExistsException" && call.is(Operation::CreateAlias) {
            self.add_to_named_alias(Effect::Access(Precondition::Not(EMPTY), None));
        } else if error == "NotFoundException" && message.starts_with("Alias ") {
            let alias = match arn_in(message).and_then(|arn| parse_identifier(arn, Scope::of(call))) {
                Some(KeyIdentifier::Alias(alias)) => Some(alias),
                _ => name_in(&call.input, "AliasName", call).or_else(|| alias_in(call, "KeyId")),
            };
            if let Some(alias) = alias {
                self.read(ObjectId::Alias(alias), None);
            }
        }
    }

    /// Adds a read that each listed key exists. A complete list also shows that the account's other known keys do not
    /// exist.
    pub(super) fn read_keys(&mut self) {
        let (call, index) = (self.call, self.index);
        let listed = array_field(self.response, "Keys").iter();
        let listed: BTreeSet<String> = listed.filter_map(|key| name_in(key, "KeyId", call)).collect();
        let owners = array_field(&call.input, "ResourceOwners");
        let is_complete =
            is_complete_list(call, self.response) && (owners.is_empty() || owners.iter().any(|owner| owner == "SELF"));
        for key in index.keys(&call.region) {
            let states = if listed.contains(key.id) {
                key_state::EXISTING
            } else if is_complete && account_of_name(key.id) == call.account() {
                key_state::MISSING
            } else {
                continue;
            };
            self.add(key.object(Property::State), Effect::observe(states));
        }
    }
}
