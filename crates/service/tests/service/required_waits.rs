//! Tests what a call's trace says about the required waits. Tokio's clock is paused.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use keyrum_crypto::DomainKeyring;
use keyrum_runtime::{Blocking, World};
use keyrum_service::{CallTrace, CreateKeyInput, KeyInput, RequiredWaits, Service, Settings};
use tokio::time::sleep;
use zeroize::Zeroizing;

use crate::last_use::request;
use crate::one_node::one_node;

/// Catches a report that calls the new material old, because the rotation completed before its request returned.
#[tokio::test(start_paused = true)]
async fn only_a_pending_rotation_names_the_material_that_it_replaces() {
    let mut world = World::real();
    world.blocking = Blocking::Inline;
    let group = one_node(&world).await;
    assert!(group.raise_feature_level().await);
    let keyring = DomainKeyring::from_bytes(Zeroizing::new([5; 32]));
    let settings = Settings { test_clock: true, required_waits: Some(RequiredWaits::default()), ..Settings::default() };
    let service = Service::new(group.clone(), keyring, world, settings);
    let ctx = request(0);

    for (is_overtaken, replaced) in [(true, None), (false, Some(1))] {
        let key_id = service.create_key(&ctx, CreateKeyInput::default()).await.unwrap().key_id.to_string();
        let mut rotation = pin!(service.rotate_key_on_demand(&ctx, KeyInput { key_id }));
        while is_overtaken && group.state().held_rotations().next().is_none() {
            assert!(rotation.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            sleep(Duration::from_millis(1)).await;
        }
        service.scheduler().finish_rotations().await.unwrap();

        let mut trace = CallTrace::default();
        trace.observe(rotation).await.unwrap();
        assert_eq!(trace.material_version(), replaced);
    }
}
