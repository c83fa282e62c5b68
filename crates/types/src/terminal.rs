//! Escapes untrusted text for a terminal, which would interpret some characters instead of displaying them.

use std::borrow::Cow;
use std::fmt::Write as _;

use unicode_normalization::char::is_combining_mark;

/// Escapes control characters, text direction marks and invisible characters, so that names and descriptions from
/// callers cannot control the terminal. Newlines are kept.
///
/// The escapes use JSON's `\uXXXX` syntax, so valid JSON stays valid and keeps its values.
pub fn escape_for_terminal(text: &str) -> Cow<'_, str> {
    if text.chars().all(is_printable) {
        return text.into();
    }
    let mut out = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        if is_printable(c) {
            out.push(c);
            continue;
        }
        for unit in c.encode_utf16(&mut [0; 2]) {
            let _ = write!(out, "\\u{unit:04x}");
        }
    }
    out.into()
}

/// Returns whether a terminal displays the character, as a glyph, a space or a new line.
pub(crate) fn is_printable(c: char) -> bool {
    match c {
        '\n' | ' '..='~' => true,
        _ if c.is_ascii() => false,
        // The Unicode line and paragraph separators.
        '\u{2028}' | '\u{2029}' => false,
        // Non-ASCII spaces are harmless.
        _ if c.is_whitespace() && !c.is_control() => true,
        // `escape_debug` escapes all combining marks, such as the vowel signs of Hindi and Thai.
        _ if is_combining_mark(c) => true,
        _ => c.escape_debug().len() == 1,
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    /// Catches control sequences that reach the terminal, and ordinary non-ASCII text that is escaped needlessly.
    #[test]
    fn control_and_invisible_characters_are_escaped() {
        for (text, escaped) in [
            ("\u{1b}[2J\u{1b}]0;x\u{7}", "\\u001b[2J\\u001b]0;x\\u0007"),
            ("\u{9b}31m \r\t\u{7f}", "\\u009b31m \\u000d\\u0009\\u007f"),
            ("a\u{202e}b\u{2066}\u{200f}", "a\\u202eb\\u2066\\u200f"),
            ("\u{200b}\u{feff}\u{2028}", "\\u200b\\ufeff\\u2028"),
            ("\u{e0041}", "\\udb40\\udc41"),
        ] {
            assert_eq!(escape_for_terminal(text), escaped);
        }
        let plain = "line\nquote\" back\\ é e\u{301} Ключ कुंजी คีย์ 鍵\u{3000}です مفتاح 🔑";
        assert_matches!(escape_for_terminal(plain), Cow::Borrowed(same) if same == plain);
    }

    /// Catches JSON that becomes invalid or changes its values when it is escaped.
    #[test]
    fn json_keeps_its_values() {
        // Use every character below U+3000, and the invisible tag characters.
        let unusual: String = (0..0x3000).chain(0xe0000..0xe0080).filter_map(char::from_u32).collect();
        let value = serde_json::json!({ "text": unusual, unusual.clone(): [1, null] });
        for text in [value.to_string(), serde_json::to_string_pretty(&value).unwrap()] {
            let escaped = escape_for_terminal(&text);
            assert!(!escaped.contains(['\u{9b}', '\u{202e}', '\u{1b}']));
            assert_eq!(serde_json::from_str::<serde_json::Value>(&escaped).unwrap(), value);
        }
    }
}
