//! Tests the responses of GetKeyRotationStatus and ListKeyRotations.

use keyrum_state::{Event, KeyRef, PendingRotation, command};
use keyrum_types::{KeyId, KeyUsage};

use super::*;
use crate::testing::{OTHER, OWN, TestRegion};

/// A page size that fits all versions of any key in these tests.
const LARGE_PAGE: usize = 100;

/// Returns placeholder material whose ID repeats `byte`. It is never decrypted.
fn material(byte: u8) -> MaterialVersion {
    MaterialVersion { id: MaterialId([byte; 32]), sealed: keyrum_types::SealedMaterial([byte; 8].into()) }
}

/// Rotates the key on demand to `material(byte)`.
fn rotate(region: &mut TestRegion, key: KeyRef, byte: u8) {
    let material = material(byte);
    region.apply(Command::RotateKeyOnDemand(command::RotateKeyOnDemand { key, material }));
}

fn list(
    region: &TestRegion,
    key: KeyRef,
    include: Option<IncludeKeyMaterial>,
    limit: usize,
    marker: Option<String>,
) -> Result<Page<RotationEntry>, ServiceError> {
    let key = region.state.key(key).unwrap();
    let input =
        ListKeyRotationsInput { key_id: key.id.to_string(), include, page: PageRequest { limit: None, marker } };
    let markers = Markers {
        key: &region.tokens,
        operation: "ListKeyRotations",
        account: OWN.parse().unwrap(),
        filter: format!("{} {:?}", key.id, include.unwrap_or_default()),
    };
    list_key_rotations(&region.state, key, &input, limit, markers)
}

/// Catches a status that shows rotation although it is not enabled, omits it while the key is disabled, or shows it
/// while the key is pending deletion.
#[test]
fn the_status_reflects_the_setting_and_the_key_state() {
    let mut region = TestRegion::new();
    let key = region.key(1);
    let status = |region: &TestRegion| {
        let state = &region.state;
        rotation_status(state, state.key(key).unwrap(), state.clock(), Duration::ZERO)
    };
    let reported = status(&region).unwrap();
    assert_eq!(reported.key_arn, format!("arn:aws:kms:us-east-1:{OWN}:key/{}", key.id));
    assert_eq!((reported.automatic, reported.on_demand_started), (None, None));
    let period = RotationDays::new(90).unwrap();
    region.apply(Command::EnableKeyRotation(command::EnableKeyRotation { key, period: Some(period) }));
    let next = region.state.clock().plus_days(90);
    let on = Some(AutomaticRotation { period, next });
    assert_eq!(status(&region).unwrap().automatic, on);
    region.apply(Command::DisableKey(command::DisableKey { key }));
    assert_eq!(status(&region).unwrap().automatic, on);
    let wait = keyrum_types::WaitingDays::DEFAULT;
    region.apply(Command::ScheduleKeyDeletion(command::ScheduleKeyDeletion { key, wait }));
    assert_eq!(status(&region).unwrap().automatic, None);
    region.apply(Command::CancelKeyDeletion(command::CancelKeyDeletion { key }));
    assert_eq!(status(&region).unwrap().automatic, on);
    region.apply(Command::EnableKey(command::EnableKey { key }));
    rotate(&mut region, key, 2);
    let (reported, rotated_at) = (status(&region).unwrap(), region.state.clock());
    assert_eq!((reported.automatic, reported.on_demand_started), (on, Some(rotated_at)));
    region.apply(Command::DisableKeyRotation(command::DisableKeyRotation { key }));
    assert_eq!(status(&region).unwrap().automatic, None);
}

/// Catches the wrong version being reported as current, and the first version being reported as a rotation.
#[test]
fn the_list_shows_the_state_of_each_version() {
    let mut region = TestRegion::new();
    let key = region.key(1);
    let first = TestRegion::secret(key.id).id(key.id);
    let reported = |region: &TestRegion, include| {
        let page = list(region, key, include, LARGE_PAGE, None).unwrap();
        assert_eq!(page.next_marker, None);
        page.items.into_iter().map(|entry| (entry.material, entry.state, entry.rotation)).collect::<Vec<_>>()
    };
    let all = Some(IncludeKeyMaterial::All);
    assert_eq!(reported(&region, None), []);
    assert_eq!(reported(&region, all), [(first, KeyMaterialState::Current, None)]);
    rotate(&mut region, key, 2);
    let at_2 = region.state.clock();
    rotate(&mut region, key, 3);
    let at_3 = region.state.clock();
    let rotations = [
        (material(2).id, KeyMaterialState::NonCurrent, Some((at_2, RotationKind::OnDemand))),
        (material(3).id, KeyMaterialState::Current, Some((at_3, RotationKind::OnDemand))),
    ];
    assert_eq!(reported(&region, None), rotations);
    assert_eq!(reported(&region, Some(IncludeKeyMaterial::RotationsOnly)), rotations);
    let everything = reported(&region, all);
    assert_eq!(everything[0], (first, KeyMaterialState::NonCurrent, None));
    assert_eq!(everything[1..], rotations);
}

/// Catches an on-demand rotation that the status never reports, or reports forever.
#[test]
fn an_on_demand_rotation_is_reported_for_a_limited_time() {
    let mut region = TestRegion::new();
    let key = region.key(1);
    rotate(&mut region, key, 2);
    let rotated_at = region.state.clock();
    let found = region.state.key(key).unwrap();
    // By default, the rotation is reported for two seconds.
    let started = |after_ms| {
        let status = rotation_status(&region.state, found, rotated_at.plus_ms(after_ms), Duration::ZERO);
        status.unwrap().on_demand_started
    };
    assert_eq!(started(0), Some(rotated_at));
    assert_eq!(started(1_999), Some(rotated_at));
    assert_eq!(started(2_000), None);
    // The `hold_transient` setting extends that time.
    for (after_ms, reported) in [(29_999, Some(rotated_at)), (30_000, None)] {
        let (now, hold) = (rotated_at.plus_ms(after_ms), Duration::from_secs(30));
        let status = rotation_status(&region.state, found, now, hold);
        assert_eq!(status.unwrap().on_demand_started, reported);
    }
    // A replica's Region may have a clock that is far behind.
    let mut rotation = Rotation::clone(region.state.rotation(key).unwrap());
    rotation.rotations.last_mut().unwrap().at = rotated_at.plus_ms(2_000);
    assert_eq!(on_demand_started(&rotation, rotated_at, Duration::ZERO), None);
}

/// Catches pending material that is omitted, or reported as a completed rotation.
#[test]
fn pending_material_comes_last() {
    let mut region = TestRegion::new();
    let key = region.key(1);
    let rotation = Rotation {
        pending: Some(PendingRotation { material: material(2), started: UnixMillis(5), kind: RotationKind::OnDemand }),
        ..Rotation::default()
    };
    let key = region.state.key(key).unwrap();
    let entries = versions(key, Some(&rotation), &region.state);
    let reported: Vec<_> = entries.iter().map(|entry| (entry.state, entry.rotation)).collect();
    assert_eq!(reported, [(KeyMaterialState::Current, None), (KeyMaterialState::PendingRotation, None)]);
    assert_eq!(entries[1].material, material(2).id);
}

/// Catches a version that is skipped or repeated between pages, even if the key is rotated in between, and a marker
/// that is accepted for another key or filter.
#[test]
fn versions_are_listed_in_pages() {
    let mut region = TestRegion::new();
    let (key, other) = (region.key(1), region.key(2));
    for byte in 2..=5 {
        rotate(&mut region, key, byte);
    }
    let page_size = 2;
    // The key now has 5 versions, of which 4 are rotations. Each iteration adds one rotation while it paginates, so the
    // first lists 4 + 1 rotations, and the second 5 + 2 versions.
    for (include, count) in [(None, 4 + 1), (Some(IncludeKeyMaterial::All), 5 + 2)] {
        let mut seen = Vec::new();
        let mut marker = None;
        loop {
            let page = list(&region, key, include, page_size, marker.clone()).unwrap();
            seen.extend(page.items.into_iter().map(|entry| entry.material));
            if marker.is_none() {
                // Rotate between the first two pages, to material that has not been used yet.
                rotate(&mut region, key, 0x10 + count);

                // The first page's marker is invalid for another key, and for another filter.
                let error = Err(ServiceError::InvalidMarker);
                let marker = page.next_marker.clone();
                assert_eq!(list(&region, other, include, page_size, marker.clone()), error);
                let other_filter = match include {
                    None => Some(IncludeKeyMaterial::All),
                    Some(_) => None,
                };
                assert_eq!(list(&region, key, other_filter, page_size, marker), error);
            }
            marker = page.next_marker;
            if marker.is_none() {
                break;
            }
        }
        assert_eq!(seen.len(), usize::from(count), "{seen:?}");
        seen.dedup();
        assert_eq!(seen.len(), usize::from(count));
    }
}

/// Catches a key that cannot be rotated returning an error where an empty list is right, or the reverse.
#[test]
fn other_key_types_have_no_rotations() {
    let mut region = TestRegion::new();
    let kind = (KeySpec::Rsa2048, KeyUsage::SignVerify);
    let signing_key = region.create_key_with(OWN, KeyId::single_region([1; 16]), kind);
    let page = list(&region, signing_key, None, LARGE_PAGE, None).unwrap();
    assert_eq!((page.items.len(), page.next_marker), (0, None));
    for include in [IncludeKeyMaterial::All, IncludeKeyMaterial::RotationsOnly] {
        assert_eq!(
            list(&region, signing_key, Some(include), LARGE_PAGE, None),
            Err(ServiceError::IncludeMaterialOfAsymmetric)
        );
    }
    // For a key in a custom key store, both operations fail.
    let create_in_store = Command::CreateKey(command::CreateKey {
        key: KeyId::single_region([2; 16]),
        spec: KeySpec::SymmetricDefault,
        usage: KeyUsage::EncryptDecrypt,
        origin: Origin::ExternalKeyStore,
        description: String::new(),
        policy: None,
        bypass_lockout_check: false,
        tags: Vec::new(),
        material: Some(material(1)),
    });
    let events = region.apply_as(OTHER, create_in_store).unwrap();
    let Event::KeyCreated { key } = &events[0] else { panic!("{events:?}") };
    let error = ServiceError::Refused(Refusal::OriginNotForOperation {
        key: key.reference(),
        origin: Origin::ExternalKeyStore,
    });
    let status = rotation_status(&region.state, key, region.state.clock(), Duration::ZERO);
    assert_eq!(status, Err(error.clone()));
    let all = Some(IncludeKeyMaterial::All);
    assert_eq!(list(&region, key.reference(), all, LARGE_PAGE, None), Err(error));
}
