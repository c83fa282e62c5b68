//! Tests of asymmetric and HMAC keys. They use the crate's public API whenever the private key is available.

mod import;
mod openssl;
mod operations;
mod public_vectors;
mod secret_vectors;
mod sm2_vectors;

use keyrum_types::KeySpec;

use super::UsableKey;
use crate::MaterialSecret;

/// Parses material in its canonical encoding.
fn key(spec: KeySpec, bytes: &[u8]) -> UsableKey {
    let secret = MaterialSecret::from_slice(bytes).expect("the test material has a permitted length");
    UsableKey::new(spec, &secret).expect("the test material is valid for the spec")
}

/// Adjusts the leading zeros of a big-endian integer so that it has `length` bytes.
fn padded(bytes: &[u8], length: usize) -> Vec<u8> {
    let zeros = bytes.iter().take_while(|&&byte| byte == 0).count();
    let digits = &bytes[zeros..];
    [vec![0; length - digits.len()], digits.to_vec()].concat()
}

fn unhex(text: &str) -> Vec<u8> {
    let digit = |b: u8| (b as char).to_digit(16).expect("test vectors contain only hex digits") as u8;
    let text: Vec<u8> = text.bytes().filter(|b| !b.is_ascii_whitespace()).collect();
    text.chunks(2).map(|pair| digit(pair[0]) << 4 | digit(pair[1])).collect()
}
