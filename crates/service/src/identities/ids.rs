//! Ids of access keys, users and roles, as they are drawn.

use keyrum_types::Entropy;
use twox_hash::XxHash3_128;

const ALPHABET: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

/// Characters of a unique id behind its prefix.
const UNIQUE_ID_DRAWN: usize = 17;

/// Of an access key's id: 55 random bits, and 25 that follow from them.
const ACCESS_KEY_ID_DRAWN: usize = 11;
const ACCESS_KEY_ID_MARKED: usize = 5;

/// A new id of a user or role: the prefix and random characters.
pub(super) fn draw_unique_id(prefix: &str, entropy: &dyn Entropy) -> String {
    draw(prefix, UNIQUE_ID_DRAWN, entropy)
}

/// A new id of an access key. Its last characters follow from the others, so that it is known as such when nobody
/// has it any more: no state remembers access keys that were deleted.
pub(crate) fn draw_access_key_id(prefix: &str, entropy: &dyn Entropy) -> String {
    let mut id = draw(prefix, ACCESS_KEY_ID_DRAWN, entropy);
    id.push_str(&mark(&id));
    id
}

/// Whether an access key's id was drawn by a cluster, this one or another: whoever shows it was somebody there, and
/// is no stranger. Of other ids, one in 33 million looks so.
pub fn is_drawn_access_key_id(id: &str) -> bool {
    let marked = id.len().checked_sub(ACCESS_KEY_ID_MARKED);
    let parts = marked.and_then(|at| id.split_at_checked(at));
    parts.is_some_and(|(drawn, end)| {
        drawn.len() == 4 + ACCESS_KEY_ID_DRAWN && (id.starts_with('A') && end == mark(drawn))
    })
}

fn mark(drawn: &str) -> String {
    let hash = XxHash3_128::oneshot(drawn.as_bytes()).to_le_bytes();
    characters(&hash[..ACCESS_KEY_ID_MARKED]).collect()
}

fn draw(prefix: &str, drawn: usize, entropy: &dyn Entropy) -> String {
    let mut bytes = vec![0; drawn];
    entropy.fill(&mut bytes);
    prefix.chars().chain(characters(&bytes)).collect()
}

/// Five bits of each byte as a character of `A-Z2-7`.
pub(super) fn characters(bytes: &[u8]) -> impl Iterator<Item = char> {
    let character = |byte: &u8| char::from(ALPHABET[usize::from(byte % 32)]);
    bytes.iter().map(character)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestRegion;

    /// Catches an id of a deleted access key that is taken for a stranger's, a stranger's that is refused, and a
    /// change of the mark: released programs have drawn ids with it.
    #[test]
    fn drawn_ids_are_known_for_good() {
        let entropy = TestRegion::new().entropy;
        for prefix in ["AKIA", "ASIA"] {
            let id = draw_access_key_id(prefix, &entropy);
            assert!(id.len() == 20 && is_drawn_access_key_id(&id), "{id}");
            let other = id.replace(&id[8..9], if &id[8..9] == "A" { "B" } else { "A" });
            assert!(!is_drawn_access_key_id(&other), "{other}");
        }
        assert!(is_drawn_access_key_id(KNOWN));
        for stranger in [
            "",
            "test",
            "111122223333",
            "AKIAIOSFODNN7EXAMPLE",
            "\u{e9}\u{e9}\u{e9}",
        ] {
            assert!(!is_drawn_access_key_id(stranger), "{stranger}");
        }
    }

    const KNOWN: &str = "AKIANGVXAEEMQC5GETEG";
}
