//! Decides whether a resource that Keyrum does not load may have keys or change permissions, and so is a gap in the
//! failover check. Templates and Terraform share one table, so that a deployment cannot pass in only one of its forms.

use std::collections::BTreeSet;

use keyrum_authz::{ControlKind, Element, Policy, RawPolicy, RawStatement};
use keyrum_control::failover::restricts_examined_operations;
use keyrum_types::service_of;

use crate::deployed::repair::policy_concerns_kms;

/// The resource types of CloudFormation and Terraform, by the rule that judges them.
const TYPES: &[(Rule, &[&str])] = &[
    (
        Rule::Endpoint,
        &["AWS::EC2::VPCEndpoint", "aws_vpc_endpoint", "aws_vpc_endpoint_policy", "awscc_ec2_vpc_endpoint"],
    ),
    (
        Rule::Policy { property: "inline_policy", is_required: false },
        &["AWS::SSO::PermissionSet", "awscc_sso_permission_set"],
    ),
    (Rule::Policy { property: "inline_policy", is_required: true }, &["aws_ssoadmin_permission_set_inline_policy"]),
    (
        Rule::Policy { property: "policy", is_required: false },
        &[
            "AWS::EKS::PodIdentityAssociation",
            "aws_eks_pod_identity_association",
            "awscc_eks_pod_identity_association",
            "AWS::Transfer::User",
            "aws_transfer_user",
            "aws_transfer_access",
            "awscc_transfer_user",
        ],
    ),
    (
        Rule::Policy { property: "session_policy", is_required: false },
        &["AWS::RolesAnywhere::Profile", "aws_rolesanywhere_profile", "awscc_rolesanywhere_profile"],
    ),
    (
        Rule::Control,
        &["AWS::ControlTower::EnabledControl", "aws_controltower_control", "awscc_controltower_enabled_control"],
    ),
    (Rule::NestedStack, &["AWS::CloudFormation::Stack", "AWS::Serverless::Application"]),
    (
        Rule::Share,
        &[
            "AWS::RAM::ResourceShare",
            "AWS::RAM::ResourceAssociation",
            "aws_ram_resource_association",
            "aws_ram_resource_share_associations_exclusive",
            "awscc_ram_resource_share",
            "awscc_ram_resource_association",
        ],
    ),
    (Rule::OrganizationPolicy, &["awscc_organizations_policy"]),
    (
        Rule::Embeds { property: "template_body" },
        &[
            "AWS::ServiceCatalog::CloudFormationProvisionedProduct",
            "aws_cloudformation_stack",
            "aws_cloudformation_stack_set",
            "aws_serverlessapplicationrepository_cloudformation_stack",
            "aws_servicecatalog_provisioned_product",
            "awscc_cloudformation_stack",
            "awscc_cloudformation_stack_set",
            "awscc_servicecatalog_cloudformation_provisioned_product",
        ],
    ),
    (Rule::Embeds { property: "type_name" }, &["aws_cloudcontrolapi_resource"]),
    // A stack set is the usual way to create a replica in another Region.
    (Rule::Always(Effect::KeysAndPermissions), &["AWS::CloudFormation::StackSet"]),
    (
        Rule::Always(Effect::Permissions),
        &[
            "AWS::Organizations::Policy",
            "AWS::ControlTower::LandingZone",
            "aws_controltower_landing_zone",
            "aws_lambda_invocation",
            "awscc_controltower_landing_zone",
            "awscc_iam_role",
            "awscc_iam_user",
            "awscc_iam_group",
            "awscc_iam_managed_policy",
            "awscc_iam_role_policy",
            "awscc_iam_user_policy",
            "awscc_iam_group_policy",
        ],
    ),
];

/// The parts of the CloudFormation types that may create keys or aliases, directly or through templates and code.
const KEY_TYPES: [&str; 7] = [
    "AWS::KMS::",
    "AWS::CloudFormation::Stack",
    "AWS::CloudFormation::CustomResource",
    "AWS::Serverless::Application",
    "Custom::",
    "Fn::Transform",
    "::MODULE",
];

/// The starts of the CloudFormation types that may change permissions.
const PERMISSION_TYPES: [&str; 5] =
    ["AWS::ControlTower::", "AWS::IAM::", "AWS::Serverless::", "AWS::Organizations::", "AWS::SSO::"];

/// The actions of Terraform that run none of the user's code, and change neither keys nor permissions. Source: the AWS
/// provider's documentation.
const HARMLESS_ACTIONS: [&str; 7] = [
    "aws_cloudfront_create_invalidation",
    "aws_dynamodb_create_backup",
    "aws_ec2_stop_instance",
    "aws_elasticache_apply_service_update",
    "aws_rds_cluster_instance_reboot",
    "aws_ses_send_email",
    "aws_transcribe_start_transcription_job",
];

/// What an unread resource may change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Permissions,
    /// Unread aliases and key policies can also change what a loaded key allows.
    KeysAndPermissions,
}

/// How the properties of a resource determine its [`Effect`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A VPC endpoint, or its policy.
    Endpoint,
    /// The policy of a permission set, or one that narrows the sessions of a role.
    Policy {
        property: &'static str,
        is_required: bool,
    },
    /// The resources of a share of AWS RAM.
    Share,
    OrganizationPolicy,
    /// A control of AWS Control Tower, which may be a control policy that denies Regions.
    Control,
    /// A nested stack whose template is not a local file.
    NestedStack,
    /// A module of CloudFormation, which expands to any resources.
    Module,
    /// A text that names other resources by their CloudFormation types.
    Embeds {
        property: &'static str,
    },
    Always(Effect),
}

/// A property's value, or one item of a list. A mapping is JSON text.
pub(crate) enum PropertyValue {
    Known(String),
    /// A text with a wildcard for each unknown part.
    Partial(String),
    Unknown,
}

impl PropertyValue {
    fn text(&self) -> Option<&str> {
        match self {
            Self::Known(text) | Self::Partial(text) => Some(text),
            Self::Unknown => None,
        }
    }
}

impl Rule {
    /// Returns the rule of a resource type, if it has one.
    pub(crate) fn of(resource_type: &str) -> Option<Self> {
        if resource_type.ends_with("::MODULE") {
            return Some(Self::Module);
        }
        TYPES.iter().find(|(_, types)| types.contains(&resource_type)).map(|(rule, _)| *rule)
    }

    /// Returns the rule of a Terraform type that has none of its own, and that Keyrum does not read. A provider may have
    /// added it to KMS or IAM.
    pub(crate) fn of_new_type(resource_type: &str) -> Option<Self> {
        let name = resource_type.strip_prefix("aws_").or(resource_type.strip_prefix("awscc_"))?;
        match name {
            "kms_ciphertext" | "kms_custom_key_store" | "iam_account_password_policy" => None,
            _ if name.starts_with("kms_") => Some(Self::Always(Effect::KeysAndPermissions)),
            _ if name.starts_with("iam_") && ["polic", "boundary", "member"].iter().any(|word| name.contains(word)) => {
                Some(Self::Always(Effect::Permissions))
            }
            _ => None,
        }
    }

    /// Returns a resource's effect, or `None` if it cannot concern KMS. `values` returns the values of a property, whose
    /// name is in snake case. An absent property has none.
    pub(crate) fn effect(self, values: impl Fn(&str) -> Vec<PropertyValue>) -> Option<Effect> {
        let value = |name: &str| values(name).pop();
        let text = |name: &str| value(name)?.text().map(str::to_owned);

        let changes_permissions = match self {
            Self::Always(effect) => return Some(effect),
            Self::NestedStack | Self::Module => true,
            // Only the older controls have an identifier that names their purpose.
            Self::Control => text("control_identifier")
                .is_none_or(|id| !id.contains("/AWS-GR_") || id.contains("REGION") || id.ends_with('*')),
            Self::Embeds { property } => match text(property) {
                Some(types) if !KEY_TYPES.iter().any(|start| types.contains(start)) => {
                    embeds_permissions(&types, text("desired_state").as_deref().unwrap_or(&types))
                }
                _ => return Some(Effect::KeysAndPermissions),
            },
            Self::Endpoint => {
                let policy = value("policy").or_else(|| value("policy_document"))?;
                may_restrict_kms(text("service_name").as_deref(), &policy)
            }
            Self::Policy { property, is_required } => {
                value(property).map_or(is_required, |policy| policy.text().is_none_or(policy_concerns_kms))
            }
            Self::Share => values("resource_arn").iter().chain(&values("resource_arns")).any(may_be_key),
            Self::OrganizationPolicy => {
                control_kind(text("type").as_deref()).is_some_and(|kind| may_restrict_key_use(kind, value("content")))
            }
        };
        changes_permissions.then_some(Effect::Permissions)
    }
}

pub(crate) fn is_harmless_action(action_type: &str) -> bool {
    HARMLESS_ACTIONS.contains(&action_type)
}

/// Returns the words of an embedded template or resource that decide its [`Effect`]. The rest can have secrets.
pub(crate) fn decisive_words(text: &str) -> String {
    let mut words = BTreeSet::from_iter(embedded_types(text).filter(|name| Rule::of(name).is_some()));
    words.extend(KEY_TYPES.into_iter().chain(PERMISSION_TYPES).chain(["Policy"]).filter(|word| text.contains(word)));
    if text.to_ascii_lowercase().contains("kms") {
        words.insert("kms");
    }
    format!("({})", Vec::from_iter(words).join(" "))
}

/// Returns the words of a text that may be CloudFormation types.
fn embedded_types(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != ':')
}

/// Returns whether embedded resources may change permissions, given the unparsed texts of their types and properties.
fn embeds_permissions(types: &str, properties: &str) -> bool {
    let mut rules = embedded_types(types).filter_map(Rule::of);
    let names_kms = properties.to_ascii_lowercase().contains("kms");
    PERMISSION_TYPES.iter().any(|start| types.contains(start))
        || (names_kms && rules.any(|rule| rule == Rule::Share || properties.contains("Policy")))
}

/// Returns the kind of an organization's policy with this type, or `None` for one about tags, backups or the like.
pub(crate) fn control_kind(type_name: Option<&str>) -> Option<ControlKind> {
    type_name.map_or(Some(ControlKind::Service), ControlKind::from_type_name)
}

/// Returns whether a control policy can stop the use of a key. An unknown or malformed one can.
fn may_restrict_key_use(kind: ControlKind, content: Option<PropertyValue>) -> bool {
    let Some(PropertyValue::Known(text)) = content else {
        return true;
    };
    Policy::parse(&text, kind.policy_kind()).ok().is_none_or(|policy| restricts_examined_operations(&policy))
}

/// Returns whether a VPC endpoint's policy may deny a KMS request. The default policy allows everything to everyone.
fn may_restrict_kms(service: Option<&str>, policy: &PropertyValue) -> bool {
    let is_for_kms = match service {
        Some(name) if !name.ends_with('*') => name.ends_with(".kms") || name.ends_with(".kms-fips"),
        // A policy that names only other services' actions is meant for their endpoint.
        _ => policy.text().is_none_or(policy_concerns_kms),
    };
    let PropertyValue::Known(policy) = policy else {
        return is_for_kms;
    };

    let rest = policy.replace("kms:*", "*");
    let has_limit = ["Deny", "Not", "Condition", "arn:", "kms:"].iter().any(|word| rest.contains(word));
    let is_open = |statement: RawStatement<'_>| {
        statement.covers_action("kms:*")
            && (statement.value(Element::Principal) == "*" || statement.aws_principals().any(|name| name == "*"))
    };
    is_for_kms && (has_limit || !RawPolicy::parse(policy).is_some_and(|policy| policy.statements().any(is_open)))
}

fn may_be_key(arn: &PropertyValue) -> bool {
    let service = arn.text().filter(|arn| arn.starts_with("arn:")).and_then(service_of);
    service.is_none_or(|service| service == "kms" || service.contains('*'))
}
