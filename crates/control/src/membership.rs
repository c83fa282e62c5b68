//! Adds and removes the nodes of a Region's Raft group, however the cluster was started.
//!
//! A membership change cannot finish without a quorum, so every step checks for one first. On a single host, the
//! supervisor (the process that runs the nodes) also starts the added node or stops the removed node. On a multi-host
//! cluster the operator must do that, following the instructions from [`multi_host`].

pub mod gossip;
pub mod multi_host;
pub mod multi_host_regions;
#[cfg(test)]
mod removal_tests;

use std::time::Duration;

use futures_util::future::join_all;
use keyrum_consensus::readiness::Cause;
use keyrum_consensus::{NodeStatus, Role};
use keyrum_peers::NodeName;
use keyrum_runtime::World;
use keyrum_types::{NodeId, Region};
use tokio::time::{Instant, sleep};

use crate::admin_client::AdminClient;
use crate::discovery::RunningCluster;
use crate::supervisor::error::SupervisorError;

/// How often the other nodes are polled for a successor while a leader removes itself.
const SUCCESSOR_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait for a majority of a Region's nodes to respond. This is long enough for a node to restart.
const MAJORITY_WAIT: Duration = Duration::from_secs(5);

/// The maximum wait for a majority to elect a leader. It covers two of the longest election timeouts.
const ELECTION_WAIT: Duration = Duration::from_secs(65);

const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Returns the leader of each selected Region, or the reason why the Region has none. If an election is in progress,
/// waits for its result.
pub async fn leaders(
    cluster: &RunningCluster,
    is_selected: impl Fn(&Region) -> bool,
) -> Vec<(Region, Result<AdminClient, String>)> {
    let world = &World::real();
    let leaders = cluster.order.iter().filter(|region| is_selected(region)).map(|region| async move {
        let nodes = cluster.nodes_of(region);
        let admins = || nodes.iter().filter_map(|node| cluster.admin(world, node)).collect();
        let leaving = None;
        let leader = GroupStatus::with_quorum(region, admins, leaving).await.and_then(GroupStatus::into_leader);
        // The errors are worded for a membership change, but this function changes nothing.
        let leader = leader.map_err(|error| error.to_string().replace("nothing was changed: ", ""));
        (region.clone(), leader)
    });
    join_all(leaders).await
}

/// Waits up to `timeout` for a new Region to accept requests. Returns an empty string if it does, and otherwise a line
/// for the operator that explains why not.
pub(crate) async fn describe_admission(
    region: &Region,
    nodes: impl Fn() -> Vec<AdminClient>,
    timeout: Duration,
) -> String {
    let deadline = Instant::now() + timeout;
    loop {
        let statuses = GroupStatus::query(region, nodes()).await.statuses;
        let mut reasons = statuses.into_iter().filter_map(|status| status.not_ready);
        match reasons.find(|not_ready| not_ready.cause == Cause::Joining) {
            None => return String::new(),
            Some(not_ready) if Instant::now() >= deadline => {
                return format!("\n{region} rejects requests for now, because {}", not_ready.reason);
            }
            Some(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// The nodes of a Region that respond, and their statuses.
pub struct GroupStatus {
    region: Region,
    admins: Vec<AdminClient>,
    statuses: Vec<NodeStatus>,
}

impl GroupStatus {
    /// Queries the nodes of a Region.
    pub(crate) async fn query(region: &Region, nodes: Vec<AdminClient>) -> Self {
        let responses = join_all(nodes.iter().map(AdminClient::status)).await;
        let responding = nodes.into_iter().zip(responses);
        let (admins, statuses) = responding.filter_map(|(admin, status)| Some((admin, status.ok()?))).unzip();
        Self { region: region.clone(), admins, statuses }
    }

    /// Polls the nodes of a Region until a quorum follows a leader, and would still exist without the node `leaving`.
    /// Fails if that does not happen within the time that a restart or an election needs.
    pub async fn with_quorum(
        region: &Region,
        nodes: impl Fn() -> Vec<AdminClient>,
        leaving: Option<&NodeName>,
    ) -> Result<Self, SupervisorError> {
        let started = Instant::now();
        loop {
            let group = Self::query(region, nodes()).await;
            let Err(error) = group.check_quorum(leaving) else {
                return Ok(group);
            };
            // The nodes report their election timeout. Allow four times as long, so that an election can fail and be
            // repeated.
            let timeout = group.statuses.iter().filter_map(|status| status.election_timeout_ms).max();
            let election = Duration::from_millis(timeout.unwrap_or(0) * 4).clamp(MAJORITY_WAIT, ELECTION_WAIT);
            let limit = if matches!(error, SupervisorError::NoLeader { .. }) { election } else { MAJORITY_WAIT };
            if started.elapsed() > limit {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn into_leader(mut self) -> Result<AdminClient, SupervisorError> {
        let (_, leader) = self.leader_or_any_node()?;
        let index = self.statuses.iter().position(|status| status.node == leader.node);
        Ok(self.admins.swap_remove(index.unwrap_or(0)))
    }

    /// Returns a node's own status, if it responded.
    pub(crate) fn status_of(&self, node: &NodeName) -> Option<&NodeStatus> {
        self.statuses.iter().find(|status| status.node == node.id)
    }

    /// Fails unless a quorum follows a leader, and would still exist without the node `leaving`.
    pub(crate) fn check_quorum(&self, leaving: Option<&NodeName>) -> Result<(), SupervisorError> {
        check_majority(&self.region, &self.statuses, leaving)
    }

    /// Fails if a node is already a voter, or was a member and has been removed.
    pub(crate) fn check_can_join(&self, node: &NodeName) -> Result<(), SupervisorError> {
        let (_, group) = self.leader_or_any_node()?;
        if group.voters.contains(&node.id) {
            return Err(SupervisorError::AlreadyVoter { node: node.clone() });
        }
        if self.status_of(node).is_some_and(|own| has_left(own, group)) {
            Err(SupervisorError::HasLeft { node: node.clone() })
        } else {
            Ok(())
        }
    }

    /// Adds a running node as a learner, and promotes it to a voter once it has caught up. If `failed` completes during
    /// the catch-up, returns its error.
    pub async fn join(
        &self,
        node: &NodeName,
        address: String,
        failed: impl Future<Output = SupervisorError>,
    ) -> Result<(), SupervisorError> {
        let (member, _) = self.leader_or_any_node()?;
        // Never cancel this step, because it could then take effect after the caller's rollback.
        member.add_learner(node.id, address).await?;
        tokio::select! {
            promoted = member.promote(node.id) => Ok(promoted?),
            error = failed => Err(error),
        }
    }

    /// Removes a node from the group.
    pub async fn remove(&self, node: &NodeName) -> Result<(), SupervisorError> {
        let (member, status) = self.leader_or_any_node()?;
        // A leader that removes itself can be deposed before it learns the outcome, and is never notified of its
        // successor. The removal is therefore repeated on the successor, which is harmless.
        let successor = tokio::select! {
            removed = member.remove(node.id) => return Ok(removed?),
            successor = self.wait_for_successor(status), if status.node == node.id => successor,
        };
        Ok(successor.remove(node.id).await?)
    }

    /// Waits until another node leads a quorum in a later term than the `previous` leader.
    async fn wait_for_successor(&self, previous: &NodeStatus) -> &AdminClient {
        loop {
            sleep(SUCCESSOR_POLL_INTERVAL).await;
            for admin in &self.admins {
                let is_successor = |status: NodeStatus| {
                    status.node != previous.node && status.term > previous.term && status.leads_quorum()
                };
                if admin.status().await.is_ok_and(is_successor) {
                    return admin;
                }
            }
        }
    }

    /// Returns the leader with the highest term. If there is none, returns any node, which forwards a change once there
    /// is a leader. A follower is not preferred even when the leader removes itself, because the follower may be
    /// partitioned.
    fn leader_or_any_node(&self) -> Result<(&AdminClient, &NodeStatus), SupervisorError> {
        let nodes = self.admins.iter().zip(&self.statuses);
        let best = nodes.max_by_key(|(_, status)| (status.role == Role::Leader, status.term, status.node));
        best.ok_or_else(|| SupervisorError::NoNodeResponds { region: self.region.clone() })
    }
}

/// Fails if `node` is the last node of its Region, which has `region_nodes` nodes.
pub(crate) fn check_not_last(node: &NodeName, region_nodes: usize) -> Result<(), SupervisorError> {
    match region_nodes {
        1 => Err(SupervisorError::LastNode { node: node.clone() }),
        _ => Ok(()),
    }
}

/// Returns whether a node was removed from its group: its own log lists voters, but it is not a current member. A new
/// node has no voters in its log until it becomes a member.
pub fn has_left(node: &NodeStatus, group: &NodeStatus) -> bool {
    let mut members = group.voters.iter().chain(&group.learners);
    !members.any(|member| *member == node.node) && !node.voters.is_empty()
}

/// Fails unless the responding nodes form a quorum that follows a leader, both with and without `leaving`.
fn check_majority(region: &Region, statuses: &[NodeStatus], leaving: Option<&NodeName>) -> Result<(), SupervisorError> {
    // Ignore new nodes that the group has not contacted yet, because they know no voters.
    let rank = |status: &&NodeStatus| (status.role == Role::Leader, status.term, status.node);
    let Some(best_informed) = statuses.iter().filter(|s| !s.voters.is_empty()).max_by_key(rank) else {
        return Err(SupervisorError::NoNodeResponds { region: region.clone() });
    };

    let responds = |id: NodeId| {
        let status = statuses.iter().find(|status| status.node == id);
        status.is_some_and(NodeStatus::can_acknowledge)
    };
    let voters = best_informed.voter_sets();
    let down: Vec<NodeId> = voters.all().into_iter().filter(|id| !responds(*id)).collect();
    if !voters.is_quorum(responds) {
        return Err(SupervisorError::NoQuorum { region: region.clone(), voters, down });
    }
    if best_informed.role != Role::Leader {
        return Err(SupervisorError::NoLeader { region: region.clone() });
    }

    // A majority of the voters that remain after the removal must respond as well.
    if let Some(node) = leaving {
        let down: Vec<NodeId> = down.into_iter().filter(|id| *id != node.id).collect();
        if voters.without(node.id).is_some_and(|rest| !rest.is_quorum(responds)) {
            return Err(SupervisorError::WouldLoseQuorum { region: region.clone(), node: node.clone(), down });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    pub(super) fn status(node: NodeId, role: &str, voters: &[NodeId]) -> NodeStatus {
        let status = json!({
            "region": "us-east-1", "node": node, "role": role, "term": 1, "leader": null,
            "last_log": null, "committed": null, "applied": null, "digest": "", "digest_index": 0,
            "snapshot": null, "purged": null, "voters": voters, "learners": [], "keys": 0,
            "region_clock": 0, "stopped": null, "mutations_stopped": null,
        });
        serde_json::from_value(status).unwrap()
    }

    /// Catches a membership change that starts although no quorum can finish it, a possible change that is rejected,
    /// and an error message that names the wrong node.
    #[test]
    fn a_change_needs_a_majority_before_and_after() {
        let region: Region = "us-east-1".parse().unwrap();
        // Checks a group with the voters 1, 2 and 3, of which the nodes `up` respond.
        let check = |up: &[NodeId], leader: NodeId, leaving: Option<NodeId>| {
            let status = |&id: &NodeId| {
                let role = if id == leader { "leader" } else { "follower" };
                status(id, role, &[1, 2, 3])
            };
            let statuses: Vec<_> = up.iter().map(status).collect();
            let leaving = leaving.map(|id| NodeName { region: region.clone(), id });
            let checked = check_majority(&region, &statuses, leaving.as_ref());
            checked.map_err(|error| error.to_string())
        };
        // Changes that are allowed.
        for (up, leader, leaving, case) in [
            (&[1, 2, 3][..], 1, None, "all voters respond"),
            (&[1, 3], 3, None, "one voter is down"),
            (&[1, 3], 3, Some(2), "the unreachable voter leaves"),
            (&[1, 2, 3], 1, Some(1), "the leader leaves"),
            (&[1, 2], 2, Some(9), "a node that is not a voter leaves"),
        ] {
            assert_eq!(check(up, leader, leaving), Ok(()), "{case}");
        }

        // Changes that are rejected, each with a part of its error message.
        let no_leader = 0;
        for (up, leader, leaving, expected) in [
            (&[2][..], 2, None, "us-east-1/1, us-east-1/3 first"),
            (&[2], 2, Some(1), "2 of its 3 voters do not respond"),
            (&[1, 2], no_leader, None, "no leader"),
            (&[1, 2], 1, Some(2), "us-east-1/3 would be needed"),
            (&[], no_leader, None, "no node of us-east-1 responds"),
        ] {
            let message = check(up, leader, leaving).unwrap_err();
            assert!(message.contains(expected), "{up:?}, {leaving:?}: {message}");
        }
        // Two of three voters are no quorum of a joint configuration that needs the third.
        let mut statuses = [status(1, "follower", &[1, 2, 3]), status(2, "leader", &[1, 2, 3])];
        statuses[1].voter_sets = serde_json::from_value(json!([[1, 2, 3], [2, 3]])).unwrap();
        let message = check_majority(&region, &statuses, None).unwrap_err().to_string();
        assert!(message.contains("us-east-1/3 first"), "{message}");
        // A new node that knows no voters does not count as responding.
        let new_node = status(4, "learner", &[]);
        let message = check_majority(&region, &[new_node], None).unwrap_err().to_string();
        assert!(message.contains("no node of us-east-1 responds"), "{message}");
    }
}
