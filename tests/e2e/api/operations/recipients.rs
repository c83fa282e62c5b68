//! The `Recipient` parameter: responses that are encrypted for an attested enclave. The tests create a mock enclave,
//! hypervisor and root certificate, and pass that root to `keyrum dev` with `--attestation-root`.

use std::process::Command;

use aws_lc_rs::rsa::KeySize;
use aws_sdk_kms::Client;
use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{
    DataKeyPairSpec, DataKeySpec, DryRunModifierType, KeyAgreementAlgorithmSpec, KeySpec, KeyUsageType, RecipientInfo,
};
use keyrum_runtime::World;
use keyrum_tests::attestation::{Enclave, Hypervisor};
use keyrum_tests::recipients::{attested_now, recipient, root_file};
use keyrum_tests::sdk::{assert_api_error, retry_on_timeout};
use keyrum_tests::{Dev, shared_dev};
use tempfile::NamedTempFile;

use crate::api::test_account::TestAccount;

const VALIDATION: &str = "ValidationException";
const DRY_RUN_CODE: &str = "DryRunOperationException";
const DRY_RUN_MESSAGE: &str = "The request would have succeeded, but the DryRun option is set.";

fn now_ms() -> u64 {
    World::real().clock.now().0
}

/// Starts a `keyrum dev` that trusts the hypervisor's root certificate. Also returns the temporary file with that
/// certificate.
async fn start_dev_trusting(hypervisor: &Hypervisor) -> (Dev, NamedTempFile) {
    let root = root_file(hypervisor);
    let path = root.path().to_str().unwrap();
    let dev = Dev::start(&["--ephemeral", "--attestation-root", path]).await;
    (dev, root)
}

async fn decrypt(kms: &Client, ciphertext: Option<Blob>) -> Blob {
    let call = kms.decrypt().ciphertext_blob(ciphertext.unwrap());
    call.send().await.unwrap().plaintext.unwrap()
}

/// Catches, for each operation with a `Recipient`, a response that the enclave cannot decrypt, that contains the wrong
/// secret, or that also includes the secret in plaintext.
#[tokio::test(flavor = "multi_thread")]
async fn only_the_enclave_can_read_the_response() {
    let hypervisor = Hypervisor::generate();
    let (dev, _root) = start_dev_trusting(&hypervisor).await;
    let account = TestAccount::at(&dev.ready.endpoint, "recipients");
    let kms = &account.kms;
    let key = account.new_key().await;
    let enclave = Enclave::new(KeySize::Rsa2048);
    let attested = || recipient(&attested_now(&hypervisor, &enclave));
    let decrypt_in_enclave = |for_recipient: Option<Blob>| Blob::new(enclave.decrypt(for_recipient.unwrap().as_ref()));

    // GenerateDataKey.
    let call = kms.generate_data_key().key_id(&key.id);
    let call = call.key_spec(DataKeySpec::Aes256).recipient(attested());
    let generated = call.clone().send().await.unwrap();
    assert_eq!(generated.key_id(), Some(&*key.arn));
    assert_eq!((&generated.plaintext, &generated.key_material_id), (&None, &None));
    let data_key = decrypt_in_enclave(generated.ciphertext_for_recipient);
    assert_eq!(data_key.as_ref().len(), 32);
    let ciphertext = generated.ciphertext_blob;
    assert_eq!(decrypt(kms, ciphertext.clone()).await, data_key);
    assert_api_error(call.dry_run(true).send().await, DRY_RUN_CODE, DRY_RUN_MESSAGE);

    // Decrypt.
    let call = kms.decrypt().ciphertext_blob(ciphertext.unwrap());
    let call = call.recipient(attested());
    let decrypt_output = call.clone().send().await.unwrap();
    assert_eq!(decrypt_output.key_id(), Some(&*key.arn));
    assert_eq!((&decrypt_output.plaintext, &decrypt_output.key_material_id), (&None, &None));
    assert!(decrypt_output.encryption_algorithm().is_some());
    assert_eq!(decrypt_in_enclave(decrypt_output.ciphertext_for_recipient), data_key);
    assert_api_error(call.dry_run(true).send().await, DRY_RUN_CODE, DRY_RUN_MESSAGE);

    // GenerateDataKeyPair.
    for spec in [DataKeyPairSpec::EccNistP256, DataKeyPairSpec::Rsa3072] {
        let call = kms.generate_data_key_pair().key_id(&key.id);
        let call = call.key_pair_spec(spec.clone()).recipient(attested());
        let generated = retry_on_timeout(async || call.clone().send().await).await;
        assert_eq!(generated.key_pair_spec(), Some(&spec));
        assert!(generated.public_key().is_some() && generated.key_material_id().is_some());
        assert_eq!(generated.private_key_plaintext, None);
        let private_key = decrypt_in_enclave(generated.ciphertext_for_recipient);
        let ciphertext = generated.private_key_ciphertext_blob;
        assert_eq!(decrypt(kms, ciphertext).await, private_key);
        assert_api_error(call.dry_run(true).send().await, DRY_RUN_CODE, DRY_RUN_MESSAGE);
    }

    // GenerateRandom.
    for bytes in [1, 16, 1024] {
        let call = kms.generate_random().number_of_bytes(bytes);
        let generated = call.recipient(attested()).send().await.unwrap();
        assert_eq!(generated.plaintext, None);
        let random = decrypt_in_enclave(generated.ciphertext_for_recipient);
        assert_eq!(random.as_ref().len(), bytes as usize);
    }

    // DeriveSharedSecret.
    let new_agreement_key = || account.new_key_with_spec(KeySpec::EccNistP384, KeyUsageType::KeyAgreement);
    let (own, other) = (new_agreement_key().await, new_agreement_key().await);
    let call = kms.derive_shared_secret().key_id(&own.id);
    let call = call.public_key(account.public_key(&other.id).await);
    let call = call.key_agreement_algorithm(KeyAgreementAlgorithmSpec::Ecdh);
    let plain = call.clone().send().await.unwrap();
    let call = call.recipient(attested());
    let derived = call.clone().send().await.unwrap();
    assert_eq!(derived.shared_secret, None);
    assert_eq!(derived.key_id(), Some(&*own.arn));
    assert_eq!(derived.key_origin(), plain.key_origin());
    let secret = Some(decrypt_in_enclave(derived.ciphertext_for_recipient));
    assert_eq!(secret, plain.shared_secret);
    assert_api_error(call.dry_run(true).send().await, DRY_RUN_CODE, DRY_RUN_MESSAGE);
}

/// Catches an invalid attestation document that obtains a secret, encrypted or not, or that passes a dry run. Also
/// catches an accepted `Recipient` that lacks a required field.
#[tokio::test(flavor = "multi_thread")]
async fn invalid_attestation_documents_are_rejected() {
    let [hypervisor, untrusted_hypervisor] = [Hypervisor::generate(), Hypervisor::generate()];
    let (dev, _root) = start_dev_trusting(&hypervisor).await;
    let account = TestAccount::at(&dev.ready.endpoint, "recipients");
    let kms = &account.kms;
    let key = account.new_key().await;
    let agreement_key = account.new_key_with_spec(KeySpec::EccNistP256, KeyUsageType::KeyAgreement);
    let agreement_key = agreement_key.await;
    let peer = account.public_key(&agreement_key.id).await;
    let enclave = Enclave::new(KeySize::Rsa2048);
    let rejection_message = |message: &str| format!("The attestation document was not accepted: {message}.");
    let with_advice = |cause: &str| {
        format!(
            "{cause}. To test without an enclave, sign the document under your own root certificate, and start Keyrum \
             with --attestation-root FILE"
        )
    };

    // Every operation rejects a malformed document.
    let garbage = recipient(b"document");
    let message = rejection_message(&with_advice("the document is malformed: the data is not a COSE_Sign1 message"));
    let data_key_request = kms.generate_data_key().key_id(&key.id);
    let data_key_request = data_key_request.key_spec(DataKeySpec::Aes256);
    let generated = data_key_request.clone().send().await.unwrap();
    let call = data_key_request.clone().recipient(garbage.clone());
    assert_api_error(call.clone().send().await, VALIDATION, &message);
    assert_api_error(call.dry_run(true).send().await, VALIDATION, &message);
    let call = kms.decrypt().recipient(garbage.clone());
    let ignoring_ciphertext = call.clone().key_id(&key.id).dry_run(true);
    let ignoring_ciphertext = ignoring_ciphertext.dry_run_modifiers(DryRunModifierType::IgnoreCiphertext);
    assert_api_error(ignoring_ciphertext.send().await, VALIDATION, &message);
    let call = call.ciphertext_blob(generated.ciphertext_blob.unwrap());
    assert_api_error(call.send().await, VALIDATION, &message);
    let call = kms.generate_data_key_pair().key_id(&key.id);
    let call = call.key_pair_spec(DataKeyPairSpec::EccNistP256);
    assert_api_error(call.recipient(garbage.clone()).send().await, VALIDATION, &message);
    let call = kms.derive_shared_secret().key_id(&agreement_key.id);
    let call = call.public_key(peer);
    let call = call.key_agreement_algorithm(KeyAgreementAlgorithmSpec::Ecdh);
    let call = call.recipient(garbage.clone());
    assert_api_error(call.send().await, VALIDATION, &message);
    let random = kms.generate_random().number_of_bytes(32);
    let call = random.clone().recipient(garbage);
    assert_api_error(call.send().await, VALIDATION, &message);

    // A well-formed document is rejected if it was altered, has an untrusted root, or is not recent.
    let valid_document = hypervisor.attest(now_ms(), &enclave);
    let mut altered = valid_document.clone();
    *altered.last_mut().unwrap() ^= 1;
    let hour_ms = 60 * 60 * 1000;
    let no_root = with_advice("the document's certificate chain does not lead to a trusted root");
    let not_fresh =
        "the document's timestamp is more than 5 minutes before this server's time, or more than 150 s after it";
    for (document, message) in [
        (altered, "the document's signature does not verify"),
        (untrusted_hypervisor.attest(now_ms(), &enclave), no_root.as_str()),
        (hypervisor.attest(now_ms() - hour_ms, &enclave), not_fresh),
        (hypervisor.attest(now_ms() + hour_ms, &enclave), not_fresh),
    ] {
        let call = data_key_request.clone().recipient(recipient(&document));
        assert_api_error(call.send().await, VALIDATION, &rejection_message(message));
    }
    // The valid document is accepted only by the server that trusts its root.
    let default_trust = TestAccount::at(&shared_dev().await.endpoint, "recipients");
    let random_with_default_trust = default_trust.kms.generate_random().number_of_bytes(32);
    let call = random_with_default_trust.recipient(recipient(&valid_document));
    assert_api_error(call.send().await, VALIDATION, &rejection_message(&no_root));
    assert!(random.clone().recipient(recipient(&valid_document)).send().await.is_ok());

    // Both fields of a `Recipient` are required, and the document has at most 262,144 bytes.
    let empty = RecipientInfo::builder();
    let without_algorithm = empty.clone().attestation_document(Blob::new(valid_document));
    for (info, missing) in [(empty, "attestationDocument"), (without_algorithm, "keyEncryptionAlgorithm")] {
        let text = format!(
            "1 validation error detected: Value null at 'recipient.{missing}' failed to satisfy \
             constraint: Member must not be null"
        );
        let call = random.clone().recipient(info.build());
        assert_api_error(call.send().await, VALIDATION, &text);
    }
    let call = random.recipient(recipient(&[0x81; 262_145]));
    let error = call.send().await.unwrap_err().into_service_error();
    let text = aws_sdk_kms::error::ProvideErrorMetadata::message(&error);
    let text = text.unwrap();
    assert!(text.contains("recipient.attestationDocument") && text.contains("262144"), "{text}");
}

/// Catches an example in docs/guides/keys.md whose attestation documents Keyrum rejects, and responses that `openssl`
/// cannot decrypt.
#[tokio::test(flavor = "multi_thread")]
async fn the_example_script_creates_valid_documents() {
    if !keyrum_prerequisites::python() || !keyrum_prerequisites::openssl() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/attest.py");
    let result = Command::new("python3").args([example, path]).status();
    assert!(result.unwrap().success());
    let root = format!("{path}/root.pem");
    let dev = Dev::start(&["--ephemeral", "--attestation-root", &root]).await;
    let account = TestAccount::at(&dev.ready.endpoint, "recipients");
    let document = std::fs::read(dir.path().join("document")).unwrap();
    let call = account.kms.generate_data_key().key_id(account.new_key().await.id);
    let call = call.key_spec(DataKeySpec::Aes256);
    let result = call.recipient(recipient(&document)).send().await.unwrap();
    let response = result.ciphertext_for_recipient.unwrap();
    std::fs::write(dir.path().join("answer"), response.as_ref()).unwrap();
    let output = Command::new("openssl")
        .args(["cms", "-decrypt", "-inform", "DER", "-in", "answer"])
        .args(["-inkey", "enclave.key"])
        .current_dir(&dir)
        .output();
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
    let data_key = decrypt(&account.kms, result.ciphertext_blob).await;
    assert_eq!(output.stdout, data_key.as_ref());
}
