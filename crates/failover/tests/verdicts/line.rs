//! Splits a transcript's line into words and `name=value` options, and expands the short names in it.
//!
//! `K1` to `K9` are the IDs of single-Region keys, and `M1` to `M9` those of multi-Region keys. `M1@eu-west-1` is a
//! key's ARN, and `role/app` a role's. Commas separate the items of a list, and a pair is `name:value`.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::str::FromStr;

use keyrum_state::KeyRef;
use keyrum_types::{AccountId, KeyId, key_arn};

pub(crate) const REGIONS: [&str; 3] = ["us-east-1", "eu-west-1", "ap-south-1"];

pub(crate) fn account() -> AccountId {
    parse("111122223333")
}

pub(crate) fn parse<T: FromStr<Err: Debug>>(text: &str) -> T {
    text.parse().expect(text)
}

fn key_id(name: &str) -> Option<KeyId> {
    match *name.as_bytes() {
        [b'K', digit @ b'1'..=b'9'] => Some(KeyId::single_region([digit; 16])),
        [b'M', digit @ b'1'..=b'9'] => Some(KeyId::multi_region([digit; 16])),
        _ => None,
    }
}

/// Returns the ID or ARN for a short name, and any other text unchanged.
pub(crate) fn expand(name: &str) -> String {
    if let Some((key, region)) = name.split_once('@') {
        key_arn(&parse(region), account(), key_id(key).expect(name))
    } else if name.starts_with("role/") {
        format!("arn:aws:iam::{}:{name}", account())
    } else {
        key_id(name).map_or_else(|| name.to_owned(), |id| id.to_string())
    }
}

/// Replaces the keys' ARNs and IDs with their short names.
pub(crate) fn abbreviate(mut text: String) -> String {
    for key in (1..=9).flat_map(|number| [format!("K{number}"), format!("M{number}")]) {
        for name in REGIONS.map(|region| format!("{key}@{region}")).iter().chain([&key]) {
            text = text.replace(&expand(name), name);
        }
    }
    text
}

/// The unread parts of a line.
#[derive(Clone)]
pub(crate) struct Line<'t> {
    text: &'t str,
    words: VecDeque<&'t str>,
    options: Vec<(&'t str, &'t str)>,
}

impl<'t> Line<'t> {
    pub(crate) fn new(text: &'t str) -> Self {
        let words = text.split_whitespace().filter(|part| !part.contains('=')).collect();
        let options = text.split_whitespace().filter_map(|part| part.split_once('=')).collect();
        Self { text, words, options }
    }

    pub(crate) fn word(&mut self) -> &'t str {
        self.words.pop_front().unwrap_or_else(|| panic!("a word is missing: {}", self.text))
    }

    pub(crate) fn key(&mut self) -> KeyRef {
        KeyRef { account: account(), id: key_id(self.word()).expect(self.text) }
    }

    pub(crate) fn option(&mut self, name: &str) -> Option<&'t str> {
        let index = self.options.iter().position(|(other, _)| *other == name)?;
        Some(self.options.remove(index).1)
    }

    pub(crate) fn list(&mut self, name: &str) -> Vec<String> {
        self.option(name).into_iter().flat_map(|items| items.split(',')).map(expand).collect()
    }

    pub(crate) fn pairs(&mut self, name: &str) -> Option<BTreeMap<String, String>> {
        let pairs = self.option(name)?.split(',').map(|pair| pair.rsplit_once(':').expect(pair));
        Some(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// Rejects an unread part, so that a misspelled option cannot change what a case tests.
    pub(crate) fn finish(self) {
        assert!(self.words.is_empty() && self.options.is_empty(), "unknown word or option: {}", self.text);
    }
}
