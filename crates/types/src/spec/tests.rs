//! Tests of the key spec table.

use super::*;

/// Catches a key usage without algorithms, and algorithms without the matching usage. KeyMetadata shows exactly one
/// list of algorithms, which the usage selects.
#[test]
fn each_usage_has_its_algorithms_and_nothing_else() {
    for &spec in KeySpec::ALL {
        for &usage in KeyUsage::ALL {
            let has_algorithms = match usage {
                KeyUsage::EncryptDecrypt => !spec.encryption_algorithms().is_empty(),
                KeyUsage::SignVerify => !spec.signing_algorithms().is_empty(),
                KeyUsage::GenerateVerifyMac => !spec.mac_algorithms().is_empty(),
                KeyUsage::KeyAgreement => !spec.key_agreement_algorithms().is_empty(),
                KeyUsage::EncapsulateDecapsulate => !spec.encapsulation_algorithms().is_empty(),
            };
            assert_eq!(has_algorithms, spec.usages().contains(&usage), "{spec} {usage}");
        }
    }
}

/// Catches an algorithm that no key spec supports.
#[test]
fn every_algorithm_has_a_key_spec() {
    let any_spec = |has: &dyn Fn(KeySpec) -> bool| KeySpec::ALL.iter().any(|&spec| has(spec));
    for algorithm in SigningAlgorithm::ALL {
        assert!(any_spec(&|spec| spec.signing_algorithms().contains(algorithm)));
    }
    for algorithm in EncryptionAlgorithm::ALL {
        assert!(any_spec(&|spec| spec.encryption_algorithms().contains(algorithm)));
    }
    for algorithm in MacAlgorithm::ALL {
        assert!(any_spec(&|spec| spec.mac_algorithms().contains(algorithm)));
    }
}

/// Catches a plaintext limit that differs from that of AWS KMS.
#[test]
fn plaintexts_have_the_published_limits() {
    use EncryptionAlgorithm::{RsaesOaepSha1, RsaesOaepSha256, Sm2Pke};
    let limit = |spec: KeySpec, algorithm| spec.plaintext_bytes_max(algorithm);
    for (spec, sha1_bytes_max, sha256_bytes_max) in
        [(KeySpec::Rsa2048, 214, 190), (KeySpec::Rsa3072, 342, 318), (KeySpec::Rsa4096, 470, 446)]
    {
        assert_eq!(limit(spec, RsaesOaepSha1), Some(sha1_bytes_max));
        assert_eq!(limit(spec, RsaesOaepSha256), Some(sha256_bytes_max));
        assert_eq!(limit(spec, Sm2Pke), None);
    }
    assert_eq!(limit(KeySpec::Sm2, Sm2Pke), Some(1024));
}

/// Catches a combination of wrapping algorithm and specs that AWS KMS rejects but Keyrum accepts, and the reverse.
#[test]
fn wrapping_follows_the_published_table() {
    use WrappingAlgorithm::{
        RsaAesKeyWrapSha1, RsaAesKeyWrapSha256, RsaesOaepSha1, RsaesOaepSha256, RsaesPkcs1V15, Sm2Pke,
    };
    use WrappingKeySpec::{Rsa2048, Rsa3072, Rsa4096, Sm2};
    // Columns: the algorithm, the wrapping key's spec, the imported material's spec, the partition, and whether the
    // combination is allowed.
    for (algorithm, wrapping, material, partition, expected) in [
        (RsaesOaepSha256, Rsa2048, KeySpec::SymmetricDefault, "aws", true),
        (RsaAesKeyWrapSha256, Rsa2048, KeySpec::SymmetricDefault, "aws", false),
        (RsaesOaepSha1, Rsa2048, KeySpec::EccNistP521, "aws", false),
        (RsaesOaepSha1, Rsa3072, KeySpec::EccNistP521, "aws", true),
        (RsaesOaepSha256, Rsa4096, KeySpec::Rsa2048, "aws", false),
        (RsaAesKeyWrapSha1, Rsa4096, KeySpec::Rsa2048, "aws", true),
        (RsaAesKeyWrapSha1, Rsa4096, KeySpec::Rsa2048, "aws-cn", false),
        (Sm2Pke, Sm2, KeySpec::Rsa2048, "aws-cn", true),
        (Sm2Pke, Sm2, KeySpec::Sm2, "aws", false),
        (Sm2Pke, Rsa2048, KeySpec::Sm2, "aws-cn", false),
        (RsaesOaepSha1, Sm2, KeySpec::Sm2, "aws-cn", false),
        (RsaesOaepSha256, Rsa4096, KeySpec::MlDsa44, "aws", false),
        (RsaesPkcs1V15, Rsa2048, KeySpec::SymmetricDefault, "aws", false),
    ] {
        assert_eq!(
            algorithm.can_wrap(wrapping, material, partition),
            expected,
            "{algorithm} {wrapping} {material} {partition}"
        );
    }
}
