//! Modified ciphertexts, and the randomness of a real process. The scripts in `crates/sim/tests/scenarios/operations`
//! test the other rules of symmetric encryption.

use aws_sdk_kms::primitives::Blob;
use keyrum_tests::sdk::assert_api_error;

use crate::api::test_account::TestAccount;

/// Catches a ciphertext that decrypts although it was modified.
#[tokio::test]
async fn decrypt_requires_the_exact_ciphertext() {
    let account = TestAccount::on_shared_dev("whole truth").await;
    let key = account.new_key().await;
    let call = account.kms.encrypt().key_id(&key.id).plaintext(Blob::new("secret"));
    let call = call.encryption_context("a", "1").encryption_context("b", "2");
    let blob = call.send().await.unwrap().ciphertext_blob.unwrap();
    let decrypt = |bytes: Vec<u8>| {
        let call = account.kms.decrypt().ciphertext_blob(Blob::new(bytes));
        call.encryption_context("a", "1").encryption_context("b", "2")
    };
    decrypt(blob.as_ref().to_vec()).send().await.unwrap();
    // A ciphertext with one flipped bit is rejected. Testing every seventh byte keeps the test short.
    for offset in (0..blob.as_ref().len()).step_by(7) {
        let mut bytes = blob.as_ref().to_vec();
        bytes[offset] ^= 1;
        let error = decrypt(bytes).send().await.unwrap_err();
        let error = error.into_service_error();
        // A corrupted key ID refers to a missing key, which is reported as AccessDeniedException.
        let code = error.meta().code().unwrap();
        assert!(["InvalidCiphertextException", "AccessDeniedException"].contains(&code), "{offset}: {error:?}");
    }
    for bytes in [b"x".to_vec(), vec![0; 200], blob.as_ref()[1..].to_vec()] {
        let response = decrypt(bytes).send().await;
        assert_api_error(response, "InvalidCiphertextException", "");
    }
}

/// Catches repeated random bytes, data keys or ciphertexts.
#[tokio::test]
async fn random_values_never_repeat() {
    let account = TestAccount::on_shared_dev("randomness").await;
    let key = account.new_key().await;
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..50 {
        let random = account.kms.generate_random().number_of_bytes(16).send().await.unwrap();
        assert!(seen.insert(random.plaintext.unwrap().into_inner()));
        let data_key = account.kms.generate_data_key().key_id(&key.id).number_of_bytes(16).send().await.unwrap();
        assert!(seen.insert(data_key.plaintext.unwrap().into_inner()));
        assert!(seen.insert(data_key.ciphertext_blob.unwrap().into_inner()));
        assert!(seen.insert(account.ciphertext(&key.id).await.into_inner()));
    }
}
