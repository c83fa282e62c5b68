//! Recovers a store at startup, and verifies that everything that was acknowledged is still there.
//!
//! The Raft log and the event history are *journals*: sequences of numbered frames in *segment* files. A frame holds
//! *rows*, one per log index. *Patches* are extra files that fill gaps in the history, and the *floor* is the log index
//! below which the history was trimmed.
//!
//! The log's named segments get one frame at a time, so a crash can leave only the last frame incomplete. That frame
//! was never acknowledged, so recovery keeps it if it is intact, and otherwise removes it. An invalid frame is
//! corruption if there is evidence that it was acknowledged: a later frame, a later segment, or the count in the `mark`
//! file. Recovery then fails, because a node that has lost a vote or a log entry must not rejoin its Raft group.
//!
//! Damage to the history only leaves a gap: see the `history::recovery` module.
//!
//! After a failed sync, Linux may keep data in the page cache that no later sync will write to disk. A restarted node
//! would read that data and assume that it is durable. Recovery therefore rewrites the mark and the newest segment of
//! each journal, by copying them to temporary files that replace the originals. Older segments were already synced.

use std::sync::Arc;

use keyrum_types::{CodeProbe, LogIndex};

use crate::disk::StoreDir;
use crate::error::IoContext;
use crate::history::coverage::Coverage;
use crate::history::files::HistoryFiles;
use crate::history::patch::{self, Patch};
use crate::history::reclaim::{MARKER_PREFIX, TrimMarker};
use crate::history::recovery::RecoveredHistory;
use crate::history::{self, RecentHistory};
use crate::journal::frame::{Frame, Metadata};
use crate::journal::locator::RowLocator;
use crate::journal::{self, HISTORY, Journal, LOG, SegmentReader};
use crate::log::mark::{MarkContents, MarkFile};
use crate::log::{Log, mark, sync_dir};
use crate::snapshot::{self, SnapshotReader};
use crate::{StoreError, migration};

/// The recovered state of a store, which is consistent and durable.
pub(crate) struct Recovered {
    pub(crate) log: Log,
    pub(crate) history: RecentHistory,
    pub(crate) history_files: HistoryFiles,
    /// The size of the latest snapshot, or 0.
    pub(crate) snapshot_bytes: u64,
    /// Whether the history was trimmed while the store could not write.
    pub(crate) was_trimmed: bool,
    /// A description of each damaged or missing file of the history.
    pub(crate) history_damage: Vec<String>,
    pub(crate) committed: Option<Vec<u8>>,
}

/// Migrates the directory if necessary, verifies the log, the history and the newest snapshot, and deletes unneeded
/// files. Creates an empty store in a new directory.
pub(crate) fn recover(dir: &dyn StoreDir, file_bytes_max: u64) -> Result<Recovered, StoreError> {
    let acknowledged_frames = match mark::read(dir)? {
        MarkContents::Acknowledged(acknowledged_frames) => acknowledged_frames,
        MarkContents::OlderFormat(body) => migration::migrate(dir, &body, file_bytes_max)?,
        MarkContents::Missing => {
            check_empty(dir)?;
            0
        }
    };

    // Rewrite the mark, because it may be only in the page cache. This also commits a migration.
    let mark = MarkFile::create(dir, acknowledged_frames)?;
    // Remove the files of an older format, and any that an older release created before it rejected this directory.
    migration::remove(dir)?;

    // Read and verify the log, the history and the newest snapshot.
    let is_new = acknowledged_frames == 0 && journal::list_segments(dir, LOG)?.is_empty();
    let (mut log, committed) = if is_new {
        (new_log(dir, mark, file_bytes_max)?, None)
    } else {
        read_log(dir, mark, acknowledged_frames, file_bytes_max)?
    };
    let mut coverage = Coverage::load(&log.metadata, Patch::list(dir)?);
    // A marker exists if history files were deleted while the store could not write its metadata.
    let trim_marker = TrimMarker::read(dir)?;
    if let Some(marker) = trim_marker {
        apply_trim_marker(marker, &mut log.metadata, &mut coverage);
    }
    check_snapshots(dir, &log.metadata)?;
    let RecoveredHistory { journal: history_journal, last_row: history_last, damage: history_damage } =
        history::recovery::recover(dir, &mut log.metadata, &mut coverage)?;
    let is_history_damaged = !history_damage.is_empty();

    // The log and the snapshot are intact, so replace the log's newest segment with its copy.
    log.journal.sync()?;
    log.journal.publish(dir)?;
    sync_dir(dir, LOG)?;
    log.update_mark()?;
    if trim_marker.is_some() || is_history_damaged {
        // Persist the trimming before its marker file is deleted, and the gaps before the history grows again.
        coverage.save(&mut log.metadata);
        write_metadata(dir, &mut log, committed.as_deref())?;
        log.update_mark()?;
    }

    // Delete the files that were purged, trimmed or left unfinished.
    let oldest_log_segment = log.forget_purged();
    remove_unneeded_files(dir, LOG, oldest_log_segment, log.journal.first, LogIndex::MAX)?;
    remove_unneeded_files(dir, HISTORY, log.metadata.history_first_frame, history_journal.first, coverage.floor())?;
    if is_history_damaged {
        // The numbers of the lost frames will be used again, so their segments must not reappear.
        sync_dir(dir, HISTORY)?;
    }

    let snapshot = log.metadata.snapshot;
    Ok(Recovered {
        log,
        was_trimmed: trim_marker.is_some(),
        history_damage,
        history: RecentHistory::new(history_journal.locator.clone(), coverage, history_last),
        history_files: HistoryFiles::new(history_journal, file_bytes_max),
        snapshot_bytes: snapshot.and_then(|index| snapshot::bytes(dir, index)).unwrap_or(0),
        committed,
    })
}

/// Copies a marker's values to the metadata and the coverage, in memory only.
fn apply_trim_marker(marker: TrimMarker, metadata: &mut Metadata, coverage: &mut Coverage) {
    metadata.history_first_frame =
        marker.first_segment.min(metadata.history_next_frame).max(metadata.history_first_frame);
    coverage.trim_before(marker.floor);
    coverage.save(metadata);
}

/// Creates an empty log.
fn new_log(dir: &dyn StoreDir, mark: MarkFile, file_bytes_max: u64) -> Result<Log, StoreError> {
    let (locator, first_frame) = (Arc::new(RowLocator::new(LOG)), 0);
    let journal = Journal::create_segment(dir, locator, first_frame, first_frame, &[])?;
    let mut log = Log::new(journal, Some(mark), Metadata::default(), file_bytes_max);
    write_metadata(dir, &mut log, None)?;
    Ok(log)
}

/// Appends a frame that has the log's metadata and the last committed log ID, if any, but no rows.
fn write_metadata(dir: &dyn StoreDir, log: &mut Log, committed: Option<&[u8]>) -> Result<(), StoreError> {
    let (with_metadata, last_id) = (true, None);
    log.write(dir, with_metadata, committed, last_id, &[])
}

/// Fails if a directory without a mark has any data. A node that may have forgotten its vote must not start.
fn check_empty(dir: &dyn StoreDir) -> Result<(), StoreError> {
    let snapshots = snapshot::list(dir).io_context(dir.display_path(), "listing snapshots")?;
    let log = journal::list_segments(dir, LOG)?;
    if snapshots.is_empty() && log.is_empty() && !migration::has_data(dir)? {
        return Ok(());
    }
    let what = "the file is missing, although the directory contains data";
    let file = mark::path(dir);
    Err(StoreError::corrupt(&file, "the whole file", what))
}

/// Removes a journal's segments outside `oldest..=newest`, its unfinished files and trim markers, and the patches that
/// end before `floor`. Keeps any other file, such as a copy that a user made before a repair.
pub(crate) fn remove_unneeded_files(
    dir: &dyn StoreDir,
    subdir: &str,
    oldest: u64,
    newest: u64,
    floor: LogIndex,
) -> Result<(), StoreError> {
    let is_unneeded = |name: &str| match (patch::parse_range(name), name.parse()) {
        (Some((_, through)), _) => through < floor,
        (None, Ok(segment)) => !(oldest..=newest).contains(&segment),
        (None, Err(_)) => journal::is_unfinished(name) || name.starts_with(MARKER_PREFIX),
    };
    let remove = |names: Vec<String>| {
        let mut unneeded = names.iter().filter(|name| is_unneeded(name));
        unneeded.try_for_each(|name| dir.remove(&format!("{subdir}/{name}")))
    };
    let removed = dir.list_files(subdir).and_then(remove);
    removed.io_context(format_args!("{}/{subdir}", dir.display_path()), "removing old files")
}

/// The state that results from replaying the log's frames in order.
struct Replay {
    locator: RowLocator,
    metadata: Metadata,
    committed: Option<Vec<u8>>,
    /// The rows up to and including this index were in segments that no longer exist. That is corruption unless the
    /// rows were purged.
    missing_through: Option<LogIndex>,
}

impl Replay {
    /// Replays the frame at `offset` in a segment. `segment` is the number of that segment's first frame, and `file`
    /// is its path for error messages. Fails unless the frame's rows continue the log.
    fn apply(&mut self, file: &str, segment: u64, frame: &Frame<'_>, offset: u64) -> Result<(), StoreError> {
        if let Some(metadata) = &frame.metadata {
            let last = metadata.last_index();
            // Metadata with an earlier last row records a truncation.
            if last < self.metadata.last_index() {
                CodeProbe::RecoveryReplaysTruncation.hit();
                self.locator.truncate_after(last);
                self.missing_through = self.missing_through.min(last);
            }
            self.metadata = metadata.clone();
        }
        if let Some(committed) = frame.committed {
            self.committed = Some(committed.to_vec());
        }

        let (Some((begin, _)), Some((end, _))) = (frame.rows.first(), frame.rows.last()) else {
            return Ok(());
        };
        let expected = self.metadata.last_index().map_or(*begin, |last| last + 1);
        if *begin != expected || end - begin + 1 != frame.rows.len() as u64 {
            let what = format!("rows are missing, starting at row {expected}");
            return Err(StoreError::corrupt(file, format!("log row {begin}"), what));
        }
        self.locator.add(*begin, segment, offset, offset + frame.length as u64);
        self.metadata.last = Some((*end, frame.last_id.unwrap_or_default().to_vec()));
        Ok(())
    }
}

/// Replays the log, and fails unless it has at least `acknowledged` frames and all unpurged rows. Returns the log,
/// with an unpublished copy of its newest segment, and the last committed log ID.
fn read_log(
    dir: &dyn StoreDir,
    mark: MarkFile,
    acknowledged: u64,
    file_bytes_max: u64,
) -> Result<(Log, Option<Vec<u8>>), StoreError> {
    let mut replay =
        Replay { locator: RowLocator::new(LOG), metadata: Metadata::default(), committed: None, missing_through: None };
    let mut last_segment: Option<SegmentReader> = None;
    // The last segment before a gap in the frame numbers.
    let mut before_gap = None;

    for segment_start in journal::list_segments(dir, LOG)? {
        let expected_frame = last_segment.as_ref().map_or(0, |last_segment| last_segment.next);
        let mut reader = SegmentReader::open(dir, LOG, segment_start)?;
        let name = reader.name.clone();
        while let Some((frame, offset)) = reader.next_frame()? {
            if frame.number == segment_start && segment_start != expected_frame {
                // Earlier frames are missing, so restart the replay at this segment. This is normal after a purge, and
                // some purged segments may even reappear after a power loss, because their deletion is not synced.
                CodeProbe::RecoveryAfterDeletedSegments.hit();
                replay.locator.clear();
                replay.missing_through = frame.metadata.as_ref().map_or(Some(LogIndex::MAX), Metadata::last_index);
                replay.metadata = Metadata::default();
                before_gap = last_segment.take();
            }
            replay.apply(&name, segment_start, &frame, offset)?;
        }

        // A segment gets its name only after its first frame is durable, so it must have that frame.
        if reader.next == segment_start || reader.find_later_frame().is_some() {
            return Err(reader.corruption_error());
        }
        last_segment = Some(reader);
    }

    let missing = || {
        let path = format!("{}/{LOG}", dir.display_path());
        StoreError::corrupt(&path, "its first records", "missing")
    };
    let mut last_segment = last_segment.ok_or_else(missing)?;
    if replay.missing_through > replay.metadata.purged_index() {
        return Err(before_gap.map_or_else(missing, |reader| reader.corruption_error()));
    }
    if last_segment.next < acknowledged {
        return Err(last_segment.corruption_error());
    }

    CodeProbe::RecoveryKeepsUnmarkedFrames.hit_if(|| last_segment.next > acknowledged);
    // Cut off everything after the last intact frame.
    CodeProbe::RecoveryDropsTornFrame
        .hit_if(|| last_segment.bytes.iter().skip(last_segment.offset).any(|byte| *byte != 0));
    last_segment.bytes.resize(last_segment.offset, 0);
    let locator = Arc::new(replay.locator);
    let journal = Journal::create_segment(dir, locator, last_segment.first, last_segment.next, &last_segment.bytes)?;
    let log = Log::new(journal, Some(mark), replay.metadata, file_bytes_max);
    Ok((log, replay.committed))
}

/// Verifies the newest registered snapshot. Removes newer snapshots, because they were never acknowledged and their
/// names may not be durable.
fn check_snapshots(dir: &dyn StoreDir, metadata: &Metadata) -> Result<(), StoreError> {
    let remove_unregistered = || {
        snapshot::remove_leftovers(dir)?;
        let mut all = snapshot::list(dir)?;
        while let Some(index) = all.pop_if(|index| Some(*index) > metadata.snapshot) {
            CodeProbe::RecoveryDropsUnregisteredSnapshot.hit();
            dir.remove(&snapshot::path(index))?;
        }
        Ok(all.pop())
    };
    let name = format!("{}/{}", dir.display_path(), snapshot::SUBDIR);
    let newest = remove_unregistered().io_context(&name, "removing unfinished snapshots")?;
    let Some(index) = metadata.snapshot else {
        return Ok(());
    };
    if newest != metadata.snapshot {
        let file = format!("{}/{}", dir.display_path(), snapshot::path(index));
        return Err(StoreError::corrupt(&file, "the whole file", "missing"));
    }
    SnapshotReader::open(dir, index)?.verify()
}
