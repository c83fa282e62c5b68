//! The model of a key's state in one Region: which operations each state allows, and which state they lead to.
//!
//! The states are those of the KMS API, plus two for a key that does not exist. Each state is one bit, so a `u16` is a
//! set of states.
//!
//! Some changes need no call: a scheduled deletion happens, a replica arrives, the primary moves, or imported material
//! expires. The model allows these changes at any time, because it does not know the Region's clock.
//!
//! As a result, the checkers cannot detect that a key was deleted too early. If a response fits several states, the
//! model allows all of them.

use keyrum_types::Operation::{self, *};
use serde_json::Value;

use super::super::spec::{Effect, Spec};

/// The key has not been created yet.
pub(super) const ABSENT: u16 = 1;
pub(super) const CREATING: u16 = 1 << 1;
pub(super) const ENABLED: u16 = 1 << 2;
pub(super) const DISABLED: u16 = 1 << 3;
pub(super) const PENDING_DELETION: u16 = 1 << 4;
pub(super) const PENDING_REPLICA_DELETION: u16 = 1 << 5;
pub(super) const PENDING_IMPORT: u16 = 1 << 6;
pub(in crate::history_checks) const UNAVAILABLE: u16 = 1 << 7;
pub(super) const UPDATING: u16 = 1 << 8;
/// The key has been permanently deleted.
pub(super) const DELETED: u16 = 1 << 9;

/// The states in which the key does not exist.
pub(super) const MISSING: u16 = ABSENT | DELETED;
/// The states in which the key's deletion is scheduled.
const DELETION_SCHEDULED: u16 = PENDING_DELETION | PENDING_REPLICA_DELETION;
/// The states in which the key exists.
pub(super) const EXISTING: u16 = !MISSING & ALL;
const ALL: u16 = (1 << 10) - 1;

/// The properties of a key that determine which state changes can happen without a call.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct KeyTraits {
    /// Whether a CreateKey call in the history created the key in this Region.
    pub(super) is_created_in_history: bool,
    /// Whether the key is a multi-Region key.
    pub(super) is_multi_region: bool,
    /// Whether the key has imported material.
    pub(super) is_imported: bool,
    /// Whether the key is in a custom key store.
    pub(super) is_in_custom_key_store: bool,
}

/// Returns the state machine of a key with these traits.
pub(super) fn spec(traits: KeyTraits) -> Spec {
    // The changes that can happen without a call, as pairs of source and target states.
    let mut steps = vec![(PENDING_DELETION, DELETED)];
    if traits.is_multi_region {
        steps.extend([
            (MISSING, CREATING),
            (CREATING, ENABLED | DISABLED),
            (ENABLED, UPDATING),
            (UPDATING, ENABLED),
            (PENDING_REPLICA_DELETION, PENDING_DELETION),
        ]);
    }
    if traits.is_imported {
        steps.push((ENABLED | DISABLED | UPDATING | CREATING, PENDING_IMPORT));
        if traits.is_multi_region {
            steps.push((PENDING_IMPORT, ENABLED));
        }
    }
    if traits.is_in_custom_key_store {
        steps.extend([
            (ENABLED | DISABLED, UNAVAILABLE),
            (UNAVAILABLE, ENABLED | DISABLED),
        ]);
    }
    let starts_absent = traits.is_created_in_history || traits.is_multi_region;
    if !starts_absent {
        // A CreateKey call with an unknown outcome may have created the key.
        steps.push((ABSENT, ENABLED | DISABLED | PENDING_IMPORT | UNAVAILABLE));
    }
    Spec::machine(if starts_absent { ABSENT } else { ALL }, &steps)
}

/// Returns the state that a `KeyState` value in a response names.
pub(super) fn parse_state(name: &str) -> Option<u16> {
    Some(match name {
        "Creating" => CREATING,
        "Enabled" => ENABLED,
        "Disabled" => DISABLED,
        "PendingDeletion" => PENDING_DELETION,
        "PendingReplicaDeletion" => PENDING_REPLICA_DELETION,
        "PendingImport" => PENDING_IMPORT,
        "Unavailable" => UNAVAILABLE,
        "Updating" => UPDATING,
        _ => return None,
    })
}

/// Returns the exported name of a set with a single state, or `"none"` for a key that does not exist. Returns `None`
/// for any other set.
pub(in crate::history_checks) fn state_name(states: u16) -> Option<&'static str> {
    match states {
        MISSING => Some(NAMES[0]),
        single if single.count_ones() == 1 => Some(NAMES[single.trailing_zeros() as usize]),
        _ => None,
    }
}

/// The exported name of each state, by bit position.
const NAMES: [&str; 10] = [
    "none",
    "Creating",
    "Enabled",
    "Disabled",
    "PendingDeletion",
    "PendingReplicaDeletion",
    "PendingImport",
    "Unavailable",
    "Updating",
    "none",
];

/// Returns the effect on a key's state of a call that succeeded or has an unknown outcome. `response` is null in the
/// latter case. Returns `None` if the operation neither reveals nor changes the state.
pub(super) fn effect_of_call(
    operation: Operation,
    response: &Value,
    traits: KeyTraits,
) -> Option<Effect> {
    let reported_state = |value: &Value| value["KeyState"].as_str().and_then(parse_state);
    Some(match operation {
        CreateKey => {
            let to = response.get("KeyMetadata").and_then(reported_state);
            Effect::transition(ABSENT, to.unwrap_or(ENABLED))
        }
        DescribeKey => Effect::observe(
            response
                .get("KeyMetadata")
                .and_then(reported_state)
                .unwrap_or(EXISTING),
        ),
        EnableKey => enable_or_disable(ENABLED),
        DisableKey => enable_or_disable(DISABLED),
        ScheduleKeyDeletion => {
            let from = ENABLED | DISABLED | PENDING_IMPORT | UNAVAILABLE | CREATING;
            Effect::transition(
                from,
                reported_state(response).unwrap_or(if traits.is_multi_region {
                    DELETION_SCHEDULED
                } else {
                    PENDING_DELETION
                }),
            )
        }
        CancelKeyDeletion => Effect::transition(DELETION_SCHEDULED, after_cancel(traits)),
        ImportKeyMaterial => {
            let from = ENABLED | DISABLED | PENDING_IMPORT | UPDATING;
            Effect::transition(from, ENABLED | DISABLED | PENDING_IMPORT)
        }
        DeleteImportedKeyMaterial => delete_material(),
        // The remaining operations leave the state unchanged. Their success shows which states the key can be in.
        CreateGrant => Effect::observe(ENABLED | UPDATING | UNAVAILABLE),
        ReplicateKey | UpdatePrimaryRegion => Effect::observe(ENABLED),
        GetPublicKey => Effect::observe(ENABLED | DISABLED | UPDATING),
        TagResource | UntagResource | UpdateKeyDescription | CreateAlias | UpdateAlias => {
            Effect::observe(EXISTING & !DELETION_SCHEDULED)
        }
        GetKeyPolicy | PutKeyPolicy | ListKeyPolicies | ListGrants | RevokeGrant
        | ListResourceTags | GetKeyRotationStatus | ListKeyRotations | GetKeyLastUsage => {
            Effect::observe(EXISTING)
        }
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
        | VerifyMac => Effect::observe(ENABLED | UPDATING),
        ConnectCustomKeyStore
        | CreateCustomKeyStore
        | DeleteAlias
        | DeleteCustomKeyStore
        | DescribeCustomKeyStores
        | DisconnectCustomKeyStore
        | GenerateRandom
        | GetParametersForImport
        | ListAliases
        | ListKeys
        | ListRetirableGrants
        | RetireGrant
        | UpdateCustomKeyStore => return None,
    })
}

/// Returns the states that a key can have after its deletion is canceled.
fn after_cancel(traits: KeyTraits) -> u16 {
    let mut to = DISABLED;
    if traits.is_imported {
        to |= PENDING_IMPORT;
    }
    if traits.is_in_custom_key_store {
        to |= UNAVAILABLE;
    }
    if traits.is_multi_region {
        to |= CREATING;
    }
    to
}

/// Returns the effect of EnableKey or DisableKey. Both also succeed on an `Unavailable` key, which stays in that state.
fn enable_or_disable(to: u16) -> Effect {
    let Effect::Transition(mut transitions) = Effect::transition(ENABLED | DISABLED, to) else {
        unreachable!("`Effect::transition` always returns a `Transition`")
    };
    transitions[UNAVAILABLE.trailing_zeros() as usize] = UNAVAILABLE;
    Effect::Transition(transitions)
}

/// Returns the effect of DeleteImportedKeyMaterial.
fn delete_material() -> Effect {
    // The call is impossible (0) for a key that is missing, `Creating` or `Updating`. A key that is pending
    // deletion keeps its state. Any other key keeps its state or becomes `PendingImport`.
    let mut transitions = super::super::spec::Transitions::default();
    for (bit, to) in transitions.iter_mut().enumerate() {
        let from = 1 << bit;
        *to = match from & EXISTING & !(CREATING | UPDATING) {
            0 => 0,
            scheduled if scheduled & DELETION_SCHEDULED != 0 => scheduled,
            other => other | PENDING_IMPORT,
        };
    }
    Effect::Transition(transitions)
}

/// Returns whether an operation can change the state of its key.
pub(super) fn changes_state(operation: Operation) -> bool {
    matches!(
        operation,
        EnableKey
            | DisableKey
            | ScheduleKeyDeletion
            | CancelKeyDeletion
            | ImportKeyMaterial
            | DeleteImportedKeyMaterial
    )
}

/// Returns the observation of a key's state that an error implies, or `None` if the error does not reveal the state.
pub(super) fn effect_of_error(error: &str, message: &str) -> Option<Effect> {
    let ends_with = |suffix: &str| message.trim_end_matches('.').ends_with(suffix);
    let states = match error {
        "DisabledException" if ends_with(" is disabled") => DISABLED,
        "NotFoundException" if message.starts_with("Key '") && ends_with(" does not exist") => {
            MISSING
        }
        "KMSInvalidStateException" => match () {
            () if ends_with(" is not pending deletion") => EXISTING & !DELETION_SCHEDULED,
            () if ends_with(" is pending replica deletion") => PENDING_REPLICA_DELETION,
            () if ends_with(" is pending deletion") => PENDING_DELETION,
            () if ends_with(" is pending import") => PENDING_IMPORT,
            () if ends_with(" is unavailable") => UNAVAILABLE,
            () if ends_with(" is creating") => CREATING,
            () if ends_with(" is updating") => UPDATING,
            () => return None,
        },
        _ => return None,
    };
    Some(Effect::observe(states))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an error message that is mapped to the wrong state.
    #[test]
    fn messages_map_to_states() {
        let state = |message: &str| effect_of_error("KMSInvalidStateException", message);
        assert_eq!(
            state("a is not pending deletion."),
            Some(Effect::observe(EXISTING & !DELETION_SCHEDULED))
        );
        assert_eq!(
            state("a is pending replica deletion."),
            Some(Effect::observe(PENDING_REPLICA_DELETION))
        );
        assert_eq!(state("a waits."), None);
        assert_eq!(state_name(MISSING), Some("none"));
        assert_eq!(state_name(ENABLED), Some("Enabled"));
        assert_eq!(state_name(UPDATING), Some("Updating"));
        assert_eq!(state_name(ENABLED | UPDATING), None);
    }
}
