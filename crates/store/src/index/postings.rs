//! Defines how the history's search index is laid out in the key-value database sled.
//!
//! A *row* is the history's entry at one log index, and a *term* is a field number with the hash of a value. A
//! *posting* states that the row at a log index has a term. One sled item per posting would make indexing several
//! times slower and the index several times larger. Postings are therefore grouped into buckets by their hash, and one
//! item holds many postings of one bucket.
//!
//! There are two kinds of item, whose keys are big-endian:
//!
//! - **Postings.** The key is `p`, the field, the top 12 bits of the hash in 2 bytes, and a log index. The value has
//!   about 128 postings that end at that log index. Each posting has a 4-byte hash, and its 4-byte distance from that
//!   index.
//! - **Time samples.** The key is `t`, a time and a log index, and the value is empty. One row in 128 is sampled, which
//!   suffices because time never decreases.

use std::io;

use keyrum_types::LogIndex;

use super::{Search, Term};
use crate::ranges::{IndexRange, Ranges};
use crate::sled_db::into_io;

/// The first byte of the key of a postings item.
const POSTINGS: u8 = b'p';
/// The first byte of the key of a time sample.
const TIMES: u8 = b't';
/// The bits of a term's hash that choose its bucket.
const BUCKET_BITS: u32 = 12;
/// The number of postings after which an item ends, and of rows between two time samples.
const CHUNK: usize = 128;
/// The size of a posting: a term's hash, and the distance of its row from the item's last row.
const POSTING_BYTES: usize = 8;
/// How many postings of each term one step reads in a search for several terms.
const INTERSECTION_POSTINGS_MAX: usize = 4096;

/// The key prefix that a bucket's items share: `p`, the field, and the top bits of the hash.
type Bucket = [u8; 4];

fn bucket(term: Term) -> Bucket {
    let [_, _, high, low] = (term.hash >> (u32::BITS - BUCKET_BITS)).to_be_bytes();
    [POSTINGS, term.field, high, low]
}

/// Returns the key of an item whose last posting is for `index`.
fn postings_key(bucket: Bucket, index: LogIndex) -> Vec<u8> {
    [&bucket[..], &index.to_be_bytes()].concat()
}

fn time_key(time: u64, index: LogIndex) -> Vec<u8> {
    [&[TIMES][..], &time.to_be_bytes(), &index.to_be_bytes()].concat()
}

/// Returns the log index with which every key ends.
fn index_in(key: &[u8]) -> io::Result<LogIndex> {
    let bytes = key.last_chunk().ok_or(io::ErrorKind::InvalidData)?;
    Ok(LogIndex::from_be_bytes(*bytes))
}

/// A posting that has not been written yet. Sorting groups postings by bucket, and then by log index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Posting {
    bucket: Bucket,
    index: LogIndex,
    hash: u32,
}

/// The postings of consecutive rows. No row in their range may have been indexed before.
#[derive(Default)]
pub(super) struct Batch {
    postings: Vec<Posting>,
    /// The time and log index of each sampled row.
    times: Vec<(u64, LogIndex)>,
    row_count: usize,
}

impl Batch {
    pub(super) fn add(&mut self, index: LogIndex, time: u64, terms: &[Term]) {
        self.postings.extend(terms.iter().map(|term| Posting { bucket: bucket(*term), index, hash: term.hash }));
        if self.row_count.is_multiple_of(CHUNK) {
            self.times.push((time, index));
        }
        self.row_count += 1;
    }

    /// Writes the postings, split by bucket into items of about `CHUNK` postings, and the time samples.
    pub(super) fn write(mut self, database: &sled::Db) -> io::Result<()> {
        self.postings.sort_unstable();
        self.postings.dedup();
        for mut rest in self.postings.chunk_by(|one, next| one.bucket == next.bucket) {
            while let Some(&first) = rest.first() {
                // Choose the item's last log index, so that every distance fits in 4 bytes. An item never ends
                // within one row's postings, because the item's key is the index of its last row.
                let full_item_end = rest[CHUNK.min(rest.len()) - 1].index;
                let last_index_max = full_item_end.min(first.index.saturating_add(u32::MAX.into()));
                let (chunk, later) = rest.split_at(rest.partition_point(|posting| posting.index <= last_index_max));
                let last = chunk[chunk.len() - 1].index;
                let numbers = chunk.iter().flat_map(|posting| [posting.hash, (last - posting.index) as u32]);
                let value: Vec<u8> = numbers.flat_map(u32::to_le_bytes).collect();
                database.insert(postings_key(first.bucket, last), value).map_err(into_io)?;
                rest = later;
            }
        }
        for (time, index) in self.times {
            database.insert(time_key(time, index), &[]).map_err(into_io)?;
        }
        Ok(())
    }
}

/// Returns a range of log indexes that contains every row with a time from `since` through `until`.
pub(super) fn range_of_times(database: &sled::Db, (since, until): (u64, u64)) -> io::Result<IndexRange> {
    let sample_index_or = |sample: Option<sled::Result<(sled::IVec, sled::IVec)>>, default: LogIndex| match sample {
        Some(sample) => index_in(&sample.map_err(into_io)?.0),
        None => Ok(default),
    };
    // The range reaches from the last sample before `since` to the first sample after `until`.
    let end = time_key(u64::MAX, LogIndex::MAX);
    let before = database.range(time_key(0, 0)..time_key(since, 0)).next_back();
    let after = database.range(time_key(until, LogIndex::MAX)..end).next();
    Ok((sample_index_or(before, 0)?, sample_index_or(after, LogIndex::MAX)?))
}

/// Returns the log indexes of the first rows in a range that have all terms of a search, and the range that remains to
/// be searched.
pub(super) fn find(
    database: &sled::Db,
    search: &Search,
    range: IndexRange,
) -> io::Result<(Vec<LogIndex>, Option<IndexRange>)> {
    let rows_per_term_max = if search.terms.len() == 1 { search.limit } else { INTERSECTION_POSTINGS_MAX };

    // Intersect the terms' rows, one term at a time. `searched` is the part of the range for which the intersection is
    // complete.
    let mut intersection: Option<Vec<LogIndex>> = None;
    let mut searched = range;
    let stop_at = |(from, through): IndexRange, last: LogIndex| {
        if search.newest_first { (last, through) } else { (from, last) }
    };
    for term in &search.terms {
        let mut rows = rows_with_term(database, *term, searched, search.newest_first, rows_per_term_max)?;
        // The list may be cut off, so nothing is known beyond its last row.
        if rows.len() == rows_per_term_max {
            searched = stop_at(searched, rows[rows_per_term_max - 1]);
        }
        if let Some(mut earlier) = intersection {
            earlier.sort_unstable();
            rows.retain(|index| earlier.binary_search(index).is_ok());
        }
        intersection = Some(rows);
    }

    let mut rows = intersection.unwrap_or_default();
    if rows.len() > search.limit {
        rows.truncate(search.limit);
        searched = stop_at(searched, rows[search.limit - 1]);
    }
    let rest = Ranges::of(range.0, range.1).without(&Ranges::of(searched.0, searched.1));
    Ok((rows, rest.first()))
}

/// Returns up to `limit` rows in a range that have a term.
fn rows_with_term(
    database: &sled::Db,
    term: Term,
    (from, through): IndexRange,
    newest_first: bool,
    limit: usize,
) -> io::Result<Vec<LogIndex>> {
    let key = |index| postings_key(bucket(term), index);
    // The item that contains `through` may have a later row's index as its key.
    let end = database.range(key(through)..=key(LogIndex::MAX)).next();
    let end = end.transpose().map_err(into_io)?.map_or_else(|| key(through), |(end, _)| end.to_vec());

    let mut items = database.range(key(from)..=end);
    let mut rows = Vec::new();
    while rows.len() < limit
        && let Some(item) = if newest_first { items.next_back() } else { items.next() }
    {
        let (item_key, value) = item.map_err(into_io)?;
        let last_index = index_in(&item_key)?;
        let start = rows.len();
        // The last four bytes of a posting are its distance from `last`.
        for [hash @ .., a, b, c, d] in value.as_chunks::<POSTING_BYTES>().0 {
            let index = last_index.saturating_sub(u32::from_le_bytes([*a, *b, *c, *d]).into());
            if u32::from_le_bytes(*hash) == term.hash && (from..=through).contains(&index) {
                rows.push(index);
            }
        }
        if newest_first {
            rows[start..].reverse();
        }
    }

    rows.truncate(limit);
    Ok(rows)
}
