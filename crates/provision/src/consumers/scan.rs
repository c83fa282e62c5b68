//! Searches the values of a resource for the keys that it names, whatever its type.
//!
//! The values may be secrets, so only the digest of each match is kept.

use std::collections::BTreeSet;

use keyrum_control::failover::consumer::Mention;
use keyrum_types::{AccountId, KeyId, Region, service_of};
use serde::{Deserialize, Serialize};

use super::property::{Property, Unknown, letters};

/// The lengths of a key's ID, and of the form that [`parse_key_id`] also accepts.
const KEY_ID_BYTES: [usize; 2] = [36, 40];

/// The parts of a name that show a key's setting, in lowercase and without underscores.
const KEY_WORDS: [&str; 5] = ["kms", "cmk", "keyarn", "keyid", "encryptionkey"];

/// The values in which applications usually get their settings. A plan knows either all of such a value or nothing.
const SETTINGS: [&str; 4] = ["environment", "variables", "containerdefinitions", "secretstring"];

/// The keys that a resource's values may name.
///
/// Stored: a reduced file has this form.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Scan {
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) mentions: BTreeSet<Mention>,
    /// The references of a plan's unknown values to resources of KMS.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) references: BTreeSet<String>,
    /// Whether an unknown value may name any key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_unknown_key: bool,
}

impl Scan {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds the mentions in a resource's texts. Returns its unknown values, each with its path.
    pub(crate) fn add_values<'p>(&mut self, values: &'p Property) -> Vec<(String, &'p Unknown)> {
        let mut unknown = Vec::new();
        self.visit(values, &mut Vec::new(), &mut unknown);
        unknown
    }

    fn visit<'p>(&mut self, value: &'p Property, path: &mut Vec<&'p str>, unknown: &mut Vec<(String, &'p Unknown)>) {
        match value {
            Property::Text(text) => self.add_text(text),
            Property::Unknown(value) => unknown.push((path.join("."), value)),
            Property::List(items) => items.iter().for_each(|item| self.visit(item, path, unknown)),
            Property::Map(members) => {
                for (name, member) in members {
                    let is_identity = path.is_empty() && matches!(name.as_str(), "id" | "arn" | "version_id");
                    if !is_identity && !is_label(name) {
                        path.push(name);
                        self.visit(member, path, unknown);
                        path.pop();
                    }
                }
            }
        }
    }

    /// Adds what the unknown value at a path may name.
    pub(crate) fn add_unknown(&mut self, path: &str, value: &Unknown) {
        let mut refers_to_key = false;
        for source in &value.made_from {
            self.add_text(source);
            if source.starts_with("aws_kms_") || source.contains(".aws_kms_") {
                self.references.insert(source.clone());
                refers_to_key = true;
            }
        }

        let name = String::from_iter(letters(path.rsplit('.').next().unwrap_or_default()));
        if KEY_WORDS.iter().any(|word| name.contains(word)) && !name.contains("accesskey") {
            self.has_unknown_key |= !(value.is_complete && refers_to_key);
        } else if SETTINGS.contains(&name.as_str()) {
            self.has_unknown_key |= !value.is_complete;
        }
    }

    /// Returns false for most texts that name no key, and much faster than [`add_text`](Self::add_text).
    pub(crate) fn may_match(text: &str) -> bool {
        (text.len() >= KEY_ID_BYTES[0] && text.contains('-')) || (text.contains('/') && text.contains("alias/"))
    }

    /// Adds each ID, alias and ARN of a key in a text, which may be JSON, a script or a URL.
    pub(crate) fn add_text(&mut self, text: &str) {
        let is_separator = |character: char| !character.is_ascii_alphanumeric() && !":/_-".contains(character);
        for (index, piece) in text.split('\\').enumerate() {
            // The letter of an escape, such as `\n`, is not part of the next word.
            let piece = if index > 0 { piece.strip_prefix(['n', 'r', 't']).unwrap_or(piece) } else { piece };
            piece.split(is_separator).for_each(|word| self.add_word(word));
        }
    }

    fn add_word(&mut self, word: &str) {
        if word.starts_with("arn:") && service_of(word).is_some_and(|service| service != "kms") {
            return;
        }

        let mut start = 0;
        for segment in word.split([':', '/', '_']) {
            let (before, rest) = word.split_at(start);
            start += segment.len() + 1;
            if rest.starts_with("alias/") {
                let alias = rest.split(':').next().unwrap_or(rest);
                if !alias.starts_with("alias/aws/") {
                    self.mentions.insert(Mention { digest: Mention::digest_of(alias), place: place_at_end(before) });
                }
            } else if KEY_ID_BYTES.contains(&segment.len())
                && let Some(id) = parse_key_id(segment)
            {
                let place = before.strip_suffix("key/").and_then(place_at_end);
                self.mentions.insert(Mention { digest: Mention::digest_of(&id.to_string()), place });
            }
        }
    }
}

/// Returns whether a value only labels its resource.
fn is_label(name: &str) -> bool {
    ["tag", "tags", "tagsall", "volumetags", "tagspecifications", "description"]
        .iter()
        .any(|label| letters(name).eq(label.chars()))
}

/// Returns the Region and the account of a text that ends in `:kms:REGION:ACCOUNT:`.
fn place_at_end(text: &str) -> Option<(Region, AccountId)> {
    let (_, place) = text.strip_suffix(':')?.rsplit_once(":kms:")?;
    let (region, account) = place.split_once(':')?;
    Some((region.parse().ok()?, account.parse().ok()?))
}

/// Parses a key ID. The emulator moto puts a UUID's hyphens into that of a multi-Region key.
pub(crate) fn parse_key_id(text: &str) -> Option<KeyId> {
    match text.strip_prefix("mrk-") {
        Some(digits) => format!("mrk-{}", digits.replace('-', "")).parse().ok(),
        None => text.parse().ok(),
    }
}
