//! A rotation of several Regions that was cut short: what the same command has to do when it is given again.
//!
//! A Region's log tells of a rotation that goes on, but not of one that has ended whether the command that began it
//! has. So the command notes in the data folder which version it began in which Region, until all are done.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keyrum_node::files;
use keyrum_types::{Region, UnixMillis};
use serde::{Deserialize, Serialize};

/// How long the same command counts as the same: later it is another rotation that is asked for.
const COUNTS_FOR: Duration = Duration::from_secs(24 * 3600);

/// The note of one command.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct RotationProgress {
    at: UnixMillis,
    versions: BTreeMap<Region, u32>,
    #[serde(skip)]
    file: PathBuf,
}

impl RotationProgress {
    /// What an earlier command has left, or a new note.
    pub(super) fn find(folder: &Path, now: UnixMillis) -> Self {
        let file = folder.join("domain-key.rotating");
        let found = std::fs::read(&file).ok();
        let found: Option<Self> = found.and_then(|text| serde_json::from_slice(&text).ok());
        let limit = u64::try_from(COUNTS_FOR.as_millis()).expect("a day");
        let found = found.filter(|found| now.0.saturating_sub(found.at.0) < limit);
        let new = || Self {
            at: now,
            ..Self::default()
        };
        Self {
            file,
            ..found.unwrap_or_else(new)
        }
    }

    /// The version that was begun in a Region.
    pub(super) fn version(&self, region: &Region) -> Option<u32> {
        self.versions.get(region).copied()
    }

    /// Notes one. Without the note, the Region is only rotated once more.
    pub(super) fn note(&mut self, region: &Region, version: u32) {
        self.versions.insert(region.clone(), version);
        let text = serde_json::to_vec(self).expect("the note is plain data");
        if let Err(error) = files::replace(&self.file, &text) {
            tracing::debug!(%error, "cannot record the progress of a domain key rotation");
        }
    }

    /// Every Region is done.
    pub(super) fn end(self) {
        let _ = files::remove_all(&self.file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a Region that is rotated again by the command that goes on, and one that is not by a later command.
    #[test]
    fn a_note_counts_until_all_is_done() {
        let folder = tempfile::tempdir().unwrap();
        let region: Region = "us-east-1".parse().unwrap();
        let find = |at| RotationProgress::find(folder.path(), UnixMillis(at));
        let mut begun = find(5);
        assert_eq!(begun.version(&region), None);
        begun.note(&region, 3);
        assert_eq!(find(6).version(&region), Some(3));
        assert_eq!(find(25 * 3_600_000).version(&region), None);
        find(7).end();
        assert_eq!(find(8).version(&region), None);
    }
}
