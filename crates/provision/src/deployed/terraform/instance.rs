//! Defines an *instance*, which is one object of a Terraform resource, and the types of resource that Keyrum reads.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Not;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::consumers::{Property, Scan};
use crate::holders::HolderKind;
use crate::unread::Rule;

/// What a resource is to Keyrum.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Kind {
    Key {
        is_replica: bool,
        is_external: bool,
    },
    KeyPolicy,
    Alias,
    Grant,
    Holder(HolderKind),
    /// A role whose trust policy and permissions an AWS service defines.
    ServiceLinkedRole,
    ManagedPolicy,
    InlinePolicy(HolderKind),
    Attachment(HolderKind),
    /// `aws_iam_policy_attachment`, which attaches one policy to many holders.
    Attachments,
    /// The complete list of a holder's inline policies.
    ExclusiveInline(HolderKind),
    /// The complete list of a holder's attached policies.
    ExclusiveAttached(HolderKind),
    GroupMembers,
    UserGroups,
    /// A data source, which describes something that the state does not own. Only its ARN is used.
    Data,
    /// The data source `aws_iam_policy_document`.
    PolicyDocument,
    /// Any other managed resource, which is read only for the keys that it names.
    #[default]
    Consumer,
    /// A resource that does nothing itself, and usually exists for its provisioners.
    ProvisionerHost,
    /// `aws_organizations_policy`, which may also be about tags or backups.
    ControlPolicy,
    Organization(OrganizationKind),
    /// A resource that may have keys or permissions, in a form that Keyrum does not read.
    Unread(Rule),
}

/// A resource that describes an organization's tree, or a policy's place in it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OrganizationKind {
    Organization,
    Unit,
    Account,
    Attachment,
}

impl Kind {
    /// Returns the kind of a resource type, or `None` for a data source that cannot matter.
    pub(super) fn of(name: &str, is_data: bool) -> Option<Self> {
        if is_data {
            return match name {
                "aws_caller_identity" | "aws_iam_role" | "aws_iam_user" | "aws_kms_alias" | "aws_kms_key" => {
                    Some(Self::Data)
                }
                "aws_iam_policy_document" => Some(Self::PolicyDocument),
                _ => None,
            };
        }

        Some(match name {
            "aws_kms_key" => Self::Key { is_replica: false, is_external: false },
            "aws_kms_external_key" => Self::Key { is_replica: false, is_external: true },
            "aws_kms_replica_key" => Self::Key { is_replica: true, is_external: false },
            "aws_kms_replica_external_key" => Self::Key { is_replica: true, is_external: true },
            "aws_kms_key_policy" => Self::KeyPolicy,
            "aws_kms_alias" => Self::Alias,
            "aws_kms_grant" => Self::Grant,
            "aws_iam_service_linked_role" => Self::ServiceLinkedRole,
            "aws_iam_policy" => Self::ManagedPolicy,
            "aws_iam_policy_attachment" => Self::Attachments,
            "aws_iam_group_membership" => Self::GroupMembers,
            "aws_iam_user_group_membership" => Self::UserGroups,
            "null_resource" | "terraform_data" => Self::ProvisionerHost,
            "aws_organizations_policy" => Self::ControlPolicy,
            "aws_organizations_organization" => Self::Organization(OrganizationKind::Organization),
            "aws_organizations_organizational_unit" => Self::Organization(OrganizationKind::Unit),
            "aws_organizations_account" => Self::Organization(OrganizationKind::Account),
            "aws_organizations_policy_attachment" => Self::Organization(OrganizationKind::Attachment),
            _ if let Some(rule) = Rule::of(name) => Self::Unread(rule),
            _ if let Some(kind) = name.strip_prefix("aws_iam_").and_then(Self::of_holder) => kind,
            _ => Rule::of_new_type(name).map_or(Self::Consumer, Self::Unread),
        })
    }

    /// Returns the kind of a type such as `role` or `role_policy`.
    fn of_holder(name: &str) -> Option<Self> {
        let (kind, rest) =
            HolderKind::ALL.into_iter().find_map(|kind| Some((kind, name.strip_prefix(kind.word())?)))?;
        Some(match rest {
            "" => Self::Holder(kind),
            "_policy" => Self::InlinePolicy(kind),
            "_policy_attachment" => Self::Attachment(kind),
            "_policies_exclusive" => Self::ExclusiveInline(kind),
            "_policy_attachments_exclusive" => Self::ExclusiveAttached(kind),
            _ => return None,
        })
    }
}

/// One object of a resource, such as `aws_kms_alias.app["eu"]`.
///
/// Stored: a reduced file has this form.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Instance {
    pub(super) address: String,
    #[serde(rename = "type")]
    pub(super) resource_type: String,
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) is_data: bool,
    /// It follows from the two fields above.
    #[serde(skip)]
    pub(super) kind: Kind,
    /// The provider configuration, which has one account and a default Region. `show -json` of a state omits it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) provider: Option<String>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub(super) attributes: Map<String, Value>,
    /// A consumer's values at the paths of its shape.
    #[serde(skip_serializing_if = "Property::is_empty")]
    pub(super) fields: Property,
    /// The keys that a consumer's other values may name.
    #[serde(skip_serializing_if = "Scan::is_empty")]
    pub(super) scan: Scan,
    /// The paths of the attributes that a plan does not know, such as `policy` or `tags.team`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) unknown: BTreeSet<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) links: Vec<Link>,
    /// Whether the unknown ARNs in a share of AWS RAM are all those of other services' resources, such as new subnets.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) shares_other_services: bool,
    /// Whether a plan creates the object.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) is_new: bool,
    /// Whether a plan creates or updates the object.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) is_changed: bool,
}

/// An unknown value of a plan that refers to one attribute of one instance.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Link {
    /// The value's entry in [`Instance::unknown`].
    pub(super) path: String,
    /// The value's place among the attributes, as a JSON pointer.
    pub(super) pointer: String,
    /// The address of the instance to which it refers.
    pub(super) target: String,
    pub(super) attribute: String,
}

impl Instance {
    /// Returns whether a plan does not know a value, wholly or in part.
    pub(super) fn is_unknown(&self, path: &str) -> bool {
        self.unknown.iter().filter_map(|it| it.strip_prefix(path)).any(|rest| rest.is_empty() || rest.starts_with('.'))
    }

    pub(super) fn get(&self, name: &str) -> &Value {
        self.attributes.get(name).unwrap_or(&Value::Null)
    }

    /// Returns a text, unless it is absent, unknown or empty. The provider stores an unset text as empty.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.get(name).as_str().filter(|text| !text.is_empty())
    }

    /// Returns the known items of a list.
    pub(super) fn items(&self, name: &str) -> &[Value] {
        self.get(name).as_array().map_or(&[], Vec::as_slice)
    }

    /// Returns the known items of a list of texts.
    pub(super) fn texts(&self, name: &str) -> impl Iterator<Item = &str> + use<'_> {
        self.items(name).iter().filter_map(Value::as_str)
    }

    /// Returns the known tags, including the provider's default tags.
    pub(super) fn tags(&self) -> BTreeMap<String, String> {
        let mut tags = text_map(self.get("tags"));
        tags.extend(text_map(self.get("tags_all")));
        tags
    }
}

/// Returns the members of an object that are texts.
pub(super) fn text_map(value: &Value) -> BTreeMap<String, String> {
    let members = value.as_object().into_iter().flatten();
    members.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned()))).collect()
}
