//! Encodes a whole state as a sequence of chunks for a Raft snapshot, and decodes it again.
//!
//! The state is a set of entries called *rows*, and its *digest* is a hash over all of them. A chunk is a one-byte
//! format version followed by rows. The last chunk ends with a marker that holds the row count and the state digest, so
//! the decoder detects missing chunks and modified rows.

use std::collections::BTreeMap;

use keyrum_types::SealedMaterial;
use keyrum_types::planted::{self, Bug};
use serde::{Deserialize, Serialize};

use super::{CodecError, FORMAT_VERSION, append, decode, decode_prefix, strip_version};
use crate::data::row::{Registers, Row};
use crate::digest::RowHash;
use crate::{Digest, Outcome, SecretBinding, State};

/// A chunk ends once it has reached this size, in bytes. The largest row, a recorded request outcome, is well below 512
/// KiB, so no chunk exceeds 1 MiB.
const CHUNK_BYTES: usize = 512 * 1024;

/// One element of a snapshot. Released variants must never change their meaning or position.
#[derive(Serialize, Deserialize)]
enum Item {
    Row(Row),
    End { rows: u64, digest: Digest },
}

/// Encodes the state as chunks of at most about 1 MiB. Each chunk is encoded only when the iterator reaches it.
pub fn encode_state(state: &State) -> impl Iterator<Item = Vec<u8>> {
    let mut rows = state.rows().filter(|row| !row.is_omitted());
    let mut written = 0_u64;
    let mut ended = false;
    std::iter::from_fn(move || {
        if ended {
            return None;
        }
        let mut chunk = Vec::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 8);
        chunk.push(FORMAT_VERSION);
        while chunk.len() < CHUNK_BYTES {
            let Some(row) = rows.next() else {
                append(&mut chunk, &Item::End { rows: written, digest: state.digest() });
                ended = true;
                break;
            };
            append(&mut chunk, &Item::Row(row));
            written += 1;
        }
        Some(chunk)
    })
}

/// Rebuilds a state from the chunks of [`encode_state`], which must be pushed in order.
#[derive(Debug, Default)]
pub struct StateDecoder {
    state: Option<State>,
    rows: u64,
    /// The row count and the digest from the end marker, once it has been decoded.
    end: Option<(u64, Digest)>,
    /// The digest of the rows that were left out of `state`.
    skipped: Digest,
}

impl StateDecoder {
    /// Creates a decoder that expects the first chunk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Decodes the next chunk.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), CodecError> {
        self.push_if(chunk, &mut |_| true)
    }

    /// Decodes the next chunk, and adds the rows for which `keeps` returns true to the state.
    fn push_if(&mut self, chunk: &[u8], keeps: &mut dyn FnMut(&Row) -> bool) -> Result<(), CodecError> {
        let mut rest = strip_version(chunk)?;
        while !rest.is_empty() {
            let item;
            (item, rest) = decode_prefix(rest)?;
            if self.end.is_some() {
                return Err(not_a_state("there is data after the snapshot's end marker"));
            }
            match item {
                Item::Row(row) if keeps(&row) => self.push_row(row)?,
                Item::Row(row) => {
                    self.rows += 1;
                    self.skipped.add(RowHash::of(&row));
                }
                Item::End { rows, digest } => self.end = Some((rows, digest)),
            }
        }
        Ok(())
    }

    /// Adds a row to the state. The first row must be `Registers`, which holds the Region-wide values, because creating
    /// a state requires the Region's name.
    fn push_row(&mut self, row: Row) -> Result<(), CodecError> {
        self.rows += 1;
        match (&mut self.state, row) {
            (None, Row::Registers(registers)) => {
                let Registers { region, .. } = &registers;
                let mut state = State::new(region.clone());
                state.put(Row::Registers(registers));
                self.state = Some(state);
            }
            (None, _) => {
                return Err(not_a_state(
                    "the snapshot does not start with the row of Region-wide values (the registers row)",
                ));
            }
            (Some(_), Row::Registers(_)) => {
                return Err(not_a_state("the snapshot has two rows of Region-wide values (registers rows)"));
            }
            (Some(state), row) => {
                if let Row::RequestOutcome { outcome, .. } = &row {
                    // Validate the outcome here, because `dedup` assumes that every recorded outcome can be decoded.
                    let _: Outcome = decode(outcome)?;
                }
                state.put(row);
            }
        }
        Ok(())
    }

    /// Verifies the row count and the digest, and returns the state. Call this after the last chunk.
    pub fn finish(self) -> Result<State, CodecError> {
        let (Some(state), Some((rows, recorded))) = (self.state, self.end) else {
            return Err(not_a_state("the snapshot's end marker is missing"));
        };
        if rows != self.rows {
            return Err(not_a_state("rows are missing from the snapshot"));
        }
        // This digest was computed from the decoded rows. A duplicated row changes either the digest or the row count.
        let computed = Digest(state.digest().0.wrapping_add(self.skipped.0));
        if computed != recorded && !planted::is(Bug::DigestSkipped) {
            return Err(CodecError::DigestDiffers { recorded, computed });
        }
        Ok(state)
    }
}

/// A verified snapshot without its keys and the rows that belong to them, so that its size does not grow with the
/// number of keys.
#[derive(Debug)]
pub struct StateOutline {
    /// The remaining rows, such as the channels and the domain key's versions.
    pub state: State,
    /// The digest of the whole state.
    pub digest: Digest,
    /// One secret of the whole state for each domain key version under which any secret is sealed.
    pub samples: BTreeMap<u32, (SecretBinding, SealedMaterial)>,
}

impl StateOutline {
    /// Decodes and verifies every row of the chunks of [`encode_state`].
    pub fn decode<'c>(chunks: impl IntoIterator<Item = &'c [u8]>) -> Result<Self, CodecError> {
        let mut decoder = StateDecoder::new();
        let mut samples = BTreeMap::new();
        let mut keeps = |row: &Row| {
            let (key, materials) = match row {
                Row::Key(key) => (key.reference(), key.materials.iter().collect()),
                Row::Rotation { key, rotation } => {
                    (*key, Vec::from_iter(rotation.pending.as_ref().map(|pending| &pending.material)))
                }
                Row::Imports { key, imports } => (*key, Vec::from_iter(&imports.pending)),
                Row::Alias { .. }
                | Row::Family { .. }
                | Row::MemberTombstone { .. }
                | Row::MemberTombstoneWithTime { .. }
                | Row::LastUse { .. }
                | Row::Grant(_)
                | Row::BackingKeyLink { .. } => return false,
                _ => return true,
            };
            for material in materials {
                if let Some(version) = material.sealed.domain_key_version() {
                    let binding = SecretBinding::Material(key, material.id);
                    samples.entry(version).or_insert_with(|| (binding, material.sealed.clone()));
                }
            }
            false
        };

        for chunk in chunks {
            decoder.push_if(chunk, &mut keeps)?;
        }

        let (_, digest) = decoder.end.unwrap_or_default();
        let state = decoder.finish()?;
        samples.extend(state.sealed_samples());
        Ok(Self { state, digest, samples })
    }
}

fn not_a_state(reason: &'static str) -> CodecError {
    CodecError::NotAState { reason }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::codec;

    fn decode_all(chunks: &[Vec<u8>]) -> Result<State, CodecError> {
        let mut decoder = StateDecoder::new();
        chunks.iter().try_for_each(|chunk| decoder.push(chunk))?;
        decoder.finish()
    }

    /// Catches a snapshot that is accepted although part of it is missing, duplicated or modified.
    #[test]
    fn incomplete_or_modified_snapshots_are_rejected() {
        let state = State::new("us-east-1".parse().unwrap());
        let chunks: Vec<_> = encode_state(&state).collect();
        assert_eq!(decode_all(&chunks).unwrap().digest(), state.digest());
        assert_eq!(decode_all(&[]).unwrap_err(), not_a_state("the snapshot's end marker is missing"));
        assert_eq!(decode_all(&[vec![]]).unwrap_err(), CodecError::Empty);
        let twice = [chunks[0].clone(), chunks[0].clone()];
        assert_eq!(decode_all(&twice).unwrap_err(), not_a_state("there is data after the snapshot's end marker"));
        let mut newer = chunks[0].clone();
        newer[0] = 2;
        let error = decode_all(&[newer]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "the encoded state machine record has format version 2, but this build reads version 1"
        );
        // Change one letter of the Region's name.
        let mut changed = chunks[0].clone();
        let offset = changed.windows(4).position(|w| w == b"us-e").unwrap();
        changed[offset + 3] = b'w';
        assert_matches!(decode_all(&[changed]), Err(CodecError::DigestDiffers { .. }));
        let mut short = chunks[0].clone();
        short.pop();
        assert_matches!(decode_all(&[short]), Err(CodecError::Malformed { .. }));
    }

    /// Catches a decoder that panics or exhausts memory on invalid input.
    #[test]
    fn arbitrary_bytes_are_rejected() {
        let mut rng_state = 1_u64;
        for length in 0..2_000_usize {
            let mut bytes = vec![FORMAT_VERSION];
            for _ in 0..length % 64 {
                // A linear congruential generator, whose top byte is the next pseudorandom byte.
                rng_state = rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                bytes.push((rng_state >> 56) as u8);
            }
            _ = codec::decode_proposal(&bytes);
            _ = codec::decode_applied(&bytes);
            _ = codec::decode_events(&bytes);
            _ = StateDecoder::new().push(&bytes);
        }
        // The length of the list is 2^63 - 1.
        let huge = [FORMAT_VERSION, 253, 255, 255, 255, 255, 255, 255, 255, 127];
        assert!(codec::decode_events(&huge).is_err());
    }
}
