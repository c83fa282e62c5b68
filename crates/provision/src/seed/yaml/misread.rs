//! Finds text that YAML reads differently than its author does.
//!
//! To YAML, a no-break space, a curly quote or a comment in JSON is ordinary text. It becomes part of a name or a value,
//! so the file either loads with that name, or fails at another line for a reason that hides the cause.

use keyrum_types::text::suspicious_character_hint;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

const COMMENT: &str = "the line contains a comment, which JSON does not allow: remove it";

/// Returns the number of the first such line, with the cause and the remedy.
pub(in crate::seed) fn misread_line(text: &str) -> Option<(usize, &'static str)> {
    if text.trim_start().starts_with(['{', '/']) { in_json(text) } else { in_yaml(text) }
}

/// Searches the text between the strings.
fn in_json(text: &str) -> Option<(usize, &'static str)> {
    let (mut characters, mut line, mut quote) = (text.chars().peekable(), 1, None);
    while let Some(character) = characters.next() {
        match (quote, character) {
            (_, '\n') => line += 1,
            (Some('"'), '\\') => _ = characters.next_if(|next| *next != '\n'),
            (Some(open), _) => quote = (open != character).then_some(open),
            (None, '"' | '\'') => quote = Some(character),
            (None, '/') if matches!(characters.peek(), Some('/' | '*')) => {
                return Some((line, COMMENT));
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
fn in_yaml(text: &str) -> Option<(usize, &'static str)> {
    if text.is_ascii() {
        return None;
    }
    let is_misread = |value: &str| {
        let mut parts = value.trim_start_matches('-').split(':');
        value.ends_with(is_unusual_space) || parts.any(|part| part.starts_with(is_lookalike))
    };
    let mut events = Parser::new_from_str(text).map_while(Result::ok);
    let (_, span) =
        events.find(|(event, _)| matches!(event, Event::Scalar(value, ScalarStyle::Plain, ..) if is_misread(value)))?;
    let mut lines = text.lines().zip(1..).skip(span.start.line().saturating_sub(1));
    lines.find_map(|(text, line)| Some((line, suspicious_character_hint(text, 1)?)))
}

fn is_unusual_space(character: char) -> bool {
    character.is_whitespace() && !character.is_ascii()
}

fn is_lookalike(character: char) -> bool {
    is_unusual_space(character) || "\u{2018}\u{2019}\u{201c}\u{201d}\u{201e}".contains(character)
}
