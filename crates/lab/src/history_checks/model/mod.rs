//! Models the KMS API as independent objects, and translates each call into operations on them.
//!
//! An object is a key's state, description or policy, one of its tags, an alias or a grant. Each object belongs to one
//! Region, because a Region's guarantees come from its own log. The shared properties of a multi-Region key are
//! replicated asynchronously, and are not objects here. Keys and aliases of different accounts are different objects.
//!
//! A call may touch several objects, and each object is checked separately. A history is linearizable if it is
//! linearizable for every object (Herlihy and Wing, *Linearizability*, section 3.1).
//!
//! A rejected call counts as a read of the state that caused the rejection. A call with an unknown outcome may take
//! effect at any time after it started, or never.

pub(super) mod call_fields;
pub(super) mod history_index;
pub(super) mod key_state;
pub(super) mod named_grants;

use std::collections::BTreeMap;
use std::fmt;

use keyrum_types::Operation;
use serde_json::Value;

use super::spec::{EMPTY, Effect, ObjectState, Precondition, Spec, UNOBSERVED};
use crate::experiment::{Call, Experiment, Outcome, is_write};
use crate::formatting::count;
use call_fields::{
    Scope, alias_used, array_field, is_complete_list, key_in, key_of, metadata, name_in,
    string_field,
};
use history_index::HistoryIndex;

/// Identifies one independently checked piece of state, such as a key's description in one Region.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Object {
    /// The object's Region.
    pub(super) region: String,
    /// The object's identity within that Region.
    pub(super) id: ObjectId,
}

/// Identifies an object within a Region. The first field is a key ID, or an alias name for `Alias`. The second field is
/// a tag key or a grant ID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ObjectId {
    KeyState(String),
    Description(String),
    Policy(String),
    Tag(String, String),
    Alias(String),
    Grant(String, String),
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.id {
            ObjectId::KeyState(key) => write!(f, "the state of key {key}")?,
            ObjectId::Description(key) => write!(f, "the description of key {key}")?,
            ObjectId::Policy(key) => write!(f, "the policy of key {key}")?,
            ObjectId::Tag(key, tag) => write!(f, "tag {tag} of key {key}")?,
            ObjectId::Alias(alias) => f.write_str(alias)?,
            ObjectId::Grant(key, id) => write!(f, "grant {id} of key {key}")?,
        }
        write!(f, " in {}", self.region)
    }
}

impl Object {
    /// Returns the object's name in exports, such as `us-east-1/key/ID/state`.
    pub(super) fn path(&self) -> String {
        let region = &self.region;
        match &self.id {
            ObjectId::KeyState(key) => format!("{region}/key/{key}/state"),
            ObjectId::Description(key) => format!("{region}/key/{key}/description"),
            ObjectId::Policy(key) => format!("{region}/key/{key}/policy"),
            ObjectId::Tag(key, tag) => format!("{region}/key/{key}/tag/{tag}"),
            ObjectId::Alias(alias) => format!("{region}/{alias}"),
            ObjectId::Grant(key, id) => format!("{region}/key/{key}/grant/{id}"),
        }
    }
}

/// The operation of one call on one object.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ObjectOp {
    /// The call's number.
    pub(super) call: usize,
    /// What the call observed and changed.
    pub(super) effect: Effect,
    /// Whether the operation is a local or eventual read, which may have observed a stale state.
    pub(super) is_weak: bool,
    /// Whether the call has an unknown outcome, so that it may never have taken effect.
    pub(super) is_outcome_unknown: bool,
}

/// The specification of one object and all operations on it.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ObjectHistory {
    pub(super) spec: Spec,
    /// The operations, ordered by the start of their calls.
    pub(super) ops: Vec<ObjectOp>,
    /// The values of an object that is a register (a single value, unlike a state machine), indexed by their
    /// `ObjectState`. Index 0 stands for the empty register.
    pub(super) values: Vec<String>,
}

impl ObjectHistory {
    fn new(spec: Spec) -> Self {
        Self {
            spec,
            ops: Vec::new(),
            values: vec![String::new()],
        }
    }

    /// Returns the number that represents a value, and assigns a new number to a new value.
    fn intern(&mut self, value: &str) -> ObjectState {
        // Skip index 0, because an empty string differs from an empty register.
        let known = self.values[1..].iter().position(|other| other == value);
        let position = known.map_or(self.values.len(), |position| position + 1);
        if position == self.values.len() {
            self.values.push(value.to_owned());
        }
        ObjectState::try_from(position).expect("an object has far fewer than 2^32 distinct values")
    }
}

/// The histories of all objects of an experiment.
#[derive(Debug, Clone, Default)]
pub(super) struct ObjectModel {
    pub(super) objects: BTreeMap<Object, ObjectHistory>,
    /// The number of calls that touch at least one object.
    pub(super) modeled_calls: usize,
    /// The number of successful calls that touch no object, by operation name.
    pub(super) ignored: BTreeMap<String, usize>,
}

/// Returns whether a call is a weak read: a `local` or `eventual` read, which may return stale data. A write is never
/// weak, even if it is rejected, because its result is decided through the log.
pub(super) fn is_weak(call: &Call) -> bool {
    matches!(call.reads.as_deref(), Some("local" | "eventual")) && !is_write(&call.operation)
}

impl ObjectModel {
    /// Builds the model from an experiment's calls.
    pub(super) fn of(experiment: &Experiment) -> Self {
        let index = HistoryIndex::of(experiment);
        let mut model = Self::default();
        for (number, call) in experiment.calls.iter().enumerate() {
            let mut translator = CallTranslator {
                model: &mut model,
                index: &index,
                call,
                call_number: number,
                has_touched_object: false,
            };
            translator.translate();
            if translator.has_touched_object {
                model.modeled_calls += 1;
            } else if matches!(call.outcome, Outcome::Done(_)) {
                *model.ignored.entry(call.operation.clone()).or_default() += 1;
            }
        }
        model
    }

    /// Returns a one-line summary of how many calls and objects the model covers.
    pub(super) fn summary(&self) -> String {
        let mut summary = format!(
            "{} on {}",
            count(self.modeled_calls, "call", "calls"),
            count(self.objects.len(), "object", "objects")
        );
        if !self.ignored.is_empty() {
            let ignored: Vec<_> = self
                .ignored
                .iter()
                .map(|(operation, calls)| format!("{calls} {operation}"))
                .collect();
            summary += &format!("; ignored: {}", ignored.join(", "));
        }
        summary
    }
}

/// Translates one call into operations on the objects of the model.
struct CallTranslator<'m> {
    model: &'m mut ObjectModel,
    index: &'m HistoryIndex,
    call: &'m Call,
    call_number: usize,
    has_touched_object: bool,
}

impl CallTranslator<'_> {
    /// Adds all operations that the call's outcome implies. A call with an unknown outcome contributes only its writes.
    fn translate(&mut self) {
        let call = self.call;
        match &call.outcome {
            Outcome::Done(response) => {
                self.add_key_state_ops(response);
                self.add_writes();
                self.add_reads(response);
            }
            Outcome::Refused { error, message } => self.add_error_reads(error, message),
            Outcome::Unknown(_) => {
                if call.kms_operation().is_some_and(key_state::changes_state) {
                    self.add_key_state_ops(&Value::Null);
                }
                self.add_writes();
            }
            Outcome::NotDone(_) => {}
        }
    }

    /// Adds the call's operation on one object, and creates the object's history if this is its first operation.
    /// `effect` receives that history, so that it can intern values.
    fn add_op(
        &mut self,
        object_id: ObjectId,
        effect: impl FnOnce(&mut ObjectHistory) -> Effect,
        weak: bool,
    ) {
        let is_outcome_unknown = matches!(self.call.outcome, Outcome::Unknown(_));
        let object = Object {
            region: self.call.region.clone(),
            id: object_id,
        };
        if self.index.is_unmodeled(&object) {
            return;
        }
        let index = self.index;
        let objects = &mut self.model.objects;
        let history = if objects.contains_key(&object) {
            objects
                .get_mut(&object)
                .expect("`contains_key` has just found the object")
        } else {
            // The first specification is a placeholder, because building the real one interns values in the
            // history.
            let mut history = ObjectHistory::new(Spec::register(UNOBSERVED));
            history.spec = index.spec(&object, |value| history.intern(value));
            objects.entry(object).or_insert(history)
        };
        let effect = effect(history);
        self.has_touched_object = true;
        let number = self.call_number;
        // A call has at most one operation per object, even if it names the object twice.
        if history.ops.last().is_none_or(|last| last.call != number) {
            history.ops.push(ObjectOp {
                call: number,
                effect,
                is_weak: weak,
                is_outcome_unknown,
            });
        }
    }

    /// Adds a write of a register. A value of `None` empties the register.
    fn add_register_write(
        &mut self,
        object_id: ObjectId,
        precondition: impl FnOnce(&mut ObjectHistory) -> Precondition,
        value: Option<&str>,
    ) {
        let effect = |history: &mut ObjectHistory| {
            let precondition = precondition(history);
            let new_value = value.map_or(EMPTY, |value| history.intern(value));
            Effect::Access(precondition, Some(new_value))
        };
        self.add_write_op(object_id, effect);
    }

    /// Adds an operation that changes an object. Such an operation is never weak.
    fn add_write_op(
        &mut self,
        object_id: ObjectId,
        effect: impl FnOnce(&mut ObjectHistory) -> Effect,
    ) {
        let weak = false;
        self.add_op(object_id, effect, weak);
    }

    /// Adds a read of a register. A value of `None` means that the register was empty.
    fn add_register_read(&mut self, object_id: ObjectId, value: Option<&str>) {
        let weak = is_weak(self.call);
        let effect = |history: &mut ObjectHistory| {
            Effect::Access(
                Precondition::Is(value.map_or(EMPTY, |value| history.intern(value))),
                None,
            )
        };
        self.add_op(object_id, effect, weak);
    }

    /// Adds the call's operation on the state of its key, and for ReEncrypt also on the state of the source key.
    fn add_key_state_ops(&mut self, response: &Value) {
        let call = self.call;
        let Some(operation) = call.kms_operation() else {
            return;
        };
        let weak = is_weak(call);
        if call.input["PrimaryRegion"] == call.region {
            // UpdatePrimaryRegion to the current primary Region succeeds in any state, and changes nothing.
            return;
        }
        let Some(key) = key_of(call) else { return };
        let traits = self.index.traits(&call.region, &key);
        let Some(effect) = key_state::effect_of_call(operation, response, traits) else {
            return;
        };
        self.add_op(ObjectId::KeyState(key), |_| effect, weak);
        let source = key_in(response, "SourceKeyId", call);
        if let Some(source) = source {
            let traits = self.index.traits(&call.region, &source);
            if let Some(effect) = key_state::effect_of_call(operation, response, traits) {
                self.add_op(ObjectId::KeyState(source), |_| effect, weak);
            }
        }
    }

    /// Adds the writes of a call that succeeded or has an unknown outcome.
    fn add_writes(&mut self) {
        let call = self.call;
        let input = &call.input;
        let Some(key) = key_of(call) else {
            // Only DeleteAlias, and RetireGrant with a grant token, write without naming a key.
            if call.is(Operation::DeleteAlias)
                && let Some(alias) = name_in(input, "AliasName", call)
            {
                let must_exist = |_: &mut ObjectHistory| Precondition::Not(EMPTY);
                self.add_register_write(ObjectId::Alias(alias), must_exist, None);
            } else if call.is(Operation::RetireGrant) {
                self.add_grant_retirement();
            }
            return;
        };
        match call.kms_operation() {
            Some(Operation::UpdateKeyDescription) => {
                let description = string_field(input, "Description");
                let object_id = ObjectId::Description(key);
                self.add_register_write(
                    object_id,
                    |_| Precondition::Any,
                    Some(description.unwrap_or_default()),
                );
            }
            Some(Operation::PutKeyPolicy) => {
                if let Some(policy) = string_field(input, "Policy") {
                    let policy = call_fields::canonical_policy(policy);
                    self.add_register_write(
                        ObjectId::Policy(key),
                        |_| Precondition::Any,
                        Some(&policy),
                    );
                }
            }
            Some(Operation::TagResource) => {
                for tag in array_field(input, "Tags") {
                    if let (Some(name), Some(value)) =
                        (string_field(tag, "TagKey"), string_field(tag, "TagValue"))
                    {
                        let object_id = ObjectId::Tag(key.clone(), name.to_owned());
                        self.add_register_write(object_id, |_| Precondition::Any, Some(value));
                    }
                }
            }
            Some(Operation::UntagResource) => {
                for name in array_field(input, "TagKeys")
                    .iter()
                    .filter_map(Value::as_str)
                {
                    let object_id = ObjectId::Tag(key.clone(), name.to_owned());
                    self.add_register_write(object_id, |_| Precondition::Any, None);
                }
            }
            Some(Operation::CreateAlias | Operation::UpdateAlias) => {
                if let Some(alias) = name_in(input, "AliasName", call) {
                    let precondition = match call.kms_operation() {
                        Some(Operation::CreateAlias) => Precondition::Is(EMPTY),
                        _ => Precondition::Not(EMPTY),
                    };
                    self.add_register_write(ObjectId::Alias(alias), |_| precondition, Some(&key));
                }
            }
            Some(Operation::CreateGrant) => {
                for id in self.index.named_grants.created_by(call) {
                    let is_named = string_field(input, "Name").is_some();
                    let effect = history_index::grant_created(is_named);
                    self.add_write_op(ObjectId::Grant(key.clone(), id.to_owned()), |_| effect);
                }
            }
            Some(Operation::RevokeGrant) => {
                if let Some(id) = string_field(input, "GrantId") {
                    let effect = history_index::grant_revoked();
                    self.add_write_op(ObjectId::Grant(key, id.to_owned()), |_| effect);
                }
            }
            Some(Operation::RetireGrant) => self.add_grant_retirement(),
            // These write nothing that the model has, apart from the state of their key.
            None
            | Some(
                Operation::CancelKeyDeletion
                | Operation::ConnectCustomKeyStore
                | Operation::CreateCustomKeyStore
                | Operation::CreateKey
                | Operation::Decapsulate
                | Operation::Decrypt
                | Operation::DeleteAlias
                | Operation::DeleteCustomKeyStore
                | Operation::DeleteImportedKeyMaterial
                | Operation::DeriveSharedSecret
                | Operation::DescribeCustomKeyStores
                | Operation::DescribeKey
                | Operation::DisableKey
                | Operation::DisableKeyRotation
                | Operation::DisconnectCustomKeyStore
                | Operation::EnableKey
                | Operation::EnableKeyRotation
                | Operation::Encapsulate
                | Operation::Encrypt
                | Operation::GenerateDataKey
                | Operation::GenerateDataKeyPair
                | Operation::GenerateDataKeyPairWithoutPlaintext
                | Operation::GenerateDataKeyWithoutPlaintext
                | Operation::GenerateMac
                | Operation::GenerateRandom
                | Operation::GetKeyLastUsage
                | Operation::GetKeyPolicy
                | Operation::GetKeyRotationStatus
                | Operation::GetParametersForImport
                | Operation::GetPublicKey
                | Operation::ImportKeyMaterial
                | Operation::ListAliases
                | Operation::ListGrants
                | Operation::ListKeyPolicies
                | Operation::ListKeyRotations
                | Operation::ListKeys
                | Operation::ListResourceTags
                | Operation::ListRetirableGrants
                | Operation::ReEncrypt
                | Operation::ReplicateKey
                | Operation::RotateKeyOnDemand
                | Operation::ScheduleKeyDeletion
                | Operation::Sign
                | Operation::UpdateCustomKeyStore
                | Operation::UpdatePrimaryRegion
                | Operation::Verify
                | Operation::VerifyMac,
            ) => {}
        }
    }

    fn add_grant_retirement(&mut self) {
        if let Some((key, id)) = self.index.retired_grant(self.call) {
            let effect = history_index::grant_retired();
            self.add_write_op(ObjectId::Grant(key, id), |_| effect);
        }
    }

    /// Adds the reads that a successful call's response implies.
    fn add_reads(&mut self, response: &Value) {
        let call = self.call;
        if let (Some(alias), Some(key)) = (alias_used(call), key_of(call)) {
            self.add_register_read(ObjectId::Alias(alias), Some(&key));
        }
        match call.kms_operation() {
            Some(Operation::DescribeKey) => {
                if let (Some(key_metadata), Some(key)) = (metadata(response), key_of(call)) {
                    let description = string_field(key_metadata, "Description").unwrap_or_default();
                    self.add_register_read(ObjectId::Description(key), Some(description));
                }
            }
            Some(Operation::GetKeyPolicy) => {
                if let (Some(policy), Some(key)) = (string_field(response, "Policy"), key_of(call))
                {
                    self.add_register_read(
                        ObjectId::Policy(key),
                        Some(&call_fields::canonical_policy(policy)),
                    );
                }
            }
            Some(Operation::ListResourceTags) => self.add_tag_reads(response),
            Some(Operation::ListAliases) => self.add_alias_reads(response),
            Some(Operation::ListGrants) => self.add_grant_reads(response),
            Some(Operation::ListKeys) => self.add_key_list_reads(response),
            _ => {}
        }
    }

    /// Adds a read of each listed tag. A complete list also shows that the key's other known tags are absent.
    fn add_tag_reads(&mut self, response: &Value) {
        let Some(key) = key_of(self.call) else { return };
        let mut listed = BTreeMap::new();
        for tag in array_field(response, "Tags") {
            if let (Some(name), Some(value)) =
                (string_field(tag, "TagKey"), string_field(tag, "TagValue"))
            {
                listed.insert(name, value);
            }
        }
        let is_complete = is_complete_list(self.call, response);
        for name in self.index.tags(&self.call.region, &key) {
            let value = listed.get(name.as_str()).copied();
            if is_complete || value.is_some() {
                self.add_register_read(ObjectId::Tag(key.clone(), name.clone()), value);
            }
        }
    }

    /// Adds a read of each listed alias. An alias that a complete list omits does not exist or, if the list is filtered
    /// by key, does not point to that key.
    fn add_alias_reads(&mut self, response: &Value) {
        let call = self.call;
        let mut listed = BTreeMap::new();
        for alias in array_field(response, "Aliases") {
            let target = key_in(alias, "TargetKeyId", call);
            if let (Some(name), Some(target)) = (name_in(alias, "AliasName", call), target) {
                listed.insert(name, target);
            }
        }
        let is_complete = is_complete_list(self.call, response);
        let filter_key = key_in(&call.input, "KeyId", call);
        let filtered = string_field(&self.call.input, "KeyId").is_some();
        let weak = is_weak(self.call);
        for name in self.index.aliases(Scope::of(call)) {
            let object_id = ObjectId::Alias(name.clone());
            match (listed.get(name.as_str()), &filter_key) {
                (Some(target), _) => self.add_register_read(object_id, Some(target)),
                (None, None) if is_complete && !filtered => self.add_register_read(object_id, None),
                (None, Some(filter_key)) if is_complete => {
                    let effect = |history: &mut ObjectHistory| {
                        Effect::Access(Precondition::Not(history.intern(filter_key)), None)
                    };
                    self.add_op(object_id, effect, weak);
                }
                _ => {}
            }
        }
    }

    /// Adds a read of each listed grant. A complete list also shows that the other known grants that match its filter
    /// are absent.
    fn add_grant_reads(&mut self, response: &Value) {
        let Some(key) = key_of(self.call) else { return };
        let weak = is_weak(self.call);
        let listed: Vec<&str> = array_field(response, "Grants")
            .iter()
            .filter_map(|grant| string_field(grant, "GrantId"))
            .collect();
        let input = &self.call.input;
        let is_complete = is_complete_list(self.call, response)
            && string_field(input, "GranteePrincipal").is_none();
        let filter_id = string_field(input, "GrantId");
        for id in self.index.grants(&self.call.region, &key) {
            let is_listed = listed.contains(&id.as_str());
            let matches_filter = filter_id.is_none_or(|filter_id| filter_id == id);
            if is_listed || (is_complete && matches_filter) {
                let effect = history_index::grant_observed(is_listed);
                self.add_op(ObjectId::Grant(key.clone(), id.clone()), |_| effect, weak);
            }
        }
    }

    /// Adds a read that each listed key exists. A complete list also shows that the account's other known keys do not
    /// exist.
    fn add_key_list_reads(&mut self, response: &Value) {
        let weak = is_weak(self.call);
        let listed: Vec<String> = array_field(response, "Keys")
            .iter()
            .filter_map(|key| name_in(key, "KeyId", self.call))
            .collect();
        let is_complete = is_complete_list(self.call, response);
        for key in self.index.keys(Scope::of(self.call)) {
            let is_listed = listed.contains(key);
            if is_listed || is_complete {
                let states = if is_listed {
                    key_state::EXISTING
                } else {
                    key_state::MISSING
                };
                self.add_op(
                    ObjectId::KeyState(key.clone()),
                    |_| Effect::observe(states),
                    weak,
                );
            }
        }
    }

    /// Adds the read that an error implies, for example that a key was disabled or an alias did not exist.
    fn add_error_reads(&mut self, error: &str, message: &str) {
        let call = self.call;
        let weak = is_weak(call);
        if let Some(effect) = key_state::effect_of_error(error, message) {
            // Use the error only if its message has an ARN in this Region, which identifies the key that it is about.
            if names_arn_in_region(message, call)
                && let Some(key) = key_of(call)
            {
                self.add_op(ObjectId::KeyState(key), |_| effect, weak);
            }
            return;
        }
        let alias = name_in(&call.input, "AliasName", call);
        let alias = alias.or_else(|| alias_used(call));
        match error {
            "NotFoundException" if message.starts_with("Alias ") => {
                if let Some(alias) = alias {
                    self.add_register_read(ObjectId::Alias(alias), None);
                }
            }
            "AlreadyExistsException" if call.is(Operation::CreateAlias) => {
                if let Some(alias) = alias {
                    let effect =
                        |_: &mut ObjectHistory| Effect::Access(Precondition::Not(EMPTY), None);
                    self.add_op(ObjectId::Alias(alias), effect, weak);
                }
            }
            "NotFoundException" if message.starts_with("Grant ") => {
                let grant = string_field(&call.input, "GrantId").map(str::to_owned);
                if let (Some(key), Some(id)) = (key_of(call), grant) {
                    let effect = history_index::grant_observed(false);
                    self.add_op(ObjectId::Grant(key, id), |_| effect, weak);
                }
            }
            _ => {}
        }
    }
}

/// Returns whether the first ARN in an error message belongs to the call's Region.
fn names_arn_in_region(message: &str, call: &Call) -> bool {
    call_fields::arn_in(message)
        .is_some_and(|arn| call_fields::parse_identifier(arn, Scope::of(call)).is_some())
}
