//! The format of ValidationException messages, for requests that an SDK can send.

use aws_sdk_kms::types::{EncryptionAlgorithmSpec, KeySpec, OriginType};
use keyrum_tests::sdk::assert_api_error;

use crate::api::test_account::TestAccount;

const VALIDATION: &str = "ValidationException";

/// Catches an accepted waiting period that AWS KMS rejects. The message depends on whether the value is within the
/// service model's range of 1 to 365.
#[tokio::test]
async fn waiting_periods_are_seven_to_thirty_days() {
    let account = TestAccount::on_shared_dev("waiting periods").await;
    let key = account.new_key().await;
    let schedule =
        async |days: i32| account.kms.schedule_key_deletion().key_id(&key.id).pending_window_in_days(days).send().await;
    for days in [1, 6, 31, 365] {
        assert_api_error(schedule(days).await, VALIDATION, "PendingWindowInDays must be between 7 and 30");
    }
    for (days, bound) in [(0, "greater than or equal to 1"), (366, "less than or equal to 365")] {
        let message = format!(
            "1 validation error detected: Value '{days}' at 'pendingWindowInDays' failed to \
             satisfy constraint: Member must have value {bound}"
        );
        assert_api_error(schedule(days).await, VALIDATION, &message);
    }
    schedule(30).await.unwrap();
}

/// Catches an accepted string that is too long, and an error message that echoes non-ASCII characters.
#[tokio::test]
async fn string_lengths_are_limited() {
    let account = TestAccount::on_shared_dev("lengths").await;
    let key = account.new_key().await;
    let long = "d".repeat(8193);
    let message = format!(
        "1 validation error detected: Value '{long}' at 'description' failed to satisfy \
         constraint: Member must have length less than or equal to 8192"
    );
    assert_api_error(account.kms.create_key().description(&long).send().await, VALIDATION, &message);
    let call = account.kms.update_key_description().key_id(&key.id).description(&long);
    assert_api_error(call.send().await, VALIDATION, &message);
    // The limit counts characters, not bytes, and the text is returned unchanged.
    let text = "é".repeat(8192);
    let call = account.kms.update_key_description().key_id(&key.id).description(&text);
    call.send().await.unwrap();
    assert_eq!(account.describe(&key.id).await.description(), Some(text.as_str()));
    // An error message repeats a non-ASCII character.
    let message = "1 validation error detected: Value 'é' at 'keyId' failed to satisfy constraint: \
        Member must satisfy regular expression pattern: ^\\p{ASCII}+$";
    assert_api_error(account.kms.describe_key().key_id("é").send().await, VALIDATION, message);
}

/// Catches an accepted unknown enum value, several validation errors that are not reported together, and an accepted
/// custom key store that does not exist.
#[tokio::test]
async fn invalid_enum_values_and_combinations_are_rejected() {
    let account = TestAccount::on_shared_dev("enumerations").await;
    let key = account.new_key().await;
    let call = account.kms.encrypt().key_id(&key.id).plaintext(aws_sdk_kms::primitives::Blob::new("x"));
    let call = call.encryption_algorithm(EncryptionAlgorithmSpec::from("ROT13"));
    let message = "1 validation error detected: Value 'ROT13' at 'encryptionAlgorithm' failed to \
        satisfy constraint: Member must satisfy enum value set: [RSAES_OAEP_SHA_1, \
        RSAES_OAEP_SHA_256, SM2PKE, SYMMETRIC_DEFAULT]";
    assert_api_error(call.send().await, VALIDATION, message);
    let call = account.kms.generate_data_key().key_id("").number_of_bytes(0);
    let error = call.send().await.unwrap_err().into_service_error();
    let message = error.meta().message().unwrap();
    assert!(message.starts_with("3 validation errors detected: "), "{message}");

    #[expect(deprecated, reason = "this test covers the deprecated parameter")]
    let call = account.kms.create_key().customer_master_key_spec("SYMMETRIC_DEFAULT".into());
    call.clone().send().await.unwrap();
    assert_api_error(
        call.key_spec(KeySpec::SymmetricDefault).send().await,
        VALIDATION,
        "You cannot specify KeySpec and CustomerMasterKeySpec in the same request. \
         CustomerMasterKeySpec is deprecated.",
    );
    let call = account.kms.create_key().origin(OriginType::AwsCloudhsm);
    let call = call.custom_key_store_id("cks-1234567890abcdef0");
    let error = call.send().await.unwrap_err().into_service_error();
    assert!(error.is_custom_key_store_not_found_exception(), "{error:?}");
    assert_api_error(
        account.kms.create_key().key_spec(KeySpec::Rsa2048).send().await,
        VALIDATION,
        "You must specify a KeyUsage value for all KMS keys except for symmetric encryption keys.",
    );
}
