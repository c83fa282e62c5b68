//! Encodes and parses *frames*. Each write to a journal appends one frame. Error messages call it a record. All
//! integers are little-endian.
//!
//! | Bytes | Field |
//! |---|---|
//! | 4 | CRC32C of the rest of the frame, excluding the padding |
//! | 4 | Length of the body |
//! | 8 | Frame number, starting at 0 |
//! | 1 | Frame format version (1) |
//! | Variable | Body: optional metadata, optional committed log ID, optional log ID of the last row, the rows |
//! | Variable | Zero padding to the next page boundary |
//!
//! An absent optional field is stored as the byte 0. A present one is stored as the byte 1, a 4-byte length and the
//! data. A *row* is one Raft log entry or one history entry, stored as an 8-byte index, a 4-byte length and the data.
//! Log IDs and votes are opaque bytes.
//!
//! The metadata has these fields:
//!
//! | Bytes | Field |
//! |---|---|
//! | Variable | Optional vote |
//! | Variable + 8 | Optional log ID of the last purged row, then its index |
//! | Variable + 8 | Optional log ID of the last row, then its index |
//! | Variable | Optional 8-byte index of the newest snapshot |
//! | 8 | The log index from which the history's segments have no gap |
//! | 8 | Number of the first history frame that must exist |
//! | 8 | Number that follows the last history frame that must exist |
//! | 4 + variable | Count of named values, then for each a 4-byte length, the name, a 4-byte length and the data |

use std::collections::BTreeMap;

use keyrum_types::LogIndex;

use crate::row::LogRow;

/// Every frame starts at a multiple of this size.
///
/// The kernel writes whole pages, and a power loss can corrupt a page that is being written. With this alignment, a
/// write never touches a page that holds an acknowledged frame. Trade-off: even a small frame occupies a whole page
/// of disk space. The padding causes no extra I/O, because the kernel would write the whole page anyway.
pub(crate) const PAGE_BYTES: usize = 4096;
/// The format version of frames.
const FORMAT: u8 = 1;
/// The size of a frame's header: CRC32C, body length, frame number and format version.
pub(super) const HEADER_BYTES: usize = 17;

/// A row's log index, and the opaque Raft log ID that the caller gave it.
pub(crate) type IndexAndId = (LogIndex, Vec<u8>);

/// Everything that a store persists other than rows and snapshots. It is small, so a frame that changes any field
/// contains all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Metadata {
    pub(crate) vote: Option<Vec<u8>>,
    /// The last purged row. The log begins after it.
    pub(crate) purged: Option<IndexAndId>,
    /// The log's last row when the frame was written. Rows with a higher index in earlier frames are truncated.
    pub(crate) last: Option<IndexAndId>,
    /// The index of the newest snapshot, which must exist.
    pub(crate) snapshot: Option<LogIndex>,
    /// The log index from which the history's segments have no gap.
    pub(crate) history_begins: LogIndex,
    /// The number of the first history frame that must exist. It is always the first frame of a segment.
    pub(crate) history_first_frame: u64,
    /// The number that follows the last history frame that must exist.
    pub(crate) history_next_frame: u64,
    /// The caller's small values, by name.
    pub(crate) named_values: BTreeMap<String, Vec<u8>>,
}

impl Metadata {
    pub(crate) fn last_index(&self) -> Option<LogIndex> {
        self.last.as_ref().map(|(index, _)| *index)
    }

    pub(crate) fn purged_index(&self) -> Option<LogIndex> {
        self.purged.as_ref().map(|(index, _)| *index)
    }

    fn encode(&self, buffer: &mut Vec<u8>) {
        put_optional(buffer, self.vote.as_deref());
        for row in [&self.purged, &self.last] {
            put_optional(buffer, row.as_ref().map(|(_, id)| &id[..]));
            let index: LogIndex = row.as_ref().map_or(0, |(index, _)| *index);
            buffer.extend_from_slice(&index.to_le_bytes());
        }
        let snapshot = self.snapshot.map(u64::to_le_bytes);
        put_optional(buffer, snapshot.as_ref().map(|index| &index[..]));
        for number in [self.history_begins, self.history_first_frame, self.history_next_frame] {
            buffer.extend_from_slice(&number.to_le_bytes());
        }
        buffer.extend_from_slice(&stored_length(self.named_values.len()).to_le_bytes());
        for (name, bytes) in &self.named_values {
            put_bytes(buffer, name.as_bytes());
            put_bytes(buffer, bytes);
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        fn index_and_id(rest: &mut Cursor<'_>) -> Option<Option<IndexAndId>> {
            let id = rest.optional()?;
            let index = rest.u64()?;
            Some(id.map(|id| (index, id.to_vec())))
        }

        let rest = &mut Cursor(bytes);
        let mut metadata = Self {
            vote: rest.optional()?.map(<[u8]>::to_vec),
            purged: index_and_id(rest)?,
            last: index_and_id(rest)?,
            snapshot: match rest.optional()? {
                Some(index) => Some(u64::from_le_bytes(index.try_into().ok()?)),
                None => None,
            },
            history_begins: rest.u64()?,
            history_first_frame: rest.u64()?,
            history_next_frame: rest.u64()?,
            named_values: BTreeMap::new(),
        };

        for _ in 0..rest.u32()? {
            let name = String::from_utf8(rest.bytes()?.to_vec()).ok()?;
            metadata.named_values.insert(name, rest.bytes()?.to_vec());
        }
        rest.0.is_empty().then_some(metadata)
    }
}

/// A frame to be written.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct NewFrame<'a> {
    /// The store's metadata, which takes effect before the rows are appended.
    pub(crate) metadata: Option<&'a Metadata>,
    /// The caller's last committed log ID. It never refers to a row after this frame's last row.
    pub(crate) committed: Option<&'a [u8]>,
    /// The log ID of the last row.
    pub(crate) last_id: Option<&'a [u8]>,
    pub(crate) rows: &'a [LogRow],
}

impl NewFrame<'_> {
    /// Replaces the contents of `buffer` with the encoded frame, padded to whole pages.
    pub(crate) fn encode(&self, number: u64, buffer: &mut Vec<u8>) {
        buffer.clear();
        buffer.resize(HEADER_BYTES, 0);

        match self.metadata {
            None => buffer.push(0),
            Some(metadata) => {
                // Write the "present" byte and a placeholder for the length, which is filled in below.
                buffer.extend_from_slice(&[1, 0, 0, 0, 0]);
                let from = buffer.len();
                metadata.encode(buffer);
                let bytes = stored_length(buffer.len() - from).to_le_bytes();
                buffer[from - 4..from].copy_from_slice(&bytes);
            }
        }
        put_optional(buffer, self.committed);
        put_optional(buffer, self.last_id);
        for row in self.rows {
            buffer.extend_from_slice(&row.index.to_le_bytes());
            put_bytes(buffer, &row.bytes);
        }

        // Fill in the header. The checksum comes last, because it covers the other fields.
        let body_length = stored_length(buffer.len() - HEADER_BYTES);
        buffer[4..8].copy_from_slice(&body_length.to_le_bytes());
        buffer[8..16].copy_from_slice(&number.to_le_bytes());
        buffer[16] = FORMAT;
        let crc = crc32c::crc32c(&buffer[4..]);
        buffer[..4].copy_from_slice(&crc.to_le_bytes());
        buffer.resize(buffer.len().next_multiple_of(PAGE_BYTES), 0);
    }
}

/// A parsed frame.
#[derive(Debug)]
pub(crate) struct Frame<'a> {
    /// The frame's position in its journal, starting at 0.
    pub(crate) number: u64,
    /// The frame's size in the file, including the padding.
    pub(crate) length: usize,
    pub(crate) metadata: Option<Metadata>,
    pub(crate) committed: Option<&'a [u8]>,
    pub(crate) last_id: Option<&'a [u8]>,
    /// The rows, in ascending order of log index.
    pub(crate) rows: Vec<(LogIndex, &'a [u8])>,
}

/// Returns the frame number in the header at the start of `bytes`, without validating the frame.
pub(crate) fn number_at(bytes: &[u8]) -> Option<u64> {
    let rest = &mut Cursor(bytes);
    // Skip the checksum and the body length.
    rest.take(8)?;
    rest.u64()
}

/// Returns the padded size that the header at the start of `bytes` claims, without validating the frame.
pub(crate) fn length_at(bytes: &[u8]) -> u64 {
    let rest = &mut Cursor(bytes);
    let body_length = rest.u32().and_then(|_checksum| rest.u32()).unwrap_or(0);
    (HEADER_BYTES as u64 + u64::from(body_length)).next_multiple_of(PAGE_BYTES as u64)
}

/// Parses the frame at the start of `bytes`. Returns `None` if the frame is incomplete or its checksum is wrong, and
/// an error if it is intact but cannot be decoded.
pub(crate) fn parse(bytes: &[u8]) -> Option<Result<Frame<'_>, String>> {
    let rest = &mut Cursor(bytes);
    let crc = rest.u32()?;
    let body_length = usize::try_from(rest.u32()?).ok()?;
    let (number, format) = (rest.u64()?, rest.u8()?);
    let body = rest.take(body_length)?;
    let end = HEADER_BYTES + body.len();
    if crc != crc32c::crc32c(&bytes[4..end]) {
        return None;
    }
    // Check this after the checksum, so that a corrupt version byte is not reported as an unknown format.
    if format != FORMAT {
        return Some(Err(format!("written in the unknown format {format}")));
    }
    let length = end.next_multiple_of(PAGE_BYTES);
    let frame = parse_body(body, number, length);
    Some(frame.ok_or_else(|| "the record's content cannot be parsed".into()))
}

fn parse_body(body: &[u8], number: u64, length: usize) -> Option<Frame<'_>> {
    let rest = &mut Cursor(body);
    let metadata = match rest.optional()? {
        Some(bytes) => Some(Metadata::decode(bytes)?),
        None => None,
    };
    let (committed, last_id) = (rest.optional()?, rest.optional()?);
    let mut rows: Vec<(LogIndex, &[u8])> = Vec::new();
    while !rest.0.is_empty() {
        let (index, bytes) = (rest.u64()?, rest.bytes()?);
        if rows.last().is_some_and(|(before, _)| *before >= index) {
            return None;
        }
        rows.push((index, bytes));
    }
    Some(Frame { number, length, metadata, committed, last_id, rows })
}

/// Converts a length to its stored form. A frame is far smaller than 4 GiB.
fn stored_length(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a frame is far smaller than 4 GiB")
}

fn put_bytes(buffer: &mut Vec<u8>, bytes: &[u8]) {
    buffer.extend_from_slice(&stored_length(bytes.len()).to_le_bytes());
    buffer.extend_from_slice(bytes);
}

/// Appends an optional field.
fn put_optional(buffer: &mut Vec<u8>, bytes: Option<&[u8]>) {
    buffer.push(u8::from(bytes.is_some()));
    if let Some(bytes) = bytes {
        put_bytes(buffer, bytes);
    }
}

/// Reads consecutive fields from a byte slice. Each method returns `None` if too few bytes remain.
pub(crate) struct Cursor<'a>(pub(crate) &'a [u8]);

impl<'a> Cursor<'a> {
    pub(crate) fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (head, tail) = self.0.split_at_checked(count)?;
        self.0 = tail;
        Some(head)
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.take(1).map(|b| b[0])
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        Some(u32::from_le_bytes(self.take(4)?.try_into().ok()?))
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.take(8)?.try_into().ok()?))
    }

    pub(crate) fn bytes(&mut self) -> Option<&'a [u8]> {
        let count = self.u32()?;
        self.take(usize::try_from(count).ok()?)
    }

    /// Reads an optional field. Returns `None` if the field cannot be read, and `Some(None)` if it is absent.
    #[expect(clippy::option_option, reason = "callers must distinguish an absent field from an unreadable one")]
    pub(crate) fn optional(&mut self) -> Option<Option<&'a [u8]>> {
        match self.u8()? {
            0 => Some(None),
            1 => self.bytes().map(Some),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full_metadata() -> Metadata {
        Metadata {
            vote: Some(vec![1; 700]),
            purged: Some((60, vec![2])),
            last: Some((u64::MAX, vec![])),
            snapshot: Some(70),
            history_begins: 2,
            history_first_frame: 3,
            history_next_frame: 4,
            named_values: [("a".into(), vec![5; 3000]), ("b".into(), vec![])].into(),
        }
    }

    /// Catches fields that are lost in encoding or parsing, and frames that share a page.
    #[test]
    fn frames_round_trip() {
        for size in [0, 1, 300, 4096, 50_000] {
            let row = |index| LogRow { index, bytes: vec![7; size].into() };
            let (metadata, rows) = (full_metadata(), [row(5), row(6), row(9)]);
            let new_frame =
                NewFrame { metadata: Some(&metadata), committed: None, last_id: Some(b"nine"), rows: &rows };
            // Encoding must replace the buffer's previous contents.
            let mut bytes = vec![9; 7];
            new_frame.encode(12, &mut bytes);
            let frame = parse(&bytes).unwrap().unwrap();
            assert_eq!((frame.number, frame.length), (12, bytes.len()));
            assert_eq!(bytes.len() % PAGE_BYTES, 0);
            assert_eq!(frame.metadata, Some(metadata));
            assert_eq!((frame.committed, frame.last_id), (None, Some(&b"nine"[..])));
            let parsed_rows = frame.rows.iter().map(|(index, bytes)| (*index, *bytes));
            assert!(parsed_rows.eq(rows.iter().map(|row| (row.index, &row.bytes[..]))));
        }
        assert!(parse(&[0; PAGE_BYTES]).is_none(), "a page of zeros was parsed as a frame");
    }

    /// Catches a field that the checksum does not cover.
    #[test]
    fn any_flipped_bit_invalidates_a_frame() {
        let rows = [LogRow { index: 1, bytes: vec![3; 40].into() }];
        let new_frame = NewFrame { rows: &rows, ..NewFrame::default() };
        let mut bytes = Vec::new();
        new_frame.encode(3, &mut bytes);
        // The header, three absent optional fields, the row's index and length, and its data.
        let used = HEADER_BYTES + 3 + 12 + 40;
        for bit in 0..used * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(parse(&bad).is_none(), "bit {bit}");
        }
    }
}
