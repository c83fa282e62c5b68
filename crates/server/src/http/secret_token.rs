//! Compares bearer tokens in constant time.

/// A token that requests must present. Only its SHA-256 hash is stored, and every comparison checks all bytes, so
/// timing reveals nothing.
pub struct SecretToken(ring::digest::Digest);

impl SecretToken {
    /// Hashes a token. Whitespace around it, such as a file's final newline, is ignored.
    pub fn new(secret: &str) -> Self {
        Self(digest(secret.trim().as_bytes()))
    }

    /// Returns whether `presented` equals this token.
    pub fn matches(&self, presented: &[u8]) -> bool {
        let presented = digest(presented);
        let pairs = presented.as_ref().iter().zip(self.0.as_ref());
        pairs.fold(0, |differences, (presented, own)| differences | (presented ^ own)) == 0
    }
}

fn digest(bytes: &[u8]) -> ring::digest::Digest {
    ring::digest::digest(&ring::digest::SHA256, bytes)
}
