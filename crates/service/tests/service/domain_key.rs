//! Tests the rotation of the domain key while the service handles requests, on a one-node Region with an in-memory
//! disk.
//!
//! The domain key is the versioned root key that *seals* (encrypts) the Region's secrets. A new version is first
//! announced, and then becomes active, which retires the previous version.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyrum_consensus::{Group, ReadMode};
use keyrum_crypto::{DomainKeyStore, DomainKeyStoreError, DomainKeyring, DomainSecret, MemoryDomainKeyStore};
use keyrum_runtime::{Blocking, World, spawn};
use keyrum_service::{
    AuditTrace, CreateKeyInput, DomainKeyError, KeyInput, RequestContext, Service, ServiceError, Settings,
};
use keyrum_state::{Caller, Command, DomainKeyConfirmation, DomainKeyStage, KeyRef, Refusal, State, command};
use keyrum_types::{AccountId, Fingerprint};
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

use crate::one_node::one_node;

fn account() -> AccountId {
    "111122223333".parse().unwrap()
}

fn request() -> RequestContext {
    RequestContext {
        caller: Caller::root(&"us-east-1".parse().unwrap(), account()),
        based_on: Vec::new(),
        retry: None,
        mode: ReadMode::Linearizable,
        request_id: [1; 16],
        trace: AuditTrace::default(),
        dry_run: false,
        pinned_view: None,
    }
}

fn keyring() -> DomainKeyring {
    DomainKeyring::from_bytes(Zeroizing::new([5; 32]))
}

fn service(group: &Group, world: &World, domain_key_store: Arc<dyn DomainKeyStore>) -> Service {
    let settings = Settings { domain_keys: Some(domain_key_store), ..Settings::default() };
    Service::new(group.clone(), keyring(), world.clone(), settings)
}

async fn create_key(service: &Service) -> Result<KeyRef, ServiceError> {
    let created = service.create_key(&request(), CreateKeyInput::default()).await;
    let id = created?.key_id;
    let account = account();
    Ok(KeyRef { account, id })
}

/// Returns the domain key version under which a key's current material is sealed.
fn sealed_under(state: &State, key: KeyRef) -> Option<u32> {
    let material = state.key(key)?.current_material()?;
    material.sealed.domain_key_version()
}

async fn propose(group: &Group, world: &World, command: Command) {
    let done = group.propose(None, world.clock.now(), command).await;
    done.unwrap().outcome.unwrap();
}

/// Waits for up to 60 seconds until the state satisfies `done`.
async fn wait_until(group: &Group, done: impl Fn(&State) -> bool) {
    let wait = async {
        while !done(&group.state()) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    let settled = timeout(Duration::from_secs(60), wait).await;
    settled.expect("the domain key rotation reaches the expected state within 60 seconds");
}

/// Catches a request that fails because its domain key version was retired a moment earlier, or that is accepted with
/// material sealed under that version; a node without the active version that seals under another; a secret that is not
/// resealed; and one version number that is used for two secrets, one of which would be lost.
#[tokio::test(start_paused = true)]
async fn material_sealed_under_a_just_retired_version_is_resealed() {
    let mut world = World::real();
    world.blocking = Blocking::Inline;
    let group = one_node(&world).await;
    assert!(group.raise_feature_level().await);
    let domain_key_store = Arc::new(MemoryDomainKeyStore::from_keyring(&keyring()));
    let node = service(&group, &world, domain_key_store.clone());
    let first_key = create_key(&node).await.unwrap();
    assert_eq!(sealed_under(&group.state(), first_key), Some(1));

    // An announced version is not used for sealing yet, and it blocks a second rotation.
    assert_eq!(node.domain_key().rotate_domain_key().await.unwrap(), 2);
    let key_after_announcement = create_key(&node).await.unwrap();
    assert_eq!(sealed_under(&group.state(), key_after_announcement), Some(1));
    assert!(matches!(
        node.domain_key().rotate_domain_key().await,
        Err(DomainKeyError::RotationInProgress { version: 2 })
    ));
    // Activate version 2 in the log before the service has noticed it.
    // Requests that seal material must still succeed, and must use version 2.
    let fingerprint = domain_key_store.get(2).unwrap().unwrap().fingerprint();
    let confirm = Command::ConfirmDomainKey(command::ConfirmDomainKey {
        version: 2,
        fingerprint,
        node: 1,
        confirmation: DomainKeyConfirmation::Held,
    });
    propose(&group, &world, confirm).await;
    let activate = Command::ActivateDomainKey(command::ActivateDomainKey { version: 2, members: [1].into() });
    propose(&group, &world, activate).await;
    let key_after_activation = create_key(&node).await.unwrap();
    assert_eq!(sealed_under(&group.state(), key_after_activation), Some(2));
    let key_id = first_key.id.to_string();
    let rotated = node.rotate_key_on_demand(&request(), KeyInput { key_id }).await;
    rotated.unwrap();
    assert_eq!(sealed_under(&group.state(), first_key), Some(2));

    // A node that cannot obtain the active version cannot create keys.
    let key_count = group.state().total_keys();
    let other_node = service(&group, &world, Arc::new(MemoryDomainKeyStore::from_keyring(&keyring())));
    let rejected = create_key(&other_node).await;
    let retired = Refusal::DomainKeyRetired { version: 1, active_version: 2 };
    assert_eq!(rejected.unwrap_err().to_string(), retired.to_string());
    assert_eq!(group.state().total_keys(), key_count);
    // Neither can a node that has a different secret under that version number, even if it already seals under that
    // number.
    for active_version in [1, 2] {
        let conflicting_keyring = keyring();
        conflicting_keyring.add(2, DomainSecret::generate(&*world.entropy).into());
        assert!(conflicting_keyring.activate(active_version));
        let settings = Settings {
            domain_keys: Some(Arc::new(MemoryDomainKeyStore::from_keyring(&keyring()))),
            ..Settings::default()
        };
        let other_node = Service::new(group.clone(), conflicting_keyring, world.clone(), settings);
        let rejected = create_key(&other_node).await.unwrap_err();
        assert!(matches!(rejected, ServiceError::Refused(Refusal::DomainKeyRetired { .. })), "{rejected}");
        assert_eq!(group.state().total_keys(), key_count);
    }

    // The background task reseals the material that is still sealed under the retired version.
    let state = group.state();
    assert_eq!(
        state.count_sealed_under(1),
        2,
        "exactly the two material versions created before the activation should still be sealed under version 1"
    );
    drop(state);
    let task_service = node.clone();
    let domain_key_task = spawn(async move { task_service.domain_key().run_domain_key().await });
    wait_until(&group, |state| state.count_sealed_under(1) == 0).await;
    let status = node.domain_key().domain_key_status().await.unwrap();
    let stages: Vec<_> = status.versions.iter().map(|v| v.stage.name()).collect();
    assert_eq!((status.active_version, &stages[..]), (2, &["retired", "active"][..]));

    // The active version can be neither abandoned nor destroyed.
    assert_eq!(node.domain_key().rotate_domain_key().await.unwrap(), 3);
    wait_until(&group, |state| state.active_domain_key_version() == 3).await;
    let rejected = node.domain_key().abandon_domain_key(3).await.map_err(rejected_stage);
    assert_eq!(rejected, Err(Some(DomainKeyStage::Active)));
    let rejected = node.domain_key().destroy_domain_key(3).await.map_err(rejected_stage);
    assert_eq!(rejected, Err(Some(DomainKeyStage::Active)));
    domain_key_task.abort();
    group.shutdown().await;
}

/// Catches a rotation that activates the secret of an abandoned version, which a removed host may have, and a node that
/// overwrites a stored secret to make room for an announced one.
#[tokio::test(start_paused = true)]
async fn every_rotation_has_a_fresh_secret_and_overwrites_none() {
    let mut world = World::real();
    world.blocking = Blocking::Inline;
    let group = one_node(&world).await;
    assert!(group.raise_feature_level().await);
    let store = Arc::new(MemoryDomainKeyStore::from_keyring(&keyring()));
    let node = service(&group, &world, store.clone());

    for version in [2, 3] {
        assert_eq!(node.domain_key().rotate_domain_key().await.unwrap(), version);
        node.domain_key().abandon_domain_key(version).await.unwrap();
    }
    let abandoned = store.stored_versions().unwrap();
    assert_ne!(abandoned[&2], abandoned[&3]);

    // A node that has missed both rotations announces version 2 again.
    let unaware = service(&group, &world, Arc::new(MemoryDomainKeyStore::from_keyring(&keyring())));
    assert_eq!(unaware.domain_key().rotate_domain_key().await.unwrap(), 2);
    let task = spawn(async move { node.domain_key().run_domain_key().await });
    wait_until(&group, |state| state.active_domain_key_version() == 4).await;

    let mut stored = store.stored_versions().unwrap();
    let active = stored.remove(&4).unwrap();
    assert_eq!(stored, abandoned);
    assert!(!abandoned.values().any(|fingerprint| *fingerprint == active));
    task.abort();
    group.shutdown().await;
}

/// Returns the stage of the version that caused a rejection, or `None` if that version is only announced.
fn rejected_stage(error: DomainKeyError) -> Option<DomainKeyStage> {
    match error {
        DomainKeyError::Refused(Refusal::DomainKeyStage { stage, .. }) => {
            stage.filter(|stage| *stage != DomainKeyStage::Announced)
        }
        error => panic!("{error}"),
    }
}

/// A store in which another node takes each number just before this one does.
struct ContendedStore(MemoryDomainKeyStore);

impl DomainKeyStore for ContendedStore {
    fn get(&self, version: u32) -> Result<Option<DomainSecret>, DomainKeyStoreError> {
        self.0.get(version)
    }

    fn put(&self, version: u32, secret: &DomainSecret) -> Result<(), DomainKeyStoreError> {
        self.0.put(version, &DomainSecret::generate(&*World::real().entropy))?;
        self.0.put(version, secret)
    }

    fn remove(&self, version: u32) -> Result<(), DomainKeyStoreError> {
        self.0.remove(version)
    }

    fn stored_versions(&self) -> Result<BTreeMap<u32, Fingerprint>, DomainKeyStoreError> {
        self.0.stored_versions()
    }
}

/// Catches simultaneous rotations that each store a secret, or that report a healthy key file as faulty.
#[tokio::test(start_paused = true)]
async fn a_simultaneous_rotation_is_reported_as_in_progress() {
    let mut world = World::real();
    world.blocking = Blocking::Inline;
    let group = one_node(&world).await;
    assert!(group.raise_feature_level().await);

    let contended = service(&group, &world, Arc::new(ContendedStore(MemoryDomainKeyStore::from_keyring(&keyring()))));
    let outcome = contended.domain_key().rotate_domain_key().await;
    assert!(matches!(outcome, Err(DomainKeyError::RotationInProgress { version: 2 })), "{outcome:?}");

    let store = Arc::new(MemoryDomainKeyStore::from_keyring(&keyring()));
    let node = service(&group, &world, store.clone());
    let rotate = async || node.domain_key().rotate_domain_key().await;
    let outcomes = tokio::join!(rotate(), rotate());
    assert!(matches!(outcomes, (Ok(2), Err(DomainKeyError::RotationInProgress { version: 2 }))), "{outcomes:?}");
    assert_eq!(store.stored_versions().unwrap().len(), 2);
    group.shutdown().await;
}
