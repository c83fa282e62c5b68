//! LocalStack's special CreateKey tags, with which `keyrum dev` lets a caller choose the key's ID and material.

use std::process::Command;

use aws_sdk_kms::Client;
use aws_sdk_kms::operation::create_key::builders::CreateKeyFluentBuilder;
use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{KeySpec, KeyState, KeyUsageType, MacAlgorithmSpec, MultiRegionKeyType, SigningAlgorithmSpec};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION, assert_api_error};
use keyrum_tests::{Dev, keyrum, wait};

use crate::api::test_account::{TestAccount, tag};

const ID_TAG: &str = "_custom_id_";
const MATERIAL_TAG: &str = "_custom_key_material_";
const CUSTOM_ID: &str = "00000000-0000-0000-0000-000000000001";
const MULTI_REGION_ID: &str = "mrk-00000000000000000000000000000001";
const REPLICA_EXISTS: &str = "You can create only one replica of each primary key in each AWS Region.";

/// A P-256 private key in SEC 1 format, encoded in Base64.
const P256_PRIVATE_KEY: &str = "MHcCAQEEIMnOrUrXr8rwne7d8f01cfwmpS/w+K7jcyWmmeLDgWKaoAoGCCqGSM49AwEHoUQDQgAEYNMBBZ3h1ipuph1iO5k+yLvTs94UN71quXN3f0P/tprs2Fp2FEasM7m7XZ2xlDK3wcEAs1QEIoQjjwnhcptQ6A==";

/// Adds the tags for a custom key ID and custom key material, where these are given.
fn with_tags(mut call: CreateKeyFluentBuilder, id: Option<&str>, material: Option<&str>) -> CreateKeyFluentBuilder {
    if let Some(id) = id {
        call = call.tags(tag(ID_TAG, id));
    }
    if let Some(material) = material {
        call = call.tags(tag(MATERIAL_TAG, material));
    }
    call
}

async fn has_replicas(account: &TestAccount, key: &str) -> bool {
    !account.describe(key).await.multi_region_configuration.unwrap().replica_keys().is_empty()
}

/// Catches an ignored custom ID or material, material that can be read back as a tag, and a ciphertext that another
/// cluster with the same ID and material cannot decrypt.
#[tokio::test]
async fn tags_choose_id_and_material() {
    let material = STANDARD.encode([7; 32]);
    let mut blobs = Vec::new();
    // Create the same key in two separate clusters. The second must also decrypt the first one's ciphertext.
    for _ in 0..2 {
        let dev = Dev::start(&["--ephemeral", "--nodes", "1"]).await;
        let account = TestAccount::at(&dev.ready.endpoint, "custom tags");
        let call = account.kms.create_key().tags(tag("a", "b"));
        let created = with_tags(call, Some(CUSTOM_ID), Some(&material)).send().await;
        let key = created.unwrap().key_metadata.unwrap();
        assert_eq!(key.key_id(), CUSTOM_ID);
        assert_eq!(key.arn(), Some(account.arn(&format!("key/{CUSTOM_ID}")).as_str()));
        let tags = account.kms.list_resource_tags().key_id(CUSTOM_ID);
        let tags = tags.send().await.unwrap();
        let names: Vec<_> = tags.tags().iter().map(|tag| tag.tag_key()).collect();
        assert_eq!(names, [ID_TAG, "a"]);
        blobs.push(account.ciphertext(CUSTOM_ID).await);
        for blob in &blobs {
            let decrypted = account.kms.decrypt().ciphertext_blob(blob.clone());
            let decrypted = decrypted.send().await.unwrap().plaintext.unwrap();
            assert_eq!(decrypted.as_ref(), b"secret");
        }
        let again = with_tags(account.kms.create_key(), Some(CUSTOM_ID), None);
        let exists_message = format!(
            "The tag {ID_TAG} specifies the ID of a key that already exists: {}",
            account.arn(&format!("key/{CUSTOM_ID}"))
        );
        assert_api_error(again.send().await, "AlreadyExistsException", &exists_message);
    }
}

/// Catches custom material that is ignored for ECC or HMAC keys, and invalid tags that still create a key.
#[tokio::test]
async fn custom_material_works_for_ecc_and_hmac_keys() {
    let account = TestAccount::on_shared_dev("custom kinds").await;
    let create = || account.kms.create_key();
    let create_signing_key = create().key_spec(KeySpec::EccNistP256).key_usage(KeyUsageType::SignVerify);
    let created = with_tags(create_signing_key.clone(), None, Some(P256_PRIVATE_KEY)).send().await.unwrap();
    let ecc = created.key_metadata.unwrap();
    let public = account.public_key(ecc.key_id()).await;
    let document = STANDARD.decode(P256_PRIVATE_KEY).unwrap();
    // The private key's encoding ends with the two 32-byte coordinates of its public point.
    let point = &document[document.len() - 64..];
    assert!(public.as_ref().ends_with(point), "the public key does not belong to the custom private key");
    let sign = account.kms.sign().key_id(ecc.key_id());
    let sign = sign.signing_algorithm(SigningAlgorithmSpec::EcdsaSha256);
    sign.message(Blob::new("x")).send().await.unwrap();

    // Two HMAC keys with the same custom material compute the same MAC.
    let create_mac_key = create().key_spec(KeySpec::Hmac256).key_usage(KeyUsageType::GenerateVerifyMac);
    let secret = STANDARD.encode([0x0b; 32]);
    let mut macs_by_key = Vec::new();
    for _ in 0..2 {
        let created = with_tags(create_mac_key.clone(), None, Some(&secret)).send().await;
        let id = created.unwrap().key_metadata.unwrap().key_id;
        let mac = account.kms.generate_mac().key_id(id);
        let mac = mac.mac_algorithm(MacAlgorithmSpec::HmacSha256);
        let mac = mac.message(Blob::new("Hi There")).send().await.unwrap();
        macs_by_key.push(mac.mac.unwrap());
    }
    assert_eq!(macs_by_key[0], macs_by_key[1]);

    // Invalid tag values are rejected.
    let code = "ValidationException";
    let result = with_tags(create_signing_key, None, Some(&secret)).send().await;
    let message = format!(
        "The value of the tag {MATERIAL_TAG} is not valid key material for key spec ECC_NIST_P256. It has 32 \
         bytes, but must be an unencrypted private key on that curve in PKCS#8 or SEC 1 (DER)."
    );
    assert_api_error(result, code, &message);
    let result = with_tags(create(), Some("mine"), None).send().await;
    let message = format!("The tag {ID_TAG} must be a lower-case UUID, or mrk- followed by 32 hexadecimal digits.");
    assert_api_error(result, code, &message);
    let result = with_tags(create(), Some(MULTI_REGION_ID), None).send().await;
    let message = format!("The tag {ID_TAG} begins with mrk-, so MultiRegion must be true.");
    assert_api_error(result, code, &message);
}

/// Catches a replica that lacks the custom ID, and a replica that replaces an unrelated key with the same ID.
#[tokio::test]
async fn replicas_keep_the_custom_id() {
    let account = TestAccount::on_shared_dev("custom families").await;
    let second_region = account.client_in(SECOND_REGION);
    let material = STANDARD.encode([9; 32]);
    let call = account.kms.create_key().multi_region(true);
    let created = with_tags(call, Some(MULTI_REGION_ID), Some(&material)).send().await;
    assert_eq!(created.unwrap().key_metadata.unwrap().key_id(), MULTI_REGION_ID);
    let call = account.kms.replicate_key().key_id(MULTI_REGION_ID);
    call.replica_region(SECOND_REGION).send().await.unwrap();
    let enabled_replica = async || {
        let described = second_region.describe_key().key_id(MULTI_REGION_ID).send().await.ok()?;
        let key = described.key_metadata?;
        (key.key_state() == Some(&KeyState::Enabled)).then_some(key)
    };
    let replica = wait::until("replica", wait::LONG, enabled_replica).await;
    let family = replica.multi_region_configuration.unwrap();
    assert_eq!(family.multi_region_key_type(), Some(&MultiRegionKeyType::Replica));
    let blob = account.ciphertext(MULTI_REGION_ID).await;
    let decrypted = second_region.decrypt().ciphertext_blob(blob).send().await.unwrap();
    assert_eq!(decrypted.plaintext().unwrap().as_ref(), b"secret");

    // Create two unrelated primary keys with the same ID, one in each Region, and replicate the first.
    let duplicate_id = "mrk-00000000000000000000000000000002";
    for kms in [&account.kms, &second_region] {
        let call = kms.create_key().multi_region(true);
        with_tags(call, Some(duplicate_id), None).send().await.unwrap();
    }
    let call = account.kms.replicate_key().key_id(duplicate_id);
    assert_api_error(call.replica_region(SECOND_REGION).send().await, "AlreadyExistsException", REPLICA_EXISTS);
    assert!(!has_replicas(&account, duplicate_id).await);
    let described = second_region.describe_key().key_id(duplicate_id).send().await.unwrap();
    let family = described.key_metadata.unwrap().multi_region_configuration;
    assert_eq!(family.unwrap().multi_region_key_type(), Some(&MultiRegionKeyType::Primary));
}

/// Catches a ReplicateKey that succeeds although an unrelated key took the ID while the replica was on its way.
#[tokio::test]
async fn a_replica_and_a_new_key_cannot_both_get_an_id() {
    let dev = Dev::start(&["--ephemeral", "--nodes", "1"]).await;
    let account = TestAccount::at(&dev.ready.endpoint, "custom race");
    let second_region = account.client_in(SECOND_REGION);
    let create = |kms: &Client| with_tags(kms.create_key().multi_region(true), Some(MULTI_REGION_ID), None).send();
    create(&account.kms).await.unwrap();
    second_region.list_keys().send().await.unwrap();

    // Connect the Regions first. Under the delay, the handshake would outlast ReplicateKey's check of the other Region.
    let other = account.kms.create_key().multi_region(true).send().await.unwrap().key_metadata.unwrap().key_id;
    account.kms.replicate_key().key_id(other).replica_region(SECOND_REGION).send().await.unwrap();
    let delay = ["fault", "delay", "400ms", FIRST_REGION, SECOND_REGION, "--data"];
    assert!(Command::new(keyrum()).args(delay).arg(dev.ready.data()).output().unwrap().status.success());

    let is_listed = async || has_replicas(&account, MULTI_REGION_ID).await;
    let replicate = account.kms.replicate_key().key_id(MULTI_REGION_ID).replica_region(SECOND_REGION).send();
    let (replicated, created) = tokio::join!(replicate, async {
        wait::until_true("the replica in the roster", wait::LONG, &is_listed).await;
        create(&second_region).await
    });

    // On a busy machine, the replica can win.
    assert_ne!(replicated.is_ok(), created.is_ok());
    if created.is_ok() {
        assert_api_error(replicated, "AlreadyExistsException", REPLICA_EXISTS);
        wait::until_true("removal of the replica", wait::LONG, async || !is_listed().await).await;
    }
}

/// Catches a ReplicateKey or TagResource that stores CreateKey's material tag, or rejects it as too long.
#[tokio::test]
async fn only_create_key_uses_the_material_tag() {
    let account = TestAccount::on_shared_dev("custom tags again").await;
    let created = account.kms.create_key().multi_region(true).send().await.unwrap();
    let key = created.key_metadata.unwrap().key_id;
    let (material, other) = (tag(MATERIAL_TAG, &STANDARD.encode([7; 1200])), tag("a", "b"));

    let tag_resource = || account.kms.tag_resource().key_id(&key).tags(material.clone());
    tag_resource().send().await.unwrap();
    tag_resource().tags(other.clone()).send().await.unwrap();
    let replicate = account.kms.replicate_key().key_id(&key).replica_region(SECOND_REGION);
    let replicated = replicate.tags(material.clone()).tags(other.clone()).send().await.unwrap();

    let expected = [other];
    assert_eq!(replicated.replica_tags(), expected);
    for kms in [&account.kms, &account.client_in(SECOND_REGION)] {
        assert_eq!(kms.list_resource_tags().key_id(&key).send().await.unwrap().tags(), expected);
    }
}
