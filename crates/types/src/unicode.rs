//! Properties of characters that are the same in every build, for replicated rules.
//!
//! The standard library's tables follow the compiler's version of Unicode, so two builds could decide one command
//! differently. That includes `{:?}`, which escapes unassigned characters, because the texts of refusals are part of the
//! state digest. These functions give the results of Rust 1.100, with Unicode 18, and must never change. Every letter
//! and digit of Unicode 17, which earlier compilers have, is one in Unicode 18 too.

use std::fmt::{self, Write as _};

mod tables;

/// Returns whether a character is a letter or a number.
pub fn is_alphanumeric(character: char) -> bool {
    contains(tables::ALPHANUMERIC, character)
}

/// Returns whether a character is white space.
pub fn is_whitespace(character: char) -> bool {
    matches!(
        character,
        '\t'..='\r' | ' ' | '\u{85}' | '\u{a0}' | '\u{1680}' | '\u{2000}'..='\u{200a}' | '\u{2028}' | '\u{2029}'
        | '\u{202f}' | '\u{205f}' | '\u{3000}'
    )
}

/// Displays a text in double quotes, with the escapes of a Rust string literal.
#[derive(Clone, Copy)]
pub struct Quoted<'t>(pub &'t str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_char('"')?;
        for character in self.0.chars() {
            match character {
                '\0' => out.write_str("\\0")?,
                '\t' | '\n' | '\r' | '"' | '\\' => write!(out, "{}", character.escape_default())?,
                _ if contains(tables::ESCAPED, character) => write!(out, "{}", character.escape_unicode())?,
                _ => out.write_char(character)?,
            }
        }
        out.write_char('"')
    }
}

fn contains(boundaries: &[u32], character: char) -> bool {
    boundaries.partition_point(|&boundary| boundary <= character.into()) % 2 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an edit of a table, after which old logs would replay differently.
    #[test]
    fn the_tables_are_those_of_unicode_18() {
        let all = || '\0'..=char::MAX;
        assert_eq!(all().filter(|&c| is_alphanumeric(c)).count(), 161_939);
        assert_eq!(all().filter(|&c| is_whitespace(c)).count(), 25);
        assert_eq!(all().filter(|&c| contains(tables::ESCAPED, c)).count(), 941_614);

        // U+0558 is a letter since Unicode 18, and U+0378 is unassigned.
        assert!("aé鍵٣\u{558}".chars().all(is_alphanumeric));
        assert!(!" _🔑\u{378}".contains(is_alphanumeric));
        let quoted = Quoted("é'\"\\\0\n\u{7f}e\u{301}\u{558}\u{378}").to_string();
        assert_eq!(quoted, "\"é'\\\"\\\\\\0\\n\\u{7f}e\\u{301}\u{558}\\u{378}\"");
    }
}
