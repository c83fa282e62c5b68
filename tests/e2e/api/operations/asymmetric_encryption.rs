//! Encryption and decryption with asymmetric keys.

use aws_sdk_kms::operation::decrypt::builders::DecryptFluentBuilder;
use aws_sdk_kms::operation::encrypt::builders::EncryptFluentBuilder;
use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{KeySpec, KeyUsageType};
use keyrum_tests::sdk::assert_api_error;

use crate::api::test_account::{Key, TestAccount};

const INVALID_CIPHERTEXT: &str = "InvalidCiphertextException";

fn encrypt(account: &TestAccount, key: &Key, algorithm: &str, plaintext: &[u8]) -> EncryptFluentBuilder {
    let call = account.kms.encrypt().key_id(&key.id);
    let call = call.plaintext(Blob::new(plaintext));
    call.encryption_algorithm(algorithm.into())
}

fn decrypt(account: &TestAccount, key: &Key, algorithm: &str, ciphertext: &Blob) -> DecryptFluentBuilder {
    let call = account.kms.decrypt().key_id(&key.id);
    let call = call.ciphertext_blob(ciphertext.clone());
    call.encryption_algorithm(algorithm.into())
}

/// Returns the maximum plaintext length. Source: AWS KMS API Reference, Encrypt, `Plaintext`.
fn plaintext_bytes_max(spec: &str, algorithm: &str) -> usize {
    match (spec, algorithm) {
        ("RSA_2048", "RSAES_OAEP_SHA_1") => 214,
        ("RSA_2048", _) => 190,
        ("RSA_3072", "RSAES_OAEP_SHA_1") => 342,
        ("RSA_3072", _) => 318,
        ("RSA_4096", "RSAES_OAEP_SHA_1") => 470,
        ("RSA_4096", _) => 446,
        _ => 1024,
    }
}

/// Encrypts and decrypts the shortest and the longest plaintext with each algorithm, and re-encrypts a ciphertext to a
/// symmetric key and back.
pub(crate) async fn check_encryption_key(account: &TestAccount, key: &Key, algorithms: &[&str]) {
    let described = account.describe(&key.id).await;
    let spec = described.key_spec().unwrap().as_str();
    let symmetric = account.new_key().await;
    for algorithm in algorithms {
        let max = plaintext_bytes_max(spec, algorithm);
        let mut longest_ciphertext = None;
        for length in [1, max] {
            let plaintext = vec![length as u8; length];
            let call = encrypt(account, key, algorithm, &plaintext);
            let encrypted = call.send().await.unwrap();
            assert_eq!(encrypted.key_id(), Some(&*key.arn));
            assert_eq!(encrypted.encryption_algorithm().unwrap().as_str(), *algorithm);
            let blob = encrypted.ciphertext_blob.unwrap();
            let decrypted = decrypt(account, key, algorithm, &blob).send().await.unwrap();
            assert_eq!(decrypted.plaintext().unwrap().as_ref(), plaintext);
            assert_eq!(decrypted.key_id(), Some(&*key.arn));
            assert_eq!(decrypted.encryption_algorithm().unwrap().as_str(), *algorithm);
            assert_eq!(decrypted.key_material_id(), None);
            longest_ciphertext = Some(blob);
        }
        // One more byte is rejected, also in a dry run.
        let call = encrypt(account, key, algorithm, &vec![7; max + 1]);
        let message = format!("Algorithm {algorithm} and key spec {spec} cannot encrypt data larger than {max} bytes.");
        assert_api_error(call.clone().send().await, "ValidationException", &message);
        assert_api_error(call.dry_run(true).send().await, "ValidationException", &message);

        // Re-encrypt to the symmetric key and back. Only the symmetric key has a key material ID.
        let call = account.kms.re_encrypt().ciphertext_blob(longest_ciphertext.unwrap());
        let call = call.source_key_id(&key.id).destination_key_id(&symmetric.id);
        let call = call.source_encryption_algorithm((*algorithm).into());
        let re_encrypted = call.send().await.unwrap();
        assert_eq!(re_encrypted.source_key_id(), Some(&*key.arn));
        assert_eq!(re_encrypted.source_encryption_algorithm().unwrap().as_str(), *algorithm);
        assert_eq!(re_encrypted.source_key_material_id(), None);
        assert!(re_encrypted.destination_key_material_id().is_some());
        let blob = re_encrypted.ciphertext_blob.unwrap();
        let call = account.kms.re_encrypt().ciphertext_blob(blob);
        let call = call.destination_key_id(&key.id);
        let call = call.destination_encryption_algorithm((*algorithm).into());
        let back = call.send().await.unwrap();
        let chosen = back.destination_encryption_algorithm().unwrap();
        assert_eq!(chosen.as_str(), *algorithm);
        assert!(back.source_key_material_id().is_some());
        assert_eq!(back.destination_key_material_id(), None);
        let decrypted = decrypt(account, key, algorithm, &back.ciphertext_blob.unwrap());
        let decrypted = decrypted.send().await.unwrap().plaintext.unwrap();
        assert_eq!(decrypted.as_ref(), vec![max as u8; max]);

        // ReEncrypt rejects a plaintext that is too long for the asymmetric key.
        let call = account.kms.encrypt().key_id(&symmetric.id);
        let long = call.plaintext(Blob::new(vec![7; max + 1])).send().await;
        let call = account.kms.re_encrypt().destination_key_id(&key.id);
        let call = call.ciphertext_blob(long.unwrap().ciphertext_blob.unwrap());
        let call = call.destination_encryption_algorithm((*algorithm).into());
        assert_api_error(call.send().await, "ValidationException", &message);
    }
}

/// Catches a ciphertext that decrypts although it was modified or belongs to another key or algorithm. Also catches
/// errors that differ from AWS KMS in code, message or precedence.
#[tokio::test]
async fn errors_match_aws_in_message_and_precedence() {
    let account = TestAccount::on_shared_dev("asymmetric refusals").await;
    let encryption_usage = || KeyUsageType::EncryptDecrypt;
    let key = account.new_key_with_spec(KeySpec::Rsa2048, encryption_usage()).await;
    let other = account.new_key_with_spec(KeySpec::Rsa2048, encryption_usage()).await;
    let signing_key = account.new_key_with_spec(KeySpec::Rsa2048, KeyUsageType::SignVerify).await;
    let (oaep_sha1, oaep_sha256) = ("RSAES_OAEP_SHA_1", "RSAES_OAEP_SHA_256");
    let blob = encrypt(&account, &key, oaep_sha256, b"secret").send().await.unwrap();
    let blob = blob.ciphertext_blob.unwrap();
    assert_eq!(blob.as_ref().len(), 256);
    let mut changed = blob.as_ref().to_vec();
    changed[100] ^= 1;
    // Decrypt rejects a wrong algorithm, a wrong key, and a modified, truncated or arbitrary ciphertext.
    for (key, algorithm, bytes) in [
        (&key, oaep_sha1, blob.as_ref()),
        (&other, oaep_sha256, blob.as_ref()),
        (&key, oaep_sha256, &changed),
        (&key, oaep_sha256, &blob.as_ref()[1..]),
        (&key, oaep_sha256, b"x"),
    ] {
        let bytes = Blob::new(bytes);
        for dry_run in [false, true] {
            let call = decrypt(&account, key, algorithm, &bytes).dry_run(dry_run);
            assert_api_error(call.send().await, INVALID_CIPHERTEXT, "");
        }
    }
    // An omitted algorithm means SYMMETRIC_DEFAULT, whose ciphertexts have a different format.
    let call = account.kms.decrypt().key_id(&key.id);
    let call = call.ciphertext_blob(blob.clone());
    assert_api_error(call.send().await, INVALID_CIPHERTEXT, "");
    // An asymmetric ciphertext does not identify its key, so the request must.
    let call = account.kms.decrypt().ciphertext_blob(blob.clone());
    let call = call.encryption_algorithm(oaep_sha256.into());
    assert_api_error(call.send().await, "ValidationException", "KeyId must not be null");
    let call = account.kms.re_encrypt().ciphertext_blob(blob.clone());
    let call = call.source_encryption_algorithm(oaep_sha256.into());
    let response = call.destination_key_id(&key.id).send().await;
    assert_api_error(response, "ValidationException", "SourceKeyId must not be null");

    // The algorithm must match the key spec, and the key usage must be ENCRYPT_DECRYPT.
    let invalid_usage = "InvalidKeyUsageException";
    let message = "Algorithm SYMMETRIC_DEFAULT is incompatible with key spec RSA_2048.";
    let call = account.kms.encrypt().key_id(&key.id);
    let default_algorithm = call.plaintext(Blob::new("x"));
    assert_api_error(default_algorithm.clone().send().await, invalid_usage, message);
    let message = "Algorithm SM2PKE is incompatible with key spec RSA_2048.";
    // The algorithm is checked before the plaintext size.
    let call = encrypt(&account, &key, "SM2PKE", &[7; 4096]);
    assert_api_error(call.send().await, invalid_usage, message);
    assert_api_error(decrypt(&account, &key, "SM2PKE", &blob).send().await, invalid_usage, message);
    let message = format!("{} key usage is SIGN_VERIFY which is not valid for Encrypt.", signing_key.arn);
    assert_api_error(encrypt(&account, &signing_key, oaep_sha256, b"x").send().await, invalid_usage, &message);
    let message = "The key ID in the request does not identify a CMK that can perform this operation.";
    let response = decrypt(&account, &signing_key, oaep_sha256, &blob).send().await;
    assert_api_error(response, "IncorrectKeyException", message);

    let message = "EncryptionContext is not supported when encrypting/decrypting with asymmetric CMKs.";
    let call = encrypt(&account, &key, oaep_sha256, b"x").encryption_context("a", "b");
    assert_api_error(call.send().await, "ValidationException", message);
    let call = decrypt(&account, &key, oaep_sha256, &blob).encryption_context("a", "b");
    assert_api_error(call.send().await, "ValidationException", message);

    let dry_run = "DryRunOperationException";
    let dry_run_message = "The request would have succeeded, but the DryRun option is set.";
    let call = encrypt(&account, &key, oaep_sha256, b"x").dry_run(true);
    assert_api_error(call.send().await, dry_run, dry_run_message);
    let call = decrypt(&account, &key, oaep_sha256, &blob).dry_run(true);
    assert_api_error(call.send().await, dry_run, dry_run_message);

    // An asymmetric key cannot generate data keys or data key pairs.
    let data_key = account.kms.generate_data_key().key_id(&key.id);
    let response = data_key.clone().number_of_bytes(8).send().await;
    let message = "You cannot generate a data key with an asymmetric CMK";
    assert_api_error(response, invalid_usage, message);
    let pair = account.kms.generate_data_key_pair().key_id(&key.id);
    let pair = pair.key_pair_spec("ECC_NIST_P256".into());
    let message = "You cannot generate a data key pair with an asymmetric CMK";
    assert_api_error(pair.clone().send().await, invalid_usage, message);

    account.kms.disable_key().key_id(&key.id).send().await.unwrap();
    // The key state is checked before the algorithm, the key spec and the size.
    let message = format!("{} is disabled.", key.arn);
    assert_api_error(default_algorithm.send().await, "DisabledException", &message);
    assert_api_error(pair.send().await, "DisabledException", &message);
    let call = encrypt(&account, &key, oaep_sha256, &[7; 4096]);
    assert_api_error(call.send().await, "DisabledException", &message);
    let response = decrypt(&account, &key, oaep_sha256, &Blob::new("x")).send().await;
    assert_api_error(response, "DisabledException", &message);
}
