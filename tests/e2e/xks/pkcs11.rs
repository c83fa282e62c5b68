//! Tests the HSM client with a PKCS#11 module, which the client loads in a child process.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::{fs, time::Duration};

use keyrum_runtime::{World, spawn};
use keyrum_tests::{SoftHsm, keyrum, wait};
use keyrum_types::{ConnectionError, KeyStoreType};
use keyrum_xks::{CallError, Client, Hsm, MOCK_INITIAL_PASSWORD, MockKeyStore, ProxyError};
use rustix::process::{Pid, Signal, kill_process};

use crate::xks::{KEY_ARN, call_context};

const PASSWORD: &str = "kmsPswd1";

/// A SoftHSM token, and a client for it.
struct HsmFixture {
    hsm: SoftHsm,
    client: Client,
}

impl HsmFixture {
    /// Creates the token and its client. Returns `None` if SoftHSM is not installed.
    fn new() -> Option<Self> {
        let hsm = SoftHsm::new(PASSWORD)?;
        // The wrapper script points SoftHSM to its configuration, and writes the module's process ID to a file for the
        // test.
        let dir = hsm.dir().display();
        let program = hsm.dir().join("keyrum");
        let (variable, file) = hsm.env();
        let script = format!(
            "#!/bin/sh\necho $$ > {dir}/pid.new && mv {dir}/pid.new {dir}/pid\n\
             {variable}={file} exec {} \"$@\"\n",
            keyrum().display(),
        );
        fs::write(&program, script).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o700)).unwrap();
        let client = new_client(&program, &hsm.library, "cluster");
        Some(Self { hsm, client })
    }

    /// Returns the ID of the most recently started module process.
    fn module_pid(&self) -> Pid {
        let pid = fs::read_to_string(self.hsm.dir().join("pid")).unwrap();
        Pid::from_raw(pid.trim().parse().unwrap()).unwrap()
    }
}

/// Waits until every task of this test is blocked, which means that a started request has reached the module's socket.
/// A paused clock advances only then.
async fn wait_until_sent() {
    tokio::time::pause();
    tokio::time::sleep(Duration::from_millis(1)).await;
    tokio::time::resume();
}

fn new_client(program: &Path, library: &Path, token: &str) -> Client {
    let hsm = Hsm::Module { program: program.to_owned(), library: library.to_owned(), token: token.to_owned() };
    Client::for_hsm(&World::real(), hsm)
}

/// Returns the error with which the HSM rejected a request. Panics on any other result.
fn expect_rejection<T: std::fmt::Debug>(result: Result<T, CallError>) -> ProxyError {
    match result {
        Err(CallError::Rejected { error, .. }) => error,
        other => panic!("{other:?}"),
    }
}

/// Catches keys that can be used without the password or with different associated data, and behavior in which a real
/// module differs from the mock HSM.
#[tokio::test(flavor = "multi_thread")]
async fn a_module_stores_and_protects_keys() {
    let Some(HsmFixture { client, hsm }) = HsmFixture::new() else {
        return;
    };
    // The token requires a login with the right password.
    let before_login = client.create_key(KEY_ARN, &call_context()).await;
    assert_eq!(expect_rejection(before_login), ProxyError::NotLoggedIn);
    let bad_login = client.log_in("kmsPswd2", &call_context()).await;
    assert_eq!(expect_rejection(bad_login), ProxyError::IncorrectPassword);
    client.log_in(PASSWORD, &call_context()).await.unwrap();
    client.change_password(PASSWORD, "kmsPswd2", &call_context()).await.unwrap();
    client.create_key(KEY_ARN, &call_context()).await.unwrap();
    let duplicate = client.create_key(KEY_ARN, &call_context()).await;
    assert_eq!(expect_rejection(duplicate), ProxyError::InvalidState);
    // Decryption requires the same associated data.
    for associated_data in [&b""[..], b"context"] {
        let ciphertext = client.encrypt(KEY_ARN, b"hello", associated_data, &call_context()).await.unwrap();
        let decrypted = client.decrypt(KEY_ARN, &ciphertext, associated_data, &call_context()).await.unwrap();
        assert_eq!(decrypted.as_slice(), b"hello");
        let decrypted = client.decrypt(KEY_ARN, &ciphertext, b"other", &call_context()).await;
        assert_eq!(expect_rejection(decrypted), ProxyError::InvalidCiphertext);
    }
    assert_eq!(client.random(1024, &call_context()).await.unwrap().len(), 1024);
    client.log_in("kmsPswd2", &call_context()).await.unwrap();
    client.destroy_key(KEY_ARN, &call_context()).await.unwrap();
    let after_destroy = client.encrypt(KEY_ARN, b"a", b"", &call_context()).await;
    assert_eq!(expect_rejection(after_destroy), ProxyError::KeyNotFound);

    // An unknown token and a missing library are reported as such.
    let program = hsm.dir().join("keyrum");
    let other = new_client(&program, &hsm.library, "another");
    let missing = other.log_in(PASSWORD, &call_context()).await.unwrap_err();
    assert_eq!(missing.connection_error(KeyStoreType::Cloudhsm), ConnectionError::ClusterNotFound);
    let other = new_client(&program, Path::new("/nowhere.so"), "cluster");
    let missing = other.log_in(PASSWORD, &call_context()).await.unwrap_err();
    assert!(missing.to_string().contains("/nowhere.so"), "{missing}");
}

/// Catches two requests that both create a key of one name, so that the one whose CreateKey fails destroys the other's.
#[tokio::test(flavor = "multi_thread")]
async fn the_loser_of_a_race_leaves_the_winners_key() {
    let (world, dir) = (World::real(), tempfile::tempdir().unwrap());
    let mock = || Client::for_hsm(&world, Hsm::Mock(MockKeyStore::open(&world, dir.path()).unwrap()));
    assert_eq!(race_creations("mock", [&mock(), &mock()], MOCK_INITIAL_PASSWORD).await, RACES);

    let Some(HsmFixture { client, hsm }) = HsmFixture::new() else {
        return;
    };
    let other = new_client(&hsm.dir().join("keyrum"), &hsm.library, "cluster");
    let on_one_node = race_creations("one-node", [&client, &client], PASSWORD).await;
    let on_two_nodes = race_creations("two-nodes", [&client, &other], PASSWORD).await;
    assert_eq!(on_one_node + on_two_nodes, hsm.key_count());
}

const RACES: usize = 20;

/// Has two clients create each of several keys at once, and returns how many races had a winner. If both succeed, the
/// second discards its key, as it would once the log has rejected its CreateKey.
async fn race_creations(name: &str, clients: [&Client; 2], password: &str) -> usize {
    let call = call_context();
    for client in clients {
        client.log_in(password, &call).await.unwrap();
    }

    let mut winners = 0;
    for race in 0..RACES {
        let key = format!("{name}-{race}");
        let results: [_; 2] =
            tokio::join!(clients[0].create_key(&key, &call), clients[1].create_key(&key, &call)).into();
        let Some(winner) = results.iter().position(Result::is_ok) else { continue };
        winners += 1;

        let ciphertext = clients[winner].encrypt(&key, b"a", b"", &call).await.expect(&key);
        if results.iter().all(Result::is_ok) {
            clients[1].destroy_key(&key, &call).await.expect(&key);
        }
        clients[winner].decrypt(&key, &ciphertext, b"", &call).await.expect(&key);
    }
    winners
}

/// Catches a node that hangs or needs manual recovery if the module's process dies during a request. Also catches a
/// module process that keeps running after the client logs out.
#[tokio::test]
async fn a_module_that_dies_is_restarted() {
    let Some(fixture) = HsmFixture::new() else {
        return;
    };
    let client = &fixture.client;
    client.log_in(PASSWORD, &call_context()).await.unwrap();
    client.create_key(KEY_ARN, &call_context()).await.unwrap();
    let ciphertext = client.encrypt(KEY_ARN, b"hello", b"", &call_context()).await.unwrap();

    // Suspend the module's process, so that the request is still pending when the process is killed.
    let first = fixture.module_pid();
    kill_process(first, Signal::STOP).unwrap();
    let (task_client, task_ciphertext) = (client.clone(), ciphertext.clone());
    let decrypting = spawn(async move { task_client.decrypt(KEY_ARN, &task_ciphertext, b"", &call_context()).await });
    wait_until_sent().await;
    assert!(!decrypting.is_finished());
    kill_process(first, Signal::KILL).unwrap();
    assert_eq!(decrypting.await.unwrap().unwrap().as_slice(), b"hello");
    let second = fixture.module_pid();
    assert_ne!(first, second);

    // The client must not retry key creation, because it cannot know whether the key was created.
    kill_process(second, Signal::STOP).unwrap();
    let task_client = client.clone();
    let creating = spawn(async move { task_client.create_key("another", &call_context()).await });
    wait_until_sent().await;
    kill_process(second, Signal::KILL).unwrap();
    let unknown = creating.await.unwrap().unwrap_err();
    assert!(matches!(unknown, CallError::ConnectionClosed { .. }), "{unknown}");
    client.decrypt(KEY_ARN, &ciphertext, b"", &call_context()).await.unwrap();

    let third = fixture.module_pid();
    client.log_out();
    wait::until_true("the exit of the module's process", wait::SHORT, async || {
        rustix::process::test_kill_process(third).is_err()
    })
    .await;
}

/// Catches a search through the token on every request. SoftHSM reads each key's file in a search, so the test counts
/// the read system calls of the module's process.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn using_a_key_does_not_read_the_other_keys() {
    let Some(fixture) = HsmFixture::new() else {
        return;
    };
    let client = &fixture.client;
    let reads = || -> u64 {
        let io = fs::read_to_string(format!("/proc/{}/io", fixture.module_pid().as_raw_nonzero())).unwrap();
        let count = io.lines().find_map(|line| line.strip_prefix("syscr: "));
        count.unwrap().parse().unwrap()
    };
    let count_reads = async || {
        // Warm up the cache, because a new process must search for the key once.
        client.log_in(PASSWORD, &call_context()).await.unwrap();
        client.key_metadata(KEY_ARN, &call_context()).await.unwrap();
        let before = reads();
        for _ in 0..10 {
            let ciphertext = client.encrypt(KEY_ARN, b"a", b"", &call_context()).await.unwrap();
            client.decrypt(KEY_ARN, &ciphertext, b"", &call_context()).await.unwrap();
        }
        reads() - before
    };
    client.log_in(PASSWORD, &call_context()).await.unwrap();
    client.create_key(KEY_ARN, &call_context()).await.unwrap();
    let with_one_key = count_reads().await;
    for other in 0..40 {
        client.create_key(&other.to_string(), &call_context()).await.unwrap();
    }
    let with_many_keys = count_reads().await;
    assert!(with_many_keys < 2 * with_one_key, "{with_one_key} reads with 1 key, {with_many_keys} with 41");
}

/// Catches a cached handle that is used after another node has replaced or destroyed the key.
#[tokio::test(flavor = "multi_thread")]
async fn stale_handles_are_not_used() {
    let Some(HsmFixture { client, hsm }) = HsmFixture::new() else {
        return;
    };
    let other = new_client(&hsm.dir().join("keyrum"), &hsm.library, "cluster");
    for node in [&client, &other] {
        node.log_in(PASSWORD, &call_context()).await.unwrap();
    }
    for _ in 0..2 {
        other.create_key(KEY_ARN, &call_context()).await.unwrap();
        let ciphertext = client.encrypt(KEY_ARN, b"a", b"", &call_context()).await.unwrap();
        other.decrypt(KEY_ARN, &ciphertext, b"", &call_context()).await.unwrap();
        other.destroy_key(KEY_ARN, &call_context()).await.unwrap();
    }
    let after_destroy = client.key_metadata(KEY_ARN, &call_context()).await;
    assert_eq!(expect_rejection(after_destroy), ProxyError::KeyNotFound);
}

/// Catches concurrent first requests that fail each other's login or restart the module.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_share_a_login() {
    let Some(fixture) = HsmFixture::new() else {
        return;
    };
    let client = &fixture.client;
    client.health(&call_context()).await.unwrap();
    let process = fixture.module_pid();
    let request = async || {
        client.ensure_logged_in(PASSWORD, &call_context()).await.unwrap();
        let unknown = client.key_metadata(KEY_ARN, &call_context()).await;
        assert_eq!(expect_rejection(unknown), ProxyError::KeyNotFound);
    };
    futures_util::future::join_all((0..16).map(|_| request())).await;
    // This simulates a request that was rejected before the login, but tries to log in only afterwards.
    request().await;
    assert_eq!(fixture.module_pid(), process);
}
