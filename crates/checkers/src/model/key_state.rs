//! The model of a key's state in one Region: which operations each state allows, and which state they lead to.
//!
//! The states are those of the KMS API, plus two for a key that does not exist. Each state is one bit, so a `u16` is a
//! set of states. `Unavailable` is not a state here: such a key is enabled or disabled, and its store is not connected.
//!
//! Some changes need no call: a scheduled deletion happens, a replica arrives, the primary moves, or imported material
//! expires. The model allows such a change at any time, if the history has a cause for it. If a response fits several
//! states, the model allows all of them.

use keyrum_types::Operation::{self, *};
use serde_json::Value;

use super::super::spec::{Effect, Spec};
use super::call_fields::{Scope, alias_in, arn_in, parse_identifier};
use super::history_index::Key;
use super::translator::Translator;
use super::{ObjectId, Property, imports};

/// The key has not been created yet.
const ABSENT: u16 = 1;
const CREATING: u16 = 1 << 1;
const ENABLED: u16 = 1 << 2;
const DISABLED: u16 = 1 << 3;
const PENDING_DELETION: u16 = 1 << 4;
const PENDING_REPLICA_DELETION: u16 = 1 << 5;
const PENDING_IMPORT: u16 = 1 << 6;
const UPDATING: u16 = 1 << 7;
/// The key has been permanently deleted.
const DELETED: u16 = 1 << 8;

/// The name of each state, by bit position.
const NAMES: [&str; 9] = [
    "none",
    "Creating",
    "Enabled",
    "Disabled",
    "PendingDeletion",
    "PendingReplicaDeletion",
    "PendingImport",
    "Updating",
    "none",
];

/// The states in which the key does not exist.
pub(super) const MISSING: u16 = ABSENT | DELETED;
/// The states in which the key's deletion is scheduled.
const DELETION_SCHEDULED: u16 = PENDING_DELETION | PENDING_REPLICA_DELETION;
/// The states in which the key exists.
pub(super) const EXISTING: u16 = !MISSING & ALL;
const ALL: u16 = (1 << NAMES.len()) - 1;
/// The states that are reported as `Unavailable` while the key's store is not connected.
const UNAVAILABLE: u16 = ENABLED | DISABLED;
/// The states in which the key can be used.
const USABLE: u16 = ENABLED | UPDATING;

/// Returns the state machine of a key.
pub(super) fn spec(key: Key<'_>) -> Spec {
    let is_older = key.creation().is_none();

    // The changes that can happen without a call, as pairs of source and target states.
    let mut steps = Vec::new();
    if is_older || key.may_be_deleted() {
        steps.push((PENDING_DELETION, DELETED));
    }
    if is_older {
        // A CreateKey call with an unknown outcome may have created the key.
        steps.push((ABSENT, ENABLED | DISABLED | PENDING_IMPORT));
    }
    if key.may_have_replicas() {
        steps.push((PENDING_REPLICA_DELETION, PENDING_DELETION));
        let is_only_original = key.creation_input().is_some() && key.incarnations() == 1;
        if !is_only_original {
            steps.extend([(MISSING, CREATING), (CREATING, ENABLED)]);
        }
        if is_older || key.facts.may_move {
            steps.extend([(ENABLED, UPDATING), (UPDATING, ENABLED)]);
        }
    }
    if key.facts.is_imported {
        steps.push((CREATING, PENDING_IMPORT));
        if imports::may_lose_material(key) {
            steps.push((ENABLED | DISABLED | UPDATING, PENDING_IMPORT));
        }
    }

    Spec::machine(&NAMES, if is_older { ALL } else { ABSENT }, &steps)
}

/// Returns the states that the `KeyState` and `Enabled` members of a response allow, if it has them.
fn reported_states(key: &Value) -> Option<u16> {
    let name = key["KeyState"].as_str()?;
    let is_consistent = key["Enabled"].is_null() || key["Enabled"] == (name == "Enabled");
    Some(match NAMES.iter().position(|known| *known == name) {
        Some(bit) if is_consistent => 1 << bit,
        None if is_consistent && name == "Unavailable" => UNAVAILABLE,
        // No state explains this response.
        _ => 0,
    })
}

impl Translator<'_> {
    /// Adds what an executed call requires of its key's state, and how it changes that state.
    pub(super) fn add_key_state(&mut self, operation: Operation, key: Key<'_>) {
        let Some(effect) = self.effect_on_state(operation, key) else {
            return;
        };
        self.add(key.object(Property::State), effect);
        match self.response["KeyMetadata"]["KeyState"].as_str() {
            Some("Enabled" | "Disabled") => self.read_store_of_key(key, true),
            Some("Unavailable") => self.read_store_of_key(key, false),
            Some("PendingImport") if operation == DescribeKey => self.read_missing_material(key),
            _ if operation.is_cryptographic() => self.read_store_of_key(key, true),
            _ => {}
        }
    }

    /// Returns `None` if the operation neither reveals nor changes the state.
    fn effect_on_state(&mut self, operation: Operation, key: Key<'_>) -> Option<Effect> {
        let described = reported_states(&self.response["KeyMetadata"]);
        Some(match operation {
            CreateKey => Effect::transition(MISSING, described.unwrap_or(ENABLED)),
            DescribeKey => Effect::observe(described.unwrap_or(EXISTING)),
            EnableKey => Effect::transition(ENABLED | DISABLED, ENABLED),
            DisableKey => Effect::transition(ENABLED | DISABLED, DISABLED),
            ScheduleKeyDeletion => {
                let waits = key.may_have_replicas();
                let unreported = PENDING_DELETION | only_if(waits, PENDING_REPLICA_DELETION);
                Effect::transition(
                    ENABLED | DISABLED | PENDING_IMPORT | CREATING,
                    reported_states(self.response).unwrap_or(unreported),
                )
            }
            CancelKeyDeletion => {
                let may_lack_material = only_if(key.facts.is_imported, PENDING_IMPORT);
                Effect::transition(DELETION_SCHEDULED, DISABLED | may_lack_material)
            }
            ImportKeyMaterial => {
                let may_lack_other = imports::may_lack_other_version(key, self.response);
                let imported = ENABLED | only_if(may_lack_other, PENDING_IMPORT);
                Effect::transitions(&[(ENABLED | DISABLED, ENABLED), (PENDING_IMPORT, imported)]).or_stay(UPDATING)
            }
            DeleteImportedKeyMaterial => {
                // Deleting a version that waits for a rotation leaves the state as it is.
                let may_be_pending = imports::may_delete_pending_version(key, self.call);
                if may_be_pending {
                    self.skip("its effect on KeyState");
                }
                Effect::transition(ENABLED | DISABLED | PENDING_IMPORT, PENDING_IMPORT)
                    .or_stay(DELETION_SCHEDULED | only_if(may_be_pending, ENABLED | DISABLED))
            }
            // The remaining operations leave the state unchanged. Their success shows which states the key can be in.
            CreateGrant => Effect::observe(USABLE | only_if(key.facts.store.is_some(), UNAVAILABLE)),
            // Naming the current primary Region succeeds in any state.
            UpdatePrimaryRegion if self.call.input["PrimaryRegion"] == key.region => return None,
            ReplicateKey | UpdatePrimaryRegion => Effect::observe(ENABLED),
            GetPublicKey => Effect::observe(USABLE | DISABLED),
            GetParametersForImport => Effect::observe(ENABLED | DISABLED | PENDING_IMPORT),
            TagResource | UntagResource | UpdateKeyDescription | CreateAlias | UpdateAlias => {
                Effect::observe(EXISTING & !DELETION_SCHEDULED)
            }
            GetKeyPolicy | PutKeyPolicy | ListKeyPolicies | ListAliases | ListGrants | RetireGrant | RevokeGrant
            | ListResourceTags | GetKeyRotationStatus | ListKeyRotations | GetKeyLastUsage => Effect::observe(EXISTING),
            Decapsulate
            | Decrypt
            | DeriveSharedSecret
            | DisableKeyRotation
            | EnableKeyRotation
            | Encapsulate
            | Encrypt
            | GenerateDataKey
            | GenerateDataKeyPair
            | GenerateDataKeyPairWithoutPlaintext
            | GenerateDataKeyWithoutPlaintext
            | GenerateMac
            | ReEncrypt
            | RotateKeyOnDemand
            | Sign
            | Verify
            | VerifyMac => Effect::observe(USABLE),
            ConnectCustomKeyStore
            | CreateCustomKeyStore
            | DeleteAlias
            | DeleteCustomKeyStore
            | DescribeCustomKeyStores
            | DisconnectCustomKeyStore
            | GenerateRandom
            | ListKeys
            | ListRetirableGrants
            | UpdateCustomKeyStore => return None,
        })
    }

    /// Adds that the source key of ReEncrypt was usable.
    pub(super) fn read_source_key(&mut self) {
        let (call, index) = (self.call, self.index);
        let Some(source) = index.source_key(call) else {
            return self.skip("SourceKeyId");
        };
        self.add_key_state(ReEncrypt, index.key(&call.region, &source));
        if let Some(alias) = alias_in(call, "SourceKeyId") {
            self.read(ObjectId::Alias(alias), Some(&source));
        }
    }

    /// Adds the state that an error reports.
    pub(super) fn read_key_state_error(&mut self, key: Key<'_>, error: &str, message: &str) {
        // An ARN in another Region shows that the error is about another member of a multi-Region key.
        let named = arn_in(message).and_then(|arn| parse_identifier(arn, Scope::of(self.call)));
        let Some(states) = named.and(states_in_error(error, message)) else {
            return;
        };
        self.add(key.object(Property::State), Effect::observe(states));
        match states {
            UNAVAILABLE => self.read_store_of_key(key, false),
            DISABLED => self.read_store_of_key(key, true),
            PENDING_IMPORT => self.read_missing_material(key),
            _ => {}
        }
        // The error of a decryption may be about the ciphertext's key instead of the alias's.
        if !self.call.is(Decrypt) && !self.call.is(ReEncrypt) {
            self.read_alias_of_request(key);
        }
    }
}

fn only_if(condition: bool, states: u16) -> u16 {
    if condition { states } else { 0 }
}

/// Returns the states of a key that an error allows, or `None` if the error does not reveal the state.
fn states_in_error(error: &str, message: &str) -> Option<u16> {
    let (_, condition) = message.trim_end_matches('.').split_once(" is ").unzip();
    Some(match (error, condition) {
        ("NotFoundException", _) if message.starts_with("Key '") => MISSING,
        ("DisabledException", Some("disabled")) => DISABLED,
        ("KMSInvalidStateException", Some(condition)) => match condition {
            "not pending deletion" => EXISTING & !DELETION_SCHEDULED,
            "pending replica deletion" => PENDING_REPLICA_DELETION,
            "pending deletion" => PENDING_DELETION,
            "pending import" => PENDING_IMPORT,
            "unavailable" => UNAVAILABLE,
            "creating" => CREATING,
            "updating" => UPDATING,
            _ => return None,
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Catches an error message or a response that is mapped to the wrong state.
    #[test]
    fn messages_and_responses_map_to_states() {
        let states = |message: &str| states_in_error("KMSInvalidStateException", message);
        assert_eq!(states("a is not pending deletion."), Some(EXISTING & !DELETION_SCHEDULED));
        assert_eq!(states("a is pending replica deletion."), Some(PENDING_REPLICA_DELETION));
        assert_eq!(states("a waits."), None);
        let reported = |state: &str, enabled: bool| reported_states(&json!({ "KeyState": state, "Enabled": enabled }));
        assert_eq!(reported("Updating", false), Some(UPDATING));
        assert_eq!(reported("Disabled", true), Some(0));
        assert_eq!(reported("Frozen", false), Some(0));
    }
}
