//! Determines which earlier writes a call depends on. A call depends on a write if its result would change when it does
//! not see that write. The `stale-read` fault applies only to such calls.

use keyrum_types::Operation::{self, *};

/// The properties of a call that determine its dependencies.
#[derive(Debug, Clone, Default)]
pub(crate) struct CallSummary {
    pub(crate) region: String,
    pub(crate) operation: String,
    /// The ID of the key that the call uses.
    pub(crate) key: Option<String>,
    /// The alias that the call names.
    pub(crate) alias: Option<String>,
    pub(crate) access_key: String,
    pub(crate) has_grant_token: bool,
}

/// Returns whether an operation uses key material.
pub(crate) fn is_cryptographic(operation: &str) -> bool {
    Operation::from_name(operation).is_some_and(Operation::is_cryptographic)
}

/// Returns whether an operation starts a transient state, such as `Creating` or `CONNECTING`.
pub(crate) fn starts_transition(operation: &str) -> bool {
    matches!(
        Operation::from_name(operation),
        Some(
            ReplicateKey
                | UpdatePrimaryRegion
                | RotateKeyOnDemand
                | ConnectCustomKeyStore
                | DisconnectCustomKeyStore
        )
    )
}

/// Returns whether an operation must use the same key as the earlier call that produced its input.
pub(crate) fn reverses_earlier_call(operation: &str) -> bool {
    matches!(
        Operation::from_name(operation),
        Some(Decrypt | ReEncrypt | Verify | VerifyMac)
    )
}

/// Returns whether only the primary of a multi-Region key accepts an operation.
pub(crate) fn needs_primary(operation: &str) -> bool {
    matches!(
        Operation::from_name(operation),
        Some(ReplicateKey | RotateKeyOnDemand | EnableKeyRotation | DisableKeyRotation)
    )
}

impl CallSummary {
    /// Returns whether this call's result depends on an earlier write.
    pub(crate) fn depends_on(&self, write: &Self) -> bool {
        let operations =
            Operation::from_name(&self.operation).zip(Operation::from_name(&write.operation));
        let Some((operation, written)) = operations else {
            return false;
        };
        if self.region != write.region || self.has_grant_token {
            return false;
        }
        if matches!(written, CreateAlias | UpdateAlias | DeleteAlias) {
            return operation == ListAliases || self.alias.is_some() && self.alias == write.alias;
        }
        if operation == ListKeys {
            return written == CreateKey;
        }
        if self.key.is_none() || self.key != write.key {
            return false;
        }
        let changes_state = matches!(
            written,
            CancelKeyDeletion
                | DeleteImportedKeyMaterial
                | DisableKey
                | EnableKey
                | ImportKeyMaterial
                | ScheduleKeyDeletion
        );
        let changes_grants = matches!(written, CreateGrant | RetireGrant | RevokeGrant);
        match operation {
            // A stale read of CreateKey does not affect decryption: a new ciphertext can always be decrypted.
            _ if written == CreateKey => !matches!(operation, Decrypt | ReEncrypt),
            RevokeGrant | RetireGrant => written == CreateGrant,
            CancelKeyDeletion => written == ScheduleKeyDeletion,
            DescribeKey => {
                changes_state
                    || matches!(
                        written,
                        UpdateKeyDescription | ReplicateKey | UpdatePrimaryRegion
                    )
            }
            ListResourceTags => matches!(written, TagResource | UntagResource),
            GetKeyPolicy => written == PutKeyPolicy,
            ListGrants => changes_grants,
            GetKeyRotationStatus => matches!(written, EnableKeyRotation | DisableKeyRotation),
            _ if operation.is_cryptographic() => {
                let changes_permissions = changes_grants || written == PutKeyPolicy;
                changes_state || changes_permissions && self.access_key != write.access_key
            }
            _ => false,
        }
    }
}
