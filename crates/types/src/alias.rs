//! Alias names.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The maximum length of an alias name in characters, including `alias/`. Source: the service model, AliasNameType.
pub const ALIAS_NAME_CHARS_MAX: usize = 256;

/// The prefix of the aliases of AWS managed keys.
const AWS_PREFIX: &str = "alias/aws/";

/// A well-formed alias name: `alias/` followed by at least one character from `a-zA-Z0-9/_-`. A reserved name such as
/// `alias/aws/...` is well-formed, and each operation decides whether to accept it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AliasName(Arc<str>);

/// Why a string is not an alias name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAliasName {
    /// The name does not start with `alias/`.
    #[error("an alias name must start with alias/")]
    Prefix,
    /// The part after `alias/` is empty, is too long, or contains an invalid character.
    #[error("an alias name must have 1 to 250 characters from a-zA-Z0-9/_- after alias/")]
    Characters,
}

impl AliasName {
    /// Validates an alias name.
    pub fn new(text: &str) -> Result<Self, InvalidAliasName> {
        let name = text.strip_prefix("alias/").ok_or(InvalidAliasName::Prefix)?;
        let has_valid_length = !name.is_empty() && text.len() <= ALIAS_NAME_CHARS_MAX;
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'/' | b'_' | b'-');
        if !has_valid_length || !name.bytes().all(is_allowed) {
            return Err(InvalidAliasName::Characters);
        }
        Ok(Self(text.into()))
    }

    /// Returns the whole name, including `alias/`.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether the name is in the namespace that is reserved for AWS managed keys.
    pub fn is_aws_reserved(&self) -> bool {
        self.0.starts_with(AWS_PREFIX)
    }

    /// Returns whether the name is in that namespace if case is ignored. Such a name belongs to no AWS managed key.
    pub fn resembles_aws_reserved(&self) -> bool {
        self.0.get(..AWS_PREFIX.len()).is_some_and(|prefix| prefix.eq_ignore_ascii_case(AWS_PREFIX))
    }
}

impl fmt::Display for AliasName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
