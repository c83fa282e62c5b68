//! Trims the event history of a store that cannot write, because its disk is full or it is not open yet.
//!
//! The history's files are *segments*, each named after the number of its first frame, and *patches*, which fill gaps.
//! A store that cannot write cannot update the metadata that makes such a file obsolete. It instead creates an empty
//! marker file named `history/trimmed.INDEX.NUMBER`, syncs the directory, and then deletes the files. `INDEX` is the
//! *floor*, the first log index that is kept, and `NUMBER` names the first segment that is kept. The next successful
//! recovery copies the marker's values to the metadata, and deletes the marker.

use std::io;

use keyrum_types::LogIndex;

use super::patch::Patch;
use crate::budget::{Budget, Retention, first_index_to_keep};
use crate::disk::StoreDir;
use crate::disk::real::FREE_BYTES_MIN;
use crate::error::IoContext;
use crate::journal::{self, HISTORY};
use crate::{StoreError, snapshot};

pub(crate) const MARKER_PREFIX: &str = "trimmed.";

/// The values in the name of a marker file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TrimMarker {
    /// The rows before this log index were trimmed.
    pub(crate) floor: LogIndex,
    /// The journal's segments before the one with this number were deleted.
    pub(crate) first_segment: u64,
}

impl TrimMarker {
    /// Returns the latest marker, if there is one.
    pub(crate) fn read(dir: &dyn StoreDir) -> Result<Option<Self>, StoreError> {
        let parse = |name: &String| {
            let (floor, first_file) = name.strip_prefix(MARKER_PREFIX)?.split_once('.')?;
            Some(Self { floor: floor.parse().ok()?, first_segment: first_file.parse().ok()? })
        };
        let names = dir.list_files(HISTORY).io_context(format_args!("{}/{HISTORY}", dir.display_path()), "listing")?;
        Ok(names.iter().filter_map(parse).max())
    }
}

/// The position and size of a segment file.
struct Segment {
    number: u64,
    first_index: LogIndex,
    bytes: u64,
}

/// Deletes the files that the retention limit no longer allows.
pub(crate) fn reclaim(dir: &dyn StoreDir, budget: &Budget) -> Result<(), StoreError> {
    // A limit on the number of entries is normally applied with each snapshot, so apply it here only on a nearly full
    // disk.
    let is_needed = match budget.retention {
        Retention::All => false,
        Retention::Entries(_) => budget.spare_bytes() < 2 * FREE_BYTES_MIN,
        Retention::Bytes(_) => true,
    };
    if !is_needed {
        return Ok(());
    }
    let segments = readable_segments(dir)?;
    let patches = Patch::list(dir)?;
    let Some(newest_segment_start) = segments.last().map(|segment| segment.first_index) else {
        return Ok(());
    };

    // Choose the floor, which is `None` if everything fits.
    let floor = match budget.retention {
        Retention::Entries(count) => Some(newest_segment_start.saturating_sub(count)),
        Retention::All | Retention::Bytes(_) => floor_for_size(dir, budget, &segments, &patches),
    };
    // Always keep the newest segment, and the segment that contains the floor.
    let Some(floor) = floor.map(|floor| floor.min(newest_segment_start)) else {
        return Ok(());
    };
    let first_kept = segments.partition_point(|segment| segment.first_index <= floor).saturating_sub(1);
    let old_segments = segments[..first_kept].iter().map(|segment| journal::path(HISTORY, segment.number));
    let old_patches = patches.iter().filter(|patch| patch.through < floor).map(Patch::path);
    let obsolete: Vec<String> = old_segments.chain(old_patches).collect();
    if obsolete.is_empty() {
        return Ok(());
    }
    // Make the marker durable before any file is deleted.
    let first_kept_number = segments[first_kept].number;
    let marker = format!("{HISTORY}/{MARKER_PREFIX}{floor}.{first_kept_number}");
    let delete = || -> io::Result<()> {
        dir.open_or_create_file(&marker)?;
        dir.sync_dir(HISTORY)?;
        obsolete.iter().try_for_each(|path| dir.remove(path))
    };
    delete().io_context(format_args!("{}/{HISTORY}", dir.display_path()), "trimming")
}

/// Lists the history's segments. Skips a segment that has no readable first row because it was never synced.
fn readable_segments(dir: &dyn StoreDir) -> Result<Vec<Segment>, StoreError> {
    let numbers = journal::list_segments(dir, HISTORY)?.into_iter();
    let segments = numbers.filter_map(|number| {
        let (first_index, bytes) = journal::first_row_and_length(dir, HISTORY, number).ok()?;
        Some(Segment { number, first_index, bytes })
    });
    Ok(segments.collect())
}

/// Returns the floor at which the history fits its size limit, or `None` if all of it fits.
fn floor_for_size(dir: &dyn StoreDir, budget: &Budget, segments: &[Segment], patches: &[Patch]) -> Option<LogIndex> {
    let runs = segments.iter().map(|segment| (segment.first_index, segment.bytes));
    let runs: Vec<_> = runs.chain(patches.iter().map(|patch| (patch.from, patch.bytes))).collect();
    let used = runs.iter().map(|(_, bytes)| bytes).sum();
    let latest_snapshot = snapshot::list(dir).ok().and_then(|mut all| all.pop());
    budget.refresh(latest_snapshot.and_then(|index| snapshot::bytes(dir, index)));
    budget.history_bytes_max(Some(used)).and_then(|limit| first_index_to_keep(runs, limit))
}
