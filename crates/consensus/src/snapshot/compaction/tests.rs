//! Tests of snapshots that overlap with a running build, or replace a damaged one.

use std::path::Path;
use std::pin::pin;

use keyrum_runtime::Blocking;
use keyrum_state::{Command, State, command};
use keyrum_store::{RealDisk, SimDisk, Store, StoreConfig};
use keyrum_types::Region;
use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine};
use tokio::time::timeout;

use super::*;
use crate::GroupConfig;
use crate::raft::types::{LogId, SnapshotMeta, Vote};
use crate::readiness::Cause;
use crate::snapshot::SnapshotSource;
use crate::state_machine::StateMachine;
use crate::test_node::{self, STORE_DIR, config, world};

const SNAPSHOT_EVERY: u64 = 10;
const TIMEOUT: Duration = Duration::from_secs(20);

fn region() -> Region {
    "us-east-1".parse().unwrap()
}

/// Starts the only node of a group, with a snapshot of all its entries.
async fn start() -> Group {
    start_on(&SimDisk::new()).await
}

async fn start_on(disk: &SimDisk) -> Group {
    let config = GroupConfig { snapshot_every: SNAPSHOT_EVERY, ..config(1) };
    let group = test_node::start_on(disk, &world(), config).await;
    group.ready().await.unwrap();

    group.snapshot().await.unwrap();
    let wait = group.inner.raft.wait(Some(TIMEOUT));
    wait.metrics(|metrics| metrics.snapshot.is_some(), "the metrics show a snapshot").await.unwrap();
    group
}

/// Applies `count` entries, and returns the index of the last one.
async fn write(group: &Group, count: u64) -> LogIndex {
    let mut index = 0;
    for _ in 0..count {
        index = group.propose(None, group.inner.world.clock.now(), Command::Tick(command::Tick)).await.unwrap().index;
    }
    index
}

/// Catches a requested snapshot that is lost, or returns an earlier state, because another one was being built.
#[tokio::test(start_paused = true)]
async fn a_snapshot_requested_during_a_build_is_taken() {
    let group = start().await;
    // Start a build that cannot finish while the test holds the writer's lock.
    let writer = group.inner.shared.snapshot_writer.lock().await;
    group.inner.raft.trigger().snapshot().await.unwrap();
    let index = write(&group, 1).await;
    let mut requested = pin!(group.snapshot());
    assert!(timeout(5 * TRIGGER_INTERVAL, &mut requested).await.is_err());

    drop(writer);
    timeout(TIMEOUT, requested).await.unwrap().unwrap();
    let latest = group.inner.store.latest_snapshot().unwrap().unwrap();
    assert_eq!(latest.index(), index);
}

/// Catches a node that takes no more snapshots after openraft has ignored one trigger.
#[tokio::test(start_paused = true)]
async fn a_snapshot_that_becomes_due_during_a_build_is_taken() {
    let group = start().await;
    // Start a build that cannot finish while the test holds the writer's lock.
    let writer = group.inner.shared.snapshot_writer.lock().await;
    group.inner.raft.trigger().snapshot().await.unwrap();
    let index = write(&group, 2 * SNAPSHOT_EVERY).await;

    drop(writer);
    let mut latest = group.inner.shared.snapshot_index.subscribe();
    let taken = latest.wait_for(|latest| *latest == index);
    timeout(TIMEOUT, taken).await.unwrap().unwrap();
}

/// Catches a build that overlaps an installation and deletes the same files, or that replaces its later snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_installed_snapshot_supersedes_a_build() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(RealDisk::shared(), directory.path(), StoreConfig::default()).unwrap();
    let (node, term, leader, installed_index) = (1, 1, 2, 50);
    let (mut machine, shared) =
        StateMachine::open(&region(), node, store, Blocking::Threads, keyrum_types::Switches::NONE).unwrap();
    let mut builder = machine.get_snapshot_builder().await;
    let meta = SnapshotMeta {
        last_log_id: Some(LogId::new(Vote::new(term, leader).leader_id, installed_index)),
        last_membership: Default::default(),
    };
    let received = SnapshotSource::Received(Box::new(State::new(region())));

    let (installed, built) = tokio::join!(
        biased;
        machine.install_snapshot(&meta, received),
        builder.build_snapshot(),
    );
    installed.unwrap();
    built.unwrap();

    assert_eq!(*shared.snapshot_index.borrow(), installed_index);
    let files = std::fs::read_dir(directory.path().join("snapshots")).unwrap();
    assert_eq!(files.count(), 1);
}

/// Catches a node that is ready without a snapshot, does not name the file, or replaces it only after another entry.
#[tokio::test(start_paused = true)]
async fn a_lost_snapshot_is_named_until_it_is_replaced() {
    let disk = SimDisk::new();
    let group = start_on(&disk).await;
    group.wait_for_quorum_contact().await;

    // The replacement cannot be written while the test holds the writer's lock.
    let writer = group.inner.shared.snapshot_writer.lock().await;
    assert!(disk.delete_files(Path::new(STORE_DIR), "snapshots"));
    group.check_files();
    let why = group.not_ready().unwrap();
    assert!(why.cause == Cause::Disk && why.reason.contains(".snap: deleted"), "{why:?}");

    drop(writer);
    let mut damage = group.inner.shared.snapshot_damage.watch();
    timeout(TIMEOUT, damage.wait_for(Option::is_none)).await.unwrap().unwrap();
    assert_eq!(group.not_ready(), None);
    assert!(group.inner.store.latest_snapshot().unwrap().is_some());
    group.shutdown().await;
}
