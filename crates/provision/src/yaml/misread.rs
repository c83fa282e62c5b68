//! Finds text that YAML reads differently than its author does.
//!
//! To YAML, a no-break space, a curly quote or a comment in JSON is ordinary text. For example, the value of
//! `Type: “AWS::KMS::Key”` includes its curly quotes. The file then either loads with that value, or fails at another
//! line for a reason that hides the cause. [`misread_line`] finds the line for a template's warning, or for a hint in
//! any seed file's error. A *lookalike* is a character that resembles a plain space or quote, or is invisible.

use keyrum_types::text::{is_invisible, suspicious_character_hint};
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

const COMMENT: &str = "the line contains a comment, which JSON does not allow: remove it";

/// Returns the number of the first line that is misread, with the cause and the remedy.
pub(crate) fn misread_line(text: &str) -> Option<(usize, String)> {
    if text.trim_start().starts_with(['{', '/']) { in_json(text) } else { in_yaml(text) }
}

/// Searches the text between the strings of a JSON document.
fn in_json(text: &str) -> Option<(usize, String)> {
    let mut characters = text.chars().peekable();
    let mut line = 1;
    let mut open_quote = None;
    while let Some(character) = characters.next() {
        match (open_quote, character) {
            (_, '\n') => line += 1,

            // Inside a string, skip an escaped character, and look for the closing quote.
            (Some('"'), '\\') => _ = characters.next_if(|next| *next != '\n'),
            (Some(quote), _) if character == quote => open_quote = None,
            (Some(_), _) => {}

            (None, '"' | '\'') => open_quote = Some(character),
            (None, '/') if matches!(characters.peek(), Some('/' | '*')) => {
                return Some((line, COMMENT.to_owned()));
            }
            (None, _) if is_lookalike(character) => {
                return Some((line, suspicious_character_hint(text, line)?));
            }
            (None, _) => {}
        }
    }
    None
}

/// Searches the places in unquoted values where a space or a quote would have been syntax.
fn in_yaml(text: &str) -> Option<(usize, String)> {
    if text.is_ascii() {
        return None;
    }

    // A lookalike matters at either end of a value, and after the `-` of an item or the `:` of a field.
    let is_misread = |value: &str| {
        let mut segments = value.trim_start_matches('-').split(':');
        value.ends_with(is_unusual_space) || segments.any(|segment| segment.starts_with(is_lookalike))
    };
    let (_, span) = Parser::new_from_str(text).map_while(Result::ok).find(
        |(event, _)| matches!(event, Event::Scalar { value, style: ScalarStyle::Plain { .. }, .. } if is_misread(value)),
    )?;

    // The value may span several lines, so search from its first.
    text.lines()
        .zip(1..)
        .skip(span.start.line().saturating_sub(1))
        .find_map(|(line, number)| Some((number, suspicious_character_hint(line, 1)?)))
}

fn is_unusual_space(character: char) -> bool {
    (character.is_whitespace() && !character.is_ascii()) || is_invisible(character)
}

fn is_lookalike(character: char) -> bool {
    is_unusual_space(character) || "\u{2018}\u{2019}\u{201c}\u{201d}\u{201e}".contains(character)
}
