//! Covers Sign, Verify and GetPublicKey.
//!
//! To *cover* a part of the KMS service model is to exercise it through [`KmsClient`], which records every response.
//! `vary` sends a request once per value of the member at a JSON pointer, and asserts that the results differ. Its last
//! argument extracts the result to compare from a successful response.

use keyrum_tests::requests::{KeyKind, MAC, blob};
use serde_json::{Value, json};

use super::CHINA;
use crate::conformance::client::KmsClient;
use crate::conformance::prepared_keys::{
    ENCAPSULATION, KEY_AGREEMENT, RSA_ENCRYPTION, SIGNING, SINGLE_REGION, new_key,
};

/// Key specs, each with the signing algorithms to try. The first algorithm is valid for the spec, and the others
/// provide values to compare with.
const ALGORITHMS: [(&str, &[&str]); 8] = [
    (
        "RSA_2048",
        &[
            "RSASSA_PSS_SHA_256",
            "RSASSA_PSS_SHA_384",
            "RSASSA_PSS_SHA_512",
            "RSASSA_PKCS1_V1_5_SHA_256",
            "RSASSA_PKCS1_V1_5_SHA_384",
            "RSASSA_PKCS1_V1_5_SHA_512",
        ],
    ),
    ("ECC_NIST_P256", &["ECDSA_SHA_256", "ECDSA_SHA_384"]),
    ("ECC_NIST_P384", &["ECDSA_SHA_384", "ECDSA_SHA_512"]),
    ("ECC_NIST_P521", &["ECDSA_SHA_512", "ECDSA_SHA_256"]),
    ("ECC_NIST_EDWARDS25519", &["ED25519_SHA_512", "SM2DSA"]),
    ("ECC_NIST_EDWARDS25519", &["ED25519_PH_SHA_512", "SM2DSA"]),
    ("ML_DSA_44", &["ML_DSA_SHAKE_256", "ECDSA_SHA_256"]),
    ("SM2", &["SM2DSA", "ECDSA_SHA_256"]),
];

/// Returns a signature's algorithm, and for each message type whether the signature verifies for the request's 64-byte
/// message.
async fn valid_message_types(kms: &KmsClient, request: &Value, response: &Value) -> Value {
    let mut observed = vec![response["SigningAlgorithm"].clone()];
    for message_type in ["RAW", "DIGEST", "EXTERNAL_MU", "PRE_HASH"] {
        let mut body = request.clone();
        body["MessageType"] = message_type.into();
        body["Signature"] = response["Signature"].clone();
        body["SigningAlgorithm"] = response["SigningAlgorithm"].clone();
        let response = kms.call("Verify", &body).await;
        observed.push(response.is_ok_and(|response| response["SignatureValid"] == true).into());
    }
    Value::Array(observed)
}

pub(super) async fn cover(kms: &KmsClient) {
    cover_algorithms(kms).await;
    cover_message_types(kms).await;
    cover_public_keys(kms).await;
}

async fn cover_algorithms(kms: &KmsClient) {
    for (spec, algorithms) in ALGORITHMS {
        let kms = match spec {
            "SM2" => kms.in_region(CHINA),
            _ => kms.clone(),
        };
        let kind = KeyKind { spec, ..SIGNING };
        let id = new_key(&kms, kind, SINGLE_REGION).await;
        // Sign depends on the algorithm. The message has 64 bytes, so it is also valid as a SHA-512 digest.
        let mut body = json!({"KeyId": id, "Message": blob([7; 64])});
        if algorithms[0] == "ED25519_PH_SHA_512" {
            body["MessageType"] = "DIGEST".into();
        }
        let choices: Vec<Value> = algorithms.iter().map(|&name| name.into()).collect();
        let observe = async |response: &Value| {
            let observed = valid_message_types(&kms, &body, response).await;
            assert!(observed.as_array().is_some_and(|observed| observed.contains(&true.into())));
            observed
        };
        let responses = kms.vary("Sign", &body, "/SigningAlgorithm", &choices, observe).await;
        // Verify depends on the algorithm, the message and the signature.
        let signed = responses[0].as_ref().expect("the first algorithm is valid");
        let mut body = body.clone();
        body["Signature"] = signed["Signature"].clone();
        let valid = async |response: &Value| response["SignatureValid"].clone();
        let algorithm_pair = [choices[0].clone(), choices[1].clone()];
        kms.vary("Verify", &body, "/SigningAlgorithm", &algorithm_pair, valid).await;
        body["SigningAlgorithm"] = choices[0].clone();
        let messages = [blob([7; 64]), blob([8; 64])];
        kms.vary("Verify", &body, "/Message", &messages, valid).await;
        let signatures = [body["Signature"].clone(), blob("nonsense")];
        kms.vary("Verify", &body, "/Signature", &signatures, valid).await;
        let last_operation = async || {
            let used = kms.ok("GetKeyLastUsage", json!({"KeyId": id}));
            used.await["KeyLastUsage"]["Operation"].clone()
        };
        assert_eq!(last_operation().await, "Verify");
        // Sign depends on the message.
        let mut body = json!({"KeyId": id, "SigningAlgorithm": choices[0]});
        if algorithms[0] == "ED25519_PH_SHA_512" {
            body["MessageType"] = "DIGEST".into();
        }

        let verifies_first_message = async |response: &Value| {
            let mut body = body.clone();
            body["Message"] = messages[0].clone();
            body["Signature"] = response["Signature"].clone();
            kms.call("Verify", &body).await.is_ok().into()
        };
        kms.vary("Sign", &body, "/Message", &messages, verifies_first_message).await;
        assert!(signed["Signature"].is_string());
        let mut body = body.clone();
        body["Message"] = messages[0].clone();
        kms.ok("Sign", body).await;
        assert_eq!(last_operation().await, "Sign");
    }
}

/// Signs with two message types, and checks that Verify depends on the message type too.
async fn cover_message_types(kms: &KmsClient) {
    for (spec, algorithm, message_types) in [
        ("ECC_NIST_P521", "ECDSA_SHA_512", ["RAW", "DIGEST"]),
        ("ML_DSA_65", "ML_DSA_SHAKE_256", ["RAW", "EXTERNAL_MU"]),
        ("ECC_NIST_EDWARDS25519", "ED25519_PH_SHA_512", ["RAW", "PRE_HASH"]),
    ] {
        let kind = KeyKind { spec, ..SIGNING };
        let id = new_key(kms, kind, SINGLE_REGION).await;
        let message = blob([7; 64]);
        let body = json!({"KeyId": id, "Message": message, "SigningAlgorithm": algorithm});
        let choices = message_types.map(Value::from);
        let observe = async |response: &Value| valid_message_types(kms, &body, response).await;
        let responses = kms.vary("Sign", &body, "/MessageType", &choices, observe).await;
        for (index, response) in responses.into_iter().enumerate() {
            let mut body = body.clone();
            body["Signature"] = response.expect("both message types are valid")["Signature"].clone();
            let other = [choices[index].clone(), choices[1 - index].clone()];
            let valid = async |response: &Value| response["SignatureValid"].clone();
            kms.vary("Verify", &body, "/MessageType", &other, valid).await;
        }
    }
}

async fn cover_public_keys(kms: &KmsClient) {
    let public_key_of = async |response: &Value| response["PublicKey"].clone();
    let mut ids: Vec<Value> = Vec::new();
    for kind in [RSA_ENCRYPTION, SIGNING, KEY_AGREEMENT, ENCAPSULATION] {
        ids.push(new_key(kms, kind, SINGLE_REGION).await.into());
    }
    kms.vary("GetPublicKey", &json!({}), "/KeyId", &ids, public_key_of).await;
    let mac = json!({"KeyId": new_key(kms, MAC, SINGLE_REGION).await});
    kms.assert_error("GetPublicKey", mac, "UnsupportedOperationException").await;
}
