//! Wycheproof's vectors that include private or secret keys. These tests mostly use import and the public API.

use keyrum_types::{EncryptionAlgorithm, KeySpec, MacAlgorithm, MessageType, SigningAlgorithm};
use wycheproof::{TestResult, aead, ecdh, keywrap, mac, mldsa_sign, mlkem, rsa_oaep};

use super::super::encoding::{curve_oid, scalar_pkcs8};
use super::super::{KeyOperationError, UsableKey, import_material};
use super::{key, padded, unhex};
use crate::testing::CountingEntropy;

fn imported(spec: KeySpec, bytes: &[u8]) -> UsableKey {
    let material = import_material(spec, "aws", bytes).expect("the vector's key can be imported");
    UsableKey::new(spec, &material).expect("imported material is valid for its spec")
}

/// Catches a wrong shared secret, and the acceptance of a peer key that is on another curve or is not on its curve.
#[test]
fn ecdh_on_nist_curves() {
    use ecdh::TestName::{EcdhSecp256r1, EcdhSecp384r1, EcdhSecp521r1};
    for (name, spec, scalar_bytes) in [
        (EcdhSecp256r1, KeySpec::EccNistP256, 32),
        (EcdhSecp384r1, KeySpec::EccNistP384, 48),
        (EcdhSecp521r1, KeySpec::EccNistP521, 66),
    ] {
        let mut agreed = 0;
        for group in ecdh::TestSet::load(name).unwrap().test_groups {
            for test in group.tests {
                let scalar = padded(&test.private_key, scalar_bytes);
                // Build PKCS#8 for import. It needs the public point, which ends the SubjectPublicKeyInfo and consists
                // of a format byte and two coordinates.
                let key_pair = key(spec, &scalar);
                let spki = key_pair.public_key_der().unwrap();
                let point = &spki[spki.len() - 2 * scalar_bytes - 1..];
                let pkcs8 = scalar_pkcs8(curve_oid(spec).unwrap(), &scalar, point);
                let secret = imported(spec, &pkcs8).agree(&test.public_key);
                match (test.result, secret) {
                    (TestResult::Invalid, secret) => {
                        assert!(secret.is_err(), "{spec} test {}", test.tc_id);
                    }
                    (TestResult::Acceptable, Err(_)) => {}
                    (_, secret) => {
                        let secret = secret.unwrap();
                        assert_eq!(*secret, *test.shared_secret, "{spec} test {}", test.tc_id);
                        agreed += 1;
                    }
                }
            }
        }
        assert!(agreed > 200, "{spec}: {agreed}");
    }
}

/// Catches OAEP that decrypts an invalid ciphertext, or uses the wrong hash or mask function.
#[test]
fn rsa_oaep_decryption() {
    use EncryptionAlgorithm::{RsaesOaepSha1, RsaesOaepSha256};
    use rsa_oaep::TestName;
    let mut tests_run = 0;
    for (name, algorithm, is_kms_algorithm) in [
        (TestName::Rsa2048Sha1Mgf1Sha1, RsaesOaepSha1, true),
        (TestName::Rsa2048Sha256Mgf1Sha256, RsaesOaepSha256, true),
        (TestName::Rsa3072Sha256Mgf1Sha256, RsaesOaepSha256, true),
        (TestName::Rsa4096Sha256Mgf1Sha256, RsaesOaepSha256, true),
        // These ciphertexts are valid only for a mask function that KMS does not use.
        (TestName::Rsa2048Sha256Mgf1Sha1, RsaesOaepSha256, false),
    ] {
        for group in rsa_oaep::TestSet::load(name).unwrap().test_groups {
            let spec = match group.key_size {
                2048 => KeySpec::Rsa2048,
                3072 => KeySpec::Rsa3072,
                _ => KeySpec::Rsa4096,
            };
            let key = imported(spec, &group.pkcs8);
            for test in group.tests {
                let decrypted = key.decrypt(algorithm, &test.ct);
                if is_kms_algorithm && test.result == TestResult::Valid && test.label.is_empty() {
                    assert_eq!(**decrypted.unwrap(), **test.pt, "{name:?} {}", test.tc_id);
                } else {
                    let error = decrypted.err();
                    assert_eq!(error, Some(KeyOperationError::InvalidCiphertext), "{}", test.tc_id);
                }
                tests_run += 1;
            }
        }
    }
    assert!(tests_run > 100, "{tests_run}");
}

/// Catches AES key wrap that unwraps corrupt input.
#[test]
fn aes_key_wrap_with_padding() {
    let set = keywrap::TestSet::load(keywrap::TestName::AesKeyWrapWithPadding).unwrap();
    let mut tests_run = 0;
    for group in set.test_groups {
        if group.key_size != 256 {
            continue;
        }
        for test in group.tests {
            let opened = super::super::rsa::unwrap_padded(&test.key, &test.ct);
            match test.result {
                TestResult::Valid => assert_eq!(**opened.unwrap(), **test.pt, "{}", test.tc_id),
                TestResult::Invalid => assert!(opened.is_none(), "{}", test.tc_id),
                TestResult::Acceptable => {
                    assert!(opened.is_none_or(|opened| **opened == **test.pt));
                }
            }
            tests_run += 1;
        }
    }
    assert!(tests_run > 60, "{tests_run}");
}

/// Catches a wrong MAC, and the acceptance of a truncated or corrupt MAC.
#[test]
fn hmac() {
    use mac::TestName;
    for (name, spec, algorithm) in [
        (TestName::HmacSha224, KeySpec::Hmac224, MacAlgorithm::HmacSha224),
        (TestName::HmacSha256, KeySpec::Hmac256, MacAlgorithm::HmacSha256),
        (TestName::HmacSha384, KeySpec::Hmac384, MacAlgorithm::HmacSha384),
        (TestName::HmacSha512, KeySpec::Hmac512, MacAlgorithm::HmacSha512),
    ] {
        let mut macs_generated = 0;
        for group in mac::TestSet::load(name).unwrap().test_groups {
            let is_full_length = group.tag_size == 8 * algorithm.mac_bytes();
            for test in group.tests {
                if !spec.secret_bytes("aws").unwrap().contains(&test.key.len()) {
                    assert!(import_material(spec, "aws", &test.key).is_err());
                    continue;
                }
                let key = imported(spec, &test.key);
                let valid = is_full_length && test.result == TestResult::Valid;
                let verified = key.verify_mac(algorithm, &test.msg, &test.tag);
                assert_eq!(verified, Ok(valid), "{spec} test {}", test.tc_id);
                if valid {
                    assert_eq!(key.mac(algorithm, &test.msg).unwrap(), **test.tag);
                    macs_generated += 1;
                }
            }
        }
        assert!(macs_generated > 20, "{spec}: {macs_generated}");
    }
}

/// Catches ML-DSA keys that differ from the standard's for the same seed, an external mu (the hash that represents a
/// message) that does not correspond to its message, and signatures from one library that the other rejects.
#[test]
fn ml_dsa_from_seeds() {
    use mldsa_sign::TestName::{MlDsa44SignSeed, MlDsa65SignSeed, MlDsa87SignSeed};
    let algorithm = SigningAlgorithm::MlDsaShake256;
    let entropy = CountingEntropy(1.into());
    for (name, spec) in
        [(MlDsa44SignSeed, KeySpec::MlDsa44), (MlDsa65SignSeed, KeySpec::MlDsa65), (MlDsa87SignSeed, KeySpec::MlDsa87)]
    {
        // Count the signatures that were verified against the raw message, and against mu.
        let (mut raw, mut by_mu) = (0, 0);
        for group in mldsa_sign::TestSet::load(name).unwrap().test_groups {
            let seed = group.privseed.expect("this test set includes seeds");
            let Some(public) = group.pubkey else { continue };
            if seed.len() != 32 {
                continue;
            }
            let key = key(spec, &seed);
            assert!(key.public_key_der().unwrap().ends_with(&public));
            for test in group.tests {
                if test.result != TestResult::Valid {
                    continue;
                }
                let verify = |message_type, message: &[u8], signature: &[u8]| {
                    key.verify(algorithm, message_type, message, signature)
                };
                let has_empty_context = test.ctx.is_none_or(|context| context.is_empty());
                if has_empty_context && let Some(message) = &test.msg {
                    assert_eq!(verify(MessageType::Raw, message, &test.sig), Ok(true));
                    raw += 1;
                }
                let Some(mu) = &test.mu else { continue };
                assert_eq!(verify(MessageType::ExternalMu, mu, &test.sig), Ok(true));
                by_mu += 1;
                // Signing with an external mu is slow, so test only the first few vectors.
                if has_empty_context
                    && by_mu < 4
                    && let Some(message) = &test.msg
                {
                    let our_signature = key.sign(algorithm, MessageType::ExternalMu, mu, &entropy);
                    assert_eq!(verify(MessageType::Raw, message, &our_signature.unwrap()), Ok(true));
                    let our_signature = key.sign(algorithm, MessageType::Raw, message, &entropy);
                    assert_eq!(verify(MessageType::ExternalMu, mu, &our_signature.unwrap()), Ok(true));
                }
            }
        }
        assert!(raw > 40 && by_mu > 40, "{spec}: {raw}, {by_mu}");
    }
}

/// Catches ML-KEM keys that differ from the standard's for the same seed, a wrong shared secret, and the acceptance of
/// a ciphertext of the wrong length.
#[test]
fn ml_kem_from_seeds() {
    use mlkem::TestName;
    for (spec, test_sets) in [
        (KeySpec::MlKem512, [TestName::MlKem512, TestName::MlKem512KeyGenSeed]),
        (KeySpec::MlKem768, [TestName::MlKem768, TestName::MlKem768KeyGenSeed]),
        (KeySpec::MlKem1024, [TestName::MlKem1024, TestName::MlKem1024KeyGenSeed]),
    ] {
        let mut decapsulated = 0;
        for name in test_sets {
            for group in mlkem::TestSet::load(name).unwrap().test_groups {
                for test in group.tests {
                    let seed = test.seed.expect("this test set includes seeds");
                    if seed.len() != 64 {
                        continue;
                    }
                    let key = key(spec, &seed);
                    let public = test.encaps_key.expect("this test set includes public keys");
                    if test.result == TestResult::Valid {
                        assert!(key.public_key_der().unwrap().ends_with(&public));
                    }
                    let Some(ciphertext) = test.ct else { continue };
                    let secret = key.decapsulate(&ciphertext);
                    if Some(ciphertext.len()) != spec.encapsulation_bytes() {
                        assert_eq!(secret.err(), Some(KeyOperationError::InvalidCiphertext));
                    } else if test.result == TestResult::Valid {
                        let expected = test.shared_secret.expect("a valid vector includes the shared secret");
                        assert_eq!(**secret.unwrap(), **expected, "{spec} {}", test.tc_id);
                        decapsulated += 1;
                    }
                }
            }
        }
        assert!(decapsulated > 100, "{spec}: {decapsulated}");
    }
}

/// Catches SM4-GCM that differs from the vectors. Keyrum combines two crates to build this cipher.
#[test]
fn sm4_gcm() {
    let set = aead::TestSet::load(aead::TestName::Sm4Gcm).unwrap();
    let mut tests_run = 0;
    for group in set.test_groups {
        // Keyrum uses only 96-bit nonces and 128-bit tags.
        if (group.nonce_size, group.tag_size) != (96, 128) {
            continue;
        }
        for test in group.tests {
            let sealed = [&test.ct[..], &test.tag[..]].concat();
            let opened = crate::ciphertext::open_sm4(&test.key, &test.nonce, &test.aad, &sealed);
            match test.result {
                TestResult::Valid => assert_eq!(opened.as_ref(), Ok(&test.pt.to_vec())),
                _ => assert!(opened.is_err(), "test {}", test.tc_id),
            }
            tests_run += 1;
        }
    }
    assert!(tests_run > 50, "{tests_run}");
}

/// Catches Ed25519ph that differs from RFC 8032's (section 7.3), which signs the message "abc".
#[test]
fn ed25519ph() {
    let seed = unhex("833fe62409237b9d62ec77587520911e9a759cec1d19755b7da901b96dca3d42");
    let key = super::super::ed25519::Ed25519Key::new(&seed).unwrap();
    let expected = unhex(concat!(
        "98a70222f0b8121aa9d30f813d683f809e462b469c7ff87639499bb94e6dae41",
        "31f85042463c2a355a2003d062adf5aaa10b8c61e636062aaad11c2a26083406",
    ));
    let algorithm = SigningAlgorithm::Ed25519PhSha512;
    let hash = ring::digest::digest(&ring::digest::SHA512, b"abc");
    for (message_type, message) in [(MessageType::Raw, &b"abc"[..]), (MessageType::PreHash, hash.as_ref())] {
        assert_eq!(key.sign(algorithm, message_type, message).unwrap(), expected);
        assert!(key.verify(algorithm, message_type, message, &expected));
    }
    assert!(!key.verify(algorithm, MessageType::Digest, hash.as_ref(), &expected));
    assert!(!key.verify(SigningAlgorithm::Ed25519Sha512, MessageType::Raw, b"abc", &expected));
}
