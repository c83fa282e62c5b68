//! Covers what many operations share: the key identifier, errors for the key's state and usage, and dry runs.
//!
//! To *cover* a part of the KMS service model is to exercise it through [`KmsClient`], which records every response.
//! `vary` sends a request once per value of one member, and asserts that the observed results differ.

use keyrum_tests::requests::{KeyKind, MAC};
use serde_json::{Value, json};

use crate::conformance::client::KmsClient;
use crate::conformance::coverage::errors;
use crate::conformance::prepared_keys::{ENCAPSULATION, Fixture, FreshKey, PreparedKey, SINGLE_REGION, new_key};

/// A well-formed key ID that no key has.
const UNKNOWN_KEY_ID: &str = "1234abcd-12ab-34cd-56ef-1234567890ab";

/// An ARN that names neither a key nor an alias.
const NON_KMS_ARN: &str = "arn:aws:s3:::bucket";

/// The operations on a key, each with the request member that identifies the key.
const KEY_OPERATIONS: [(&str, &str); 42] = [
    ("CreateAlias", "TargetKeyId"),
    ("CreateGrant", "KeyId"),
    ("Decapsulate", "KeyId"),
    ("Decrypt", "KeyId"),
    ("DeleteImportedKeyMaterial", "KeyId"),
    ("DeriveSharedSecret", "KeyId"),
    ("DescribeKey", "KeyId"),
    ("DisableKey", "KeyId"),
    ("DisableKeyRotation", "KeyId"),
    ("EnableKey", "KeyId"),
    ("EnableKeyRotation", "KeyId"),
    ("Encapsulate", "KeyId"),
    ("Encrypt", "KeyId"),
    ("GenerateDataKey", "KeyId"),
    ("GenerateDataKeyPair", "KeyId"),
    ("GenerateDataKeyPairWithoutPlaintext", "KeyId"),
    ("GenerateDataKeyWithoutPlaintext", "KeyId"),
    ("GenerateMac", "KeyId"),
    ("GetKeyLastUsage", "KeyId"),
    ("GetKeyPolicy", "KeyId"),
    ("GetKeyRotationStatus", "KeyId"),
    ("GetParametersForImport", "KeyId"),
    ("GetPublicKey", "KeyId"),
    ("ImportKeyMaterial", "KeyId"),
    ("ListAliases", "KeyId"),
    ("ListGrants", "KeyId"),
    ("ListKeyPolicies", "KeyId"),
    ("ListKeyRotations", "KeyId"),
    ("ListResourceTags", "KeyId"),
    ("PutKeyPolicy", "KeyId"),
    ("ReEncrypt", "DestinationKeyId"),
    ("ReEncrypt", "SourceKeyId"),
    ("ReplicateKey", "KeyId"),
    ("RotateKeyOnDemand", "KeyId"),
    ("ScheduleKeyDeletion", "KeyId"),
    ("Sign", "KeyId"),
    ("TagResource", "KeyId"),
    ("UntagResource", "KeyId"),
    ("UpdateAlias", "TargetKeyId"),
    ("UpdateKeyDescription", "KeyId"),
    ("Verify", "KeyId"),
    ("VerifyMac", "KeyId"),
];

/// Operations that succeed on a key that is pending deletion, although the model lists KMSInvalidStateException for
/// them.
const ALLOWED_PENDING_DELETION: [&str; 7] = [
    "DeleteImportedKeyMaterial",
    "GetKeyPolicy",
    "GetKeyRotationStatus",
    "ListGrants",
    "ListKeyPolicies",
    "ListKeyRotations",
    "PutKeyPolicy",
];

async fn new_prepared_key(fixture: &Fixture, kind: KeyKind, multi_region: bool, twin: &str) -> PreparedKey {
    let fresh = FreshKey::new(&fixture.kms, kind, multi_region).await;
    fixture.prepare(&fresh, twin).await
}

pub(super) async fn cover(kms: &KmsClient) {
    let fixture = Fixture::new(kms).await;
    for (operation, member) in KEY_OPERATIONS {
        let can_fail_with = |code: &str| errors(operation).any(|known| known == code);
        let kind = KeyKind::for_operation(operation);
        let multi_region = operation == "ReplicateKey";
        // The twin is a second key of the same kind, for operations that need two keys.
        let twin = new_key(kms, kind.not_imported(), SINGLE_REGION).await;
        // `request_body` builds a valid request from the name of a row in the key state table.
        let row = match member {
            "DestinationKeyId" => "ReEncrypt destination",
            _ => operation,
        };
        let key = new_prepared_key(&fixture, kind, multi_region, &twin).await;
        let body = key.request_body(row);
        let pointer = format!("/{member}");
        // Key identifiers: unknown, valid and malformed. Two operations skip the valid one, which would leave the key
        // unusable for the checks below.
        let any_success = async |_: &Value| json!("done");
        let ids = [UNKNOWN_KEY_ID.into(), body[member].clone()];
        if !["ScheduleKeyDeletion", "DisableKey"].contains(&operation) {
            kms.vary(operation, &body, &pointer, &ids, any_success).await;
        }
        for text in ["alias/somebody", NON_KMS_ARN] {
            let mut body = body.clone();
            body[member] = text.into();
            // The error differs by operation. The call records it in the coverage.
            kms.call(operation, &body).await.expect_err("the key identifier is invalid");
        }

        // Provoke each shared error that the model lists for the operation.
        if can_fail_with("DryRunOperationException") {
            let choices = [false.into(), true.into()];
            kms.vary(operation, &body, "/DryRun", &choices, any_success).await;
        }
        if can_fail_with("InvalidKeyUsageException") && operation != "GetPublicKey" {
            let wrong_usage = match kind.usage {
                "GENERATE_VERIFY_MAC" => ENCAPSULATION,
                _ => MAC,
            };
            let mut body = body.clone();
            body[member] = new_key(kms, wrong_usage, SINGLE_REGION).await.into();
            kms.call(operation, &body).await.expect_err("the key has the wrong usage");
        }
        if can_fail_with("DisabledException") && operation != "GetPublicKey" {
            let key = new_prepared_key(&fixture, kind, multi_region, &twin).await;
            kms.ok("DisableKey", json!({"KeyId": key.id})).await;
            kms.assert_error(operation, key.request_body(row), "DisabledException").await;
        }
        if can_fail_with("KMSInvalidStateException") && !ALLOWED_PENDING_DELETION.contains(&operation) {
            let key = new_prepared_key(&fixture, kind, multi_region, &twin).await;
            kms.ok("ScheduleKeyDeletion", json!({"KeyId": key.id})).await;
            kms.assert_error(operation, key.request_body(row), "KMSInvalidStateException").await;
        }
    }
}
