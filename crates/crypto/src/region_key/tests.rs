//! Tests of wrapping secrets between Regions.

use std::assert_matches;
use std::sync::Arc;

use keyrum_types::KeyId;

use super::*;
use crate::testing::CountingEntropy;

/// A receiving Region's key, and key material that has been wrapped to it.
struct Fixture {
    key: RegionKey,
    name: KeyName,
    material: MaterialId,
    secret: MaterialSecret,
    wrapped: SealedMaterial,
}

fn regions() -> [Region; 3] {
    ["us-east-1", "eu-west-1", "us-west-2"].map(|name| name.parse().unwrap())
}

fn fixture(entropy: &CountingEntropy) -> Fixture {
    let [from, to, _] = &regions();
    let key = RegionKey::generate(entropy);
    let name = KeyName { account: "111122223333".parse().unwrap(), key: KeyId::multi_region([3; 16]) };
    let secret = MaterialSecret::generate(entropy);
    let material = secret.id(name.key);
    let route = RegionRoute { from, to };
    let wrapper = key.public().wrapper(route, entropy).unwrap();
    let wrapped = wrapper.wrap(name, material, &secret, entropy);
    Fixture { key, name, material, secret, wrapped }
}

/// Catches a wrapped domain key version that unwraps with another Region's key or route, as another version, or after
/// modification.
#[test]
fn domain_key_versions_unwrap_only_in_their_own_region() {
    let entropy = CountingEntropy(1.into());
    let [own, other, _] = regions();
    let key = RegionKey::generate(&entropy);
    let same_region = RegionRoute { from: &own, to: &own };
    let secret = DomainSecret::generate(&entropy);
    let wrapper = key.public().wrapper(same_region, &entropy).unwrap();
    let wrapped = wrapper.wrap_domain_key(2, &secret, &entropy);
    let open = |key: &RegionKey, route, version, wrapped: &SealedMaterial| {
        let opened = key.unwrapper(route).unwrap_domain_key(version, wrapped);
        opened.map(|secret| secret.fingerprint()).ok()
    };
    let expected = Some(secret.fingerprint());
    assert_eq!(open(&key, same_region, 2, &wrapped), expected);
    assert_eq!(open(&key, same_region, 3, &wrapped), None);
    let from_other_region = RegionRoute { from: &other, to: &own };
    assert_eq!(open(&key, from_other_region, 2, &wrapped), None);
    let foreign = RegionKey::generate(&entropy);
    assert_eq!(open(&foreign, same_region, 2, &wrapped), None);
    for at in 0..wrapped.0.len() {
        let mut changed = wrapped.clone();
        Arc::make_mut(&mut changed.0)[at] ^= 1;
        assert_eq!(open(&key, same_region, 2, &changed), None, "byte {at}");
    }
    assert!(key.unwrapper(same_region).unwrap_identity("", &wrapped).is_err());
}

/// Catches material that does not round-trip, and two wrappings that are identical or reveal the material.
#[test]
fn wrapped_material_round_trips() {
    let entropy = CountingEntropy(1.into());
    let [from, to, _] = &regions();
    let route = RegionRoute { from, to };
    let fixture = fixture(&entropy);
    let mut unwrapper = fixture.key.unwrapper(route);
    let opened = unwrapper.unwrap_material(fixture.name, fixture.material, &fixture.wrapped);
    let opened = opened.ok().unwrap();
    assert_eq!(opened.expose(), fixture.secret.expose());
    let wrapper = fixture.key.public().wrapper(route, &entropy).unwrap();
    let [one, two] = [(); 2].map(|()| wrapper.wrap(fixture.name, fixture.material, &opened, &entropy));
    assert!(one != fixture.wrapped && one != two);
    let reveals_secret = |bytes: &[u8]| bytes.windows(8).any(|part| part == &opened.expose()[..8]);
    assert!(!reveals_secret(&one.0) && !reveals_secret(&two.0));
    // Alternate between two key agreements, out of order.
    for wrapped in [&two, &fixture.wrapped, &one, &two, &fixture.wrapped] {
        let opened = unwrapper.unwrap_material(fixture.name, fixture.material, wrapped);
        assert_eq!(opened.ok().unwrap().expose(), fixture.secret.expose());
    }
}

/// Catches wrapped material that unwraps with another receiver, sender, key, account or material ID.
#[test]
fn wrapped_material_is_bound_to_its_route_and_key() {
    let entropy = CountingEntropy(1.into());
    let [from, to, other] = &regions();
    let fixture = fixture(&entropy);
    let other_region_key = RegionKey::generate(&entropy);
    let right_route = RegionRoute { from, to };
    let other_key = KeyName { key: KeyId::multi_region([4; 16]), ..fixture.name };
    let other_account = KeyName { account: "444455556666".parse().unwrap(), ..fixture.name };
    let (right_name, material) = (fixture.name, fixture.material);
    // Each row changes one input of the unwrapping, and starts with the name of that input.
    for (changed, key, route, name, material) in [
        ("key pair", &other_region_key, right_route, right_name, material),
        ("sender", &fixture.key, RegionRoute { from: other, to }, right_name, material),
        ("receiver", &fixture.key, RegionRoute { from, to: other }, right_name, material),
        ("direction", &fixture.key, RegionRoute { from: to, to: from }, right_name, material),
        ("key", &fixture.key, right_route, other_key, material),
        ("account", &fixture.key, right_route, other_account, material),
        ("material", &fixture.key, right_route, right_name, MaterialId([9; 32])),
    ] {
        let opened = key.unwrapper(route).unwrap_material(name, material, &fixture.wrapped);
        assert_eq!(opened.err(), Some(UnwrapError::Corrupt), "another {changed}");
    }
}

/// Catches corrupt or truncated material that unwraps, and sealed material that is accepted as wrapped material or the
/// reverse.
#[test]
fn tampering_is_rejected() {
    let entropy = CountingEntropy(1.into());
    let [from, to, _] = &regions();
    let route = RegionRoute { from, to };
    let fixture = fixture(&entropy);
    let open = |bytes: &[u8]| {
        let wrapped = SealedMaterial(bytes.into());
        let mut unwrapper = fixture.key.unwrapper(route);
        let opened = unwrapper.unwrap_material(fixture.name, fixture.material, &wrapped);
        opened.err()
    };
    let good = &fixture.wrapped.0;
    assert_eq!(open(good), None);
    for at in 0..good.len() {
        let mut bad = good.to_vec();
        bad[at] ^= 1;
        assert!(open(&bad).is_some(), "byte {at}");
        // Restore the low bit and flip the top bit. X25519 ignores the top bit of a public key, but HPKE's key schedule
        // still covers it.
        bad[at] ^= 0x81;
        assert!(open(&bad).is_some(), "top bit of byte {at}");
        assert!(open(&good[..at]).is_some(), "{at} bytes");
    }
    assert!(open(&[good, &[0][..]].concat()).is_some());
    // This input has the right format and length for 32 bytes of material, but an all-zero encapsulated key.
    let zeros = [&[MATERIAL_FORMAT], &[0; OVERHEAD_BYTES + 31][..]].concat();
    assert_eq!(open(&zeros), Some(UnwrapError::Corrupt));

    let keyring = crate::DomainKeyring::generate(&entropy);
    let sealed = keyring.seal(fixture.name, fixture.material, &fixture.secret, &entropy);
    assert_eq!(open(&sealed.0), Some(UnwrapError::UnsupportedFormat { format: 1 }));
    let unsealed = keyring.unseal(fixture.name, fixture.material, &fixture.wrapped);
    assert!(unsealed.is_err());
}

/// Catches an identity's secret that unwraps with another name or in another Region, or that is accepted as key
/// material.
#[test]
fn identity_secrets_are_bound_to_their_name_and_route() {
    let entropy = CountingEntropy(1.into());
    let [from, to, other] = &regions();
    let route = RegionRoute { from, to };
    let fixture = fixture(&entropy);
    let wrapper = fixture.key.public().wrapper(route, &entropy).unwrap();
    let wrapped = wrapper.wrap_identity("access key A", b"a secret", &entropy);
    assert!(!wrapped.0.windows(8).any(|part| part == b"a secret"));
    let open = |route, name| {
        let opened = fixture.key.unwrapper(route).unwrap_identity(name, &wrapped);
        opened.map(|opened| opened.to_vec())
    };
    assert_eq!(open(route, "access key A"), Ok(b"a secret".to_vec()));
    let corrupt = Err(UnwrapError::Corrupt);
    assert_eq!(open(route, "access key B"), corrupt);
    assert_eq!(open(RegionRoute { from, to: other }, "access key A"), corrupt);
    let mut unwrapper = fixture.key.unwrapper(route);
    let result = unwrapper.unwrap_material(fixture.name, fixture.material, &wrapped);
    assert_matches!(result.err(), Some(UnwrapError::UnsupportedFormat { format: 0x83 }));
    let result = unwrapper.unwrap_identity("access key A", &fixture.wrapped);
    assert_matches!(result.err(), Some(UnwrapError::UnsupportedFormat { format: 0x82 }));
}

/// Catches material of a length other than 32 bytes that does not round-trip, and oversized material that is accepted.
#[test]
fn material_of_any_permitted_length_round_trips() {
    let entropy = CountingEntropy(1.into());
    let [from, to, _] = &regions();
    let route = RegionRoute { from, to };
    let fixture = fixture(&entropy);
    for length in [1, 16, 2400, MATERIAL_BYTES_MAX] {
        let secret = MaterialSecret::random(length, &entropy);
        let id = secret.id(fixture.name.key);
        let wrapper = fixture.key.public().wrapper(route, &entropy).unwrap();
        let wrapped = wrapper.wrap(fixture.name, id, &secret, &entropy);
        let mut unwrapper = fixture.key.unwrapper(route);
        let opened = unwrapper.unwrap_material(fixture.name, id, &wrapped);
        assert_eq!(opened.ok().unwrap().expose(), secret.expose());
        let longer = SealedMaterial([&wrapped.0[..], &[0; MATERIAL_BYTES_MAX]].concat().into());
        let error = unwrapper.unwrap_material(fixture.name, id, &longer).err();
        assert_eq!(error, Some(UnwrapError::Corrupt));
    }
}

/// Catches the acceptance of material that the sender labeled with the wrong material ID.
#[test]
fn material_must_match_its_id() {
    let entropy = CountingEntropy(1.into());
    let [from, to, _] = &regions();
    let route = RegionRoute { from, to };
    let fixture = fixture(&entropy);
    let wrong_id = MaterialId([9; 32]);
    let wrapper = fixture.key.public().wrapper(route, &entropy).unwrap();
    let wrapped = wrapper.wrap(fixture.name, wrong_id, &fixture.secret, &entropy);
    let mut unwrapper = fixture.key.unwrapper(route);
    let opened = unwrapper.unwrap_material(fixture.name, wrong_id, &wrapped);
    assert_eq!(opened.err(), Some(UnwrapError::Corrupt));
}

/// Catches a public key that changes in its text form, and the acceptance of a mismatched or all-zero public key.
#[test]
fn public_keys_round_trip_and_are_validated() {
    let entropy = CountingEntropy(1.into());
    let [from, to, _] = &regions();
    let fixture = fixture(&entropy);
    let public = fixture.key.public();
    assert_eq!(public.to_string().parse(), Ok(public));
    for bad in ["", "AAAA", "no base64!", &public.to_string()[..43]] {
        assert_eq!(bad.parse::<RegionPublicKey>(), Err(InvalidRegionPublicKey));
    }
    let other = RegionKey::generate(&entropy);
    assert_eq!(fixture.key.check(public), Ok(()));
    let message = other.check(public).unwrap_err().to_string();
    assert!(message.contains(&public.to_string()), "{message}");

    let zeros = RegionPublicKey([0; REGION_KEY_BYTES]);
    let route = RegionRoute { from, to };
    let wrapped = zeros.wrapper(route, &entropy);
    assert_eq!(wrapped.err(), Some(WrapError(zeros)));
}
