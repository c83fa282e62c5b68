//! Tests of multi-host groups, in which no supervisor knows whether a node has had data.

use super::*;

impl Cluster {
    fn multi_host(nodes: u64) -> Self {
        Self { is_multi_host: true, ..Self::with_nodes(nodes) }
    }
}

/// Catches a group that bootstraps before all its nodes are online or bootstraps twice, and an initial member that lost
/// its data and helps the group to lose acknowledged writes.
#[tokio::test(start_paused = true)]
async fn a_group_bootstraps_once_all_nodes_are_online() {
    let cluster = Cluster::multi_host(3);
    let first = cluster.start(1).await;
    let second = cluster.start(2).await;
    let ready = timeout(Duration::from_millis(1500), first.ready()).await;
    assert!(ready.is_err(), "the group bootstrapped with only two of its three nodes");
    // Restart node 2 while the group does not exist yet.
    second.shutdown().await;
    let second = cluster.start(2).await;
    let third = cluster.start(3).await;
    third.ready().await.unwrap();
    create_key(&first, 1).await.unwrap();

    // Key 2 reaches only nodes 1 and 3.
    second.shutdown().await;
    create_key(&third, 2).await.unwrap();
    third.shutdown().await;
    first.shutdown().await;
    // Node 1 loses its data. Together with node 2, it would form a quorum that lacks key 2.
    cluster.replace_disk(1, SimDisk::new());
    let first = cluster.start(1).await;
    let second = cluster.start(2).await;
    let stopped = timeout(Duration::from_secs(20), first.stopped()).await;
    let reason = stopped.expect("the node that lost its data stops").to_string();
    assert!(reason.contains("is a voter in its Region but has no data"), "{reason}");
    // Nodes 2 and 3 form a quorum that has both keys.
    let third = cluster.start(3).await;
    second.ready().await.unwrap();
    let state = second.read(ReadMode::Linearizable).await.unwrap();
    assert!(has_key(&state, 1) && has_key(&state, 2));
    drop(third);
}
