//! The violation that a check reports, whether it reads a client history or the state of the nodes.

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Serialize};

/// A violation that a check detected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The name of the check.
    pub check: Cow<'static, str>,
    /// A description of the violation.
    #[serde(rename = "what")]
    pub message: String,
    /// The Region, if the finding is about only one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

impl Finding {
    /// Creates a finding of the given check.
    pub fn new(check: impl Into<Cow<'static, str>>, message: impl fmt::Display) -> Self {
        Self { check: check.into(), message: message.to_string(), region: None }
    }

    /// Attributes the finding to one Region, and prefixes its message with the Region's name.
    pub fn in_region(self, region: impl fmt::Display) -> Self {
        Self { message: format!("{region}: {}", self.message), region: Some(region.to_string()), ..self }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.check, self.message)
    }
}
