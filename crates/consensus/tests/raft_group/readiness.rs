//! Tests of the readiness of a node whose clock is wrong or whose peer port is unreachable.

use std::sync::atomic::{AtomicI64, Ordering};

use keyrum_consensus::readiness::Cause;
use keyrum_types::{Clock, UnixMillis};

use super::*;

const TEN_MINUTES_MS: i64 = 600_000;

/// The correct clock plus an offset.
struct SkewedClock {
    correct: Arc<dyn Clock>,
    offset_ms: AtomicI64,
}

impl Clock for SkewedClock {
    fn now(&self) -> UnixMillis {
        let offset = self.offset_ms.load(Ordering::Relaxed);
        UnixMillis(self.correct.now().0.saturating_add_signed(offset))
    }
}

fn cause(group: &Group) -> Option<Cause> {
    group.not_ready().map(|why| why.cause)
}

/// Catches a node with a wrong clock that is ready, stays unready once corrected, or takes its peers down with it.
#[tokio::test(start_paused = true)]
async fn only_the_node_with_the_wrong_clock_is_not_ready() {
    let mut cluster = Cluster::with_nodes(3);
    let world = &mut cluster.hosts.get_mut(&3).unwrap().world;
    let clock = Arc::new(SkewedClock { correct: world.clock.clone(), offset_ms: AtomicI64::new(TEN_MINUTES_MS) });
    world.clock = clock.clone();

    let others = [cluster.start(1).await, cluster.start(2).await];
    let skewed = cluster.start(3).await;
    for (offset, expected) in
        [(TEN_MINUTES_MS, Some(Cause::Clock)), (5_000, None), (-TEN_MINUTES_MS, Some(Cause::Clock))]
    {
        clock.offset_ms.store(offset, Ordering::Relaxed);
        eventually("the skew is measured", async || {
            cause(&skewed) == expected
                && skewed.status().clock_skew_ms.abs_diff(offset) < 2000
                && others.iter().all(|group| cause(group).is_none())
        })
        .await;
    }
}

/// Catches a follower that counts as ready because it can connect to its leader, although the leader cannot reach it.
#[tokio::test(start_paused = true)]
async fn a_follower_needs_inbound_connections() {
    let cluster = Cluster::with_nodes(3);
    let mut groups = cluster.start_all().await;
    let follower = groups.remove((leader(&groups) + 1) % 3);
    let mut config = cluster.config(follower.node());
    follower.shutdown().await;
    drop(follower);
    // Restart the follower on another port, so that the leader cannot reach it.
    config.listen = "127.0.0.1:0".to_owned();
    let follower = cluster.start_with_domain_key(config, DOMAIN_KEY).await.unwrap();
    eventually("missing heartbeats are reported", async || {
        follower.not_ready().is_some_and(|why| why.reason.contains("no heartbeats"))
    })
    .await;
}

/// Catches an idle node that stays ready although a background write of its store has failed.
#[tokio::test(start_paused = true)]
async fn a_failed_background_write_stops_an_idle_node() {
    let cluster = Cluster::with_nodes(1);
    let group = cluster.start_all().await.remove(0);
    // The first write also confirms the clock, which takes another append.
    create_key(&group, 0).await.unwrap();
    // The next append is synced, but the sync of the store's mark, which follows within a second, fails.
    cluster.inject(1, Fault::SyncFails { after: 1 });
    create_key(&group, 1).await.unwrap();
    let stopped = timeout(Duration::from_secs(20), group.stopped()).await;
    stopped.expect("the node stops without another write");
}

/// Catches a node whose sync never returns but that stays ready, stays the leader, or does not recover with its disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extended_a_hung_disk_ends_readiness_and_leadership() {
    let cluster = Cluster::on_real_disks(3);
    let mut others = cluster.start_all().await;
    let hung = others.remove(leader(&others));
    cluster.inject(hung.node(), Fault::SlowDisk { by_ms: 300_000 });
    create_key(&hung, 1).await.unwrap();
    eventually("the disk is reported", async || cause(&hung) == Some(Cause::Disk)).await;
    assert!(!hung.status().can_acknowledge());
    eventually("only another node leads", async || {
        others.iter().any(Group::is_leader) && !hung.is_leader() && !hung.status().leads_quorum()
    })
    .await;
    create_key(&others[0], 2).await.unwrap();
    assert_eq!(cause(&hung), Some(Cause::Disk));

    cluster.hosts[&hung.node()].faults.clear(None);
    eventually("the node recovers", async || cause(&hung).is_none() && has_key(&hung.state(), 2)).await;
}

/// Catches a leader that stays ready on its last probe, and counts toward a quorum, while its threads are blocked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "the node needs a runtime that the test can block")]
async fn extended_a_node_whose_probe_has_stopped_is_not_ready() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let cluster = Arc::new(Cluster::on_real_disks(1));
    let starting = cluster.clone();
    let group = runtime.spawn(async move { starting.start_all().await.remove(0) }).await.unwrap();
    eventually("the node is ready", async || cause(&group).is_none()).await;

    // Block the node's only thread.
    let (release, released) = std::sync::mpsc::channel::<()>();
    runtime.spawn(async move { released.recv() });
    eventually("the evidence expires", async || cause(&group) == Some(Cause::Stalled)).await;
    assert!(!group.status().can_acknowledge() && !group.status().leads_quorum());

    drop(release);
    eventually("the node recovers", async || cause(&group).is_none()).await;
    runtime.shutdown_background();
}

/// Catches a node that stays ready although the measurements of its free space have stopped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extended_a_measurement_of_free_space_expires() {
    let cluster = Cluster::on_real_disks(1);
    let group = cluster.start_all().await.remove(0);
    group.report_free_space(Some(u64::MAX));
    eventually("the node is ready", async || cause(&group).is_none()).await;

    eventually("the measurement expires", async || cause(&group) == Some(Cause::Disk)).await;
    group.report_free_space(Some(u64::MAX));
    assert_eq!(cause(&group), None);
}
