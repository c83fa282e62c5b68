//! Session tokens, which callers with temporary credentials send with each request.
//!
//! The token holds the session in encrypted form, so no node stores sessions and every node of every Region can verify
//! them. It is encrypted under the cluster's *session key*, which is generated when the first account, user or role is
//! created, and which all Regions share.
//!
//! A token is the base64 encoding of the format (1 byte), the session key version (4, big-endian), a random salt from
//! which the token's key is derived (16), the nonce (12), and the AES-256-GCM ciphertext and tag (16). The associated
//! data is the format and the version. This module does not interpret the plaintext.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_types::Entropy;
use ring::aead::{Aad, NONCE_LEN};
use zeroize::Zeroizing;

use crate::ciphertext::{aes_256_gcm, gcm_nonce};
use crate::kdf::{derive, prf_key};

const FORMAT: u8 = 1;
// The offsets of the fields in a decoded token.
const SALT_AT: usize = 5;
const NONCE_AT: usize = SALT_AT + 16;
const SECRET_AT: usize = NONCE_AT + NONCE_LEN;
const TAG_BYTES: usize = 16;

/// The maximum length of a token, in characters. It is far above the length of the largest session that STS allows.
const TOKEN_CHARS_MAX: usize = 64 << 10;

/// The length of a session key.
pub const SESSION_KEY_BYTES: usize = 32;

/// One version of the key that encrypts session tokens. All Regions share it.
pub struct SessionTokenKey {
    version: u32,
    secret: Zeroizing<[u8; SESSION_KEY_BYTES]>,
}

impl SessionTokenKey {
    /// Generates the bytes of a new session key.
    pub fn generate(entropy: &dyn Entropy) -> Zeroizing<[u8; SESSION_KEY_BYTES]> {
        let mut secret = Zeroizing::new([0; SESSION_KEY_BYTES]);
        entropy.fill(secret.as_mut_slice());
        secret
    }

    /// Creates a key from its version and bytes, or returns `None` if `secret` has the wrong length.
    pub fn new(version: u32, secret: &[u8]) -> Option<Self> {
        let secret = Zeroizing::new(secret.try_into().ok()?);
        Some(Self { version, secret })
    }

    /// Returns the key's version.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Encrypts `content` into a token.
    pub fn seal(&self, content: &[u8], entropy: &dyn Entropy) -> String {
        let mut token = vec![0; SECRET_AT];
        token[0] = FORMAT;
        token[1..SALT_AT].copy_from_slice(&self.version.to_be_bytes());
        entropy.fill(&mut token[SALT_AT..]);
        let key = self.token_key(&token[SALT_AT..NONCE_AT]);
        let nonce = gcm_nonce(&token[NONCE_AT..SECRET_AT]);
        let aad = Aad::from(token[..SALT_AT].to_vec());
        // Reserve the final size before adding the secret, so that no reallocation leaves a copy in memory.
        token.reserve_exact(content.len() + TAG_BYTES);
        token.extend_from_slice(content);
        let tag = aes_256_gcm(key.as_slice())
            .seal_in_place_separate_tag(nonce, aad, &mut token[SECRET_AT..])
            .expect("AES-GCM accepts any plaintext under 64 GiB");
        token.extend_from_slice(tag.as_ref());
        STANDARD.encode(token)
    }

    /// Decrypts a token, or returns `None` if it was not created with this key.
    pub fn open(&self, token: &str) -> Option<Zeroizing<Vec<u8>>> {
        let bytes = decode(token)?;
        let (header, sealed) = bytes.split_at_checked(SECRET_AT)?;
        if version_of(header) != Some(self.version) {
            return None;
        }
        let key = self.token_key(&header[SALT_AT..NONCE_AT]);
        let nonce = gcm_nonce(&header[NONCE_AT..]);
        let aad = Aad::from(&header[..SALT_AT]);
        let mut opened = Zeroizing::new(sealed.to_vec());
        let length = aes_256_gcm(key.as_slice()).open_in_place(nonce, aad, opened.as_mut_slice()).ok()?.len();
        opened.truncate(length);
        Some(opened)
    }

    fn token_key(&self, salt: &[u8]) -> Zeroizing<[u8; 32]> {
        let secret = prf_key(self.secret.as_slice());
        derive(&secret, "keyrum session tokens 1", &[salt])
    }
}

/// Returns the session key version in a token's header, without verifying the token. Returns `None` if the token is
/// malformed.
pub fn session_key_version(token: &str) -> Option<u32> {
    version_of(&decode(token)?)
}

fn decode(token: &str) -> Option<Vec<u8>> {
    if token.len() > TOKEN_CHARS_MAX {
        return None;
    }
    STANDARD.decode(token).ok()
}

fn version_of(header: &[u8]) -> Option<u32> {
    let (format, rest) = header.split_first()?;
    let (version, _) = rest.split_first_chunk::<4>()?;
    (*format == FORMAT).then(|| u32::from_be_bytes(*version))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::CountingEntropy;

    /// Catches a token that decrypts under another key or version or after modification, a token that reveals its
    /// content, and two identical tokens.
    #[test]
    fn tokens_decrypt_only_under_their_own_key() {
        let entropy = CountingEntropy(1.into());
        let secret = SessionTokenKey::generate(&entropy);
        let key = SessionTokenKey::new(2, secret.as_slice()).unwrap();
        let token = key.seal(b"a session", &entropy);
        assert_eq!(session_key_version(&token), Some(2));
        assert_eq!(**key.open(&token).unwrap(), *b"a session");
        assert_ne!(key.seal(b"a session", &entropy), token);
        let bytes = STANDARD.decode(&token).unwrap();
        assert!(!bytes.windows(9).any(|part| part == b"a session"));

        let other = SessionTokenKey::generate(&entropy);
        let other = SessionTokenKey::new(2, other.as_slice()).unwrap();
        let later = SessionTokenKey::new(3, secret.as_slice()).unwrap();
        assert!(other.open(&token).is_none() && later.open(&token).is_none());
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(key.open(&STANDARD.encode(changed)).is_none(), "byte {at}");
            assert!(key.open(&STANDARD.encode(&bytes[..at])).is_none());
        }
        for bad in ["", "é", "AAAA", &"A".repeat(TOKEN_CHARS_MAX + 4)] {
            assert!(key.open(bad).is_none() && session_key_version(bad).is_none());
        }
        assert!(SessionTokenKey::new(1, &[0; 31]).is_none());
    }
}
