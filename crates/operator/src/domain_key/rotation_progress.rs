//! Records the progress of a domain key rotation across several Regions, so that a rerun after an interruption skips
//! the finished Regions.
//!
//! A Region's log shows a rotation that is in progress, but not whether a finished rotation belongs to the interrupted
//! command. The command therefore records which version it started in each Region, in the file `domain-key.rotating` in
//! the data directory. It removes the file once all Regions are done.
//!
//! A removed node keeps its keys, so a version does not count if a node has been removed since it was started. A run
//! for a single Region therefore records its version too, but only to resume it. Such a run never skips its Region.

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
    /// The version that a run for a single Region has started, and the nodes that had been removed by then.
    #[serde(default)]
    single: BTreeMap<Region, (u32, Vec<NodeId>)>,
    #[serde(skip)]
    file: PathBuf,
}

impl RotationProgress {
    /// Loads the progress of an earlier run. Returns no progress if the file is missing, unreadable or expired.
    pub(super) fn load(data_dir: &Path, now: UnixMillis) -> Self {
        let file = data_dir.join("domain-key.rotating");
        let saved = std::fs::read(&file).ok();
        let saved: Option<Self> = saved.and_then(|text| serde_json::from_slice(&text).ok());
        let valid_ms = u64::try_from(VALID_FOR.as_millis()).expect("one day in milliseconds fits in a u64");
        let saved = saved.filter(|saved| now.0.saturating_sub(saved.at.0) < valid_ms);
        let saved = saved.unwrap_or_default();
        let at = if saved.versions.is_empty() { now } else { saved.at };
        Self { at, file, ..saved }
    }

    /// Returns the version to which the command has started to rotate `region`, if the nodes in `removed` had left by then.
    pub(super) fn version(&self, region: &Region, removed: &[NodeId]) -> Option<u32> {
        let had_left = |node| self.removed.get(region).is_some_and(|earlier| earlier.contains(node));
        if removed.iter().all(had_left) { self.versions.get(region).copied() } else { None }
    }

    /// Returns whether any run is known to have started `version` after the nodes in `removed` had left.
    pub(super) fn is_started_after(&self, region: &Region, version: u32, removed: &[NodeId]) -> bool {
        let is_match = |(started, earlier): &(u32, Vec<NodeId>)| {
            *started == version && removed.iter().all(|node| earlier.contains(node))
        };
        self.version(region, removed) == Some(version) || self.single.get(region).is_some_and(is_match)
    }

    /// Persists the version that a run for several Regions has started in `region`.
    pub(super) fn record(&mut self, region: &Region, version: u32, removed: &[NodeId]) {
        self.removed.insert(region.clone(), removed.to_vec());
        self.versions.insert(region.clone(), version);
        self.save();
    }

    /// Persists the version that a run for `region` alone has started.
    pub(super) fn record_single(mut self, region: &Region, version: u32, removed: &[NodeId]) {
        self.single.insert(region.clone(), (version, removed.to_vec()));
        self.save();
    }

    /// Forgets the version of a run for `region` alone, once it is done.
    pub(super) fn finish_single(mut self, region: &Region) {
        if self.single.remove(region).is_none() {
            return;
        }
        if self.single.is_empty() && self.versions.is_empty() { self.finish() } else { self.save() }
    }

    /// Writes the file. A failure is only logged, because at worst a rerun rotates a Region once more.
    fn save(&self) {
        let text = serde_json::to_vec(self).expect("the progress always serializes to JSON");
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

    /// Catches a rerun for one Region that distrusts its own version and so never ends, one that trusts a version which
    /// a removed node has, and a run for one Region that changes which Regions a run for all of them skips.
    #[test]
    fn a_single_regions_version_is_resumed_but_never_skipped() {
        let data_dir = tempfile::tempdir().unwrap();
        let [region, other]: [Region; 2] = ["us-east-1", "eu-west-1"].map(|name| name.parse().unwrap());
        let load = || RotationProgress::load(data_dir.path(), UnixMillis(5));

        load().record_single(&region, 3, &[4]);
        assert!(load().is_started_after(&region, 3, &[4]));
        assert!(!load().is_started_after(&region, 3, &[4, 2]) && !load().is_started_after(&region, 2, &[4]));
        assert_eq!(load().version(&region, &[4]), None);
        load().finish_single(&region);
        assert!(!load().file.exists());

        load().record(&other, 7, &[1]);
        assert!(load().is_started_after(&other, 7, &[1]));
        load().record_single(&region, 4, &[4]);
        load().finish_single(&region);
        assert_eq!(load().version(&other, &[1]), Some(7));
    }
}
