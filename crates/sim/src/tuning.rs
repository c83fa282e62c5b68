//! Chooses the settings that a run's scenario leaves open.
//!
//! A search for bugs varies the settings by seed, because some bugs show only with frequent snapshots or under light
//! traffic. For example, one seed takes a snapshot every 20 log entries, and another every 2,000. A run that *measures*
//! (`--measure`) uses the settings of real nodes instead, so that its results predict theirs.

use std::collections::BTreeMap;

use keyrum_lab::scenario::{NodeLimits, Scenario};
use keyrum_lab::seeded_rng::SeededRng;
use keyrum_lab::workload::{Workload, WorkloadKind};
use keyrum_node::topology::DEFAULT_SNAPSHOT_ENTRIES;
use keyrum_store::StoreConfig;

/// The default size of a node's cache of log entries. It is small, so that a follower's catch-up reads the leader's
/// disk even in a short run.
const LOG_CACHE_BYTES: usize = 16 << 10;

/// The settings of a run's nodes and clients.
#[derive(Clone)]
pub(crate) struct Tuning {
    /// The number of log entries between two snapshots.
    pub(crate) snapshot_every: u64,
    /// The factor by which clients lengthen their pauses between requests. It applies to the workloads `sessions`,
    /// which uses keys and aliases, and `families`, which uses multi-Region keys. `run/setup.rs` applies it, with a
    /// lower maximum for `families`.
    pub(crate) pause_factor: u32,
    /// The scenario's settings for the nodes' batches, caches and disks.
    pub(crate) limits: NodeLimits,
    /// The settings that the seed chose, by name, for the run's report.
    pub(crate) randomized: BTreeMap<String, String>,
    /// Whether the run measures performance, and so uses the defaults of real nodes.
    measures: bool,
}

impl Tuning {
    /// Returns the scenario's settings, completed by the seed's choices or, if the run `measures`, by the defaults.
    pub(crate) fn choose(rng: &mut SeededRng, scenario: &Scenario, workloads: &[Workload], measures: bool) -> Self {
        // Both are drawn even if they are not used, so the later draws from `rng` do not depend on the settings.
        let drawn_snapshot_every = rng.pick(&[20, 50, 150, 500, 2_000]);
        // The factor 1 is listed twice, so that half of the seeds keep the normal pace.
        let drawn_pause_factor = rng.pick(&[1, 1, 3, 8]);

        let scenario_snapshot_every = scenario.topology.snapshot_every();
        let mut tuning = Self {
            snapshot_every: scenario_snapshot_every.unwrap_or(DEFAULT_SNAPSHOT_ENTRIES),
            pause_factor: 1,
            limits: scenario.limits(),
            randomized: BTreeMap::new(),
            measures,
        };

        if !measures && scenario_snapshot_every.is_none() {
            tuning.snapshot_every = drawn_snapshot_every;
            tuning.randomized.insert("snapshot_every".to_owned(), drawn_snapshot_every.to_string());
        }

        // One factor applies to all paced workloads, so a `pause` in any workload of the scenario turns it off.
        let sets_pause = scenario.workload_tables().any(|table| table.pause.is_some());
        let is_paced = |workload: &Workload| matches!(workload.kind, WorkloadKind::Sessions | WorkloadKind::Families);
        if !measures && !sets_pause && workloads.iter().any(is_paced) {
            tuning.pause_factor = drawn_pause_factor;
            tuning.randomized.insert("pause_factor".to_owned(), drawn_pause_factor.to_string());
        }
        tuning
    }

    /// Returns the settings of a node's store. A scenario can lower the limits of a real node, but not raise them.
    pub(crate) fn store_config(&self) -> StoreConfig {
        let real = StoreConfig::default();
        let default_cache_bytes = if self.measures { real.recent_bytes_max } else { LOG_CACHE_BYTES };
        let cache_bytes = self.limits.log_cache_bytes.map_or(default_cache_bytes, usize::from);
        // The size at which the log and the event history start a new file.
        let segment_bytes = self.limits.segment_bytes.map_or(u64::MAX, |bytes| bytes.get() as u64);
        let log_bytes = self.limits.log_bytes.map_or(u64::MAX, |bytes| bytes.get() as u64);
        StoreConfig {
            log_bytes_max: log_bytes.min(real.log_bytes_max),
            recent_bytes_max: cache_bytes.min(real.recent_bytes_max),
            file_bytes_max: segment_bytes.min(real.file_bytes_max),
            ..real
        }
    }
}
