//! Checks that replicated rules do not depend on the compiler's version of Unicode.
//!
//! clippy.toml cannot express this rule, because its bans apply to every crate.

use crate::repository;

/// The calls and formats that consult the standard library's Unicode tables.
const TABLE_USES: &[&str] = &[
    ".is_alphabetic()",
    ".is_alphanumeric()",
    ".is_control()",
    ".is_lowercase()",
    ".is_numeric()",
    ".is_uppercase()",
    ".is_whitespace()",
    "char::is_alpha",
    "char::is_whitespace",
    "to_lowercase",
    "to_uppercase",
    "split_whitespace",
    "escape_debug",
    "str::trim",
    ".trim()",
    ".trim_start()",
    ".trim_end()",
    ":?}",
];

/// The module whose texts are only printed, and never stored.
const DIAGNOSTICS: &str = "crates/state/src/state/integrity.rs";

/// Catches a rule that two builds could decide differently, and a stored text that they could quote differently.
#[test]
fn replicated_rules_use_fixed_unicode_tables() {
    let is_replicated = |name: &str| {
        (name.starts_with("crates/state/src/") || name.starts_with("crates/authz/src/"))
            && name.ends_with(".rs")
            && !name.ends_with("tests.rs")
            && name != DIAGNOSTICS
    };

    let mut found = Vec::new();
    for (name, source) in repository::texts().iter().filter(|(name, _)| is_replicated(name)) {
        let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let lines = repository::code_lines(code).filter(|line| !line.contains("unreachable!("));
        let uses = lines.filter(|line| TABLE_USES.iter().any(|call| line.contains(call)));
        found.extend(uses.map(|line| format!("{name}: {}", line.trim())));
    }
    assert!(found.is_empty(), "use keyrum_types::unicode, or an ASCII method:\n{}", found.join("\n"));
}
