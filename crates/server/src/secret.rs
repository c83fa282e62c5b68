//! What a request must show.

/// Kept and compared as its SHA-256, all of it every time, so that the time a comparison takes tells nothing.
pub struct Secret(ring::digest::Digest);

impl Secret {
    /// White space around it, such as a file's last line end, does not count.
    pub fn new(secret: &str) -> Self {
        Self(digest(secret.trim().as_bytes()))
    }

    /// Returns whether a request presents this secret.
    pub fn is(&self, shown: &[u8]) -> bool {
        let shown = digest(shown);
        let pairs = shown.as_ref().iter().zip(self.0.as_ref());
        pairs.fold(0, |differences, (shown, own)| differences | (shown ^ own)) == 0
    }
}

fn digest(bytes: &[u8]) -> ring::digest::Digest {
    ring::digest::digest(&ring::digest::SHA256, bytes)
}
