//! Compares how this crate splits ARNs with the code of release 1.9, whose decisions are in replicated logs.

use keyrum_types::{AccountId, ArnParts, account_id_of, account_of, partition_of, region_of, resource_of, service_of};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use crate::grant_constraints::account_root;
use crate::principal::is_session_of_role;

/// Returns the same cases on every run.
fn config() -> ProptestConfig {
    ProptestConfig { cases: 2_000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() }
}

/// Generates ARNs of principals, of which some have a wrong, empty, missing or extra field.
fn arn_like() -> impl Strategy<Value = String> {
    const FIELDS: [&[&str]; 6] = [
        &["arn", "arn", "arn", "arn", "ARN", ""],
        &["aws", "aws", "aws", "aws-cn", "", "é:x"],
        &["iam", "iam", "sts", "sts", "kms", ""],
        &["", "", "", "", "us-east-1", ":"],
        &["111122223333", "111122223333", "111122223333", "444455556666", "1", ""],
        &["root", "user/a", "role/a", "role/p/a", "role/p:q/a", "assumed-role/a/s", "assumed-role/b/s", "x:root", ""],
    ];
    let field_count = prop_oneof![4 => Just(6), 1 => 0..6_usize];
    (FIELDS.map(select), field_count).prop_map(|(fields, count)| fields[..count].join(":"))
}

fn released_account_root(arn: &str) -> Option<(&str, AccountId)> {
    let rest = arn.strip_prefix("arn:")?;
    let (partition, rest) = rest.split_once(':')?;
    let account = rest.strip_circumfix("iam::", ":root")?;
    Some((partition, account.parse().ok()?))
}

fn released_is_session_of_role(role: &str, session: &str) -> bool {
    let role: Vec<&str> = role.splitn(6, ':').collect();
    let session: Vec<&str> = session.splitn(6, ':').collect();
    let ([_, _, "iam", _, role_account, role_resource], [_, _, "sts", _, session_account, session_resource]) =
        (&role[..], &session[..])
    else {
        return false;
    };
    let role_name = role_resource.strip_prefix("role/").and_then(|path| path.rsplit('/').next());
    let assumed_role_name = session_resource.strip_prefix("assumed-role/").and_then(|rest| rest.split('/').next());
    role_account == session_account && role_name.is_some() && role_name == assumed_role_name
}

proptest! {
    #![proptest_config(config())]

    /// Catches a change in which texts a principal or an ARN condition takes for an ARN, or in their fields.
    #[test]
    fn complete_arns_are_split_as_released(text in arn_like()) {
        let is_rejected = text.splitn(6, ':').count() < 6 || !text.starts_with("arn:");
        let released = if is_rejected { None } else { Some(Vec::from_iter(text.splitn(6, ':'))) };

        let fields = ArnParts::parse(&text)
            .map(|arn| vec!["arn", arn.partition, arn.service, arn.region, arn.account, arn.resource]);
        prop_assert_eq!(fields, released);
    }

    /// Catches a change in the fields of an IAM policy's resource, a requester's partition or a grantee's account.
    #[test]
    fn partial_arns_are_split_as_released(text in arn_like()) {
        let parts: Vec<&str> = text.splitn(6, ':').collect();
        let fields = [partition_of(&text), service_of(&text), region_of(&text), account_of(&text), resource_of(&text)];
        prop_assert_eq!(fields, [1, 2, 3, 4, 5].map(|at: usize| parts.get(at).copied()));

        let account: Option<AccountId> = text.split(':').nth(4).and_then(|account| account.parse().ok());
        prop_assert_eq!(account_id_of(&text), account);
    }

    /// Catches a change in which grantees name a whole account.
    #[test]
    fn roots_are_recognized_as_released(text in arn_like()) {
        prop_assert_eq!(account_root(&text), released_account_root(&text));
    }

    /// Catches a change in which sessions belong to a role. Few random pairs do, so each also meets a valid partner.
    #[test]
    fn sessions_are_recognized_as_released(role in arn_like(), session in arn_like()) {
        for role in [role.as_str(), "arn:aws:iam::111122223333:role/a"] {
            for session in [session.as_str(), "arn:aws:sts::111122223333:assumed-role/a/s"] {
                prop_assert_eq!(is_session_of_role(role, session), released_is_session_of_role(role, session));
            }
        }
    }
}
