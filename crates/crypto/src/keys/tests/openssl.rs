//! Cross-checks against OpenSSL, an independent implementation.
//!
//! Most tests verify and decrypt data that `golden/openssl.sh` generated. The test in the opposite direction runs the
//! `openssl` command, and needs OpenSSL 3 to be installed.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use keyrum_types::{EncryptionAlgorithm, KeySpec, MessageType, SigningAlgorithm, WrappingAlgorithm};

use super::super::{UsableKey, import_material};
use super::unhex;
use crate::MaterialSecret;
use crate::testing::CountingEntropy;

/// Returns the named file from `golden/openssl.txt`.
pub(super) fn golden_file(name: &str) -> Vec<u8> {
    let lines = include_str!("../../../golden/openssl.txt").lines();
    let files: BTreeMap<_, _> = lines.filter_map(|line| line.split_once(' ')).collect();
    unhex(files[name])
}

/// Imports the golden file `NAME.pkcs8`.
pub(super) fn material(name: &str, spec: KeySpec) -> MaterialSecret {
    let imported = import_material(spec, "aws-cn", &golden_file(&format!("{name}.pkcs8")));
    imported.expect("openssl's keys can be imported")
}

pub(super) fn key_pair(name: &str, spec: KeySpec) -> UsableKey {
    UsableKey::new(spec, &material(name, spec)).expect("imported material is valid for its spec")
}

pub(super) const RSA: [(&str, KeySpec); 3] =
    [("rsa2048", KeySpec::Rsa2048), ("rsa3072", KeySpec::Rsa3072), ("rsa4096", KeySpec::Rsa4096)];

pub(super) const CURVES: [(&str, KeySpec); 6] = [
    ("p256", KeySpec::EccNistP256),
    ("p384", KeySpec::EccNistP384),
    ("p521", KeySpec::EccNistP521),
    ("p256k1", KeySpec::EccSecgP256k1),
    ("ed25519", KeySpec::EccNistEdwards25519),
    ("sm2", KeySpec::Sm2),
];

const RSA_SIGNATURES: [(&str, SigningAlgorithm); 6] = [
    ("pkcs1-256", SigningAlgorithm::RsassaPkcs1V15Sha256),
    ("pkcs1-384", SigningAlgorithm::RsassaPkcs1V15Sha384),
    ("pkcs1-512", SigningAlgorithm::RsassaPkcs1V15Sha512),
    ("pss-256", SigningAlgorithm::RsassaPssSha256),
    ("pss-384", SigningAlgorithm::RsassaPssSha384),
    ("pss-512", SigningAlgorithm::RsassaPssSha512),
];

fn curve_algorithm(spec: KeySpec) -> SigningAlgorithm {
    // Use the last algorithm, because Ed25519's list starts with Ed25519ph.
    *spec.signing_algorithms().last().unwrap()
}

/// Catches an imported key whose public key differs from OpenSSL's in value or encoding.
#[test]
fn public_keys_are_as_openssl_writes_them() {
    for (name, spec) in RSA.into_iter().chain(CURVES) {
        // OpenSSL and Keyrum also encode SM2 public keys identically.
        let expected = golden_file(&format!("{name}.spki"));
        assert_eq!(key_pair(name, spec).public_key_der().unwrap(), expected, "{name}");
    }
}

/// Catches an OpenSSL signature that does not verify, or that verifies for another message.
#[test]
fn openssl_signatures_verify() {
    let message = golden_file("message");
    let mut cases = Vec::new();
    for (name, spec) in RSA {
        for (suffix, algorithm) in RSA_SIGNATURES {
            cases.push((name, spec, algorithm, format!("{name}-{suffix}.sig")));
        }
    }
    for (name, spec) in CURVES {
        cases.push((name, spec, curve_algorithm(spec), format!("{name}.sig")));
    }
    for (name, spec, algorithm, signature) in cases {
        let (key, signature) = (key_pair(name, spec), golden_file(&signature));
        let verify = |message: &[u8]| key.verify(algorithm, MessageType::Raw, message, &signature);
        assert_eq!(verify(&message), Ok(true), "{name} {algorithm}");
        assert_eq!(verify(b"another message"), Ok(false), "{name} {algorithm}");
    }
}

/// Catches an OAEP or SM2 ciphertext from OpenSSL that does not decrypt.
#[test]
fn openssl_ciphertexts_decrypt() {
    let message = golden_file("message");
    for (name, spec) in RSA {
        for (suffix, algorithm) in
            [("sha1", EncryptionAlgorithm::RsaesOaepSha1), ("sha256", EncryptionAlgorithm::RsaesOaepSha256)]
        {
            let ciphertext = golden_file(&format!("{name}-oaep-{suffix}.enc"));
            let decrypted = key_pair(name, spec).decrypt(algorithm, &ciphertext);
            assert_eq!(*decrypted.unwrap(), message, "{name} {suffix}");
        }
    }
    let decrypted = key_pair("sm2", KeySpec::Sm2).decrypt(EncryptionAlgorithm::Sm2Pke, &golden_file("sm2.enc"));
    assert_eq!(*decrypted.unwrap(), message);
}

/// Catches a shared secret that differs from OpenSSL's.
#[test]
fn shared_secrets_match_openssl() {
    let nist_curves = &CURVES[..3];
    for (name, spec) in nist_curves {
        let agreed = key_pair(name, *spec).agree(&golden_file(&format!("{name}-peer.spki")));
        assert_eq!(*agreed.unwrap(), golden_file(&format!("{name}.shared")), "{name}");
    }
}

/// Catches material that OpenSSL wrapped for import and that does not unwrap.
#[test]
fn material_wrapped_by_openssl_unwraps() {
    let key = key_pair("rsa2048", KeySpec::Rsa2048);
    for (suffix, algorithm) in
        [("sha1", WrappingAlgorithm::RsaAesKeyWrapSha1), ("sha256", WrappingAlgorithm::RsaAesKeyWrapSha256)]
    {
        let wrapped = golden_file(&format!("wrapped-p256-{suffix}"));
        let opened = key.unwrap_import(algorithm, &wrapped).unwrap();
        assert_eq!(*opened, golden_file("p256.pkcs8"), "{suffix}");
        // Test both ends of the RSA-encrypted AES key (256 bytes), and both ends of the wrapped material after it.
        for at in [0, 255, 256, wrapped.len() - 1] {
            let mut corrupt = wrapped.clone();
            corrupt[at] ^= 1;
            assert!(key.unwrap_import(algorithm, &corrupt).is_err(), "byte {at}");
            assert!(key.unwrap_import(algorithm, &wrapped[..at]).is_err());
        }
    }
}

/// Runs `openssl` in a directory, and returns whether it succeeded.
fn openssl(dir: &Path, arguments: &str) -> bool {
    let output = Command::new("openssl")
        .args(arguments.split_whitespace())
        .current_dir(dir)
        .output()
        .expect("the openssl program is installed");
    output.status.success()
}

/// Catches signatures, ciphertexts and private keys that OpenSSL rejects.
#[test]
fn openssl_accepts_our_output() {
    if !keyrum_prerequisites::openssl() {
        return;
    }
    let entropy = CountingEntropy(7.into());
    let dir = std::env::temp_dir().join(format!("keyrum-openssl-{}", std::process::id()));
    fs::create_dir_all(&dir).unwrap();
    let write = |name: &str, bytes: &[u8]| fs::write(dir.join(name), bytes).unwrap();
    let message = golden_file("message");
    write("message", &message);
    // Each case is a key's name and spec, a signing algorithm, and the OpenSSL options for that algorithm.
    let mut cases = Vec::new();
    for (name, spec) in RSA {
        for (suffix, algorithm) in RSA_SIGNATURES {
            let (padding, bits) = suffix.split_once('-').unwrap();
            let options = match padding {
                "pss" => "-pkeyopt rsa_padding_mode:pss -pkeyopt rsa_pss_saltlen:digest",
                _ => "",
            };
            cases.push((name, spec, algorithm, format!("-digest sha{bits} {options}")));
        }
    }
    for (name, spec) in CURVES {
        let options = match spec {
            KeySpec::EccNistP384 => "-digest sha384",
            KeySpec::EccNistP521 => "-digest sha512",
            KeySpec::EccNistEdwards25519 => "",
            KeySpec::Sm2 => "-digest sm3 -pkeyopt distid:1234567812345678",
            _ => "-digest sha256",
        };
        cases.push((name, spec, curve_algorithm(spec), options.to_owned()));
    }
    // OpenSSL verifies each signature, and derives the same public key from each private key.
    for (name, spec, algorithm, options) in cases {
        let key = key_pair(name, spec);
        write("key", key.public_key_der().unwrap());
        let verify = "pkeyutl -verify -pubin -keyform DER -inkey key -rawin -in message -sigfile sig";
        let signature = key.sign(algorithm, MessageType::Raw, &message, &entropy);
        write("sig", &signature.unwrap());
        let accepted = openssl(&dir, &format!("{verify} {options}"));
        assert!(accepted, "{name} {algorithm}");
        write("sig", b"no signature");
        assert!(!openssl(&dir, &format!("{verify} {options}")), "{name}");

        write("private", &key.private_key_der().unwrap());
        let public = "pkey -inform DER -in private -pubout -outform DER -out public";
        assert!(openssl(&dir, public), "{name}");
        assert_eq!(fs::read(dir.join("public")).unwrap(), key.public_key_der().unwrap());
    }
    // OpenSSL decrypts each kind of ciphertext.
    for (name, spec) in RSA {
        for (hash, algorithm) in
            [("sha1", EncryptionAlgorithm::RsaesOaepSha1), ("sha256", EncryptionAlgorithm::RsaesOaepSha256)]
        {
            let options = format!("-pkeyopt rsa_padding_mode:oaep -pkeyopt rsa_oaep_md:{hash}");
            assert_openssl_decrypts(&dir, &key_pair(name, spec), algorithm, &options);
        }
    }
    assert_openssl_decrypts(&dir, &key_pair("sm2", KeySpec::Sm2), EncryptionAlgorithm::Sm2Pke, "");
    fs::remove_dir_all(&dir).unwrap();
}

fn assert_openssl_decrypts(dir: &Path, key: &UsableKey, algorithm: EncryptionAlgorithm, options: &str) {
    let entropy = CountingEntropy(9.into());
    let ciphertext = key.encrypt(algorithm, b"a plaintext", &entropy).unwrap();
    fs::write(dir.join("private"), &*key.private_key_der().unwrap()).unwrap();
    fs::write(dir.join("enc"), ciphertext).unwrap();
    let decrypt = "pkeyutl -decrypt -keyform DER -inkey private -in enc -out plain";
    assert!(openssl(dir, &format!("{decrypt} {options}")), "{algorithm}");
    assert_eq!(fs::read(dir.join("plain")).unwrap(), b"a plaintext");
}
