//! Finds the names that an error message suggests in place of an unknown one.

/// The Jaro similarity, from 0 to 1, above which the closest name is suggested.
const SIMILARITY_MIN: f64 = 0.8;

/// A shorter name is one edit away from, or part of, too many unrelated names.
const DISTINCTIVE_BYTES_MIN: usize = 4;

/// Returns the known names that `name` most likely stands for, in alphabetical order.
///
/// These are the first of the following that exist: the names that differ only in case, separators or the suffix of an
/// error; those that are one edit away; those that contain `name`; and the closest name, if it is close.
pub fn similar_names<'k>(name: &str, known: impl IntoIterator<Item = &'k str>) -> Vec<&'k str> {
    let name = normalize(name);
    let mut known = Vec::from_iter(known.into_iter().map(|known| (known, normalize(known))));
    known.sort_unstable();
    known.dedup();
    let is_distinctive = name.len() >= DISTINCTIVE_BYTES_MIN;
    let rules: [&dyn Fn(&str) -> bool; 3] = [
        &|other| other == name,
        &|other| is_distinctive && other.len().abs_diff(name.len()) <= 1 && strsim::osa_distance(&name, other) == 1,
        &|other| is_distinctive && other.contains(&name),
    ];
    for is_similar in rules {
        let similar = known.iter().filter(|(_, other)| is_similar(other));
        let similar = Vec::from_iter(similar.map(|(known, _)| *known));
        if !similar.is_empty() {
            return similar;
        }
    }
    let scored = known.iter().map(|(known, other)| (*known, strsim::jaro(&name, other)));
    let close = scored.filter(|(_, similarity)| *similarity > SIMILARITY_MIN);
    let closest = close.max_by(|(_, one), (_, other)| one.total_cmp(other));
    Vec::from_iter(closest.map(|(known, _)| known))
}

fn normalize(name: &str) -> String {
    let name = name.to_lowercase().replace(['-', '_'], "");
    let stem = name.strip_suffix("exception").or(name.strip_suffix("error"));
    stem.filter(|stem| !stem.is_empty()).unwrap_or(&name).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a typo that gets no suggestion, and a suggestion for an unrelated name.
    #[test]
    fn typos_get_suggestions() {
        let known = ["Decrypt", "Encrypt", "ReEncrypt", "KMSInternalException", "k"];
        for (name, expected) in [
            ("encrypt", &["Encrypt"][..]),
            ("Decrpyt", &["Decrypt"]),
            ("Decryption", &["Decrypt"]),
            ("InternalError", &["KMSInternalException"]),
            ("NoSuchException", &[]),
            ("x", &[]),
            ("", &[]),
        ] {
            assert_eq!(similar_names(name, known), expected, "{name}");
        }
    }
}
