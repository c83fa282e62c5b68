//! Encodes and decodes every value that the state machine stores or sends. An encoded value is a one-byte format
//! version followed by bincode.
//!
//! Bincode identifies fields and variants by position, so a serialized type may be extended only at its end. Values
//! have no checksum; the code that stores or sends the bytes adds one.

pub(crate) mod encoding;
mod snapshot;

use keyrum_types::binary;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::encoding::append;
use crate::{Applied, CallerDetails, Digest, Event, Proposal};

pub use self::encoding::FORMAT_VERSION;
pub use self::snapshot::{StateDecoder, StateOutline, encode_state};

/// The format version of a proposal whose caller has [`CallerDetails`]. The details follow the version 1 encoding.
///
/// Builds that support only feature level 1 cannot read this format, so it is written only in Regions above that level.
const FORMAT_VERSION_WITH_DETAILS: u8 = 2;

/// An error in decoding a value or a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The input is empty, so it does not even have a format version.
    #[error("the encoded state machine record is empty")]
    Empty,
    /// The value has a format version that this build cannot read.
    #[error(
        "the encoded state machine record has format version {version}, but this build reads version {FORMAT_VERSION}"
    )]
    UnknownVersion {
        /// The value's format version.
        version: u8,
    },
    /// The bytes are not a valid encoding of the expected type.
    #[error("malformed state machine record: {reason}")]
    Malformed {
        /// The decoder's error message.
        reason: String,
    },
    /// The input continues after the end of the value.
    #[error("{bytes} unexpected bytes after the end of a state machine record")]
    TrailingBytes {
        /// The number of extra bytes.
        bytes: usize,
    },
    /// A snapshot's rows do not form a valid state.
    #[error("the snapshot does not contain a valid state: {reason}")]
    NotAState {
        /// A description of the problem.
        reason: &'static str,
    },
    /// A snapshot's rows do not match the digest that was written with them.
    #[error("the snapshot's computed digest {computed} does not match its recorded digest {recorded}")]
    DigestDiffers {
        /// The digest in the snapshot's end marker.
        recorded: Digest,
        /// The digest of the decoded rows.
        computed: Digest,
    },
}

/// Encodes a value, preceded by [`FORMAT_VERSION`].
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(512);
    bytes.push(FORMAT_VERSION);
    append(&mut bytes, value);
    bytes
}

/// Checks the format version, and returns the bytes after it.
fn strip_version(bytes: &[u8]) -> Result<&[u8], CodecError> {
    match bytes.split_first() {
        None => Err(CodecError::Empty),
        Some((&FORMAT_VERSION, rest)) => Ok(rest),
        Some((&version, _)) => Err(CodecError::UnknownVersion { version }),
    }
}

/// Decodes one value from the start of `bytes`, and returns it with the remaining bytes.
fn decode_prefix<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), CodecError> {
    binary::decode_prefix(bytes).map_err(|reason| CodecError::Malformed { reason })
}

/// Decodes a value that [`encode`] produced.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (value, rest) = decode_prefix(strip_version(bytes)?)?;
    match rest.len() {
        0 => Ok(value),
        bytes => Err(CodecError::TrailingBytes { bytes }),
    }
}

/// Encodes a proposal for the Raft log.
pub fn encode_proposal(proposal: &Proposal) -> Vec<u8> {
    let mut bytes = encode(proposal);
    let details = proposal.caller.as_ref().map(|caller| &caller.details);
    if let Some(details) = details
        && *details != CallerDetails::default()
    {
        bytes[0] = FORMAT_VERSION_WITH_DETAILS;
        append(&mut bytes, details);
    }
    bytes
}

/// Decodes the output of [`encode_proposal`].
pub fn decode_proposal(bytes: &[u8]) -> Result<Proposal, CodecError> {
    let Some((&FORMAT_VERSION_WITH_DETAILS, rest)) = bytes.split_first() else {
        return decode(bytes);
    };
    let (mut proposal, rest): (Proposal, _) = decode_prefix(rest)?;
    let (details, rest) = decode_prefix(rest)?;
    match (&mut proposal.caller, rest.len()) {
        (Some(caller), 0) => caller.details = details,
        (None, 0) => {
            return Err(CodecError::Malformed {
                reason: "the log entry has details about a caller but does not identify the caller".to_owned(),
            });
        }
        (_, bytes) => return Err(CodecError::TrailingBytes { bytes }),
    }
    Ok(proposal)
}

/// Encodes the result of applying a proposal.
pub fn encode_applied(applied: &Applied) -> Vec<u8> {
    encode(applied)
}

/// Decodes the output of [`encode_applied`].
pub fn decode_applied(bytes: &[u8]) -> Result<Applied, CodecError> {
    decode(bytes)
}

/// Encodes a command's events for the history.
pub fn encode_events(events: &[Event]) -> Vec<u8> {
    encode(&events)
}

/// Decodes the output of [`encode_events`].
pub fn decode_events(bytes: &[u8]) -> Result<Vec<Event>, CodecError> {
    decode(bytes)
}

#[cfg(test)]
mod tests {
    use keyrum_types::UnixMillis;

    use super::*;
    use crate::{Caller, Command, RequestId, command};

    /// Catches a `byte_string` encoding that differs from that of a plain `Vec<u8>`, which earlier builds wrote.
    #[test]
    fn byte_string_encodes_like_a_byte_vector() {
        #[derive(Serialize)]
        struct PlainVec(Vec<u8>, u8);

        #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
        struct ByteString(#[serde(with = "keyrum_types::byte_string")] Vec<u8>, u8);

        // Bincode encodes a length up to 250 in one byte, and uses longer forms from 251 and from 65,536 on.
        for length in [0, 1, 250, 251, 70_000] {
            let bytes = vec![7; length];
            let plain_encoding = encode(&PlainVec(bytes.clone(), 9));
            let as_byte_string = ByteString(bytes, 9);
            assert!(encode(&as_byte_string) == plain_encoding, "{length} bytes");
            assert_eq!(decode(&plain_encoding), Ok(as_byte_string));
        }
    }

    /// Catches caller details that are lost in the log, and a proposal without details that an older build cannot read.
    #[test]
    fn caller_details_are_appended_to_the_version_1_encoding() {
        let caller = Caller::root(&"us-east-1".parse().unwrap(), "111122223333".parse().unwrap());
        let mut proposal = Proposal {
            request: RequestId { node: 1, boot: 2, sequence: 3 },
            caller: Some(caller),
            now: UnixMillis(4),
            command: Command::Tick(command::Tick),
        };
        let plain = encode_proposal(&proposal);
        assert_eq!(plain[0], FORMAT_VERSION);
        assert_eq!(decode_proposal(&plain).unwrap(), proposal);
        // With details, only the version byte changes, and the details follow the same bytes.
        let caller = proposal.caller.as_mut().unwrap();
        caller.details.session_policies = vec!["{}".to_owned()];
        caller.details.request = [7; 16];
        let detailed = encode_proposal(&proposal);
        assert_eq!(&detailed[1..plain.len()], &plain[1..]);
        assert_eq!(decode_proposal(&detailed).unwrap(), proposal);
        let longer = [&detailed[..], &[0]].concat();
        assert_eq!(decode_proposal(&longer), Err(CodecError::TrailingBytes { bytes: 1 }));
    }
}
