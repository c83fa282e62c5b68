//! Tests the client against the mock HSM.

use std::time::Duration;

use keyrum_runtime::World;
use keyrum_types::KeyStoreType;
use keyrum_xks::{
    CallContext, CallError, Client, FaultyResponse, Hsm, MOCK_INITIAL_PASSWORD, MockFaults, MockKeyStore, ProxyError,
};

const KEY: &str = "arn:aws:kms:us-east-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab";

/// The number of consecutive wrong passwords after which the mock locks the user out.
const FAILED_LOGINS_MAX: usize = 5;

/// Returns a context with a long timeout, because the test machine may be busy.
fn call_context() -> CallContext<'static> {
    CallContext {
        timeout: Duration::from_secs(20),
        principal: Some("arn:aws:iam::111122223333:user/Alice"),
        key_arn: Some(KEY),
        ..CallContext::new("4112f4d6-db54-4af4-ae30-c55a22a8dfae", "Encrypt")
    }
}

fn rejection<T: std::fmt::Debug>(result: Result<T, CallError>) -> ProxyError {
    match result {
        Err(CallError::Rejected { error, .. }) => error,
        other => panic!("{other:?}"),
    }
}

/// Catches a key that is usable without a login, invisible to another node, or still usable after it is destroyed.
#[tokio::test]
async fn nodes_share_keys_and_each_logs_in() {
    let world = World::real();
    let dir = tempfile::tempdir().unwrap();
    // Two mocks share one directory, as two processes would.
    let [one, other] = [(); 2].map(|()| {
        let mock = MockKeyStore::open(&world, dir.path()).unwrap();
        Client::for_hsm(&world, Hsm::Mock(mock))
    });
    assert_eq!(rejection(one.create_key(KEY, &call_context()).await), ProxyError::NotLoggedIn);
    one.log_in(MOCK_INITIAL_PASSWORD, &call_context()).await.unwrap();
    one.change_password(MOCK_INITIAL_PASSWORD, "another1", &call_context()).await.unwrap();
    one.create_key(KEY, &call_context()).await.unwrap();
    let again = one.create_key(KEY, &call_context()).await;
    assert_eq!(rejection(again), ProxyError::InvalidState);
    let encrypted = one.encrypt(KEY, b"a", b"context", &call_context()).await.unwrap();

    // The other node can use the key only after its own login.
    let decrypted = other.decrypt(KEY, &encrypted, b"context", &call_context()).await;
    assert_eq!(rejection(decrypted), ProxyError::NotLoggedIn);
    other.log_in("another1", &call_context()).await.unwrap();
    let decrypted = other.decrypt(KEY, &encrypted, b"context", &call_context()).await;
    assert_eq!(decrypted.unwrap().as_slice(), b"a");
    let [a, b] = [one.random(32, &call_context()).await, other.random(32, &call_context()).await];
    assert_ne!(a.unwrap(), b.unwrap());
    other.destroy_key(KEY, &call_context()).await.unwrap();
    let after_destroy = one.decrypt(KEY, &encrypted, b"context", &call_context()).await;
    assert_eq!(rejection(after_destroy), ProxyError::KeyNotFound);
    other.log_out();
    assert_eq!(rejection(other.random(1, &call_context()).await), ProxyError::NotLoggedIn);
}

/// Catches unlimited password guessing, and a user that cannot be unlocked.
#[tokio::test]
async fn wrong_passwords_lock_the_user_out() {
    let world = World::real();
    let mock = MockKeyStore::in_memory(&world);
    let client = Client::for_hsm(&world, Hsm::Mock(mock.clone()));
    for _ in 0..FAILED_LOGINS_MAX {
        let failed = client.log_in("wrong", &call_context()).await;
        assert_eq!(rejection(failed), ProxyError::IncorrectPassword);
    }
    let with_correct_password = client.log_in(MOCK_INITIAL_PASSWORD, &call_context()).await;
    assert_eq!(rejection(with_correct_password), ProxyError::UserLockedOut);
    // `unlock_user` returns whether the user was locked out.
    assert!(mock.unlock_user().unwrap());
    assert!(!mock.unlock_user().unwrap());
    client.log_in(MOCK_INITIAL_PASSWORD, &call_context()).await.unwrap();
}

/// Catches a client that does not log in again after a broken connection, and a stale password that is retried until
/// the user is locked out.
#[tokio::test]
async fn a_login_outlives_the_connection() {
    let world = World::real();
    let mock = MockKeyStore::in_memory(&world);
    let client = Client::for_hsm(&world, Hsm::Mock(mock.clone()));
    let other = Client::for_hsm(&world, Hsm::Mock(mock.clone()));
    client.log_in(MOCK_INITIAL_PASSWORD, &call_context()).await.unwrap();
    client.change_password(MOCK_INITIAL_PASSWORD, "another1", &call_context()).await.unwrap();
    client.create_key(KEY, &call_context()).await.unwrap();
    let hang_up = MockFaults { hangs_up: true, ..MockFaults::default() };
    let break_connection = async || {
        mock.set_faults(&hang_up).unwrap();
        let broken = client.encrypt(KEY, b"a", b"", &call_context()).await.unwrap_err();
        assert_eq!(broken.connection_error(KeyStoreType::Cloudhsm).name(), "NETWORK_ERRORS");
        mock.set_faults(&MockFaults::default()).unwrap();
    };
    // After a broken connection, the client logs in again automatically.
    break_connection().await;
    client.encrypt(KEY, b"a", b"", &call_context()).await.unwrap();

    // A password change by another client does not end the existing login.
    other.log_in("another1", &call_context()).await.unwrap();
    other.change_password("another1", "another2", &call_context()).await.unwrap();
    client.encrypt(KEY, b"a", b"", &call_context()).await.unwrap();
    // The next automatic login fails. If every request retried it, the user would be locked out.
    break_connection().await;
    for _ in 0..=FAILED_LOGINS_MAX {
        let stale = client.encrypt(KEY, b"a", b"", &call_context()).await;
        assert_eq!(rejection(stale), ProxyError::NotLoggedIn);
    }
    client.log_in("another2", &call_context()).await.unwrap();
    client.encrypt(KEY, b"a", b"", &call_context()).await.unwrap();
}

/// Catches a manually written `faults.json`, or an error in it, that is silently ignored.
#[tokio::test]
async fn faults_are_read_from_their_file() {
    let world = World::real();
    let dir = tempfile::tempdir().unwrap();
    let mock = MockKeyStore::open(&world, dir.path()).unwrap();
    let client = Client::for_hsm(&world, Hsm::Mock(mock.clone()));
    let file = dir.path().join("faults.json");
    std::fs::write(&file, r#"{"answer": "HsmUserLockedOut"}"#).unwrap();
    let locked = client.log_in(MOCK_INITIAL_PASSWORD, &call_context()).await.unwrap_err();
    assert_eq!(locked.connection_error(KeyStoreType::Cloudhsm).name(), "USER_LOCKED_OUT");
    let expected = FaultyResponse::Error(ProxyError::UserLockedOut);
    assert_eq!(mock.faults().unwrap().faulty_response, Some(expected));
    // A misspelled field makes requests fail with an error that names it.
    std::fs::write(&file, r#"{"anwser": "garbage"}"#).unwrap();
    let failed = client.health(&call_context()).await.unwrap_err();
    assert!(failed.to_string().contains("anwser"), "{failed}");
    mock.set_faults(&MockFaults::default()).unwrap();
    client.log_in(MOCK_INITIAL_PASSWORD, &call_context()).await.unwrap();
}

/// Catches stores that invalidate each other's passwords, also when they rotate at the same moment.
#[tokio::test(flavor = "multi_thread")]
async fn each_store_rotates_its_own_password() {
    let (world, directory) = (World::real(), tempfile::tempdir().unwrap());
    let stores = ["a", "b", "c", "d"].map(|store| {
        let mock = MockKeyStore::open(&world, directory.path()).unwrap();
        let client = Client::for_hsm(&world, Hsm::Mock(mock));
        keyrum_runtime::spawn(async move {
            let mut password = MOCK_INITIAL_PASSWORD.to_owned();
            for round in ["a", "b", "c"] {
                let next = [store, round].concat().repeat(16);
                client.log_in(&password, &call_context()).await.unwrap();
                client.change_password(&password, &next, &call_context()).await.unwrap();
                password = next;
            }
            (client, password)
        })
    });
    let mut rotated = Vec::new();
    for store in stores {
        rotated.push(store.await.unwrap());
    }
    for (client, password) in rotated {
        client.log_in(&password, &call_context()).await.unwrap();
        // This was store `a`'s password in its first round.
        let replaced = client.log_in(&"a".repeat(32), &call_context()).await;
        assert_eq!(rejection(replaced), ProxyError::IncorrectPassword);
    }
}

/// Catches a stale password that is sent with every request until the user is locked.
#[tokio::test]
async fn a_rejected_password_is_not_sent_again() {
    let world = World::real();
    let client = Client::for_hsm(&world, Hsm::Mock(MockKeyStore::in_memory(&world)));
    for _ in 0..2 * FAILED_LOGINS_MAX {
        let stale = client.ensure_logged_in("stale", &call_context()).await;
        assert_eq!(rejection(stale), ProxyError::IncorrectPassword);
    }
    client.ensure_logged_in(MOCK_INITIAL_PASSWORD, &call_context()).await.unwrap();
    client.random(1, &call_context()).await.unwrap();
}
