//! Locates a journal's rows by log index, so that a read need not scan the journal.
//!
//! A *journal* is a sequence of numbered frames in *segment* files, and each frame holds *rows*, one per log index.
//! The locator is a sparse index in memory. It divides the journal into *extents*, which are runs of consecutive
//! frames in one segment, and knows the first row of each.
//!
//! A read that finds an extent damaged reports the lost rows to its caller. If the caller can do without them, the extent
//! is replaced by its intact frames, so that later reads pass over the damage.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::Mutex;

use bytes::Bytes;
use keyrum_types::LogIndex;

use crate::StoreError;
use crate::disk::StoreDir;
use crate::error::IoContext;
use crate::journal::{self, frame};
use crate::mutex::lock;
use crate::ranges::{IndexRange, Ranges};
use crate::row::LogRow;

/// The maximum size of an extent, unless a single frame is larger. Reading one row reads its whole extent.
const EXTENT_BYTES_MAX: u64 = 64 << 10;

/// A run of consecutive frames in one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Extent {
    /// The log index of the extent's first row. Any of its rows at or after the next extent's first row were truncated,
    /// and are invalid.
    first_row: LogIndex,
    /// The number of the segment's first frame, which names the segment.
    segment: u64,
    start_offset: u64,
    end_offset: u64,
    /// Whether the extent is a placeholder for a whole segment that has not been scanned yet.
    is_placeholder: bool,
}

/// A corrupt, short or missing file that a read has found.
pub(crate) struct Damage {
    pub(crate) error: StoreError,
    /// The log indexes whose rows are lost. The last range has no end if the journal's last frame is lost.
    pub(crate) lost: Ranges,
}

/// A journal's extents, ordered by their first rows.
#[derive(Debug)]
pub(crate) struct RowLocator {
    /// The journal's subdirectory.
    pub(crate) subdir: &'static str,
    list: Mutex<ExtentList>,
}

#[derive(Debug, Default)]
struct ExtentList {
    extents: VecDeque<Extent>,
    /// Whether the next frame must start a new extent, because truncated rows or damage precede it.
    needs_new_extent: bool,
}

impl ExtentList {
    /// Adds a frame to the last extent if it fits there, and otherwise starts a new extent.
    fn add(&mut self, first_row: LogIndex, segment: u64, start_offset: u64, end_offset: u64) {
        let needs_new_extent = std::mem::take(&mut self.needs_new_extent);
        match self.extents.back_mut() {
            Some(last)
                if !needs_new_extent
                    && last.segment == segment
                    && end_offset - last.start_offset <= EXTENT_BYTES_MAX =>
            {
                last.end_offset = end_offset;
            }
            _ => self.extents.push_back(Extent { first_row, segment, start_offset, end_offset, is_placeholder: false }),
        }
    }
}

impl Extent {
    /// Returns the extents of the intact frames in this extent's `bytes`, and the log indexes of the other frames.
    /// `next` is the extent that follows this one.
    fn scan(&self, bytes: &[u8], next: Option<Self>) -> (VecDeque<Self>, Ranges) {
        let end_row = next.map_or(LogIndex::MAX, |next| next.first_row);
        let (mut intact, mut lost) = (ExtentList::default(), Ranges::default());
        let mut next_row = self.first_row;
        let mut next_frame = self.is_placeholder.then_some(self.segment);
        let (mut offset, mut intact_end) = (0, 0);

        while offset < bytes.len() {
            let Some(Ok(frame)) = frame::parse(&bytes[offset..]) else {
                // Every frame starts on a page boundary.
                offset += frame::PAGE_BYTES;
                continue;
            };
            let start = offset;
            offset += frame.length;
            let (Some(&(first, _)), Some(&(last, _))) = (frame.rows.first(), frame.rows.last()) else {
                continue;
            };
            if !(next_row..end_row).contains(&first) {
                continue;
            }

            let follows_damage = start != intact_end || next_frame.is_some_and(|number| number != frame.number);
            if follows_damage && next_row < first {
                lost.insert((next_row, first - 1));
            }
            intact.needs_new_extent = follows_damage;
            intact.add(first, self.segment, self.start_offset + start as u64, self.start_offset + offset as u64);
            (next_row, next_frame, intact_end) = (last + 1, Some(frame.number + 1), offset);
        }

        // Only the next segment's name shows whether a whole segment is short, or the one after it is missing.
        let is_complete = match next {
            Some(next) if self.is_placeholder => next_frame == Some(next.segment),
            _ => intact_end >= bytes.len(),
        };
        if !is_complete && next_row < end_row {
            lost.insert((next_row, end_row - 1));
        }
        if intact.extents.is_empty() {
            // An empty extent keeps the file, and shows where the previous segment ends.
            intact.extents.push_back(Self { end_offset: self.start_offset, is_placeholder: false, ..*self });
        }
        (intact.extents, lost)
    }
}

impl RowLocator {
    pub(crate) fn new(subdir: &'static str) -> Self {
        Self { subdir, list: Mutex::default() }
    }

    /// Adds a frame at the journal's end, given the log index of its first row and its position in a segment.
    pub(crate) fn add(&self, first_row: LogIndex, segment: u64, start_offset: u64, end_offset: u64) {
        lock(&self.list).add(first_row, segment, start_offset, end_offset);
    }

    /// Adds a placeholder for a whole segment at the journal's end. The segment is scanned when one of its rows is
    /// first read.
    pub(crate) fn add_placeholder(&self, first_row: LogIndex, segment: u64, length: u64) {
        lock(&self.list).extents.push_back(Extent {
            first_row,
            segment,
            start_offset: 0,
            end_offset: length,
            is_placeholder: true,
        });
    }

    /// Replaces an extent with the result of its scan, unless it has changed meanwhile.
    fn replace(&self, extent: Extent, scanned: VecDeque<Extent>) {
        let mut list = lock(&self.list);
        let Some(at) = list.extents.iter().position(|listed| *listed == extent) else {
            return;
        };
        let later = list.extents.split_off(at);
        // The next frame must not join an extent that ends before damage.
        list.needs_new_extent |= later.len() == 1;
        list.extents.extend(scanned);
        list.extents.extend(later.into_iter().skip(1));
    }

    /// Invalidates the rows after `last`.
    pub(crate) fn truncate_after(&self, last: Option<LogIndex>) {
        let mut list = lock(&self.list);
        while list.extents.pop_back_if(|back| Some(back.first_row) > last).is_some() {}
        list.needs_new_extent = true;
    }

    /// Drops the extents that have only rows before `index`. Returns the oldest segment that is still needed, if any.
    pub(crate) fn trim_before(&self, index: LogIndex) -> Option<u64> {
        let mut list = lock(&self.list);
        while list.extents.get(1).is_some_and(|next| next.first_row <= index) {
            list.extents.pop_front();
        }
        list.extents.front().map(|front| front.segment)
    }

    /// Returns the segments that have extents, in ascending order.
    pub(crate) fn segments(&self) -> Vec<u64> {
        let extents = &lock(&self.list).extents;
        let after = |segment: &u64| extents.get(extents.partition_point(|extent| extent.segment <= *segment));
        let first = extents.front().map(|extent| extent.segment);
        std::iter::successors(first, |segment| after(segment).map(|extent| extent.segment)).collect()
    }

    /// Drops all extents.
    pub(crate) fn clear(&self) {
        *lock(&self.list) = ExtentList::default();
    }

    /// Returns the total size of the extents that begin at `from` or later.
    pub(crate) fn bytes_from(&self, from: LogIndex) -> u64 {
        let list = lock(&self.list);
        let later = list.extents.iter().rev().take_while(|extent| extent.first_row >= from);
        later.map(|extent| extent.end_offset - extent.start_offset).sum()
    }

    /// Returns the first row and the size of each extent that begins at `through` or earlier.
    pub(crate) fn sizes(&self, through: LogIndex) -> Vec<(LogIndex, u64)> {
        let list = lock(&self.list);
        let earlier = list.extents.iter().take_while(|extent| extent.first_row <= through);
        earlier.map(|extent| (extent.first_row, extent.end_offset - extent.start_offset)).collect()
    }

    /// Returns the extent that contains the row at `index`, or else the first one, together with the next extent.
    fn find(&self, index: LogIndex) -> Option<(Extent, Option<Extent>)> {
        let list = lock(&self.list);
        let after = list.extents.partition_point(|extent| extent.first_row <= index);
        let at = after.saturating_sub(1);
        Some((*list.extents.get(at)?, list.extents.get(at + 1).copied()))
    }

    /// Calls `visit` with the rows from log index `from` up to and including `through`, until it returns false. Each
    /// iteration reads one extent. The read continues after the rows of any damage that `on_damage` accepts.
    pub(crate) fn read(
        &self,
        dir: &dyn StoreDir,
        (mut from, through): IndexRange,
        visit: &mut dyn FnMut(LogRow) -> bool,
        on_damage: &mut dyn FnMut(Damage) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        while from <= through {
            let Some((extent, next)) = self.find(from) else {
                return Ok(());
            };

            // Open the file without the lock, which async threads take. An obsolete segment leaves the list before it
            // is deleted, so look again if this one has left meanwhile.
            let path = journal::path(self.subdir, extent.segment);
            let file = dir.open_file(&path);
            if file.is_err() && self.find(from).is_none_or(|(current, _)| current.segment != extent.segment) {
                continue;
            }

            // Read the whole extent. Bytes that no longer exist stay zero, and are then found to be damaged.
            let name = format!("{}/{path}", dir.display_path());
            let length = usize::try_from(extent.end_offset - extent.start_offset)
                .expect("an extent is small enough to fit in memory");
            let mut bytes = vec![0; length];
            let problem = match file.and_then(|file| file.read_at(extent.start_offset, &mut bytes)) {
                Err(error) if error.kind() == ErrorKind::NotFound => "the file is missing",
                read => read.map(|_| "a record is missing or has a checksum mismatch").io_context(&name, "reading")?,
            };

            if !extent.is_placeholder {
                // Skip any rows that the next extent replaces, because they were truncated.
                let end = next.map_or(through, |next| through.min(next.first_row.saturating_sub(1)));
                let mut rest = &bytes[..];
                while let Some(Ok(frame)) = frame::parse(rest) {
                    let wanted = from..=end;
                    for (index, bytes) in frame.rows.into_iter().filter(|(index, _)| wanted.contains(index)) {
                        let bytes = Bytes::copy_from_slice(bytes);
                        if !visit(LogRow { index, bytes }) || index == through {
                            return Ok(());
                        }
                        from = index + 1;
                    }
                    rest = &rest[frame.length.min(rest.len())..];
                }

                if rest.is_empty() {
                    let Some(next) = next else { return Ok(()) };
                    from = from.max(next.first_row);
                    continue;
                }
            }

            // The extent is a placeholder or is damaged. Replace it, and look up `from` again.
            let (scanned, lost) = extent.scan(&bytes, next);
            if !extent.is_placeholder || lost.count() > 0 {
                let near = lost.first().map_or(from, |(first, _)| first);
                on_damage(Damage { error: StoreError::corrupt(&name, format!("near row {near}"), problem), lost })?;
            }
            self.replace(extent, scanned);
        }
        Ok(())
    }
}
