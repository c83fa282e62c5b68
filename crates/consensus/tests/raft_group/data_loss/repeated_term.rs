//! Tests of a leader that was restored from a copy, and wins the same term again. Its new entries then have the log IDs
//! of the entries that it lost, so no comparison of IDs can tell them apart.

use super::*;

/// The last of the keys that only node 2 still has.
const LOST_KEY: u64 = 9;
/// The first of the keys that nodes 1 and 3 create without node 2.
const NEW_KEY: u64 = 100;

/// Which node led after the term that node 1 repeats. Only node 2 remembers that later term.
enum LaterLeader {
    Nobody,
    Node1,
    Node2,
}

/// Stops the nodes after giving the first, which leads, one more entry. Only that node can then win the next election.
async fn stop_with_leader_ahead(groups: &[Group]) {
    let (leader, followers) = groups.split_first().unwrap();
    stop_together(followers).await;

    let last_log = leader.status().last_log;
    tokio::select! {
        result = create_key(leader, 0) => panic!("the write did not wait for a quorum: {result:?}"),
        () = eventually("the leader appends the entry", async || leader.status().last_log > last_log) => {}
    }
    leader.shutdown_without_handover().await;
}

/// Lets node 1 write keys with node 2, lose them, and lead node 3 in the same term. Returns nodes 1 and 3.
async fn repeat_a_term(later_leader: LaterLeader) -> (Cluster, Vec<Group>) {
    let mut cluster = Cluster::with_nodes(3);
    stop_together(&cluster.start_all().await).await;

    // From here on, only the test starts elections.
    cluster.timing = Timing::new(None, Some(Duration::from_secs(30))).unwrap();
    let mut groups = cluster.start_together([1, 2, 3]).await;
    while !groups[0].is_leader() {
        stop_together(&groups).await;
        groups = cluster.start_together([1, 2, 3]).await;
    }
    stop_with_leader_ahead(&groups).await;
    let copy = cluster.back_up(1);

    let groups = cluster.start_together([1, 2]).await;
    for number in 1..=LOST_KEY {
        create_key(&groups[0], number).await.unwrap();
    }
    groups[1].ready().await.unwrap();
    let leadership = groups[0].status().last_log_leader;
    match later_leader {
        LaterLeader::Nobody => stop_together(&groups).await,
        LaterLeader::Node1 => {
            stop_with_leader_ahead(&groups).await;
            stop_together(&cluster.start_together([1, 2]).await).await;
        }
        LaterLeader::Node2 => {
            // Node 1 transfers its leadership.
            groups[0].shutdown().await;
            groups[1].shutdown_without_handover().await;
        }
    }

    cluster.replace_disk(1, copy);
    let others = cluster.start_together([1, 3]).await;
    assert_eq!(others[0].status().last_log_leader, leadership, "the term was not repeated");
    (cluster, others)
}

/// Catches a node that serves its own entries in place of those that the leader has at the same positions.
#[tokio::test(start_paused = true)]
async fn a_node_that_is_ahead_of_its_leader_stops_instead_of_serving_a_read() {
    let (cluster, others) = repeat_a_term(LaterLeader::Nobody).await;
    create_key(&others[0], NEW_KEY).await.unwrap();

    let second = cluster.start(2).await;
    let reason = second.ready().await.expect_err("node 2 served a read without the new key").to_string();
    for phrase in ["node 2 has applied", "keep a copy of its directory"] {
        assert!(reason.contains(phrase), "{reason}");
    }
    assert!(has_key(&second.state(), LOST_KEY));

    create_key(&others[1], NEW_KEY + 1).await.unwrap();
    second.shutdown().await;
    assert_eq!(cluster.start_error(2).await, reason);
}

/// Catches a node that no client reads from, and that therefore stays ready and acknowledges entries that it lacks.
#[tokio::test(start_paused = true)]
async fn an_idle_node_that_is_ahead_of_its_leader_stops() {
    let (cluster, _others) = repeat_a_term(LaterLeader::Nobody).await;
    let reason = wait_for_stop_reason(&cluster.start(2).await).await;
    assert!(reason.contains("node 2 has applied"), "{reason}");
}

/// Catches a node that keeps running because the leader's log has grown past its own, with the same IDs.
#[tokio::test(start_paused = true)]
async fn a_node_that_its_leader_has_overtaken_stops() {
    let (cluster, others) = repeat_a_term(LaterLeader::Nobody).await;
    for number in NEW_KEY..=NEW_KEY + LOST_KEY {
        create_key(&others[0], number).await.unwrap();
    }

    let second = cluster.start(2).await;
    let reason = wait_for_stop_reason(&second).await;
    assert!(reason.contains("keep a copy of its directory"), "{reason}");
    assert!(has_key(&second.state(), LOST_KEY));
}

/// Catches lost entries that are discarded, or served by one node alone, after their holder has deposed the leader. Any
/// node can win the next election: node 2 then restores the entries, and another winner makes it stop.
#[tokio::test(start_paused = true)]
async fn a_node_with_a_later_term_restores_the_lost_entries_or_stops() {
    let (mut cluster, others) = repeat_a_term(LaterLeader::Node2).await;
    cluster.timing = Timing::default();
    let second = cluster.start(2).await;

    let stopped = second.ready().await.err();
    assert!(has_key(&second.state(), LOST_KEY));
    for group in &others {
        group.ready().await.unwrap();
        assert_eq!(has_key(&group.state(), LOST_KEY), stopped.is_none(), "{stopped:?}");
    }
    if let Some(reason) = stopped {
        assert!(reason.to_string().contains("keep a copy of its directory"), "{reason}");
    }
}

/// Catches a leader that learns of a later term of its own, and panics or resumes that term without its entries.
#[tokio::test(start_paused = true)]
async fn a_leader_that_lost_a_later_term_stops() {
    let (cluster, others) = repeat_a_term(LaterLeader::Node1).await;
    let second = cluster.start(2).await;
    let reason = wait_for_stop_reason(&others[0]).await;
    assert!(reason.contains("the data of node 1 is older than the node's last election"), "{reason}");

    // The other two nodes continue with all keys.
    second.shutdown().await;
    stop_together(&others).await;
    for group in cluster.start_together([2, 3]).await {
        assert!(has_key(&group.state(), LOST_KEY));
    }
    assert_eq!(cluster.start_error(1).await, reason);
}
