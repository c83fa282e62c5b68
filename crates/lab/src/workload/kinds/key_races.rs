//! The `key-races` workload: clients race on everything that belongs to a few shared keys: their state, tags, aliases,
//! policy, grants and rotation. They replace a key once it has been deleted.
//!
//! The other workloads each change one property, so they never delete a key that has grants, or rotate one through a
//! change of its state.

use keyrum_types::Operation::{self, *};
use serde_json::{Value, json};

use super::{alias_moves, key_lifecycle, lists, policy_races};
use crate::experiment::Outcome;
use crate::workload::SharedState;
use crate::workload::client::WorkloadClient;

/// The errors that the state of a key, an alias or a grant can explain.
pub(crate) const EXPECTED_ERRORS: [&str; 8] = [
    "AccessDeniedException",
    "AlreadyExistsException",
    "ConflictException",
    "DisabledException",
    "InvalidGrantTokenException",
    "KMSInvalidStateException",
    "LimitExceededException",
    "NotFoundException",
];

/// The most grants that are known to be live. With many, a guest's success proves little.
const GRANTS_MAX: usize = 4;

#[derive(Clone, Copy)]
enum Action {
    Lifecycle,
    Alias,
    Policy,
    CreateGrant,
    RemoveGrant,
    EncryptAsGuest,
    ListRetirableGrants,
    ListKeys,
    Other,
}

const ACTION_WEIGHTS: &[(Action, u64)] = &[
    (Action::Lifecycle, 24),
    (Action::Alias, 14),
    (Action::Policy, 4),
    (Action::CreateGrant, 9),
    (Action::RemoveGrant, 6),
    (Action::EncryptAsGuest, 13),
    (Action::ListRetirableGrants, 3),
    (Action::ListKeys, 2),
    (Action::Other, 25),
];

/// Makes one random call or listing. Replaces a key that turns out to be deleted.
pub(crate) async fn step(client: &mut WorkloadClient, shared: &SharedState, workload_name: &str) {
    let key = shared.key(client.rng.index(shared.key_count()));
    let cluster = client.api.cluster();
    let owner = cluster.iam_arn(cluster.account, "root");

    match client.rng.weighted(ACTION_WEIGHTS) {
        Action::Lifecycle => drop(key_lifecycle::step(client, shared, workload_name).await),
        Action::Alias => alias_moves::step(client, shared, workload_name).await,
        Action::Policy => {
            let is_guest = false;
            policy_races::step(client, shared, is_guest).await
        }
        Action::CreateGrant if shared.follow_ups.borrow().len() < GRANTS_MAX => {
            create_grant(client, shared, &key, &owner).await
        }
        Action::CreateGrant | Action::RemoveGrant => remove_grant(client, shared).await,
        Action::EncryptAsGuest => encrypt_as_guest(client, shared, &key).await,
        Action::ListRetirableGrants => {
            drop(client.call(ListRetirableGrants, json!({ "RetiringPrincipal": owner })).await)
        }
        Action::ListKeys => lists::paginate(client, ListKeys, client.reads).await,
        Action::Other => call_on_key(client, shared, &key).await,
    }

    let is_deleted = |(_, outcome): &(Operation, Outcome)| matches!(outcome, Outcome::Refused { error, message } if error == "NotFoundException" && message.contains(&key));
    if client.rejections.iter().any(is_deleted) {
        replace_key(client, shared, &key, workload_name).await;
    }
}

/// Makes a call whose parameters depend on no earlier response.
async fn call_on_key(client: &mut WorkloadClient, shared: &SharedState, key: &str) {
    let (operation, mut input) = match client.rng.below(25) {
        0..3 => (RotateKeyOnDemand, json!({})),
        3..6 => (EnableKeyRotation, json!({ "RotationPeriodInDays": client.rng.pick(&[90, 91, 180]) })),
        6 => (DisableKeyRotation, json!({})),
        7..10 => (GetKeyRotationStatus, json!({})),
        10..12 => (ListKeyRotations, json!({ "Limit": 1000 })),
        12..15 => (ListGrants, json!({})),
        15 => (ListKeyPolicies, json!({})),
        16..18 => (GetKeyLastUsage, json!({})),
        18 => (ScheduleKeyDeletion, json!({ "PendingWindowInDays": 7 })),
        19..22 => (EnableKey, json!({})),
        _ => (GenerateDataKey, json!({ "KeySpec": "AES_256" })),
    };
    input["KeyId"] = json!(key);

    let outcome = client.call(operation, input).await;
    if let Some(blob) = outcome.response().and_then(|response| response["CiphertextBlob"].as_str()) {
        // The key index is a placeholder, because decryption needs only the ciphertext.
        shared.publish(0, blob);
    }
}

/// Lets the guest encrypt, sometimes only with one encryption context. The grant's follow-up has its ID and its token.
async fn create_grant(client: &mut WorkloadClient, shared: &SharedState, key: &str, owner: &str) {
    const CONSTRAINT_PERCENT: u64 = 40;

    let cluster = client.api.cluster();
    let mut input = json!({
        "KeyId": key,
        "Operations": ["Encrypt"],
        "GranteePrincipal": cluster.iam_arn(cluster.guest_account(), "root"),
        "RetiringPrincipal": owner,
        "Name": shared.unique_name("grant"),
    });
    if client.rng.percent(CONSTRAINT_PERCENT) {
        let constraint = client.rng.pick(&["EncryptionContextSubset", "EncryptionContextEquals"]);
        input["Constraints"] = json!({ constraint: { "tenant": "a" } });
    }

    if let Outcome::Done(mut grant) = client.call(CreateGrant, input).await {
        grant["KeyId"] = json!(key);
        shared.add_follow_up((RetireGrant, grant));
    }
}

/// Retires a grant by its token or its ID, or revokes it.
async fn remove_grant(client: &mut WorkloadClient, shared: &SharedState) {
    let Some((_, grant)) = shared.random_follow_up(&mut client.rng) else {
        return;
    };
    let by_id = json!({ "KeyId": grant["KeyId"], "GrantId": grant["GrantId"] });
    let (operation, input) = match client.rng.below(3) {
        0 => (RetireGrant, json!({ "GrantToken": grant["GrantToken"] })),
        1 => (RetireGrant, by_id),
        _ => (RevokeGrant, by_id),
    };

    if !matches!(client.call(operation, input).await, Outcome::NotDone(_)) {
        shared.follow_ups.borrow_mut().retain(|(_, other)| *other != grant);
    }
}

/// Encrypts from the guest account, sometimes with a grant token.
async fn encrypt_as_guest(client: &mut WorkloadClient, shared: &SharedState, key: &str) {
    const GRANT_TOKEN_PERCENT: u64 = 30;

    let context = json!({ "tenant": client.rng.pick(&["a", "a", "b"]) });
    let mut input = json!({ "KeyId": key, "Plaintext": "AAAA", "EncryptionContext": context });
    if let Some((_, grant)) = shared.random_follow_up(&mut client.rng)
        && client.rng.percent(GRANT_TOKEN_PERCENT)
    {
        input["GrantTokens"] = json!([grant["GrantToken"]]);
    }

    client.api.caller.account = Some(client.api.cluster().guest_account().to_owned());
    client.call(Encrypt, input).await;
    client.api.caller.account = None;
}

/// Creates a key in place of a deleted one, unless another client is faster.
async fn replace_key(client: &mut WorkloadClient, shared: &SharedState, deleted: &str, workload_name: &str) {
    let created = client.call(CreateKey, json!({ "Description": shared.unique_name(workload_name) })).await;
    if let Some(arn) = created.response().and_then(|response| response["KeyMetadata"]["Arn"].as_str())
        && let Some(key) = shared.keys.borrow_mut().iter_mut().find(|key| *key == deleted)
    {
        arn.clone_into(key);
    }
}

/// Reads the final state of one key. `key_input` is a request that contains only its `KeyId`.
pub(crate) async fn final_reads(client: &mut WorkloadClient, key_input: Value) {
    for operation in [DescribeKey, ListResourceTags, ListGrants, GetKeyPolicy, GetKeyRotationStatus, ListKeyRotations] {
        client.call_until_definite(client.home, operation, key_input.clone()).await;
    }
}
