//! Rotation of key material, both automatic (driven by the Region's clock) and on demand.

use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{IncludeKeyMaterial, KeyMaterialState, RotationType, RotationsListEntry};
use keyrum_tests::sdk::{FIRST_REGION, assert_api_error};
use keyrum_tests::{Dev, wait};

use crate::api::clock::advance_clock;
use crate::api::test_account::{Key, TestAccount};

const DAY_SECONDS: f64 = 86_400.0;

async fn rotations(account: &TestAccount, key: &Key) -> Vec<RotationsListEntry> {
    list_rotations(account, key, None).await
}

async fn list_rotations(
    account: &TestAccount,
    key: &Key,
    include: Option<IncludeKeyMaterial>,
) -> Vec<RotationsListEntry> {
    let call = account.kms.list_key_rotations().key_id(&key.id);
    let response = call.set_include_key_material(include).send().await.unwrap();
    assert!(!response.truncated() && response.next_marker().is_none());
    response.rotations.unwrap()
}

async fn current_material_id(account: &TestAccount, key: &Key) -> String {
    let described = account.describe(&key.id).await;
    described.current_key_material_id.unwrap()
}

/// Decrypts a ciphertext and returns the ID of the key material that encrypted it.
async fn material_id_of(account: &TestAccount, blob: &Blob) -> String {
    let response = account.kms.decrypt().ciphertext_blob(blob.clone());
    let response = response.send().await.unwrap();
    assert_eq!(response.plaintext().unwrap().as_ref(), b"secret");
    response.key_material_id.unwrap()
}

async fn next_rotation_seconds(account: &TestAccount, key: &Key) -> f64 {
    let status = account.kms.get_key_rotation_status().key_id(&key.id);
    let status = status.send().await.unwrap();
    assert!(status.key_rotation_enabled());
    status.next_rotation_date().unwrap().as_secs_f64()
}

async fn enable_rotation(account: &TestAccount, key: &Key, days: Option<i32>) {
    let call = account.kms.enable_key_rotation().key_id(&key.id);
    let call = call.set_rotation_period_in_days(days);
    call.send().await.unwrap();
}

/// Advances the clock, which must succeed, and returns the command's standard output.
fn advance_and_get_output(dev: &Dev, duration: &str) -> String {
    let output = advance_clock(dev, duration);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Catches a key that is rotated late, early or too often, that cannot decrypt older ciphertexts, or whose rotation
/// schedule drifts.
#[tokio::test]
async fn keys_are_rotated_on_schedule() {
    let dev = Dev::start(&["--ephemeral"]).await;
    let account = TestAccount::at(&dev.ready.endpoint, "a year");
    let (quarterly, yearly, never_rotated) =
        (account.new_key().await, account.new_key().await, account.new_key().await);
    enable_rotation(&account, &quarterly, Some(90)).await;
    enable_rotation(&account, &yearly, None).await;
    let start_seconds = next_rotation_seconds(&account, &quarterly).await - 90.0 * DAY_SECONDS;
    let mut blobs = Vec::new();
    // Advance through four periods of 90 days, and then through the rest of the year.
    for quarter in 0..4 {
        let material = current_material_id(&account, &quarterly).await;
        blobs.push((account.ciphertext(&quarterly.id).await, material));
        let stdout = advance_and_get_output(&dev, "89d");
        assert!(!stdout.contains("rotated"), "{stdout}");
        assert_eq!(rotations(&account, &quarterly).await.len(), quarter);
        let stdout = advance_and_get_output(&dev, "1d");
        assert!(stdout.contains(", 1 key rotated"), "{stdout}");
        // The rotation is visible as soon as the command returns.
        let rotations = rotations(&account, &quarterly).await;
        assert_eq!(rotations.len(), quarter + 1);
        let newest = rotations.last().unwrap();
        assert_eq!(newest.key_id(), Some(quarterly.arn.as_str()));
        assert_eq!(newest.rotation_type(), Some(&RotationType::Automatic));
        assert_eq!(newest.key_material_state(), Some(&KeyMaterialState::Current));
        let elapsed_seconds = newest.rotation_date().unwrap().as_secs_f64() - start_seconds;
        let days = elapsed_seconds / DAY_SECONDS;
        assert!((days - 90.0 * (quarter + 1) as f64).abs() < 0.01, "{days}");
        let next = next_rotation_seconds(&account, &quarterly).await - start_seconds;
        assert_eq!(next, 90.0 * DAY_SECONDS * (quarter + 2) as f64);
        let material = current_material_id(&account, &quarterly).await;
        assert_eq!(newest.key_material_id(), Some(material.as_str()));
        for (blob, material) in &blobs {
            assert_eq!(&material_id_of(&account, blob).await, material);
            assert_ne!(&current_material_id(&account, &quarterly).await, material);
        }
        let before = &rotations[..quarter];
        let old = Some(&KeyMaterialState::NonCurrent);
        assert!(before.iter().all(|entry| entry.key_material_state() == old));
    }
    // The yearly key is rotated between day 360 and day 366.
    assert_eq!(rotations(&account, &yearly).await.len(), 0);
    assert!(advance_and_get_output(&dev, "6d").contains(", 1 key rotated"));
    assert_eq!(rotations(&account, &yearly).await.len(), 1);
    assert_eq!(rotations(&account, &never_rotated).await.len(), 0);
    assert_eq!(rotations(&account, &quarterly).await.len(), 4);

    // A jump of 400 days passes four quarterly dates and one yearly date, and rotates the keys on each of them.
    assert!(advance_and_get_output(&dev, "400d").contains(", 2 keys rotated"));
    assert_eq!(rotations(&account, &quarterly).await.len(), 8);
    assert_eq!(rotations(&account, &yearly).await.len(), 2);
    let next = (next_rotation_seconds(&account, &quarterly).await - start_seconds) / DAY_SECONDS;
    assert_eq!(next, 90.0 * 9.0, "the next rotation must be at the first multiple of 90 days after day 766");

    // All nodes have the same rotations and material.
    let expected = rotations(&account, &quarterly).await;
    for node in &dev.ready.regions[FIRST_REGION].nodes {
        let account = TestAccount::at(&node.api, "a year");
        assert_eq!(rotations(&account, &quarterly).await, expected);
        for (blob, material) in &blobs {
            assert_eq!(&material_id_of(&account, blob).await, material);
        }
    }

    // A key that is disabled or pending deletion is not rotated. Its overdue rotation happens as soon as it is enabled.
    let kms = &account.kms;
    kms.disable_key().key_id(&yearly.id).send().await.unwrap();
    let call = kms.schedule_key_deletion().key_id(&quarterly.id);
    call.pending_window_in_days(30).send().await.unwrap();
    let status = kms.get_key_rotation_status().key_id(&quarterly.id);
    let status = status.send().await.unwrap();
    assert!(!status.key_rotation_enabled() && status.next_rotation_date().is_none());
    assert!(!advance_and_get_output(&dev, "29d").contains("rotated"));
    let call = kms.cancel_key_deletion().key_id(&quarterly.id);
    call.send().await.unwrap();
    assert!(!advance_and_get_output(&dev, "400d").contains("rotated"));
    for (key, before) in [(&quarterly, 8), (&yearly, 2)] {
        assert_eq!(rotations(&account, key).await.len(), before);
        kms.enable_key().key_id(&key.id).send().await.unwrap();
        let is_rotated = async || rotations(&account, key).await.len() == before + 1;
        wait::until_true("rotation of a key enabled again", wait::SHORT, is_rotated).await;
    }

    // On-demand rotation is rejected within 20 minutes of an automatic rotation.
    let key = account.new_key().await;
    enable_rotation(&account, &key, Some(90)).await;
    advance_and_get_output(&dev, "89d 23h 30m");
    kms.rotate_key_on_demand().key_id(&key.id).send().await.unwrap();
    advance_and_get_output(&dev, "10m");
    let message = format!("An automatic rotation of {} is in progress or due within 20 minutes.", key.arn);
    let call = kms.rotate_key_on_demand().key_id(&key.id);
    assert_api_error(call.send().await, "ConflictException", &message);
    // The period of the quarterly key counts from its overdue rotation, so it ends now too.
    assert_eq!(rotations(&account, &quarterly).await.len(), 9);
    assert!(advance_and_get_output(&dev, "20m").contains(", 2 keys rotated"));
    assert_eq!(rotations(&account, &quarterly).await.len(), 10);
    let entries = rotations(&account, &key).await;
    let rotation_types: Vec<_> = entries.iter().map(|entry| entry.rotation_type()).collect();
    let (on_demand, automatic) = (RotationType::OnDemand, RotationType::Automatic);
    assert_eq!(rotation_types, [Some(&on_demand), Some(&automatic)]);
}

/// Catches material that is reused or lost after later rotations, and an incomplete list of rotations. The script
/// `operations/rotation-on-demand.toml` tests the other rules of on-demand rotation.
#[tokio::test]
async fn every_rotation_is_listed_and_keeps_its_material() {
    let account = TestAccount::on_shared_dev("rotation on demand").await;
    let (kms, key) = (&account.kms, account.new_key().await);
    let mut materials = vec![current_material_id(&account, &key).await];
    let mut blobs = vec![account.ciphertext(&key.id).await];
    let include_all = Some(IncludeKeyMaterial::AllKeyMaterial);
    for _ in 0..25 {
        let call = kms.rotate_key_on_demand().key_id(&key.id);
        call.send().await.unwrap();
        let material = current_material_id(&account, &key).await;
        assert!(!materials.contains(&material), "material {material} was reused");
        materials.push(material);
        blobs.push(account.ciphertext(&key.id).await);
    }
    for (blob, material) in blobs.iter().zip(&materials) {
        assert_eq!(&material_id_of(&account, blob).await, material);
    }

    // The full list starts with the original material, which does not count as a rotation.
    let entries = list_rotations(&account, &key, include_all.clone()).await;
    let listed: Vec<_> = entries.iter().map(|e| e.key_material_id().unwrap()).collect();
    assert_eq!(listed, materials, "the materials must be listed oldest first");
    let rotations_only = list_rotations(&account, &key, Some(IncludeKeyMaterial::RotationsOnly)).await;
    assert_eq!(rotations_only, entries[1..]);
    assert_eq!(rotations(&account, &key).await, rotations_only);
    for (index, entry) in rotations_only.iter().enumerate() {
        assert_eq!(entry.rotation_type(), Some(&RotationType::OnDemand));
        assert!(entry.rotation_date().is_some());
        let expected = match index {
            24 => KeyMaterialState::Current,
            _ => KeyMaterialState::NonCurrent,
        };
        assert_eq!(entry.key_material_state(), Some(&expected));
    }

    // The SDK's paginator returns the same list for every page size.
    for limit in [1, 7, 25, 26, 1000] {
        let call = kms.list_key_rotations().key_id(&key.id);
        let call = call.set_include_key_material(include_all.clone());
        let mut pages = call.into_paginator().page_size(limit).items().send();
        let mut seen = Vec::new();
        while let Some(entry) = pages.next().await {
            seen.push(entry.unwrap());
        }
        assert_eq!(seen, entries, "in pages of {limit}");
    }
}
