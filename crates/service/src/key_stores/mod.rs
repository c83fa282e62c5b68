//! A node's clients for the *backends* of custom key stores: CloudHSM clusters and external key store (XKS) proxies.
//!
//! `backend` calls them, `preflight` validates one before a store is created or updated, and `connection` connects and
//! disconnects stores in the background.

pub(crate) mod backend;
mod connection;
mod failure_log;
mod preflight;

use std::sync::Arc;
use std::time::Duration;

use keyrum_consensus::Group;
use keyrum_runtime::World;

use self::backend::{BackendClients, KeyStoreBackends};
use crate::Settings;
use crate::faults::FaultEffects;
use crate::log::LogClient;
use crate::secrets::Secrets;

/// Connects to the HSM clusters and XKS proxies that back custom key stores.
pub struct KeyStoreClients {
    group: Group,
    pub(crate) world: World,
    pub(crate) faults: Arc<FaultEffects>,
    pub(crate) secrets: Arc<Secrets>,
    pub(crate) log: Arc<LogClient>,
    backends: Arc<KeyStoreBackends>,
    hold_transient: Duration,
    backend_clients: BackendClients,
}

impl KeyStoreClients {
    pub(crate) fn new(group: &Group, world: &World, settings: &Settings, log: &Arc<LogClient>) -> Arc<Self> {
        Arc::new(Self {
            group: group.clone(),
            world: world.clone(),
            faults: log.faults.clone(),
            secrets: log.secrets.clone(),
            log: log.clone(),
            backends: settings.key_stores.clone(),
            hold_transient: settings.hold_transient,
            backend_clients: BackendClients::default(),
        })
    }
}
