//! The `primary-moves` workload: clients move the primary of shared multi-Region keys between Regions, while they
//! encrypt and decrypt in every Region.

use std::cell::Cell;
use std::time::Duration;

use keyrum_types::{KeyState, Operation};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::experiment::Outcome;
use crate::workload::client::WorkloadClient;
use crate::workload::{Phase, SharedState, key_state};

/// The interval at which a new replica is polled until it is enabled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLLS_MAX: u32 = 400;

/// Replicates a new key to all other Regions, and waits until each replica is enabled.
pub(crate) async fn replicate_everywhere(client: &mut WorkloadClient, key: &str, phase: &Cell<Phase>) {
    let home = client.home;
    for region in (0..client.region_count()).filter(|region| *region != home) {
        let to = client.region_name(region);
        let input = json!({ "KeyId": key, "ReplicaRegion": to });
        client.call_until_definite(home, Operation::ReplicateKey, input).await;
        for _ in (0..POLLS_MAX).take_while(|_| phase.get() == Phase::Load) {
            let input = json!({ "KeyId": key });
            let outcome = client.call_in(region, Operation::DescribeKey, input).await;
            if let Some(response) = outcome.response()
                && key_state(&response["KeyMetadata"]) == Some(KeyState::Enabled)
            {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Makes one random call on a random key in a random Region.
pub(crate) async fn step(client: &mut WorkloadClient, shared: &SharedState) {
    let key = client.rng.index(shared.key_count());
    let id = shared.key(key);
    let region = client.random_region();

    // The width of each range is the call's probability in percent.
    match client.rng.below(100) {
        0..20 => {
            let to = client.rng.index(client.region_count());
            let to = client.region_name(to);
            let input = json!({ "KeyId": id, "PrimaryRegion": to });
            client.call_in(region, Operation::UpdatePrimaryRegion, input).await;
        }
        20..25 => {
            let input = json!({ "KeyId": id });
            client.call_in(region, Operation::RotateKeyOnDemand, input).await;
        }
        25..50 => {
            // Build a unique plaintext that is valid Base64: `AAAA/NUMBER`, padded with `A` to 16 characters.
            let text = shared.unique_name("AAAA").replace('-', "/");
            let input = json!({ "KeyId": id, "Plaintext": format!("{text:A<16}") });
            if let Outcome::Done(response) = client.call_in(region, Operation::Encrypt, input).await
                && let Some(blob) = response["CiphertextBlob"].as_str()
            {
                shared.publish(key, blob);
            }
        }
        50..75 => {
            if let Some(ciphertext) = shared.random_artifact(&mut client.rng) {
                let input = json!({ "CiphertextBlob": ciphertext.text });
                client.call_in(region, Operation::Decrypt, input).await;
            }
        }
        _ => drop(client.call_in(region, Operation::DescribeKey, json!({ "KeyId": id })).await),
    }
}

/// Reads the shared properties of a key in every Region, and returns the Regions in which it is enabled. `key_input` is
/// a request that contains only its `KeyId`.
pub(crate) async fn final_reads(client: &mut WorkloadClient, key_input: Value) -> Vec<usize> {
    let mut enabled = Vec::new();
    let list_input = json!({ "KeyId": key_input["KeyId"], "IncludeKeyMaterial": "ALL_KEY_MATERIAL", "Limit": 1000 });
    for region in 0..client.region_count() {
        let Some(key) = client.call_until_definite(region, Operation::DescribeKey, key_input.clone()).await else {
            continue;
        };
        client.call_until_definite(region, Operation::GetKeyRotationStatus, key_input.clone()).await;
        client.call_until_definite(region, Operation::ListKeyRotations, list_input.clone()).await;
        if key_state(&key["KeyMetadata"]) == Some(KeyState::Enabled) {
            enabled.push(region);
        }
    }
    enabled
}

/// Decrypts every published ciphertext in every Region.
pub(crate) async fn decrypt_all(client: &mut WorkloadClient, shared: &SharedState) {
    let ciphertexts = shared.artifacts.borrow().clone();
    for ciphertext in ciphertexts {
        for region in 0..client.region_count() {
            let input = json!({ "CiphertextBlob": ciphertext.text });
            client.call_until_definite(region, Operation::Decrypt, input).await;
        }
    }
}
