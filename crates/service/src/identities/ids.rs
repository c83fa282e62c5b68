//! Generates the IDs of access keys, users and roles.
//!
//! A cluster with `credentials = "any"` accepts access keys that it does not know, but it must still reject deleted
//! ones. Keyrum recognizes its own access key IDs by a checksum in their last five characters. An ID that has a valid
//! checksum but does not exist is treated as deleted. An ID that an operator or another emulator chose has no checksum,
//! so it is recognized only by the tombstone that its deletion leaves.

use keyrum_types::Entropy;
use twox_hash::XxHash3_128;

const ALPHABET: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

/// The number of random characters after the prefix of a unique ID.
const UNIQUE_ID_RANDOM_CHARS: usize = 17;

/// The number of random characters in an access key ID, which carry 55 bits.
const ACCESS_KEY_ID_RANDOM_CHARS: usize = 11;
/// The number of checksum characters in an access key ID, which carry 25 bits.
const ACCESS_KEY_ID_CHECKSUM_CHARS: usize = 5;

/// Generates the unique ID of a user or role: the prefix followed by random characters.
pub(super) fn generate_unique_id(prefix: &str, entropy: &dyn Entropy) -> String {
    random_id(prefix, UNIQUE_ID_RANDOM_CHARS, entropy)
}

/// Generates an access key ID that ends in a checksum, so that it can still be recognized after the key is deleted.
pub(crate) fn generate_access_key_id(prefix: &str, entropy: &dyn Entropy) -> String {
    let mut id = random_id(prefix, ACCESS_KEY_ID_RANDOM_CHARS, entropy);
    id.push_str(&checksum(&id));
    id
}

/// Returns whether this or another Keyrum cluster generated an access key ID, and so whether it once belonged to a
/// declared identity.
///
/// One in 33 million other IDs has a valid checksum by chance.
pub(super) fn is_generated_access_key_id(id: &str) -> bool {
    let checksum_start = id.len().checked_sub(ACCESS_KEY_ID_CHECKSUM_CHARS);
    let halves = checksum_start.and_then(|at| id.split_at_checked(at));
    // The body is a four-letter prefix, such as `AKIA` or `ASIA`, followed by the random characters.
    halves.is_some_and(|(body, end)| {
        body.len() == 4 + ACCESS_KEY_ID_RANDOM_CHARS && (id.starts_with('A') && end == checksum(body))
    })
}

fn checksum(body: &str) -> String {
    let hash = XxHash3_128::oneshot(body.as_bytes()).to_le_bytes();
    base32_chars(&hash[..ACCESS_KEY_ID_CHECKSUM_CHARS]).collect()
}

fn random_id(prefix: &str, length: usize, entropy: &dyn Entropy) -> String {
    let mut bytes = vec![0; length];
    entropy.fill(&mut bytes);
    prefix.chars().chain(base32_chars(&bytes)).collect()
}

/// Encodes five bits of each byte as a character from `A-Z2-7`.
pub(super) fn base32_chars(bytes: &[u8]) -> impl Iterator<Item = char> {
    let character = |byte: &u8| char::from(ALPHABET[usize::from(byte % 32)]);
    bytes.iter().map(character)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestRegion;

    /// Catches a generated ID that is not recognized, a foreign ID that is, and a change to the checksum, which
    /// released binaries have already used.
    #[test]
    fn generated_ids_stay_recognizable() {
        let entropy = TestRegion::new().entropy;
        for prefix in ["AKIA", "ASIA"] {
            let id = generate_access_key_id(prefix, &entropy);
            assert!(id.len() == 20 && is_generated_access_key_id(&id), "{id}");
            let other = id.replace(&id[8..9], if &id[8..9] == "A" { "B" } else { "A" });
            assert!(!is_generated_access_key_id(&other), "{other}");
        }
        assert!(is_generated_access_key_id(RELEASED_ID));
        for foreign in ["", "test", "111122223333", "AKIAIOSFODNN7EXAMPLE", "\u{e9}\u{e9}\u{e9}"] {
            assert!(!is_generated_access_key_id(foreign), "{foreign}");
        }
    }

    /// An access key ID with the checksum that released binaries generate.
    const RELEASED_ID: &str = "AKIANGVXAEEMQC5GETEG";
}
