//! Tells a broken seed file from input of no known format, such as Terraform's text for people.
//!
//! Almost any text is YAML, so that parser's errors mislead for such input, and take seconds for a large file. Input that
//! cannot load is rejected unparsed. Other input is parsed, and keeps its error only if it *resembles* a seed file.

use std::collections::BTreeMap;
use std::path::Path;

use keyrum_types::similar_names;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::error::SeedFileError;
use crate::position::Position;

/// The top-level fields of which every list of keys and every template has one.
const FIELDS: [&str; 5] = ["keys", "Keys", "Aliases", "Resources", "AWSTemplateFormatVersion"];

/// The size up to which parsing is quick.
const QUICK_BYTES_MAX: usize = 256 << 10;

/// Returns the one error for all such input.
pub(crate) fn error(file: &Path) -> SeedFileError {
    let problem = "its format is unknown. Keyrum reads a Terraform state, the output of `terraform show -json [PLAN]`, \
                   a CloudFormation template, a cdk.out directory, an account's export, and a list of keys under \
                   `keys:` or, as for local-kms, `Keys:`";
    SeedFileError::invalid(&Position::of_file(file), problem)
}

/// Returns whether a text is certainly neither a list of keys nor a template, without parsing it as YAML.
pub(crate) fn is_certain(text: &str) -> bool {
    let is_large = text.len() > QUICK_BYTES_MAX;
    match json_fields(text) {
        Some(names) if is_large => !names
            .iter()
            .any(|name| FIELDS.contains(&name.as_str()) && (name != "Resources" || !has_list_of_resources(text))),
        // The reader of templates explains a small one that is wrapped in other JSON.
        Some(names) => !names.iter().any(|name| is_field(name)) && !text.contains("AWS::"),
        None if is_large && text.starts_with(['{', '[']) => !has_field_anywhere(text),
        // Source code that mentions CloudFormation's types would be taken for a template.
        None => (is_large || text.contains("AWS::")) && !has_field_anywhere(text) && !resembles_seed_file(text),
    }
}

/// Returns whether a text is blank, or seems to have one of the [`FIELDS`] at its top level, even a misspelled one.
pub(crate) fn resembles_seed_file(text: &str) -> bool {
    if let Some(names) = json_fields(text) {
        return names.iter().any(|name| is_field(name));
    }

    let is_content =
        |line: &&str| !matches!(line.trim(), "" | "---") && !line.trim_start().starts_with(['#', '/', '*', '%']);
    let mut lines = text.lines().filter(is_content).peekable();
    let Some(&first) = lines.peek() else {
        return !text.trim_start().starts_with(['/', '*', '%']);
    };

    let is_punctuation = |character: char| !character.is_alphanumeric();
    let starts_with_field =
        |segment: &str| is_field(segment.split(':').next().unwrap_or_default().trim_matches(is_punctuation));
    if first.trim_start_matches([' ', '\t', '-']).starts_with('{') {
        return lines.flat_map(|line| line.split(['{', ',', '['])).any(starts_with_field);
    }
    let indent = |line: &str| line.len() - line.trim_start().len();
    lines.filter(|line| indent(line) <= indent(first)).any(starts_with_field)
}

/// Returns whether `Resources` is a list, as in many responses of AWS, but in no template.
fn has_list_of_resources(json: &str) -> bool {
    #[derive(Deserialize)]
    struct Response {
        #[serde(rename = "Resources")]
        _resources: Vec<IgnoredAny>,
    }
    serde_json::from_str::<Response>(json).is_ok()
}

/// Returns whether a colon follows one of the [`FIELDS`], at any depth.
fn has_field_anywhere(text: &str) -> bool {
    let mut rests = FIELDS.iter().flat_map(|field| text.split(*field).skip(1));
    rests.any(|rest| rest.trim_start_matches(['"', '\'']).trim_start().starts_with(':'))
}

/// Returns the top-level names of a text that starts with a whole JSON object or array.
fn json_fields(text: &str) -> Option<Vec<String>> {
    let mut json = serde_json::Deserializer::from_str(text);
    if text.trim_start().starts_with('[') {
        return IgnoredAny::deserialize(&mut json).ok().map(|_| Vec::new());
    }
    BTreeMap::<String, IgnoredAny>::deserialize(&mut json).ok().map(|members| members.into_keys().collect())
}

fn is_field(name: &str) -> bool {
    let may_be_typo = name.starts_with(['k', 'K']) && (3..=5).contains(&name.len());
    FIELDS.contains(&name)
        || name.eq_ignore_ascii_case("keys")
        || (may_be_typo && !similar_names(name, ["keys"]).is_empty())
}
