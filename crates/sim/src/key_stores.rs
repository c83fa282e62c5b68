//! The backends of a simulated cluster's custom key stores: a mock external key store (XKS) proxy and a mock HSM.
//!
//! The mocks exist only in runs whose clients use custom key stores. They run in the simulator's process, without TLS,
//! and draw their random numbers from the run's random seed. Clock faults do not affect the mocks, so the proxy rejects
//! the requests of a node whose clock is skewed.
//!
//! A fault that is injected into a mock, such as an outage, affects only requests that use a custom key store.

use keyrum_control::faults::MockStore;
use keyrum_lab::formatting::list;
use keyrum_runtime::World;
use keyrum_service::{HsmClusterConfig, KeyStoreBackends};
use keyrum_xks::{Hsm, KeyStoreFault, MOCK_CLUSTER_ID, MOCK_PRIVATE_PROXY_HOST, MOCK_PROXY_HOST, MockKeyStore};

/// The mock proxy and the mock HSM. Clones share them.
#[derive(Clone)]
pub(crate) struct MockKeyStores {
    proxy: MockKeyStore,
    hsm: MockKeyStore,
}

impl MockKeyStores {
    /// Creates both mocks in memory, and gives the proxy its default credential and keys. `world` supplies their clock
    /// and random numbers.
    pub(crate) fn new(world: &World) -> Self {
        let proxy = MockKeyStore::in_memory(world);
        let hsm = MockKeyStore::in_memory(world);
        proxy
            .use_default_credential()
            .and_then(|()| proxy.create_default_keys())
            .expect("an in-memory mock has no file writes that could fail");
        Self { proxy, hsm }
    }

    /// Returns the configuration through which nodes reach the mocks.
    pub(crate) fn backends(&self) -> KeyStoreBackends {
        let cluster = HsmClusterConfig { hsm: Hsm::Mock(self.hsm.clone()), trust_anchor: None };
        KeyStoreBackends {
            simulated: [MOCK_PROXY_HOST, MOCK_PRIVATE_PROXY_HOST]
                .map(|host| (host.to_owned(), self.proxy.clone()))
                .into(),
            clusters: [(MOCK_CLUSTER_ID.to_owned(), cluster)].into(),
            ..KeyStoreBackends::default()
        }
    }

    /// Injects a fault into each mock to which it applies. `only` can limit that to one mock. `fault_number` is the
    /// fault's index in the run's list of faults, and identifies the fault to `clear`. Fails if the fault must change
    /// an external key that does not exist.
    pub(crate) fn inject(
        &self,
        fault_number: usize,
        fault: &KeyStoreFault,
        only: Option<MockStore>,
    ) -> Result<(), String> {
        for (mock, store) in [(&self.proxy, MockStore::Proxy), (&self.hsm, MockStore::Hsm)] {
            let is_hsm = store == MockStore::Hsm;
            if fault.applies_to(is_hsm) && only.is_none_or(|only| only == store) {
                // The fault lasts until the run calls `clear`.
                let duration = None;
                mock.inject_fault(fault_number as u64, fault, duration).map_err(|error| {
                    let keys = list(mock.keys().unwrap_or_default());
                    format!("the mock key store rejects the fault ({error}); name one of its external keys: {keys}")
                })?;
            }
        }
        Ok(())
    }

    /// Clears a fault, and returns the number of requests that it affected.
    pub(crate) fn clear(&self, fault_number: usize) -> u64 {
        let clear = |mock: &MockKeyStore| {
            mock.clear_faults(Some(fault_number as u64))
                .expect("an in-memory mock has no file operations that could fail")
        };
        let cleared = [&self.proxy, &self.hsm].map(clear);
        cleared.iter().flatten().map(|fault| fault.affected_requests).sum()
    }
}
