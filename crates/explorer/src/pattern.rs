//! Parses the patterns that select calls in `keyrum lab explore`, and the `--accept` file, which lists the calls and
//! faults whose failures the user accepts. `plan`, `verdict` and `runner` match them against call IDs.
//!
//! A call's ID has the form `REGION/OPERATION/HASH`. For example, `Decrypt`, `us-*/*` and `cryptographic` all select
//! `us-east-1/Decrypt/3fa1`. The hash covers the parameters that are the same in every run. Two endings may follow it:
//!
//! - A *suffix* tells apart calls that share the hash, such as those with different keys (`3fa1-9c02e7`) or from
//!   different clients (`3fa1-client2`). A pattern without the suffix selects all of them.
//! - A *repetition* names a later occurrence of a repeated call (`3fa1.2`). The pattern `*/*/3fa1` does not select it.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use keyrum_control::Failure;
use keyrum_endpoint::api_faults::operation_named;
use keyrum_runtime::input_file::{self, SMALL_FILE_BYTES_MAX};
use keyrum_server::ApiAction;
use keyrum_types::{Operation, text};

use crate::fault::Fault;
use crate::properties::{Work, properties};

/// The pattern for all cryptographic operations.
pub const CRYPTOGRAPHIC: &str = "cryptographic";

/// Selects calls by `OPERATION`, by `REGION/OPERATION` or by a complete call ID. `*` matches any text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallPattern(String);

impl FromStr for CallPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let operation = match text.split('/').collect::<Vec<_>>()[..] {
            [operation] | [_, operation] | [_, operation, _] => operation,
            _ => {
                return Err(
                    "expected an operation such as Decrypt, or a call such as us-east-1/Decrypt/3fa1".to_owned()
                );
            }
        };

        // Reject a misspelled operation, which would silently select nothing. `operation_named` knows only KMS, so the
        // explored operations of STS must bypass it. It is called for its error, which suggests similar names.
        let is_explored = |action: ApiAction| action.name() == operation && properties(action).work != Work::Unexplored;
        if !operation.contains('*') && operation != CRYPTOGRAPHIC && !ApiAction::all().any(is_explored) {
            operation_named(operation).map_err(|error| error.to_string())?;
        }
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Display for CallPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl CallPattern {
    /// Returns whether the pattern selects the call with this ID.
    pub(crate) fn matches(&self, id: &str) -> bool {
        self.matches_each_segment(id) || without_suffix(id).is_some_and(|shared| self.matches_each_segment(&shared))
    }

    /// Returns whether the pattern's Region, operation and hash each match that segment of the ID, whose hash keeps its
    /// suffix. Segments that the pattern omits match anything.
    fn matches_each_segment(&self, id: &str) -> bool {
        // A pattern without a slash names only an operation, so the ID's Region is skipped.
        let skipped = usize::from(!self.0.contains('/'));
        self.0.split('/').zip(id.split('/').skip(skipped)).all(|(pattern, segment)| {
            glob(pattern, segment)
                || (pattern == CRYPTOGRAPHIC && Operation::from_name(segment).is_some_and(Operation::is_cryptographic))
        })
    }
}

/// Returns an ID that ends with `HASH-SUFFIX.N` as `HASH.N`, which selects all calls that share the hash. The
/// repetition `.N` is optional. Returns `None` if the ID has no suffix.
fn without_suffix(id: &str) -> Option<String> {
    let (call, last_segment) = id.rsplit_once('/')?;
    let (hash, suffix) = last_segment.split_once('-')?;
    let repetition = suffix.find('.').map_or("", |dot| &suffix[dot..]);
    Some(format!("{call}/{hash}{repetition}"))
}

/// Returns whether any of the patterns selects the call with this ID.
pub(crate) fn any_matches(patterns: &[CallPattern], id: &str) -> bool {
    patterns.iter().any(|pattern| pattern.matches(id))
}

/// Returns whether `text` matches `pattern`, in which `*` matches any text.
fn glob(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let Some(mut remaining) = text.strip_circumfix(first, last) else {
        return false;
    };

    // The literal texts between the stars must occur in order.
    for segment in middle.split('*') {
        match remaining.split_once(segment) {
            Some((_, after)) => remaining = after,
            None => return false,
        }
    }
    true
}

/// One line of the `--accept` file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AcceptRule {
    /// The line's number, from 1.
    pub(crate) line: usize,
    call: CallPattern,
    /// The accepted fault, or `None` for all faults.
    fault: Option<Fault>,
}

impl AcceptRule {
    /// Reads an `--accept` file. Each line has the form `PATTERN FAULT`, and `#` starts a comment.
    pub(crate) fn read(file: &Path) -> Result<Vec<Self>, Failure> {
        let read = input_file::read(file, SMALL_FILE_BYTES_MAX).and_then(|bytes| Ok(text::decode(&bytes)?));
        let parsed = read.map_err(|error| error.to_string()).and_then(|text| Self::parse(&text));
        Ok(parsed.map_err(|cause| format!("--accept {}: {cause}; nothing was started", file.display()))?)
    }

    fn parse(text: &str) -> Result<Vec<Self>, String> {
        let mut rules = Vec::new();
        // Decoding has turned CRLF into LF. A CR alone ends a line too, or a comment would hide the rest of the file.
        for (line, text) in (1..).zip(text.split(['\n', '\r'])) {
            let words = text.split('#').next().unwrap_or_default().split_whitespace();
            let entry = match words.collect::<Vec<_>>()[..] {
                [] => continue,
                [call, "*"] => call.parse().map(|call| (call, None)),
                [call, fault] => call.parse().and_then(|call| Ok((call, Some(fault.parse()?)))),
                _ => Err("expected a call and a fault, such as `CreateKey error-after`".to_owned()),
            };
            let (call, fault) = entry.map_err(|cause| format!("line {line}: {cause}"))?;
            rules.push(Self { line, call, fault });
        }
        Ok(rules)
    }

    /// Returns the rule as a line of the file.
    pub(crate) fn text(&self) -> String {
        format!("{} {}", self.call, self.fault.map_or("*", Fault::name))
    }

    /// Returns whether the rule accepts this fault at the call with this ID.
    pub(crate) fn matches(&self, id: &str, fault: Fault) -> bool {
        self.call.matches(id) && self.fault.is_none_or(|accepted| accepted == fault)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a pattern that selects the wrong call, and a mistyped pattern that silently selects nothing.
    #[test]
    fn patterns_select_calls() {
        let matches = |pattern: &str| pattern.parse::<CallPattern>().unwrap().matches("us-east-1/GenerateDataKey/3fa1");
        for pattern in ["*", "GenerateDataKey", "Gen*Data*", "us-*/*", "*/*/3fa1", "cryptographic"] {
            assert!(matches(pattern), "{pattern}");
        }
        for pattern in ["GenerateDataKeyPair", "Key*", "eu-*/*", "*/*/3fa", "G*Key*Data*"] {
            assert!(!matches(pattern), "{pattern}");
        }
        for invalid in ["decrypt", "", "us-east-1", "a/Decrypt/b/c"] {
            assert!(invalid.parse::<CallPattern>().is_err(), "{invalid}");
        }
    }

    /// Catches a line that accepts more cases than it names, and an error without a line number.
    #[test]
    fn the_accept_file_has_one_case_on_each_line() {
        let rules = AcceptRule::parse("# why\n\nCreateKey reset # because\nDecrypt *\n").unwrap();
        let accepts = |id, fault| rules.iter().any(|rule| rule.matches(id, fault));
        assert!(accepts("r/CreateKey/0", Fault::Reset) && accepts("r/Decrypt/0", Fault::Outage));
        assert!(!accepts("r/CreateKey/0", Fault::Throttle));
        assert_eq!(AcceptRule::parse("# why\rDecrypt *\r").unwrap().len(), 1);
        assert!(AcceptRule::parse("\nCreateKey").unwrap_err().starts_with("line 2: "));
        assert!(AcceptRule::parse("CreateKey slower").unwrap_err().contains("slow-transition"));
    }
}
