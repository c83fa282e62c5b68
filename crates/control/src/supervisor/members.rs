//! Nodes that join and leave a running cluster.
//!
//! Nothing is begun that could not be finished: a change of a group's nodes waits for a majority,
//! so what stands in its way is said first.

use keyrum_node::data::NodeRecord;
use keyrum_peers::NodeName;
use keyrum_types::Region;

use super::Supervisor;
use super::error::SupervisorError;
use crate::membership::{GroupStatus, check_not_last};

impl Supervisor {
    pub(super) async fn add(&self, node: &NodeName) -> Result<(), SupervisorError> {
        // Until then a new node would bootstrap the Region a second time.
        if matches!(self.folder().region(&node.region), Some(region) if !region.founded) {
            return Err(SupervisorError::Busy);
        }
        let begun = self.folder().node(node);
        if let Some(record) = begun {
            return self.finish_adding(node, record).await;
        }
        self.folder().check_unused(node)?;
        self.check_descriptors(1, self.nodes_of(&node.region).len())?;
        self.check_majority(&node.region, None).await?;
        let record = {
            let mut folder = self.folder();
            let record = folder.add_node(node, &*self.world.entropy)?;
            folder.ensure_certs()?;
            folder.prepare_node(node, &*self.world.entropy)?;
            record
        };
        let ready = async {
            self.start_nodes(std::slice::from_ref(node)).await?;
            self.wait_until_up(node).await?;
            Ok(self.group(&node.region).await)
        };
        let group = match ready.await {
            Ok(group) => group,
            Err(error) => {
                // The group never heard of it: as if nothing had been asked. The message of one
                // that is silent names its output, which is kept then.
                let output = matches!(error, SupervisorError::Silent { .. });
                match output {
                    true => self.forget(node).await?,
                    false => self.unmake(node).await?,
                }
                return Err(error);
            }
        };
        match self.join(node, record, &group).await {
            Ok(()) => Ok(()),
            Err(cause) => Err(self.take_back(node, cause).await),
        }
    }

    /// Goes on with an addition that was cut short: the node is known, and has no vote.
    async fn finish_adding(
        &self,
        node: &NodeName,
        record: NodeRecord,
    ) -> Result<(), SupervisorError> {
        let group = self.check_majority(&node.region, None).await?;
        group.check_can_join(node)?;
        let finished = async {
            if self.check_process(node).await.is_err() {
                self.slot(node)?.lock().await.restart().await?;
                self.write_run_file()?;
            }
            self.wait_until_up(node).await?;
            let group = self.group(&node.region).await;
            group.check_can_join(node)?;
            self.join(node, record, &group).await
        };
        finished.await.map_err(|cause| match cause {
            SupervisorError::HasLeft { .. } => cause,
            cause => SupervisorError::NotAdded {
                node: node.clone(),
                cause: Box::new(cause),
            },
        })
    }

    /// Has a node that runs join its group, and gives it a vote once it has caught up.
    async fn join(
        &self,
        node: &NodeName,
        record: NodeRecord,
        group: &GroupStatus,
    ) -> Result<(), SupervisorError> {
        group.join(node, record.peer_at(), self.gone(node)).await?;
        self.host.route(&self.folder());
        Ok(())
    }

    /// Undoes an addition that failed on the way, and says what is to be reported.
    async fn take_back(&self, node: &NodeName, cause: SupervisorError) -> SupervisorError {
        // The change may have been made all the same: a learner that never catches up is a
        // member, and an answer can get lost.
        let removed = async {
            let group = self.check_majority(&node.region, Some(node)).await?;
            group.remove(node).await
        };
        let forgotten = async {
            self.forget(node).await?;
            // A folder that no command tells of would stay for good.
            Ok(self.folder().remove_data(node)?)
        };
        match removed.await {
            Ok(()) => forgotten.await.map_or_else(|error| error, |()| cause),
            Err(removal) => {
                // A member that is forgotten could never be removed, and may be needed for a
                // majority: it goes on.
                self.host.route(&self.folder());
                SupervisorError::HalfAdded {
                    node: node.clone(),
                    cause: Box::new(cause),
                    removal: Box::new(removal),
                }
            }
        }
    }

    pub(super) async fn remove(&self, node: &NodeName) -> Result<(), SupervisorError> {
        check_not_last(node, self.nodes_of(&node.region).len())?;
        let group = self.check_majority(&node.region, Some(node)).await?;
        group.remove(node).await?;
        self.forget(node).await
    }

    async fn forget(&self, node: &NodeName) -> Result<(), SupervisorError> {
        self.end(node).await?;
        self.folder().remove_node(node)?;
        self.publish_nodes()
    }

    async fn unmake(&self, node: &NodeName) -> Result<(), SupervisorError> {
        self.end(node).await?;
        self.folder().unmake_node(node)?;
        self.publish_nodes()
    }

    pub(super) async fn end(&self, node: &NodeName) -> Result<(), SupervisorError> {
        let slot = self.slots().remove(node);
        if let Some(slot) = slot {
            slot.lock().await.stop().await?;
        }
        Ok(())
    }

    pub(super) fn publish_nodes(&self) -> Result<(), SupervisorError> {
        self.host.route(&self.folder());
        self.write_run_file()?;
        Ok(())
    }

    /// Whether a Region's group can change its nodes: a majority of its voters answers and follows
    /// a leader, and would do so without `leaving`. Without one, a change would be begun that
    /// nobody can finish.
    async fn check_majority(
        &self,
        region: &Region,
        leaving: Option<&NodeName>,
    ) -> Result<GroupStatus, SupervisorError> {
        let admins = || {
            self.nodes_of(region)
                .iter()
                .map(|node| self.admin(node))
                .collect()
        };
        let group = GroupStatus::with_quorum(region, admins, leaving).await;
        let gone = self.folder().gone(region).len();
        match group {
            // No restart would help.
            Err(SupervisorError::NoMajority { voters, .. }) if gone * 2 >= voters => {
                let region = region.clone();
                Err(SupervisorError::MajorityGone {
                    region,
                    gone,
                    voters,
                })
            }
            group => group,
        }
    }

    async fn group(&self, region: &Region) -> GroupStatus {
        let nodes = self.nodes_of(region);
        GroupStatus::query(region, nodes.iter().map(|node| self.admin(node)).collect()).await
    }
}
