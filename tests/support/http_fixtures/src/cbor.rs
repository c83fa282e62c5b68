//! A client's side of Smithy RPC v2 CBOR for KMS. It shares no code with `keyrum-server`, and converts from and to the
//! values of the JSON protocol, so that one test can use either protocol.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ciborium_ll::{Decoder, Encoder, Header, simple};
use serde_json::{Map, Value, json};

use crate::samples;

/// Returns the shape of a list's or a map's entries, or of a structure's member. It is null if the model has none.
fn inner(shape: &Value, name: &str) -> &'static Value {
    let references = [&shape["member"], &shape["value"], &shape["members"][name]];
    samples::shape(references.into_iter().find_map(|reference| reference["shape"].as_str()).unwrap_or_default())
}

/// Encodes a value of the named shape. Its maps have an indefinite length, like those of AWS's SDK for Rust.
pub fn encode(value: &Value, shape: &str) -> Vec<u8> {
    // No item is more than five times as long as its JSON.
    let mut bytes = vec![0; 5 * value.to_string().len()];
    let mut unused = &mut bytes[..];
    write(&mut unused, value, samples::shape(shape));
    let unused_bytes = unused.len();
    bytes.truncate(bytes.len() - unused_bytes);
    bytes
}

fn write(out: &mut &mut [u8], value: &Value, shape: &Value) {
    let push = |out: &mut &mut [u8], header| Encoder::from(out).push(header).unwrap();
    match value {
        Value::Null => push(out, Header::Simple(simple::NULL)),
        Value::Bool(value) => push(out, Header::Simple(if *value { simple::TRUE } else { simple::FALSE })),
        Value::Number(number) => {
            if shape["type"] == "timestamp" {
                push(out, Header::Tag(1));
            }
            let integer = number.as_u64().map(Header::Positive);
            let integer = integer.or(number.as_i64().map(|negative| Header::Negative(!negative as u64)));
            push(out, integer.unwrap_or(Header::Float(number.as_f64().unwrap())));
        }
        Value::String(text) if shape["type"] == "blob" => {
            Encoder::from(out).bytes(&STANDARD.decode(text).unwrap(), None).unwrap();
        }
        Value::String(text) => Encoder::from(out).text(text, None).unwrap(),
        Value::Array(values) => {
            push(out, Header::Array(Some(values.len())));
            values.iter().for_each(|value| write(out, value, inner(shape, "")));
        }
        Value::Object(members) => {
            push(out, Header::Map(None));
            for (name, value) in members {
                Encoder::from(&mut *out).text(name, None).unwrap();
                write(out, value, inner(shape, name));
            }
            push(out, Header::Break);
        }
    }
}

/// Decodes a response of the named shape, or an error. Panics unless exactly the model's blobs are byte strings, and
/// exactly its timestamps have tag 1.
pub fn decode(mut bytes: &[u8], shape: Option<&str>) -> Value {
    let value = read(&mut bytes, samples::shape(shape.unwrap_or_default()));
    assert!(bytes.is_empty(), "bytes follow {value}");
    value
}

fn read(bytes: &mut &[u8], shape: &Value) -> Value {
    let mut decoder = Decoder::from(*bytes);
    let header = decoder.pull().unwrap();
    *bytes = &bytes[decoder.offset()..];

    assert_eq!(matches!(header, Header::Bytes(_)), shape["type"] == "blob", "{header:?} for {shape}");
    assert_eq!(header == Header::Tag(1), shape["type"] == "timestamp", "{header:?} for {shape}");
    match header {
        Header::Simple(simple::NULL) => Value::Null,
        Header::Simple(value @ (simple::FALSE | simple::TRUE)) => json!(value == simple::TRUE),
        Header::Positive(number) => json!(number),
        Header::Float(number) => json!(number),
        Header::Tag(1) => read(bytes, &Value::Null),
        Header::Bytes(Some(length)) => json!(STANDARD.encode(bytes.split_off(..length).unwrap())),
        Header::Text(Some(length)) => json!(str::from_utf8(bytes.split_off(..length).unwrap()).unwrap()),
        Header::Array(Some(length)) => (0..length).map(|_| read(bytes, inner(shape, ""))).collect(),
        Header::Map(Some(length)) => {
            let mut members = Map::new();
            for _ in 0..length {
                let name = read(bytes, &Value::Null).as_str().unwrap().to_owned();
                let value = read(bytes, inner(shape, &name));
                members.insert(name, value);
            }
            members.into()
        }
        _ => panic!("no response has {header:?}"),
    }
}
