//! Adds and removes the nodes of a Region's Raft group, however the cluster was started.
//!
//! A membership change cannot finish without a quorum, so every step checks for one first, with the rules in `guard`. On a single host, the
//! supervisor (the process that runs the nodes) also starts the added node or stops the removed node. On a multi-host
//! cluster the operator must do that, following the instructions from [`multi_host`].
//!
//! Each change names the membership that its guard saw, and the leader rejects it if another change came first.

pub mod gossip;
pub(crate) mod guard;
pub mod key_copies;
pub mod multi_host;
pub mod multi_host_regions;
#[cfg(test)]
mod removal_tests;

use std::time::Duration;

use futures_util::future::join_all;
use keyrum_consensus::readiness::Cause;
use keyrum_consensus::{MembershipId, NodeStatus};
use keyrum_peers::NodeName;
use keyrum_types::Region;
use tokio::time::{Instant, sleep};

use crate::admin_client::{AdminClient, AdminError};
use crate::status::best_informed;
use crate::supervisor::error::{Leaderless, SupervisorError};

/// How often the other nodes are polled for a successor while a leader removes itself.
const SUCCESSOR_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait for a majority of a Region's nodes to respond. This is long enough for a node to restart.
pub(crate) const MAJORITY_WAIT: Duration = Duration::from_secs(5);

/// The maximum wait for a majority to elect a leader. It covers two of the longest election timeouts.
const ELECTION_WAIT: Duration = Duration::from_secs(65);

const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The pause between two probes, each of which opens connections and writes to the disks.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// How often a change is checked again because another one came first.
const RECHECKS_MAX: usize = 3;

/// Returns how long to wait for a leader: four election timeouts, so that an election can fail and be repeated.
pub(crate) fn election_wait(statuses: &[NodeStatus]) -> Duration {
    let timeout = statuses.iter().map(|status| status.election_timeout_ms).max();
    Duration::from_millis(timeout.unwrap_or(0) * 4).clamp(MAJORITY_WAIT, ELECTION_WAIT)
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
        Self::from_responses(region, nodes, responses)
    }

    /// Has the responding nodes test their links, disks and Raft tasks, and replaces their statuses with the results.
    pub(crate) async fn probe(self) -> Self {
        let responses = join_all(self.admins.iter().map(AdminClient::probe)).await;
        Self::from_responses(&self.region, self.admins, responses)
    }

    fn from_responses(
        region: &Region,
        nodes: Vec<AdminClient>,
        responses: Vec<Result<NodeStatus, AdminError>>,
    ) -> Self {
        let responding = nodes.into_iter().zip(responses);
        let (admins, statuses) = responding.filter_map(|(admin, status)| Some((admin, status.ok()?))).unzip();
        Self { region: region.clone(), admins, statuses }
    }

    /// Returns the clients of the nodes that respond, in the order of their statuses.
    pub(crate) fn admins(&self) -> &[AdminClient] {
        &self.admins
    }

    /// Returns the statuses of the nodes that respond.
    pub(crate) fn statuses(&self) -> &[NodeStatus] {
        &self.statuses
    }

    /// Guards a membership change. Polls the nodes of a Region until a probe shows that its leader reaches a quorum, and
    /// that it would still serve without the node `leaving`.
    pub async fn with_quorum(
        region: &Region,
        nodes: impl Fn() -> Vec<AdminClient>,
        leaving: Option<&NodeName>,
    ) -> Result<Self, SupervisorError> {
        let mut started = Instant::now();
        let mut rechecks = 0;
        loop {
            let group = Self::with_leader(region, &nodes, leaving, started).await?.probe().await;
            match guard::check_links(region, &group.statuses, leaving) {
                Ok(()) => return Ok(group),
                Err(error) if !group.has_waited_for(&error, started) => sleep(PROBE_INTERVAL).await,
                Err(_) if rechecks < RECHECKS_MAX && group.is_outdated().await => {
                    rechecks += 1;
                    started = Instant::now();
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns whether the voters have changed since these statuses. A node that is removed during a slow probe exits,
    /// and would seem to be a voter that has failed.
    async fn is_outdated(&self) -> bool {
        let voters = |group: &Self| best_informed(&group.statuses).map(|status| status.voter_sets.clone());
        voters(&Self::query(&self.region, self.admins.clone()).await) != voters(self)
    }

    /// Polls the nodes of a Region until one leads, and a majority responds also without the node `leaving`.
    async fn with_leader(
        region: &Region,
        nodes: impl Fn() -> Vec<AdminClient>,
        leaving: Option<&NodeName>,
        started: Instant,
    ) -> Result<Self, SupervisorError> {
        loop {
            let group = Self::query(region, nodes()).await;
            match guard::check_majority(region, &group.statuses, leaving).map(drop) {
                Ok(()) => return Ok(group),
                Err(error) if group.has_waited_for(&error, started) => return Err(error),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Returns whether the restart or the election that would end `error` has had enough time.
    fn has_waited_for(&self, error: &SupervisorError, started: Instant) -> bool {
        let limit = match error {
            SupervisorError::Leaderless(Leaderless::NoLeader { .. }) => election_wait(&self.statuses),
            // The addition has begun, so it is worth a longer wait.
            SupervisorError::QuorumLostWhileJoining { .. } => ELECTION_WAIT,
            _ => MAJORITY_WAIT,
        };
        started.elapsed() > limit
    }

    /// Returns a node's own status, if it responded.
    pub(crate) fn status_of(&self, node: &NodeName) -> Option<&NodeStatus> {
        self.statuses.iter().find(|status| status.node == node.id)
    }

    /// Returns whether a node is a voter or a learner, which it can be although `cluster.json` does not list it.
    pub(crate) fn has_member(&self, node: &NodeName) -> bool {
        best_informed(&self.statuses).is_some_and(|group| group.members().contains(&node.id))
    }

    pub(crate) fn has_voter(&self, node: &NodeName) -> bool {
        best_informed(&self.statuses).is_some_and(|group| group.voters.contains(&node.id))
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
        let (member, status) = self.leader_or_any_node()?;
        // This step is not repeated after another change, which may have been the removal of this very node.
        member.add_learner(node.id, address, status.membership_id).await.map_err(change_error)?;

        let promote = async {
            let mut rechecks = 0;
            loop {
                let checked = self.wait_until_promotable(node, member).await?;
                match member.promote(node.id, checked).await {
                    Err(error) if error.is_conflict() && rechecks < RECHECKS_MAX => rechecks += 1,
                    promoted => return promoted.map_err(change_error),
                }
            }
        };
        tokio::select! {
            promoted = promote => promoted,
            error = failed => Err(error),
        }
    }

    /// Waits until a probe shows that the leader would reach a quorum with a learner as a voter. Fails at once if
    /// `member`, which is to promote it, stops responding. Returns the membership that was probed.
    async fn wait_until_promotable(
        &self,
        learner: &NodeName,
        member: &AdminClient,
    ) -> Result<Option<MembershipId>, SupervisorError> {
        let started = Instant::now();
        loop {
            let responses = join_all(self.admins.iter().map(AdminClient::probe)).await;
            let probed = Vec::from_iter(responses.into_iter().flatten());
            match guard::check_promotion(&probed, learner) {
                Err(error) if self.has_waited_for(&error, started) => return Err(error),
                Err(_) => sleep(PROBE_INTERVAL).await,
                Ok(leader) => return Ok(leader.membership_id),
            }
            member.status().await?;
        }
    }

    /// Removes a node from the group. If another change came first, the guard decides again.
    pub async fn remove(&self, node: &NodeName) -> Result<(), SupervisorError> {
        let mut removed = self.remove_as_checked(node).await;
        for _ in 0..RECHECKS_MAX {
            if !matches!(&removed, Err(SupervisorError::Admin(error)) if error.is_conflict()) {
                break;
            }
            let group = Self::with_quorum(&node.region, || self.admins.clone(), Some(node)).await?;
            removed = group.remove_as_checked(node).await;
        }
        removed
    }

    async fn remove_as_checked(&self, node: &NodeName) -> Result<(), SupervisorError> {
        let (member, status) = self.leader_or_any_node()?;
        // A leader that removes itself can be deposed before it learns the outcome, and is never notified of its
        // successor. The removal is therefore repeated on the successor, which is harmless.
        let successor = tokio::select! {
            removed = member.remove(node.id, status.membership_id) => return removed.map_err(change_error),
            successor = self.wait_for_successor(status), if status.node == node.id => successor,
        };
        successor.remove(node.id, status.membership_id).await.map_err(change_error)
    }

    /// Waits until another node leads a quorum after the `previous` leader.
    async fn wait_for_successor(&self, previous: &NodeStatus) -> AdminClient {
        loop {
            sleep(SUCCESSOR_POLL_INTERVAL).await;
            let group = Self::query(&self.region, self.admins.clone()).await;
            if let Ok((admin, leader)) = group.leader_or_any_node()
                && leader.leads_quorum()
                && leader.node != previous.node
                && leader.term >= previous.term
            {
                return admin.clone();
            }
        }
    }

    /// Returns the leader with the highest term. If there is none, returns any node, which forwards a change once there
    /// is a leader. A follower is not preferred even when the leader removes itself, because the follower may be
    /// partitioned.
    fn leader_or_any_node(&self) -> Result<(&AdminClient, &NodeStatus), SupervisorError> {
        let id = best_informed(&self.statuses).map(|status| status.node);
        let best = self.admins.iter().zip(&self.statuses).find(|(_, status)| Some(status.node) == id);
        best.ok_or_else(|| SupervisorError::NoNodeResponds { region: self.region.clone() })
    }
}

/// Converts the error of a request that changes the membership. A node's own error says whether the outcome is known.
fn change_error(error: AdminError) -> SupervisorError {
    match error {
        AdminError::NoResponse { .. } => SupervisorError::ChangeUnconfirmed(error),
        error => error.into(),
    }
}

/// Fails if `node` is the last node of its Region, which has `region_nodes`.
pub(crate) fn check_not_last(node: &NodeName, region_nodes: &[NodeName]) -> Result<(), SupervisorError> {
    match region_nodes {
        [only] if only == node => Err(SupervisorError::LastNode { node: node.clone() }),
        _ => Ok(()),
    }
}

/// Returns whether a node was removed from its group: its own log lists voters, but it is not a current member. A new
/// node has no voters in its log until it becomes a member.
pub fn has_left(node: &NodeStatus, group: &NodeStatus) -> bool {
    !group.members().contains(&node.node) && !node.voters.is_empty()
}
