//! Tests of connections that stay open but deliver nothing, as after a partition.

use std::future::pending;
use std::io;

use keyrum_runtime::{BoxFuture, BoxStream, Listener, Network, spawn};
use tokio::io::{copy_bidirectional, duplex};
use tokio::sync::Notify;

use super::progress::failed_writes;
use super::*;

/// A host's network. Notifying `breaks` silences the connections that the host has opened so far. Each of them holds a
/// clone of `breaks` until both ends have closed it.
struct BreakableNetwork {
    network: Arc<dyn Network>,
    breaks: Arc<Notify>,
}

impl Network for BreakableNetwork {
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.network.listen(addr)
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        Box::pin(async move {
            let (mut peer, breaks) = (self.network.connect(addr).await?, self.breaks.clone());
            let (stream, mut relay) = duplex(64 << 10);
            spawn(async move {
                tokio::select! {
                    _ = copy_bidirectional(&mut relay, &mut peer) => {}
                    () = breaks.notified() => pending().await,
                }
            });
            Ok(Box::new(stream) as BoxStream)
        })
    }
}

/// Starts all nodes, and creates key 0. Also returns the `breaks` of each node's network.
async fn start_breakable(cluster: &mut Cluster) -> (Vec<Group>, Vec<Arc<Notify>>) {
    let breaks: Vec<Arc<Notify>> = cluster.peers.keys().map(|_| Arc::default()).collect();
    for (host, breaks) in cluster.hosts.values_mut().zip(&breaks) {
        host.world.network = Arc::new(BreakableNetwork { network: host.world.network.clone(), breaks: breaks.clone() });
    }
    let groups = cluster.start_all().await;
    create_key(&groups[0], 0).await.unwrap();
    (groups, breaks)
}

/// Starts three nodes, and breaks the connections that a follower has opened. Also returns that follower's position.
async fn group_with_broken_follower() -> (Cluster, Vec<Group>, usize) {
    let mut cluster = Cluster::with_nodes(3);
    let (groups, breaks) = start_breakable(&mut cluster).await;
    let follower = (leader(&groups) + 1) % 3;
    create_key(&groups[follower], 2).await.unwrap();

    breaks[follower].notify_waiters();
    sleep(Duration::from_millis(1)).await;
    (cluster, groups, follower)
}

/// Catches a write that waits until its timeout on a connection that another call has already found to be dead.
#[tokio::test(start_paused = true)]
async fn a_dead_connection_fails_its_other_calls() {
    let (_cluster, groups, follower) = group_with_broken_follower().await;
    let impatient = timeout(Duration::from_millis(1100), create_key(&groups[follower], 3));
    let patient = timeout(Duration::from_secs(2), create_key(&groups[follower], 4));

    let (_, created) = tokio::join!(impatient, patient);
    created.expect("the write is repeated on a new connection").unwrap();
}

/// Catches a forwarded change that waits on a broken connection until it times out, or until the next election repeats
/// it, possibly after the operator has undone it.
#[tokio::test(start_paused = true)]
async fn a_membership_change_is_repeated_on_a_new_connection() {
    let (_cluster, groups, follower) = group_with_broken_follower().await;
    let began = Instant::now();
    groups[follower].add_learner(ABSENT_NODE, addr_of(ABSENT_NODE), None).await.unwrap();
    assert!((1..10).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
}

/// Catches a timeout that grows while the follower's disk hangs, so that a broken connection is noticed late.
#[tokio::test(start_paused = true)]
async fn a_hung_disk_does_not_hide_a_broken_connection() {
    for hung_secs in [12, 25, 100, 200] {
        let mut cluster = Cluster::with_nodes(2);
        let (groups, breaks) = start_breakable(&mut cluster).await;
        let position = leader(&groups);
        let (leading, follower) = (&groups[position], groups[1 - position].node());
        let term = leading.status().term;

        let disk_latency = &cluster.hosts[&follower].disk_latency.ms;
        disk_latency.store(SimulatedDiskLatency::HUNG_MS, Ordering::Relaxed);
        let (stalled, ()) = tokio::join!(create_key(leading, 2), sleep(Duration::from_secs(hung_secs)));
        stalled.expect_err("the quorum needs the follower");

        breaks[position].notify_waiters();
        sleep(Duration::from_millis(1)).await;
        disk_latency.store(0, Ordering::Relaxed);

        let created = timeout(Duration::from_secs(4), create_key(leading, 3)).await;
        assert!(matches!(created, Ok(Ok(_))), "after {hung_secs} s: {created:?}");
        assert_eq!(leading.status().term, term, "after {hung_secs} s, an election has ended the append");
    }
}

/// Catches a leader that keeps abandoning appends to a follower whose disk hangs. The follower cannot close their
/// connections, and would run out of file descriptors.
#[tokio::test(start_paused = true)]
async fn connections_do_not_pile_up_at_a_hung_follower() {
    let (entry_bytes, interval) = (4000, Duration::from_millis(200));
    let mut cluster = Cluster::with_nodes(3);
    cluster.store.log_bytes_max = 65_536;
    let (groups, breaks) = start_breakable(&mut cluster).await;
    let position = leader(&groups);
    let (leading, hung) = (&groups[position], &groups[(position + 1) % 3]);

    let disk_latency = &cluster.hosts[&hung.node()].disk_latency.ms;
    disk_latency.store(SimulatedDiskLatency::HUNG_MS, Ordering::Relaxed);
    assert_eq!(failed_writes(leading, 150, interval, entry_bytes).await, 0);
    assert!(hung.snapshots_begun() > 0);

    // The connection for heartbeats is replaced again and again, so a count may miss it.
    let open_before = Arc::strong_count(&breaks[position]);
    assert_eq!(failed_writes(leading, 300, interval, entry_bytes).await, 0);
    let open_after = Arc::strong_count(&breaks[position]);
    assert!(open_after <= open_before + 1, "{open_before} connections have become {open_after}");

    disk_latency.store(0, Ordering::Relaxed);
    eventually("the follower catches up", async || hung.status().applied == leading.status().applied).await;
}
