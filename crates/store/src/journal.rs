//! A journal: records in numbered files, each written once, where it stays.
//!
//! The store has two: `log` and `history`. A file's name is the number of its first record, and each file goes
//! on where the one before it ends, so anything missing shows. After the last record of the log come zeros,
//! written ahead: a record then goes to blocks that the file has, whose sync changes nothing else.

use std::io;
use std::sync::Arc;

use keyrum_types::LogIndex;

use crate::StoreError;
use crate::disk::{DiskFile, Folder, read_all};
use crate::error::Of;
use crate::places::Places;
use crate::record::{self, Draft, PAGE_BYTES, Record};

/// The subfolder of the log's files.
pub(crate) const LOG: &str = "log";
/// The subfolder of the history's files.
pub(crate) const HISTORY: &str = "history";
const UNFINISHED: &str = ".new";
/// How far zeros are written ahead.
const AHEAD_BYTES: u64 = 256 << 10;

/// A file's path inside the data folder.
pub(crate) fn path(kind: &str, first: u64) -> String {
    format!("{kind}/{first:020}")
}

/// The numbers that a journal's files begin with, ascending.
pub(crate) fn files(folder: &dyn Folder, kind: &str) -> Result<Vec<u64>, StoreError> {
    let name = format_args!("{}/{kind}", folder.name());
    let names = folder.names(kind).of(name, "listing")?;
    Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
}

/// The end of a journal, where records are added.
pub(crate) struct Journal {
    /// Where rows are, for readers.
    pub(crate) places: Arc<Places>,
    pub(crate) file: Arc<dyn DiskFile>,
    /// With its folder, for messages.
    name: String,
    /// The number of the file's first record.
    pub(crate) first: u64,
    /// The number of the next record.
    pub(crate) next: u64,
    /// Where that goes.
    offset: u64,
    /// Where the zeros end.
    length: u64,
    buffer: Vec<u8>,
}

impl Journal {
    /// Begins a file with records that were there before. Until `publish` it has no name that counts.
    pub(crate) fn begin(
        folder: &dyn Folder,
        places: Arc<Places>,
        first: u64,
        next: u64,
        records: &[u8],
    ) -> Result<Self, StoreError> {
        let path = path(places.kind, first);
        let name = format!("{}/{path}", folder.name());
        let create = || -> io::Result<_> {
            let unfinished = format!("{path}{UNFINISHED}");
            match folder.remove(&unfinished) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            let file = folder.file(&unfinished, true)?;
            file.write_at(0, records)?;
            Ok(file)
        };
        let file = create().of(&name, "creating")?;
        Ok(Self {
            places,
            file: Arc::from(file),
            name,
            first,
            next,
            offset: records.len() as u64,
            length: records.len() as u64,
            buffer: Vec::new(),
        })
    }

    /// Gives the file its name; durable after the folder's names are synced. What had the name is gone.
    pub(crate) fn publish(&self, folder: &dyn Folder) -> Result<(), StoreError> {
        let path = path(self.places.kind, self.first);
        let unfinished = format!("{path}{UNFINISHED}");
        folder.rename(&unfinished, &path).of(&self.name, "naming")
    }

    /// Bytes of the file that records take.
    pub(crate) fn bytes(&self) -> u64 {
        self.offset
    }

    /// Writes a record behind the others. Durable after `sync`.
    pub(crate) fn write(&mut self, draft: &Draft<'_>) -> Result<(), StoreError> {
        draft.encode(self.next, &mut self.buffer);
        let end = self.offset + self.buffer.len() as u64;
        let write = || -> io::Result<u64> {
            self.file.write_at(self.offset, &self.buffer)?;
            if end <= self.length || self.places.kind != LOG {
                return Ok(self.length.max(end));
            }
            // Page by page: Linux keeps what was written at once in one piece, and each write into a large
            // piece then costs a walk through it.
            let zeros_end = end.next_multiple_of(AHEAD_BYTES);
            for page in (end..zeros_end).step_by(PAGE_BYTES) {
                self.file.write_at(page, &[0; PAGE_BYTES])?;
            }
            Ok(zeros_end)
        };
        self.length = write().of(&self.name, "writing")?;
        if let Some(row) = draft.rows.first() {
            self.places.add(row.index, self.first, self.offset, end);
        }
        (self.offset, self.next) = (end, self.next + 1);
        self.buffer.shrink_to(AHEAD_BYTES as usize);
        Ok(())
    }

    /// Makes what was written durable.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        self.file.sync().of(&self.name, "syncing")
    }
}

/// The first row of a file and how long the file is, without reading more than its first record.
pub(crate) fn begin_of(
    folder: &dyn Folder,
    kind: &str,
    first: u64,
) -> Result<(LogIndex, u64), StoreError> {
    let path = path(kind, first);
    let name = format!("{}/{path}", folder.name());
    let read = || -> io::Result<_> {
        let file = folder.file(&path, false)?;
        let mut bytes = vec![0; PAGE_BYTES];
        file.read_at(0, &mut bytes)?;
        let length = file.len()?;
        // A damaged length is found by the checksum.
        let whole = record::length_at(&bytes).min(length);
        bytes.resize(usize::try_from(whole).map_err(io::Error::other)?, 0);
        file.read_at(0, &mut bytes)?;
        Ok((bytes, length))
    };
    let (bytes, length) = read().of(&name, "reading")?;
    let mut file = Reading::of(name, bytes, first);
    let row = file
        .record()?
        .and_then(|(record, _)| Some(record.rows.first()?.0));
    Ok((row.ok_or_else(|| file.damaged())?, length))
}

/// A file being read from its beginning.
pub(crate) struct Reading {
    /// With its folder, for messages.
    pub(crate) name: String,
    pub(crate) bytes: Vec<u8>,
    /// The number of the file's first record.
    pub(crate) first: u64,
    /// The number of the next record.
    pub(crate) next: u64,
    /// Where that begins.
    pub(crate) offset: usize,
}

impl Reading {
    pub(crate) fn open(folder: &dyn Folder, kind: &str, first: u64) -> Result<Self, StoreError> {
        let path = path(kind, first);
        let name = format!("{}/{path}", folder.name());
        let read = folder.file(&path, false).and_then(|file| read_all(&*file));
        if let Err(error) = &read
            && error.kind() == io::ErrorKind::NotFound
        {
            return Err(StoreError::corrupt(&name, "the whole file", "missing"));
        }
        Ok(Self::of(name.clone(), read.of(&name, "reading")?, first))
    }

    /// A file whose bytes were read.
    pub(crate) fn of(name: String, bytes: Vec<u8>, first: u64) -> Self {
        Self {
            name,
            bytes,
            first,
            next: first,
            offset: 0,
        }
    }

    /// The next record and where it begins; `None` where the whole ones end.
    pub(crate) fn record(&mut self) -> Result<Option<(Record<'_>, u64)>, StoreError> {
        let at = self.offset;
        let found = record::parse(&self.bytes[at.min(self.bytes.len())..]);
        let Some(found) = found else { return Ok(None) };
        let row = || format!("record {}", self.next);
        let record = found.map_err(|what| StoreError::corrupt(&self.name, row(), what))?;
        if record.number != self.next {
            return Ok(None);
        }
        self.next += 1;
        self.offset += record.length;
        Ok(Some((record, at as u64)))
    }

    /// The number of a later record that is whole, where the next one is not.
    ///
    /// Nothing is written after a record of the log until that is durable: a later one shows that this one was
    /// acknowledged.
    pub(crate) fn later(&self) -> Option<u64> {
        let rest = self.bytes.get(self.offset..)?;
        let pages = (rest.len() / PAGE_BYTES) as u64;
        (0..rest.len()).step_by(PAGE_BYTES).find_map(|at| {
            let number = record::number_at(&rest[at..])?;
            let possible = number > self.next && number <= self.next + pages;
            (possible && record::parse(&rest[at..]).is_some()).then_some(number)
        })
    }

    /// The error for a record that was acknowledged and is not whole.
    pub(crate) fn damaged(&self) -> StoreError {
        let what = "the record was acknowledged, but is missing or has a checksum mismatch";
        StoreError::corrupt(&self.name, format!("record {}", self.next), what)
    }
}

/// The last record of a log's file, or the file's end if there is no other.
pub(crate) fn last_record(name: &str, bytes: &[u8]) -> usize {
    let (mut last, mut next) = (0, 0);
    while name.starts_with(LOG)
        && let Some(Ok(record)) = record::parse(bytes.get(next..).unwrap_or_default())
    {
        (last, next) = (next, next + record.length);
    }
    if last == 0 { bytes.len() } else { last }
}

/// The bytes of a file that mean something, without the last record of the log: damage to that cannot be told
/// from a write that a crash tore, so whoever tries damage out leaves it alone.
pub(crate) fn written(name: &str, bytes: &[u8]) -> Vec<usize> {
    let end = last_record(name, bytes);
    (0..end).filter(|&at| bytes[at] != 0).collect()
}
