//! Connects and disconnects custom key stores in the background, and checks their health.
//!
//! The leader performs the work of ConnectCustomKeyStore and DisconnectCustomKeyStore, and a new leader takes over
//! unfinished ones. Each such request starts a numbered *attempt*, so that a late result cannot affect a newer request.
//! Every node also opens its own connections to the stores that are connected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use keyrum_runtime::BoxFuture;
use keyrum_state::{
    BACKING_KEYS_MAX, Command, KeyRef, KeyStore, KeyStoreBackend, KeyStoreConnection, KeyStoreRef, command,
};
use keyrum_types::{ConnectionError, key_arn};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::backend::{BackendCall, BackendError};
use crate::faults::hold::HoldStart;
use crate::key_stores::KeyStoreClients;

/// How long to wait after a proposal failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How many times one attempt tries to connect after timeouts or network errors, before the store fails. AWS KMS takes
/// minutes to connect a store.
const CONNECT_TRIES_MAX: usize = 5;

/// The interval between health checks of a connected store. Source: External Key Store Proxy API Specification,
/// GetHealthStatus, which says every few minutes.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(300);

/// A background task that a node runs for custom key stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum StoreTask {
    /// Completes the connect or disconnect attempt with this number.
    CompleteAttempt(KeyStoreRef, u64),
    /// Checks the store's health, which also opens this node's connection.
    CheckHealth(KeyStoreRef),
    /// Destroys the HSM keys whose KMS keys were deleted.
    DestroyOrphanedKeys,
}

/// The next health check of a connected store.
struct NextCheck {
    /// The connection attempt that was checked last. After a newer one, the check is due immediately.
    attempt: u64,
    due: Instant,
}

impl KeyStoreClients {
    /// Connects, disconnects and monitors custom key stores, until this node stops.
    pub async fn run_key_stores(&self) {
        tokio::select! {
            _ = self.group.stopped() => {}
            () = self.manage_key_stores() => {}
        }
    }

    /// Starts each `StoreTask` that the state calls for, unless it is already running, and drops the clients of unused
    /// stores. Repeats whenever the state or the leader changes, a task ends, or a health check is due.
    async fn manage_key_stores(&self) {
        let group = &self.group;
        let mut applied = group.applied();
        let mut leader = group.leader();
        let mut running: FuturesUnordered<BoxFuture<'_, StoreTask>> = FuturesUnordered::new();
        let mut active_tasks = BTreeSet::new();
        let mut next_checks: BTreeMap<KeyStoreRef, NextCheck> = BTreeMap::new();

        loop {
            applied.borrow_and_update();
            leader.borrow_and_update();
            let (stores, has_orphaned_keys) = {
                let state = group.state();
                let stores: Vec<_> = state.key_stores_in_region().cloned().collect();
                (stores, state.backing_keys_to_destroy().next().is_some())
            };
            let now = Instant::now();
            let is_leader = group.is_leader();

            // Start the tasks that are due and not yet running.
            for store in &stores {
                let store_ref = store.reference();
                let task = match store.connection {
                    KeyStoreConnection::Connecting | KeyStoreConnection::Disconnecting if is_leader => {
                        StoreTask::CompleteAttempt(store_ref, store.attempt)
                    }
                    KeyStoreConnection::Connected => match next_checks.get(&store_ref) {
                        Some(check) if check.attempt == store.attempt && now < check.due => {
                            continue;
                        }
                        _ => StoreTask::CheckHealth(store_ref),
                    },
                    _ => continue,
                };
                if active_tasks.insert(task) {
                    let store = store.clone();
                    if matches!(task, StoreTask::CheckHealth(_)) {
                        let check = NextCheck { attempt: store.attempt, due: now + HEALTH_CHECK_INTERVAL };
                        next_checks.insert(store_ref, check);
                    }
                    running.push(Box::pin(self.run_store_task(task, store)));
                }
            }
            if is_leader && has_orphaned_keys && active_tasks.insert(StoreTask::DestroyOrphanedKeys) {
                running.push(Box::pin(async {
                    self.destroy_orphaned_keys().await;
                    StoreTask::DestroyOrphanedKeys
                }));
            }

            // Drop the clients and health checks of stores that are no longer in use.
            let is_used = |store: &KeyStore| {
                matches!(store.connection, KeyStoreConnection::Connected | KeyStoreConnection::Connecting)
            };
            let used: BTreeSet<_> =
                stores.iter().filter(|store| is_used(store)).map(|store| store.reference()).collect();
            self.backend_clients.retain(|store| used.contains(&store));
            next_checks.retain(|store, _| used.contains(store));
            // A check that is still overdue waits for its store or for the previous check, and not for a timer.
            let next_check = next_checks.values().map(|check| check.due).filter(|due| *due > now).min();
            drop(stores);

            // Wait for the next reason to repeat. This also drives the running tasks.
            let health_check_due = async {
                match next_check {
                    Some(at) => sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            let changed = tokio::select! {
                changed = applied.changed() => changed,
                changed = leader.changed() => changed,
                Some(done) = running.next() => {
                    active_tasks.remove(&done);
                    Ok(())
                }
                () = health_check_due => Ok(()),
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Runs a task for one store, and returns the task so that the caller can mark it as finished.
    /// `DestroyOrphanedKeys` is never passed here.
    async fn run_store_task(&self, task: StoreTask, store: Arc<KeyStore>) -> StoreTask {
        match task {
            StoreTask::CompleteAttempt(..) => self.complete_connection_attempt(&store).await,
            StoreTask::CheckHealth(_) | StoreTask::DestroyOrphanedKeys => {
                if let Err(failure) = self.check_backend(&store, "KmsHealthCheck").await {
                    tracing::warn!(store = %store.id, %failure, "the health check of a connected custom key store failed");
                }
            }
        }
        task
    }

    /// Completes a connect or disconnect attempt. For tests, the `hold_transient` setting and the `hold` fault keep the
    /// store CONNECTING or DISCONNECTING for longer.
    async fn complete_connection_attempt(&self, store: &KeyStore) {
        let started = HoldStart::now(&self.group.state());
        let mut failure = None;
        if store.connection == KeyStoreConnection::Connecting {
            for _ in 0..CONNECT_TRIES_MAX {
                failure = self.check_backend(store, "ConnectCustomKeyStore").await.err();
                // These errors may be temporary.
                let transient = [ConnectionError::XksProxyTimedOut, ConnectionError::NetworkErrors];
                if failure.is_none_or(|why| !transient.contains(&why)) {
                    break;
                }
            }
        }

        self.wait_for_hold_transient(started).await;
        self.faults.wait_until_hold_cleared().await;

        let command = Command::FinishKeyStoreAttempt(command::FinishKeyStoreAttempt {
            store: store.reference(),
            attempt: store.attempt,
            failure,
        });
        if let Err(error) = self.log.propose_as_region(command).await {
            tracing::debug!(store = %store.id, %error, "cannot write the connection state of a custom key store to \
                the Raft log");
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Waits until the time of the `hold_transient` setting has passed. Any log entry may advance the clock that far.
    async fn wait_for_hold_transient(&self, started: HoldStart) {
        let mut applied = self.group.applied();
        loop {
            applied.borrow_and_update();
            let remaining = started.remaining(self.hold_transient, &self.group.state());
            if remaining.is_zero() || !matches!(timeout(remaining, applied.changed()).await, Ok(Ok(()))) {
                return;
            }
        }
    }

    /// Checks the health of a store's backend. A connecting CloudHSM store first logs in and changes the password.
    async fn check_backend(&self, store: &KeyStore, operation: &str) -> Result<(), ConnectionError> {
        let mut request_id = [0; 16];
        self.world.entropy.fill(&mut request_id);
        let call_context = BackendCall::for_node(request_id, operation, store);

        let health_check = async {
            if let (KeyStoreBackend::Cluster(cluster), KeyStoreConnection::Connecting) =
                (&store.backend, store.connection)
            {
                self.log_in_and_rotate_password(store, cluster, &call_context)
                    .await
                    .inspect_err(|failure| self.log_failure(store, &call_context, failure))?;
            }
            self.store_health(store, &call_context).await
        };

        match health_check.await {
            Ok(health) if health.is_available() => Ok(()),
            Ok(_) => Err(match store.backend {
                KeyStoreBackend::Cluster(_) => ConnectionError::InsufficientCloudhsmHsms,
                KeyStoreBackend::Proxy(_) => ConnectionError::XksProxyNotReachable,
            }),
            Err(BackendError::Local(error)) => {
                tracing::warn!(store = %store.id, %error, "cannot send a request to a custom key store");
                Err(ConnectionError::InternalError)
            }
            Err(BackendError::Remote(error)) => Err(error.connection_error(store.kind())),
        }
    }

    /// Destroys the HSM keys whose KMS keys were deleted. A key that cannot be destroyed now is left in its cluster.
    async fn destroy_orphaned_keys(&self) {
        let orphaned: Vec<_> = {
            let state = self.group.state();
            let keys = state.backing_keys_to_destroy().take(BACKING_KEYS_MAX);
            keys.map(|(key, _)| (key, state.key_store_of(key).cloned())).collect()
        };

        // Each key leaves the queue, with a report of whether it was destroyed.
        let mut ended = Vec::new();
        for (key, store) in orphaned {
            let destroyed = match store {
                Some(store) if store.connection == KeyStoreConnection::Connected => {
                    self.destroy_hsm_key(&store, key).await
                }
                _ => false,
            };
            ended.push((key, destroyed));
        }

        let finish = Command::FinishBackingKeyCleanup(command::FinishBackingKeyCleanup { ended });
        if let Err(error) = self.log.propose_as_region(finish).await {
            tracing::debug!(%error, "cannot write the result of deleting keys from CloudHSM clusters to the Raft log");
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Destroys a deleted KMS key's HSM key, and returns whether that succeeded.
    async fn destroy_hsm_key(&self, store: &KeyStore, key: KeyRef) -> bool {
        let mut request_id = [0; 16];
        self.world.entropy.fill(&mut request_id);
        let call_context = BackendCall::for_node(request_id, "DeleteKey", store);
        let arn = &key_arn(self.group.region(), key.account, key.id);
        let call = call_context.metadata(Some(arn));
        let destroyed =
            self.call_backend(store, &call_context, |client| async move { client.destroy_key(arn, &call).await });
        destroyed.await.is_ok()
    }
}
