//! The members of an export that Keyrum reads. Below the top level, they have the names of AWS's responses.
//!
//! A list that is an `Option` is unknown if it is absent. AWS omits any other list if it is empty.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde_json::Value;

/// The member that every version of the format has.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Version {
    pub(super) keyrum_export: u64,
}

/// The whole file.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct File {
    pub(super) account: String,
    pub(super) partition: Option<String>,
    #[serde(default)]
    pub(super) iam: Iam,
    #[serde(default)]
    pub(super) regions: Vec<ExportedRegion>,
}

/// A call that failed.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Unreadable {
    #[serde(default)]
    pub(super) operation: String,
    #[serde(default)]
    pub(super) code: String,
}

/// The response of GetAccountAuthorizationDetails.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Iam {
    pub(super) role_detail_list: Option<Vec<Principal>>,
    pub(super) user_detail_list: Option<Vec<Principal>>,
    pub(super) group_detail_list: Option<Vec<Principal>>,
    pub(super) policies: Option<Vec<Policy>>,
    #[serde(default)]
    pub(super) is_truncated: bool,
    pub(super) next_token: Option<String>,
    #[serde(default)]
    pub(super) unreadable: Vec<Unreadable>,
}

impl Iam {
    /// Returns whether the call has succeeded.
    pub(super) fn is_complete(&self) -> bool {
        self.principal_lists().into_iter().all(Option::is_some) && self.policies.is_some() && !self.is_partial()
    }

    /// Returns whether this is only one page of the response.
    pub(super) fn is_partial(&self) -> bool {
        self.is_truncated || self.next_token.is_some()
    }

    /// Returns whether two complete responses show different identities. The order does not count. Nor do the versions and
    /// policies that are not in use, which an export omits.
    pub(super) fn contradicts(&self, other: &Self) -> bool {
        let documents = other.documents();
        let is_edited = self.documents().iter().any(|(arn, own)| documents.get(arn).is_some_and(|it| it != own));
        self.is_complete() && other.is_complete() && (is_edited || self.principals() != other.principals())
    }

    fn principal_lists(&self) -> [&Option<Vec<Principal>>; 3] {
        [&self.role_detail_list, &self.user_detail_list, &self.group_detail_list]
    }

    fn principals(&self) -> BTreeMap<&str, &Principal> {
        let principals = self.principal_lists().into_iter().flatten().flatten();
        principals.map(|principal| (principal.arn.as_str(), principal)).collect()
    }

    fn documents(&self) -> BTreeMap<&str, &Document> {
        self.policies.iter().flatten().filter_map(|policy| Some((policy.arn.as_str(), policy.document()?))).collect()
    }
}

/// A role, user or group.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Principal {
    pub(super) arn: String,
    #[serde(alias = "RoleId", alias = "UserId", alias = "GroupId")]
    pub(super) unique_id: Option<String>,
    pub(super) description: Option<String>,
    pub(super) max_session_duration: Option<u32>,
    pub(super) assume_role_policy_document: Option<Document>,
    #[serde(default, alias = "RolePolicyList", alias = "UserPolicyList", alias = "GroupPolicyList")]
    pub(super) inline_policies: Vec<InlinePolicy>,
    #[serde(default)]
    pub(super) attached_managed_policies: Vec<Attachment>,
    pub(super) permissions_boundary: Option<Boundary>,
    #[serde(default)]
    pub(super) group_list: Vec<String>,
    #[serde(default)]
    pub(super) tags: Vec<Tag>,
}

/// An inline policy.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct InlinePolicy {
    pub(super) policy_name: String,
    pub(super) policy_document: Document,
}

/// An attached policy.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Attachment {
    pub(super) policy_arn: String,
}

/// A permissions boundary.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Boundary {
    pub(super) permissions_boundary_arn: Option<String>,
}

/// A tag of IAM or of KMS.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Tag {
    #[serde(alias = "TagKey")]
    pub(super) key: String,
    #[serde(default, alias = "TagValue")]
    pub(super) value: String,
}

/// A managed policy.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Policy {
    pub(super) arn: String,
    pub(super) policy_id: Option<String>,
    pub(super) description: Option<String>,
    #[serde(default)]
    pub(super) policy_version_list: Vec<PolicyVersion>,
}

impl Policy {
    /// Returns the document of its default version.
    pub(super) fn document(&self) -> Option<&Document> {
        self.policy_version_list.iter().find(|version| version.is_default_version)?.document.as_ref()
    }
}

/// A version of a managed policy.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct PolicyVersion {
    #[serde(default)]
    pub(super) is_default_version: bool,
    pub(super) document: Option<Document>,
}

/// The keys and aliases of one Region.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ExportedRegion {
    pub(super) region: String,
    pub(super) keys: Option<Vec<ExportedKey>>,
    pub(super) aliases: Option<Vec<Alias>>,
    #[serde(default)]
    pub(super) unreadable: Vec<Unreadable>,
}

/// An entry of ListAliases.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Alias {
    pub(super) alias_name: String,
    pub(super) target_key_id: Option<String>,
}

/// A key, with the response of each call about it.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ExportedKey {
    pub(super) key_arn: String,
    pub(super) key_metadata: Option<KeyMetadata>,
    pub(super) policy: Option<Document>,
    pub(super) grants: Option<Vec<Grant>>,
    pub(super) tags: Option<Vec<Tag>>,
    pub(super) rotation: Option<Rotation>,
    #[serde(default)]
    pub(super) unreadable: Vec<Unreadable>,
}

/// The response of DescribeKey.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct KeyMetadata {
    pub(super) key_state: String,
    pub(super) key_manager: Option<String>,
    pub(super) description: Option<String>,
    pub(super) key_spec: Option<String>,
    pub(super) customer_master_key_spec: Option<String>,
    pub(super) key_usage: Option<String>,
    pub(super) origin: Option<String>,
    pub(super) multi_region_configuration: Option<Family>,
}

/// The members of a multi-Region key.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Family {
    pub(super) primary_key: Option<FamilyMember>,
    #[serde(default)]
    pub(super) replica_keys: Vec<FamilyMember>,
}

/// A primary key or a replica.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct FamilyMember {
    pub(super) arn: String,
}

/// The response of GetKeyRotationStatus.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Rotation {
    #[serde(default)]
    pub(super) key_rotation_enabled: bool,
    pub(super) rotation_period_in_days: Option<i64>,
}

/// An entry of ListGrants.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Grant {
    pub(super) grant_id: String,
    pub(super) name: Option<String>,
    pub(super) grantee_principal: Option<String>,
    pub(super) grantee_service_principal: Option<String>,
    pub(super) retiring_principal: Option<String>,
    pub(super) retiring_service_principal: Option<String>,
    pub(super) issuing_account: Option<String>,
    #[serde(default)]
    pub(super) operations: Vec<String>,
    #[serde(default)]
    pub(super) constraints: Value,
}

/// The text of a policy, which the file has as an object, as JSON text, or URL-encoded as IAM's API returns it.
#[derive(PartialEq, Deserialize)]
#[serde(from = "Value")]
pub(super) struct Document(pub(super) String);

impl From<Value> for Document {
    fn from(value: Value) -> Self {
        Self(match value {
            Value::String(text) if text.starts_with('%') => percent_decode_str(&text).decode_utf8_lossy().into_owned(),
            Value::String(text) => text,
            object => object.to_string(),
        })
    }
}
