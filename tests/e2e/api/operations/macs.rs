//! GenerateMac and VerifyMac.

use aws_sdk_kms::operation::generate_mac::builders::GenerateMacFluentBuilder;
use aws_sdk_kms::operation::verify_mac::builders::VerifyMacFluentBuilder;
use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{KeySpec, KeyUsageType};
use keyrum_tests::sdk::assert_api_error;

use crate::api::test_account::{Key, TestAccount};

const INVALID_MAC: &str = "KMSInvalidMacException";

fn generate_mac(account: &TestAccount, key: &Key, algorithm: &str, message: &[u8]) -> GenerateMacFluentBuilder {
    let call = account.kms.generate_mac().key_id(&key.id);
    call.message(Blob::new(message)).mac_algorithm(algorithm.into())
}

fn verify(account: &TestAccount, key: &Key, algorithm: &str, message: &[u8], mac: &[u8]) -> VerifyMacFluentBuilder {
    let call = account.kms.verify_mac().key_id(&key.id).mac(Blob::new(mac));
    call.message(Blob::new(message)).mac_algorithm(algorithm.into())
}

/// Generates a MAC, and checks that VerifyMac accepts it but rejects a modified message or MAC.
pub(crate) async fn check_mac_key(account: &TestAccount, key: &Key, algorithm: &str) {
    let generated = generate_mac(account, key, algorithm, b"message").send().await.unwrap();
    assert_eq!(generated.key_id(), Some(&*key.arn));
    assert_eq!(generated.mac_algorithm().unwrap().as_str(), algorithm);
    let bits: usize = algorithm.rsplit('_').next().unwrap().parse().unwrap();
    let bytes = generated.mac.unwrap().into_inner();
    assert_eq!(bytes.len() * 8, bits);
    let again = generate_mac(account, key, algorithm, b"message").send().await.unwrap();
    assert_eq!(again.mac.unwrap().as_ref(), bytes);
    let verified = verify(account, key, algorithm, b"message", &bytes);
    let verified = verified.send().await.unwrap();
    assert!(verified.mac_valid());
    assert_eq!(verified.key_id(), Some(&*key.arn));
    assert_eq!(verified.mac_algorithm().unwrap().as_str(), algorithm);
    let mut corrupted = bytes.clone();
    corrupted[0] ^= 1;
    for (message, mac) in [
        (&b"massage"[..], &bytes[..]),
        (b"message", &corrupted),
        (b"message", &bytes[..bytes.len() - 1]),
        (b"message", b"x"),
    ] {
        assert_api_error(verify(account, key, algorithm, message, mac).send().await, INVALID_MAC, "");
    }
}

/// Catches errors that differ from AWS KMS in code, message or precedence.
#[tokio::test]
async fn errors_match_aws_in_message_and_precedence() {
    let account = TestAccount::on_shared_dev("MAC refusals").await;
    let key = account.new_key_with_spec(KeySpec::Hmac256, KeyUsageType::GenerateVerifyMac).await;
    let symmetric = account.new_disabled_key().await;
    let invalid_usage = "InvalidKeyUsageException";
    // The key usage is checked before the key state, so this disabled key is rejected for its usage.
    let text = format!("{} key usage is ENCRYPT_DECRYPT which is not valid for GenerateMac.", symmetric.arn);
    let call = generate_mac(&account, &symmetric, "HMAC_SHA_256", b"m");
    assert_api_error(call.send().await, invalid_usage, &text);
    let call = verify(&account, &symmetric, "HMAC_SHA_256", b"m", b"x");
    assert_api_error(call.send().await, invalid_usage, &text.replace("GenerateMac", "VerifyMac"));
    let text = format!("{} key usage is GENERATE_VERIFY_MAC which is not valid for Encrypt.", key.arn);
    let call = account.kms.encrypt().key_id(&key.id).plaintext(Blob::new("x"));
    assert_api_error(call.send().await, invalid_usage, &text);
    let text = "Algorithm HMAC_SHA_512 is incompatible with key spec HMAC_256.";
    assert_api_error(generate_mac(&account, &key, "HMAC_SHA_512", b"m").send().await, invalid_usage, text);
    let call = verify(&account, &key, "HMAC_SHA_512", b"m", b"x");
    assert_api_error(call.send().await, invalid_usage, text);

    let generated = generate_mac(&account, &key, "HMAC_SHA_256", b"m").send().await.unwrap();
    let generated = generated.mac.unwrap().into_inner();
    // A dry run of VerifyMac still checks the MAC.
    let dry_run = "DryRunOperationException";
    let dry_run_message = "The request would have succeeded, but the DryRun option is set.";
    let call = generate_mac(&account, &key, "HMAC_SHA_256", b"m").dry_run(true);
    assert_api_error(call.send().await, dry_run, dry_run_message);
    let call = verify(&account, &key, "HMAC_SHA_256", b"m", &generated).dry_run(true);
    assert_api_error(call.send().await, dry_run, dry_run_message);
    let call = verify(&account, &key, "HMAC_SHA_256", b"n", &generated).dry_run(true);
    assert_api_error(call.send().await, INVALID_MAC, "");

    account.kms.disable_key().key_id(&key.id).send().await.unwrap();
    // The key state is checked before the algorithm.
    let call = generate_mac(&account, &key, "HMAC_SHA_512", b"m");
    let text = format!("{} is disabled.", key.arn);
    assert_api_error(call.send().await, "DisabledException", &text);
    let enum_message = "1 validation error detected: Value 'ROT13' at 'macAlgorithm' failed to \
        satisfy constraint: Member must satisfy enum value set: [HMAC_SHA_384, HMAC_SHA_256, \
        HMAC_SHA_224, HMAC_SHA_512]";
    let call = generate_mac(&account, &key, "ROT13", b"m");
    assert_api_error(call.send().await, "ValidationException", enum_message);
}
