//! Repairs syntax in a CloudFormation template that YAML 1.2 forbids, but that the AWS CLI and SAM accept.
//!
//! For example, `!Join [-, [a, b]]` becomes `!Join ['-', [a, b]]`. When the `document` module meets a syntax error, it
//! calls [`repair`] and parses the result again. No repair changes a value or a line number.

use serde_saphyr::granit_parser::{ErrorKind, ScanError};

/// Returns the document without the cause of an error, and a warning about it, or `None` if it cannot be repaired.
pub(super) fn repair(text: &str, error: &ScanError) -> Option<(String, &'static str)> {
    let (before, after) = text.split_at(offset(text, error)?);
    Some(match error.kind() {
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
