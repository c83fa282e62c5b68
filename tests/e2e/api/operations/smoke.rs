//! A smoke test that calls the operations on their success path and checks the fields of their responses, through the
//! endpoint and through each node.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_sdk_kms::primitives::{Blob, DateTime};
use aws_sdk_kms::types::{
    AlgorithmSpec, DataKeyPairSpec, DataKeySpec, EncryptionAlgorithmSpec, KeyManagerType, KeyMetadata, KeySpec,
    KeyState, KeyUsageType, MultiRegionKeyType, OriginType,
};
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION, retry_on_timeout};
use keyrum_tests::{Cluster, ClusterSpec, shared_dev};

use crate::api::test_account::{Key, TestAccount, tag};

fn is_recent(time: Option<&DateTime>) -> bool {
    #[expect(clippy::disallowed_methods, reason = "the nodes under test use the system clock too")]
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64();
    (time.expect("the response includes this date").as_secs_f64() - now).abs() < 60.0
}

fn check_metadata(account: &TestAccount, metadata: &KeyMetadata, region: &str) {
    let resource = format!("key/{}", metadata.key_id());
    assert_eq!(metadata.arn(), Some(crate::api::test_account::arn(region, &account.id, &resource).as_str()));
    assert_eq!(metadata.aws_account_id(), Some(account.id.as_str()));
    assert!(is_recent(metadata.creation_date()), "{metadata:?}");
    assert_eq!(metadata.key_usage(), Some(&KeyUsageType::EncryptDecrypt));
    assert_eq!(metadata.origin(), Some(&OriginType::AwsKms));
    assert_eq!(metadata.key_manager(), Some(&KeyManagerType::Customer));
    assert_eq!(metadata.key_spec(), Some(&KeySpec::SymmetricDefault));
    #[expect(deprecated, reason = "AWS KMS still returns this field")]
    let deprecated = metadata.customer_master_key_spec().map(|spec| spec.as_str());
    assert_eq!(deprecated, Some("SYMMETRIC_DEFAULT"));
    assert_eq!(metadata.encryption_algorithms(), [EncryptionAlgorithmSpec::SymmetricDefault]);
    assert!(metadata.signing_algorithms().is_empty() && metadata.mac_algorithms().is_empty());
    assert!(metadata.valid_to().is_none() && metadata.expiration_model().is_none());
    let material = metadata.current_key_material_id().expect("a key has material");
    assert!(material.len() == 64 && material.bytes().all(|b| b.is_ascii_hexdigit()), "{material}");
}

/// Checks key creation, listing, descriptions, disabling and enabling. Returns an enabled key for the other checks.
async fn check_keys(account: &TestAccount) -> Key {
    let kms = &account.kms;
    let created = kms.create_key().description("first").tags(tag("a", "1")).tags(tag("b", "")).send();
    let created = created.await.unwrap().key_metadata.unwrap();
    check_metadata(account, &created, FIRST_REGION);
    assert_eq!((created.description(), created.enabled()), (Some("first"), true));
    assert_eq!((created.key_state(), created.multi_region()), (Some(&KeyState::Enabled), Some(false)));
    assert!(created.multi_region_configuration().is_none() && created.deletion_date().is_none());
    let key = Key::from_metadata(&created);
    assert_eq!(account.describe(&key.id).await, created);

    let multi_region_key = kms.create_key().multi_region(true).send().await.unwrap().key_metadata.unwrap();
    check_metadata(account, &multi_region_key, FIRST_REGION);
    assert!(
        multi_region_key.key_id().starts_with("mrk-") && multi_region_key.key_id().len() == 36,
        "{multi_region_key:?}"
    );
    assert_eq!(multi_region_key.multi_region(), Some(true));
    let configuration = multi_region_key.multi_region_configuration().unwrap();
    assert_eq!(configuration.multi_region_key_type(), Some(&MultiRegionKeyType::Primary));
    let primary = configuration.primary_key().unwrap();
    assert_eq!((primary.arn(), primary.region()), (multi_region_key.arn(), Some(FIRST_REGION)));
    assert!(configuration.replica_keys().is_empty());

    let listed = kms.list_keys().send().await.unwrap();
    let mut ids: Vec<_> = listed.keys().iter().map(|entry| entry.key_id().unwrap()).collect();
    ids.sort_unstable();
    let mut expected = [key.id.as_str(), multi_region_key.key_id()];
    expected.sort_unstable();
    assert_eq!(ids, expected);
    assert!(listed.keys().iter().any(|entry| entry.key_arn() == Some(&key.arn)));
    assert!(!listed.truncated() && listed.next_marker().is_none());

    kms.update_key_description().key_id(&key.arn).description("second").send().await.unwrap();
    assert_eq!(account.describe(&key.id).await.description(), Some("second"));
    kms.disable_key().key_id(&key.id).send().await.unwrap();
    let disabled = account.describe(&key.id).await;
    assert_eq!((disabled.enabled(), disabled.key_state()), (false, Some(&KeyState::Disabled)));
    kms.enable_key().key_id(&key.arn).send().await.unwrap();
    assert_eq!(account.describe(&key.id).await.key_state(), Some(&KeyState::Enabled));
    key
}

async fn check_deletion(account: &TestAccount) {
    let (kms, key) = (&account.kms, account.new_key().await);
    let call = kms.schedule_key_deletion().key_id(&key.id).pending_window_in_days(7);
    let scheduled = call.send().await.unwrap();
    assert_eq!(scheduled.key_id(), Some(key.arn.as_str()));
    assert_eq!(scheduled.key_state(), Some(&KeyState::PendingDeletion));
    assert_eq!(scheduled.pending_window_in_days(), Some(7));
    let due = scheduled.deletion_date().unwrap();
    let week = Duration::from_secs(7 * 24 * 60 * 60);
    assert!(is_recent(Some(&DateTime::from_secs_f64(due.as_secs_f64() - week.as_secs_f64()))));
    let described = account.describe(&key.id).await;
    assert_eq!(described.key_state(), Some(&KeyState::PendingDeletion));
    assert_eq!((described.deletion_date(), described.enabled()), (Some(due), false));
    // Only a primary key that waits for the deletion of its replicas has this field.
    assert_eq!(described.pending_deletion_window_in_days(), None);

    let canceled = kms.cancel_key_deletion().key_id(&key.arn).send().await.unwrap();
    assert_eq!(canceled.key_id(), Some(key.arn.as_str()));
    let described = account.describe(&key.id).await;
    assert_eq!(described.key_state(), Some(&KeyState::Disabled));
    assert_eq!(described.deletion_date(), None);
    let scheduled = kms.schedule_key_deletion().key_id(&key.id).send().await.unwrap();
    assert_eq!(scheduled.pending_window_in_days(), Some(30));
}

async fn check_aliases(account: &TestAccount, key: &Key) {
    let (kms, other) = (&account.kms, account.new_key().await);
    kms.create_alias().alias_name("alias/walk").target_key_id(&key.id).send().await.unwrap();
    let list = kms.list_aliases().send().await.unwrap();
    let with_key = account.aliases_with_target(&list);
    let [alias] = &with_key[..] else { panic!("{list:?}") };
    assert_eq!(alias.alias_name(), Some("alias/walk"));
    assert_eq!(alias.alias_arn(), Some(account.arn("alias/walk").as_str()));
    assert_eq!(alias.target_key_id(), Some(key.id.as_str()));
    assert!(is_recent(alias.creation_date()) && is_recent(alias.last_updated_date()));
    assert!(!list.truncated() && list.next_marker().is_none());

    kms.update_alias().alias_name("alias/walk").target_key_id(&other.arn).send().await.unwrap();
    let aliases_of = async |id: &str| kms.list_aliases().key_id(id).send().await.unwrap();
    assert!(aliases_of(&key.id).await.aliases().is_empty());
    assert_eq!(aliases_of(&other.arn).await.aliases()[0].target_key_id(), Some(other.id.as_str()));
    assert_eq!(account.describe("alias/walk").await.key_id(), other.id);
    kms.delete_alias().alias_name("alias/walk").send().await.unwrap();
    assert!(aliases_of(&other.id).await.aliases().is_empty());
}

async fn check_tags(account: &TestAccount, key: &Key) {
    let kms = &account.kms;
    let list = async || {
        let response = kms.list_resource_tags().key_id(&key.id).send().await.unwrap();
        assert!(!response.truncated() && response.next_marker().is_none());
        let format_tag = |tag: &aws_sdk_kms::types::Tag| format!("{}={}", tag.tag_key(), tag.tag_value());
        let mut tags: Vec<_> = response.tags().iter().map(format_tag).collect();
        tags.sort();
        tags
    };
    assert_eq!(list().await, ["a=1", "b="]);
    let call = kms.tag_resource().key_id(&key.id).tags(tag("a", "2")).tags(tag("c", "3"));
    call.send().await.unwrap();
    assert_eq!(list().await, ["a=2", "b=", "c=3"]);
    let call = kms.untag_resource().key_id(&key.arn).tag_keys("a").tag_keys("absent");
    call.send().await.unwrap();
    assert_eq!(list().await, ["b=", "c=3"]);
}

/// Checks the key policy operations, and that rotation is disabled by default.
async fn check_policies(account: &TestAccount, key: &Key) {
    let kms = &account.kms;
    let names = kms.list_key_policies().key_id(&key.id).send().await.unwrap();
    assert_eq!(names.policy_names(), ["default"]);
    assert!(!names.truncated() && names.next_marker().is_none());
    let policy = kms.get_key_policy().key_id(&key.id).send().await.unwrap();
    assert_eq!(policy.policy_name(), Some("default"));
    let expected = crate::api::operations::policies::DEFAULT_POLICY.replace("ACCOUNT", &account.id);
    assert_eq!(policy.policy(), Some(expected.as_str()));
    let other = expected.replace("Enable IAM User Permissions", "Other");
    let call = kms.put_key_policy().key_id(&key.arn).policy_name("default").policy(&other);
    call.send().await.unwrap();
    let policy = kms.get_key_policy().key_id(&key.id).policy_name("default").send().await.unwrap();
    assert_eq!(policy.policy(), Some(other.as_str()));

    let rotation = kms.get_key_rotation_status().key_id(&key.id).send().await.unwrap();
    assert!(!rotation.key_rotation_enabled());
    assert_eq!(rotation.key_id(), Some(key.arn.as_str()));
    assert!(rotation.next_rotation_date().is_none() && rotation.rotation_period_in_days().is_none());
}

async fn check_cryptography(account: &TestAccount, key: &Key) {
    let (kms, other) = (&account.kms, account.new_key().await);
    let algorithm = EncryptionAlgorithmSpec::SymmetricDefault;
    let material = account.describe(&key.id).await.current_key_material_id;
    let plaintext = Blob::new("attack at dawn");
    let call = kms.encrypt().key_id(&key.id).plaintext(plaintext.clone());
    let encrypted = call.encryption_context("purpose", "walk").send().await.unwrap();
    assert_eq!(encrypted.key_id(), Some(key.arn.as_str()));
    assert_eq!(encrypted.encryption_algorithm(), Some(&algorithm));
    let blob = encrypted.ciphertext_blob.unwrap();
    let call = kms.decrypt().ciphertext_blob(blob.clone()).encryption_context("purpose", "walk");
    let decrypted = call.send().await.unwrap();
    assert_eq!(decrypted.plaintext(), Some(&plaintext));
    assert_eq!(decrypted.key_id(), Some(key.arn.as_str()));
    assert_eq!(decrypted.encryption_algorithm(), Some(&algorithm));
    assert_eq!(decrypted.key_material_id, material);
    assert!(decrypted.ciphertext_for_recipient().is_none());

    let call = kms.re_encrypt().ciphertext_blob(blob).source_encryption_context("purpose", "walk");
    let call = call.source_key_id(&key.id).destination_key_id(&other.id);
    let re_encrypted = call.destination_encryption_context("purpose", "moved").send().await.unwrap();
    assert_eq!(re_encrypted.source_key_id(), Some(key.arn.as_str()));
    assert_eq!(re_encrypted.key_id(), Some(other.arn.as_str()));
    assert_eq!(re_encrypted.source_encryption_algorithm(), Some(&algorithm));
    assert_eq!(re_encrypted.destination_encryption_algorithm(), Some(&algorithm));
    assert_eq!(re_encrypted.source_key_material_id, material);
    let other_material = account.describe(&other.id).await.current_key_material_id;
    assert_eq!(re_encrypted.destination_key_material_id, other_material);
    let call = kms.decrypt().ciphertext_blob(re_encrypted.ciphertext_blob.unwrap());
    let decrypted = call.encryption_context("purpose", "moved").send().await.unwrap();
    assert_eq!(decrypted.plaintext(), Some(&plaintext));

    let call = kms.generate_data_key().key_id(&key.id).key_spec(DataKeySpec::Aes256);
    let generated = call.send().await.unwrap();
    assert_eq!(generated.plaintext().unwrap().as_ref().len(), 32);
    assert_eq!(generated.key_id(), Some(key.arn.as_str()));
    assert_eq!(generated.key_material_id, material);
    let call = kms.decrypt().ciphertext_blob(generated.ciphertext_blob.clone().unwrap());
    assert_eq!(call.send().await.unwrap().plaintext, generated.plaintext);
    let call = kms.generate_data_key_without_plaintext().key_id(&key.id).number_of_bytes(17);
    let generated = call.send().await.unwrap();
    assert_eq!(generated.key_id(), Some(key.arn.as_str()));
    assert_eq!(generated.key_material_id, material);
    let call = kms.decrypt().ciphertext_blob(generated.ciphertext_blob.unwrap());
    assert_eq!(call.send().await.unwrap().plaintext().unwrap().as_ref().len(), 17);

    let random = kms.generate_random().number_of_bytes(1024).send().await.unwrap();
    assert_eq!(random.plaintext().unwrap().as_ref().len(), 1024);
}

/// Checks each operation on asymmetric, HMAC and ML-KEM keys with one key spec, and data key pairs. The `key_specs`
/// module covers the other specs.
async fn check_other_key_specs(account: &TestAccount, key: &Key) {
    let kms = &account.kms;
    let signing_key = account.new_key_with_spec("ECC_NIST_EDWARDS25519".into(), KeyUsageType::SignVerify).await;
    crate::api::operations::signing::check_signing_key(
        account,
        &signing_key,
        "ECC_NIST_EDWARDS25519",
        &["ED25519_SHA_512"],
    )
    .await;
    let mac_key = account.new_key_with_spec("HMAC_384".into(), KeyUsageType::GenerateVerifyMac).await;
    crate::api::operations::macs::check_mac_key(account, &mac_key, "HMAC_SHA_384").await;
    let agreement_key = account.new_key_with_spec("ECC_NIST_P256".into(), KeyUsageType::KeyAgreement).await;
    crate::api::operations::agreement::check_ecdh_key(account, &agreement_key, "ECC_NIST_P256").await;
    let kem_key = account.new_key_with_spec("ML_KEM_768".into(), KeyUsageType::EncapsulateDecapsulate).await;
    crate::api::operations::agreement::check_ml_kem_key(account, &kem_key, "ML_KEM_768").await;
    let rsa_key = account.new_key_with_spec("RSA_2048".into(), KeyUsageType::EncryptDecrypt).await;
    crate::api::operations::asymmetric_encryption::check_encryption_key(account, &rsa_key, &["RSAES_OAEP_SHA_256"])
        .await;

    let material = account.describe(&key.id).await.current_key_material_id;
    let call = kms.generate_data_key_pair().key_id(&key.id);
    let call = call.key_pair_spec(DataKeyPairSpec::Rsa2048);
    let generated = retry_on_timeout(async || call.clone().send().await).await;
    assert_eq!(generated.key_id(), Some(key.arn.as_str()));
    assert_eq!(generated.key_pair_spec(), Some(&DataKeyPairSpec::Rsa2048));
    assert_eq!(generated.key_material_id, material);
    let blob = generated.private_key_ciphertext_blob.unwrap();
    let decrypted = kms.decrypt().ciphertext_blob(blob).send().await.unwrap();
    assert_eq!(decrypted.plaintext, generated.private_key_plaintext);
    let call = kms.generate_data_key_pair_without_plaintext();
    let call = call.key_id(&key.id).key_pair_spec(DataKeyPairSpec::EccNistP521);
    let generated = call.send().await.unwrap();
    assert_eq!(generated.key_id(), Some(key.arn.as_str()));
    assert!(generated.public_key().is_some() && generated.private_key_ciphertext_blob().is_some());

    // GetKeyLastUsage reports the last of these operations for each key.
    for (key, operation) in [
        (&signing_key, "Verify"),
        (&mac_key, "VerifyMac"),
        (&agreement_key, "DeriveSharedSecret"),
        (&kem_key, "Decapsulate"),
        (&rsa_key, "Decrypt"),
        (key, "GenerateDataKeyPairWithoutPlaintext"),
    ] {
        // The node that served the request commits the use to the log asynchronously.
        let description = format!("record of {operation} as the last use");
        keyrum_tests::wait::until_true(&description, keyrum_tests::wait::LONG, async || {
            let used = kms.get_key_last_usage().key_id(&key.id).send().await;
            let used = used.unwrap().key_last_usage.unwrap();
            used.operation().map(|last_operation| last_operation.as_str()) == Some(operation)
        })
        .await;
    }
}

async fn check_rotation(account: &TestAccount) {
    let (kms, key) = (&account.kms, account.new_key().await);
    let blob = account.ciphertext(&key.id).await;
    let call = kms.enable_key_rotation().key_id(&key.arn);
    call.rotation_period_in_days(90).send().await.unwrap();
    let call = kms.rotate_key_on_demand().key_id(&key.arn);
    let rotated = call.send().await.unwrap();
    assert_eq!(rotated.key_id(), Some(key.arn.as_str()));
    let call = kms.get_key_rotation_status().key_id(&key.arn);
    let status = call.send().await.unwrap();
    assert!(status.key_rotation_enabled() && status.next_rotation_date().is_some());
    assert_eq!(status.rotation_period_in_days(), Some(90));
    let call = kms.disable_key_rotation().key_id(&key.arn);
    call.send().await.unwrap();
    let call = kms.list_key_rotations().key_id(&key.arn);
    let listed = call.send().await.unwrap();
    let material = account.describe(&key.id).await.current_key_material_id;
    assert_eq!(listed.rotations().len(), 1);
    assert_eq!(listed.rotations()[0].key_material_id, material);
    let decrypted = kms.decrypt().ciphertext_blob(blob).send().await.unwrap();
    assert_ne!(decrypted.key_material_id, material);
}

async fn check_all_operations(account: &TestAccount) {
    let key = check_keys(account).await;
    check_deletion(account).await;
    check_aliases(account, &key).await;
    check_tags(account, &key).await;
    check_policies(account, &key).await;
    check_cryptography(account, &key).await;
    check_other_key_specs(account, &key).await;
    check_rotation(account).await;

    // Import parameters are not available for a key whose origin is AWS_KMS.
    let call = account.kms.get_parameters_for_import().key_id(&key.id);
    let call = call.wrapping_algorithm(AlgorithmSpec::RsaesOaepSha256);
    let call = call.wrapping_key_spec(aws_sdk_kms::types::WrappingKeySpec::Rsa2048);
    let error = call.send().await.unwrap_err().into_service_error();
    assert!(error.is_unsupported_operation_exception(), "{error:?}");
}

/// Catches an operation that fails or a response that lacks a field, with all nodes in one process.
#[tokio::test]
async fn every_operation_works_in_dev() {
    let ready = shared_dev().await;
    check_all_operations(&TestAccount::at(&ready.endpoint, "every operation, endpoint")).await;
    // Every node accepts every request, even if it is not the leader.
    for node in &ready.regions[FIRST_REGION].nodes {
        check_all_operations(&TestAccount::at(&node.api, &format!("every operation, node {}", node.id))).await;
    }
}

/// Catches an operation that fails or a response that lacks a field, when the nodes and the endpoint are separate
/// processes.
#[tokio::test]
async fn every_operation_works_in_processes() {
    let spec = ClusterSpec { regions: vec![(FIRST_REGION, 3), (SECOND_REGION, 3)], ..ClusterSpec::one_region(3) };
    let cluster = Cluster::up(&spec).await;
    check_all_operations(&TestAccount::at(cluster.endpoint(), "every operation, endpoint")).await;
    for node in &cluster.ready().regions[FIRST_REGION].nodes {
        check_all_operations(&TestAccount::at(&node.api, &format!("every operation, node {}", node.id))).await;
    }
    // The other Region is behind the same endpoint, but has none of these keys.
    let account = TestAccount::at(cluster.endpoint(), "every operation, endpoint");
    let second_region = account.client_in(SECOND_REGION);
    assert!(second_region.list_keys().send().await.unwrap().keys().is_empty());
    let created = second_region.create_key().send().await.unwrap().key_metadata.unwrap();
    check_metadata(&account, &created, SECOND_REGION);
}
