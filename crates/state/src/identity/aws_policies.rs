//! The AWS managed policies that Keyrum evaluates, reduced to their KMS, IAM, STS and `tag:` actions.
//!
//! Logged commands are authorized with these documents, so they must not change without a feature level. Only the
//! `tag:` actions may, because no command is authorized for one.
//!
//! Source: the AWS managed policies as moto 5.2.7 lists them.

use std::sync::LazyLock;

use crate::Feature;
use crate::data::managed_policy::PolicyArn;
use crate::data::stored_policy::StoredPolicy;

/// An AWS managed policy whose document Keyrum has.
pub struct AwsPolicy {
    /// The IAM path.
    pub path: &'static str,
    /// The name, without the path.
    pub name: &'static str,
    document: StoredPolicy,
    /// The feature level from which Keyrum evaluates it.
    level: u32,
}

/// Returns the AWS managed policies that Keyrum evaluates.
pub fn aws_policies() -> &'static [AwsPolicy] {
    static POLICIES: LazyLock<Vec<AwsPolicy>> = LazyLock::new(|| {
        let policy = |path, name, statements: &str| AwsPolicy {
            path,
            name,
            document: document_of(statements),
            level: Feature::IamApi.level(),
        };

        let reads = "kms:Describe* kms:Get* kms:List*";
        let creation = "kms:CreateAlias kms:CreateKey kms:DeleteAlias kms:GenerateRandom";
        let iam_reads = "iam:Get* iam:List*";
        let tag_reads = "tag:GetResources tag:GetTagKeys";
        let power_user = r#"{"Effect":"Allow","NotAction":"iam:*","Resource":"*"}"#;
        let rosa = r#"{"Effect":"Allow","Action":["kms:Encrypt","kms:Decrypt","kms:DescribeKey"],"Resource":"*","Condition":{"StringEquals":{"aws:ResourceTag/red-hat":"true"}}}"#;
        let key_power_user = allow(&[reads, creation, "kms:TagResource kms:UntagResource iam:ListRoles iam:ListUsers"]);
        let system_administrator = allow(&[
            reads,
            creation,
            "kms:Encrypt kms:ReEncrypt* iam:GetAccessKeyLastUsed iam:GetLoginProfile iam:GetPolicy* iam:GetRole* \
             iam:GetUser* iam:ListAccessKeys iam:ListAccountAliases iam:ListAttached* iam:ListEntitiesForPolicy \
             iam:ListGroupsForUser iam:ListInstanceProfiles* iam:ListMFADevices iam:ListPolicies \
             iam:ListPolicyVersions iam:ListRolePolicies iam:ListRoles iam:ListSSHPublicKeys \
             iam:ListSigningCertificates iam:ListUserPolicies",
        ]);
        let view_only = allow(&["kms:ListKeys kms:ListResourceTags iam:GetLoginProfile iam:List*"]);
        let database_administrator = allow(&["kms:ListKeys iam:GetRole iam:ListRoles"]);

        let job = "/job-function/";
        let common = [
            policy("/", "AdministratorAccess", &allow(&["*"])),
            policy("/", "AWSDenyAll", r#"{"Effect":"Deny","Action":"*","Resource":"*"}"#),
            policy("/", "AWSKeyManagementServicePowerUser", &key_power_user),
            policy(job, "DatabaseAdministrator", &database_administrator),
            policy("/", "IAMFullAccess", &allow(&["iam:*"])),
            policy("/", "IAMReadOnlyAccess", &allow(&[iam_reads])),
            policy(
                "/",
                "PowerUserAccess",
                &format!("{power_user},{}", allow(&["iam:CreateServiceLinkedRole iam:ListRoles"])),
            ),
            policy("/", "ReadOnlyAccess", &allow(&[reads, iam_reads, tag_reads, "tag:GetTagValues"])),
            policy("/service-role/", "ROSAKMSProviderPolicy", rosa),
            policy("/", "SecurityAudit", &allow(&[reads, iam_reads, tag_reads])),
            policy(job, "SystemAdministrator", &system_administrator),
            policy(job, "ViewOnlyAccess", &view_only),
        ];
        common.into_iter().chain(denying_policies()).collect()
    });
    &POLICIES
}

/// Returns the policies that deny an action that Keyrum serves. In their file, an empty line separates two policies,
/// each of which is a path and name followed by one statement per line.
fn denying_policies() -> impl Iterator<Item = AwsPolicy> {
    include_str!("aws_policies.txt").trim_ascii_end().split("\n\n").map(|text| {
        let (path_and_name, statements) = text.split_once('\n').expect("each policy has statements");
        let (path, name) = path_and_name.split_once(' ').expect("each policy has a path");
        AwsPolicy {
            path,
            name,
            document: document_of(&statements.replace('\n', ",")),
            level: Feature::DenyingManagedPolicies.level(),
        }
    })
}

/// Returns the policy that Keyrum evaluates at a feature level, by its name in any case.
pub(crate) fn evaluated_aws_policy(name: &str, level: u32) -> Option<&'static AwsPolicy> {
    let mut policies = aws_policies().iter();
    policies.find(|policy| policy.name.eq_ignore_ascii_case(name) && policy.level <= level.max(Feature::IamApi.level()))
}

/// Returns the document of an AWS managed policy, or `None` if a known policy is misspelled or has the wrong path.
/// Every other name stands for a policy that allows nothing.
pub(crate) fn aws_policy_document(arn: &PolicyArn<'_>, level: u32) -> Option<&'static StoredPolicy> {
    static OTHER: LazyLock<StoredPolicy> = LazyLock::new(|| {
        document_of(r#"{"Sid":"NotEvaluatedByKeyrum","Effect":"Allow","Action":"none:None","Resource":"*"}"#)
    });
    match evaluated_aws_policy(arn.name, level) {
        Some(known) => ((known.path, known.name) == (arn.path, arn.name)).then_some(&known.document),
        None => Some(&OTHER),
    }
}

fn document_of(statements: &str) -> StoredPolicy {
    format!(r#"{{"Version":"2012-10-17","Statement":[{statements}]}}"#).into()
}

/// Returns a statement that allows actions on every resource. Each text lists actions, separated by spaces.
fn allow(actions: &[&str]) -> String {
    let actions = actions.join(" ").replace(' ', r#"",""#);
    format!(r#"{{"Effect":"Allow","Action":["{actions}"],"Resource":"*"}}"#)
}

#[cfg(test)]
mod tests {
    use keyrum_authz::PolicyKind;

    use super::*;

    /// Catches a document that cannot be parsed, which would deny everything, and one that changes an old log's results.
    #[test]
    fn every_policy_parses_and_waits_for_its_level() {
        for policy in aws_policies() {
            assert!(policy.document.parsed(PolicyKind::Identity).is_some(), "{}", policy.name);
        }
        let quarantine = "AWSCompromisedKeyQuarantineV3";
        assert!(evaluated_aws_policy(quarantine, Feature::IamApi.level()).is_none());
        assert!(evaluated_aws_policy(quarantine, Feature::DenyingManagedPolicies.level()).is_some());
    }
}
