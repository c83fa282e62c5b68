//! Tests of the operations that each key spec supports and rejects.

use std::assert_matches;

use keyrum_types::{
    EncryptionAlgorithm, Entropy, KeyFamily, KeySpec, KeyUsage, MessageType, SigningAlgorithm, WrappingAlgorithm,
};

use super::super::{KeyOperationError, PeerKeyError, UsableKey, generate_material, import_material};
use super::openssl::{CURVES, RSA, key_pair};
use super::{key, unhex};
use crate::testing::CountingEntropy;
use crate::{MaterialSecret, encrypt};

/// Returns a key of the spec. RSA keys come from the golden files, because generating them is slow. All others are
/// generated.
fn any_key(spec: KeySpec) -> UsableKey {
    if let Some((name, _)) = RSA.into_iter().find(|(_, rsa)| *rsa == spec) {
        return key_pair(name, spec);
    }
    // The seed is arbitrary, but fixed for each spec.
    let entropy = CountingEntropy(spec.name().len().try_into().map(u64::into).unwrap());
    let material = generate_material(spec, "aws", &entropy).ok().unwrap();
    UsableKey::new(spec, &material).expect("generated material is valid for its spec")
}

fn usable_specs() -> impl Iterator<Item = KeySpec> {
    let all = KeySpec::ALL.iter().copied();
    all.filter(|&spec| spec != KeySpec::SymmetricDefault)
}

/// Catches a key spec without a working operation for one of its usages.
#[test]
fn every_usage_of_every_spec_works() {
    let entropy = CountingEntropy(3.into());
    for spec in usable_specs() {
        let key = any_key(spec);
        for usage in spec.usages() {
            match usage {
                KeyUsage::SignVerify => check_signing(&key, &entropy),
                KeyUsage::EncryptDecrypt => check_encryption(&key, &entropy),
                KeyUsage::GenerateVerifyMac => {
                    let algorithm = spec.mac_algorithms()[0];
                    let mac = key.mac(algorithm, b"message").unwrap();
                    assert_eq!(mac.len(), algorithm.mac_bytes(), "{spec}");
                    let verify = |message: &[u8], mac: &[u8]| key.verify_mac(algorithm, message, mac).unwrap();
                    assert!(verify(b"message", &mac), "{spec}");
                    assert!(!verify(b"massage", &mac), "{spec}");
                    assert!(!verify(b"message", &mac[1..]), "{spec}");
                    assert!(!verify(b"message", b""), "{spec}");
                }
                KeyUsage::KeyAgreement => {
                    let material = generate_material(spec, "aws", &entropy).ok().unwrap();
                    let peer = UsableKey::new(spec, &material).unwrap();
                    let ours = key.agree(peer.public_key_der().unwrap()).unwrap();
                    let theirs = peer.agree(key.public_key_der().unwrap()).unwrap();
                    assert_eq!(ours, theirs, "{spec}");
                }
                KeyUsage::EncapsulateDecapsulate => {
                    let encapsulated = key.encapsulate().unwrap();
                    assert_eq!(Some(encapsulated.ciphertext.len()), spec.encapsulation_bytes());
                    let secret = key.decapsulate(&encapsulated.ciphertext).unwrap();
                    assert_eq!((&secret, secret.len()), (&encapsulated.shared_secret, 32));
                    // ML-KEM decapsulates a corrupt ciphertext to a different secret, without an error.
                    let mut other = encapsulated.ciphertext;
                    other[0] ^= 1;
                    assert_ne!(key.decapsulate(&other).unwrap(), encapsulated.shared_secret);
                }
            }
        }
    }
}

fn check_signing(key: &UsableKey, entropy: &CountingEntropy) {
    let spec = key.spec();
    for &algorithm in spec.signing_algorithms() {
        for &message_type in MessageType::ALL {
            if !algorithm.accepts(message_type) {
                continue;
            }
            let length = match message_type {
                MessageType::Raw => 100,
                MessageType::Digest => algorithm.digest_bytes().unwrap(),
                MessageType::ExternalMu | MessageType::PreHash => 64,
            };
            let mut message = vec![7; length];
            let signature = key.sign(algorithm, message_type, &message, entropy).unwrap();
            let verify = |message: &[u8], signature: &[u8]| key.verify(algorithm, message_type, message, signature);
            let case = format!("{spec} {algorithm} {message_type}");
            assert_eq!(verify(&message, &signature), Ok(true), "{case}");
            let mut corrupt = signature.clone();
            corrupt[signature.len() / 2] ^= 1;
            assert_eq!(verify(&message, &corrupt), Ok(false), "{case}");
            assert_eq!(verify(&message, &signature[1..]), Ok(false), "{case}");
            message[0] ^= 1;
            assert_eq!(verify(&message, &signature), Ok(false), "{case}");
            if message_type != MessageType::Raw {
                message.push(0);
                let expected_error =
                    Err(KeyOperationError::DigestLength { algorithm, expected: length, found: length + 1 });
                assert_eq!(verify(&message, &signature), expected_error, "{case}");
            }
        }
    }
}

fn check_encryption(key: &UsableKey, entropy: &CountingEntropy) {
    let spec = key.spec();
    for &algorithm in spec.encryption_algorithms() {
        let max = spec.plaintext_bytes_max(algorithm).unwrap();
        for length in [1, max] {
            let plaintext = vec![9; length];
            let ciphertext = key.encrypt(algorithm, &plaintext, entropy).unwrap();
            let again = key.encrypt(algorithm, &plaintext, entropy).unwrap();
            assert_ne!(ciphertext, again, "{spec} {algorithm}");
            assert_eq!(*key.decrypt(algorithm, &ciphertext).unwrap(), plaintext);
            let truncated_error = key.decrypt(algorithm, &ciphertext[1..]).err();
            assert_eq!(truncated_error, Some(KeyOperationError::InvalidCiphertext), "{spec} {algorithm}");
        }
        for found in [0, max + 1] {
            let error = key.encrypt(algorithm, &vec![9; found], entropy).err();
            assert_eq!(error, Some(KeyOperationError::PlaintextLength { max, found }));
        }
    }
}

/// Catches a digest that is hashed again before signing. `RAW` and `DIGEST` must be interchangeable, except for
/// Ed25519ph, which always hashes a `DIGEST`.
#[test]
fn raw_and_digest_signatures_are_interchangeable() {
    use aws_lc_rs::digest::{SHA256, SHA384, SHA512, digest};
    let entropy = CountingEntropy(4.into());
    for (name, spec) in RSA.into_iter().chain(CURVES) {
        let key = key_pair(name, spec);
        for &algorithm in spec.signing_algorithms() {
            let hash = match (algorithm, algorithm.digest_bytes()) {
                // An SM2 digest also covers the signer's identity, which `sm2_vectors` tests.
                (SigningAlgorithm::Sm2Dsa | SigningAlgorithm::Ed25519PhSha512, _) => continue,
                (_, Some(32)) => &SHA256,
                (_, Some(48)) => &SHA384,
                (_, Some(64)) => &SHA512,
                _ => continue,
            };
            let digest = digest(hash, b"message");
            let (raw, digested) = (MessageType::Raw, MessageType::Digest);
            let signature = key.sign(algorithm, raw, b"message", &entropy).unwrap();
            let verified = key.verify(algorithm, digested, digest.as_ref(), &signature);
            assert_eq!(verified, Ok(true), "{spec} {algorithm}");
            let signature = key.sign(algorithm, digested, digest.as_ref(), &entropy).unwrap();
            let verified = key.verify(algorithm, raw, b"message", &signature);
            assert_eq!(verified, Ok(true), "{spec} {algorithm}");
        }
    }
}

/// Catches the acceptance of an algorithm or message type that the key's spec does not support.
#[test]
fn unsupported_algorithms_and_message_types_are_rejected() {
    let entropy = CountingEntropy(5.into());
    for spec in usable_specs() {
        let key = any_key(spec);
        let unsupported = KeyOperationError::UnsupportedAlgorithm { spec };
        for &algorithm in SigningAlgorithm::ALL {
            let is_supported = spec.signing_algorithms().contains(&algorithm);
            for &message_type in MessageType::ALL {
                // No digest has 13 bytes, so this message is valid only as `RAW`.
                let error = key.sign(algorithm, message_type, &[1; 13], &entropy).err();
                match (is_supported, algorithm.accepts(message_type), message_type) {
                    (false, _, _) => assert_eq!(error, Some(unsupported)),
                    (true, false, _) => {
                        let expected = KeyOperationError::UnsupportedMessageType { algorithm, message_type };
                        assert_eq!(error, Some(expected), "{spec}");
                    }
                    (true, true, MessageType::Raw) => assert_eq!(error, None),
                    _ => assert_matches!(error, Some(KeyOperationError::DigestLength { .. })),
                }
            }
        }
        for &algorithm in EncryptionAlgorithm::ALL {
            if !spec.encryption_algorithms().contains(&algorithm) {
                let error = key.encrypt(algorithm, b"plaintext", &entropy).err();
                assert_eq!(error, Some(unsupported), "{spec} {algorithm}");
                assert_eq!(key.decrypt(algorithm, &[1; 256]).err(), Some(unsupported));
            }
        }
        if spec.key_agreement_algorithms().is_empty() {
            assert_eq!(key.agree(b"").err(), Some(unsupported), "{spec}");
        }
        if spec.family() != KeyFamily::MlKem {
            assert_eq!(key.encapsulate().err(), Some(unsupported), "{spec}");
            assert_eq!(key.decapsulate(&[1; 768]).err(), Some(unsupported), "{spec}");
        }
        if spec.family() != KeyFamily::Rsa {
            let algorithm = WrappingAlgorithm::RsaAesKeyWrapSha256;
            assert_eq!(key.unwrap_import(algorithm, &[1; 300]).err(), Some(unsupported));
        }
        let pkcs1 = WrappingAlgorithm::RsaesPkcs1V15;
        assert_eq!(key.unwrap_import(pkcs1, &[1; 256]).err(), Some(unsupported));
    }
}

/// Catches public or private keys whose encoded size differs from that in AWS KMS.
#[test]
fn keys_have_the_observed_sizes() {
    // Columns: the spec, the public key's size in bytes, and the private key's size if it is checked.
    for (spec, public, private) in [
        (KeySpec::Rsa2048, 294, None),
        (KeySpec::Rsa3072, 422, None),
        (KeySpec::Rsa4096, 550, None),
        (KeySpec::EccNistP256, 91, Some(150)),
        (KeySpec::EccNistP384, 120, Some(194)),
        (KeySpec::EccNistP521, 158, Some(250)),
        (KeySpec::EccSecgP256k1, 88, Some(144)),
        (KeySpec::EccNistEdwards25519, 44, Some(48)),
        (KeySpec::Sm2, 91, Some(150)),
        (KeySpec::MlKem512, 822, Some(86)),
        (KeySpec::MlKem768, 1206, Some(86)),
        (KeySpec::MlKem1024, 1590, Some(86)),
        (KeySpec::MlDsa44, 1334, None),
        (KeySpec::MlDsa65, 1974, None),
        (KeySpec::MlDsa87, 2614, None),
    ] {
        let key = any_key(spec);
        assert_eq!(key.public_key_der().unwrap().len(), public, "{spec}");
        if let Some(private) = private {
            assert_eq!(key.private_key_der().unwrap().len(), private, "{spec}");
        }
    }
    // The size of an RSA private key varies slightly, because a prime or exponent may have a leading zero.
    let rsa_private_bytes = any_key(KeySpec::Rsa4096).private_key_der().unwrap().len();
    assert!(rsa_private_bytes.abs_diff(2374) < 6);
    assert!(any_key(KeySpec::Hmac256).public_key_der().is_none());
}

/// Entropy as a simulation has it.
struct Seeded(CountingEntropy);

impl Entropy for Seeded {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.fill(bytes);
    }

    fn is_seeded(&self) -> bool {
        true
    }
}

/// Catches key generation that ignores the given entropy, which would make simulations nondeterministic.
#[test]
fn the_same_entropy_generates_the_same_key() {
    for spec in usable_specs() {
        let generate = |seed: u64| {
            let entropy = Seeded(CountingEntropy(seed.into()));
            let material = generate_material(spec, "aws-cn", &entropy);
            material.ok().unwrap()
        };
        let first = generate(1);
        assert_eq!(first.expose(), generate(1).expose(), "{spec}");
        assert_ne!(first.expose(), generate(999).expose(), "{spec}");
    }
}

/// Catches a generated RSA key of the wrong size, or one that changes when it is imported.
#[test]
fn a_new_rsa_key_is_canonical() {
    let spec = KeySpec::Rsa2048;
    let material = generate_material(spec, "aws", &CountingEntropy(1.into()));
    let material = material.ok().unwrap();
    let key = UsableKey::new(spec, &material).unwrap();
    let private = key.private_key_der().unwrap();
    assert_eq!(*private, *material.expose());
    let imported = import_material(spec, "aws", &private).ok().unwrap();
    assert_eq!(imported.expose(), material.expose());
    assert!(UsableKey::new(KeySpec::Rsa3072, &material).is_err());
}

/// Catches an invalid peer public key that is accepted, or rejected with the wrong error.
#[test]
fn invalid_peer_keys_get_the_right_error() {
    let key = any_key(KeySpec::EccNistP256);
    let peer = any_key(KeySpec::EccNistP256);
    let peer = peer.public_key_der().unwrap();
    let agree_error = |peer: &[u8]| key.agree(peer).err();
    let reason = |error| Some(KeyOperationError::Peer(error));
    assert_eq!(agree_error(b"garbage"), reason(PeerKeyError::Malformed));
    assert_eq!(agree_error(&peer[1..]), reason(PeerKeyError::Malformed));
    let trailing = [peer, &[0]].concat();
    assert_eq!(agree_error(&trailing), reason(PeerKeyError::Malformed));
    for spec in [KeySpec::EccNistP384, KeySpec::EccSecgP256k1, KeySpec::Rsa2048] {
        let other = any_key(spec);
        let other = other.public_key_der().unwrap();
        assert_eq!(agree_error(other), reason(PeerKeyError::OtherCurve), "{spec}");
    }
    let mut off_curve = peer.to_vec();
    *off_curve.last_mut().unwrap() ^= 1;
    assert_eq!(agree_error(&off_curve), reason(PeerKeyError::InvalidPoint));
}

/// Catches material that does not unwrap, for the wrapping algorithms that use no AES key.
#[test]
fn wrapped_material_unwraps() {
    let entropy = CountingEntropy(6.into());
    for (name, spec, wrapping, algorithm) in [
        ("rsa3072", KeySpec::Rsa3072, WrappingAlgorithm::RsaesOaepSha1, EncryptionAlgorithm::RsaesOaepSha1),
        ("rsa4096", KeySpec::Rsa4096, WrappingAlgorithm::RsaesOaepSha256, EncryptionAlgorithm::RsaesOaepSha256),
        ("sm2", KeySpec::Sm2, WrappingAlgorithm::Sm2Pke, EncryptionAlgorithm::Sm2Pke),
    ] {
        let key = key_pair(name, spec);
        let wrapped = key.encrypt(algorithm, &[5; 32], &entropy).unwrap();
        let opened = key.unwrap_import(wrapping, &wrapped).unwrap();
        assert_eq!(**opened, [5; 32], "{wrapping}");
    }
}

/// Catches symmetric keys of the China Regions that do not use SM4, and blobs of one cipher that decrypt with the
/// other.
#[test]
fn symmetric_keys_of_china_are_sm4() {
    use crate::{CiphertextOrigin, EncryptionContext, InvalidCiphertext, KeyName, parse_ciphertext};
    let entropy = CountingEntropy(8.into());
    let name = KeyName { account: "111122223333".parse().unwrap(), key: keyrum_types::KeyId::single_region([1; 16]) };
    let generate = |partition| {
        let material = generate_material(KeySpec::SymmetricDefault, partition, &entropy);
        material.ok().unwrap()
    };
    let blob = |secret: &MaterialSecret| {
        let id = secret.id(name.key);
        let context = EncryptionContext::new();
        encrypt(secret, id, name, &context, b"text", CiphertextOrigin::Encrypt, &entropy)
    };
    let (sm4, aes) = (generate("aws-cn"), generate("aws"));
    assert_eq!((sm4.expose().len(), aes.expose().len()), (16, 32));
    let (sm4_blob, aes_blob) = (blob(&sm4), blob(&aes));
    // A blob's version byte identifies its cipher: 2 for SM4 and 1 for AES.
    let version_at = 58;
    assert_eq!((sm4_blob[version_at], aes_blob[version_at]), (2, 1), "a blob has the wrong version byte");
    assert_eq!(sm4_blob.len(), aes_blob.len());
    let open =
        |blob: &[u8], secret: &MaterialSecret| parse_ciphertext(blob)?.decrypt(secret, &EncryptionContext::new());
    assert_eq!(**open(&sm4_blob, &sm4).unwrap(), *b"text");
    assert_eq!(**open(&aes_blob, &aes).unwrap(), *b"text");
    assert_eq!(open(&sm4_blob, &aes).err(), Some(InvalidCiphertext));
    assert_eq!(open(&aes_blob, &sm4).err(), Some(InvalidCiphertext));
    for at in 0..sm4_blob.len() {
        let mut corrupt = sm4_blob.clone();
        corrupt[at] ^= 1;
        let opened = open(&corrupt, &sm4);
        assert_eq!(opened.err(), Some(InvalidCiphertext), "byte {at}");
    }
}

/// Catches Ed25519ph that signs a 64-byte `DIGEST` directly, although AWS KMS hashes it again.
#[test]
fn ed25519ph_hashes_the_digest() {
    let seed = unhex("833fe62409237b9d62ec77587520911e9a759cec1d19755b7da901b96dca3d42");
    let key = key(KeySpec::EccNistEdwards25519, &seed);
    let prehash = ed25519_dalek::SigningKey::from_bytes(seed[..].try_into().unwrap());
    let hash = <ed25519_dalek::Sha512 as ed25519_dalek::Digest>::new_with_prefix([6; 64]);
    let expected = prehash.sign_prehashed(hash, None).unwrap();
    let signature =
        key.sign(SigningAlgorithm::Ed25519PhSha512, MessageType::Digest, &[6; 64], &CountingEntropy(1.into()));
    assert_eq!(signature.unwrap(), expected.to_bytes());
}

/// Catches secp256k1 signatures that are deterministic or never have a high `s`. An application that relied on either
/// would fail with AWS KMS.
#[test]
fn secp256k1_signatures_differ() {
    let entropy = CountingEntropy(1.into());
    let spec = KeySpec::EccSecgP256k1;
    let key = UsableKey::new(spec, &generate_material(spec, "aws", &entropy).unwrap()).unwrap();
    let algorithm = SigningAlgorithm::EcdsaSha256;
    for (message_type, message) in [(MessageType::Raw, &b"abc"[..]), (MessageType::Digest, &[1; 32])] {
        let mut signatures = std::collections::BTreeSet::new();
        let mut high_s_count = 0;
        for _ in 0..64 {
            let signature = key.sign(algorithm, message_type, message, &entropy).unwrap();
            assert!(key.verify(algorithm, message_type, message, &signature).unwrap());
            let parsed = k256::ecdsa::Signature::from_der(&signature).unwrap();
            high_s_count += usize::from(parsed.normalize_s() != parsed);
            assert!(signatures.insert(signature));
        }
        assert!((1..64).contains(&high_s_count), "{high_s_count}");
    }
}
