//! Formats counts, lists, durations and shell words for messages and summaries.

use std::fmt::Display;
use std::time::Duration;

pub use keyrum_types::text::{count, noun, shell_quote};

/// Returns the items separated by commas, or "none" if there are no items.
pub fn list<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() {
        return "none".to_owned();
    }
    items.join(", ")
}

/// Returns a duration in whole milliseconds.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a duration as one word that a scenario can contain, such as `1500ms` or `8d`.
pub fn compact_duration(duration: Duration) -> String {
    let ms = millis(duration);
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    let unit = units.into_iter().find(|(size, _)| ms > 0 && ms.is_multiple_of(*size));
    let (size, name) = unit.unwrap_or((1, "ms"));
    format!("{}{name}", ms / size)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a word that a shell would split or expand.
    #[test]
    fn words_are_quoted() {
        assert_eq!(shell_quote("a/b-1.toml"), "a/b-1.toml");
        assert_eq!(shell_quote("echo 'a' $B"), r#""echo 'a' "'$B'"#);
        assert_eq!(shell_quote(""), "''");
    }
}
