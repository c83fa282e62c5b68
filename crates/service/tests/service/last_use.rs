//! Tests the tracking of each key's last use, on a one-node Region with an in-memory disk. Tokio's clock is paused, so
//! time skips ahead whenever all tasks are idle.

use std::time::Duration;

use keyrum_consensus::ReadMode;
use keyrum_crypto::DomainKeyring;
use keyrum_runtime::{Blocking, World, spawn};
use keyrum_service::{
    AuditTrace, CreateKeyInput, DecryptInput, EncryptInput, EncryptionContext, GetKeyLastUsageOutput, KeyInput,
    RequestContext, Service, Settings,
};
use keyrum_state::Caller;
use keyrum_types::{CryptographicOperation, EncryptionAlgorithm};
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

use crate::one_node::one_node;

/// Returns a root user's request context, whose request ID repeats `byte`.
pub(crate) fn request(byte: u8) -> RequestContext {
    RequestContext {
        caller: Caller::root(&"us-east-1".parse().unwrap(), "111122223333".parse().unwrap()),
        based_on: Vec::new(),
        retry: None,
        mode: ReadMode::Linearizable,
        request_id: [byte; 16],
        trace: AuditTrace::default(),
        dry_run: false,
        pinned_view: None,
    }
}

async fn encrypt(service: &Service, key: &str, dry_run: bool) -> Option<Vec<u8>> {
    let input = EncryptInput {
        key_id: key.to_owned(),
        plaintext: Zeroizing::new(b"text".to_vec()),
        context: EncryptionContext::new(),
        algorithm: EncryptionAlgorithm::SymmetricDefault,
        grant_tokens: Vec::new(),
        dry_run,
    };
    let encrypted = service.encrypt(&request(1), input).await;
    encrypted.ok().map(|response| response.ciphertext)
}

async fn last_usage(service: &Service, key: &str) -> GetKeyLastUsageOutput {
    let input = KeyInput { key_id: key.to_owned() };
    service.get_key_last_usage(&request(9), input).await.unwrap()
}

/// Catches a key use that the node forgets or never commits, a log entry for every use, a log entry while no key is
/// used, and a dry run or failed request that counts as a use.
#[tokio::test(start_paused = true)]
async fn key_uses_are_committed_in_one_batch() {
    let mut world = World::real();
    world.blocking = Blocking::Inline;
    let group = one_node(&world).await;
    // Raise the feature level here, because the clock task would otherwise add that log entry later.
    assert!(group.raise_feature_level().await);
    let new_service = || {
        let keyring = DomainKeyring::from_bytes(Zeroizing::new([5; 32]));
        let settings = Settings { test_clock: true, ..Settings::default() };
        Service::new(group.clone(), keyring, world.clone(), settings)
    };
    let service = new_service();
    let ctx = request(0);
    let created = service.create_key(&ctx, CreateKeyInput::default()).await;
    let created = created.unwrap();
    let key = created.key_id.to_string();

    // A dry run is not a use.
    let dry_run = true;
    assert_eq!(encrypt(&service, &key, dry_run).await, None);
    let before_first_use = last_usage(&service, &key).await;
    assert_eq!(before_first_use.last, None);
    assert_eq!(before_first_use.created, created.created);

    // The last use is the last successful Decrypt (request 2), not the failed one after it (request 3).
    let dry_run = false;
    let ciphertext = encrypt(&service, &key, dry_run).await.unwrap();
    let input = |ciphertext| DecryptInput {
        ciphertext: Some(ciphertext),
        context: EncryptionContext::new(),
        key_id: None,
        algorithm: EncryptionAlgorithm::SymmetricDefault,
        grant_tokens: Vec::new(),
        recipient: None,
        dry_run: false,
        ignore_ciphertext: false,
    };
    for _ in 0..10 {
        let ctx = request(2);
        let decrypted = service.decrypt(&ctx, input(ciphertext.clone())).await;
        decrypted.unwrap();
    }
    let mut corrupted = ciphertext.clone();
    *corrupted.last_mut().unwrap() ^= 1;
    let rejected = service.decrypt(&request(3), input(corrupted)).await;
    assert!(rejected.is_err());
    let last = last_usage(&service, &key).await.last.unwrap();
    assert_eq!(last.operation, CryptographicOperation::Decrypt);
    assert_eq!(last.request, [2; 16]);

    // A new service on the same node has no uses in memory, so it knows only those in the log.
    let index_before_commit = *group.applied().borrow();
    assert_eq!(last_usage(&new_service(), &key).await.last, None);
    // The clock task commits the uses to the log.
    let task_service = service.clone();
    let clock_task = spawn(async move { task_service.scheduler().run_clock().await });
    let mut applied = group.applied();
    let committed = applied.wait_for(|index| *index > index_before_commit);
    let committed = timeout(Duration::from_secs(90), committed).await;
    committed.expect("the uses are committed within 90 seconds").unwrap();
    assert_eq!(last_usage(&new_service(), &key).await.last, Some(last));

    // One log entry covers all uses, and no more are written while no key is used.
    sleep(Duration::from_secs(600)).await;
    assert_eq!(*group.applied().borrow(), index_before_commit + 1);
    clock_task.abort();
    group.shutdown().await;
}
