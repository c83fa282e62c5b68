//! Imported key material. The tests wrap material with a different library than the server's. The key pairs and
//! signatures were generated with `openssl` (`crates/crypto/golden/openssl.sh`).

use std::time::{Duration, SystemTime};

use aws_sdk_kms::operation::get_parameters_for_import::GetParametersForImportOutput;
use aws_sdk_kms::operation::import_key_material::builders::ImportKeyMaterialFluentBuilder;
use aws_sdk_kms::primitives::{Blob, DateTime};
use aws_sdk_kms::types::{
    AlgorithmSpec, ExpirationModelType, ImportState, ImportType, IncludeKeyMaterial, KeyMaterialState, KeyMetadata,
    KeySpec, KeyState, KeyUsageType, OriginType, RotationsListEntry, WrappingKeySpec,
};
use keyrum_tests::Dev;
use keyrum_tests::import::{openssl_fixture, wrap};
use keyrum_tests::sdk::assert_api_error;
use ring::hmac;

use crate::api::clock::advance_clock;
use crate::api::test_account::{Key, TestAccount};

const VALIDATION: &str = "ValidationException";
const INVALID_STATE: &str = "KMSInvalidStateException";

const OAEP: &str = "RSAES_OAEP_SHA_256";
const HOUR_SECONDS: u64 = 3600;

impl TestAccount {
    /// Creates a key with origin EXTERNAL, and checks that it is pending import.
    pub(crate) async fn new_external_key(&self, spec: &str, usage: &str) -> Key {
        let call = self.kms.create_key().origin(OriginType::External);
        let call = call.key_spec(KeySpec::from(spec));
        let call = call.key_usage(KeyUsageType::from(usage));
        let created = call.send().await.unwrap().key_metadata.unwrap();
        assert_eq!(created.key_state(), Some(&KeyState::PendingImport));
        assert!(!created.enabled() && created.current_key_material_id().is_none());
        assert_eq!(created.expiration_model(), None);
        Key::from_metadata(&created)
    }

    async fn new_external_symmetric_key(&self) -> Key {
        self.new_external_key("SYMMETRIC_DEFAULT", "ENCRYPT_DECRYPT").await
    }

    pub(crate) async fn import_parameters(
        &self,
        key: &Key,
        algorithm: &str,
        spec: &str,
    ) -> GetParametersForImportOutput {
        let call = self.kms.get_parameters_for_import().key_id(&key.id);
        let call = call.wrapping_algorithm(AlgorithmSpec::from(algorithm));
        let call = call.wrapping_key_spec(WrappingKeySpec::from(spec));
        let response = call.send().await.unwrap();
        assert_eq!(response.key_id(), Some(key.arn.as_str()));
        response
    }

    /// Fetches new import parameters and returns an unsent request to import material that never expires.
    pub(crate) async fn import_request(&self, key: &Key, material: &[u8]) -> ImportKeyMaterialFluentBuilder {
        let parameters = self.import_parameters(key, OAEP, "RSA_2048").await;
        self.import_request_with(key, &parameters, OAEP, material)
    }

    /// Wraps `material` for `parameters` and returns an unsent request to import it without an expiration date.
    pub(crate) fn import_request_with(
        &self,
        key: &Key,
        parameters: &GetParametersForImportOutput,
        algorithm: &str,
        material: &[u8],
    ) -> ImportKeyMaterialFluentBuilder {
        let public = parameters.public_key().unwrap().as_ref();
        let wrapped = wrap(algorithm, public, material);
        let call = self.kms.import_key_material().key_id(&key.id);
        call.import_token(parameters.import_token().unwrap().clone())
            .encrypted_key_material(Blob::new(wrapped))
            .expiration_model(ExpirationModelType::KeyMaterialDoesNotExpire)
    }

    async fn material_versions(&self, key: &Key) -> Vec<RotationsListEntry> {
        let call = self.kms.list_key_rotations().key_id(&key.id);
        let call = call.include_key_material(IncludeKeyMaterial::AllKeyMaterial);
        call.send().await.unwrap().rotations.unwrap()
    }

    async fn can_decrypt(&self, blob: &Blob) -> bool {
        let call = self.kms.decrypt().ciphertext_blob(blob.clone());
        let response = call.send().await;
        response.is_ok_and(|response| response.plaintext().unwrap().as_ref() == b"secret")
    }
}

/// Sends an import request that must succeed, and returns the key material ID.
async fn send_import(call: ImportKeyMaterialFluentBuilder) -> String {
    let response = call.send().await.unwrap();
    assert!(response.key_id().unwrap().starts_with("arn:"));
    response.key_material_id.unwrap()
}

#[expect(clippy::disallowed_methods, reason = "the nodes under test use the system clock too")]
fn seconds_from_now(seconds: u64) -> DateTime {
    (SystemTime::now() + Duration::from_secs(seconds)).into()
}

/// Returns the key's expiration model, and whether the key has a `ValidTo` date.
fn expiration(key: &KeyMetadata) -> (Option<&str>, bool) {
    let model = key.expiration_model().map(|model| model.as_str());
    (model, key.valid_to().is_some())
}

/// Catches material that is rejected or misread, for any key spec and wrapping algorithm. MACs, public keys and
/// signatures are compared with those of an independent implementation.
#[tokio::test]
async fn material_of_every_key_spec_can_be_imported() {
    let account = TestAccount::on_shared_dev("import of every kind").await;
    let wrapping_algorithms =
        ["RSAES_OAEP_SHA_256", "RSAES_OAEP_SHA_1", "RSA_AES_KEY_WRAP_SHA_256", "RSA_AES_KEY_WRAP_SHA_1"];
    let secret: Vec<u8> = (0..64).collect();
    // Symmetric and HMAC keys, which support only the two RSAES_OAEP wrapping algorithms.
    for (index, algorithm) in wrapping_algorithms[..2].iter().enumerate() {
        let spec = ["RSA_3072", "RSA_4096"][index];
        let key = account.new_external_symmetric_key().await;
        let parameters = account.import_parameters(&key, algorithm, spec).await;
        send_import(account.import_request_with(&key, &parameters, algorithm, &secret[..32])).await;
        let blob = account.ciphertext(&key.id).await;
        assert!(account.can_decrypt(&blob).await);
        for (bits, bytes) in [("256", 32), ("512", 64)] {
            let key = account.new_external_key(&format!("HMAC_{bits}"), "GENERATE_VERIFY_MAC").await;
            let parameters = account.import_parameters(&key, algorithm, "RSA_2048").await;
            let import = account.import_request_with(&key, &parameters, algorithm, &secret[..bytes]);
            let response = import.send().await.unwrap();
            assert_eq!(response.key_material_id(), None);
            let mac = account.kms.generate_mac().key_id(&key.id);
            let mac = mac.message(Blob::new("message"));
            let mac = mac.mac_algorithm(format!("HMAC_SHA_{bits}").as_str().into());
            let mac = mac.send().await.unwrap().mac.unwrap();
            let hash = match bits {
                "256" => hmac::HMAC_SHA256,
                _ => hmac::HMAC_SHA512,
            };
            let expected = hmac::sign(&hmac::Key::new(hash, &secret[..bytes]), b"message");
            assert_eq!(mac.as_ref(), expected.as_ref(), "{bits} {algorithm}");
        }
    }
    // Asymmetric keys. Columns: the fixtures' name, key spec, key usage, the range of `wrapping_algorithms` to test,
    // signing algorithm and signature file.
    for (name, spec, usage, wrapping_range, algorithm, signature) in [
        ("rsa2048", "RSA_2048", "SIGN_VERIFY", 2..4, "RSASSA_PSS_SHA_256", "rsa2048-pss-256.sig"),
        ("rsa3072", "RSA_3072", "SIGN_VERIFY", 2..3, "RSASSA_PKCS1_V1_5_SHA_384", "rsa3072-pkcs1-384.sig"),
        ("rsa4096", "RSA_4096", "SIGN_VERIFY", 3..4, "RSASSA_PSS_SHA_512", "rsa4096-pss-512.sig"),
        ("p256", "ECC_NIST_P256", "SIGN_VERIFY", 0..4, "ECDSA_SHA_256", "p256.sig"),
        ("p384", "ECC_NIST_P384", "SIGN_VERIFY", 1..3, "ECDSA_SHA_384", "p384.sig"),
        ("p521", "ECC_NIST_P521", "SIGN_VERIFY", 2..3, "ECDSA_SHA_512", "p521.sig"),
        ("p256k1", "ECC_SECG_P256K1", "SIGN_VERIFY", 0..1, "ECDSA_SHA_256", "p256k1.sig"),
        ("ed25519", "ECC_NIST_EDWARDS25519", "SIGN_VERIFY", 3..4, "ED25519_SHA_512", "ed25519.sig"),
    ] {
        for wrapping in &wrapping_algorithms[wrapping_range] {
            let key = account.new_external_key(spec, usage).await;
            let parameters = account.import_parameters(&key, wrapping, "RSA_2048").await;
            let private = openssl_fixture(&format!("{name}.pkcs8"));
            let import = account.import_request_with(&key, &parameters, wrapping, &private);
            import.send().await.unwrap_or_else(|error| panic!("{name} {wrapping}: {error:?}"));
            let public = account.public_key(&key.id).await;
            assert_eq!(public.as_ref(), openssl_fixture(&format!("{name}.spki")), "{name} {wrapping}");
            let verify = account.kms.verify().key_id(&key.id);
            let verify = verify.message(Blob::new(openssl_fixture("message")));
            let verify = verify.signature(Blob::new(openssl_fixture(signature)));
            let verified = verify.signing_algorithm(algorithm.into()).send().await;
            assert!(verified.unwrap().signature_valid(), "{name} {wrapping}");
        }
    }
}

/// Catches imported material that is listed, used, deleted or reimported differently than in AWS KMS. The test follows
/// one key through its lifecycle.
#[tokio::test]
async fn the_lifecycle_of_imported_material_matches_aws() {
    let account = TestAccount::on_shared_dev("the life of imports").await;
    let key = account.new_external_symmetric_key().await;
    let nothing_pending = format!("No available key material pending rotation for the key: {}.", key.arn);
    let pending_import = format!("{} is pending import.", key.arn);
    let rotate = || account.kms.rotate_key_on_demand().key_id(&key.id).send();
    let encrypt = || account.kms.encrypt().key_id(&key.id).plaintext(Blob::new("x")).send();
    let delete = |id: Option<&str>| {
        let call = account.kms.delete_imported_key_material().key_id(&key.id);
        call.set_key_material_id(id.map(str::to_owned)).send()
    };
    // Before the first import, the key is unusable and there is no material to delete.
    assert!(account.material_versions(&key).await.is_empty());
    assert_api_error(encrypt().await, INVALID_STATE, &pending_import);
    let deleted = delete(None).await.unwrap();
    assert_eq!((deleted.key_id(), deleted.key_material_id()), (Some(key.arn.as_str()), None));

    // The first import enables the key.
    let first_material = account.import_request(&key, &[1; 32]).await.key_material_description("the first");
    let first_material = send_import(first_material).await;
    let described = account.describe(&key.id).await;
    assert_eq!(described.current_key_material_id(), Some(first_material.as_str()));
    assert_eq!(expiration(&described), (Some("KEY_MATERIAL_DOES_NOT_EXPIRE"), false));
    assert!(described.enabled());
    assert_api_error(rotate().await, INVALID_STATE, &nothing_pending);
    let old_ciphertext = account.ciphertext(&key.id).await;

    // The same material can be reimported at any time and with any wrapping algorithm. Other material is rejected.
    let expected = format!("Imported key material does not have the expected identifier ({first_material}).");
    let again = account.import_parameters(&key, "RSAES_OAEP_SHA_1", "RSA_3072").await;
    let again = account.import_request_with(&key, &again, "RSAES_OAEP_SHA_1", &[1; 32]);
    assert_eq!(send_import(again.import_type(ImportType::ExistingKeyMaterial)).await, first_material);
    let other = account.import_request(&key, &[2; 32]).await;
    assert_api_error(other.send().await, "IncorrectKeyMaterialException", &expected);
    let with_material_id = account.import_request(&key, &[2; 32]).await.key_material_id(&first_material);
    assert_api_error(with_material_id.send().await, "IncorrectKeyMaterialException", &expected);
    let new = account.import_request(&key, &[1; 32]).await.import_type(ImportType::NewKeyMaterial);
    let associated = format!(
        "Key material (id: {first_material}) being imported as NEW_KEY_MATERIAL is already associated with KMS \
         key {}.",
        key.arn
    );
    assert_api_error(new.send().await, "IncorrectKeyMaterialException", &associated);

    // A second version stays pending until an on-demand rotation makes it current.
    let second_material = account.import_request(&key, &[2; 32]).await.import_type(ImportType::NewKeyMaterial);
    let second_material = send_import(
        second_material.expiration_model(ExpirationModelType::KeyMaterialExpires).valid_to(seconds_from_now(3600)),
    )
    .await;
    let third_material = account.import_request(&key, &[3; 32]).await.import_type(ImportType::NewKeyMaterial);
    let response = third_material.send().await.unwrap_err().into_service_error();
    let message = response.meta().message().unwrap().to_owned();
    assert!(
        message.ends_with(&format!(
            ") cannot be imported into KMS key {}, because another key material (id: {second_material}) is pending \
         rotation.",
            key.arn
        )),
        "{message}"
    );
    let versions = account.material_versions(&key).await;
    let listed: Vec<_> = versions
        .iter()
        .map(|version| {
            (version.key_material_id().unwrap(), version.key_material_state().unwrap(), version.import_state().unwrap())
        })
        .collect();
    let imported = &ImportState::Imported;
    assert_eq!(
        listed,
        [
            (&*first_material, &KeyMaterialState::Current, imported),
            (&*second_material, &KeyMaterialState::PendingRotation, imported)
        ]
    );
    assert_eq!(versions[0].key_material_description(), Some("the first"));
    assert_eq!(versions[1].expiration_model(), Some(&ExpirationModelType::KeyMaterialExpires));
    assert!(versions[1].valid_to().is_some() && versions[1].rotation_date().is_none());
    assert_eq!(account.describe(&key.id).await.valid_to(), None);
    // After the rotation, the second version is current and both versions decrypt.
    assert_eq!(rotate().await.unwrap().key_id(), Some(key.arn.as_str()));
    let described = account.describe(&key.id).await;
    assert_eq!(described.current_key_material_id(), Some(second_material.as_str()));
    assert_eq!(expiration(&described), (Some("KEY_MATERIAL_EXPIRES"), true));
    let new_ciphertext = account.ciphertext(&key.id).await;
    assert!(account.can_decrypt(&old_ciphertext).await && account.can_decrypt(&new_ciphertext).await);
    let status = account.kms.get_key_rotation_status().key_id(&key.id).send().await.unwrap();
    assert!(!status.key_rotation_enabled());

    // The key is usable only while both versions are imported.
    let deleted = delete(Some(&first_material)).await.unwrap();
    assert_eq!(deleted.key_material_id(), Some(first_material.as_str()));
    assert_eq!(delete(Some(&first_material)).await.unwrap().key_material_id(), Some(first_material.as_str()));
    let described = account.describe(&key.id).await;
    assert_eq!(described.key_state(), Some(&KeyState::PendingImport));
    assert_eq!(expiration(&described), (None, false));
    assert_eq!(described.current_key_material_id(), Some(second_material.as_str()));
    assert_api_error(encrypt().await, INVALID_STATE, &pending_import);
    assert!(!account.can_decrypt(&new_ciphertext).await);
    let deleted_version = &account.material_versions(&key).await[0];
    assert_eq!(deleted_version.import_state(), Some(&ImportState::PendingImport));
    assert_eq!(
        (deleted_version.expiration_model(), deleted_version.key_material_description()),
        (None, Some("the first"))
    );
    // Without a material ID, the current version is deleted. Reimporting both versions restores the key.
    let current = delete(None).await.unwrap();
    assert_eq!(current.key_material_id(), Some(second_material.as_str()));
    send_import(account.import_request(&key, &[1; 32]).await.key_material_id(&first_material)).await;
    assert_eq!(account.describe(&key.id).await.key_state(), Some(&KeyState::PendingImport));
    send_import(account.import_request(&key, &[2; 32]).await).await;
    assert!(account.can_decrypt(&old_ciphertext).await && account.can_decrypt(&new_ciphertext).await);
    let unknown_id = "f".repeat(64);
    let text = format!("Key material (id: {unknown_id}) has never been imported into KMS key {}.", key.arn);
    assert_api_error(delete(Some(&unknown_id)).await, VALIDATION, &text);

    // An import enables a disabled key. A key that is pending deletion rejects imports.
    account.kms.disable_key().key_id(&key.id).send().await.unwrap();
    send_import(account.import_request(&key, &[1; 32]).await).await;
    assert!(account.describe(&key.id).await.enabled());
    let late = account.import_request(&key, &[1; 32]).await;
    account.kms.schedule_key_deletion().key_id(&key.id).send().await.unwrap();
    let pending_deletion = format!("{} is pending deletion.", key.arn);
    assert_api_error(late.send().await, INVALID_STATE, &pending_deletion);
    delete(None).await.unwrap();
    let described = account.describe(&key.id).await;
    assert_eq!(described.key_state(), Some(&KeyState::PendingDeletion));
    account.kms.cancel_key_deletion().key_id(&key.id).send().await.unwrap();
    assert_eq!(account.describe(&key.id).await.key_state(), Some(&KeyState::PendingImport));
}

/// Catches material that expires late or early, an import token that is accepted after 24 hours, and material that is
/// pending rotation and is dropped when it expires.
#[tokio::test]
async fn material_and_tokens_expire() {
    let dev = Dev::start(&["--ephemeral"]).await;
    let account = TestAccount::at(&dev.ready.endpoint, "expiry");
    let key = account.new_external_symmetric_key().await;
    let parameters = account.import_parameters(&key, OAEP, "RSA_2048").await;
    let import = |bytes: &[u8], seconds| {
        account
            .import_request_with(&key, &parameters, OAEP, bytes)
            .expiration_model(ExpirationModelType::KeyMaterialExpires)
            .valid_to(seconds_from_now(seconds))
    };
    // The current material expires after an hour, and the material that is pending rotation after half an hour.
    send_import(import(&[1; 32], HOUR_SECONDS)).await;
    let blob = account.ciphertext(&key.id).await;
    send_import(import(&[2; 32], HOUR_SECONDS / 2).import_type(ImportType::NewKeyMaterial)).await;
    assert!(advance_clock(&dev, "55m").status.success());
    assert!(account.can_decrypt(&blob).await);
    assert!(advance_clock(&dev, "6m").status.success());
    let described = account.describe(&key.id).await;
    assert_eq!(described.key_state(), Some(&KeyState::PendingImport));
    assert!(!account.can_decrypt(&blob).await);
    // ListKeyRotations still shows the expired material as imported.
    let expired = &account.material_versions(&key).await[0];
    assert_eq!(expired.import_state(), Some(&ImportState::Imported));
    assert_eq!(expired.expiration_model(), Some(&ExpirationModelType::KeyMaterialExpires));
    assert!(expired.valid_to().is_some());
    // A reimport restores the key. Rotating to the expired second material makes it unusable again.
    send_import(import(&[1; 32], 10 * HOUR_SECONDS)).await;
    assert!(account.can_decrypt(&blob).await);
    let versions = account.material_versions(&key).await;
    assert_eq!(versions[1].import_state(), Some(&ImportState::Imported));
    account.kms.rotate_key_on_demand().key_id(&key.id).send().await.unwrap();
    let described = account.describe(&key.id).await;
    assert_eq!(described.key_state(), Some(&KeyState::PendingImport));

    // The import token is accepted at an age of 23 hours and 1 minute, but not at 24 hours and 2 minutes.
    let valid_to = parameters.parameters_valid_to().unwrap().as_secs_f64();
    assert!(advance_clock(&dev, "22h").status.success());
    send_import(import(&[2; 32], 240 * HOUR_SECONDS)).await;
    assert!(advance_clock(&dev, "61m").status.success());
    let late = import(&[2; 32], 240 * HOUR_SECONDS).send().await;
    assert_api_error(late, "ExpiredImportTokenException", "");
    // New parameters expire that much later than the first ones, with a tolerance of ten minutes.
    let later = account.import_parameters(&key, OAEP, "RSA_2048").await;
    let seconds_later = later.parameters_valid_to().unwrap().as_secs_f64() - valid_to;
    assert!((seconds_later - 24.0 * 3600.0 - 120.0).abs() < 600.0, "{seconds_later}");
}

/// Catches an accepted import token that is corrupted or belongs to another key, and a token that a newer one
/// invalidates. Also catches accepted bytes that are not valid material or were wrapped with another public key.
#[tokio::test]
async fn mismatched_tokens_and_material_are_rejected() {
    let account = TestAccount::on_shared_dev("import tokens").await;
    let (key, other) = (account.new_external_symmetric_key().await, account.new_external_symmetric_key().await);
    let older = account.import_parameters(&key, OAEP, "RSA_2048").await;
    let newer = account.import_parameters(&key, OAEP, "RSA_2048").await;
    assert_ne!(older.public_key(), newer.public_key());
    let wrong_key = account.import_request_with(&other, &older, OAEP, &[1; 32]);
    assert_api_error(wrong_key.send().await, "InvalidImportTokenException", "");
    let mut corrupted = older.import_token().unwrap().clone().into_inner();
    corrupted[100] ^= 1;
    let corrupted = account.import_request_with(&key, &older, OAEP, &[1; 32]).import_token(Blob::new(corrupted));
    assert_api_error(corrupted.send().await, "InvalidImportTokenException", "");
    // The material is wrapped with the newer public key, but sent with the older token.
    let wrapped = account.import_request_with(&key, &newer, OAEP, &[1; 32]);
    let mixed = wrapped.import_token(older.import_token().unwrap().clone());
    assert_api_error(mixed.send().await, "InvalidCiphertextException", "");
    for bytes in [&[1; 31][..], &[1; 33]] {
        let import = account.import_request_with(&key, &older, OAEP, bytes);
        assert_api_error(import.send().await, "InvalidCiphertextException", "");
    }
    let ecc_key = account.new_external_key("ECC_NIST_P256", "SIGN_VERIFY").await;
    let garbage = account.import_request(&ecc_key, b"no key").await;
    assert_api_error(garbage.send().await, "InvalidCiphertextException", "");
    // Both tokens are still valid.
    let id = send_import(account.import_request_with(&key, &newer, OAEP, &[1; 32])).await;
    assert_eq!(send_import(account.import_request_with(&key, &older, OAEP, &[1; 32])).await, id);
    // The material ID depends on the key as well as on the material.
    assert_ne!(send_import(account.import_request(&other, &[1; 32]).await).await, id);
}

/// Catches an invalid parameter combination that is accepted, or rejected with a different message than in AWS KMS.
#[tokio::test]
async fn invalid_parameter_combinations_are_rejected() {
    let account = TestAccount::on_shared_dev("import parameters").await;
    let key = account.new_external_symmetric_key().await;
    let parameters = account.import_parameters(&key, OAEP, "RSA_2048").await;
    let import = || account.import_request_with(&key, &parameters, OAEP, &[1; 32]);
    let expires = ExpirationModelType::KeyMaterialExpires;
    for (call, message) in [
        (
            import().set_expiration_model(None),
            "A validTo date must be set if the ExpirationModel is KEY_MATERIAL_EXPIRES".to_owned(),
        ),
        (
            import().valid_to(seconds_from_now(60)),
            "A validTo date cannot be set if the ExpirationModel is KEY_MATERIAL_DOES_NOT_EXPIRE".to_owned(),
        ),
        (
            import().expiration_model(expires.clone()).valid_to(DateTime::from_secs(1)),
            "ValidTo must be in the future".to_owned(),
        ),
        (
            import().expiration_model(expires).valid_to(seconds_from_now(366 * 86_400)),
            "ValidTo must be less than 365 days in the future".to_owned(),
        ),
        (
            import().import_type(ImportType::NewKeyMaterial).key_material_id("a".repeat(64)),
            "Input parameter keyMaterialId cannot be used with NEW_KEY_MATERIAL importType.".to_owned(),
        ),
    ] {
        assert_api_error(call.send().await, VALIDATION, &message);
    }
    // Only symmetric encryption keys support the parameters for several versions of material.
    let mac = account.new_external_key("HMAC_256", "GENERATE_VERIFY_MAC").await;
    let parameters = account.import_parameters(&mac, OAEP, "RSA_2048").await;
    let import = || account.import_request_with(&mac, &parameters, OAEP, &[1; 32]);
    for (call, parameter) in [
        (import().import_type(ImportType::NewKeyMaterial), "importType"),
        (import().key_material_id("a".repeat(64)), "keyMaterialId"),
        (import().key_material_description("d"), "keyMaterialDescription"),
    ] {
        let message = format!("Input parameter {parameter} cannot be used with HMAC_256 imported keys.");
        assert_api_error(call.send().await, VALIDATION, &message);
    }
    for (target, algorithm, wrapping, spec) in [
        (&key, "RSAES_PKCS1_V1_5", "RSA_2048", "SYMMETRIC_DEFAULT"),
        (&key, "RSA_AES_KEY_WRAP_SHA_256", "RSA_4096", "SYMMETRIC_DEFAULT"),
        (&key, "SM2PKE", "SM2", "SYMMETRIC_DEFAULT"),
        (&mac, "RSA_AES_KEY_WRAP_SHA_1", "RSA_2048", "HMAC_256"),
    ] {
        let call = account.kms.get_parameters_for_import().key_id(&target.id);
        let call = call.wrapping_algorithm(AlgorithmSpec::from(algorithm));
        let call = call.wrapping_key_spec(WrappingKeySpec::from(wrapping));
        let message = format!(
            "Wrapping algorithm {algorithm} and wrapping key spec {wrapping} cannot be used to import a \
             {spec} key."
        );
        assert_api_error(call.send().await, VALIDATION, &message);
    }
    // The import operations require origin EXTERNAL.
    let aws_kms_key = account.new_key().await;
    let origin_message = format!("{} origin is AWS_KMS which is not valid for this operation.", aws_kms_key.arn);
    let unsupported = "UnsupportedOperationException";
    let call = account.kms.get_parameters_for_import().key_id(&aws_kms_key.id);
    let call = call.wrapping_algorithm(AlgorithmSpec::RsaesOaepSha256);
    assert_api_error(call.wrapping_key_spec(WrappingKeySpec::Rsa2048).send().await, unsupported, &origin_message);
    // The origin is checked before the expiration parameters.
    for call in [
        import(),
        import().set_expiration_model(None),
        import().valid_to(DateTime::from_secs(1)),
        import().expiration_model(ExpirationModelType::KeyMaterialExpires).valid_to(DateTime::from_secs(1)),
    ] {
        assert_api_error(call.key_id(&aws_kms_key.id).send().await, unsupported, &origin_message);
    }
    let call = account.kms.delete_imported_key_material().key_id(&aws_kms_key.id);
    assert_api_error(call.send().await, unsupported, &origin_message);
    let call = account.kms.create_key().origin(OriginType::External);
    let call = call.key_spec(KeySpec::MlDsa65).key_usage(KeyUsageType::SignVerify);
    assert_api_error(call.send().await, VALIDATION, "KeySpec ML_DSA_65 is not supported for Origin EXTERNAL");
}

/// Catches a China Region that accepts symmetric material of another length than SM4's, uses the other Regions'
/// wrapping rules, or cannot issue an SM2 wrapping key. The `crypto` crate tests SM2 unwrapping itself.
#[tokio::test]
async fn china_regions_import_with_sm4_and_sm2() {
    let dev = Dev::start(&["--ephemeral", "--nodes", "1", "--regions", "cn-north-1"]).await;
    let account = TestAccount {
        endpoint: dev.ready.endpoint.clone(),
        id: "111122223333".to_owned(),
        kms: keyrum_tests::sdk::client(&dev.ready.endpoint, "cn-north-1", "111122223333"),
    };
    let key = account.new_external_symmetric_key().await;
    // An SM4 key has 16 bytes.
    let long = account.import_request(&key, &[1; 32]).await;
    assert_api_error(long.send().await, "InvalidCiphertextException", "");
    send_import(account.import_request(&key, &[1; 16]).await).await;
    let blob = account.ciphertext(&key.id).await;
    assert!(account.can_decrypt(&blob).await);
    for (spec, usage) in [("RSA_2048", "SIGN_VERIFY"), ("SM2", "KEY_AGREEMENT")] {
        let key = account.new_external_key(spec, usage).await;
        let parameters = account.import_parameters(&key, "SM2PKE", "SM2").await;
        // An SM2 public key is this short, unlike an RSA key.
        assert!(parameters.public_key().unwrap().as_ref().len() < 100);
        let call = account.kms.get_parameters_for_import().key_id(&key.id);
        let call = call.wrapping_algorithm(AlgorithmSpec::RsaAesKeyWrapSha256);
        let message = format!(
            "Wrapping algorithm RSA_AES_KEY_WRAP_SHA_256 and wrapping key spec RSA_2048 cannot be used \
             to import a {spec} key."
        );
        let call = call.wrapping_key_spec(WrappingKeySpec::Rsa2048);
        assert_api_error(call.send().await, VALIDATION, &message);
    }
}
