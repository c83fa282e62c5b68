//! Opaque tokens that Keyrum gives to callers and later receives back, such as pagination markers and grant tokens. A
//! token is text, is authenticated but not encrypted, and is valid only for the purpose that it was issued for.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::{digest, hmac};

/// The length of the authentication tag that precedes the payload: half of the HMAC-SHA-256 output.
const TAG_BYTES: usize = 16;

/// The key that issues and verifies tokens. It comes from
/// [`DomainKeyring::token_key`](crate::DomainKeyring::token_key), so all nodes of a Region accept each other's tokens.
pub struct TokenKey(pub(crate) hmac::Key);

impl TokenKey {
    /// Returns a token that carries `payload`, which anyone can read. `purpose` lists the operation and all other
    /// values that must be the same when the token is used.
    pub fn issue(&self, purpose: &[&[u8]], payload: &[u8]) -> String {
        let tag = self.tag(purpose, payload);
        URL_SAFE_NO_PAD.encode([&tag.as_ref()[..TAG_BYTES], payload].concat())
    }

    /// Returns a token's payload, or `None` unless this key issued the token for the same purpose.
    pub fn open(&self, purpose: &[&[u8]], token: &str) -> Option<Vec<u8>> {
        let bytes = URL_SAFE_NO_PAD.decode(token).ok()?;
        let (tag, payload) = bytes.split_at_checked(TAG_BYTES)?;
        let expected = self.tag(purpose, payload);
        verify_slices_are_equal(tag, &expected.as_ref()[..TAG_BYTES]).ok()?;
        Some(payload.to_vec())
    }

    fn tag(&self, purpose: &[&[u8]], payload: &[u8]) -> hmac::Tag {
        let mut mac = hmac::Context::with_key(&self.0);
        for part in purpose.iter().chain([&payload]) {
            mac.update(&(part.len() as u64).to_be_bytes());
            mac.update(part);
        }
        mac.sign()
    }
}

/// Returns the SHA-256 hash of `purpose` and `parts`, each with a length prefix. The hash is unkeyed, so it hides only
/// parts that cannot be guessed.
pub fn hash_parts<'p>(purpose: &'p str, parts: impl Iterator<Item = &'p [u8]>) -> [u8; 32] {
    let mut hash = digest::Context::new(&digest::SHA256);
    for part in [purpose.as_bytes()].into_iter().chain(parts) {
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    let mut output = [0; 32];
    output.copy_from_slice(hash.finish().as_ref());
    output
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kdf::prf_key;

    /// Catches a token that is accepted for another purpose, under another key, or after modification or truncation.
    #[test]
    fn tokens_are_valid_only_for_their_purpose() {
        let key = TokenKey(prf_key(b"one"));
        let token = key.issue(&[b"ListKeys", b"account"], b"payload");
        let open = |purpose: &[&[u8]], token: &str| key.open(purpose, token);
        assert_eq!(open(&[b"ListKeys", b"account"], &token), Some(b"payload".to_vec()));
        assert_eq!(open(&[b"ListKeysa", b"ccount"], &token), None);
        assert_eq!(open(&[b"ListAliases", b"account"], &token), None);
        assert_eq!(open(&[b"ListKeys"], &token), None);
        assert_eq!(TokenKey(prf_key(b"two")).open(&[b"ListKeys", b"account"], &token), None);
        for bad in ["", "AAAA", "é", &token[1..], &token[..token.len() - 1]] {
            assert_eq!(open(&[b"ListKeys", b"account"], bad), None, "{bad}");
        }
    }
}
