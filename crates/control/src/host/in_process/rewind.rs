//! *Rewinds* the nodes of this process: returns them to an earlier state while their Raft groups keep running.
//!
//! A write from before the rewind must not reach a log after it, so the groups are rewound only once every earlier
//! request, proposal and delivery has ended.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_consensus::Group;
use keyrum_node::assembly::StandbyNode;
use keyrum_node::data::DataDir;
use keyrum_runtime::lock;
use keyrum_types::durability;
use tokio::time::{sleep, timeout};

use super::{InProcessHost, InstanceState, NodeInstance, ProcessState, ReplaceFiles, RewindPoints};

/// How long a rewind waits for earlier work to end. If that takes longer, a restart is the quicker way.
const IDLE_WAIT: Duration = Duration::from_millis(100);

/// How often a rewind checks for earlier work.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// How long the search for a consistent cut may take.
const CUT_TIMEOUT: Duration = Duration::from_secs(1);

impl InProcessHost {
    /// Returns points at which all Regions were at the same moment, or `None` if this cluster cannot be rewound.
    pub(super) async fn consistent_cut(&self) -> Option<RewindPoints> {
        // An audit trail records the seeding of every reset, and `hold_transient` shows its progress.
        let shows_seeding = self.topology.audit.is_some() || self.topology.holds_seeded_replicas();
        if !durability::is_disposable() || shows_seeding {
            return None;
        }

        let mut leaders = self.groups();
        leaders.retain(Group::is_leader);
        let search = async {
            loop {
                let points = join_all(leaders.iter().map(Group::rewind_point)).await;
                let points: Vec<_> = points.into_iter().collect::<Option<_>>()?;
                let mut is_consistent = true;
                for (leader, point) in leaders.iter().zip(&points) {
                    is_consistent &= leader.is_at(point).await;
                }
                if is_consistent {
                    let regions = leaders.iter().map(|leader| leader.region().clone());
                    return Some(regions.zip(points).collect());
                }
            }
        };
        timeout(CUT_TIMEOUT, search).await.ok()?
    }

    /// Rewinds all nodes. Returns `None` if that is not possible, in which case they may have been stopped.
    pub(super) async fn rewind_nodes(&self, points: &RewindPoints, replace_files: ReplaceFiles<'_>) -> Option<()> {
        let instances: Vec<_> = lock(&self.instances).values().filter_map(Weak::upgrade).collect();
        let groups = self.groups();
        let can_rewind = |nodes: &[Group]| {
            let point = points.get(nodes[0].region());
            point.is_some_and(|point| Group::can_rewind(nodes, point))
        };
        if groups.len() != instances.len() || !by_region(&groups).into_iter().all(can_rewind) {
            return None;
        }

        let nodes = join_all(instances.iter().map(NodeInstance::stand_by)).await;
        let nodes: Vec<_> = nodes.into_iter().flatten().collect();
        let rewound = async {
            wait_until(|| nodes.len() == instances.len() && nodes.iter().all(StandbyNode::is_idle)).await?;
            let mut rewinds = Vec::new();
            for nodes in by_region(&groups) {
                rewinds.push(Group::rewind(nodes, &points[nodes[0].region()]));
            }
            join_all(rewinds).await.into_iter().collect::<Option<()>>()?;
            replace_files().ok()?;
            self.resume(&instances, &nodes).await
        };
        let rewound = rewound.await;

        if rewound.is_none() {
            // Unlike a shutdown, a crash fails the remaining requests at once.
            join_all(groups.iter().map(Group::crash)).await;
        }
        rewound
    }

    /// Returns the Raft group member of every running node, ordered by Region and node ID.
    fn groups(&self) -> Vec<Group> {
        let services = self.services().into_iter();
        services.map(|(_, service)| service.group().clone()).collect()
    }

    /// Assembles the rewound nodes again. Reads all their files first, so that they start almost at the same time.
    async fn resume(&self, instances: &[Arc<NodeInstance>], nodes: &[StandbyNode]) -> Option<()> {
        let data_dir = DataDir::read(&instances.first()?.root).ok()?;
        let mut starts = Vec::new();
        for (instance, node) in instances.iter().zip(nodes) {
            let world = instance.freezer.wrap_world(&self.world);
            let start = node.resume(&world, &data_dir, &self.topology, &self.unlock);
            starts.push((node.group.is_leader(), instance, start));
        }
        // A leader contacts the other Regions at once, so the leaders start last.
        starts.sort_by_key(|(is_leader, ..)| *is_leader);
        for (_, instance, start) in starts {
            let node = start.await.ok()?;
            *instance.state.lock().await = instance.adopt(node);
        }
        Some(())
    }
}

impl NodeInstance {
    /// Stops everything but the Raft group of a running node.
    async fn stand_by(self: &Arc<Self>) -> Option<StandbyNode> {
        match self.take_down(ProcessState::Stopped).await {
            InstanceState::Running(node) => {
                // Let the background tasks finish their writes, because an aborted write would stay unresolved.
                let _ = wait_until(|| !node.service.group().has_unresolved_writes()).await;
                Some(node.stand_by().await)
            }
            _ => None,
        }
    }
}

/// Splits nodes that are ordered by Region into their Raft groups.
fn by_region(nodes: &[Group]) -> Vec<&[Group]> {
    nodes.chunk_by(|one, other| one.region() == other.region()).collect()
}

/// Waits until a condition holds. Returns `None` if that takes longer than [`IDLE_WAIT`].
async fn wait_until(condition: impl Fn() -> bool) -> Option<()> {
    let waiting = async {
        while !condition() {
            sleep(IDLE_POLL_INTERVAL).await;
        }
    };
    timeout(IDLE_WAIT, waiting).await.ok()
}
