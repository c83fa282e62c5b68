//! Covers encryption, data keys, MACs, key agreement, encapsulation and random bytes, and GetKeyLastUsage for these
//! operations.
//!
//! To *cover* a part of the KMS service model is to exercise it through [`KmsClient`], which records every response.
//! `vary` sends a request once per value of the member at a JSON pointer, and asserts that the results differ. Its last
//! argument extracts the result to compare from a successful response.

use keyrum_tests::requests::{KeyKind, SYMMETRIC, blob, decode_blob};
use keyrum_tests::wait;
use serde_json::{Value, json};

use super::CHINA;
use crate::conformance::client::KmsClient;
use crate::conformance::prepared_keys::{ENCAPSULATION, KEY_AGREEMENT, RSA_ENCRYPTION, SINGLE_REGION, new_key};

const CONTEXT_POINTER: &str = "/EncryptionContext/purpose";

fn kind(spec: &'static str, usage: &'static str) -> KeyKind {
    let imported = false;
    KeyKind { spec, usage, imported }
}

/// Encrypts `text`, with additional request members, and returns the ciphertext.
async fn encrypt(kms: &KmsClient, id: &str, text: &str, extra_members: Value) -> Value {
    let mut body = extra_members;
    body["KeyId"] = id.into();
    body["Plaintext"] = blob(text);
    kms.ok("Encrypt", body).await["CiphertextBlob"].clone()
}

/// Returns the plaintext of a ciphertext under an encryption context, or null if decryption fails.
async fn decrypt(kms: &KmsClient, ciphertext: &Value, context: Value) -> Value {
    let body = json!({"CiphertextBlob": ciphertext, "EncryptionContext": context});
    match kms.call("Decrypt", &body).await {
        Ok(response) => response["Plaintext"].clone(),
        Err(_) => Value::Null,
    }
}

/// Decrypts a ciphertext without and with the test's encryption context. Returns both plaintext lengths, with null for
/// a failure.
async fn plaintext_lengths(kms: &KmsClient, ciphertext: &Value) -> Value {
    let mut observed = Vec::new();
    for context in [json!({}), json!({"purpose": "a"})] {
        let plaintext = decrypt(kms, ciphertext, context).await;
        observed.push(plaintext.as_str().map(|_| decode_blob(&plaintext).len()));
    }
    json!(observed)
}

pub(super) async fn cover(kms: &KmsClient) {
    cover_encryption(kms).await;
    cover_data_keys(kms).await;
    cover_macs(kms).await;
    cover_shared_secrets(kms).await;
    let length = async |response: &Value| decode_blob(&response["Plaintext"]).len().into();
    let numbers = [16.into(), 17.into()];
    kms.vary("GenerateRandom", &json!({}), "/NumberOfBytes", &numbers, length).await;
    let body = json!({"NumberOfBytes": 8, "CustomKeyStoreId": "cks-1"});
    kms.assert_error("GenerateRandom", body, "CustomKeyStoreNotFoundException").await;
}

async fn cover_encryption(kms: &KmsClient) {
    let first_key = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    let second_key = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    let rsa = new_key(kms, RSA_ENCRYPTION, SINGLE_REGION).await;
    let china = kms.in_region(CHINA);
    let sm2 = new_key(&china, kind("SM2", "ENCRYPT_DECRYPT"), SINGLE_REGION).await;
    let contexts = [Value::Null, "a".into()];
    let algorithms = ["RSAES_OAEP_SHA_1".into(), "RSAES_OAEP_SHA_256".into()];
    let ignore = async |_: &Value| Value::Null;

    // Encrypt with a symmetric key.
    let body = json!({"KeyId": first_key, "Plaintext": blob("x")});
    let plaintext_of = async |response: &Value| decrypt(kms, &response["CiphertextBlob"], json!({})).await;
    let texts = [blob("x"), blob("y")];
    kms.vary("Encrypt", &body, "/Plaintext", &texts, plaintext_of).await;
    let observe = async |response: &Value| plaintext_lengths(kms, &response["CiphertextBlob"]).await;
    kms.vary("Encrypt", &body, CONTEXT_POINTER, &contexts, observe).await;
    let symmetric = ["SYMMETRIC_DEFAULT".into(), "RSAES_OAEP_SHA_1".into()];
    kms.vary("Encrypt", &body, "/EncryptionAlgorithm", &symmetric, ignore).await;
    // Encrypt with an RSA key.
    let body = json!({"KeyId": rsa, "Plaintext": blob("x")});
    let decryptable_with = async |response: &Value| {
        let mut observed = vec![response["EncryptionAlgorithm"].clone()];
        for algorithm in &algorithms {
            let blob = &response["CiphertextBlob"];
            let body = json!({"KeyId": rsa, "CiphertextBlob": blob, "EncryptionAlgorithm": algorithm});
            observed.push(kms.call("Decrypt", &body).await.is_ok().into());
        }
        Value::Array(observed)
    };
    kms.vary("Encrypt", &body, "/EncryptionAlgorithm", &algorithms, decryptable_with).await;
    // Encrypt and Decrypt with SM2, which only the China Regions have.
    let china_algorithms = ["SM2PKE".into(), "SYMMETRIC_DEFAULT".into()];
    let body = json!({"KeyId": sm2, "Plaintext": blob("x")});
    let responses = china.vary("Encrypt", &body, "/EncryptionAlgorithm", &china_algorithms, ignore).await;
    let ciphertext = responses[0].as_ref().expect("SM2PKE encryption succeeds")["CiphertextBlob"].clone();
    let body = json!({"KeyId": sm2, "CiphertextBlob": ciphertext});
    china.vary("Decrypt", &body, "/EncryptionAlgorithm", &china_algorithms, ignore).await;

    // Decrypt ciphertexts of two symmetric keys and the RSA key. One of them has an encryption context.
    let without_context = encrypt(kms, &first_key, "x", json!({})).await;
    let second_key_ciphertext = encrypt(kms, &second_key, "y", json!({})).await;
    let context = json!({"EncryptionContext": {"purpose": "a"}});
    let with_context = encrypt(kms, &first_key, "z", context).await;
    let rsa_algorithm = json!({"EncryptionAlgorithm": "RSAES_OAEP_SHA_1"});
    let by_rsa = encrypt(kms, &rsa, "r", rsa_algorithm).await;
    let plaintext = async |response: &Value| response["Plaintext"].clone();
    let blobs = [without_context.clone(), second_key_ciphertext.clone()];
    kms.vary("Decrypt", &json!({}), "/CiphertextBlob", &blobs, plaintext).await;
    kms.vary("Decrypt", &json!({"CiphertextBlob": with_context}), CONTEXT_POINTER, &contexts, plaintext).await;
    let keys = [first_key.clone().into(), second_key.clone().into()];
    kms.vary("Decrypt", &json!({"CiphertextBlob": without_context}), "/KeyId", &keys, plaintext).await;
    let invalid = json!({"CiphertextBlob": without_context, "KeyId": second_key});
    kms.assert_error("Decrypt", invalid, "IncorrectKeyException").await;
    let invalid = json!({"CiphertextBlob": blob("nonsense")});
    kms.assert_error("Decrypt", invalid, "InvalidCiphertextException").await;
    let body = json!({"CiphertextBlob": by_rsa, "KeyId": rsa});
    kms.vary("Decrypt", &body, "/EncryptionAlgorithm", &algorithms, plaintext).await;
    kms.assert_error("Decrypt", body, "InvalidCiphertextException").await;
    let unusable = json!({
        "CiphertextBlob": without_context,
        "KeyId": first_key,
        "EncryptionAlgorithm": "RSAES_OAEP_SHA_1",
    });
    kms.assert_error("Decrypt", unusable, "InvalidKeyUsageException").await;
    // A dry run without a ciphertext passes only with IGNORE_CIPHERTEXT.
    let modifiers = [Value::Null, json!(["IGNORE_CIPHERTEXT"])];
    let body = json!({"KeyId": first_key, "DryRun": true});
    kms.vary("Decrypt", &body, "/DryRunModifiers", &modifiers, ignore).await;
    let body = json!({"SourceKeyId": first_key, "DestinationKeyId": second_key, "DryRun": true});
    kms.vary("ReEncrypt", &body, "/DryRunModifiers", &modifiers, ignore).await;

    // ReEncrypt the same ciphertexts.
    let observe_result = async |response: &Value| observe_re_encryption(kms, &rsa, response).await;
    let body = json!({"DestinationKeyId": second_key});
    kms.vary("ReEncrypt", &body, "/CiphertextBlob", &blobs, observe_result).await;
    let body = json!({"DestinationKeyId": second_key, "CiphertextBlob": with_context});
    let pointer = "/SourceEncryptionContext/purpose";
    kms.vary("ReEncrypt", &body, pointer, &contexts, observe_result).await;
    let body = json!({"DestinationKeyId": second_key, "CiphertextBlob": without_context});
    kms.vary("ReEncrypt", &body, "/SourceKeyId", &keys, observe_result).await;
    let pointer = "/DestinationEncryptionContext/purpose";
    kms.vary("ReEncrypt", &body, pointer, &contexts, observe_result).await;
    kms.vary("ReEncrypt", &body, "/DestinationKeyId", &keys, observe_result).await;
    let body = json!({"DestinationKeyId": rsa, "CiphertextBlob": without_context});
    let pointer = "/DestinationEncryptionAlgorithm";
    kms.vary("ReEncrypt", &body, pointer, &algorithms, observe_result).await;
    let body = json!({"DestinationKeyId": first_key, "CiphertextBlob": by_rsa, "SourceKeyId": rsa});
    let pointer = "/SourceEncryptionAlgorithm";
    kms.vary("ReEncrypt", &body, pointer, &algorithms, observe_result).await;
    let invalid = json!({"DestinationKeyId": second_key, "CiphertextBlob": blob("nonsense")});
    kms.assert_error("ReEncrypt", invalid, "InvalidCiphertextException").await;
    // GetKeyLastUsage reports each of the three operations.
    for (id, operation) in [(&first_key, "Encrypt"), (&second_key, "ReEncrypt")] {
        let _ = encrypt(kms, &first_key, "x", json!({})).await;
        let body = json!({"DestinationKeyId": second_key, "CiphertextBlob": without_context});
        if operation == "ReEncrypt" {
            kms.ok("ReEncrypt", body).await;
        }
        wait_for_last_use(kms, id, operation).await;
    }
    decrypt(kms, &without_context, json!({})).await;
    wait_for_last_use(kms, &first_key, "Decrypt").await;
}

/// Returns the observable effect of a ReEncrypt call: both key ARNs, and the ways in which the new ciphertext decrypts.
async fn observe_re_encryption(kms: &KmsClient, rsa: &str, response: &Value) -> Value {
    let blob = &response["CiphertextBlob"];
    let algorithm = &response["DestinationEncryptionAlgorithm"];
    let body = json!({"KeyId": rsa, "CiphertextBlob": blob, "EncryptionAlgorithm": algorithm});
    let by_rsa = kms.call("Decrypt", &body).await.ok();
    let plaintext = decrypt(kms, blob, json!({})).await;
    let key_arns = [&response["SourceKeyId"], &response["KeyId"]];
    json!([key_arns, plaintext, plaintext_lengths(kms, blob).await, by_rsa])
}

/// Waits until GetKeyLastUsage reports the operation. The node that served a request records the use asynchronously.
async fn wait_for_last_use(kms: &KmsClient, id: &str, operation: &str) {
    let description = format!("{operation} as the last use");
    wait::until_true(&description, wait::LONG, async || {
        let response = kms.ok("GetKeyLastUsage", json!({"KeyId": id})).await;
        response["KeyLastUsage"]["Operation"] == operation
    })
    .await;
}

async fn cover_data_keys(kms: &KmsClient) {
    let id = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    let china = kms.in_region(CHINA);
    let china_key = new_key(&china, SYMMETRIC, SINGLE_REGION).await;
    let key = json!({"KeyId": id});
    let contexts = [Value::Null, "a".into()];
    let sizes = [16.into(), 17.into()];
    let specs = ["AES_128".into(), "AES_256".into()];
    for operation in ["GenerateDataKey", "GenerateDataKeyWithoutPlaintext"] {
        let observe = async |response: &Value| {
            assert_eq!(response["Plaintext"].is_null(), operation != "GenerateDataKey");
            plaintext_lengths(kms, &response["CiphertextBlob"]).await
        };
        kms.vary(operation, &key, "/NumberOfBytes", &sizes, observe).await;
        kms.vary(operation, &key, "/KeySpec", &specs, observe).await;
        let body = json!({"KeyId": id, "NumberOfBytes": 8});
        kms.vary(operation, &body, CONTEXT_POINTER, &contexts, observe).await;
        // `observe` has decrypted the data keys, so the last use changes from Decrypt to this operation.
        wait_for_last_use(kms, &id, "Decrypt").await;
        kms.ok(operation, body).await;
        wait_for_last_use(kms, &id, operation).await;
    }
    let key_pair_specs: Vec<Value> = [
        "ECC_NIST_P256",
        "ECC_NIST_P384",
        "ECC_NIST_P521",
        "ECC_SECG_P256K1",
        "ECC_NIST_EDWARDS25519",
        "RSA_2048",
        "RSA_3072",
        "RSA_4096",
        "ML_KEM_512",
        "ML_KEM_768",
        "ML_KEM_1024",
        "ML_DSA_44",
        "ML_DSA_65",
        "ML_DSA_87",
    ]
    .map(Value::from)
    .into();
    for operation in ["GenerateDataKeyPair", "GenerateDataKeyPairWithoutPlaintext"] {
        let observe = async |response: &Value| {
            let ciphertext = &response["PrivateKeyCiphertextBlob"];
            if operation == "GenerateDataKeyPair" {
                let private = decrypt(kms, ciphertext, json!({})).await;
                let bound = decrypt(kms, ciphertext, json!({"purpose": "a"})).await;
                let plaintext = &response["PrivateKeyPlaintext"];
                assert!(*plaintext == private || *plaintext == bound);
            }
            json!([response["KeyPairSpec"], plaintext_lengths(kms, ciphertext).await])
        };
        kms.vary(operation, &key, "/KeyPairSpec", &key_pair_specs, observe).await;
        let body = json!({"KeyId": id, "KeyPairSpec": "ECC_NIST_P256"});
        kms.vary(operation, &body, CONTEXT_POINTER, &contexts, observe).await;
        kms.ok(operation, body).await;
        wait_for_last_use(kms, &id, operation).await;
        // SM2 key pairs exist only in the China Regions.
        let specs = ["SM2".into(), "ECC_NIST_P256".into()];
        let spec = async |response: &Value| response["KeyPairSpec"].clone();
        let body = json!({"KeyId": china_key});
        china.vary(operation, &body, "/KeyPairSpec", &specs, spec).await;
        let body = json!({"KeyId": id, "KeyPairSpec": "SM2"});
        kms.assert_error(operation, body, "UnsupportedOperationException").await;
    }
}

async fn cover_macs(kms: &KmsClient) {
    let sizes = ["224", "256", "384", "512"];
    let algorithms = sizes.map(|bits| Value::from(format!("HMAC_SHA_{bits}")));
    let mac_of = async |response: &Value| response["Mac"].clone();
    for (spec, algorithm) in ["HMAC_224", "HMAC_256", "HMAC_384", "HMAC_512"].into_iter().zip(&algorithms) {
        let id = new_key(kms, kind(spec, "GENERATE_VERIFY_MAC"), SINGLE_REGION).await;
        let body = json!({"KeyId": id, "Message": blob("x"), "MacAlgorithm": algorithm});
        let responses = kms.vary("GenerateMac", &body, "/MacAlgorithm", &algorithms, mac_of).await;
        let messages = [blob("x"), blob("y")];
        kms.vary("GenerateMac", &body, "/Message", &messages, mac_of).await;
        wait_for_last_use(kms, &id, "GenerateMac").await;
        let generated = responses.into_iter().find_map(Result::ok).expect("one algorithm matches the key spec");
        let mut body = body;
        body["Mac"] = generated["Mac"].clone();
        let valid = async |response: &Value| response["MacValid"].clone();
        kms.vary("VerifyMac", &body, "/Message", &messages, valid).await;
        kms.vary("VerifyMac", &body, "/MacAlgorithm", &algorithms, valid).await;
        let macs = [generated["Mac"].clone(), blob("nonsense")];
        kms.vary("VerifyMac", &body, "/Mac", &macs, valid).await;
        wait_for_last_use(kms, &id, "VerifyMac").await;
    }
}

async fn cover_shared_secrets(kms: &KmsClient) {
    let agreement_key = new_key(kms, KEY_AGREEMENT, SINGLE_REGION).await;
    let mut peers = Vec::new();
    for _ in 0..2 {
        let peer = new_key(kms, KEY_AGREEMENT, SINGLE_REGION).await;
        let peer = kms.ok("GetPublicKey", json!({"KeyId": peer})).await;
        peers.push(peer["PublicKey"].clone());
    }
    let body = json!({"KeyId": agreement_key, "KeyAgreementAlgorithm": "ECDH", "PublicKey": peers[0]});
    let secret = async |response: &Value| response["SharedSecret"].clone();
    kms.vary("DeriveSharedSecret", &body, "/PublicKey", &peers, secret).await;
    let algorithms = ["ECDH".into(), "X25519".into()];
    let pointer = "/KeyAgreementAlgorithm";
    kms.vary("DeriveSharedSecret", &body, pointer, &algorithms, secret).await;
    wait_for_last_use(kms, &agreement_key, "DeriveSharedSecret").await;

    // Encapsulate and Decapsulate must agree on the secret.
    let kem = new_key(kms, ENCAPSULATION, SINGLE_REGION).await;
    let body = json!({"KeyId": kem, "EncapsulationAlgorithm": "ML_KEM"});
    let algorithms = ["ML_KEM".into(), "RSA_KEM".into()];
    let pointer = "/EncapsulationAlgorithm";
    kms.vary("Encapsulate", &body, pointer, &algorithms, secret).await;
    let mut blobs = Vec::new();
    for _ in 0..2 {
        let encapsulated = kms.ok("Encapsulate", body.clone()).await;
        let mut body = body.clone();
        let blob = &encapsulated["SharedSecretCiphertextBlob"];
        body["SharedSecretCiphertextBlob"] = blob.clone();
        let decapsulated = kms.ok("Decapsulate", body).await;
        assert_eq!(decapsulated["SharedSecret"], encapsulated["SharedSecret"]);
        blobs.push(blob.clone());
    }
    wait_for_last_use(kms, &kem, "Decapsulate").await;
    let pointer = "/SharedSecretCiphertextBlob";
    kms.vary("Decapsulate", &body, pointer, &blobs, secret).await;
    let mut body = body;
    body["SharedSecretCiphertextBlob"] = blobs[0].clone();
    let pointer = "/EncapsulationAlgorithm";
    kms.vary("Decapsulate", &body, pointer, &algorithms, secret).await;
    kms.ok("Encapsulate", json!({"KeyId": kem, "EncapsulationAlgorithm": "ML_KEM"})).await;
    wait_for_last_use(kms, &kem, "Encapsulate").await;
    body["SharedSecretCiphertextBlob"] = blob("short");
    kms.assert_error("Decapsulate", body, "InvalidCiphertextException").await;
}
