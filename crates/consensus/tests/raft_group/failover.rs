//! Tests of leader changes while a node is slow, down or isolated.

use super::*;

const ISOLATE: Fault = Fault::Cut { with: FaultScope::Nodes, direction: Direction::Both };

/// Saving a vote on this disk takes longer than the election timeout.
const SLOW_DISK: Fault = Fault::SlowDisk { by_ms: 500 };

/// An election timeout that outlasts the test, so that only a handover can change the leader.
const LONG_ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts all nodes, and returns the leader and its followers once all have the same log.
async fn start(cluster: &Cluster) -> (Group, Vec<Group>) {
    let mut groups = Vec::new();
    // Node 1 starts last, so that its first election succeeds.
    for node in cluster.peers.keys().rev() {
        groups.insert(0, cluster.start(*node).await);
    }
    groups[0].ready().await.unwrap();
    create_key(&groups[0], 1).await.unwrap();
    for group in &groups {
        group.ready().await.unwrap();
    }
    (groups.remove(leader(&groups)), groups)
}

/// Waits until the nodes have elected one of them, and it has committed a write.
async fn wait_for_successor(groups: &[Group]) {
    // Each attempt creates another key, numbered above those that the tests create.
    let mut number = 100;
    eventually("a new leader commits a write", async || {
        number += 1;
        match groups.iter().find(|group| group.is_leader()) {
            Some(leading) => create_key(leading, number).await.is_ok(),
            None => false,
        }
    })
    .await;
}

/// Crashes the leader of three nodes while only one follower can win, after injecting the faults on that candidate and
/// on its voter.
async fn fail_over(candidate_fault: Option<Fault>, voter_fault: Option<Fault>) {
    let cluster = Cluster::with_nodes(3);
    let (old_leader, mut followers) = start(&cluster).await;
    let voter = followers.pop().unwrap();
    let node = voter.node();
    // The voter misses a write, so its log is behind and only the other follower can win.
    voter.shutdown().await;
    drop(voter);
    create_key(&old_leader, 2).await.unwrap();
    old_leader.crash().await;
    followers.push(cluster.start(node).await);
    for (group, fault) in followers.iter().zip([candidate_fault, voter_fault]) {
        if let Some(fault) = fault {
            cluster.inject(group.node(), fault);
        }
    }
    wait_for_successor(&followers).await;
}

/// Catches a candidate that drops a late vote, or starts another election while its voter is saving the vote.
#[tokio::test(start_paused = true)]
async fn a_voter_with_a_slow_disk_elects_a_leader() {
    fail_over(None, Some(SLOW_DISK)).await;
}

/// Catches nodes that start another election while the winner of the last one is saving its vote.
#[tokio::test(start_paused = true)]
async fn a_candidate_and_a_voter_with_slow_disks_elect_a_leader() {
    fail_over(Some(SLOW_DISK), Some(SLOW_DISK)).await;
}

/// Catches votes and heartbeats that are dropped because their round trip exceeds half the election timeout.
#[tokio::test(start_paused = true)]
async fn a_voter_behind_a_slow_link_elects_a_leader() {
    let delay = Fault::Delay { with: FaultScope::Nodes, direction: Direction::Both, by_ms: 190, jitter_ms: 0 };
    fail_over(None, Some(delay)).await;
}

/// Catches slow voters that form a quorum without their candidate, and depose each winner before its first heartbeat.
#[tokio::test(start_paused = true)]
async fn four_nodes_with_slow_disks_elect_a_leader() {
    let cluster = Cluster::with_nodes(5);
    let (old_leader, followers) = start(&cluster).await;
    for group in &followers {
        cluster.inject(group.node(), SLOW_DISK);
    }
    old_leader.crash().await;
    wait_for_successor(&followers).await;
}

/// Catches a forwarded write or membership change that keeps waiting for a deposed leader, and a resubmitted write
/// that is applied twice.
#[tokio::test(start_paused = true)]
async fn requests_move_to_the_new_leader() {
    let cluster = Cluster::with_nodes(3);
    let (old_leader, followers) = start(&cluster).await;
    // The old leader still receives the requests but cannot replicate them, until the partition ends.
    let block_outbound = Fault::Cut { with: FaultScope::Nodes, direction: Direction::Out };
    cluster.inject(old_leader.node(), block_outbound);
    let follower = &followers[0];
    let add = follower.add_learner(4, addr_of(4), None);
    let (created, read, added) = tokio::join!(
        create_key(follower, 2),
        follower.read(ReadMode::Linearizable),
        timeout(Duration::from_secs(20), add),
    );
    created.unwrap();
    assert!(has_key(&read.unwrap(), 1));
    added.expect("the membership change moves to the new leader in time").unwrap();

    // End the partition. The resubmitted write must have been applied only once.
    cluster.hosts[&old_leader.node()].faults.clear(None);
    eventually("the old leader has caught up", async || has_key(&old_leader.state(), 2)).await;
    assert_eq!(old_leader.state().total_keys(), 2);
}

/// Catches a leader that hands over to a follower that is down or isolated, when it shuts down or is removed.
#[tokio::test(start_paused = true)]
async fn leadership_is_handed_to_a_follower_that_responds() {
    // One follower is isolated or else crashes, and the leader is removed or else shuts down.
    for (is_follower_isolated, is_leader_removed) in [(false, false), (true, false), (false, true)] {
        let mut cluster = Cluster::with_nodes(5);
        cluster.timing = Timing::new(None, Some(LONG_ELECTION_TIMEOUT)).unwrap();
        let (old_leader, mut followers) = start(&cluster).await;
        // A choice by log length alone would pick this follower, because it has the highest ID.
        let absent = followers.pop().unwrap();
        eventually("the log is replicated", async || absent.status().last_log == old_leader.status().last_log).await;
        if is_follower_isolated {
            cluster.inject(absent.node(), ISOLATE);
        } else {
            absent.crash().await
        }
        if is_leader_removed {
            old_leader.remove(old_leader.node(), None).await.unwrap()
        } else {
            old_leader.shutdown().await
        }
        wait_for_successor(&followers).await;
    }
}

/// Catches a leader that stops without a handover because no heartbeat is acknowledged in time.
#[tokio::test(start_paused = true)]
async fn leadership_is_handed_over_on_slow_links() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.timing = Timing::new(None, Some(LONG_ELECTION_TIMEOUT)).unwrap();
    let (old_leader, followers) = start(&cluster).await;
    // Only the acknowledgements are slow, and they take longer than the whole handover.
    let delay = Fault::Delay { with: FaultScope::Nodes, direction: Direction::In, by_ms: 1000, jitter_ms: 0 };
    cluster.inject(old_leader.node(), delay);
    old_leader.shutdown().await;
    wait_for_successor(&followers).await;
}

/// Catches a node that keeps retrying a write or a membership change after its shutdown has begun.
#[tokio::test(start_paused = true)]
async fn a_node_that_has_shut_down_rejects_changes() {
    let cluster = Cluster::with_nodes(1);
    let group = cluster.start_all().await.remove(0);
    group.shutdown().await;
    let reason = "the node is shutting down".to_owned();
    let removal = group.remove(ABSENT_NODE, None).await.unwrap_err();
    assert!(removal.to_string().contains(&reason), "{removal}");
    assert_eq!(create_key(&group, 1).await, Err(ProposeError::Stopped { reason }));
}
