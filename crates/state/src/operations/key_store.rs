//! Implements custom key stores: CreateCustomKeyStore, UpdateCustomKeyStore, ConnectCustomKeyStore,
//! DisconnectCustomKeyStore, DeleteCustomKeyStore, CreateKey in a custom key store, and the internal commands
//! `FinishKeyStoreAttempt` and `FinishBackingKeyCleanup`. All of them require feature level [`Feature::KeyStores`].
//!
//! The state machine never contacts an HSM or an external key store proxy. A node makes the connection instead, and the
//! store stays in the Connecting state until that node reports the result in `FinishKeyStoreAttempt`. The command
//! includes an attempt number, so a late result of an earlier attempt cannot complete a newer one.
//!
//! A key's stored state does not depend on whether its store is connected. Instead, [`State::effective_state`] reports
//! the key as Unavailable while the store is not connected. Connecting a store therefore updates one row, even if the
//! store has a hundred thousand keys.
//!
//! Each KMS key in a custom key store has a *backing key* in the HSM or the external key manager. Three events track
//! the link between the two:
//!
//! 1. `BackingKeyLinked`: the KMS key was created and linked to its backing key.
//! 2. `BackingKeyCleanupQueued`: a KMS key in a CloudHSM key store is being deleted, and leaves its backing key behind
//!    in the HSM. The link goes on a *cleanup list*.
//! 3. `BackingKeyCleanupFinished`: a node has reported with `FinishBackingKeyCleanup` that it destroyed the backing key
//!    or failed to. The link is removed.
//!
//! Source: AWS KMS Developer Guide, "Key stores"; AWS KMS API Reference.

use std::sync::Arc;

use keyrum_types::planted::{self, Bug};
use keyrum_types::{
    AccountId, ConnectionError, KeySpec, KeyState, KeyStoreId, KeyStoreType, KeyUsage, Origin, SealedMaterial,
    XksProxyConnectivity,
};

use crate::authorization::access::Call;
use crate::command::UpdateVpcService;
use crate::command::{CreateKey, CreateKeyInStore};
use crate::data::key_store::VpcService;
use crate::data::key_store::{
    BackingKeyLink, KeyStore, KeyStoreBackend, KeyStoreChanges, KeyStoreConnection, KeyStoreRef, XksProxyBackend,
};
use crate::data::row::{Row, RowName};
use crate::operations::lifecycle;
use crate::{Event, Feature, Key, KeyRef, Outcome, Refusal, State};

/// The maximum number of custom key stores of an account in a Region, counting both types and all states.
/// Source: AWS KMS Developer Guide, "Resource quotas".
pub const KEY_STORES_MAX: u32 = 10;

/// The maximum number of HSM keys that one `FinishBackingKeyCleanup` command reports.
pub const BACKING_KEYS_MAX: usize = 256;

impl State {
    /// Returns a custom key store.
    pub fn key_store(&self, store: KeyStoreRef) -> Option<&Arc<KeyStore>> {
        self.key_store_table().store(store)
    }

    /// Returns an account's custom key stores in ID order, starting after `after`.
    pub fn key_stores_in_account(
        &self,
        account: AccountId,
        after: Option<KeyStoreId>,
    ) -> impl Iterator<Item = &Arc<KeyStore>> {
        self.key_store_table().in_account(account, after)
    }

    /// Returns the custom key stores of all accounts.
    pub fn key_stores_in_region(&self) -> impl Iterator<Item = &Arc<KeyStore>> {
        self.key_store_table().stores()
    }

    /// Returns the link from a key to its store and backing key, or `None` if the key is not in a custom key store.
    pub fn backing_key_link(&self, key: KeyRef) -> Option<&Arc<BackingKeyLink>> {
        self.key_store_table().key(key)
    }

    /// Returns the custom key store that holds a key.
    pub fn key_store_of(&self, key: KeyRef) -> Option<&Arc<KeyStore>> {
        let (account, id) = (key.account, self.backing_key_link(key)?.store);
        self.key_store(KeyStoreRef { account, id })
    }

    /// Returns the cleanup list: the deleted KMS keys whose HSM keys have not been destroyed yet.
    pub fn backing_keys_to_destroy(&self) -> impl Iterator<Item = (KeyRef, &Arc<BackingKeyLink>)> {
        self.key_store_table().awaiting_destruction()
    }

    /// Returns a key's state as callers see it. An Enabled or Disabled key is Unavailable while its custom key store is
    /// not connected.
    pub fn effective_state(&self, key: &Key) -> KeyState {
        let can_be_unavailable = matches!(key.state, KeyState::Enabled | KeyState::Disabled) && key.is_in_store();
        if can_be_unavailable
            && let Some(store) = self.key_store_of(key.reference())
            && store.connection != KeyStoreConnection::Connected
            && !(store.connection == KeyStoreConnection::Disconnecting && planted::is(Bug::LeavingStoreServes))
        {
            return KeyState::Unavailable;
        }
        key.state
    }
}

/// Authorizes the command, and returns the store `id` of the caller's account.
fn permit_store<'s>(call: &Call<'s>, id: KeyStoreId) -> Result<&'s Arc<KeyStore>, Refusal> {
    let _permit = call.permit_account()?;
    call.state.require(Feature::KeyStores)?;
    let store = KeyStoreRef { account: call.caller.account, id };
    let found = call.state.key_store(store);
    found.ok_or(Refusal::NoSuchKeyStore { store: id })
}

/// Decides CreateCustomKeyStore. The new store is disconnected.
pub(crate) fn create(call: Call<'_>, id: KeyStoreId, name: &str, backend: &KeyStoreBackend) -> Outcome {
    let _permit = call.permit_account()?;
    let (state, account) = (call.state, call.caller.account);
    state.require(Feature::KeyStores)?;
    let store = KeyStore {
        account,
        id,
        name: name.to_owned(),
        created: call.at,
        connection: KeyStoreConnection::Disconnected,
        attempt: 0,
        backend: backend.clone(),
    };
    if state.key_store(store.reference()).is_some() {
        return Err(Refusal::KeyStoreExists { store: id });
    }
    check_unique(state, &store)?;
    if state.key_stores_in_account(account, None).count() >= KEY_STORES_MAX as usize {
        return Err(Refusal::TooManyKeyStores { limit: KEY_STORES_MAX });
    }
    check_connectivity(&store)?;
    Ok(vec![Event::KeyStoreCreated { store }])
}

/// Checks that no other store of the account has the same name, CloudHSM cluster or proxy.
fn check_unique(state: &State, store: &KeyStore) -> Result<(), Refusal> {
    let others = || state.key_stores_in_account(store.account, None).filter(|other| other.id != store.id);
    if others().any(|other| other.name == store.name) {
        return Err(Refusal::KeyStoreNameInUse { name: store.name.clone() });
    }

    match &store.backend {
        KeyStoreBackend::Cluster(cluster) => {
            if others().any(|other| other.cluster_id() == Some(&cluster.id)) {
                Err(Refusal::ClusterInUse { cluster: cluster.id.clone() })
            } else {
                Ok(())
            }
        }
        KeyStoreBackend::Proxy(proxy) => {
            let proxies = others().filter_map(|other| match &other.backend {
                KeyStoreBackend::Proxy(proxy) => Some(proxy),
                KeyStoreBackend::Cluster(_) => None,
            });
            for other in proxies {
                check_distinct_proxies(proxy, other)?;
            }
            Ok(())
        }
    }
}

/// Checks that two stores do not share a proxy URI, a private endpoint or a VPC endpoint service.
fn check_distinct_proxies(proxy: &XksProxyBackend, other: &XksProxyBackend) -> Result<(), Refusal> {
    let is_private = |proxy: &XksProxyBackend| proxy.connectivity == XksProxyConnectivity::VpcEndpointService;
    // Host names are case-insensitive.
    if proxy.endpoint.eq_ignore_ascii_case(&other.endpoint) {
        if proxy.path == other.path {
            return Err(Refusal::ProxyUriInUse { uri: format!("{}{}", proxy.endpoint, proxy.path) });
        }
        if is_private(proxy) || is_private(other) {
            return Err(Refusal::ProxyEndpointInUse { endpoint: proxy.endpoint.clone() });
        }
    }
    match (&proxy.vpc_service, &other.vpc_service) {
        (Some(service), Some(other_service)) if service.name == other_service.name => {
            Err(Refusal::VpcServiceInUse { service: service.name.clone() })
        }
        _ => Ok(()),
    }
}

/// Checks that a proxy has a VPC endpoint service exactly if its connectivity option needs one.
fn check_connectivity(store: &KeyStore) -> Result<(), Refusal> {
    let KeyStoreBackend::Proxy(proxy) = &store.backend else {
        return Ok(());
    };
    let problem = match (proxy.connectivity, &proxy.vpc_service) {
        (XksProxyConnectivity::VpcEndpointService, None) => {
            "A proxy that is reached by a VPC endpoint service needs that service's name."
        }
        (XksProxyConnectivity::PublicEndpoint, Some(_)) => {
            "A proxy with a public endpoint has no VPC endpoint service."
        }
        _ => return Ok(()),
    };
    Err(Refusal::KeyStoreParameters { problem: problem.to_owned() })
}

/// Decides UpdateCustomKeyStore. A disconnected store accepts all changes, and a connected store only some. Source: AWS
/// KMS API Reference, UpdateCustomKeyStore.
pub(crate) fn update(call: Call<'_>, id: KeyStoreId, changes: &KeyStoreChanges) -> Outcome {
    let existing = permit_store(&call, id)?;
    let allowed = match existing.connection {
        KeyStoreConnection::Disconnected => true,
        KeyStoreConnection::Connected => !changes.need_disconnected_store(),
        KeyStoreConnection::Connecting | KeyStoreConnection::Failed(_) | KeyStoreConnection::Disconnecting => false,
    };
    if !allowed {
        return Err(wrong_state(existing));
    }
    let store = with_changes(existing, changes)?;
    check_unique(call.state, &store)?;
    check_connectivity(&store)?;
    Ok(if store == **existing { vec![] } else { vec![Event::KeyStoreUpdated { store }] })
}

/// Decides `UpdateVpcService`.
pub(crate) fn update_vpc_service(call: Call<'_>, command: &UpdateVpcService) -> Outcome {
    let existing = permit_store(&call, command.update.store)?;
    call.state.require(Feature::PartialVpcServiceUpdates)?;
    update(call, existing.id, &command.changes_to(existing))
}

impl UpdateVpcService {
    /// Returns the changes to `store`, with the VPC endpoint service completed from its current settings.
    pub fn changes_to(&self, store: &KeyStore) -> KeyStoreChanges {
        let changes = self.update.changes.clone();
        let current = match &store.backend {
            KeyStoreBackend::Proxy(proxy) => proxy.vpc_service.as_ref(),
            KeyStoreBackend::Cluster(_) => None,
        };
        let owner = self.owner.clone().or_else(|| current.map(|service| service.owner.clone()));
        let owner = owner.unwrap_or_else(|| store.account.to_string());

        let becomes_public = changes.connectivity == Some(XksProxyConnectivity::PublicEndpoint);
        let name = match (&self.name, current) {
            (Some(name), _) => name.clone(),
            (None, Some(service)) if service.owner != owner && !becomes_public => service.name.clone(),
            (None, _) => return changes,
        };
        KeyStoreChanges { vpc_service: Some(VpcService { name, owner }), ..changes }
    }
}

/// Returns the store with `changes` applied. Rejects changes that are meant for the other type of store.
fn with_changes(existing: &KeyStore, changes: &KeyStoreChanges) -> Result<KeyStore, Refusal> {
    let KeyStoreChanges { name, password, cluster, connectivity, endpoint, path, credential, vpc_service } =
        changes.clone();
    let mut store = KeyStore::clone(existing);
    store.name = name.unwrap_or(store.name);

    let has_cluster_settings = password.is_some() || cluster.is_some();
    let has_proxy_settings =
        connectivity.is_some() || endpoint.is_some() || path.is_some() || credential.is_some() || vpc_service.is_some();
    match &mut store.backend {
        KeyStoreBackend::Cluster(config) if !has_proxy_settings => {
            config.id = cluster.unwrap_or(std::mem::take(&mut config.id));
            if let Some(password) = password {
                config.password = password;
                config.next_password = None;
            }
        }
        KeyStoreBackend::Proxy(config) if !has_cluster_settings => {
            config.connectivity = connectivity.unwrap_or(config.connectivity);
            config.endpoint = endpoint.unwrap_or(std::mem::take(&mut config.endpoint));
            config.path = path.unwrap_or(std::mem::take(&mut config.path));
            if let Some((id, secret)) = credential {
                config.access_key_id = id;
                config.secret = secret;
            }
            match vpc_service {
                // An empty name removes the VPC endpoint service.
                Some(service) => {
                    config.vpc_service = (!service.name.is_empty()).then_some(service);
                }
                // Switching to a public endpoint implicitly removes the VPC endpoint service.
                None if connectivity == Some(XksProxyConnectivity::PublicEndpoint) => {
                    config.vpc_service = None;
                }
                None => {}
            }
        }
        KeyStoreBackend::Cluster(_) | KeyStoreBackend::Proxy(_) => {
            return Err(Refusal::KeyStoreParameters {
                problem: format!("Some of the parameters are not for a custom key store of type {}.", existing.kind()),
            });
        }
    }
    Ok(store)
}

/// Returns the error for an operation that the store's connection state does not allow.
fn wrong_state(store: &KeyStore) -> Refusal {
    Refusal::KeyStoreInState { store: store.id, state: store.connection.state() }
}

/// Returns the store with a new attempt to connect or disconnect, which a node must then complete.
fn with_new_attempt(store: &KeyStore, connection: KeyStoreConnection) -> KeyStore {
    KeyStore { connection, attempt: store.attempt + 1, ..store.clone() }
}

/// Decides ConnectCustomKeyStore.
///
/// `next_password` is the new password for a CloudHSM crypto user. If an earlier attempt left a next password, that one
/// is kept, because the HSM may already be using it.
pub(crate) fn connect(call: Call<'_>, id: KeyStoreId, next_password: Option<&SealedMaterial>) -> Outcome {
    let existing = permit_store(&call, id)?;
    match existing.connection {
        KeyStoreConnection::Connected | KeyStoreConnection::Connecting => Ok(vec![]),
        KeyStoreConnection::Failed(_) | KeyStoreConnection::Disconnecting => Err(wrong_state(existing)),
        KeyStoreConnection::Disconnected => {
            let mut store = with_new_attempt(existing, KeyStoreConnection::Connecting);
            if let KeyStoreBackend::Cluster(cluster) = &mut store.backend
                && cluster.next_password.is_none()
            {
                cluster.next_password = next_password.cloned();
            }
            Ok(vec![Event::KeyStoreConnectionChanged { store }])
        }
    }
}

/// Decides DisconnectCustomKeyStore. A node then closes the connection, and proposes `FinishKeyStoreAttempt`.
pub(crate) fn disconnect(call: Call<'_>, id: KeyStoreId) -> Outcome {
    let existing = permit_store(&call, id)?;
    match existing.connection {
        KeyStoreConnection::Disconnected | KeyStoreConnection::Disconnecting => Err(wrong_state(existing)),
        KeyStoreConnection::Connected | KeyStoreConnection::Connecting | KeyStoreConnection::Failed(_) => {
            let store = with_new_attempt(existing, KeyStoreConnection::Disconnecting);
            Ok(vec![Event::KeyStoreConnectionChanged { store }])
        }
    }
}

/// Decides DeleteCustomKeyStore. The store must be disconnected and have no keys, not even on the cleanup list.
pub(crate) fn delete(call: Call<'_>, id: KeyStoreId) -> Outcome {
    let existing = permit_store(&call, id)?;
    if existing.connection != KeyStoreConnection::Disconnected {
        return Err(wrong_state(existing));
    }
    if call.state.key_store_table().has_keys(existing.reference()) {
        return Err(Refusal::KeyStoreHasKeys { store: id });
    }
    Ok(vec![Event::KeyStoreDeleted { store: KeyStore::clone(existing) }])
}

/// Decides `FinishKeyStoreAttempt`, which reports the result of an attempt to connect or disconnect. The result of an
/// attempt that a newer one has superseded is ignored.
pub(crate) fn record_attempt_result(
    state: &State,
    store: KeyStoreRef,
    attempt: u64,
    failure: Option<ConnectionError>,
) -> Outcome {
    state.require(Feature::KeyStores)?;
    let Some(existing) = state.key_store(store) else {
        return Ok(vec![]);
    };
    let connection = match (existing.connection, failure) {
        _ if existing.attempt != attempt => return Ok(vec![]),
        (KeyStoreConnection::Connecting, None) => KeyStoreConnection::Connected,
        (KeyStoreConnection::Connecting, Some(error)) => KeyStoreConnection::Failed(error),
        (KeyStoreConnection::Disconnecting, _) => KeyStoreConnection::Disconnected,
        _ => return Ok(vec![]),
    };

    let mut store = KeyStore::clone(existing);
    store.connection = connection;
    // Connecting has changed the crypto user's password in the HSM.
    if let (KeyStoreConnection::Connected, KeyStoreBackend::Cluster(cluster)) = (connection, &mut store.backend)
        && let Some(next) = cluster.next_password.take()
    {
        cluster.password = next;
    }
    Ok(vec![Event::KeyStoreConnectionChanged { store }])
}

/// Decides CreateKey in a custom key store.
pub(crate) fn create_key(call: Call<'_>, new: &CreateKeyInStore) -> Outcome {
    let state = call.state;
    let account = call.caller.account;
    let CreateKeyInStore { key: key_id, origin, store: store_id, .. } = *new;

    let key = CreateKey {
        key: key_id,
        spec: KeySpec::SymmetricDefault,
        usage: KeyUsage::EncryptDecrypt,
        origin,
        description: new.description.clone(),
        policy: new.policy.clone(),
        bypass_lockout_check: new.bypass_lockout_check,
        tags: new.tags.clone(),
        material: Some(new.material.clone()),
    };
    let mut events = lifecycle::create(call, &key)?;

    state.require(Feature::KeyStores)?;
    let store = KeyStoreRef { account, id: store_id };
    let Some(store) = state.key_store(store) else {
        return Err(Refusal::NoSuchKeyStore { store: store_id });
    };

    // In an HSM, the backing key is named after the KMS key's ID.
    let backing_key_name = match (store.kind(), origin, new.external.as_deref()) {
        (KeyStoreType::Cloudhsm, Origin::AwsCloudhsm, None) => key_id.to_string(),
        (KeyStoreType::External, Origin::ExternalKeyStore, Some(external_key_id)) => external_key_id.to_owned(),
        (kind, _, _) => {
            return Err(Refusal::KeyStoreParameters {
                problem: format!("The key's origin does not fit a custom key store of type {kind}."),
            });
        }
    };

    if store.connection != KeyStoreConnection::Connected {
        return Err(wrong_state(store));
    }
    let existing_key = state.key_store_table().by_backing_name(store.reference(), &backing_key_name);
    if existing_key.is_some() {
        return Err(Refusal::ExternalKeyInUse { name: backing_key_name });
    }

    events.push(Event::BackingKeyLinked {
        key: KeyRef { account, id: key_id },
        stored: BackingKeyLink { store: store_id, name: backing_key_name, awaits_destruction: false },
        cluster: store.cluster_id().map(str::to_owned),
    });
    Ok(events)
}

/// Decides `FinishBackingKeyCleanup`, which removes HSM keys from the cleanup list. Each result is a deleted KMS key,
/// with whether its HSM key was destroyed.
pub(crate) fn finish_backing_key_cleanup(state: &State, results: &[(KeyRef, bool)]) -> Outcome {
    state.require(Feature::KeyStores)?;
    let event = |(key, destroyed): &(KeyRef, bool)| {
        let link = state.backing_key_link(*key).filter(|link| link.awaits_destruction)?;
        Some(Event::BackingKeyCleanupFinished {
            key: *key,
            store: link.store,
            cluster: state.key_store_of(*key)?.cluster_id()?.to_owned(),
            destroyed: *destroyed,
        })
    };
    Ok(results.iter().take(BACKING_KEYS_MAX).filter_map(event).collect())
}

/// Applies a custom key store event to the state.
pub(crate) fn evolve(state: &mut State, event: &Event) {
    match event {
        Event::KeyStoreCreated { store }
        | Event::KeyStoreUpdated { store }
        | Event::KeyStoreConnectionChanged { store } => {
            state.put(Row::KeyStore(Arc::new(store.clone())));
        }
        Event::KeyStoreDeleted { store } => state.remove(RowName::KeyStore(store.reference())),
        // Link a new KMS key to its backing key.
        Event::BackingKeyLinked { key, stored: link, .. } => {
            state.put(Row::BackingKeyLink { key: *key, stored: Arc::new(link.clone()) });
        }
        // Put the link on the cleanup list.
        Event::BackingKeyCleanupQueued { key } => {
            if let Some(link) = state.backing_key_link(*key) {
                let mut link = Arc::clone(link);
                Arc::make_mut(&mut link).awaits_destruction = true;
                state.put(Row::BackingKeyLink { key: *key, stored: link });
            }
        }
        // The cleanup has finished.
        Event::BackingKeyCleanupFinished { key, .. } => state.remove(RowName::BackingKeyLink(*key)),
        other => unreachable!("not a custom key store event: {other:?}"),
    }
}

/// Returns the event that adds the HSM key of a KMS key to the cleanup list, if it has one. It must precede
/// `KeyDeleted`.
pub(crate) fn schedule_backing_key_cleanup(state: &State, key: KeyRef) -> Option<Event> {
    let is_in_hsm = state.key_store_of(key)?.cluster_id().is_some();
    is_in_hsm.then_some(Event::BackingKeyCleanupQueued { key })
}

/// Removes the link from a deleted key to its backing key, unless the link is on the cleanup list. An external key
/// manager keeps its key, but an HSM key must be destroyed by a node.
pub(crate) fn remove_key_link(state: &mut State, key: KeyRef) {
    if state.backing_key_link(key).is_some_and(|link| !link.awaits_destruction) {
        state.remove(RowName::BackingKeyLink(key));
    }
}
