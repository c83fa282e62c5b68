//! Identifies the files that a command has read, for its report.
//!
//! A reader hashes the bytes that it parses. Reading a file again would miss a pipe, and could hash a later version.

use std::collections::BTreeMap;
use std::path::Path;

/// The SHA-256 of each file, in hexadecimal, by its path.
pub type Digests = BTreeMap<String, String>;

/// Returns the SHA-256 of some bytes, in hexadecimal.
pub fn sha256_hex(bytes: &[u8]) -> String {
    keyrum_types::hex(&keyrum_sigv4::sha256(bytes))
}

/// Records the contents of a file.
pub fn record(digests: &mut Digests, file: &Path, bytes: &[u8]) {
    digests.insert(file.display().to_string(), sha256_hex(bytes));
}
