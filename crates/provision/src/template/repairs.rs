//! Repairs syntax in a CloudFormation template that YAML 1.2 forbids, but that the AWS CLI and SAM accept.
//!
//! For example, `!Join [-, [a, b]]` becomes `!Join ['-', [a, b]]`. When the `document` module meets a syntax error, it
//! calls [`repair`] and parses the result again. No repair changes a value or a line number.

use serde_saphyr::granit_parser::{ErrorKind, Parser, ScanError};

/// Returns the document without the cause of an error, and a warning about it, or `None` if it cannot be repaired.
/// Added indentation may grow the document to `bytes_max`.
pub(super) fn repair(text: &str, error: &ScanError, bytes_max: usize) -> Option<(String, &'static str)> {
    let (before, after) = text.split_at(offset(text, error)?);
    Some(match error.kind() {
        ErrorKind::InvalidQuotedScalarIndent | ErrorKind::TabInIndentation => (
            indent_quoted(text, before, bytes_max)?,
            "this line continues a quoted text, but is not indented as YAML requires; indent it further",
        ),
        // If there is a space already, another one would not help.
        ErrorKind::CommentNotSeparated if after.starts_with('#') && !before.ends_with(' ') => {
            (format!("{before} {after}"), "YAML requires a space before this comment; add one")
        }
        ErrorKind::PlainScalarStartsWithDashFlowIndicator => (
            format!("{before}'-'{}", after.strip_prefix('-')?),
            "YAML requires quotes around a single `-` between brackets; add them",
        ),
        ErrorKind::SimpleKeyExpected if after.starts_with(['|', '>']) => (
            format!("{before} {after}"),
            "this line starts a block of text, but is not indented as YAML requires; indent it further",
        ),
        _ => return None,
    })
}

/// Returns the byte offset of an error, for which the parser counts characters.
fn offset(text: &str, error: &ScanError) -> Option<usize> {
    Some(text.char_indices().nth(error.marker().index())?.0)
}

/// Indents the continuation lines of a quoted text, which does not change its value. `before` is the start of `text`,
/// up to an error inside the quotes.
fn indent_quoted(text: &str, before: &str, bytes_max: usize) -> Option<String> {
    // Find the opening quote, which the parser reports if the document ends inside a quoted text. Drop a
    // trailing backslash, so that the shortened document does not end inside an escape.
    let before = before.trim_end().trim_end_matches('\\');
    let unclosed = Parser::new_from_str(before).find_map(Result::err)?;
    let start = offset(text, &unclosed)?;
    let end = start + closing_quote_offset(&text[start..])?;

    let quoted = &text[start..end];
    // Indent each continuation line beyond the column of the opening quote.
    let spaces = unclosed.marker().col() + 1;
    if text.len() + quoted.lines().count() * spaces > bytes_max {
        return None;
    }

    let indented = quoted.replace('\n', &format!("\n{}", " ".repeat(spaces)));
    let repaired = [&text[..start], &indented, &text[end..]].concat();
    // A quoted text on one line has nothing to indent, and parsing it again would give the same error.
    (repaired != text).then_some(repaired)
}

/// Returns the offset of the quote that closes the one with which `text` starts.
fn closing_quote_offset(text: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    let quote = *bytes.first().filter(|quote| b"'\"".contains(quote))?;

    let mut offset = 1;
    loop {
        offset += match (quote, *bytes.get(offset)?, bytes.get(offset + 1)) {
            // Skip an escape: a backslash between double quotes, or two single quotes between single quotes.
            (b'"', b'\\', _) | (b'\'', b'\'', Some(b'\'')) => 2,
            (_, byte, _) if byte == quote => return Some(offset),
            _ => 1,
        };
    }
}
