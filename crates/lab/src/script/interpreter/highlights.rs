//! Selects what matters in a response, for a line that tests none of its members.
//!
//! IDs, dates and ciphertexts are left out, so that equal outcomes look the same in every run.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use keyrum_server::protocol::model::Model;
use serde_json::Value;

use super::ScriptRun;
use crate::script::values::MemberPath;

/// The members that say what state a key or a key store is in, or what a call found. They are written as in a
/// script's expected results.
const HIGHLIGHTS: [&str; 18] = [
    "KeyState",
    "MultiRegionKeyType",
    "PrimaryKey.Region",
    "Description",
    "KeyRotationEnabled",
    "ConnectionState",
    "ConnectionErrorCode",
    "SignatureValid",
    "MacValid",
    "Plaintext",
    "Keys.length",
    "Aliases.length",
    "Grants.length",
    "Tags.length",
    "Rotations.length",
    "PolicyNames.length",
    "CustomKeyStores.length",
    "Truncated",
];

/// The highlights that each operation's response has.
static MEMBERS: LazyLock<BTreeMap<&str, Vec<(&str, MemberPath)>>> = LazyLock::new(|| {
    let members_of = |operation: &'static str| {
        let find = |path: &'static str| Some((path, MemberPath::of_response(operation, path).ok()?));
        (operation, HIGHLIGHTS.into_iter().filter_map(find).collect())
    };
    Model::get().operations().iter().map(|operation| members_of(operation.name)).collect()
});

impl ScriptRun {
    /// Returns the members that matter in a response of this operation, each as `Name=value`.
    pub(super) fn highlights(&self, operation: &str, response: &Value) -> Vec<String> {
        let describe = |(path, member): &(&str, MemberPath)| {
            let value = member.select(response);
            let text = match (*path, value) {
                (_, Value::Null) | ("Truncated", Value::Bool(false)) => return None,
                // A secret is shown only if the script itself contains it.
                ("Plaintext", value) => self.literals.borrow().get(value.as_str()?)?.clone(),
                (_, Value::String(text)) => text,
                (_, Value::Array(items)) => Vec::from_iter(items.iter().filter_map(Value::as_str)).join(","),
                (_, value) => value.to_string(),
            };
            let needs_quotes = text.contains(|c: char| c.is_whitespace() || c.is_control());
            let text = if needs_quotes { Value::from(text).to_string() } else { text };
            (!text.is_empty()).then(|| format!("{path}={text}"))
        };
        MEMBERS.get(operation).into_iter().flatten().filter_map(describe).collect()
    }
}
