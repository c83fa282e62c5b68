//! Key identifiers: key ID, key ARN, alias name and alias ARN, and the errors for invalid identifiers.

use aws_sdk_kms::primitives::Blob;
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION, assert_api_error, hidden_key_message};

use crate::api::test_account::{TestAccount, UNKNOWN_KEY_ID, arn};

/// Catches a form of key identifier that AWS KMS accepts for an operation but Keyrum does not.
#[tokio::test]
async fn all_four_identifier_forms_are_accepted() {
    let account = TestAccount::on_shared_dev("four forms").await;
    let key = account.new_key().await;
    account.kms.create_alias().alias_name("alias/f").target_key_id(&key.id).send().await.unwrap();
    let alias_arn = account.arn("alias/f");
    for name in [key.id.as_str(), &key.arn, "alias/f", &alias_arn] {
        assert_eq!(account.describe(name).await.key_id(), key.id, "{name}");
        let blob = account.ciphertext(name).await;
        let call = account.kms.decrypt().ciphertext_blob(blob.clone()).key_id(name);
        assert_eq!(call.send().await.unwrap().plaintext().unwrap().as_ref(), b"secret");
        let call = account.kms.generate_data_key().key_id(name).number_of_bytes(8);
        assert_eq!(call.send().await.unwrap().key_id(), Some(key.arn.as_str()));
        let call = account.kms.generate_data_key_without_plaintext().key_id(name).number_of_bytes(8);
        assert_eq!(call.send().await.unwrap().key_id(), Some(key.arn.as_str()));
        let call = account.kms.re_encrypt().ciphertext_blob(blob).source_key_id(name);
        assert!(call.destination_key_id(name).send().await.is_ok(), "{name}");
    }
}

/// Catches an invalid key identifier that causes a different error than in AWS KMS.
#[tokio::test]
async fn invalid_identifiers_return_the_errors_of_aws() {
    let account = TestAccount::on_shared_dev("bad names").await;
    let key = account.new_key().await;
    let not_found_message = |id: &str| format!("Key '{}' does not exist", account.arn(&format!("key/{id}")));
    let upper = UNKNOWN_KEY_ID.to_uppercase();
    let arn_without_resource = format!("arn:aws:kms:{FIRST_REGION}:{}", account.id);
    let arn_with_extra_field = format!("{}:x", key.arn);
    for (name, message) in [
        ("nosuchkey", "Invalid keyId 'nosuchkey'".to_owned()),
        ("1234abcd12ab34cd56ef1234567890ab", "Invalid keyId '1234abcd12ab34cd56ef1234567890ab'".to_owned()),
        ("mrk-1234", "Invalid keyId 'mrk-1234'".to_owned()),
        (UNKNOWN_KEY_ID, not_found_message(UNKNOWN_KEY_ID)),
        (&upper, not_found_message(&upper)),
        ("mrk-1234abcd12ab34cd56ef1234567890ab", not_found_message("mrk-1234abcd12ab34cd56ef1234567890ab")),
        (&account.arn(&format!("key/{UNKNOWN_KEY_ID}")), not_found_message(UNKNOWN_KEY_ID)),
        (&account.arn("key/foo"), "Invalid keyId foo".to_owned()),
        (&arn(SECOND_REGION, &account.id, &format!("key/{}", key.id)), format!("Invalid arn {SECOND_REGION}")),
        (&arn_without_resource, format!("Invalid arn {arn_without_resource}")),
        (&arn_with_extra_field, format!("Invalid arn {arn_with_extra_field}")),
        (&account.principal("role/app"), "Invalid arn iam".to_owned()),
        ("arn:aws:s3:::bucket", "Invalid arn s3".to_owned()),
        (&key.arn.replace(":aws:", ":aws-cn:"), "Invalid arn aws-cn".to_owned()),
    ] {
        let code = "NotFoundException";
        assert_api_error(account.kms.describe_key().key_id(name).send().await, code, &message);
        assert_api_error(account.kms.disable_key().key_id(name).send().await, code, &message);
        assert_api_error(account.kms.list_resource_tags().key_id(name).send().await, code, &message);
        let call = account.kms.encrypt().key_id(name).plaintext(Blob::new("x"));
        assert_api_error(call.send().await, code, &message);
    }
    for (name, message) in [
        ("alias/none", format!("Alias {} is not found.", account.arn("alias/none"))),
        (&account.arn("alias/none"), format!("Alias {} is not found.", account.arn("alias/none"))),
        (&arn(SECOND_REGION, &account.id, "alias/none"), format!("Invalid arn {SECOND_REGION}")),
    ] {
        assert_api_error(account.kms.describe_key().key_id(name).send().await, "NotFoundException", &message);
    }
    // An ARN with a malformed account ID gets the same error as the ARN of another account's key.
    let invalid_account_arn = format!("arn:aws:kms:{FIRST_REGION}:alias:key/{}", key.id);
    let denied = |action: &str| hidden_key_message(&account.principal("root"), action);
    let code = "AccessDeniedException";
    let call = account.kms.describe_key().key_id(&invalid_account_arn);
    assert_api_error(call.send().await, code, &denied("DescribeKey"));
    let call = account.kms.get_key_last_usage().key_id(&invalid_account_arn);
    assert_api_error(call.send().await, code, &denied("GetKeyLastUsage"));
    // An empty key ID violates two constraints.
    let message = "2 validation errors detected: Value '' at 'keyId' failed to satisfy \
        constraint: Member must have length greater than or equal to 1; Value '' at 'keyId' failed \
        to satisfy constraint: Member must satisfy regular expression pattern: ^\\p{ASCII}+$";
    assert_api_error(account.kms.describe_key().key_id("").send().await, "ValidationException", message);
}

/// Catches an operation that requires a key ID or key ARN but accepts an alias.
#[tokio::test]
async fn key_management_operations_reject_aliases() {
    let account = TestAccount::on_shared_dev("no alias").await;
    let key = account.new_key().await;
    let kms = &account.kms;
    kms.create_alias().alias_name("alias/n").target_key_id(&key.id).send().await.unwrap();
    let code = "InvalidArnException";
    let message = "Key Aliases are not supported for this operation.";
    for name in ["alias/n", &account.arn("alias/n"), "alias/absent"] {
        assert_api_error(kms.schedule_key_deletion().key_id(name).send().await, code, message);
        assert_api_error(kms.cancel_key_deletion().key_id(name).send().await, code, message);
        assert_api_error(kms.enable_key().key_id(name).send().await, code, message);
        assert_api_error(kms.disable_key().key_id(name).send().await, code, message);
        let call = kms.update_key_description().key_id(name).description("x");
        assert_api_error(call.send().await, code, message);
        let call = kms.tag_resource().key_id(name).tags(crate::api::test_account::tag("a", ""));
        assert_api_error(call.send().await, code, message);
        assert_api_error(kms.untag_resource().key_id(name).tag_keys("a").send().await, code, message);
        assert_api_error(kms.list_resource_tags().key_id(name).send().await, code, message);
        assert_api_error(kms.get_key_policy().key_id(name).send().await, code, message);
        assert_api_error(kms.put_key_policy().key_id(name).policy("{}").send().await, code, message);
        assert_api_error(kms.list_key_policies().key_id(name).send().await, code, message);
        assert_api_error(kms.get_key_rotation_status().key_id(name).send().await, code, message);
        let call = kms.enable_key_rotation().key_id(name);
        assert_api_error(call.send().await, code, message);
        let call = kms.disable_key_rotation().key_id(name);
        assert_api_error(call.send().await, code, message);
        let call = kms.rotate_key_on_demand().key_id(name);
        assert_api_error(call.send().await, code, message);
        let call = kms.list_key_rotations().key_id(name);
        assert_api_error(call.send().await, code, message);
    }
}
