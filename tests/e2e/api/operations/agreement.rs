//! Shared secrets: ECDH key agreement and ML-KEM key encapsulation.

use aws_sdk_kms::operation::decapsulate::builders::DecapsulateFluentBuilder;
use aws_sdk_kms::operation::derive_shared_secret::builders::DeriveSharedSecretFluentBuilder;
use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{EncapsulationAlgorithmSpec, KeyAgreementAlgorithmSpec, KeySpec, KeyUsageType, OriginType};
use keyrum_tests::sdk::assert_api_error;

use crate::api::test_account::{Key, TestAccount};

const DRY_RUN_CODE: &str = "DryRunOperationException";
const DRY_RUN_MESSAGE: &str = "The request would have succeeded, but the DryRun option is set.";

fn derive(account: &TestAccount, key: &Key, peer: &Blob) -> DeriveSharedSecretFluentBuilder {
    let call = account.kms.derive_shared_secret().key_id(&key.id);
    let call = call.key_agreement_algorithm(KeyAgreementAlgorithmSpec::Ecdh);
    call.public_key(peer.clone())
}

fn decapsulate(account: &TestAccount, key: &Key, ciphertext: &[u8]) -> DecapsulateFluentBuilder {
    let call = account.kms.decapsulate().key_id(&key.id);
    let call = call.encapsulation_algorithm(EncapsulationAlgorithmSpec::MlKem);
    call.shared_secret_ciphertext_blob(Blob::new(ciphertext))
}

/// Checks that `key` and a new peer key derive the same secret, and that invalid peer public keys are rejected.
pub(crate) async fn check_ecdh_key(account: &TestAccount, key: &Key, spec: &str) {
    let other = account.new_key_with_spec(spec.into(), KeyUsageType::KeyAgreement).await;
    let (own_public_key, peer_public_key) = (account.public_key(&key.id).await, account.public_key(&other.id).await);
    let ours = derive(account, key, &peer_public_key).send().await.unwrap();
    let theirs = derive(account, &other, &own_public_key).send().await.unwrap();
    assert_eq!(ours.shared_secret(), theirs.shared_secret());
    let bytes = match spec {
        "ECC_NIST_P384" => 48,
        "ECC_NIST_P521" => 66,
        _ => 32,
    };
    assert_eq!(ours.shared_secret().unwrap().as_ref().len(), bytes);
    assert_eq!(ours.key_id(), Some(&*key.arn));
    let algorithm = Some(&KeyAgreementAlgorithmSpec::Ecdh);
    assert_eq!(ours.key_agreement_algorithm(), algorithm);
    assert_eq!(ours.key_origin(), Some(&OriginType::AwsKms));
    assert!(ours.ciphertext_for_recipient().is_none());

    // Invalid peer keys: a point that is not on the curve, a truncated key, and bytes that are not a key.
    let mut off_curve = peer_public_key.as_ref().to_vec();
    *off_curve.last_mut().unwrap() ^= 1;
    for peer in [&off_curve[..], &peer_public_key.as_ref()[1..], b"garbage"] {
        for dry_run in [false, true] {
            let call = derive(account, key, &Blob::new(peer)).dry_run(dry_run);
            assert_api_error(call.send().await, "ValidationException", "");
        }
    }
    let call = derive(account, key, &peer_public_key).dry_run(true);
    assert_api_error(call.send().await, DRY_RUN_CODE, DRY_RUN_MESSAGE);
}

/// Checks that Decapsulate recovers the secret from Encapsulate, and how it handles invalid ciphertexts.
pub(crate) async fn check_ml_kem_key(account: &TestAccount, key: &Key, spec: &str) {
    let algorithm = || EncapsulationAlgorithmSpec::MlKem;
    let call = account.kms.encapsulate().key_id(&key.id);
    let call = call.encapsulation_algorithm(algorithm());
    let encapsulated = call.clone().send().await.unwrap();
    assert_eq!(encapsulated.key_id(), Some(&*key.arn));
    assert_eq!(encapsulated.encapsulation_algorithm(), Some(&algorithm()));
    let secret = encapsulated.shared_secret().unwrap();
    assert_eq!(secret.as_ref().len(), 32);
    let ciphertext = encapsulated.shared_secret_ciphertext_blob().unwrap().as_ref();
    let bytes = match spec {
        "ML_KEM_512" => 768,
        "ML_KEM_768" => 1088,
        _ => 1568,
    };
    assert_eq!(ciphertext.len(), bytes);
    let decapsulated = decapsulate(account, key, ciphertext).send().await.unwrap();
    assert_eq!(decapsulated.shared_secret(), Some(secret));
    assert_eq!(decapsulated.key_id(), Some(&*key.arn));
    assert_eq!(decapsulated.encapsulation_algorithm(), Some(&algorithm()));
    let again = call.clone().send().await.unwrap();
    assert_ne!(again.shared_secret(), Some(secret));

    // ML-KEM's implicit rejection: a corrupted ciphertext of the right length yields an unrelated secret, not an error.
    let mut corrupted = ciphertext.to_vec();
    corrupted[0] ^= 1;
    let rejected = decapsulate(account, key, &corrupted).send().await.unwrap();
    assert_ne!(rejected.shared_secret(), Some(secret));
    assert_eq!(rejected.shared_secret().unwrap().as_ref().len(), 32);
    for (dry_run, wrong_length) in [(false, ciphertext[1..].to_vec()), (true, [ciphertext, b"x"].concat())] {
        let message = format!(
            "SharedSecretCiphertextBlob length mismatch for {spec} KeySpec: expected {bytes} bytes, \
             got {} bytes.",
            wrong_length.len()
        );
        let call = decapsulate(account, key, &wrong_length).dry_run(dry_run);
        assert_api_error(call.send().await, "InvalidCiphertextException", &message);
    }
    assert_api_error(call.dry_run(true).send().await, DRY_RUN_CODE, DRY_RUN_MESSAGE);
    let call = decapsulate(account, key, ciphertext).dry_run(true);
    assert_api_error(call.send().await, DRY_RUN_CODE, DRY_RUN_MESSAGE);
}

/// Catches an operation that ignores the key's usage, and an accepted peer key on another curve.
#[tokio::test]
async fn agreement_requires_a_matching_usage_and_curve() {
    let account = TestAccount::on_shared_dev("agreement").await;
    let agreement_usage = || KeyUsageType::KeyAgreement;
    let key = account.new_key_with_spec(KeySpec::EccNistP256, agreement_usage()).await;
    let other_curve = account.new_key_with_spec(KeySpec::EccNistP384, agreement_usage()).await;
    let signing_key = account.new_key_with_spec(KeySpec::EccNistP256, KeyUsageType::SignVerify).await;
    let peer = account.public_key(&other_curve.id).await;
    let response = derive(&account, &key, &peer).send().await;
    assert_api_error(response, "ValidationException", "");
    let code = "InvalidKeyUsageException";
    let usage_message = |arn: &str, usage: &str, operation: &str| {
        format!("{arn} key usage is {usage} which is not valid for {operation}.")
    };
    let response = derive(&account, &signing_key, &peer).send().await;
    let text = usage_message(&signing_key.arn, "SIGN_VERIFY", "DeriveSharedSecret");
    assert_api_error(response, code, &text);
    let call = account.kms.encapsulate().key_id(&key.id);
    let call = call.encapsulation_algorithm(EncapsulationAlgorithmSpec::MlKem);
    let text = usage_message(&key.arn, "KEY_AGREEMENT", "Encapsulate");
    assert_api_error(call.send().await, code, &text);
    let text = usage_message(&key.arn, "KEY_AGREEMENT", "Decapsulate");
    assert_api_error(decapsulate(&account, &key, b"x").send().await, code, &text);
}
