//! Parses the `[limits]` table of a scenario file, which shrinks the batches, caches and files of simulated nodes.
//!
//! For example, with `append_entries = 2`, a follower that missed ten log entries needs five RPCs to catch up, and a
//! fault can fall between any two of them.

use std::num::NonZeroUsize;

use keyrum_state::{FEATURE_LEVEL_SUPPORTED, Feature};
use serde::Deserialize;
use serde::de::{self, Deserializer};

/// Internal limits of the nodes. Lower them to test rare situations, such as a backlog that takes several batches. Only a
/// simulation supports them, and a size above the production limit has no effect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeLimits {
    /// The most log entries in one AppendEntries RPC. Default: `300`.
    #[serde(default)]
    pub append_entries: Option<NonZeroUsize>,
    /// The most messages in one delivery to another Region. Default: `256`.
    #[serde(default)]
    pub delivery_messages: Option<NonZeroUsize>,
    /// The size of the log after the latest snapshot at which another one is due. While a follower receives a
    /// snapshot, the log may grow to 16 times that size. Default: 64 MiB.
    #[serde(default)]
    pub log_bytes: Option<NonZeroUsize>,
    /// The size of the cache for the newest log entries. Default: 16 KiB, or the production size of 1 MiB in a run that
    /// measures.
    #[serde(default)]
    pub log_cache_bytes: Option<NonZeroUsize>,
    /// The size at which the log and the event history start a new file. Default: 8 MiB.
    #[serde(default)]
    pub segment_bytes: Option<NonZeroUsize>,
    /// How long a healthy disk takes for a sync, from 0 to 20 milliseconds. A power loss meanwhile can lose or tear the
    /// write. Use the fault `slow-disk` for a slower disk.
    #[serde(default, deserialize_with = "sync_ms")]
    pub sync_ms: u64,
    /// The highest feature level that each initial node supports until a restart upgrades it. The minimum is 14.
    /// Default: the level of this release.
    #[serde(default, deserialize_with = "feature_level")]
    pub feature_level: Option<u32>,
    /// How many times each node restarts with `feature_level`, before the restart that upgrades it.
    #[serde(default)]
    pub restarts_before_upgrade: u64,
}

/// Deserializes a feature level whose rules the checkers know. Below it, a deleted identity can act as the root user.
fn feature_level<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u32>, D::Error> {
    let lowest = Feature::Enforcement.level();
    match u32::deserialize(deserializer)? {
        level if (lowest..=FEATURE_LEVEL_SUPPORTED).contains(&level) => Ok(Some(level)),
        _ => Err(de::Error::custom(format!("`feature_level` must be from {lowest} to {FEATURE_LEVEL_SUPPORTED}"))),
    }
}

/// Deserializes a sync time that is negligible for the checks' time limits.
fn sync_ms<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    match u64::deserialize(deserializer)? {
        ms @ ..=20 => Ok(ms),
        _ => Err(de::Error::custom("`sync_ms` must be from 0 to 20; use the fault `slow-disk` for a slower disk")),
    }
}
