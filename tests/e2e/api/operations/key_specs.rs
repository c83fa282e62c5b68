//! Creates, describes and uses keys of every spec and usage.

use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{KeyMetadata, KeySpec, KeyUsageType, OriginType};
use keyrum_tests::Dev;
use keyrum_tests::sdk::{FIRST_REGION, assert_api_error, retry_on_timeout};

use crate::api::background_load::BackgroundLoad;
use crate::api::operations::{agreement, asymmetric_encryption, macs, signing};
use crate::api::test_account::{Key, TestAccount};

/// Every valid combination of key spec and usage outside China, with its algorithms. Source: AWS KMS Developer Guide,
/// "Key spec reference".
const SPECS_AND_USAGES: &[(&str, &str, &[&str])] = &[
    ("SYMMETRIC_DEFAULT", "ENCRYPT_DECRYPT", &["SYMMETRIC_DEFAULT"]),
    ("HMAC_224", "GENERATE_VERIFY_MAC", &["HMAC_SHA_224"]),
    ("HMAC_256", "GENERATE_VERIFY_MAC", &["HMAC_SHA_256"]),
    ("HMAC_384", "GENERATE_VERIFY_MAC", &["HMAC_SHA_384"]),
    ("HMAC_512", "GENERATE_VERIFY_MAC", &["HMAC_SHA_512"]),
    ("RSA_2048", "ENCRYPT_DECRYPT", OAEP),
    ("RSA_2048", "SIGN_VERIFY", RSASSA),
    ("RSA_3072", "ENCRYPT_DECRYPT", OAEP),
    ("RSA_3072", "SIGN_VERIFY", RSASSA),
    ("RSA_4096", "ENCRYPT_DECRYPT", OAEP),
    ("RSA_4096", "SIGN_VERIFY", RSASSA),
    ("ECC_NIST_P256", "SIGN_VERIFY", &["ECDSA_SHA_256"]),
    ("ECC_NIST_P256", "KEY_AGREEMENT", &["ECDH"]),
    ("ECC_NIST_P384", "SIGN_VERIFY", &["ECDSA_SHA_384"]),
    ("ECC_NIST_P384", "KEY_AGREEMENT", &["ECDH"]),
    ("ECC_NIST_P521", "SIGN_VERIFY", &["ECDSA_SHA_512"]),
    ("ECC_NIST_P521", "KEY_AGREEMENT", &["ECDH"]),
    ("ECC_SECG_P256K1", "SIGN_VERIFY", &["ECDSA_SHA_256"]),
    ("ECC_NIST_EDWARDS25519", "SIGN_VERIFY", &["ED25519_PH_SHA_512", "ED25519_SHA_512"]),
    ("ML_DSA_44", "SIGN_VERIFY", &["ML_DSA_SHAKE_256"]),
    ("ML_DSA_65", "SIGN_VERIFY", &["ML_DSA_SHAKE_256"]),
    ("ML_DSA_87", "SIGN_VERIFY", &["ML_DSA_SHAKE_256"]),
    ("ML_KEM_512", "ENCAPSULATE_DECAPSULATE", &["ML_KEM"]),
    ("ML_KEM_768", "ENCAPSULATE_DECAPSULATE", &["ML_KEM"]),
    ("ML_KEM_1024", "ENCAPSULATE_DECAPSULATE", &["ML_KEM"]),
];

/// The combinations that are specific to China Regions, which also support most of the others.
const SPECS_AND_USAGES_IN_CHINA: &[(&str, &str, &[&str])] = &[
    ("SYMMETRIC_DEFAULT", "ENCRYPT_DECRYPT", &["SYMMETRIC_DEFAULT"]),
    ("SM2", "ENCRYPT_DECRYPT", &["SM2PKE"]),
    ("SM2", "SIGN_VERIFY", &["SM2DSA"]),
    ("SM2", "KEY_AGREEMENT", &["ECDH"]),
];

// The values of a key's `MultiRegion` property.
const SINGLE_REGION: bool = false;
const MULTI_REGION: bool = true;

const OAEP: &[&str] = &["RSAES_OAEP_SHA_1", "RSAES_OAEP_SHA_256"];
const RSASSA: &[&str] = &[
    "RSASSA_PKCS1_V1_5_SHA_256",
    "RSASSA_PKCS1_V1_5_SHA_384",
    "RSASSA_PKCS1_V1_5_SHA_512",
    "RSASSA_PSS_SHA_256",
    "RSASSA_PSS_SHA_384",
    "RSASSA_PSS_SHA_512",
];

/// Returns the algorithms in a key's metadata. The result is empty unless the list for the key's usage is the only list
/// that has entries.
fn listed_algorithms(key: &KeyMetadata) -> Vec<&str> {
    let algorithms_by_usage = [
        ("ENCRYPT_DECRYPT", as_strs(key.encryption_algorithms(), |a| a.as_str())),
        ("SIGN_VERIFY", as_strs(key.signing_algorithms(), |a| a.as_str())),
        ("GENERATE_VERIFY_MAC", as_strs(key.mac_algorithms(), |a| a.as_str())),
        ("KEY_AGREEMENT", as_strs(key.key_agreement_algorithms(), |a| a.as_str())),
        ("ENCAPSULATE_DECAPSULATE", as_strs(key.encapsulation_algorithms(), |a| a.as_str())),
    ];
    let usage = key.key_usage().unwrap().as_str();
    let mut lists = algorithms_by_usage.into_iter().filter(|(_, list)| !list.is_empty());
    match (lists.next(), lists.next()) {
        (Some((list_usage, list)), None) if list_usage == usage => list,
        _ => Vec::new(),
    }
}

fn as_strs<'a, T>(values: &'a [T], text: impl Fn(&'a T) -> &'a str) -> Vec<&'a str> {
    values.iter().map(text).collect()
}

/// Creates a key with the given spec and usage, checks its metadata and public key, and uses it.
async fn check_key_spec(account: &TestAccount, spec: &str, usage: &str, algorithms: &[&str], multi_region: bool) {
    let call = account.kms.create_key().key_spec(KeySpec::from(spec));
    let call = call.key_usage(KeyUsageType::from(usage));
    let call = call.multi_region(multi_region);
    let created = retry_on_timeout(async || call.clone().send().await).await;
    let created = created.key_metadata.unwrap();
    assert_eq!(listed_algorithms(&created), algorithms, "{spec} {usage}");
    assert_eq!(created.key_spec().unwrap().as_str(), spec);
    #[expect(deprecated, reason = "AWS KMS still returns this field")]
    let deprecated = created.customer_master_key_spec().unwrap().as_str();
    assert_eq!(deprecated, spec);
    assert_eq!(created.origin(), Some(&OriginType::AwsKms));
    assert_eq!(created.multi_region(), Some(multi_region));
    let has_versions = spec == "SYMMETRIC_DEFAULT";
    assert_eq!(created.current_key_material_id().is_some(), has_versions);
    let key = Key::from_metadata(&created);
    assert_eq!(account.describe(&key.id).await, created);

    let response = account.kms.get_public_key().key_id(&key.id).send().await;
    if spec == "SYMMETRIC_DEFAULT" || spec.starts_with("HMAC") {
        assert_api_error(response, "UnsupportedOperationException", "");
    } else {
        let response = response.unwrap();
        assert_eq!(response.key_id(), Some(&*key.arn));
        assert_eq!(response.key_spec(), created.key_spec());
        assert_eq!(response.key_usage(), created.key_usage());
        #[expect(deprecated, reason = "AWS KMS still returns this field")]
        let deprecated = response.customer_master_key_spec().unwrap().as_str();
        assert_eq!(deprecated, spec);
        assert_eq!(response.encryption_algorithms(), created.encryption_algorithms());
        assert_eq!(response.signing_algorithms(), created.signing_algorithms());
        assert_eq!(response.key_agreement_algorithms(), created.key_agreement_algorithms());
        assert_eq!(response.encapsulation_algorithms(), created.encapsulation_algorithms());
        // The public key starts with a DER SEQUENCE tag.
        assert_eq!(response.public_key().unwrap().as_ref()[0], 0x30);
    }
    match usage {
        "SIGN_VERIFY" => signing::check_signing_key(account, &key, spec, algorithms).await,
        "GENERATE_VERIFY_MAC" => macs::check_mac_key(account, &key, algorithms[0]).await,
        "KEY_AGREEMENT" => agreement::check_ecdh_key(account, &key, spec).await,
        "ENCAPSULATE_DECAPSULATE" => agreement::check_ml_kem_key(account, &key, spec).await,
        _ if spec == "SYMMETRIC_DEFAULT" => {
            let blob = account.ciphertext(&key.id).await;
            let decrypted = account.kms.decrypt().ciphertext_blob(blob).send().await;
            assert_eq!(decrypted.unwrap().plaintext(), Some(&Blob::new("secret")));
        }
        _ => asymmetric_encryption::check_encryption_key(account, &key, algorithms).await,
    }
}

/// Catches a key spec that cannot be created, is described wrongly, or does not support the operations of its usage.
#[tokio::test]
async fn every_key_spec_can_be_created_and_used() {
    let account = TestAccount::on_shared_dev("kinds").await;
    for (spec, usage, algorithms) in SPECS_AND_USAGES {
        check_key_spec(&account, spec, usage, algorithms, SINGLE_REGION).await;
        // Skip multi-Region RSA keys, because RSA key generation is slow.
        if !spec.starts_with("RSA") {
            check_key_spec(&account, spec, usage, algorithms, MULTI_REGION).await;
        }
    }
}

/// Catches a China Region that lacks SM2, or that supports ML-KEM.
#[tokio::test]
async fn china_regions_have_their_own_key_specs() {
    let dev = Dev::start(&["--ephemeral", "--nodes", "1", "--regions", "cn-north-1"]).await;
    let kms = keyrum_tests::sdk::client(&dev.ready.endpoint, "cn-north-1", "111122223333");
    let account = TestAccount { endpoint: dev.ready.endpoint.clone(), id: "111122223333".to_owned(), kms };
    for (spec, usage, algorithms) in SPECS_AND_USAGES_IN_CHINA {
        check_key_spec(&account, spec, usage, algorithms, SINGLE_REGION).await;
        check_key_spec(&account, spec, usage, algorithms, MULTI_REGION).await;
    }
    let created = account.new_key().await;
    assert!(created.arn.starts_with("arn:aws-cn:kms:cn-north-1:"), "{created:?}");
    let call = account.kms.create_key().key_spec(KeySpec::MlKem768);
    let call = call.key_usage(KeyUsageType::EncapsulateDecapsulate);
    let text = "KeySpec ML_KEM_768 is not supported in this Region";
    assert_api_error(call.send().await, "UnsupportedOperationException", text);
    let call = account.kms.generate_data_key_pair().key_id(&created.id);
    let call = call.key_pair_spec("ML_KEM_768".into());
    let text = "DataKeyPairSpec ML_KEM_768 is not supported in this Region";
    assert_api_error(call.send().await, "UnsupportedOperationException", text);
}

/// Catches a combination of spec, usage and origin that AWS KMS rejects but Keyrum accepts, or rejects with a different
/// error.
#[tokio::test]
async fn invalid_combinations_are_rejected() {
    let account = TestAccount::on_shared_dev("combinations").await;
    let specs = KeySpec::values();
    let usages = KeyUsageType::values();
    assert_eq!((specs.len(), usages.len()), (20, 5));
    for spec in specs {
        for usage in usages {
            let is_this_combination = |(s, u, _): &(&str, &str, _)| s == spec && u == usage;
            let call = account.kms.create_key().key_spec(KeySpec::from(*spec));
            let call = call.key_usage(KeyUsageType::from(*usage));
            // All but the first entry of this list are SM2 keys, which exist only in China Regions.
            if SPECS_AND_USAGES_IN_CHINA[1..].iter().any(is_this_combination) {
                let text = "KeySpec SM2 is not supported in this Region";
                assert_api_error(call.send().await, "UnsupportedOperationException", text);
            } else if !SPECS_AND_USAGES.iter().any(is_this_combination) {
                let text = format!("KeyUsage {usage} is not compatible with KeySpec {spec}");
                assert_api_error(call.send().await, "ValidationException", &text);
            } else if spec.starts_with("ML_") {
                let text = format!("KeySpec {spec} is not supported for Origin EXTERNAL");
                let call = call.origin(OriginType::External);
                assert_api_error(call.send().await, "ValidationException", &text);
            }
        }
        // Omit the key usage.
        let response = account.kms.create_key().key_spec(KeySpec::from(*spec)).send();
        if *spec != "SYMMETRIC_DEFAULT" {
            let text = "You must specify a KeyUsage value for all KMS keys except for symmetric \
                encryption keys.";
            assert_api_error(response.await, "ValidationException", text);
        }
    }
}

/// Catches a CreateKey request that is rejected only after an RSA key was generated for it. Only one key per core is
/// generated at a time, so such a request would wait behind those of other clients.
#[tokio::test]
async fn a_rejection_does_not_wait_for_rsa_key_generation() {
    /// A policy that locks the caller out, so that CreateKey rejects it.
    const POLICY: &str = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow",
        "Principal":{"AWS":"arn:aws:iam::999999999999:root"},"Action":"kms:*","Resource":"*"}]}"#;
    let dev = Dev::start(&["--ephemeral", "--nodes", "1", "--regions", FIRST_REGION]).await;
    let account = TestAccount::at(&dev.ready.endpoint, "primes");
    let call = account.kms.create_key().key_spec(KeySpec::Rsa2048);
    let call = call.key_usage(KeyUsageType::SignVerify);
    let cores = std::thread::available_parallelism().unwrap().get();
    let background_call = call.clone();
    // RSA key generation may exceed the request timeout, so some of these requests may fail.
    let load = BackgroundLoad::start(8 * cores, move || {
        let call = background_call.clone().send();
        async { call.await.is_ok() }
    });
    let load = load.await;
    let completed_before = load.median_completed_during(async || {
        let response = call.clone().policy(POLICY).send().await;
        let text = "The new key policy will not allow you to update the key policy in the future.";
        assert_api_error(response, "MalformedPolicyDocumentException", text);
    });
    let completed_before = completed_before.await;
    assert!(
        completed_before <= 2 * cores,
        "{completed_before} RSA keys were generated while the rejected request waited"
    );
}

/// Catches a public key that is unavailable while its key is disabled, or available while the key is pending deletion.
/// Also catches a disabled key that becomes usable after GetPublicKey.
#[tokio::test]
async fn get_public_key_works_for_disabled_keys() {
    let account = TestAccount::on_shared_dev("public keys").await;
    let key = account.new_key_with_spec(KeySpec::EccNistP256, KeyUsageType::SignVerify).await;
    let before = account.public_key(&key.id).await;
    account.kms.disable_key().key_id(&key.id).send().await.unwrap();
    assert_eq!(account.public_key(&key.arn).await, before);
    let call = signing::sign(&account, &key, "ECDSA_SHA_256", b"message");
    let text = format!("{} is disabled.", key.arn);
    assert_api_error(call.send().await, "DisabledException", &text);
    let call = account.kms.schedule_key_deletion().key_id(&key.id);
    call.send().await.unwrap();
    let response = account.kms.get_public_key().key_id(&key.id).send().await;
    let text = format!("{} is pending deletion.", key.arn);
    assert_api_error(response, "KMSInvalidStateException", &text);
    // The key state is checked before the key spec.
    let symmetric = account.new_key().await;
    let call = account.kms.schedule_key_deletion().key_id(&symmetric.id);
    call.send().await.unwrap();
    let response = account.kms.get_public_key().key_id(&symmetric.id).send().await;
    let text = format!("{} is pending deletion.", symmetric.arn);
    assert_api_error(response, "KMSInvalidStateException", &text);
}
