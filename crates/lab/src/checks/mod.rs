//! The invariants, one a file. Each takes what was seen and gives what is wrong with it.

pub mod ballots;
pub mod channels;

pub mod exercised;
pub mod families;
pub mod healed;
pub mod history;
pub mod log_size;

pub mod never_twice;
pub mod no_self_stop;

pub mod replicas;
pub mod served;
pub mod waits;

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Serialize};

/// Something that must not be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// Which check says so.
    pub check: Cow<'static, str>,
    /// What it saw.
    pub what: String,
    /// The Region, if the finding is about only one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

impl Finding {
    /// A finding of a check.
    pub fn new(check: impl Into<Cow<'static, str>>, what: impl fmt::Display) -> Self {
        Self {
            check: check.into(),
            what: what.to_string(),
            region: None,
        }
    }

    /// Returns it as a finding about one Region.
    pub fn within(self, region: impl fmt::Display) -> Self {
        Self {
            what: format!("{region}: {}", self.what),
            region: Some(region.to_string()),
            ..self
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.check, self.what)
    }
}
