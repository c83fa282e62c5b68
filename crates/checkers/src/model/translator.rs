//! Translates one call into operations on the objects of the model. The rule for each KMS operation is here, and the
//! modules of the individual properties add the methods that the rules call.
//!
//! - An *object* is a piece of state that is checked on its own, such as one key's description in one Region.
//! - A *register* is an object that holds one value, which a write replaces and a read returns. The other objects,
//!   such as a key's state, are state machines.
//! - A result is *timeless* if it cannot be stale, because it is random or follows from the request and from
//!   properties that never change. It needs no operation on an object.
//!
//! For example, a successful UpdateKeyDescription with the text "blue" becomes operations on two objects. It observes
//! that the key exists and is not scheduled for deletion, and it writes "blue" to the register of the key's
//! description. A later DescribeKey reads both objects. The `KeySpec` in its response is timeless.

use keyrum_types::Operation::{self, *};
use serde_json::Value;

use super::super::spec::{Effect, ObjectState, Precondition};
use super::call_fields::{alias_in, is_dry_run, is_partial_dry_run};
use super::history_index::{HistoryIndex, Key};
use super::{Object, ObjectHistory, ObjectId, ObjectModel, ObjectOp, Property, is_weak};
use crate::experiment::{Call, Outcome};

/// The errors that show that a request passed every check of the state. The request then changed nothing.
const ERRORS_AFTER_ALL_CHECKS: [&str; 3] =
    ["DryRunOperationException", "KMSInvalidMacException", "KMSInvalidSignatureException"];

/// The errors that need no operation on an object. `authorization-order` checks denials, `decryptable` checks invalid
/// ciphertexts, and the others follow from the request, from fixed properties of its key or from the load.
const ERRORS_WITHOUT_OBJECT: [&str; 12] = [
    "AccessDeniedException",
    "InvalidAliasNameException",
    "InvalidArnException",
    "InvalidCiphertextException",
    "InvalidKeyUsageException",
    "InvalidMarkerException",
    "MalformedPolicyDocumentException",
    "SerializationException",
    "TagException",
    "ThrottlingException",
    "UnknownOperationException",
    "ValidationException",
];

pub(super) struct Translator<'t> {
    model: &'t mut ObjectModel,
    pub(super) index: &'t HistoryIndex<'t>,
    pub(super) call: &'t Call,
    /// The response, or null if the call has none.
    pub(super) response: &'t Value,
    number: usize,
    has_touched_object: bool,
}

impl<'t> Translator<'t> {
    /// Adds to the model all operations that a call's outcome implies.
    pub(super) fn translate(model: &'t mut ObjectModel, index: &'t HistoryIndex<'t>, number: usize, call: &'t Call) {
        let key_id = index.key_of(call);
        let key = key_id.as_deref().map(|id| index.key(&call.region, id));
        let mut translator = Translator {
            model,
            index,
            call,
            response: call.outcome.response().unwrap_or(&Value::Null),
            number,
            has_touched_object: false,
        };

        match (&call.outcome, call.kms_operation()) {
            (Outcome::Refused { .. }, _) if is_partial_dry_run(call) => translator.skip("DryRunModifiers"),
            (Outcome::Refused { error, .. }, Some(operation)) if ERRORS_AFTER_ALL_CHECKS.contains(&error.as_str()) => {
                translator.add_execution(operation, key);
            }
            (Outcome::Refused { error, message }, _) => {
                translator.add_rejection(key, error, message);
            }
            (Outcome::Done(_), Some(operation)) => translator.add_execution(operation, key),
            (Outcome::Unknown(_), Some(operation)) => {
                if !operation.is_read_only() && !is_dry_run(call) {
                    translator.add_execution(operation, key);
                }
            }
            // `coverage` counts the response of an unknown operation as unchecked.
            (Outcome::NotDone(_), _) | (Outcome::Done(_) | Outcome::Unknown(_), None) => {}
        }
        translator.model.modeled_calls += usize::from(translator.has_touched_object);
    }

    /// Adds the operations of a call that was executed, may have been executed, or passed all checks as a dry run.
    fn add_execution(&mut self, operation: Operation, key: Option<Key<'_>>) {
        if let Some(key) = key {
            self.add_key_state(operation, key);
            self.read_alias_of_request(key);
        }

        let mut on_key = |add: fn(&mut Self, Key<'_>)| match key {
            Some(key) => add(self, key),
            None => self.skip("KeyId"),
        };
        match operation {
            DescribeKey => on_key(|translator, key| {
                translator.read_metadata(key);
                translator.read_described_material(key);
                translator.read_expiry(key);
                translator.read_family(key, "KeyMetadata");
            }),
            UpdateKeyDescription => on_key(Self::write_description),
            ScheduleKeyDeletion => on_key(|translator, key| {
                translator.write_deletion(key);
                translator.suspend_rotation(key);
                translator.leave_family(key);
            }),
            CancelKeyDeletion => on_key(Self::resume_rotation),
            PutKeyPolicy => on_key(Self::write_policy),
            GetKeyPolicy => on_key(Self::read_policy),
            TagResource | UntagResource => on_key(Self::write_tags),
            ListResourceTags => on_key(Self::read_tags),
            CreateAlias | UpdateAlias => on_key(Self::write_alias),
            DeleteAlias => self.delete_alias(),
            ListAliases => self.read_aliases(),
            ListKeys => self.read_keys(),
            CreateGrant => on_key(Self::create_grant),
            RevokeGrant | RetireGrant => self.remove_grant(),
            ListGrants => on_key(Self::read_grants),
            ListRetirableGrants => self.read_retirable_grants(),
            EnableKeyRotation | DisableKeyRotation => on_key(Self::write_rotation_status),
            GetKeyRotationStatus => on_key(Self::read_rotation_status),
            RotateKeyOnDemand => on_key(Self::rotate),
            ListKeyRotations => on_key(|translator, key| {
                translator.read_rotations(key);
                translator.read_imports(key);
            }),
            ImportKeyMaterial | DeleteImportedKeyMaterial => on_key(Self::write_import),
            ReplicateKey => on_key(Self::join_family),
            UpdatePrimaryRegion => on_key(Self::move_primary),
            GetKeyLastUsage => on_key(Self::read_last_use),
            Encrypt
            | GenerateDataKey
            | GenerateDataKeyPair
            | GenerateDataKeyPairWithoutPlaintext
            | GenerateDataKeyWithoutPlaintext => on_key(Self::read_encrypting_material),
            ReEncrypt => {
                on_key(Self::read_encrypting_material);
                self.read_source_key();
            }
            CreateCustomKeyStore
            | UpdateCustomKeyStore
            | ConnectCustomKeyStore
            | DisconnectCustomKeyStore
            | DeleteCustomKeyStore => self.write_store(operation),
            DescribeCustomKeyStores => self.read_stores(),
            CreateKey | GenerateRandom => self.read_store_of_request(),
            // These reveal or change only the state of their key.
            Decapsulate
            | Decrypt
            | DeriveSharedSecret
            | DisableKey
            | EnableKey
            | Encapsulate
            | GenerateMac
            | GetParametersForImport
            | GetPublicKey
            | ListKeyPolicies
            | Sign
            | Verify
            | VerifyMac => on_key(|_, _| {}),
        }
    }

    /// Adds the reads that an error implies, for example that a key was disabled or an alias did not exist.
    fn add_rejection(&mut self, key: Option<Key<'_>>, error: &str, message: &str) {
        if let Some(key) = key {
            self.read_key_state_error(key, error, message);
            self.read_grant_error(key, error, message);
            self.read_family_error(key, error);
        }
        self.read_token_error(error);
        self.read_alias_error(error, message);
        self.read_store_error(error, message);
        // A ciphertext's key never changes, but the key behind an alias does.
        let mut parameters = ["KeyId", "SourceKeyId"].into_iter();
        let is_timeless =
            error == "IncorrectKeyException" && parameters.all(|name| alias_in(self.call, name).is_none());
        if !self.has_touched_object && !is_timeless && !ERRORS_WITHOUT_OBJECT.contains(&error) {
            self.skip(error);
        }
    }

    /// Adds that the alias by which a request names its key pointed to `key`.
    pub(super) fn read_alias_of_request(&mut self, key: Key<'_>) {
        let parameter = match self.call.kms_operation() {
            Some(ReEncrypt) => "DestinationKeyId",
            _ => "KeyId",
        };
        if let Some(alias) = alias_in(self.call, parameter) {
            self.read(ObjectId::Alias(alias), Some(key.id));
        }
    }

    /// Records that the history gives no way to check this aspect of the call's response.
    pub(super) fn skip(&mut self, aspect: &str) {
        if self.call.outcome.is_definite() {
            let aspects = self.model.unchecked.entry(self.number).or_default();
            aspects.insert(aspect.to_owned());
        }
    }

    /// Returns the number of a register's value. `None` stands for an empty register.
    pub(super) fn value(&mut self, value: Option<&str>) -> ObjectState {
        self.model.values.number(value)
    }

    /// Adds a read of a register.
    pub(super) fn read(&mut self, id: ObjectId, value: Option<&str>) {
        let value = self.value(value);
        self.add(id, Effect::Access(Precondition::Is(value), None));
    }

    /// Returns an unconditional write of a register.
    pub(super) fn write_of(&mut self, value: Option<&str>) -> Effect {
        Effect::Access(Precondition::Any, Some(self.value(value)))
    }

    /// Adds an unconditional write of a register.
    pub(super) fn write(&mut self, id: ObjectId, value: Option<&str>) {
        let effect = self.write_of(value);
        self.add(id, effect);
    }

    /// Adds the call's operation on an object of its own Region.
    pub(super) fn add(&mut self, id: ObjectId, effect: Effect) {
        let (effect, is_pending) = match self.call.outcome {
            Outcome::Refused { .. } => (effect.without_change(), false),
            Outcome::Unknown(_) if effect.is_read_only() => return,
            _ => (effect, !self.call.outcome.is_definite()),
        };
        self.push(&self.call.region, id, effect, is_pending);
    }

    /// Adds a change that reaches a Region at any time after the call started.
    pub(super) fn add_pending(&mut self, region: &str, id: ObjectId, effect: Effect) {
        self.push(region, id, effect, true);
    }

    /// Adds what a successful call promises about another Region: it has happened there before the response.
    pub(super) fn add_promised(&mut self, region: &str, id: ObjectId, effect: Effect) {
        if self.call.outcome.response().is_some() {
            self.push(region, id, effect, false);
        }
    }

    /// Adds a change of a property that the primary of a multi-Region key replicates.
    pub(super) fn add_shared(&mut self, key: Key<'_>, property: Property, effect: Effect) {
        for region in key.other_regions() {
            self.add_pending(region, key.object(property.clone()), effect.clone());
        }
        self.add(key.object(property), effect);
    }

    fn push(&mut self, region: &str, id: ObjectId, effect: Effect, is_pending: bool) {
        match &id {
            ObjectId::Key(key, property) if property.is_reset(self.index.key(region, key)) => {
                if effect.is_read_only() {
                    self.skip("a key that was created more than once");
                }
                return;
            }
            // The first use of an AWS managed alias creates its key, and the alias never changes.
            ObjectId::Alias(alias) if alias.starts_with("alias/aws/") => return,
            _ => {}
        }

        let ObjectModel { objects, values, .. } = &mut *self.model;
        let region = region.to_owned();
        let history = objects
            .entry(Object { region, id })
            .or_insert_with_key(|object| ObjectHistory { spec: object.spec(self.index, values), ops: Vec::new() });
        self.has_touched_object = true;

        // A call has at most one operation per object, even if it names the object twice.
        let last = history.ops.last();
        if last.is_none_or(|last| last.call != self.number) {
            history.ops.push(ObjectOp { call: self.number, effect, is_weak: is_weak(self.call), is_pending });
        }
    }
}

impl Key<'_> {
    /// Returns the object for one of the key's properties.
    pub(super) fn object(self, property: Property) -> ObjectId {
        ObjectId::Key(self.id.to_owned(), property)
    }
}
