//! Says which KMS operations an AWS managed policy may allow, if Keyrum does not have the policy's document.
//!
//! A use that depends on such a policy is unchecked.
//!
//! Each line of `managed_policies.txt` has a policy's name and the operations that it covers, as in
//! `AIDevOpsAgentAccessPolicy GetPublicKey`. It has the word `regional` if the policy can tell a key from its replicas,
//! for example by a tag, and `regional-grants` or `regional-describe` if it can for CreateGrant or DescribeKey. Policies
//! that cover no operation are listed too, because a missing name may allow anything.
//!
//! Source: the AWS managed policies as moto 5.2.7 lists them, reduced by `xtask/managed_policies.py`.

use std::collections::HashMap;
use std::sync::LazyLock;

use keyrum_types::GrantOperation;

use crate::operations::Operations;

/// An attached policy that allows nothing in Keyrum, but may allow a use in AWS.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct UnevaluatedPolicy {
    pub(crate) name: String,
    pub(crate) operations: Operations,
    /// The operations that it may allow for a key, but not for its replica.
    pub(crate) regional: Operations,
}

/// The rest of each line, by policy name.
static SUMMARIES: LazyLock<HashMap<&str, &str>> = LazyLock::new(|| {
    let lines = include_str!("managed_policies.txt").lines();
    lines.map(|line| line.split_once(' ').unwrap_or((line, ""))).collect()
});

/// Returns whether Keyrum knows of the AWS managed policy with an ARN. Any other may allow anything.
pub(crate) fn is_listed(arn: &str) -> bool {
    arn.rsplit('/').next().is_some_and(|name| SUMMARIES.contains_key(name))
}

impl UnevaluatedPolicy {
    /// Returns the policy with an ARN, or `None` if it is known to cover no operation. A policy that is not listed
    /// counts as regional and as covering every operation.
    pub(crate) fn find(arn: &str) -> Option<Self> {
        let name = arn.rsplit('/').next()?;
        let summary = SUMMARIES.get(name);
        let may_have = |word: &str| summary.is_none_or(|words| words.split(' ').any(|other| other == word));
        let examined = Operations::examined();
        let operations = Operations::from_iter(examined.iter().filter(|operation| may_have(operation.name())));
        let regional = Operations::from_iter(examined.iter().filter(|operation| match operation {
            GrantOperation::CreateGrant => may_have("regional-grants"),
            GrantOperation::DescribeKey => may_have("regional-describe"),
            _ => may_have("regional"),
        }));
        (!operations.is_empty()).then(|| Self { name: name.to_owned(), operations, regional })
    }
}
