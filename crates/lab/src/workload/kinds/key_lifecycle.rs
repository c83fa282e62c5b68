//! The `key-lifecycle` workload: clients change and read the state, description and one tag of shared keys, and encrypt
//! and decrypt with them.

use keyrum_types::Operation;
use serde_json::{Value, json};

use crate::experiment::Outcome;
use crate::workload::SharedState;
use crate::workload::client::WorkloadClient;

/// The key of the tag that clients write.
const TAG: &str = "lab";

/// Makes one random call, and returns the ID of the key that it chose.
pub(crate) async fn step(client: &mut WorkloadClient, shared: &SharedState, workload_name: &str) -> String {
    let key = client.rng.index(shared.key_count());
    let key_input = json!({ "KeyId": shared.key(key) });
    let input_with = |field: &str, value: Value| {
        let mut input = key_input.clone();
        input[field] = value;
        input
    };

    // The width of each range is the call's probability in percent.
    let outcome = match client.rng.below(100) {
        0..12 => client.call(Operation::DisableKey, key_input).await,
        12..28 => client.call(Operation::EnableKey, key_input).await,
        28..32 => {
            let days = client.rng.between(7, 30);
            let input = input_with("PendingWindowInDays", json!(days));
            client.call(Operation::ScheduleKeyDeletion, input).await
        }
        32..40 => client.call(Operation::CancelKeyDeletion, key_input).await,
        40..48 => {
            let text = shared.unique_name(workload_name);
            let input = input_with("Description", json!(text));
            client.call(Operation::UpdateKeyDescription, input).await
        }
        48..56 => {
            let text = shared.unique_name(workload_name);
            let tags = json!([{ "TagKey": TAG, "TagValue": text }]);
            client.call(Operation::TagResource, input_with("Tags", tags)).await
        }
        56..58 => {
            let input = input_with("TagKeys", json!([TAG]));
            client.call(Operation::UntagResource, input).await
        }
        58..66 => client.call(Operation::ListResourceTags, key_input).await,
        66..74 => {
            // Build a unique plaintext that is valid Base64: `AAAA/NUMBER`, padded with `A` to 16 characters.
            let text = shared.unique_name("AAAA").replace('-', "/");
            let text = format!("{text:A<16}");
            client.call(Operation::Encrypt, input_with("Plaintext", json!(text))).await
        }
        74..82 => match shared.random_artifact(&mut client.rng) {
            Some(ciphertext) => {
                let input = json!({ "CiphertextBlob": ciphertext.text });
                client.call(Operation::Decrypt, input).await
            }
            None => return shared.key(key),
        },
        _ => client.call(Operation::DescribeKey, key_input).await,
    };

    // Publish a new ciphertext, so that any client can decrypt it later.
    if let Outcome::Done(response) = &outcome
        && let Some(blob) = response["CiphertextBlob"].as_str()
    {
        shared.publish(key, blob);
    }
    shared.key(key)
}

/// Reads the final state and tags of one key. `key_input` is a request that contains only its `KeyId`.
pub(crate) async fn final_reads(client: &mut WorkloadClient, key_input: Value) {
    let home = client.home;
    for operation in [Operation::DescribeKey, Operation::ListResourceTags] {
        client.call_until_definite(home, operation, key_input.clone()).await;
    }
}
