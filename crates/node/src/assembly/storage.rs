//! Sets up a node's disk, and monitors its files and its free space.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keyrum_consensus::Group;
use keyrum_peers::NodeName;
use keyrum_peers::faults::Faults;
use keyrum_runtime::{Blocking, World};
use keyrum_server::SyncHistogram;
use keyrum_store::{Disk, FailingDisk, RealDisk, TimedDisk};
use tokio::time::sleep;

use super::NodeError;
use super::disk_usage::DiskUsageMeter;
use super::rule_follower::RuleFollower;
use crate::data::DataDir;
use crate::fault_rules::FaultRules;
use crate::topology::Topology;

/// How often a full disk is checked for free space.
const FULL_DISK_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often the files and the free space are checked for readiness.
const FREE_SPACE_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A node's disk, store directory and injected faults. They are kept when the node restarts after a full disk.
pub struct Storage {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
    pub(super) faults: Option<Arc<Faults>>,
    pub(super) rule_follower: Option<Arc<RuleFollower>>,
    pub(super) blocking: Blocking,
    pub(super) syncs: SyncHistogram,
    pub(super) usage: Arc<DiskUsageMeter>,
}

impl Storage {
    /// Returns the storage of a node on the real disk.
    pub(super) fn for_node(world: &World, data_dir: &DataDir, topology: &Topology, name: &NodeName) -> Arc<Self> {
        // Only test clusters, which set `test_clock`, support fault injection. Other nodes avoid its overhead.
        let faults = topology.test_clock.then(|| Faults::new(&name.region, world.entropy.clone()));
        let disk = match &faults {
            None => RealDisk::shared(),
            Some(faults) => FailingDisk::wrap(RealDisk::shared(), faults.disk().clone()),
        };
        let rule_follower = faults.clone().map(|faults| {
            Arc::new(RuleFollower {
                rules: FaultRules::of(data_dir.root()),
                node: name.clone(),
                faults,
                world: world.clone(),
            })
        });
        let syncs = SyncHistogram::default();
        let histogram = syncs.clone();
        let disk = TimedDisk::wrap(disk, Arc::new(move |duration| histogram.observe(duration)));
        Arc::new(Self {
            syncs,
            disk,
            path: data_dir.store(name),
            faults,
            rule_follower,
            blocking: world.blocking,
            usage: Arc::default(),
        })
    }

    /// Returns the storage of a node on a simulated disk, which injects its own faults.
    pub fn simulated(disk: Arc<dyn Disk>, path: PathBuf, blocking: Blocking) -> Arc<Self> {
        Arc::new(Self {
            disk,
            path,
            faults: None,
            rule_follower: None,
            blocking,
            syncs: SyncHistogram::default(),
            usage: Arc::default(),
        })
    }

    /// Clears an injected fault that hangs the disk, which would keep the node from stopping.
    pub(super) fn release_hung_disk(&self) {
        if let Some(faults) = &self.faults {
            faults.release_hung_disk();
        }
    }

    /// Reports the free space to the Raft group periodically, so that a node with a full disk becomes unready before a
    /// write fails. Also has the group check its files, whose loss an idle node would not notice. Logs one warning if
    /// the history had to be trimmed. Never returns.
    pub(super) async fn watch_space(self: Arc<Self>, world: World, group: Group) {
        let mut has_warned = false;
        loop {
            if let Some(begins) = group.history_trimmed_early()
                && !has_warned
            {
                has_warned = true;
                tracing::warn!(region = %group.region(), node = group.node(), begins,
                    "old event history was deleted to fit the free disk space or the `history` setting; to keep more, \
                     enlarge the disk or raise the setting");
            }
            let (storage, checked_group) = (self.clone(), group.clone());
            let check = move || {
                checked_group.check_files();
                storage.disk.space(&storage.path)
            };
            group.report_free_space(self.blocking.poll(check).await.map(|space| space.free_bytes));
            world.sleep_aligned(FREE_SPACE_POLL_INTERVAL).await;
        }
    }

    /// Waits until a full disk has enough free space again. Always waits for at least one poll interval.
    pub async fn wait_for_free_space(self: &Arc<Self>) {
        loop {
            sleep(FULL_DISK_POLL_INTERVAL).await;
            if self.has_free_space().await {
                return;
            }
        }
    }

    async fn has_free_space(self: &Arc<Self>) -> bool {
        let this = self.clone();
        let check = move || this.disk.has_free_space(&this.path);
        self.blocking.run(check).await
    }

    /// Returns whether a restart failed because the disk is full again.
    pub async fn is_full_again(self: &Arc<Self>, error: &NodeError) -> bool {
        matches!(error, NodeError::Store(error) if error.is_out_of_space()) || !self.has_free_space().await
    }
}
