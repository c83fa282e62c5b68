//! Nodes that disagree about the election timeout.

use keyrum_consensus::Timing;
use keyrum_peers::faults::{Direction, Fault, Faults, Order, With};

use super::*;

/// Catches a leader without a quorum whose pauses are too short for its last follower to vote for another node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quorum_of_slower_nodes_replaces_a_cut_off_leader() {
    let cluster = Cluster::new(5, 1000);
    let world = World::real();
    let faults = Faults::new(&region(), world.entropy.clone());
    let links = Links::mutual_tls(&cluster.certs(), CLUSTER, &region(), 5, world.clock.clone());
    let links = links.unwrap().for_domain_key(DomainKeyName {
        fingerprint: keyrum_types::Fingerprint(DOMAIN_KEY),
        file: "key".into(),
    });
    let config = GroupConfig {
        timing: Timing::new(None, Some(Duration::from_millis(200))).unwrap(),
        ..cluster.config(5)
    };
    let directory = cluster.folder.path().join("node-5");
    let store = Store::open(RealDisk::shared(), &directory, StoreConfig::default()).unwrap();
    let fast = Group::start(config, world, store, links.with_faults(faults.clone()));
    let fast = fast.await.unwrap();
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
    let order = Order {
        number: None,
        fault: cut,
        for_ms: None,
    };
    faults.put(order).unwrap();
    eventually("another node leads", async || {
        slow.iter().any(Group::is_leader)
    })
    .await;
    create_key(&slow[leader(&slow)], 1).await.unwrap();
}
