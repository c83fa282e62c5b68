//! Managed policies, which users and roles refer to by ARN, and the other settings that only the IAM API writes.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::{AccountId, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::data::stored_policy::StoredPolicy;

/// A customer managed policy.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagedPolicy {
    /// The policy's account.
    pub account: AccountId,
    /// The IAM path: either `/`, or a longer text that starts and ends with a slash.
    pub path: String,
    /// The name, without the path.
    pub name: String,
    /// The permanent unique ID: `ANPA` followed by letters and digits.
    pub id: String,
    /// The creation date, by the Region's clock.
    pub created: UnixMillis,
    /// The description that the policy was created with.
    pub description: Option<String>,
    /// The tags, at most 50.
    pub tags: BTreeMap<String, String>,
    /// The versions by number, at most [`POLICY_VERSIONS_MAX`](crate::POLICY_VERSIONS_MAX).
    pub versions: BTreeMap<u32, PolicyVersion>,
    /// The number of the version that is in effect.
    pub default_version: u32,
    /// The highest number that a version has ever had. Numbers are not reused.
    pub last_version: u32,
}

impl ManagedPolicy {
    /// Returns the policy's ARN.
    pub fn arn(&self, partition: &str) -> String {
        let (account, path, name) = (self.account, &self.path, &self.name);
        format!("arn:{partition}:iam::{account}:policy{path}{name}")
    }
}

/// One version of a managed policy.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyVersion {
    /// The policy document.
    pub document: StoredPolicy,
    /// The creation date, by the Region's clock.
    pub created: UnixMillis,
}

/// The settings of a user, role or group that an identity file cannot express.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IamSettings {
    /// The ARNs of the attached managed policies.
    pub attached: BTreeSet<String>,
    /// The ARN of the managed policy that is the permissions boundary. It takes the place of a boundary document.
    pub boundary_arn: Option<String>,
    /// A role's description.
    pub description: Option<String>,
    /// The unique IDs of a user's groups. `StoredIdentity` encodes this field.
    #[serde(skip)]
    pub groups: BTreeSet<String>,
}

impl IamSettings {
    /// Returns the ARNs of the attached policies and of the boundary.
    pub fn policy_arns(&self) -> impl Iterator<Item = &String> {
        self.attached.iter().chain(&self.boundary_arn)
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The parts of a managed policy's ARN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PolicyArn<'a> {
    /// The partition, such as `aws`.
    pub partition: &'a str,
    /// The policy's account, or `None` for an AWS managed policy.
    pub account: Option<AccountId>,
    /// The IAM path.
    pub path: &'a str,
    /// The name, without the path.
    pub name: &'a str,
}

impl<'a> PolicyArn<'a> {
    /// Parses `arn:PARTITION:iam::ACCOUNT:policy/PATH/NAME`, in which the account may be `aws`.
    pub fn parse(arn: &'a str) -> Option<Self> {
        let (partition, rest) = arn.strip_prefix("arn:")?.split_once(":iam::")?;
        let (account, rest) = rest.split_once(":policy")?;
        let (path, name) = rest.split_at(rest.rfind('/')? + 1);
        let account = match account {
            "aws" => None,
            digits => Some(digits.parse().ok()?),
        };
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_+=,.@-/".contains(&byte);
        let is_valid = path.starts_with('/') && !name.is_empty() && rest.bytes().all(is_allowed);
        is_valid.then_some(Self { partition, account, path, name })
    }
}
