//! Helpers that format counts and lists for findings and summaries.

use std::fmt::Display;

/// Returns a number followed by the singular or plural of what it counts, such as "1 fault".
pub fn count(value: usize, one: &str, many: &str) -> String {
    format!("{value} {}", noun(value, one, many))
}

/// Returns the singular for 1, and the plural otherwise.
pub(crate) fn noun<'w>(value: usize, one: &'w str, many: &'w str) -> &'w str {
    if value == 1 { one } else { many }
}

/// Returns the items separated by commas, or "none" if there are no items.
pub fn list<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() {
        return "none".to_owned();
    }
    items.join(", ")
}
