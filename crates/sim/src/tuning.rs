//! Chooses the settings that a run's scenario leaves open.
//!
//! A search varies them by seed, because some bugs show only with frequent snapshots or under light traffic. A run that
//! measures uses the settings of real nodes instead, so that its results predict theirs.

use std::collections::BTreeMap;

use keyrum_lab::scenario::{NodeLimits, Scenario};
use keyrum_lab::seeded_rng::SeededRng;
use keyrum_lab::workload::{Workload, WorkloadKind};
use keyrum_node::topology::DEFAULT_SNAPSHOT_ENTRIES;
use keyrum_store::StoreConfig;

/// The default size of a node's cache of log entries. It is small, so that a follower's catch-up reads the leader's disk
/// even in a short run.
const LOG_CACHE_BYTES: usize = 16 << 10;

/// The settings of a run's nodes and clients.
#[derive(Clone)]
pub(crate) struct Tuning {
    pub(crate) snapshot_every: u64,
    /// The factor by which the clients of `sessions` and `families` lengthen their pauses.
    pub(crate) pause_factor: u32,
    pub(crate) limits: NodeLimits,
    /// The settings that the seed chose, by name.
    pub(crate) randomized: BTreeMap<String, String>,
    measures: bool,
}

impl Tuning {
    pub(crate) fn choose(
        rng: &mut SeededRng,
        scenario: Option<&Scenario>,
        workloads: &[Workload],
        measures: bool,
    ) -> Self {
        let (snapshot_every, pause_factor) = (rng.pick(&[20, 50, 150, 500, 2_000]), rng.pick(&[1, 1, 3, 8]));
        let configured = scenario.and_then(|scenario| scenario.topology.snapshot_every());
        let mut tuning = Self {
            snapshot_every: configured.unwrap_or(DEFAULT_SNAPSHOT_ENTRIES),
            pause_factor: 1,
            limits: scenario.map(Scenario::limits).unwrap_or_default(),
            randomized: BTreeMap::new(),
            measures,
        };
        if !measures && configured.is_none() {
            tuning.snapshot_every = snapshot_every;
            tuning.randomized.insert("snapshot_every".to_owned(), snapshot_every.to_string());
        }
        let sets_pause = scenario.into_iter().flat_map(Scenario::workload_tables).any(|table| table.pause.is_some());
        let is_paced = |workload: &Workload| matches!(workload.kind, WorkloadKind::Sessions | WorkloadKind::Families);
        if !measures && !sets_pause && workloads.iter().any(is_paced) {
            tuning.pause_factor = pause_factor;
            tuning.randomized.insert("pause_factor".to_owned(), pause_factor.to_string());
        }
        tuning
    }

    /// Returns the settings of a node's store.
    pub(crate) fn store_config(&self) -> StoreConfig {
        let real = StoreConfig::default();
        let cache_bytes = if self.measures { real.recent_bytes_max } else { LOG_CACHE_BYTES };
        let cache_bytes = self.limits.log_cache_bytes.map_or(cache_bytes, usize::from);
        let segment_bytes = self.limits.segment_bytes.map_or(u64::MAX, |bytes| bytes.get() as u64);
        StoreConfig {
            recent_bytes_max: cache_bytes.min(real.recent_bytes_max),
            file_bytes_max: segment_bytes.min(real.file_bytes_max),
            ..real
        }
    }
}
