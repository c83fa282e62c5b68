//! The contents of a simulated file, before and after a power loss.
//!
//! Contents are kept as shared pages without their trailing zeros. Most of a store's bytes are padding or preallocated
//! space, and a sync or a copy of the disk then only copies pointers.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{CrashEffects, CrashMode, SeededRng};
use crate::journal::frame::PAGE_BYTES;

/// The unit that a disk writes atomically, unless a power loss corrupts it.
const SECTOR_BYTES: usize = 512;

/// A simulated file.
#[derive(Debug, Default, Clone)]
pub(super) struct Inode {
    /// The contents that are certain to be on the disk, except in the pages in `unsynced`.
    synced: Contents,
    /// The contents that reads return, as from the page cache.
    cached: Contents,
    unsynced: BTreeMap<usize, UnsyncedPage>,
}

#[derive(Debug, Default, Clone)]
struct Contents {
    pages: Vec<Page>,
    length: usize,
}

/// A page without its trailing zeros, or `None` if it has only zeros.
#[derive(Debug, Default, Clone)]
struct Page(Option<Arc<[u8]>>);

/// A page that has been written since it was last synced.
#[derive(Debug, Default, Clone)]
struct UnsyncedPage {
    /// Each content that the page has had since that sync, with the number of its bytes that were inside the file.
    versions: Vec<(Page, usize)>,
    /// Whether the next sync writes the page. A failed sync clears this flag without writing, as Linux does.
    is_dirty: bool,
}

/// What an unsynced sector holds after a power loss.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SectorFate {
    /// Its synced contents, so all later writes are lost.
    Lost,
    NewestVersion,
    RandomVersion,
    /// A random version with one flipped bit.
    Corrupted,
}

impl Page {
    fn new(mut bytes: &[u8]) -> Self {
        // Comparing slices is much faster than a search for the last byte that is not zero.
        while let Some(rest) = bytes.strip_suffix(&[0; SECTOR_BYTES]) {
            bytes = rest;
        }
        Self((!bytes.is_empty()).then(|| bytes.into()))
    }

    fn read(&self, offset: usize, target: &mut [u8]) {
        let stored = self.0.as_deref().and_then(|bytes| bytes.get(offset..)).unwrap_or_default();
        let (copied, zeros) = target.split_at_mut(stored.len().min(target.len()));
        copied.copy_from_slice(&stored[..copied.len()]);
        zeros.fill(0);
    }

    fn write(&mut self, offset: usize, bytes: &[u8]) {
        *self = if bytes.len() == PAGE_BYTES {
            Self::new(bytes)
        } else {
            let mut whole = [0; PAGE_BYTES];
            self.read(0, &mut whole);
            whole[offset..offset + bytes.len()].copy_from_slice(bytes);
            Self::new(&whole)
        };
    }
}

impl Contents {
    fn extend_to(&mut self, length: usize) {
        self.length = self.length.max(length);
        self.pages.resize(self.length.div_ceil(PAGE_BYTES), Page::default());
    }

    /// Returns the number of a page's bytes that are inside the file.
    fn page_length(&self, number: usize) -> usize {
        self.length.saturating_sub(number * PAGE_BYTES).min(PAGE_BYTES)
    }

    fn read(&self, mut offset: usize, target: &mut [u8]) -> usize {
        let count = target.len().min(self.length.saturating_sub(offset));
        let mut rest = &mut target[..count];
        while !rest.is_empty() {
            let (in_page, later) = rest.split_at_mut(rest.len().min(PAGE_BYTES - offset % PAGE_BYTES));
            self.pages[offset / PAGE_BYTES].read(offset % PAGE_BYTES, in_page);
            (offset, rest) = (offset + in_page.len(), later);
        }
        count
    }

    fn bytes(&self, offset: usize, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        let read = self.read(offset, &mut bytes);
        bytes.truncate(read);
        bytes
    }

    fn write(&mut self, mut offset: usize, mut bytes: &[u8]) {
        self.extend_to(offset + bytes.len());
        while !bytes.is_empty() {
            let (in_page, later) = bytes.split_at(bytes.len().min(PAGE_BYTES - offset % PAGE_BYTES));
            self.pages[offset / PAGE_BYTES].write(offset % PAGE_BYTES, in_page);
            (offset, bytes) = (offset + in_page.len(), later);
        }
    }

    fn flip(&mut self, at: usize, mask: u8) {
        if let [byte] = self.bytes(at, 1)[..] {
            self.write(at, &[byte ^ mask]);
        }
    }
}

impl Inode {
    pub(super) fn length(&self) -> usize {
        self.cached.length
    }

    /// Fills `target` from `offset` on, as far as the file reaches. Returns the number of bytes read.
    pub(super) fn read(&self, offset: usize, target: &mut [u8]) -> usize {
        self.cached.read(offset, target)
    }

    /// Returns at most `count` bytes from `offset` on.
    pub(super) fn bytes(&self, offset: usize, count: usize) -> Vec<u8> {
        self.cached.bytes(offset, count)
    }

    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.cached.write(offset, bytes);

        // The kernel writes whole pages, so all sectors of the affected pages become dirty.
        for number in offset / PAGE_BYTES..(offset + bytes.len()).div_ceil(PAGE_BYTES) {
            let written = self.unsynced.entry(number).or_default();
            written.versions.push((self.cached.pages[number].clone(), self.cached.page_length(number)));
            written.is_dirty = true;
        }
    }

    /// Makes the dirty pages durable. Pages whose earlier sync failed are not dirty, and stay unsynced.
    pub(super) fn sync(&mut self) {
        for (number, written) in std::mem::take(&mut self.unsynced) {
            if written.is_dirty {
                self.synced.extend_to(number * PAGE_BYTES + self.cached.page_length(number));
                self.synced.pages[number] = self.cached.pages[number].clone();
            } else {
                self.unsynced.insert(number, written);
            }
        }
    }

    /// Simulates a failed sync: marks every page as clean without writing it.
    pub(super) fn fail_sync(&mut self) {
        for written in self.unsynced.values_mut() {
            written.is_dirty = false;
        }
    }

    /// Flips the bits of `mask` in the byte at `at`. In an unsynced page, a power loss may undo this with the write.
    pub(super) fn flip(&mut self, at: usize, mask: u8) {
        self.cached.flip(at, mask);
        let number = at / PAGE_BYTES;
        match self.unsynced.get_mut(&number).and_then(|written| written.versions.last_mut()) {
            Some((newest, _)) => *newest = self.cached.pages[number].clone(),
            None => self.synced.flip(at, mask),
        }
    }

    /// Returns the offset and the versions of each unsynced sector, and forgets them.
    fn take_unsynced_sectors(&mut self) -> Vec<(usize, Vec<Vec<u8>>)> {
        let mut sectors = Vec::new();
        for (number, UnsyncedPage { versions, .. }) in std::mem::take(&mut self.unsynced) {
            // Zeros beyond a file's end are equivalent to no data.
            let mut pages = versions.iter().map(|(page, _)| page).chain(self.synced.pages.get(number));
            if pages.all(|page| page.0.is_none()) {
                continue;
            }

            for start in (0..PAGE_BYTES).step_by(SECTOR_BYTES) {
                let sector = |(page, length): &(Page, usize)| {
                    let mut bytes = vec![0; length.saturating_sub(start).min(SECTOR_BYTES)];
                    page.read(start, &mut bytes);
                    (!bytes.is_empty()).then_some(bytes)
                };
                let (offset, versions) =
                    (number * PAGE_BYTES + start, Vec::from_iter(versions.iter().filter_map(sector)));

                let synced = self.synced.bytes(offset, SECTOR_BYTES);
                let has_data =
                    versions.iter().chain([&synced]).any(|bytes| bytes[..] != [0; SECTOR_BYTES][..bytes.len()]);
                if has_data && !versions.is_empty() {
                    sectors.push((offset, versions));
                }
            }
        }
        sectors
    }

    /// Simulates a power loss: each unsynced sector is lost, survives in one of its versions, or is corrupted.
    pub(super) fn lose_power(&mut self, mode: CrashMode, rng: &mut SeededRng, effects: &mut CrashEffects) {
        let unsynced = self.take_unsynced_sectors();

        // The fate that all sectors share, or `None` if each sector's fate is drawn separately.
        let shared_fate = match mode {
            CrashMode::DropUnsynced | CrashMode::KeepAll => Some(SectorFate::Lost),
            CrashMode::Seeded(_) => match rng.below(5) {
                0 => Some(SectorFate::Lost),
                1 => Some(SectorFate::NewestVersion),
                _ => None,
            },
            CrashMode::Torn(_) => None,
        };
        let forced_corruption = match mode {
            CrashMode::Torn(_) => Some(rng.index(unsynced.len())),
            _ => None,
        };

        for (position, (offset, mut versions)) in unsynced.into_iter().enumerate() {
            let fate = match shared_fate {
                Some(fate) => fate,
                None if forced_corruption == Some(position) => SectorFate::Corrupted,
                None => match rng.below(8) {
                    0 | 3 | 4 => SectorFate::Lost,
                    1 => SectorFate::NewestVersion,
                    2 => SectorFate::Corrupted,
                    _ => SectorFate::RandomVersion,
                },
            };
            let version = match fate {
                SectorFate::Lost => {
                    effects.lost += u64::from(versions.last() != Some(&self.synced.bytes(offset, SECTOR_BYTES)));
                    continue;
                }
                SectorFate::NewestVersion => versions.len() - 1,
                SectorFate::RandomVersion | SectorFate::Corrupted => rng.index(versions.len()),
            };

            let mut bytes = versions.swap_remove(version);
            if fate == SectorFate::Corrupted {
                effects.torn += 1;
                let at = rng.index(bytes.len());
                bytes[at] ^= 1 << rng.below(8);
            }
            self.synced.write(offset, &bytes);
        }
        self.cached = self.synced.clone();
    }
}
