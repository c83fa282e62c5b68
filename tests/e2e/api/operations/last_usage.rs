//! Tests GetKeyLastUsage, which reports a key's most recent cryptographic operation.

use aws_sdk_kms::primitives::Blob;
use keyrum_tests::sdk::assert_api_error;

use crate::api::test_account::TestAccount;

/// Catches a use that is not recorded or is recorded for the wrong key, and a response that the SDK cannot parse.
#[tokio::test]
async fn the_last_use_of_a_key_is_reported() {
    let account = TestAccount::on_shared_dev("last usage").await;
    let (key, other) = (account.new_key().await, account.new_key().await);
    let get_last_usage = |id: &str| account.kms.get_key_last_usage().key_id(id).send();
    let unused = get_last_usage(&key.id).await.unwrap();
    assert!(unused.key_last_usage().unwrap().operation().is_none());
    let described = account.kms.describe_key().key_id(&key.id).send().await;
    let created = *described.unwrap().key_metadata().unwrap().creation_date().unwrap();
    assert_eq!(unused.key_creation_date(), Some(&created));
    assert_eq!(unused.tracking_start_date(), Some(&created));

    // ReEncrypt counts as a use of both its source key and its destination key.
    let encrypt = account.kms.encrypt().key_id(&key.id);
    let encrypted = encrypt.plaintext(Blob::new("x")).send().await.unwrap();
    let re_encrypt =
        account.kms.re_encrypt().ciphertext_blob(encrypted.ciphertext_blob.unwrap()).destination_key_id(&other.id);
    re_encrypt.send().await.unwrap();
    for key in [&key, &other] {
        let used = get_last_usage(&key.id).await.unwrap();
        let last = used.key_last_usage().unwrap();
        assert_eq!(last.operation().unwrap().as_str(), "ReEncrypt");
        assert_eq!(last.kms_request_id().unwrap().len(), 36);
        assert!(last.timestamp().unwrap() >= &created);
    }
    assert_api_error(
        get_last_usage("alias/any").await,
        "InvalidArnException",
        "Key Aliases are not supported for this operation.",
    );
}
