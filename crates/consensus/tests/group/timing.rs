//! Nodes that disagree about the election timeout.

use super::*;

/// Catches a leader without a quorum whose pauses are too short for its last follower to vote for another node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quorum_of_slower_nodes_replaces_a_cut_off_leader() {
    let cluster = Cluster::new(5, 1000);
    let config = GroupConfig {
        timing: Timing::new(None, Some(Duration::from_millis(200))).unwrap(),
        ..cluster.config(5)
    };
    let fast = cluster.start_holding(config, DOMAIN_KEY).await.unwrap();
    // Node 4 never starts, so the quorum without node 5 needs all of these.
    let mut slow = Vec::new();
    for node in 1..=3 {
        slow.push(cluster.start(node).await);
    }
    eventually("node 5 leads", async || {
        if let Some(at) = slow.iter().position(Group::is_leader) {
            let other = slow.remove(at);
            other.crash().await;
            let node = other.node();
            drop(other);
            slow.push(cluster.start(node).await);
        }
        fast.is_leader() && fast.not_ready().is_none()
    })
    .await;

    let cut = Fault::Cut {
        with: With::These(
            ["us-east-1/2", "us-east-1/3"]
                .map(|node| node.parse().unwrap())
                .into(),
        ),
        direction: Direction::Both,
    };
    cluster.inject(5, cut);
    eventually("another node leads", async || {
        slow.iter().any(Group::is_leader)
    })
    .await;
    create_key(&slow[leader(&slow)], 1).await.unwrap();
}
