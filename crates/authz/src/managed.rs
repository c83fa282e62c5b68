//! The key policies of AWS managed keys.
//!
//! Regions below feature level 4 do not evaluate policies. For them, [`managed_key_allows`] hard-codes the permissions
//! that these policies give.
//!
//! Source: AWS Secrets Manager User Guide, "Permissions for the KMS key", and the corresponding pages of other
//! services.

use keyrum_types::{AccountId, AliasName, ManagedService, Region, via_service};

/// The lowercase name of the condition key that identifies the AWS service through which a request is made.
pub const VIA_SERVICE: &str = "kms:viaservice";

/// The policies of real AWS managed keys in us-east-1, as AWS KMS stores them. Each policy follows a line with its
/// key's alias, and empty lines separate the entries.
const RECORDED_POLICIES: &str = include_str!("managed/policies.txt");

/// The account ID that appears in the recorded policies.
const RECORDED_ACCOUNT: &str = "111111111111";

fn recorded_policy(alias: &AliasName) -> Option<&'static str> {
    let mut entries = RECORDED_POLICIES.split("\n\n").filter_map(|part| part.split_once('\n'));
    let (_, policy) = entries.find(|(name, _)| *name == alias.as_str())?;
    Some(policy.trim_ascii_end())
}

/// Returns the policy of a service's AWS managed key, formatted as AWS KMS stores it.
///
/// Deviation: a service whose real policy is not known gets the policy that most other services have.
pub fn managed_key_policy(region: &Region, account: AccountId, alias: &AliasName, service: &ManagedService) -> String {
    if let Some(policy) = recorded_policy(alias) {
        return policy
            .replace(RECORDED_ACCOUNT, &account.to_string())
            .replace("us-east-1", region.as_str())
            .replace("arn:aws:", &format!("arn:{}:", region.partition()));
    }

    let name = service.name;
    let title = service.title;
    let partition = region.partition();
    let via = via_service(alias, region);
    format!(
        r#"{{
  "Version" : "2012-10-17",
  "Id" : "auto-{name}-1",
  "Statement" : [ {{
    "Sid" : "Allow access through {title} for all principals in the account that are authorized to use {title}",
    "Effect" : "Allow",
    "Principal" : {{
      "AWS" : "*"
    }},
    "Action" : [ "kms:Encrypt", "kms:Decrypt", "kms:ReEncrypt*", "kms:GenerateDataKey*", "kms:CreateGrant", "kms:DescribeKey" ],
    "Resource" : "*",
    "Condition" : {{
      "StringEquals" : {{
        "kms:ViaService" : "{via}",
        "kms:CallerAccount" : "{account}"
      }}
    }}
  }}, {{
    "Sid" : "Allow direct access to key metadata to the account",
    "Effect" : "Allow",
    "Principal" : {{
      "AWS" : "arn:{partition}:iam::{account}:root"
    }},
    "Action" : [ "kms:Describe*", "kms:Get*", "kms:List*", "kms:RevokeGrant" ],
    "Resource" : "*"
  }} ]
}}"#
    )
}

/// Returns whether the policy of an AWS managed key allows `action` (without `kms:`) to a caller in the key's account.
/// `via` holds the request's `kms:ViaService` values.
pub fn managed_key_allows(region: &Region, alias: &AliasName, action: &str, via: &[String]) -> bool {
    let has_prefix = |prefixes: &[&str]| prefixes.iter().any(|prefix| action.starts_with(prefix));
    if has_prefix(&["Describe", "Get", "List"]) || action == "RevokeGrant" {
        return true;
    }
    let is_service_action =
        has_prefix(&["ReEncrypt", "GenerateDataKey"]) || matches!(action, "Encrypt" | "Decrypt" | "CreateGrant");
    is_service_action && via.contains(&via_service(alias, region))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        AuthorizationRequest, ConditionContext, ConditionValues, IdentitySide, KeyPolicy, Policy, PolicyKind,
        PrincipalKind, Requester, ResourceSide, decide,
    };

    /// Catches a managed key that a caller can change, use directly or use through another service. Also catches a key
    /// that its own service cannot use.
    #[test]
    fn only_the_owning_service_may_use_the_key() {
        let region: Region = "us-east-1".parse().unwrap();
        let alias = AliasName::new("alias/aws/ebs").unwrap();
        // Values of `kms:ViaService`. EBS uses its key through EC2.
        let [none, other, own] = ["", "s3.us-east-1.amazonaws.com", "ec2.us-east-1.amazonaws.com"];
        let allows = |action, via: &str| managed_key_allows(&region, &alias, action, &[via.to_owned()]);
        for action in ["DescribeKey", "GetKeyPolicy", "ListResourceTags", "RevokeGrant"] {
            assert!(allows(action, none), "{action}");
        }
        for action in ["Encrypt", "Decrypt", "ReEncryptTo", "GenerateDataKeyPair", "CreateGrant"] {
            assert!(!allows(action, none) && !allows(action, other), "{action}");
            assert!(allows(action, own), "{action}");
        }
        for action in ["DisableKey", "PutKeyPolicy", "EncryptX", "Sign", "CreateAlias"] {
            assert!(!allows(action, own), "{action}");
        }
        assert!(!managed_key_allows(&region, &alias, "Encrypt", &[]));
    }

    /// A context that has only the `kms:ViaService` key, or no key if the string is empty.
    struct Via<'a>(&'a str);

    impl ConditionContext for Via<'_> {
        fn values(&self, key: &str) -> Option<ConditionValues<'_>> {
            let is_present = key == VIA_SERVICE && !self.0.is_empty();
            is_present.then(|| ConditionValues::One(self.0.into()))
        }
    }

    /// Catches a disagreement between the policy evaluator and the hard-coded rule, and an allowed caller from another
    /// account.
    #[test]
    fn evaluator_agrees_with_the_hard_coded_rule() {
        let region: Region = "us-east-1".parse().unwrap();
        let account: AccountId = "111122223333".parse().unwrap();
        let alias = AliasName::new("alias/aws/ebs").unwrap();
        let service = ManagedService::from_alias(&alias).unwrap();
        let text = managed_key_policy(&region, account, &alias, service);
        let policy = Policy::parse(&text, PolicyKind::Key).unwrap();
        let allows = |action, via: &str, account: AccountId| {
            let request = AuthorizationRequest {
                requester: Requester {
                    kind: PrincipalKind::Root,
                    account,
                    arn: &format!("arn:aws:iam::{account}:root"),
                    role_arn: None,
                    unique_id: &account.to_string(),
                },
                service: "kms",
                action,
                resource: "arn:aws:kms:us-east-1:111122223333:key/k",
                context: &Via(via),
                revised_rules: true,
            };
            let key = ResourceSide::Key {
                owner: "111122223333".parse().unwrap(),
                policy: KeyPolicy::Parsed(&policy),
                grant: None,
            };
            decide(&request, &IdentitySide::of_root(), &key).is_ok()
        };
        let other: AccountId = "999922223333".parse().unwrap();
        for action in [
            "Encrypt",
            "Decrypt",
            "ReEncryptFrom",
            "GenerateDataKey",
            "GenerateDataKeyPairWithoutPlaintext",
            "CreateGrant",
            "DescribeKey",
            "GetKeyPolicy",
            "ListGrants",
            "RevokeGrant",
            "Sign",
            "PutKeyPolicy",
            "DisableKey",
            "ScheduleKeyDeletion",
        ] {
            for via in ["", "s3.us-east-1.amazonaws.com", "ec2.us-east-1.amazonaws.com"] {
                let hard_coded = managed_key_allows(&region, &alias, action, &[via.to_owned()]);
                assert_eq!(allows(action, via, account), hard_coded, "{action} {via}");
                assert!(!allows(action, via, other), "{action} {via}");
            }
        }
    }

    /// Catches a managed policy that cannot be parsed, or that names another account, Region or partition.
    #[test]
    fn every_policy_names_its_own_account_and_region() {
        let region: Region = "cn-north-1".parse().unwrap();
        let account = "444455556666".parse().unwrap();
        let mut recorded_count = 0;
        for alias in ManagedService::aliases() {
            let service = ManagedService::from_alias(alias).unwrap();
            let policy = managed_key_policy(&region, account, alias, service);
            Policy::parse(&policy, PolicyKind::Key).unwrap_or_else(|error| panic!("{alias}: {error}"));
            for foreign in [RECORDED_ACCOUNT, "us-east-1", "arn:aws:"] {
                assert!(!policy.contains(foreign), "{alias}: {policy}");
            }
            assert!(policy.contains("444455556666"), "{alias}: {policy}");
            recorded_count += usize::from(recorded_policy(alias).is_some());
        }
        assert_eq!(recorded_count, RECORDED_POLICIES.split("\n\n").count());
    }

    /// Catches a managed policy that PutKeyPolicy would reject, or whose formatting differs from the published example.
    #[test]
    fn managed_policy_is_valid() {
        let region: Region = "us-west-2".parse().unwrap();
        let account = "111122223333".parse().unwrap();
        let alias = AliasName::new("alias/aws/secretsmanager").unwrap();
        let service = ManagedService::from_alias(&alias).unwrap();
        let policy = managed_key_policy(&region, account, &alias, service);
        let (caller, key_arn, bypass_lockout_check) = ("arn:aws:iam::111122223333:root", "*", true);
        crate::check_policy(&policy, caller, account, key_arn, bypass_lockout_check).unwrap();
        for part in [
            r#""Id" : "auto-secretsmanager-2","#,
            r#""kms:ViaService" : "secretsmanager.us-west-2.amazonaws.com""#,
            r#""AWS" : "arn:aws:iam::111122223333:root""#,
            "authorized to use AWS Secrets Manager\"",
        ] {
            assert!(policy.contains(part), "{policy}");
        }
    }
}
