//! Tracks which log indexes the event history covers, and where their rows are stored.
//!
//! Rows are appended to the history's *journal*. Installing a snapshot leaves a gap there, which *patches*, files with
//! rows from a peer, fill later. A *run* is one patch, or one range of the journal without a gap. Rows below the
//! *floor* were trimmed. Ranges include their last index, `through`.
//!
//! The coverage is stored in three places:
//!
//! - The store's metadata field `history_begins` is the start of the journal's last range.
//! - The metadata's named value `history-ranges` lists the floor and the journal's earlier ranges.
//! - Each patch has its range in its file name.
//!
//! This layout is compatible with older releases, which know only `history_begins`. They ignore `history-ranges` and
//! delete patches, so they see a history that starts after the last gap.
//!
//! `history-ranges` consists of 8-byte numbers: copies of the metadata fields `history_begins` and
//! `history_first_frame`, the floor, and the first and last index of each earlier range. If the copies differ from the
//! metadata, an older release has changed the journal since, and the value is ignored.

use std::sync::{Arc, Mutex};

use keyrum_types::LogIndex;

use super::patch::Patch;
use crate::journal::frame::{Cursor, Metadata};
use crate::mutex::lock;
use crate::ranges::{IndexRange, Ranges};

/// The name of the value that lists the journal's ranges before `history_begins`.
const EARLIER_RANGES: &str = "history-ranges";

/// The runs of a history, and where each is stored.
pub(crate) struct Coverage {
    /// The rows before this index were trimmed, and are not fetched again.
    floor: LogIndex,
    /// The indexes whose rows are in the journal. The last range has no end.
    journal: Ranges,
    /// The patches, in ascending order.
    patches: Vec<Patch>,
    /// The union of the journal and the patches.
    covered: Ranges,
    /// A copy of `covered`, for readers that must not wait for a write to the history.
    published: Arc<Mutex<Ranges>>,
}

/// Where the rows of a range are stored.
pub(crate) enum Run {
    Journal(IndexRange),
    Patch(Patch),
}

impl Coverage {
    /// Reads the coverage from the store's metadata and its patches.
    pub(crate) fn load(metadata: &Metadata, patches: Vec<Patch>) -> Self {
        let (floor, mut journal) = decode(metadata).unwrap_or((metadata.history_begins, Ranges::default()));
        journal.insert((metadata.history_begins, LogIndex::MAX));
        let mut coverage = Self { floor, journal, patches, covered: Ranges::default(), published: Arc::default() };
        coverage.update();
        coverage
    }

    /// Writes the coverage to the store's metadata, whose `history_first_frame` must already be up to date.
    pub(crate) fn save(&self, metadata: &mut Metadata) {
        let ranges = self.journal.as_slice();
        let (&(last_range_start, _), earlier) =
            ranges.split_last().expect("the journal always has a last range, which extends to LogIndex::MAX");
        metadata.history_begins = last_range_start;
        // Nothing is left before the last range, so `history_begins` alone describes the history.
        if self.floor == last_range_start {
            metadata.named_values.remove(EARLIER_RANGES);
            return;
        }
        let header = [metadata.history_begins, metadata.history_first_frame, self.floor];
        let numbers = header.into_iter().chain(earlier.iter().flat_map(|&(from, through)| [from, through]));
        metadata.named_values.insert(EARLIER_RANGES.to_owned(), numbers.flat_map(u64::to_le_bytes).collect());
    }

    /// Drops everything below the floor, and recomputes and publishes `covered`.
    fn update(&mut self) {
        self.journal = self.journal.within(self.floor, LogIndex::MAX);
        self.patches.retain(|patch| patch.through >= self.floor);
        let patches = self.patches.iter().map(|patch| (patch.from.max(self.floor), patch.through));
        self.covered = patches.chain(self.journal.as_slice().iter().copied()).collect();
        lock(&self.published).clone_from(&self.covered);
    }

    pub(crate) fn published(&self) -> Arc<Mutex<Ranges>> {
        self.published.clone()
    }

    pub(crate) fn floor(&self) -> LogIndex {
        self.floor
    }

    /// Returns the first index of the journal's last range.
    pub(crate) fn last_range_start(&self) -> LogIndex {
        self.journal.last().map_or(self.floor, |(from, _)| from)
    }

    pub(crate) fn patches(&self) -> &[Patch] {
        &self.patches
    }

    /// Returns the indexes from the floor onwards that the history does not cover.
    pub(crate) fn missing(&self) -> Ranges {
        Ranges::of(self.floor, LogIndex::MAX).without(&self.covered)
    }

    /// Trims everything before `index`.
    pub(crate) fn trim_before(&mut self, index: LogIndex) {
        if index > self.floor {
            self.floor = index;
            self.update();
        }
    }

    /// Resets the floor, so that trimmed indexes count as missing and are fetched again.
    pub(crate) fn reset_floor(&mut self) {
        // The first patch may reach below the floor, and its rows are still valid.
        self.floor = 0;
        self.update();
    }

    /// Records that the journal will never get the rows of a range.
    pub(crate) fn skip(&mut self, (from, through): IndexRange) {
        self.journal = self.journal.without(&Ranges::of(from, through));
        self.update();
    }

    /// Returns whether the journal is taken to have the rows of any of these indexes.
    pub(crate) fn is_in_journal(&self, indexes: &Ranges) -> bool {
        indexes.without(&self.journal) != *indexes
    }

    pub(crate) fn remove_patch(&mut self, patch: Patch) {
        self.patches.retain(|listed| (listed.from, listed.through) != (patch.from, patch.through));
        self.update();
    }

    pub(crate) fn add_patch(&mut self, patch: Patch) {
        let position = self.patches.partition_point(|existing| existing.from < patch.from);
        self.patches.insert(position, patch);
        self.update();
    }

    /// Returns the run that contains `index`, or else the next one.
    pub(crate) fn run_from(&self, index: LogIndex) -> Run {
        let index = index.max(self.floor);
        let mut ranges = self.journal.as_slice().iter();
        let (journal_from, journal_through) = *ranges
            .find(|(_, through)| index <= *through)
            .expect("the journal always has a last range, which extends to LogIndex::MAX");
        let next_patch = self.patches.partition_point(|patch| patch.through < index);
        match self.patches.get(next_patch) {
            Some(patch) if patch.from < journal_from => Run::Patch(*patch),
            _ => Run::Journal((journal_from, journal_through)),
        }
    }
}

/// Returns the floor and the earlier ranges, unless an older release has changed the journal since they were saved.
fn decode(metadata: &Metadata) -> Option<(LogIndex, Ranges)> {
    let rest = &mut Cursor(metadata.named_values.get(EARLIER_RANGES)?);
    let is_current = (rest.u64()?, rest.u64()?) == (metadata.history_begins, metadata.history_first_frame);
    if !is_current {
        return None;
    }
    let floor = rest.u64()?;
    Some((floor, std::iter::from_fn(|| rest.u64().zip(rest.u64())).collect()))
}
