//! Compares how this crate splits ARNs with the code of release 1.9, whose decisions are in replicated logs.

use keyrum_types::{AccountId, ArnParts, last_field_of};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::grant_lookup::root_arn;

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

proptest! {
    #![proptest_config(config())]

    /// Catches a change in the fields by which `principal_id` and `principal_exists` look up an identity.
    #[test]
    fn principals_are_split_as_released(text in arn_like()) {
        let fields: Vec<&str> = text.splitn(6, ':').collect();
        let released = match fields[..] {
            [_, partition, service, region, account, resource] => {
                Some(ArnParts { partition, service, region, account, resource })
            }
            _ => None,
        };

        prop_assert_eq!(ArnParts::with_any_prefix(&text), released);
        prop_assert_eq!(ArnParts::parse(&text), if text.starts_with("arn:") { released } else { None });
    }

    /// Catches a change in the part of a caller's ARN that names its identity.
    #[test]
    fn callers_are_named_as_released(text in arn_like()) {
        prop_assert_eq!(last_field_of(&text), text.rsplit(':').next().unwrap_or_default());
    }

    /// Catches a change in the ARN of a caller's root user, under which the grants to its account are found.
    #[test]
    fn roots_are_named_as_released(text in arn_like()) {
        let account: AccountId = "001122223333".parse().unwrap();
        let released = text.split(':').nth(1).map(|partition| format!("arn:{partition}:iam::{account}:root"));
        prop_assert_eq!(root_arn(&text, account), released);
    }
}
