//! The `sessions` workload: each client changes its own keys and aliases, and often reads them back immediately from
//! another node.

use keyrum_types::Operation;
use serde_json::{Value, json};

use super::{alias_moves, key_lifecycle};
use crate::experiment::Outcome;
use crate::workload::client::WorkloadClient;
use crate::workload::worker::WORKLOAD_ERRORS;
use crate::workload::{SharedState, Worker};

/// The number of its newest keys that a client works on.
const KEYS_IN_USE: usize = 10;

/// The errors that the state of the client's keys and aliases can explain. The checkers decide whether each occurrence
/// is correct.
const EXPECTED_ERRORS: [&str; 6] = [
    "AccessDeniedException",
    "AlreadyExistsException",
    "DisabledException",
    "KMSInvalidStateException",
    "LimitExceededException",
    "NotFoundException",
];

#[derive(Clone, Copy, PartialEq)]
enum Action {
    Rotate,
    CreateKey,
    UseAlias,
    UseKey,
}

const ACTION_WEIGHTS: &[(Action, u64)] =
    &[(Action::Rotate, 30), (Action::CreateKey, 8), (Action::UseAlias, 16), (Action::UseKey, 46)];

/// Runs one client, from its first call to its final reads.
pub(crate) async fn run(worker: &Worker, mut client: WorkloadClient) {
    const READ_BACK_PERCENT: u64 = 25;

    // `own` has the keys in use, and is not shared with other clients. `retired_keys` are read only in the final reads.
    let own = SharedState::default();
    let mut retired_keys = Vec::new();
    let name = format!("{}-{}", worker.name, worker.index + 1);
    // The key whose policy changes. It stays enabled, so that only the policy decides whether a call succeeds.
    let mut policy_key: Option<String> = None;

    while client.is_working() {
        worker.choose_read_mode(&mut client);
        match (client.rng.weighted(ACTION_WEIGHTS), policy_key.clone()) {
            (_, None) => {
                policy_key = create_key(&mut client, &own, &name).await;
                // Encrypt immediately, so that the final reads have a ciphertext to decrypt however short the run is.
                if let Some(key) = &policy_key {
                    encrypt(&mut client, &own, key).await;
                }
            }
            (Action::Rotate, Some(key)) => {
                let can_rotate_again = rotate(&mut client, &key).await;
                if !can_rotate_again {
                    retired_keys.extend(policy_key.take());
                }
            }
            (choice, _) if choice == Action::CreateKey || own.key_count() == 0 => {
                let key = create_key(&mut client, &own, &name).await;
                let mut keys = own.keys.borrow_mut();
                keys.extend(key);
                if keys.len() > KEYS_IN_USE {
                    retired_keys.push(keys.remove(0));
                }
            }
            (Action::UseAlias, _) => alias_moves::step(&mut client, &own, &name).await,
            _ => {
                let key = key_lifecycle::step(&mut client, &own, &name).await;
                if client.rng.percent(READ_BACK_PERCENT) {
                    client.switch_nodes();
                    let operation = client.rng.pick(&[Operation::DescribeKey, Operation::ListResourceTags]);
                    client.call(operation, json!({ "KeyId": key })).await;
                }
            }
        }
        worker.check_rejections(&mut client, WORKLOAD_ERRORS, &EXPECTED_ERRORS);
        worker.pause(&mut client).await;
    }

    // In the final reads, read every alias and key, and decrypt every ciphertext.
    worker.wait_for_final_reads(&mut client).await;
    // An empty state has no keys, so this only resolves the aliases.
    alias_moves::final_reads(&mut client, &SharedState::default(), &name).await;
    for key in own.keys.take().into_iter().chain(retired_keys) {
        key_lifecycle::final_reads(&mut client, json!({ "KeyId": key })).await;
    }
    for ciphertext in own.artifacts.take() {
        client.call_until_definite(client.home, Operation::Decrypt, json!({ "CiphertextBlob": ciphertext.text })).await;
    }
}

async fn create_key(client: &mut WorkloadClient, own: &SharedState, name: &str) -> Option<String> {
    let input = json!({ "Description": own.unique_name(name) });
    let created = client.call(Operation::CreateKey, input).await;
    Some(created.response()?["KeyMetadata"]["KeyId"].as_str()?.to_owned())
}

/// Encrypts with a key, and keeps the ciphertext among the `artifacts` of `own`.
async fn encrypt(client: &mut WorkloadClient, own: &SharedState, key: &str) {
    let input = json!({ "KeyId": key, "Plaintext": "Z3VhcmRlZA==" });
    if let Outcome::Done(response) = client.call(Operation::Encrypt, input).await {
        // The key index is a placeholder, because decryption needs only the ciphertext.
        own.publish(0, response["CiphertextBlob"].as_str().unwrap_or_default());
    }
}

/// Rotates a key, sometimes right after allowing or denying rotation through another node. A key lists all of its
/// rotations, so a duplicate is detectable. Returns whether the key can be rotated again.
async fn rotate(client: &mut WorkloadClient, key: &str) -> bool {
    const CHANGE_POLICY_PERCENT: u64 = 45;
    const DENY_ROTATION_PERCENT: u64 = 50;
    const READ_BACK_PERCENT: u64 = 25;

    if client.rng.percent(CHANGE_POLICY_PERCENT) {
        let denied_action = client.rng.percent(DENY_ROTATION_PERCENT).then_some("kms:RotateKeyOnDemand");
        let policy = policy(denied_action);
        client.call(Operation::PutKeyPolicy, json!({ "KeyId": key, "Policy": policy })).await;
        client.switch_nodes();
    }
    let rotated = client.call(Operation::RotateKeyOnDemand, json!({ "KeyId": key })).await;
    if client.rng.percent(READ_BACK_PERCENT) {
        client.call(Operation::ListKeyRotations, json!({ "KeyId": key, "Limit": 1000 })).await;
    }
    // A later policy can undo a denial, but any other rejection, such as the limit on rotations, is permanent.
    !matches!(rotated, Outcome::Refused { error, .. } if error != "AccessDeniedException")
}

/// Returns a key policy that allows everything except the `denied` action, if there is one.
pub(crate) fn policy(denied: Option<&str>) -> String {
    let statement =
        |effect, action| json!({ "Effect": effect, "Principal": { "AWS": "*" }, "Action": action, "Resource": "*" });
    let statements = [statement("Allow", "kms:*")].into_iter().chain(denied.map(|action| statement("Deny", action)));
    json!({ "Version": "2012-10-17", "Statement": Value::from_iter(statements) }).to_string()
}
