//! Defines the form in which Terraform's attributes and CloudFormation's properties reach the table of consumers.
//!
//! A *path* names a value with the blocks around it, as in `replica.kms_key_id`. It passes through lists, and ignores case
//! and underscores, so that one path finds both `kms_key_id` and `KmsKeyId`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A value of a resource. An unset value, which a file may write as null or as an empty text, is left out.
///
/// Stored: a reduced file has this form.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Property {
    /// Any scalar, such as `true` or `2`.
    Text(String),
    List(Vec<Property>),
    Unknown(Unknown),
    Map(BTreeMap<String, Property>),
}

/// A value that the file does not show.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Unknown {
    /// What it is made from: the references of a plan, or the known texts in a template's function.
    pub(crate) made_from: Vec<String>,
    /// Whether it is made from nothing else, such as a variable.
    pub(crate) is_complete: bool,
}

impl Default for Property {
    fn default() -> Self {
        Self::Map(BTreeMap::new())
    }
}

impl Property {
    /// Returns whether the value has no text and nothing unknown, at any depth.
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::Text(_) | Self::Unknown(_) => false,
            Self::List(items) => items.iter().all(Self::is_empty),
            Self::Map(members) => members.values().all(Self::is_empty),
        }
    }

    /// Returns the values at a path, or the items if they are lists. An unknown block stands for all values in it.
    pub(crate) fn find(&self, path: &str) -> Vec<&Self> {
        match self {
            Self::List(items) => items.iter().flat_map(|item| item.find(path)).collect(),
            Self::Unknown(_) => vec![self],
            _ if path.is_empty() && self.is_empty() => Vec::new(),
            _ if path.is_empty() => vec![self],
            Self::Text(_) => Vec::new(),
            Self::Map(members) => {
                members.iter().filter_map(|(name, member)| Some(member.find(after(path, name)?))).flatten().collect()
            }
        }
    }

    /// Removes the values at some paths, and returns them within their blocks. The items of a list keep their indexes.
    pub(crate) fn take(&mut self, paths: &[&str]) -> Self {
        match self {
            Self::Unknown(_) => std::mem::take(self),
            _ if paths.iter().all(|path| path.is_empty()) => std::mem::take(self),
            Self::Text(_) => Self::default(),
            Self::List(items) => Self::List(items.iter_mut().map(|item| item.take(paths)).collect()),
            Self::Map(members) => {
                let mut taken = BTreeMap::new();
                for (name, member) in members {
                    let inner = Vec::from_iter(paths.iter().filter_map(|path| after(path, name)));
                    if !inner.is_empty() {
                        taken.insert(name.clone(), member.take(&inner));
                    }
                }
                taken.retain(|_, member| !member.is_empty());
                Self::Map(taken)
            }
        }
    }

    /// Returns the value as JSON, or `None` if a part of it is unknown.
    pub(crate) fn to_json(&self) -> Option<Value> {
        match self {
            Self::Text(text) => Some(text.as_str().into()),
            Self::Unknown(_) => None,
            Self::List(items) => items.iter().map(Self::to_json).collect(),
            Self::Map(members) => members.iter().map(|(name, it)| Some((name.clone(), it.to_json()?))).collect(),
        }
    }
}

/// Returns the characters of a name that paths compare.
pub(super) fn letters(name: &str) -> impl Iterator<Item = char> {
    name.chars().filter(|character| *character != '_').map(|character| character.to_ascii_lowercase())
}

/// Returns the rest of a path that starts with a name.
fn after<'p>(path: &'p str, name: &str) -> Option<&'p str> {
    let (first, rest) = path.split_once('.').unwrap_or((path, ""));
    (!first.is_empty() && letters(first).eq(letters(name))).then_some(rest)
}
