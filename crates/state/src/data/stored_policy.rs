//! A policy as the state stores it: its text, and a cache of its parsed form.

use std::fmt;
use std::sync::{Arc, OnceLock};

use keyrum_authz::{Policy, PolicyKind};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A policy's text, which is parsed on first use.
///
/// Only the text is serialized and compared. Clones share the parsed form, so each version of a policy is parsed once
/// instead of once per request.
#[derive(Clone)]
pub struct StoredPolicy(Arc<Inner>);

struct Inner {
    text: Box<str>,
    parsed: OnceLock<Option<Policy>>,
}

impl StoredPolicy {
    /// Wraps a policy's text without validating it.
    pub fn new(text: impl Into<Box<str>>) -> Self {
        Self(Arc::new(Inner { text: text.into(), parsed: OnceLock::new() }))
    }

    /// Returns the text exactly as it was stored.
    pub fn text(&self) -> &str {
        &self.0.text
    }

    /// Returns the parsed policy, or `None` if the text is not a valid policy of this kind. Such a policy must allow
    /// nothing.
    ///
    /// The first result is cached, so always pass the same `kind` for one policy.
    pub fn parsed(&self, kind: PolicyKind) -> Option<&Policy> {
        let parse = || match kind {
            // The key policy may have been stored by an earlier version, which validated less.
            PolicyKind::Key => Policy::parse_stored(self.text()),
            kind => Policy::parse(self.text(), kind),
        };
        self.0.parsed.get_or_init(|| parse().ok()).as_ref()
    }
}

impl fmt::Debug for StoredPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

impl PartialEq for StoredPolicy {
    fn eq(&self, other: &Self) -> bool {
        self.text() == other.text()
    }
}

impl Eq for StoredPolicy {}

impl From<&str> for StoredPolicy {
    fn from(text: &str) -> Self {
        Self::new(text)
    }
}

impl From<String> for StoredPolicy {
    fn from(text: String) -> Self {
        Self::new(text)
    }
}

impl Serialize for StoredPolicy {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.text())
    }
}

impl<'de> Deserialize<'de> for StoredPolicy {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Self::from)
    }
}

/// The name of a key's only policy. Source: AWS KMS API Reference, PutKeyPolicy, `PolicyName`.
pub const POLICY_NAME: &str = "default";
