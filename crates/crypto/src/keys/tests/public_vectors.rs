//! Wycheproof's signature verification vectors. They include only public keys, so these tests call the internal
//! verification code directly.

use keyrum_types::{KeySpec, MessageType, SigningAlgorithm};
use wycheproof::{TestResult, ecdsa, eddsa, mldsa_verify, rsa_pkcs1_verify, rsa_pss_verify};

use super::super::ecc::EccPublicKey;
use super::super::rsa::RsaPublicKey;
use super::super::{ed25519, ml_dsa, secp256k1};

/// Catches ECDSA on a NIST curve that accepts an invalid signature or rejects a valid one.
#[test]
fn ecdsa_on_nist_curves() {
    use ecdsa::TestName::{EcdsaSecp256r1Sha256, EcdsaSecp384r1Sha384, EcdsaSecp521r1Sha512};
    for (name, spec) in [
        (EcdsaSecp256r1Sha256, KeySpec::EccNistP256),
        (EcdsaSecp384r1Sha384, KeySpec::EccNistP384),
        (EcdsaSecp521r1Sha512, KeySpec::EccNistP521),
    ] {
        let mut tests_run = 0;
        for group in ecdsa::TestSet::load(name).unwrap().test_groups {
            let key = EccPublicKey::new(spec, &group.der).unwrap();
            for test in group.tests {
                let verified = key.verify(MessageType::Raw, &test.msg, &test.sig);
                let valid = test.result == TestResult::Valid;
                assert_eq!(verified, valid, "{spec} test {}", test.tc_id);
                tests_run += 1;
            }
        }
        assert!(tests_run > 300, "{spec}: {tests_run}");
    }
}

/// Catches ECDSA on secp256k1 that accepts an invalid signature, or rejects a valid one with a high `s`, which only
/// Bitcoin's rules forbid.
#[test]
fn ecdsa_on_secp256k1() {
    let set = ecdsa::TestSet::load(ecdsa::TestName::EcdsaSecp256k1Sha256).unwrap();
    let mut tests_run = 0;
    for group in set.test_groups {
        let key = k256::ecdsa::VerifyingKey::from_sec1_bytes(&group.key.key).unwrap();
        for test in group.tests {
            let verified = secp256k1::verify(&key, MessageType::Raw, &test.msg, &test.sig);
            let valid = test.result == TestResult::Valid;
            assert_eq!(verified, valid, "test {} {}", test.tc_id, test.comment);
            tests_run += 1;
        }
    }
    assert!(tests_run > 300, "{tests_run}");
}

/// Catches Ed25519 that accepts an invalid signature, such as one with an out-of-range scalar.
#[test]
fn eddsa_on_edwards25519() {
    let set = eddsa::TestSet::load(eddsa::TestName::Ed25519).unwrap();
    let mut tests_run = 0;
    for group in set.test_groups {
        let key = ed25519::parse_public_key(&group.der).unwrap();
        for test in group.tests {
            let verified = key.verify_sig(&test.msg, &test.sig).is_ok();
            let valid = test.result == TestResult::Valid;
            assert_eq!(verified, valid, "test {}", test.tc_id);
            tests_run += 1;
        }
    }
    assert!(tests_run > 100, "{tests_run}");
}

fn rsa_spec(bits: usize) -> KeySpec {
    match bits {
        2048 => KeySpec::Rsa2048,
        3072 => KeySpec::Rsa3072,
        4096 => KeySpec::Rsa4096,
        _ => panic!("{bits} bits"),
    }
}

/// Catches PKCS#1 v1.5 verification that is lenient about the padding.
#[test]
fn rsa_pkcs1() {
    use SigningAlgorithm::{RsassaPkcs1V15Sha256, RsassaPkcs1V15Sha384, RsassaPkcs1V15Sha512};
    use rsa_pkcs1_verify::TestName;
    let mut tests_run = 0;
    for (name, algorithm) in [
        (TestName::Rsa2048Sha256, RsassaPkcs1V15Sha256),
        (TestName::Rsa2048Sha384, RsassaPkcs1V15Sha384),
        (TestName::Rsa2048Sha512, RsassaPkcs1V15Sha512),
        (TestName::Rsa3072Sha256, RsassaPkcs1V15Sha256),
        (TestName::Rsa3072Sha384, RsassaPkcs1V15Sha384),
        (TestName::Rsa3072Sha512, RsassaPkcs1V15Sha512),
        (TestName::Rsa4096Sha256, RsassaPkcs1V15Sha256),
        (TestName::Rsa4096Sha384, RsassaPkcs1V15Sha384),
        (TestName::Rsa4096Sha512, RsassaPkcs1V15Sha512),
    ] {
        for group in rsa_pkcs1_verify::TestSet::load(name).unwrap().test_groups {
            let key = RsaPublicKey::new(rsa_spec(group.key_size), &group.der).unwrap();
            for test in group.tests {
                let verified = key.verify(algorithm, MessageType::Raw, &test.msg, &test.sig);
                let verified = verified.unwrap();
                // "Acceptable" vectors omit the hash's parameters, and an implementation may accept or reject them.
                if test.result != TestResult::Acceptable {
                    let valid = test.result == TestResult::Valid;
                    assert_eq!(verified, valid, "{name:?} test {}", test.tc_id);
                }
                tests_run += 1;
            }
        }
    }
    assert!(tests_run > 1500, "{tests_run}");
}

/// Catches PSS verification with the wrong hash, mask function or salt length.
#[test]
fn rsa_pss() {
    use rsa_pss_verify::TestName;
    let sha256 = SigningAlgorithm::RsassaPssSha256;
    let sha384 = SigningAlgorithm::RsassaPssSha384;
    let sha512 = SigningAlgorithm::RsassaPssSha512;
    let mut tests_run = 0;
    for (name, algorithm, is_kms_algorithm) in [
        (TestName::RsaPss2048Sha256Mgf1SaltLen32, sha256, true),
        (TestName::RsaPss2048Sha384Mgf1SaltLen48, sha384, true),
        (TestName::RsaPss3072Sha256Mgf1SaltLen32, sha256, true),
        (TestName::RsaPss4096Sha256Mgf1SaltLen32, sha256, true),
        (TestName::RsaPss4096Sha384Mgf1SaltLen48, sha384, true),
        (TestName::RsaPss4096Sha512Mgf1SaltLen64, sha512, true),
        // These signatures are valid only for parameters that KMS does not use.
        (TestName::RsaPss2048Sha256Mgf1SaltLen0, sha256, false),
        (TestName::RsaPss2048Sha256Mgf1Sha1_20, sha256, false),
        (TestName::RsaPss4096Sha512Mgf1SaltLen32, sha512, false),
    ] {
        for group in rsa_pss_verify::TestSet::load(name).unwrap().test_groups {
            let key = RsaPublicKey::new(rsa_spec(group.key_size), &group.der).unwrap();
            for test in group.tests {
                let verified = key.verify(algorithm, MessageType::Raw, &test.msg, &test.sig);
                let valid = test.result == TestResult::Valid;
                // A signature that is invalid for other parameters may be valid for ours.
                if is_kms_algorithm || valid {
                    let expected = is_kms_algorithm && valid;
                    assert_eq!(verified.unwrap(), expected, "{name:?} test {}", test.tc_id);
                }
                tests_run += 1;
            }
        }
    }
    assert!(tests_run > 600, "{tests_run}");
}

/// Catches ML-DSA verification that accepts an invalid signature. The library uses an empty context, as the KMS API
/// does, so vectors with another context must not verify.
#[test]
fn ml_dsa_verification() {
    use mldsa_verify::TestName::{MlDsa44Verify, MlDsa65Verify, MlDsa87Verify};
    for (name, spec) in
        [(MlDsa44Verify, KeySpec::MlDsa44), (MlDsa65Verify, KeySpec::MlDsa65), (MlDsa87Verify, KeySpec::MlDsa87)]
    {
        let mut tests_run = 0;
        for group in mldsa_verify::TestSet::load(name).unwrap().test_groups {
            let key = ml_dsa::parse_public_key(spec, &group.pubkey);
            for test in group.tests {
                let verified = key.as_ref().is_some_and(|key| key.verify_sig(&test.msg, &test.sig).is_ok());
                let has_empty_context = test.ctx.is_none_or(|context| context.is_empty());
                let valid = has_empty_context && test.result == TestResult::Valid;
                assert_eq!(verified, valid, "{spec} test {}", test.tc_id);
                tests_run += 1;
            }
        }
        assert!(tests_run > 100, "{spec}: {tests_run}");
    }
}
