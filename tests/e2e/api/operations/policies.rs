//! The size limit of a key policy. The scripts in `crates/sim/tests/scenarios/operations` test the other rules.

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

/// Catches an accepted policy that exceeds the size limit, and a rejected policy that is exactly at the limit.
#[tokio::test]
async fn a_policy_has_at_most_32_kilobytes() {
    let account = TestAccount::on_shared_dev("32 KB").await;
    let key = account.new_key().await;
    let default = DEFAULT_POLICY.replace("ACCOUNT", &account.id);
    let padded = |bytes: usize| format!("{default}{}", " ".repeat(bytes - default.len()));
    let put = async |bytes: usize| account.kms.put_key_policy().key_id(&key.id).policy(padded(bytes)).send().await;
    put(32_768).await.unwrap();
    let error = put(32_769).await.unwrap_err().into_service_error();
    assert!(error.is_limit_exceeded_exception(), "{error:?}");
    let error = account.kms.create_key().policy(padded(32_769)).send().await.unwrap_err();
    assert!(error.into_service_error().is_limit_exceeded_exception());
    let policy = account.kms.get_key_policy().key_id(&key.id).send().await.unwrap();
    assert_eq!(policy.policy(), Some(default.as_str()));
}
