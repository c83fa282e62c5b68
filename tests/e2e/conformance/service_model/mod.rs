//! Covers the KMS service model. Every operation, member and enum value must occur in a successful call whose result
//! depends on it, and every error of every operation must be provoked.
//!
//! Each submodule has a `cover` function for its area of the API. The test prints the elements that remain uncovered,
//! and fails unless this module lists them as exceptions.

mod common;
mod crypto;
mod disk_failure;
mod grants;
mod imports;
mod keys;
mod lists;
mod managed;
mod multi_region;
mod quorum_loss;
mod recipients;
mod rotation;
mod signing;

use std::collections::BTreeSet;

use keyrum_tests::Dev;
use keyrum_tests::attestation::Hypervisor;
use keyrum_tests::recipients::root_file;
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION, account_of};

use crate::conformance::client::{KmsClient, Protocol};
use crate::conformance::coverage::{Coverage, Direction, ModelElement, all_elements, operations};

/// A Region in the `aws-cn` partition, which has the SM2 and SM4 algorithms.
const CHINA: &str = "cn-north-1";

/// Selects a subset of the model's elements.
type ElementFilter = fn(&ModelElement) -> bool;

/// The elements that Keyrum never produces, with the reason. Keep this list to at most ten entries. In a reason, `(?)`
/// marks unconfirmed behaviour of AWS KMS.
const EXCEPTIONS: [(&str, ElementFilter); 10] = [
    (
        "KeyUnavailableException: AWS does not document when it occurs (?), and in Keyrum a \
         single key is never unavailable",
        |element| is_error(element, ANY_OPERATION, "KeyUnavailableException"),
    ),
    ("KMSInvalidStateException of operations that key-states.csv allows in every state", |element| {
        let operations = [
            "DeleteAlias",
            "GetKeyPolicy",
            "GetKeyRotationStatus",
            "ListGrants",
            "ListKeyPolicies",
            "ListKeyRotations",
            "PutKeyPolicy",
            "RetireGrant",
            "RevokeGrant",
        ];
        is_error(element, &operations, "KMSInvalidStateException")
    }),
    (
        "DisabledException and InvalidKeyUsageException of GetPublicKey: key-states.csv allows disabled \
         keys, and no key usage is rejected (?)",
        |element| {
            is_error(element, &["GetPublicKey"], "DisabledException")
                || is_error(element, &["GetPublicKey"], "InvalidKeyUsageException")
        },
    ),
    (
        "InvalidAliasNameException: AWS KMS returns ValidationException or \
         NotAuthorizedException (?)",
        |element| is_error(element, &["CreateAlias"], "InvalidAliasNameException"),
    ),
    (
        "LimitExceededException of EnableKey and TagResource: no limit on enabled keys is known (?), \
         and too many tags are a TagException (?)",
        |element| is_error(element, &["EnableKey", "TagResource"], "LimitExceededException"),
    ),
    ("UnsupportedOperationException of PutKeyPolicy: other policy names are a ValidationException (?)", |element| {
        is_error(element, &["PutKeyPolicy"], "UnsupportedOperationException")
    }),
    (
        "InvalidArnException of operations that accept aliases: they return NotFoundException for such an ARN",
        |element| is_error(element, &["DescribeKey", "GetPublicKey"], "InvalidArnException"),
    ),
    (
        "grant tokens: AWS KMS ignores invalid tokens, and a grant that has propagated needs none; \
         tests/e2e/authorization/delayed.rs covers them with delayed reads",
        |element| match element {
            ModelElement::Member(Direction::Request, _, name) => name == "GrantTokens",
            ModelElement::Error(operation, code) => code == "InvalidGrantTokenException" && operation != "RetireGrant",
            _ => false,
        },
    ),
    ("KMSInternalException of GenerateRandom: it needs neither a disk nor another node", |element| {
        is_error(element, &["GenerateRandom"], "KMSInternalException")
    }),
    (
        "markers of ListKeyPolicies, because a key has only one policy, and CloudTrail event IDs, \
         because Keyrum has no CloudTrail",
        |element| {
            [
                member(Direction::Request, "ListKeyPoliciesRequest", "Marker"),
                member(Direction::Response, "ListKeyPoliciesResponse", "NextMarker"),
                member(Direction::Response, "KeyLastUsageData", "CloudTrailEventId"),
            ]
            .contains(element)
        },
    ),
];

/// Response members that have only one possible value: shape, member and JSON value. Every response must have that
/// value.
const CONSTANT_MEMBERS: [(&str, &str, &str); 8] = [
    ("DecapsulateResponse", "EncapsulationAlgorithm", "\"ML_KEM\""),
    ("EncapsulateResponse", "EncapsulationAlgorithm", "\"ML_KEM\""),
    ("DeriveSharedSecretResponse", "KeyAgreementAlgorithm", "\"ECDH\""),
    ("VerifyResponse", "SignatureValid", "true"),
    ("VerifyMacResponse", "MacValid", "true"),
    ("GetKeyPolicyResponse", "PolicyName", "\"default\""),
    ("ListKeyPoliciesResponse", "PolicyNames", "[\"default\"]"),
    ("ListKeyPoliciesResponse", "Truncated", "false"),
];

/// Request enum values that AWS KMS always rejects, according to its documentation.
const ALWAYS_REJECTED: [(&str, &str); 1] = [("AlgorithmSpec", "RSAES_PKCS1_V1_5")];

fn member(direction: Direction, shape: &str, name: &str) -> ModelElement {
    ModelElement::Member(direction, shape.to_owned(), name.to_owned())
}

fn enum_value(direction: Direction, shape: &str, name: &str) -> ModelElement {
    ModelElement::EnumValue(direction, shape.to_owned(), name.to_owned())
}

/// The list of operations with which [`is_error`] matches every operation.
const ANY_OPERATION: &[&str] = &[];

/// Returns whether an element is this error of one of `operations`.
fn is_error(element: &ModelElement, operations: &[&str], expected_code: &str) -> bool {
    match element {
        ModelElement::Error(operation, code) => {
            code == expected_code && (operations.is_empty() || operations.contains(&operation.as_str()))
        }
        _ => false,
    }
}

/// Returns whether an element occurs only with custom key stores, which `tests/e2e/api/key_stores` tests.
fn is_about_custom_key_stores(element: &ModelElement) -> bool {
    match element {
        ModelElement::Error(_, code) => {
            // These operations are unsupported only for a custom key store or its keys.
            let unsupported = ["GenerateRandom", "GetKeyRotationStatus", "ListKeyRotations"];
            let prefixes = ["CustomKeyStore", "CloudHsm", "Xks"];
            prefixes.iter().any(|prefix| code.starts_with(prefix))
                || is_error(element, &unsupported, "UnsupportedOperationException")
        }
        ModelElement::Member(_, shape, name) => {
            let names = ["CustomKeyStoreId", "CloudHsmClusterId", "XksKeyId", "XksKeyConfiguration"];
            shape == "XksKeyConfigurationType" || names.contains(&name.as_str())
        }
        ModelElement::EnumValue(_, _, value) => {
            ["AWS_CLOUDHSM", "EXTERNAL_KEY_STORE", "Unavailable"].contains(&value.as_str())
        }
        ModelElement::Operation(_) => false,
    }
}

/// Asserts that every element is covered or a listed exception, that every exception is still needed, and that the
/// responses match the model.
fn assert_fully_covered(coverage: &Coverage) {
    let tested_operations = operations().filter(|name| !name.contains("CustomKeyStore"));
    let tested_operations: Vec<_> = tested_operations.collect();
    let all = all_elements(tested_operations.iter().copied());
    let is_constant = |element: &ModelElement| match element {
        ModelElement::Member(Direction::Response, shape, name) => {
            let entry = CONSTANT_MEMBERS.iter().find(|known| (known.0, known.1) == (shape, name));
            entry.is_some_and(|known| coverage.only_value(shape, name) == Some(known.2))
        }
        _ => false,
    };
    let mut missing: BTreeSet<_> = all.iter().filter(|element| !coverage.is_covered(element)).collect();
    println!(
        "{} operations, {} model elements, {} covered",
        tested_operations.len(),
        all.len(),
        all.len() - missing.len()
    );
    // Removes the matching elements from `missing`, prints their count, and returns them.
    let mut exempt = |label: &str, filter: &dyn Fn(&ModelElement) -> bool| {
        let exempted: Vec<_> = missing.iter().copied().filter(|element| filter(element)).collect();
        for element in &exempted {
            missing.remove(*element);
        }
        println!("{label}: {}", exempted.len());
        exempted
    };
    let is_always_rejected = |element: &ModelElement| {
        let mut known = ALWAYS_REJECTED.iter();
        known.any(|(shape, name)| *element == enum_value(Direction::Request, shape, name)) && coverage.rejected(element)
    };
    let _ = exempt("one value only", &is_constant);
    let _ = exempt("always rejected", &is_always_rejected);
    let _ = exempt("custom key stores", &is_about_custom_key_stores);
    for (number, (reason, filter)) in EXCEPTIONS.iter().enumerate() {
        let exempted = exempt(&format!("exception {}: {reason}", number + 1), &filter);
        for element in &exempted {
            println!("    {element}");
        }
        assert!(!exempted.is_empty(), "this exception is no longer needed: {reason}");
    }
    for element in &missing {
        println!("not covered: {element}");
    }
    assert!(missing.is_empty(), "{} model elements are not covered", missing.len());
    // AWS KMS also returns these, although the model lacks them: the item counts of lists, the origins of keys, and
    // newer key specs in the deprecated `CustomerMasterKeySpec`.
    let with_origin = "CreateGrant Decrypt GenerateDataKey GenerateDataKeyWithoutPlaintext GenerateDataKeyPair \
        GenerateDataKeyPairWithoutPlaintext GenerateMac GetPublicKey Sign Verify VerifyMac";
    let mut expected: BTreeSet<_> = with_origin.split(' ').map(|name| format!("{name}Response.KeyOrigin")).collect();
    expected.extend(
        [
            "ListKeysResponse.KeyCount",
            "ListAliasesResponse.AliasCount",
            "ListGrantsResponse.GrantCount",
            "ReEncryptResponse.SourceKeyOrigin",
            "ReEncryptResponse.DestinationKeyOrigin",
        ]
        .map(str::to_owned),
    );
    let members = coverage.unexpected.iter().filter(|unexpected| !unexpected.starts_with("CustomerMasterKeySpec "));
    assert_eq!(members.cloned().collect::<BTreeSet<_>>(), expected);
}

/// Catches an operation, member, enum value or error of the service model that Keyrum lacks, ignores, or returns with
/// the wrong type.
#[tokio::test]
async fn the_service_model_is_covered() {
    cover_the_service_model(Protocol::Json).await;
}

/// Catches an element of the service model that CBOR loses, changes, or sends with the wrong type.
#[tokio::test]
async fn the_service_model_is_covered_in_cbor() {
    cover_the_service_model(Protocol::Cbor).await;
}

async fn cover_the_service_model(protocol: Protocol) {
    let regions = [FIRST_REGION, SECOND_REGION, "us-west-2", CHINA].join(",");
    let hypervisor = Hypervisor::generate();
    let root = root_file(&hypervisor);
    let dev = Dev::start(&[
        "--ephemeral",
        "--attestation-root",
        root.path().to_str().unwrap(),
        "--nodes",
        "1",
        "--regions",
        &regions,
        "--hold-transient",
        "2s",
    ])
    .await;
    let kms = KmsClient::new(&dev.ready.endpoint, &account_of("model"), FIRST_REGION, protocol);
    // Reaching the grant quota is slow, so run it concurrently with the other areas, which spend most of their time
    // waiting.
    let grant_quota = grants::cover_quota(&kms);
    let other_areas = async {
        common::cover(&kms).await;
        keys::cover(&kms).await;
        lists::cover(&kms).await;
        grants::cover(&kms).await;
        crypto::cover(&kms).await;
        recipients::cover(&kms, &hypervisor).await;
        signing::cover(&kms).await;
        imports::cover(&kms, &dev).await;
        multi_region::cover(&kms).await;
        managed::cover(&kms).await;
        rotation::cover(&kms, &dev).await;
    };
    futures_util::future::join(grant_quota, other_areas).await;
    quorum_loss::cover(&kms).await;
    disk_failure::cover(&kms).await;
    assert_fully_covered(&kms.coverage.lock().unwrap());
}
