//! Tests clusters in which each node listens on its own loopback IP address.
#![cfg(target_os = "linux")]

use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::{Cluster, ClusterSpec, wait};

/// Returns each node's IP address, and asserts that all listeners of a node share that address.
fn addresses(cluster: &Cluster) -> Vec<String> {
    let host = |url: &str| {
        let addr = url.trim_start_matches("http://");
        let (host, _) = addr.rsplit_once(':').unwrap();
        host.to_owned()
    };
    let nodes = cluster.ready().nodes();
    nodes
        .map(|node| {
            let [api, peer, admin] = [&node.api, &node.peer, &node.admin].map(|url| host(url));
            assert!(api == peer && peer == admin, "{node:?}");
            peer
        })
        .collect()
}

/// Catches nodes that ignore their configured addresses, nodes that cannot find each other after a restart with the
/// same or different addresses, and an added node that does not get its own address.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_keep_or_change_their_addresses() {
    let mut spec = ClusterSpec::one_region(3);
    spec.distinct_addresses = true;
    let mut cluster = Cluster::up(&spec).await;
    let distinct = ["127.0.1.1", "127.0.1.2", "127.0.1.3"];
    assert_eq!(addresses(&cluster), distinct);
    let client = |cluster: &Cluster| sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let created = client(&cluster).create_key().send().await.unwrap();
    let key = created.key_metadata().unwrap().key_id().to_owned();
    // A restart keeps the addresses.
    cluster.stop().await;
    cluster.start().await;
    assert_eq!(addresses(&cluster), distinct);
    let described = client(&cluster).describe_key().key_id(&key).send().await;
    described.unwrap();
    // Add a node, and move the configured nodes to one shared address. The added node keeps its own.
    let added = cluster.command(&["add", "us-east-1/4"]).await;
    assert!(added.status.success(), "{added:?}");
    cluster.stop().await;

    spec.distinct_addresses = false;
    cluster.set_spec(&spec);
    cluster.start().await;
    let expected = ["127.0.0.1", "127.0.0.1", "127.0.0.1", "127.0.1.4"];
    assert_eq!(addresses(&cluster), expected);
    let described = client(&cluster).describe_key().key_id(&key).send().await;
    described.unwrap();
    wait::until_true("agreement of four nodes", wait::LONG, async || cluster.wait_for_agreement().await.len() == 4)
        .await;
}
