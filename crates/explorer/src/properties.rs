//! A table of what the explorer must know about each API operation, to choose faults for its calls and to judge the
//! results. For example, ReplicateKey starts a transition, so the `plan` module gives it the `slow-transition` fault.
//! It is also an *essential write*, so the `verdict` module reports a program that ignores its failure.
//!
//! The table has no wildcard, so a new operation of KMS or STS does not compile until it has a row.
//!
//! A *transition* is a temporary state, such as `Creating`. A *row* is one operation's [`Properties`]. Both differ from
//! the glossary.

use keyrum_server::ApiAction::{self, Iam, Kms, Sts, Tagging};
use keyrum_server::sts::StsAction::*;
use keyrum_types::Operation::*;

/// What an operation does for its caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    /// Encrypts data or a new data key under the key's current material.
    Encrypts,
    /// Needs the same key as the earlier call that produced its input, as Decrypt and Verify do.
    Reverses,
    /// Uses key material in another way.
    UsesKey,
    /// Returns a public key, with which the caller can work without KMS.
    ExportsKey,
    DescribesKey,
    GeneratesRandom,
    /// Any other read.
    LooksUp,
    Writes(Change),
    AssumesRole,
    /// The explorer forwards the request, and does not count it as a call.
    Unexplored,
}

/// What a write changes. `dependency` derives from it which later calls depend on the write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Alias,
    /// The write creates a key.
    Existence,
    State,
    Grants,
    Description,
    /// The Regions of a multi-Region key, or which of them has the primary key.
    Family,
    Tags,
    Policy,
    RotationStatus,
    /// A change that completes in the background, so that a caller cannot expect to see it at once.
    Background,
}

/// One row of the table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Properties {
    pub(crate) work: Work,
    /// Whether equal requests have results that cannot replace each other, as two new data keys cannot.
    pub(crate) has_new_result: bool,
    /// Whether the operation starts a transient state, such as `Creating` or `CONNECTING`.
    pub(crate) starts_transition: bool,
    /// Whether only the primary of a multi-Region key accepts the operation.
    pub(crate) needs_primary: bool,
    /// Whether a program that calls the operation manages or watches key rotation itself.
    pub(crate) concerns_rotation: bool,
    /// Whether the operation is a write whose failure a program must not ignore.
    pub(crate) is_essential_write: bool,
}

/// Returns an operation's row.
pub(crate) fn properties(action: ApiAction) -> Properties {
    // `does` makes a row without any flag, and `writes` the row of an essential write.
    let does = |work| Properties {
        work,
        has_new_result: false,
        starts_transition: false,
        needs_primary: false,
        concerns_rotation: false,
        is_essential_write: false,
    };
    let writes = |change| Properties { is_essential_write: true, ..does(Work::Writes(change)) };

    match action {
        Kms(Encrypt) => does(Work::Encrypts),
        Kms(
            GenerateDataKey
            | GenerateDataKeyPair
            | GenerateDataKeyPairWithoutPlaintext
            | GenerateDataKeyWithoutPlaintext,
        ) => does(Work::Encrypts).new_result(),
        Kms(Decrypt | ReEncrypt | Verify | VerifyMac) => does(Work::Reverses),
        Kms(Decapsulate | DeriveSharedSecret | Encapsulate | GenerateMac | Sign) => does(Work::UsesKey),
        Kms(GenerateRandom) => does(Work::GeneratesRandom).new_result(),
        Kms(GetPublicKey) => does(Work::ExportsKey),
        Kms(DescribeKey) => does(Work::DescribesKey),
        Kms(GetKeyRotationStatus | ListKeyRotations) => does(Work::LooksUp).rotation(),
        Kms(
            DescribeCustomKeyStores
            | GetKeyLastUsage
            | GetKeyPolicy
            | GetParametersForImport
            | ListAliases
            | ListGrants
            | ListKeyPolicies
            | ListKeys
            | ListResourceTags
            | ListRetirableGrants,
        ) => does(Work::LooksUp),
        Kms(CreateKey) => writes(Change::Existence).new_result(),
        Kms(CreateAlias | UpdateAlias | DeleteAlias) => writes(Change::Alias),
        Kms(
            CancelKeyDeletion
            | DeleteImportedKeyMaterial
            | DisableKey
            | EnableKey
            | ImportKeyMaterial
            | ScheduleKeyDeletion,
        ) => writes(Change::State),
        Kms(CreateGrant | RetireGrant | RevokeGrant) => writes(Change::Grants),
        Kms(PutKeyPolicy) => writes(Change::Policy),
        // Setting a description or a tag is not essential, but removing a tag may take away a permission.
        Kms(UpdateKeyDescription) => does(Work::Writes(Change::Description)),
        Kms(TagResource) => does(Work::Writes(Change::Tags)),
        Kms(UntagResource) => writes(Change::Tags),
        Kms(ReplicateKey) => writes(Change::Family).transition().on_primary(),
        // This lacks `on_primary`, which only selects `primary-moved`. A program that moves primaries never gets that.
        Kms(UpdatePrimaryRegion) => writes(Change::Family).transition(),
        Kms(EnableKeyRotation | DisableKeyRotation) => writes(Change::RotationStatus).on_primary().rotation(),
        Kms(RotateKeyOnDemand) => writes(Change::Background).transition().on_primary().rotation(),
        Kms(ConnectCustomKeyStore | DisconnectCustomKeyStore) => writes(Change::Background).transition(),
        Kms(CreateCustomKeyStore | DeleteCustomKeyStore | UpdateCustomKeyStore) => writes(Change::Background),
        Sts(AssumeRole | AssumeRoleWithWebIdentity) => does(Work::AssumesRole),
        Sts(GetCallerIdentity | GetSessionToken | KeyrumCreateSession) | Iam(_) | Tagging(_) => does(Work::Unexplored),
    }
}

impl Properties {
    // The table sets its flags with these four methods.

    fn new_result(mut self) -> Self {
        self.has_new_result = true;
        self
    }

    fn transition(mut self) -> Self {
        self.starts_transition = true;
        self
    }

    fn on_primary(mut self) -> Self {
        self.needs_primary = true;
        self
    }

    fn rotation(mut self) -> Self {
        self.concerns_rotation = true;
        self
    }

    /// Returns whether the operation uses a key's material.
    pub(crate) fn uses_key(self) -> bool {
        matches!(self.work, Work::Encrypts | Work::Reverses | Work::UsesKey)
    }

    pub(crate) fn is_cryptographic(self) -> bool {
        self.uses_key() || self.work == Work::GeneratesRandom
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a row that contradicts what `keyrum-types` says about the operation.
    #[test]
    fn rows_agree_with_the_descriptors() {
        for operation in keyrum_types::Operation::ALL {
            let row = properties(Kms(*operation));
            assert_eq!(
                (row.is_cryptographic(), matches!(row.work, Work::Writes(_))),
                (operation.is_cryptographic(), !operation.is_read_only()),
                "{operation}"
            );
        }
    }
}
