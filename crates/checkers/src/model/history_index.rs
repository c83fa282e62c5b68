//! Indexes a whole history, before its calls are translated one by one. The index determines each object's initial
//! state, the changes that need no call, and which objects a listing could have returned.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Operation;
use serde_json::Value;

use super::call_fields::{
    Scope, account_of_name, alias_in, array_field, is_dry_run, key_in, key_of, metadata, name_in, string_field, time_ms,
};
use super::named_grants::NamedGrants;
use crate::experiment::MATERIAL_TAG;
use crate::experiment::{Call, Experiment, Outcome};

/// Everything that the successful and possibly applied calls of a history reveal about its objects.
pub(crate) struct HistoryIndex<'e> {
    pub(super) experiment: &'e Experiment,
    keys: BTreeMap<String, KeyFacts<'e>>,
    /// The alias names and the IDs of the custom key stores, by Region.
    aliases: BTreeMap<&'e str, BTreeSet<String>>,
    stores: BTreeMap<&'e str, BTreeSet<String>>,
    pub(super) named_grants: NamedGrants,
    /// The key ID and the grant ID of each grant token.
    tokens: BTreeMap<&'e str, (String, &'e str)>,
    /// The key of each ciphertext, and the material version that a decryption reported for it.
    ciphertext_keys: BTreeMap<&'e str, String>,
    pub(super) ciphertext_versions: BTreeMap<&'e str, &'e str>,
}

/// What a history reveals about the keys with one ID, in all Regions.
#[derive(Default)]
pub(super) struct KeyFacts<'e> {
    /// The calls on the key that were or may have been executed.
    calls: BTreeMap<Operation, Vec<&'e Call>>,
    regions: BTreeMap<&'e str, RegionalFacts<'e>>,
    /// The Regions that any call names as having the primary or a replica.
    pub(super) members: BTreeSet<&'e str>,
    /// The IDs of the material versions.
    pub(super) versions: BTreeSet<&'e str>,
    pub(super) is_imported: bool,
    /// Whether a call asked to move the primary. Even a move that the other Region rejects has begun.
    pub(super) may_move: bool,
    /// Whether a `hold` fault may have kept an on-demand rotation in progress after its response.
    pub(super) has_held_rotation: bool,
    /// The ID of the key's custom key store.
    pub(super) store: Option<String>,
    /// The times of the uses that GetKeyLastUsage reported.
    pub(super) uses: BTreeSet<u64>,
}

/// What a history reveals about a key in one Region.
#[derive(Default)]
pub(super) struct RegionalFacts<'e> {
    pub(super) tags: BTreeSet<&'e str>,
    /// Each grant's CreateGrant request, or else its entry in a listing, by grant ID.
    pub(super) grants: BTreeMap<&'e str, &'e Value>,
    /// The IDs of the grants that the history created.
    pub(super) created_grants: BTreeSet<&'e str>,
    /// The time from which each material version is known to have been the current one.
    pub(super) used_since_us: BTreeMap<&'e str, u64>,
}

/// A key in one Region, with what the history reveals about it.
#[derive(Clone, Copy)]
pub(super) struct Key<'i> {
    pub(super) id: &'i str,
    pub(super) region: &'i str,
    pub(super) facts: &'i KeyFacts<'i>,
    pub(super) regional: &'i RegionalFacts<'i>,
    clock_reached_ms: Option<u64>,
}

impl<'e> HistoryIndex<'e> {
    pub(crate) fn of(experiment: &'e Experiment) -> Self {
        let mut index = Self {
            experiment,
            keys: BTreeMap::new(),
            aliases: BTreeMap::new(),
            stores: BTreeMap::new(),
            named_grants: NamedGrants::of(experiment),
            tokens: BTreeMap::new(),
            ciphertext_keys: BTreeMap::new(),
            ciphertext_versions: BTreeMap::new(),
        };

        for call in &experiment.calls {
            if call.is(Operation::UpdatePrimaryRegion)
                && let Some(key) = key_of(call)
            {
                index.keys.entry(key).or_default().may_move = true;
            }
            if call.is(Operation::RotateKeyOnDemand)
                && index.may_meet_hold(call)
                && let Some(key) = key_of(call)
            {
                index.keys.entry(key).or_default().has_held_rotation = true;
            }
            if call.outcome.may_be_applied() && !is_dry_run(call) {
                let response = call.outcome.response().unwrap_or(&Value::Null);
                index.record_names(call, response);
                index.record_key(call, response);
            }
        }
        index
    }

    /// Returns whether a call may have been executed during a `hold` fault.
    pub(super) fn may_meet_hold(&self, call: &Call) -> bool {
        self.experiment.faults.iter().any(|fault| {
            fault.kind == "hold"
                && call.latest_effect_us() >= fault.from_us
                && fault.until_us.is_none_or(|until_us| call.start_us <= until_us)
        })
    }

    /// Indexes the aliases, custom key stores, keys and grants that a request names or a listing returned.
    fn record_names(&mut self, call: &'e Call, response: &'e Value) {
        let region = call.region.as_str();
        let input = &call.input;

        let aliases = array_field(response, "Aliases")
            .iter()
            .chain([input])
            .filter_map(|alias| name_in(alias, "AliasName", call))
            .chain(alias_in(call, "KeyId"));
        self.aliases.entry(region).or_default().extend(aliases);

        let stores = array_field(response, "CustomKeyStores")
            .iter()
            .chain([input, response])
            .filter_map(|store| name_in(store, "CustomKeyStoreId", call));
        self.stores.entry(region).or_default().extend(stores);

        for key in array_field(response, "Keys") {
            if let Some(id) = name_in(key, "KeyId", call) {
                self.regional_mut(region, id);
            }
        }
        for grant in array_field(response, "Grants") {
            let key = key_in(grant, "KeyId", call).or_else(|| key_of(call));
            if let (Some(key), Some(id)) = (key, string_field(grant, "GrantId")) {
                let grants = &mut self.regional_mut(region, key).grants;
                grants.entry(id).or_insert(grant);
            }
        }

        let version = string_field(response, "KeyMaterialId").or_else(|| string_field(response, "SourceKeyMaterialId"));
        self.ciphertext_versions.extend(string_field(input, "CiphertextBlob").zip(version));
    }

    /// Indexes what a call reveals about its key.
    fn record_key(&mut self, call: &'e Call, response: &'e Value) {
        let (Some(operation), Some(id)) = (call.kms_operation(), key_of(call)) else {
            return;
        };
        for member in ["CiphertextBlob", "PrivateKeyCiphertextBlob"] {
            if let Some(blob) = string_field(response, member) {
                self.ciphertext_keys.insert(blob, id.clone());
            }
        }
        let grant = string_field(response, "GrantId");
        if let (Some(grant), Some(token)) = (grant, string_field(response, "GrantToken")) {
            self.tokens.insert(token, (id.clone(), grant));
        }

        let facts = self.keys.entry(id).or_default();
        facts.record(operation, call, response);
        let regional = facts.regions.entry(&call.region).or_default();
        regional.tags.extend(tag_keys(&call.input, response));
        if let Some(grant) = grant {
            regional.grants.insert(grant, &call.input);
            regional.created_grants.insert(grant);
        }
        for (version, was_used) in versions_in(operation, response) {
            facts.versions.insert(version);
            if was_used && let Some(end_us) = call.end_us {
                regional.used_since_us.entry(version).or_insert(end_us);
            }
        }
    }

    fn regional_mut(&mut self, region: &'e str, key: String) -> &mut RegionalFacts<'e> {
        let facts = self.keys.entry(key).or_default();
        facts.regions.entry(region).or_default()
    }

    /// Returns the ID of the key that a call is about. A rejected Decrypt may name it only through its ciphertext.
    pub(crate) fn key_of(&self, call: &Call) -> Option<String> {
        match key_of(call) {
            None if call.is(Operation::Decrypt) && call.input["KeyId"].is_null() => self.ciphertext_key(call),
            key => key,
        }
    }

    /// Returns the key ID and the grant ID of a RevokeGrant or RetireGrant call, which may name them by a token.
    pub(crate) fn removed_grant(&self, call: &'e Call) -> Option<(String, &'e str)> {
        if !call.is(Operation::RevokeGrant) && !call.is(Operation::RetireGrant) {
            return None;
        }
        match string_field(&call.input, "GrantToken") {
            Some(token) => self.tokens.get(token).cloned(),
            None => key_of(call).zip(string_field(&call.input, "GrantId")),
        }
    }

    /// Returns the ID of the source key of ReEncrypt.
    pub(crate) fn source_key(&self, call: &Call) -> Option<String> {
        let returned = call.outcome.response().and_then(|response| key_in(response, "SourceKeyId", call));
        returned.or_else(|| self.ciphertext_key(call))
    }

    /// Returns whether `key` is the only key whose policy and grants can have denied a call.
    pub(crate) fn is_only_key(&self, call: &Call, key: &str) -> bool {
        match call.kms_operation() {
            Some(Operation::ReEncrypt | Operation::UpdateAlias | Operation::UpdatePrimaryRegion) => false,
            Some(Operation::Decrypt) => self.ciphertext_key(call).is_some_and(|used| used == key),
            _ => true,
        }
    }

    /// Returns the ID of the key that encrypted a request's ciphertext.
    fn ciphertext_key(&self, call: &Call) -> Option<String> {
        let blob = string_field(&call.input, "CiphertextBlob")?;
        self.ciphertext_keys.get(blob).cloned()
    }

    pub(super) fn key<'i>(&'i self, region: &'i str, id: &'i str) -> Key<'i> {
        static NO_FACTS: std::sync::LazyLock<(KeyFacts<'_>, RegionalFacts<'_>)> =
            std::sync::LazyLock::new(Default::default);
        let facts = self.keys.get(id).unwrap_or(&NO_FACTS.0);
        Key {
            id,
            region,
            facts,
            regional: facts.regions.get(region).unwrap_or(&NO_FACTS.1),
            clock_reached_ms: self.experiment.clock_reached_ms,
        }
    }

    /// Returns the keys of all accounts that are known in a Region.
    pub(super) fn keys<'i>(&'i self, region: &'i str) -> impl Iterator<Item = Key<'i>> {
        let known = self.keys.iter();
        let known = known.filter(move |(_, facts)| facts.regions.contains_key(region));
        known.map(move |(id, _)| self.key(region, id))
    }

    /// Returns the aliases that a listing in this scope can contain.
    pub(super) fn aliases(&self, scope: Scope<'_>) -> impl Iterator<Item = &String> {
        owned_by(self.aliases.get(scope.region), scope)
    }

    /// Returns the custom key stores that a listing in this scope can contain.
    pub(super) fn stores(&self, scope: Scope<'_>) -> impl Iterator<Item = &String> {
        owned_by(self.stores.get(scope.region), scope)
    }
}

impl<'e> KeyFacts<'e> {
    fn record(&mut self, operation: Operation, call: &'e Call, response: &'e Value) {
        self.calls.entry(operation).or_default().push(call);
        let key = metadata(response).unwrap_or(&Value::Null);
        self.is_imported |= key["Origin"] == "EXTERNAL"
            || key["KeyState"] == "PendingImport"
            || operation == Operation::ImportKeyMaterial
            || operation == Operation::DeleteImportedKeyMaterial;
        if let Some(store) = name_in(key, "CustomKeyStoreId", call) {
            self.store = Some(store);
        }
        let family = &key["MultiRegionConfiguration"];
        let members = array_field(family, "ReplicaKeys").iter();
        let members = members.chain([&family["PrimaryKey"]]);
        self.members.extend(members.filter_map(|member| string_field(member, "Region")));
        self.members.extend(string_field(&call.input, "ReplicaRegion"));
        self.uses.extend(time_ms(&response["KeyLastUsage"]["Timestamp"]));
    }
}

impl<'i> Key<'i> {
    /// Returns the calls of an operation on the key that were or may have been executed, in any Region.
    pub(super) fn calls(self, operation: Operation) -> &'i [&'i Call] {
        self.facts.calls.get(&operation).map_or(&[], Vec::as_slice)
    }

    /// Like [`Self::calls`], but only for the key's own Region.
    pub(super) fn local_calls(self, operation: Operation) -> impl Iterator<Item = &'i Call> {
        let calls = self.calls(operation).iter().copied();
        calls.filter(move |call| call.region == self.region)
    }

    /// Returns the call that created the key or its family's first primary, if the history has it.
    pub(super) fn creation(self) -> Option<&'i Call> {
        self.calls(Operation::CreateKey).first().copied()
    }

    /// Returns the request that created the key in its own Region, if the history has it.
    pub(super) fn creation_input(self) -> Option<&'i Value> {
        let creation = self.local_calls(Operation::CreateKey).next();
        creation.map(|call| &call.input)
    }

    /// Returns whether several CreateKey calls chose the key's ID.
    pub(super) fn is_id_reused(self) -> bool {
        self.calls(Operation::CreateKey).len() > 1
    }

    /// Returns how many calls may have created the key in its Region.
    pub(super) fn incarnations(self) -> usize {
        let replications = self.calls(Operation::ReplicateKey).iter();
        let replications = replications.filter(|call| call.input["ReplicaRegion"] == self.region);
        replications.count() + self.local_calls(Operation::CreateKey).count()
    }

    /// Returns the key's other Regions in which the history has calls on it.
    pub(super) fn other_regions(self) -> impl Iterator<Item = &'i str> {
        let regions = self.facts.regions.keys().copied();
        regions.filter(move |region| *region != self.region && self.id.starts_with("mrk-"))
    }

    /// Returns whether the key may have been part of a family of several Regions before a time.
    pub(super) fn may_have_replicas_by(self, at_us: u64) -> bool {
        let mut replications = self.calls(Operation::ReplicateKey).iter();
        self.id.starts_with("mrk-") && (self.creation().is_none() || replications.any(|call| call.start_us <= at_us))
    }

    pub(super) fn may_have_replicas(self) -> bool {
        self.may_have_replicas_by(u64::MAX)
    }

    /// Returns whether a Region's clock may have reached a date of the API during the run.
    pub(super) fn may_reach(self, date: &Value) -> bool {
        let times = time_ms(date).zip(self.clock_reached_ms);
        times.is_none_or(|(date_ms, reached_ms)| date_ms <= reached_ms)
    }

    /// Returns whether the waiting period of a scheduled deletion may have ended in the key's Region.
    pub(super) fn may_be_deleted(self) -> bool {
        let mut schedules = self.local_calls(Operation::ScheduleKeyDeletion);
        schedules.any(|call| match &call.outcome {
            Outcome::Done(response) => self.may_reach(&response["DeletionDate"]),
            _ => true,
        })
    }
}

/// Returns the IDs of the material versions in a response, each with whether it is or was the current one.
fn versions_in(operation: Operation, response: &Value) -> impl Iterator<Item = (&str, bool)> {
    let listed = array_field(response, "Rotations").iter().map(|version| {
        let was_used = matches!(string_field(version, "KeyMaterialState"), Some("CURRENT" | "NON_CURRENT"));
        (&version["KeyMaterialId"], was_used)
    });
    let named = [
        (&response["KeyMetadata"]["CurrentKeyMaterialId"], true),
        (&response["DestinationKeyMaterialId"], true),
        (&response["KeyMaterialId"], operation.is_cryptographic()),
    ];
    let versions = listed.chain(named);
    versions.filter_map(|(id, was_used)| Some((id.as_str()?, was_used)))
}

/// Returns the tag keys that a request or its response mentions.
fn tag_keys<'e>(input: &'e Value, response: &'e Value) -> impl Iterator<Item = &'e str> {
    let tags = array_field(input, "Tags").iter();
    let tags = tags.chain(array_field(response, "Tags"));
    let removed = array_field(input, "TagKeys").iter();
    tags.filter_map(|tag| string_field(tag, "TagKey"))
        .chain(removed.filter_map(Value::as_str))
        // A test cluster does not store this tag.
        .filter(|tag| *tag != MATERIAL_TAG)
}

/// Returns the names that belong to the scope's account.
fn owned_by<'n>(names: Option<&'n BTreeSet<String>>, scope: Scope<'_>) -> impl Iterator<Item = &'n String> {
    let names = names.into_iter().flatten();
    names.filter(move |name| account_of_name(name) == scope.account)
}
