//! Repairs forms that YAML 1.2 forbids, but that the AWS CLI and SAM accept. No repair changes a value or a line number.

use serde_saphyr::granit_parser::{ErrorKind, Parser, ScanError};

/// Returns the document without the cause of an error, and a warning about it. Indentation stops at `bytes_max`.
pub(super) fn repair(text: &str, error: &ScanError, bytes_max: usize) -> Option<(String, &'static str)> {
    let (before, after) = text.split_at(offset(text, error)?);
    Some(match error.kind() {
        ErrorKind::InvalidQuotedScalarIndent | ErrorKind::TabInIndentation => (
            indent_quoted(text, before, bytes_max)?,
            "this line continues a quoted text, but is not indented as YAML requires; indent it further",
        ),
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

fn offset(text: &str, error: &ScanError) -> Option<usize> {
    Some(text.char_indices().nth(error.marker().index())?.0)
}

/// Indents the later lines of the quoted text within which `before` ends. Their leading whitespace is not part of it.
fn indent_quoted(text: &str, before: &str, bytes_max: usize) -> Option<String> {
    // If the document ends inside a quoted text, the parser reports the opening quote.
    let before = before.trim_end().trim_end_matches('\\');
    let unclosed = Parser::new_from_str(before).find_map(Result::err)?;
    let start = offset(text, &unclosed)?;
    let end = start + quoted_length(&text[start..])?;
    let (quoted, spaces) = (&text[start..end], unclosed.marker().col() + 1);
    if text.len() + quoted.lines().count() * spaces > bytes_max {
        return None;
    }
    let quoted = quoted.replace('\n', &format!("\n{}", " ".repeat(spaces)));
    Some([&text[..start], &quoted, &text[end..]].concat()).filter(|indented| indented != text)
}

/// Returns the offset of the quote that closes the one with which `text` starts.
fn quoted_length(text: &str) -> Option<usize> {
    let (bytes, mut offset) = (text.as_bytes(), 1);
    let quote = *bytes.first().filter(|quote| b"'\"".contains(quote))?;
    loop {
        offset += match (quote, *bytes.get(offset)?, bytes.get(offset + 1)) {
            (b'"', b'\\', _) | (b'\'', b'\'', Some(b'\'')) => 2,
            (_, byte, _) if byte == quote => return Some(offset),
            _ => 1,
        };
    }
}
