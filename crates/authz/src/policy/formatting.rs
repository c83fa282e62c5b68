//! Formats a policy as AWS KMS returns it. The whitespace is added when a client reads the policy.
//!
//! Source: the policies of AWS managed keys in `managed/policies.txt`, and those of keys whose policy was replaced.

use std::fmt::Write as _;

use crate::policy::json::Json;

/// Returns JSON without its white space and with sorted members, or any other text unchanged.
pub fn canonical_json(text: &str) -> String {
    let Ok(mut value) = serde_json::from_str::<serde_json::Value>(text) else {
        return text.to_owned();
    };
    value.sort_all_objects();
    value.to_string()
}

/// Formats a policy with the whitespace that AWS KMS uses. A text that cannot be parsed, as old logs may contain, is
/// returned unchanged.
pub fn format_policy(text: &str) -> String {
    let Ok(document) = Json::parse(text) else {
        return text.to_owned();
    };
    let mut out = String::with_capacity(2 * text.len());
    write(&document, 0, &mut out);
    escape_beyond_latin1(&out)
}

/// Writes each character above U+00FF as an escape, because the API accepts it in a policy in no other form.
fn escape_beyond_latin1(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for unit in json.encode_utf16() {
        match u8::try_from(unit) {
            Ok(latin1) => out.push(latin1.into()),
            Err(_) => write!(out, "\\u{unit:04X}").expect("writing to a String cannot fail"),
        }
    }
    out
}

/// Returns a document's text without whitespace.
pub(super) fn compact(value: &Json) -> String {
    let mut out = String::new();
    match value {
        Json::List(items) => {
            let items: Vec<_> = items.iter().map(compact).collect();
            out.extend(["[", &items.join(","), "]"]);
        }
        Json::Object(members) => {
            out.push('{');
            for (index, (name, value)) in members.iter().enumerate() {
                out.push_str(if index == 0 { "" } else { "," });
                write_text(name, &mut out);
                out.extend([":", &compact(value)]);
            }
            out.push('}');
        }
        scalar => write(scalar, 0, &mut out),
    }
    out
}

/// Appends `value` to `out`. `depth` is the indentation level, which only objects increase.
fn write(value: &Json, depth: usize, out: &mut String) {
    match value {
        Json::Null => out.push_str("null"),
        Json::Bool(true) => out.push_str("true"),
        Json::Bool(false) => out.push_str("false"),
        Json::Number(number) => out.push_str(number),
        Json::Text(text) => write_text(text, out),
        Json::List(items) => {
            out.push_str("[ ");
            for (index, item) in items.iter().enumerate() {
                out.push_str(if index == 0 { "" } else { ", " });
                write(item, depth, out);
            }
            out.push_str(if items.is_empty() { "]" } else { " ]" });
        }
        Json::Object(members) if members.is_empty() => out.push_str("{ }"),
        Json::Object(members) => {
            for (index, (name, value)) in members.iter().enumerate() {
                out.push(if index == 0 { '{' } else { ',' });
                new_line(depth + 1, out);
                write_text(name, out);
                out.push_str(" : ");
                write(value, depth + 1, out);
            }
            new_line(depth, out);
            out.push('}');
        }
    }
}

fn new_line(depth: usize, out: &mut String) {
    out.push('\n');
    out.extend(std::iter::repeat_n("  ", depth));
}

fn write_text(text: &str, out: &mut String) {
    out.push('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\0'..' ' => write!(out, "\\u{:04X}", u32::from(character)).expect("writing to a String cannot fail"),
            character => out.push(character),
        }
    }
    out.push('"');
}

#[cfg(test)]
mod tests {
    use keyrum_types::{ManagedService, Region};

    use super::*;
    use crate::managed_key_policy;

    /// Catches whitespace that AWS KMS would not write. Its own documents must be reproduced exactly, even from input
    /// without whitespace.
    #[test]
    fn documents_are_formatted_like_aws() {
        let region: Region = "us-east-1".parse().unwrap();
        let account = "111122223333".parse().unwrap();
        for alias in ManagedService::aliases() {
            let service = ManagedService::from_alias(alias).unwrap();
            let real = managed_key_policy(&region, account, alias, service);
            assert_eq!(format_policy(&real), real);
            let dense: String = real.lines().map(str::trim).collect();
            let dense = dense.replace("\" : ", "\":").replace("[ ", "[");
            assert_eq!(format_policy(&dense), real);
        }
        assert_eq!(
            format_policy("{\"a\":[],\"b\":{},\"c\":[1.50,true,null],\"d\":\"\\\"\\u00e9\\/\\n\\u0001\"}"),
            "{\n  \"a\" : [ ],\n  \"b\" : { },\n  \"c\" : [ 1.50, true, null ],\n  \
             \"d\" : \"\\\"\u{e9}/\\n\\u0001\"\n}"
        );
        for other in ["no policy", "{\"a\":1,\"a\":2}"] {
            assert_eq!(format_policy(other), other);
        }
    }
}
