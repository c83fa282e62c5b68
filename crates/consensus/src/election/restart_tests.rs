//! Tests that a restarted node withholds its vote.

use std::time::Duration;

use keyrum_store::SimDisk;
use tokio::time::{Instant, sleep};

use crate::test_node::{config, start_on, world};

/// Catches a restarted node that votes while a leader's lease may still depend on it, a node that never votes again,
/// and a fresh node that delays the first election.
#[tokio::test(start_paused = true)]
async fn a_restarted_node_withholds_its_vote_until_leases_expire() {
    let world = world();
    let disk = SimDisk::new();
    let fresh = start_on(&disk, &world, config(1)).await;
    assert_eq!(fresh.inner.directory.gate.may_vote(), Ok(()));
    fresh.ready().await.unwrap();
    fresh.shutdown().await;
    drop(fresh);

    let before = Instant::now();
    let restarted = start_on(&disk, &world, config(1)).await;
    let deadline = Instant::now() + Duration::from_secs(10);
    while restarted.inner.directory.gate.may_vote().is_err() {
        assert!(Instant::now() < deadline, "the restarted node never became able to vote");
        sleep(Duration::from_millis(10)).await;
    }
    assert!(before.elapsed() > crate::Timing::default().lease());
    restarted.ready().await.unwrap();
    restarted.shutdown().await;
}
