//! Tests of the read index behind linearizable and lease reads, and of the *leadership check*, in which the leader
//! queries the voters for whether they still follow it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use keyrum_peers::ProcessDiskScheduler;
use keyrum_runtime::{Blocking, SimulatedDiskLatency, spawn};
use keyrum_state::{Caller, Command, command};
use keyrum_store::SimDisk;
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::GroupConfig;
use crate::raft::types::Vote;
use crate::rpc::handler::handle_query;
use crate::test_node::{config, start, start_on, world};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Waits until `condition` holds, and panics after 20 seconds.
async fn eventually(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "not within 20 s: {description}");
        sleep(Duration::from_millis(5)).await;
    }
}

/// Catches a node that confirms a leader after it has voted for or learned of a later one, and a deposed leader that
/// still confirms itself.
#[tokio::test(start_paused = true)]
async fn a_node_follows_one_leader() {
    let group = start(&world(), config(1)).await;
    group.ready().await.unwrap();
    let inner = &group.inner;
    group.read(ReadMode::Linearizable).await.unwrap();
    assert!(inner.index_by_quorum_check().await.is_some());
    let term = group.term();
    let follows = async |term, leader| {
        let response = handle_query(inner, Query::Follows(term, leader)).await;
        response == QueryResponse::Follows(true)
    };

    // The node confirms only its current leader, which is itself, and only in the current term.
    let (me, other_node) = (1, 2);
    assert!(follows(term, me).await);
    assert!(!follows(term, other_node).await);
    assert!(!follows(term - 1, me).await);

    // A follower may have applied every entry through the commit index that it was sent, so reads wait for that index.
    let sent_commit_index = inner.shared.view().index + 5;
    inner.directory.sent_commit_index.store(sent_commit_index, Ordering::SeqCst);
    assert_eq!(inner.index_by_quorum_check().await, Some(sent_commit_index));
    for mode in [ReadMode::Linearizable, ReadMode::Lease] {
        let read = timeout(Duration::from_millis(50), group.read(mode)).await;
        assert!(read.is_err(), "{mode:?}: the read completed before its read index was applied");
    }

    // Depose the node with a heartbeat from a later term. Disable elections first, because the only voter would elect
    // itself again.
    inner.raft.runtime_config().elect(false);
    let later_heartbeat = AppendEntriesRequest {
        vote: Vote::new_committed(term + 1, other_node),
        prev_log_id: None,
        leader_commit: None,
        entries: Vec::new(),
    };
    inner.raft.append_entries(later_heartbeat).await.unwrap().unwrap();
    assert!(!follows(term, me).await);
    assert!(follows(term + 1, other_node).await);
    assert_eq!(inner.index_by_quorum_check().await, None);
    group.shutdown().await;
}

/// Catches a read that is served with the index of a leader that lacks entries which this node has applied. Two
/// separate groups stand in for the diverged logs.
#[tokio::test(start_paused = true)]
async fn a_read_index_before_the_applied_entry_is_rejected() {
    let world = world();
    let start_alone = async |node| {
        let group = start(&world, config(node)).await;
        group.ready().await.unwrap();
        group
    };
    let (behind, ahead) = (start_alone(1).await, start_alone(2).await);
    while ahead.inner.shared.index() <= behind.inner.shared.index() + 5 {
        ahead.inner.raft.change_membership(BTreeSet::from([2]), true).await.unwrap();
    }

    let request_index = async |from: &Group, leader: &Group| {
        from.inner.directory.learn_addr(leader.node(), &leader.peer_addr().to_string());
        from.inner.request_read_index(leader.node(), Query::Index, TIMEOUT).await.unwrap()
    };
    assert!(request_index(&behind, &ahead).await.is_some());
    assert_eq!(request_index(&ahead, &behind).await, None);

    // The index is no reason to stop, because its sender may merely have been deposed.
    assert_eq!(ahead.inner.shutdown.stop_reason(), None);
}

/// Catches a linearizable read that waits until the followers have synced earlier entries.
#[tokio::test(start_paused = true)]
async fn reads_do_not_wait_for_disks() {
    let latency: &SimulatedDiskLatency = Box::leak(Box::default());
    let mut world = world();
    world.blocking = Blocking::Slowed(latency);

    let peers: BTreeMap<_, _> = (1..=3).map(|node| (node, config(node).listen)).collect();
    let mut groups = Vec::new();
    for node in peers.keys() {
        let disk = SimDisk::new().scheduled_by(ProcessDiskScheduler::new(latency));
        groups.push(start_on(&disk, &world, GroupConfig { peers: peers.clone(), ..config(*node) }).await);
    }

    for group in &groups {
        group.ready().await.unwrap();
        // Through this read, the leader learns that it has applied an entry of its own term.
        group.read(ReadMode::Linearizable).await.unwrap();
    }
    let leader = groups.iter().find(|group| group.is_leader()).unwrap();

    // Slow down every disk, and read while a write waits for its syncs.
    latency.ms.store(3000, Ordering::Relaxed);
    let before = leader.status().last_log;
    let proposer = leader.clone();
    let write = spawn(async move {
        let region = proposer.region().clone();
        let caller = Caller::root(&region, "000000000000".parse().unwrap());
        let now = proposer.inner.world.clock.now();
        proposer.propose(Some(caller), now, Command::Tick(command::Tick)).await
    });
    eventually("the write is in every log", || groups.iter().all(|group| group.status().last_log > before)).await;
    leader.read(ReadMode::Linearizable).await.unwrap();
    // A read that had waited for the disks would complete together with the write.
    sleep(Duration::from_millis(100)).await;
    assert!(!write.is_finished(), "the read waited for a disk");

    // Let the write finish. The leader then records the commit index that it sends.
    latency.ms.store(0, Ordering::Relaxed);
    let write_result = timeout(TIMEOUT, write).await.unwrap().unwrap().unwrap();
    let sent_commit_index = || leader.inner.directory.sent_commit_index.load(Ordering::SeqCst);
    eventually("the commit index is sent to a follower", || sent_commit_index() >= write_result.index).await;
    for group in &groups {
        group.shutdown().await;
    }
}

/// Catches a read that blocks its thread while entries are being applied, a read that is never woken afterwards, and a
/// read index below the index of the current view.
#[tokio::test(start_paused = true)]
async fn a_read_does_not_block_its_thread_while_entries_are_applied() {
    let group = start(&world(), config(1)).await;
    group.ready().await.unwrap();
    group.read(ReadMode::Linearizable).await.unwrap();
    assert!(group.inner.index_by_quorum_check().await.is_some());
    for mode in [ReadMode::Linearizable, ReadMode::Lease] {
        let shared = group.inner.shared.clone();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (locked_sender, locked) = std::sync::mpsc::channel();
        // Hold the state's lock on another thread, as the state machine does while it applies entries.
        let applying = std::thread::Builder::new().spawn(move || {
            let _guard = shared.lock_for_update();
            let _ = locked_sender.send(());
            // The test task sends the release. If the read blocks that task's thread, this wait times out.
            released.recv_timeout(TIMEOUT).is_ok()
        });
        locked.recv().unwrap();

        let mut read = std::pin::pin!(group.read(mode));
        let early = timeout(Duration::from_millis(50), &mut read).await;
        assert!(early.is_err(), "{mode:?}: the read completed while entries were being applied");
        release.send(()).unwrap();
        let released_in_time = applying.unwrap().join().unwrap();
        assert!(released_in_time, "{mode:?}: the read blocked its thread");

        // Wake the read, as the state machine does after each batch.
        let shared = &group.inner.shared;
        shared.visible_index.send_replace(shared.index());
        timeout(TIMEOUT, read).await.unwrap().unwrap();
    }

    let shared = &group.inner.shared;
    assert!(group.inner.index_by_quorum_check().await >= Some(shared.view().index));
    group.shutdown().await;
}
