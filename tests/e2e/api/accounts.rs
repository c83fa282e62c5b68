//! Isolation between the accounts that share an endpoint.

use aws_sdk_kms::primitives::Blob;
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{self, FIRST_REGION, assert_api_error, hidden_ciphertext_message, hidden_key_message};
use keyrum_tests::shared_dev;

use crate::api::test_account::{TestAccount, UNKNOWN_KEY_ID};

/// Catches a list response that includes another account's keys or aliases.
#[tokio::test]
async fn lists_contain_only_the_callers_resources() {
    let (owner, outsider) =
        (TestAccount::on_shared_dev("lists, one").await, TestAccount::on_shared_dev("lists, two").await);
    let key = owner.new_key().await;
    owner.kms.create_alias().alias_name("alias/x").target_key_id(&key.id).send().await.unwrap();
    assert!(outsider.kms.list_keys().send().await.unwrap().keys().is_empty());
    let listed = outsider.kms.list_aliases().send().await.unwrap();
    assert_eq!(outsider.aliases_with_target(&listed), []);
    // The other account can use the same alias name.
    let other = outsider.new_key().await;
    outsider.kms.create_alias().alias_name("alias/x").target_key_id(&other.id).send().await.unwrap();
    assert_eq!(owner.describe("alias/x").await.key_id(), key.id);
    assert_eq!(outsider.describe("alias/x").await.key_id(), other.id);
}

/// Catches a caller that can use another account's key, or can distinguish it from a key that does not exist.
#[tokio::test]
async fn keys_of_other_accounts_are_inaccessible() {
    let (owner, outsider) =
        (TestAccount::on_shared_dev("foreign, one").await, TestAccount::on_shared_dev("foreign, two").await);
    let key = owner.new_key().await;
    let absent = owner.arn(&format!("key/{UNKNOWN_KEY_ID}"));
    for arn in [&key.arn, &absent] {
        let response = outsider.kms.describe_key().key_id(arn).send().await;
        assert_api_error(
            response,
            "AccessDeniedException",
            &hidden_key_message(&outsider.principal("root"), "DescribeKey"),
        );
        let response = outsider.kms.encrypt().key_id(arn).plaintext(Blob::new("x")).send().await;
        assert_api_error(
            response,
            "AccessDeniedException",
            &hidden_key_message(&outsider.principal("root"), "Encrypt"),
        );
    }
    // A bare key ID refers to the caller's own account, which has no such key.
    let response = outsider.kms.describe_key().key_id(&key.id).send().await;
    let message = format!("Key '{}' does not exist", outsider.arn(&format!("key/{}", key.id)));
    assert_api_error(response, "NotFoundException", &message);
    // Decrypting one of the key's ciphertexts reveals nothing about the key either.
    let blob = owner.ciphertext(&key.id).await;
    assert_api_error(
        outsider.kms.decrypt().ciphertext_blob(blob).send().await,
        "AccessDeniedException",
        &hidden_ciphertext_message(&outsider.principal("root")),
    );
    // Operations without cross-account support fail and change nothing. The exact error does not matter here.
    outsider.kms.disable_key().key_id(&key.arn).send().await.unwrap_err();
    outsider.kms.schedule_key_deletion().key_id(&key.arn).send().await.unwrap_err();
    assert!(owner.describe(&key.id).await.enabled());
}

/// Catches an access key ID that selects the wrong account.
#[tokio::test]
async fn access_keys_select_accounts() {
    let endpoint = &shared_dev().await.endpoint;
    // An access key ID of exactly 12 digits is the account ID. The others select the default account.
    for (access_key, account) in
        [("000000000042", "000000000042"), ("AKIDEXAMPLE", "000000000000"), ("42", "000000000000")]
    {
        let kms = sdk::client(endpoint, FIRST_REGION, access_key);
        let metadata = kms.create_key().send().await.unwrap().key_metadata.unwrap();
        assert_eq!(metadata.aws_account_id(), Some(account), "{access_key}");
    }
    // An unsigned request uses the first Region and the default account.
    let response = RawRequest::kms("CreateKey", "{}").send(endpoint).await.unwrap();
    let arn = response.json()["KeyMetadata"]["Arn"].as_str().unwrap().to_owned();
    assert!(arn.starts_with("arn:aws:kms:us-east-1:000000000000:key/"), "{arn}");
}
