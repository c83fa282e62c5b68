//! Defines the reasons for which the failover check reports a request as unchecked, instead of ok or broken.

use crate::managed_policies::UnevaluatedPolicy;

/// The reason why the check cannot decide whether a request would still succeed after a failover. Unless stated
/// otherwise, a `String` is a lowercase condition key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// The value depends on where the client runs.
    Location(String),
    /// The request comes from another location than the client context has, so its new one is unknown.
    Elsewhere(String),
    /// The probes may lack a value that matters.
    Values(String),
    /// An Allow has a condition that no probe meets, although a real request might.
    Unexercised(String),
    /// The conditions have too many combinations to try.
    Combinations,
    /// The answer depends on identity policies or a permissions boundary that Keyrum does not have.
    Principal,
    /// The principal has an AWS managed policy that Keyrum does not evaluate, and that may allow a denied request.
    ManagedPolicy(UnevaluatedPolicy),
    /// The surviving Region allows the request only if it names another AWS resource, such as another bucket. That may
    /// be the resource that takes over.
    Resource(String),
    /// The surviving Region allows the request only for the lost Region's bucket, whose name this is.
    Bucket(String),
    /// A recorded call had session policies, which the call log omits.
    SessionPolicy,
}
