//! Tests of which key material is accepted for import. The *golden files* hold keys that OpenSSL generated.

use keyrum_types::{KeyId, KeySpec};

use super::super::{InvalidMaterial, import_material};
use super::openssl::{CURVES, RSA, golden_file, key_pair, material};
use crate::testing::CountingEntropy;
use crate::{DomainKeyring, KeyName, MATERIAL_BYTES_MAX, MaterialSecret, generate_material};

fn is_rejected(spec: KeySpec, bytes: &[u8]) -> bool {
    import_material(spec, "aws", bytes).err() == Some(InvalidMaterial { spec })
}

/// Catches a key pair that changes when it is exported and imported again, and material whose ID depends on how the
/// PKCS#8 was encoded (OpenSSL omits the curve from the inner structure).
#[test]
fn exported_keys_can_be_imported() {
    for (name, spec) in RSA.into_iter().chain(CURVES) {
        let private = key_pair(name, spec).private_key_der().unwrap();
        let imported = import_material(spec, "aws", &private).ok().unwrap();
        assert_eq!(imported.expose(), material(name, spec).expose(), "{name}");
    }
}

/// Catches a key of one spec that is accepted for another spec.
#[test]
fn keys_of_other_specs_are_rejected() {
    for (name, own_spec) in RSA.into_iter().chain(CURVES) {
        let pkcs8 = golden_file(&format!("{name}.pkcs8"));
        for &spec in KeySpec::ALL {
            // Any bytes of a permitted length are a valid HMAC key.
            let any_bytes = spec.secret_bytes("aws").is_some_and(|lengths| lengths.contains(&pkcs8.len()));
            assert_eq!(is_rejected(spec, &pkcs8), spec != own_spec && !any_bytes, "{name} {spec}");
        }
    }
}

/// Catches the acceptance of explicit curve parameters, of RSA keys with more than two primes, and of corrupt,
/// truncated or extended PKCS#8.
#[test]
fn unsupported_and_corrupt_pkcs8_is_rejected() {
    assert!(is_rejected(KeySpec::EccNistP256, &golden_file("p256-explicit.pkcs8")));
    assert!(is_rejected(KeySpec::Rsa2048, &golden_file("rsa2048-three.pkcs8")));
    for (name, spec) in CURVES {
        let pkcs8 = golden_file(&format!("{name}.pkcs8"));
        for at in 0..pkcs8.len() {
            assert!(is_rejected(spec, &pkcs8[..at]), "{name} truncated to {at} bytes was accepted");
        }
        assert!(is_rejected(spec, &[&pkcs8[..], &[0]].concat()), "{name}");
        assert!(is_rejected(spec, b""), "{name}");
        // The last bytes are the public key, which must match the private key. The Ed25519 file has no public key.
        if spec != KeySpec::EccNistEdwards25519 {
            let mut corrupt = pkcs8.clone();
            *corrupt.last_mut().unwrap() ^= 1;
            assert!(is_rejected(spec, &corrupt), "{name}");
        }
    }
    // Edwards25519 keys may include their public key in PKCS#8 version 2 (RFC 8410, section 7).
    let (private, public) = (golden_file("ed25519.pkcs8"), golden_file("ed25519.spki"));
    let pkcs8_v2 = |public: &[u8]| {
        // The SEQUENCE header and the version field, which is 1 for version 2. This replaces the file's own header.
        let header = [0x30, 0x51, 2, 1, 1];
        // The tag, length and unused-bits count of the public key field.
        let public_key_header = [0x81, 0x21, 0];
        let parts: [&[u8]; 4] = [&header, &private[header.len()..], &public_key_header, public];
        parts.concat()
    };
    let spec = KeySpec::EccNistEdwards25519;
    let spki_header_bytes = 12;
    let imported =
        import_material(spec, "aws", &pkcs8_v2(&public[spki_header_bytes..])).expect("the included public key matches");
    assert_eq!(imported.expose(), material("ed25519", spec).expose());
    assert!(is_rejected(spec, &pkcs8_v2(&[7; 32])));
    // Flip a bit in a sample of an RSA key's bytes, starting after the headers.
    let pkcs8 = golden_file("rsa2048.pkcs8");
    for at in (60..pkcs8.len()).step_by(97) {
        let mut corrupt = pkcs8.clone();
        corrupt[at] ^= 1;
        assert!(is_rejected(KeySpec::Rsa2048, &corrupt), "a key with a corrupt byte {at} was accepted");
    }
}

/// Catches PKCS#8 with indefinite lengths (BER) that is rejected or parsed as a different key. Edwards25519 keys must
/// be DER.
#[test]
fn indefinite_lengths_are_accepted() {
    for (name, spec) in RSA.into_iter().chain(CURVES) {
        let pkcs8 = golden_file(&format!("{name}.pkcs8"));
        // The outer SEQUENCE starts with a tag byte and a length byte. 0x81 and 0x82 announce one or two more length
        // bytes.
        let header = match pkcs8[1] {
            0x82 => 4,
            0x81 => 3,
            _ => 2,
        };
        // In BER, the length 0x80 means indefinite, and two zero bytes end the contents.
        let indefinite = [&[0x30, 0x80], &pkcs8[header..], &[0, 0]].concat();
        if spec == KeySpec::EccNistEdwards25519 {
            assert!(is_rejected(spec, &indefinite));
            continue;
        }
        let imported = import_material(spec, "aws", &indefinite).expect(name);
        assert_eq!(imported.expose(), material(name, spec).expose(), "{name}");
        assert!(is_rejected(spec, &indefinite[..indefinite.len() - 1]), "{name}");
        assert!(is_rejected(spec, &indefinite[..indefinite.len() - 2]), "{name}");
    }
}

/// Catches a secret of an invalid length that is accepted, and one of a valid length that is rejected.
#[test]
fn secret_lengths_are_validated() {
    for (spec, partition, lengths) in [
        (KeySpec::SymmetricDefault, "aws", 32..=32),
        (KeySpec::SymmetricDefault, "aws-cn", 16..=16),
        (KeySpec::Hmac224, "aws", 28..=128),
        (KeySpec::Hmac256, "aws", 32..=128),
        (KeySpec::Hmac384, "aws-cn", 48..=128),
        (KeySpec::Hmac512, "aws", 64..=128),
    ] {
        for length in 0..200 {
            let accepted = import_material(spec, partition, &vec![1; length]).is_ok();
            assert_eq!(accepted, lengths.contains(&length), "{spec} {length}");
        }
    }
}

/// Catches the acceptance of ML-DSA and ML-KEM seeds, which cannot be imported.
#[test]
fn post_quantum_keys_are_not_imported() {
    for &spec in KeySpec::ALL.iter().filter(|spec| !spec.is_importable()) {
        let seed = generate_material(spec, "aws", &CountingEntropy(1.into()));
        assert!(is_rejected(spec, seed.ok().unwrap().expose()), "{spec}");
    }
}

/// Catches material of a length other than 32 bytes that does not round-trip through sealing, and empty or oversized
/// material that is accepted.
#[test]
fn material_of_any_length_can_be_sealed() {
    let entropy = CountingEntropy(1.into());
    let keyring = DomainKeyring::generate(&entropy);
    let name = KeyName { account: "111122223333".parse().unwrap(), key: KeyId::single_region([1; 16]) };
    let secrets = RSA.into_iter().chain(CURVES);
    let mut secrets: Vec<_> = secrets.map(|(name, spec)| material(name, spec)).collect();
    secrets.push(MaterialSecret::from_slice(&[1]).unwrap());
    secrets.push(MaterialSecret::from_slice(&[2; MATERIAL_BYTES_MAX]).unwrap());
    for secret in secrets {
        let id = secret.id(name.key);
        let sealed = keyring.seal(name, id, &secret, &entropy);
        let opened = keyring.unseal(name, id, &sealed).ok().unwrap();
        assert_eq!(opened.expose(), secret.expose());
    }
    assert!(MaterialSecret::from_slice(&[]).is_none());
    assert!(MaterialSecret::from_slice(&[0; MATERIAL_BYTES_MAX + 1]).is_none());
}
