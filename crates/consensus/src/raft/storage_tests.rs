//! Runs openraft's storage test suite against the real store, and tests the recovery from an interrupted installation
//! of a snapshot.

use std::collections::BTreeSet;
use std::path::Path;

use keyrum_runtime::Blocking;
use keyrum_state::State;
use keyrum_store::{LogRow, RealDisk, SimDisk, Store, StoreConfig};
use keyrum_types::Region;
use openraft::entry::RaftEntry as _;
use openraft::storage::RaftStateMachine as _;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::vote::RaftLeaderId as _;
use openraft::{StorageError, StorageHelper};

use crate::election::gate::ElectionGate;
use crate::raft::format;
use crate::raft::log_storage::LogStorage;
use crate::raft::types::{Entry, LeaderId, LogId, Runtime, SnapshotMeta, StoredMembership, TypeConfig};
use crate::recovery::quorum_loss::{force_single_member, read_group_info};
use crate::snapshot::SnapshotSource;
use crate::state_machine::StateMachine;

struct RealStore;

impl StoreBuilder<TypeConfig, LogStorage, StateMachine, tempfile::TempDir> for RealStore {
    async fn build(&self) -> Result<(tempfile::TempDir, LogStorage, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(RealDisk::shared(), dir.path(), StoreConfig::default()).unwrap();
        let region: Region = "us-east-1".parse().unwrap();
        let node = 1;
        let (machine, _) =
            StateMachine::open(&region, node, store.clone(), Blocking::Threads, keyrum_types::Switches::NONE).unwrap();
        Ok((dir, LogStorage::new(store, Blocking::Threads, ElectionGate::default()), machine))
    }
}

/// Catches a log, vote or state machine that breaks a rule openraft relies on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_store_passes_openrafts_storage_suite() {
    let seed = 1;
    Runtime::scope(seed, Suite::test_all(RealStore)).await.unwrap();
}

fn log_id(term: u64, index: u64) -> LogId {
    let node = 1;
    LogId::new(LeaderId::new(term, node).to_committed(), index)
}

fn open_machine(store: &Store) -> StateMachine {
    let (region, node) = ("us-east-1".parse().unwrap(), 1);
    StateMachine::open(&region, node, store.clone(), Blocking::Inline, keyrum_types::Switches::NONE).unwrap().0
}

/// Returns the store of a node that stopped after it had written a snapshot through entry 10, and before openraft purged
/// its log. That log ends at an uncommitted entry 1, which has a later leader than the snapshot.
async fn store_after_interrupted_installation() -> Store {
    let store = Store::open(SimDisk::new().shared(), Path::new("node"), StoreConfig::default()).unwrap();
    for id in [log_id(1, 0), log_id(5, 1)] {
        let row = LogRow { index: id.index, bytes: format::encode(&Entry::new_blank(id)).into() };
        store.append(vec![row], format::encode(&id), Box::new(Result::unwrap));
    }

    let meta = SnapshotMeta { last_log_id: Some(log_id(3, 10)), last_membership: StoredMembership::default() };
    let state = Box::new(State::new("us-east-1".parse().unwrap()));
    open_machine(&store).install_snapshot(&meta, SnapshotSource::Received(state)).await.unwrap();
    store
}

/// Catches a node that starts with a log that ends before its snapshot, and so votes as if it had later entries and
/// cannot append the next one.
#[tokio::test]
async fn a_log_that_ends_before_the_snapshot_is_reset() {
    let store = store_after_interrupted_installation().await;
    let mut machine = open_machine(&store);
    let mut log = LogStorage::new(store.clone(), Blocking::Inline, ElectionGate::default());
    let mut helper = StorageHelper::<TypeConfig, _, _>::new(&mut log, &mut machine).with_id(1);
    let seed = 1;
    Runtime::scope(seed, helper.get_initial_state()).await.unwrap();

    assert_eq!((store.log_range().purged, store.log_range().last), (Some(10), Some(10)));
    assert_eq!(store.last_id(), Some(format::encode(&log_id(3, 10))));
}

/// Catches `force-quorum` ranking a node by a log that its snapshot has replaced, or appending entries before that snapshot.
#[tokio::test]
async fn a_forced_quorum_follows_the_snapshot() {
    let store = store_after_interrupted_installation().await;
    let info = read_group_info(&store).unwrap();
    assert_eq!((info.last_log, info.last_log_leader), (Some(10), Some((3, 1))));

    force_single_member(&store, 1, "127.0.0.1:1", BTreeSet::new()).unwrap();
    assert_eq!(store.read_log(0, u64::MAX, usize::MAX).unwrap()[0].index, 11);
}
