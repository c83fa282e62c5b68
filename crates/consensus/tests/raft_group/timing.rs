//! Tests of nodes that have different election timeouts.

use super::*;

/// Catches a leader without a quorum that resumes its heartbeats before a follower with a longer election timeout can
/// vote for another node.
#[tokio::test(start_paused = true)]
async fn a_quorum_of_slower_nodes_replaces_a_cut_off_leader() {
    let cluster = Cluster::with_nodes(5);
    // Nodes 2 to 4 have the default election timeout. Node 5 never starts, so a quorum without node 1 needs all three.
    let mut slow = Vec::new();
    for node in 2..=4 {
        slow.push(cluster.start(node).await);
    }
    // Node 1 bootstraps the group, so it is the first leader. It has a short election timeout.
    let config =
        GroupConfig { timing: Timing::new(None, Some(Duration::from_millis(200))).unwrap(), ..cluster.config(1) };
    let fast = cluster.start_with_domain_key(config, DOMAIN_KEY).await.unwrap();
    eventually("node 1 leads", async || fast.is_leader() && fast.not_ready().is_none()).await;

    // Node 1 loses its quorum, but its heartbeats still reach node 4, whose vote a new leader needs.
    let partition = Fault::Cut {
        with: FaultScope::These(["us-east-1/2", "us-east-1/3"].map(|node| node.parse().unwrap()).into()),
        direction: Direction::Both,
    };
    cluster.inject(1, partition);
    eventually("another node leads", async || slow.iter().any(Group::is_leader)).await;
    create_key(&slow[leader(&slow)], 1).await.unwrap();
}
