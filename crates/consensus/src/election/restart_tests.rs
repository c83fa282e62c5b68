//! Tests that a restarted node withholds its vote.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use keyrum_peers::Links;
use keyrum_runtime::World;
use keyrum_store::{RealDisk, Store, StoreConfig};
use tokio::time::{Instant, sleep};

use crate::{Group, GroupConfig};

async fn start(dir: &Path) -> Group {
    let region: keyrum_types::Region = "us-east-1".parse().unwrap();
    let config = GroupConfig {
        cluster_id: "restart".to_owned(),
        region: region.clone(),
        node: 1,
        listen: "127.0.0.1:0".to_owned(),
        peers: BTreeMap::from([(1, "127.0.0.1:0".to_owned())]),
        remote_regions: BTreeMap::new(),
        bootstrap: true,
        snapshot_every: 1000,
        timing: Default::default(),
    };

    let store = Store::open(RealDisk::shared(), dir, StoreConfig::default()).unwrap();
    let links = Links::simulated("restart", &region, 1);
    Group::start(config, World::real(), store, links).await.unwrap()
}

/// Catches a restarted node that votes while a leader's lease may still depend on it, a node that never votes again,
/// and a fresh node that delays the first election.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_withholds_its_vote_until_leases_expire() {
    let dir = tempfile::tempdir().unwrap();
    let fresh = start(dir.path()).await;
    assert_eq!(fresh.inner.check_may_vote(), Ok(()));
    fresh.ready().await.unwrap();
    fresh.shutdown().await;
    drop(fresh);

    let before = Instant::now();
    let restarted = start(dir.path()).await;
    let deadline = Instant::now() + Duration::from_secs(10);
    while restarted.inner.check_may_vote().is_err() {
        assert!(Instant::now() < deadline, "the restarted node never became able to vote");
        sleep(Duration::from_millis(10)).await;
    }
    assert!(before.elapsed() > crate::Timing::default().lease());
    restarted.ready().await.unwrap();
    restarted.shutdown().await;
}
