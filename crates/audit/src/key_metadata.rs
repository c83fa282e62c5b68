//! Converts the API's `KeyMetadata` to the JSON format of audit records.

use keyrum_server::protocol::json;
use keyrum_server::protocol::json::{ObjectWriter, Value, write_text};
use keyrum_server::write_key_metadata;
use keyrum_service::KeyMetadata;

use crate::record::date;

/// Returns a key's metadata as JSON in the format of audit records.
pub(crate) fn key_metadata_json(key: &KeyMetadata) -> Vec<u8> {
    let mut api = ObjectWriter::with_capacity(1024);
    write_key_metadata(&mut api, key);
    let api = api.finish();
    let mut out = Vec::with_capacity(api.len() + 64);
    if let Some(value) = json::parse(&api) {
        write_in_record_format("", &value, &mut out);
    }
    out
}

/// Writes an API value in the format of audit records: member names start with a lowercase letter, and dates are ISO
/// 8601 strings. `name` is the name of the member that holds the value, which identifies dates.
fn write_in_record_format(name: &str, value: &Value<'_>, out: &mut Vec<u8>) {
    let write_separator = |position: usize, out: &mut Vec<u8>| {
        if position > 0 {
            out.push(b',');
        }
    };

    match value {
        Value::Object(members) => {
            out.push(b'{');
            for (position, (name, value)) in members.iter().enumerate() {
                write_separator(position, out);
                // The name's first letter will follow the opening quote.
                let start = out.len() + 1;
                write_text(out, name);
                out[start].make_ascii_lowercase();
                out.push(b':');
                write_in_record_format(name, value, out);
            }
            out.push(b'}');
        }
        Value::List(values) => {
            out.push(b'[');
            for (position, value) in values.iter().enumerate() {
                write_separator(position, out);
                write_in_record_format(name, value, out);
            }
            out.push(b']');
        }
        Value::Text(text) => write_text(out, text),
        Value::Bool(value) => {
            let text: &[u8] = if *value { b"true" } else { b"false" };
            out.extend_from_slice(text);
        }
        Value::Number(number) if name.ends_with("Date") || name == "ValidTo" => {
            write_text(out, &date(number.time()));
        }
        Value::Number(number) => out.extend_from_slice(number.to_string().as_bytes()),
        Value::Null | Value::Blob(_) => out.extend_from_slice(b"null"),
    }
}
