//! Records the progress of a domain key rotation across several Regions, so that a rerun after an interruption skips
//! the finished Regions.
//!
//! A Region's log shows a rotation that is in progress, but not whether a finished rotation belongs to the interrupted
//! command. The command therefore records which version it started in each Region, in the file `domain-key.rotating` in
//! the data directory. It removes the file once all Regions are done.
//!
//! A removed node keeps its keys, so a version does not count if a node has been removed since it was started.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keyrum_node::files;
use keyrum_types::{NodeId, Region, UnixMillis};
use serde::{Deserialize, Serialize};

/// How long a progress file is valid. A later command is treated as a request for a new rotation.
const VALID_FOR: Duration = Duration::from_secs(24 * 3600);

/// The contents of the progress file: when the command first ran, and the version that it started in each Region.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct RotationProgress {
    at: UnixMillis,
    versions: BTreeMap<Region, u32>,
    /// The nodes that had been removed from each Region when its version was started.
    #[serde(default)]
    removed: BTreeMap<Region, Vec<NodeId>>,
    #[serde(skip)]
    file: PathBuf,
}

impl RotationProgress {
    /// Loads the progress of an earlier run. Returns an empty record if the file is missing, unreadable or expired.
    pub(super) fn load(data_dir: &Path, now: UnixMillis) -> Self {
        let file = data_dir.join("domain-key.rotating");
        let saved = std::fs::read(&file).ok();
        let saved: Option<Self> = saved.and_then(|text| serde_json::from_slice(&text).ok());
        let valid_ms = u64::try_from(VALID_FOR.as_millis()).expect("one day in milliseconds fits in a u64");
        let saved = saved.filter(|saved| now.0.saturating_sub(saved.at.0) < valid_ms);
        let new = || Self { at: now, ..Self::default() };
        Self { file, ..saved.unwrap_or_else(new) }
    }

    /// Returns the version to which the command has started to rotate `region`, if the nodes in `removed` had left by then.
    pub(super) fn version(&self, region: &Region, removed: &[NodeId]) -> Option<u32> {
        let had_left = |node| self.removed.get(region).is_some_and(|earlier| earlier.contains(node));
        if removed.iter().all(had_left) { self.versions.get(region).copied() } else { None }
    }

    /// Persists the version that was started in `region`. A failure is only logged, because at worst a rerun rotates
    /// the Region once more.
    pub(super) fn record(&mut self, region: &Region, version: u32, removed: &[NodeId]) {
        self.removed.insert(region.clone(), removed.to_vec());
        self.versions.insert(region.clone(), version);
        let text = serde_json::to_vec(self).expect("the progress record always serializes to JSON");
        if let Err(error) = files::replace(&self.file, &text) {
            tracing::debug!(%error, "cannot record the progress of a domain key rotation");
        }
    }

    /// Removes the progress file. Call this once every Region is done.
    pub(super) fn finish(self) {
        let _ = files::remove_all(&self.file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a rerun that rotates a finished Region again, and a later command that skips it, also after a removal.
    #[test]
    fn progress_is_kept_until_it_finishes_or_expires() {
        let data_dir = tempfile::tempdir().unwrap();
        let region: Region = "us-east-1".parse().unwrap();
        let load = |now_ms| RotationProgress::load(data_dir.path(), UnixMillis(now_ms));
        let mut progress = load(5);
        assert_eq!(progress.version(&region, &[4]), None);
        progress.record(&region, 3, &[4]);
        assert_eq!(load(6).version(&region, &[4, 2]), None);
        assert_eq!(load(6).version(&region, &[4]), Some(3));
        let after_25_hours = 25 * 3_600_000;
        assert_eq!(load(after_25_hours).version(&region, &[4]), None);
        load(7).finish();
        assert_eq!(load(8).version(&region, &[4]), None);
    }
}
