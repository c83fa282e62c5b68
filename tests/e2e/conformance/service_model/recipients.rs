//! Covers the `Recipient` parameter, with which an attested enclave receives a secret.
//!
//! To *cover* a part of the KMS service model is to exercise it through [`KmsClient`], which records every response.
//! `vary` sends a request once per value of one member, and asserts that the observed results differ.

use aws_lc_rs::rsa::KeySize;
use keyrum_tests::attestation::{Enclave, Hypervisor};
use keyrum_tests::recipients::attested_now;
use keyrum_tests::requests::{SYMMETRIC, blob, decode_blob};
use serde_json::{Value, json};

use crate::conformance::client::KmsClient;
use crate::conformance::prepared_keys::{KEY_AGREEMENT, SINGLE_REGION, new_key};

/// The operations that accept a `Recipient`, each with the response member that otherwise holds the plaintext secret.
const RECIPIENT_OPERATIONS: [(&str, &str); 5] = [
    ("Decrypt", "Plaintext"),
    ("DeriveSharedSecret", "SharedSecret"),
    ("GenerateDataKey", "Plaintext"),
    ("GenerateDataKeyPair", "PrivateKeyPlaintext"),
    ("GenerateRandom", "Plaintext"),
];

pub(super) async fn cover(kms: &KmsClient, hypervisor: &Hypervisor) {
    let symmetric = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    let agreement_key = new_key(kms, KEY_AGREEMENT, SINGLE_REGION).await;
    let peer = kms.ok("GetPublicKey", json!({"KeyId": agreement_key})).await;
    let body = json!({"KeyId": symmetric, "Plaintext": blob("x")});
    let encrypted = kms.ok("Encrypt", body).await;
    let request = |operation: &str| match operation {
        "Decrypt" => json!({"CiphertextBlob": encrypted["CiphertextBlob"]}),
        "DeriveSharedSecret" => json!({
            "KeyId": agreement_key,
            "KeyAgreementAlgorithm": "ECDH",
            "PublicKey": peer["PublicKey"],
        }),
        "GenerateDataKey" => json!({"KeyId": symmetric, "NumberOfBytes": 8}),
        "GenerateDataKeyPair" => json!({"KeyId": symmetric, "KeyPairSpec": "ECC_NIST_P256"}),
        _ => json!({"NumberOfBytes": 8}),
    };
    let enclaves = [KeySize::Rsa2048, KeySize::Rsa2048].map(Enclave::new);
    let documents = || {
        let documents = enclaves.each_ref();
        documents.map(|enclave| blob(attested_now(hypervisor, enclave)))
    };
    for (operation, plaintext_member) in RECIPIENT_OPERATIONS {
        let recipient = json!({"KeyEncryptionAlgorithm": "RSAES_OAEP_SHA_256", "AttestationDocument": documents()[0]});
        let mut body = request(operation);
        // Observe who can read the secret: any caller, or one of the enclaves. A response has the secret either in
        // plaintext or encrypted, never both.
        let readers = async |response: &Value| {
            let encrypted = &response["CiphertextForRecipient"];
            assert_ne!(encrypted.is_null(), response[plaintext_member].is_null(), "{response}");
            let readable_by = enclaves.iter().map(|enclave| {
                let decrypted = encrypted.is_string().then(|| enclave.try_decrypt(&decode_blob(encrypted)));
                decrypted.flatten().is_some()
            });
            json!([response[plaintext_member].is_string(), readable_by.collect::<Vec<_>>()])
        };
        let choices = [Value::Null, recipient.clone()];
        kms.vary(operation, &body, "/Recipient", &choices, readers).await;
        body["Recipient"] = recipient;
        let pointer = "/Recipient/AttestationDocument";
        kms.vary(operation, &body, pointer, &documents(), readers).await;
        let names = ["RSAES_OAEP_SHA_256", "RSAES_OAEP_SHA_1"].map(Value::from);
        let pointer = "/Recipient/KeyEncryptionAlgorithm";
        kms.vary(operation, &body, pointer, &names, readers).await;
    }
}
