//! Indents quoted text whose later lines start too far left. YAML forbids this, but the AWS CLI and SAM accept it.
//!
//! Leading whitespace is not part of a quoted text, so the repair changes no value and no line number.

use serde_saphyr::granit_parser::{ErrorKind, Parser, ScanError};

/// Returns the document with the quoted text indented, if that is the error's cause and the result fits in `bytes_max`.
pub(super) fn indent(text: &str, error: &ScanError, bytes_max: usize) -> Option<String> {
    if !matches!(
        error.kind(),
        ErrorKind::InvalidQuotedScalarIndent | ErrorKind::TabInIndentation
    ) {
        return None;
    }
    let offset = |error: &ScanError| Some(text.char_indices().nth(error.marker().index())?.0);
    // If the document ends inside a quoted text, the parser reports the opening quote.
    let before = text[..offset(error)?].trim_end().trim_end_matches('\\');
    let unclosed = Parser::new_from_str(before).find_map(Result::err)?;
    let start = offset(&unclosed)?;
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
