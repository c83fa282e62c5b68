//! The rules that have changed since the first version of the state machine, and the level at which each changed.
//!
//! A Region's *feature level* is a replicated number. The effect of a logged command may change only at a new level, so
//! that old logs replay with their original results. To change a rule, add a [`Feature`] at the next level, and test it
//! with `State::has`. Move the code that only lower levels run to `crate::legacy`.

/// A rule that applies from a certain feature level on. Never serialize it: logs and snapshots store the level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Key policies, grants and identities are enforced. Before, every caller in the account that owns a key may use
    /// it.
    Authorization,
    /// A proposal and its history row can carry the caller's details.
    CallerDetails,
    /// The domain key can be rotated.
    DomainKeyRotation,
    /// A command is rejected if its caller's credentials have been revoked by the time it is applied.
    CredentialRecheck,
    /// Policies are evaluated with the corrections that `AuthorizationRequest::revised_rules` selects.
    CorrectedEvaluation,
    /// `aws:ViaAWSService` and the other condition keys after it in `condition_keys` exist.
    ServiceConditionKeys,
    /// A policy or a grant may name only principals of the Region's own partition.
    PartitionCheck,
    /// The error for a policy that is not valid JSON includes the parser's reason.
    ParseErrorCauses,
    /// A family has an ID, which tells it from an earlier, deleted family with the same key ID.
    FamilyIds,
    /// The message about a deleted member carries the time of the deletion.
    DatedTombstones,
    /// A replica gets the creation date that ReplicateKey returned.
    ReplicaCreationDate,
    /// In ReplicateKey, a wrong key state takes precedence over the errors about the replica.
    KeyStateErrorFirst,
    /// Time conditions for a caller from another Region use this Region's clock.
    LocalTimeConditions,
    /// Expired key material still reports its expiry date.
    ExpiredMaterialDate,
    /// A use from before a key's creation does not count as its last use.
    UseAfterCreation,
    /// Custom key stores are supported.
    KeyStores,
    /// Two Regions can resume their exchange of messages after one has lost part of its log.
    ChannelResumption,
    /// A Region that has lost a primary key or its family recreates it from a replica's definition.
    PrimaryRecreation,
    /// Accounts can belong to an organization.
    Organizations,
    /// A role that is not declared can have sessions.
    UndeclaredRoles,
    /// Material for a new key of origin `EXTERNAL` counts as its first import.
    CreateWithImport,
    /// A key policy is rejected if it tests the key's tags or aliases.
    KeyPolicyConditionCheck,
    /// The Regions of `aws-iso-e` and `aws-iso-f` have their own partitions. Before, they count as part of `aws`.
    IsoPartitions,
    /// Diverged multi-Region keys can be reconciled, and Regions can be removed.
    Reconciliation,
    /// A member keeps material that a newer definition does not list, and repairs the effects of a log loss.
    MaterialMerge,
    /// Every Region remembers deleted identities. Before, only the home does.
    ReplicatedTombstones,
    /// A Region records that it has lost part of its log, and identities are merged by revision, not overwritten.
    IdentityMerge,
    /// A new Region waits for the cluster's identities.
    NewRegionWait,
    /// A key's queued messages can be deferred, so that they do not delay those of other keys.
    MessageDeferral,
    /// The IAM API's identities and settings exist, such as managed policies.
    IamApi,
    /// Policies and grants store declared users, roles and sessions by unique ID. Key policies are also normalized.
    BoundPrincipals,
    /// Key policies are checked as strictly as in AWS KMS.
    StrictKeyPolicies,
    /// A session can have a source identity, transitive tags and managed policies.
    SessionOptions,
    /// Accounts can be enforced, and a deleted user, role or access key never falls back to a root user.
    Enforcement,
    /// No tombstone is discarded, and access keys and users' unique IDs get tombstones too.
    PermanentTombstones,
    /// After a log loss, identities cannot be changed until the Region is reconciled.
    SingleIdentityHistory,
    /// The AWS managed policies that deny are evaluated.
    DenyingManagedPolicies,
    /// A Deny with `NotPrincipal` never exempts a caller that has a permissions boundary.
    BoundaryDefeatsNotPrincipal,
    /// A session token can be padded to a requested size.
    TokenPadding,
    /// Groups and instance profiles exist.
    Groups,
    /// An AWS service can be the caller.
    ServiceCallers,
    /// A Region stages the identity versions that it receives, and switches to a complete revision at once.
    AtomicIdentities,
    /// A Region remembers its level from before an upgrade, until every other Region has been upgraded too.
    UpgradeTracking,
    /// In ReplicateKey, the error that the key is a replica takes precedence over its Creating state.
    ReplicaErrorFirst,
    /// DeleteImportedKeyMaterial also deletes material that has expired, which then no longer counts as imported.
    ExpiredMaterialDeletion,
    /// The on-demand rotation of a key without replicas can stay pending.
    HeldRotations,
    /// The state records the resources of stacks, and a key's policy does not restrict the key's own stack.
    Stacks,
    /// A seed file sets a key's settings, or changes several identities, in one step, and no key policy restricts it.
    SeededSettings,
    /// A command is rejected if an identity from which its caller was built has changed.
    CallerRevisions,
    /// A forwarded membership change names the membership for which it was checked.
    MembershipPreconditions,
    /// ReplicateKey's checks of CreateKey, TagResource and the policy lockout see the new replica, and not the primary.
    ReplicaConditions,
    /// CreateGrant carries service principals as the request names them, and gives them their Region after authorization.
    RequestedServiceNames,
    /// The period after an overdue rotation counts from that rotation.
    OverdueRotationRestartsPeriod,
    /// A key policy's statement whose lists of principals are all empty has no principal, instead of an invalid one.
    EmptyPrincipalLists,
    /// The name and the owner of a VPC endpoint service can change separately.
    PartialVpcServiceUpdates,
    /// An organization can be stored, and the Deny statements of its control policies are evaluated.
    ControlPolicies,
    /// A deleted replica's tombstone keeps the time of the deletion, so that every report of it carries that time.
    StoredDeletionTimes,
    /// A new version of the domain key may skip numbers, and replaces an announced version with a lower number.
    DomainKeyRenumbering,
    /// An organization can have restricted targets, at which a request needs the Allow of a service control policy.
    AllowLists,
    /// A key policy's size is that of its compact form, in characters, and not the number of bytes in the request.
    CountedPolicySize,
    /// A key policy is rejected for a condition operator in the wrong case, and an incomplete ARN is an invalid ARN.
    ExactPolicySpelling,
    /// No new alias may start with `alias/aws/` in any case.
    ReservedAliasesIgnoreCase,
    /// A grant stores service principals as the request names them, and a name matches with or without the Region.
    StoredServiceNames,
    /// A role's path alone shows whether it is service-linked, also if the role is not declared.
    ServiceLinkedPaths,
    /// An IAM request cannot delete a role that an earlier entry has added to an instance profile.
    RolesStayInProfiles,
    /// A key policy or grant cannot add a role that is one letter away from an existing one, and does not exist itself.
    MisspelledRoles,
    /// A seed file's key policy may keep a deleted principal that the stored policy names.
    KeptPrincipals,
}

/// The highest feature level that this build supports. A node stops if its Region's feature level is higher.
pub const FEATURE_LEVEL_SUPPORTED: u32 = 21;

/// Fails the build if a rule has a level that no Region could reach.
const fn supported(level: u32) -> u32 {
    assert!(level <= FEATURE_LEVEL_SUPPORTED, "raise FEATURE_LEVEL_SUPPORTED");
    level
}

impl Feature {
    /// Returns the level from which this rule applies. Every log starts at level 1. Levels 2 and 3 change nothing, but
    /// the logs of the first builds may contain them.
    pub const fn level(self) -> u32 {
        match self {
            Self::Authorization | Self::CallerDetails => const { supported(4) },
            Self::DomainKeyRotation => const { supported(5) },
            Self::CredentialRecheck
            | Self::CorrectedEvaluation
            | Self::ServiceConditionKeys
            | Self::PartitionCheck
            | Self::ParseErrorCauses
            | Self::FamilyIds
            | Self::DatedTombstones
            | Self::ReplicaCreationDate
            | Self::KeyStateErrorFirst
            | Self::LocalTimeConditions
            | Self::ExpiredMaterialDate
            | Self::UseAfterCreation => const { supported(6) },
            Self::KeyStores => const { supported(7) },
            Self::ChannelResumption | Self::PrimaryRecreation => const { supported(8) },
            Self::Organizations
            | Self::UndeclaredRoles
            | Self::CreateWithImport
            | Self::KeyPolicyConditionCheck
            | Self::IsoPartitions => const { supported(9) },
            Self::Reconciliation | Self::MaterialMerge => const { supported(10) },
            Self::ReplicatedTombstones | Self::IdentityMerge | Self::NewRegionWait => const { supported(11) },
            Self::MessageDeferral => const { supported(12) },
            Self::IamApi | Self::BoundPrincipals | Self::StrictKeyPolicies | Self::SessionOptions => {
                const { supported(13) }
            }
            Self::Enforcement
            | Self::PermanentTombstones
            | Self::SingleIdentityHistory
            | Self::DenyingManagedPolicies
            | Self::BoundaryDefeatsNotPrincipal
            | Self::TokenPadding => const { supported(14) },
            Self::Groups | Self::ServiceCallers => const { supported(15) },
            Self::AtomicIdentities
            | Self::UpgradeTracking
            | Self::ReplicaErrorFirst
            | Self::ExpiredMaterialDeletion
            | Self::Stacks
            | Self::HeldRotations => const { supported(16) },
            Self::SeededSettings => const { supported(17) },
            Self::CallerRevisions
            | Self::MembershipPreconditions
            | Self::ReplicaConditions
            | Self::RequestedServiceNames => const { supported(18) },
            Self::OverdueRotationRestartsPeriod
            | Self::EmptyPrincipalLists
            | Self::PartialVpcServiceUpdates
            | Self::ControlPolicies
            | Self::StoredDeletionTimes => const { supported(19) },
            Self::DomainKeyRenumbering
            | Self::AllowLists
            | Self::CountedPolicySize
            | Self::ExactPolicySpelling
            | Self::ReservedAliasesIgnoreCase
            | Self::StoredServiceNames
            | Self::ServiceLinkedPaths
            | Self::RolesStayInProfiles => const { supported(20) },
            Self::MisspelledRoles | Self::KeptPrincipals => const { supported(21) },
        }
    }

    /// Returns whether this rule applies at a feature level.
    pub const fn applies_at(self, level: u32) -> bool {
        level >= self.level()
    }
}
