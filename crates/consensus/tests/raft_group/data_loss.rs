//! Tests of nodes that have lost some or all of their data.

use super::*;

mod repeated_term;

impl Cluster {
    /// Returns a copy of a stopped node's disk.
    fn back_up(&self, node: NodeId) -> SimDisk {
        lock(&self.hosts[&node].disk).copy()
    }

    /// Starts a quorum while all other nodes are stopped, and waits until it serves reads. Among nodes with equal logs,
    /// the one with the lowest ID leads.
    async fn start_together(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<Group> {
        let mut groups = Vec::new();
        for node in nodes {
            groups.push(self.start(node).await);
        }

        Group::elect_after_full_restart(&groups).await;
        for group in &groups {
            group.ready().await.unwrap();
        }
        groups
    }

    /// Returns the error with which a node fails to start. Panics if the node starts.
    async fn start_error(&self, node: NodeId) -> String {
        let started = self.start_with_domain_key(self.config(node), DOMAIN_KEY).await;
        match started {
            Ok(_) => panic!("node {node} started, but should have failed"),
            Err(error) => error.to_string(),
        }
    }
}

/// Stops the nodes without a leadership transfer, which would begin another term.
async fn stop_together(groups: &[Group]) {
    futures_util::future::join_all(groups.iter().map(Group::shutdown_without_handover)).await;
}

/// Waits until the node stops itself, and returns the reason.
async fn wait_for_stop_reason(group: &Group) -> String {
    let stopped = timeout(Duration::from_secs(20), group.stopped()).await;
    stopped.expect("the node stops itself within 20 s").to_string()
}

/// Catches a follower that keeps running on an older copy of its disk. The next failure could then lose acknowledged
/// writes, the follower might never catch up, or the leader might fail.
#[tokio::test(start_paused = true)]
async fn a_follower_on_an_older_disk_is_notified_and_stops() {
    let cluster = Cluster::with_nodes(3);
    let mut groups = cluster.start_all().await;
    let leader_index = leader(&groups);
    let follower_index = (leader_index + 1) % 3;
    let node = groups[follower_index].node();
    create_key(&groups[leader_index], 0).await.unwrap();
    // Back up the follower, and then let it acknowledge more writes.
    groups[follower_index].shutdown().await;
    let copy = cluster.back_up(node);
    groups[follower_index] = cluster.start(node).await;
    // By the time the follower has applied the last write, the leader has its acknowledgment of the first.
    for number in 10..15 {
        create_key(&groups[leader_index], number).await.unwrap();
        let is_applied = async || has_key(&groups[follower_index].state(), number);
        eventually("the follower has the key", is_applied).await;
    }
    // On the backup, the follower stops, and the group continues without it.
    groups[follower_index].shutdown().await;
    cluster.replace_disk(node, copy);
    groups[follower_index] = cluster.start(node).await;
    let reason = wait_for_stop_reason(&groups[follower_index]).await;
    for phrase in [&format!("the data of node {node} is older than the node"), "another id"] {
        assert!(reason.contains(phrase), "{reason}");
    }
    assert_eq!(groups[follower_index].status().role, Role::Stopped);
    create_key(&groups[leader_index], 2).await.unwrap();
    assert!(groups[leader_index].is_leader());

    // The node also fails to restart, even if no leader remembers its acknowledgments.
    groups[follower_index].shutdown().await;
    assert_eq!(cluster.start_error(node).await, reason);
}

/// Catches a write that is acknowledged but never applied, because a node that was restored from a copy reuses request
/// IDs and gets the results of the earlier requests.
#[tokio::test(start_paused = true)]
async fn a_node_on_an_older_disk_does_not_reuse_request_ids() {
    let cluster = Cluster::with_nodes(3);
    let groups = cluster.start_all().await;
    // Back up node 3, and then let it use some request IDs.
    groups[2].shutdown().await;
    let copy = cluster.back_up(3);
    let third = cluster.start(3).await;
    third.ready().await.unwrap();
    for number in 0..5 {
        create_key(&third, number).await.unwrap();
    }
    // Restart all nodes, so that no leader remembers which entries node 3 had acknowledged.
    for group in [&third, &groups[0], &groups[1]] {
        group.shutdown().await;
    }
    cluster.replace_disk(3, copy);
    let groups = [cluster.start(1).await, cluster.start(2).await];
    groups[0].ready().await.unwrap();
    let third = cluster.start(3).await;
    third.ready().await.unwrap();
    for number in 10..15 {
        create_key(&third, number).await.unwrap();
        let state = groups[0].read(ReadMode::Linearizable).await.unwrap();
        assert!(has_key(&state, number), "key {number} was acknowledged but never created");
    }
}

/// Catches a node that has entries which the others lost, and that discards them, serves them alongside the others'
/// state, or advises the operator to remove the only copy.
#[tokio::test(start_paused = true)]
async fn a_node_with_entries_that_its_leader_lost_stops_and_keeps_them() {
    let cluster = Cluster::with_nodes(3);
    let groups = cluster.start_all().await;
    create_key(&groups[0], 0).await.unwrap();
    groups[0].shutdown().await;
    let copy = cluster.back_up(1);
    let first = cluster.start(1).await;
    first.ready().await.unwrap();
    // Keys 1 to 9 reach only nodes 1 and 2.
    groups[2].shutdown().await;
    for number in 1..10 {
        create_key(&first, number).await.unwrap();
    }
    groups[1].ready().await.unwrap();
    first.shutdown().await;
    groups[1].shutdown().await;

    // Restore node 1 to before those keys. It forms a quorum with node 3, and only node 2 has the keys.
    cluster.replace_disk(1, copy);
    let mut others = cluster.start_together([1, 3]).await;
    // This quorum may not know of node 2's last terms. The tests in `repeated_term` cover a leader of such a term.
    while others[0].status().term <= groups[1].status().term {
        stop_together(&others).await;
        others = cluster.start_together([1, 3]).await;
    }

    let second = cluster.start(2).await;
    let reason = wait_for_stop_reason(&second).await;
    for phrase in ["node 2 has applied", "keep a copy of its directory"] {
        assert!(reason.contains(phrase), "{reason}");
    }
    assert!(has_key(&second.state(), 9), "node 2 discarded the entries that only it has");
    create_key(&others[1], 10).await.unwrap();
    second.shutdown().await;
    assert_eq!(cluster.start_error(2).await, reason);
}

/// Catches a voter that lost all its data and rejoins as if it had never voted, whether it starts before or after its
/// peers.
#[tokio::test(start_paused = true)]
async fn a_voter_without_data_stops() {
    let cluster = Cluster::with_nodes(3);
    let groups = cluster.start_all().await;
    // Node 4 becomes a voter, loses its data, and starts while its peers are running.
    let fourth = cluster.start(4).await;
    let addr = fourth.peer_addr().to_string();
    groups[0].add_learner(4, addr, None).await.unwrap();
    groups[0].promote(4, None).await.unwrap();
    fourth.shutdown().await;
    cluster.replace_disk(4, SimDisk::new());
    let fourth = cluster.start(4).await;
    let reason = wait_for_stop_reason(&fourth).await;
    assert!(reason.contains("node 4 is a voter in its Region but has no data"), "{reason}");
    fourth.shutdown().await;

    // This time node 4 starts before its peers, and stops once they respond.
    for group in &groups {
        group.shutdown().await;
    }
    cluster.replace_disk(4, SimDisk::new());
    let fourth = cluster.start(4).await;
    assert_eq!(fourth.status().stopped, None);
    let restarted = cluster.start_all().await;
    assert_eq!(wait_for_stop_reason(&fourth).await, reason);
    create_key(&restarted[0], 1).await.unwrap();
}

/// Starts three initial members, adds node 4 as a voter, and then stops that node and empties its disk.
async fn start_with_emptied_voter(cluster: &Cluster) -> Vec<Group> {
    let groups = cluster.start_all().await;
    let fourth = cluster.start(4).await;
    groups[0].add_learner(4, fourth.peer_addr().to_string(), None).await.unwrap();
    groups[0].promote(4, None).await.unwrap();
    eventually("node 3 knows the new voter", async || groups[2].status().voters.contains(&4)).await;

    fourth.shutdown().await;
    cluster.replace_disk(4, SimDisk::new());
    groups
}

/// Starts the emptied node 4 and then node 3, and asserts that node 4 has waited for node 3's response.
async fn assert_emptied_voter_stops(cluster: &Cluster) {
    let fourth = cluster.start(4).await;
    let _third = cluster.start(3).await;

    let reason = wait_for_stop_reason(&fourth).await;
    assert!(reason.contains("node 4 is a voter in its Region but has no data"), "{reason}");
}

/// Catches a voter without data that takes the error of a stopped peer for the response that it is no voter.
#[tokio::test(start_paused = true)]
async fn a_stopped_peer_does_not_admit_a_voter_without_data() {
    let cluster = Cluster::with_nodes(3);
    let groups = start_with_emptied_voter(&cluster).await;
    cluster.inject(1, Fault::SyncFails { after: 0 });
    let _ = create_key(&groups[1], 0).await;
    wait_for_stop_reason(&groups[0]).await;
    stop_together(&groups[1..]).await;

    assert_emptied_voter_stops(&cluster).await;
}

/// Catches a voter without data that is admitted by a peer which has no data either, and therefore knows no voters.
#[tokio::test(start_paused = true)]
async fn a_peer_without_data_does_not_admit_a_voter_without_data() {
    let cluster = Cluster::with_nodes(3);
    let groups = start_with_emptied_voter(&cluster).await;
    stop_together(&groups).await;
    cluster.replace_disk(2, SimDisk::new());
    let second = cluster.start(2).await;
    assert!(second.status().voters.is_empty());

    assert_emptied_voter_stops(&cluster).await;
}
