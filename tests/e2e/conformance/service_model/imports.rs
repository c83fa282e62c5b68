//! Covers the import of key material.
//!
//! To *cover* a part of the KMS service model is to exercise it through [`KmsClient`], which records every response.
//! `vary` sends a request once per value of the member at a JSON pointer, and asserts that the results differ. Its last
//! argument extracts the result to compare from a successful response.

use keyrum_tests::Dev;
use keyrum_tests::import::{openssl_fixture, wrap};
use keyrum_tests::requests::{KeyKind, SYMMETRIC, blob, decode_blob};
use serde_json::{Value, json};

use super::{CHINA, rotation};
use crate::conformance::client::{ApiError, KmsClient};
use crate::conformance::prepared_keys::{KEY_AGREEMENT, SIGNING, SINGLE_REGION, import_request, new_key};

const DOES_NOT_EXPIRE: &str = "KEY_MATERIAL_DOES_NOT_EXPIRE";

pub(super) async fn cover(kms: &KmsClient, dev: &Dev) {
    cover_import_parameters(kms).await;
    cover_import_and_deletion(kms).await;
    // A key whose material KMS generated rejects the import operations.
    for operation in ["DeleteImportedKeyMaterial", "GetParametersForImport", "ImportKeyMaterial"] {
        let aws_kms_key = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
        let body = json!({
            "KeyId": aws_kms_key,
            "WrappingAlgorithm": "RSAES_OAEP_SHA_256",
            "WrappingKeySpec": "RSA_2048",
            "ImportToken": blob("x"),
            "EncryptedKeyMaterial": blob("x"),
            "ExpirationModel": DOES_NOT_EXPIRE,
        });
        kms.assert_error(operation, body, "UnsupportedOperationException").await;
    }
    // DeriveSharedSecret reports whether its key is imported.
    let agreement_key = new_key(kms, KEY_AGREEMENT, SINGLE_REGION).await;
    let imported_key = new_key(kms, KEY_AGREEMENT.imported(), SINGLE_REGION).await;
    let body = import_request(kms, &imported_key, "ECC_NIST_P256", &openssl_fixture("p256.pkcs8")).await;
    kms.ok("ImportKeyMaterial", body).await;
    let peer = kms.ok("GetPublicKey", json!({"KeyId": agreement_key})).await;
    let body = json!({"KeyAgreementAlgorithm": "ECDH", "PublicKey": peer["PublicKey"]});
    let origin = async |response: &Value| response["KeyOrigin"].clone();
    let ids = [agreement_key.into(), imported_key.into()];
    kms.vary("DeriveSharedSecret", &body, "/KeyId", &ids, origin).await;

    // An import token expires after 24 hours.
    let id = new_key(kms, SYMMETRIC.imported(), SINGLE_REGION).await;
    let expired = import_request(kms, &id, "SYMMETRIC_DEFAULT", &[5; 32]).await;
    rotation::advance_clock(dev, "25h");
    kms.assert_error("ImportKeyMaterial", expired, "ExpiredImportTokenException").await;
}

async fn cover_import_parameters(kms: &KmsClient) {
    let symmetric = new_key(kms, SYMMETRIC.imported(), SINGLE_REGION).await;
    let ecc_key = new_key(kms, SIGNING.imported(), SINGLE_REGION).await;
    for (id, material, algorithms) in [
        (&symmetric, vec![5; 32], ["RSAES_OAEP_SHA_1", "RSAES_OAEP_SHA_256"]),
        (&ecc_key, openssl_fixture("p256.pkcs8"), ["RSA_AES_KEY_WRAP_SHA_1", "RSA_AES_KEY_WRAP_SHA_256"]),
    ] {
        // Only material that is wrapped with the requested algorithm can be imported, which reveals that algorithm.
        let accepted = async |response: &Value| {
            let mut results = Vec::new();
            for algorithm in algorithms {
                let wrapped = wrap(algorithm, &decode_blob(&response["PublicKey"]), &material);
                let body = json!({
                    "KeyId": id,
                    "ImportToken": response["ImportToken"],
                    "EncryptedKeyMaterial": blob(wrapped),
                    "ExpirationModel": DOES_NOT_EXPIRE,
                });
                results.push(kms.call("ImportKeyMaterial", &body).await.is_ok());
            }
            assert_eq!(results.iter().filter(|accepted| **accepted).count(), 1);
            json!(results)
        };
        let body = json!({"KeyId": id, "WrappingKeySpec": "RSA_2048"});
        let choices = algorithms.map(Value::from);
        let operation = "GetParametersForImport";
        kms.vary(operation, &body, "/WrappingAlgorithm", &choices, accepted).await;
    }
    // The length of the public key reveals the wrapping key's spec.
    let length = async |response: &Value| decode_blob(&response["PublicKey"]).len().into();
    let body = json!({"KeyId": symmetric, "WrappingAlgorithm": "RSAES_OAEP_SHA_256"});
    let specs = ["RSA_2048", "RSA_3072", "RSA_4096"].map(Value::from);
    kms.vary("GetParametersForImport", &body, "/WrappingKeySpec", &specs, length).await;
    let china = kms.in_region(CHINA);
    let sm2 = KeyKind { spec: "SM2", ..SIGNING.imported() };
    let sm2 = new_key(&china, sm2, SINGLE_REGION).await;
    let body = json!({"KeyId": sm2, "WrappingAlgorithm": "SM2PKE", "WrappingKeySpec": "SM2"});
    let specs = ["SM2", "RSA_2048"].map(Value::from);
    china.vary("GetParametersForImport", &body, "/WrappingKeySpec", &specs, length).await;
    let choices = ["SM2PKE", "RSAES_OAEP_SHA_256"].map(Value::from);
    china.vary("GetParametersForImport", &body, "/WrappingAlgorithm", &choices, length).await;
    // AWS KMS rejects RSAES_PKCS1_V1_5, although the model still lists it.
    let body = json!({"KeyId": symmetric, "WrappingKeySpec": "RSA_2048"});
    let choices = ["RSAES_PKCS1_V1_5", "RSAES_OAEP_SHA_256"].map(Value::from);
    let responses = kms.vary("GetParametersForImport", &body, "/WrappingAlgorithm", &choices, length).await;
    let message = "Wrapping algorithm RSAES_PKCS1_V1_5 and wrapping key spec RSA_2048 cannot be used to \
                   import a SYMMETRIC_DEFAULT key.";
    let expected = ApiError::new("ValidationException", message);
    assert_eq!(responses[0].as_ref(), Err(&expected));
}

async fn cover_import_and_deletion(kms: &KmsClient) {
    let operation = "ImportKeyMaterial";
    let id = new_key(kms, SYMMETRIC.imported(), SINGLE_REGION).await;
    let other = new_key(kms, SYMMETRIC.imported(), SINGLE_REGION).await;
    let key = json!({"KeyId": id});
    let body = import_request(kms, &id, "SYMMETRIC_DEFAULT", &[5; 32]).await;
    let foreign = import_request(kms, &other, "SYMMETRIC_DEFAULT", &[5; 32]).await;
    // Only the key's own token and correctly wrapped material are accepted.
    let any_success = async |_: &Value| json!("done");
    let tokens = [foreign["ImportToken"].clone(), body["ImportToken"].clone()];
    kms.vary(operation, &body, "/ImportToken", &tokens, any_success).await;
    let invalid = json!({"KeyId": id, "ImportToken": blob("x"), "EncryptedKeyMaterial": blob("x"), "ExpirationModel": DOES_NOT_EXPIRE});
    kms.assert_error(operation, invalid, "InvalidImportTokenException").await;
    let wrapped = [body["EncryptedKeyMaterial"].clone(), blob([9; 256])];
    kms.vary(operation, &body, "/EncryptedKeyMaterial", &wrapped, any_success).await;

    let metadata_field =
        async |field: &'static str| kms.ok("DescribeKey", key.clone()).await["KeyMetadata"][field].clone();
    // Vary the expiration. `ParametersValidTo` provides a time that is one day ahead of the Region's clock.
    let parameters = json!({"KeyId": id, "WrappingAlgorithm": "RSAES_OAEP_SHA_256", "WrappingKeySpec": "RSA_2048"});
    let parameters = kms.ok("GetParametersForImport", parameters).await;
    let tomorrow = parameters["ParametersValidTo"].as_f64().expect("a timestamp is a number").floor();
    let mut expiring = body.clone();
    expiring["ExpirationModel"] = "KEY_MATERIAL_EXPIRES".into();
    let hour = 3600.0;
    let dates = [tomorrow.into(), (tomorrow + 24.0 * hour).into()];
    let valid_to = async |_: &Value| metadata_field("ValidTo").await;
    kms.vary(operation, &expiring, "/ValidTo", &dates, valid_to).await;
    expiring["ValidTo"] = (tomorrow + 25.0 * hour).into();
    let model = async |_: &Value| metadata_field("ExpirationModel").await;
    let models = ["KEY_MATERIAL_EXPIRES".into(), DOES_NOT_EXPIRE.into()];
    kms.vary(operation, &expiring, "/ExpirationModel", &models, model).await;
    let models = [DOES_NOT_EXPIRE.into(), Value::Null];
    kms.vary(operation, &body, "/ExpirationModel", &models, model).await;

    // ListKeyRotations shows the material's description and expiration.
    let list_materials = async || {
        let body = json!({"KeyId": id, "IncludeKeyMaterial": "ALL_KEY_MATERIAL"});
        kms.ok("ListKeyRotations", body).await["Rotations"].clone()
    };
    let texts = ["a", "b"].map(Value::from);
    let described = async |_: &Value| list_materials().await[0]["KeyMaterialDescription"].clone();
    let pointer = "/KeyMaterialDescription";
    kms.vary(operation, &body, pointer, &texts, described).await;
    let mut expiring = body.clone();
    expiring["ExpirationModel"] = "KEY_MATERIAL_EXPIRES".into();
    expiring["ValidTo"] = tomorrow.into();
    kms.ok(operation, expiring).await;
    assert_eq!(list_materials().await[0]["ValidTo"], tomorrow);
    // The same material must be imported again as existing material, and different material as new material.
    let current = metadata_field("CurrentKeyMaterialId").await;
    let ids = [current.clone(), "f".repeat(64).into()];
    kms.vary(operation, &body, "/KeyMaterialId", &ids, any_success).await;
    let types = ["EXISTING_KEY_MATERIAL", "NEW_KEY_MATERIAL"].map(Value::from);
    kms.vary(operation, &body, "/ImportType", &types, any_success).await;
    let second = import_request(kms, &id, "SYMMETRIC_DEFAULT", &[6; 32]).await;
    kms.vary(operation, &second, "/ImportType", &types, any_success).await;

    // Delete the new material, and then the current material, which leaves the key without any.
    let states = async |_: &Value| list_materials().await;
    let entries = list_materials().await;
    let pending = entries[1]["KeyMaterialId"].clone();
    assert_eq!(entries[1]["KeyMaterialState"], "PENDING_ROTATION");
    kms.vary("DeleteImportedKeyMaterial", &key, "/KeyMaterialId", &[pending, current], states).await;
    assert_eq!(metadata_field("KeyState").await, "PendingImport");
}
