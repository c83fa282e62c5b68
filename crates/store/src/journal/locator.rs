//! Locates a journal's rows by log index, so that a read need not scan the journal.
//!
//! A *journal* is a sequence of numbered records in *segment* files, and each record holds *rows*, one per log index.
//! The locator is a sparse index in memory. It divides the journal into *extents*, which are runs of consecutive
//! records in one segment, and knows the first row of each.

use std::collections::VecDeque;
use std::sync::Mutex;

use bytes::Bytes;
use keyrum_types::LogIndex;

use crate::StoreError;
use crate::disk::{StoreDir, read_all};
use crate::error::IoContext;
use crate::journal::{self, SegmentReader, record};
use crate::mutex::lock;
use crate::row::LogRow;

/// The maximum size of an extent, unless a single record is larger. Reading one row reads its whole extent.
const EXTENT_BYTES_MAX: u64 = 64 << 10;

/// A run of consecutive records in one segment.
#[derive(Debug, Clone, Copy)]
struct Extent {
    /// The log index of the extent's first row. Any of its rows at or after the next extent's first row were truncated,
    /// and are invalid.
    first_row: LogIndex,
    /// The number of the segment's first record, which names the segment.
    segment: u64,
    start_offset: u64,
    end_offset: u64,
    /// Whether the extent is a placeholder for a whole segment that has not been scanned yet.
    is_placeholder: bool,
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
    /// Whether the next record must start a new extent, because the last extent ends with truncated rows.
    needs_new_extent: bool,
}

impl ExtentList {
    /// Adds a record to the last extent if it fits there, and otherwise starts a new extent.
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

impl RowLocator {
    pub(crate) fn new(subdir: &'static str) -> Self {
        Self { subdir, list: Mutex::default() }
    }

    /// Adds a record at the journal's end, given the log index of its first row and its position in a segment.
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

    /// Scans a segment, and replaces its placeholder with its extents. If `next_segment` is given, fails unless the
    /// segment ends just before the record with that number.
    fn scan_segment(&self, mut reader: SegmentReader, next_segment: Option<u64>) -> Result<(), StoreError> {
        let (first_record, mut scanned) = (reader.first, ExtentList::default());
        while let Some((record, at)) = reader.next_record()? {
            if let Some((first_row, _)) = record.rows.first() {
                scanned.add(*first_row, first_record, at, at + record.length as u64);
            }
        }
        if next_segment.is_some_and(|next_segment| next_segment != reader.next) {
            return Err(reader.corruption_error());
        }
        let extents = &mut lock(&self.list).extents;
        let is_its_placeholder = |extent: &Extent| extent.is_placeholder && extent.segment == reader.first;
        if let Some(at) = extents.iter().position(is_its_placeholder) {
            let later = extents.split_off(at);
            extents.extend(scanned.extents);
            extents.extend(later.into_iter().skip(1));
        }
        Ok(())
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
    /// iteration reads one extent.
    pub(crate) fn read(
        &self,
        dir: &dyn StoreDir,
        mut from: LogIndex,
        through: LogIndex,
        visit: &mut dyn FnMut(LogRow) -> bool,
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

            let name = format!("{}/{path}", dir.display_path());
            if extent.is_placeholder {
                // Replace the placeholder with the segment's extents, and look up `from` again.
                let bytes = file.and_then(|file| read_all(&*file)).io_context(&name, "reading")?;
                let reader = SegmentReader::from_bytes(name, bytes, extent.segment);
                self.scan_segment(reader, next.map(|next| next.segment))?;
                continue;
            }

            // Read the whole extent, and visit the requested rows in its records.
            let next_first_row = next.map(|next| next.first_row);
            let length = usize::try_from(extent.end_offset - extent.start_offset)
                .expect("an extent is small enough to fit in memory");
            let mut bytes = vec![0; length];
            file.and_then(|file| file.read_at(extent.start_offset, &mut bytes)).io_context(&name, "reading")?;

            // Skip any rows that the next extent replaces, because they were truncated.
            let end = next_first_row.map_or(through, |next_first_row| through.min(next_first_row - 1));
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let Some(Ok(record)) = record::parse(rest) else {
                    let what = "checksum mismatch, although the record was intact when the store was opened";
                    return Err(StoreError::corrupt(&name, format!("near row {from}"), what));
                };
                for (index, bytes) in record.rows {
                    if index < from {
                        continue;
                    }
                    if index > end {
                        break;
                    }
                    let bytes = Bytes::copy_from_slice(bytes);
                    if !visit(LogRow { index, bytes }) || index == through {
                        return Ok(());
                    }
                }
                rest = &rest[record.length.min(rest.len())..];
            }

            match next_first_row {
                Some(next_first_row) => from = next_first_row.max(from),
                None => return Ok(()),
            }
        }
        Ok(())
    }
}
