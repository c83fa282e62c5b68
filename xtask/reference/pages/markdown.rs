//! Formats text as Markdown.

use keyrum_terminal::wrap_words;

/// The longest line of prose, in characters.
const WIDTH: usize = 120;

/// Returns text as a paragraph: wrapped, and followed by an empty line. Returns nothing for an empty text.
pub(crate) fn paragraph(text: &str) -> String {
    match wrap(text, WIDTH) {
        lines if lines.is_empty() => String::new(),
        lines => lines.join("\n") + "\n\n",
    }
}

/// Returns text as one wrapped item of a list.
pub(crate) fn list_item(text: &str) -> String {
    format!("- {}\n", wrap(text, WIDTH - 2).join("\n  "))
}

fn wrap(text: &str, width: usize) -> Vec<String> {
    wrap_words(text.split_whitespace(), width, "")
}

/// Returns a table followed by an empty line, and escapes the `|` in its cells.
pub(crate) fn table(columns: &[&str], rows: &[Vec<String>]) -> String {
    let escape = |row: &Vec<String>| row.iter().map(|cell| cell.replace('|', "\\|")).collect();
    let rows: Vec<Vec<String>> = rows.iter().map(escape).collect();
    keyrum_reference::markdown_table(columns, &rows) + "\n"
}

/// Escapes the characters of plain text that Markdown would interpret. Spans in backticks are left unchanged.
pub(crate) fn escape(text: &str) -> String {
    let mut in_code = false;
    let mut escaped = String::new();
    for character in text.chars() {
        in_code ^= character == '`';
        if !in_code && matches!(character, '<' | '*') {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

/// Returns text in backticks.
pub(crate) fn code(text: impl AsRef<str>) -> String {
    format!("`{}`", text.as_ref())
}

/// Returns text that ends with a period, unless it is empty or already ends with punctuation.
pub(crate) fn sentence(text: &str) -> String {
    if text.is_empty() || text.ends_with(['.', ':', '?']) { text.to_owned() } else { format!("{text}.") }
}

/// Returns alternatives in the form "a, b or c".
pub(crate) fn one_of(items: &[String]) -> String {
    match items.split_last() {
        Some((last, rest)) if !rest.is_empty() => format!("{} or {last}", rest.join(", ")),
        _ => items.concat(),
    }
}

/// Returns the anchor that GitHub gives to a heading.
pub(crate) fn anchor(heading: &str) -> String {
    let allowed = |c: &char| c.is_alphanumeric() || " -_".contains(*c);
    let allowed: String = heading.chars().filter(allowed).collect();
    allowed.to_lowercase().replace(' ', "-")
}
