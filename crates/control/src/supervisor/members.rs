//! Nodes that join and leave a running cluster.
//!
//! Nothing is begun that could not be finished: a change of a group's nodes waits for a majority,
//! so what stands in its way is said first.

use futures_util::future::join_all;
use keyrum_consensus::{NodeStatus, Role};
use keyrum_node::data::NodeRecord;
use keyrum_peers::NodeName;
use keyrum_types::{NodeId, Region};
use tokio::time::Instant;

use super::error::SupervisorError;
use super::{POLL_INTERVAL, QUORUM_LIMIT, Supervisor};
use crate::Failure;
use crate::admin::Admin;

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
            self.any_member(node).await
        };
        let member = match ready.await {
            Ok(member) => member,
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
        match self.join(node, record, &member).await {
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
        self.check_majority(&node.region, None).await?;
        let member = self.any_member(node).await?;
        let group = member.status().await?;
        if group.voters.contains(&node.id) {
            return Err(SupervisorError::Votes { node: node.clone() });
        }
        let finished = async {
            if self.check_process(node).await.is_err() {
                self.slot(node)?.lock().await.restart().await?;
                self.write_run_file()?;
            }
            self.wait_until_up(node).await?;
            if has_left(&self.admin(node).status().await?, &group) {
                return Err(SupervisorError::HasLeft { node: node.clone() });
            }
            self.join(node, record, &member).await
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
        member: &Admin,
    ) -> Result<(), SupervisorError> {
        // This is not given up half-way: it could come about after it was taken back.
        member.add_learner(node.id, record.peer_at()).await?;
        tokio::select! {
            // Comes back once the new node has caught up.
            promoted = member.promote(node.id) => promoted?,
            error = self.gone(node) => return Err(error),
        }
        self.host.route(&self.folder());
        Ok(())
    }

    /// Undoes an addition that failed on the way, and says what is to be reported.
    async fn take_back(&self, node: &NodeName, cause: SupervisorError) -> SupervisorError {
        // The change may have been made all the same: a learner that never catches up is a
        // member, and an answer can get lost.
        let removed = async {
            self.check_majority(&node.region, Some(node)).await?;
            Ok(self.any_member(node).await?.remove(node.id).await?)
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
        if self.nodes_of(&node.region).len() == 1 {
            return Err(SupervisorError::LastNode { node: node.clone() });
        }
        self.check_majority(&node.region, Some(node)).await?;
        self.any_member(node).await?.remove(node.id).await?;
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
    ) -> Result<(), SupervisorError> {
        let deadline = Instant::now() + QUORUM_LIMIT;
        loop {
            let nodes = self.nodes_of(region);
            let statuses = nodes
                .iter()
                .map(|node| async { self.admin(node).status().await.ok() });
            let statuses: Vec<_> = join_all(statuses).await.into_iter().flatten().collect();
            let error = match majority(region, &statuses, leaving) {
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            if let SupervisorError::NoMajority { voters, .. } = error {
                // No restart would help.
                let gone = self.folder().gone(region).len();
                if gone * 2 >= voters {
                    let region = region.clone();
                    return Err(SupervisorError::MajorityGone {
                        region,
                        gone,
                        voters,
                    });
                }
            }
            if Instant::now() > deadline {
                return Err(error);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// A node other than `node` that answers, the leader if there is one.
    async fn any_member(&self, node: &NodeName) -> Result<Admin, SupervisorError> {
        let mut found = None;
        for other in self
            .nodes_of(&node.region)
            .into_iter()
            .filter(|other| other != node)
        {
            let admin = self.admin(&other);
            match admin.status().await {
                Ok(status) if status.role == Role::Leader => return Ok(admin),
                Ok(_) => found = Some(admin),
                Err(_) => {}
            }
        }
        found.ok_or_else(|| SupervisorError::NobodyAnswers {
            region: node.region.clone(),
        })
    }
}

/// Whether a node is one that its group knows no more: its own log tells of the group, and a node that only joins
/// hears of it as a member.
pub fn has_left(node: &NodeStatus, group: &NodeStatus) -> bool {
    let mut members = group.voters.iter().chain(&group.learners);
    !members.any(|member| *member == node.node) && !node.voters.is_empty()
}

/// Whether a Region's nodes can be changed by those that answer, `statuses`, also without `leaving`; else why not.
pub fn check_majority(
    region: &Region,
    statuses: &[NodeStatus],
    leaving: Option<&NodeName>,
) -> Result<(), Failure> {
    Ok(majority(region, statuses, leaving)?)
}

/// Whether a Region's nodes that answer, `statuses`, are a majority that follows a leader, with
/// `leaving` and without.
fn majority(
    region: &Region,
    statuses: &[NodeStatus],
    leaving: Option<&NodeName>,
) -> Result<(), SupervisorError> {
    // A node that the group has not reached yet knows no voters.
    let leads = |status: &&NodeStatus| (status.role == Role::Leader, status.term, status.node);
    let Some(first) = statuses
        .iter()
        .filter(|s| !s.voters.is_empty())
        .max_by_key(leads)
    else {
        return Err(SupervisorError::NobodyAnswers {
            region: region.clone(),
        });
    };
    let answers = |id: &NodeId| {
        let status = statuses.iter().find(|status| status.node == *id);
        status.is_some_and(|status| status.stopped.is_none())
    };
    let voters = &first.voters;
    let down: Vec<NodeId> = voters.iter().copied().filter(|id| !answers(id)).collect();
    if down.len() * 2 >= voters.len() {
        return Err(SupervisorError::NoMajority {
            region: region.clone(),
            silent: down.len(),
            voters: voters.len(),
            down,
        });
    }
    if first.role != Role::Leader {
        return Err(SupervisorError::NoLeader {
            region: region.clone(),
        });
    }
    if let Some(node) = leaving.filter(|node| voters.contains(&node.id)) {
        let down: Vec<NodeId> = down.into_iter().filter(|id| *id != node.id).collect();
        if down.len() * 2 >= voters.len() - 1 && voters.len() > 1 {
            return Err(SupervisorError::Needed {
                region: region.clone(),
                node: node.clone(),
                down,
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn status(node: NodeId, role: &str, voters: &[NodeId]) -> NodeStatus {
        let status = json!({
            "region": "us-east-1", "node": node, "role": role, "term": 1, "leader": null,
            "last_log": null, "committed": null, "applied": null, "digest": "", "digest_index": 0,
            "snapshot": null, "purged": null, "voters": voters, "learners": [], "keys": 0,
            "region_clock": 0, "stopped": null, "mutations_stopped": null,
        });
        serde_json::from_value(status).unwrap()
    }

    /// Catches a change of nodes that is begun though no majority can finish it, one that is
    /// refused though it can, and advice that names the wrong node.
    #[test]
    fn a_change_needs_a_majority_before_and_after() {
        let region: Region = "us-east-1".parse().unwrap();
        let check = |up: &[NodeId], leader: NodeId, leaving: Option<NodeId>| {
            let status = |&id: &NodeId| {
                let role = if id == leader { "leader" } else { "follower" };
                status(id, role, &[1, 2, 3])
            };
            let statuses: Vec<_> = up.iter().map(status).collect();
            let leaving = leaving.map(|id| NodeName {
                region: region.clone(),
                id,
            });
            let checked = majority(&region, &statuses, leaving.as_ref());
            checked.map_err(|error| error.to_string())
        };
        assert_eq!(check(&[1, 2, 3], 1, None), Ok(()));
        assert_eq!(check(&[1, 3], 3, None), Ok(()));
        assert_eq!(
            check(&[1, 3], 3, Some(2)),
            Ok(()),
            "the one that is down goes"
        );
        assert_eq!(check(&[1, 2, 3], 1, Some(1)), Ok(()));
        assert_eq!(check(&[1, 2], 2, Some(9)), Ok(()), "a learner goes");
        for (up, leader, leaving, part) in [
            (&[2][..], 2, None, "us-east-1/1, us-east-1/3 first"),
            (&[2], 2, Some(1), "2 of its 3 voters do not respond"),
            (&[1, 2], 0, None, "no leader"),
            (&[1, 2], 1, Some(2), "us-east-1/3 would be needed"),
            (&[], 0, None, "no node of us-east-1 responds"),
        ] {
            let words = check(up, leader, leaving).unwrap_err();
            assert!(words.contains(part), "{up:?}, {leaving:?}: {words}");
        }
        let new = status(4, "learner", &[]);
        let words = majority(&region, &[new], None).unwrap_err().to_string();
        assert!(words.contains("no node of us-east-1 responds"), "{words}");
    }
}
