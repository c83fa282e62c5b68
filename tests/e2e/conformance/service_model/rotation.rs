//! Covers automatic and on-demand rotation.
//!
//! To *cover* a part of the KMS service model is to exercise it through [`KmsClient`], which records every response.
//! `vary` sends a request once per value of one member, and asserts that the observed results differ.

use keyrum_tests::requests::{MAC, SYMMETRIC};
use keyrum_tests::sdk::SECOND_REGION;
use keyrum_tests::{Dev, keyrum, wait};
use serde_json::{Value, json};

use crate::conformance::client::KmsClient;
use crate::conformance::prepared_keys::{MULTI_REGION, SINGLE_REGION, new_key};

/// The maximum number of on-demand rotations of one key.
const ON_DEMAND_ROTATIONS_MAX: usize = 25;

/// Advances the clocks of all Regions.
pub(super) fn advance_clock(dev: &Dev, duration: &str) {
    let mut command = std::process::Command::new(keyrum());
    command.args(["clock", "advance", duration, "--data"]);
    let output = command.arg(dev.ready.data()).output().expect("the keyrum binary starts");
    assert!(output.status.success(), "{output:?}");
}

pub(super) async fn cover(kms: &KmsClient, dev: &Dev) {
    let id = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    let key = json!({"KeyId": id});
    let status = async |_: &Value| kms.ok("GetKeyRotationStatus", key.clone()).await;
    let days = [90.into(), 91.into()];
    kms.vary("EnableKeyRotation", &key, "/RotationPeriodInDays", &days, status).await;
    // The period is now 91 days. Ten minutes before the automatic rotation, an on-demand rotation conflicts with it.
    advance_clock(dev, "90d 23h 50m");
    kms.assert_error("RotateKeyOnDemand", key.clone(), "ConflictException").await;
    advance_clock(dev, "20m");
    wait::until_true("automatic rotation", wait::LONG, async || {
        let rotations = kms.ok("ListKeyRotations", key.clone()).await;
        rotations["Rotations"][0]["RotationType"] == "AUTOMATIC"
    })
    .await;

    let at_quota = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    for _ in 0..ON_DEMAND_ROTATIONS_MAX {
        kms.ok("RotateKeyOnDemand", json!({"KeyId": at_quota})).await;
    }
    let body = json!({"KeyId": at_quota});
    kms.assert_error("RotateKeyOnDemand", body, "LimitExceededException").await;
    // HMAC keys support no rotation, and imported keys no automatic rotation.
    let mac = new_key(kms, MAC, SINGLE_REGION).await;
    let imported_key = new_key(kms, SYMMETRIC.imported(), SINGLE_REGION).await;
    for (operation, id) in
        [("EnableKeyRotation", &mac), ("RotateKeyOnDemand", &mac), ("DisableKeyRotation", &imported_key)]
    {
        let body = json!({"KeyId": id});
        kms.assert_error(operation, body, "UnsupportedOperationException").await;
    }

    // An on-demand rotation stays in progress until every replica has the new material, and this replica is still being
    // created.
    let multi_region_key = new_key(kms, SYMMETRIC, MULTI_REGION).await;
    let key = json!({"KeyId": multi_region_key});
    let body = json!({"KeyId": multi_region_key, "ReplicaRegion": SECOND_REGION});
    kms.ok("ReplicateKey", body).await;
    kms.ok("RotateKeyOnDemand", key.clone()).await;
    let status = kms.ok("GetKeyRotationStatus", key).await;
    assert!(status["OnDemandRotationStartDate"].is_number(), "{status}");
}
