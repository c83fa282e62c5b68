//! Opens the event history at startup, and turns any damage that it finds into gaps.
//!
//! Neither Raft nor the keys depend on the history, so damage to it does not keep a store from opening. Replaying the
//! log regenerates the lost rows after the snapshot. Earlier ones become a gap, which peers fill if they can.
//!
//! Recovery reads the newest segment in full, but only the first frame of each older one. The `damage` module handles
//! corruption elsewhere, when the affected rows are read.
//!
//! | Damage | Result | The damaged file |
//! |---|---|---|
//! | The newest segment is corrupt, short or missing. | The history ends before the first bad frame. | Is copied to `NUMBER.damaged-CHECKSUM`, which is never deleted |
//! | An older segment's first frame is corrupt. | That segment's rows are a gap. | Stays in place until it is trimmed |
//! | The oldest segments are missing. | Their rows are a gap. | |

use std::io;
use std::sync::Arc;

use keyrum_types::{CodeProbe, LogIndex};

use super::coverage::Coverage;
use crate::StoreError;
use crate::disk::StoreDir;
use crate::error::IoContext;
use crate::journal::frame::Metadata;
use crate::journal::locator::RowLocator;
use crate::journal::{self, HISTORY, Journal, SegmentReader};
use crate::log::sync_dir;

/// Follows the segment's name in the name of a damaged segment's copy.
pub(super) const DAMAGED_INFIX: &str = ".damaged-";

/// Returns whether a file in the history's directory is the copy of a damaged segment or patch.
pub(crate) fn is_damaged_copy(name: &str) -> bool {
    name.contains(DAMAGED_INFIX)
}

/// An open history.
pub(crate) struct RecoveredHistory {
    pub(crate) journal: Journal,
    pub(crate) last_row: Option<LogIndex>,
    /// A description of each damaged or missing file.
    pub(crate) damage: Vec<String>,
}

/// The frames of a segment up to the first bad one.
struct IntactFrames {
    /// Stands after those frames.
    reader: SegmentReader,
    /// The first row, the start offset and the end offset of each frame.
    positions: Vec<(LogIndex, u64, u64)>,
    last_row: Option<LogIndex>,
}

impl IntactFrames {
    /// Reads the segment `first`, but no frame from the number `end` on.
    fn read(dir: &dyn StoreDir, first: u64, end: u64) -> Result<Self, StoreError> {
        let mut reader = SegmentReader::open(dir, HISTORY, first)?;
        let mut positions = Vec::new();
        let mut last_row = None;
        while reader.next < end
            && let Ok(Some((frame, offset))) = reader.next_frame()
        {
            if let Some((index, _)) = frame.rows.first() {
                positions.push((*index, offset, offset + frame.length as u64));
            }
            last_row = frame.rows.last().map(|(index, _)| *index).or(last_row);
        }
        Ok(Self { reader, positions, last_row })
    }
}

/// Opens the history up to the end that the metadata records. Later frames were never synced, and replaying the log
/// regenerates them. Damage changes `metadata` and `coverage`, which the caller must then save.
pub(crate) fn recover(
    dir: &dyn StoreDir,
    metadata: &mut Metadata,
    coverage: &mut Coverage,
) -> Result<RecoveredHistory, StoreError> {
    let recorded = metadata.history_first_frame..metadata.history_next_frame;
    let mut segments = journal::list_segments(dir, HISTORY)?;
    segments.retain(|first| recorded.contains(first));
    let mut damage = Vec::new();
    let locator = RowLocator::new(HISTORY);

    // The newest segment's first and next frame number, and its contents. These defaults describe an empty history.
    let (mut first, mut next) = (recorded.start, recorded.start);
    let mut frames = Vec::new();
    let mut last_row = None;
    if let Some(newest) = pop_newest_segment(dir, &mut segments, recorded.end, &mut damage)? {
        (first, next, last_row) = (newest.reader.first, newest.reader.next, newest.last_row);

        let oldest = segments.first().copied().unwrap_or(first);
        let lacks_oldest = oldest != recorded.start;
        if lacks_oldest {
            damage.push(format!("{}/{} is missing", dir.display_path(), journal::path(HISTORY, recorded.start)));
            metadata.history_first_frame = oldest;
        }

        let mut older = OlderSegments { locator: &locator, coverage, gap_from: lacks_oldest.then_some(0) };
        older.add_all(dir, &segments, &mut damage)?;
        for (row, start, end) in newest.positions {
            older.end_gap(row);
            locator.add(row, first, start, end);
        }
        frames = newest.reader.bytes;
        frames.truncate(newest.reader.offset);
    }

    if next < recorded.end {
        let lost = format!("its records {next} to {} are missing or corrupt", recorded.end - 1);
        damage.push(format!("{}/{HISTORY}: {lost}", dir.display_path()));
        metadata.history_next_frame = next;
        let first_lost_row = last_row.map_or(0, |last| last + 1);
        if let Some(snapshot) = metadata.snapshot.filter(|snapshot| first_lost_row <= *snapshot) {
            coverage.skip((first_lost_row, snapshot));
        }
    }

    // Replace the newest segment with a synced copy.
    let journal = Journal::create_segment(dir, Arc::new(locator), first, next, &frames)?;
    journal.sync()?;
    journal.publish(dir)?;
    sync_dir(dir, HISTORY)?;
    Ok(RecoveredHistory { journal, last_row, damage })
}

/// Removes segments from the end of the list until one has an intact row, and returns that one. Keeps a copy of each
/// that has a bad frame before the number `end`.
fn pop_newest_segment(
    dir: &dyn StoreDir,
    segments: &mut Vec<u64>,
    end: u64,
    damage: &mut Vec<String>,
) -> Result<Option<IntactFrames>, StoreError> {
    while let Some(first) = segments.pop() {
        let intact = IntactFrames::read(dir, first, end)?;
        let reader = &intact.reader;
        if reader.next < end && reader.offset < reader.bytes.len() {
            damage.push(format!("{} is corrupt, and was kept as {}", reader.name, keep_copy(dir, reader)?));
        }
        if intact.last_row.is_some() {
            return Ok(Some(intact));
        }
    }
    Ok(None)
}

/// Copies a segment durably, and returns the copy's path. Its name has a checksum, so it replaces no other damage.
fn keep_copy(dir: &dyn StoreDir, segment: &SegmentReader) -> Result<String, StoreError> {
    let checksum = crc32c::crc32c(&segment.bytes);
    let path = format!("{}{DAMAGED_INFIX}{checksum:08x}", journal::path(HISTORY, segment.first));
    let name = format!("{}/{path}", dir.display_path());

    let copy = || -> io::Result<()> {
        let file = dir.open_or_create_file(&path)?;
        file.write_at(0, &segment.bytes)?;
        file.sync()
    };
    copy().io_context(&name, "writing")?;
    sync_dir(dir, HISTORY)?;
    Ok(name)
}

/// Adds the segments before the newest to the locator. They may be numerous, so each is scanned when it is first read.
struct OlderSegments<'a> {
    locator: &'a RowLocator,
    coverage: &'a mut Coverage,
    /// The start of a gap, which the next readable row ends.
    gap_from: Option<LogIndex>,
}

impl OlderSegments<'_> {
    fn add_all(&mut self, dir: &dyn StoreDir, segments: &[u64], damage: &mut Vec<String>) -> Result<(), StoreError> {
        let mut previous = None;
        for &segment in segments {
            CodeProbe::RecoveryOfSeveralHistorySegments.hit();
            match journal::first_row_and_length(dir, HISTORY, segment) {
                Ok((row, length)) => {
                    self.end_gap(row);
                    self.locator.add_placeholder(row, segment, length);
                }
                Err(StoreError::Corrupt { file, .. }) => {
                    damage.push(format!("{file} is corrupt, and is skipped"));
                    let from = match (self.gap_from, previous) {
                        (Some(from), _) => from,
                        (None, Some(previous)) => {
                            IntactFrames::read(dir, previous, segment)?.last_row.map_or(0, |last| last + 1)
                        }
                        (None, None) => 0,
                    };
                    self.gap_from = Some(from);
                    // Nothing reads a gap. The placeholder keeps the file, and shows where the previous one ends.
                    let length = 0;
                    self.locator.add_placeholder(from, segment, length);
                }
                Err(error) => return Err(error),
            }
            previous = Some(segment);
        }
        Ok(())
    }

    /// Records the gap before a readable row, if there is one.
    fn end_gap(&mut self, row: LogIndex) {
        if let Some(from) = self.gap_from.take().filter(|from| *from < row) {
            self.coverage.skip((from, row - 1));
        }
    }
}
