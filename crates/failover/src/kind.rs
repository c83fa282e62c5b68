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
    /// The key has been replicated, but its replica has not arrived yet.
    PendingReplica,
    /// A multi-Region key has no replica in a surviving Region.
    Unreplicated,
    /// The key is an AWS managed key, which cannot be replicated.
    ManagedKey,
    /// The key is a single-Region key, which cannot be replicated.
    SingleRegionKey,
    /// The surviving key has the key state of this name.
    Unusable(String),
    /// The user accepts that an alias is missing, but a principal's permission depends on that alias.
    RequiredAlias,
    /// The surviving key lacks a tag that a condition tests.
    MissingTag,
    /// The surviving key has another value for a tag that a condition tests.
    OtherTagValue,
    /// Only the surviving key has a tag that a condition tests.
    ExtraTag,

    // Access.
    /// A Deny applies to the request. These are the statement's condition keys.
    Deny(Vec<String>),
    /// An Allow would apply, but the request does not meet its condition on this key.
    UnmetCondition(String),
    /// No statement allows the request.
    MissingStatement,
    /// An Allow's only `Resource` is the lost key's ARN.
    OnlyLostArn,
    /// An Allow's `Resource` has patterns or several ARNs, none of which covers the surviving key.
    UncoveredArn,
    /// An Allow's `NotResource` covers the surviving key.
    ExcludedArn,
    /// The principal is denied, but another one is probably meant to replace it in the surviving Region.
    StandbyRole,
    /// A service such as EBS or RDS needs new grants in the surviving Region.
    ResourceGrants,

    // Replicated data.
    /// A resource names a key of another Region, which no service can use.
    CopyKeyInOtherRegion,
    /// A copy is under its service's AWS managed key, which admits only its own account.
    CopyUnderDefaultKey,
    /// The original is encrypted, but its copy or its replication rule names no key.
    CopyWithoutKey,
    /// An end of a copy names a key that is not a symmetric encryption key.
    AsymmetricCopyKey,
    /// A secret's replica has the status `Failed`.
    FailedReplica,
    /// A replication rule does not opt in to SSE-KMS.
    SkippedObjects,
    /// A bucket's rules copy only some of its objects.
    PartialCopy,
    /// A resource under the key has no copy in another Region, or may have data that is not copied.
    UncopiedEnd,
    /// A principal calls KMS without a service, with a key that has no replica.
    DirectUse,
    /// No surviving end allows a principal's data action.
    DataAction,
    /// No file defines the other end of a copy.
    UndefinedEnd,
    /// No file defines the key that an end names.
    UndefinedCopyKey,
    /// The files do not show a value that decides the verdict, such as the key or the Region of an end.
    UnknownCopyValue,
    /// No source confirms what the service needs from the keys of such a copy.
    UnverifiedService,
    /// Only one of two buckets has a Bucket Key.
    UnsettledContext,
    /// A Deny may stop the grants that a service creates for a copy.
    DenyOfGrants,
    /// A resource or a principal may keep data under the key, and the check cannot tell whether it has a copy.
    UnjudgedConsumer,

    // Doubts.
    /// The value of this condition key depends on where the client runs.
    Location(String),
    /// The request comes from another location than the client context has, so its new value of this key is unknown.
    Elsewhere(String),
    /// A control policy denies every use in the lost Region.
    TotalDenial,
    /// The probes may lack a value of this condition key that the Regions treat differently.
    Values(String),
    /// An Allow has a condition on this key that no probe meets, although a real request might.
    Unexercised(String),
    /// The surviving Region allows the request only if this condition key names another AWS resource.
    OtherResource(String),
    /// The surviving Region allows the request only for the lost Region's bucket.
    SameBucket,
    /// The conditions have too many combinations to try.
    Combinations,
    /// A recorded call had session policies, which the call log omits.
    SessionPolicy,
    /// The decision depends on identity policies or a permissions boundary that Keyrum does not have.
    UnknownPrincipal,
    /// The surviving key's statement for a principal with unknown policies does not apply.
    UnknownPrincipalNearMiss,
    /// The principal has an AWS managed policy that Keyrum does not evaluate.
    UnevaluatedPolicy,
    /// A role passes only through policies that its state lists, but that may no longer exist.
    ListedPolicy,
    /// None of the key's users is loaded.
    UnseenUsers,
    /// An Allow admits callers that no probe stands for, and no surviving key provably admits them too.
    UnseenCallers {
        /// Whether the doubt comes from a Deny.
        is_denied: bool,
    },
    /// The verdict depends on a [`Gap`](crate::Gap) of the loader.
    Gap {
        kind: GapKind,
        cause: GapCause,
        /// Whether the gap names its keys or its principal, and no apply will close it.
        is_specific: bool,
    },
}
