//! GenerateDataKeyPair and GenerateDataKeyPairWithoutPlaintext.

use aws_sdk_kms::types::DataKeyPairSpec;
use keyrum_tests::sdk::{assert_api_error, retry_on_timeout};
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair, UnparsedPublicKey,
};

use crate::api::test_account::TestAccount;

/// The first byte of a DER-encoded private or public key.
const DER_SEQUENCE_TAG: u8 = 0x30;

/// The length of the SubjectPublicKeyInfo header that precedes the point of a P-256 public key.
const P256_HEADER_BYTES: usize = 26;

/// Catches a key pair spec that fails, and an encrypted private key that differs from the plaintext one or is not bound
/// to its encryption context.
#[tokio::test]
async fn every_key_pair_spec_can_be_generated() {
    let account = TestAccount::on_shared_dev("data key pairs").await;
    let key = account.new_key().await;
    let material_id = account.describe(&key.id).await.current_key_material_id;
    let specs = DataKeyPairSpec::values();
    assert_eq!(specs.len(), 15);
    for spec in specs {
        let spec = DataKeyPairSpec::from(*spec);
        let call = account.kms.generate_data_key_pair().key_id(&key.id);
        let call = call.key_pair_spec(spec.clone());
        let call = call.encryption_context("purpose", "pair");
        if spec == DataKeyPairSpec::Sm2 {
            let text = "DataKeyPairSpec SM2 is not supported in this Region";
            assert_api_error(call.send().await, "UnsupportedOperationException", text);
            continue;
        }
        let generated = retry_on_timeout(async || call.clone().send().await).await;
        assert_eq!(generated.key_id(), Some(&*key.arn));
        assert_eq!(generated.key_pair_spec(), Some(&spec));
        assert_eq!(generated.key_material_id, material_id);
        assert!(generated.ciphertext_for_recipient().is_none());
        let blob = generated.private_key_ciphertext_blob().unwrap();
        let decrypt = account.kms.decrypt().ciphertext_blob(blob.clone());
        assert_api_error(decrypt.clone().send().await, "InvalidCiphertextException", "");
        let decrypted = decrypt.encryption_context("purpose", "pair").send().await;
        assert_eq!(decrypted.unwrap().plaintext(), generated.private_key_plaintext());
        assert_eq!(generated.private_key_plaintext().unwrap().as_ref()[0], DER_SEQUENCE_TAG);
        assert_eq!(generated.public_key().unwrap().as_ref()[0], DER_SEQUENCE_TAG);

        if spec == DataKeyPairSpec::EccNistP256 {
            // An independent implementation, `ring`, parses both keys and confirms that they match.
            let random = random();
            let private = generated.private_key_plaintext().unwrap().as_ref();
            let algorithm = &ECDSA_P256_SHA256_ASN1_SIGNING;
            let pair = EcdsaKeyPair::from_pkcs8(algorithm, private, &random).unwrap();
            let public = &generated.public_key().unwrap().as_ref()[P256_HEADER_BYTES..];
            assert_eq!(pair.public_key().as_ref(), public);
            let signature = pair.sign(&random, b"message").unwrap();
            let public = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, public);
            public.verify(b"message", signature.as_ref()).unwrap();
        }

        // Repeat without the plaintext, except for the large RSA keys, which are slow to generate.
        if matches!(spec, DataKeyPairSpec::Rsa3072 | DataKeyPairSpec::Rsa4096) {
            continue;
        }
        let call = account.kms.generate_data_key_pair_without_plaintext();
        let call = call.key_id(&key.id).key_pair_spec(spec.clone());
        let without_plaintext = retry_on_timeout(async || call.clone().send().await).await;
        assert_eq!(without_plaintext.key_id(), Some(&*key.arn));
        assert_eq!(without_plaintext.key_pair_spec(), Some(&spec));
        assert_eq!(without_plaintext.key_material_id, material_id);
        assert_ne!(without_plaintext.public_key(), generated.public_key());
        let blob = without_plaintext.private_key_ciphertext_blob.unwrap();
        let decrypted = account.kms.decrypt().ciphertext_blob(blob).send().await.unwrap();
        let bytes = decrypted.plaintext().unwrap().as_ref();
        assert_eq!(bytes[0], DER_SEQUENCE_TAG);
    }
}

fn random() -> SystemRandom {
    #[expect(clippy::disallowed_methods, reason = "the test verifies the key pair as an application would")]
    SystemRandom::new()
}

/// Catches a dry run that generates a key pair, and errors whose code or message differs from AWS KMS.
#[tokio::test]
async fn errors_match_aws() {
    let account = TestAccount::on_shared_dev("pair refusals").await;
    let (key, disabled) = (account.new_key().await, account.new_disabled_key().await);
    let pair = |id: &str| {
        let call = account.kms.generate_data_key_pair().key_id(id);
        call.key_pair_spec(DataKeyPairSpec::EccNistP384)
    };
    let dry_run_message = "The request would have succeeded, but the DryRun option is set.";
    let response = pair(&key.id).dry_run(true).send().await;
    assert_api_error(response, "DryRunOperationException", dry_run_message);
    let text = format!("{} is disabled.", disabled.arn);
    let response = pair(&disabled.id).dry_run(true).send().await;
    assert_api_error(response, "DisabledException", &text);
    let mac_key = account.new_key_with_spec("HMAC_256".into(), "GENERATE_VERIFY_MAC".into()).await;
    let text = format!("{} key usage is GENERATE_VERIFY_MAC which is not valid for GenerateDataKeyPair.", mac_key.arn);
    assert_api_error(pair(&mac_key.id).send().await, "InvalidKeyUsageException", &text);
    let call = account.kms.generate_data_key_pair_without_plaintext();
    let call = call.key_id(&mac_key.id).key_pair_spec(DataKeyPairSpec::EccNistP384);
    let text = text.replace("KeyPair.", "KeyPairWithoutPlaintext.");
    assert_api_error(call.send().await, "InvalidKeyUsageException", &text);
}
