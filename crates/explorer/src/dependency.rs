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

/// Returns whether an operation is one of the two STS operations that the explorer treats as calls.
pub(crate) fn assumes_role(operation: &str) -> bool {
    matches!(operation, "AssumeRole" | "AssumeRoleWithWebIdentity")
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

/// What a write changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    Alias,
    Existence,
    State,
    Grants,
    Description,
    Family,
    Tags,
    Policy,
    RotationStatus,
    /// A change that completes in the background, so that a caller cannot expect to see it at once.
    Background,
}

/// Returns `None` for a read.
fn change(operation: Operation) -> Option<Change> {
    Some(match operation {
        CreateAlias | UpdateAlias | DeleteAlias => Change::Alias,
        CreateKey => Change::Existence,
        CancelKeyDeletion
        | DeleteImportedKeyMaterial
        | DisableKey
        | EnableKey
        | ImportKeyMaterial
        | ScheduleKeyDeletion => Change::State,
        CreateGrant | RetireGrant | RevokeGrant => Change::Grants,
        UpdateKeyDescription => Change::Description,
        ReplicateKey | UpdatePrimaryRegion => Change::Family,
        TagResource | UntagResource => Change::Tags,
        PutKeyPolicy => Change::Policy,
        EnableKeyRotation | DisableKeyRotation => Change::RotationStatus,
        ConnectCustomKeyStore
        | CreateCustomKeyStore
        | DeleteCustomKeyStore
        | DisconnectCustomKeyStore
        | RotateKeyOnDemand
        | UpdateCustomKeyStore => Change::Background,
        Decapsulate
        | Decrypt
        | DeriveSharedSecret
        | DescribeCustomKeyStores
        | DescribeKey
        | Encapsulate
        | Encrypt
        | GenerateDataKey
        | GenerateDataKeyPair
        | GenerateDataKeyPairWithoutPlaintext
        | GenerateDataKeyWithoutPlaintext
        | GenerateMac
        | GenerateRandom
        | GetKeyLastUsage
        | GetKeyPolicy
        | GetKeyRotationStatus
        | GetParametersForImport
        | GetPublicKey
        | ListAliases
        | ListGrants
        | ListKeyPolicies
        | ListKeyRotations
        | ListKeys
        | ListResourceTags
        | ListRetirableGrants
        | ReEncrypt
        | Sign
        | Verify
        | VerifyMac => return None,
    })
}

/// Returns whether an operation is a write whose failure a program must not ignore. Setting a label is optional, but
/// removing a tag may take away a permission.
pub(crate) fn is_essential_write(operation: &str) -> bool {
    let operation = Operation::from_name(operation);
    match operation.and_then(change) {
        None | Some(Change::Description) => false,
        Some(Change::Tags) => operation == Some(UntagResource),
        Some(_) => true,
    }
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
        let Some(change) = change(written) else {
            return false;
        };
        if change == Change::Alias {
            return operation == ListAliases || self.alias.is_some() && self.alias == write.alias;
        }
        if operation == ListKeys {
            return written == CreateKey;
        }
        if self.key.is_none() || self.key != write.key {
            return false;
        }
        match operation {
            // A stale read of CreateKey does not affect decryption: a new ciphertext can always be decrypted.
            _ if written == CreateKey => !matches!(operation, Decrypt | ReEncrypt),
            RevokeGrant | RetireGrant => written == CreateGrant,
            CancelKeyDeletion => written == ScheduleKeyDeletion,
            DescribeKey => matches!(change, Change::State | Change::Description | Change::Family),
            ListResourceTags => change == Change::Tags,
            GetKeyPolicy => change == Change::Policy,
            ListGrants => change == Change::Grants,
            GetKeyRotationStatus => change == Change::RotationStatus,
            _ if operation.is_cryptographic() => {
                let changes_permissions = matches!(change, Change::Grants | Change::Policy);
                change == Change::State
                    || changes_permissions && self.access_key != write.access_key
            }
            _ => false,
        }
    }
}
