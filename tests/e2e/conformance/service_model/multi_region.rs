//! Covers multi-Region keys: replication, moving the primary, and imported material.
//!
//! To *cover* a part of the KMS service model is to exercise it through [`KmsClient`], which records every response.
//! `vary` sends a request once per value of the member at a JSON pointer, and asserts that the results differ. Its last
//! argument extracts the result to compare from a successful response. `vary_with` builds a new request each time.

use keyrum_tests::requests::{MAC, SYMMETRIC};
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION};
use keyrum_tests::wait;
use serde_json::{Value, json};

use super::keys::{OVERSIZED_POLICY_BYTES, UNKNOWN_KEY_ID, lockout_policy, policy};
use crate::conformance::client::KmsClient;
use crate::conformance::prepared_keys::{FreshKey, MULTI_REGION, SINGLE_REGION, import_request, new_key};

async fn wait_for_state(kms: &KmsClient, id: &str, state: &str) {
    let description = format!("{state} in {}", kms.region);
    wait::until_true(&description, wait::LONG, async || {
        let described = kms.call("DescribeKey", &json!({"KeyId": id})).await;
        described.is_ok_and(|described| described["KeyMetadata"]["KeyState"] == state)
    })
    .await;
}

/// Creates a multi-Region key with one replica, waits until the replica is enabled, and returns the key ID.
async fn new_replicated_key(kms: &KmsClient) -> String {
    let id = new_key(kms, SYMMETRIC, MULTI_REGION).await;
    let body = json!({"KeyId": id, "ReplicaRegion": SECOND_REGION});
    kms.ok("ReplicateKey", body).await;
    wait_for_state(&kms.in_region(SECOND_REGION), &id, "Enabled").await;
    id
}

pub(super) async fn cover(kms: &KmsClient) {
    cover_replication(kms).await;
    cover_primary_moves(kms).await;
    cover_imported_rotation(kms).await;
}

/// Checks that a multi-Region key rotates to new imported material only after the primary and its replica have both
/// imported it.
async fn cover_imported_rotation(kms: &KmsClient) {
    let second_region = kms.in_region(SECOND_REGION);
    let id = new_key(kms, SYMMETRIC.imported(), MULTI_REGION).await;
    let key = json!({"KeyId": id});
    // Each version of the material consists of one repeated byte: 1 for the first version, and 2 for the second.
    let import_body = async |kms: &KmsClient, byte: u8| import_request(kms, &id, SYMMETRIC.spec, &[byte; 32]).await;
    kms.ok("ImportKeyMaterial", import_body(kms, 1).await).await;
    let body = json!({"KeyId": id, "ReplicaRegion": SECOND_REGION});
    kms.ok("ReplicateKey", body).await;
    wait_for_state(&second_region, &id, "PendingImport").await;
    second_region.ok("ImportKeyMaterial", import_body(&second_region, 1).await).await;
    wait_for_state(kms, &id, "Enabled").await;

    let wait_for_material_state = async |kms: &KmsClient, state: &str| {
        let description = format!("{state} in {}", kms.region);
        wait::until_true(&description, wait::LONG, async || {
            let body = json!({"KeyId": id, "IncludeKeyMaterial": "ALL_KEY_MATERIAL"});
            let list = kms.ok("ListKeyRotations", body).await;
            list["Rotations"][1]["KeyMaterialState"] == state
        })
        .await;
    };
    // While only the primary has the second version, a rotation is rejected.
    let mut second = import_body(kms, 2).await;
    second["ImportType"] = "NEW_KEY_MATERIAL".into();
    kms.ok("ImportKeyMaterial", second).await;
    for kms in [kms, &second_region] {
        wait_for_material_state(kms, "PENDING_MULTI_REGION_IMPORT_AND_ROTATION").await;
    }
    let invalid = "KMSInvalidStateException";
    kms.assert_error("RotateKeyOnDemand", key.clone(), invalid).await;
    second_region.ok("ImportKeyMaterial", import_body(&second_region, 2).await).await;
    wait_for_material_state(kms, "PENDING_ROTATION").await;
    kms.ok("RotateKeyOnDemand", key).await;
    for kms in [kms, &second_region] {
        wait_for_material_state(kms, "CURRENT").await;
    }
}

async fn cover_replication(kms: &KmsClient) {
    let operation = "ReplicateKey";
    let second_region = kms.in_region(SECOND_REGION);
    let new_request = async || {
        let id = new_key(kms, SYMMETRIC, MULTI_REGION).await;
        json!({"KeyId": id, "ReplicaRegion": SECOND_REGION})
    };
    let described = async |response: &Value| {
        let key = &response["ReplicaKeyMetadata"];
        let region = key["Arn"].as_str().and_then(|arn| arn.split(':').nth(3));
        let parts = [&key["Description"], &response["ReplicaPolicy"], &response["ReplicaTags"]];
        json!([region, parts])
    };
    let regions = [SECOND_REGION.into(), "us-west-2".into()];
    kms.vary_with(operation, new_request, "/ReplicaRegion", &regions, described).await;
    let texts = ["a", "b"].map(Value::from);
    kms.vary_with(operation, new_request, "/Description", &texts, described).await;
    let policies = [policy(&kms.account, "a"), policy(&kms.account, "b")];
    kms.vary_with(operation, new_request, "/Policy", &policies, described).await;
    let tags = ["a", "b"].map(|name| json!([{"TagKey": name, "TagValue": name}]));
    kms.vary_with(operation, new_request, "/Tags", &tags, described).await;
    let locked = async || {
        let mut body = new_request().await;
        body["Policy"] = lockout_policy(&kms.account);
        body
    };
    let pointer = "/BypassPolicyLockoutSafetyCheck";
    let choices = [false.into(), true.into()];
    kms.vary_with(operation, locked, pointer, &choices, described).await;

    let body = new_request().await;
    for (member, value, code) in [
        ("Policy", json!("{}"), "MalformedPolicyDocumentException"),
        ("Policy", "x".repeat(OVERSIZED_POLICY_BYTES).into(), "LimitExceededException"),
        ("Tags", json!([{"TagKey": "aws:x", "TagValue": "x"}]), "TagException"),
    ] {
        let mut body = body.clone();
        body[member] = value;
        kms.assert_error(operation, body, code).await;
    }
    kms.ok(operation, body.clone()).await;
    kms.assert_error(operation, body, "AlreadyExistsException").await;
    let single = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    let body = json!({"KeyId": single, "ReplicaRegion": SECOND_REGION});
    kms.assert_error(operation, body, "UnsupportedOperationException").await;

    // The replica of an imported key rejects DeleteImportedKeyMaterial while it is still being created.
    let imported_key = FreshKey::new(kms, MAC.imported(), MULTI_REGION).await.id;
    let body = json!({"KeyId": imported_key, "ReplicaRegion": SECOND_REGION});
    kms.ok(operation, body).await;
    wait_for_state(&second_region, &imported_key, "Creating").await;
    let body = json!({"KeyId": imported_key});
    second_region.assert_error("DeleteImportedKeyMaterial", body, "KMSInvalidStateException").await;
}

async fn cover_primary_moves(kms: &KmsClient) {
    let operation = "UpdatePrimaryRegion";
    let second_region = kms.in_region(SECOND_REGION);
    let id = new_replicated_key(kms).await;
    let other = new_replicated_key(kms).await;
    let primary = async |_: &Value| {
        let described = kms.ok("DescribeKey", json!({"KeyId": id})).await;
        let family = &described["KeyMetadata"]["MultiRegionConfiguration"];
        family["PrimaryKey"]["Region"].clone()
    };
    // Naming the current primary Region changes nothing. Naming the other Region starts a move.
    let regions = [FIRST_REGION, SECOND_REGION].map(Value::from);
    let body = json!({"KeyId": id});
    kms.vary(operation, &body, "/PrimaryRegion", &regions, primary).await;
    for kms in [kms, &second_region] {
        wait_for_state(kms, &id, "Updating").await;
    }
    let ids = [other.clone().into(), UNKNOWN_KEY_ID.into()];
    let body = json!({"PrimaryRegion": SECOND_REGION});
    let any_success = async |_: &Value| json!("done");
    kms.vary(operation, &body, "/KeyId", &ids, any_success).await;
    let body = |id: &str| json!({"KeyId": id, "PrimaryRegion": SECOND_REGION});
    kms.assert_error(operation, body("alias/x"), "InvalidArnException").await;
    for kms in [kms, &second_region] {
        wait_for_state(kms, &id, "Enabled").await;
    }
    // The move has finished, so the key in this Region is now a replica.
    kms.assert_error(operation, body(&id), "KMSInvalidStateException").await;
    let single = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    kms.assert_error(operation, body(&single), "UnsupportedOperationException").await;
    second_region.ok("DisableKey", json!({"KeyId": id})).await;
    let back = json!({"KeyId": id, "PrimaryRegion": FIRST_REGION});
    second_region.assert_error(operation, back, "DisabledException").await;

    // A primary that still has a replica waits in PendingReplicaDeletion.
    let deleted_key = new_replicated_key(kms).await;
    kms.ok("ScheduleKeyDeletion", json!({"KeyId": deleted_key})).await;
    wait_for_state(kms, &deleted_key, "PendingReplicaDeletion").await;
}
