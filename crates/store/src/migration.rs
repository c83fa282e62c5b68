//! Migrates a store's directory from format 2, which older releases wrote, to format 3.
//!
//! A *row* is one entry of the Raft log or the event history. The *mark* is the file that records the directory's
//! format and how much data was acknowledged. Format 2 has a sled database in `rows`, a `journal` file with the log
//! rows that are not in the database yet, and a mark with more fields. The migration temporarily needs twice the disk
//! space, and has three steps:
//!
//! 1. Read and verify all old data, and write it to the new `log` and `history` directories.
//! 2. Atomically rename a new mark, which declares format 3, over the old one. This commits the migration.
//! 3. Delete the old files.
//!
//! Until the commit, the old files are unchanged, so older releases can still open the directory, and the next start
//! repeats the migration. After the commit, older releases reject the directory without changing its data. They only
//! create an empty `rows` directory, which the next start removes.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use keyrum_types::LogIndex;

use crate::StoreError;
use crate::disk::{Database, StoreDir, read_all};
use crate::error::IoContext;
use crate::history::RecentHistory;
use crate::history::coverage::Coverage;
use crate::history::files::HistoryFiles;
use crate::journal::frame::{Cursor, IndexAndId, Metadata, PAGE_BYTES};
use crate::journal::locator::RowLocator;
use crate::journal::{HISTORY, Journal, LOG};
use crate::log::{Log, mark, sync_dir};
use crate::mutex::lock;
use crate::recovery::remove_unneeded_files;
use crate::row::LogRow;

/// The name of format 2's journal file. It is unrelated to the type `Journal`, which writes the files of format 3.
const OLD_JOURNAL_FILE: &str = "journal";
/// The size of a frame's header in that file: checksum, length, the mark's sequence number and the frame's number.
const JOURNAL_HEADER_BYTES: usize = 24;
/// The format version of the database's rows.
const ROW_FORMAT: u8 = 1;
/// The size of the batches in which log rows are rewritten.
const BATCH_BYTES: usize = 512 << 10;
const UNREADABLE: &str = "the record's content cannot be parsed";
const MISSING: &str = "earlier rows are missing";

/// The fields of a format 2 mark, except its format version.
struct OldMark {
    sequence: u64,
    /// The log's first index, if the log has never been purged.
    origin: LogIndex,
    last: Option<IndexAndId>,
    history_last: Option<LogIndex>,
    snapshot: Option<LogIndex>,
    committed: Option<Vec<u8>>,
    rare: RareMetadata,
}

/// The metadata that changes rarely. Format 2 stores it both in the mark and in a database row, which may be newer.
struct RareMetadata {
    sequence: u64,
    history_begins: LogIndex,
    named_value_count: u64,
    vote: Option<Vec<u8>>,
    purged: Option<IndexAndId>,
}

fn take_index(rest: &mut Cursor<'_>) -> Option<Option<LogIndex>> {
    let bytes = rest.optional()?.map(<[u8; 8]>::try_from);
    Some(bytes.transpose().ok()?.map(u64::from_le_bytes))
}

fn take_index_and_id(rest: &mut Cursor<'_>) -> Option<Option<IndexAndId>> {
    let (index, id) = (take_index(rest)?, rest.optional()?);
    Some(index.zip(id.map(<[u8]>::to_vec)))
}

impl OldMark {
    fn read(rest: &mut Cursor<'_>) -> Option<Self> {
        Some(Self {
            sequence: rest.u64()?,
            origin: rest.u64()?,
            last: take_index_and_id(rest)?,
            history_last: take_index(rest)?,
            snapshot: take_index(rest)?,
            committed: rest.optional()?.map(<[u8]>::to_vec),
            rare: RareMetadata::read(rest)?,
        })
    }
}

impl RareMetadata {
    fn read(rest: &mut Cursor<'_>) -> Option<Self> {
        Some(Self {
            sequence: rest.u64()?,
            history_begins: rest.u64()?,
            named_value_count: rest.u64()?,
            vote: rest.optional()?.map(<[u8]>::to_vec),
            purged: take_index_and_id(rest)?,
        })
    }
}

/// One or more rows that were written together. The database stores a large block as several numbered *chunks*.
struct Block {
    /// The index of the row before this block in the same table.
    previous: Option<LogIndex>,
    /// The log ID of the last row, if this block was the last one of a write.
    last_id: Option<Vec<u8>>,
    rows: Vec<LogRow>,
    first: LogIndex,
    last: LogIndex,
}

impl Block {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let rest = &mut Cursor(bytes);
        let (previous, last_id) = (take_index(rest)?, rest.optional()?.map(<[u8]>::to_vec));
        let mut rows: Vec<LogRow> = Vec::new();
        while !rest.0.is_empty() {
            let index = rest.u64()?;
            let bytes = Bytes::copy_from_slice(rest.bytes()?);
            rows.push(LogRow { index, bytes });
        }
        Some(Self { previous, last_id, first: rows.first()?.index, last: rows.last()?.index, rows })
    }

    /// Returns whether the block's indexes have no gap.
    fn is_consecutive(&self) -> bool {
        self.last + 1 - self.first == self.rows.len() as u64
    }
}

/// Returns whether the journal file or the database of format 2 has any data.
pub(crate) fn has_data(dir: &dyn StoreDir) -> Result<bool, StoreError> {
    let journal = read_old_journal(dir).io_context(dir.display_path(), "reading the journal")?;
    let mut has_rows = journal.iter().any(|byte| *byte != 0);
    let check_for_rows = |database: Box<dyn Database>| {
        database.scan(&[], &mut |_, _| {
            has_rows = true;
            false
        })
    };
    let database = dir.open_database();
    let scanned = database.and_then(|database| database.map_or(Ok(()), check_for_rows));
    scanned.io_context(dir.display_path(), "reading the database")?;
    Ok(has_rows)
}

/// Removes the database and the journal file of format 2.
pub(crate) fn remove(dir: &dyn StoreDir) -> Result<(), StoreError> {
    let removed = match dir.remove(OLD_JOURNAL_FILE) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => dir.remove_database(),
    };
    removed.io_context(dir.display_path(), "removing the database of an older format")
}

/// Reads the journal file. A missing file counts as empty.
fn read_old_journal(dir: &dyn StoreDir) -> io::Result<Vec<u8>> {
    match dir.open_file(OLD_JOURNAL_FILE) {
        Ok(file) => read_all(&*file),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Rewrites the log and the history in format 3, and returns the number of log frames. The caller commits the
/// migration by writing that number to a new mark.
pub(crate) fn migrate(dir: &dyn StoreDir, mark_body: &[u8], file_bytes_max: u64) -> Result<u64, StoreError> {
    let remove_output = || {
        // This range of segments to keep is empty, so all files are removed.
        let (oldest_kept, newest_kept) = (1, 0);
        remove_unneeded_files(dir, LOG, oldest_kept, newest_kept, LogIndex::MAX)?;
        remove_unneeded_files(dir, HISTORY, oldest_kept, newest_kept, LogIndex::MAX)
    };
    // An earlier migration may have been interrupted.
    remove_output()?;
    rewrite(dir, mark_body, file_bytes_max).inspect_err(|_| {
        // On a full disk, the partial output would itself use up the free space.
        let _ = remove_output();
    })
}

/// Copies the history, the database's log rows and the journal file to format 3. Returns the number of log frames.
fn rewrite(dir: &dyn StoreDir, mark_body: &[u8], file_bytes_max: u64) -> Result<u64, StoreError> {
    // Read the old metadata. The mark's first byte is the format version, which is skipped.
    let old_mark = OldMark::read(&mut Cursor(&mark_body[1..]))
        .ok_or_else(|| StoreError::corrupt(&mark::path(dir), "mark", UNREADABLE))?;
    let file = format!("{}/rows/db", dir.display_path());
    let database = dir.open_database().io_context(&file, "opening the database")?;
    let Some(database) = database else {
        return Err(StoreError::corrupt(&file, "the whole file", "missing"));
    };
    let mut old_database = OldDatabase { database, file, mark: old_mark };

    let named_values = old_database.read_named_values()?;
    let rare = &old_database.mark.rare;
    let metadata = Metadata {
        vote: rare.vote.clone(),
        last: rare.purged.clone(),
        purged: rare.purged.clone(),
        snapshot: old_database.mark.snapshot,
        history_begins: rare.history_begins,
        named_values,
        ..Metadata::default()
    };

    // Create an empty log and history in format 3, and copy the rows to them.
    let create_journal = |subdir| {
        let locator = Arc::new(RowLocator::new(subdir));
        let first_frame = 0;
        let journal = Journal::create_segment(dir, locator, first_frame, first_frame, &[])?;
        journal.publish(dir).map(|()| journal)
    };
    let mut log = Log::new(create_journal(LOG)?, None, metadata, file_bytes_max);
    let patches = Vec::new();
    let last_written_index = None;
    let mut history_files = HistoryFiles::new(create_journal(HISTORY)?, file_bytes_max);
    let locator = history_files.journal.locator.clone();
    let history = Mutex::new(RecentHistory::new(locator, Coverage::load(&log.metadata, patches), last_written_index));

    old_database.copy_history(dir, &history, &mut history_files, &mut log.metadata)?;
    old_database.copy_log(dir, &mut log)?;
    copy_old_journal(dir, old_database.mark.sequence, &mut log)?;
    sync_dir(dir, HISTORY)?;
    sync_dir(dir, LOG)?;
    Ok(log.journal.next)
}

/// Appends the rows from the journal file that the database does not have yet.
fn copy_old_journal(dir: &dyn StoreDir, mark_sequence: u64, log: &mut Log) -> Result<(), StoreError> {
    let file = format!("{}/{OLD_JOURNAL_FILE}", dir.display_path());
    let corrupt = |row: String, what| Err(StoreError::corrupt(&file, row, what));
    let bytes = read_old_journal(dir).io_context(&file, "reading")?;
    if bytes.is_empty() {
        return corrupt("the whole file".into(), "missing");
    }

    let mut offset = 0;
    let mut next_frame = 0;
    while let Some((number, body)) = bytes.get(offset..).and_then(|rest| parse_old_journal_frame(rest, mark_sequence))
        && number == next_frame
    {
        let rest = &mut Cursor(body);
        let committed = rest.optional();
        let block = Block::decode(rest.0).filter(Block::is_consecutive);
        let (Some(committed), Some(mut block)) = (committed, block) else {
            return corrupt(format!("record {number}"), UNREADABLE);
        };

        let expected = log.metadata.last_index().map_or(block.first, |last| last + 1);
        if block.first > expected {
            return corrupt(format!("log row {}", block.first), MISSING);
        }
        block.rows.retain(|row| row.index >= expected);
        if !block.rows.is_empty() {
            let with_metadata = false;
            log.write(dir, with_metadata, committed, block.last_id.as_deref(), &block.rows)?;
        }

        offset += (JOURNAL_HEADER_BYTES + body.len()).next_multiple_of(PAGE_BYTES);
        next_frame += 1;
    }

    // Nothing was written after a frame until that frame was durable, so a later intact frame proves corruption.
    let mut later = (offset..bytes.len()).step_by(PAGE_BYTES);
    if later.any(|page| parse_old_journal_frame(&bytes[page..], mark_sequence).is_some()) {
        corrupt(format!("record {next_frame}"), "checksum mismatch in a record that is not the last one")
    } else {
        Ok(())
    }
}

/// Returns the number and body of the journal frame at the start of `bytes`, if the frame is intact and has the
/// mark's sequence number.
fn parse_old_journal_frame(bytes: &[u8], mark_sequence: u64) -> Option<(u64, &[u8])> {
    let rest = &mut Cursor(bytes);
    let (crc, length) = (rest.u32()?, usize::try_from(rest.u32()?).ok()?);
    let (sequence, number) = (rest.u64()?, rest.u64()?);
    if sequence != mark_sequence {
        return None;
    }
    let body = rest.take(length)?;
    let checked = &bytes[4..JOURNAL_HEADER_BYTES + length];
    (crc == crc32c::crc32c(checked)).then_some((number, body))
}

/// The database of format 2. A key's first byte selects the table: `h` for the history, `l` for the log, and `n` for
/// metadata.
struct OldDatabase {
    database: Box<dyn Database>,
    file: String,
    mark: OldMark,
}

impl OldDatabase {
    fn corrupt(&self, row: impl Into<String>, what: impl Into<String>) -> StoreError {
        StoreError::corrupt(&self.file, row, what)
    }

    /// Returns the error for a database that holds less than was acknowledged.
    fn data_loss_error(&self, what: &str, acknowledged: u64, actual: Option<u64>) -> StoreError {
        let actual = actual.map_or("none".into(), |actual| actual.to_string());
        self.corrupt(what, format!("acknowledged up to {acknowledged}, but found {actual}"))
    }

    /// Calls `visit` for each row of a table, with a description of the row for errors, its key and its body.
    ///
    /// A value is `format version | CRC32C | body`. The checksum also covers the key.
    fn scan(
        &self,
        table: u8,
        mut visit: impl FnMut(&str, &[u8], &[u8]) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut check = |key: &[u8], value: &[u8]| {
            let row = match parse_block_key(key) {
                Some((first, chunk)) => format!("{} row {first} part {chunk}", char::from(table)),
                None => String::from_utf8_lossy(key).into_owned(),
            };
            // The header is the format version (1 byte) and the checksum (4 bytes).
            let Some((header, body)) = value.split_at_checked(5) else {
                return Err(self.corrupt(row, "the record is too short"));
            };
            let crc = crc32c::crc32c_append(crc32c::crc32c(key), &header[..1]);
            if header[1..] != crc32c::crc32c_append(crc, body).to_le_bytes() {
                return Err(self.corrupt(row, "checksum mismatch"));
            }
            match header[0] {
                ROW_FORMAT => visit(&row, key, body),
                other => Err(self.corrupt(row, format!("written in the unknown format {other}"))),
            }
        };

        let mut outcome = Ok(());
        let mut visit_entry = |key: &[u8], value: &[u8]| {
            let is_in_table = key.first() == Some(&table);
            if is_in_table {
                outcome = check(key, value);
            }
            is_in_table && outcome.is_ok()
        };
        self.database.scan(&[table], &mut visit_entry).io_context(&self.file, "reading all rows")?;
        outcome
    }

    /// Returns the named values, and updates the rarely changed metadata to its newest version.
    fn read_named_values(&mut self) -> Result<BTreeMap<String, Vec<u8>>, StoreError> {
        let mut named_values = BTreeMap::new();
        let mut rare = None;
        // The table has a key `nrecord/NAME` for each named value, and the key `nrare`. Any other key is corruption.
        self.scan(b'n', |row, key, body| {
            if let Some(name) = key.strip_prefix(b"nrecord/") {
                named_values.insert(String::from_utf8_lossy(name).into_owned(), body.to_vec());
                return Ok(());
            }
            rare = RareMetadata::read(&mut Cursor(body));
            if key != b"nrare" || rare.is_none() {
                return Err(self.corrupt(row, UNREADABLE));
            }
            Ok(())
        })?;

        // The database's copy must be at least as new as the mark's, and no named value may be missing.
        let (acknowledged, actual) = (self.mark.rare.sequence, rare.as_ref().map(|rare| rare.sequence));
        if actual.unwrap_or(0) < acknowledged {
            return Err(self.data_loss_error("vote and purge records", acknowledged, actual));
        }
        if let Some(rare) = rare {
            self.mark.rare = rare;
        }
        let (acknowledged, actual) = (self.mark.rare.named_value_count, named_values.len() as u64);
        if actual < acknowledged {
            Err(self.data_loss_error("metadata records", acknowledged, Some(actual)))
        } else {
            Ok(named_values)
        }
    }

    /// Calls `visit` for each block of a table that has rows from `keep_from` onwards. Earlier blocks may be partly
    /// deleted. An incomplete last block was never acknowledged, and is ignored.
    fn visit_blocks(
        &self,
        table: u8,
        keep_from: LogIndex,
        mut visit: impl FnMut(Block) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        // The block that is being assembled from its chunks: its first row, the number of its next chunk, and its
        // number of chunks. The block is complete when the last two are equal, as they are initially.
        let (mut block_start, mut next_chunk, mut chunk_count) = (0, 0, 0);
        let mut bytes = Vec::new();

        self.scan(table, |row, key, body| {
            let unreadable = || self.corrupt(row, UNREADABLE);
            let (first, chunk) = parse_block_key(key).ok_or_else(unreadable)?;
            let (chunks, body) = body.split_first_chunk().ok_or_else(unreadable)?;
            let chunks = u16::from_le_bytes(*chunks);
            // A block of several chunks has a single row.
            if chunks > 1 && first < keep_from {
                return Ok(());
            }

            if next_chunk == chunk_count {
                (block_start, next_chunk, chunk_count) = (first, 0, chunks);
                bytes.clear();
            }
            if (block_start, next_chunk, chunk_count) != (first, chunk, chunks) {
                return Err(self.corrupt(row, MISSING));
            }
            next_chunk += 1;
            bytes.extend_from_slice(body);
            if next_chunk < chunk_count {
                return Ok(());
            }

            let block = Block::decode(&bytes).filter(|block| block.first == first).ok_or_else(unreadable)?;
            if block.last < keep_from { Ok(()) } else { visit(block) }
        })
    }

    /// Copies the history's rows. Fails if a block is missing, or the history ends before the last acknowledged row.
    fn copy_history(
        &self,
        dir: &dyn StoreDir,
        history: &Mutex<RecentHistory>,
        files: &mut HistoryFiles,
        metadata: &mut Metadata,
    ) -> Result<(), StoreError> {
        let begins = metadata.history_begins;
        let mut last = None;
        self.visit_blocks(b'h', begins, |block| {
            let is_contiguous = match last {
                Some(_) => block.previous == last,
                None => block.previous.is_none_or(|previous| previous < begins),
            };
            if !is_contiguous {
                return Err(self.corrupt(format!("history row {}", block.first), MISSING));
            }
            last = Some(block.last);
            let rows = block.rows.into_iter().filter(|row| row.index >= begins);
            let needs_write = lock(history).put(rows);
            if needs_write { files.write_pending(dir, history) } else { Ok(()) }
        })?;
        files.write_pending(dir, history)?;
        files.sync(dir, metadata)?;

        match self.mark.history_last {
            Some(acknowledged) if acknowledged >= begins && last < Some(acknowledged) => {
                Err(self.data_loss_error("history rows", acknowledged, last))
            }
            _ => Ok(()),
        }
    }

    /// Copies the database's unpurged log rows, and then writes the metadata. Fails if the rows have a gap, or end
    /// before the last acknowledged row.
    fn copy_log(&self, dir: &dyn StoreDir, log: &mut Log) -> Result<(), StoreError> {
        let mark = &self.mark;
        let purged = log.metadata.purged.clone();
        let keep_from = log.metadata.purged_index().map_or(0, |index| index + 1);
        let mut last_copied: Option<LogIndex> = None;
        // The last row of the last complete write.
        let mut last_complete: Option<IndexAndId> = None;
        let mut batch = Vec::new();
        let mut batch_bytes = 0;

        self.visit_blocks(b'l', keep_from, |block| {
            let continues_log = match (last_copied, &purged) {
                (Some(last_copied), _) => block.first == last_copied + 1,
                (None, Some(_)) => block.first <= keep_from,
                (None, None) => mark.last.is_none() || block.first == mark.origin,
            };
            if !continues_log || !block.is_consecutive() {
                return Err(self.corrupt(format!("log row {}", block.first), MISSING));
            }

            last_copied = Some(block.last);
            last_complete = block.last_id.map(|id| (block.last, id)).or(last_complete.take());
            for row in block.rows.into_iter().filter(|row| row.index >= keep_from) {
                batch_bytes += row.bytes.len();
                batch.push(row);
            }
            if batch_bytes >= BATCH_BYTES {
                append_rows(dir, log, &batch)?;
                batch = Vec::new();
                batch_bytes = 0;
            }
            Ok(())
        })?;
        append_rows(dir, log, &batch)?;

        let acknowledged = mark.last.as_ref().map(|(index, _)| *index);
        if acknowledged >= Some(keep_from) && last_copied < acknowledged {
            return Err(self.data_loss_error("log rows", acknowledged.unwrap_or(0), last_copied));
        }

        // Any rows after the greatest of these belong to an incomplete write.
        let ends = [last_complete, mark.last.clone(), purged];
        log.metadata.last = ends.into_iter().flatten().max_by_key(|(index, _)| *index);
        let with_metadata = true;
        let last_id = None;
        log.write(dir, with_metadata, mark.committed.as_deref(), last_id, &[])
    }
}

fn append_rows(dir: &dyn StoreDir, log: &mut Log, rows: &[LogRow]) -> Result<(), StoreError> {
    let (with_metadata, committed, last_id) = (false, None, None);
    log.write(dir, with_metadata, committed, last_id, rows)
}

/// Splits a block's key into its first row's index and the chunk's number.
fn parse_block_key(key: &[u8]) -> Option<(LogIndex, u16)> {
    let (first, chunk) = key.get(1..)?.split_first_chunk()?;
    Some((u64::from_be_bytes(*first), u16::from_be_bytes(chunk.try_into().ok()?)))
}
