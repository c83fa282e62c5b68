//! The size limit of a key policy. The scripts in `crates/sim/tests/scenarios/operations` test the other rules.

use keyrum_tests::sdk::assert_api_error;
use serde_json::json;

use crate::api::test_account::TestAccount;

/// The default key policy of AWS KMS, with `ACCOUNT` as a placeholder for the account ID.
pub(crate) const DEFAULT_POLICY: &str = r#"{
  "Version" : "2012-10-17",
  "Id" : "key-default-1",
  "Statement" : [ {
    "Sid" : "Enable IAM User Permissions",
    "Effect" : "Allow",
    "Principal" : {
      "AWS" : "arn:aws:iam::ACCOUNT:root"
    },
    "Action" : "kms:*",
    "Resource" : "*"
  } ]
}"#;

/// Catches a policy that GetKeyPolicy returns with characters which the API accepts only as escapes.
#[tokio::test]
async fn a_policy_with_escaped_characters_can_be_put_back() {
    let account = TestAccount::on_shared_dev("escapes").await;
    let key = account.new_key().await;
    let statement =
        json!({ "Effect": "Allow", "Principal": { "AWS": account.id }, "Action": "kms:*", "Resource": "*" });
    let policy = format!(r#"{{"Id":"\u00e9 \u20ac \ud83d\udd11","Statement":[{statement}]}}"#);
    account.kms.put_key_policy().key_id(&key.id).policy(policy).send().await.unwrap();

    let read = account.kms.get_key_policy().key_id(&key.id).send().await.unwrap().policy.unwrap();
    assert_eq!(serde_json::from_str::<serde_json::Value>(&read).unwrap()["Id"], "é € 🔑");
    account.kms.put_key_policy().key_id(&key.id).policy(read).send().await.unwrap();
}

/// Catches a policy whose size is not counted as in AWS KMS, and one that is rejected in the layout of GetKeyPolicy.
#[tokio::test]
async fn a_policy_counts_as_at_most_32768_characters() {
    let account = TestAccount::on_shared_dev("32 KB").await;
    let key = account.new_key().await;
    let of_size = |size: usize| {
        let statement =
            json!({ "Effect": "Allow", "Principal": { "AWS": account.id }, "Action": "kms:*", "Resource": "*" });
        let with_id = |id: String| json!({ "Id": id, "Statement": [statement] }).to_string();
        with_id("é".repeat(size - with_id(String::new()).len()))
    };
    let put = async |policy: String| account.kms.put_key_policy().key_id(&key.id).policy(policy).send().await;

    // This text has white space, and the root user's ARN for the account ID.
    put(of_size(32_768)).await.unwrap();
    let read = account.kms.get_key_policy().key_id(&key.id).send().await.unwrap().policy.unwrap();
    assert!(read.contains(":root"));
    put(read.clone()).await.unwrap();
    put(format!("{read}{}", " ".repeat(131_072 - read.chars().count()))).await.unwrap();

    let message = "Keys support only policies up to 32768 characters long in this region. The supplied policy was \
        32769 characters long.";
    assert_api_error(put(of_size(32_769)).await, "LimitExceededException", message);
    assert_api_error(account.kms.create_key().policy(of_size(32_769)).send().await, "LimitExceededException", message);
}
