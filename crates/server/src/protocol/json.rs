//! Parses a request's JSON into a tree that borrows from the request's bytes, and writes a response's JSON directly to
//! bytes.
//!
//! The tree keeps members in their original order, because the service model is parsed with it too, and the model's
//! order matters. It also keeps repeated members, of which the last one wins. `serde_json` limits nesting to 128
//! levels, so parsing, validating or dropping a tree cannot overflow the stack.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use base64::Engine as _;
use keyrum_types::UnixMillis;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::{Serialize, Serializer};
use zeroize::Zeroizing;

use crate::protocol::blob_encoding::BASE64;

/// A JSON value, or a blob.
#[derive(Clone)]
#[expect(missing_docs, reason = "the variants are JSON's types")]
pub enum Value<'a> {
    Null,
    Bool(bool),
    Number(Number),
    Text(Cow<'a, str>),
    /// A byte string of CBOR, or Base64 text that the validator has decoded.
    Blob(Blob),
    List(Vec<Value<'a>>),
    Object(Members<'a>),
}

/// An object's members in the order sent, repeated ones included.
pub type Members<'a> = Vec<(Cow<'a, str>, Value<'a>)>;

/// The decoded bytes of a blob. They are often a plaintext, so they are zeroed on drop.
pub type Blob = Zeroizing<Vec<u8>>;

/// A JSON number. Integers of up to 64 bits are represented exactly.
#[derive(Clone, Copy, PartialEq)]
#[expect(missing_docs, reason = "the variants are JSON's types")]
pub enum Number {
    Int(i64),
    /// An integer above `i64::MAX`.
    Large(u64),
    Float(f64),
}

impl Number {
    /// Returns the number if it is an integer. Every limit in the service model fits into 64 bits.
    pub fn as_integer(self) -> Option<i128> {
        match self {
            Self::Int(int) => Some(i128::from(int)),
            Self::Large(int) => Some(i128::from(int)),
            // The cast saturates, so 1e300 is simply out of every range.
            Self::Float(float) if float.fract() == 0.0 => Some(float as i128),
            Self::Float(_) => None,
        }
    }

    /// Interprets the number as seconds since 1970, with millisecond precision. An earlier time becomes 0.
    pub fn time(self) -> UnixMillis {
        // Casts saturate.
        UnixMillis(match (self.as_integer(), self) {
            (Some(integer), _) => u64::try_from(integer.max(0)).unwrap_or(u64::MAX).saturating_mul(1000),
            (None, Self::Float(float)) => (float * 1000.0).round() as u64,
            (None, Self::Int(_) | Self::Large(_)) => {
                unreachable!("`as_integer` converts every integer variant")
            }
        })
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Int(int) => int.fmt(f),
            Self::Large(int) => int.fmt(f),
            Self::Float(float) => float.fmt(f),
        }
    }
}

/// Parses `bytes` as exactly one JSON value. Returns `None` if they are anything else.
pub fn parse(bytes: &[u8]) -> Option<Value<'_>> {
    serde_json::from_slice(bytes).ok()
}

/// Parses `bytes` as exactly one JSON object, and returns its members.
pub fn parse_object(bytes: &[u8]) -> Option<Members<'_>> {
    match parse(bytes)? {
        Value::Object(members) => Some(members),
        _ => None,
    }
}

/// Returns the member called `name`, or the last one if it is repeated. A null value counts as absent.
pub fn find<'v, 'a>(members: &'v [(Cow<'a, str>, Value<'a>)], name: &str) -> Option<&'v Value<'a>> {
    let (_, value) = members.iter().rev().find(|(known, _)| known == name)?;
    if matches!(value, Value::Null) { None } else { Some(value) }
}

impl Serialize for Value<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => serializer.serialize_unit(),
            Self::Bool(value) => serializer.serialize_bool(*value),
            Self::Number(Number::Int(int)) => serializer.serialize_i64(*int),
            Self::Number(Number::Large(int)) => serializer.serialize_u64(*int),
            Self::Number(Number::Float(float)) => serializer.serialize_f64(*float),
            Self::Text(text) => serializer.serialize_str(text),
            Self::Blob(blob) => serializer.serialize_str(&Zeroizing::new(BASE64.encode(blob))),
            Self::List(values) => serializer.collect_seq(values),
            Self::Object(members) => serializer.collect_map(members.iter().map(|(name, value)| (&**name, value))),
        }
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Value<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Value<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Self::Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Self::Value, E> {
        Ok(Value::Number(Number::Int(value)))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Self::Value, E> {
        Ok(Value::Number(i64::try_from(value).map_or(Number::Large(value), Number::Int)))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Self::Value, E> {
        Ok(Value::Number(Number::Float(value)))
    }

    fn visit_borrowed_str<E>(self, value: &'de str) -> Result<Self::Value, E> {
        Ok(Value::Text(Cow::Borrowed(value)))
    }

    fn visit_str<E>(self, value: &str) -> Result<Self::Value, E> {
        Ok(Value::Text(Cow::Owned(value.to_owned())))
    }

    fn visit_string<E>(self, value: String) -> Result<Self::Value, E> {
        Ok(Value::Text(Cow::Owned(value)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        let mut values = Vec::new();
        while let Some(value) = seq.next_element()? {
            values.push(value);
        }
        Ok(Value::List(values))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut members = Vec::with_capacity(4);
        while let Some(MemberName(name)) = map.next_key()? {
            members.push((name, map.next_value()?));
        }
        Ok(Value::Object(members))
    }
}

/// A member's name. This wrapper exists because `Cow`'s own `Deserialize` implementation never borrows.
struct MemberName<'a>(Cow<'a, str>);

impl<'de: 'a, 'a> Deserialize<'de> for MemberName<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Name;
        impl<'de> Visitor<'de> for Name {
            type Value = MemberName<'de>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a member's name")
            }
            fn visit_borrowed_str<E>(self, value: &'de str) -> Result<Self::Value, E> {
                Ok(MemberName(Cow::Borrowed(value)))
            }
            fn visit_str<E>(self, value: &str) -> Result<Self::Value, E> {
                Ok(MemberName(Cow::Owned(value.to_owned())))
            }
        }
        deserializer.deserialize_str(Name)
    }
}

/// Writes one JSON object, member by member, directly into a response's bytes.
///
/// It does not use a serializer, because most of a response is usually Base64 text. A serializer would check each of
/// those bytes for characters to escape.
pub struct ObjectWriter {
    out: Vec<u8>,
    /// Whether the innermost open object has no members yet, so that the next one needs no comma.
    is_first_member: bool,
}

impl Default for ObjectWriter {
    fn default() -> Self {
        Self::new()
    }
}

impl ObjectWriter {
    /// Starts an object.
    pub fn new() -> Self {
        Self::with_capacity(256)
    }

    /// Starts an object, and allocates `bytes` bytes for it.
    pub fn with_capacity(bytes: usize) -> Self {
        let mut out = Vec::with_capacity(bytes);
        out.push(b'{');
        Self { out, is_first_member: true }
    }

    /// Ends the object, and returns its bytes.
    pub fn finish(mut self) -> Vec<u8> {
        self.out.push(b'}');
        self.out
    }

    fn write_name(&mut self, name: &'static str) {
        if !self.is_first_member {
            self.out.push(b',');
        }
        self.is_first_member = false;
        self.out.push(b'"');
        self.out.extend_from_slice(name.as_bytes());
        self.out.extend_from_slice(b"\":");
    }

    /// Writes a string.
    pub fn text(&mut self, name: &'static str, value: &str) -> &mut Self {
        self.write_name(name);
        write_text(&mut self.out, value);
        self
    }

    /// Writes a string, or omits the member if there is none.
    pub fn text_if(&mut self, name: &'static str, value: Option<&str>) -> &mut Self {
        if let Some(value) = value {
            self.text(name, value);
        }
        self
    }

    /// Writes a value that is already encoded as JSON.
    pub fn raw(&mut self, name: &'static str, json: &[u8]) -> &mut Self {
        self.write_name(name);
        self.out.extend_from_slice(json);
        self
    }

    /// Writes a string that needs no escaping, such as an id.
    pub fn plain(&mut self, name: &'static str, text: &[u8]) -> &mut Self {
        assert!(!text.contains(&b'"') && !text.contains(&b'\\'), "{name} needs escaping");
        self.write_name(name);
        self.out.push(b'"');
        self.out.extend_from_slice(text);
        self.out.push(b'"');
        self
    }

    /// Writes an integer.
    pub fn number(&mut self, name: &'static str, value: u64) -> &mut Self {
        self.write_name(name);
        self.out.extend_from_slice(value.to_string().as_bytes());
        self
    }

    /// Writes a boolean.
    pub fn boolean(&mut self, name: &'static str, value: bool) -> &mut Self {
        self.write_name(name);
        self.out.extend_from_slice(if value { b"true" } else { b"false" });
        self
    }

    /// Writes a timestamp, as seconds since 1970 with three decimal places.
    pub fn time(&mut self, name: &'static str, value: UnixMillis) -> &mut Self {
        self.write_name(name);
        self.out.extend_from_slice(value.to_string().as_bytes());
        self
    }

    /// Writes a timestamp, or omits the member if there is none.
    pub fn time_if(&mut self, name: &'static str, value: Option<UnixMillis>) -> &mut Self {
        if let Some(value) = value {
            self.time(name, value);
        }
        self
    }

    /// Writes bytes as Base64.
    pub fn blob(&mut self, name: &'static str, value: &[u8]) -> &mut Self {
        self.write_name(name);
        self.out.push(b'"');
        let start = self.out.len();
        self.out.resize(start + value.len().div_ceil(3) * 4, 0);
        BASE64
            .encode_slice(value, &mut self.out[start..])
            .expect("padded base64 takes exactly four bytes for every three");
        self.out.push(b'"');
        self
    }

    /// Writes a nested object, whose members `fill` adds.
    pub fn object(&mut self, name: &'static str, fill: impl FnOnce(&mut Self)) -> &mut Self {
        self.write_name(name);
        self.nested(fill);
        self
    }

    /// Writes a list with one object for each item.
    pub fn objects<T>(
        &mut self,
        name: &'static str,
        items: impl IntoIterator<Item = T>,
        mut fill: impl FnMut(&mut Self, T),
    ) -> &mut Self {
        self.list(name, items, |writer, item| writer.nested(|writer| fill(writer, item)))
    }

    /// Writes a list of strings.
    pub fn texts<T: AsRef<str>>(&mut self, name: &'static str, items: impl IntoIterator<Item = T>) -> &mut Self {
        self.list(name, items, |writer, item| write_text(&mut writer.out, item.as_ref()))
    }

    /// Writes a map from strings to strings.
    pub fn map(&mut self, name: &'static str, pairs: &BTreeMap<String, String>) -> &mut Self {
        self.map_with(name, pairs, |map, value| write_text(&mut map.out, value))
    }

    /// Writes a map with one object for each entry.
    pub fn map_of_objects<'k, T>(
        &mut self,
        name: &'static str,
        entries: impl IntoIterator<Item = (&'k str, T)>,
        mut fill: impl FnMut(&mut Self, T),
    ) -> &mut Self {
        self.map_with(name, entries, |map, entry| map.nested(|object| fill(object, entry)))
    }

    fn map_with<T>(
        &mut self,
        name: &'static str,
        entries: impl IntoIterator<Item = (impl AsRef<str>, T)>,
        mut write: impl FnMut(&mut Self, T),
    ) -> &mut Self {
        self.object(name, |map| {
            for (position, (key, entry)) in entries.into_iter().enumerate() {
                if position > 0 {
                    map.out.push(b',');
                }
                write_text(&mut map.out, key.as_ref());
                map.out.push(b':');
                write(map, entry);
            }
        })
    }

    fn list<T>(
        &mut self,
        name: &'static str,
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T),
    ) -> &mut Self {
        self.write_name(name);
        self.out.push(b'[');
        for (position, item) in items.into_iter().enumerate() {
            if position > 0 {
                self.out.push(b',');
            }
            write(self, item);
        }
        self.out.push(b']');
        self
    }

    fn nested(&mut self, fill: impl FnOnce(&mut Self)) {
        self.out.push(b'{');
        self.is_first_member = true;
        fill(self);
        self.is_first_member = false;
        self.out.push(b'}');
    }
}

/// Appends a JSON string.
pub fn write_text(out: &mut Vec<u8>, text: &str) {
    let bytes = text.as_bytes();
    out.reserve(bytes.len() + 2);
    out.push(b'"');

    // Almost no string needs escaping. A scan without an early exit can be vectorized.
    let needs_escape = |byte: u8| byte < 0x20 || byte == b'"' || byte == b'\\';
    if !bytes.iter().fold(false, |any, &byte| any | needs_escape(byte)) {
        out.extend_from_slice(bytes);
        out.push(b'"');
        return;
    }

    let mut written = 0;
    for (at, &byte) in bytes.iter().enumerate() {
        if !needs_escape(byte) {
            continue;
        }
        out.extend_from_slice(&bytes[written..at]);
        written = at + 1;
        match byte {
            b'"' => out.extend_from_slice(b"\\\""),
            b'\\' => out.extend_from_slice(b"\\\\"),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            _ => {
                const HEX: &[u8; 16] = b"0123456789abcdef";
                out.extend_from_slice(b"\\u00");
                out.push(HEX[usize::from(byte >> 4)]);
                out.push(HEX[usize::from(byte & 15)]);
            }
        }
    }

    out.extend_from_slice(&bytes[written..]);
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches output that is not valid JSON, or whose values differ from those that were written.
    #[test]
    fn written_values_round_trip() {
        let odd = "quote\" back\\ line\n tab\t bell\u{7} é \u{1f511} del\u{7f}";
        let mut writer = ObjectWriter::new();
        writer
            .text("Text", odd)
            .number("Number", u64::MAX)
            .boolean("Yes", true)
            .time("Time", UnixMillis(1_789_212_697_616))
            .blob("Blob", b"\x00\xff\x10\x20")
            .blob("Empty", b"")
            .objects("List", [1, 2], |writer, item| {
                writer.number("Item", item).boolean("Last", item == 2);
            })
            .texts("Texts", ["a", odd])
            .object("Object", |_| {})
            .text("After", "");
        let bytes = writer.finish();
        let read: serde_json::Value = serde_json::from_slice(&bytes).unwrap();
        assert_eq!(
            read,
            serde_json::json!({
                "Text": odd, "Number": u64::MAX, "Yes": true, "Time": 1_789_212_697.616,
                "Blob": "AP8QIA==", "Empty": "",
                "List": [{"Item": 1, "Last": false}, {"Item": 2, "Last": true}],
                "Texts": ["a", odd], "Object": {}, "After": "",
            })
        );
        let text = String::from_utf8(bytes).unwrap();
        assert!(text.contains("\"Time\":1789212697.616,"), "{text}");
    }

    /// Catches a repeated member whose first value is used, and a null that is treated as a value.
    #[test]
    fn the_last_of_repeated_members_counts() {
        let Some(Value::Object(members)) = parse(br#"{"a":1,"a":2,"b":3,"b":null}"#) else {
            panic!("the text was not parsed as an object");
        };
        assert!(matches!(find(&members, "a"), Some(Value::Number(Number::Int(2)))));
        assert!(find(&members, "b").is_none());
    }

    /// Catches a string without escapes that is copied, and invalid JSON that is accepted.
    #[test]
    fn plain_text_is_borrowed() {
        assert!(matches!(parse(br#""plain""#), Some(Value::Text(Cow::Borrowed("plain")))));
        assert!(matches!(parse(br#""\u0041""#), Some(Value::Text(Cow::Owned(text))) if text == "A"));
        let deep = "[".repeat(100_000);
        for bad in ["", " ", "{", "{} x", "\u{feff}{}", "nul", "1e999", r#""\ud800""#, &deep] {
            assert!(parse(bad.as_bytes()).is_none(), "{bad}");
        }
        assert!(parse(b"{\"a\":\"\xff\"}").is_none());
    }
}
