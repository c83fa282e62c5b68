//! Adds and removes nodes in a running cluster, including starting and stopping their processes.
//!
//! A membership change cannot finish without a quorum, so each operation checks for one before it changes anything. A
//! failed addition is rolled back, or else can be finished by repeating it. A node is *recorded* once the data
//! directory's `cluster.json` lists it, which happens before it joins its Raft group.

use keyrum_node::data::ManifestNode;
use keyrum_peers::NodeName;
use keyrum_runtime::lock;
use keyrum_terminal::output;
use keyrum_types::Region;

use super::Supervisor;
use super::error::{Leaderless, SupervisorError};
use crate::membership::{GroupStatus, check_not_last};

fn partly_added(node: &NodeName, cause: SupervisorError) -> SupervisorError {
    SupervisorError::PartlyAdded { node: node.clone(), cause: Box::new(cause) }
}

impl Supervisor {
    /// Starts a new node and makes it a voter. If the node is already recorded, resumes its interrupted addition.
    pub(super) async fn add_node(&self, node: &NodeName) -> Result<(), SupervisorError> {
        // A node that is added before its Region has bootstrapped would bootstrap the Region a second time.
        if matches!(self.data_dir().region(&node.region), Some(region) if !region.bootstrapped) {
            return Err(SupervisorError::Busy);
        }

        let existing = self.data_dir().node(node);
        match existing {
            Some(entry) => self.finish_adding(node, entry).await?,
            None => self.add_new_node(node).await?,
        }
        lock(&self.unfinished_additions).remove(node);
        Ok(())
    }

    /// Records a node and starts it, then adds it to the group.
    async fn add_new_node(&self, node: &NodeName) -> Result<(), SupervisorError> {
        self.data_dir().check_unused(node)?;
        let new_nodes = 1;
        let existing_nodes = self.nodes_of(&node.region).len();
        self.check_descriptors(new_nodes, existing_nodes)?;
        self.group_with_quorum(&node.region, None).await?;

        let entry = self.data_dir().add_node(node, &*self.world.entropy)?;
        lock(&self.unfinished_additions).insert(node.clone());
        if let Err(error) = self.start_added_node(node).await {
            // The Raft group does not know the node yet, so undo the addition completely. After a timeout, keep the
            // node's directory, because the error message refers to its output file.
            if matches!(error, SupervisorError::StartTimedOut { .. }) {
                self.retire_node(node).await?;
            } else {
                self.undo_add_node(node).await?;
            }
            return Err(error);
        }

        let group = self.group_status(&node.region).await;
        let Err(cause) = self.join(node, entry, &group).await else {
            return Ok(());
        };
        Err(self.roll_back_node(node, cause).await)
    }

    /// Creates the missing files of a recorded node, starts the node unless it runs, and waits until it responds.
    async fn start_added_node(&self, node: &NodeName) -> Result<(), SupervisorError> {
        let nodes = std::slice::from_ref(node);
        self.data_dir().prepare_nodes(nodes, &*self.world.entropy)?;
        if self.check_process(node).await.is_err() {
            self.start_nodes(nodes).await?;
        }
        self.wait_until_up(node).await
    }

    /// Resumes an interrupted addition of a node that is recorded.
    async fn finish_adding(&self, node: &NodeName, entry: ManifestNode) -> Result<(), SupervisorError> {
        // A promotion may have taken effect, wholly or in part, although its command failed. Repeating it is harmless.
        let is_unfinished = lock(&self.unfinished_additions).contains(node);
        let check_can_join = |group: &GroupStatus| match group.check_can_join(node) {
            Err(SupervisorError::AlreadyVoter { .. }) if is_unfinished => Ok(()),
            checked => checked,
        };
        check_can_join(&self.group_with_quorum(&node.region, None).await?)?;

        let finished = async {
            self.start_added_node(node).await?;
            let group = self.group_status(&node.region).await;
            check_can_join(&group)?;
            self.join(node, entry, &group).await
        };
        finished.await.map_err(|cause| match cause {
            SupervisorError::HasLeft { .. } => cause,
            cause => partly_added(node, cause),
        })
    }

    /// Adds a running node to its Raft group as a learner, promotes it once it has caught up, and updates the routes.
    async fn join(&self, node: &NodeName, entry: ManifestNode, group: &GroupStatus) -> Result<(), SupervisorError> {
        group.join(node, entry.peer_address(), self.wait_until_down(node)).await?;
        self.host.update_routes(&self.data_dir());
        Ok(())
    }

    /// Rolls back an addition that failed while the node was joining its group. Returns the error to report.
    async fn roll_back_node(&self, node: &NodeName, cause: SupervisorError) -> SupervisorError {
        // A rollback uses up the node's ID, so the command could not be repeated. Keep the node unless it has failed
        // for a reason of its own.
        if self.check_process(node).await.is_ok() || self.is_disk_full() {
            self.host.update_routes(&self.data_dir());
            return partly_added(node, cause);
        }

        // The node may already be a learner or a voter.
        let removed = async {
            let group = self.group_with_quorum(&node.region, Some(node)).await?;
            group.remove(node).await
        };
        let retired = async {
            self.retire_node(node).await?;
            // Delete the node's data, because no command would mention that directory again.
            Ok(self.data_dir().remove_data(node)?)
        };

        match removed.await {
            Ok(()) => retired.await.err().unwrap_or(cause),
            Err(removal) => {
                // Keep the node running and recorded, because the group may need it for a quorum.
                self.host.update_routes(&self.data_dir());
                SupervisorError::NodeRollbackFailed {
                    node: node.clone(),
                    cause: Box::new(cause),
                    removal: Box::new(removal),
                }
            }
        }
    }

    /// Removes a node from its Raft group and stops it. Its data stays on disk.
    pub(super) async fn remove_node(&self, node: &NodeName) -> Result<(), SupervisorError> {
        let is_recorded = self.data_dir().node(node).is_some();
        if !is_recorded && !self.group_status(&node.region).await.has_member(node) {
            return Err(self.no_such_node(node));
        }
        check_not_last(node, &self.nodes_of(&node.region))?;

        let group = self.group_with_quorum(&node.region, Some(node)).await?;
        group.remove(node).await?;
        self.retire_node(node).await
    }

    /// Records a node as removed and stops it. Its ID cannot be used again. If the manifest cannot be saved, the node
    /// keeps running, so that the removal can be repeated.
    async fn retire_node(&self, node: &NodeName) -> Result<(), SupervisorError> {
        self.data_dir().remove_node(node)?;
        let stopped = self.stop_and_drop_slot(node).await;
        self.publish_nodes();
        stopped
    }

    /// Stops a node that never joined its group, and erases it from the data directory as if it had never been added.
    async fn undo_add_node(&self, node: &NodeName) -> Result<(), SupervisorError> {
        self.stop_and_drop_slot(node).await?;
        let undone = self.data_dir().undo_add_node(node);
        self.publish_nodes();
        Ok(undone?)
    }

    /// Stops a node gracefully and removes its slot, the supervisor's entry for the node.
    pub(super) async fn stop_and_drop_slot(&self, node: &NodeName) -> Result<(), SupervisorError> {
        let slot = self.slots().remove(node);
        if let Some(slot) = slot {
            slot.lock().await.stop().await?;
        }
        Ok(())
    }

    /// Updates the endpoint's routes and the files that locate the cluster after the set of nodes has changed. That
    /// change is complete, so a failed write is only reported, and retried later.
    pub(super) fn publish_nodes(&self) {
        self.host.update_routes(&self.data_dir());
        if let Err(error) = self.write_address_files() {
            output::print_stderr(&format!("keyrum: {error}; retrying"));
        }
    }

    /// Returns the status of a Region's Raft group if its membership can change. That requires a quorum of voters that
    /// respond and follow a leader, also without the node `leaving`.
    async fn group_with_quorum(
        &self,
        region: &Region,
        leaving: Option<&NodeName>,
    ) -> Result<GroupStatus, SupervisorError> {
        let admins = || self.nodes_of(region).iter().map(|node| self.admin(node)).collect();
        let group = GroupStatus::with_quorum(region, admins, leaving).await;

        let missing = self.data_dir().nodes_with_lost_data(region);
        let has_data = |id| missing.iter().all(|node| node.id != id);
        match group {
            // A majority has lost its data, so the usual advice to restart the nodes would not help.
            Err(SupervisorError::Leaderless(Leaderless::NoQuorum { voters, .. })) if !voters.is_quorum(has_data) => {
                Err(SupervisorError::QuorumDataMissing {
                    region: region.clone(),
                    missing: missing.len(),
                    voters: voters.all().len(),
                })
            }
            group => group,
        }
    }

    async fn group_status(&self, region: &Region) -> GroupStatus {
        let nodes = self.nodes_of(region);
        GroupStatus::query(region, nodes.iter().map(|node| self.admin(node)).collect()).await
    }
}
