//! Defines the *kind* of a finding, which tells apart the mistakes that have one [`Cause`](crate::Cause).
//!
//! For example, an identity policy can omit the replica's ARN, or have a condition that fails in its Region. The table
//! groups the findings of one kind, so a kind never contains the name of a resource.

use crate::notes::{GapCause, GapKind};

/// The mistake or the doubt behind a finding. Unless stated otherwise, a `String` is a lowercase condition key.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// The cause needs no further distinction.
    #[default]
    Plain,

    // The key.
    PendingReplica,
    Unreplicated,
    ManagedKey,
    SingleRegionKey,
    /// The surviving key has the key state of this name.
    Unusable(String),
    RequiredAlias,
    MissingTag,
    OtherTagValue,
    ExtraTag,

    // Access.
    Deny(Vec<String>),
    UnmetCondition(String),
    MissingStatement,
    OnlyLostArn,
    UncoveredArn,
    ExcludedArn,
    StandbyRole,
    ResourceGrants,

    // Replicated data.
    CopyKeyInOtherRegion,
    CopyUnderDefaultKey,
    CopyWithoutKey,
    AsymmetricCopyKey,
    FailedReplica,
    /// A replication rule does not opt in to SSE-KMS.
    SkippedObjects,
    PartialCopy,
    UncopiedEnd,
    /// A principal calls KMS without a service, with a key that has no replica.
    DirectUse,
    /// No surviving end allows a principal's data action.
    DataAction,
    UndefinedEnd,
    UndefinedCopyKey,
    UnknownCopyValue,
    UnverifiedService,
    /// Only one of two buckets has a Bucket Key.
    UnsettledContext,
    DenyOfGrants,
    UnjudgedConsumer,

    // Doubts.
    Location(String),
    Elsewhere(String),
    /// A control policy denies every use in the lost Region.
    TotalDenial,
    Values(String),
    Unexercised(String),
    OtherResource(String),
    SameBucket,
    Combinations,
    SessionPolicy,
    UnknownPrincipal,
    /// The surviving key's statement for a principal with unknown policies does not apply.
    UnknownPrincipalNearMiss,
    UnevaluatedPolicy,
    ListedPolicy,
    /// None of the key's users is loaded.
    UnseenUsers,
    UnseenCallers {
        is_denied: bool,
    },
    Gap {
        kind: GapKind,
        cause: GapCause,
        is_specific: bool,
    },
}
