//! The four kinds of acceptance, each of which is a flag and a setting of the project file.

use serde::{Deserialize, Serialize};

/// A flag with which the user accepts failures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Flag {
    /// Accepts the failures of a key.
    Key,
    /// Accepts that an alias does not fail over.
    Alias,
    /// Accepts the failures of a principal.
    Principal,
    /// Accepts a gap, an undecided policy or a copy.
    Gap,
}

impl Flag {
    /// Returns the flag's key in the table `[failover]`.
    pub fn setting(self) -> &'static str {
        match self {
            Self::Key => "accept_keys",
            Self::Alias => "accept_aliases",
            Self::Principal => "accept_principals",
            Self::Gap => "accept_gaps",
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Key => "--accept-key",
            Self::Alias => "--accept-alias",
            Self::Principal => "--accept-principal",
            Self::Gap => "--accept-gap",
        }
    }
}
