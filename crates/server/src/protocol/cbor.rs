//! CBOR as a second spelling of JSON. A request is parsed into the tree of [`json`], and a response is written as JSON
//! and then converted. Both protocols therefore share one validator and one writer.
//!
//! The spellings differ in two types. A blob is a byte string instead of Base64 text, and a timestamp is a number with
//! tag 1. The parser needs no model for them, but the converter does.
//!
//! A length in a request is only a claim, so nothing is allocated for items that have not been read yet.
//!
//! Source: RFC 8949; the Smithy specification, "Smithy RPC v2 CBOR protocol".

use std::borrow::Cow;

use base64::Engine as _;
use ciborium_ll::{Decoder, Encoder, Header, simple};

use crate::protocol::blob_encoding::BASE64;
use crate::protocol::json::{self, Blob, Members, Number, Value};
use crate::protocol::model::{Model, ShapeId, ShapeKind};

/// The tag of a number of seconds since 1970.
const TIMESTAMP_TAG: u64 = 1;

/// The most maps and arrays that may enclose a value. It is the limit of `serde_json`.
const DEPTH_MAX: usize = 127;

/// The most entries of a map or an array that are allocated in advance.
const RESERVED_ENTRIES_MAX: usize = 4;

/// The size of the largest header: its first byte and a number of 64 bits.
const HEADER_BYTES_MAX: usize = 9;

/// Why a body has no equivalent in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum MalformedCbor {
    #[error("it ends before its last item does, or a length exceeds the rest of it")]
    Truncated,
    #[error("bytes follow its first item")]
    TrailingBytes,
    #[error("it has a reserved or misplaced header")]
    InvalidHeader,
    #[error("its maps and arrays are nested more than {DEPTH_MAX} levels deep")]
    TooDeep,
    #[error("a text string is not UTF-8")]
    InvalidText,
    #[error("a key of a map is not a text string")]
    InvalidKey,
    #[error("a number is infinite or NaN")]
    NotFinite,
    #[error("it has a tag that is not tag 1 on a number of seconds")]
    UnsupportedTag,
    #[error("it is not a map")]
    NotMap,
}

/// Parses a body, which is one map, and returns its members. An empty body has none.
pub fn parse_object(bytes: &[u8]) -> Result<Members<'_>, MalformedCbor> {
    if bytes.is_empty() {
        return Ok(Members::new());
    }

    let mut reader = Reader { rest: bytes };
    let Header::Map(length) = reader.header()? else {
        return Err(MalformedCbor::NotMap);
    };
    let members = reader.members(length, 1)?;
    if reader.rest.is_empty() { Ok(members) } else { Err(MalformedCbor::TrailingBytes) }
}

/// Reads items from a body. Text strings borrow from it.
struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn header(&mut self) -> Result<Header, MalformedCbor> {
        let mut decoder = Decoder::from(self.rest);
        let header = decoder.pull().map_err(|error| match error {
            ciborium_ll::Error::Io(_) => MalformedCbor::Truncated,
            ciborium_ll::Error::Syntax(_) => MalformedCbor::InvalidHeader,
        })?;
        self.rest = &self.rest[decoder.offset()..];
        Ok(header)
    }

    /// Reads the rest of the item that starts with `header`. `depth` is the number of containers around it.
    fn value(&mut self, header: Header, depth: usize) -> Result<Value<'a>, MalformedCbor> {
        Ok(match header {
            Header::Simple(simple::NULL | simple::UNDEFINED) => Value::Null,
            Header::Simple(simple::FALSE) => Value::Bool(false),
            Header::Simple(simple::TRUE) => Value::Bool(true),
            Header::Simple(_) | Header::Break => return Err(MalformedCbor::InvalidHeader),
            Header::Positive(_) | Header::Negative(_) | Header::Float(_) => Value::Number(number(header)?),
            Header::Tag(TIMESTAMP_TAG) => Value::Number(number(self.header()?)?),
            Header::Tag(_) => return Err(MalformedCbor::UnsupportedTag),
            Header::Bytes(_) => Value::Blob(Blob::new(self.string(header)?.into_owned())),
            Header::Text(_) => Value::Text(self.text(header)?),
            Header::Array(_) | Header::Map(_) if depth == DEPTH_MAX => return Err(MalformedCbor::TooDeep),
            Header::Array(length) => Value::List(self.values(length, depth + 1)?),
            Header::Map(length) => Value::Object(self.members(length, depth + 1)?),
        })
    }

    fn values(&mut self, mut left: Option<usize>, depth: usize) -> Result<Vec<Value<'a>>, MalformedCbor> {
        let mut values = self.reserve(left)?;
        while let Some(header) = self.next_entry(&mut left)? {
            values.push(self.value(header, depth)?);
        }
        Ok(values)
    }

    fn members(&mut self, mut left: Option<usize>, depth: usize) -> Result<Members<'a>, MalformedCbor> {
        let mut members = self.reserve(left)?;
        while let Some(key) = self.next_entry(&mut left)? {
            if !matches!(key, Header::Text(_)) {
                return Err(MalformedCbor::InvalidKey);
            }
            let name = self.text(key)?;
            let header = self.header()?;
            members.push((name, self.value(header, depth)?));
        }
        Ok(members)
    }

    /// Returns room for the first entries of a container. Each entry takes at least one byte of the body.
    fn reserve<T>(&self, length: Option<usize>) -> Result<Vec<T>, MalformedCbor> {
        let length = length.unwrap_or(0);
        if length > self.rest.len() {
            return Err(MalformedCbor::Truncated);
        }
        Ok(Vec::with_capacity(length.min(RESERVED_ENTRIES_MAX)))
    }

    /// Returns the header of a container's next entry, or `None` at its end. `left` counts the unread entries, unless
    /// the container has an indefinite length.
    fn next_entry(&mut self, left: &mut Option<usize>) -> Result<Option<Header>, MalformedCbor> {
        match left {
            Some(0) => Ok(None),
            Some(count) => {
                *count -= 1;
                self.header().map(Some)
            }
            None => Ok(Some(self.header()?).filter(|header| *header != Header::Break)),
        }
    }

    fn text(&mut self, header: Header) -> Result<Cow<'a, str>, MalformedCbor> {
        let text = match self.string(header)? {
            Cow::Borrowed(bytes) => str::from_utf8(bytes).ok().map(Cow::Borrowed),
            Cow::Owned(bytes) => String::from_utf8(bytes).ok().map(Cow::Owned),
        };
        text.ok_or(MalformedCbor::InvalidText)
    }

    /// Reads the bytes of a byte string or a text string. One of indefinite length consists of chunks of its own type.
    fn string(&mut self, header: Header) -> Result<Cow<'a, [u8]>, MalformedCbor> {
        if let Header::Bytes(Some(length)) | Header::Text(Some(length)) = header {
            return self.take(length).map(Cow::Borrowed);
        }

        // Joining the chunks at the end leaves no copy of a plaintext in a buffer that has been outgrown.
        let mut chunks = Vec::new();
        while let Some(chunk) = self.next_entry(&mut None)? {
            match (header, chunk) {
                (Header::Bytes(_), Header::Bytes(Some(length))) | (Header::Text(_), Header::Text(Some(length))) => {
                    chunks.push(self.take(length)?);
                }
                _ => return Err(MalformedCbor::InvalidHeader),
            }
        }
        Ok(Cow::Owned(chunks.concat()))
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], MalformedCbor> {
        self.rest.split_off(..length).ok_or(MalformedCbor::Truncated)
    }
}

/// Returns the number that a header is. Only a timestamp's tag can be followed by another kind of header.
fn number(header: Header) -> Result<Number, MalformedCbor> {
    match header {
        Header::Positive(int) => Ok(i64::try_from(int).map_or(Number::Large(int), Number::Int)),
        // The header holds -1 minus the number. Like JSON's parser, this one rounds a number below `i64::MIN`.
        Header::Negative(int) => Ok(i64::try_from(int).map_or(Number::Float(-(int as f64)), |int| Number::Int(!int))),
        Header::Float(float) if float.is_finite() => Ok(Number::Float(float)),
        Header::Float(_) => Err(MalformedCbor::NotFinite),
        _ => Err(MalformedCbor::UnsupportedTag),
    }
}

/// Converts JSON that Keyrum has written. `shape` tells which of its values are blobs and timestamps.
pub fn from_json(json: &[u8], shape: Option<ShapeId>) -> Vec<u8> {
    let value = json::parse(json).expect("Keyrum writes valid JSON");
    // CBOR is the shorter spelling, so the buffer does not move, which would leave a copy of a plaintext.
    let mut writer = Writer { out: Vec::with_capacity(json.len()), model: Model::get() };
    writer.value(&value, shape);
    writer.out
}

struct Writer {
    out: Vec<u8>,
    model: &'static Model,
}

impl Writer {
    fn header(&mut self, header: Header) {
        let mut buffer = [0; HEADER_BYTES_MAX];
        let mut unused = &mut buffer[..];
        Encoder::from(&mut unused).push(header).expect("the buffer fits every header");
        let length = HEADER_BYTES_MAX - unused.len();
        self.out.extend_from_slice(&buffer[..length]);
    }

    fn text(&mut self, text: &str) {
        self.header(Header::Text(Some(text.len())));
        self.out.extend_from_slice(text.as_bytes());
    }

    fn blob(&mut self, bytes: &[u8]) {
        self.header(Header::Bytes(Some(bytes.len())));
        self.out.extend_from_slice(bytes);
    }

    /// Writes a value. A member that the model lacks, such as the `KeyCount` of ListKeys, has no shape.
    fn value(&mut self, value: &Value<'_>, shape: Option<ShapeId>) {
        let model = self.model;
        let kind = shape.map(|id| &model.shape(id).kind);
        match (value, kind) {
            (Value::Null, _) => self.header(Header::Simple(simple::NULL)),
            (Value::Bool(value), _) => self.header(Header::Simple(if *value { simple::TRUE } else { simple::FALSE })),
            (Value::Number(number), _) => {
                if matches!(kind, Some(ShapeKind::Timestamp)) {
                    self.header(Header::Tag(TIMESTAMP_TAG));
                }
                self.header(number_header(*number));
            }
            (Value::Text(text), Some(ShapeKind::Blob)) => {
                self.blob(&Blob::new(BASE64.decode(text.as_bytes()).expect("Keyrum writes a blob as Base64")));
            }
            (Value::Text(text), _) => self.text(text),
            (Value::Blob(bytes), _) => self.blob(bytes),
            (Value::List(values), _) => {
                self.header(Header::Array(Some(values.len())));
                for value in values {
                    self.value(value, kind.and_then(|kind| entry_shape(kind, "")));
                }
            }
            (Value::Object(members), _) => {
                self.header(Header::Map(Some(members.len())));
                for (name, value) in members {
                    self.text(name);
                    self.value(value, kind.and_then(|kind| entry_shape(kind, name)));
                }
            }
        }
    }
}

/// Returns the shape of an entry of a list or a map, or of a structure's member with this name.
fn entry_shape(container: &ShapeKind, name: &str) -> Option<ShapeId> {
    match container {
        ShapeKind::List(entry) | ShapeKind::Map(entry) => Some(*entry),
        ShapeKind::Structure(members) => members.iter().find(|member| member.name == name).map(|member| member.shape),
        ShapeKind::Text | ShapeKind::Blob | ShapeKind::Boolean | ShapeKind::Integer | ShapeKind::Timestamp => None,
    }
}

fn number_header(number: Number) -> Header {
    match number {
        Number::Int(int) if int < 0 => Header::Negative(int.unsigned_abs() - 1),
        Number::Int(int) => Header::Positive(int.unsigned_abs()),
        Number::Large(int) => Header::Positive(int),
        Number::Float(float) => Header::Float(float),
    }
}

#[cfg(test)]
mod tests;
