//! Encodes and parses SubjectPublicKeyInfo (RFC 5280) and PKCS#8 (RFC 5208, RFC 5958), for the keys whose library does
//! not encode them as AWS KMS does.

use der::asn1::{Any, BitString, BitStringRef, OctetString, OctetStringRef};
use der::{Decode, Encode};
use keyrum_types::KeySpec;
use pkcs8::spki::{AlgorithmIdentifier, AlgorithmIdentifierRef, SubjectPublicKeyInfo};
use pkcs8::{ObjectIdentifier, PrivateKeyInfo, PrivateKeyInfoRef};
use sec1::{EcParameters, EcPrivateKey};
use zeroize::Zeroizing;

/// id-ecPublicKey (RFC 5480, section 2.1.1), which SM2 keys use too.
const EC_PUBLIC_KEY: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");

/// The panic message for DER encoding, which cannot fail at these sizes.
const ENCODING_CANNOT_FAIL: &str = "DER encoding cannot fail for a few kilobytes";

/// Returns the object identifier of a spec's curve. Sources: RFC 5480 section 2.1.1.1, SEC 2 section A.2.1, GM/T 0006.
pub(super) fn curve_oid(spec: KeySpec) -> Option<ObjectIdentifier> {
    let oid = match spec {
        KeySpec::EccNistP256 => "1.2.840.10045.3.1.7",
        KeySpec::EccNistP384 => "1.3.132.0.34",
        KeySpec::EccNistP521 => "1.3.132.0.35",
        KeySpec::EccSecgP256k1 => "1.3.132.0.10",
        KeySpec::Sm2 => "1.2.156.10197.1.301",
        _ => return None,
    };
    Some(ObjectIdentifier::new_unwrap(oid))
}

fn spki(algorithm: AlgorithmIdentifier<Any>, key: &[u8]) -> Vec<u8> {
    let subject_public_key = BitStringRef::from_bytes(key).expect(ENCODING_CANNOT_FAIL);
    let info = SubjectPublicKeyInfo { algorithm, subject_public_key };
    info.to_der().expect(ENCODING_CANNOT_FAIL)
}

/// Encodes an uncompressed public point as a SubjectPublicKeyInfo.
pub(super) fn point_spki(curve: ObjectIdentifier, point: &[u8]) -> Vec<u8> {
    let algorithm = AlgorithmIdentifier { oid: EC_PUBLIC_KEY, parameters: Some(Any::from(curve)) };
    spki(algorithm, point)
}

/// Encodes a public key as a SubjectPublicKeyInfo, for an algorithm without parameters.
pub(super) fn plain_spki(algorithm: ObjectIdentifier, key: &[u8]) -> Vec<u8> {
    let algorithm = AlgorithmIdentifier { oid: algorithm, parameters: None };
    spki(algorithm, key)
}

/// Returns the PKCS#8 algorithm identifier of an elliptic curve key on `curve`.
pub(super) fn ec_algorithm_identifier(curve: &ObjectIdentifier) -> AlgorithmIdentifierRef<'_> {
    AlgorithmIdentifierRef { oid: EC_PUBLIC_KEY, parameters: Some(curve.into()) }
}

/// Wraps an algorithm-specific private key structure in PKCS#8.
pub(super) fn wrap_in_pkcs8(algorithm: AlgorithmIdentifierRef<'_>, key: &[u8]) -> Zeroizing<Vec<u8>> {
    let key = OctetStringRef::new(key).expect(ENCODING_CANNOT_FAIL);
    let info = PrivateKeyInfoRef::new(algorithm, key);
    Zeroizing::new(info.to_der().expect(ENCODING_CANNOT_FAIL))
}

/// Encodes a private scalar as PKCS#8. As in AWS KMS, the inner ECPrivateKey (RFC 5915) repeats the curve and includes
/// the public point.
pub(super) fn scalar_pkcs8(curve: ObjectIdentifier, scalar: &[u8], point: &[u8]) -> Zeroizing<Vec<u8>> {
    let inner = EcPrivateKey {
        private_key: scalar,
        parameters: Some(EcParameters::NamedCurve(curve)),
        public_key: Some(point),
    };
    let inner = Zeroizing::new(inner.to_der().expect(ENCODING_CANNOT_FAIL));
    wrap_in_pkcs8(ec_algorithm_identifier(&curve), &inner)
}

/// Encodes a private key as PKCS#8, for an algorithm without parameters. `key` is the content of the inner octet
/// string.
pub(super) fn plain_pkcs8(algorithm: ObjectIdentifier, key: &[u8]) -> Zeroizing<Vec<u8>> {
    let algorithm = AlgorithmIdentifierRef { oid: algorithm, parameters: None };
    wrap_in_pkcs8(algorithm, key)
}

/// The primitive context tag 0, which marks a private key that consists of only a seed (RFC 9881, section 6; RFC 9935,
/// section 6).
pub(super) const SEED_TAG: u8 = 0x80;

/// Returns the identifier of an algorithm whose private keys are seeds.
/// Sources: RFC 9881, section 3; RFC 9935, section 3.
pub(super) fn seed_algorithm(spec: KeySpec) -> Option<ObjectIdentifier> {
    Some(ObjectIdentifier::new_unwrap(match spec {
        KeySpec::MlDsa44 => "2.16.840.1.101.3.4.3.17",
        KeySpec::MlDsa65 => "2.16.840.1.101.3.4.3.18",
        KeySpec::MlDsa87 => "2.16.840.1.101.3.4.3.19",
        KeySpec::MlKem512 => "2.16.840.1.101.3.4.4.1",
        KeySpec::MlKem768 => "2.16.840.1.101.3.4.4.2",
        KeySpec::MlKem1024 => "2.16.840.1.101.3.4.4.3",
        _ => return None,
    }))
}

/// Returns an ML-DSA or ML-KEM private key as PKCS#8 in seed form.
pub(super) fn seed_pkcs8(spec: KeySpec, seed: &[u8]) -> Zeroizing<Vec<u8>> {
    let algorithm = seed_algorithm(spec).expect("the caller passes only ML-DSA and ML-KEM specs");
    let length = u8::try_from(seed.len()).expect("a seed has 32 or 64 bytes");
    let key = Zeroizing::new([&[SEED_TAG, length], seed].concat());
    plain_pkcs8(algorithm, &key)
}

/// Returns whether `document` is PKCS#8 in DER, with no trailing data.
pub(super) fn is_strict_pkcs8(document: &[u8]) -> bool {
    PrivateKeyInfoRef::from_der(document).is_ok()
}

/// Converts PKCS#8 to strict DER. If the outer structure is BER, for example with indefinite lengths, it is re-encoded
/// without its attributes. The content of the inner octet string is not changed.
pub(super) fn to_strict_pkcs8(document: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    if is_strict_pkcs8(document) {
        return Some(Zeroizing::new(document.to_vec()));
    }
    type Owned = PrivateKeyInfo<Any, OctetString, BitString>;
    let info = Owned::from_ber(document).ok()?;
    let strict = info.to_der().ok().map(Zeroizing::new);
    // The library's type does not zero its copy of the key.
    drop(Zeroizing::new(info.private_key.into_bytes().into_vec()));
    strict
}

/// The parts of an elliptic curve private key in PKCS#8.
pub(super) struct EcPrivate {
    /// The private scalar, big-endian, with the length that it had in the input.
    pub(super) scalar: Zeroizing<Vec<u8>>,
    /// The public points that were stored with the scalar, compressed or uncompressed.
    pub(super) points: Vec<Vec<u8>>,
}

/// Parses PKCS#8 of a key on the named curve. Explicit curve parameters are rejected, even if they describe that curve.
pub(super) fn parse_ec_pkcs8(curve: ObjectIdentifier, der: &[u8]) -> Option<EcPrivate> {
    let info = PrivateKeyInfoRef::from_der(der).ok()?;
    let named_curve = info.algorithm.parameters?.decode_as::<ObjectIdentifier>();
    if info.algorithm.oid != EC_PUBLIC_KEY || named_curve.ok()? != curve {
        return None;
    }
    let inner = EcPrivateKey::from_der(info.private_key.as_bytes()).ok()?;
    if let Some(EcParameters::NamedCurve(inner)) = inner.parameters
        && inner != curve
    {
        return None;
    }
    let outer_point = info.public_key.and_then(|bits| bits.as_bytes());
    let points = [inner.public_key, outer_point].into_iter().flatten();
    Some(EcPrivate { scalar: Zeroizing::new(inner.private_key.to_vec()), points: points.map(<[u8]>::to_vec).collect() })
}

/// The result of parsing a SubjectPublicKeyInfo for an expected curve.
pub(super) enum EcPublic {
    /// The key names the expected curve, and has this compressed or uncompressed point.
    Point(Vec<u8>),
    /// The key is on another curve, or is not an elliptic curve key.
    Other,
}

/// Parses a SubjectPublicKeyInfo, or returns `None` if it is malformed.
pub(super) fn parse_ec_spki(curve: ObjectIdentifier, der: &[u8]) -> Option<EcPublic> {
    let info = SubjectPublicKeyInfo::<Any, BitStringRef<'_>>::from_der(der).ok()?;
    let named_curve = info.algorithm.parameters.as_ref();
    let named_curve = named_curve.and_then(|any| any.decode_as::<ObjectIdentifier>().ok());
    if info.algorithm.oid != EC_PUBLIC_KEY || named_curve != Some(curve) {
        return Some(EcPublic::Other);
    }
    Some(EcPublic::Point(info.subject_public_key.as_bytes()?.to_vec()))
}
