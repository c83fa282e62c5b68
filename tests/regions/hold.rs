//! Transient states that stay for a while: `keyrum dev --hold-transient`.

use std::time::Duration;

use aws_sdk_kms::types::KeyState;
use keyrum_tests::sdk::refused;
use keyrum_tests::{Dev, wait};
use tokio::time::Instant;

use crate::regions::relatives::{REGIONS, Relatives};

const HOLD: Duration = Duration::from_secs(2);

/// Waits until a member shows a state and gives the time, no later than when it was shown.
async fn shown(kin: &Relatives, region: &str, key: &str, state: KeyState) -> Instant {
    let what = format!("{state} in {region}");
    wait::until(&what, wait::LONG, async || {
        let asked = Instant::now();
        let shown = kin.look(region, key).await?;
        (shown.key_state.as_ref() == Some(&state)).then_some(asked)
    })
    .await
}

/// Catches a Creating or Updating that is over too soon or never, calls that get other errors
/// meanwhile than the real ones, and calls that wait for what is held.
#[tokio::test]
async fn creating_and_updating_stay_for_a_while() {
    let regions = REGIONS.join(",");
    let dev = Dev::start(&[
        "--ephemeral",
        "--nodes",
        "1",
        "--regions",
        &regions,
        "--hold-transient",
        "2s",
    ])
    .await;
    let kin = Relatives::at(&dev.ready.endpoint, "hold");
    let [east, ireland, _] = REGIONS;
    let mut keys = Vec::new();
    for _ in 0..4 {
        keys.push(kin.primary().await);
    }
    let begun = Instant::now();
    for key in &keys {
        kin.replicate(key, east, ireland).await;
    }
    let key = &keys[0];
    shown(&kin, ireland, key, KeyState::Creating).await;
    let arn = kin.arn(ireland, key);
    let call = kin.kms(ireland).disable_key().key_id(key).send();
    let message = format!("{arn} is creating.");
    refused(call.await, "KMSInvalidStateException", &message);
    let call = kin.kms(east).update_primary_region().key_id(key);
    let call = call.primary_region(ireland).send();
    refused(call.await, "KMSInvalidStateException", &message);
    let enabled = kin.wait_for(ireland, key, KeyState::Enabled);
    enabled.await;
    // The hold begins with the first ReplicateKey, which may be long before this test sees the replica.
    assert!(begun.elapsed() >= HOLD, "{:?}", begun.elapsed());
    for key in &keys {
        kin.settle(key, east, &[east, ireland]).await;
    }

    let asked = Instant::now();
    let call = kin.kms(east).update_primary_region().key_id(key);
    call.primary_region(ireland).send().await.unwrap();
    let arns = [kin.arn(east, key), arn];
    for (region, arn) in [east, ireland].iter().zip(&arns) {
        let call = kin.kms(region).disable_key().key_id(key).send();
        let message = format!("{arn} is updating.");
        refused(call.await, "KMSInvalidStateException", &message);
    }
    kin.exchange(key, &[east, ireland]).await;
    kin.wait_for(ireland, key, KeyState::Enabled).await;
    assert!(asked.elapsed() >= HOLD, "{:?}", asked.elapsed());
    let updating = shown(&kin, east, key, KeyState::Updating).await;
    kin.wait_for(east, key, KeyState::Enabled).await;
    assert!(updating.elapsed() <= asked.elapsed() - HOLD);
    assert!(asked.elapsed() >= 2 * HOLD, "one after the other");
    kin.settle(key, ireland, &[east, ireland]).await;
    kin.exchange(key, &[east, ireland]).await;
}
