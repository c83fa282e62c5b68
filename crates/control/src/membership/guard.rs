//! Decides whether a membership change can finish and leaves its Region serving. It does no I/O.
//!
//! The decision has two steps. [`check_majority`] needs only the nodes' statuses, and assumes that all links work.
//! [`check_links`] repeats it with the evidence of a probe, which takes longer and writes to the disks.

use keyrum_consensus::readiness::Cause;
use keyrum_consensus::{Connectivity, NodeStatus, Role, Voters};
use keyrum_peers::NodeName;
use keyrum_types::{NodeId, Region};

use crate::fault_tolerance::describe_missing_links;
use crate::status::best_informed;
use crate::supervisor::error::{Leaderless, SupervisorError};

/// Fails unless the responding nodes form a quorum that has a leader, both with and without `leaving`. Returns the
/// leader's status.
pub(crate) fn check_majority<'s>(
    region: &Region,
    statuses: &'s [NodeStatus],
    leaving: Option<&NodeName>,
) -> Result<&'s NodeStatus, SupervisorError> {
    // Ignore new nodes that the group has not contacted yet, because they know no voters.
    let Some(best_informed) = best_informed(statuses).filter(|status| !status.voters.is_empty()) else {
        return Err(SupervisorError::NoNodeResponds { region: region.clone() });
    };

    let connectivity = Connectivity::assuming_links(statuses);
    let has_quorum = |voters: &Voters| connectivity.quorum_without(voters, None).is_some();
    let voters = &best_informed.voter_sets;
    let down: Vec<NodeId> = voters.all().into_iter().filter(|id| !connectivity.can_acknowledge(*id)).collect();
    if !has_quorum(voters) {
        return Err(SupervisorError::Leaderless(Leaderless::NoQuorum {
            region: region.clone(),
            voters: voters.clone(),
            down,
        }));
    }
    if best_informed.role != Role::Leader {
        return Err(SupervisorError::Leaderless(Leaderless::NoLeader { region: region.clone() }));
    }

    // A majority of the voters that remain after the removal must respond as well.
    if let Some(node) = leaving
        && voters.without(node.id).is_some_and(|rest| !has_quorum(&rest))
    {
        let down = down.into_iter().filter(|id| *id != node.id).collect();
        return Err(SupervisorError::WouldLoseQuorum { region: region.clone(), node: node.clone(), down });
    }
    Ok(best_informed)
}

/// Fails unless the leader reaches a quorum, and the Region would still serve without `leaving`.
pub(super) fn check_links(
    region: &Region,
    probed: &[NodeStatus],
    leaving: Option<&NodeName>,
) -> Result<(), SupervisorError> {
    let leader = check_majority(region, probed, leaving)?;
    let voters = &leader.voter_sets;
    let connectivity = Connectivity::of(probed);
    if !connectivity.commits(voters, leader.node) {
        // A leader that is cut off may soon be replaced.
        return Err(match connectivity.quorum_without(voters, None) {
            Some(_) => SupervisorError::Leaderless(Leaderless::NoLeader { region: region.clone() }),
            None => SupervisorError::Partitioned { region: region.clone(), causes: describe_causes(region, probed) },
        });
    }

    let Some((node, rest)) = leaving.and_then(|node| Some((node, voters.without(node.id)?))) else {
        return Ok(());
    };

    // A node that is behind could acknowledge later. It counts only if the Region is waiting for such a node already,
    // and the leaving node is of no help. The probe cannot show the waiting, because a link that is too slow for the
    // probe may still carry the log.
    let behind = || probed.iter().filter(|status| is_behind(status)).map(|status| status.node);
    let best_case = Connectivity::assuming_links(probed).without_acknowledgments(behind());
    let is_waiting = !best_case.commits(voters, leader.node);
    let up_to_date = connectivity.without_acknowledgments(behind());
    let is_helping = up_to_date.can_acknowledge(node.id) && up_to_date.reaches(leader.node, node.id);
    let committers = if is_waiting && !is_helping { &connectivity } else { &up_to_date };

    // The remaining voters commit the removal. If the leader leaves, they must then elect its successor, and an election
    // does not wait for a slow vote.
    let has_leader = node.id != leader.node || up_to_date.quorum_without(&rest, None).is_some();
    if !committers.commits(&rest, leader.node) || !has_leader {
        let causes = describe_causes(region, probed);
        return Err(SupervisorError::WouldBePartitioned { region: region.clone(), node: node.clone(), causes });
    }

    // A quorum serves no client if none of its nodes can, for example because they cannot write audit records.
    let is_ready = |status: &&NodeStatus| voters.all().contains(&status.node) && status.not_ready.is_none();
    if probed.iter().filter(is_ready).map(|status| status.node).eq([node.id]) {
        return Err(SupervisorError::LastReadyNode { node: node.clone() });
    }
    Ok(())
}

/// Fails unless there is a leader that would reach a quorum once the learner `joining` is a voter. Returns the
/// leader's status.
pub(super) fn check_promotion<'s>(
    probed: &'s [NodeStatus],
    joining: &NodeName,
) -> Result<&'s NodeStatus, SupervisorError> {
    let connectivity = Connectivity::of(probed);
    let leader = check_majority(&joining.region, probed, None).ok();
    let leader = leader.filter(|leader| connectivity.commits(&leader.voter_sets, leader.node));
    let leader = leader.ok_or_else(|| SupervisorError::QuorumLostWhileJoining { node: joining.clone() })?;

    let voters = Voters::from_iter(leader.voters.iter().copied().chain([joining.id]));
    if connectivity.commits(&voters, leader.node) {
        Ok(leader)
    } else {
        Err(SupervisorError::LearnerUnreachable { node: joining.clone() })
    }
}

/// Returns whether a node does not store the leader's entries as they arrive.
fn is_behind(status: &NodeStatus) -> bool {
    status.not_ready.as_ref().is_some_and(|why| matches!(why.cause, Cause::Quorum | Cause::Lag | Cause::Disk))
}

/// Returns why nodes that respond do not form a quorum, and the next step.
fn describe_causes(region: &Region, probed: &[NodeStatus]) -> String {
    let links = describe_missing_links(region, probed);
    if !links.is_empty() {
        return links;
    }

    let describe = |status: &NodeStatus| {
        Some(format!("{region}/{} is not ready: {}", status.node, status.not_ready.as_ref()?.reason))
    };
    match probed.iter().find_map(describe) {
        Some(cause) => cause,
        None => "its leader does not reach enough voters; check the nodes with `keyrum cluster status`".to_owned(),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use keyrum_consensus::readiness::NotReady;
    use serde_json::json;

    use super::*;

    pub(crate) fn status(node: NodeId, role: &str, voters: &[NodeId]) -> NodeStatus {
        let status = json!({
            "region": "us-east-1", "node": node, "role": role, "term": 1, "digest": "", "digest_index": 0,
            "voters": voters, "learners": [], "keys": 0, "region_clock": 0,
            "keys_by_state": {}, "proposing": 0, "leader_changes": 0, "clock_offset_ms": 0, "channels": [],
            "ready": true, "reaches": voters, "clock_skew_ms": 0, "oldest_unsynced_ms": 0, "version": "",
            "supported_feature_level": 0, "feature_level": 0, "election_timeout_ms": 0, "holds_lease": false,
            "voter_sets": [voters], "history": {"ranges": [], "through": 0, "index_bytes": 0},
        });
        serde_json::from_value(status).unwrap()
    }

    /// Returns the statuses after a probe of the voters 1 to `size`. Node 1 leads, and calls fail in the `blocked`
    /// directions.
    pub(crate) fn probed_region(size: NodeId, blocked: &[(NodeId, NodeId)]) -> Vec<NodeStatus> {
        let voters = Vec::from_iter(1..=size);
        let probed = |from| NodeStatus {
            leader: Some(1),
            reaches: (1..=size).filter(|to| *to != from && !blocked.contains(&(from, *to))).collect(),
            ..status(from, if from == 1 { "leader" } else { "follower" }, &voters)
        };
        (1..=size).map(probed).collect()
    }

    /// Catches a removal that leaves the quorum to a node that is cut off or far behind, or to followers that cannot
    /// elect a leader or serve a client. Also catches a rejected removal of the very node that is cut off.
    #[test]
    fn a_removal_needs_working_links() {
        let region: Region = "us-east-1".parse().unwrap();
        let allowed = |statuses: &[NodeStatus]| {
            let is_allowed = |id: &NodeId| {
                check_links(&region, statuses, Some(&NodeName { region: region.clone(), id: *id })).is_ok()
            };
            Vec::from_iter(statuses.iter().map(|status| status.node).filter(is_allowed))
        };

        assert_eq!(allowed(&probed_region(3, &[])), [1, 2, 3]);
        assert_eq!(allowed(&probed_region(3, &[(1, 3), (3, 1), (2, 3), (3, 2)])), [3]);
        assert_eq!(allowed(&probed_region(3, &[(2, 3), (3, 2)])), [2, 3]);

        let mut lagging = probed_region(3, &[]);
        lagging[2].not_ready = Some(NotReady { cause: Cause::Lag, reason: "behind".to_owned() });
        assert_eq!(allowed(&lagging), [3]);

        // Node 2 keeps up over a link that is too slow for the probe, so the Region is not waiting for node 3.
        let mut distant = probed_region(3, &[(1, 2), (2, 1)]);
        distant[2].not_ready = Some(NotReady { cause: Cause::Disk, reason: "slow".to_owned() });
        assert!(!allowed(&distant).contains(&2));

        // The Region waits for node 2, because node 4 is cut off. Only those two may leave.
        let mut waiting = probed_region(4, &[(1, 4), (2, 4), (3, 4), (4, 1), (4, 2), (4, 3)]);
        waiting[1].not_ready = Some(NotReady { cause: Cause::Disk, reason: "slow".to_owned() });
        waiting[3].not_ready = Some(NotReady { cause: Cause::Quorum, reason: "alone".to_owned() });
        assert_eq!(allowed(&waiting), [2, 4]);

        let mut unaudited = probed_region(3, &[]);
        for status in &mut unaudited[1..] {
            status.not_ready = Some(NotReady { cause: Cause::Audit, reason: "no audit file".to_owned() });
        }
        assert_eq!(allowed(&unaudited), [2, 3]);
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
            checked.map(drop).map_err(|error| error.to_string())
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
