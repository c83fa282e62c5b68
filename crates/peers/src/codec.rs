//! Encodes the values of the peer protocol and the Raft layer: one byte for the format version, followed by bincode.

use keyrum_types::binary;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The format version in the first byte of an encoded value. Raise it when a layout changes, and keep older versions
/// readable forever.
const FORMAT: u8 = 1;

/// The format version of the rows in a node's event history that include their *origin*, the request that caused them.
pub const WITH_ORIGIN: u8 = 2;

/// The format version of history rows in which the caller's source identity follows the origin.
pub const WITH_SOURCE_IDENTITY: u8 = 3;

/// Why a value cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The input is empty.
    #[error("the record or peer message is empty")]
    Empty,
    /// The value has an unexpected format version, probably because a newer version of Keyrum wrote it.
    #[error("the record has format version {found}, but this binary supports {FORMAT}; use a newer keyrum")]
    Format {
        /// The format version in the value.
        found: u8,
    },
    /// The value is corrupt.
    #[error("corrupt record: {0}")]
    Corrupt(String),
}

impl From<CodecError> for std::io::Error {
    fn from(error: CodecError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// The initial capacity for a value. Most values, such as a CreateKey, then need no second allocation.
const COMMON_VALUE_BYTES: usize = 512;

/// Encodes a value with the default format version.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    encode_frame(Vec::with_capacity(COMMON_VALUE_BYTES), value)
}

/// Encodes a value, and returns it appended to `header`.
pub fn encode_frame<T: Serialize>(mut header: Vec<u8>, value: &T) -> Vec<u8> {
    header.push(FORMAT);
    binary::append(&mut header, value);
    header
}

/// Encodes a value with the given format version.
pub fn encode_as<T: Serialize>(format: u8, value: &T) -> Vec<u8> {
    let mut bytes = encode(value);
    bytes[0] = format;
    bytes
}

/// Returns a value's format version, or `None` if the input is empty.
pub fn format_of(bytes: &[u8]) -> Option<u8> {
    bytes.first().copied()
}

/// Decodes a value that [`encode`] wrote.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode_as(FORMAT, bytes)
}

/// Decodes a value that [`encode_as`] wrote. Fails if it has another format version or trailing bytes.
pub fn decode_as<T: DeserializeOwned>(format: u8, bytes: &[u8]) -> Result<T, CodecError> {
    let (&found, body) = bytes.split_first().ok_or(CodecError::Empty)?;
    if found != format {
        return Err(CodecError::Format { found });
    }
    let (value, rest) = binary::decode_prefix(body).map_err(CodecError::Corrupt)?;
    if !rest.is_empty() {
        return Err(CodecError::Corrupt(format!("{} unexpected bytes at the end", rest.len())));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a decoder that allocates a corrupt length, which aborts the process.
    #[test]
    fn a_corrupt_length_is_rejected() {
        // The byte 253 announces a length of 8 bytes.
        let encoded = [&[FORMAT, 253][..], &(1_u64 << 60).to_le_bytes()].concat();
        assert!(decode::<String>(&encoded).is_err());
        assert!(decode::<Vec<u64>>(&encoded).is_err());
    }
}
