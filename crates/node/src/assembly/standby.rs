//! Takes a node apart down to its Raft group, and assembles it again, while a test cluster is rewound.
//!
//! The KMS service, the listeners and the background tasks are built anew, so none of their caches outlives a rewind.

use std::sync::Arc;

use keyrum_consensus::Group;
use keyrum_crypto::Unlock;
use keyrum_peers::NodeName;
use keyrum_runtime::World;
use tokio::task::JoinHandle;

use super::{RunningNode, StartFuture, Storage, read_blueprint};
use crate::data::DataDir;
use crate::topology::Topology;

/// A node that only takes part in Raft.
pub struct StandbyNode {
    /// The node's member of its Raft group.
    pub group: Group,
    name: NodeName,
    storage: Arc<Storage>,
    is_released: Box<dyn Fn() -> bool + Send + Sync>,
}

impl RunningNode {
    /// Stops everything but the Raft group, and clears the node's faults. Uncommitted last-use times of keys are lost.
    pub async fn stand_by(self) -> StandbyNode {
        self.tasks.iter().for_each(JoinHandle::abort);
        tokio::join!(self.api.stop(), self.admin.stop());
        if let Some(faults) = &self.storage.faults {
            faults.clear(None);
        }
        for task in self.tasks {
            let _ = task.await;
        }
        if let Some(audit) = &self.audit {
            audit.stop().await;
        }
        StandbyNode {
            group: self.service.group().clone(),
            name: self.name,
            storage: self.storage,
            is_released: Box::new(self.service.into_drop_check()),
        }
    }
}

impl StandbyNode {
    /// Returns whether no earlier request or task of this node can still write to a log.
    pub fn is_idle(&self) -> bool {
        (self.is_released)() && !self.group.has_unresolved_writes()
    }

    /// Reads the node's files now, and returns the future that assembles the rest of the node.
    pub fn resume(
        &self,
        world: &World,
        data_dir: &DataDir,
        topology: &Topology,
        unlock: &Unlock,
    ) -> StartFuture<'static> {
        let (storage, group) = (self.storage.clone(), self.group.clone());
        let blueprint = read_blueprint::read(storage, world, data_dir, topology, &self.name, unlock);
        Box::pin(async move { RunningNode::serve(blueprint?, group, None).await })
    }
}
