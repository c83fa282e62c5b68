//! The `imports` workload: clients import, delete and rotate the key material of shared keys while they use those keys.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_crypto::wrap_for_import;
use keyrum_types::{Entropy, Operation, WrappingAlgorithm};
use serde_json::{Value, json};

use crate::workload::SharedState;
use crate::workload::client::WorkloadClient;

const ALGORITHM: WrappingAlgorithm = WrappingAlgorithm::RsaesOaepSha256;

/// Gets a key's wrapping key and import token. All clients share them, because an RSA key pair is slow to generate.
pub(crate) async fn fetch_parameters(client: &mut WorkloadClient, shared: &SharedState, key: &str) {
    let input = json!({ "KeyId": key, "WrappingAlgorithm": ALGORITHM.to_string(), "WrappingKeySpec": "RSA_2048" });
    if let Some(parameters) = client.call_until_definite(client.home, Operation::GetParametersForImport, input).await {
        shared.import_parameters.borrow_mut().insert(key.to_owned(), parameters);
    }
}

/// Makes one random call.
pub(crate) async fn step(client: &mut WorkloadClient, shared: &SharedState, entropy: &dyn Entropy) {
    let key_index = client.rng.index(shared.key_count());
    let key = shared.key(key_index);
    // The width of each range is the call's probability in percent.
    let (operation, input) = match client.rng.below(100) {
        0..25 => return import(client, shared, &key, entropy).await,
        25..32 => (Operation::DeleteImportedKeyMaterial, json!({ "KeyId": key })),
        32..35 => (Operation::RotateKeyOnDemand, json!({ "KeyId": key })),
        35..55 => {
            (Operation::Encrypt, json!({ "KeyId": key, "Plaintext": STANDARD.encode(shared.unique_name("text")) }))
        }
        55..75 => match shared.random_artifact(&mut client.rng) {
            Some(ciphertext) => (Operation::Decrypt, json!({ "CiphertextBlob": ciphertext.text })),
            None => return,
        },
        75..85 => (Operation::ListKeyRotations, all_versions(&key)),
        _ => (Operation::DescribeKey, json!({ "KeyId": key })),
    };
    let outcome = client.call(operation, input).await;
    if let Some(blob) = outcome.response().and_then(|response| response["CiphertextBlob"].as_str()) {
        shared.publish(key_index, blob);
    }
}

/// Imports one of two versions of a key's material. With more, the key would rarely have all that it needs.
async fn import(client: &mut WorkloadClient, shared: &SharedState, key: &str, entropy: &dyn Entropy) {
    const NEW_MATERIAL_PERCENT: u64 = 20;
    const EXPIRY_PERCENT: u64 = 30;

    let Some(parameters) = shared.import_parameters.borrow().get(key).cloned() else {
        return;
    };

    let public_key = STANDARD.decode(parameters["PublicKey"].as_str().unwrap_or_default());
    let material = [client.rng.pick(&[1, 2]); 32];
    let wrapped = wrap_for_import(&public_key.unwrap_or_default(), ALGORITHM, &material, entropy);
    let mut input = json!({
        "KeyId": key,
        "ImportToken": parameters["ImportToken"],
        "EncryptedKeyMaterial": STANDARD.encode(wrapped.expect("KMS returns a valid wrapping key")),
    });
    if client.rng.percent(NEW_MATERIAL_PERCENT) {
        input["ImportType"] = json!("NEW_KEY_MATERIAL");
    }
    // Such material expires only if a fault advances the Region's clock by a day.
    if client.rng.percent(EXPIRY_PERCENT) {
        input["ValidTo"] = parameters["ParametersValidTo"].clone();
    } else {
        input["ExpirationModel"] = json!("KEY_MATERIAL_DOES_NOT_EXPIRE");
    }

    let outcome = client.call(Operation::ImportKeyMaterial, input).await;
    let is_outdated = matches!(outcome.error(), Some("ExpiredImportTokenException" | "InvalidImportTokenException"));
    if is_outdated && shared.import_parameters.borrow_mut().remove(key).is_some() {
        fetch_parameters(client, shared, key).await;
    }
}

fn all_versions(key: &str) -> Value {
    json!({ "KeyId": key, "IncludeKeyMaterial": "ALL_KEY_MATERIAL" })
}

/// Reads the final state of a key and of its material.
pub(crate) async fn final_reads(client: &mut WorkloadClient, key: &str) {
    for (operation, input) in
        [(Operation::DescribeKey, json!({ "KeyId": key })), (Operation::ListKeyRotations, all_versions(key))]
    {
        client.call_until_definite(client.home, operation, input).await;
    }
}
