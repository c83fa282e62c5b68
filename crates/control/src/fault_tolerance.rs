//! Checks the promise of `keyrum cluster status --check`: a Region serves requests, and with three or more voters, it
//! still serves after any one of them is lost.
//!
//! Readiness cannot show this, because it describes only what each node does now. The check therefore has every node
//! *probe* what a failover would need of it: new connections to its peers, the disk operations of a vote, and its Raft
//! task. The path from clients is not probed: only injected faults are known to cut it.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_consensus::{Connectivity, NodeStatus, Role};
use keyrum_peers::faults::{Fault, FaultScope};
use keyrum_types::{NodeId, Region};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::admin_client::{AdminClient, AdminError};
use crate::discovery::RunningCluster;
use crate::membership::{GroupStatus, election_wait};
use crate::status::best_informed;

/// The fewest voters of which one may be lost.
const TOLERANT_VOTERS_MIN: usize = 3;

/// The pause before nodes that are electing a leader are probed again.
const ELECTION_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The response to `POST /_keyrum/probe`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ProbeReport {
    /// One message for each Region that does not keep the promise, with the cause and the next step.
    pub problems: Vec<String>,
}

/// Why a Region does not pass.
#[derive(Debug, PartialEq, Eq)]
enum Problem {
    /// Its voters do not all follow one leader, which an election may soon change.
    NoCommonLeader(String),
    Lasting(String),
}

/// Checks every Region of a cluster.
pub async fn check_cluster(cluster: &RunningCluster) -> ProbeReport {
    let regions = cluster.order.iter().map(|region| check_cluster_region(cluster, region));
    let problems = join_all(regions).await.into_iter().flat_map(|report| report.problems);
    ProbeReport { problems: problems.collect() }
}

/// Checks one Region of a cluster.
pub async fn check_cluster_region(cluster: &RunningCluster, region: &Region) -> ProbeReport {
    check_region(region, || cluster.admins_of(region), &BTreeSet::new()).await
}

/// Checks the Region of these nodes. If an election is in progress, waits for its result. `cut_by_network` has the nodes
/// that clients cannot reach because of a fault that was injected outside the node.
pub async fn check_region(
    region: &Region,
    nodes: impl Fn() -> Vec<AdminClient>,
    cut_by_network: &BTreeSet<NodeId>,
) -> ProbeReport {
    let started = Instant::now();
    loop {
        let group = GroupStatus::query(region, nodes()).await.probe().await;
        let cut_off = cut_off_from_clients(region, &group).await;
        let problems = match cut_off.and_then(|cut_off| judge(region, group.statuses(), &(&cut_off | cut_by_network))) {
            Ok(()) => Vec::new(),
            Err(Problem::NoCommonLeader(_)) if started.elapsed() < election_wait(group.statuses()) => {
                sleep(ELECTION_POLL_INTERVAL).await;
                continue;
            }
            Err(Problem::NoCommonLeader(message) | Problem::Lasting(message)) => vec![message],
        };
        return ProbeReport { problems };
    }
}

/// Returns the nodes whose injected faults keep all requests away.
async fn cut_off_from_clients(region: &Region, group: &GroupStatus) -> Result<BTreeSet<NodeId>, Problem> {
    let blocks_clients = |fault: &Fault| match fault {
        Fault::Cut { with: FaultScope::Clients, .. } | Fault::Outage { .. } => true,
        Fault::Lose { with: FaultScope::Clients, share, .. } => *share >= 1.0,
        _ => false,
    };

    let responses = join_all(group.admins().iter().map(AdminClient::faults)).await;
    let mut cut_off = BTreeSet::new();
    for (status, response) in group.statuses().iter().zip(responses) {
        let faults = match response {
            Ok(faults) => faults,
            // Only the nodes of a test cluster list faults.
            Err(AdminError::Rejected { status, .. }) if status.is_client_error() => continue,
            Err(error) => return Err(Problem::Lasting(format!("{region}/{}: {error}", status.node))),
        };
        if faults.iter().any(|active| blocks_clients(&active.fault)) {
            cut_off.insert(status.node);
        }
    }
    Ok(cut_off)
}

/// Decides from the statuses after a probe whether a Region keeps the promise. Clients cannot reach `cut_off`.
fn judge(region: &Region, statuses: &[NodeStatus], cut_off: &BTreeSet<NodeId>) -> Result<(), Problem> {
    let newest = best_informed(statuses).ok_or_else(|| Problem::Lasting(format!("{region}: no node responds")))?;
    let voters = &newest.voter_sets;

    // Every voter must be ready.
    let mut voter_statuses = Vec::new();
    for node in voters.all() {
        let status = statuses.iter().find(|status| status.node == node);
        let status = status.ok_or_else(|| Problem::Lasting(format!("{region}/{node}: does not respond")))?;
        if let Some(why) = &status.not_ready {
            return Err(Problem::Lasting(format!("{region}/{node}: not ready: {}", why.reason)));
        }
        voter_statuses.push(status);
    }

    // They must all follow one leader, which must be able to commit.
    let follows_newest = |status: &&NodeStatus| (status.term, status.leader) == (newest.term, Some(newest.node));
    if newest.role != Role::Leader || !voter_statuses.iter().all(follows_newest) {
        return Err(Problem::NoCommonLeader(format!(
            "{region}: its nodes do not follow one leader; compare the columns TERM and LEADER of `keyrum cluster \
             status`"
        )));
    }
    let connectivity = Connectivity::of(statuses);
    let links = || describe_missing_links(region, statuses);
    if !connectivity.commits(voters, newest.node) {
        return Err(Problem::Lasting(format!("{region}: its leader does not reach a quorum, because {}", links())));
    }

    let open_to_clients = &voters.all() - cut_off;
    let client_faults = || {
        let nodes = Vec::from_iter(cut_off.iter().map(|id| format!("{region}/{id}"))).join(" and ");
        format!("an injected fault cuts {nodes} off from clients; clear it with `keyrum fault heal`")
    };
    if open_to_clients.is_empty() {
        return Err(Problem::Lasting(format!("{region}: does not serve, because {}", client_faults())));
    }

    // Without each voter, a quorum must remain, and a node that passes requests to whichever of its members leads.
    let is_fatal = |lost: &NodeId| {
        connectivity.quorum_without(voters, Some(*lost)).is_none_or(|quorum| {
            let reaches_quorum = |node: NodeId| quorum.iter().all(|member| connectivity.reaches(node, *member));
            !open_to_clients.iter().any(|node| node != lost && reaches_quorum(*node))
        })
    };
    let indispensable = Vec::from_iter(voters.all().into_iter().filter(is_fatal).map(|id| format!("{region}/{id}")));
    if voters.all().len() < TOLERANT_VOTERS_MIN || indispensable.is_empty() {
        return Ok(());
    }
    let cause = match voters.unfinished_change() {
        Some(_) => "a membership change is unfinished; run the check again".to_owned(),
        None if cut_off.is_empty() => links(),
        None => client_faults(),
    };
    Err(Problem::Lasting(format!(
        "{region}: would stop serving without {}, because {cause}",
        indispensable.join(" or ")
    )))
}

/// Returns each link between responding voters that does not work, and the next step. The text is empty if all work.
pub fn describe_missing_links<'s>(region: &Region, statuses: impl IntoIterator<Item = &'s NodeStatus>) -> String {
    let statuses = Vec::from_iter(statuses);
    let responds = |node: &NodeId| statuses.iter().any(|status| status.node == *node);

    let mut links = Vec::new();
    for status in statuses.iter().filter(|status| status.voters.contains(&status.node)) {
        let missing = Vec::from_iter(status.unreachable_voters().filter(responds).map(|id| format!("{region}/{id}")));
        if !missing.is_empty() {
            links.push(format!("{region}/{} does not reach {}", status.node, missing.join(" or ")));
        }
    }

    if links.is_empty() {
        return String::new();
    }
    format!(
        "{}; check the `peer` ports in both directions and the nodes' certificates, or raise `election_timeout` above \
         the round-trip time",
        links.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::membership::guard::tests::probed_region;

    fn verdict(statuses: &[NodeStatus]) -> Result<(), Problem> {
        judge(&"us-east-1".parse().unwrap(), statuses, &BTreeSet::new())
    }

    /// Catches a Region that passes although a loss would leave its clients no node, and one that fails although it would not.
    #[test]
    fn a_node_that_clients_cannot_reach_does_not_serve() {
        for (nodes, cut_off, passes) in
            [(3, &[2][..], true), (3, &[2, 3], false), (3, &[1, 2], false), (5, &[1, 2, 3], true), (1, &[1], false)]
        {
            let cut_off = BTreeSet::from_iter(cut_off.iter().copied());
            let verdict = judge(&"us-east-1".parse().unwrap(), &probed_region(nodes, &[]), &cut_off);
            assert_eq!(verdict.is_ok(), passes, "{cut_off:?} of {nodes}: {verdict:?}");
        }
    }

    /// Catches a Region that passes although the loss of its leader would stop it, and a missing link that fails a Region
    /// which does not need it or promises no tolerance.
    #[test]
    fn a_region_passes_only_if_it_survives_each_loss() {
        assert_eq!(verdict(&probed_region(3, &[])), Ok(()));
        assert_eq!(verdict(&probed_region(5, &[(2, 3), (3, 2)])), Ok(()));
        assert_eq!(verdict(&probed_region(2, &[])), Ok(()));

        let Err(Problem::Lasting(message)) = verdict(&probed_region(3, &[(2, 3)])) else {
            panic!("followers that cannot elect a leader pass");
        };
        let expected = "would stop serving without us-east-1/1, because us-east-1/2 does not reach us-east-1/3;";
        assert!(message.contains(expected), "{message}");
    }

    /// Catches a frozen leader that passes beside its successor, because both claim to be ready.
    #[test]
    fn two_leaders_do_not_pass() {
        let mut statuses = probed_region(3, &[]);
        for status in &mut statuses[1..] {
            (status.term, status.leader) = (2, Some(2));
        }
        statuses[1].role = Role::Leader;

        assert_matches!(verdict(&statuses), Err(Problem::NoCommonLeader(_)));
    }
}
