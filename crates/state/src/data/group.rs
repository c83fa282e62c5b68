//! Groups, whose policies apply to their members, and instance profiles.
//!
//! Both are referred to by unique ID, so a reference survives a new name, and never passes to a later owner of the name.

use std::collections::BTreeMap;

use keyrum_types::{AccountId, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::data::managed_policy::IamSettings;
use crate::data::stored_policy::StoredPolicy;

/// A group of users. Each user lists its own groups, so that leaving one is a change to a single identity.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// The group's account.
    pub account: AccountId,
    /// The IAM path: either `/`, or a longer text that starts and ends with a slash.
    pub path: String,
    /// The name, without the path.
    pub name: String,
    /// The permanent unique ID: `AGPA` followed by letters and digits.
    pub id: String,
    /// The creation date, by the Region's clock.
    pub created: UnixMillis,
    /// The inline policies, by name.
    pub policies: BTreeMap<String, StoredPolicy>,
    /// The attached policies. A group has none of the other settings.
    pub iam: IamSettings,
}

/// The container through which an EC2 instance gets a role. It gives no permissions of its own.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceProfile {
    /// The profile's account.
    pub account: AccountId,
    /// The IAM path: either `/`, or a longer text that starts and ends with a slash.
    pub path: String,
    /// The name, without the path.
    pub name: String,
    /// The permanent unique ID: `AIPA` followed by letters and digits.
    pub id: String,
    /// The creation date, by the Region's clock.
    pub created: UnixMillis,
    /// The tags, at most 50.
    pub tags: BTreeMap<String, String>,
    /// The unique ID of the profile's role. The profile is empty if that role has been deleted.
    pub role_id: Option<String>,
}
