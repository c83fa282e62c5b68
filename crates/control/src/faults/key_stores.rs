//! Injects and clears faults in the mock XKS proxy and the mock HSM.
//!
//! These faults are files in the data directory. No node is involved in injecting them, and they affect all nodes
//! equally.

use std::io;
use std::path::Path;
use std::time::Duration;

use keyrum_node::key_stores::MockKeyStores;
use keyrum_peers::faults::FaultCount;
use keyrum_runtime::World;
use keyrum_types::UnixMillis;
use keyrum_xks::{ActiveKeyStoreFault, KeyStoreFault, MockKeyStore};
use serde::{Deserialize, Serialize};

use super::error::FaultError;
use crate::discovery::RunningCluster;

/// One of the mock key stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MockStore {
    /// The mock XKS proxy.
    Proxy,
    /// The mock HSM.
    Hsm,
}

impl MockStore {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Proxy => "key store proxy",
            Self::Hsm => "key store HSM",
        }
    }
}

/// A cluster's mock key stores, if it has any.
pub struct MockStores {
    mocks: Vec<(MockStore, MockKeyStore)>,
    now: UnixMillis,
}

/// An active fault of a mock key store.
pub struct StoreFault {
    pub(super) store: MockStore,
    active: ActiveKeyStoreFault,
    now: UnixMillis,
}

impl MockStores {
    pub(super) fn find(world: &World, cluster: &RunningCluster) -> Result<Self, FaultError> {
        // Nodes that were started individually with `keyrum node` do not run the mocks, even if an earlier `cluster up`
        // left the mocks' files.
        if cluster.is_standalone() {
            return Ok(Self { mocks: Vec::new(), now: world.clock.now() });
        }
        Self::in_directory(world, cluster.directory())
    }

    pub(crate) fn in_directory(world: &World, data_dir: &Path) -> Result<Self, FaultError> {
        let found = MockKeyStores::find(world, data_dir)?;
        // `MockKeyStores::find` returns the mocks in this order.
        let mocks = [MockStore::Proxy, MockStore::Hsm].into_iter();
        Ok(Self { mocks: mocks.zip(found.into_iter().flatten()).collect(), now: world.clock.now() })
    }

    /// Injects a fault into each store to which it applies, and returns those stores. `only` restricts it to one store.
    /// `number` identifies the fault for [`clear`](Self::clear), and `for_ms` limits its duration.
    pub fn inject(
        &self,
        number: u64,
        fault: &KeyStoreFault,
        only: Option<MockStore>,
        for_ms: Option<u64>,
    ) -> Result<Vec<MockStore>, FaultError> {
        if self.mocks.is_empty() {
            return Err(FaultError::NoMockStores);
        }

        let mut affected = Vec::new();
        for (store, mock) in &self.mocks {
            // An earlier fault with this number may have been in another store.
            mock.reset_count(number)?;

            let is_hsm = *store == MockStore::Hsm;
            let is_selected = only.is_none_or(|only| only == *store);
            if fault.applies_to(is_hsm) && is_selected {
                let duration = for_ms.map(Duration::from_millis);
                if let Err(error) = mock.inject_fault(number, fault, duration) {
                    // Roll back the injection into the other store.
                    self.clear(Some(number))?;
                    return Err(error.into());
                }
                affected.push(*store);
            }
        }

        if affected.is_empty() {
            Err(FaultError::Invalid(
                "this fault does not apply to the selected key store: only the mock HSM can lock out its crypto \
                 user, and only the mock XKS proxy can rotate keys"
                    .to_owned(),
            ))
        } else {
            Ok(affected)
        }
    }

    /// Returns whether a store has a key with this name, or cannot list its keys.
    pub(super) fn may_have(&self, key: &str) -> bool {
        let mut lists = self.mocks.iter().map(|(_, mock)| mock.keys().ok());
        lists.any(|keys| keys.is_none_or(|keys| keys.iter().any(|name| name == key)))
    }

    pub(super) fn active(&self) -> Result<Vec<StoreFault>, FaultError> {
        self.collect_faults(MockKeyStore::active_faults)
    }

    /// Returns the count of the last fault with this number, even if it has ended.
    pub(crate) fn count(&self, number: u64) -> Result<FaultCount, FaultError> {
        let is_active = self.active()?.iter().any(|fault| fault.number() == number);
        let mut effects = 0;
        for (_, mock) in &self.mocks {
            effects += mock.affected_requests(number)?;
        }
        Ok(FaultCount { number, effects, is_active })
    }

    /// Clears one fault, or all faults for `None`, and returns the cleared faults.
    pub fn clear(&self, number: Option<u64>) -> Result<Vec<StoreFault>, FaultError> {
        self.collect_faults(|mock| mock.clear_faults(number))
    }

    fn collect_faults(
        &self,
        faults_of: impl Fn(&MockKeyStore) -> io::Result<Vec<ActiveKeyStoreFault>>,
    ) -> Result<Vec<StoreFault>, FaultError> {
        let mut all = Vec::new();
        for (store, mock) in &self.mocks {
            let (store, now) = (*store, self.now);
            let found = faults_of(mock)?.into_iter();
            all.extend(found.map(|active| StoreFault { store, active, now }));
        }
        Ok(all)
    }
}

impl StoreFault {
    /// Returns how many calls the fault has affected.
    pub fn calls(&self) -> u64 {
        self.active.affected_requests
    }

    pub(super) fn number(&self) -> u64 {
        self.active.number
    }

    pub(super) fn kind(&self) -> &KeyStoreFault {
        &self.active.fault
    }

    /// Returns the time since the fault was injected, in milliseconds.
    pub(super) fn since_ms(&self) -> u64 {
        self.now.0.saturating_sub(self.active.since.0)
    }

    /// Returns the time until the fault expires, in milliseconds, or `None` if it has no time limit.
    pub(super) fn left_ms(&self) -> Option<u64> {
        Some(self.active.until?.0.saturating_sub(self.now.0))
    }
}
