//! Runs openraft's storage test suite against the real store.

use keyrum_runtime::Blocking;
use keyrum_store::{RealDisk, Store, StoreConfig};
use keyrum_types::Region;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

use crate::raft::log_storage::LogStorage;
use crate::raft::types::{Runtime, TypeConfig};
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
        Ok((dir, LogStorage::new(store, Blocking::Threads), machine))
    }
}

/// Catches a log, vote or state machine that breaks a rule openraft relies on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_store_passes_openrafts_storage_suite() {
    let seed = 1;
    Runtime::scope(seed, Suite::test_all(RealStore)).await.unwrap();
}
