//! Parses key material that a user supplies in plaintext for tests, in fixtures or in the special tags of other
//! emulators. It accepts more private key encodings than ImportKeyMaterial does.

use der::Decode;
use der::asn1::{AnyRef, OctetStringRef};
use keyrum_types::{KeyFamily, KeySpec};
use pkcs8::spki::AlgorithmIdentifierRef;
use pkcs8::{ObjectIdentifier, PrivateKeyInfoRef};
use sec1::{EcParameters, EcPrivateKey};
use zeroize::Zeroizing;

use super::encoding::{SEED_TAG, curve_oid, ec_algorithm_identifier, seed_algorithm, wrap_in_pkcs8};
use super::import::{InvalidMaterial, import_material};
use super::{ml_dsa, ml_kem};
use crate::material::MaterialSecret;

/// rsaEncryption (RFC 8017, appendix A.1).
const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");

/// Parses user-supplied key material. In addition to the encodings of [`import_material`], it accepts RSA keys as
/// PKCS#1, elliptic curve keys as the ECPrivateKey of SEC 1, and ML-DSA and ML-KEM keys as PKCS#8 that includes the
/// seed. These additional encodings must be strict DER.
pub fn parse_supplied_material(
    spec: KeySpec,
    partition: &str,
    bytes: &[u8],
) -> Result<MaterialSecret, InvalidMaterial> {
    let invalid = InvalidMaterial { spec };
    match spec.family() {
        KeyFamily::MlDsa | KeyFamily::MlKem => extract_seed(spec, bytes).ok_or(invalid),
        KeyFamily::Rsa | KeyFamily::Ecc | KeyFamily::Sm2 => import_material(spec, partition, bytes).or_else(|_| {
            let pkcs8 = to_pkcs8(spec, bytes).ok_or(invalid)?;
            import_material(spec, partition, &pkcs8)
        }),
        KeyFamily::Symmetric | KeyFamily::Hmac => import_material(spec, partition, bytes),
    }
}

/// Describes the length or format that [`parse_supplied_material`] accepts for a spec.
pub fn supplied_material_format(spec: KeySpec, partition: &str) -> String {
    if let Some((shortest, longest)) = spec.secret_bytes(partition).map(|lengths| lengths.into_inner()) {
        return if shortest == longest {
            format!("{shortest} bytes")
        } else {
            format!("{shortest} to {longest} bytes")
        };
    }

    let format = match spec.family() {
        KeyFamily::Rsa => "of that size in PKCS#8 or PKCS#1",
        KeyFamily::MlDsa | KeyFamily::MlKem => "in PKCS#8 that includes its seed",
        _ if spec == KeySpec::EccNistEdwards25519 => "on that curve in PKCS#8",
        _ => "on that curve in PKCS#8 or SEC 1",
    };
    format!("an unencrypted private key {format} (DER)")
}

/// Wraps a PKCS#1 or SEC 1 private key in PKCS#8.
fn to_pkcs8(spec: KeySpec, bytes: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    if spec.family() == KeyFamily::Rsa {
        let algorithm = AlgorithmIdentifierRef { oid: RSA, parameters: Some(AnyRef::NULL) };
        return Some(wrap_in_pkcs8(algorithm, bytes));
    }
    let curve = curve_oid(spec)?;
    let key = EcPrivateKey::from_der(bytes).ok()?;
    match key.parameters {
        Some(EcParameters::NamedCurve(named_curve)) if named_curve != curve => None,
        _ => Some(wrap_in_pkcs8(ec_algorithm_identifier(&curve), bytes)),
    }
}

/// Extracts the seed from an ML-DSA or ML-KEM key in PKCS#8, which has either the seed alone or the seed followed by
/// the expanded key.
fn extract_seed(spec: KeySpec, bytes: &[u8]) -> Option<MaterialSecret> {
    let algorithm = seed_algorithm(spec)?;
    let length = match spec.family() {
        KeyFamily::MlDsa => ml_dsa::SEED_BYTES,
        _ => ml_kem::SEED_BYTES,
    };

    let info = PrivateKeyInfoRef::from_der(bytes).ok()?;
    if info.algorithm.oid != algorithm {
        return None;
    }

    let key = info.private_key.as_bytes();
    let seed = match key.split_first()? {
        (&SEED_TAG, rest) => rest.strip_prefix(&[u8::try_from(length).ok()?])?,
        _ => {
            let both = AnyRef::from_der(key).ok()?;
            let both = both.sequence(|reader| {
                let seed = <&OctetStringRef>::decode(reader)?;
                let _expanded = <&OctetStringRef>::decode(reader)?;
                Ok::<_, der::Error>(seed)
            });
            both.ok()?.as_bytes()
        }
    };
    if seed.len() != length {
        return None;
    }
    MaterialSecret::from_slice(seed)
}

#[cfg(test)]
mod tests {
    use keyrum_types::KeyId;

    use super::*;
    use crate::keys::UsableKey;
    use crate::keys::generate_material;
    use crate::testing::CountingEntropy;

    /// Catches a private key encoding, as used with other emulators, that is rejected or parsed as a different key.
    #[test]
    fn private_keys_are_accepted_in_several_encodings() {
        let entropy = CountingEntropy(1.into());
        let id = |secret: &MaterialSecret| secret.id(KeyId::single_region([1; 16]));
        for spec in [
            KeySpec::Rsa2048,
            KeySpec::EccNistP256,
            KeySpec::EccNistP384,
            KeySpec::EccNistP521,
            KeySpec::EccSecgP256k1,
            KeySpec::EccNistEdwards25519,
        ] {
            let secret = generate_material(spec, "aws", &entropy).unwrap();
            let usable = UsableKey::new(spec, &secret).unwrap();
            let pkcs8 = usable.private_key_der().unwrap();
            let parse = |bytes: &[u8]| parse_supplied_material(spec, "aws", bytes);
            assert_eq!(id(&parse(&pkcs8).unwrap()), id(&secret), "{spec}");
            if spec != KeySpec::EccNistEdwards25519 {
                let info = PrivateKeyInfoRef::from_der(&pkcs8).unwrap();
                let inner = info.private_key.as_bytes();
                assert_eq!(id(&parse(inner).unwrap()), id(&secret), "{spec}");
            }
            assert!(parse(&pkcs8[1..]).is_err(), "{spec}");
            for other in [KeySpec::Rsa3072, KeySpec::Sm2, KeySpec::MlDsa44] {
                assert!(parse_supplied_material(other, "aws", &pkcs8).is_err(), "{spec} {other}");
            }
        }
    }

    /// Catches a seed that is not found in one of its two encodings, and a seed of the wrong length that is accepted.
    #[test]
    fn seeds_are_accepted_with_or_without_the_expanded_key() {
        for (spec, length) in [(KeySpec::MlDsa65, 32_u8), (KeySpec::MlKem768, 64)] {
            let algorithm = AlgorithmIdentifierRef { oid: seed_algorithm(spec).unwrap(), parameters: None };
            let parse = |inner: &[u8]| parse_supplied_material(spec, "aws", &wrap_in_pkcs8(algorithm, inner));
            let seed = vec![7; length.into()];
            let alone = [&[SEED_TAG, length], &seed[..]].concat();
            let (octet_string_tag, sequence_tag) = (4, 0x30);
            // The parser ignores the expanded key, so a two-byte placeholder is enough.
            let expanded = [octet_string_tag, 2, 1, 2];
            let fields = [&[octet_string_tag, length], &seed[..], &expanded].concat();
            let both = [&[sequence_tag, fields.len() as u8], &fields[..]].concat();
            for inner in [&alone, &both] {
                assert_eq!(parse(inner).unwrap().expose(), seed);
                UsableKey::new(spec, &parse(inner).unwrap()).unwrap();
            }
            for inner in [&alone[..alone.len() - 1], &both[2..], &seed, &expanded] {
                assert!(parse(inner).is_err());
            }
        }
    }
}
