//! Responses of AWS KMS that neither the service model nor the documentation specifies.
//!
//! Source: the recordings in github.com/aws/aws-emulator-evaluation-suite, and other emulators' measurements of AWS.

use keyrum_tests::Dev;
use keyrum_tests::requests::blob;
use keyrum_tests::sdk::{FIRST_REGION, account_of};
use serde_json::{Value, json};

use crate::conformance::client::{ApiError, KmsClient, Protocol};
use crate::conformance::prepared_keys::{RSA_ENCRYPTION, SINGLE_REGION, UNKNOWN_GRANT_ID, new_key};

const VALIDATION: &str = "ValidationException";

/// Catches an error code, a message or an order of checks that differs from that of AWS KMS.
#[tokio::test]
async fn recorded_responses_are_returned_in_both_protocols() {
    let dev = Dev::start(&["--ephemeral", "--nodes", "1", "--regions", FIRST_REGION]).await;
    for (protocol, account) in [(Protocol::Json, "json"), (Protocol::Cbor, "cbor")] {
        let kms = KmsClient::new(&dev.ready.endpoint, &account_of(account), FIRST_REGION, protocol);
        let key = kms.ok("CreateKey", json!({})).await["KeyMetadata"]["KeyId"].take();
        check_order(&kms, &key).await;
        check_messages(&kms, &key).await;
        check_constraints(&kms, &key).await;

        if matches!(protocol, Protocol::Json) {
            let encrypt = |dry_run: &str| json!({ "KeyId": key, "Plaintext": blob("x"), "DryRun": dry_run });
            kms.ok("Encrypt", encrypt("false")).await;
            kms.assert_error("Encrypt", encrypt("true"), "DryRunOperationException").await;
            kms.assert_error("Encrypt", encrypt("yes"), "SerializationException").await;
        }
    }
}

/// Sends requests that have two things to report.
async fn check_order(kms: &KmsClient, key: &Value) {
    let missing = "1234abcd-12ab-34cd-56ef-1234567890ab";
    let valid = kms.ok("Encrypt", json!({ "KeyId": key, "Plaintext": blob("x") })).await["CiphertextBlob"].take();
    let rsa = new_key(kms, RSA_ENCRYPTION, SINGLE_REGION).await;
    let oaep = "RSAES_OAEP_SHA_256";
    let encrypt = json!({ "KeyId": rsa, "Plaintext": blob("x"), "EncryptionAlgorithm": oaep });
    let of_rsa = kms.ok("Encrypt", encrypt).await["CiphertextBlob"].take();
    let malformed = blob("not a ciphertext");

    let re_encrypt =
        |ciphertext| json!({ "SourceKeyId": missing, "DestinationKeyId": key, "CiphertextBlob": ciphertext });
    let revoke = |key, dry_run| json!({ "KeyId": key, "GrantId": UNKNOWN_GRANT_ID, "DryRun": dry_run });
    for (operation, body, code) in [
        ("Decrypt", json!({ "KeyId": missing, "CiphertextBlob": valid }), "IncorrectKeyException"),
        ("ReEncrypt", re_encrypt(valid.clone()), "IncorrectKeyException"),
        (
            "Decrypt",
            json!({ "KeyId": missing, "CiphertextBlob": of_rsa, "EncryptionAlgorithm": oaep }),
            "NotFoundException",
        ),
        ("Decrypt", json!({ "KeyId": missing, "CiphertextBlob": malformed }), "InvalidCiphertextException"),
        ("Decrypt", json!({ "KeyId": "alias/none", "CiphertextBlob": malformed }), "InvalidCiphertextException"),
        ("ReEncrypt", re_encrypt(json!(malformed)), "InvalidCiphertextException"),
        ("RevokeGrant", revoke(key.clone(), true), "DryRunOperationException"),
        ("RevokeGrant", revoke(key.clone(), false), "NotFoundException"),
        ("RevokeGrant", revoke(json!(missing), true), "NotFoundException"),
        ("ReplicateKey", json!({ "KeyId": missing, "ReplicaRegion": "nowhere-at-7" }), VALIDATION),
        ("ReplicateKey", json!({ "KeyId": missing, "ReplicaRegion": "eu-west-1" }), "NotFoundException"),
        ("UpdatePrimaryRegion", json!({ "KeyId": missing, "PrimaryRegion": "nowhere-at-7" }), "NotFoundException"),
        ("CreateAlias", json!({ "AliasName": "alias/AWS/app", "TargetKeyId": key }), "NotAuthorizedException"),
    ] {
        kms.assert_error(operation, body, code).await;
    }
}

async fn check_messages(kms: &KmsClient, key: &Value) {
    let store = "cks-0123456789abcdef0";
    for (body, message) in [
        (
            json!({ "Origin": "EXTERNAL_KEY_STORE" }),
            "An XksKeyId is required to create a KMS key in an external key store.",
        ),
        (json!({ "Origin": "EXTERNAL_KEY_STORE", "XksKeyId": "k" }), "Please specify Custom Key Store ID"),
        (json!({ "Origin": "AWS_CLOUDHSM" }), "Please specify Custom Key Store ID"),
        (json!({ "XksKeyId": "k" }), "If you specify an XksKeyId, the value of Origin must be EXTERNAL_KEY_STORE"),
        (
            json!({ "Origin": "EXTERNAL", "CustomKeyStoreId": store }),
            "If you specify a CustomKeyStoreId, the value of Origin must be AWS_CLOUDHSM or EXTERNAL_KEY_STORE",
        ),
        (
            json!({ "Origin": "AWS_CLOUDHSM", "CustomKeyStoreId": store, "MultiRegion": true }),
            "Multi-Region keys are not supported in custom key stores. ORIGIN is AWS_CLOUDHSM",
        ),
    ] {
        assert_eq!(kms.call("CreateKey", &body).await, Err(ApiError::new(VALIDATION, message)), "{body}");
    }

    let modifier = json!({ "KeyId": key, "DryRunModifiers": ["IGNORE_CIPHERTEXT"] });
    let message = "DryRunModifiers can only be specified when DryRun is true";
    assert_eq!(kms.call("Decrypt", &modifier).await, Err(ApiError::new(VALIDATION, message)));

    let alias = format!("alias/{}", "a".repeat(2042));
    let invalid = ApiError::new("NotFoundException", format!("Invalid keyId '{alias}'"));
    assert_eq!(kms.call("DescribeKey", &json!({ "KeyId": alias })).await, Err(invalid));
}

/// Checks the patterns that the model lacks, and the enums that AWS KMS lists in its own way.
async fn check_constraints(kms: &KmsClient, key: &Value) {
    for (operation, member, value, text) in [
        ("ListAliases", "Marker", "p\u{100}", "Value 'p\u{100}' at 'marker'"),
        ("ConnectCustomKeyStore", "CustomKeyStoreId", "", r"regular expression pattern: ^\p{ASCII}+$"),
        ("UpdateCustomKeyStore", "NewCustomKeyStoreName", "", "regular expression pattern: [ -~]+"),
        ("CreateKey", "KeyUsage", "x", "[SIGN_VERIFY, ENCRYPT_DECRYPT, GENERATE_VERIFY_MAC, KEY_AGREEMENT]"),
        ("CreateKey", "KeySpec", "x", "ECC_NIST_EDWARDS25519, SYMMETRIC_DEFAULT,"),
        ("CreateKey", "KeySpec", "x", "ML_DSA_87]"),
        ("GetParametersForImport", "WrappingKeySpec", "x", "[RSA_2048, RSA_3072, RSA_4096]"),
        ("ImportKeyMaterial", "ExpirationModel", "x", "[KEY_MATERIAL_DOES_NOT_EXPIRE, KEY_MATERIAL_EXPIRES]"),
        ("CreateCustomKeyStore", "CustomKeyStoreType", "x", "[EXTERNAL_KEY_STORE, AWS_CLOUDHSM]"),
        ("CreateCustomKeyStore", "XksProxyConnectivity", "x", "[VPC_ENDPOINT_SERVICE, PUBLIC_ENDPOINT]"),
    ] {
        let error = kms.call(operation, &json!({ "KeyId": key, member: value })).await.unwrap_err();
        assert!(error.code == VALIDATION && error.message.contains(text), "{member}: {error:?}");
    }
}
