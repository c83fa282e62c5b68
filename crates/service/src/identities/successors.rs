//! Binds the policies of files to the users and roles that those files have created again.
//!
//! A policy stores the unique ID of each user or role. If one leaves its file and returns, as when someone switches Git
//! branches, its *successor* has a new ID, so that no session, access key or grant of the API returns with it. The files'
//! own policies must follow it, or it would lose their Allow statements and escape their Deny statements.
//!
//! Nothing records which ID a name has had. A successor is recognized by the form of its ID, and its predecessor by its
//! place in a policy that is otherwise the file's.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::{canonical_json, replace_principals};
use keyrum_state::{Enforcement, State};
use keyrum_types::ArnParts;

/// The characters of a unique ID's prefix, such as `AROA`.
const PREFIX_CHARS: usize = 4;
/// The characters of a successor's ID that come before the revision.
const START_CHARS: usize = 12;
/// The hexadecimal digits of the revision.
const REVISION_DIGITS: usize = 9;

/// Stands for a principal that the file's policy names, and that has not returned.
const ABSENT: &str = "AbsentPrincipal";

/// Returns the unique ID for an identity that a file creates again. It begins like `start`, and ends with the
/// *revision* of the deletion, its number among the changes to identities.
pub fn successor_id(start: &str, deletion_revision: u64) -> String {
    format!("{start:.START_CHARS$}{deletion_revision:0REVISION_DIGITS$X}")
}

/// Returns whether an ID has the leading zeros of a revision. The IDs of the IAM API and of AWS are in base 32, which has
/// no zero.
pub fn is_successor_id(id: &str) -> bool {
    id.get(START_CHARS..).is_some_and(|digits| digits.len() == REVISION_DIGITS && digits.starts_with("000"))
}

/// A stored policy in which successors have taken the places of deleted principals.
#[derive(Debug, PartialEq, Eq)]
pub struct Rebound {
    /// The new text.
    pub text: String,
    /// Whether it now equals the file's policy. Otherwise it still names a deleted principal.
    pub is_complete: bool,
}

/// Binds a `stored` policy to the successors in the `wanted` one. Returns `None` if it lacks no successor, or if it differs
/// in anything else, because the API has changed it. `replacements` has further IDs that count as successors.
pub fn rebind(state: &State, stored: &str, wanted: &str, replacements: &BTreeSet<String>) -> Option<Rebound> {
    let [stored_form, wanted_form] = [stored, wanted].map(|text| comparable(state, text));
    // A word ends with the character that separates it from the next.
    let is_separator = |character: char| !character.is_ascii_alphanumeric();
    let [old_words, new_words] =
        [&stored_form, &wanted_form].map(|it| Vec::from_iter(it.split_inclusive(is_separator)));
    if old_words.len() != new_words.len() {
        return None;
    }

    let mut successors = BTreeMap::new();
    let mut is_complete = true;
    for (old_word, new_word) in old_words.into_iter().zip(new_words).filter(|(old, new)| old != new) {
        let (old, new) = (old_word.trim_end_matches(is_separator), new_word.trim_end_matches(is_separator));
        let is_deleted = (old.starts_with("AIDA") || old.starts_with("AROA")) && state.identity_with_id(old).is_none();
        if !is_deleted || old_word[old.len()..] != new_word[new.len()..] {
            return None;
        }

        if new == ABSENT {
            is_complete = false;
            continue;
        }
        let is_successor =
            new.starts_with(&old[..PREFIX_CHARS]) && (is_successor_id(new) || replacements.contains(new));
        if !is_successor || *successors.entry(old).or_insert(new) != new {
            return None;
        }
    }

    if successors.is_empty() {
        return None;
    }
    let text = successors.into_iter().fold(stored.to_owned(), |text, (old, new)| text.replace(old, new));
    Some(Rebound { text, is_complete })
}

/// Returns a policy without its formatting, and with one word for each user or role among its principals.
fn comparable(state: &State, text: &str) -> String {
    let absent = |arn: &str| {
        let resource = ArnParts::parse(arn)?.resource;
        if state.principal_exists(arn, Enforcement::DeclaredAccounts) {
            return None;
        }
        let session = resource.strip_prefix("assumed-role/").and_then(|names| names.split_once('/'));
        Some(session.map_or_else(|| ABSENT.to_owned(), |(_, session)| format!("{ABSENT}:{session}")))
    };
    canonical_json(&replace_principals(&state.bind_policy(text), absent))
}
