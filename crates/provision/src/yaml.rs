//! Parses the YAML of a seed file, with a limit on the size to which its anchors expand.
//!
//! The formats of Keyrum and local-kms are read with [`parse_yaml`], whereas templates have their own parser. An
//! *anchor* (`&name`) labels a value, which `*name` repeats. Any number of keys may share one. Only the expanded
//! document is limited, in proportion to the file's size, so that a small file whose anchors grow exponentially fails
//! quickly.

use keyrum_node::parse_errors;
use serde::de::DeserializeOwned;
use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::{Error, NonFiniteFloatPolicy, Options, UserMessageFormatter};

pub(crate) use misread::misread_line;

mod misread;

/// The number of values that a file of any size may expand to.
const VALUES_BASE: usize = 250_000;
/// The number of additional values for each byte of the file.
const VALUES_PER_BYTE: usize = 16;
/// The number of bytes of text that a file of any size may expand to.
const TEXT_BYTES_BASE: usize = 64 << 20;
/// The number of additional bytes of text for each byte of the file.
const TEXT_BYTES_PER_BYTE: usize = 256;

/// An error in a seed file: its line number and its message.
pub(crate) struct LineError(pub(super) u64, pub(super) String);

/// Parses YAML. An error has a line number but never quotes the text, which may contain key material.
pub(crate) fn parse_yaml<T: DeserializeOwned>(text: &str) -> Result<T, LineError> {
    serde_saphyr::from_str_with_options(text, options(text.len())).map_err(|error| {
        let line = error.location().map_or(1, |at| at.line());
        let at = usize::try_from(line).unwrap_or(usize::MAX);
        LineError(line, parse_errors::simplify_message(&describe(&error), text, at))
    })
}

/// Returns the parser's options for a file of this size.
fn options(file_bytes: usize) -> Options {
    let values = VALUES_BASE + VALUES_PER_BYTE * file_bytes;
    let text_bytes = TEXT_BYTES_BASE + TEXT_BYTES_PER_BYTE * file_bytes;

    let mut options = serde_saphyr::options! {};
    options.with_snippet = false;
    // Hexadecimal key material such as `12e345...` looks like a number that overflows.
    options.non_finite_float_policy = NonFiniteFloatPolicy::AsString;
    // Generated files often quote numbers, as in `days: "365"`.
    options.coerce_quoted_scalars = true;
    options.alias_limits.max_total_replayed_events = usize::MAX;

    if let Some(budget) = &mut options.budget {
        // These limits count every use of an anchor. A list or a mapping is one value, but two events.
        budget.max_nodes = values;
        budget.max_recorded_anchor_events = 2 * values;
        budget.max_total_scalar_bytes = text_bytes;
        budget.max_recorded_anchor_bytes = text_bytes;
        // The limits above make the others redundant.
        budget.max_events = usize::MAX;
        budget.max_aliases = usize::MAX;
        budget.max_anchors = usize::MAX;
        budget.max_merge_keys = usize::MAX;
        budget.enforce_alias_anchor_ratio = false;
    }
    options
}

/// Describes an error for the file's author, who cannot change the parser's options.
fn describe(error: &Error) -> String {
    match error {
        Error::AliasError { error, .. } => describe(error),
        Error::Budget { breach: BudgetBreach::Depth { .. }, .. } | Error::AliasReplayStackDepthExceeded { .. } => {
            "lists and mappings are nested too deeply".to_owned()
        }
        Error::Budget { .. } => {
            "the file is too large once its YAML anchors are expanded; avoid anchors that repeat other anchors"
                .to_owned()
        }
        Error::MultipleDocuments { .. } => {
            "the file has several YAML documents; remove the `---` between them".to_owned()
        }
        Error::UnknownAnchor { .. } => "this `*name` has no `&name` anchor before it".to_owned(),
        Error::NullIntoString { .. } => "a value is missing here".to_owned(),
        Error::Eof { .. } => "the file is empty or truncated".to_owned(),
        _ => error.render_with_formatter(&UserMessageFormatter),
    }
}
