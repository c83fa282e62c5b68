//! Covers key creation, the key lifecycle, aliases, tags and key policies.
//!
//! To *cover* a part of the KMS service model is to exercise it through [`KmsClient`], which records every response.
//! `vary` sends a request once per value of the member at a JSON pointer, and asserts that the results differ. Its last
//! argument extracts the result to compare from a successful response.

use keyrum_tests::requests::SYMMETRIC;
use serde_json::{Value, json};

use super::CHINA;
use crate::conformance::client::KmsClient;
use crate::conformance::prepared_keys::{SINGLE_REGION, new_key};

/// A size above the limit of 32,768 characters for a key policy.
pub(super) const OVERSIZED_POLICY_BYTES: usize = 33_000;
/// A well-formed key ID that no key has.
pub(super) const UNKNOWN_KEY_ID: &str = "1234abcd-12ab-34cd-56ef-1234567890ab";
/// The maximum number of aliases of one key.
const ALIASES_MAX: usize = 50;

/// Returns a policy that allows its account everything. `name` becomes the policy's `Id`, so that tests can distinguish
/// policies.
pub(super) fn policy(account: &str, name: &str) -> Value {
    let principal = json!({"AWS": format!("arn:aws:iam::{account}:root")});
    let statement = json!({"Effect": "Allow", "Principal": principal, "Action": "kms:*", "Resource": "*"});
    let policy = json!({"Version": "2012-10-17", "Id": name, "Statement": [statement]});
    policy.to_string().into()
}

/// Returns a policy that does not allow PutKeyPolicy, and so fails the lockout safety check.
pub(super) fn lockout_policy(account: &str) -> Value {
    let text = policy(account, "locking");
    let text = text.as_str().expect("a policy is a string");
    let locked = text.replace(r#""Action":"kms:*""#, r#""NotAction":"kms:PutKeyPolicy""#);
    assert_ne!(locked, text);
    locked.into()
}

fn json_strings(values: &[&str]) -> Vec<Value> {
    values.iter().map(|&value| value.into()).collect()
}

pub(super) async fn cover(kms: &KmsClient) {
    cover_creation(kms).await;
    cover_key_specs(kms).await;
    cover_lifecycle(kms).await;
    cover_aliases(kms).await;
    cover_tags(kms).await;
    cover_policies(kms).await;
}

async fn cover_creation(kms: &KmsClient) {
    let empty = json!({});
    let described = async |response: &Value| response["KeyMetadata"]["Description"].clone();
    let texts = [Value::Null, "x".into()];
    kms.vary("CreateKey", &empty, "/Description", &texts, described).await;
    let id = |response: &Value| response["KeyMetadata"]["KeyId"].clone();
    let stored_policy = async |response: &Value| {
        let policy = kms.ok("GetKeyPolicy", json!({"KeyId": id(response)})).await;
        policy["Policy"].clone()
    };
    let choices = [policy(&kms.account, "a"), policy(&kms.account, "b")];
    kms.vary("CreateKey", &empty, "/Policy", &choices, stored_policy).await;
    let locked = json!({"Policy": lockout_policy(&kms.account)});
    let pointer = "/BypassPolicyLockoutSafetyCheck";
    let choices = [false.into(), true.into()];
    kms.vary("CreateKey", &locked, pointer, &choices, stored_policy).await;
    let multi_region = async |response: &Value| response["KeyMetadata"]["MultiRegion"].clone();
    kms.vary("CreateKey", &empty, "/MultiRegion", &choices, multi_region).await;
    let state = async |response: &Value| response["KeyMetadata"]["KeyState"].clone();
    let origins = json_strings(&["AWS_KMS", "EXTERNAL"]);
    kms.vary("CreateKey", &empty, "/Origin", &origins, state).await;
    let tagged = async |response: &Value| {
        let tags = kms.ok("ListResourceTags", json!({"KeyId": id(response)}));
        tags.await["Tags"].clone()
    };
    let with_tag = json!({"Tags": [{"TagKey": "a", "TagValue": "b"}]});
    let choices = [json!([]), with_tag["Tags"].clone()];
    kms.vary("CreateKey", &empty, "/Tags", &choices, tagged).await;
    for pointer in ["/Tags/0/TagKey", "/Tags/0/TagValue"] {
        let choices = json_strings(&["c", "d"]);
        kms.vary("CreateKey", &with_tag, pointer, &choices, tagged).await;
    }

    let oversized = "x".repeat(OVERSIZED_POLICY_BYTES);
    let policy_with_invalid_arn =
        policy(&kms.account, "x").as_str().expect("a policy is a string").replace(":iam::", ":iam:");
    let duplicate_tags = json!([{"TagKey": "a", "TagValue": "b"}, {"TagKey": "a", "TagValue": "c"}]);
    for (body, code) in [
        (json!({"Policy": "{}"}), "MalformedPolicyDocumentException"),
        (json!({"Policy": policy_with_invalid_arn}), "InvalidArnException"),
        (json!({"Policy": oversized}), "LimitExceededException"),
        (json!({"Tags": duplicate_tags}), "TagException"),
        (json!({"KeySpec": "SM2", "KeyUsage": "SIGN_VERIFY"}), "UnsupportedOperationException"),
    ] {
        kms.assert_error("CreateKey", body, code).await;
    }
    // Create a key in another account, so that the account ID in responses has a second value.
    let other = kms.for_account("111122223333");
    other.ok("CreateKey", json!({})).await;
}

async fn cover_key_specs(kms: &KmsClient) {
    let usages: [(&str, &[&str]); 5] = [
        ("ENCRYPT_DECRYPT", &["SYMMETRIC_DEFAULT", "RSA_2048", "RSA_3072", "RSA_4096"]),
        (
            "SIGN_VERIFY",
            &[
                "ECC_NIST_P256",
                "ECC_NIST_P384",
                "ECC_NIST_P521",
                "ECC_SECG_P256K1",
                "ECC_NIST_EDWARDS25519",
                "ML_DSA_44",
                "ML_DSA_65",
                "ML_DSA_87",
            ],
        ),
        ("KEY_AGREEMENT", &["ECC_NIST_P256", "ECC_NIST_P384"]),
        ("GENERATE_VERIFY_MAC", &["HMAC_224", "HMAC_256", "HMAC_384", "HMAC_512"]),
        ("ENCAPSULATE_DECAPSULATE", &["ML_KEM_512", "ML_KEM_768", "ML_KEM_1024"]),
    ];
    let china = kms.in_region(CHINA);
    for name in ["KeySpec", "CustomerMasterKeySpec"] {
        let spec_of = async |response: &Value| response["KeyMetadata"][name].clone();
        let pointer = format!("/{name}");
        for (usage, specs) in usages {
            // The deprecated `CustomerMasterKeySpec` accepts only the older key specs.
            let is_accepted =
                |spec: &&str| name == "KeySpec" || !(spec.starts_with("ML_") || *spec == "ECC_NIST_EDWARDS25519");
            let specs: Vec<&str> = specs.iter().copied().filter(is_accepted).collect();
            let body = json!({"KeyUsage": usage});
            if !specs.is_empty() {
                kms.vary("CreateKey", &body, &pointer, &json_strings(&specs), spec_of).await;
            }
        }
        let specs = json_strings(&["SM2", "ECC_NIST_P256"]);
        let body = json!({"KeyUsage": "SIGN_VERIFY"});
        china.vary("CreateKey", &body, &pointer, &specs, spec_of).await;
    }
    let usage_of = async |response: &Value| response["KeyMetadata"]["KeyUsage"].clone();
    for (spec, usages) in [
        ("RSA_2048", ["ENCRYPT_DECRYPT", "SIGN_VERIFY"]),
        ("ECC_NIST_P256", ["SIGN_VERIFY", "KEY_AGREEMENT"]),
        ("HMAC_256", ["SIGN_VERIFY", "GENERATE_VERIFY_MAC"]),
        ("ML_KEM_512", ["SIGN_VERIFY", "ENCAPSULATE_DECAPSULATE"]),
    ] {
        let body = json!({"KeySpec": spec});
        kms.vary("CreateKey", &body, "/KeyUsage", &json_strings(&usages), usage_of).await;
    }
}

async fn cover_lifecycle(kms: &KmsClient) {
    let id = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    let key = json!({"KeyId": id});
    let state = async || kms.ok("DescribeKey", key.clone()).await["KeyMetadata"]["KeyState"].clone();
    let state_after = async |_: &Value| state().await;
    let ids = [UNKNOWN_KEY_ID.into(), id.clone().into()];
    // Each operation fails for an unknown key, and moves the real key to the next state.
    for (operation, expected_state) in [
        ("DisableKey", "Disabled"),
        ("EnableKey", "Enabled"),
        ("ScheduleKeyDeletion", "PendingDeletion"),
        ("CancelKeyDeletion", "Disabled"),
    ] {
        kms.vary(operation, &key, "/KeyId", &ids, state_after).await;
        assert_eq!(state().await, expected_state);
    }
    kms.assert_error("CancelKeyDeletion", key.clone(), "KMSInvalidStateException").await;
    let cancel_and_get_window = async |response: &Value| {
        kms.ok("CancelKeyDeletion", key.clone()).await;
        response["PendingWindowInDays"].clone()
    };
    let days = [7.into(), 30.into()];
    kms.vary("ScheduleKeyDeletion", &key, "/PendingWindowInDays", &days, cancel_and_get_window).await;
    let description = async |_: &Value| kms.ok("DescribeKey", key.clone()).await["KeyMetadata"]["Description"].clone();
    let texts = json_strings(&["a", "b"]);
    kms.vary("UpdateKeyDescription", &key, "/Description", &texts, description).await;
    let alias = json!({"KeyId": "alias/x"});
    kms.assert_error("CancelKeyDeletion", alias, "InvalidArnException").await;
    let other = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    for id in [&id, &other] {
        kms.ok("ScheduleKeyDeletion", json!({"KeyId": id})).await;
    }
    let key_id_of = async |response: &Value| response["KeyId"].clone();
    let ids = [id.clone().into(), other.into()];
    kms.vary("CancelKeyDeletion", &json!({}), "/KeyId", &ids, key_id_of).await;
}

async fn cover_aliases(kms: &KmsClient) {
    let (first_key, second_key) =
        (new_key(kms, SYMMETRIC, SINGLE_REGION).await, new_key(kms, SYMMETRIC, SINGLE_REGION).await);
    let names = async || {
        let aliases = kms.ok("ListAliases", json!({"KeyId": first_key})).await;
        let aliases = aliases["Aliases"].as_array().cloned().unwrap_or_default();
        let names = aliases.iter().map(|alias| alias["AliasName"].clone());
        Value::Array(names.collect())
    };
    let body = json!({"TargetKeyId": first_key});
    let names_after = async |_: &Value| names().await;
    let choices = json_strings(&["alias/walk-a", "alias/walk-b"]);
    kms.vary("CreateAlias", &body, "/AliasName", &choices, names_after).await;
    let target = async |_: &Value| {
        let described = kms.ok("DescribeKey", json!({"KeyId": "alias/walk-a"}));
        described.await["KeyMetadata"]["KeyId"].clone()
    };
    let body = json!({"AliasName": "alias/walk-a"});
    let choices = [second_key.clone().into(), first_key.clone().into()];
    kms.vary("UpdateAlias", &body, "/TargetKeyId", &choices, target).await;
    let body = json!({"TargetKeyId": first_key});
    // The first alias exists, and the second does not.
    let choices = json_strings(&["alias/walk-b", "alias/nobody"]);
    kms.vary("UpdateAlias", &body, "/AliasName", &choices, names_after).await;
    kms.vary("DeleteAlias", &json!({}), "/AliasName", &choices, names_after).await;
    let again = json!({"AliasName": "alias/walk-a", "TargetKeyId": second_key});
    kms.assert_error("CreateAlias", again, "AlreadyExistsException").await;
    let choices = [first_key.clone().into(), second_key.clone().into()];
    let aliases_of = async |response: &Value| response["Aliases"].clone();
    kms.vary("ListAliases", &json!({}), "/KeyId", &choices, aliases_of).await;
    // A key that is at its alias quota accepts neither a new alias nor a moved one.
    for number in 0..ALIASES_MAX {
        let body = json!({"AliasName": format!("alias/many-{number}"), "TargetKeyId": second_key});
        kms.ok("CreateAlias", body).await;
    }
    let body = json!({"AliasName": "alias/many", "TargetKeyId": second_key});
    kms.assert_error("CreateAlias", body, "LimitExceededException").await;
    let body = json!({"AliasName": "alias/walk-a", "TargetKeyId": second_key});
    kms.assert_error("UpdateAlias", body, "LimitExceededException").await;
}

async fn cover_tags(kms: &KmsClient) {
    let id = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    let tags = async |_: &Value| kms.ok("ListResourceTags", json!({"KeyId": id})).await["Tags"].clone();
    let body = json!({"KeyId": id, "Tags": [{"TagKey": "a", "TagValue": "b"}]});
    for pointer in ["/Tags/0/TagKey", "/Tags/0/TagValue"] {
        let choices = json_strings(&["c", "d"]);
        kms.vary("TagResource", &body, pointer, &choices, tags).await;
    }
    let body = json!({"KeyId": id});
    let choices = [json!(["c"]), json!(["d"])];
    kms.vary("UntagResource", &body, "/TagKeys", &choices, tags).await;
    let reserved = json!({"KeyId": id, "Tags": [{"TagKey": "aws:x", "TagValue": "b"}]});
    kms.assert_error("TagResource", reserved, "TagException").await;
    let reserved = json!({"KeyId": id, "TagKeys": ["aws:x"]});
    kms.assert_error("UntagResource", reserved, "TagException").await;
}

async fn cover_policies(kms: &KmsClient) {
    let id = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    let stored_policy = async |_: &Value| kms.ok("GetKeyPolicy", json!({"KeyId": id})).await["Policy"].clone();
    let body = json!({"KeyId": id, "Policy": policy(&kms.account, "x")});
    let choices = [policy(&kms.account, "a"), policy(&kms.account, "b")];
    kms.vary("PutKeyPolicy", &body, "/Policy", &choices, stored_policy).await;
    let names = json_strings(&["default", "other"]);
    kms.vary("PutKeyPolicy", &body, "/PolicyName", &names, stored_policy).await;
    kms.vary("GetKeyPolicy", &json!({"KeyId": id}), "/PolicyName", &names, stored_policy).await;
    let oversized = json!({"KeyId": id, "Policy": "x".repeat(OVERSIZED_POLICY_BYTES)});
    kms.assert_error("PutKeyPolicy", oversized, "LimitExceededException").await;
    let body = json!({"KeyId": id, "Policy": lockout_policy(&kms.account)});
    let choices = [false.into(), true.into()];
    let pointer = "/BypassPolicyLockoutSafetyCheck";
    kms.vary("PutKeyPolicy", &body, pointer, &choices, stored_policy).await;
}
