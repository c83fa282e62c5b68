//! Names the resource or the statement that a rule comes from, and that a finding is about.

use serde::{Deserialize, Serialize};

/// A resource, or a statement of one of its policies.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Place {
    /// The ARN of a key, alias, user, role, group, managed policy or control policy.
    pub arn: String,
    /// The name of an inline policy.
    pub policy: Option<String>,
    /// The statement's position, from 1.
    pub statement: Option<usize>,
}

impl Place {
    pub(crate) fn of(arn: &str) -> Self {
        Self { arn: arn.to_owned(), policy: None, statement: None }
    }
}
