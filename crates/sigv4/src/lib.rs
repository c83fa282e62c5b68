//! The parts of AWS Signature Version 4 that signing and verification have in common: the canonical request, the string
//! to sign, and the signing key. Source: AWS IAM User Guide, "AWS Signature Version 4 for API requests".

mod canonical;
pub mod date;
mod signing_key;

pub use canonical::{
    CanonicalRequest, InvalidSignedHeaders, SIGNATURE_PARAMETER, SignedHeaders, canonical_path, percent_encode,
    url_decode,
};
use ring::digest;
pub use signing_key::{SigningKey, SigningKeyCache, derive_signing_key};

/// The name of the only supported signing algorithm.
pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// Appends the string to sign to `out`. `canonical_hash` is the SHA-256 hash of the canonical request. Source: AWS IAM
/// User Guide, "Create a signed AWS API request", step 2.
pub fn string_to_sign(timestamp: &date::Timestamp, scope: &str, canonical_hash: &[u8; 32], out: &mut Vec<u8>) {
    let hash = hex(canonical_hash);
    let (name, timestamp) = (ALGORITHM.as_bytes(), timestamp.as_slice());
    for (number, line) in [name, timestamp, scope.as_bytes(), &hash].into_iter().enumerate() {
        if number > 0 {
            out.push(b'\n');
        }
        out.extend_from_slice(line);
    }
}

/// Returns the SHA-256 hash of a body or a canonical request.
pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    let hash = digest::digest(&digest::SHA256, bytes);
    hash.as_ref().try_into().expect("SHA-256 gives 32 bytes")
}

/// Encodes a hash as lower-case hex digits.
pub fn hex(bytes: &[u8; 32]) -> [u8; 64] {
    let mut out = [0; 64];
    base16ct::lower::encode(bytes, &mut out).expect("there are two digits for each byte");
    out
}

/// Decodes a hash, or returns `None` unless the input is exactly 64 lower-case hex digits.
pub fn unhex(digits: &[u8]) -> Option<[u8; 32]> {
    keyrum_types::from_hex(digits)
}
