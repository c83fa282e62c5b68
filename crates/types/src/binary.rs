//! Encodes and decodes values with bincode's standard configuration. No other product code uses bincode.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The size limit for decoding one value, in bytes. It equals the largest frame between nodes.
///
/// bincode allocates a string's declared length before it reads the string, so without a limit a corrupt length would
/// abort the process. An integer counts with its size in memory.
const DECODED_BYTES_MAX: usize = 64 << 20;

/// Decodes one value from the start of `bytes`, and returns it with the remaining bytes. The error describes the
/// corruption.
pub fn decode_prefix<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), String> {
    let config = bincode::config::standard().with_limit::<DECODED_BYTES_MAX>();
    #[expect(clippy::disallowed_methods, reason = "all other code decodes through this function")]
    let decoded = bincode::serde::decode_from_slice(bytes, config);
    let (value, used) = decoded.map_err(|error| error.to_string())?;
    Ok((value, &bytes[used..]))
}

/// Appends the encoding of `value` to `bytes`.
pub fn append<T: Serialize>(bytes: &mut Vec<u8>, value: &T) {
    bincode::serde::encode_into_writer(value, VecWriter(bytes), bincode::config::standard())
        .expect("values are plain data, and writing to a Vec cannot fail");
}

/// A bincode writer that appends to a vector. Most writes are single bytes, so `write` is inlined and has a fast path
/// for them.
struct VecWriter<'b>(&'b mut Vec<u8>);

impl bincode::enc::write::Writer for VecWriter<'_> {
    #[inline(always)]
    fn write(&mut self, bytes: &[u8]) -> Result<(), bincode::error::EncodeError> {
        match bytes {
            [byte] => self.0.push(*byte),
            bytes => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }
}
