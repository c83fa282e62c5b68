//! The client's side of ImportKeyMaterial: wrapping key material, and sample material.

use aws_lc_rs::key_wrap::{AES_256, AesKek, KeyWrapPadded};
use aws_lc_rs::rsa::{OAEP_SHA1_MGF1SHA1, OAEP_SHA256_MGF1SHA256, OaepPublicEncryptingKey, PublicEncryptingKey};

/// Wraps key material for import with one of the API's RSA wrapping algorithms. `public` is a DER-encoded
/// SubjectPublicKeyInfo.
pub fn wrap(algorithm: &str, public: &[u8], material: &[u8]) -> Vec<u8> {
    let public = PublicEncryptingKey::from_der(public).expect("the wrapping key is an RSA public key");
    let public = OaepPublicEncryptingKey::new(public).expect("an RSA key supports OAEP");
    let hash = if algorithm.ends_with("SHA_1") { &OAEP_SHA1_MGF1SHA1 } else { &OAEP_SHA256_MGF1SHA256 };
    let oaep = |bytes: &[u8]| {
        let mut out = vec![0; public.ciphertext_size()];
        public.encrypt(hash, bytes, &mut out, None).expect("the plaintext fits the RSA key");
        out
    };
    if algorithm.starts_with("RSAES_OAEP") {
        return oaep(material);
    }
    // With RSA_AES_KEY_WRAP, an AES key wraps the material, and RSA encrypts only that key.
    let aes_key = [7_u8; 32];
    let overhead_bytes_max = 16;
    let mut wrapped = vec![0; material.len() + overhead_bytes_max];
    let kek = AesKek::new(&AES_256, &aes_key).expect("the key has 256 bits");
    let length = kek.wrap_with_padding(material, &mut wrapped).expect("the buffer has space for the padding").len();
    wrapped.truncate(length);
    [oaep(&aes_key), wrapped].concat()
}

/// Returns a fixture that OpenSSL generated (`crates/crypto/golden/openssl.sh`), such as a key pair.
pub fn openssl_fixture(name: &str) -> Vec<u8> {
    let text = include_str!("../../crates/crypto/golden/openssl.txt");
    let mut files = text.lines().filter_map(|line| line.split_once(' '));
    let (_, hex) = files.find(|(file, _)| *file == name).expect("the fixture exists");
    let digits = (0..hex.len()).step_by(2);
    digits.map(|offset| u8::from_str_radix(&hex[offset..offset + 2], 16).expect("fixtures are hexadecimal")).collect()
}
